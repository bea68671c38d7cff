//! Takes the locks of a paused QEMU again after an NFS server has revoked them (decision 51).
//!
//! Linux fails all I/O through an open file that has lost its locks, until they are released. QEMU has no command for that, so
//! this module borrows its open files. A note lists the locks from before their release until they are held again: a guest
//! must not continue in between, also not after a crash of the daemon.

use std::fs::{self, File};
use std::io;
use std::os::fd::RawFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use berth_model::VmUid;
use berth_model::storage::LockRelease;
use nix::libc;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use serde::{Deserialize, Serialize};

use super::{FORBIDS_WRITES, WRITES, is_locked_by_other, lock_byte, unlock_all};
use crate::StorageError;
use crate::directory::{self, Directory};
use crate::pool::{is_readable, nfs, read_first_block};

/// QEMU locks no byte beyond this one.
const LAST_BYTE: i64 = 299;

/// The locks of one run of a VM.
#[derive(Debug)]
pub struct GuestLocks {
    pub vm: VmUid,
    pub process_id: i32,
    /// Differs for every process of a boot.
    pub process_identity: String,
    /// Must last as long as the process.
    pub notes_dir: PathBuf,
}

/// Exists from the discovery of lost locks until all are held again.
#[derive(Default, Serialize, Deserialize)]
struct Note {
    process_identity: String,
    /// A file whose locks may have been released, so that the kernel no longer lists them.
    released_file: Option<LockedFile>,
    /// A file that has had another writer. What QEMU remembers of it is wrong for good.
    changed_file: Option<PathBuf>,
}

/// An open file of QEMU.
#[derive(Clone, Serialize, Deserialize)]
struct LockedFile {
    descriptor: RawFd,
    path: PathBuf,
    bytes: Vec<i64>,
}

impl GuestLocks {
    /// Whether [`Self::renew`] has found lost locks that it could not take yet.
    pub fn are_missing(&self) -> bool {
        !matches!(self.read_note(), Ok(None))
    }

    /// The guest must be paused, and may continue only on success. This host must know that the VM is its own until the
    /// deadline. The call can hang for longer, but then releases no lock.
    pub fn renew(&self, deadline: Instant) -> Result<(), StorageError> {
        self.renew_where(deadline, |file| self.has_lost_locks(file))
    }

    fn renew_where(
        &self,
        deadline: Instant,
        has_lost_locks: impl Fn(&LockedFile) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        let mut note = self.read_note()?.unwrap_or_default();
        if let Some(path) = &note.changed_file {
            return Err(changed_error(path));
        }
        // QEMU may have closed it since.
        let is_open = |file: &LockedFile| self.path_of(file.descriptor).as_ref() == Some(&file.path);
        let mut files = Vec::from_iter(note.released_file.clone().filter(is_open));
        for file in self.locked_files() {
            if has_lost_locks(&file)? {
                files.push(file);
            }
        }
        if !files.is_empty() {
            note.process_identity.clone_from(&self.process_identity);
            self.write_note(&note)?;
            self.renew_files(&files, note, deadline)?;
        }
        if self.are_missing() {
            Directory::open(&self.notes_dir)?.remove_written(&self.vm.to_string())?;
        }
        Ok(())
    }

    /// All checks come first: while one disk is in doubt, the kernel must go on refusing I/O to all of them.
    fn renew_files(&self, files: &[LockedFile], mut note: Note, deadline: Instant) -> Result<(), StorageError> {
        self.check_for_writers(files, &mut note)?;
        for file in files.iter().filter(|file| file.bytes.contains(&WRITES)) {
            self.check_owner(file)?;
            if self.is_locked_by_other(file, FORBIDS_WRITES)? {
                return Err(StorageError::InUse(file.path.clone()));
            }
        }
        // These would have looked like readers above. A writer that has come in between is found by the second check.
        let exclusive = files.iter().filter(|file| file.bytes.contains(&FORBIDS_WRITES));
        let _guards = exclusive.map(|file| forbid_writes(&file.path)).collect::<Result<Vec<File>, _>>()?;
        self.check_for_writers(files, &mut note)?;
        for file in files {
            if Instant::now() >= deadline {
                return Err(StorageError::Cancelled);
            }
            note.released_file = Some(file.clone());
            self.write_note(&note)?;
            self.lock_again(file).map_err(StorageError::io("locking", &file.path))?;
            tracing::warn!(vm.id = %self.vm, disk = %file.path.display(), "took the locks again that the NFS server had revoked");
        }
        Ok(())
    }

    /// The kernel does not say so, but then only this open file fails.
    fn has_lost_locks(&self, file: &LockedFile) -> Result<bool, StorageError> {
        if nfs::lock_release(&file.path) != LockRelease::AfterLease {
            return Ok(false);
        }
        match self.borrow(file).map(|open| read_first_block(&open)) {
            // With EBADF, the server has refused to open the file again. That is final, but must be reported too.
            Ok(Err(error)) if matches!(error.raw_os_error(), Some(libc::EIO | libc::EBADF)) => {
                if is_readable(&file.path) { Ok(true) } else { Err(StorageError::io("reading", &file.path)(error)) }
            }
            Ok(_) => Ok(false),
            // A host that forbids the call must still resume its guests after other faults.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                tracing::warn!(vm.id = %self.vm, disk = %file.path.display(), %error, "cannot check for lost NFS locks");
                Ok(false)
            }
            Err(error) => Err(StorageError::io("testing the locks of", &file.path)(error)),
        }
    }

    fn check_for_writers(&self, files: &[LockedFile], note: &mut Note) -> Result<(), StorageError> {
        for file in files.iter().filter(|file| file.bytes.contains(&FORBIDS_WRITES)) {
            if self.is_locked_by_other(file, WRITES)? {
                note.changed_file = Some(file.path.clone());
                self.write_note(note)?;
                return Err(changed_error(&file.path));
            }
        }
        Ok(())
    }

    fn is_locked_by_other(&self, file: &LockedFile, byte: i64) -> Result<bool, StorageError> {
        let result = self.borrow(file).and_then(|open| is_locked_by_other(&open, byte));
        result.map_err(StorageError::io("testing the locks of", &file.path))
    }

    /// Libvirt gives a disk back to root when its guest ends, so that owner is the trace of a run on another host.
    fn check_owner(&self, file: &LockedFile) -> Result<(), StorageError> {
        // Opening a file makes the client ask the server for its attributes.
        let owner = |path: &Path| {
            let attributes = File::open(path).and_then(|open| open.metadata());
            attributes.map(|attributes| attributes.uid()).map_err(StorageError::io("opening", path))
        };
        if owner(&file.path)? == 0 && owner(&self.process_dir())? != 0 {
            let reason =
                "it belongs to root now, so the VM may have run on another host since; leave the owner as it is";
            return Err(StorageError::LocksLost { path: file.path.clone(), reason });
        }
        Ok(())
    }

    fn lock_again(&self, file: &LockedFile) -> io::Result<()> {
        let open = self.borrow(file)?;
        unlock_all(&open)?;
        for byte in &file.bytes {
            lock_byte(&open, *byte)?;
        }
        read_first_block(&open)
    }

    /// The result shares its locks with QEMU's descriptor, and closing it releases none.
    fn borrow(&self, file: &LockedFile) -> io::Result<File> {
        let id = Pid::from_raw(self.process_id).ok_or(io::ErrorKind::InvalidInput)?;
        let process = pidfd_open(id, PidfdFlags::empty())?;
        Ok(pidfd_getfd(process, file.descriptor, PidfdGetfdFlags::empty())?.into())
    }

    fn locked_files(&self) -> impl Iterator<Item = LockedFile> {
        let entries = fs::read_dir(self.process_dir().join("fdinfo")).into_iter().flatten().flatten();
        entries.filter_map(|entry| {
            let descriptor = entry.file_name().to_str()?.parse().ok()?;
            let bytes = renewable_bytes(&fs::read_to_string(entry.path()).ok()?)?;
            Some(LockedFile { descriptor, path: self.path_of(descriptor)?, bytes })
        })
    }

    fn path_of(&self, descriptor: RawFd) -> Option<PathBuf> {
        fs::read_link(self.process_dir().join(format!("fd/{descriptor}"))).ok()
    }

    fn process_dir(&self) -> PathBuf {
        format!("/proc/{}", self.process_id).into()
    }

    fn read_note(&self) -> Result<Option<Note>, StorageError> {
        let path = self.notes_dir.join(self.vm.to_string());
        match fs::read(&path).and_then(|json| Ok(serde_json::from_slice::<Note>(&json)?)) {
            Ok(note) => Ok((note.process_identity == self.process_identity).then_some(note)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StorageError::io("reading", path)(error)),
        }
    }

    fn write_note(&self, note: &Note) -> Result<(), StorageError> {
        let failed = |error| StorageError::io("writing to", &self.notes_dir)(error);
        fs::create_dir_all(&self.notes_dir).map_err(failed)?;
        let json = serde_json::to_vec(note).map_err(|error| failed(error.into()))?;
        Directory::open(&self.notes_dir)?.write(&self.vm.to_string(), &json)
    }
}

/// No QEMU can begin to write until the result is closed.
fn forbid_writes(path: &Path) -> Result<File, StorageError> {
    let file = directory::open_path(path)?;
    lock_byte(&file, FORBIDS_WRITES).map_err(StorageError::io("locking", path))?;
    Ok(file)
}

fn changed_error(path: &Path) -> StorageError {
    let reason = "another host or program has opened it for writing since, so the guest cannot continue";
    StorageError::LocksLost { path: path.into(), reason }
}

/// The locked bytes in a file of `/proc/PID/fdinfo`. None unless it has locks, all of QEMU's kind, and uses direct I/O: the
/// page cache may have dropped writes that the guest takes for done.
fn renewable_bytes(description: &str) -> Option<Vec<i64>> {
    let (mut is_direct, mut bytes) = (false, Vec::new());
    for line in description.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["flags:", octal] => is_direct = i32::from_str_radix(octal, 8).ok()? & libc::O_DIRECT != 0,
            // On NFS, the lock of an open file may be listed as that of a process.
            ["lock:", _, "OFDLCK" | "POSIX", _, "READ", .., first, last] => {
                let last: i64 = last.parse().ok().filter(|last| *last <= LAST_BYTE)?;
                bytes.extend(first.parse().ok()?..=last);
            }
            ["lock:", ..] => return None,
            _ => {}
        }
    }
    (is_direct && !bytes.is_empty()).then_some(bytes)
}

#[cfg(test)]
mod tests;
