//! Fuzzes the checks of an import's source. Its tables are megabytes apart, so an input describes a sparse file: four
//! bytes of length, then messages of which each has four bytes of offset and the data to write there.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use berth_diskformat::sector_size;
use berth_diskformat::source::inspect;
use berth_model::vm::VmSpec;
use nix::sys::memfd::{MFdFlags, memfd_create};

/// The time of the checks is proportional to the length.
const MAX_LENGTH: u32 = 16 << 20;

pub(crate) fn take(bytes: &[u8]) {
    let Some((length, patches)) = bytes.split_first_chunk() else { return };
    let length = u64::from(u32::from_le_bytes(*length).min(MAX_LENGTH));
    let file = File::from(memfd_create("source", MFdFlags::empty()).expect("a file in memory needs no permission"));
    for (offset, data) in crate::messages(patches).filter_map(<[u8]>::split_first_chunk) {
        file.write_all_at(data, u32::from_le_bytes(*offset).into()).expect("a file in memory is writable");
    }
    file.set_len(length).expect("a file in memory is writable");
    assert!(matches!(sector_size(&file), Ok(512 | 4096) | Err(_)));
    let Ok(image) = inspect(&file) else { return };
    let size = image.virtual_size.0;
    assert!((1..=VmSpec::MAX_DISK_SIZE.0).contains(&size), "{image:?}");
    if let Some(blocks) = image.blocks {
        assert!(blocks.offsets.is_sorted());
        for (disk_offset, file_offset) in blocks.offsets {
            assert!(disk_offset < size && file_offset + blocks.size.min(size - disk_offset) <= length);
        }
    }
}
