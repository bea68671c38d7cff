//! gRPC-Web: the calls of a browser go to the same services as all others.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::Poll;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use http_body_util::StreamBody;
use hyper::body::{Body as _, Frame};
use tonic::body::Body;
use tonic::{Code, Status};
use tonic_web::GrpcWebLayer;
use tower::{Layer as _, ServiceExt as _, service_fn};

use super::Web;
use crate::grpc::auth::{ConnectionInfo, EndsWithToken, token_of};

impl Web {
    pub(super) async fn call(self, info: ConnectionInfo, request: Request<Body>) -> Response<Body> {
        let grpc = service_fn(move |request: Request<Body>| {
            self.clone().call_as_grpc(info.clone(), request).map(Ok::<_, Infallible>).boxed()
        });
        let Ok(response) = GrpcWebLayer::new().layer(grpc).oneshot(request).await;
        response
    }

    async fn call_as_grpc(self, info: ConnectionInfo, mut request: Request<Body>) -> Response<Body> {
        // A page may still have the token of its last session when it logs in.
        let uses_token = info.peer.is_err() && !request.uri().path().starts_with("/berth.v1.LoginService/");
        let token = token_of(request.headers()).filter(|_| uses_token);
        if let Some(token) = &token {
            if let Err(refusal) = self.authenticate(token).await {
                if refusal.code() == Code::Unauthenticated {
                    self.record_refusal(&info, request.uri().path(), &refusal);
                }
                return refusal.into_http();
            }
            request.extensions_mut().insert(EndsWithToken);
        }
        request.extensions_mut().insert(info);
        let Ok(response) = self.0.grpc.clone().oneshot(request).await;
        match token {
            Some(token) if !response.headers().contains_key("grpc-status") => {
                response.map(|body| end_with(body, self.until_invalid(token).boxed()))
            }
            _ => response,
        }
    }
}

/// Ends a stream with an error when its session ends. A single response is still delivered, such as that of a logout.
fn end_with(body: Body, mut ended: BoxFuture<'static, Status>) -> Body {
    let (mut open, mut is_first) = (Some(body), true);
    Body::new(StreamBody::new(futures::stream::poll_fn(move |cx| {
        let Some(body) = &mut open else { return Poll::Ready(None) };
        let next = Pin::new(body).poll_frame(cx);
        let goes_on = match &next {
            Poll::Ready(Some(Ok(frame))) => frame.is_data() && !std::mem::take(&mut is_first),
            Poll::Ready(_) => false,
            Poll::Pending => true,
        };
        let Some(Poll::Ready(status)) = goes_on.then(|| ended.poll_unpin(cx)) else { return next };
        open = None;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    })))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use bytes::Bytes;
    use futures::{StreamExt as _, stream};
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::grpc::error::session_ended;

    #[tokio::test]
    async fn ended_session_gets_one_response_but_no_stream() {
        let message = || Ok::<_, Status>(Frame::data(Bytes::from_static(b"message")));
        let collect = async |frames: stream::BoxStream<'static, _>| {
            let all =
                end_with(Body::new(StreamBody::new(frames)), ready(session_ended()).boxed()).collect().await.unwrap();
            (all.trailers().map(|trailers| trailers["berth-code"].to_str().unwrap().to_owned()), all.to_bytes().len())
        };
        assert_eq!(collect(stream::iter([message()]).boxed()).await, (None, 7));
        assert_eq!(collect(stream::repeat_with(message).boxed()).await, (Some("BE-4011".into()), 7));
        assert_eq!(collect(stream::pending().boxed()).await, (Some("BE-4011".into()), 0));
    }
}
