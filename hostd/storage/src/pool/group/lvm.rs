//! Lists and maps the volumes of a shared group. Only [`super::work`] changes its metadata.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use berth_model::storage::VolumeGroup;
use berth_model::{Bytes, Revision, Uid};

use super::slots::Device as _;
use crate::{StorageError, sparse};

pub(super) const TREE_TAG: &str = "tree.";
pub(super) const RETIRED_TAG: &str = "retired.";
/// The label of LVM, and the header that has the checksum of the present metadata.
const HEADER_BYTES: usize = 8192;
/// A reader can fail while another host writes.
const MAX_READS: usize = 3;

#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) name: String,
    /// Those that this host sees. LVM looks at no other device.
    pub(super) luns: Vec<PathBuf>,
    /// For locks, and for what this boot must remember.
    pub(super) run_dir: PathBuf,
    pub(super) cache: Arc<ListingCache>,
}

#[derive(Debug, Default)]
pub(in crate::pool) struct ListingCache {
    last: Mutex<Option<Arc<Listing>>>,
    reading: Mutex<()>,
    luns: Mutex<BTreeSet<String>>,
}

#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Of all LUNs, from before it was read.
    headers: Vec<u8>,
    pub(super) capacity: Bytes,
    pub(super) free: Bytes,
    pub(super) lacks_lun: bool,
    pub(super) volumes: Vec<LogicalVolume>,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) struct LogicalVolume {
    pub(super) name: String,
    pub(super) size: Bytes,
    pub(super) tree: Option<Uid>,
    pub(super) retired_in: Option<Revision>,
}

impl ListingCache {
    /// With those that others have named, because a VM or a task keeps the list that it has begun with.
    pub(super) fn all_luns(&self, named: &[String]) -> BTreeSet<String> {
        let mut luns = lock(&self.luns);
        luns.extend(named.iter().cloned());
        luns.clone()
    }
}

impl LogicalVolume {
    pub(super) fn is_retired_by(&self, turn: Revision) -> bool {
        self.retired_in.is_some_and(|retired| retired <= turn)
    }
}

impl Listing {
    pub(super) fn in_use(&self) -> impl Iterator<Item = &LogicalVolume> {
        self.volumes.iter().filter(|volume| volume.retired_in.is_none())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.in_use().any(|volume| volume.name == name)
    }

    fn parse(output: &str) -> Option<Self> {
        let mut listing = Self::default();
        for line in output.lines() {
            let [capacity, free, missing, name, size, tags] = line.trim().split('|').collect::<Vec<_>>()[..] else {
                return None;
            };
            let tag = |prefix| tags.split(',').find_map(|tag| tag.strip_prefix(prefix));
            (listing.capacity, listing.free) = (Bytes(capacity.parse().ok()?), Bytes(free.parse().ok()?));
            listing.lacks_lun = missing != "0";
            listing.volumes.push(LogicalVolume {
                name: name.into(),
                size: Bytes(size.parse().ok()?),
                tree: tag(TREE_TAG).and_then(|tree| tree.parse().ok()),
                retired_in: tag(RETIRED_TAG).and_then(|turn| turn.parse().ok()).map(Revision),
            });
        }
        Some(listing)
    }
}

impl Group {
    pub(super) fn directory(&self) -> PathBuf {
        Path::new("/dev").join(&self.name)
    }

    pub(super) fn full_name(&self, volume: &str) -> String {
        format!("{}/{volume}", self.name)
    }

    pub(super) fn listing(&self) -> Result<Arc<Listing>, StorageError> {
        self.find_listing()?.ok_or_else(|| self.missing_error())
    }

    pub(super) fn missing_error(&self) -> StorageError {
        StorageError::Pool(format!(
            "the volume group {} is not on its LUNs; check what the array presents to this host",
            self.name
        ))
    }

    /// `None` unless the group exists, with its witness. Runs LVM only if the metadata has changed.
    pub(super) fn find_listing(&self) -> Result<Option<Arc<Listing>>, StorageError> {
        let _reading = lock(&self.cache.reading);
        let headers = self.read_headers()?;
        if let Some(last) = lock(&self.cache.last).clone().filter(|last| last.headers == headers) {
            return Ok(Some(last));
        }
        let found = self.read_listing(headers);
        *lock(&self.cache.last) = found.as_ref().ok().cloned().flatten();
        found
    }

    /// Reads from all LUNs, but waits for LVM only the first time. A probe has a few seconds.
    pub(super) fn recent_listing(&self) -> Result<Option<Arc<Listing>>, StorageError> {
        let Some(last) = lock(&self.cache.last).clone() else { return self.find_listing() };
        if self.read_headers()? != last.headers && self.cache.reading.try_lock().is_ok() {
            let group = self.clone();
            // After a failure, the next probe waits for its own result.
            std::thread::spawn(move || group.find_listing());
        }
        Ok(Some(last))
    }

    /// Gives this host the volumes in use that match, each with its present size. Returns whether there are any.
    pub(super) fn map(&self, is_wanted: impl Fn(&LogicalVolume) -> bool) -> Result<bool, StorageError> {
        let listing = self.listing()?;
        let wanted: Vec<_> = listing.in_use().filter(|volume| is_wanted(volume)).collect();
        if wanted.iter().any(|volume| self.mapped_size(&volume.name) != Some(volume.size)) {
            // A volume that is retired from now on is unmapped only after this.
            let lock = self.lock_mappings()?;
            self.map_locked(&lock, self.listing()?.in_use().filter(|volume| is_wanted(volume)))?;
        }
        Ok(!wanted.is_empty())
    }

    pub(super) fn map_locked<'a>(
        &self,
        lock: &File,
        volumes: impl Iterator<Item = &'a LogicalVolume>,
    ) -> Result<(), StorageError> {
        let (mut missing, mut grown) = (Vec::new(), Vec::new());
        for volume in volumes {
            match self.mapped_size(&volume.name) {
                None => missing.push(self.full_name(&volume.name)),
                Some(size) if size != volume.size => grown.push(self.full_name(&volume.name)),
                Some(_) => {}
            }
        }
        for (options, names) in [(&["-ay", "--ignoreactivationskip"][..], missing), (&["--refresh"], grown)] {
            let change = || run(self.reader("lvchange").args(options).args(&names), Some(lock));
            if !names.is_empty() {
                (1..MAX_READS).fold(change(), |result, _| result.or_else(|_| change()))?;
            }
        }
        Ok(())
    }

    pub(super) fn mapped_size(&self, volume: &str) -> Option<Bytes> {
        sparse::length_of(&File::open(self.directory().join(volume)).ok()?).ok().map(Bytes)
    }

    pub(super) fn lock_mappings(&self) -> Result<File, StorageError> {
        self.lock("mappings")
    }

    /// Also waits for programs of an earlier daemon, which have the empty file as their input.
    pub(super) fn lock(&self, purpose: &str) -> Result<File, StorageError> {
        let path = self.run_dir.join(format!("{}.{purpose}.lock", self.name));
        let open = || File::options().read(true).append(true).create(true).open(&path);
        let file = fs::create_dir_all(&self.run_dir).and_then(|()| open());
        file.and_then(|file| file.lock().map(|()| file)).map_err(StorageError::io("locking", &path))
    }

    /// LVM itself refuses to write. Without its locks, a writer that hangs on this host holds up no guest.
    pub(super) fn reader(&self, verb: &str) -> Command {
        let mut command = self.command(verb, "global/metadata_read_only=1 backup/backup=0");
        command.arg("--nolocking");
        command
    }

    pub(super) fn command(&self, verb: &str, settings: &str) -> Command {
        let mut command = Command::new("lvm");
        command.args([verb, "--config", &format!("backup/archive=0 devices/hints=\"none\" {settings}")]);
        // Without any, it would look at all.
        for lun in self.luns.iter().map(PathBuf::as_path).chain(self.luns.is_empty().then_some(Path::new("/dev/null")))
        {
            command.arg("--devices").arg(lun);
        }
        command
    }

    fn read_listing(&self, mut headers: Vec<u8>) -> Result<Option<Arc<Listing>>, StorageError> {
        let mut command = self.reader("lvs");
        command.args([
            "--noheadings",
            "--nosuffix",
            "--units=b",
            "--separator=|",
            "-S",
            &format!("vg_name={}", self.name),
        ]);
        command.args(["-o", "vg_size,vg_free,vg_missing_pv_count,lv_name,lv_size,lv_tags"]);
        for _ in 0..MAX_READS {
            let output = run(&mut command, None);
            let listing =
                output.as_deref().ok().and_then(Listing::parse).filter(|listing| listing.has(VolumeGroup::WITNESS));
            if let Some(listing) = listing {
                return Ok(Some(Arc::new(Listing { headers, ..listing })));
            }
            if std::mem::replace(&mut headers, self.read_headers()?) == headers {
                return output.map(|_| None);
            }
        }
        Ok(None)
    }

    /// LVM tells whether the group needs a LUN that cannot be read.
    fn read_headers(&self) -> Result<Vec<u8>, StorageError> {
        let (mut headers, mut last_error) = (Vec::new(), None);
        for lun in &self.luns {
            let device = File::options().read(true).custom_flags(nix::libc::O_DIRECT).open(lun);
            match device.and_then(|device| device.read(0, HEADER_BYTES)) {
                Ok(header) => headers.extend(header),
                Err(error) => last_error = Some(StorageError::io("reading", lun)(error)),
            }
        }
        last_error.filter(|_| headers.is_empty()).map_or(Ok(headers), Err)
    }
}

/// Has no time limit: a program that is given up could still write. It holds `lock` for as long as it lives.
pub(super) fn run(command: &mut Command, lock: Option<&File>) -> Result<String, StorageError> {
    let verb = command.get_args().next().unwrap_or_default().to_string_lossy().into_owned();
    let failed = |cause: String| StorageError::Pool(format!("{verb} failed: {cause}"));
    let input = lock.map(File::try_clone).transpose().map_err(|error| failed(error.to_string()))?;
    command.stdin(input.map_or_else(Stdio::null, Stdio::from)).env("LC_ALL", "C").env("LVM_SUPPRESS_FD_WARNINGS", "1");
    let output = command.output().map_err(|error| failed(format!("{error}; install lvm2")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into());
    }
    let message = String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    Err(failed(if message.is_empty() { output.status.to_string() } else { message }))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
