//! Lets all unary calls share one copy of tonic's code.
//!
//! tonic's functions are generic over the messages, so each of more than 200 methods would get its own copy in clients and in
//! servers. Here tonic sees only bytes, and just the encoding and decoding are generic (decision 33). The build script makes the
//! generated code use this module.

use prost::Message;
use prost::bytes::{Buf as _, Bytes};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::BoxFuture;
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

/// A message of any type that can write itself.
pub(crate) struct AnyMessage(Box<dyn FnOnce(&mut EncodeBuf<'_>) + Send + Sync>);

impl AnyMessage {
    pub(crate) fn new(message: impl Message + 'static) -> Self {
        Self(Box::new(move |buffer| message.encode(buffer).expect("the buffer grows as needed")))
    }
}

/// Sends any message, and receives one as its bytes, without copying them.
pub(crate) struct AnyCodec;

impl Codec for AnyCodec {
    type Encode = AnyMessage;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for AnyCodec {
    type Item = AnyMessage;
    type Error = Status;

    fn encode(&mut self, message: AnyMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0(buffer);
        Ok(())
    }
}

impl Decoder for AnyCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Fails with the same status as tonic's own codec.
fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

pub(crate) fn decode_response<M: Message + Default>(response: Response<Bytes>) -> Result<Response<M>, Status> {
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

type AnyAnswer = BoxFuture<Response<AnyMessage>, Status>;

/// A method of a server, whatever its messages are.
pub(crate) struct AnyMethod(Box<dyn FnMut(Request<Bytes>) -> Result<AnyAnswer, Status> + Send>);

impl AnyMethod {
    pub(crate) fn new<M, S>(mut method: S) -> Self
    where
        M: Message + Default,
        S: UnaryService<M, Response: Message + 'static, Future: Send + 'static> + Send + 'static,
    {
        Self(Box::new(move |request| {
            let (metadata, extensions, bytes) = request.into_parts();
            let answer = method.call(Request::from_parts(metadata, extensions, decode(bytes)?));
            Ok(Box::pin(async move { Ok(answer.await?.map(AnyMessage::new)) }))
        }))
    }
}

impl UnaryService<Bytes> for AnyMethod {
    type Response = AnyMessage;
    type Future = AnyAnswer;

    fn call(&mut self, request: Request<Bytes>) -> AnyAnswer {
        self.0(request).unwrap_or_else(|status| Box::pin(std::future::ready(Err(status))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::GetVmRequest;

    #[test]
    fn response_keeps_its_metadata() {
        let mut response = Response::new(Bytes::new());
        response.metadata_mut().insert("key", "value".parse().unwrap());
        let decoded = decode_response::<GetVmRequest>(response).unwrap();
        assert_eq!(decoded.metadata().get("key").unwrap(), "value");
        assert_eq!(decoded.into_inner(), GetVmRequest::default());
    }

    #[test]
    fn malformed_message_is_an_internal_error() {
        let status = decode::<GetVmRequest>(Bytes::from_static(&[0x0a, 0x05])).unwrap_err();
        assert_eq!(status.code(), tonic::Code::Internal);
    }
}
