//! Checks VHDX images and lists their blocks.

use super::{Input, checked_size, damaged, has_parent, little_endian};
use crate::{FormatError, refuse};

pub(super) const MAGIC: &[u8] = b"vhdxfile";

/// The size of each header and table of contents, and the distance between them.
const SECTION: u64 = 64 << 10;

// The first fields of the GUIDs of regions and metadata items, which suffice to tell them apart.
const BLOCK_TABLE: u64 = 0x2dc2_7766;
const METADATA: u64 = 0x8b7c_a206;
const FILE_PARAMETERS: u64 = 0xcaa1_6737;
const VIRTUAL_SIZE: u64 = 0x2fa5_4224;
const LOGICAL_SECTOR_SIZE: u64 = 0x8141_bf1d;

const FULLY_PRESENT: u64 = 6;

/// The blocks of a disk that have data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocks {
    /// Bytes per block; the last one may be shorter.
    pub size: u64,
    /// The offset in the disk and in the file, ordered by the former.
    pub offsets: Vec<(u64, u64)>,
}

/// Returns the virtual size, and the blocks if QEMU cannot read them.
pub(super) fn check(input: Input<'_>) -> Result<(u64, Option<Blocks>), FormatError> {
    let headers = [input.read(SECTION, 64)?, input.read(2 * SECTION, 64)?];
    let valid = headers.iter().filter(|header| header.starts_with(b"head"));
    let Some(header) = valid.max_by_key(|header| little_endian(&header[8..16])) else {
        return damaged("it has no VHDX header");
    };
    let regions = input.read(3 * SECTION, SECTION)?;
    let metadata_offset = little_endian(&find(&regions[16..], METADATA)?[16..24]);
    let metadata = input.read(metadata_offset, SECTION)?;
    let item = |id, length| {
        let offset = little_endian(&find(&metadata[32..], id)?[16..20]);
        input.read(metadata_offset + offset, length).map(|value| little_endian(&value))
    };
    let parameters = item(FILE_PARAMETERS, 8)?;
    if parameters & (2 << 32) != 0 {
        return has_parent();
    }
    let (block, sector) = (parameters & 0xffff_ffff, item(LOGICAL_SECTOR_SIZE, 4)?);
    if !block.is_power_of_two() || !(1 << 20..=256 << 20).contains(&block) || !matches!(sector, 512 | 4096) {
        return damaged("its block or sector size is invalid");
    }
    let size = checked_size(item(VIRTUAL_SIZE, 8)?)?;
    // Each group of blocks is followed by the entry of a sector bitmap.
    let (count, group) = (size.div_ceil(block), (sector << 23) / block);
    let table_offset = little_endian(&find(&regions[16..], BLOCK_TABLE)?[16..24]);
    let table = input.read(table_offset, (count + (count - 1) / group) * 8)?;
    let entries = (0..).zip(table.chunks_exact(8)).filter(|(position, _)| position % (group + 1) != group);
    let mut offsets = Vec::new();
    for (index, entry) in (0..count).zip(entries.map(|(_, entry)| little_endian(entry))) {
        if entry & 7 == FULLY_PRESENT {
            let offset = entry >> 20 << 20;
            input.require(offset, block.min(size - index * block))?;
            offsets.push((index * block, offset));
        }
    }
    input.require_tables(offsets.len().saturating_sub(1), block)?;
    if sector == 512 {
        return Ok((size, None));
    }
    if header[48..64] != [0; 16] {
        return refuse("it was not closed cleanly; attach and detach it in Hyper-V to replay its log");
    }
    Ok((size, Some(Blocks { size: block, offsets })))
}

fn find(entries: &[u8], id: u64) -> Result<&[u8], FormatError> {
    let entry = entries.chunks_exact(32).find(|entry| little_endian(&entry[..4]) == id);
    entry.map_or_else(|| damaged("required VHDX metadata is missing"), Ok)
}
