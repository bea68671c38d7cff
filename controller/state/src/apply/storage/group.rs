//! Notes what the volume groups of pools need, and gives one host at a time the turn to change them (decision 48).

use berth_model::storage::{DiskFile, GroupChange, Job, JobAction, Pool, PoolKind, PoolOnHost, Turn, VolumeGroup};
use berth_model::{HostUid, Name, Revision, Uid, VolumeUid};

use super::{job, not_found};
use crate::claims::Operation;
use crate::cluster::Cluster;
use crate::outcome::{Change, Outcome, Rejection};
use crate::restore::may_be_complete_in_original;
use crate::storage::GroupCommand;

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: Uid,
    command: &GroupCommand,
) -> Result<Outcome, Rejection> {
    let mut pool = cluster.pools().find(|pool| pool.meta.uid == uid).ok_or_else(|| not_found("pool", uid))?.clone();
    let (name, group, mut failed_job) = (pool.meta.name.clone(), &mut pool.group, None);
    match command {
        GroupCommand::BeginTurn { host, change } => {
            let is_free = group.turn.is_none() && !group.may_have_unknown_turn && group.changes.contains(change);
            let writer = cluster.hosts.get(host).filter(|host| is_free && cluster.runs_tasks(host));
            let boot = writer.ok_or(Rejection::PlanOutdated)?.boot.clone();
            group.turn = Some(Turn { number: cluster.revision.next(), host: *host, boot, change: change.clone() });
            group.users.insert(*host);
        }
        GroupCommand::EndTurn { number, failure } => {
            let Turn { change, .. } =
                group.turn.take_if(|turn| turn.number == *number).ok_or(Rejection::PlanOutdated)?;
            match (failure, change.job()) {
                (Some(cause), _) if cause == VolumeGroup::TURN_IS_OVER => {}
                (Some(cause), None) => {
                    group.failure = format!("cannot {change}: {cause}");
                    // A new pool can be deleted instead.
                    if pool.is_initialised && cause.starts_with(VolumeGroup::LUN_REFUSED) {
                        drop_lun(&mut pool, &change);
                    }
                }
                (Some(cause), Some(job)) => {
                    group.changes.retain(|other| other.job() != Some(job));
                    failed_job = Some((job, format!("pool {name} cannot create the disk: {cause}")));
                }
                (None, _) => note_success(group, &change, *number),
            }
        }
        GroupCommand::EndUnknownTurn => {
            // A repetition keeps the failure of a later turn.
            if std::mem::take(&mut group.may_have_unknown_turn) {
                group.failure.clear();
            }
        }
        GroupCommand::DropLun(device) => {
            let change = GroupChange::AddLun(device.clone());
            let may_drop = group.turn.is_none() && group.changes.contains(&change);
            let host = cluster.host_without_lun(&pool, &change).filter(|_| may_drop).ok_or(Rejection::PlanOutdated)?;
            pool.group.failure =
                format!("the LUN {device} was not added, because host {} does not see it", host.meta.name);
            drop_lun(&mut pool, &change);
        }
        GroupCommand::NoteErased(up_to) => {
            group.retired_in.take_if(|last| *last <= *up_to);
            group.changes.push(GroupChange::Remove(*up_to));
        }
        GroupCommand::NoteFailure(message) => group.failure.clone_from(message),
    }
    cluster.set_pool(changes, &name, Some(pool));
    // No host has had its task.
    if let Some((uid, message)) = failed_job
        && let Some(job) = cluster.storage.jobs.get(&uid).filter(|job| job.is_running())
    {
        job::fail(cluster, changes, Job::clone(job), message);
    }
    Ok(Outcome::Done)
}

fn drop_lun(pool: &mut Pool, change: &GroupChange) {
    if let (PoolKind::SharedLvm { devices }, GroupChange::AddLun(device)) = (&mut pool.spec.kind, change) {
        devices.retain(|other| other != device);
        pool.group.changes.retain(|other| other != change);
        pool.meta.generation = pool.meta.generation.next();
    }
}

fn note_success(group: &mut VolumeGroup, change: &GroupChange, turn: Revision) {
    group.changes.retain(|other| other != change);
    if group.changes.is_empty() || group.failure.starts_with(&format!("cannot {change}")) {
        group.failure.clear();
    }
    if let GroupChange::Retire { .. } = change {
        group.retired_in = Some(turn);
    }
}

/// Does nothing in a pool of another kind.
fn update(cluster: &mut Cluster, changes: &mut Vec<Change>, name: &Name, change: impl FnOnce(&mut VolumeGroup)) {
    let Some(before) = cluster.pool(name).filter(|pool| pool.spec.kind.is_group()) else { return };
    let mut pool = before.clone();
    change(&mut pool.group);
    if pool != *before {
        cluster.set_pool(changes, name, Some(pool));
    }
}

/// For a job that has just been stored.
pub(super) fn create_targets(cluster: &mut Cluster, changes: &mut Vec<Change>, job: Uid) {
    let Some(stored) = cluster.storage.jobs.get(&job).cloned() else { return };
    for file in stored.copies.iter().map(|copy| &copy.target) {
        let layer = file.layers.map(|_| stored.meta.revision);
        let change = GroupChange::Create { job, tree: file.tree_or_id(), name: file.id, layer, size: file.size };
        update(cluster, changes, &file.pool, |group| group.changes.push(change));
    }
}

/// For a volume whose size has just increased.
pub(in crate::apply) fn grow_in_group(cluster: &mut Cluster, changes: &mut Vec<Change>, volume: VolumeUid) {
    if let Some(file) = cluster.volumes.get(&volume).and_then(|volume| cluster.volume_file(volume)) {
        let change = GroupChange::Grow { tree: file.tree_or_id(), size: file.size };
        update(cluster, changes, &file.pool, |group| group.changes.push(change));
    }
}

/// For files of one tree that a host has just removed.
pub(super) fn retire(cluster: &mut Cluster, changes: &mut Vec<Change>, files: &[DiskFile]) {
    let Some(first) = files.first().filter(|file| cluster.is_group(&file.pool)) else { return };
    let names = files.iter().filter(|file| !may_be_complete_in_original(cluster, file)).map(|file| file.id).collect();
    let tree = first.tree_or_id();
    let waiting = cluster.jobs_in_tree(tree).filter(|job| !job.copies.is_empty());
    let before = waiting.map(|job| job.meta.revision).min().unwrap_or(cluster.revision);
    update(cluster, changes, &first.pool, |group| group.changes.push(GroupChange::Retire { tree, names, before }));
}

/// For a host whose pools have just been stored. It gets no work in a pool before that.
pub(super) fn note_user(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid) {
    let groups = cluster.pools().filter(|pool| pool.spec.kind.is_group());
    let ready = groups.filter(|pool| matches!(cluster.pool_on_host(pool, host), Some(PoolOnHost::Ready { .. })));
    for name in ready.map(|pool| pool.meta.name.clone()).collect::<Vec<_>>() {
        update(cluster, changes, &name, |group| group.users.extend([host]));
    }
}

/// For a host that is switched off or dead. A lease proves neither, because the keeper ends only guests.
pub(in crate::apply) fn leave_groups(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid) {
    let used = cluster.pools().filter(|pool| pool.group.users.contains(&host));
    for (uid, name) in used.map(|pool| (pool.meta.uid, pool.meta.name.clone())).collect::<Vec<_>>() {
        update(cluster, changes, &name, |group| {
            group.users.remove(&host);
            group.turn.take_if(|turn| turn.host == host);
        });
        let is_its_merge = |job: &Job| job.host == Some(host) && job.vm.is_none() && cluster.is_merge_in_group(job);
        for merge in cluster.running_jobs().filter(|job| is_its_merge(job)).map(|job| job.meta.uid).collect::<Vec<_>>()
        {
            cluster.set_job(changes, merge, None);
        }
        // So it becomes a user again before it maps anything.
        let mut found = cluster.storage.pools_on_hosts.get(&host).map_or_default(|found| found.to_vec());
        found.retain(|(pool, _)| *pool != uid);
        cluster.set_pools_on_host(host, found);
    }
}

/// Frees the VMs of a fenced host from their merges, which stay until it answers. No lock would keep a second merge out of a
/// layer to which that host still writes.
pub(in crate::apply) fn detach_merges(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    is_included: impl Fn(&Job) -> bool,
) {
    let merges = cluster.running_jobs().filter(|job| cluster.is_merge_in_group(job) && is_included(job));
    for mut job in merges.map(|job| Job::clone(job)).collect::<Vec<_>>() {
        if let JobAction::Merge { volume, .. } = &mut job.action {
            *volume = None;
        }
        let job =
            Job { vm: None, vm_host: None, is_cancelled: true, gave_way_to: Operation::Failover.name().into(), ..job };
        cluster.set_job(changes, job.meta.uid, Some(job));
    }
}

#[cfg(test)]
mod tests;
