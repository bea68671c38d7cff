//! `berth backup schedule`. A schedule is a part of its pool, so each change is one of the pool.

use berth_model::TimeZone;
use berth_model::storage::PoolAccess;
use berth_proto::v1;
use berth_view::spec::{ByteAmount, ScheduleSpec};
use berth_view::{ListView, PoolView};

use crate::args::backup::{ScheduleName, ScheduleSettings, ScheduleVerb};
use crate::client::RequestKind;
use crate::commands::pool::service_client;
use crate::commands::request::send;
use crate::commands::{Session, WriteOptions, machine_details, migration};
use crate::failure::Failure;
use crate::render;
use crate::render::backup::schedules_of;

pub(super) async fn run(mut session: Session<'_>, verb: ScheduleVerb) -> Result<(), Failure> {
    let request = v1::ListPoolsRequest { consistency: session.consistency() };
    let answer = send!(session, &RequestKind::Read, service_client, list_pools, request)?;
    let pools: Vec<_> = answer.pools.into_iter().map(PoolView::from).collect();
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
            let (pool, spec) = find(&pools, &settings.schedule)?;
            request.put_schedules.push(changed(spec.clone(), settings, project)?.into());
            ("updated", &spec.name, pool)
        }
        ScheduleVerb::Delete(schedule) => {
            request.remove_schedules.push(schedule.name.clone());
            ("deleted", &schedule.name, find(&pools, schedule)?.0)
        }
    };
    migration::require_support(&mut session).await?;
    let has_zone =
        request.put_schedules.iter().any(|schedule| schedule.time_zone.parse::<TimeZone>() != Ok(TimeZone::UTC));
    machine_details::require_if(&mut session, has_zone, "--time-zone").await?;
    let (uid, revision) = (Some(pool.metadata.uid.clone()), Some(pool.metadata.revision));
    let WriteOptions { write, request_kind } =
        WriteOptions::new(None, uid, revision, "berth backup schedule list".into());
    let request = v1::UpdatePoolRequest { write: Some(write), name: pool.metadata.name.clone(), ..request };
    let answer = send!(session, &request_kind, service_client, update_pool, request)?;
    session.print_warnings(&answer.warnings);
    session.print_text(&format!("{done} schedule {name} of pool {}\n", pool.metadata.name))
}

fn changed(spec: ScheduleSpec, settings: &ScheduleSettings, project: String) -> Result<ScheduleSpec, Failure> {
    let had_vms = spec.selector.is_some();
    let selector = settings.selector.clone().or_else(|| settings.all_vms.then(String::new)).or(spec.selector);
    let cluster_state = settings.cluster_state.unwrap_or(spec.cluster_state);
    if selector.is_none() && (!cluster_state || settings.all_projects) {
        return Err(Failure::usage("the schedule selects no VMs")
            .hint("add --selector or --all-vms, or give only --cluster-state"));
    }
    let project = if had_vms { spec.project } else { Some(project) };
    Ok(ScheduleSpec {
        name: spec.name,
        project: project.filter(|_| selector.is_some() && !settings.all_projects),
        selector,
        cluster_state,
        every: settings.every.unwrap_or(spec.every),
        at: settings.at.unwrap_or(spec.at),
        time_zone: settings.time_zone.as_ref().map(ToString::to_string).or(spec.time_zone),
        keep_last: settings.keep_last.unwrap_or(spec.keep_last),
        keep_daily: settings.keep_daily.unwrap_or(spec.keep_daily),
        keep_weekly: settings.keep_weekly.unwrap_or(spec.keep_weekly),
        keep_monthly: settings.keep_monthly.unwrap_or(spec.keep_monthly),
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
        pool.spec.is_for_backups() && pool.spec.access.as_deref() != Some(PoolAccess::ReadOnly.name())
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

fn find<'a>(pools: &'a [PoolView], schedule: &ScheduleName) -> Result<(&'a PoolView, &'a ScheduleSpec), Failure> {
    let (name, meant) = (&schedule.name, pools.iter().filter(|pool| is_meant(pool, schedule)));
    match meant.filter_map(|pool| Some((pool, schedule_in(pool, name)?))).collect::<Vec<_>>()[..] {
        [] => Err(Failure::failed(format!("there is no schedule {name:?}"))
            .code("BE-2002")
            .hint("'berth backup schedule list' shows the existing ones")),
        [found] => Ok(found),
        _ => Err(Failure::usage(format!("several pools have a schedule {name:?}")).hint("name one with --pool")),
    }
}
