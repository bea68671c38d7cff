//! Commands of operators about the settings of failover.

use berth_model::failover::{FailoverMode, FailoverSettings, OutageSettings, Protection, Slot};
use berth_model::mobility::ClusterMobility;
use berth_model::project::Project;
use berth_model::storage::{Pool, PoolKind};
use berth_model::{Millis, Name};

use super::refused;
use crate::apply::check_revision;
use crate::apply::migration::next_cluster_mobility;
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

pub(super) fn configure(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    failover: FailoverSettings,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let next = next_cluster_mobility(cluster, expect)?;
    let OutageSettings { bmc_wait, boot_time, powers_on: _, pool_wait } = failover.outages;
    let times = [
        ("lease", Some(failover.lease), FailoverSettings::LEASES),
        ("wait before a BMC is used", bmc_wait, OutageSettings::BMC_WAITS),
        ("boot time", boot_time, OutageSettings::BOOT_TIMES),
        ("wait for a lost pool", pool_wait, OutageSettings::POOL_WAITS),
    ];
    for (name, time, allowed) in times {
        if time.is_some_and(|time| !allowed.contains(&time)) {
            let (min, max) = (allowed.start().0 / 1000, allowed.end().0 / 1000);
            return Err(refused(format!("the {name} must be from {min} s to {max} s")));
        }
    }
    if failover != next.failover {
        let suspended_until = next.suspended_until.filter(|_| failover.mode != FailoverMode::Off);
        cluster.put_cluster_mobility(changes, ClusterMobility { failover, suspended_until, ..next });
    }
    Ok(Outcome::Done)
}

/// A fence that has begun goes on: its host may have lost its VMs already.
pub(super) fn suspend(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    duration: Option<Millis>,
) -> Result<Outcome, Rejection> {
    let next = next_cluster_mobility(cluster, Precondition::default())?;
    if duration.is_some() && next.failover.mode == FailoverMode::Off {
        return Err(refused("failover is off, so there is nothing to suspend"));
    }
    if duration > Some(FailoverSettings::MAX_SUSPENSION) {
        return Err(refused("failover can be suspended for at most 7 days; for longer, disable it"));
    }
    let suspended_until = duration.map(|duration| cluster.last_entry_time.plus(duration));
    if suspended_until != next.suspended_until {
        let suspended_at = cluster.checks_time().then_some(cluster.last_entry_time);
        cluster.put_cluster_mobility(changes, ClusterMobility { suspended_until, suspended_at, ..next });
    }
    Ok(Outcome::Done)
}

pub(super) fn set_witness_lun(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    device: Option<&String>,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let not_found = || Rejection::NotFound { kind: "pool".into(), name: name.to_string() };
    let mut pool = cluster.pool(name).ok_or_else(not_found)?.clone();
    check_revision("pool", name, pool.meta.revision, expect)?;
    if pool.witness_lun.as_ref() == device {
        return Ok(Outcome::Done);
    }
    check_no_slots(cluster, name)?;
    if let Some(device) = device {
        check_witness_lun(cluster, &pool, device)?;
    }
    pool.witness_lun = device.cloned();
    pool.meta.generation = pool.meta.generation.next();
    cluster.set_pool(changes, name, Some(pool));
    Ok(Outcome::Done)
}

fn check_witness_lun(cluster: &Cluster, pool: &Pool, device: &String) -> Result<(), Rejection> {
    let name = &pool.meta.name;
    let PoolKind::Block { devices } = &pool.spec.kind else {
        return Err(refused(format!("pool {name} is of the kind {}, which has no LUNs", pool.spec.kind.name())));
    };
    if !devices.contains(device) {
        return Err(refused(format!("LUN {device} does not belong to pool {name}; add it first")));
    }
    if cluster.free_luns(std::slice::from_ref(device)).next().is_none() {
        return Err(refused(format!("LUN {device} holds a disk")));
    }
    match cluster.hosts.keys().filter_map(|host| cluster.device_size(pool, *host, device)).min() {
        Some(size) if size < Slot::POOL_SIZE => {
            Err(refused(format!("LUN {device} has {size}, but a witness needs {}", Slot::POOL_SIZE)))
        }
        Some(_) | None => Ok(()),
    }
}

/// Rejects giving away the place of slots while a keeper writes there.
pub(in crate::apply) fn check_no_slots(cluster: &Cluster, pool: &Name) -> Result<(), Rejection> {
    let Some(host) = cluster.host_with_slot_in(pool) else { return Ok(()) };
    let host = &host.meta.name;
    Err(refused(format!("the keeper of host {host} writes to pool {pool}; suspend failover first")))
}

pub(super) fn set_project_default(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    default_protection: Protection,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let before = cluster.projects.get(name).ok_or_else(|| Rejection::ProjectNotFound { name: name.clone() })?;
    check_revision("project", name, before.meta.revision, expect)?;
    if before.default_protection != default_protection {
        let mut project = Project { default_protection, ..Project::clone(before) };
        project.meta.generation = project.meta.generation.next();
        cluster.put_project(changes, project);
    }
    Ok(Outcome::Done)
}
