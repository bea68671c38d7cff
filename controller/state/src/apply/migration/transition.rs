//! The changes of a migration's state, with all that they do to its VM, its volumes and its hosts.
//!
//! The host that loses the VM gets an eviction and jobs that remove its files. So a migration never waits for it.

use berth_model::host::{Eviction, Host};
use berth_model::mobility::{Migration, MigrationState, MigrationTarget};
use berth_model::storage::{CopyMethod, DiskFile, Provenance};
use berth_model::vm::{Assignment, DomainState, Resources, StopReason, Vm};
use berth_model::volume::Volume;
use berth_model::{Epoch, HostUid, Stamp, VmUid, VolumeUid};

use crate::apply::storage::{delete_file, keep_former_disk, relocate_snapshots};
use crate::{Change, Cluster};

/// Changes nothing but the state of the migration.
pub(super) fn enter(cluster: &mut Cluster, changes: &mut Vec<Change>, migration: Migration, state: MigrationState) {
    cluster.put_migration(changes, Migration { state, state_since: cluster.last_entry_time, ..migration });
}

/// Gives the VM and its local volumes to the target. The source stays booked, and keeps its files.
pub(super) fn switch(cluster: &mut Cluster, changes: &mut Vec<Change>, migration: Migration) {
    let MigrationTarget { host, epoch, resources } = booked_target(&migration);
    for disk in &migration.disks {
        set_file(cluster, changes, disk.volume, &disk.target);
        relocate_snapshots(cluster, changes, &disk.source, &disk.target);
    }
    let vm = migration.vm;
    let switched = Migration { state: MigrationState::Switched, state_since: cluster.last_entry_time, ..migration };
    cluster.put_migration_after(changes, switched, |cluster, changes| {
        reassign(cluster, changes, vm, host, epoch, resources);
    });
}

/// Ends a switched migration, and with it the placement on the source.
pub(super) fn complete(cluster: &mut Cluster, changes: &mut Vec<Change>, migration: Migration, message: &str) {
    for disk in &migration.disks {
        delete_file(cluster, changes, &migration.meta.project, disk.source.clone());
    }
    leave_source(cluster, changes, migration, message, true);
}

/// Like [`complete`], when the source is dead and the target has not run the guest. Only the disks have arrived.
pub(super) fn complete_without_guest(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    migration: Migration,
    message: &str,
) {
    let mut vm = migrating_vm(cluster, migration.vm);
    // As after any eviction, the new host does not know the earlier runs.
    let mut evicted = vm.clone();
    crate::apply::power::evict(cluster, &mut evicted);
    (vm.power, vm.evicted_run) = (evicted.power, evicted.evicted_run);
    if let Some(observed) = &mut vm.observed {
        observed.state = DomainState::Stopped(StopReason::Unknown);
    }
    cluster.put_vm(changes, |_| vm.clone());
    if migration.disks.is_empty() || vm.meta.is_deleting() || !cluster.handles_outages() {
        return complete(cluster, changes, migration, message);
    }
    // A refusal is a promise, with which the guest may have gone on at the source until that died.
    let left: Vec<Volume> = migration.disks.iter().map(|disk| with_file(cluster, disk.volume, &disk.source)).collect();
    let message = format!("{message}; the disks on the dead source may be newer, and are kept as volumes 'former-…'");
    leave_source(cluster, changes, migration, &message, false);
    for volume in left {
        keep_former_disk(cluster, changes, &vm, volume);
    }
}

/// Decides that the VM stays on the source, and undoes the switch if there was one. `state` is `Aborting`, or `Aborted`
/// if the source has nothing to confirm.
pub(super) fn keep_on_source(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    mut migration: Migration,
    state: MigrationState,
    reason: &str,
) {
    let before = migration.state;
    if before.is_under_way() {
        let MigrationTarget { host, epoch, resources } = booked_target(&migration);
        evict(cluster, changes, &migration, (host, epoch, resources), true);
        // After a dead target may have run the guest, its files stay until the source shows that it still has its own.
        if !migration.is_source_outdated {
            delete_target_files(cluster, changes, &migration);
        }
    }
    if before != MigrationState::Aborting {
        reason.clone_into(&mut migration.message);
    } else if !reason.is_empty() && !migration.is_source_outdated {
        // A source that gives up ends the target's QEMU, so the effect is often reported before the cause.
        migration.message = format!("{reason} (reported before: {})", migration.message);
    }
    if before != MigrationState::Switched {
        return enter(cluster, changes, migration, state);
    }
    for disk in &migration.disks {
        set_file(cluster, changes, disk.volume, &disk.source);
        relocate_snapshots(cluster, changes, &disk.target, &disk.source);
    }
    // Higher than that of the target, so that the latest placement of a VM always has the highest epoch.
    let epoch = Epoch(cluster.revision.next().0);
    let (vm, source, resources) = (migration.vm, migration.source, migration.source_resources.clone());
    let undone = Migration { state, state_since: cluster.last_entry_time, source_epoch: epoch, ..migration };
    cluster.put_migration_after(changes, undone, |cluster, changes| {
        reassign(cluster, changes, vm, source, epoch, resources);
    });
}

/// Ends a migration whose source reports that it keeps the VM.
pub(super) fn confirm_stay(cluster: &mut Cluster, changes: &mut Vec<Change>, migration: Migration, reason: &str) {
    if migration.is_source_outdated {
        delete_target_files(cluster, changes, &migration);
    }
    keep_on_source(cluster, changes, migration, MigrationState::Aborted, reason);
}

/// The source of a switched migration is dead. The target keeps its order, and the VM never returns.
pub(super) fn give_up_source(cluster: &mut Cluster, changes: &mut Vec<Change>, migration: Migration) {
    if !migration.is_source_outdated {
        cluster.put_migration(changes, Migration { is_source_outdated: true, ..migration });
    }
}

/// The target of a switched migration is dead, and may have run the guest.
pub(super) fn give_up_target(cluster: &mut Cluster, changes: &mut Vec<Change>, migration: Migration, reason: &str) {
    if migration.is_source_outdated {
        // Both hosts are dead. Either may be the only one whose disks survive, so none are removed.
        return leave_source(cluster, changes, migration, reason, false);
    }
    let outdated = Migration { is_source_outdated: true, ..migration };
    undo_switch(cluster, changes, outdated, reason);
}

/// Returns a switched VM to a source that has not asked for it.
pub(super) fn undo_switch(cluster: &mut Cluster, changes: &mut Vec<Change>, migration: Migration, reason: &str) {
    // The source removes a deleted VM, and so has nothing to confirm.
    if migrating_vm(cluster, migration.vm).meta.is_deleting() {
        confirm_stay(cluster, changes, migration, reason);
    } else {
        keep_on_source(cluster, changes, migration, MigrationState::Aborting, reason);
    }
}

fn leave_source(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    migration: Migration,
    message: &str,
    with_disk: bool,
) {
    let placement = (migration.source, migration.source_epoch, migration.source_resources.clone());
    evict(cluster, changes, &migration, placement, with_disk);
    enter(cluster, changes, Migration { message: message.to_owned(), ..migration }, MigrationState::Done);
}

fn delete_target_files(cluster: &mut Cluster, changes: &mut Vec<Change>, migration: &Migration) {
    for disk in &migration.disks {
        delete_file(cluster, changes, &migration.meta.project, disk.target.clone());
    }
}

/// Makes a host remove its domain, and keeps the resources there occupied until it has. `with_disk` also removes the
/// UEFI variables, the TPM state and a boot disk in the built-in pool, but never a shared disk.
fn evict(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    migration: &Migration,
    (host, epoch, resources): (HostUid, Epoch, Resources),
    with_disk: bool,
) {
    let mut host = Host::clone(cluster.hosts.get(&host).expect("the hosts of a migration are not removed"));
    let stamp = Stamp { incarnation: cluster.info.map_or_default(|info| info.incarnation), epoch };
    // Only a host that was declared dead may have a guest that still writes.
    let may_write = migration.is_source_outdated;
    let volumes = migrating_vm(cluster, migration.vm).all_volumes().filter(|_| may_write).collect();
    host.evictions.push(Eviction { vm: migration.vm, stamp, resources, volumes, with_disk, has_ended: false });
    host.evictions.sort_by_key(|eviction| eviction.vm);
    cluster.put_host(changes, host);
}

/// Replaces the placement of a VM. The guest's run goes on, so the last report counts for the new placement too.
fn reassign(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    vm: VmUid,
    host: HostUid,
    epoch: Epoch,
    resources: Resources,
) {
    let mut vm = migrating_vm(cluster, vm);
    vm.assignment = Some(Assignment { host, epoch, resources, at: cluster.last_entry_time });
    if let Some(observed) = &mut vm.observed {
        observed.epoch = epoch;
    }
    cluster.put_vm(changes, |_| vm);
}

/// Makes a volume refer to its file on the other host, in the same pool.
fn set_file(cluster: &mut Cluster, changes: &mut Vec<Change>, uid: VolumeUid, file: &DiskFile) {
    let volume = with_file(cluster, uid, file);
    cluster.put_volume(changes, volume);
}

fn with_file(cluster: &Cluster, uid: VolumeUid, file: &DiskFile) -> Volume {
    let mut volume = cluster.volume(uid).expect("a migrating VM keeps its volumes").into_owned();
    volume.host = file.host;
    volume.storage.tree = file.tree();
    volume.storage.file = (file.id != uid.0).then_some(file.id);
    volume.storage.is_standalone = file.image.is_none();
    if file.is_created_on_use {
        volume.storage.provenance = None;
    } else if volume.storage.provenance.is_none() {
        let reason = "its VM has migrated".into();
        volume.storage.provenance = Some(Provenance { method: CopyMethod::FullCopy, reason });
    }
    volume
}

fn booked_target(migration: &Migration) -> MigrationTarget {
    migration.target.clone().expect("a migration under way has a target")
}

fn migrating_vm(cluster: &Cluster, vm: VmUid) -> Vm {
    Vm::clone(cluster.vms.get(&vm).expect("a migration ends before its VM is removed"))
}
