//! `berth update`. The leader drives the rollout, so these commands can end at any time.

use std::time::Duration;

use berth_proto::v1;
use berth_proto::v1::RolloutAction;
use berth_proto::v1::update_service_client::UpdateServiceClient;
use berth_text::terminal::single_line;
use berth_view::update::{RolloutPlanView, RolloutView, UpdateSettingsView, UpdatesView};
use serde::Serialize;

use super::confirm::confirm;
use super::follow::until_interrupted;
use super::request::{plain_write, send};
use super::{Session, require_field};
use crate::args::Output;
use crate::args::common::FollowArgs;
use crate::args::update::{RequestArgs, SettingsArgs, StartArgs, Verb};
use crate::client::{Attempt, Channel, Client, MAX_RESPONSE_BYTES, RequestKind};
use crate::duration::to_millis;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::progress::Progress;
use crate::render;

const STATUS_COMMAND: &str = "berth update status";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn service_client(channel: Channel) -> UpdateServiceClient<Channel> {
    UpdateServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(super) async fn run(mut session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    let session = &mut session;
    let action = |action: RolloutAction| v1::SteerRolloutRequest { action: action.into(), ..Default::default() };
    match verb {
        Verb::Status { wait } => {
            let mut answer = get(session).await?;
            if wait {
                answer = follow(session, answer, None).await?;
            }
            let updates = UpdatesView::from(answer);
            let outcome = updates.rollout.as_ref().filter(|_| wait).map_or(Ok(()), check_done);
            print_outcome(session, &updates, render::update::status(&updates, session.style()), outcome)?;
        }
        Verb::Check => {
            let updates = UpdatesView::from(configure(session, v1::UpdateSettings::default(), None).await?);
            print_outcome(
                session,
                &updates,
                render::update::status(&updates, session.style()),
                check_source(&updates),
            )?;
        }
        Verb::Settings(args) => settings(session, args).await?,
        Verb::Start(args) => start(session, args).await?,
        Verb::Pause(request) => steer(session, action(RolloutAction::Pause), request, None).await?,
        Verb::Cancel(request) => steer(session, action(RolloutAction::Cancel), request, None).await?,
        Verb::Resume { skip, now, waiting, request } => {
            let resume = v1::SteerRolloutRequest { skip, now, ..action(RolloutAction::Resume) };
            steer(session, resume, request, Some(waiting)).await?;
        }
        Verb::Rollback { yes, waiting, request } => {
            confirm(session, "this drains the updated machines again, also outside the maintenance window", yes)
                .await?;
            steer(session, action(RolloutAction::Rollback), request, Some(waiting)).await?;
        }
    }
    Ok(ExitStatus::Ok)
}

pub(super) async fn get(session: &mut Session<'_>) -> Result<v1::UpdatesAnswer, Failure> {
    let request = v1::GetUpdatesRequest { consistency: session.consistency() };
    send!(session, &RequestKind::Read, service_client, get_updates, request)
}

/// Programs get the object also after a failure; for people, the error says it all.
fn print_outcome(
    session: &mut Session<'_>,
    object: &impl Serialize,
    text: String,
    outcome: Result<(), Failure>,
) -> Result<(), Failure> {
    if outcome.is_ok() || session.global.output != Output::Table {
        session.print(object, |_| text)?;
    }
    outcome
}

async fn settings(session: &mut Session<'_>, args: SettingsArgs) -> Result<(), Failure> {
    let change = v1::UpdateSettings {
        source: args.source,
        key: args.publisher_key,
        proxy: args.proxy,
        channel: args.channel,
        automatic: args.automatic,
        window: args.window,
        batch_size: args.batch_size,
        machine_timeout_ms: args.machine_timeout.map(to_millis),
        renew_vms: args.renew_vms,
    };
    let answer = if change == v1::UpdateSettings::default() {
        get(session).await?
    } else {
        configure(session, change, args.request.request_id.as_deref()).await?
    };
    let settings = UpdateSettingsView::from(require_field(answer.settings, "settings")?);
    session.print(&settings, |_| render::update::settings(&settings))?;
    if !answer.problem.is_empty() {
        session.printer.print_warning(&single_line(answer.problem));
    }
    Ok(())
}

/// Returns when the leader has read the source with the new settings.
async fn configure(
    session: &mut Session<'_>,
    change: v1::UpdateSettings,
    request_id: Option<&str>,
) -> Result<v1::UpdatesAnswer, Failure> {
    let (write, kind) = plain_write(request_id, "berth update settings".into());
    let request = v1::ConfigureUpdatesRequest { write, settings: Some(change) };
    let mut answer = send!(session, &kind, service_client, configure_updates, request)?;
    session.require_fresh_reads();
    while answer.checking {
        tokio::time::sleep(POLL_INTERVAL / 4).await;
        answer = get(session).await?;
    }
    Ok(answer)
}

fn check_source(updates: &UpdatesView) -> Result<(), Failure> {
    let problem = if updates.settings.source.is_empty() { "no source of updates is set" } else { &updates.problem };
    if problem.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(single_line(problem))
        .code("BE-6161")
        .hint("'berth update settings' sets the source and its key"))
}

async fn start(session: &mut Session<'_>, args: StartArgs) -> Result<(), Failure> {
    let StartArgs { release, packages, machines, now, dry_run, yes, waiting, request: RequestArgs { request_id } } =
        args;
    let mut target = v1::RolloutTarget { version: release.unwrap_or_default(), packages, machines };
    // The plan for a repeated request would fail, because its rollout runs.
    if dry_run || !yes || request_id.is_none() {
        let request = v1::PlanRolloutRequest { consistency: session.consistency(), target: Some(target.clone()) };
        let plan = RolloutPlanView::from(send!(session, &RequestKind::Read, service_client, plan_rollout, request)?);
        let text = render::update::plan(&plan, session.style());
        if dry_run {
            session.print(&plan, |_| text)?;
        } else {
            session.print_text(&text)?;
        }
        for warning in &plan.warnings {
            session.printer.print_warning(&single_line(warning));
        }
        if let Some(opening) = plan.window_opens_at.filter(|_| !now) {
            let warning = format!("the rollout waits for the maintenance window until {opening}; --now ignores it");
            session.printer.print_warning(&warning);
        }
        if dry_run {
            return Ok(());
        }
        confirm(session, "this drains and updates these machines", yes).await?;
        // The channel may offer a newer one by now.
        target.version = plan.version;
    }
    let (write, kind) = plain_write(request_id.as_deref(), STATUS_COMMAND.into());
    let request = v1::StartRolloutRequest { write, target: Some(target), now };
    let answer = send!(session, &kind, service_client, start_rollout, request)?;
    report(session, answer, Some(waiting)).await
}

async fn steer(
    session: &mut Session<'_>,
    request: v1::SteerRolloutRequest,
    RequestArgs { request_id }: RequestArgs,
    waiting: Option<FollowArgs>,
) -> Result<(), Failure> {
    let (write, kind) = plain_write(request_id.as_deref(), STATUS_COMMAND.into());
    let answer = send!(session, &kind, service_client, steer_rollout, v1::SteerRolloutRequest { write, ..request })?;
    report(session, answer, waiting).await
}

async fn report(
    session: &mut Session<'_>,
    mut answer: v1::UpdatesAnswer,
    waiting: Option<FollowArgs>,
) -> Result<(), Failure> {
    let waiting = waiting.filter(|waiting| !waiting.no_wait);
    if let Some(waiting) = &waiting {
        answer = follow(session, answer, waiting.wait_timeout).await?;
    }
    let rollout = RolloutView::from(require_field(answer.rollout, "rollout")?);
    let outcome = if waiting.is_some() { check_done(&rollout) } else { Ok(()) };
    print_outcome(session, &rollout, render::update::summary(&rollout) + "\n", outcome)
}

/// Returns when the rollout no longer runs.
async fn follow(
    session: &mut Session<'_>,
    answer: v1::UpdatesAnswer,
    timeout: Option<Duration>,
) -> Result<v1::UpdatesAnswer, Failure> {
    let hint = format!("follow it with '{STATUS_COMMAND} --wait', or stop it with 'berth update pause'");
    let mut progress = Progress::new(session.printer);
    until_interrupted(poll(&mut session.client, &mut progress, answer), timeout, "update its machines", hint).await
}

async fn poll(
    client: &mut Client,
    progress: &mut Progress<'_>,
    mut answer: v1::UpdatesAnswer,
) -> Result<v1::UpdatesAnswer, Failure> {
    let request = v1::GetUpdatesRequest { consistency: v1::Consistency::Linearizable.into() };
    let call = |channel, request| async move { service_client(channel).get_updates(request).await };
    while let Some(rollout) = answer.rollout.clone().filter(|rollout| rollout.state() == v1::RolloutState::Running) {
        progress.update_once(&render::update::progress(&rollout.into()));
        tokio::time::sleep(POLL_INTERVAL).await;
        match client.try_call(request, call).await? {
            Attempt::Answered(newer) => answer = newer,
            Attempt::Retry(message) => progress.update_once(&message),
        }
    }
    Ok(answer)
}

fn check_done(rollout: &RolloutView) -> Result<(), Failure> {
    if rollout.state == "Done" {
        return Ok(());
    }
    let cause =
        if rollout.message.is_empty() { format!("it is {}", rollout.state) } else { single_line(&rollout.message) };
    Err(Failure::failed(format!("the rollout has stopped: {cause}"))
        .code("BE-6160")
        .hint(render::update::choices(rollout)))
}
