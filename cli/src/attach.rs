//! Byte streams between a VM and a local connection, through any controller.

use std::time::Duration;

use berth_proto::v1;
use berth_proto::v1::AttachEndReason as Reason;
use berth_proto::v1::access_service_client::AccessServiceClient;
use berth_proto::v1::attach_input::Input;
use berth_proto::v1::attach_output::Output;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::client::{ATTEMPT_TIMEOUT, AttemptError, Client, RetryDecision, classify};
use crate::exit::ExitStatus;
use crate::failure::Failure;

/// Queued chunks of input; a slow guest slows down the sender.
const MAX_QUEUED_CHUNKS: usize = 16;
/// Maximum size of a chunk in bytes; hosts accept up to four times as much.
const MAX_CHUNK_BYTES: usize = 16 << 10;
/// The pause before the next controller is asked.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// An open stream to a VM: the output of the guest, and where to send input.
pub(crate) type AttachedStream = (Streaming<v1::AttachOutput>, mpsc::Sender<v1::AttachInput>);

/// Opens a stream to a VM through the current controller.
pub(crate) async fn attach(client: &mut Client, target: v1::AttachTarget) -> Result<AttachedStream, AttemptError> {
    let channel = client.channel(ATTEMPT_TIMEOUT).await?;
    let (to_guest, from_us) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let first = v1::AttachInput { input: Some(Input::Target(target)) };
    to_guest.try_send(first).expect("the queue is new and holds more than one");
    let mut access = AccessServiceClient::new(channel);
    match tokio::time::timeout(ATTEMPT_TIMEOUT, access.attach(ReceiverStream::new(from_us))).await {
        Ok(Ok(answer)) => Ok((answer.into_inner(), to_guest)),
        Ok(Err(status)) => Err(AttemptError::from_status(&status)),
        Err(_) => Err(AttemptError::Timeout),
    }
}

/// Opens a stream to a VM through any controller.
pub(crate) async fn attach_with_retry(
    client: &mut Client,
    target: &v1::AttachTarget,
) -> Result<AttachedStream, Failure> {
    let end = Instant::now() + client.timeout();
    loop {
        let error = match attach(client, target.clone()).await {
            Ok(joined) => return Ok(joined),
            Err(error) => error,
        };
        if let RetryDecision::Final(failure) = classify(client.current_address(), &error) {
            return Err(failure);
        }
        client.use_next_controller();
        if Instant::now() + RETRY_DELAY > end {
            let what = format!("no controller could connect to the VM: {}", error.summary());
            return Err(Failure::new(ExitStatus::Unavailable, what).code("BE-5008").hint("see 'berth cluster status'"));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Copies data in both directions until both sides have finished. Any other end is a failure, except that the local side
/// disconnects.
pub(crate) async fn copy_both_ways(
    (shown, to_guest): AttachedStream,
    local: impl AsyncRead + AsyncWrite,
) -> Result<(), Failure> {
    let (from_us, to_us) = tokio::io::split(local);
    tokio::select! {
        ended = write_output(shown, to_us) => ended,
        () = send_input(from_us, to_guest) => Ok(()),
    }
}

/// Sends the local data and its end. Returns only if the local side breaks, which ends the whole connection.
async fn send_input(mut from_us: impl AsyncRead + Unpin, to_guest: mpsc::Sender<v1::AttachInput>) {
    let mut piece = vec![0; MAX_CHUNK_BYTES];
    loop {
        let (input, is_last) = match from_us.read(&mut piece).await {
            Ok(0) => (Input::Finished(v1::AttachFinished {}), true),
            Ok(count) => (Input::Data(piece[..count].to_vec()), false),
            Err(_) => return,
        };
        // The reason why no more data is accepted arrives in the other direction.
        if to_guest.send(v1::AttachInput { input: Some(input) }).await.is_err() || is_last {
            return std::future::pending().await;
        }
    }
}

/// Copies the output of the guest to the local side, to its end.
async fn write_output(
    mut shown: Streaming<v1::AttachOutput>,
    mut to_us: impl AsyncWrite + Unpin,
) -> Result<(), Failure> {
    loop {
        match shown.message().await {
            Ok(Some(v1::AttachOutput { output: Some(Output::Data(bytes)) })) => {
                let written = async {
                    to_us.write_all(&bytes).await?;
                    to_us.flush().await
                };
                if written.await.is_err() {
                    return Ok(());
                }
            }
            Ok(Some(v1::AttachOutput { output: Some(Output::Finished(_)) })) => {
                let _ = to_us.shutdown().await;
            }
            Ok(Some(v1::AttachOutput { output: Some(Output::End(end)) })) => {
                return match end.reason() {
                    Reason::Done => Ok(()),
                    _ => Err(Failure::failed(end.message).code("BE-6005")),
                };
            }
            Ok(Some(v1::AttachOutput { output: Some(Output::Opened(_) | Output::Lost(_)) | None })) => {}
            Ok(None) => return Err(connection_lost_failure("the stream ended unexpectedly")),
            Err(status) => return Err(connection_lost_failure(&AttemptError::from_status(&status).summary())),
        }
    }
}

fn connection_lost_failure(reason: &str) -> Failure {
    let what = format!("the connection through the controller was lost: {reason}");
    Failure::new(ExitStatus::Unavailable, what).code("BE-5008").hint("connect again; another controller will be used")
}
