//! Reads files and devices without their zeros, and locks them as QEMU does.
//!
//! Disks are mostly zeros, so skipping those saves most of a copy and keeps its target thin. The locks are QEMU's own,
//! so they also work against a guest or tool that Berth does not know of.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use berth_model::image::Sha256Digest;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::unistd::{Whence, lseek};
use sha2::{Digest as _, Sha256};

use crate::StorageError;

/// The size of a qcow2 cluster. Stored checksums depend on it.
const BLOCK_BYTES: usize = 64 << 10;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// Also works for devices.
pub fn length_of(mut file: &File) -> io::Result<u64> {
    file.seek(SeekFrom::End(0))
}

/// The blocks of a file with their offsets. Holes are skipped, and other blocks of zeros are empty.
#[derive(Debug)]
pub struct Blocks<'a> {
    file: &'a File,
    offset: u64,
    length: u64,
}

impl<'a> Blocks<'a> {
    pub const fn new(file: &'a File, length: u64) -> Self {
        Self { file, offset: 0, length }
    }
}

impl Iterator for Blocks<'_> {
    type Item = io::Result<(u64, Vec<u8>)>;

    fn next(&mut self) -> Option<Self::Item> {
        let offset = match lseek(self.file, self.offset.cast_signed(), Whence::SeekData) {
            Ok(data) => data.cast_unsigned() / BLOCK_BYTES as u64 * BLOCK_BYTES as u64,
            Err(Errno::ENXIO) => return None,
            // Devices do not tell where their data is.
            Err(_) => self.offset,
        };
        let left = self.length.checked_sub(offset).filter(|left| *left > 0)?;
        let mut block = vec![0; usize::try_from(left).unwrap_or(BLOCK_BYTES).min(BLOCK_BYTES)];
        self.offset = offset + BLOCK_BYTES as u64;
        let read = self.file.read_exact_at(&mut block, offset);
        if ZEROS.starts_with(&block) {
            block.clear();
        }
        Some(read.map(|()| (offset, block)))
    }
}

/// SHA-256 over the [`Blocks`] of a file. It takes no time for holes, and does not change when zeros become holes.
#[derive(Debug, Default)]
pub struct BlockHasher(Sha256);

impl BlockHasher {
    pub fn update(&mut self, offset: u64, block: &[u8]) {
        if !block.is_empty() {
            self.0.update(offset.to_be_bytes());
            self.0.update(block);
        }
    }

    pub fn finish(self, length: u64) -> Sha256Digest {
        Sha256Digest(self.0.chain_update(length.to_be_bytes()).finalize().into())
    }
}

/// Fails if the file at this path is being written. Otherwise no QEMU can begin to until it is closed.
pub(crate) fn lock(file: File, path: &Path) -> Result<File, StorageError> {
    let is_unused = exclude_writers(&file).map_err(StorageError::io("locking", path))?;
    if is_unused { Ok(file) } else { Err(StorageError::InUse(path.into())) }
}

/// Keeps QEMU and its tools from writing to the file until it is closed. Returns `false` if one of them is writing.
pub(crate) fn exclude_writers(file: &File) -> io::Result<bool> {
    /// QEMU locks these bytes to say that it writes, and that nobody else may.
    const WRITES: i64 = 101;
    const FORBIDS_WRITES: i64 = 201;
    let lock = |kind: i32, byte| libc::flock {
        l_type: kind.try_into().expect("lock types are small numbers"),
        l_whence: 0,
        l_start: byte,
        l_len: 1,
        l_pid: 0,
    };
    fcntl(file, FcntlArg::F_OFD_SETLK(&lock(libc::F_RDLCK, FORBIDS_WRITES)))?;
    let mut writer = lock(libc::F_WRLCK, WRITES);
    fcntl(file, FcntlArg::F_OFD_GETLK(&mut writer))?;
    Ok(i32::from(writer.l_type) == libc::F_UNLCK)
}
