//! Reads files and devices without their zeros.
//!
//! Disks are mostly zeros, so skipping those saves most of a copy and keeps its target thin.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;

use berth_model::image::Sha256Digest;
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};
use sha2::{Digest as _, Sha256};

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
