//! Lists the backups of a pool, and stores their descriptions (invariant: A backup pool describes itself).

use std::collections::BTreeSet;
use std::sync::Mutex;

use berth_frame::FrameError;
use berth_model::session::UserData;
use berth_model::storage::{BackupDescription, FoundBackup};
use berth_model::{Bytes, Name, Timestamp, Uid};
use serde::{Deserialize, Serialize};

use crate::repository::{NEVER_CANCELLED, Store, load_manifest, lock, manifest_key, manifest_prefix};
use crate::{BackupError, BackupId, Repository};

const KIND: u16 = 0x0602;
const VERSION: u16 = 1;
/// Each takes two requests, and a distant store answers them all within a minute.
const SERIES_PER_PAGE: usize = 500;

/// Disks, each with whether a description is beside it; and their last series, if more follow.
type Page = (Vec<(BackupId, bool)>, Option<Uid>);

/// Version 1. **Stored formats are frozen.**
#[derive(Serialize, Deserialize)]
struct StoredDescription {
    project: Name,
    name: Name,
    created_at: Timestamp,
    /// Label, series and ID.
    disks: Vec<(String, Uid, Uid)>,
    record: Vec<u8>,
    seed: Option<UserData>,
}

impl Repository {
    /// Lists the disks of some series that follow this one.
    pub fn list(&self, after: Option<Uid>) -> Result<Page, BackupError> {
        let page = self.list_series(&*self.open(&NEVER_CANCELLED)?, after)?;
        // Everything looks missing in a directory that was unmounted meanwhile.
        self.check_marker()?;
        Ok(page)
    }

    pub(crate) fn list_series(&self, store: &dyn Store, after: Option<Uid>) -> Result<Page, BackupError> {
        let all: BTreeSet<Uid> = store.directories("series/")?.iter().filter_map(|name| name.parse().ok()).collect();
        let page: Vec<Uid> = all.into_iter().filter(|series| Some(*series) > after).take(SERIES_PER_PAGE).collect();
        let listed = Mutex::new(Vec::new());
        self.in_parallel(&page, &NEVER_CANCELLED, |store, &series| {
            let backups = ids_below(store, &manifest_prefix(series))?;
            let described = ids_below(store, &description_prefix(series))?;
            lock(&listed)
                .extend(backups.into_iter().map(|backup| (BackupId { series, backup }, described.contains(&backup))));
            Ok(())
        })?;
        let mut listed = std::mem::take(&mut *lock(&listed));
        listed.sort_unstable();
        Ok((listed, page.get(SERIES_PER_PAGE - 1).copied()))
    }

    /// What is known about those of these disks that exist. Damage to one does not hide the others.
    pub fn read(&self, disks: &[BackupId], with_seed: bool) -> Result<Vec<FoundBackup>, BackupError> {
        self.check_marker()?;
        let all = Mutex::new(Vec::new());
        self.in_parallel(disks, &NEVER_CANCELLED, |store, &id| {
            let mut damage = None;
            let size = match load_manifest(store, id) {
                Err(BackupError::NotFound(_)) => return Ok(()),
                result => unless_damaged(result, &mut damage)?.map(|(manifest, _)| Bytes(manifest.layout.size)),
            };
            let mut description = unless_damaged(load_description(store, id), &mut damage)?.flatten();
            if let Some(description) = description.as_mut().filter(|_| !with_seed) {
                description.seed = None;
            }
            let written_at = store.written_at(&manifest_key(id))?;
            lock(&all).push(FoundBackup { id, size, written_at, description, damage });
            Ok(())
        })?;
        let mut all = std::mem::take(&mut *lock(&all));
        all.sort_by_key(|found| found.id);
        Ok(all)
    }

    pub fn write_description(&self, description: &BackupDescription) -> Result<(), BackupError> {
        let BackupDescription { project, name, created_at, disks, record, seed } = description.clone();
        let &(_, first) = disks.first().ok_or_else(|| BackupError::Invalid("the backup has no disk".to_owned()))?;
        let disks = disks.into_iter().map(|(label, id)| (label, id.series, id.backup)).collect();
        let stored = StoredDescription { project, name, created_at, disks, record, seed };
        let bytes = berth_frame::encode_value(KIND, VERSION, &stored)
            .map_err(|error| BackupError::Invalid(error.to_string()))?;
        let store = self.open_for_writing(&NEVER_CANCELLED)?;
        store.put(&description_key(first), bytes)?;
        // The user data of a backup that was deleted meanwhile must not stay.
        if store.get(&manifest_key(first))?.is_none() {
            store.delete(&description_key(first))?;
        }
        Ok(())
    }
}

fn unless_damaged<T>(result: Result<T, BackupError>, damage: &mut Option<String>) -> Result<Option<T>, BackupError> {
    match result {
        Err(BackupError::Damaged(reason) | BackupError::Invalid(reason)) => {
            *damage = Some(reason);
            Ok(None)
        }
        result => result.map(Some),
    }
}

fn ids_below(store: &dyn Store, prefix: &str) -> Result<BTreeSet<Uid>, BackupError> {
    let mut ids = BTreeSet::new();
    store.list(prefix, &mut |key| ids.extend(key.strip_prefix(prefix).and_then(|id| id.parse::<Uid>().ok())))?;
    Ok(ids)
}

fn description_prefix(series: Uid) -> String {
    format!("series/{series}/descriptions/")
}

pub(crate) fn description_key(id: BackupId) -> String {
    format!("{}{}", description_prefix(id.series), id.backup)
}

pub(crate) fn load_description(store: &dyn Store, id: BackupId) -> Result<Option<BackupDescription>, BackupError> {
    let Some(bytes) = store.get(&description_key(id))? else { return Ok(None) };
    let StoredDescription { project, name, created_at, disks, record, seed } =
        berth_frame::decode_value(KIND, VERSION, &bytes).map_err(|error| match error {
            FrameError::UnexpectedRecord { kind: KIND, version, .. } => BackupError::Invalid(format!(
                "its description has format version {version}, which needs a newer release"
            )),
            error => BackupError::Damaged(format!("its description is unreadable ({error})")),
        })?;
    let disks: Vec<_> = disks.into_iter().map(|(label, series, backup)| (label, BackupId { series, backup })).collect();
    if disks.first().is_none_or(|(_, first)| *first != id) {
        return Err(BackupError::Damaged(format!("its description belongs to backup {name}")));
    }
    Ok(Some(BackupDescription { project, name, created_at, disks, record, seed }))
}
