//! `berth vm resume`.

use berth_proto::v1;

use super::super::{Session, WriteOptions};
use super::{finish_change, service_client, write_options};
use crate::args::vm::VmChangeArgs;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::wait::Goal;

pub(in crate::commands) async fn run(mut session: Session<'_>, change: VmChangeArgs) -> Result<ExitStatus, Failure> {
    let project = session.global.project.clone();
    let WriteOptions { write, request_kind } = write_options(&change, &project);
    let request = v1::ResumeVmRequest { write: Some(write), project, name: change.name };
    let answer = session
        .client
        .call(
            &request_kind,
            request,
            |channel, request| async move { service_client(channel).resume_vm(request).await },
        )
        .await?;
    finish_change(session, answer, |_| Goal::Running, change.waiting).await
}
