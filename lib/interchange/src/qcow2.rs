//! Reads the disk in a qcow2 file that a host has exported, so that clients need no `qemu-img`.

use berth_model::vm::VmSpec;

use crate::{Content, Result, refused};

const OFFSET_MASK: u64 = 0x00ff_ffff_ffff_fe00;
const IS_COMPRESSED: u64 = 1 << 62;
const IS_ZERO: u64 = 1;

/// The disk as a guest sees it. Refuses the features that exports do not have.
pub fn disk(file: &Content) -> Result<Content> {
    let unsupported = || refused("the disk is no plain qcow2 file; use the release of berth that the hosts have");
    let number = |field: &[u8]| field.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
    let header = file.read(0, 80)?;
    let (cluster_bits, size) = (number(&header[20..24]), number(&header[24..32]));
    // A backing file, encryption, and incompatible features.
    let has_features = [8..16, 32..36, 72..80].into_iter().any(|field| number(&header[field]) != 0);
    if !header.starts_with(b"QFI\xfb\0\0\0\x03")
        || has_features
        || !(16..=21).contains(&cluster_bits)
        || size > VmSpec::MAX_DISK_SIZE.0
    {
        return Err(unsupported());
    }
    let cluster = 1_u64 << cluster_bits;
    let (span, mut disk) = (cluster * (cluster / 8), Content::default());
    for table in file.read(number(&header[40..48]), size.div_ceil(span) * 8)?.chunks_exact(8).map(number) {
        if table & OFFSET_MASK == 0 {
            disk.append_zeros(span.min(size - disk.size()))?;
            continue;
        }
        for entry in file.read(table & OFFSET_MASK, cluster)?.chunks_exact(8).map(number) {
            if entry & IS_COMPRESSED != 0 {
                return Err(unsupported());
            }
            let length = cluster.min(size - disk.size());
            if entry & IS_ZERO != 0 || entry & OFFSET_MASK == 0 {
                disk.append_zeros(length)?;
            } else {
                disk.append(file, entry & OFFSET_MASK, length)?;
            }
        }
    }
    Ok(disk)
}
