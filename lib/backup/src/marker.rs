//! The marker of a location: which pool may write there, and with which key (invariant: One cluster writes to a backup
//! pool).
//!
//! Without it, backups could fill the empty directory below a missing mount. Release 0.2 takes the marker of an encrypted
//! pool for that of another pool, and so stays out.
//!
//! A restored cluster has the pools of its original, which may still run. If it is told to write there, it notes its era
//! beside the marker, and the latest one counts.

use std::sync::atomic::AtomicBool;

use berth_model::Uid;

use crate::repository::{NEVER_CANCELLED, Purpose, Store};
use crate::{BackupError, Key, Repository};

const MARKER: &str = "berth-backup-pool";
const KEY_LINE: &str = "\nkey ";
/// So many manifests are tried before a location without a marker is said to have another key.
const SAMPLED_MANIFESTS: usize = 8;

impl Repository {
    /// Claims the location for the pool, unless it belongs to another one.
    pub fn write_marker(&self) -> Result<(), BackupError> {
        let store = self.connect_plain(&NEVER_CANCELLED)?;
        if self.read_owner(&*store)?.is_none() {
            self.check_existing_backups()?;
            self.claim(&*store)?;
        }
        self.check_marker()
    }

    /// Claims the location of another pool, whose hosts stop using it.
    pub fn take_over(&self) -> Result<(), BackupError> {
        let store = self.connect_plain(&NEVER_CANCELLED)?;
        if self.read_owner(&*store)?.ok_or_else(missing_marker)? != self.writer()?.as_str() {
            self.claim(&*store)?;
        }
        self.check_marker()
    }

    /// Checks that the location is reachable, has this key and, unless it is only read, belongs to the pool.
    pub fn check_marker(&self) -> Result<(), BackupError> {
        self.open(&NEVER_CANCELLED).map(drop)
    }

    /// Connects and checks the marker.
    pub(crate) fn open<'a>(&'a self, cancel: &'a AtomicBool) -> Result<Box<dyn Store + 'a>, BackupError> {
        let store = self.connect_plain(cancel)?;
        let owner = self.read_owner(&*store)?.ok_or_else(missing_marker)?;
        if self.pool.is_some_and(|pool| pool.as_str() != owner) {
            return Err(BackupError::Marker(
                "the location belongs to another pool, or another cluster has taken it over; run 'berth pool update' with \
                 --take-over, or delete this pool with --keep-backups and create it with --read-only"
                    .to_owned(),
            ));
        }
        if let Some(pool) = self.pool {
            let noted = read_era(&*store, pool)?;
            self.check_era(noted)?;
            if noted < self.era {
                // A full pool must still serve restores and deletions. The next use tries again.
                let _ = store.put(&era_key(pool), format!("{}\n", self.era).into_bytes());
            }
        }
        Ok(self.with_encryption(store))
    }

    /// Fails only if a restored copy of this cluster is known to use the location.
    pub fn check_not_superseded(&self) -> Result<(), BackupError> {
        let Some(pool) = self.pool else { return Ok(()) };
        let store = self.connect_plain(&NEVER_CANCELLED)?;
        self.check_era(read_era(&*store, pool).unwrap_or_default())
    }

    /// The next era may be that of this cluster, if it began while a task was running.
    fn check_era(&self, noted: u64) -> Result<(), BackupError> {
        if noted <= self.era.saturating_add(1) {
            return Ok(());
        }
        Err(BackupError::Marker(
            "a restored copy of this cluster has taken the location over; to get it back, run 'berth pool \
             update' with --take-over"
                .to_owned(),
        ))
    }

    pub(crate) fn open_for_writing<'a>(&'a self, cancel: &'a AtomicBool) -> Result<Box<dyn Store + 'a>, BackupError> {
        self.writer()?;
        self.open(cancel)
    }

    fn writer(&self) -> Result<Uid, BackupError> {
        self.pool.ok_or_else(|| BackupError::Invalid("the pool is read-only".to_owned()))
    }

    /// The UID in the marker. Fails if the marker names another key.
    fn read_owner(&self, store: &dyn Store) -> Result<Option<String>, BackupError> {
        let Some(marker) = store.get(MARKER)? else { return Ok(None) };
        let marker = String::from_utf8_lossy(marker.trim_ascii());
        let (owner, key_id) = marker.split_once(KEY_LINE).map_or((&*marker, None), |(owner, id)| (owner, Some(id)));
        let problem = match (key_id, self.key.as_ref().map(Key::id)) {
            (Some(_), None) => "the location is encrypted; give its key with --key-secret or --key-file",
            (None, Some(_)) => "the location is not encrypted; give no key, or choose an empty location",
            (Some(needed), Some(given)) if needed != given => "wrong key: the location is encrypted with another one",
            _ => return Ok(Some(owner.trim().to_owned())),
        };
        Err(BackupError::Marker(problem.to_owned()))
    }

    /// Backups that have lost their marker must not get one with another key.
    fn check_existing_backups(&self) -> Result<(), BackupError> {
        let store = self.connect(&NEVER_CANCELLED)?;
        let (listed, _) = self.list_series(&*store, None)?;
        let mut sample = listed.iter().take(SAMPLED_MANIFESTS);
        if listed.is_empty() || sample.any(|(id, _)| crate::repository::load_manifest(&*store, *id).is_ok()) {
            return Ok(());
        }
        Err(BackupError::Marker("the location has backups that cannot be read; check the key".to_owned()))
    }

    fn claim(&self, store: &dyn Store) -> Result<(), BackupError> {
        let pool = self.writer()?;
        try_all_requests(store, pool)?;
        let key_line = self.key.as_ref().map_or_default(|key| format!("{KEY_LINE}{}", key.id()));
        store.put(MARKER, format!("{pool}{key_line}\n").into_bytes())
    }
}

fn era_key(pool: Uid) -> String {
    format!("eras/{pool}")
}

/// Hosts that write it at once may leave it empty. It is then written again.
fn read_era(store: &dyn Store, pool: Uid) -> Result<u64, BackupError> {
    let bytes = store.get(&era_key(pool))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&bytes).trim().parse().unwrap_or_default())
}

/// A right that is missing shows now, and not in the first backup or, weeks later, in the first deletion.
fn try_all_requests(store: &dyn Store, pool: Uid) -> Result<(), BackupError> {
    let (name, data) = (format!("probes/{pool}/object"), pool.as_str().as_bytes());
    store.put(&name, data.to_vec())?;
    let is_read = store.get(&name)?.as_deref() == Some(data);
    let mut is_listed = false;
    store.list("probes/", &mut |found| is_listed |= found == name)?;
    is_listed &= store.directories("probes/")?.contains(&pool.to_string());
    store.delete(&name)?;
    let is_deleted = store.get(&name)?.is_none();
    store.prune("probes/", &|_| Purpose::Deleted);
    match [(is_read, "return"), (is_listed, "list"), (is_deleted, "delete")].iter().find(|(works, _)| !works) {
        Some((_, action)) => Err(BackupError::Store(format!(
            "the store does not {action} an object that was just written; check the pool's location"
        ))),
        None => Ok(()),
    }
}

fn missing_marker() -> BackupError {
    BackupError::Marker(format!("the location has no file {MARKER}; check that it is mounted and was not emptied"))
}
