//! What operators ask of Ceph. A repeated request changes nothing, so that a command can be repeated to follow it.

mod booking;
mod report;

use std::collections::BTreeSet;

use berth_model::ceph::{Ceph, CephDisk, CephDiskState, CephHealth, CephMember, CephSpec, CephStage, FailureDomain};
use berth_model::host::{Host, Liveness, ThreadSet};
use berth_model::{Bytes, HostUid, Meta, Name, Uid};

use super::{check_revision, host_admin};
use crate::ceph::CephCommand;
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

const ANY_REVISION: Precondition = Precondition { revision: None };

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    command: &CephCommand,
) -> Result<Outcome, Rejection> {
    let mut ceph = match command {
        CephCommand::Init { uid, spec, monitors, expect } => init(cluster, *uid, spec, monitors, *expect)?,
        CephCommand::AddMonitor { host, expect } => add_monitor(cluster, find_formed(cluster, *expect)?, *host)?,
        CephCommand::AddDisk { uid, host, device, may_erase, expect } => {
            add_disk(cluster, find_formed(cluster, *expect)?, *uid, *host, device, *may_erase)?
        }
        CephCommand::RemoveDisk { uid, expect } => remove_disk(find_formed(cluster, *expect)?, *uid)?,
        CephCommand::Note { host, spec, report } => return report::note(cluster, changes, *host, spec, report),
    };
    if cluster.ceph.as_deref().is_some_and(|before| *before != ceph) {
        ceph.meta.generation = ceph.meta.generation.next();
    }
    cluster.put_ceph(changes, ceph);
    Ok(Outcome::Done)
}

fn refused(reason: impl Into<String>) -> Rejection {
    Rejection::CephRefused { reason: reason.into() }
}

fn find_formed(cluster: &Cluster, expect: Precondition) -> Result<Ceph, Rejection> {
    let ceph = cluster.ceph.as_deref().ok_or_else(|| refused("Ceph is not set up: run 'berth ceph init' first"))?;
    check_revision("ceph", &ceph.meta.name, ceph.meta.revision, expect)?;
    if ceph.stage < CephStage::NeedsDisks {
        return Err(refused("the monitors of Ceph have not started yet"));
    }
    Ok(ceph.clone())
}

fn init(
    cluster: &Cluster,
    uid: Uid,
    spec: &CephSpec,
    monitors: &[HostUid],
    expect: Precondition,
) -> Result<Ceph, Rejection> {
    let name = "ceph".parse().expect("this is a DNS label");
    let mut meta = Meta::new(Name::default_project(), name, uid, cluster.last_entry_time);
    if let Some(existing) = cluster.ceph.as_deref() {
        check_revision("ceph", &meta.name, existing.meta.revision, expect)?;
        if existing.stage > CephStage::Checking {
            let present: BTreeSet<_> = existing.monitors().map(|member| &member.host).collect();
            if existing.spec != *spec || present != monitors.iter().collect() {
                return Err(refused("Ceph is set up already, with other hosts or settings"));
            }
            return Ok(existing.clone());
        }
        meta = existing.meta.clone();
    }
    if cluster.pool(&spec.pool).is_some() || cluster.class_spec(&spec.pool).is_some() {
        return Err(refused(format!("a pool or storage class has the name {} already: choose another", spec.pool)));
    }
    let mut ceph = Ceph {
        meta,
        spec: spec.clone(),
        stage: CephStage::Checking,
        members: Vec::new(),
        disks: Vec::new(),
        retired_monitors: Vec::new(),
        health: CephHealth::default(),
    };
    for host in monitors {
        ceph = add_monitor(cluster, ceph, *host)?;
    }
    for member in &ceph.members {
        if ceph.members.iter().filter(|other| other.domain == member.domain).count() * 2 > monitors.len() {
            let (kind, domain) = (spec.failure_domain.name(), &member.domain);
            return Err(refused(format!("most monitors would be in {kind} {domain}, whose loss would stop Ceph")));
        }
    }
    Ok(ceph)
}

/// Makes a host a member, unless it is one.
fn join<'a>(ceph: &'a mut Ceph, host: &Host) -> Result<&'a mut CephMember, Rejection> {
    let name = &host.meta.name;
    if host.liveness != Liveness::Alive {
        return Err(refused(format!("host {name} sends no heartbeats")));
    }
    let position = match ceph.members.binary_search_by_key(&name, |member| &member.name) {
        Ok(position) => return Ok(&mut ceph.members[position]),
        Err(position) => position,
    };
    let domain = match ceph.spec.failure_domain {
        FailureDomain::Host => Some(name.clone()),
        FailureDomain::Rack => host.spec.rack.clone(),
        FailureDomain::Zone => host.spec.zone.clone(),
    };
    let kind = ceph.spec.failure_domain.name();
    let member = CephMember {
        host: host.uid(),
        name: name.clone(),
        domain: domain.ok_or_else(|| refused(format!("host {name} has no {kind}: set it with 'berth host update'")))?,
        is_monitor: false,
        address: None,
        threads: ThreadSet::default(),
        problem: String::new(),
    };
    ceph.members.insert(position, member);
    Ok(&mut ceph.members[position])
}

fn add_monitor(cluster: &Cluster, mut ceph: Ceph, host: HostUid) -> Result<Ceph, Rejection> {
    let host = host_admin::find_host(cluster, host, ANY_REVISION)?;
    if std::mem::replace(&mut join(&mut ceph, &host)?.is_monitor, true) {
        return Ok(ceph);
    }
    if let Some(retired) = ceph.retired_monitors.first() {
        return Err(refused(format!("Ceph has not yet forgotten the monitor of the removed host {retired}")));
    }
    if ceph.monitors().count() > Ceph::MAX_MONITORS {
        return Err(refused(format!("Ceph can have at most {} monitors", Ceph::MAX_MONITORS)));
    }
    booking::grow(cluster, &mut ceph, &host, Ceph::MONITOR_MEMORY)?;
    Ok(ceph)
}

fn add_disk(
    cluster: &Cluster,
    mut ceph: Ceph,
    uid: Uid,
    host: HostUid,
    device: &str,
    may_erase: bool,
) -> Result<Ceph, Rejection> {
    let host = host_admin::find_host(cluster, host, ANY_REVISION)?;
    let existing = ceph.disks_of(host.uid()).find(|disk| disk.device == device).map(|disk| disk.state);
    match existing {
        Some(CephDiskState::Removing) => return Err(refused(format!("{device} is still being removed"))),
        Some(_) => return Ok(ceph),
        None => {}
    }
    join(&mut ceph, &host)?;
    // An earlier refusal.
    ceph.disks.retain(|disk| disk.host != host.uid() || disk.device != device);
    if ceph.disks.len() >= Ceph::MAX_DISKS {
        return Err(refused(format!("Berth manages at most {} disks of Ceph", Ceph::MAX_DISKS)));
    }
    ceph.disks.push(CephDisk { device: device.into(), may_erase, ..new_disk(uid, &host) });
    booking::grow(cluster, &mut ceph, &host, Bytes(0))?;
    Ok(ceph)
}

fn new_disk(uid: Uid, host: &Host) -> CephDisk {
    CephDisk {
        uid,
        host: host.uid(),
        device: String::new(),
        boot: host.boot.clone(),
        may_erase: false,
        state: CephDiskState::Adding,
        osd: None,
        size: Bytes(0),
        message: String::new(),
    }
}

fn remove_disk(mut ceph: Ceph, uid: Uid) -> Result<Ceph, Rejection> {
    let domains_before = ceph.domain_count();
    let Some(disk) = ceph.disks.iter_mut().find(|disk| disk.uid == uid) else { return Ok(ceph) };
    match disk.state {
        CephDiskState::Refused => ceph.disks.retain(|disk| disk.uid != uid),
        CephDiskState::Removing => {}
        CephDiskState::Adding | CephDiskState::Added => {
            (disk.state, disk.message) = (CephDiskState::Removing, String::new());
        }
    }
    let (left, kind) = (ceph.domain_count(), ceph.spec.failure_domain.name());
    let may_have_data = ceph.stage == CephStage::Complete || domains_before >= Ceph::COPIES;
    if may_have_data && left < domains_before.min(Ceph::COPIES) {
        return Err(refused(format!(
            "three copies need disks in three {kind}s, and {left} would be left: add another disk first"
        )));
    }
    Ok(ceph)
}

/// Lets the other members remove the monitor and the disks of a host that never returns.
pub(super) fn forget_host(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid) {
    let Some(mut ceph) = cluster.ceph.as_deref().cloned() else { return };
    let monitor = ceph.monitors().find(|member| member.host == host).map(|member| member.name.clone());
    ceph.retired_monitors.extend(monitor);
    ceph.members.retain(|member| member.host != host);
    for disk in ceph.disks.iter_mut().filter(|disk| disk.host == host) {
        disk.state = CephDiskState::Removing;
    }
    cluster.put_ceph(changes, ceph);
}

pub(super) fn check_is_no_key(cluster: &Cluster, project: &Name, name: &Name) -> Result<(), Rejection> {
    if cluster.is_secret_of_ceph(project, name.as_str()) {
        return Err(refused(format!("secret {name} has keys of Ceph, and must stay as it is")));
    }
    Ok(())
}
