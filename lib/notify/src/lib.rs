//! Sends messages about problems by mail and as signed webhooks. Errors contain no URL and no secret.

mod mail;
mod text;
mod webhook;

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use berth_model::problem::Message;
use berth_model::settings::Receiver;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use url::Url;

const TIMEOUT: Duration = Duration::from_secs(30);

enum Sender {
    Mail(Box<mail::Sender>),
    Webhook(Box<webhook::Sender>),
}

impl Sender {
    fn new(receiver: &Receiver, secret: Option<&[u8]>) -> Result<Self> {
        let url = Url::parse(&receiver.url).context("url is not valid")?;
        let secret = secret.map(berth_text::decode).transpose().context("the secret is not text")?;
        let secret = secret.as_deref().map(|text| text.trim_end_matches(['\r', '\n']));
        let authorities: Vec<_> = CertificateDer::pem_slice_iter(receiver.ca.as_bytes()).flatten().collect();
        ensure!(authorities.is_empty() == receiver.ca.is_empty(), "ca has no certificate");
        ensure!(!receiver.ca.contains("PRIVATE KEY"), "ca has a private key; give only certificates");
        let is_plain = ["http", "smtp+plain"].contains(&url.scheme());
        ensure!(!is_plain || authorities.is_empty(), "ca has no effect without encryption");
        Ok(match url.scheme() {
            "http" | "https" => Self::Webhook(webhook::Sender::new(receiver, url, secret, authorities)?.into()),
            "smtp" | "smtps" | "smtp+plain" => {
                Self::Mail(mail::Sender::new(receiver, &url, secret, &authorities)?.into())
            }
            _ => bail!("url must begin with https://, http://, smtp://, smtps:// or smtp+plain://"),
        })
    }
}

/// Finds what is wrong with the settings, and connects to nothing.
pub fn check(receiver: &Receiver, secret: Option<&[u8]>) -> Result<()> {
    Sender::new(receiver, secret).map(drop)
}

/// Returns when the receiver has accepted the message.
pub async fn send(receiver: &Receiver, secret: Option<&[u8]>, message: &Message) -> Result<()> {
    let sending = async {
        match Sender::new(receiver, secret)? {
            Sender::Mail(sender) => sender.send(message).await,
            Sender::Webhook(sender) => sender.send(message).await,
        }
    };
    tokio::time::timeout(TIMEOUT, Box::pin(sending)).await.context("it does not answer")?
}

#[cfg(test)]
mod tests;
