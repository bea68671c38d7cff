//! Checks whether the memory of a guest can be saved with a snapshot, and whether its VM can continue from it.

use berth_model::Bytes;
use berth_model::storage::{Job, Snapshot};
use berth_model::vm::{DomainState, VmSpec};

use super::{copy, pool, refused};
use crate::storage::SnapshotSource;
use crate::{Cluster, Rejection};

/// Returns the most space that the memory takes beside the snapshot of the boot disk.
pub(super) fn check_saving(cluster: &Cluster, job: &Job, source: SnapshotSource) -> Result<Bytes, Rejection> {
    let vm = job.vm.filter(|_| matches!(source, SnapshotSource::Vm(_))).and_then(|vm| cluster.vms.get(&vm));
    let (vm, boot_disk) =
        vm.zip(job.copies.first()).ok_or_else(|| refused("only a snapshot of a whole VM has memory"))?;
    let cannot = |reason: &str| refused(format!("the memory of VM {} cannot be saved: {reason}", vm.meta.name));
    let is_running = vm.observed.as_ref().is_some_and(|observed| observed.state == DomainState::Running);
    let host =
        cluster.host_of(vm).filter(|_| is_running && !vm.power.paused).ok_or_else(|| cannot("it is not running"))?;
    if vm.assignment.as_ref().is_some_and(|assignment| !assignment.resources.devices.is_empty()) {
        return Err(cannot("the state of its PCI devices cannot be read"));
    }
    let target = &boot_disk.target;
    if !pool::find(cluster, &target.pool)?.spec.kind.has_overlays() {
        return Err(cannot(&format!(
            "pool {} holds no files; name a pool in a directory for the snapshot",
            target.pool
        )));
    }
    if !cluster.are_users_upgraded(&target.pool, host) {
        return Err(cannot(&format!("a host of pool {} has an earlier release; upgrade berth-hostd", target.pool)));
    }
    copy::choose_host(cluster, job.host, &[(&target.pool, target.size.saturating_add(vm.spec.memory))].into())?;
    Ok(vm.spec.memory)
}

/// The host compares the hardware in full when the VM starts. This finds what is likely, before any data is replaced.
pub(super) fn check_restoring(cluster: &Cluster, snapshot: &Snapshot) -> Result<(), Rejection> {
    let name = &snapshot.meta.name;
    let cannot = |reason: &str| {
        refused(format!(
            "the memory of {name} cannot be restored: {reason}; restore only the disks, with --without-memory"
        ))
    };
    let saved = snapshot.vm.as_ref().filter(|vm| vm.has_memory).ok_or_else(|| cannot("it has none"))?;
    let vm = cluster.vms.get(&saved.uid).ok_or_else(|| cannot("its VM is gone"))?;
    let host = cluster.host_of(vm).ok_or_else(|| cannot("its VM has no host"))?;
    if let Some(part) = changed_part(&saved.spec, &vm.spec) {
        return Err(cannot(&format!("the VM has other {part} by now")));
    }
    if snapshot.disks.first().and_then(|disk| disk.file.host).is_some_and(|other| other != host.uid()) {
        return Err(cannot("it is on another host than its VM"));
    }
    // Such a host would write to the disks, and leave the memory for a later start.
    if cluster.disk_files_of(vm).any(|(_, file)| !cluster.are_users_upgraded(&file.pool, host)) {
        return Err(cannot("a host that can open its disks has an earlier release"));
    }
    Ok(())
}

fn changed_part(saved: &VmSpec, present: &VmSpec) -> Option<&'static str> {
    let disks =
        |spec: &VmSpec| -> Vec<_> { spec.disks.iter().map(|disk| (disk.volume, disk.bus, disk.read_only)).collect() };
    let parts = [
        ("CPUs", saved.cpus != present.cpus),
        ("memory", saved.memory != present.memory),
        ("disks", disks(saved) != disks(present)),
        ("NICs", saved.nics.len() != present.nics.len()),
        ("CDs", saved.guest.media != present.guest.media),
        ("firmware", (saved.guest.firmware, saved.guest.tpm) != (present.guest.firmware, present.guest.tpm)),
    ];
    parts.into_iter().find_map(|(part, has_changed)| has_changed.then_some(part))
}
