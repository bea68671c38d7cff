//! Limits how much one caller may request, so that no caller slows down the others, and records rejected calls.
//!
//! A caller is an identity, however many connections it has, or a token; all anonymous clients count as one caller. The number
//! of concurrent calls, including streams, is limited, and so is their rate. Further calls are rejected at once, because a
//! queue would only use up memory. Every call also has a deadline until its response begins.

mod entries;
mod memory;

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use berth_pki::{Identity, Role};
use berth_proto::status::{CODE_KEY, to_status};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Layer, Service};

pub(super) use self::memory::BodyKind;
use self::memory::{Budget, Charge};
use super::auth::{ConnectionInfo, TokenIdentity, token_of};
use crate::access_log::{AccessLog, AccessLogEntry};

/// Maximum number of concurrent calls of one caller, including streams.
const MAX_CONCURRENT_CALLS: usize = 1024;
/// Maximum number of calls of one caller per second, and in one burst.
const MAX_CALLS_PER_SECOND: f64 = 4000.0;
/// Number of callers above which idle ones are removed.
const MAX_TRACKED_CALLERS: usize = 4096;

/// Maximum time until the response to a call begins.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for operations in guests, which may take ten minutes themselves.
const OPERATION_RESPONSE_TIMEOUT: Duration = Duration::from_mins(11);
const OPERATE_METHOD: &str = "/berth.v1.AccessService/Operate";
const APPLY_METHOD: &str = "/berth.v1.ManifestService/ApplyManifests";
const EXPORT_METHOD: &str = "/berth.v1.ManifestService/RenderManifests";
/// The same for updates of a machine, whose response comes after hundreds of megabytes were sent and installed.
const UPDATE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3600);
const UPDATE_METHOD: &str = "/berth.v1.SystemService/InstallUpdate";
const ORDER_METHOD: &str = "/berth.v1.PeerService/OrderUpdate";

/// Identity whose calls are counted together.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum CallerKey {
    Certificate(Role, String),
    /// Hash of the token: the map must not contain secrets.
    Token([u8; 32]),
    /// The name of a service account, or of an account that uses the Kubernetes API with a token.
    Actor(String),
    /// All browsers whose tokens this controller does not know.
    UnknownToken,
    Anonymous,
}

impl CallerKey {
    fn of<B>(request: &Request<B>) -> Self {
        if let Some(ConnectionInfo { peer: Ok(identity), .. }) = request.extensions().get() {
            return Self::Certificate(identity.role(), identity.name().to_owned());
        }
        token_of(request.headers()).map_or(Self::Anonymous, |token| Self::Token(token.secret_hash()))
    }
}

/// What a caller may still use at present.
#[derive(Debug)]
struct CallerQuota {
    in_flight: Arc<Semaphore>,
    /// Number of calls that may be sent at once, and the time for which it was calculated.
    allowance: (f64, Instant),
    memory: Budget,
}

impl CallerQuota {
    fn new(now: Instant) -> Self {
        Self {
            in_flight: Arc::new(Semaphore::new(MAX_CONCURRENT_CALLS)),
            allowance: (MAX_CALLS_PER_SECOND, now),
            memory: Budget::of_caller(),
        }
    }

    /// Takes one call from the allowance, if there is one.
    fn take_call(&mut self, now: Instant) -> bool {
        let (left, then) = self.allowance;
        let left =
            (left + now.saturating_duration_since(then).as_secs_f64() * MAX_CALLS_PER_SECOND).min(MAX_CALLS_PER_SECOND);
        let is_allowed = left >= 1.0;
        self.allowance = (if is_allowed { left - 1.0 } else { left }, now);
        is_allowed
    }

    fn is_idle(&self) -> bool {
        self.in_flight.available_permits() == MAX_CONCURRENT_CALLS
    }
}

/// Layer that enforces the limits. All clones share the same counters.
#[derive(Clone, Debug, Default)]
pub(super) struct RateLimitLayer {
    callers: Arc<Mutex<HashMap<CallerKey, CallerQuota>>>,
    memory: Budget,
    /// Where rejected calls are recorded.
    access_log: Option<AccessLog>,
}

/// Browsers send the cookies of all services on the same host. The transports take twice as much, so that this can be named.
pub(super) const MAX_HEADER_BYTES: u32 = 32 << 10;

pub(super) fn check_headers<B>(request: &Request<B>) -> Result<(), Status> {
    let bytes: usize = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if bytes <= MAX_HEADER_BYTES as usize {
        return Ok(());
    }
    let message = format!("the headers exceed the limit of {} KiB", MAX_HEADER_BYTES >> 10);
    Err(to_status(Code::InvalidArgument, "BE-1009", message, None))
}

fn identity_name(subject: &Identity) -> String {
    format!("{}/{}", subject.role(), subject.name())
}

/// The access log entry of a call, in case that it is rejected.
fn build_log_entry<B>(request: &Request<B>) -> AccessLogEntry {
    let connection = request.extensions().get::<ConnectionInfo>();
    let actor = connection.and_then(|connection| connection.peer.as_ref().ok()).map_or_default(identity_name);
    let method = request.uri().path().trim_start_matches("/berth.v1.").chars().take(100).collect();
    let from = connection.map_or_default(|connection| connection.client_address.to_string());
    AccessLogEntry { actor, from, method, ..AccessLogEntry::default() }
}

/// Error code of a call that was rejected for a missing right or certificate, or because of a limit; `None` for any other
/// response.
fn refusal_code<B>(answer: &Response<B>) -> Option<String> {
    let text = |name: &str| answer.headers().get(name).and_then(|value| value.to_str().ok());
    let code = Code::from_bytes(text("grpc-status")?.as_bytes());
    let is_refused = matches!(code, Code::PermissionDenied | Code::Unauthenticated | Code::ResourceExhausted);
    is_refused.then(|| text(CODE_KEY).unwrap_or("refused").to_owned())
}

impl RateLimitLayer {
    pub(super) fn with_access_log(accesses: AccessLog) -> Self {
        Self { access_log: Some(accesses), ..Self::default() }
    }

    /// Makes the body of an admitted call count against the memory for requests. The cluster's own machines never wait.
    pub(super) fn meter(&self, caller: &CallerKey, body: &mut Body, kind: BodyKind) -> Option<Charge> {
        if matches!(caller, CallerKey::Certificate(Role::Controller | Role::Host, _)) {
            return None;
        }
        let own = self.callers.lock().unwrap_or_else(PoisonError::into_inner).get(caller)?.memory.clone();
        let (metered, charge) = memory::meter(std::mem::take(body), kind, [own, self.memory.clone()]);
        *body = metered;
        Some(charge)
    }

    /// Admits one call. The permit must be held for as long as the call or its stream lasts.
    pub(super) fn admit(&self, caller: &CallerKey, now: Instant) -> Result<tokio::sync::OwnedSemaphorePermit, Status> {
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        if callers.len() >= MAX_TRACKED_CALLERS && !callers.contains_key(caller) {
            callers.retain(|_, account| !account.is_idle());
        }
        let account = callers.entry(caller.clone()).or_insert_with(|| CallerQuota::new(now));
        let refused = |message: String| {
            let hint = "wait a moment, send fewer requests, and close streams that you do not need";
            to_status(Code::ResourceExhausted, "BE-4007", message, Some(hint))
        };
        if !account.take_call(now) {
            let message = format!("too many requests of one caller: more than {MAX_CALLS_PER_SECOND} calls per second");
            return Err(refused(message));
        }
        let permit = Arc::clone(&account.in_flight).try_acquire_owned();
        permit.map_err(|_| {
            refused(format!(
                "too many requests of one caller: more than {MAX_CONCURRENT_CALLS} concurrent calls and streams"
            ))
        })
    }
}

impl<S> Layer<S> for RateLimitLayer {
    type Service = RateLimited<S>;
    fn layer(&self, inner: S) -> RateLimited<S> {
        RateLimited { inner, rate_limits: self.clone() }
    }
}

/// A service with limits for each caller.
#[derive(Clone, Debug)]
pub(super) struct RateLimited<S> {
    inner: S,
    rate_limits: RateLimitLayer,
}

impl<S> Service<Request<Body>> for RateLimited<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let (described, accesses, protocol) =
            (build_log_entry(&request), self.rate_limits.access_log.clone(), TokenIdentity::default());
        request.extensions_mut().insert(protocol.clone());
        let note = move |answer: Response<Body>| {
            if let Some((outcome, accesses)) = refusal_code(&answer).zip(accesses) {
                let actor = protocol.0.get().map_or(described.actor, identity_name);
                accesses.record(AccessLogEntry { actor, outcome, ..described });
            }
            answer
        };
        let caller = CallerKey::of(&request);
        let permit = match check_headers(&request).and_then(|()| self.rate_limits.admit(&caller, Instant::now())) {
            Ok(permit) => permit,
            Err(refused) => return std::future::ready(Ok(note(refused.into_http()))).boxed(),
        };
        let deadline = match request.uri().path() {
            OPERATE_METHOD | APPLY_METHOD | EXPORT_METHOD => OPERATION_RESPONSE_TIMEOUT,
            UPDATE_METHOD | ORDER_METHOD => UPDATE_RESPONSE_TIMEOUT,
            _ => RESPONSE_TIMEOUT,
        };
        let kind = match request.uri().path() {
            // It would keep others waiting for as long as its guest or its command takes.
            OPERATE_METHOD | APPLY_METHOD | EXPORT_METHOD => BodyKind::Opaque,
            method => BodyKind::Grpc(method.into()),
        };
        let charge = self.rate_limits.meter(&caller, request.body_mut(), kind);
        let answer = tokio::time::timeout(deadline, self.inner.call(request));
        async move {
            let Ok(answer) = answer.await else {
                let seconds = deadline.as_secs();
                let message = format!("no response within {seconds} seconds; a requested change may have been made");
                return Ok(to_status(Code::DeadlineExceeded, "BE-5002", message, None).into_http());
            };
            drop(charge);
            // A stream counts until its last frame.
            let with_permit = |body: Body| Body::new(body.map_frame(move |frame| (frame, &permit).0));
            answer.map(|answer| note(answer).map(with_permit))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use tower::{ServiceExt as _, service_fn};

    use super::*;

    #[test]
    fn caller_rate_is_limited_and_recovers() {
        let (limiting, now) = (RateLimitLayer::default(), Instant::now());
        let (bo, ada) = (CallerKey::Certificate(Role::Operator, "bo".into()), CallerKey::Token([1; 32]));
        let taken = (0..10_000).take_while(|_| limiting.admit(&bo, now).is_ok()).count();
        assert_eq!(taken, 4000);
        assert_eq!(limiting.admit(&bo, now).unwrap_err().code(), Code::ResourceExhausted);
        assert!(limiting.admit(&ada, now).is_ok(), "callers have separate limits");
        assert!(limiting.admit(&bo, now + Duration::from_millis(10)).is_ok());
    }

    #[tokio::test]
    async fn open_streams_count_towards_limit() {
        let limiting = RateLimitLayer::default();
        let answer = || Body::new(http_body_util::Full::<tonic::codegen::Bytes>::from("an answer"));
        let answering =
            service_fn(move |_: Request<Body>| std::future::ready(Ok::<_, Infallible>(Response::new(answer()))));
        let send_request = || limiting.layer(answering).oneshot(Request::new(Body::empty()));
        let mut streams = Vec::new();
        for _ in 0..MAX_CONCURRENT_CALLS {
            streams.push(send_request().await.unwrap());
        }
        let refused = send_request().await.unwrap();
        assert_eq!(refused.headers()["grpc-status"], "8", "RESOURCE_EXHAUSTED");
        streams.pop();
        assert!(!send_request().await.unwrap().headers().contains_key("grpc-status"));
    }

    #[test]
    fn idle_callers_are_removed() {
        let (limiting, now) = (RateLimitLayer::default(), Instant::now());
        let busy = limiting.admit(&CallerKey::Anonymous, now).unwrap();
        for number in 0..2 * MAX_TRACKED_CALLERS {
            drop(limiting.admit(&CallerKey::Certificate(Role::Host, number.to_string()), now).unwrap());
        }
        let callers = limiting.callers.lock().unwrap();
        assert!(callers.len() <= MAX_TRACKED_CALLERS && callers.contains_key(&CallerKey::Anonymous));
        drop(busy);
    }
}
