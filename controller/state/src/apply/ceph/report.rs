//! What follows from the report of a member: the next stage, the pool, and the end of a drain.

use berth_model::ceph::{Ceph, CephDiskState, CephReport, CephSpec, CephStage, DiskProgress};
use berth_model::host::Host;
use berth_model::mobility::{Drain, DrainState};
use berth_model::storage::{PoolKind, PoolSpec, RbdPool, SecretRef};
use berth_model::{HostUid, Name, Uid};

use super::{booking, new_disk};
use crate::apply::storage;
use crate::ceph::OBJECTION;
use crate::storage::{NewObject, StorageCommand};
use crate::{Change, Cluster, Outcome, Rejection};

pub(super) fn note(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: HostUid,
    spec: &CephSpec,
    report: &CephReport,
) -> Result<Outcome, Rejection> {
    let ceph = cluster.ceph.as_deref().filter(|ceph| ceph.spec == *spec).cloned();
    let (mut ceph, host) = ceph.zip(cluster.hosts.get(&uid).cloned()).ok_or(Rejection::PlanOutdated)?;
    let position = ceph.members.iter().position(|member| member.host == uid).ok_or(Rejection::PlanOutdated)?;
    let member = &mut ceph.members[position];
    // The address of a monitor is part of its identity.
    member.address =
        if member.is_monitor { member.address.or(report.address) } else { report.address.or(member.address) };
    member.problem.clone_from(&report.problem);
    for (disk, progress) in &report.disks {
        note_disk(&mut ceph, &host, *disk, progress);
    }
    booking::shrink(&mut ceph, &host);
    ceph.retired_monitors.retain(|name| !report.forgotten_monitors.contains(name));
    if let Some(health) = &report.health {
        ceph.health = health.clone();
    }
    let are_checked = ceph.members.len() >= Ceph::COPIES && ceph.members.iter().all(|member| member.address.is_some());
    match ceph.stage {
        CephStage::Checking if are_checked => ceph.stage = CephStage::Forming,
        CephStage::Forming if !ceph.health.quorum.is_empty() => ceph.stage = CephStage::NeedsDisks,
        CephStage::NeedsDisks if report.has_created_pool => match create_pool(cluster, changes, &ceph) {
            Ok(_) => ceph.stage = CephStage::Complete,
            Err(rejection) => ceph.members[position].problem = format!("cannot create Berth's pool: {rejection}"),
        },
        CephStage::Complete => update_monitors_of_pool(cluster, changes, &ceph),
        _ => {}
    }
    if report.has_left && !ceph.runs_on(uid) && ceph.disks.iter().all(|disk| disk.host != uid) {
        ceph.members.remove(position);
    }
    cluster.put_ceph(changes, ceph);
    for (drain, objection) in &report.objections {
        answer_drain(cluster, changes, *drain, objection.as_deref());
    }
    Ok(Outcome::Done)
}

fn note_disk(ceph: &mut Ceph, host: &Host, uid: Uid, progress: &DiskProgress) {
    // After a restore, a host has disks that are newer than the backup.
    let is_unknown = ceph.disks.iter().all(|disk| disk.uid != uid);
    if is_unknown && matches!(progress, DiskProgress::Added { .. }) && ceph.disks.len() < Ceph::MAX_DISKS {
        ceph.disks.push(new_disk(uid, host));
    }
    let Some(position) = ceph.disks.iter().position(|disk| disk.uid == uid) else { return };
    if ceph.member(ceph.disks[position].host).is_some_and(|owner| owner.host != host.uid()) {
        return;
    }
    let disk = &mut ceph.disks[position];
    match (disk.state, progress) {
        (CephDiskState::Adding | CephDiskState::Removing, DiskProgress::Waits(reason)) => {
            disk.message.clone_from(reason);
        }
        (CephDiskState::Adding, DiskProgress::Refused(reason)) => {
            (disk.state, disk.message) = (CephDiskState::Refused, reason.clone());
        }
        (CephDiskState::Adding | CephDiskState::Added, DiskProgress::Added { osd, device, size }) => {
            (disk.state, disk.osd, disk.size) = (CephDiskState::Added, Some(*osd), disk.size.max(*size));
            disk.device.clone_from(device);
            disk.message = if device.is_empty() { "its host does not find the disk".into() } else { String::new() };
        }
        (CephDiskState::Removing, DiskProgress::Removed) => drop(ceph.disks.remove(position)),
        // The answer to an earlier order.
        _ => {}
    }
}

fn pool_uid(ceph: &Ceph) -> Uid {
    storage::derive_uid(ceph.meta.uid, "pool", 0)
}

fn monitor_addresses(ceph: &Ceph) -> Vec<String> {
    let addresses: Vec<_> = ceph.monitors().filter_map(|member| Some(member.address?.to_string())).collect();
    RbdPool::parse_monitors(&addresses).unwrap_or(addresses)
}

fn create_pool(cluster: &mut Cluster, changes: &mut Vec<Change>, ceph: &Ceph) -> Result<Outcome, Rejection> {
    let name = Ceph::POOL_SECRET.parse().expect("this is a DNS label");
    let kind = PoolKind::Rbd(RbdPool {
        monitors: monitor_addresses(ceph),
        pool: Ceph::NAME_IN_CEPH.into(),
        user: Ceph::NAME_IN_CEPH.into(),
        secret: SecretRef { project: Name::default_project(), name },
    });
    let pool = NewObject::new(pool_uid(ceph), Name::default_project(), ceph.spec.pool.clone());
    let spec =
        PoolSpec { kind, overcommit_percent: PoolSpec::DEFAULT_OVERCOMMIT_PERCENT, preallocates: false, server: None };
    storage::execute(cluster, changes, &StorageCommand::CreatePool { pool, spec })
}

fn update_monitors_of_pool(cluster: &mut Cluster, changes: &mut Vec<Change>, ceph: &Ceph) {
    let Some(mut pool) = cluster.pool(&ceph.spec.pool).filter(|pool| pool.meta.uid == pool_uid(ceph)).cloned() else {
        return;
    };
    let monitors = monitor_addresses(ceph);
    if let PoolKind::Rbd(rbd) = &mut pool.spec.kind
        && rbd.monitors != monitors
        && !monitors.is_empty()
    {
        rbd.monitors = monitors;
        pool.meta.generation = pool.meta.generation.next();
        cluster.set_pool(changes, &ceph.spec.pool, Some(pool));
    }
}

/// Consent is used at once or not at all, so it cannot grow old (invariant: Ceph spares one host at a time).
fn answer_drain(cluster: &mut Cluster, changes: &mut Vec<Change>, uid: Uid, objection: Option<&str>) {
    let waits =
        |drain: &Drain| cluster.needs_only_consent_of_ceph(drain) && cluster.vms_that_need(drain.host).next().is_none();
    let Some(drain) = cluster.drains.values().find(|drain| drain.meta.uid == uid && waits(drain)) else { return };
    let mut drain = Drain::clone(drain);
    match objection {
        Some(reason) => drain.waits_for = format!("{OBJECTION}{reason}"),
        None => {
            (drain.state, drain.state_since, drain.waits_for) =
                (DrainState::Done, cluster.last_entry_time, String::new());
        }
    }
    cluster.set_drain(changes, drain.host, Some(drain));
}
