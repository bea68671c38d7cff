//! Serves `GET /metrics` on an open connection, over HTTP/1.1 or HTTP/2.
//!
//! The caller has already authenticated the client and checked its role.

use std::convert::Infallible;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use http::{Method, Request, Response, StatusCode, Uri, header};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

use crate::{METRICS_CONTENT_TYPE, Metrics};

type PageFuture = Pin<Box<dyn Future<Output = String> + Send>>;

/// The page with a program's metrics, created for each request. Cheap to clone.
#[derive(Clone)]
pub struct MetricsPage(Arc<dyn Fn(String) -> PageFuture + Send + Sync>);

impl fmt::Debug for MetricsPage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetricsPage").finish_non_exhaustive()
    }
}

impl From<Metrics> for MetricsPage {
    fn from(metrics: Metrics) -> Self {
        // Some metrics are read from files of the kernel, which must not delay other tasks.
        Self::new(move |_| {
            let metrics = metrics.clone();
            async move { tokio::task::spawn_blocking(move || metrics.text()).await.unwrap_or_default() }
        })
    }
}

impl MetricsPage {
    /// Creates a page from an asynchronous function, which receives the query string of the request: the part after `?`.
    pub fn new<F: Future<Output = String> + Send + 'static>(
        make: impl Fn(String) -> F + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(move |query| Box::pin(make(query))))
    }

    /// Serves one client until it disconnects or the program stops.
    pub async fn serve(
        self,
        connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        stop: CancellationToken,
    ) {
        let service = service_fn(move |request: Request<hyper::body::Incoming>| {
            let page = self.clone();
            async move { Ok::<_, Infallible>(page.answer(request.method(), request.uri()).await) }
        });
        // The timer closes connections on which no request arrives.
        let mut http = auto::Builder::new(TokioExecutor::new());
        http.http1().timer(TokioTimer::new());
        let connection = http.serve_connection(TokioIo::new(connection), service);
        tokio::select! {
            ended = connection => if let Err(error) = ended {
                tracing::debug!("a metrics client disconnected: {error}");
            },
            () = stop.cancelled() => {}
        }
    }

    async fn answer(&self, method: &Method, request: &Uri) -> Response<String> {
        let query = request.query().unwrap_or_default().to_owned();
        let (status, kind, body) = match (method, request.path()) {
            (&Method::GET | &Method::HEAD, "/metrics") => (StatusCode::OK, METRICS_CONTENT_TYPE, (self.0)(query).await),
            (_, "/metrics") => {
                (StatusCode::METHOD_NOT_ALLOWED, "text/plain", "only GET and HEAD are allowed\n".to_owned())
            }
            _ => (StatusCode::NOT_FOUND, "text/plain", "not found; the metrics are at /metrics\n".to_owned()),
        };
        let response = Response::builder().status(status).header(header::CONTENT_TYPE, kind).body(body);
        response.expect("a status, a known header and a text make a response")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_get_metrics_is_served() {
        let page = MetricsPage::from(Metrics::new("berth-test"));
        let (metrics, other) = (Uri::from_static("/metrics?all"), Uri::from_static("/"));
        let answer = page.answer(&Method::GET, &metrics).await;
        assert_eq!(answer.status(), StatusCode::OK);
        assert_eq!(answer.headers()[header::CONTENT_TYPE], METRICS_CONTENT_TYPE);
        assert!(answer.body().contains("berth_build_info"));
        assert_eq!(page.answer(&Method::POST, &metrics).await.status(), StatusCode::METHOD_NOT_ALLOWED);
        assert_eq!(page.answer(&Method::GET, &other).await.status(), StatusCode::NOT_FOUND);
    }
}
