//! The serial console of a VM, on a terminal or through a pipe.
//!
//! On a terminal, every key goes to the guest, also Ctrl-C; only Ctrl-] disconnects. Otherwise, standard input is not read:
//! it may be the rest of the script that runs this command, and a warning says so. `--input` sends a file, or standard input, as it is; its end does
//! not end the console, so that `echo reboot | berth vm console web-1 --input -` shows the answer. If the
//! controller in between fails, another one continues at the same byte. The host keeps the last 64 KiB; anything beyond that
//! is reported as lost.

mod terminal;
#[cfg(test)]
mod tests;
mod text;

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt as _;
use std::time::Duration;

use berth_proto::v1;
use berth_proto::v1::attach_input::Input;
use berth_proto::v1::attach_output::Output;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Streaming;

use crate::args::access::Console;
use crate::attach::{self, AttachedStream};
use crate::client::{AttemptError, Client, RetryDecision, classify};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::input;
use crate::printer::Printer;
use terminal::RawTerminal;
use text::{TextWatcher, split_at_disconnect_key};

/// Default timeout of `--until`: longer than a slow guest takes to boot.
const DEFAULT_UNTIL_TIMEOUT: Duration = Duration::from_secs(180);
/// Pause before the same controllers are tried again.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Queued chunks of input: enough for pasted text.
const MAX_QUEUED_CHUNKS: usize = 16;
/// Maximum size of a chunk in bytes.
const MAX_CHUNK_BYTES: usize = 4096;

#[derive(Debug)]
pub(crate) struct ConsoleRequest {
    pub(crate) project: String,
    pub(crate) args: Console,
    /// Value of the option `--timeout`, if it was given.
    pub(crate) timeout: Option<Duration>,
}

/// Position of this session in the console output; it outlives the streams that carry it.
#[derive(Debug)]
struct SessionPosition {
    /// UID of the attached VM, because another VM of the same name has another console.
    uid: Option<String>,
    /// Host, and the position of the next byte in its output.
    output_position: Option<(String, u64)>,
    /// ID by which the host recognises the session.
    session_id: Vec<u8>,
    /// When data was last received.
    last_received_at: Instant,
}

impl SessionPosition {
    fn new() -> Self {
        let session = uuid::Uuid::new_v4().as_bytes().to_vec();
        Self { uid: None, output_position: None, session_id: session, last_received_at: Instant::now() }
    }

    fn advance(&mut self, count: u64) {
        if let Some((_, position)) = &mut self.output_position {
            *position += count;
        }
    }
}

/// Why a stream ended.
enum StreamEnd {
    /// As requested: the text appeared, or the user disconnected.
    Done,
    Stopped(String),
    /// Another controller may continue.
    Disconnected(AttemptError),
    /// A failure that another attempt would repeat.
    Failed(Failure),
}

pub(crate) async fn run(
    client: &mut Client,
    printer: &mut Printer,
    mut request: ConsoleRequest,
) -> Result<ExitStatus, Failure> {
    let args = &request.args;
    let interactive = args.until.is_none() && !args.log && io::stdin().is_terminal() && io::stdout().is_terminal();
    let limit = match (&args.until, request.timeout) {
        (_, Some(limit)) if !interactive => Some(limit),
        (Some(_), None) => Some(DEFAULT_UNTIL_TIMEOUT),
        _ => None,
    };
    let _terminal = if interactive {
        printer.print_note(&format!(
            "Connecting to the console of {}/{}. Press Ctrl-] to disconnect.",
            request.project, args.name
        ));
        Some(RawTerminal::enter(io::stdin())?)
    } else {
        None
    };
    let source = match &request.args.input {
        Some(path) => {
            let file = input::open(path)
                .map_err(|error| Failure::failed(format!("cannot read {}: {error}", path.display())))?;
            // The keyboard follows the file: a raw terminal has no other way to disconnect.
            Some(if interactive { Box::new(file.chain(io::stdin())) as Box<dyn Read + Send> } else { file })
        }
        None if io::stdin().is_terminal() && !request.args.log => Some(Box::new(io::stdin()) as Box<dyn Read + Send>),
        None => {
            if !request.args.log && !request.args.read_only && is_redirected(&io::stdin()) {
                printer.print_warning(
                    "standard input is not sent to the guest; add '--input -' to send it, or --read-only to only watch",
                );
            }
            None
        }
    };
    // Without input, other clients can write.
    request.args.read_only |= source.is_none() && !request.args.take_over;
    let mut input = read_input(source);
    let mut terminate = signal(SignalKind::terminate())?;
    let mut needle = request.args.until.as_deref().map(TextWatcher::new);
    let mut last_reason = String::new();
    let joined = run_session(client, printer, &request, interactive, &mut input, needle.as_mut(), &mut last_reason);
    let limited = async {
        match limit {
            Some(limit) => tokio::time::timeout(limit, joined).await.map_err(|_| limit),
            None => Ok(joined.await),
        }
    };
    tokio::select! {
        outcome = limited => match outcome {
            Ok(outcome) => outcome,
            // Without a text to look for, the end of the timeout is the expected end.
            Err(limit) => match &request.args.until {
                None => Ok(ExitStatus::Ok),
                Some(text) => Err(Failure::failed(format!(
                    "{text:?} did not appear on the console of {}/{} within {} s{}{last_reason}",
                    request.project, request.args.name, limit.as_secs_f32(), if last_reason.is_empty() { "" } else { ": " }
                ))
                .hint("'berth vm console --log' shows all output; if you wait for a prompt, send a line with --input")),
            },
        },
        _ = terminate.recv() => Ok(ExitStatus::Interrupted),
    }
}

/// Whether data may come from a pipe or file. It is not read to find out, because it may be the rest of a script.
fn is_redirected(input: &impl AsFd) -> bool {
    let metadata = input.as_fd().try_clone_to_owned().and_then(|input| File::from(input).metadata());
    metadata.is_ok_and(|metadata| {
        let kind = metadata.file_type();
        kind.is_fifo() || kind.is_socket() || (kind.is_file() && metadata.len() > 0)
    })
}

/// Connects, and reconnects through another controller when the stream breaks. `last_reason` is why there is no connection now.
async fn run_session(
    client: &mut Client,
    printer: &mut Printer,
    request: &ConsoleRequest,
    interactive: bool,
    input: &mut mpsc::Receiver<Vec<u8>>,
    mut needle: Option<&mut TextWatcher>,
    last_reason: &mut String,
) -> Result<ExitStatus, Failure> {
    let newline = if interactive { "\r\n" } else { "" };
    let mut place = SessionPosition::new();
    loop {
        let end = match attach_console(client, request, &place).await {
            Ok((stream, to_guest)) => {
                if !std::mem::take(last_reason).is_empty() && needle.is_none() {
                    printer.print_note(&format!("{newline}[reconnected]{newline}"));
                }
                let end =
                    relay_stream(stream, to_guest, printer, interactive, input, needle.as_deref_mut(), &mut place)
                        .await?;
                client.use_next_controller();
                end
            }
            Err(error) => match classify(client.current_address(), &error) {
                // The VM or its host's daemon may just be starting: what was connected once can be connected again.
                RetryDecision::Final(failure)
                    if failure.code_text().is_some_and(is_temporary)
                        && (request.args.until.is_some() || place.uid.is_some()) =>
                {
                    if request.args.until.is_some() {
                        place.last_received_at = Instant::now();
                    }
                    StreamEnd::Disconnected(error)
                }
                RetryDecision::Final(failure) => StreamEnd::Failed(failure),
                RetryDecision::Retry { .. } => {
                    client.use_next_controller();
                    StreamEnd::Disconnected(error)
                }
            },
        };
        match end {
            StreamEnd::Done => return Ok(ExitStatus::Ok),
            StreamEnd::Stopped(message) if needle.is_some() => {
                return Err(
                    Failure::failed(format!("the VM stopped before the text appeared: {message}")).code("BE-6005")
                );
            }
            StreamEnd::Stopped(message) => {
                printer.print_note(&format!("{newline}The console was closed: {message}{newline}"));
                return Ok(ExitStatus::Ok);
            }
            StreamEnd::Failed(failure) => return Err(failure),
            StreamEnd::Disconnected(error) if place.last_received_at.elapsed() > client.timeout() => {
                return Err(Failure::new(
                    ExitStatus::Unavailable,
                    format!(
                        "no controller can connect to the console of VM {}/{}: {}",
                        request.project,
                        request.args.name,
                        error.summary()
                    ),
                )
                .code("BE-5008")
                .hint(format!(
                    "see '{}' and 'berth cluster status'",
                    crate::wait::check_command(&request.project, &request.args.name)
                )));
            }
            StreamEnd::Disconnected(error) => {
                let reason = error.summary();
                if needle.is_none() && reason != *last_reason {
                    printer.print_note(&format!("{newline}[{reason}; reconnecting]{newline}"));
                }
                *last_reason = reason;
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Rejections that may be temporary: a ticket for a placement that has just ended, a restart of libvirt, a console that does
/// not exist yet.
fn is_temporary(code: &str) -> bool {
    matches!(code, "BE-4004" | "BE-6004" | "BE-6005")
}

async fn attach_console(
    client: &mut Client,
    request: &ConsoleRequest,
    place: &SessionPosition,
) -> Result<AttachedStream, AttemptError> {
    let ConsoleRequest { project, args, timeout: _ } = request;
    let Console { name, until: _, read_only, take_over, input: _, new, log } = args;
    let start = match (log, new) {
        (true, _) => v1::ConsoleStart::All,
        (false, true) => v1::ConsoleStart::Now,
        (false, false) => v1::ConsoleStart::Run,
    };
    let (host, position) =
        place.output_position.clone().map_or_else(Default::default, |(host, next)| (host, Some(next)));
    let console = v1::ConsoleDoor {
        start: start.into(),
        read_only: *read_only,
        log: *log,
        // Only for the first connection: after that, another client may have taken over.
        take_over: *take_over && place.uid.is_none(),
        session: place.session_id.clone(),
        position,
        host,
    };
    let stream_target = v1::Door { door: Some(v1::door::Door::Console(console)) };
    let target = v1::AttachTarget {
        project: project.clone(),
        name: name.clone(),
        expected_uid: place.uid.clone(),
        door: Some(stream_target),
    };
    attach::attach(client, target).await
}

async fn relay_stream(
    mut stream: Streaming<v1::AttachOutput>,
    to_guest: mpsc::Sender<v1::AttachInput>,
    printer: &mut Printer,
    interactive: bool,
    input: &mut mpsc::Receiver<Vec<u8>>,
    mut needle: Option<&mut TextWatcher>,
    place: &mut SessionPosition,
) -> Result<StreamEnd, Failure> {
    let newline = if interactive { "\r\n" } else { "" };
    let mut open = true;
    loop {
        tokio::select! {
            output = stream.message() => match output {
                Ok(Some(v1::AttachOutput { output: Some(output) })) => {
                    place.last_received_at = Instant::now();
                    match output {
                        Output::Opened(v1::AttachOpened { vm, host, position }) => {
                            place.uid = Some(vm).filter(|uid| !uid.is_empty());
                            place.output_position = position.map(|position| (host, position));
                        }
                        Output::Lost(count) => {
                            place.advance(count);
                            printer.print_note(&format!("{newline}[{count} bytes of output were lost]{newline}"));
                        }
                        Output::Data(bytes) => {
                            place.advance(bytes.len() as u64);
                            printer.print_bytes(&bytes)?;
                            if needle.as_mut().is_some_and(|needle| needle.feed(&bytes)) {
                                return Ok(StreamEnd::Done);
                            }
                        }
                        Output::Finished(_) => {}
                        Output::End(end) => return Ok(to_stream_end(end)),
                    }
                }
                Ok(Some(v1::AttachOutput { output: None })) => {}
                Ok(None) => return Ok(StreamEnd::Disconnected(AttemptError::closed_without_reason())),
                Err(status) => {
                    let error = AttemptError::from_status(&status);
                    return Ok(match classify("the console", &error) {
                        RetryDecision::Final(failure) => StreamEnd::Failed(failure),
                        RetryDecision::Retry { .. } => StreamEnd::Disconnected(error),
                    });
                }
            },
            chunk = input.recv(), if open => match chunk {
                Some(chunk) => {
                    let (bytes, left) = if interactive { split_at_disconnect_key(&chunk) } else { (chunk.as_slice(), false) };
                    if !bytes.is_empty() {
                        let data = v1::AttachInput { input: Some(Input::Data(bytes.to_vec())) };
                        // A stream that has ended takes no more data; its end is read above.
                        let _ = to_guest.send(data).await;
                    }
                    if left {
                        return Ok(StreamEnd::Done);
                    }
                }
                None => open = false,
            },
        }
    }
}

fn to_stream_end(end: v1::AttachEnd) -> StreamEnd {
    use v1::AttachEndReason as Reason;
    let reason = end.reason();
    let message = if end.message.is_empty() { "no reason given".into() } else { end.message };
    match reason {
        Reason::Done => StreamEnd::Done,
        Reason::VmStopped => StreamEnd::Stopped(message),
        Reason::GoingAway | Reason::TooSlow => StreamEnd::Disconnected(AttemptError::closed_by_server(message)),
        Reason::TakenOver => {
            let failure = Failure::failed(message).code("BE-6020");
            StreamEnd::Failed(failure.hint("watch with --read-only, or take over again with --take-over"))
        }
        Reason::Failed | Reason::Unspecified => {
            StreamEnd::Failed(Failure::failed(format!("the console failed: {message}")).code("BE-6005"))
        }
    }
}

/// Reads on a separate thread, because a read from standard input cannot be cancelled.
fn read_input(source: Option<Box<dyn Read + Send>>) -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let Some(mut source) = source else { return receiver };
    std::thread::spawn(move || {
        let mut buffer = [0; MAX_CHUNK_BYTES];
        loop {
            match source.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => {
                    if sender.blocking_send(buffer[..count].to_vec()).is_err() {
                        break;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => break,
            }
        }
    });
    receiver
}
