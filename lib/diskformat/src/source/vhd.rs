//! Checks fixed and dynamic VHD images.

use super::{Input, big_endian, checked_size, damaged, has_parent};
use crate::{FormatError, refuse};

pub(super) const MAGIC: &[u8] = b"conectix";

const FIXED: u64 = 2;
const DYNAMIC: u64 = 3;
const DIFFERENCING: u64 = 4;
const UNALLOCATED: u64 = 0xffff_ffff;

/// Returns the virtual size.
pub(super) fn check(input: Input<'_>) -> Result<u64, FormatError> {
    let (first, last) = (input.read(0, 512)?, input.read(input.length.saturating_sub(512), 512)?);
    if !last.starts_with(MAGIC) {
        return refuse("it is truncated: the VHD footer is missing; get a complete copy");
    }
    // QEMU prefers the copy of the footer at the start.
    let footer = if first.starts_with(MAGIC) { first } else { last };
    let size = checked_size(big_endian(&footer[48..56]))?;
    match big_endian(&footer[60..64]) {
        FIXED => input.require(size, 512)?,
        DYNAMIC => {
            let header = input.read(big_endian(&footer[16..24]), 36)?;
            let table = input.read(big_endian(&header[16..24]), big_endian(&header[28..32]) * 4)?;
            if let Some(sector) = table.chunks_exact(4).map(big_endian).filter(|entry| *entry != UNALLOCATED).max() {
                input.require(sector * 512, big_endian(&header[32..36]))?;
            }
        }
        DIFFERENCING => return has_parent(),
        _ => return damaged("its VHD footer has an unknown disk type"),
    }
    Ok(size)
}
