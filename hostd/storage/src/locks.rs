//! The locks by which QEMU and its tools share a disk. Each is a read lock on one byte, and belongs to an open file.
//!
//! Berth takes the same ones, so they also work against a guest or tool that it does not know of.

pub mod lost;

use std::fs::File;
use std::io;
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

use crate::StorageError;

/// QEMU locks these bytes to say that it writes, and that nobody else may.
const WRITES: i64 = 101;
const FORBIDS_WRITES: i64 = 201;

/// Fails if the file at this path is being written. Otherwise no QEMU can begin to until it is closed.
pub(crate) fn lock(file: File, path: &Path) -> Result<File, StorageError> {
    let is_unused = exclude_writers(&file).map_err(StorageError::io("locking", path))?;
    if is_unused { Ok(file) } else { Err(StorageError::InUse(path.into())) }
}

/// Keeps QEMU and its tools from writing to the file until it is closed. Returns `false` if one of them is writing.
pub(crate) fn exclude_writers(file: &File) -> io::Result<bool> {
    lock_byte(file, FORBIDS_WRITES)?;
    Ok(!is_locked_by_other(file, WRITES)?)
}

fn lock_byte(file: &File, byte: i64) -> io::Result<()> {
    fcntl(file, FcntlArg::F_OFD_SETLK(&request(libc::F_RDLCK, byte)))?;
    Ok(())
}

fn unlock_all(file: &File) -> io::Result<()> {
    let to_the_end = libc::flock { l_len: 0, ..request(libc::F_UNLCK, 0) };
    fcntl(file, FcntlArg::F_OFD_SETLK(&to_the_end))?;
    Ok(())
}

fn is_locked_by_other(file: &File, byte: i64) -> io::Result<bool> {
    let mut conflict = request(libc::F_WRLCK, byte);
    fcntl(file, FcntlArg::F_OFD_GETLK(&mut conflict))?;
    Ok(i32::from(conflict.l_type) != libc::F_UNLCK)
}

fn request(kind: i32, byte: i64) -> libc::flock {
    let l_type = kind.try_into().expect("lock types are small numbers");
    libc::flock { l_type, l_whence: 0, l_start: byte, l_len: 1, l_pid: 0 }
}
