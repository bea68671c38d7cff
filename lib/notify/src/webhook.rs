//! Webhooks with the headers and signatures of Standard Webhooks.

use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use berth_http::Client;
use berth_model::problem::{Message, MessageContent, Problem};
use berth_model::settings::Receiver;
use http::{HeaderMap, Method};
use ring::hmac;
use rustls_pki_types::CertificateDer;
use serde_json::{Value, json};
use url::Url;

const MIN_KEY_BYTES: usize = 16;
const CA_SETTING: &str = "the setting ca of the receiver";

pub(crate) struct Sender {
    url: Url,
    client: Client,
    key: Option<hmac::Key>,
}

fn parse_key(secret: &str) -> Result<hmac::Key> {
    let bytes = match secret.strip_prefix("whsec_") {
        Some(encoded) => BASE64_STANDARD.decode(encoded.trim()).ok().context("what follows whsec_ is not Base64")?,
        None => secret.into(),
    };
    ensure!(bytes.len() >= MIN_KEY_BYTES, "the key that signs webhooks needs at least {MIN_KEY_BYTES} bytes");
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &bytes))
}

fn to_json(problems: &[Problem]) -> Value {
    let one = |Problem { key, kind, severity, object_kind, object, title, cause, remedy, runbook }: &Problem| {
        json!({
            "key": key, "kind": kind, "severity": severity.to_string(), "objectKind": object_kind, "object": object,
            "title": title, "cause": cause, "remedy": remedy, "runbook": runbook,
        })
    };
    problems.iter().map(one).collect()
}

fn body(message: &Message) -> String {
    let (kind, mut data) = match &message.content {
        MessageContent::Changes { begun, ended, follows_gap } => {
            ("problems.changed", json!({"begun": to_json(begun), "ended": to_json(ended), "followsGap": follows_gap}))
        }
        MessageContent::SignOfLife { open_problems } => ("cluster.alive", json!({"openProblems": open_problems})),
        MessageContent::Test => ("test", json!({})),
    };
    data["cluster"] = json!(message.cluster);
    // Chats show `text`. It has no causes, whose words they would take for markup.
    json!({"type": kind, "timestamp": message.at.to_string(), "text": crate::text::subject(message), "data": data})
        .to_string()
}

impl Sender {
    pub(crate) fn new(
        receiver: &Receiver,
        url: Url,
        secret: Option<&str>,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Result<Self> {
        let Receiver { from, to, user, .. } = receiver;
        ensure!(from.is_empty() && to.is_empty() && user.is_empty(), "from, to and user are only for mail");
        let client = if authorities.is_empty() {
            Client::through(None, CA_SETTING)
        } else {
            Client::trusting(authorities, CA_SETTING).context("ca has no valid certificate")?
        };
        Ok(Self { url, client, key: secret.map(parse_key).transpose()? })
    }

    pub(crate) async fn send(&self, message: &Message) -> Result<()> {
        let (id, seconds, body) = (&message.id, SystemTime::UNIX_EPOCH.elapsed()?.as_secs(), body(message));
        let mut headers = HeaderMap::new();
        headers.insert("content-type", "application/json".parse()?);
        headers.insert("webhook-id", id.parse()?);
        headers.insert("webhook-timestamp", seconds.into());
        if let Some(key) = &self.key {
            let signature = BASE64_STANDARD.encode(hmac::sign(key, format!("{id}.{seconds}.{body}").as_bytes()));
            headers.insert("webhook-signature", format!("v1,{signature}").parse()?);
        }
        let status = self.client.send(Method::POST, &self.url, headers, body.into()).await?.status();
        ensure!(status.is_success(), "it answers with {status}");
        Ok(())
    }
}
