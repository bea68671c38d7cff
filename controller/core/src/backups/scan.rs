//! Compares the list of backups in the state with a pool. It removes no file.
//!
//! | a backup is | then |
//! |---|---|
//! | only in the pool | it is imported; a disk without a description becomes a backup of its own |
//! | only in the state | it is marked as damaged, or forgotten if another cluster owns the pool |
//! | in both, without a description | it gets one |

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use berth_model::storage::{BackupAction, BackupAnswer, BackupId, DiskFile, FoundBackup, Pool, Snapshot};
use berth_model::{Uid, VolumeUid};
use berth_state::storage::{BackupCommand, BackupRef, PackedSnapshot, StorageCommand};
use berth_state::{Body, Cluster, Precondition};

use super::description::{bare_backup, decode, describe};
use crate::ports::Seal;

/// The largest records of so many fit into one answer.
const DISKS_PER_READ: usize = 32;
const MISSING: &str = "its manifest is missing";

#[derive(Debug)]
pub(crate) enum Next {
    Call(BackupAction),
    Propose(Body),
    Done,
}

pub(crate) struct Scan {
    pub(crate) pool: Pool,
    /// From before the pool was listed. Only what was written by then can be missing.
    before: Cluster,
    /// From the end of the list.
    after: Cluster,
    /// Only the differences are kept, because a pool may have millions of disks.
    listed_series: BTreeSet<Uid>,
    missing: BTreeSet<BackupId>,
    /// What is listed, but was in no backup with a description; each with whether a description is beside it.
    listed: BTreeMap<BackupId, bool>,
    /// The call for the next part of the list; none once that is complete.
    listing: Option<BackupAction>,
    /// Disks of jobs, and of the backups that this scan imports.
    known: BTreeSet<BackupId>,
    /// Those with a description come first.
    unread: VecDeque<BackupId>,
    undescribed: Vec<BackupRef>,
    commands: VecDeque<Body>,
}

impl Scan {
    pub(crate) fn new(view: &Cluster, pool: &Pool) -> Self {
        Self {
            pool: pool.clone(),
            before: view.clone(),
            listed: BTreeMap::new(),
            listing: Some(BackupAction::List { after: None }),
            known: BTreeSet::new(),
            after: Cluster::default(),
            listed_series: BTreeSet::new(),
            missing: BTreeSet::new(),
            unread: VecDeque::new(),
            undescribed: Vec::new(),
            commands: VecDeque::new(),
        }
    }

    /// The answer to a call must be passed to [`Self::receive`] before this is called again.
    pub(crate) fn advance(&mut self, view: &Cluster, seal: &dyn Seal) -> Next {
        if let Some(listing) = &self.listing {
            return Next::Call(listing.clone());
        }
        if let Some(command) = self.commands.pop_front() {
            return Next::Propose(command);
        }
        let unread = std::iter::from_fn(|| self.unread.pop_front());
        let disks: Vec<_> = unread.filter(|id| !self.known.contains(id)).take(DISKS_PER_READ).collect();
        if !disks.is_empty() {
            return Next::Call(BackupAction::Read { disks, with_seed: false });
        }
        if std::mem::take(&mut self.pool.backups.is_being_read) {
            return Next::Propose(BackupCommand::NotePoolRead { pool: self.pool.meta.uid }.into());
        }
        while let Some(BackupRef { project, name, uid, .. }) = self.undescribed.pop() {
            if let Some(backup) = view.snapshot(&project, &name).filter(|backup| backup.meta.uid == uid) {
                return Next::Call(BackupAction::Describe(describe(view, seal, &backup)));
            }
        }
        Next::Done
    }

    pub(crate) fn receive(&mut self, view: &Cluster, answer: BackupAnswer) {
        if self.listing.is_none() {
            return self.import(&answer.found);
        }
        self.compare(answer.listed.into_iter().collect());
        self.listing = answer.next.map(|last| BackupAction::List { after: Some(last) });
        if self.listing.is_none() {
            self.find_unknown(view);
            self.find_missing();
        }
    }

    /// A part of the list has whole series.
    fn compare(&mut self, mut listed: BTreeMap<BackupId, bool>) {
        let all_series: BTreeSet<Uid> = listed.keys().map(|id| id.series).collect();
        for (backup, id) in all_series.iter().flat_map(|series| in_series(&self.before, &self.pool, *series)) {
            let is_described = if backup.is_bare() { listed.get(&id).copied() } else { listed.remove(&id) };
            let may_describe = backup.is_written() && !backup.is_bare() && !self.pool.is_only_read();
            match is_described {
                None => self.missing.extend([id]),
                Some(false) if may_describe && backup.backup_ids().next() == Some(id) => {
                    self.undescribed.push(backup.to_ref());
                }
                Some(_) => {}
            }
        }
        self.listed.extend(listed);
        self.listed_series.extend(all_series);
    }

    /// The backups of the state that have a disk. One that was created or deleted while the pool was listed counts.
    fn owners(&self, id: BackupId) -> impl Iterator<Item = &PackedSnapshot> {
        let all = [&self.after, &self.before].into_iter().flat_map(move |view| in_series(view, &self.pool, id.series));
        all.filter(move |(_, other)| *other == id).map(|(backup, _)| backup)
    }

    fn is_known(&self, id: BackupId) -> bool {
        self.known.contains(&id) || self.owners(id).any(|backup| !backup.is_bare())
    }

    /// A disk is a backup of its own until a description names it.
    fn bare_owner(&self, id: BackupId) -> Option<BackupRef> {
        self.owners(id).find(|backup| backup.is_bare()).map(PackedSnapshot::to_ref)
    }

    fn find_unknown(&mut self, view: &Cluster) {
        self.after = view.clone();
        let name = &self.pool.meta.name;
        let new_jobs = view.storage.jobs.values().filter(|job| job.meta.revision > self.before.revision);
        let files = self.before.running_jobs().chain(new_jobs).flat_map(|job| job.files());
        self.known.extend(files.filter(|file| file.pool == *name).filter_map(DiskFile::backup_id));
        for (id, is_described) in &self.listed {
            if self.is_known(*id) {
                continue;
            }
            if *is_described {
                self.unread.push_front(*id);
            } else if self.bare_owner(*id).is_none() {
                self.unread.push_back(*id);
            }
        }
    }

    fn find_missing(&mut self) {
        let with_gaps: BTreeSet<Uid> = self.missing.iter().map(|id| id.series).collect();
        let is_missing = |id: &BackupId| self.missing.contains(id) || !self.listed_series.contains(&id.series);
        let all_series = self.before.snapshots_by_volume().keys().map(|volume| volume.0);
        let incomplete = all_series.filter(|series| with_gaps.contains(series) || !self.listed_series.contains(series));
        for (backup, id) in incomplete.flat_map(|series| in_series(&self.before, &self.pool, series)) {
            let missing: Vec<_> = backup.backup_ids().filter(is_missing).collect();
            // A backup comes once for each of its disks.
            if !backup.is_written() || missing.first() != Some(&id) {
                continue;
            }
            if self.pool.is_read_only() && missing.len() == backup.volumes().count() {
                self.commands.push_back(BackupCommand::Forget { backup: backup.to_ref() }.into());
                continue;
            }
            for id in missing.iter().filter(|id| !backup.damage().contains_key(&id.backup)) {
                let (project, name) = backup.key();
                let (damage, expect) = (Some(MISSING.into()), Precondition::default());
                self.commands
                    .push_back(StorageCommand::NoteDamage { project, name, file: id.backup, damage, expect }.into());
            }
        }
    }

    fn import(&mut self, all: &[FoundBackup]) {
        for found in all {
            let problem = match found.description.as_ref().map(decode) {
                Some(Ok(saved)) => {
                    self.add(saved.backup, found);
                    continue;
                }
                Some(Err(problem)) => Some(problem),
                None => found.damage.clone(),
            };
            if let Some(problem) = problem {
                tracing::warn!(pool = %self.pool.meta.name, disk = %found.id.backup, problem, "a backup is damaged");
            }
        }
        for found in all {
            if let Some(backup) =
                bare_backup(&self.pool.meta.name, found).filter(|_| self.bare_owner(found.id).is_none())
            {
                self.add(backup, found);
            }
        }
    }

    /// A disk belongs to one backup, or the deletion of one would damage another.
    fn add(&mut self, mut backup: Snapshot, first: &FoundBackup) {
        let ids: Vec<_> = backup.backup_ids().collect();
        if ids.iter().any(|id| self.is_known(*id)) {
            return;
        }
        // This may be a copy of the pool in which it was verified.
        backup.facts.verified_at = None;
        // This cluster may be about to restore the VM.
        backup.facts.vm_deleted_at = None;
        backup.damage =
            ids.iter().filter(|id| !self.listed.contains_key(id)).map(|id| (id.backup, MISSING.into())).collect();
        if first.size.is_none() {
            backup.damage.insert(first.id.backup, "its manifest is unreadable".into());
        }
        let replaces = ids.iter().filter_map(|id| self.bare_owner(*id)).collect();
        self.commands
            .push_back(BackupCommand::Import { pool: self.pool.meta.uid, backup: Box::new(backup), replaces }.into());
        self.known.extend(ids);
    }
}

/// The backups of a volume in a pool, each with the ID of that disk.
fn in_series<'a>(view: &'a Cluster, pool: &Pool, series: Uid) -> impl Iterator<Item = (&'a PackedSnapshot, BackupId)> {
    let backups =
        view.snapshots_of_volume(VolumeUid(series)).filter(|backup| backup.backup_pool() == Some(&pool.meta.name));
    backups.filter_map(move |backup| Some((backup, backup.backup_ids().find(|id| id.series == series)?)))
}
