//! `berth vm restart`.

use berth_proto::v1;

use super::super::{Session, WriteOptions};
use super::{finish_change, service_client, write_options};
use crate::args::vm::StopArgs;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::wait::Goal;

pub(in crate::commands) async fn run(mut session: Session<'_>, down: StopArgs) -> Result<ExitStatus, Failure> {
    let StopArgs { change, force } = down;
    let project = session.global.project.clone();
    let WriteOptions { write, request_kind } = write_options(&change, &project);
    let request = v1::RestartVmRequest { write: Some(write), project, name: change.name, force };
    let answer =
        session
            .client
            .call(&request_kind, request, |channel, request| async move {
                service_client(channel).restart_vm(request).await
            })
            .await?;
    finish_change(session, answer, |vm| Goal::Restarted(vm.status.restart_count), change.waiting).await
}
