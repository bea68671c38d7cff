//! The two steps of a fence. Only the leader's clock lies between them, so `apply` cannot check the proof.

use std::collections::BTreeSet;

use berth_model::failover::{Fence, FenceProof};
use berth_model::host::Liveness;
use berth_model::mobility::MigrationState;
use berth_model::storage::Job;
use berth_model::vm::Vm;
use berth_model::volume::Volume;
use berth_model::{HostUid, Revision, VmUid, VolumeUid};

use crate::apply::host_admin::{evict_vms, find_host};
use crate::apply::{migration, storage};
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

pub(super) fn begin(cluster: &mut Cluster, changes: &mut Vec<Change>, uid: HostUid) -> Result<Outcome, Rejection> {
    let (mut host, at) = (find_host(cluster, uid, Precondition::default())?, cluster.last_entry_time);
    if host.failover.fence.is_some() || cluster.fence_obstacle(&host, at).is_some() {
        return Err(Rejection::PlanOutdated);
    }
    let id = cluster.revision.next();
    (host.failover.fence, host.failover.delay) = (Some(Fence { id, since: at, proof: None }), None);
    // A revocation may be on its way from now on, so a host that returns gets other slots.
    if let Some(guard) = &mut host.failover.guard {
        guard.retired_slots.append(&mut guard.slots);
        guard.version = id;
    }
    if host.liveness == Liveness::Alive {
        (host.liveness, host.liveness_since) = (Liveness::Suspect, at);
    }
    cluster.put_host(changes, host);
    Ok(Outcome::Host(uid))
}

/// Rejected if the host has reported since the fence began.
pub(super) fn complete(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: HostUid,
    id: Revision,
    proof: FenceProof,
) -> Result<Outcome, Rejection> {
    let host = find_host(cluster, uid, Precondition::default())?;
    let fence = cluster.open_fence(&host).filter(|fence| fence.id == id && fence.proof != Some(proof));
    let fence = fence.ok_or(Rejection::PlanOutdated)?;
    let recoverable = cluster.protected_vms_on(uid).filter(|vm| cluster.recovery_obstacle(vm, &host, proof).is_none());
    let vms: BTreeSet<VmUid> = recoverable.map(|vm| vm.uid()).collect();
    let is_of_vms = |job: &Job| job.vm.is_some_and(|vm| vms.contains(&vm));
    match proof {
        FenceProof::Bmc => storage::leave_groups(cluster, changes, uid),
        FenceProof::Lease => storage::detach_merges(cluster, changes, is_of_vms),
    }
    storage::abandon_host(cluster, changes, &host, is_of_vms);
    let placed: Vec<VmUid> = cluster.vms_on(uid).map(|vm| vm.uid()).filter(|vm| vms.contains(vm)).collect();
    for vm in placed {
        migration::delete_kept_files(cluster, changes, vm, &[MigrationState::Switched, MigrationState::Aborting]);
    }
    migration::abandon_host(cluster, changes, &host, |vm| vms.contains(&vm));
    // Its migrations may have left evictions on it, and may have returned VMs to their sources.
    let mut host = find_host(cluster, uid, Precondition::default())?;
    (host.failover.fence, host.failover.delay) = (Some(Fence { proof: Some(proof), ..fence }), None);
    let evicted: Vec<Vm> = cluster.vms_on(uid).filter(|vm| vms.contains(&vm.uid())).map(|vm| Vm::clone(vm)).collect();
    // What the host has of these VMs is outdated or disposable.
    evict_vms(cluster, changes, host, &evicted, true);
    for vm in &evicted {
        dispose_boot_disk(cluster, changes, vm, id);
    }
    Ok(Outcome::Host(uid))
}

/// Lets the next host create a local boot disk anew. One without a record needs nothing for that.
fn dispose_boot_disk(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: &Vm, fence: Revision) {
    let Some(volume) = cluster.volumes.get(&VolumeUid(vm.meta.uid)).filter(|volume| volume.host.is_some()) else {
        return;
    };
    let (file, mut volume) = (cluster.volume_file(volume), Volume { host: None, ..Volume::clone(volume) });
    // Another name, because the removal of the old file may come late.
    volume.storage.file = Some(storage::derive_uid(vm.meta.uid, &format!("fence {fence}"), 0));
    (volume.storage.provenance, volume.storage.is_standalone, volume.storage.tree) = (None, false, None);
    cluster.put_volume(changes, volume);
    if let Some(file) = file {
        storage::delete_file(cluster, changes, &vm.meta.project, file);
    }
}
