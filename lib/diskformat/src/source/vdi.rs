//! Checks the dynamic and fixed images of VirtualBox.

use super::{Input, checked_size, damaged, has_parent, little_endian};
use crate::FormatError;

/// A line of text comes first.
pub(super) const MAGIC_OFFSET: usize = 64;
pub(super) const MAGIC: &[u8] = &[0x7f, 0x10, 0xda, 0xbe];

const DYNAMIC: u64 = 1;
const FIXED: u64 = 2;
/// This and the next number stand for blocks without data.
const DISCARDED: u64 = 0xffff_fffe;

/// Returns the virtual size.
pub(super) fn check(input: Input<'_>) -> Result<u64, FormatError> {
    let header = input.read(0, 512)?;
    let field = |offset: usize| little_endian(&header[offset..offset + 4]);
    let (kind, table_offset, data_offset, block_size, blocks) =
        (field(76), field(340), field(344), field(376), field(384));
    if !matches!(kind, DYNAMIC | FIXED) {
        return has_parent();
    }
    let size = checked_size(little_endian(&header[368..376]))?;
    if size > blocks * block_size {
        return damaged("its VDI header has too few blocks");
    }
    let table = input.read(table_offset, blocks * 4)?;
    if let Some(last) = table.chunks_exact(4).map(little_endian).filter(|block| *block < DISCARDED).max() {
        input.require(data_offset + last * block_size, block_size)?;
    }
    Ok(size)
}
