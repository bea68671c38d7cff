//! Forwards bytes between one client and a connection to the guest or its QEMU.

use berth_proto::v1;
use berth_proto::v1::AttachEndReason as Reason;
use berth_proto::v1::attach_output::Output;
use berth_proto::v1::host_attach_input::Input;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tonic::Streaming;

use super::{MAX_INPUT_BYTES, MAX_OUTPUT_BYTES, OpenStream, OutputSender, is_logged, output_message, send_end};

/// Why the connection ended: reason and message for the client.
type EndReason = (Reason, String);

/// Forwards bytes in both directions until both sides have finished or `stopped` completes. Returns whether everything
/// was transferred. There is no idle timeout.
pub(super) async fn run(
    opened: OpenStream,
    stream: impl AsyncRead + AsyncWrite + Send,
    what: &str,
    stopped: impl Future<Output = ()> + Send,
    shown: OutputSender,
) -> bool {
    let OpenStream { vm, host, actor, client_input, stop, _slot } = opened;
    if is_logged(&actor) {
        tracing::info!(vm.id = %vm, actor, "{what} opened");
    }
    let first = v1::AttachOpened { vm: vm.to_string(), host, position: None };
    let _ = shown.try_send(Ok(output_message(Output::Opened(first)))); // never full: this is the first message
    let ended = tokio::select! {
        ended = copy_both_ways(stream, client_input, &shown) => Some(ended),
        () = shown.closed() => None,
        () = stopped => Some((Reason::VmStopped, "the VM stopped".to_owned())),
        () = stop.cancelled() => {
            Some((Reason::GoingAway, "the host daemon is stopping; the VM keeps running".to_owned()))
        }
    };
    let is_whole = matches!(ended, Some((Reason::Done, _)));
    if let Some((reason, message)) = ended {
        send_end(&shown, reason, message).await;
    }
    if is_logged(&actor) {
        tracing::info!(vm.id = %vm, actor, is_whole, "{what} closed");
    }
    is_whole
}

async fn copy_both_ways(
    stream: impl AsyncRead + AsyncWrite + Send,
    client_input: Streaming<v1::HostAttachInput>,
    shown: &OutputSender,
) -> EndReason {
    let (from_guest, to_guest) = tokio::io::split(stream);
    let ended = match tokio::try_join!(forward_output(from_guest, shown), forward_input(client_input, to_guest)) {
        Ok(((), None)) => (Reason::Done, "both sides closed the connection".to_owned()),
        Ok(((), Some(refused))) => (Reason::Failed, refused),
        Err(ended) => ended,
    };
    // Wait for a slow client, so that it also receives the message that ends the stream.
    let _ = shown.reserve().await;
    ended
}

/// Forwards the guest's output until its end.
async fn forward_output(mut from_guest: impl AsyncRead + Unpin, shown: &OutputSender) -> Result<(), EndReason> {
    loop {
        let mut piece = Vec::with_capacity(MAX_OUTPUT_BYTES);
        let word = match from_guest.read_buf(&mut piece).await {
            Ok(0) => Output::Finished(v1::AttachFinished {}),
            Ok(_) => Output::Data(piece),
            Err(error) => return Err((Reason::Failed, format!("the connection to the VM failed: {error}"))),
        };
        let is_last = matches!(word, Output::Finished(_));
        if shown.send(Ok(output_message(word))).await.is_err() || is_last {
            return Ok(());
        }
    }
}

/// Forwards the client's input until its end. If the guest stops accepting data, its output is still forwarded, and the
/// reason is returned.
async fn forward_input(
    mut client_input: Streaming<v1::HostAttachInput>,
    mut to_guest: impl AsyncWrite + Unpin,
) -> Result<Option<String>, EndReason> {
    while let Ok(Some(word)) = client_input.message().await {
        match word.input {
            Some(Input::Data(bytes)) if bytes.len() <= MAX_INPUT_BYTES => {
                if let Err(error) = to_guest.write_all(&bytes).await {
                    return Ok(Some(format!("the VM accepts no more data: {error}")));
                }
            }
            Some(Input::Finished(v1::AttachFinished {})) => {
                let _ = to_guest.shutdown().await;
                return Ok(None);
            }
            Some(Input::Data(_) | Input::Open(_)) | None => {
                let message = "the client sent more than 64 KiB at once, or an invalid message";
                return Err((Reason::Failed, message.to_owned()));
            }
        }
    }
    Err((Reason::Failed, "the client's input ended unexpectedly".to_owned()))
}
