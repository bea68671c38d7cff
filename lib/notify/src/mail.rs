//! Mail in plain text. Encryption is never optional: the URL demands it, or does without.

use anyhow::{Context as _, Result, anyhow, ensure};
use berth_model::problem::Message;
use berth_model::settings::Receiver;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::message::{Mailbox, MessageBuilder};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, CertificateStore, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{AsyncSmtpTransport, AsyncTransport as _, Tokio1Executor};
use rustls_pki_types::CertificateDer;
use url::Url;

use crate::text;

const MAX_RECIPIENTS: usize = 20;

pub(crate) struct Sender {
    transport: AsyncSmtpTransport<Tokio1Executor>,
    headers: MessageBuilder,
    domain: String,
}

fn mailbox(field: &str, text: &str) -> Result<Mailbox> {
    let parsed = text.parse().ok().filter(|_| !text.contains(char::is_control));
    parsed.with_context(|| format!("{field}: {text:?} is not one mail address"))
}

fn encryption(host: &str, authorities: &[CertificateDer<'_>]) -> Result<TlsParameters> {
    let mut parameters = TlsParameters::builder(host.to_owned());
    for authority in authorities {
        parameters = parameters.certificate_store(CertificateStore::None);
        parameters = parameters.add_root_certificate(Certificate::from_der(authority.to_vec())?);
    }
    Ok(parameters.build()?)
}

impl Sender {
    pub(crate) fn new(
        receiver: &Receiver,
        url: &Url,
        password: Option<&str>,
        authorities: &[CertificateDer<'_>],
    ) -> Result<Self> {
        let host = url.host_str().context("url names no server")?.trim_matches(['[', ']']);
        let has_more = url.authority().contains('@') || url.path().len() > 1 || url.query().is_some();
        ensure!(
            !has_more,
            "the url of a mail server has only its name and port; user and secret are settings of their own"
        );
        ensure!((1..=MAX_RECIPIENTS).contains(&receiver.to.len()), "mail needs 1 to {MAX_RECIPIENTS} recipients");
        ensure!(
            receiver.user.is_empty() == receiver.secret.is_none(),
            "a user and the secret with its password belong together"
        );
        let (tls, port) = match url.scheme() {
            "smtp" => (Tls::Required(encryption(host, authorities)?), 587),
            "smtps" => (Tls::Wrapper(encryption(host, authorities)?), 465),
            _ => (Tls::None, 25),
        };
        ensure!(receiver.user.is_empty() || !matches!(tls, Tls::None), "a password is not sent without encryption");
        let from = mailbox("from", &receiver.from)?;
        let domain = from.email.domain().to_owned();
        let mut transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(host)
            .port(url.port().unwrap_or(port))
            .tls(tls)
            .hello_name(ClientId::Domain(domain.clone()));
        if let Some(password) = password {
            transport = transport.credentials(Credentials::new(receiver.user.clone(), password.to_owned()));
        }
        // Keeps notes about holidays from coming back.
        let automatic = HeaderValue::new(HeaderName::new_from_ascii_str("Auto-Submitted"), "auto-generated".into());
        let mut headers = MessageBuilder::new().from(from).header(ContentType::TEXT_PLAIN).raw_header(automatic);
        for recipient in &receiver.to {
            headers = headers.to(mailbox("to", recipient)?);
        }
        Ok(Self { transport: transport.build(), headers, domain })
    }

    pub(crate) fn compose(&self, message: &Message) -> Result<lettre::Message> {
        let id = format!("<{}@{}>", message.id, self.domain);
        Ok(self.headers.clone().message_id(Some(id)).subject(text::subject(message)).body(text::body(message))?)
    }

    pub(crate) async fn send(&self, message: &Message) -> Result<()> {
        // Its text has its causes already.
        self.transport.send(self.compose(message)?).await.map(drop).map_err(|error| anyhow!("{error}"))
    }
}
