//! `berth host drain`. The leader executes the drain, so this command can end at any time, and be repeated to follow it.

use std::time::Duration;

use berth_proto::v1;
use berth_proto::v1::drain_service_client::DrainServiceClient;
use berth_text::terminal::single_line;
use berth_view::DrainView;
use berth_view::drain::DrainPlanView;
use tokio::time::Instant;

use crate::args::Output;
use crate::args::drain::Drain;
use crate::client::{Attempt, Channel, Client, MAX_RESPONSE_BYTES, RequestKind};
use crate::commands::confirm::confirm;
use crate::commands::follow::{MIN_POLL_INTERVAL, until_interrupted};
use crate::commands::request::{none_if_rejected, plain_write, send};
use crate::commands::{Session, require_field};
use crate::duration::to_millis;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::progress::Progress;
use crate::render;

/// How often progress is read. The end of a drain is reported at once.
const PROGRESS_INTERVAL_MS: u32 = 1000;

pub(in crate::commands) fn service_client(channel: Channel) -> DrainServiceClient<Channel> {
    DrainServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(in crate::commands) async fn run(mut session: Session<'_>, args: Drain) -> Result<ExitStatus, Failure> {
    let Drain { name: host, dry_run, deadline, cancel, yes, waiting, request_id } = args;
    if dry_run {
        let plan = fetch_plan(&mut session, &host).await?;
        session.print(&plan, |style| render::drain::plan(&plan, style))?;
        print_warnings(&mut session, &plan);
        return Ok(if plan.stuck_count() == 0 { ExitStatus::Ok } else { ExitStatus::Failed });
    }
    if cancel {
        let (write, kind) = plain_write(request_id.as_deref(), check_command(&host));
        let answer = send!(session, &kind, service_client, cancel_drain, v1::CancelDrainRequest { write, host })?;
        let drain = DrainView::from(require_field(answer.drain, "drain")?);
        session.print(&drain, |_| render::drain::summary(&drain))?;
        return Ok(ExitStatus::Ok);
    }
    session.require_fresh_reads();
    let mut drain = match get(&mut session, &host)
        .await?
        .filter(|drain| drain.is_running() && !drain.spec.partial && !drain.is_automatic())
    {
        Some(running) => {
            session.printer.print_note(&format!("{host} is being drained already, until {}", running.spec.deadline));
            if deadline.is_some() {
                session
                    .printer
                    .print_warning("a running drain keeps its deadline; cancel it to start one with another");
            }
            running
        }
        None => start(&mut session, &host, deadline, yes, request_id.as_deref()).await?,
    };
    if !waiting.no_wait {
        let command = format!("berth host drain {host}");
        let hint = format!("follow it with '{command}', or end it with '{command} --cancel'");
        let mut progress = Progress::new(session.printer);
        let following = follow(&mut session.client, &mut progress, drain);
        drain = until_interrupted(following, waiting.wait_timeout, &format!("drain {host}"), hint).await?;
    }
    let outcome = check_outcome(&drain);
    // Programs get the drain also if it has failed; for people, the error says it all.
    if outcome.is_ok() || session.global.output != Output::Table {
        session.print(&drain, |_| render::drain::summary(&drain))?;
    }
    outcome.map(|()| ExitStatus::Ok)
}

fn check_command(host: &str) -> String {
    format!("berth host show {host}")
}

/// The last drain of a host.
pub(super) async fn get(session: &mut Session<'_>, host: &str) -> Result<Option<DrainView>, Failure> {
    let request = v1::GetDrainRequest { consistency: session.consistency(), host: host.into(), wait_ms: 0 };
    Ok(send!(session, &RequestKind::Read, service_client, get_drain, request)?.drain.map(DrainView::from))
}

/// The last drains of all hosts; none if the controller is too old.
pub(super) async fn fetch_all(session: &mut Session<'_>) -> Result<Vec<DrainView>, Failure> {
    let request = v1::ListDrainsRequest { consistency: session.consistency(), ..Default::default() };
    let answer = none_if_rejected(send!(session, &RequestKind::Read, service_client, list_drains, request))?;
    Ok(answer.unwrap_or_default().drains.into_iter().map(DrainView::from).collect())
}

async fn fetch_plan(session: &mut Session<'_>, host: &str) -> Result<DrainPlanView, Failure> {
    let request = v1::PlanDrainRequest { consistency: session.consistency(), host: host.into() };
    let answer = send!(session, &RequestKind::Read, service_client, plan_drain, request)?;
    Ok(DrainPlanView::new(host.into(), require_field(answer.plan, "plan")?))
}

fn print_warnings(session: &mut Session<'_>, plan: &DrainPlanView) {
    for warning in &plan.warnings {
        session.printer.print_warning(&single_line(warning));
    }
}

async fn start(
    session: &mut Session<'_>,
    host: &str,
    deadline: Option<Duration>,
    yes: bool,
    request_id: Option<&str>,
) -> Result<DrainView, Failure> {
    let plan = fetch_plan(session, host).await?;
    session.print_text(&render::drain::plan(&plan, session.style()))?;
    print_warnings(session, &plan);
    if plan.endangers_majority {
        confirm(session, &format!("the cluster loses a majority if {host} is switched off after the drain"), yes)
            .await?;
    }
    let (write, kind) = plain_write(request_id, check_command(host));
    let request = v1::StartDrainRequest { write, host: host.into(), deadline_ms: deadline.map(to_millis) };
    let answer = send!(session, &kind, service_client, start_drain, request)?;
    require_field(answer.drain, "drain").map(DrainView::from)
}

/// Returns the drain when it has ended.
async fn follow(client: &mut Client, progress: &mut Progress<'_>, mut drain: DrainView) -> Result<DrainView, Failure> {
    let host = drain.metadata.name.clone();
    let consistency = v1::Consistency::Linearizable.into();
    let request = v1::GetDrainRequest { consistency, host: host.clone(), wait_ms: PROGRESS_INTERVAL_MS };
    let call = |channel, request| async move { service_client(channel).get_drain(request).await };
    let mut next_poll = Instant::now();
    while drain.is_running() {
        for line in render::drain::progress(&drain, progress.is_redrawn()) {
            progress.update_once(&line);
        }
        tokio::time::sleep_until(next_poll).await;
        next_poll = Instant::now() + MIN_POLL_INTERVAL;
        let answer = loop {
            match client.try_call(request.clone(), call).await? {
                Attempt::Answered(answer) => break answer,
                Attempt::Retry(message) => progress.update_once(&message),
            }
        };
        let removed = || Failure::failed(format!("the drain of {host} was removed during the wait")).code("BE-6091");
        drain = answer.drain.map(DrainView::from).ok_or_else(removed)?;
    }
    Ok(drain)
}

/// Fails if the drain has ended before the host was empty.
fn check_outcome(drain: &DrainView) -> Result<(), Failure> {
    let host = &drain.metadata.name;
    let cause = match drain.status.state.as_str() {
        "Running" | "Done" => return Ok(()),
        "Expired" => "the deadline has passed",
        _ => "the drain was cancelled",
    };
    if !drain.status.waits_for.is_empty() {
        let failure = Failure::failed(format!("{host} is empty, but must stay on: {cause}")).code("BE-6091");
        return Err(failure.note(single_line(&drain.status.waits_for)).hint(
            if drain.status.waits_for.contains("Ceph") {
                "see 'berth ceph status', and repeat the command"
            } else if drain.status.waits_for.starts_with("the orphan") {
                "see 'berth host orphans', and repeat the command"
            } else {
                "see 'berth job list', and repeat the command"
            },
        ));
    }
    let stayed = render::drain::vm_count(drain.status.remaining.len());
    let failure = Failure::failed(format!("{host} is not empty: {cause}, and {stayed} stayed"))
        .code("BE-6091")
        .hint(format!("remove the causes and repeat the command; 'berth host uncordon {host}' lets it take VMs again"));
    Err(drain.status.remaining.iter().map(render::drain::vm_line).fold(failure, Failure::note))
}
