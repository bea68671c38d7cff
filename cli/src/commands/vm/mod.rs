//! `berth vm`.

pub(super) mod adopt;
pub(super) mod agent;
pub(super) mod cd;
pub(super) mod clone;
pub(super) mod console;
pub(super) mod create;
pub(super) mod delete;
pub(super) mod disk;
pub(super) mod events;
pub(super) mod explain;
pub(super) mod export;
pub(super) mod forward;
pub(super) mod import;
pub(super) mod label;
pub(super) mod list;
pub(super) mod nic;
pub(super) mod notes;
pub(super) mod pause;
mod ready;
pub(super) mod relocate;
pub(super) mod rename;
pub(super) mod reset;
pub(super) mod restart;
pub(super) mod resume;
pub(super) mod selected;
pub(super) mod show;
pub(super) mod ssh;
pub(super) mod start;
pub(super) mod stop;
pub(super) mod update;
pub(super) mod watch;

use crate::client::Channel;
use berth_proto::v1;
use berth_proto::v1::vm_service_client::VmServiceClient;
use berth_view::VmView;

use super::{Session, WriteOptions, require_field};
use crate::args::Output;
use crate::args::common::WaitArgs;
use crate::args::vm::VmChangeArgs;
use crate::client::{MAX_RESPONSE_BYTES, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::wait::{self, Goal, Target};

pub(super) fn service_client(channel: Channel) -> VmServiceClient<Channel> {
    VmServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

fn write_options(change: &VmChangeArgs, project: &str) -> WriteOptions {
    WriteOptions::new(
        change.request_id.as_deref(),
        change.expected_uid.clone(),
        change.expected_revision,
        wait::check_command(project, &change.name),
    )
}

/// Reads a VM of the selected project.
pub(super) async fn get(session: &mut Session<'_>, name: String) -> Result<VmView, Failure> {
    let request =
        v1::GetVmRequest { consistency: session.consistency(), project: session.global.project.clone(), name };
    let answer =
        session
            .client
            .call(&RequestKind::Read, request, |channel, request| async move {
                service_client(channel).get_vm(request).await
            })
            .await?;
    Ok(VmView::from(require_field(answer.vm, "VM")?))
}

/// Waits for the effect of a change that was accepted.
async fn wait_for_effect(
    session: &mut Session<'_>,
    answer: v1::VmAnswer,
    goal: impl FnOnce(&VmView) -> Goal,
    waiting: WaitArgs,
) -> Result<Option<VmView>, Failure> {
    let vm = VmView::from(require_field(answer.vm, "VM")?);
    if waiting.no_wait {
        return Ok(Some(vm));
    }
    let target = Target {
        project: vm.metadata.project.clone(),
        name: vm.metadata.name.clone(),
        uid: vm.metadata.uid.clone(),
        revision: vm.metadata.revision,
    };
    let goal = goal(&vm);
    wait::wait(&mut session.client, session.printer, &target, goal, waiting.wait_timeout).await
}

/// Prints the state of a VM after a change; in a table, as one line.
fn print_changed(session: &mut Session<'_>, vm: &VmView) -> Result<(), Failure> {
    session.print(vm, |_| status_line(vm))
}

fn status_line(vm: &VmView) -> String {
    let on = if vm.status.host.is_empty() { String::new() } else { format!(" on {}", vm.status.host) };
    let message = match vm.status.message.as_str() {
        message if vm.status.phase == "Stopped" && !message.is_empty() => format!(": {message}"),
        _ => String::new(),
    };
    format!("{} is {}{on}{message}\n", vm.metadata.name, vm.status.phase)
}

/// Waits for the effect of a change, and prints the result.
async fn finish_change(
    mut session: Session<'_>,
    answer: v1::VmAnswer,
    goal: impl FnOnce(&VmView) -> Goal,
    waiting: WaitArgs,
) -> Result<ExitStatus, Failure> {
    match wait_for_effect(&mut session, answer, goal, waiting).await? {
        Some(vm) => print_changed(&mut session, &vm)?,
        None if session.global.output == Output::Table => session.printer.print_data("the VM was deleted\n")?,
        None => {}
    }
    Ok(ExitStatus::Ok)
}
