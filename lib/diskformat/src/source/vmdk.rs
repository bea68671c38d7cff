//! Checks VMDK images that consist of one file: monolithic sparse and stream-optimised.

use super::{Input, checked_size, damaged, has_parent, little_endian};
use crate::{FormatError, read_range, refuse};

pub(super) const MAGIC: &[u8] = b"KDMV";
pub(super) const NOT_MONOLITHIC: &str =
    "it is a VMDK whose data is in other files; import an archive with all of them, or give its descriptor to --file";

/// As much as QEMU searches for the name of a parent.
const DESCRIPTOR_BYTES: usize = 20 * 512;
const HAS_MARKERS: u64 = 1 << 17;

/// Returns the virtual size.
pub(super) fn check(input: Input<'_>) -> Result<u64, FormatError> {
    let sectors = |field: &[u8]| little_endian(field).saturating_mul(512);
    let mut header = input.read(0, 512)?;
    // QEMU looks for a parent in the second sector, wherever the header says that the descriptor is.
    let (descriptor, second_sector) = (read_text(input, sectors(&header[28..36]))?, read_text(input, 512)?);
    if [&descriptor, &second_sector].iter().any(|text| text.contains("parentfilenamehint")) {
        return has_parent();
    }
    let kind = descriptor.lines().find_map(|line| line.trim().strip_prefix("createtype"));
    let kind = kind.map(|value| value.trim_matches([' ', '=', '"']));
    // Without a capacity, QEMU opens the files that the descriptor names.
    if sectors(&header[12..20]) == 0 || !matches!(kind, Some("monolithicsparse" | "streamoptimized")) {
        return refuse(NOT_MONOLITHIC);
    }
    // A writer that cannot seek puts the final header before the end-of-stream marker.
    if header[56..64] == [0xff; 8] {
        header = input.read(input.length.saturating_sub(1024), 512)?;
        if !header.starts_with(MAGIC) {
            return refuse("it is truncated: the VMDK footer is missing; get a complete copy");
        }
    }
    let size = checked_size(sectors(&header[12..20]))?;
    let (grain, table_entries) = (sectors(&header[20..28]), little_endian(&header[44..48]));
    if !(512..=128 << 20).contains(&grain) || !(1..=512).contains(&table_entries) {
        return damaged("its grain size is invalid");
    }
    let directory = input.read(sectors(&header[56..64]), size.div_ceil(grain * table_entries) * 4)?;
    // The sectors 0 and 1 stand for "not allocated" and "zeros".
    let tables = (0_u64..).zip(directory.chunks_exact(4).map(sectors)).filter(|(_, offset)| *offset > 512);
    input.require_tables(tables.clone().count(), table_entries * 4)?;
    let mut last_grain = None;
    for (index, offset) in tables {
        let table = input.read(offset, table_entries * 4)?;
        last_grain = last_grain.max(table.chunks_exact(4).map(sectors).zip(index * table_entries..).max());
    }
    if let Some((offset, index)) = last_grain.filter(|(offset, _)| *offset > 512) {
        let length = if little_endian(&header[8..12]) & HAS_MARKERS == 0 {
            grain.min(size.saturating_sub(index * grain))
        } else {
            12 + little_endian(&input.read(offset, 12)?[8..])
        };
        input.require(offset, length)?;
    }
    Ok(size)
}

/// The text at an offset, in lower case.
fn read_text(input: Input<'_>, offset: u64) -> Result<String, FormatError> {
    let bytes = read_range(input.file, input.length, offset, DESCRIPTOR_BYTES)?;
    let text = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
    Ok(String::from_utf8_lossy(text).to_ascii_lowercase())
}
