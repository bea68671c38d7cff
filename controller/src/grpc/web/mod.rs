//! Serves the web console: its files, the gRPC API as gRPC-Web, and consoles of VMs over websockets.
//!
//! A browser sends the token of its session with each request. There are no cookies, so a page of another origin has nothing
//! that it could make the browser send. Its requests are refused all the same, before their token is looked at.

mod calls;
mod files;
pub(super) mod origins;
mod socket;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use berth_control::Consistency;
use berth_control::credentials::TokenHolder;
use berth_pki::Token;
use berth_proto::status::{from_status, to_status};
use http::header::{self, HeaderName};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::util::BoxCloneSyncService;

use super::auth::{ConnectionInfo, TokenConnections};
use super::limits::{CallerKey, RateLimitLayer};
use super::{ServiceContext, error};
use crate::access_log::AccessLogEntry;
use files::Files;

/// The gRPC services, behind their limits and metrics.
type Grpc = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// How often an open stream checks whether its session has expired, which changes nothing in the state.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What a request is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    /// A view of the console. All get the same page.
    Page,
    File,
    Call,
    /// A browser asks whether a page of another controller may send a call.
    Preflight,
    Socket,
}

impl Route {
    /// `None` for requests to the Kubernetes API.
    fn of<B>(request: &Request<B>) -> Option<Self> {
        let text = |name: HeaderName| request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or("");
        let path = request.uri().path();
        let first = path.split('/').nth(1).unwrap_or_default();
        match *request.method() {
            Method::POST if text(header::CONTENT_TYPE).starts_with("application/grpc-web") => Some(Self::Call),
            Method::OPTIONS if first.starts_with("berth.v1.") => Some(Self::Preflight),
            Method::GET if path == "/attach" => Some(Self::Socket),
            Method::GET | Method::HEAD => match first {
                "api" | "apis" | "openapi" | "version" | "healthz" | "livez" | "readyz" | "v1beta1" => None,
                _ if files::is_file_path(path) => Some(Self::File),
                _ => text(header::ACCEPT).contains("text/html").then_some(Self::Page),
            },
            _ => None,
        }
    }
}

#[derive(Clone)]
pub(super) struct Web(Arc<Shared>);

struct Shared {
    context: ServiceContext,
    grpc: Grpc,
    files: Files,
    token_connections: TokenConnections,
    rate_limits: RateLimitLayer,
}

impl Web {
    pub(super) fn new(
        context: ServiceContext,
        grpc: Grpc,
        token_connections: TokenConnections,
        rate_limits: RateLimitLayer,
    ) -> Self {
        let files = Files::new(context.web.dir.clone());
        Self(Arc::new(Shared { context, grpc, files, token_connections, rate_limits }))
    }

    /// `None` if the request is not for the console.
    pub(super) fn route(&self, request: &Request<Body>) -> Option<Route> {
        Route::of(request).filter(|_| self.0.context.web.enabled)
    }

    pub(super) async fn respond(self, route: Route, info: ConnectionInfo, request: Request<Body>) -> Response<Body> {
        let cluster = || origins::of_cluster(&self.0.context);
        let mut response = match (route, origins::check(&request, cluster)) {
            (Route::Page | Route::File, _) => {
                let mut response = self.0.files.respond(route == Route::Page, request.into_parts().0).await;
                response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, origins::policy(&cluster()));
                response
            }
            (_, origins::Caller::Foreign) => {
                let refusal = error::foreign_origin();
                self.record_refusal(&info, request.uri().path(), &refusal);
                let mut response = refusal.into_http::<Body>();
                *response.status_mut() = StatusCode::FORBIDDEN;
                response
            }
            (Route::Socket, _) => self.upgrade(info, request),
            (Route::Preflight, caller) => caller.allow(empty_response(StatusCode::NO_CONTENT)),
            (Route::Call, caller) => caller.allow(self.call(info, request).await),
        };
        let headers = response.headers_mut();
        headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        for (name, value) in [
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::X_FRAME_OPTIONS, "DENY"),
            (header::REFERRER_POLICY, "no-referrer"),
            (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
            (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        response
    }

    /// The holder of a session or an API token. A page logs out when its token is refused, so only the latest state does that.
    async fn authenticate(&self, token: &Token) -> Result<TokenHolder, Status> {
        let control = &self.0.context.cluster_handle;
        let check = || control.token_holder(&token.name, &token.secret_hash());
        if let Ok(holder) = check() {
            return Ok(holder);
        }
        // This asks a majority of the controllers, and anybody can make up a token.
        let _permit = self.0.rate_limits.admit(&CallerKey::UnknownToken, Instant::now())?;
        control.view(Consistency::Linearizable).await.map_err(error::status)?;
        check().map_err(|_| error::session_ended())
    }

    /// Returns the error for a stream when its token is revoked or has expired, or this controller can no longer tell.
    async fn until_invalid(self, token: Token) -> Status {
        let (control, hash) = (&self.0.context.cluster_handle, token.secret_hash());
        while let Ok(holder) = control.token_holder(&token.name, &hash) {
            let revoked = control.wait_while(|view| view.tokens.get(&holder.name).is_some_and(|it| it.hash == hash));
            let has_returned = tokio::time::timeout(EXPIRY_CHECK_INTERVAL, revoked).await.is_ok();
            // The page must go on with another controller, and not log out.
            if has_returned && control.token_holder(&token.name, &hash).is_ok() {
                let message = "this controller no longer follows the state of the cluster";
                return to_status(Code::Unavailable, "BE-5003", message, Some("use another controller"));
            }
        }
        error::session_ended()
    }

    fn record_refusal(&self, info: &ConnectionInfo, path: &str, refusal: &Status) {
        self.0.context.access_log.record(AccessLogEntry {
            from: info.client_address.to_string(),
            method: path.trim_start_matches("/berth.v1.").chars().take(100).collect(),
            outcome: from_status(refusal).code.unwrap_or_default(),
            ..AccessLogEntry::default()
        });
    }
}

fn empty_response(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_api_keeps_its_requests() {
        let route =
            |path: &str, accept: &str| Route::of(&Request::get(path).header("accept", accept).body(()).unwrap());
        // Java's default accepts HTML.
        for path in ["/apis/kubevirt.io/v1", "/api", "/version", "/openapi/v3", "/readyz"] {
            assert_eq!(route(path, "text/html, */*"), None, "{path}");
        }
        assert_eq!(route("/", "application/json"), None);
        assert_eq!(route("/", "text/html"), Some(Route::Page));
        assert_eq!(route("/hosts/h1.js", "text/html"), Some(Route::Page));
        assert_eq!(route("/assets/gone-1a2b.js", "text/html"), Some(Route::File));
    }
}
