//! Commands about hosts: their reports about themselves and their VMs, and their liveness.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::failover::HostFailover;
use berth_model::host::{Host, HostSpec, Inventory, Liveness};
use berth_model::session::{Report, VmReport};
use berth_model::vm::{DomainState, Observed, StopReason, Vm};
use berth_model::{HostUid, Meta, Name, Stamp, Timestamp, VmUid};

use super::migration;
use crate::cluster::Cluster;
use crate::command::HostFacts;
use crate::outcome::{Change, Outcome, Rejection};

pub(super) fn apply_report(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    facts: &HostFacts,
    report: &Report,
) -> Result<Outcome, Rejection> {
    if let Some(holder) = cluster.host_by_name(&facts.name)
        && holder.uid() != facts.uid
    {
        return Err(Rejection::HostNameTaken { name: facts.name.clone(), owner: holder.uid() });
    }
    if cluster.hosts.get(&facts.uid).is_none_or(|current| could_change_host(current, facts, report)) {
        apply_host_report(cluster, changes, at, facts, report)?;
    }
    // First, because a migration may change where the reported VM is placed.
    migration::apply_reports(cluster, changes, facts.uid, &report.migrations);
    apply_vm_reports(cluster, changes, facts.uid, report);
    if let Some(orphans) = &report.orphans {
        super::orphan::prune_orphan_placements(cluster, facts.uid, orphans);
    }
    Ok(Outcome::Host(facts.uid))
}

/// Whether a report may change the host object. Most reports do not, which saves copying it with all its threads.
fn could_change_host(current: &Host, facts: &HostFacts, report: &Report) -> bool {
    let HostFacts { uid: _, name, address, boot_id } = facts;
    let Report {
        number: _,
        full,
        inventory,
        conditions,
        images,
        vms: _,
        orphans,
        orphan_placements: _,
        migrations: _,
        failover,
    } = report;
    let is_unchanged = current.meta.name == *name
        && current.address == *address
        && current.boot == *boot_id
        && current.liveness == Liveness::Alive
        && current.evictions.is_empty();
    let is_empty_report = !full
        && inventory.is_none()
        && conditions.is_none()
        && images.is_empty()
        && orphans.is_none()
        && failover.is_none();
    !(is_unchanged && is_empty_report)
}

fn apply_host_report(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    facts: &HostFacts,
    report: &Report,
) -> Result<(), Rejection> {
    let before = cluster.hosts.get(&facts.uid).cloned();
    let mut host = match (&before, &report.inventory) {
        (Some(current), _) => Host::clone(current),
        (None, Some(inventory)) => Host {
            meta: Meta::new(Name::default_project(), facts.name.clone(), facts.uid.0, at),
            spec: HostSpec::default(),
            address: facts.address.clone(),
            boot: facts.boot_id.clone(),
            liveness: Liveness::Alive,
            liveness_since: at,
            inventory: inventory.clone(),
            conditions: Vec::new(),
            images: BTreeMap::new(),
            orphans: Vec::new(),
            evictions: Vec::new(),
            awaiting_report_since: None,
            failover: HostFailover::default(),
        },
        (None, None) => {
            return Err(Rejection::NotFound { kind: "host".into(), name: facts.uid.to_string() });
        }
    };
    if before.is_none() || host.meta.name != facts.name {
        // A host keeps its UID when its certificate has a new name.
        host.meta.name = facts.name.clone();
    }
    host.address.clone_from(&facts.address);
    let has_booted =
        std::mem::replace(&mut host.boot, facts.boot_id.clone()) != facts.boot_id && cluster.handles_outages();
    if has_booted {
        (host.failover.booted_at, host.failover.awaits_power) = (Some(at), false);
    }
    merge_report(&mut host, report);
    remove_finished_evictions(&mut host, report);
    super::failover::merge_report(&mut host, report);
    if host.liveness != Liveness::Alive && host.failover.fence.is_none() {
        host.liveness = Liveness::Alive;
        host.liveness_since = at;
    }
    if before.as_deref() != Some(&host) {
        cluster.put_host(changes, host);
    }
    if has_booted {
        super::failover::hold_after_boot(cluster, changes, facts.uid);
    }
    Ok(())
}

/// Maximum number of images that are stored for one host.
const MAX_IMAGES_PER_HOST: usize = 10_000;

/// Sorts threads and devices and removes duplicates, whatever a host sends, because they are found by binary search.
fn sort_and_deduplicate(inventory: &mut Inventory) {
    let threads = &mut inventory.topology.threads;
    threads.sort_by_key(|thread| thread.id);
    threads.dedup_by_key(|thread| thread.id);
    let devices = &mut inventory.devices;
    devices.sort_by_key(|device| device.address);
    devices.dedup_by_key(|device| device.address);
}

fn merge_report(host: &mut Host, report: &Report) {
    if let Some(inventory) = &report.inventory {
        host.inventory = inventory.clone();
        sort_and_deduplicate(&mut host.inventory);
    }
    if let Some(conditions) = &report.conditions {
        let mut next = Vec::new();
        for condition in conditions {
            berth_model::condition::set(&mut next, condition.clone());
        }
        for condition in &mut next {
            let previous = host.conditions.iter().find(|previous| previous.kind == condition.kind);
            if let Some(previous) = previous.filter(|previous| previous.status == condition.status) {
                condition.since = previous.since;
            }
        }
        host.conditions = next;
    }
    if report.full {
        let named: BTreeSet<_> = report.images.iter().map(|(digest, _)| *digest).collect();
        host.images.retain(|digest, _| named.contains(digest));
    }
    for (digest, found) in &report.images {
        match found {
            Some(found) if host.images.len() < MAX_IMAGES_PER_HOST || host.images.contains_key(digest) => {
                host.images.insert(*digest, found.clone());
            }
            // Images are added report by report: without a limit a host could grow every member's state.
            Some(_) => {}
            None => {
                host.images.remove(digest);
            }
        }
    }
    if let Some(orphans) = &report.orphans {
        host.orphans.clone_from(orphans);
        host.awaiting_report_since = None;
    }
}

/// Removes evictions whose domains the host reports gone.
fn remove_finished_evictions(host: &mut Host, report: &Report) {
    host.evictions.retain(|eviction| {
        let is_reported_gone =
            |(vm, vm_report): &(VmUid, VmReport)| *vm == eviction.vm && *vm_report == VmReport::Gone(eviction.stamp);
        !report.vms.iter().any(is_reported_gone)
    });
}

/// Applies reports about VMs. A report counts only if the VM is placed on this host with this epoch (invariant: Hosts
/// report only about themselves).
fn apply_vm_reports(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid, report: &Report) {
    let incarnation = cluster.info.map_or_default(|info| info.incarnation);
    for (uid, vm_report) in &report.vms {
        let Some(vm) = cluster.vms.get(uid) else { continue };
        let Some(assignment) = vm.assignment.as_ref().filter(|placement| placement.host == host) else { continue };
        let stamp = Stamp { incarnation, epoch: assignment.epoch };
        match vm_report {
            VmReport::Seen(observed) => {
                // The target of a migration has not started the guest, but it was started.
                let is_arriving = migration::is_switched(cluster, *uid)
                    && matches!(observed.state, DomainState::Starting | DomainState::Stopped(StopReason::NeverStarted));
                if observed.epoch == assignment.epoch && vm.observed.as_ref() != Some(observed) && !is_arriving {
                    let mut vm = Vm { observed: Some(observed.clone()), ..Vm::clone(vm) };
                    super::hotplug::release_detached_devices(cluster, changes, &mut vm);
                    cluster.put_vm(changes, |_| vm);
                    if !matches!(observed.state, DomainState::Running | DomainState::Paused) {
                        migration::abort_for_vm(cluster, changes, *uid, "the guest no longer runs");
                    }
                }
            }
            VmReport::Gone(gone_stamp) => {
                // The hosts of a switched migration learn of the deletion only after its end.
                if *gone_stamp == stamp && vm.meta.is_deleting() && !migration::is_switched(cluster, *uid) {
                    super::storage::remove_vm(cluster, changes, *uid);
                }
            }
        }
    }
    if report.full {
        clear_unreported_vm_states(cluster, changes, host, report);
    }
}

/// Clears the observed state of VMs that a full report does not mention. The host has not received them yet.
fn clear_unreported_vm_states(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid, report: &Report) {
    let mentioned: BTreeSet<VmUid> = report.vms.iter().map(|(uid, _)| *uid).collect();
    let silent: Vec<Vm> = cluster
        .vms_on(host)
        .filter(|vm| {
            !mentioned.contains(&vm.uid()) && vm.observed.is_some() && !migration::is_switched(cluster, vm.uid())
        })
        .map(|vm| Vm { observed: None::<Observed>, ..Vm::clone(vm) })
        .collect();
    for vm in silent {
        cluster.put_vm(changes, |_| vm);
    }
}

pub(super) fn set_liveness(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    uid: HostUid,
    liveness: Liveness,
) -> Result<Outcome, Rejection> {
    let host =
        cluster.hosts.get(&uid).ok_or_else(|| Rejection::NotFound { kind: "host".into(), name: uid.to_string() })?;
    // Only a report ends a fence.
    if host.liveness != liveness && (host.failover.fence.is_none() || liveness == Liveness::Lost) {
        let mut host = Host { liveness, liveness_since: at, ..Host::clone(host) };
        host.failover.delay.take_if(|_| liveness == Liveness::Alive);
        cluster.put_host(changes, host);
    }
    Ok(Outcome::Host(uid))
}
