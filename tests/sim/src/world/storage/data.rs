//! Knows what each disk must contain, and checks the invariants about disks against it.
//!
//! What is expected follows only from the writes of guests and from committed commands, never from the files. After a
//! restore of the controllers nothing is expected any more: the operator has given up what happened since the backup.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use berth_model::failover::Protection;
use berth_model::mobility::MigrationState;
use berth_model::storage::{DiskCopy, DiskFile, Job, JobAction, JobResult, VolumeRole};
use berth_model::vm::Vm;
use berth_model::volume::Volume;
use berth_model::{Uid, VmUid, VolumeUid};
use berth_state::{Batch, Body, Change, CommandAnswer, ObjectVersions};

use super::FileKey;
use crate::tally::EventGroup;
use crate::world::World;

pub(super) const ONE_WRITER: &str = "one writer for each disk";
pub(super) const NO_DATA_LOST: &str = "no acknowledged data is lost";

/// The last write that a disk got; the default is a disk without any.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Content {
    /// Counts the writes of all guests.
    write: u64,
    volume: Option<VolumeUid>,
}

#[derive(Debug, Default)]
pub(super) struct Expectations {
    last_write: u64,
    /// With the host of the file, unless it is shared. Nothing is expected of a volume that is not listed.
    volumes: BTreeMap<VolumeUid, (Content, Option<usize>)>,
    /// By the ID of the file.
    snapshots: BTreeMap<Uid, Content>,
    /// For each running job: the last write before it, and what was expected of its sources then.
    job_starts: BTreeMap<Uid, (u64, Vec<Option<Content>>)>,
    /// Hosts that were confirmed dead or removed. They keep the disks that they had then.
    given_up_hosts: BTreeSet<usize>,
}

impl Expectations {
    pub(super) fn acknowledge_write(&mut self, volume: VolumeUid, file: &FileKey) -> Content {
        self.last_write += 1;
        let content = Content { write: self.last_write, volume: Some(volume) };
        self.volumes.insert(volume, (content, file.host));
        content
    }

    fn of_source(&self, copy: &DiskCopy) -> Option<Content> {
        match copy.source_volume {
            Some(volume) => self.volumes.get(&volume).map(|(content, _)| *content),
            None => self.snapshots.get(&copy.source.as_ref()?.id).copied(),
        }
    }
}

impl World {
    /// `writer` is about to write to a file.
    pub(super) fn check_only_writer(&mut self, file: &FileKey, writer: fmt::Arguments<'_>) {
        let guest = self.storage.users_of(file).find(|(.., may_write)| *may_write);
        let guest = guest.map(|(host, vm, _)| format!("{vm} on host {host}"));
        let task = self.hosts.iter().position(|host| host.tasks.values().any(|task| task.writes(file)));
        let other = guest.or_else(|| task.map(|host| format!("a task on host {host}")));
        if let Some(other) = other.filter(|_| self.restored_at == 0) {
            self.checker.record_violation(ONE_WRITER, format_args!("{writer} opens {file:?}, which {other} writes"));
        }
    }

    /// Also after a restore, no guest gets a volume that the guest of another VM writes on another host.
    pub(super) fn check_no_other_vm_writes(&mut self, file: &FileKey, host: usize, vm: VmUid) {
        let writer = self.storage.users_of(file).find(|(on, user, may_write)| *may_write && *on != host && *user != vm);
        if let Some((on, user, _)) = writer {
            let details = format_args!("{vm} on host {host} opens {file:?}, which {user} on host {on} writes");
            self.checker.record_violation(ONE_WRITER, details);
        }
    }

    /// A guest gets this file as a volume.
    pub(super) fn check_content(&mut self, volume: VolumeUid, file: &FileKey) {
        let has_backup = self
            .storage
            .unfilled
            .get(file)
            .is_none_or(|backup| self.storage.files.contains_key(&FileKey::of_file(&backup.file, None)));
        let actual = self.storage.files.get(file).filter(|_| has_backup).map(|file| file.content);
        let expected = self.storage.expectations.volumes.get(&volume).map(|(content, _)| *content);
        if self.restored_at == 0 && (actual.is_none() || expected.is_some() && actual != expected) {
            let details = format_args!("{volume} is opened as {file:?} with {actual:?}; expected {expected:?}");
            self.checker.record_violation(NO_DATA_LOST, details);
        }
    }

    /// A file was removed.
    pub(super) fn check_removal(&mut self, file: &FileKey) {
        let user = self.storage.users_of(file).next();
        if let Some((host, vm, _)) = user.filter(|_| self.restored_at == 0) {
            let details = format_args!("{file:?} is removed while {vm} on host {host} uses it");
            self.checker.record_violation(NO_DATA_LOST, details);
        }
    }

    /// None if the file is on a host that has never existed.
    fn key_of(&self, file: &DiskFile) -> Option<FileKey> {
        let host = match file.host {
            Some(uid) => Some(*self.host_by_uid.get(&uid)?),
            None => None,
        };
        Some(FileKey::of_file(file, host))
    }

    fn content_of(&self, file: &DiskFile) -> Option<Content> {
        self.storage.files.get(&self.key_of(file)?).map(|file| file.content)
    }

    /// An entry was applied for the first time, by this member.
    pub(in crate::world) fn check_data_after_entry(
        &mut self,
        member: usize,
        (batch, answers): (&Batch, &[CommandAnswer]),
        changes: &[Change],
    ) {
        for change in changes {
            if let ObjectVersions::Migration { after: Some(migration), .. } = &change.object
                && migration.state == MigrationState::Done
            {
                for disk in &migration.disks {
                    let host = self.key_of(&disk.target).and_then(|key| key.host);
                    self.storage.expectations.volumes.entry(disk.volume).and_modify(|(_, on)| *on = host);
                }
            }
            self.give_up_deleted_disk(member, &change.object);
            self.follow_former_boot_disk(&change.object);
            self.check_pool_images_after(member, &change.object);
            let ObjectVersions::Job { before, after: Some(job) } = &change.object else { continue };
            match &job.end {
                None if before.is_none() => {
                    let expectations = &mut self.storage.expectations;
                    let sources = job.copies.iter().map(|copy| expectations.of_source(copy)).collect();
                    expectations.job_starts.insert(job.meta.uid, (expectations.last_write, sources));
                }
                Some((_, JobResult::Copied { .. })) => self.check_copies(job),
                Some((_, JobResult::Failed { .. })) => self.checker.count_event(EventGroup::Storage, "job failed"),
                None | Some((_, JobResult::Done | JobResult::Imported(_))) => {}
            }
        }
        for (command, _) in batch.commands.iter().zip(answers).filter(|(_, answer)| answer.result.is_ok()) {
            if let Body::ConfirmDead { host, .. } | Body::RemoveHost { host, .. } = &command.body {
                // The operator gives up the disks that the state no longer looks for on this host.
                let (state, number) = (&self.members[member].cluster, self.host_by_uid.get(host).copied());
                self.storage.expectations.given_up_hosts.extend(number);
                self.storage.expectations.volumes.retain(|volume, (_, on)| {
                    let is_removed = !state.hosts.contains_key(host);
                    let is_awaited = |volume: &Volume| {
                        volume.host == Some(*host)
                            && !(is_removed && volume.storage.role == VolumeRole::OrdinaryBootDisk)
                    };
                    *on != number || state.volume(*volume).is_some_and(|volume| is_awaited(&volume))
                });
            }
        }
    }

    /// The data of a boot disk on a dead host must be in the volume that it becomes.
    fn follow_former_boot_disk(&mut self, object: &ObjectVersions) {
        if let ObjectVersions::Volume { before: None, after: Some(former) } = object
            && let VolumeRole::FormerBootDisk(vm) = former.storage.role
        {
            let volumes = &mut self.storage.expectations.volumes;
            let expected = volumes.remove(&VolumeUid(vm.0));
            volumes.extend(expected.map(|expected| (former.uid(), expected)));
        }
    }

    /// The adoption of an orphan can bring the UID of a deleted VM or volume back, but not what its owner has deleted.
    fn give_up_deleted_disk(&mut self, member: usize, object: &ObjectVersions) {
        let volume = match object {
            ObjectVersions::Vm { before: Some(vm), after: None } => VolumeUid(vm.meta.uid),
            ObjectVersions::Volume { before: Some(volume), after: None } => volume.uid(),
            _ => return,
        };
        if self.members[member].cluster.volume(volume).is_none() {
            self.storage.expectations.volumes.remove(&volume);
        }
    }

    /// A fence has taken a VM from its host. Only a local boot disk that is disposable may be blank afterwards.
    pub(in crate::world) fn give_up_disposable_disk(&mut self, vm: &Vm) {
        let is_disposed = |volume: VolumeUid, is_local: bool| {
            volume.0 == vm.meta.uid && is_local && vm.spec.mobility.protection == Protection::Disposable
        };
        self.storage.expectations.volumes.retain(|volume, (_, host)| !is_disposed(*volume, host.is_some()));
    }

    /// A job has succeeded.
    fn check_copies(&mut self, job: &Job) {
        self.checker.count_event(EventGroup::Storage, job_kind(job));
        let start = self.storage.expectations.job_starts.remove(&job.meta.uid);
        let Some((last_write, at_start)) = start.filter(|_| self.restored_at == 0) else { return };
        for (copy, at_start) in job.copies.iter().zip(at_start) {
            let is_move = matches!(job.action, JobAction::Move { .. } | JobAction::MoveVm);
            let expected = if is_move { self.storage.expectations.of_source(copy) } else { at_start };
            // A snapshot or a clone may show any moment of its job.
            let is_later =
                |content: Content| !is_move && content.write > last_write && content.volume == copy.source_volume;
            let actual = self.content_of(&copy.target);
            let Some(content) =
                actual.filter(|actual| expected.is_none_or(|expected| expected == *actual) || is_later(*actual))
            else {
                let details =
                    format_args!("the job to {} has written {actual:?}; expected {expected:?}", job.description);
                return self.checker.record_violation(NO_DATA_LOST, details);
            };
            let host = self.key_of(&copy.target).and_then(|key| key.host);
            match copy.target_volume {
                Some(volume) => drop(self.storage.expectations.volumes.insert(volume, (content, host))),
                None => drop(self.storage.expectations.snapshots.insert(copy.target.id, content)),
            }
        }
    }

    /// Checks every volume and snapshot of a cluster that has converged, also those that no guest has opened again.
    pub(in crate::world) fn check_all_data(&mut self) {
        let (state, expectations) = (self.latest_state(), &self.storage.expectations);
        let volumes = expectations
            .volumes
            .iter()
            .filter_map(|(uid, (content, _))| Some((state.volume_file(&*state.volume(*uid)?)?, *content)));
        let disks = state.storage.snapshots.values().flat_map(|snapshot| snapshot.unpack().disks);
        let snapshots = disks.filter_map(|disk| Some((disk.file.clone(), *expectations.snapshots.get(&disk.file.id)?)));
        let wrong = volumes.chain(snapshots).find(|(file, expected)| self.content_of(file) != Some(*expected));
        if let Some((file, expected)) = wrong.filter(|_| self.restored_at == 0) {
            let actual = self.content_of(&file);
            self.checker.record_violation(NO_DATA_LOST, format_args!("{file:?} has {actual:?}; expected {expected:?}"));
        }
    }

    /// Finds a file that nothing refers to. A restore forgets files, and so does giving up their host.
    pub(in crate::world) fn find_leftover_file(&self) -> Option<String> {
        let state = self.latest_state();
        let boot_disks = state.vms.values().filter_map(|vm| state.volume_file(&state.boot_disk(vm)));
        let used: Vec<_> = state.all_files().chain(boot_disks).filter_map(|file| self.key_of(&file)).collect();
        let is_forgotten =
            |file: &FileKey| file.host.is_some_and(|host| self.storage.expectations.given_up_hosts.contains(&host));
        // A disk that a migration has left on its dead source keeps the layers of the snapshots that have gone to the target.
        let former_volumes = state.volumes.values().filter(|volume| volume.meta.name.as_str().starts_with("former-"));
        let former_disks: Vec<_> =
            former_volumes.filter_map(|volume| self.key_of(&state.volume_file(volume)?)).collect();
        let is_part_of_former_disk =
            |file: &FileKey| former_disks.iter().any(|disk| self.storage.trees.is_copied_snapshot_of(file, disk));
        let mut unused = self.storage.files.keys().filter(|file| !used.contains(file));
        let leftover = unused.find(|file| !is_forgotten(file) && !is_part_of_former_disk(file));
        leftover.filter(|_| self.restored_at == 0).map(|file| format!("nothing refers to {file:?}"))
    }
}

fn job_kind(job: &Job) -> &'static str {
    match job.action {
        JobAction::Snapshot { .. } if job.copies.iter().any(|copy| copy.target.series.is_some()) => "backup written",
        JobAction::Snapshot { .. } => "snapshot written",
        JobAction::Restore if job.files().any(|file| file.series.is_some()) => "backup restored",
        JobAction::Restore => "snapshot restored",
        JobAction::Fill { new_vm: Some(_) } => "VM cloned",
        JobAction::Fill { new_vm: None } => "volume copied",
        JobAction::Move { .. } => "volume moved",
        JobAction::MoveVm => "VM moved",
        JobAction::Verify => "backup verified",
        JobAction::Import { .. } | JobAction::Delete { .. } | JobAction::Merge { .. } | JobAction::Stream { .. } => {
            "other job"
        }
    }
}
