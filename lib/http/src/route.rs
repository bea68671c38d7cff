//! Sends requests to one server, and explains what fails on the way.
//!
//! Each route has a reqwest client of its own, whose resolver knows only the addresses that were chosen for it. So
//! nothing in reqwest can lead to an address that the guard has not seen.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, Method};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Proxy, Request, redirect, retry};
use rustls::client::danger::ServerCertVerifier;
use rustls::{ClientConfig, RootCertStore};
use url::{Origin, Url};

use crate::error::{HttpError, causes};
use crate::response::{Response, unless_stalled};
use crate::text::{host_and_port, host_name, printable, split_credentials};

/// Per address, so that the next one is tried before the stall timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The slowest upload that does not count as a stall, in bytes per second.
const MIN_UPLOAD_RATE: u64 = 32 << 10;

pub(crate) struct RouteOptions {
    pub(crate) proxy: Option<Url>,
    /// Of the proxy if there is one, or else of the server.
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) trust: Trust,
    pub(crate) ca_setting: &'static str,
    pub(crate) stall_timeout: Duration,
}

/// What decides whether the certificate of a server is accepted.
pub(crate) enum Trust {
    Authorities(Arc<RootCertStore>),
    Verifier(Arc<dyn ServerCertVerifier>),
}

/// The way to one origin. It keeps its connection open.
pub(crate) struct Route {
    origin: Origin,
    client: reqwest::Client,
    options: RouteOptions,
}

/// Answers every name with the same addresses.
struct FixedAddresses(Vec<SocketAddr>);

impl Resolve for FixedAddresses {
    fn resolve(&self, _: Name) -> Resolving {
        let addresses: Addrs = Box::new(self.0.clone().into_iter());
        Box::pin(std::future::ready(Ok(addresses)))
    }
}

impl Route {
    pub(crate) fn new(url: &Url, options: RouteOptions) -> Result<Self, HttpError> {
        let client = build_client(&options);
        let client =
            client.map_err(|error| HttpError::transient("cannot start the HTTP client", &error.without_url()))?;
        Ok(Self { origin: url.origin(), client, options })
    }

    pub(crate) fn leads_to(&self, url: &Url) -> bool {
        self.origin == url.origin()
    }

    pub(crate) const fn has_proxy(&self) -> bool {
        self.options.proxy.is_some()
    }

    pub(crate) async fn send(
        &self,
        method: Method,
        url: &Url,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response, HttpError> {
        let (url, authorization) = split_credentials(url);
        if let Some(authorization) = authorization {
            headers.entry(AUTHORIZATION).or_insert(authorization);
        }
        let limit = self.options.stall_timeout + Duration::from_secs(body.len() as u64 / MIN_UPLOAD_RATE);
        let mut request = Request::new(method, url.clone());
        *request.headers_mut() = headers;
        *request.body_mut() = Some(body.into());
        let exchange = async {
            match self.client.execute(request).await {
                Ok(response) => Ok(Response::new(response, self.options.stall_timeout)),
                Err(error) => Err(self.explain(&url, error.without_url()).await),
            }
        };
        unless_stalled(limit, Box::pin(exchange)).await?
    }

    async fn explain(&self, url: &Url, error: reqwest::Error) -> HttpError {
        if error.is_builder() {
            return HttpError::Permanent("the URL is invalid, or it redirects to an invalid location".to_owned());
        }
        if !error.is_connect() {
            return HttpError::transient("the server sent no valid response", &error);
        }
        match &self.options.proxy {
            None => self.connection_error(&format!("cannot connect to {}", host_and_port(url)), url, &error),
            // Plain HTTP is forwarded, because proxies usually allow tunnels only to port 443.
            Some(proxy) if url.scheme() == "http" => self.connection_error("the proxy is unreachable", proxy, &error),
            Some(proxy) => match self.check_tunnel(proxy, url).await {
                Ok(()) => self.connection_error("the TLS handshake failed", url, &error),
                Err(refusal) => refusal,
            },
        }
    }

    /// Asks the proxy for the tunnel again, as a plain request. reqwest reports neither the status with which a proxy
    /// refuses a tunnel, which decides whether to try again, nor whether TLS failed with the proxy or with the server.
    async fn check_tunnel(&self, proxy: &Url, url: &Url) -> Result<(), HttpError> {
        let target = format!("http://{}", host_and_port(url));
        let status =
            match self.client.request(Method::CONNECT, target).send().await.map_err(reqwest::Error::without_url) {
                Ok(response) => response.status(),
                Err(error) if error.is_connect() => {
                    return Err(self.connection_error("the proxy is unreachable", proxy, &error));
                }
                Err(error) => return Err(HttpError::transient("the proxy sent no valid response", &error)),
            };
        if status.is_success() {
            Ok(())
        } else if status.is_server_error() {
            Err(HttpError::Transient(format!("the proxy answered {status}")))
        } else {
            Err(HttpError::Permanent(format!("the proxy answered {status}; check its credentials and rules")))
        }
    }

    /// A failure of TLS itself is permanent, and is blamed on `peer`. Any other is transient, and gets `context`.
    fn connection_error(&self, context: &str, peer: &Url, error: &reqwest::Error) -> HttpError {
        let host = host_name(peer);
        match causes(error).find_map(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(reason)) => HttpError::Permanent(format!(
                "the certificate of {host} is not trusted ({}); if your own authority issued it, add that to {}",
                printable(&reason.to_string()),
                self.options.ca_setting
            )),
            Some(reason) => {
                HttpError::Permanent(format!("TLS with {host} failed: {reason}; check that it serves HTTPS"))
            }
            None => HttpError::transient(context, error),
        }
    }
}

/// The cryptography of every connection.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but is Berth's only cryptography")]
pub fn crypto_provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn build_client(options: &RouteOptions) -> reqwest::Result<reqwest::Client> {
    let tls = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions");
    let tls = match &options.trust {
        Trust::Authorities(authorities) => tls.with_root_certificates(Arc::clone(authorities)),
        Trust::Verifier(verifier) => tls.dangerous().with_custom_certificate_verifier(Arc::clone(verifier)),
    };
    let builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls.with_no_client_auth())
        .dns_resolver(FixedAddresses(options.addresses.clone()))
        .no_proxy()
        .redirect(redirect::Policy::none())
        .retry(retry::never())
        // Its default would end an upload to a busy store before the stall timeout.
        .tcp_user_timeout(None)
        .user_agent(concat!("berth/", env!("CARGO_PKG_VERSION")));
    let Some(proxy) = &options.proxy else {
        // reqwest divides this time among the addresses.
        return builder.connect_timeout(options.addresses.iter().map(|_| CONNECT_TIMEOUT).sum()).build();
    };
    let (proxy, authorization) = split_credentials(proxy);
    let mut proxy = Proxy::all(proxy)?;
    if let Some(authorization) = authorization {
        proxy = proxy.custom_http_auth(authorization);
    }
    // Longer, because it includes the time that the proxy needs to reach the server.
    builder.proxy(proxy).connect_timeout(options.stall_timeout).build()
}
