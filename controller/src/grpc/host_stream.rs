//! Serves the streams that each host keeps open, without tonic's encoder.
//!
//! That copies each message into a buffer of the stream, which never shrinks. One directory for 5,000 hosts would take gigabytes.
//! Here the streams share the bytes, and keep nothing that they have sent.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use http::{HeaderMap, HeaderValue};
use http_body_util::StreamBody;
use hyper::body::Frame;
use tonic::body::Body;
use tonic::codec::BufferSettings;
use tonic::server::NamedService;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstDecoder;

/// Up to one frame of HTTP/2, a copy costs less than a second write.
const MAX_COPIED_BYTES: usize = 16 << 10;
/// Hosts mostly send heartbeats. The buffer grows for a report.
const RECEIVE_BUFFER_BYTES: usize = 512;

/// Each message is a list of encoded messages of its type, which protobuf merges.
pub(super) type Outgoing = BoxStream<'static, Vec<Bytes>>;

/// A service whose only method streams in both directions.
pub(super) trait HostStream: Send + Sync + 'static {
    const SERVICE: &str;
    const METHOD: &str;
    const MAX_INCOMING_BYTES: usize;
    type Incoming: prost::Message + Default + 'static;

    fn open(
        &self,
        request: Request<Streaming<Self::Incoming>>,
    ) -> impl Future<Output = Result<Outgoing, Status>> + Send;
}

pub(super) struct Server<S>(Arc<S>);

impl<S> Server<S> {
    pub(super) fn new(service: S) -> Self {
        Self(Arc::new(service))
    }
}

impl<S> Clone for Server<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: HostStream> NamedService for Server<S> {
    const NAME: &'static str = S::SERVICE;
}

impl<S: HostStream> tower::Service<http::Request<Body>> for Server<S> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let service = Arc::clone(&self.0);
        async move {
            if request.uri().path() != format!("/{}/{}", S::SERVICE, S::METHOD) {
                return Ok(Status::unimplemented("").into_http());
            }
            let decoder = ProstDecoder::new(BufferSettings::new(RECEIVE_BUFFER_BYTES, MAX_COPIED_BYTES));
            let request = request.map(|body| Streaming::new_request(decoder, body, None, Some(S::MAX_INCOMING_BYTES)));
            Ok(service.open(Request::from_http(request)).await.map_or_else(Status::into_http, to_response))
        }
        .boxed()
    }
}

fn to_response(messages: Outgoing) -> http::Response<Body> {
    let data = messages.flat_map(|pieces| stream::iter(with_prefix(pieces))).map(Frame::data);
    let success =
        async { Frame::trailers(HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))])) };
    let frames = data.chain(stream::once(success)).map(Ok::<_, Infallible>);
    let mut response = http::Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(http::header::CONTENT_TYPE, tonic::metadata::GRPC_CONTENT_TYPE);
    response
}

/// gRPC begins a message with a flag for compression, and its length.
fn with_prefix(mut pieces: Vec<Bytes>) -> Vec<Bytes> {
    let length: usize = pieces.iter().map(Bytes::len).sum();
    let mut prefix = vec![0];
    // The host rejects such a length.
    prefix.extend(u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    pieces.retain(|piece| !piece.is_empty());
    pieces.insert(0, prefix.into());
    if length <= MAX_COPIED_BYTES { vec![pieces.concat().into()] } else { pieces }
}

#[cfg(test)]
mod tests {
    use berth_proto::v1;
    use prost::Message as _;

    use super::*;

    fn removal(text: &str) -> Bytes {
        v1::DirectoryUpdates { removed: vec![text.into()], ..Default::default() }.encode_to_vec().into()
    }

    #[tokio::test]
    async fn tonic_reads_pieces_as_one_message() {
        let long = "x".repeat(MAX_COPIED_BYTES);
        let messages = [vec!["a", "b"], vec![], vec![&long, "c"]];
        let encoded = messages.clone().map(|texts| texts.into_iter().map(removal).collect());
        let body = to_response(stream::iter(encoded).boxed()).into_body();
        let decoder = ProstDecoder::<v1::DirectoryUpdates>::new(BufferSettings::default());
        let received = Streaming::new_response(decoder, body, http::StatusCode::OK, None, None);
        assert_eq!(received.map(|message| message.unwrap().removed).collect::<Vec<_>>().await, messages);
    }

    #[test]
    fn large_pieces_are_not_copied() {
        let piece = removal(&"x".repeat(MAX_COPIED_BYTES));
        assert_eq!(with_prefix(vec![piece.clone()])[1].as_ptr(), piece.as_ptr());
    }
}
