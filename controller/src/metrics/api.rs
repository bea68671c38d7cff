//! Counts the requests to the API and measures their duration.
//!
//! Both refer to the beginning of the response: the outcome of a call with one response, or the opening of a stream.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use berth_kube::RequestKind;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tonic::Code;
use tower::{Layer, Service};

/// First bucket of the latency histogram in seconds, and the number of buckets. Each one is twice the one before, up to 16 s:
/// longer than a call waits for a leader.
const FIRST_BUCKET_SECONDS: f64 = 0.0005;
const BUCKET_COUNT: u16 = 16;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct RequestLabels {
    method: String,
    code: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct MethodLabels {
    method: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct KubeRequestLabels {
    verb: &'static str,
    resource: &'static str,
    subresource: &'static str,
    code: u16,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct VerbLabels {
    verb: &'static str,
}

/// Metrics of both APIs. Cheap to clone; all clones share the same counters.
#[derive(Clone, Debug)]
pub(crate) struct ApiMetrics {
    requests: Family<RequestLabels, Counter>,
    request_seconds: Family<MethodLabels, Histogram, fn() -> Histogram>,
    kube_requests: Family<KubeRequestLabels, Counter>,
    kube_request_seconds: Family<VerbLabels, Histogram, fn() -> Histogram>,
}

impl ApiMetrics {
    /// Creates the metrics and adds them to the program's registry.
    pub(crate) fn new(registry: &mut Registry) -> Self {
        let histogram: fn() -> Histogram =
            || Histogram::new(exponential_buckets(FIRST_BUCKET_SECONDS, 2.0, BUCKET_COUNT));
        let counted = Self {
            requests: Family::default(),
            request_seconds: Family::new_with_constructor(histogram),
            kube_requests: Family::default(),
            kube_request_seconds: Family::new_with_constructor(histogram),
        };
        registry.register(
            "berth_api_requests",
            "Requests to the API, by method and gRPC code; a stream counts when it is opened",
            counted.requests.clone(),
        );
        registry.register(
            "berth_api_request_duration_seconds",
            "Time until a request to the API was answered, or its stream was opened",
            counted.request_seconds.clone(),
        );
        registry.register(
            "berth_kube_requests",
            "Requests to the Kubernetes API, by verb, resource and HTTP status; a watch counts when it is opened",
            counted.kube_requests.clone(),
        );
        registry.register(
            "berth_kube_request_duration_seconds",
            "Time until the response to a request to the Kubernetes API began",
            counted.kube_request_seconds.clone(),
        );
        counted
    }

    pub(crate) fn record_kube_request(&self, kind: RequestKind, code: u16, took: Duration) {
        let RequestKind { verb, resource, subresource } = kind;
        self.kube_requests.get_or_create(&KubeRequestLabels { verb, resource, subresource, code }).inc();
        self.kube_request_seconds.get_or_create(&VerbLabels { verb }).observe(took.as_secs_f64());
    }

    pub(super) fn record_request(&self, method: &str, code: Code, took: Duration) {
        // Unknown methods are counted under one name. Otherwise clients could create any number of names.
        let method = if code == Code::Unimplemented { "unknown" } else { method };
        let outcome = RequestLabels { method: method.to_owned(), code: format!("{code:?}") };
        self.requests.get_or_create(&outcome).inc();
        self.request_seconds.get_or_create(&MethodLabels { method: method.to_owned() }).observe(took.as_secs_f64());
    }
}

/// Shortens `/berth.v1.VmService/GetVm` to `VmService/GetVm`.
fn short_method_name(path: &str) -> &str {
    let path = path.trim_start_matches('/');
    path.strip_prefix("berth.v1.").unwrap_or(path)
}

/// Layer that counts requests and measures their duration.
#[derive(Clone, Debug)]
pub(crate) struct RequestMetricsLayer(pub(crate) ApiMetrics);

impl<S> Layer<S> for RequestMetricsLayer {
    type Service = CountedService<S>;
    fn layer(&self, inner: S) -> CountedService<S> {
        CountedService { inner, metrics: self.0.clone() }
    }
}

/// A service whose requests are counted.
#[derive(Clone, Debug)]
pub(crate) struct CountedService<S> {
    inner: S,
    metrics: ApiMetrics,
}

impl<S, B, A> Service<Request<B>> for CountedService<S>
where
    S: Service<Request<B>, Response = Response<A>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let method = short_method_name(request.uri().path()).to_owned();
        let (started, metrics) = (Instant::now(), self.metrics.clone());
        let answer = self.inner.call(request);
        async move {
            let answer = answer.await?;
            // A rejected call has its code in the headers; a successful one sends its code after the response.
            let code = answer.headers().get("grpc-status").map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()));
            metrics.record_request(&method, code, started.elapsed());
            Ok(answer)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use berth_telemetry::Metrics;
    use tower::{ServiceExt, service_fn};

    use super::*;

    async fn send_request(
        service: CountedService<
            impl Service<Request<()>, Response = Response<()>, Error = Infallible, Future: Send + 'static>,
        >,
        path: &str,
    ) {
        let request = Request::builder().uri(path).body(()).unwrap();
        service.oneshot(request).await.unwrap();
    }

    #[tokio::test]
    async fn requests_are_counted_by_method_and_code() {
        let metrics = Metrics::new("berth-test");
        let counting = RequestMetricsLayer(metrics.register(ApiMetrics::new));
        let succeeding = counting.layer(service_fn(async |_: Request<()>| Ok::<_, Infallible>(Response::new(()))));
        send_request(succeeding.clone(), "/berth.v1.VmService/GetVm").await;
        send_request(succeeding, "/berth.v1.VmService/GetVm").await;
        let refusing = |code: &'static str| {
            counting.layer(service_fn(move |_: Request<()>| async move {
                Ok::<_, Infallible>(Response::builder().header("grpc-status", code).body(()).unwrap())
            }))
        };
        send_request(refusing("5"), "/berth.v1.VmService/GetVm").await;
        send_request(refusing("12"), "/whatever/Somebody/Invents").await;
        let text = metrics.text();
        for line in [
            "berth_api_requests_total{method=\"VmService/GetVm\",code=\"Ok\"} 2\n",
            "berth_api_requests_total{method=\"VmService/GetVm\",code=\"NotFound\"} 1\n",
            "berth_api_requests_total{method=\"unknown\",code=\"Unimplemented\"} 1\n",
            "berth_api_request_duration_seconds_count{method=\"VmService/GetVm\"} 3\n",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }
}
