//! Backups of the etcd of guest clusters, in parts. A backup is complete when it has its description.

use berth_model::session::UserData;
use berth_model::storage::EtcdAction;
use berth_model::{Timestamp, Uid};

use crate::repository::{NEVER_CANCELLED, Purpose, Store};
use crate::{BackupError, Repository};

pub(crate) const DESCRIPTION: &str = "description";

impl Repository {
    /// Returns the files that the action has read.
    pub fn run_etcd_action(&self, cluster: Uid, action: &EtcdAction) -> Result<Vec<UserData>, BackupError> {
        let prefix = format!("etcd/{cluster}/");
        let key_of = |saved_at: Timestamp, part: Option<u32>| match part {
            Some(part) => format!("{prefix}{}/{part}", saved_at.as_millis()),
            None => format!("{prefix}{}/{DESCRIPTION}", saved_at.as_millis()),
        };
        match action {
            EtcdAction::List => descriptions(&*self.open(&NEVER_CANCELLED)?, &prefix),
            EtcdAction::Read { saved_at, part } => {
                let key = key_of(*saved_at, Some(*part));
                let data = read(&*self.open(&NEVER_CANCELLED)?, &key)?;
                Ok(vec![data.ok_or_else(|| BackupError::Damaged(format!("{key} is missing")))?])
            }
            EtcdAction::Write { saved_at, part, data } => {
                let compressed = zstd::bulk::compress(&data.0, zstd::DEFAULT_COMPRESSION_LEVEL)
                    .map_err(|error| BackupError::Store(format!("cannot compress a part: {error}")))?;
                self.open_for_writing(&NEVER_CANCELLED)?.put(&key_of(*saved_at, *part), compressed)?;
                Ok(Vec::new())
            }
            EtcdAction::Prune { before, kept } => {
                let is_garbage = |time: Timestamp| time < *before && !kept.contains(&time);
                prune(&*self.open_for_writing(&NEVER_CANCELLED)?, &prefix, is_garbage)?;
                Ok(Vec::new())
            }
        }
    }
}

fn read(store: &dyn Store, key: &str) -> Result<Option<UserData>, BackupError> {
    let Some(compressed) = store.get(key)? else { return Ok(None) };
    let data = zstd::bulk::decompress(&compressed, EtcdAction::PART_BYTES);
    Ok(Some(UserData(data.map_err(|error| BackupError::Damaged(format!("{key} cannot be decompressed: {error}")))?)))
}

fn descriptions(store: &dyn Store, prefix: &str) -> Result<Vec<UserData>, BackupError> {
    let (mut keys, mut found) = (Vec::new(), Vec::new());
    store.list(prefix, &mut |key| keys.extend(key.ends_with(DESCRIPTION).then(|| key.to_owned())))?;
    for key in keys {
        match read(store, &key) {
            Ok(description) => found.extend(description),
            // One damaged backup must not hide the others.
            Err(BackupError::Damaged(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

fn prune(store: &dyn Store, prefix: &str, is_garbage: impl Fn(Timestamp) -> bool) -> Result<(), BackupError> {
    let time_of = |key: &str| key.strip_prefix(prefix)?.split_once('/')?.0.parse().ok().map(Timestamp::from_millis);
    let mut garbage = Vec::new();
    store.list(prefix, &mut |key| garbage.extend(time_of(key).is_some_and(&is_garbage).then(|| key.to_owned())))?;
    // After a crash, no backup must look complete that is not.
    garbage.sort_by_key(|key| !key.ends_with(DESCRIPTION));
    garbage.iter().try_for_each(|key| store.delete(key))?;
    store.prune(prefix, &|key| {
        if time_of(key).is_some_and(&is_garbage) { Purpose::Deleted } else { Purpose::MayBeNeeded }
    });
    Ok(())
}
