//! Compares the list of backups in the state with a pool. It removes no file.
//!
//! | a backup is | then |
//! |---|---|
//! | only in the pool | it is imported; a disk without a description becomes a backup of its own |
//! | only in the state | it is marked as damaged, or forgotten if another cluster owns the pool |
//! | in both, without a description | it gets one |

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use berth_model::storage::{BackupAction, BackupAnswer, BackupId, DiskFile, FoundBackup, Pool, Snapshot};
use berth_state::storage::{BackupCommand, BackupRef, StorageCommand};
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
    /// Each with whether a description is beside it.
    listed: BTreeMap<BackupId, bool>,
    /// The call for the next part of the list; none once that is complete.
    listing: Option<BackupAction>,
    /// Disks that a backup with a description or a job has.
    known: BTreeSet<BackupId>,
    /// Disks that are backups of their own until a description names them.
    bare: BTreeMap<BackupId, BackupRef>,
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
            bare: BTreeMap::new(),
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
                return Next::Call(BackupAction::Describe(describe(view, seal, backup)));
            }
        }
        Next::Done
    }

    pub(crate) fn receive(&mut self, view: &Cluster, answer: BackupAnswer) {
        if self.listing.is_none() {
            return self.import(&answer.found);
        }
        self.listed.extend(answer.listed);
        self.listing = answer.next.map(|last| BackupAction::List { after: Some(last) });
        if self.listing.is_none() {
            self.find_unknown(view);
            self.find_missing();
        }
    }

    /// A backup that was created or deleted while the pool was listed is not unknown.
    fn find_unknown(&mut self, view: &Cluster) {
        let name = &self.pool.meta.name;
        for backup in self.before.backups_in(name).chain(view.backups_in(name)) {
            if backup.facts.is_bare {
                self.bare.extend(backup.backup_ids().map(|id| (id, BackupRef::of(backup))));
            } else {
                self.known.extend(backup.backup_ids());
            }
        }
        let new_jobs = view.storage.jobs.values().filter(|job| job.meta.revision > self.before.revision);
        let files = self.before.running_jobs().chain(new_jobs).flat_map(|job| job.files());
        self.known.extend(files.filter(|file| file.pool == *name).filter_map(DiskFile::backup_id));
        for (id, is_described) in self.listed.iter().filter(|(id, _)| !self.known.contains(id)) {
            if *is_described {
                self.unread.push_front(*id);
            } else if !self.bare.contains_key(id) {
                self.unread.push_back(*id);
            }
        }
    }

    fn find_missing(&mut self) {
        for backup in self.before.backups_in(&self.pool.meta.name).filter(|backup| backup.is_written()) {
            let missing: Vec<_> = backup.backup_ids().filter(|id| !self.listed.contains_key(id)).collect();
            if self.pool.is_read_only() && missing.len() == backup.disks.len() {
                self.commands.push_back(BackupCommand::Forget { backup: BackupRef::of(backup) }.into());
                continue;
            }
            for id in missing.iter().filter(|id| !backup.damage.contains_key(&id.backup)) {
                let (project, name) = (backup.meta.project.clone(), backup.meta.name.clone());
                let (damage, expect) = (Some(MISSING.into()), Precondition::default());
                self.commands
                    .push_back(StorageCommand::NoteDamage { project, name, file: id.backup, damage, expect }.into());
            }
            let lacks_description = backup.backup_ids().next().and_then(|id| self.listed.get(&id)) == Some(&false);
            if lacks_description && !backup.facts.is_bare && !self.pool.is_only_read() {
                self.undescribed.push(BackupRef::of(backup));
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
                bare_backup(&self.pool.meta.name, found).filter(|_| !self.bare.contains_key(&found.id))
            {
                self.add(backup, found);
            }
        }
    }

    /// A disk belongs to one backup, or the deletion of one would damage another.
    fn add(&mut self, mut backup: Snapshot, first: &FoundBackup) {
        let ids: Vec<_> = backup.backup_ids().collect();
        if ids.iter().any(|id| self.known.contains(id)) {
            return;
        }
        // This may be a copy of the pool in which it was verified.
        backup.facts.verified_at = None;
        backup.damage =
            ids.iter().filter(|id| !self.listed.contains_key(id)).map(|id| (id.backup, MISSING.into())).collect();
        if first.size.is_none() {
            backup.damage.insert(first.id.backup, "its manifest is unreadable".into());
        }
        let replaces = ids.iter().filter_map(|id| self.bare.remove(id)).collect();
        self.commands
            .push_back(BackupCommand::Import { pool: self.pool.meta.uid, backup: Box::new(backup), replaces }.into());
        self.known.extend(ids);
    }
}
