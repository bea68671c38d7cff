//! Makes one repository follow another with the same key (decision 46).
//!
//! A pass keeps nothing in memory for the next one. It writes in the order of a backup, so the copy is a usable pool at any
//! moment, and it verifies each chunk, so that damage does not spread.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use berth_model::image::Sha256Digest;
use berth_model::{Millis, Timestamp};

use crate::catalog::{description_key, load_description};
use crate::damage::ChunkLoader;
use crate::repository::{Purpose, Store, in_parallel_with, load_manifest, manifest_key};
use crate::{BackupError, BackupId, Control, Repository, chunk, etcd, states};

/// Tells since when the source lacks what the copy still has. Only a location that has it loses anything.
const GONE: &str = "copy/gone";
/// These have a directory of parts for each saved state.
const STATE_PREFIXES: [&str; 2] = ["states/", "etcd/"];

/// What a repository has.
#[derive(Default, PartialEq)]
struct Contents {
    /// Each with whether a description is beside it.
    disks: BTreeMap<BackupId, bool>,
    /// By directory: the keys of its parts. The one that makes it complete is the last.
    states: BTreeMap<String, Vec<String>>,
}

struct Pass<'a> {
    source: &'a Repository,
    target: &'a Repository,
    control: Control<'a>,
    written: AtomicU64,
}

impl Repository {
    /// Copies what `source` has. What that has lacked for `keeps_deleted` is deleted, unless `now` is unknown.
    ///
    /// Damage fails the pass only at its end. Progress is what was written, and is also reported before each deletion.
    pub fn follow(
        &self,
        source: &Self,
        now: Option<Timestamp>,
        keeps_deleted: Millis,
        control: Control<'_>,
    ) -> Result<(), BackupError> {
        let pass = Pass { source, target: self, control, written: AtomicU64::new(0) };
        let (present, wanted) = (Contents::of(self, control)?, Contents::of(source, control)?);
        let gone = pass.read_gone(&present)?;
        let copied = pass.copy_missing(&present, &wanted);
        // Old backups go only when the new ones have come, or to make space for them.
        if let (Some(now), Ok(()) | Err(BackupError::NoSpace(_))) = (now, &copied) {
            pass.remove_gone(&present, &wanted, &gone, (now, keeps_deleted))?;
        }
        copied
    }
}

impl Contents {
    fn of(repository: &Repository, control: Control<'_>) -> Result<Self, BackupError> {
        let (store, mut contents, mut after) = (repository.open(control.cancel)?, Self::default(), None);
        for prefix in STATE_PREFIXES {
            store.list(prefix, &mut |key| {
                let (directory, _) = key.rsplit_once('/').unwrap_or_default();
                contents.states.entry(directory.to_owned()).or_default().push(key.to_owned());
            })?;
        }
        for parts in contents.states.values_mut() {
            parts.sort_by_key(|key| completes_state(key));
        }
        loop {
            let (disks, next) = repository.list(after)?;
            contents.disks.extend(disks);
            after = next;
            if after.is_none() {
                return Ok(contents);
            }
        }
    }

    fn has_state(&self, directory: &str) -> bool {
        self.states.get(directory).and_then(|parts| parts.last()).is_some_and(|key| completes_state(key))
    }
}

fn completes_state(key: &str) -> bool {
    key.ends_with(states::LAST_SUFFIX) || key.ends_with(etcd::DESCRIPTION)
}

impl Pass<'_> {
    fn report(&self, written: u64) -> Result<(), BackupError> {
        (self.control.progress)(self.written.fetch_add(written, Ordering::Relaxed) + written, 0);
        if self.control.cancel.load(Ordering::Relaxed) { Err(BackupError::Cancelled) } else { Ok(()) }
    }

    fn open_target(&self) -> Result<Box<dyn Store + '_>, BackupError> {
        self.report(0)?;
        self.target.open_for_writing(self.control.cancel)
    }

    /// A damaged list only delays deletions.
    fn read_gone(&self, present: &Contents) -> Result<BTreeMap<String, u64>, BackupError> {
        let store = self.open_target()?;
        match store.get(GONE) {
            Ok(Some(bytes)) => Ok(serde_json::from_slice(&bytes).unwrap_or_default()),
            Ok(None) if *present != Contents::default() => Err(BackupError::Invalid(
                "the location has backups of its own, which a copy would delete; choose an empty one".into(),
            )),
            Ok(None) | Err(BackupError::Damaged(_)) => store.put(GONE, b"{}".to_vec()).map(|()| BTreeMap::new()),
            Err(error) => Err(error),
        }
    }

    fn copy_missing(&self, present: &Contents, wanted: &Contents) -> Result<(), BackupError> {
        let states = wanted.states.keys().filter(|state| wanted.has_state(state) && !present.has_state(state));
        // Until a backup has its description, another attempt may replace its disks.
        let backups =
            wanted.disks.iter().filter(|(id, is_described)| **is_described && present.disks.get(id) != Some(&true));
        let mut outcome = Ok(());
        for result in states.map(|state| self.copy_state(state)).chain(backups.map(|(id, _)| self.copy_backup(*id))) {
            match result {
                Err(BackupError::Damaged(reason)) => {
                    outcome = Err(BackupError::Store(format!(
                        "{reason}; it was left out, and nothing is deleted until it is repaired or deleted"
                    )));
                }
                Err(BackupError::NotFound(_)) => {
                    outcome = outcome
                        .and_then(|()| Err(BackupError::Store("a backup was deleted before its turn came".into())));
                }
                Err(error) => return outcome.and(Err(error)),
                Ok(()) => {}
            }
        }
        outcome
    }

    fn copy_state(&self, directory: &str) -> Result<(), BackupError> {
        let (from, to, mut parts) = (self.source.open(self.control.cancel)?, self.open_target()?, Vec::new());
        // The first listing may have missed parts that were written during it.
        from.list(&format!("{directory}/"), &mut |key| parts.push(key.to_owned()))?;
        parts.sort_by_key(|key| completes_state(key));
        for key in parts {
            // Retention has just removed it.
            let Some(data) = from.get(&key)? else { break };
            self.report(data.len() as u64)?;
            to.put(&key, data)?;
        }
        Ok(())
    }

    fn copy_backup(&self, first: BackupId) -> Result<(), BackupError> {
        let from = self.source.open(self.control.cancel)?;
        let description = load_description(&*from, first)?.ok_or(BackupError::NotFound(first.backup))?;
        match description.disks.iter().try_for_each(|(_, id)| self.copy_disk(&*from, *id)) {
            Ok(()) => self.target.write_description(&description),
            Err(BackupError::NotFound(_) | BackupError::Damaged(_)) if from.get(&description_key(first))?.is_none() => {
                Err(BackupError::NotFound(first.backup))
            }
            Err(BackupError::NotFound(_) | BackupError::Damaged(_)) => {
                Err(BackupError::Damaged(format!("backup {}/{} is damaged", description.project, description.name)))
            }
            Err(error) => Err(error),
        }
    }

    fn copy_disk(&self, from: &dyn Store, id: BackupId) -> Result<(), BackupError> {
        let (manifest, _) = load_manifest(from, id)?;
        let chunk::Listing { existing, marked } = chunk::list(&*self.open_target()?, id.series)?;
        let all = manifest.chunks.iter().map(|(index, digest)| (Sha256Digest(*digest), manifest.layout.length(*index)));
        let missing: BTreeSet<_> =
            all.filter(|(digest, _)| !existing.contains(digest) || marked.contains(digest)).collect();
        let (loader, cancel) = (ChunkLoader::new(self.source), self.control.cancel);
        let connect = || Ok((self.source.connect(cancel)?, self.target.connect(cancel)?));
        in_parallel_with(&Vec::from_iter(missing), cancel, connect, |(from, to), &(digest, length)| {
            let data = loader.load(&**from, id.series, digest, length)?;
            loader.check()?;
            self.report(chunk::save(&**to, id.series, digest, &data)?)
        })?;
        let to = self.open_target()?;
        to.put(&manifest_key(id), manifest.encode())?;
        // The pass of an earlier leader may have been deleting on another host.
        let existing = chunk::list(&*to, id.series)?.existing;
        if manifest.chunks.iter().all(|(_, digest)| existing.contains(&Sha256Digest(*digest))) {
            return Ok(());
        }
        Err(BackupError::Store("the copy lacks data that was just written; check its store".into()))
    }

    fn remove_gone(
        &self,
        present: &Contents,
        wanted: &Contents,
        before: &BTreeMap<String, u64>,
        (now, keeps_deleted): (Timestamp, Millis),
    ) -> Result<(), BackupError> {
        let mut after = BTreeMap::new();
        let mut is_due = |key: String, must_stay: bool| {
            let since = before.get(&key).copied().map_or(now, Timestamp::from_millis).min(now);
            let is_due = !must_stay && now.since(since) >= keeps_deleted;
            after.extend((!is_due).then_some((key, since.as_millis())));
            is_due
        };
        // A copy that is full or slow may have nothing newer of these.
        let mut behind: BTreeSet<_> = wanted.disks.keys().map(|id| id.series).collect();
        for id in present.disks.keys().filter(|id| wanted.disks.contains_key(id)) {
            behind.remove(&id.series);
        }
        for id in present.disks.keys().filter(|id| !wanted.disks.contains_key(id)) {
            if is_due(manifest_key(*id), behind.contains(&id.series)) {
                self.report(0)?;
                self.target.delete(*id, self.control.cancel)?;
            }
        }
        for (directory, parts) in present.states.iter().filter(|(state, _)| !wanted.states.contains_key(*state)) {
            let series = directory.trim_end_matches(|letter| letter != '/');
            let newer = || wanted.states.keys().filter(|state| state.starts_with(series));
            if is_due(directory.clone(), newer().count() > 0 && !newer().any(|state| present.has_state(state))) {
                let store = self.open_target()?;
                parts.iter().rev().try_for_each(|key| store.delete(key))?;
                store.prune(&format!("{directory}/"), &|_| Purpose::Deleted);
            }
        }
        if after == *before {
            return Ok(());
        }
        self.open_target()?.put(GONE, serde_json::json!(after).to_string().into_bytes())
    }
}
