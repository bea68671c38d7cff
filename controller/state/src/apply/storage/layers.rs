//! Decides which copies are layers, takes snapshots along with their disks, and starts and ends merges (decision 45).

use std::collections::BTreeMap;

use berth_model::host::Host;
use berth_model::storage::{
    CopiedDisk, DiskCopy, DiskFile, InTree, Job, JobAction, PoolOnHost, Snapshot, SnapshotDisk,
};
use berth_model::vm::VmSpec;
use berth_model::{Bytes, HostUid, Name, Uid};

use super::{copy, job, not_found, refused};
use crate::{Change, Cluster, Outcome, Rejection};

/// Puts the targets of a job into trees of layers where that saves a copy, or keeps snapshots with their disk.
pub(super) fn plan(cluster: &Cluster, job: &mut Job, host: HostUid) -> Result<(), Rejection> {
    let host = cluster.hosts.get(&host).ok_or_else(|| not_found("host", host))?;
    let mut needs: BTreeMap<&Name, Bytes> = BTreeMap::new();
    for copy in &mut job.copies {
        match job.action {
            JobAction::Snapshot { .. } if job.options.is_quick => {
                if let Some((tree, source)) = tree_for_snapshot(cluster, copy, host).zip(copy.source.as_mut()) {
                    (source.layers, copy.target.layers) = (Some(InTree::disk(tree)), Some(InTree::snapshot(tree)));
                }
            }
            JobAction::Restore => copy.target.layers = tree_for_revert(cluster, copy).map(InTree::disk),
            JobAction::Move { .. } | JobAction::MoveVm => {
                let DiskCopy { source: Some(source), target, .. } = copy else { continue };
                let Some(carried) = cluster.carried_snapshots(source, &target.pool, host) else { continue };
                target.layers = Some(InTree::disk(target.id));
                let sum = needs.entry(&target.pool).or_default();
                *sum = sum.saturating_add(target.size).saturating_add(carried);
            }
            _ => {}
        }
    }
    copy::choose_host(cluster, Some(host.uid()), &needs).map(drop)
}

fn tree_for_snapshot(cluster: &Cluster, copy: &DiskCopy, host: &Host) -> Option<Uid> {
    let source = copy.source.as_ref().filter(|source| is_in_same_place(source, &copy.target))?;
    let found = cluster.pool_on_host(cluster.pool(&source.pool)?, host.uid());
    let has_reflinks = matches!(found, Some(PoolOnHost::Ready { capabilities, .. }) if capabilities.reflink);
    let begins_tree = || !has_reflinks && cluster.can_hold_layers(&source.pool, host);
    let tree = source.tree().or_else(|| begins_tree().then_some(source.id))?;

    // libvirt puts no layer on a read-only disk.
    let volume = cluster.volume(copy.source_volume?)?;
    let mut attached = volume.holder.and_then(|vm| cluster.vms.get(&vm)).into_iter().flat_map(|vm| &vm.spec.disks);
    let is_read_only = attached.any(|disk| disk.volume == volume.uid() && disk.read_only);
    let unmerged = cluster.jobs_in_tree(tree).filter_map(Job::deleted_file).filter(|file| file.is_sealed_layer());
    let layers = 1 + cluster.snapshots_in_tree(tree).count() + unmerged.count();
    (!is_read_only && layers < InTree::MAX_LAYERS).then_some(tree)
}

/// The files of a tree belong to the user of one VM, so it has one volume at most.
fn tree_for_revert(cluster: &Cluster, copy: &DiskCopy) -> Option<Uid> {
    let tree = copy.source.as_ref().filter(|source| is_in_same_place(source, &copy.target))?.tree()?;
    cluster.volumes_in_tree(tree).all(|volume| Some(volume.uid()) == copy.target_volume).then_some(tree)
}

fn is_in_same_place(one: &DiskFile, other: &DiskFile) -> bool {
    (&one.pool, one.host) == (&other.pool, other.host)
}

/// For a volume that has moved from one file to the other. The old snapshots are removed with the old file.
pub(in crate::apply) fn relocate_snapshots(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    from: &DiskFile,
    to: &DiskFile,
) {
    let Some((old_tree, new_tree)) = from.tree().zip(to.tree()) else { return };
    let relocate = |file: &mut DiskFile| {
        (file.pool, file.host, file.layers) = (to.pool.clone(), to.host, Some(InTree::snapshot(new_tree)));
    };
    change_snapshots(cluster, changes, old_tree, |disk| relocate(&mut disk.file));
    let deleted =
        cluster.jobs_in_tree(old_tree).filter_map(|job| Some((job.meta.project.clone(), job.deleted_file()?.clone())));
    for (project, mut file) in deleted.filter(|(_, file)| file.is_sealed_layer()).collect::<Vec<_>>() {
        relocate(&mut file);
        // It replaces the earlier job, which has the same UID.
        job::delete_file(cluster, changes, &project, file);
    }
}

pub(super) fn start_merge(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: Uid,
    tree: Uid,
) -> Result<Outcome, Rejection> {
    if let Some(obstacle) = cluster.merge_obstacle(tree) {
        return Err(refused(obstacle));
    }
    let removals = || cluster.jobs_in_tree(tree).filter_map(|job| Some((job, job.deleted_file()?)));
    let (removal, file) = removals().next().ok_or_else(|| refused("there is nothing to merge"))?;
    let volume = cluster.volumes_in_tree(tree).next();
    let guest = volume.and_then(|volume| cluster.vms.get(&volume.holder?)?.observed.as_ref());
    let action = JobAction::Merge {
        needs_guest: cluster.is_group(&file.pool) && guest.is_some_and(|guest| guest.state.is_active()),
        removed: removals().map(|(_, file)| file.clone()).collect(),
        kept: cluster.snapshots_in_tree(tree).map(|(_, disk)| disk.file.id).collect(),
        volume: volume.map(berth_model::volume::Volume::uid),
    };
    let subject = match volume {
        Some(volume) => format!("volume {}", cluster.volume_label(volume)),
        None => format!("snapshots in pool {}", file.pool),
    };
    let mut job = job::new(cluster, uid, &removal.meta.project, action, format!("merge the layers of {subject}"));
    if let Some(volume) = volume {
        copy::claim_in_any_project(cluster, &mut job, volume)?;
    }
    let host = copy::choose_host_for_layers(cluster, file.host.or(job.vm_host), &[(&file.pool, Bytes(0))].into())?;
    if let Some(claim) = cluster.claims_on_host(&cluster.hosts[&host]).next() {
        return Err(refused(claim.reason()));
    }
    job::start(cluster, changes, Job { host: Some(host), ..job })
}

/// `kept` has the remaining snapshots by the IDs of their files.
pub(super) fn finish_merge(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    removed: &[DiskFile],
    kept: &BTreeMap<Uid, &CopiedDisk>,
) {
    let Some(tree) = removed.first().and_then(DiskFile::tree) else { return };
    let done = cluster.jobs_in_tree(tree).filter(|job| job.deleted_file().is_some_and(|file| removed.contains(file)));
    for uid in done.map(|job| job.meta.uid).collect::<Vec<_>>() {
        cluster.set_job(changes, uid, None);
    }
    change_snapshots(cluster, changes, tree, |disk| {
        disk.stored = kept.get(&disk.file.id).map_or(disk.stored, |found| found.stored.min(VmSpec::MAX_DISK_SIZE));
    });
}

fn change_snapshots(cluster: &mut Cluster, changes: &mut Vec<Change>, tree: Uid, change: impl Fn(&mut SnapshotDisk)) {
    let snapshots: Vec<Snapshot> = cluster.snapshots_in_tree(tree).map(|(snapshot, _)| snapshot.unpack()).collect();
    for mut snapshot in snapshots {
        let before = snapshot.disks.clone();
        snapshot.disks.iter_mut().filter(|disk| disk.file.tree() == Some(tree)).for_each(&change);
        if snapshot.disks != before {
            cluster.set_snapshot(changes, (snapshot.meta.project.clone(), snapshot.meta.name.clone()), Some(snapshot));
        }
    }
}
