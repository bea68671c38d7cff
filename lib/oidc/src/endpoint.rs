//! Requests to the endpoints of a provider, each with a timeout and a maximum size of the answer.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use berth_http::Client;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use url::{Host, Url};
use zeroize::Zeroizing;

use crate::ProviderError;

/// For the whole request, so that a provider that answers slowly cannot hold up a login.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of an answer: the keys of a large provider, with their certificates, need about ten kilobytes.
const MAX_RESPONSE_BYTES: usize = 256 << 10;

/// Checks the address. Plain HTTP is accepted only for this machine, because otherwise anyone could have sent the
/// answer.
pub(crate) fn parse_address(address: &str) -> Result<Url, ProviderError> {
    let invalid = || ProviderError::InvalidAddress(address.to_owned());
    // `Url` would mend spaces and missing slashes, but an issuer is compared as it is written.
    if !address.parse::<Uri>().is_ok_and(|uri| uri.scheme().is_some() && uri.host().is_some()) {
        return Err(invalid());
    }
    let url = Url::parse(address).map_err(|_| invalid())?;
    let is_loopback = match url.host().ok_or_else(invalid)? {
        Host::Domain(name) => name == "localhost",
        Host::Ipv4(address) => address.is_loopback(),
        Host::Ipv6(address) => address.is_loopback(),
    };
    match url.scheme() {
        "https" => Ok(url),
        "http" if is_loopback => Ok(url),
        _ => Err(invalid()),
    }
}

/// Returns the body of a successful answer.
pub(crate) async fn get(client: &Client, address: &str) -> Result<Vec<u8>, ProviderError> {
    match send(client, Method::GET, address, HeaderMap::new(), Bytes::new()).await? {
        (StatusCode::OK, body) => Ok(body),
        (status, _) => Err(ProviderError::UnexpectedAnswer { address: address.to_owned(), reason: status.to_string() }),
    }
}

/// How the cluster or the command line names itself to the provider.
#[derive(Debug)]
pub(crate) struct ClientCredentials {
    pub(crate) id: String,
    /// Empty for a public client.
    pub(crate) secret: Zeroizing<String>,
    /// Whether the secret is sent as a header, and not in the form.
    pub(crate) uses_header: bool,
}

/// Sends the fields of a form. An error status is an answer.
pub(crate) async fn post(
    client: &Client,
    address: &str,
    ClientCredentials { id, secret, uses_header }: &ClientCredentials,
    fields: &[(&str, &str)],
) -> Result<(StatusCode, Vec<u8>), ProviderError> {
    let mut fields = [fields, &[("client_id", id)]].concat();
    let mut headers =
        HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"))]);
    match (secret.is_empty(), uses_header) {
        (true, _) => {}
        (false, false) => fields.push(("client_secret", secret)),
        (false, true) => {
            let parts = [id.as_bytes(), secret.as_bytes()]
                .map(|part| form_urlencoded::byte_serialize(part).collect::<String>());
            let header = format!("Basic {}", BASE64_STANDARD.encode(parts.join(":")));
            headers.insert(AUTHORIZATION, header.parse().expect("Base64 is printable"));
        }
    }
    let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    send(client, Method::POST, address, headers, form.into()).await
}

async fn send(
    client: &Client,
    method: Method,
    address: &str,
    mut headers: HeaderMap,
    body: Bytes,
) -> Result<(StatusCode, Vec<u8>), ProviderError> {
    let url = parse_address(address)?;
    headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
    let exchange = async {
        let response = client.send(method, &url, headers, body).await?;
        let status = response.status();
        response.bytes(MAX_RESPONSE_BYTES).await.map(|body| (status, body))
    };
    let reason = match tokio::time::timeout(REQUEST_TIMEOUT, Box::pin(exchange)).await {
        Ok(Ok(answer)) => return Ok(answer),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {} s", REQUEST_TIMEOUT.as_secs()),
    };
    Err(ProviderError::NoAnswer { address: address.to_owned(), reason })
}

#[cfg(test)]
mod tests {
    use berth_http::testing::{Server, respond};

    use super::*;

    fn client() -> Client {
        let authority = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        Client::trusting(vec![authority.cert.der().clone()], "").unwrap()
    }

    #[tokio::test]
    async fn form_is_sent_and_an_error_status_is_an_answer() {
        let server = Server::start(|_, stream| respond(stream, 400, &[], b"{}"));
        let credentials = ClientCredentials { id: "a".into(), secret: "b:".to_owned().into(), uses_header: true };
        let answer = post(&client(), &server.url, &credentials, &[("scope", "a b")]).await.unwrap();
        assert_eq!(answer, (StatusCode::BAD_REQUEST, b"{}".to_vec()));
        let request = &server.requests()[0];
        assert_eq!(
            (request.header("accept"), &request.body[..]),
            (Some("application/json"), &b"scope=a+b&client_id=a"[..])
        );
        assert_eq!(request.header("authorization"), Some("Basic YTpiJTNB"));
    }

    #[tokio::test]
    async fn redirect_is_not_followed() {
        let server = Server::start(|_, stream| respond(stream, 302, &["Location: /other"], b""));
        assert!(get(&client(), &server.url).await.unwrap_err().to_string().ends_with("302 Found"));
        assert_eq!(server.requests().len(), 1);
    }

    #[tokio::test]
    async fn oversized_answer_is_refused() {
        let server = Server::start(|_, stream| respond(stream, 200, &[], &vec![b' '; MAX_RESPONSE_BYTES + 1]));
        assert!(get(&client(), &server.url).await.unwrap_err().to_string().contains("larger than the limit"));
    }
}
