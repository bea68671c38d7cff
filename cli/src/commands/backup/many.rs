//! `berth backup restore-vms`. It takes only VMs that do not exist, so repeating it continues the work.

use std::time::{Duration, Instant};

use berth_proto::v1;
use berth_view::JobView;
use berth_view::restore::{PlannedRestoreView, RestorePlanView};

use super::next_message;
use crate::args::backup::RestoreVms;
use crate::args::common::JobWaitArgs;
use crate::client::RequestKind;
use crate::commands::confirm::confirm;
use crate::commands::history::time_before;
use crate::commands::request::{command_in, plain_write, send};
use crate::commands::snapshot::service_client;
use crate::commands::{Session, job, vm};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render::{self, counted};

/// A VM that does not run after this time no longer holds up the next rank.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn restore(mut session: Session<'_>, args: RestoreVms) -> Result<(), Failure> {
    let plan = fetch_plan(&mut session, &args).await?;
    session.print(&plan, |style| render::restore::plan(&plan, style))?;
    let fitting: Vec<_> = plan.items.iter().filter(|planned| planned.obstacle.is_empty()).collect();
    let mut failures = plan.items.len() - fitting.len();
    if !args.dry_run && !fitting.is_empty() {
        confirm(&mut session, &format!("this creates {}", counted(fitting.len(), "VM")), args.yes).await?;
        let mut delay = 0;
        for rank in fitting.chunk_by(|one, other| one.start_order == other.start_order) {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            failures += Box::pin(restore_rank(&mut session, &args, rank)).await?;
            delay = rank.iter().map(|planned| planned.start_delay_ms).max().unwrap_or_default();
        }
    }
    if failures == 0 {
        return Ok(());
    }
    let message = format!("{failures} of {} cannot be restored", counted(plan.items.len(), "VM"));
    Err(Failure::failed(message)
        .code("BE-6040")
        .hint("--keep-volumes attaches volumes that still exist; remove other causes, and repeat the command"))
}

async fn fetch_plan(session: &mut Session<'_>, args: &RestoreVms) -> Result<RestorePlanView, Failure> {
    let request = v1::PlanRestoresRequest {
        consistency: session.consistency(),
        project: if args.all_projects { String::new() } else { session.global.project.clone() },
        selector: args.selector.clone().unwrap_or_default(),
        pool: args.pool.clone().unwrap_or_default(),
        before_ms: args.older_than.map(time_before),
        storage_class: args.class.clone().unwrap_or_default(),
        keep_volumes: args.keep_volumes,
        instant: args.instant,
    };
    let mut stream = send!(session, &RequestKind::Read, service_client, plan_restores, request)?;
    let mut items = Vec::new();
    while let Some(planned) = next_message(session, &mut stream).await? {
        items.push(planned.into());
    }
    Ok(RestorePlanView::new(items))
}

/// Returns the number of failures.
async fn restore_rank(
    session: &mut Session<'_>,
    args: &RestoreVms,
    rank: &[&PlannedRestoreView],
) -> Result<usize, Failure> {
    let (mut jobs, mut failures) = (Vec::new(), 0);
    for planned in rank {
        jobs.push(begin(session, args, planned).await);
    }
    for (planned, job) in rank.iter().zip(jobs) {
        session.global.project.clone_from(&planned.project);
        match async { finish(session, planned, job?).await }.await {
            Ok(()) => session.print_text(&format!("restored {}/{}\n", planned.project, planned.vm))?,
            Err(failure) if failure.status() == ExitStatus::Interrupted => return Err(failure),
            Err(failure) => {
                session.printer.print_warning(&format!("{}/{}: {failure}", planned.project, planned.vm));
                failures += 1;
            }
        }
    }
    Ok(failures)
}

async fn begin(session: &mut Session<'_>, args: &RestoreVms, planned: &PlannedRestoreView) -> Result<JobView, Failure> {
    let (write, kind) = plain_write(None, command_in(&planned.project, "job list"));
    let request = v1::RestoreBackupRequest {
        write,
        project: planned.project.clone(),
        name: planned.backup.clone(),
        // With any option, no data is replaced, even if the VM has appeared since the plan.
        new_project: planned.project.clone(),
        storage_class: args.class.clone().unwrap_or_default(),
        keep_volumes: args.keep_volumes,
        instant: args.instant,
        ..Default::default()
    };
    let answer = send!(session, &kind, service_client, restore_backup, request)?;
    for warning in &answer.warnings {
        session.printer.print_warning(&format!("{}/{}: {warning}", planned.project, planned.vm));
    }
    job::from_answer(answer)
}

async fn finish(session: &mut Session<'_>, planned: &PlannedRestoreView, job: JobView) -> Result<(), Failure> {
    job::wait::finish(session, job, JobWaitArgs::default()).await?;
    let started = Instant::now();
    while started.elapsed() < START_TIMEOUT {
        let phase = vm::get(session, planned.vm.clone()).await?.status.phase;
        if planned.host.is_empty() || phase == "Running" || phase == "Stopped" {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Failure::failed("it was restored, but does not run yet"))
}
