//! What all labs on a machine share: their numbers, and the kernel's pool of hugepages.
//!
//! A lab reserves its number with a lock on `/run/berth-lab/N.lock` while a process owns or changes it, and with the
//! record `N.json` next to it while it is kept without an owner. A lock ends with its process, however that ends. So if
//! there is no lock, a record of an incomplete or owned lab belongs to a crashed lab, and the next process removes that
//! lab.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use crate::error::{Error, IoContext as _, Result};
use crate::plan::MAX_LABS;
use crate::process::{ProcessIdentity, poll};
use crate::up::available_memory;

/// Directory where labs are registered.
pub(crate) const REGISTRY_DIR: &str = "/run/berth-lab";

const NR_HUGEPAGES_PATH: &str = "/proc/sys/vm/nr_hugepages";

/// Extensions of the files of a lab: the record, a record that is being written, and the lock, which is removed last.
const LAB_FILE_EXTENSIONS: [&str; 3] = ["json", PARTIAL_FILE_EXTENSION, "lock"];

/// Extension of files that are being written.
const PARTIAL_FILE_EXTENSION: &str = "new";

/// What is registered about a lab.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LabRecord {
    pub(crate) state_dir: PathBuf,
    /// Whether the lab is kept without an owner.
    pub(crate) keep: bool,
    /// Whether it is complete: false while it is started or taken down.
    pub(crate) whole: bool,
    /// ID of the machine's boot in which it was created.
    pub(crate) boot: String,
    /// The process that holds the lock, or held it last.
    pub(crate) owner: Option<ProcessIdentity>,
}

impl LabRecord {
    /// Whether the lab is running, provided that no process holds its lock.
    fn is_running(&self, boot: &str) -> bool {
        self.keep && self.whole && self.boot == boot
    }
}

/// ID of the machine's current boot.
pub(crate) fn read_boot_id() -> Result<String> {
    let path = "/proc/sys/kernel/random/boot_id";
    fs::read_to_string(path).map(|text| text.trim().to_owned()).with_io_context("read", path)
}

/// The exclusive right to change a lab.
#[derive(Debug)]
pub(crate) struct LabLock {
    pub(crate) number: u8,
    _lock: Flock<File>,
}

/// Locks a file that others may remove meanwhile: the lock counts only if the path still leads to the locked file.
fn lock_file(path: &Path, open: impl Fn() -> io::Result<File>, arg: FlockArg) -> Result<Option<Flock<File>>> {
    loop {
        let file = open().with_io_context("open", path)?;
        let lock = match Flock::lock(file, arg) {
            Ok(lock) => lock,
            Err((_, Errno::EWOULDBLOCK)) => return Ok(None),
            Err((_, Errno::EINTR)) => continue,
            Err((_, error)) => return Err(error).with_io_context("lock", path),
        };
        let same = |now: fs::Metadata, then: fs::Metadata| (now.dev(), now.ino()) == (then.dev(), then.ino());
        if let (Ok(now), Ok(then)) = (fs::metadata(path), lock.metadata())
            && same(now, then)
        {
            return Ok(Some(lock));
        }
    }
}

/// Locks a lab; returns `None` if another process holds the lock.
///
/// If the owner was killed, a child of it that has not yet called `exec` may hold the lock for a moment longer. Then
/// this waits.
pub(crate) fn lock_lab(number: u8) -> Result<Option<LabLock>> {
    let owner_lives = || {
        let owner = read_lab_record(number)?.and_then(|record| record.owner);
        Ok(owner.is_none_or(ProcessIdentity::is_alive))
    };
    let limit = std::time::Duration::from_secs(10);
    let answer = poll(limit, || match try_lock_lab(number) {
        Ok(None) => match owner_lives() {
            Ok(true) => Some(Ok(None)),
            Ok(false) => None,
            Err(error) => Some(Err(error)),
        },
        taken => Some(taken),
    });
    answer.unwrap_or(Ok(None))
}

fn try_lock_lab(number: u8) -> Result<Option<LabLock>> {
    let path = lab_file_path(number, "lock");
    let open = || {
        fs::create_dir_all(REGISTRY_DIR)?;
        OpenOptions::new().create(true).truncate(false).write(true).open(&path)
    };
    Ok(lock_file(&path, open, FlockArg::LockExclusiveNonblock)?.map(|lock| LabLock { number, _lock: lock }))
}

impl LabLock {
    pub(crate) fn read_record(&self) -> Result<Option<LabRecord>> {
        read_lab_record(self.number)
    }

    pub(crate) fn write_record(&self, record: &LabRecord) -> Result<()> {
        store_json(&lab_file_path(self.number, "json"), record)
    }

    /// Releases the number: removes the lab's files while the lock is still held.
    pub(crate) fn unregister(self) -> Result<()> {
        for kind in LAB_FILE_EXTENSIONS {
            remove_file(&lab_file_path(self.number, kind))?;
        }
        Ok(())
    }
}

/// Reads the record of a lab.
pub(crate) fn read_lab_record(number: u8) -> Result<Option<LabRecord>> {
    load_json(&lab_file_path(number, "json"))
}

/// Numbers that have files, in ascending order.
pub(crate) fn registered_numbers() -> Vec<u8> {
    let mut numbers: Vec<u8> = fs::read_dir(REGISTRY_DIR)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.split_once('.')?.0.parse().ok())
        .filter(|number| *number < MAX_LABS)
        .collect();
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}

/// Whether the lab of this lock, just taken, has crashed: it is incomplete, had an owner, or was created before a
/// reboot.
///
/// `None` if there is no record.
pub(crate) fn has_crashed(claim: &LabLock) -> Result<Option<bool>> {
    let boot = read_boot_id()?;
    Ok(claim.read_record()?.map(|record| !record.is_running(&boot)))
}

/// The existing files of a lab in the registry.
pub(crate) fn existing_lab_files(number: u8) -> Vec<PathBuf> {
    LAB_FILE_EXTENSIONS.into_iter().map(|kind| lab_file_path(number, kind)).filter(|path| path.exists()).collect()
}

fn lab_file_path(number: u8, kind: &str) -> PathBuf {
    Path::new(REGISTRY_DIR).join(format!("{number}.{kind}"))
}

/// The lock for what labs share. It is held only for moments, never while a lab waits for something.
#[derive(Debug)]
pub(crate) struct MachineLock {
    _lock: Flock<File>,
}

/// How the hugepages are divided between the machine and its labs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct HugepageReservations {
    boot: String,
    /// Pages that the machine had before the first lab.
    before: u64,
    /// Pages that each lab needs.
    labs: BTreeMap<u8, u64>,
}

impl HugepageReservations {
    fn total_pages(&self) -> u64 {
        self.labs.values().fold(self.before, |sum, pages| sum.saturating_add(*pages))
    }
}

#[expect(clippy::unused_self, reason = "only the holder of the lock may call these methods")]
impl MachineLock {
    /// Waits for the lock.
    pub(crate) fn lock() -> Result<Self> {
        let path = Path::new(REGISTRY_DIR);
        let open = || {
            fs::create_dir_all(path)?;
            File::open(path)
        };
        let lock = lock_file(path, open, FlockArg::LockExclusive)?.expect("a blocking lock is granted");
        Ok(Self { _lock: lock })
    }

    /// Sets the number of hugepages for lab `number`, and the kernel's pool to the sum for all labs.
    ///
    /// The file is written first and contains absolute numbers, so after a crash at any point a repetition leads to the
    /// same result. On an error nothing changes.
    pub(crate) fn set_hugepages(&self, number: u8, pages: u64) -> Result<()> {
        let path = reservations_path();
        let boot = read_boot_id()?;
        let before = load_json::<HugepageReservations>(&path)?.filter(|pool| pool.boot == boot);
        let mut pool = match &before {
            Some(pool) => pool.clone(),
            None if pages == 0 => return remove_file(&path),
            None => HugepageReservations { boot, before: nr_hugepages()?, labs: BTreeMap::new() },
        };
        if pages == 0 {
            pool.labs.remove(&number);
        } else {
            pool.labs.insert(number, pages);
        }
        let desired = pool.total_pages();
        if pages > 0 {
            store_json(&path, &pool)?;
        }
        // Check first: before the kernel provides fewer pages than requested, it would push everything else out of
        // memory.
        let now = nr_hugepages()?;
        let possible = desired.saturating_sub(now).saturating_mul(2 << 20) < available_memory()?;
        let given = if possible { resize_hugepage_pool(desired)? } else { now };
        if given < desired {
            let back = before.as_ref().map_or(pool.before, HugepageReservations::total_pages);
            fs::write(NR_HUGEPAGES_PATH, back.to_string()).with_io_context("write", NR_HUGEPAGES_PATH)?;
            match &before {
                Some(before) => store_json(&path, before)?,
                None => remove_file(&path)?,
            }
            return Err(Error::NotEnoughHugepages { required: desired, provided: given });
        }
        if pool.labs.is_empty() { remove_file(&path) } else { store_json(&path, &pool) }
    }

    /// Hugepages that are reserved for lab `number`.
    pub(crate) fn reserved_hugepages(&self, number: u8) -> Result<u64> {
        Ok(load_json::<HugepageReservations>(&reservations_path())?
            .and_then(|pool| pool.labs.get(&number).copied())
            .unwrap_or(0))
    }

    /// Removes the directories of the registry and of network namespaces if they are empty.
    pub(crate) fn remove_empty_dirs(&self) -> Result<()> {
        // `ip netns add` mounts its directory on itself and never unmounts it.
        let namespaces = Path::new("/run/netns");
        if fs::read_dir(namespaces).is_ok_and(|mut entries| entries.next().is_none()) {
            while nix::mount::umount2(namespaces, nix::mount::MntFlags::MNT_DETACH).is_ok() {}
            remove_dir_if_empty(namespaces)?;
        }
        remove_file(&partial_file_path(&reservations_path()))?;
        remove_dir_if_empty(Path::new(REGISTRY_DIR))
    }
}

fn reservations_path() -> PathBuf {
    Path::new(REGISTRY_DIR).join("hugepages.json")
}

pub(crate) fn nr_hugepages() -> Result<u64> {
    let text = fs::read_to_string(NR_HUGEPAGES_PATH).with_io_context("read", NR_HUGEPAGES_PATH)?;
    text.trim()
        .parse()
        .map_err(|_| io::Error::from(io::ErrorKind::InvalidData))
        .with_io_context("parse", NR_HUGEPAGES_PATH)
}

/// Sets the size of the pool and returns what the kernel provided. If memory is fragmented, compacts it and tries
/// again.
fn resize_hugepage_pool(desired: u64) -> Result<u64> {
    let mut given = nr_hugepages()?;
    for _ in 0..4 {
        if given == desired {
            break;
        }
        fs::write(NR_HUGEPAGES_PATH, desired.to_string()).with_io_context("write", NR_HUGEPAGES_PATH)?;
        let now = nr_hugepages()?;
        if now >= desired {
            return Ok(now);
        }
        given = now;
        // Optional: kernels built without compaction do not have this file.
        drop(fs::write("/proc/sys/vm/compact_memory", "1"));
    }
    Ok(given)
}

pub(crate) fn load_json<T: serde::de::DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|source| Error::DamagedFile { path: path.to_owned(), source }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_io_context("read", path),
    }
}

/// Name of a file while it is being written.
pub(crate) fn partial_file_path(path: &Path) -> PathBuf {
    path.with_extension(PARTIAL_FILE_EXTENSION)
}

/// Replaces a file in one step, so that there is never a partly written one.
pub(crate) fn store_json<T: Serialize>(path: &Path, value: &T) -> Result<()> {
    let text = serde_json::to_vec_pretty(value).expect("the lab's records are plain values with string keys");
    let fresh = partial_file_path(path);
    fs::write(&fresh, text).with_io_context("write", &fresh)?;
    fs::rename(&fresh, path).with_io_context("write", path)
}

pub(crate) fn remove_file(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).with_io_context("remove", path),
        _ => Ok(()),
    }
}

fn remove_dir_if_empty(path: &Path) -> Result<()> {
    match fs::remove_dir(path) {
        Err(error) if ![io::ErrorKind::NotFound, io::ErrorKind::DirectoryNotEmpty].contains(&error.kind()) => {
            Err(error).with_io_context("remove", path)
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlocked_lab_lives_only_if_complete_kept_and_of_this_boot() {
        let record = |keep, whole, boot: &str| {
            let state_dir = PathBuf::from("/srv/lab");
            LabRecord { state_dir, keep, whole, boot: boot.to_owned(), owner: None }.is_running("now")
        };
        assert!(record(true, true, "now"));
        assert!(!record(false, true, "now"), "its owner has ended");
        assert!(!record(true, false, "now"), "its start or removal was interrupted");
        assert!(!record(true, true, "before"), "the machine was restarted");
    }

    #[test]
    fn hugepage_pool_is_initial_pages_plus_those_of_labs() {
        let pool =
            HugepageReservations { boot: String::new(), before: 10, labs: BTreeMap::from([(0, 1024), (3, 512)]) };
        assert_eq!(pool.total_pages(), 1546);
    }
}
