//! VMs that must share a host. In a drain one goes first, to a host that has room for all, and its rules pull the others after it.

use std::sync::Arc;

use berth_model::HostUid;
use berth_model::mobility::DrainState;
use berth_model::placement::{RuleStrength, TopologyKey, VmAffinity};
use berth_model::vm::Vm;
use berth_state::Cluster;

pub(crate) fn ties_to_host(rule: &VmAffinity) -> bool {
    !rule.anti && rule.strength == RuleStrength::Required && rule.topology_key == TopologyKey::Host
}

fn needs(vm: &Vm, other: &Vm) -> bool {
    let mut rules = vm.spec.rules.affinity.iter();
    vm.meta.project == other.meta.project
        && rules.any(|rule| ties_to_host(rule) && rule.vms.matches(&other.meta.labels))
}

/// Whether a rule of either VM keeps it on the host of the other.
pub fn are_tied(one: &Vm, other: &Vm) -> bool {
    one.uid() != other.uid() && (needs(one, other) || needs(other, one))
}

/// The host of a VM, if a drain is emptying it.
fn drained_host(view: &Cluster, vm: &Vm) -> Option<HostUid> {
    Some(vm.assignment.as_ref()?.host).filter(|host| is_being_emptied(view, *host))
}

fn is_being_emptied(view: &Cluster, host: HostUid) -> bool {
    view.drain_holding(host).is_some_and(|drain| drain.state == DrainState::Running)
}

/// The VMs of a drained host that must follow this one. Each comes after one that it is tied to.
pub(super) fn companions<'a>(view: &'a Cluster, vm: &Vm) -> Vec<&'a Arc<Vm>> {
    let Some(host) = drained_host(view, vm) else { return Vec::new() };
    let mut rest: Vec<_> =
        view.vms_on(host).filter(|other| other.uid() != vm.uid() && view.needs_host(other, host)).collect();
    let mut found: Vec<_> = rest.extract_if(.., |other| are_tied(vm, other)).collect();
    let mut next = 0;
    while let Some(companion) = found.get(next).copied() {
        found.extend(rest.extract_if(.., |other| are_tied(companion, other)));
        next += 1;
    }
    found
}

/// Whether a VM may leave the VMs that this rule names, because they will follow it.
pub(crate) fn may_go_first(view: &Cluster, vm: &Vm, rule: &VmAffinity) -> bool {
    if !ties_to_host(rule) {
        return false;
    }
    if view.next_host_of(vm).is_some() {
        return true;
    }
    // One whose host has died must not wait for them: while it is down, their budget may not let them move.
    let mut hosts: Vec<HostUid> = match &vm.assignment {
        Some(assignment) => vec![assignment.host],
        None => view.drains.keys().copied().collect(),
    };
    hosts.retain(|host| is_being_emptied(view, *host));
    let is_named = |other: &&Arc<Vm>| {
        other.uid() != vm.uid() && other.meta.project == vm.meta.project && rule.vms.matches(&other.meta.labels)
    };
    let mut named = hosts.iter().flat_map(|host| view.vms_on(*host)).filter(is_named).peekable();
    let names_itself = drained_host(view, vm).is_some() && rule.vms.matches(&vm.meta.labels);
    (named.peek().is_some() || names_itself) && named.all(|other| needs(other, vm))
}

/// Whether a cold move has taken local disks of this VM along. It could not run at all if it had to wait for companions that
/// no longer come.
pub(crate) fn cannot_turn_back(view: &Cluster, vm: &Vm) -> bool {
    view.next_host_of(vm).is_some() && view.stored_volumes_of(vm).any(|volume| volume.host.is_some())
}

/// Whether a VM can leave only after another one, which nothing would pull after it.
pub fn must_follow(view: &Cluster, vm: &Vm) -> bool {
    vm.spec.rules.affinity.iter().any(|rule| ties_to_host(rule) && !may_go_first(view, vm, rule))
}
