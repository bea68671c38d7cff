//! `berth ha`.

use std::time::Duration;

use berth_proto::v1;
use berth_proto::v1::failover_service_client::FailoverServiceClient;
use berth_view::failover::{FailoverExplanationView, FailoverSettingsView, FailoverStatusView};
use tokio::time::Instant;

use super::follow::MIN_POLL_INTERVAL;
use super::request::{plain_write, send};
use super::{Session, require_field};
use crate::args::failover::{AfterFence, DisarmArgs, Mode, SettingsArgs, Verb};
use crate::client::{Channel, MAX_RESPONSE_BYTES, RequestKind};
use crate::duration::to_millis;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;
use crate::render::failover::first_names;

/// How long a controller may hold back one answer: well within the timeout of an attempt.
const MAX_WAIT_PER_REQUEST: Duration = Duration::from_secs(5);

pub(super) fn service_client(channel: Channel) -> FailoverServiceClient<Channel> {
    FailoverServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

/// Pauses, and returns the `wait_ms` of the next request; none when the time is over.
pub(super) async fn next_wait_ms(started: Instant, timeout: Duration) -> Option<u32> {
    let left = timeout.checked_sub(started.elapsed())?;
    tokio::time::sleep(MIN_POLL_INTERVAL).await;
    left.min(MAX_WAIT_PER_REQUEST).as_millis().try_into().ok()
}

pub(super) async fn run(mut session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    let session = &mut session;
    match verb {
        Verb::Status { all } => show_status(session, all).await?,
        Verb::Explain { name } => explain(session, name).await?,
        Verb::Enable(args) => enable(session, args).await?,
        Verb::Settings(args) => change_or_show_settings(session, args).await?,
        Verb::Disable(disarm) => {
            let request =
                v1::UpdateFailoverSettingsRequest { mode: v1::FailoverMode::Off.into(), ..Default::default() };
            let answer = update(session, disarm.request_id.as_deref(), request).await?;
            wait_until_disarmed(session, answer, &disarm).await?;
        }
        Verb::Suspend { duration, disarm } => {
            let (write, kind) = plain_write(disarm.request_id.as_deref(), check_command());
            let request = v1::SuspendFailoverRequest { write, duration_ms: to_millis(duration) };
            let answer = send!(session, &kind, service_client, suspend_failover, request)?;
            wait_until_disarmed(session, answer, &disarm).await?;
        }
        Verb::Resume { request_id } => {
            let (write, kind) = plain_write(request_id.as_deref(), check_command());
            let answer = send!(session, &kind, service_client, resume_failover, v1::ResumeFailoverRequest { write })?;
            print_settings(session, &answer)?;
        }
    }
    Ok(ExitStatus::Ok)
}

fn check_command() -> String {
    "berth ha settings".into()
}

async fn show_status(session: &mut Session<'_>, all: bool) -> Result<(), Failure> {
    let request = v1::GetFailoverStatusRequest { consistency: session.consistency() };
    let answer = send!(session, &RequestKind::Read, service_client, get_failover_status, request)?;
    let status = FailoverStatusView::from(answer);
    session.print(&status, |style| render::failover::status(&status, all, style))
}

async fn explain(session: &mut Session<'_>, name: String) -> Result<(), Failure> {
    let (consistency, project) = (session.consistency(), session.global.project.clone());
    let request = v1::ExplainFailoverRequest { consistency, project, name: name.clone() };
    let answer = send!(session, &RequestKind::Read, service_client, explain_failover, request)?;
    let explanation = FailoverExplanationView::new(name, answer);
    session.print(&explanation, |_| render::failover::explanation(&explanation))
}

pub(super) async fn get(session: &mut Session<'_>, wait_ms: u32) -> Result<v1::FailoverSettingsAnswer, Failure> {
    let request = v1::GetFailoverSettingsRequest { consistency: session.consistency(), wait_ms };
    send!(session, &RequestKind::Read, service_client, get_failover_settings, request)
}

async fn update(
    session: &mut Session<'_>,
    request_id: Option<&str>,
    request: v1::UpdateFailoverSettingsRequest,
) -> Result<v1::FailoverSettingsAnswer, Failure> {
    let is_about_outages =
        request.bmc_wait_ms.or(request.boot_time_ms).or(request.pool_wait_ms).is_some() || request.powers_on.is_some();
    if is_about_outages && settings_of(&get(session, 0).await?)?.bmc_wait_ms == 0 {
        return Err(
            Failure::failed("the controller would ignore one of these options").hint("upgrade it to release 0.4")
        );
    }
    let (write, kind) = plain_write(request_id, check_command());
    let request = v1::UpdateFailoverSettingsRequest { write, ..request };
    send!(session, &kind, service_client, update_failover_settings, request)
}

fn update_request(args: &SettingsArgs) -> v1::UpdateFailoverSettingsRequest {
    let SettingsArgs {
        mode,
        lease_time,
        max_fenced,
        reserve,
        bmc_wait,
        boot_time,
        after_fence,
        pool_wait,
        request_id: _,
    } = args;
    let mode = match mode {
        None => v1::FailoverMode::Unspecified,
        Some(Mode::Lease) => v1::FailoverMode::Lease,
        Some(Mode::Bmc) => v1::FailoverMode::Bmc,
    };
    v1::UpdateFailoverSettingsRequest {
        write: None,
        mode: mode.into(),
        lease_ms: lease_time.map(to_millis),
        max_fenced: *max_fenced,
        reserve: reserve.map(Into::into),
        bmc_wait_ms: bmc_wait.map(to_millis),
        boot_time_ms: boot_time.map(to_millis),
        powers_on: after_fence.map(|word| word == AfterFence::PowerOn),
        pool_wait_ms: pool_wait.map(to_millis),
    }
}

fn settings_of(answer: &v1::FailoverSettingsAnswer) -> Result<v1::FailoverSettings, Failure> {
    require_field(answer.settings, "settings")
}

fn print_settings(session: &mut Session<'_>, answer: &v1::FailoverSettingsAnswer) -> Result<(), Failure> {
    let settings = FailoverSettingsView::from(settings_of(answer)?);
    session.print(&settings, |_| render::failover::settings(&settings))
}

async fn current_mode(session: &mut Session<'_>) -> Result<v1::FailoverMode, Failure> {
    session.require_fresh_reads();
    Ok(settings_of(&get(session, 0).await?)?.mode())
}

async fn enable(session: &mut Session<'_>, args: SettingsArgs) -> Result<(), Failure> {
    let mut request = update_request(&args);
    // Repeating the command must not arm the watchdogs of a cluster that fences only by BMCs.
    if args.mode.is_none() {
        let has_bmc_mode = current_mode(session).await? == v1::FailoverMode::Bmc;
        request.set_mode(if has_bmc_mode { v1::FailoverMode::Bmc } else { v1::FailoverMode::Lease });
    }
    let answer = update(session, args.request_id.as_deref(), request).await?;
    print_settings(session, &answer)?;
    describe_mode(session, &answer)
}

async fn change_or_show_settings(session: &mut Session<'_>, args: SettingsArgs) -> Result<(), Failure> {
    let request = update_request(&args);
    if request == v1::UpdateFailoverSettingsRequest::default() {
        let answer = get(session, 0).await?;
        return print_settings(session, &answer);
    }
    if args.mode.is_some() && current_mode(session).await? == v1::FailoverMode::Off {
        let failure = Failure::failed("failover is off, so it has no mode to change").code("BE-2080");
        return Err(failure.hint("switch it on with 'berth ha enable', which takes the same options"));
    }
    let answer = update(session, args.request_id.as_deref(), request).await?;
    print_settings(session, &answer)?;
    if args.mode.is_some() { describe_mode(session, &answer) } else { Ok(()) }
}

/// Says what the mode means for hosts, and on which of them it has no effect.
pub(super) fn describe_mode(session: &mut Session<'_>, answer: &v1::FailoverSettingsAnswer) -> Result<(), Failure> {
    let (settings, printer) = (settings_of(answer)?, &mut *session.printer);
    let (without_keeper, without_bmc) = (&answer.hosts_without_keeper, &answer.hosts_without_bmc);
    let (meaning, gaps) = if settings.mode() == v1::FailoverMode::Bmc {
        let meaning = "a host with protected VMs that shows no sign of life is switched off by its BMC, with all its \
                       VMs; no host stops a VM by itself";
        let gaps = vec![
            (without_bmc, "no verified BMC, so no VM fails over from"),
            (without_keeper, "no keeper, so a daemon that is away for 10s counts as dead on"),
        ];
        (meaning.to_owned(), gaps)
    } else {
        let meaning = format!(
            "a host that reaches neither the controllers nor its shared pools for {} kills its protected VMs, and its \
             watchdog resets it if they do not end; run 'berth ha suspend' before work on the network",
            render::failover::seconds(settings.lease_ms)
        );
        (meaning, vec![(without_keeper, "no keeper, so VMs fail over only by a BMC from")])
    };
    printer.print_note(&meaning);
    printer.print_note("only protected VMs fail over: 'berth vm update NAME --protection on', then 'berth ha status'");
    for (hosts, consequence) in gaps.into_iter().filter(|(hosts, _)| !hosts.is_empty()) {
        printer.print_warning(&format!("{consequence} {}", first_names(hosts)));
    }
    Ok(())
}

async fn wait_until_disarmed(
    session: &mut Session<'_>,
    mut answer: v1::FailoverSettingsAnswer,
    args: &DisarmArgs,
) -> Result<(), Failure> {
    print_settings(session, &answer)?;
    if args.no_wait {
        return Ok(());
    }
    session.require_fresh_reads();
    let started = Instant::now();
    loop {
        let settings = settings_of(&answer)?;
        if settings.mode() != v1::FailoverMode::Off && settings.suspended_until_ms.is_none() {
            let failure = Failure::failed("failover has become active again during the wait").code("BE-6095");
            return Err(failure.hint("'berth history ha-settings' shows who changed it"));
        }
        if answer.armed_hosts.is_empty() {
            session.printer.print_note("no keeper is armed");
            return Ok(());
        }
        let Some(wait_ms) = next_wait_ms(started, args.wait_timeout).await else {
            let hosts = first_names(&answer.armed_hosts);
            return Err(Failure::failed(format!("the change was made, but keepers may still be armed on {hosts}"))
                .code("BE-6095")
                .note("a host keeps its order until it reaches the leader, and may stop its protected VMs until then")
                .hint("'berth ha status' shows these hosts; repeat the command to wait again"));
        };
        answer = get(session, wait_ms).await?;
    }
}
