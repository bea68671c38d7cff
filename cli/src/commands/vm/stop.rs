//! `berth vm stop`.

use berth_proto::v1;

use super::super::{Session, WriteOptions};
use super::{finish_change, service_client, write_options};
use crate::args::vm::{StopArgs, VmChangeArgs};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::wait::Goal;

pub(in crate::commands) async fn run(mut session: Session<'_>, stop: StopArgs) -> Result<ExitStatus, Failure> {
    let answer = request_stop(&mut session, &stop.change, stop.force).await?;
    finish_change(session, answer, |_| Goal::Stopped, stop.change.waiting).await
}

pub(super) async fn request_stop(
    session: &mut Session<'_>,
    change: &VmChangeArgs,
    force: bool,
) -> Result<v1::VmAnswer, Failure> {
    let project = session.global.project.clone();
    let WriteOptions { write, request_kind } = write_options(change, &project);
    let request = v1::StopVmRequest { write: Some(write), project, name: change.name.clone(), force };
    session
        .client
        .call(&request_kind, request, |channel, request| async move { service_client(channel).stop_vm(request).await })
        .await
}
