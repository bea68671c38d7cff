//! Serves the Kubernetes API on the port of the gRPC API, with the same authentication, limits and access log.
//!
//! Over HTTP/2, the content type tells the two apart. Connections with HTTP/1.1, which websockets and many libraries
//! need, have no gRPC. The web console takes its requests first, with either version.

mod guests;

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime};

use berth_control::Consistency;
use berth_kube::{Api, Client, RequestKind, Status};
use berth_model::{Actor, ActorRole};
use berth_pki::{AcceptedAny, Role, Token};
use futures::future::{BoxFuture, Either};
use futures::{FutureExt as _, Stream, StreamExt as _};
use http::header::{AUTHORIZATION, CONTENT_TYPE, WARNING};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::time::timeout_at;
use tonic::body::Body;
use tonic::transport::server::Connected as _;
use tower::{Layer, Service};

use super::ServiceContext;
use super::auth::{Connection, ConnectionInfo, TokenConnections};
use super::limits::{BodyKind, CallerKey, RESPONSE_TIMEOUT, RateLimitLayer};
use super::web::Web;
use crate::access_log::AccessLogEntry;

/// How long a connection with HTTP/1.1 may stay without a request. Go clients close theirs after 90 seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Limits the headers of a request, and what a slow watch holds of its response.
const MAX_BUFFER_BYTES: usize = 2 * super::limits::MAX_HEADER_BYTES as usize;

#[derive(Clone)]
pub(super) struct Server(Arc<Shared>);

struct Shared {
    api: Api,
    context: ServiceContext,
    token_connections: TokenConnections,
    rate_limits: RateLimitLayer,
    web: Web,
}

impl Server {
    pub(super) fn new(
        context: ServiceContext,
        api: Api,
        token_connections: TokenConnections,
        rate_limits: RateLimitLayer,
        web: Web,
    ) -> Self {
        Self(Arc::new(Shared { api, context, token_connections, rate_limits, web }))
    }

    /// Serves the connections that do not use HTTP/2, and yields the others.
    pub(super) fn take_http1(
        self,
        incoming: impl Stream<Item = io::Result<AcceptedAny>>,
    ) -> impl Stream<Item = io::Result<Connection>> {
        // The acceptor limits the connections. One that sends nothing must not delay the others.
        incoming
            .map(move |accepted| self.clone().take_if_http1(accepted))
            .buffer_unordered(usize::MAX)
            .filter_map(ready)
    }

    async fn take_if_http1(self, accepted: io::Result<AcceptedAny>) -> Option<io::Result<Connection>> {
        let mut connection = match accepted {
            Ok(accepted) => Connection(accepted),
            Err(error) => return Some(Err(error)),
        };
        if tokio::time::timeout(IDLE_TIMEOUT, connection.0.io.uses_http2()).await.ok()?.ok()? {
            return Some(Ok(connection));
        }
        tokio::spawn(self.serve_http1(connection));
        None
    }

    async fn serve_http1(self, connection: Connection) {
        let (info, shutdown) = (connection.connect_info(), self.0.context.shutdown.clone());
        let service = hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| {
            self.clone().route(info.clone(), request.map(Body::new)).map(Ok::<_, Infallible>)
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(MAX_BUFFER_BYTES);
        let mut serving = std::pin::pin!(builder.serve_connection(TokioIo::new(connection), service).with_upgrades());
        let ended = match shutdown.run_until_cancelled(serving.as_mut()).await {
            Some(ended) => ended,
            None => {
                serving.as_mut().graceful_shutdown();
                serving.await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "a connection with HTTP/1.1 failed");
        }
    }

    /// Answers a request that is not plain gRPC.
    fn route(self, info: ConnectionInfo, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        if let Some(route) = self.0.web.route(&request) {
            return self.0.web.clone().respond(route, info, request).boxed();
        }
        self.respond(info, request).map(|response| response.map(Body::new)).boxed()
    }

    async fn respond(self, info: ConnectionInfo, mut request: Request<Body>) -> berth_kube::Response {
        let (from, method) = (info.client_address.to_string(), format!("Kubernetes/{}", request.method()));
        let about: String = request.uri().path().chars().take(200).collect();
        let bearer = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        let bearer = bearer
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer"))
            .map(|(_, token)| token.trim().to_owned());
        let (kind, started) = (RequestKind::of(request.method(), request.uri()), Instant::now());
        let mut actor = String::new();
        let (deadline, late) = (tokio::time::Instant::now() + RESPONSE_TIMEOUT, |_| {
            Status::new(504, "no response in time; a requested change may have been made")
        });
        let handling = async {
            super::limits::check_headers(&request).map_err(|refused| Status::new(431, refused.message()))?;
            let client = timeout_at(deadline, self.authenticate(&info, bearer.as_deref())).await.map_err(late)??;
            let key = match (&info.peer, &client) {
                (Ok(identity), _) => CallerKey::Certificate(identity.role(), identity.name().to_owned()),
                (Err(_), Some(client)) => CallerKey::Actor(client.actor.name.clone()),
                (Err(_), None) => CallerKey::Anonymous,
            };
            actor = client.as_ref().map_or_default(|client| client.actor.to_string());
            let permit = self
                .0
                .rate_limits
                .admit(&key, Instant::now())
                .map_err(|refused| Status::new(429, refused.message()))?;
            let is_upload = client.as_ref().is_some_and(Client::is_uploading);
            let _charge = (!is_upload).then(|| self.0.rate_limits.meter(&key, request.body_mut(), BodyKind::Document));
            let answer = self.0.api.handle(client, request.map(|body| body.map_err(to_io_error).boxed_unsync()));
            let response = if is_upload { answer.await } else { timeout_at(deadline, answer).await.map_err(late)? };
            // A watch counts until its last event.
            Ok(response.map(|body| body.map_frame(move |frame| (frame, &permit).0).boxed_unsync()))
        };
        let mut response = handling.await.unwrap_or_else(|status: Status| status.to_response());
        let warning = self.expiry_warning(&info, bearer.as_deref());
        if let Some(value) = warning.and_then(|text| format!("299 - \"{text}\"").parse().ok()) {
            response.headers_mut().append(WARNING, value);
        }
        self.0.context.request_counter.0.record_kube_request(kind, response.status().as_u16(), started.elapsed());
        let outcome = match response.status().as_u16() {
            401 => "BE-4001",
            403 => "BE-4005",
            429 => "BE-4007",
            // A new token changes no state, so the history does not have it.
            201 if about.ends_with("/token") => "ok",
            _ => return response,
        };
        self.0.context.access_log.record(AccessLogEntry {
            actor,
            from,
            method,
            about,
            outcome: outcome.into(),
            ..AccessLogEntry::default()
        });
        response
    }

    /// For kubectl to print. A kubeconfig has a copy of the certificate, which a renewal does not change.
    fn expiry_warning(&self, info: &ConnectionInfo, bearer: Option<&str>) -> Option<String> {
        if let Some(certificate) = &info.certificate {
            let when = certificate.validity.expiry_warning(SystemTime::now())?;
            return Some(format!(
                "the certificate in your kubeconfig {when}; run 'berth auth renew', then 'berth kubeconfig'"
            ));
        }
        let (token, view) = (bearer?.parse::<Token>().ok()?, self.0.context.cluster_handle.applied_state());
        let stored = view.tokens.get(token.name.as_str()).filter(|stored| stored.hash == token.secret_hash())?;
        crate::expiry::token_warning(stored, SystemTime::now())
    }

    /// None without valid credentials. Controllers and hosts have none for this API.
    async fn authenticate(&self, info: &ConnectionInfo, bearer: Option<&str>) -> Result<Option<Client>, Status> {
        let address = info.client_address.to_string();
        let account =
            |name: &str| Client::account(Actor { role: ActorRole::Operator, name: name.to_owned() }, address.clone());
        let (connection, bearer) = match (&info.peer, bearer) {
            (Ok(identity), _) => return Ok((identity.role() == Role::Operator).then(|| account(identity.name()))),
            (Err(connection), Some(bearer)) => (connection, bearer),
            (Err(_), None) => return Ok(None),
        };
        let client = match bearer.parse::<Token>() {
            Ok(token) => {
                let control = &self.0.context.cluster_handle;
                // Sessions are for the web console, whose requests have their origin checked.
                let check = || {
                    let holder = control.token_holder(&token.name, &token.secret_hash()).ok();
                    holder.filter(|holder| !holder.is_session).map(|holder| holder.account)
                };
                let name = match check() {
                    // It may have been created through another controller a moment ago.
                    None => control.view(Consistency::Linearizable).await.map(|_| check())?,
                    name => name,
                };
                name.inspect(|_| self.0.token_connections.record_token_use(connection, &token, None))
                    .map(|name| account(name.as_str()))
            }
            Err(_) => self.0.api.service_account(bearer, address.clone()).await?,
        };
        Ok(client.inspect(|_| connection.authorise()))
    }
}

fn to_io_error(status: tonic::Status) -> io::Error {
    if status.code() == tonic::Code::ResourceExhausted {
        io::Error::new(io::ErrorKind::OutOfMemory, status.message())
    } else {
        io::Error::other(status)
    }
}

impl<S> Layer<S> for Server {
    type Service = BothApis<S>;

    fn layer(&self, grpc: S) -> BothApis<S> {
        BothApis { grpc, kube: self.clone() }
    }
}

/// Passes each request over HTTP/2 to its API.
#[derive(Clone)]
pub(super) struct BothApis<S> {
    grpc: S,
    kube: Server,
}

impl<S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>> Service<Request<Body>> for BothApis<S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.grpc.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let kind = request.headers().get(CONTENT_TYPE).map_or(&b""[..], http::HeaderValue::as_bytes);
        let is_grpc = kind.starts_with(b"application/grpc") && !kind.starts_with(b"application/grpc-web");
        match request.extensions().get::<ConnectionInfo>().filter(|_| !is_grpc).cloned() {
            Some(info) => Either::Right(self.kube.clone().route(info, request).map(Ok).boxed()),
            None => Either::Left(self.grpc.call(request)),
        }
    }
}
