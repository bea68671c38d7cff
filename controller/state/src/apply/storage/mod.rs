//! Commands about pools, copies of disks and jobs (invariant: Jobs write only new files).
//!
//! `apply` cannot copy data, so a command only records a job with the names of its new files. The old files stay in use until
//! a host reports the result. So a job can fail, or be repeated by another leader, without harm to any disk (decision 13).

mod adopt;
mod backup;
mod boot_disk;
mod copy;
mod create;
mod group;
mod import;
mod import_limits;
mod job;
mod layers;
mod memory;
mod pool;
mod recreate;
mod replace;
mod roles;
mod snapshot;
mod stream;

use berth_model::storage::BackupFacts;
use berth_model::volume::Volume;
use berth_model::{Uid, VolumeUid};

pub(super) use backup::{check_is_no_key, note_whether_vm_is_deleted};
pub(super) use boot_disk::{check_spec_change, follow_size};
pub(super) use copy::check_growth;
pub(super) use create::check_has_no_former_vm;
pub(super) use group::{detach_merges, grow_in_group, leave_groups};
pub(super) use import::forget as forget_import;
pub(super) use import_limits::check as check_import_limits;
pub(super) use job::{abandon_host, delete_file, forget_host, forget_project, leave_host, remove_vm};
pub(super) use layers::relocate_snapshots;
pub(super) use roles::{bring_along, delete_former_boot_disks, keep_former_disk, record_boot_disk};

use super::check_revision;
use crate::hash::sha256;
use crate::storage::StorageCommand;
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

/// Executes a command, and undoes it if it is rejected: each copy is checked against what those before it have booked.
pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    command: &StorageCommand,
) -> Result<Outcome, Rejection> {
    let (before, first_change) = (cluster.clone(), changes.len());
    dispatch(cluster, changes, command).inspect_err(|_| {
        *cluster = before;
        changes.truncate(first_change);
    })
}

fn dispatch(cluster: &mut Cluster, changes: &mut Vec<Change>, command: &StorageCommand) -> Result<Outcome, Rejection> {
    match command {
        StorageCommand::CreatePool { pool, spec } => pool::create(cluster, changes, pool, spec),
        StorageCommand::SetMonitors { name, monitors, expect } => {
            pool::set_monitors(cluster, changes, name, monitors, *expect)
        }
        StorageCommand::UpdatePool { name, overcommit_percent, add_devices, expect } => {
            pool::update(cluster, changes, name, *overcommit_percent, add_devices, *expect)
        }
        StorageCommand::DeletePool { name, expect } => pool::delete(cluster, changes, name, *expect),
        StorageCommand::NotePools { host, pools } => pool::store_probes(cluster, changes, *host, pools),
        StorageCommand::NotePoolImages { pool, images } => pool::store_images(cluster, changes, *pool, images),
        StorageCommand::CreateClass { class, spec } => pool::create_class(cluster, changes, class, spec),
        StorageCommand::SetDefaultClass { name, is_default, expect } => {
            pool::set_default_class(cluster, changes, name, *is_default, *expect)
        }
        StorageCommand::DeleteClass { name, expect } => pool::delete_class(cluster, changes, name, *expect),
        StorageCommand::ImportImage { image, request, is_refresh } => {
            import::start(cluster, changes, image, request, *is_refresh)
        }
        StorageCommand::CreateVolume { volume, spec, class, content } => {
            create::volume(cluster, changes, volume, spec, class.as_ref(), content)
        }
        StorageCommand::CreateVm { vm, spec, boot } => create::vm(cluster, changes, vm, spec, boot),
        StorageCommand::ProtectVolume { volume, is_protected, expect } => {
            boot_disk::protect(cluster, changes, *volume, *is_protected, *expect)
        }
        StorageCommand::MoveVolume { job, volume, class, host, expect } => {
            replace::move_volume(cluster, changes, *job, *volume, (class.as_ref(), *host), *expect)
        }
        StorageCommand::MoveVm { job, vm, host, expect } => {
            replace::move_vm(cluster, changes, *job, *vm, *host, *expect)
        }
        StorageCommand::CreateSnapshot { snapshot, source, pool, freeze, with_memory } => {
            let request = snapshot::Request {
                source: *source,
                pool: pool.as_ref(),
                freeze: *freeze,
                with_memory: *with_memory,
                facts: BackupFacts::default(),
            };
            snapshot::create(cluster, changes, snapshot, request)
        }
        StorageCommand::RestoreSnapshot { job, project, name, expect, parts } => {
            let scope = replace::Scope { parts, replaces_lost: false, host: None };
            replace::restore(cluster, changes, *job, (project, name), *expect, scope)
        }
        StorageCommand::Group { pool, command } => group::execute(cluster, changes, *pool, command),
        StorageCommand::MergeLayers { job, tree } => layers::start_merge(cluster, changes, *job, *tree),
        StorageCommand::DeleteSnapshot { project, name, expect } => {
            snapshot::delete(cluster, changes, project, name, *expect)
        }
        StorageCommand::CancelJob { job } => job::cancel(cluster, changes, *job, ""),
        StorageCommand::GiveWay { job, to } => job::cancel(cluster, changes, *job, to),
        StorageCommand::FinishJob { job, host, result } => job::finish(cluster, changes, *job, *host, result),
        StorageCommand::NoteDamage { project, name, file, damage, expect } => {
            snapshot::store_damage(cluster, changes, (project, name), *file, damage.as_ref(), *expect)
        }
        StorageCommand::AdoptDisks { disks } => adopt::disks(cluster, changes, disks),
        StorageCommand::Backup(command) => backup::execute(cluster, changes, command),
    }
}

/// Finds a volume or a boot disk.
pub(super) fn find_volume(cluster: &Cluster, uid: VolumeUid, expect: Precondition) -> Result<Volume, Rejection> {
    let volume = cluster.volume(uid).ok_or_else(|| not_found("volume", uid))?;
    check_revision("volume", &volume.meta.name, volume.meta.revision, expect)?;
    Ok(volume.into_owned())
}

fn not_found(kind: &str, name: impl std::fmt::Display) -> Rejection {
    Rejection::NotFound { kind: kind.into(), name: name.to_string() }
}

fn refused(reason: impl Into<String>) -> Rejection {
    Rejection::StorageRefused { reason: reason.into() }
}

/// A further UID that is as unique as `seed`, and the same on every member.
pub(super) fn derive_uid(seed: Uid, purpose: &str, number: usize) -> Uid {
    let hash = sha256(|hasher| hasher.update(format!("{seed}/{purpose}/{number}").as_bytes()));
    Uid::from_bits(u128::from_le_bytes(hash.as_chunks::<16>().0[0]))
}
