//! Admission of the settings that only pools for backups have.

use std::collections::BTreeMap;

use berth_model::placement::Selector;
use berth_model::storage::{BackupSchedule, CopySettings, InTree, Pool, PoolAccess, Retention};
use berth_model::{Bytes, Millis, Name, Uid};
use berth_state::storage::{BackupCommand, NewObject, StorageCommand};
use berth_state::{Body, Cluster, Precondition, Rejection};

use super::fields::{parse_name, truncated};
use super::import::parse_secret;
use super::rules::check_selector;
use crate::error::Error;
use crate::ports::Seal;

const MIN_INTERVAL: Millis = Millis::seconds(60);
const MAX_INTERVAL: Millis = Millis(366 * BackupSchedule::DAY.0);
/// With as many verifications, a schedule leaves half of the cluster's jobs to others.
const MAX_RUNNING: u32 = 500;
/// One chunk per second.
const MIN_BANDWIDTH: Bytes = Bytes::mib(1);

/// A part of the request to create a pool; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackupPoolRequest {
    pub access: String,
    /// Name of a secret.
    pub key: String,
    pub schedules: Vec<ScheduleRequest>,
    pub copy: Option<CopyRequest>,
}

/// Like [`CopySettings`]; not validated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CopyRequest {
    /// Empty ends the copying.
    pub source: String,
    pub keeps_deleted: Option<Millis>,
    /// 0 means none.
    pub bandwidth: Bytes,
}

/// Changes of a pool's schedules as a client has sent them, before their validation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScheduleChanges {
    pub put: Vec<ScheduleRequest>,
    pub remove: Vec<String>,
}

/// Like [`BackupSchedule`]; not validated. Zero means the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScheduleRequest {
    pub name: String,
    pub selector: Option<String>,
    pub project: String,
    pub saves_state: bool,
    pub every: Millis,
    pub at: Millis,
    /// Empty keeps that of the schedule which it replaces, because older clients know no zones.
    pub time_zone: String,
    pub retention: Retention,
    /// Whether the years of the retention stay those of the schedule which it replaces, for the same reason.
    pub keeps_years: bool,
    /// None keeps that of the schedule which it replaces; 0 means for ever.
    pub keeps_deleted: Option<Millis>,
    pub verify_every: Millis,
    pub max_running: u32,
    pub bandwidth: Bytes,
}

/// The commands that follow the creation of a pool; none for one like those of release 0.2.
pub(crate) fn set_up_backup_pool(view: &Cluster, pool: &str, request: &BackupPoolRequest) -> Result<Vec<Body>, Error> {
    let BackupPoolRequest { access, key, schedules, copy } = request;
    let access = PoolAccess::from_name(access).ok_or_else(|| {
        Error::invalid("BE-1060", format!("spec.access {:?} is unknown", truncated(access)))
            .hint("use read-only or take-over")
    })?;
    let source = copy.as_ref().and_then(|copy| view.pool(&copy.source.parse().ok()?));
    let (key, mut commands) = (parse_secret(view, key)?.or_else(|| source?.backups.key.clone()), Vec::new());
    if access != PoolAccess::Own || key.is_some() {
        commands.push(BackupCommand::SetUpPool { pool: parse_name("pool name", pool)?, access, key }.into());
    }
    commands.extend(copy.as_ref().map(|copy| set_copy(pool, copy)).transpose()?);
    commands.extend(set_schedules(view, pool, &ScheduleChanges { put: schedules.clone(), remove: Vec::new() })?);
    Ok(commands)
}

pub(crate) fn set_copy(pool: &str, request: &CopyRequest) -> Result<Body, Error> {
    let bandwidth = (request.bandwidth.0 > 0).then_some(request.bandwidth);
    if bandwidth.is_some_and(|limit| limit < MIN_BANDWIDTH) {
        return Err(Error::invalid("BE-1060", "copy: the bandwidth must be at least 1MiB per second"));
    }
    let keeps_deleted = request.keeps_deleted.unwrap_or(CopySettings::DEFAULT_KEEPS_DELETED);
    if keeps_deleted < Millis::seconds(1) {
        return Err(Error::invalid("BE-1060", "copy: deleted backups must stay for at least 1s"));
    }
    let source = (!request.source.is_empty()).then(|| parse_name("copy.source", &request.source)).transpose()?;
    let settings = source.map(|source| CopySettings { source, keeps_deleted, bandwidth });
    Ok(BackupCommand::SetCopy { pool: parse_name("pool name", pool)?, settings }.into())
}

/// The commands that make the location of a pool this cluster's, and keep its settings and schedules.
///
/// A backup pool gets a new UID, because hosts of every release stay out of a location whose marker names another one.
pub(crate) fn take_over_pool(view: &Cluster, name: &Name, expect: Precondition, uid: Uid) -> Result<Vec<Body>, Error> {
    let in_place = Body::from(BackupCommand::TakeOverPool { pool: name.clone(), uid, expect });
    let has_disks = view.pool(name).is_some_and(|pool| !pool.spec.kind.is_for_backups());
    if has_disks || view.info.is_some_and(|info| info.version >= in_place.required_cluster_version()) {
        return Ok(vec![in_place]);
    }
    // Before that, the pool is created again, and the leader finds its backups.
    let pool = view.pool(name).ok_or_else(|| Rejection::NotFound { kind: "pool".into(), name: name.to_string() })?;
    let (new, spec) = (NewObject::new(uid, Name::default_project(), name.clone()), pool.spec.clone());
    let (key, put) = (pool.backups.key.clone(), pool.backups.schedules.clone());
    // A schedule that has changed since this view must not be lost.
    let expect = Precondition { revision: expect.revision.or(Some(pool.meta.revision)) };
    Ok(vec![
        BackupCommand::DetachPool { pool: name.clone(), expect }.into(),
        StorageCommand::CreatePool { pool: new, spec }.into(),
        BackupCommand::SetUpPool { pool: name.clone(), access: PoolAccess::TakeOver, key }.into(),
        BackupCommand::SetSchedules { pool: name.clone(), put, remove: Vec::new() }.into(),
    ])
}

/// Hosts would refuse to write, but only after the request was accepted.
pub(crate) fn check_not_withheld(view: &Cluster, pool: Option<&Name>) -> Result<(), Error> {
    let Some(pool) = pool.filter(|name| view.pool(name).is_some_and(Pool::is_withheld)) else { return Ok(()) };
    let reason =
        format!("pool {pool} is only read, because this cluster was restored and its original may still use it");
    Err(Error::from(Rejection::StorageRefused { reason })
        .hint(format!("if the original is gone, run 'berth pool update {pool} --take-over'")))
}

/// The command that changes the schedules of a pool; none if there are no changes.
pub(crate) fn set_schedules(view: &Cluster, pool: &str, changes: &ScheduleChanges) -> Result<Option<Body>, Error> {
    if *changes == ScheduleChanges::default() {
        return Ok(None);
    }
    let (pool, mut put) = (parse_name("pool name", pool)?, BTreeMap::new());
    for request in &changes.put {
        let name = parse_name("schedule name", &request.name)?;
        let replaced = view.pool(&pool).and_then(|pool| pool.backups.schedules.get(&name));
        let schedule = parse_schedule(view, request, replaced)?;
        if view.pool(&pool).is_some_and(Pool::schedules_snapshots) {
            check_snapshot_schedule(&name, &schedule)?;
        }
        if put.insert(name, schedule).is_some() {
            return Err(Error::invalid("BE-1060", format!("two schedules have the name {:?}", request.name)));
        }
    }
    let remove = changes.remove.iter().map(|name| parse_name("schedule name", name)).collect::<Result<_, _>>()?;
    Ok(Some(BackupCommand::SetSchedules { pool, put, remove }.into()))
}

fn check_snapshot_schedule(name: &Name, schedule: &BackupSchedule) -> Result<(), Error> {
    /// One layer is the top, and a new snapshot is taken before the oldest is deleted.
    const MAX_KEPT: u64 = InTree::MAX_LAYERS as u64 - 2;
    let invalid = |problem: &str| Err(Error::invalid("BE-1060", format!("schedule {:?}: {problem}", name.as_str())));
    if schedule.saves_state || schedule.verify_every.is_some() || schedule.bandwidth.is_some() {
        return invalid("the state of the cluster, verification and a bandwidth apply only to backups");
    }
    if !(1..=MAX_KEPT).contains(&schedule.retention.most_kept()) {
        return invalid(&format!("its rules together must keep 1 to {MAX_KEPT} snapshots of a VM"));
    }
    Ok(())
}

fn parse_schedule(
    view: &Cluster,
    request: &ScheduleRequest,
    replaced: Option<&BackupSchedule>,
) -> Result<BackupSchedule, Error> {
    let ScheduleRequest {
        name,
        selector,
        project,
        saves_state,
        every,
        at,
        time_zone,
        mut retention,
        keeps_years,
        keeps_deleted,
        verify_every,
        max_running,
        bandwidth,
    } = request.clone();
    let invalid = |problem: &str| Error::invalid("BE-1060", format!("schedule {name:?}: {problem}"));
    let vms = selector
        .map(|text| text.parse::<Selector>())
        .transpose()
        .map_err(|reason| invalid(&format!("selector: {reason}")))?;
    vms.as_ref().map_or(Ok(()), |selector| check_selector("selector", selector))?;
    let project = (!project.is_empty()).then(|| parse_name("project", &project)).transpose()?;
    if let Some(name) = project.clone().filter(|name| !view.projects.contains_key(name)) {
        return Err(Rejection::ProjectNotFound { name }.into());
    }
    let time_zone = if time_zone.is_empty() {
        replaced.map_or_default(|schedule| schedule.time_zone.clone())
    } else {
        time_zone.parse().map_err(invalid)?
    };
    if let Some(replaced) = replaced.filter(|_| keeps_years) {
        retention.yearly = replaced.retention.yearly;
    }
    let keeps_deleted = keeps_deleted.or_else(|| replaced?.keeps_deleted).filter(|span| span.0 > 0);
    let every = if every == Millis(0) { BackupSchedule::DAY } else { every };
    let (verify_every, bandwidth) =
        ((verify_every.0 > 0).then_some(verify_every), (bandwidth.0 > 0).then_some(bandwidth));
    let max_running = if max_running == 0 { BackupSchedule::DEFAULT_MAX_RUNNING } else { max_running };
    let is_out_of_range = |interval: Millis| !(MIN_INTERVAL..=MAX_INTERVAL).contains(&interval);
    let is_for_vms = project.is_some() || verify_every.is_some() || bandwidth.is_some();
    let problems = [
        (vms.is_none() && !saves_state, "it saves neither VMs nor the state of the cluster"),
        (vms.is_none() && is_for_vms, "a project, verification and a bandwidth apply only to VMs, and it selects none"),
        (is_out_of_range(every) || verify_every.is_some_and(is_out_of_range), "an interval must be from 1m to 366d"),
        (vms.is_none() && keeps_deleted.is_some(), "it selects no VMs, and so has no backups of deleted ones"),
        (
            keeps_deleted.is_some_and(|span| span < BackupSchedule::DAY),
            "it must keep the backups of deleted VMs for at least 1d",
        ),
        (at >= BackupSchedule::DAY, "its time must be from 00:00 to 23:59"),
        (max_running > MAX_RUNNING, "at most 500 backups can run at once"),
        (bandwidth.is_some_and(|limit| limit < MIN_BANDWIDTH), "the bandwidth must be at least 1MiB per second"),
    ];
    match problems.into_iter().find(|(is_found, _)| *is_found) {
        Some((_, problem)) => Err(invalid(problem)),
        None => Ok(BackupSchedule {
            vms,
            project,
            saves_state,
            every,
            at,
            time_zone,
            retention,
            keeps_deleted,
            verify_every,
            max_running,
            bandwidth,
        }),
    }
}

/// Hosts would only find the pool unavailable. A secret that cannot be opened here is left to them.
pub(crate) fn check_pool_key(view: &Cluster, seal: &dyn Seal, name: &str) -> Result<(), Error> {
    let Some(secret) = parse_secret(view, name)? else { return Ok(()) };
    let Ok(content) = super::decrypt_secret(view, &secret.project, secret.name.as_str(), seal) else { return Ok(()) };
    if berth_text::hexadecimal_key(&content.0).is_some() {
        return Ok(());
    }
    Err(Error::invalid("BE-1007", format!("the secret {} is no key: it is not 64 hexadecimal digits", secret.name))
        .hint("for a pool without backups, 'openssl rand -hex 32' makes one"))
}
