//! HTTPS requests to a provider, each with a timeout and a maximum size of the answer.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;

use crate::ProviderError;

/// Timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of an answer: the keys of a large provider, with their certificates, need about ten kilobytes.
const MAX_RESPONSE_BYTES: usize = 256 << 10;

/// Checks the address. Plain HTTP is accepted only for this machine, because otherwise anyone could have sent the
/// answer.
pub(crate) fn parse_provider_address(address: &str) -> Result<Uri, ProviderError> {
    let odd = || ProviderError::InvalidAddress(address.to_owned());
    let uri: Uri = address.parse().map_err(|_| odd())?;
    let host = uri.host().ok_or_else(odd)?;
    let is_here = || {
        let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
        host == "localhost" || address.is_ok_and(|address| address.is_loopback())
    };
    match uri.scheme_str() {
        Some("https") => Ok(uri),
        Some("http") if is_here() => Ok(uri),
        _ => Err(odd()),
    }
}

/// HTTP client for requests to a provider; cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct HttpClient(Client<HttpsConnector<HttpConnector>, Full<Bytes>>);

impl HttpClient {
    /// Trusts servers whose certificates were issued by one of these CAs.
    pub(crate) fn new(authorities: Vec<CertificateDer<'static>>) -> Result<Self, ProviderError> {
        let mut roots = RootCertStore::empty();
        // Some CA certificates of a machine cannot be parsed by the library; the others are used.
        if roots.add_parsable_certificates(authorities).0 == 0 {
            let why = "none was found; correct the CA that is configured for the provider, or install ca-certificates";
            return Err(ProviderError::NoCaCertificates(why.to_owned()));
        }
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| ProviderError::NoCaCertificates(error.to_string()))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let connector =
            hyper_rustls::HttpsConnectorBuilder::new().with_tls_config(config).https_or_http().enable_http1().build();
        // Requests are rare, and an idle connection would be closed before the next one.
        Ok(Self(Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector)))
    }

    /// Returns the body of a successful answer.
    pub(crate) async fn get(&self, address: &str) -> Result<Bytes, ProviderError> {
        let request =
            Request::get(parse_provider_address(address)?).header(ACCEPT, "application/json").body(Full::default());
        match self.send_request(address, request).await? {
            (StatusCode::OK, body) => Ok(body),
            (status, _) => {
                Err(ProviderError::UnexpectedAnswer { address: address.to_owned(), reason: status.to_string() })
            }
        }
    }

    /// Sends the fields of a form. An error status is an answer.
    pub(crate) async fn post(
        &self,
        address: &str,
        fields: &[(&str, &str)],
    ) -> Result<(StatusCode, Bytes), ProviderError> {
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let request = Request::post(parse_provider_address(address)?)
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Full::from(form));
        self.send_request(address, request).await
    }

    async fn send_request(
        &self,
        address: &str,
        request: http::Result<Request<Full<Bytes>>>,
    ) -> Result<(StatusCode, Bytes), ProviderError> {
        let silent = |why: String| ProviderError::NoAnswer { address: address.to_owned(), reason: why };
        let request = request.map_err(|error| silent(error.to_string()))?;
        let answer = async {
            let answer = self.0.request(request).await.map_err(|error| silent(format_error_chain(&error)))?;
            let status = answer.status();
            let body = Limited::new(answer.into_body(), MAX_RESPONSE_BYTES).collect().await;
            Ok((status, body.map_err(|error| silent(format_error_chain(&*error)))?.to_bytes()))
        };
        let late = || silent(format!("no answer within {} s", REQUEST_TIMEOUT.as_secs()));
        tokio::time::timeout(REQUEST_TIMEOUT, answer).await.unwrap_or_else(|_| Err(late()))
    }
}

/// An error with all its causes: the message of the library says only that it could not connect.
fn format_error_chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
