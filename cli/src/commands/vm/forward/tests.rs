//! Local connections to a guest, through a controller with real TLS and gRPC.

use std::io::ErrorKind;
use std::pin::Pin;

use berth_proto::v1::access_service_server::{AccessService, AccessServiceServer};
use berth_proto::v1::attach_input::Input;
use berth_proto::v1::attach_output::Output;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::*;
use crate::client::testing::{new_authority, operator_client, start_controller, unused_address};

type OutputStream = Pin<Box<dyn tokio_stream::Stream<Item = Result<v1::AttachOutput, Status>> + Send>>;

/// A guest that reads to the end and then echoes everything; with `disconnects`, its controller disconnects after that.
struct EchoGuest {
    disconnects: bool,
}

impl AccessService for EchoGuest {
    type AttachStream = OutputStream;

    async fn attach(&self, request: Request<Streaming<v1::AttachInput>>) -> Result<Response<OutputStream>, Status> {
        let (sender, receiver) = mpsc::channel(1);
        let (mut typed, disconnects) = (request.into_inner(), self.disconnects);
        tokio::spawn(async move {
            let mut echoed = Vec::new();
            loop {
                match typed.message().await.unwrap().unwrap().input.unwrap() {
                    Input::Target(_) => {}
                    Input::Data(bytes) => echoed.extend(bytes),
                    Input::Finished(_) => break,
                }
            }
            let send_output = async |output| sender.send(Ok(v1::AttachOutput { output: Some(output) })).await.unwrap();
            for piece in echoed.chunks(16 << 10) {
                send_output(Output::Data(piece.to_vec())).await;
            }
            if !disconnects {
                send_output(Output::Finished(v1::AttachFinished {})).await;
                send_output(Output::End(v1::AttachEnd {
                    reason: v1::AttachEndReason::Done.into(),
                    message: String::new(),
                }))
                .await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn operate(&self, _: Request<v1::OperateRequest>) -> Result<Response<v1::OperateResponse>, Status> {
        Err(Status::unimplemented("not used by these tests"))
    }
}

/// Sends data through a local connection, then reads. Returns what was read, how reading ended, and the result of the
/// connection.
async fn exchange(client: &Mutex<Client>, what: &[u8]) -> (Vec<u8>, io::Result<usize>, Result<(), Failure>) {
    let listener = bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let mut local = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let accepted = listener.accept().await.unwrap().0;
    let target = v1::AttachTarget { name: "web-1".into(), ..v1::AttachTarget::default() };
    let sending = async {
        local.write_all(what).await.unwrap();
        local.shutdown().await.unwrap();
        let mut echoed = Vec::new();
        let ended = local.read_to_end(&mut echoed).await;
        (echoed, ended)
    };
    let ((echoed, ended), joined) = tokio::join!(sending, forward_connection(client, &target, accepted));
    (echoed, ended, joined)
}

#[tokio::test]
async fn next_connection_uses_last_working_controller() {
    let (authority, nobody) = (new_authority(), unused_address().await);
    let controller =
        start_controller(&authority, Routes::new(AccessServiceServer::new(EchoGuest { disconnects: false }))).await;
    let client = Mutex::new(operator_client(&authority, &[&nobody, &controller]));
    let large_input: Vec<u8> = (0..=250).cycle().take(4 << 20).collect();
    let (echoed, ended, joined) = exchange(&client, &large_input).await;
    assert!(echoed == large_input, "{} bytes came back", echoed.len());
    assert_eq!((ended.unwrap(), joined), (large_input.len(), Ok(())));
    assert_eq!(client.lock().unwrap().current_address(), controller);
}

#[tokio::test]
async fn connection_is_reset_if_controller_disconnects() {
    let authority = new_authority();
    let controller =
        start_controller(&authority, Routes::new(AccessServiceServer::new(EchoGuest { disconnects: true }))).await;
    let client = Mutex::new(operator_client(&authority, &[&controller]));
    let (_, ended, joined) = exchange(&client, b"half of it").await;
    assert_eq!(ended.unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(joined.unwrap_err().code_text(), Some("BE-5008"));
}
