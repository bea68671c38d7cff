//! `berth vm clone`, and the same from a snapshot or backup.

use std::time::Duration;

use berth_proto::v1;
use berth_view::MetaView;

use super::create::{creation_goal, read_seed_file};
use super::{service_client, status_line, wait_for_effect};
use crate::args::clone::CloneArgs;
use crate::args::common::WaitArgs;
use crate::commands::request::{plain_write, send};
use crate::commands::{Session, job, require_field};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::{render, wait};

/// Default time to wait for a VM after its disks are copied; the same as for `berth vm create`.
pub(super) const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(300);

pub(in crate::commands) enum Source {
    Vm(String),
    Snapshot(String),
}

pub(in crate::commands) async fn run(
    mut session: Session<'_>,
    source: Source,
    args: CloneArgs,
) -> Result<ExitStatus, Failure> {
    let CloneArgs { new_vm, class, halted, run_strategy, user_data, labels, request_id, waiting } = args;
    let (from_vm, from_snapshot) = match source {
        Source::Vm(name) => (name, String::new()),
        Source::Snapshot(name) => (String::new(), name),
    };
    let default_strategy = if halted { v1::RunStrategy::Halted } else { v1::RunStrategy::Unspecified };
    let project = session.global.project.clone();
    let (write, kind) = plain_write(request_id.as_deref(), wait::check_command(&project, &new_vm));
    let request = v1::CloneVmRequest {
        write,
        project,
        name: new_vm,
        labels: labels.into_iter().collect(),
        from_vm,
        from_snapshot,
        user_data: read_seed_file("user data", user_data.as_deref())?,
        storage_class: class.unwrap_or_default(),
        run_strategy: run_strategy.map_or(default_strategy, Into::into).into(),
    };
    crate::commands::machine_details::require_if(&mut session, request.user_data.is_some(), "--user-data").await?;
    let answer = send!(session, &kind, service_client, clone_vm, request)?;
    session.print_warnings(&answer.warnings);
    let metadata = MetaView::from(require_field(answer.vm.as_ref(), "VM")?.meta.clone());
    let job = job::wait::finish_creation(&mut session, &metadata, waiting).await?;
    let wait_timeout = waiting.wait_timeout.unwrap_or(PLACEMENT_TIMEOUT);
    let waiting = WaitArgs { wait: waiting.wait, no_wait: waiting.no_wait, wait_timeout };
    let vm = require_field(wait_for_effect(&mut session, answer, creation_goal, waiting).await?, "VM")?;
    session.print(&vm, |_| job.as_ref().map_or_default(render::job::summary) + &status_line(&vm))?;
    Ok(ExitStatus::Ok)
}
