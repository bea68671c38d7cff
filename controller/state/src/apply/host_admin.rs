//! Commands of operators about hosts: change them, confirm them dead, remove them.
//!
//! When a host is confirmed dead, its VMs are evicted and wait for a new placement. If the host comes back
//! nevertheless, it first receives an explicit `Absent` entry for each of them (invariant: Absence is not a command).
//! Until it reports them gone, their resources there stay reserved.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::host::{CordonOwner, Eviction, Host, HostSpec, Liveness};
use berth_model::placement::Proposal;
use berth_model::vm::{Assignment, Vm};
use berth_model::{Actor, ActorRole, HostUid, Meta, Stamp, Timestamp, VmUid};
use imbl::Vector;

use super::{check_revision, credential, migration};
use crate::cluster::Cluster;
use crate::command::{HostPatch, MoveProposal, Precondition};
use crate::mobility::involves;
use crate::outcome::{Change, Outcome, Rejection};

pub(super) fn find_host(cluster: &Cluster, uid: HostUid, expect: Precondition) -> Result<Host, Rejection> {
    let host =
        cluster.hosts.get(&uid).ok_or_else(|| Rejection::NotFound { kind: "host".into(), name: uid.to_string() })?;
    check_revision("host", &host.meta.name, host.meta.revision, expect)?;
    Ok(Host::clone(host))
}

pub(super) fn update(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: HostUid,
    patch: &HostPatch,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    update_as(CordonOwner::Operator, cluster, changes, uid, patch, expect)
}

pub(super) fn update_as(
    owner: CordonOwner,
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: HostUid,
    patch: &HostPatch,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let before = find_host(cluster, uid, expect)?;
    let mut host = before.clone();
    for key in &patch.remove_labels {
        host.meta.labels.remove(key);
    }
    host.meta.labels.extend(patch.set_labels.clone());
    host.spec = apply_patch(&host.spec, patch);
    match patch.cordoned {
        Some(true) => super::cordon::add_owner(cluster, &before, &mut host, owner),
        Some(false) => host.spec.cordoned_by.clear(),
        None => {}
    }
    let counts = [
        ("labels", host.meta.labels.len(), before.meta.labels.len(), Meta::MAX_LABELS),
        ("taints", host.spec.taints.len(), before.spec.taints.len(), HostSpec::MAX),
        ("groups", host.spec.groups.len(), before.spec.groups.len(), HostSpec::MAX),
    ];
    for (items, count, count_before, max) in counts {
        if count > max && count > count_before {
            let (name, count, max) = (host.meta.name.to_string(), count as u64, max as u64);
            return Err(Rejection::LimitExceeded { name, items: items.into(), count, max });
        }
    }
    if host != before {
        host.meta.generation = host.meta.generation.next();
        cluster.put_host(changes, host);
    }
    if !before.spec.cordoned && patch.cordoned == Some(true) {
        super::drain::let_go(cluster, changes, uid);
    }
    if before.spec.cordoned && patch.cordoned == Some(false) {
        super::drain::cancel(cluster, changes, uid);
        super::update::forget_cordon(cluster, changes, uid);
    }
    Ok(Outcome::Host(uid))
}

fn apply_patch(current: &HostSpec, patch: &HostPatch) -> HostSpec {
    let HostPatch {
        set_labels: _,
        remove_labels: _,
        cordoned,
        zone,
        rack,
        groups,
        set_taints,
        remove_taints,
        overcommit,
    } = patch;
    let mut taints: BTreeMap<_, _> =
        current.taints.iter().map(|taint| ((taint.key.clone(), taint.effect), taint.clone())).collect();
    taints.retain(|(key, effect), _| {
        !remove_taints
            .iter()
            .any(|(gone, gone_effect)| gone == key && gone_effect.is_none_or(|gone_effect| gone_effect == *effect))
    });
    taints.extend(set_taints.iter().map(|taint| ((taint.key.clone(), taint.effect), taint.clone())));
    HostSpec {
        cordoned: cordoned.unwrap_or(current.cordoned),
        cordoned_by: current.cordoned_by.clone(),
        zone: zone.clone().unwrap_or_else(|| current.zone.clone()),
        rack: rack.clone().unwrap_or_else(|| current.rack.clone()),
        groups: groups.clone().unwrap_or_else(|| current.groups.clone()),
        taints: taints.into_values().collect(),
        overcommit: overcommit.unwrap_or(current.overcommit),
    }
}

pub(super) fn confirm_dead(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: HostUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let host = find_host(cluster, uid, expect)?;
    if host.liveness == Liveness::Alive {
        let (name, liveness) = (host.meta.name.to_string(), host.liveness.to_string());
        return Err(Rejection::HostAlive { name, liveness });
    }
    super::storage::leave_groups(cluster, changes, uid);
    super::storage::abandon_host(cluster, changes, &host, |_| true);
    migration::abandon_host(cluster, changes, &host, |_| true);
    // Its migrations may have left evictions on it.
    let mut host = find_host(cluster, uid, Precondition::default())?;
    let vms: Vec<Vm> = cluster.vms_on(uid).map(|vm| Vm::clone(vm)).collect();
    let is_settled = host.awaiting_report_since.is_none() && host.failover.guard.is_none();
    if vms.is_empty() && host.liveness == Liveness::Lost && is_settled {
        return Ok(Outcome::Host(uid));
    }
    (host.awaiting_report_since, host.failover.guard, host.failover.delay) = (None, None, None);
    host.failover.fence.take_if(|fence| fence.proof.is_none());
    for vm in &vms {
        super::storage::record_boot_disk(cluster, changes, vm);
    }
    evict_vms(cluster, changes, host, &vms, false);
    Ok(Outcome::Host(uid))
}

/// Stores a host as lost, and ends the placements of these VMs on it.
pub(super) fn evict_vms(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    mut host: Host,
    vms: &[Vm],
    with_disks: bool,
) {
    if host.liveness != Liveness::Lost {
        host.liveness = Liveness::Lost;
        host.liveness_since = cluster.last_entry_time;
    }
    end_placements(cluster, changes, host, vms, with_disks);
}

/// Stores a host with evictions of these VMs. If it is not lost, it must have confirmed that they have ended.
pub(super) fn end_placements(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    mut host: Host,
    vms: &[Vm],
    with_disks: bool,
) {
    let incarnation = cluster.info.map_or_default(|info| info.incarnation);
    let has_ended = host.liveness != Liveness::Lost;
    for vm in vms {
        let Some(Assignment { epoch, resources, .. }) = vm.assignment.clone() else { continue };
        host.evictions.retain(|eviction| eviction.vm != vm.uid());
        let stamp = Stamp { incarnation, epoch };
        let (volumes, with_disk) = (vm.all_volumes().collect(), with_disks || vm.meta.is_deleting());
        host.evictions.push(Eviction { vm: vm.uid(), stamp, resources, volumes, with_disk, has_ended });
    }
    host.evictions.sort_by_key(|eviction| eviction.vm);
    cluster.put_host(changes, host);
    for mut vm in vms.iter().cloned() {
        if vm.meta.is_deleting() {
            super::storage::remove_vm(cluster, changes, vm.uid());
        } else {
            super::power::evict(cluster, &mut vm);
            // The eviction on the host reserves what the VM may still have there.
            super::hotplug::free_detached_volumes(cluster, changes, &std::mem::take(&mut vm.detaching));
            cluster.put_vm(changes, |_| vm);
        }
    }
}

/// Deleting a VM also deletes its disks on hosts from which it was evicted.
pub(super) fn delete_disks_after_eviction(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: VmUid) {
    let listing: Vec<HostUid> = cluster.unfenced_hosts.get(&vm).into_iter().flatten().copied().collect();
    for uid in listing {
        let Some(mut host) = cluster.hosts.get(&uid).map(|host| Host::clone(host)) else { continue };
        let left = host.evictions.iter_mut().filter(|eviction| eviction.vm == vm && !eviction.with_disk);
        let mut is_changed = false;
        for eviction in left {
            eviction.with_disk = true;
            is_changed = true;
        }
        if is_changed {
            cluster.put_host(changes, host);
        }
    }
}

impl Cluster {
    /// Why a host that is not alive cannot be removed.
    pub fn obstacle_to_removal(&self, host: &Host, never_returns: bool) -> Option<String> {
        let uid = host.uid();
        let placed_count = self.vms_on(uid).count();
        let volumes = self.volumes.values().filter(|volume| volume.host == Some(uid)).count();
        let snapshots = self
            .snapshots_beside_disks(None, None)
            .filter(|snapshot| snapshot.files().any(|file| file.host == Some(uid)))
            .count();
        let files = host.evictions.iter().filter(|eviction| eviction.is_for_volume()).count();
        let reason = if placed_count > 0 {
            format!("{placed_count} VMs are placed on it")
        } else if let Some(active) = self.active_migrations().find(|active| involves(active, uid)) {
            format!("migration {} of VM {} has not ended", active.meta.uid, active.vm_name)
        } else if never_returns {
            String::new()
        } else if let Some(pool) = self.pools().find(|pool| pool.group.users.contains(&uid)) {
            format!("it may still write to pool {}; switch it off, and run 'berth host confirm-dead'", pool.meta.name)
        } else if host.awaiting_report_since.is_some() {
            "it has not reported its VMs since a backup was restored".into()
        } else if host.evictions.len() > files {
            let vms = host.evictions.len() - files;
            format!("it may still run {vms} VMs that were evicted from it")
        } else if !host.orphans.is_empty() {
            format!("it last reported {} orphans", host.orphans.len())
        } else if self.ceph.as_ref().is_some_and(|ceph| ceph.runs_on(uid)) {
            "it has a monitor or disks of Ceph".into()
        } else if volumes > 0 {
            format!("{volumes} volumes are stored on it")
        } else if snapshots > 0 {
            format!("{snapshots} snapshots are stored on it")
        } else if files > 0 {
            format!("its daemon must first remove the files of {files} volumes that were deleted")
        } else if self.records_pool_images() && !self.images_only_on(host).is_empty() {
            "no other host and no pool has some of its images".into()
        } else {
            String::new()
        };
        (!reason.is_empty()).then_some(reason)
    }
}

pub(super) fn remove(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    uid: HostUid,
    never_returns: bool,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let host = find_host(cluster, uid, expect)?;
    let name = host.meta.name.to_string();
    if host.liveness == Liveness::Alive {
        return Err(Rejection::HostAlive { name, liveness: host.liveness.to_string() });
    }
    if let Some(reason) = cluster.obstacle_to_removal(&host, never_returns) {
        return Err(Rejection::HostInUse { name, reason });
    }
    let remembered: Vec<_> = cluster.orphan_placements_on(uid).map(|eviction| eviction.vm).collect();
    for vm in remembered {
        cluster.remove_orphan_placement(uid, vm);
    }
    migration::abort_requests_for(cluster, changes, uid, &format!("host {name} was removed"));
    super::ceph::forget_host(cluster, changes, uid);
    super::drain::forget_host(cluster, changes, uid);
    cluster.remove_host(changes, uid);
    super::storage::forget_host(cluster, changes, &host);
    credential::revoke_identity(cluster, changes, at, &Actor { role: ActorRole::Host, name })?;
    Ok(Outcome::Host(uid))
}

/// Stores the proposals of the planner, except those for VMs and hosts that have changed since.
pub(super) fn store_proposals(cluster: &mut Cluster, at: Timestamp, moves: &[MoveProposal]) {
    let still = |one: &&MoveProposal| {
        let current_host =
            cluster.vms.get(&one.vm).and_then(|vm| vm.assignment.as_ref()).map(|assignment| assignment.host);
        current_host == Some(one.from) && cluster.hosts.contains_key(&one.to)
    };
    let is_valid = |one: &MoveProposal| {
        cluster
            .move_proposals
            .iter()
            .find(|assignment| (assignment.vm, assignment.from, assignment.to) == (one.vm, one.from, one.to))
    };
    let proposals: Vector<Arc<Proposal>> = moves
        .iter()
        .filter(still)
        .take(Proposal::MAX)
        .map(|one| {
            let MoveProposal { vm, from, to, reason } = one.clone();
            Arc::new(Proposal { vm, from, to, reason, since: is_valid(one).map_or(at, |assignment| assignment.since) })
        })
        .collect();
    if proposals != cluster.move_proposals {
        cluster.put_move_proposals(proposals);
    }
}
