//! `berth vm start`.

use berth_proto::v1;

use super::super::{Session, WriteOptions};
use super::{finish_change, service_client, write_options};
use crate::args::vm::VmChangeArgs;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::wait::Goal;

pub(in crate::commands) async fn run(mut session: Session<'_>, change: VmChangeArgs) -> Result<ExitStatus, Failure> {
    let answer = request_start(&mut session, &change).await?;
    // Only the operator may ask for the restart: the VM may have started since its host last reported.
    let status = answer.vm.as_ref().and_then(|vm| vm.status.as_ref());
    if status.is_some_and(|status| status.phase() == v1::VmPhase::Failing) {
        let name = &change.name;
        session
            .printer
            .print_note(&format!("{name} is failing; 'berth vm restart {name}' skips the delay between attempts"));
    }
    finish_change(session, answer, |_| Goal::Running, change.waiting).await
}

pub(super) async fn request_start(session: &mut Session<'_>, change: &VmChangeArgs) -> Result<v1::VmAnswer, Failure> {
    let project = session.global.project.clone();
    let WriteOptions { write, request_kind } = write_options(change, &project);
    let request = v1::StartVmRequest { write: Some(write), project, name: change.name.clone() };
    session
        .client
        .call(&request_kind, request, |channel, request| async move { service_client(channel).start_vm(request).await })
        .await
}
