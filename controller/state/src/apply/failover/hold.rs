//! Commands by which the leader keeps VMs down, and takes them from hosts that have lost their pools (decision 37).

use berth_model::storage::Job;
use berth_model::vm::{Hold, Vm};
use berth_model::{HostUid, VmUid};

use crate::apply::host_admin::{end_placements, find_host};
use crate::apply::{hotplug, migration, storage};
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

pub(super) fn set(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    from: Option<Hold>,
    to: Option<Hold>,
) -> Result<Outcome, Rejection> {
    let before = cluster.vms.get(&uid).filter(|vm| vm.hold == from).ok_or(Rejection::PlanOutdated)?;
    let mut vm = Vm { hold: to, ..Vm::clone(before) };
    let is_possible = match to {
        Some(Hold::LostPool(_)) => {
            // Its host may have started it since the leader decided.
            let is_active = vm.observed.as_ref().is_some_and(|observed| observed.state.is_active());
            let may_stop = !is_active || cluster.failover_settings().outages.pool_wait.is_some();
            may_stop && vm.is_given_up() && cluster.can_give_up(&vm)
        }
        Some(Hold::Shutdown { .. }) => cluster.shutdown().is_some(),
        Some(Hold::Turn) | None => cluster.shutdown().is_none(),
    };
    if !is_possible {
        return Err(Rejection::PlanOutdated);
    }
    if vm.assignment.is_some() && vm.ordered_power().off {
        hotplug::bump_plug_count(&mut vm);
    }
    cluster.put_vm(changes, |_| vm);
    Ok(Outcome::Done)
}

/// Invariant: A given-up VM has ended before it leaves.
pub(super) fn release(cluster: &mut Cluster, changes: &mut Vec<Change>, uid: VmUid) -> Result<Outcome, Rejection> {
    let vm = cluster.vms.get(&uid).filter(|vm| cluster.can_release(vm));
    let old_host = vm.and_then(|vm| vm.assignment.as_ref()).ok_or(Rejection::PlanOutdated)?.host;
    let host = find_host(cluster, old_host, Precondition::default())?;
    storage::detach_merges(cluster, changes, |job| job.vm == Some(uid));
    storage::abandon_host(cluster, changes, &host, |job: &Job| job.vm == Some(uid));
    migration::end_for_vm(cluster, changes, uid, "its host has lost a pool of the VM");
    let (host, vm) = (find_host(cluster, old_host, Precondition::default())?, Vm::clone(&cluster.vms[&uid]));
    end_placements(cluster, changes, host, &[vm], true);
    Ok(Outcome::Done)
}

/// A host has reported from a new boot.
pub(in crate::apply) fn hold_after_boot(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid) {
    let waiting = cluster.vms_on(host).filter(|vm| vm.hold.is_none() && cluster.takes_turn(vm));
    for vm in waiting.map(|vm| Vm { hold: Some(Hold::Turn), ..Vm::clone(vm) }).collect::<Vec<_>>() {
        cluster.put_vm(changes, |_| vm);
    }
}
