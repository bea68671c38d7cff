//! Simulates the loss of hosts: whether their VMs would fit on the others.
//!
//! The VMs are placed on an index without those hosts, the largest first, and everything is rolled back afterwards.
//! This takes one placement per affected VM.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use berth_model::vm::{Unplaced, Vm};
use berth_model::{HostUid, Name, VmUid};
use berth_state::Cluster;

use crate::choose::{PreparedVm, TieBreaker, choose_host, host_of, refusals};
use crate::index::PlannerIndex;
use crate::refusal::Refusal;

/// Effect of losing one host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostLossImpact {
    pub host: HostUid,
    pub name: Name,
    /// Number of VMs on the host that are not being deleted.
    pub vm_count: usize,
    /// Those that no other host could take in addition to the others.
    pub unschedulable: Vec<VmUid>,
}

/// Effect of losing several hosts at once.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OutageImpact {
    /// Number of remaining hosts.
    pub hosts_left: usize,
    /// VMs that would be placed elsewhere, with their new hosts.
    pub moved: Vec<(VmUid, HostUid)>,
    /// VMs that would not fit, each with the reasons of the first remaining hosts.
    pub unschedulable: Vec<(VmUid, Vec<(Name, Refusal)>)>,
}

/// Simulates the loss of each host with VMs, in the order of host names. Pending VMs are not placed meanwhile.
pub fn simulate_each_host_loss(view: &Cluster, index: &mut PlannerIndex) -> Vec<HostLossImpact> {
    index.sync_to(view);
    let rows = index.rows_by_name.clone();
    let occupied =
        rows.into_iter().filter(|row| view.vms_on(host_of(index, *row)).next().is_some()).collect::<Vec<_>>();
    let loss = |row: usize| {
        let host = Arc::clone(&index.rows[row].host);
        let mut unplaced = Vec::new();
        let vms = simulate_loss(
            view,
            index,
            vec![row],
            |_| true,
            |_, vm, _, allocation| {
                if allocation.is_none() {
                    unplaced.push(vm.uid());
                }
            },
        );
        HostLossImpact { host: host.uid(), name: host.meta.name.clone(), vm_count: vms, unschedulable: unplaced }
    };
    occupied.into_iter().map(loss).collect()
}

/// Simulates the loss of these hosts at once. Ignores unknown hosts.
pub fn simulate_outage(view: &Cluster, index: &mut PlannerIndex, hosts: &BTreeSet<HostUid>) -> OutageImpact {
    simulate_failover(view, index, hosts, |_| true)
}

/// The same, if only the VMs for which `leaves` is true are placed again. The others stay behind, and take no room.
pub fn simulate_failover(
    view: &Cluster,
    index: &mut PlannerIndex,
    hosts: &BTreeSet<HostUid>,
    leaves: impl Fn(&Vm) -> bool,
) -> OutageImpact {
    index.sync_to(view);
    let rows: Vec<usize> = hosts.iter().filter_map(|host| index.row(*host)).collect();
    let mut outage = OutageImpact { hosts_left: index.rows.len() - rows.len(), ..OutageImpact::default() };
    simulate_loss(view, index, rows, leaves, |index, vm, prepared, allocation| match allocation {
        Some(row) => outage.moved.push((vm.uid(), host_of(index, row))),
        None => outage.unschedulable.push((vm.uid(), refusals(index, vm, prepared, Unplaced::MAX_LISTED_REFUSALS).1)),
    });
    outage
}

/// Places the VMs of these hosts on the others, reports each result, and rolls everything back. Returns the number of
/// VMs.
fn simulate_loss(
    view: &Cluster,
    index: &mut PlannerIndex,
    rows: Vec<usize>,
    leaves: impl Fn(&Vm) -> bool,
    mut emit: impl FnMut(&PlannerIndex, &Vm, &PreparedVm<'_>, Option<usize>),
) -> usize {
    let savepoint = index.savepoint();
    let mut vms: Vec<&Arc<Vm>> = Vec::new();
    for row in &rows {
        for vm in view.vms_on(host_of(index, *row)).filter(|vm| leaves(vm)) {
            // VMs that are being deleted disappear with the host, too.
            index.try_uncounting(vm, *row);
            vms.push(vm);
        }
    }
    index.exclude_hosts(rows);
    vms.retain(|vm| !vm.meta.is_deleting());
    vms.sort_by_key(|vm| Reverse((vm.spec.rules.priority, vm.spec.cpus, vm.spec.memory, Reverse(vm.uid()))));
    for vm in &vms {
        // Only affinities treat a VM without a host differently, which saves a copy of the others.
        let evicted = (!vm.spec.rules.affinity.is_empty()).then(|| Vm { assignment: None, ..Vm::clone(vm) });
        let prepared = PreparedVm::of(index, evicted.as_ref().unwrap_or(vm));
        let chosen = choose_host(index, vm, &prepared, TieBreaker::FewestVms)
            .map(|(row, allocation, _)| (row, allocation.resources));
        emit(index, vm, &prepared, chosen.as_ref().map(|(row, _)| *row));
        if let Some((row, resources)) = chosen {
            index.try_placing(vm, row, &resources);
        }
    }
    index.rollback_to(savepoint);
    index.exclude_hosts(Vec::new());
    vms.len()
}
