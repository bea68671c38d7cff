//! Backups of the state of a cluster, in parts. The last part has another name, which shows that the state is complete.

use std::collections::BTreeSet;
use std::io::Write;

use berth_model::Timestamp;
use berth_model::storage::StatePart;

use crate::repository::{NEVER_CANCELLED, Purpose, Store};
use crate::{BackupError, Repository};

pub(crate) const LAST_SUFFIX: &str = "-last";

/// A complete state in a pool.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SavedState {
    pub saved_at: Timestamp,
    /// Names the cluster and the schedule.
    pub series: String,
    last_index: u32,
}

impl Repository {
    /// After the last part, earlier states of the series are removed unless its retention keeps them.
    pub fn save_state(&self, part: &StatePart) -> Result<(), BackupError> {
        let StatePart { series, saved_at, index, data, retention, time_zone } = part;
        if series.is_empty() || !series.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return Err(BackupError::Invalid("the series of the state has an invalid name".to_owned()));
        }
        let store = self.open_for_writing(&NEVER_CANCELLED)?;
        store.put(&part_key(series, *saved_at, *index, retention.is_some()), data.0.clone())?;
        let Some(retention) = retention else { return Ok(()) };
        let prefix = format!("states/{series}/");
        let mut times: Vec<_> = complete_states(&*store, &prefix)?.iter().rev().map(|state| state.saved_at).collect();
        // A state from a clock that was ahead takes no place of a rule.
        times.retain(|time| time <= saved_at);
        let kept = times.iter().zip(retention.keeps(&times, time_zone)).filter(|(_, is_kept)| *is_kept);
        let kept: BTreeSet<Timestamp> = kept.map(|(time, _)| *time).collect();
        let mut garbage = Vec::new();
        store.list(&prefix, &mut |key| {
            if parse_key(key).is_some_and(|(_, time, _)| time < *saved_at && !kept.contains(&time)) {
                garbage.push(key.to_owned());
            }
        })?;
        // After a crash, no state must look complete that is not.
        garbage.sort_by_key(|key| !key.ends_with(LAST_SUFFIX));
        garbage.iter().try_for_each(|key| store.delete(key))?;
        store.prune(&prefix, &|key| {
            if garbage.iter().any(|deleted| deleted == key) { Purpose::Deleted } else { Purpose::MayBeNeeded }
        });
        Ok(())
    }

    /// The saved states of the cluster in this pool, oldest first.
    pub fn states(&self) -> Result<BTreeSet<SavedState>, BackupError> {
        complete_states(&*self.open(&NEVER_CANCELLED)?, "states/")
    }

    /// Writes the file of `berth cluster backup`, which has a checksum of its own.
    pub fn extract_state(&self, state: &SavedState, mut file: impl Write) -> Result<(), BackupError> {
        let store = self.open(&NEVER_CANCELLED)?;
        for index in 0..=state.last_index {
            let key = part_key(&state.series, state.saved_at, index, index == state.last_index);
            let data = store.get(&key)?.ok_or_else(|| BackupError::Damaged(format!("{key} is missing")))?;
            file.write_all(&data).map_err(|error| BackupError::Store(format!("cannot write the file: {error}")))?;
        }
        Ok(())
    }
}

fn part_key(series: &str, saved_at: Timestamp, index: u32, is_last: bool) -> String {
    format!("states/{series}/{}/{index}{}", saved_at.as_millis(), if is_last { LAST_SUFFIX } else { "" })
}

/// Series, time and name of a part.
fn parse_key(key: &str) -> Option<(&str, Timestamp, &str)> {
    let (series, rest) = key.strip_prefix("states/")?.split_once('/')?;
    let (time, part) = rest.split_once('/')?;
    Some((series, Timestamp::from_millis(time.parse().ok()?), part))
}

fn complete_states(store: &dyn Store, prefix: &str) -> Result<BTreeSet<SavedState>, BackupError> {
    let state_of = |key: &str| {
        let (series, saved_at, part) = parse_key(key)?;
        let last_index = part.strip_suffix(LAST_SUFFIX)?.parse().ok()?;
        Some(SavedState { saved_at, series: series.to_owned(), last_index })
    };
    let mut states = BTreeSet::new();
    store.list(prefix, &mut |key| states.extend(state_of(key)))?;
    Ok(states)
}
