//! Connects one client to the serial console of a VM.

use std::sync::Arc;
use std::time::Duration;

use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::AttachEndReason as Reason;
use berth_proto::v1::attach_output::Output;
use berth_proto::v1::host_attach_input::Input;
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

use super::{
    MAX_INPUT_BYTES, MAX_OUTPUT_BYTES, OpenStream, OutputSender, console_unavailable_error, is_logged, output_message,
    send_end,
};
use crate::console::{Console, WriteLock};

/// How long a client may leave its output queue full. It can reconnect and continue where it stopped, as far back as
/// output is kept.
const CLIENT_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a console session ends.
enum SessionEnd {
    /// The server ends the session, with a reason and a message for the client.
    Finished(Reason, String),
    Disconnected,
}

/// Connects a client to a console, or returns why that is not possible.
pub(super) fn start_session(
    opened: OpenStream,
    console: Arc<Console>,
    endpoint: v1::ConsoleDoor,
    shown: OutputSender,
) -> Result<(), Status> {
    let v1::ConsoleDoor { start, read_only, log, take_over, session, position, host } = endpoint;
    let vm = opened.vm;
    if !log && !console.watch().borrow().is_running {
        return Err(console_unavailable_error(format!("VM {vm} is not running, or its console is not connected yet")));
    }
    let hold = if read_only || log {
        None
    } else {
        let hold = console.lock_for_writing(&session, &opened.actor, take_over).map_err(|holder| {
            let (actor, since) = (holder.actor, holder.since.elapsed().as_secs());
            let message =
                format!("{actor} has been writing to the console of VM {vm} for {since} s; only one user can write");
            to_status(
                Code::FailedPrecondition,
                "BE-6020",
                message,
                Some("read with --read-only, or write with --take-over"),
            )
        })?;
        Some(hold)
    };
    let from = match (position, v1::ConsoleStart::try_from(start)) {
        (Some(position), _) if host == opened.host => position,
        (_, Ok(v1::ConsoleStart::All)) => console.oldest_position(),
        // A client that has followed the VM from another host has seen nothing of its output here.
        (None, Ok(v1::ConsoleStart::Now)) => console.watch().borrow().end,
        (_, Ok(v1::ConsoleStart::Now | v1::ConsoleStart::Run | v1::ConsoleStart::Unspecified) | Err(_)) => {
            console.run_start()
        }
    };
    tokio::spawn(Session { console, write_lock: hold, stop_after_log: log, start_position: from }.run(opened, shown));
    Ok(())
}

struct Session {
    console: Arc<Console>,
    /// Permission to write, if the client asked for it.
    write_lock: Option<WriteLock>,
    /// End the session when all recorded output was sent.
    stop_after_log: bool,
    start_position: u64,
}

impl Session {
    async fn run(self, opened: OpenStream, shown: OutputSender) {
        let OpenStream { vm, host, actor, client_input, stop, _slot } = opened;
        if is_logged(&actor) {
            tracing::info!(vm.id = %vm, actor, writes = self.write_lock.is_some(), "console opened");
        }
        let ended = tokio::select! {
            ended = self.send_output(vm.to_string(), host, &shown) => ended,
            ended = forward_input(self.write_lock.as_ref(), client_input) => ended,
            () = shown.closed() => SessionEnd::Disconnected,
            () = stop.cancelled() => {
                SessionEnd::Finished(Reason::GoingAway, "the host daemon is stopping; the VM keeps running".to_owned())
            }
        };
        if let SessionEnd::Finished(reason, message) = ended {
            send_end(&shown, reason, message).await;
        }
        if is_logged(&actor) {
            tracing::info!(vm.id = %vm, actor, "console closed");
        }
    }

    /// Sends the guest's output, from the position that the client asked for, until the run of the VM ends.
    async fn send_output(&self, vm: String, host: String, shown: &OutputSender) -> SessionEnd {
        let mut watch = self.console.watch();
        // If earlier output was discarded, the loop reports it as lost.
        let first = v1::AttachOpened { vm, host, position: Some(self.start_position.min(watch.borrow().end)) };
        let mut position = first.position.unwrap_or_default();
        let mut word = Output::Opened(first);
        loop {
            match timeout(CLIENT_READ_TIMEOUT, shown.send(Ok(output_message(word)))).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return SessionEnd::Disconnected,
                Err(_) => {
                    return SessionEnd::Finished(Reason::TooSlow, "the client read no output for 10 s".to_owned());
                }
            }
            word = loop {
                let state = *watch.borrow_and_update();
                let (from, bytes) = self.console.read(position, MAX_OUTPUT_BYTES);
                if from > position {
                    let lost = from - position;
                    position = from;
                    break Output::Lost(lost);
                }
                if !bytes.is_empty() {
                    position += bytes.len() as u64;
                    break Output::Data(bytes);
                }
                if self.stop_after_log {
                    return SessionEnd::Finished(Reason::Done, String::new());
                }
                if !state.is_running {
                    return SessionEnd::Finished(Reason::VmStopped, "the VM stopped".to_owned());
                }
                if watch.changed().await.is_err() {
                    return SessionEnd::Finished(Reason::VmStopped, "the VM was removed".to_owned());
                }
            };
        }
    }
}

/// Forwards the client's input to the guest until another session takes over.
async fn forward_input(hold: Option<&WriteLock>, mut client_input: Streaming<v1::HostAttachInput>) -> SessionEnd {
    let Some(hold) = hold else { return std::future::pending().await };
    let typing = async {
        while let Ok(Some(word)) = client_input.message().await {
            match word.input {
                Some(Input::Data(bytes)) if bytes.len() <= MAX_INPUT_BYTES => {
                    if !hold.write(bytes).await {
                        break;
                    }
                }
                Some(Input::Finished(_)) => break,
                Some(Input::Data(_) | Input::Open(_)) | None => {
                    let message = "the client sent more than 64 KiB at once, or an invalid message";
                    return SessionEnd::Finished(Reason::Failed, message.to_owned());
                }
            }
        }
        // A client that has finished its input may continue to read.
        std::future::pending().await
    };
    tokio::select! {
        ended = typing => ended,
        by = hold.wait_for_takeover() => SessionEnd::Finished(Reason::TakenOver, format!("{by} took the console over")),
    }
}
