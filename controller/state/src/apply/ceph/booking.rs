//! Chooses the CPU cores of Ceph, and checks that its memory is free.
//!
//! The host then leaves both out of its inventory, like its own reserve, so placement needs to know nothing of Ceph.

use berth_model::Bytes;
use berth_model::ceph::{Ceph, CephDiskState};
use berth_model::host::{Host, ThreadSet};

use super::refused;
use crate::{Cluster, Rejection};

const THREADS_PER_DISK: usize = 2;

fn wanted_threads(ceph: &Ceph, host: &Host) -> usize {
    let monitors = ceph.monitors().filter(|member| member.host == host.uid()).count();
    monitors + THREADS_PER_DISK * ceph.disks_of(host.uid()).count()
}

/// Books what a member lacks for the disks that are being added, and for a new monitor with `monitor_memory`.
pub(super) fn grow(cluster: &Cluster, ceph: &mut Ceph, host: &Host, monitor_memory: Bytes) -> Result<(), Rejection> {
    let (name, bookings) = (&host.meta.name, cluster.occupied_resources(host.uid()));
    let too_little =
        |what: String| refused(format!("Ceph needs {what}: move VMs away from host {name}, or choose another"));
    let new_disks = ceph.disks_of(host.uid()).filter(|disk| disk.state == CephDiskState::Adding).count() as u64;
    let memory = Bytes(ceph.spec.disk_memory.0.saturating_mul(new_disks)).saturating_add(monitor_memory);
    let free = bookings.free_ordinary_memory(&host.inventory);
    if memory > free {
        return Err(too_little(format!(
            "{memory} of memory outside of hugepages, but {} are free",
            Bytes::mib(free.0 >> 20)
        )));
    }

    let wanted = wanted_threads(ceph, host);
    let Some(member) = ceph.members.iter_mut().find(|member| member.host == host.uid()) else { return Ok(()) };
    let (topology, mut inventory) = (&host.inventory.topology, host.inventory.clone());
    inventory.reserve = inventory.reserve.iter().chain(member.threads.iter()).collect();
    for core in topology.cores().into_iter().rev() {
        let threads: ThreadSet = topology.threads_of_core(core).collect();
        // Half of a small host stays for VMs, and Ceph shares the reserve.
        if member.threads.len() >= wanted || (inventory.reserve.len() + threads.len()) * 2 > topology.threads.len() {
            return match bookings.overbooked_reason(&inventory) {
                Some(reason) => Err(too_little(format!("{wanted} CPU threads, but then {reason}"))),
                None => Ok(()),
            };
        }
        if threads.iter().all(|thread| !inventory.reserve.contains(thread) && bookings.thread_owner(thread).is_none()) {
            member.threads = member.threads.iter().chain(threads.iter()).collect();
            inventory.reserve = inventory.reserve.iter().chain(threads.iter()).collect();
        }
    }
    Err(too_little(format!("{wanted} CPU threads, but too few whole cores are free")))
}

/// Releases the cores that a member no longer needs.
pub(super) fn shrink(ceph: &mut Ceph, host: &Host) {
    let (wanted, topology) = (wanted_threads(ceph, host), &host.inventory.topology);
    let Some(member) = ceph.members.iter_mut().find(|member| member.host == host.uid()) else { return };
    for core in topology.cores() {
        let of_core: ThreadSet = topology.threads_of_core(core).collect();
        let others: ThreadSet = member.threads.iter().filter(|thread| !of_core.contains(*thread)).collect();
        if others.len() >= wanted {
            member.threads = others;
        }
    }
}
