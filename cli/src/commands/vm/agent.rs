//! `berth vm agent`, `berth vm reboot` and `berth vm screenshot`: one-time operations.

use std::path::Path;
use std::time::Duration;

use berth_proto::v1;
use berth_proto::v1::operate_response::Result as Done;
use berth_proto::v1::operation::Operation;
use berth_view::guest::GuestView;

use super::super::Session;
use crate::args::access::{Agent, AgentVerb, Screenshot};
use crate::duration::to_millis;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::input;
use crate::render;

/// Maximum size in bytes of the standard input for a program in a guest.
const MAX_INPUT_BYTES: u64 = 64 << 10;

pub(in crate::commands) async fn run(mut session: Session<'_>, agent: Agent) -> Result<ExitStatus, Failure> {
    let Agent { name, verb } = agent;
    match verb {
        AgentVerb::Info => {
            let info = request_guest_info(&mut session, name, None).await?;
            session.print(&info, |style| render::guest::show(&info, style))?;
        }
        AgentVerb::Freeze { thaw_after } => {
            let thaw_after_ms = to_millis(thaw_after);
            let done =
                request_operation(&mut session, &name, None, Operation::Freeze(v1::FreezeGuest { thaw_after_ms }))
                    .await?;
            session.printer.print_data(&format!(
                "{name}: froze {}; they thaw after {} s at the latest\n",
                filesystem_count_text(&done)?,
                thaw_after.as_secs()
            ))?;
        }
        AgentVerb::Thaw => {
            let done = request_operation(&mut session, &name, None, Operation::Thaw(v1::ThawGuest {})).await?;
            session.printer.print_data(&format!("{name}: thawed {}\n", filesystem_count_text(&done)?))?;
        }
        AgentVerb::Exec { within, input, command } => {
            let input = input.as_deref().map(read_program_input).transpose()?.unwrap_or_default();
            let mut words = command.into_iter();
            let path = words.next().unwrap_or_default();
            let exec = v1::ExecInGuest { path, arguments: words.collect(), input };
            let done = request_operation(&mut session, &name, Some(within), Operation::Exec(exec)).await?;
            return print_program_result(&mut session, done);
        }
        AgentVerb::SetTime => {
            request_operation(&mut session, &name, None, Operation::SetTime(v1::SetGuestTime {})).await?;
            session.printer.print_data(&format!("{name}: set the clock to the time of the host\n"))?;
        }
    }
    Ok(ExitStatus::Ok)
}

pub(in crate::commands) async fn reboot(mut session: Session<'_>, name: String) -> Result<ExitStatus, Failure> {
    request_operation(&mut session, &name, None, Operation::Reboot(v1::RebootGuest {})).await?;
    session.printer.print_data(&format!("{name}: asked the guest to reboot\n"))?;
    Ok(ExitStatus::Ok)
}

pub(in crate::commands) async fn screenshot(
    mut session: Session<'_>,
    screenshot: Screenshot,
) -> Result<ExitStatus, Failure> {
    let Screenshot { name, file } = screenshot;
    let done = request_operation(&mut session, &name, None, Operation::Screenshot(v1::TakeScreenshot {})).await?;
    let Done::Screenshot(v1::Screenshot { png }) = done else { return Err(unexpected_answer()) };
    if file == Path::new("-") {
        session.printer.print_bytes(&png)?;
    } else {
        std::fs::write(&file, png)
            .map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))?;
    }
    Ok(ExitStatus::Ok)
}

pub(super) async fn request_guest_info(
    session: &mut Session<'_>,
    name: String,
    within: Option<Duration>,
) -> Result<GuestView, Failure> {
    match request_operation(session, &name, within, Operation::Info(v1::GetGuestInfo {})).await? {
        Done::Info(info) => Ok(info.into()),
        _ => Err(unexpected_answer()),
    }
}

async fn request_operation(
    session: &mut Session<'_>,
    name: &str,
    within: Option<Duration>,
    operation: Operation,
) -> Result<Done, Failure> {
    let request = v1::OperateRequest {
        project: session.global.project.clone(),
        name: name.to_owned(),
        expected_uid: None,
        operation: Some(v1::Operation { operation: Some(operation) }),
        within_ms: within.map_or(0, to_millis),
    };
    session.client.operate_guest(request).await
}

/// Prints the output of the program, and exits with its exit code.
fn print_program_result(session: &mut Session<'_>, done: Done) -> Result<ExitStatus, Failure> {
    let Done::Executed(executed) = done else { return Err(unexpected_answer()) };
    let v1::GuestExecuted { exit_code, signal, output, errors, truncated } = executed;
    session.printer.print_bytes(&output)?;
    session.printer.print_guest_stderr(&errors);
    if truncated {
        session.printer.print_note("[output truncated; use 'berth vm ssh' for large output]");
    }
    let code = exit_code.or_else(|| signal.map(|signal| signal.saturating_add(128))).unwrap_or(1);
    Ok(ExitStatus::Guest(u8::try_from(code).unwrap_or(u8::MAX)))
}

fn filesystem_count_text(done: &Done) -> Result<String, Failure> {
    let Done::Filesystems(v1::GuestFilesystems { count }) = done else { return Err(unexpected_answer()) };
    Ok(format!("{count} file systems"))
}

fn unexpected_answer() -> Failure {
    Failure::failed("the host answered another question than the one that was asked")
        .code("BE-9001")
        .hint("its version may differ from this program's: 'berth version', 'berth host show'")
}

fn read_program_input(path: &Path) -> Result<Vec<u8>, Failure> {
    let bytes = input::read_limited(path, MAX_INPUT_BYTES)
        .map_err(|error| Failure::failed(format!("cannot read {}: {error}", path.display())))?;
    if bytes.len() as u64 > MAX_INPUT_BYTES {
        return Err(Failure::usage("the input for a program in a guest is limited to 64 KiB")
            .hint("for larger input, use 'berth vm ssh'"));
    }
    Ok(bytes)
}
