//! A blocking HTTP/1.1 client on hyper.
//!
//! It opens its connections itself, so the address that the guard checks is the one that is connected, whatever DNS
//! answers the next time. It follows no redirects: the caller decides which headers the next server may see. Every
//! wait ends when the job is cancelled.

use std::cell::{OnceCell, RefCell};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::header::{AUTHORIZATION, AsHeaderName, HOST, PROXY_AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpStream, lookup_host};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use url::{Origin, Position, Url};

use crate::{AddressGuard, HttpSettings, printable};

/// How soon a cancellation is noticed.
const CANCEL_INTERVAL: Duration = Duration::from_millis(50);
/// Per address, so that the next one is tried before the stall timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The slowest upload that does not count as a stall, in bytes per second.
const MIN_UPLOAD_RATE: u64 = 32 << 10;
/// rustls reads only 4 KiB at a time.
const TLS_BUFFER_BYTES: usize = 256 << 10;

/// Why a request failed. The texts contain no headers, passwords or queries.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("the request was cancelled")]
    Cancelled,
    /// Another attempt may succeed.
    #[error("{0}")]
    Transient(String),
    #[error("{0}")]
    Permanent(String),
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

type Sender = SendRequest<Full<Bytes>>;

/// A client for one thread. It keeps its last connection open.
pub struct Client<'a> {
    settings: &'a HttpSettings,
    guard: Option<&'a AddressGuard>,
    cancel: &'a AtomicBool,
    /// Loaded for the first HTTPS request.
    tls: OnceCell<TlsConnector>,
    connection: RefCell<Option<(Origin, Sender)>>,
    /// `None` only while the client is dropped.
    runtime: Option<Runtime>,
}

/// A response whose body has not been read.
#[derive(Debug)]
pub struct Response<'a> {
    client: &'a Client<'a>,
    origin: Origin,
    inner: http::Response<Incoming>,
}

impl<'a> Client<'a> {
    /// Without a guard, all addresses are allowed.
    pub fn new(
        settings: &'a HttpSettings,
        guard: Option<&'a AddressGuard>,
        cancel: &'a AtomicBool,
    ) -> Result<Self, HttpError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| transient("cannot start the HTTP client", &error))?;
        Ok(Self {
            settings,
            guard,
            cancel,
            tls: OnceCell::new(),
            connection: RefCell::default(),
            runtime: Some(runtime),
        })
    }

    /// Sends one request. A user and password in the URL are sent as basic authorization.
    pub fn send(
        &self,
        method: Method,
        url: &Url,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<'_>, HttpError> {
        if !matches!(url.scheme(), "http" | "https") {
            let scheme = printable(url.scheme());
            return Err(HttpError::Permanent(format!("the scheme {scheme}: is not supported; use http or https")));
        }
        let proxy = self.settings.proxy_for(url)?;
        let authority = &url[Position::BeforeHost..Position::AfterPort];
        let mut target = url[Position::BeforePath..Position::AfterQuery].to_owned();
        // Proxies usually allow tunnels only to port 443, so plain HTTP is forwarded instead.
        if let Some(proxy) = proxy.as_ref().filter(|_| url.scheme() == "http") {
            target = format!("http://{authority}{target}");
            headers.extend(url_authorization(proxy).map(|value| (PROXY_AUTHORIZATION, value)));
        }
        if let Some(value) = url_authorization(url) {
            headers.entry(AUTHORIZATION).or_insert(value);
        }
        let limit = self.settings.stall_timeout + Duration::from_secs(body.len() as u64 / MIN_UPLOAD_RATE);
        let request = build_request(method, &target, authority, headers, body)?;
        let mut sender = match self.connection.take() {
            Some((origin, sender)) if origin == url.origin() && sender.is_ready() => sender,
            _ => self.wait(self.settings.stall_timeout, Box::pin(self.connect(url, proxy.as_ref())))??,
        };
        let inner = self.wait(limit, sender.send_request(request))?;
        let inner = inner.map_err(|error| transient("the server sent no valid response", &error))?;
        self.connection.replace(Some((url.origin(), sender)));
        Ok(Response { client: self, origin: url.origin(), inner })
    }

    /// Pauses before the next attempt, after this number of failures in a row.
    pub fn back_off(&self, failures: u32) -> Result<(), HttpError> {
        let delay = self.settings.retry_delay * (1 << failures.saturating_sub(1).min(5));
        self.wait(Duration::MAX, async { sleep(delay).await })
    }

    fn wait<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Result<T, HttpError> {
        let cancelled = async {
            while !self.cancel.load(Ordering::Relaxed) {
                sleep(CANCEL_INTERVAL).await;
            }
        };
        let stalled = |_| HttpError::Transient(format!("the server sent nothing for {} s", limit.as_secs_f32()));
        self.runtime.as_ref().expect("the client is not dropped").block_on(async {
            tokio::select! {
                biased;
                () = cancelled => Err(HttpError::Cancelled),
                result = timeout(limit, future) => result.map_err(stalled),
            }
        })
    }

    async fn connect(&self, url: &Url, proxy: Option<&Url>) -> Result<Sender, HttpError> {
        let Some(proxy) = proxy else {
            let stream = connect_tcp(&self.permitted(resolve(url).await?)?).await?;
            return handshake(self.secure(url, stream).await?).await;
        };
        // The proxy resolves the name again and may choose any of its addresses. A name that only the proxy can
        // resolve is left to the proxy's own rules.
        if self.guard.is_some()
            && let Ok(Ok(addresses)) = timeout(CONNECT_TIMEOUT, resolve(url)).await
        {
            for address in addresses {
                self.permitted(vec![address])?;
            }
        }
        let stream = async { connect_tcp(&resolve(proxy).await?).await }.await;
        let stream = stream.map_err(|error| transient("the proxy is unreachable", &error))?;
        let sender = handshake(self.secure(proxy, stream).await?).await?;
        if url.scheme() == "http" {
            return Ok(sender);
        }
        handshake(self.secure(url, open_tunnel(sender, proxy, url).await?).await?).await
    }

    /// The addresses that the guard allows; an error if there is none.
    fn permitted(&self, mut addresses: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, HttpError> {
        let refusal = |address: &SocketAddr| Some((address.ip(), self.guard?.refusal(address.ip())?));
        let first_refusal = addresses.iter().find_map(refusal);
        addresses.retain(|address| refusal(address).is_none());
        match first_refusal {
            Some((address, kind)) if addresses.is_empty() => Err(HttpError::Permanent(format!(
                "{address} is {kind}; to allow it, add it to images.allowed_sources in the host's configuration"
            ))),
            _ => Ok(addresses),
        }
    }

    /// Adds TLS if the URL's scheme requires it.
    async fn secure(&self, url: &Url, stream: Box<dyn Stream>) -> Result<Box<dyn Stream>, HttpError> {
        if url.scheme() == "http" {
            return Ok(stream);
        }
        let connector = match self.tls.get() {
            Some(connector) => connector,
            None => {
                let config = self.settings.tls_config()?;
                self.tls.get_or_init(|| Arc::new(config).into())
            }
        };
        let host = host_name(url);
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| HttpError::Permanent(format!("{} is not a valid host name", printable(host))))?;
        match connector.connect(name, BufReader::with_capacity(TLS_BUFFER_BYTES, stream)).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(reason)) => HttpError::Permanent(format!(
                    "the certificate of {host} is not trusted ({}); if your own authority issued it, add that to \
                     images.ca_file in the host's configuration",
                    printable(&reason.to_string())
                )),
                Some(reason) => {
                    HttpError::Permanent(format!("TLS with {host} failed: {reason}; check that it serves HTTPS"))
                }
                None => transient("the TLS handshake failed", &error),
            }),
        }
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        // A plain drop would wait for a DNS lookup that hangs.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl fmt::Debug for Client<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("settings", self.settings).finish_non_exhaustive()
    }
}

impl Response<'_> {
    /// The server that answered.
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    pub fn status(&self) -> StatusCode {
        self.inner.status()
    }

    /// Whether the status asks for another attempt.
    pub fn is_transient_failure(&self) -> bool {
        matches!(self.status().as_u16(), 408 | 429 | 500 | 502..=504)
    }

    pub fn header(&self, name: impl AsHeaderName) -> Option<&str> {
        str::from_utf8(self.inner.headers().get(name)?.as_bytes()).ok()
    }

    /// The next part of the body; `None` at its end.
    pub fn chunk(&mut self) -> Result<Option<Bytes>, HttpError> {
        let frame = self.client.wait(self.client.settings.stall_timeout, self.inner.frame())?.transpose();
        let frame = frame.map_err(|error| transient("the connection ended early", &error))?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }

    /// The whole body, which may have at most `limit` bytes.
    pub fn bytes(mut self, limit: usize) -> Result<Vec<u8>, HttpError> {
        let mut body = Vec::new();
        while let Some(chunk) = self.chunk()? {
            if body.len() + chunk.len() > limit {
                return Err(HttpError::Permanent(format!("the response is larger than the limit of {limit} bytes")));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}

/// A URL for messages: without user, password and query, which may be secret.
pub fn redacted(url: &Url) -> String {
    printable(&format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterPath]))
}

/// The value of an `Authorization` header for `user:password`.
pub fn basic_authorization(credentials: &[u8]) -> HeaderValue {
    let text = format!("Basic {}", BASE64_STANDARD.encode(credentials));
    let mut value = HeaderValue::try_from(text).expect("Base64 is valid in a header");
    value.set_sensitive(true);
    value
}

fn url_authorization(url: &Url) -> Option<HeaderValue> {
    let credentials = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    (credentials != ":").then(|| basic_authorization(&percent_decode_str(&credentials).collect::<Vec<u8>>()))
}

/// The host without the brackets of an IPv6 address.
pub(crate) fn host_name(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

fn transient(context: &str, mut error: &dyn std::error::Error) -> HttpError {
    while let Some(source) = error.source() {
        error = source;
    }
    HttpError::Transient(format!("{context} ({error})"))
}

fn build_request(
    method: Method,
    target: &str,
    authority: &str,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Request<Full<Bytes>>, HttpError> {
    let mut request = Request::builder()
        .method(method)
        .uri(target)
        .header(HOST, authority)
        .header(USER_AGENT, concat!("berth/", env!("CARGO_PKG_VERSION")))
        .body(Full::new(body))
        .map_err(|error| HttpError::Permanent(format!("the URL is invalid: {error}")))?;
    request.headers_mut().extend(headers);
    Ok(request)
}

async fn resolve(url: &Url) -> Result<Vec<SocketAddr>, HttpError> {
    let host = host_name(url);
    let addresses = lookup_host((host, url.port_or_known_default().unwrap_or_default())).await;
    addresses.map(Iterator::collect).map_err(|error| transient(&format!("cannot resolve {}", printable(host)), &error))
}

async fn connect_tcp(addresses: &[SocketAddr]) -> Result<Box<dyn Stream>, HttpError> {
    let mut failure = HttpError::Transient("the host has no address".to_owned());
    // Try the other family second: a host with broken IPv6 would use up its time on the IPv6 addresses.
    let mut addresses = addresses.to_vec();
    if let Some(other) = addresses.iter().position(|address| address.is_ipv4() != addresses[0].is_ipv4()) {
        addresses.swap(1, other);
    }
    for address in addresses {
        let stream =
            timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.unwrap_or_else(|late| Err(late.into()));
        match stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream)) {
            Ok(stream) => return Ok(Box::new(stream)),
            Err(error) => failure = transient(&format!("cannot connect to {address}"), &error),
        }
    }
    Err(failure)
}

async fn handshake(stream: Box<dyn Stream>) -> Result<Sender, HttpError> {
    let result = http1::handshake(TokioIo::new(stream)).await;
    let (sender, connection) = result.map_err(|error| transient("the connection failed", &error))?;
    tokio::spawn(connection.with_upgrades()); // its errors also reach the request or the body
    Ok(sender)
}

async fn open_tunnel(mut sender: Sender, proxy: &Url, url: &Url) -> Result<Box<dyn Stream>, HttpError> {
    let target = format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default());
    let headers = url_authorization(proxy).map(|value| (PROXY_AUTHORIZATION, value)).into_iter().collect();
    let failed = |error: hyper::Error| transient("the proxy sent no valid response", &error);
    let request = build_request(Method::CONNECT, &target, &target, headers, Bytes::new())?;
    let response = sender.send_request(request).await.map_err(failed)?;
    match response.status() {
        status if status.is_success() => {
            Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await.map_err(failed)?)))
        }
        status if status.is_server_error() => Err(HttpError::Transient(format!("the proxy answered {status}"))),
        status => Err(HttpError::Permanent(format!("the proxy answered {status}; check its credentials and rules"))),
    }
}
