//! `berth backup schedule` and `berth snapshot schedule`. A schedule is a part of its pool, so each change is one of the pool.

use berth_model::TimeZone;
use berth_model::storage::{Pool, PoolAccess};
use berth_proto::v1;
use berth_view::spec::{ByteAmount, ScheduleSpec};
use berth_view::{ListView, PoolView};

use crate::args::backup::{ScheduleName, ScheduleSettings, ScheduleVerb};
use crate::args::snapshot;
use crate::client::RequestKind;
use crate::commands::pool::service_client;
use crate::commands::request::send;
use crate::commands::{Session, WriteOptions, machine_details, migration};
use crate::failure::Failure;
use crate::render;
use crate::render::backup::schedules_of;

pub(in crate::commands) async fn run_for_snapshots(
    mut session: Session<'_>,
    verb: snapshot::ScheduleVerb,
) -> Result<(), Failure> {
    machine_details::require_if(&mut session, true, "a schedule of snapshots").await?;
    let named = |name| ScheduleName { name, pool: None };
    let settings = |snapshot::Schedule { name, rules }| ScheduleSettings {
        schedule: named(name),
        rules,
        ..ScheduleSettings::default()
    };
    let verb = match verb {
        snapshot::ScheduleVerb::Create(schedule) if schedule.rules.selector.is_none() && !schedule.rules.all_vms => {
            return Err(Failure::usage("the schedule selects no VMs").hint("add --selector or --all-vms"));
        }
        snapshot::ScheduleVerb::Create(schedule) => ScheduleVerb::Create(settings(schedule)),
        snapshot::ScheduleVerb::List => ScheduleVerb::List,
        snapshot::ScheduleVerb::Update(schedule) => ScheduleVerb::Update(settings(schedule)),
        snapshot::ScheduleVerb::Delete { name } => ScheduleVerb::Delete(named(name)),
    };
    Box::pin(run(session, verb, false)).await
}

pub(super) async fn run(mut session: Session<'_>, verb: ScheduleVerb, is_backup: bool) -> Result<(), Failure> {
    let request = v1::ListPoolsRequest { consistency: session.consistency() };
    let answer = send!(session, &RequestKind::Read, service_client, list_pools, request)?;
    let has_them = |pool: &PoolView| is_backup != (pool.metadata.name == Pool::local_name().as_str());
    let pools: Vec<_> = answer.pools.into_iter().map(PoolView::from).filter(has_them).collect();
    let list_command = format!("berth {} schedule list", render::snapshot::noun(is_backup));
    let (project, mut request) = (session.global.project.clone(), v1::UpdatePoolRequest::default());
    let (done, name, pool) = match &verb {
        ScheduleVerb::List => {
            let list = ListView::new("BackupSchedule", answer.revision, pools.iter().flat_map(schedules_of).collect());
            return session.print(&list, |style| render::backup::schedules(&list.items, style));
        }
        ScheduleVerb::Create(settings) => {
            let (name, pool) = (&settings.schedule.name, pool_for_new(&pools, &settings.schedule)?);
            let spec = changed(ScheduleSpec { name: name.clone(), ..ScheduleSpec::default() }, settings, project)?;
            request.put_schedules.push(spec.into());
            ("created", name, pool)
        }
        ScheduleVerb::Update(settings) => {
            let (pool, spec) = find(&pools, &settings.schedule, &list_command)?;
            request.put_schedules.push(changed(spec.clone(), settings, project)?.into());
            ("updated", &spec.name, pool)
        }
        ScheduleVerb::Delete(schedule) => {
            request.remove_schedules.push(schedule.name.clone());
            ("deleted", &schedule.name, find(&pools, schedule, &list_command)?.0)
        }
    };
    migration::require_support(&mut session).await?;
    let has_zone =
        request.put_schedules.iter().any(|schedule| schedule.time_zone.parse::<TimeZone>() != Ok(TimeZone::UTC));
    machine_details::require_if(&mut session, has_zone, "--time-zone").await?;
    let has_years =
        request.put_schedules.iter().filter_map(|schedule| schedule.retention).any(|rules| rules.yearly() > 0);
    machine_details::require_if(&mut session, has_years, "--keep-yearly").await?;
    let has_expiry = request.put_schedules.iter().any(|schedule| schedule.keep_deleted_ms() > 0);
    machine_details::require_if(&mut session, has_expiry, "--keep-deleted").await?;
    let (uid, revision) = (Some(pool.metadata.uid.clone()), Some(pool.metadata.revision));
    let WriteOptions { write, request_kind } = WriteOptions::new(None, uid, revision, list_command);
    let request = v1::UpdatePoolRequest { write: Some(write), name: pool.metadata.name.clone(), ..request };
    let answer = send!(session, &request_kind, service_client, update_pool, request)?;
    session.print_warnings(&answer.warnings);
    let owner = if is_backup { format!("pool {}", pool.metadata.name) } else { "snapshots".into() };
    session.print_text(&format!("{done} schedule {name} of {owner}\n"))
}

fn changed(spec: ScheduleSpec, settings: &ScheduleSettings, project: String) -> Result<ScheduleSpec, Failure> {
    let had_vms = spec.selector.is_some();
    let selector =
        settings.rules.selector.clone().or_else(|| settings.rules.all_vms.then(String::new)).or(spec.selector);
    let cluster_state = settings.cluster_state.unwrap_or(spec.cluster_state);
    if selector.is_none() && (!cluster_state || settings.rules.all_projects) {
        return Err(Failure::usage("the schedule selects no VMs")
            .hint("add --selector or --all-vms, or give only --cluster-state"));
    }
    let project = if had_vms { spec.project } else { Some(project) };
    Ok(ScheduleSpec {
        name: spec.name,
        project: project.filter(|_| selector.is_some() && !settings.rules.all_projects),
        selector,
        cluster_state,
        every: settings.rules.every.unwrap_or(spec.every),
        at: settings.rules.at.unwrap_or(spec.at),
        time_zone: settings.rules.time_zone.as_ref().map(ToString::to_string).or(spec.time_zone),
        keep_last: settings.rules.keep_last.unwrap_or(spec.keep_last),
        keep_daily: settings.rules.keep_daily.unwrap_or(spec.keep_daily),
        keep_weekly: settings.rules.keep_weekly.unwrap_or(spec.keep_weekly),
        keep_monthly: settings.rules.keep_monthly.unwrap_or(spec.keep_monthly),
        keep_yearly: settings.rules.keep_yearly.unwrap_or(spec.keep_yearly),
        keep_deleted: settings
            .rules
            .keep_deleted
            .or(spec.keep_deleted)
            .filter(|_| !settings.rules.keep_deleted_forever),
        verify_every: settings.verify_every.or(spec.verify_every).filter(|_| !settings.no_verify),
        max_running: settings.max_running.unwrap_or(spec.max_running),
        bandwidth: settings.bandwidth.map(ByteAmount).or(spec.bandwidth),
    })
}

fn is_meant(pool: &PoolView, schedule: &ScheduleName) -> bool {
    schedule.pool.as_ref().is_none_or(|name| *name == pool.metadata.name)
}

fn schedule_in<'a>(pool: &'a PoolView, name: &str) -> Option<&'a ScheduleSpec> {
    pool.spec.schedules.iter().flatten().find(|schedule| schedule.name == name)
}

fn pool_for_new<'a>(pools: &'a [PoolView], schedule: &ScheduleName) -> Result<&'a PoolView, Failure> {
    let takes_backups = |pool: &PoolView| {
        let has_schedules = pool.spec.is_for_backups() || pool.metadata.name == Pool::local_name().as_str();
        has_schedules && pool.spec.copy.is_none() && pool.spec.access.as_deref() != Some(PoolAccess::ReadOnly.name())
    };
    let name = &schedule.name;
    match pools.iter().filter(|pool| takes_backups(pool) && is_meant(pool, schedule)).collect::<Vec<_>>()[..] {
        [] if schedule.pool.is_none() => Err(Failure::failed("there is no pool that takes backups")
            .code("BE-2002")
            .hint("create one with 'berth pool create NAME --kind backup-directory --path DIR', or with --kind s3")),
        [] => Err(Failure::failed("there is no such pool that takes backups")
            .code("BE-2002")
            .hint("'berth pool list' shows the existing ones")),
        [pool] if schedule_in(pool, name).is_some() => {
            Err(Failure::failed(format!("pool {} has a schedule {name:?} already", pool.metadata.name)).code("BE-2001"))
        }
        [pool] => Ok(pool),
        _ => Err(Failure::usage("there are several pools for backups").hint("name one with --pool")),
    }
}

fn find<'a>(
    pools: &'a [PoolView],
    schedule: &ScheduleName,
    list_command: &str,
) -> Result<(&'a PoolView, &'a ScheduleSpec), Failure> {
    let (name, meant) = (&schedule.name, pools.iter().filter(|pool| is_meant(pool, schedule)));
    match meant.filter_map(|pool| Some((pool, schedule_in(pool, name)?))).collect::<Vec<_>>()[..] {
        [] => Err(Failure::failed(format!("there is no schedule {name:?}"))
            .code("BE-2002")
            .hint(format!("'{list_command}' shows the existing ones"))),
        [found] => Ok(found),
        _ => Err(Failure::usage(format!("several pools have a schedule {name:?}")).hint("name one with --pool")),
    }
}
