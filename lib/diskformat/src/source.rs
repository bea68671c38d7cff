//! Identifies the file that an import starts from, and checks that it is complete and refers to no other file.
//!
//! QEMU reads whatever lies beyond the end of an image as zeros, so a truncated download would convert without an
//! error. Therefore the tables of each format are followed here to the last byte that they refer to.

mod qcow2;
mod raw;
mod vdi;
mod vhd;
mod vhdx;
mod vmdk;

use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::os::unix::fs::FileExt;

use berth_model::Bytes;
use berth_model::vm::VmSpec;

pub use self::vhdx::Blocks;
use crate::{FormatError, QCOW_MAGIC, read_range, refuse, unsupported_format_name};

/// How many bytes [`identify`] needs: the last signature is that of Btrfs, after 64 KiB.
pub const SIGNATURE_BYTES: usize = 68 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SourceFormat {
    Raw,
    Qcow2,
    Vmdk,
    Vhd,
    Vhdx,
    Vdi,
    Iso,
}

impl SourceFormat {
    /// The name that users see.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Qcow2 => "qcow2",
            Self::Vmdk => "vmdk",
            Self::Vhd => "vhd",
            Self::Vhdx => "vhdx",
            Self::Vdi => "vdi",
            Self::Iso => "iso",
        }
    }
}

/// A source that passed all checks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SourceImage {
    pub format: SourceFormat,
    pub virtual_size: Bytes,
    /// Where the data is, if QEMU cannot open the file: a VHDX with sectors of 4096 bytes.
    pub blocks: Option<Blocks>,
}

/// Checks a complete, uncompressed file. Memory is bounded, and time is proportional to the file's length.
pub fn inspect(file: &File) -> Result<SourceImage, FormatError> {
    inspect_data(file, file.metadata()?.len())
}

/// The same for a part of a file, or one in several parts.
pub fn inspect_data(file: &dyn FileExt, length: u64) -> Result<SourceImage, FormatError> {
    let input = Input { file, length };
    let start = read_range(file, input.length, 0, SIGNATURE_BYTES)?;
    let tail = read_range(file, input.length, input.length.saturating_sub(512), 512)?;
    // A fixed VHD is a raw disk with a footer. The last sector of a sparse format may be a guest's data.
    let format = match identify(&start) {
        Ok(SourceFormat::Raw | SourceFormat::Iso) | Err(_) if tail.starts_with(vhd::MAGIC) => SourceFormat::Vhd,
        result => result?,
    };
    let (size, blocks) = match format {
        SourceFormat::Raw => (raw::check_disk(input, &start)?, None),
        SourceFormat::Iso => (raw::check_cd(input)?, None),
        SourceFormat::Qcow2 => (qcow2::check(input)?, None),
        SourceFormat::Vmdk => (vmdk::check(input)?, None),
        SourceFormat::Vhd => (vhd::check(input)?, None),
        SourceFormat::Vdi => (vdi::check(input)?, None),
        SourceFormat::Vhdx => vhdx::check(input)?,
    };
    Ok(SourceImage { format, virtual_size: Bytes(checked_size(size)?), blocks })
}

/// The format according to the first [`SIGNATURE_BYTES`] of a file. A fixed VHD looks like a raw disk there.
pub fn identify(start: &[u8]) -> Result<SourceFormat, FormatError> {
    let has = |offset: usize, magic: &[u8]| start.get(offset..).is_some_and(|rest| rest.starts_with(magic));
    let containers = [
        (QCOW_MAGIC, SourceFormat::Qcow2),
        (vmdk::MAGIC, SourceFormat::Vmdk),
        (vhd::MAGIC, SourceFormat::Vhd),
        (vhdx::MAGIC, SourceFormat::Vhdx),
    ];
    if let Some((_, format)) = containers.iter().find(|(magic, _)| has(0, magic)) {
        return Ok(*format);
    }
    if has(vdi::MAGIC_OFFSET, vdi::MAGIC) {
        return Ok(SourceFormat::Vdi);
    }
    if has(0, b"# Disk DescriptorFile") || has(0, b"COWD") {
        return refuse(vmdk::NOT_MONOLITHIC);
    }
    if let Some(name) = unsupported_format_name(start, &[]) {
        return refuse(format!("it is {name}; unpack or convert it to raw, qcow2, VMDK, VHD, VHDX, VDI or ISO"));
    }
    if has(32769, b"CD001") || has(32769, b"BEA01") {
        Ok(SourceFormat::Iso)
    } else if raw::SIGNATURES.iter().any(|(offset, magic)| has(*offset, magic)) {
        Ok(SourceFormat::Raw)
    } else if has(0, b"VMA\0") {
        refuse("it is a backup of Proxmox; get its disks with `vma extract`")
    } else if start.is_empty() {
        refuse("it is empty; check that this is the right file")
    } else if start.trim_ascii_start().starts_with(b"<") {
        refuse("it is a web page, not a disk image; use the direct link to the file, and credentials if it needs them")
    } else {
        refuse("it has no known image format, boot sector or file system; check that this is the right file")
    }
}

/// The logical sector size that a disk was partitioned for: 512 or 4096. It is a block device, a raw image or an
/// uncompressed qcow2 image.
pub fn sector_size(file: &File) -> Result<u32, FormatError> {
    read_sector_size(file, file.metadata()?.is_file())
}

/// The same for a file or device that is known to be qcow2.
pub fn sector_size_of_qcow2(file: &File) -> Result<u32, FormatError> {
    read_sector_size(file, true)
}

pub(crate) fn length_of(mut file: &File) -> std::io::Result<u64> {
    let metadata = file.metadata()?;
    if metadata.is_file() { Ok(metadata.len()) } else { file.seek(SeekFrom::End(0)) }
}

fn read_sector_size(file: &File, may_be_qcow2: bool) -> Result<u32, FormatError> {
    let length = length_of(file)?;
    let input = Input { file, length };
    let mut start = read_range(file, length, 0, 8192)?;
    if may_be_qcow2 && start.starts_with(QCOW_MAGIC) {
        start = qcow2::first_cluster(input)?;
    }
    Ok(sector_size_of_start(&start))
}

/// The same for a disk with these first 8 KiB.
pub fn sector_size_of_start(start: &[u8]) -> u32 {
    raw::gpt_sector_size(start).unwrap_or(512)
}

/// A file in which every access beyond the end means that it is truncated.
#[derive(Clone, Copy)]
struct Input<'a> {
    file: &'a dyn FileExt,
    length: u64,
}

impl Input<'_> {
    /// QEMU has the same limit for the first-level table of qcow2.
    const MAX_TABLE_BYTES: u64 = 32 << 20;

    fn require(self, offset: u64, length: u64) -> Result<(), FormatError> {
        match offset.saturating_add(length) {
            end if end <= self.length => Ok(()),
            end => refuse(format!(
                "it is truncated: it has {} bytes but needs at least {end}; get a complete copy",
                self.length
            )),
        }
    }

    fn read(self, offset: u64, length: u64) -> Result<Vec<u8>, FormatError> {
        if length > Self::MAX_TABLE_BYTES {
            return damaged("a table is larger than 32 MiB");
        }
        self.require(offset, length)?;
        Ok(read_range(self.file, self.length, offset, usize::try_from(length).expect("the length is limited"))?)
    }

    /// Refuses more tables than fit into the file: one table that is listed a million times would take hours to check.
    fn require_tables(self, count: usize, table_bytes: u64) -> Result<(), FormatError> {
        self.require(0, (count as u64).saturating_mul(table_bytes))
    }
}

fn checked_size(size: u64) -> Result<u64, FormatError> {
    let limit = VmSpec::MAX_DISK_SIZE;
    if size == 0 || size > limit.0 {
        return refuse(format!("its disk size is {size} bytes, but it must be more than 0 and at most {limit}"));
    }
    Ok(size)
}

fn damaged<T>(reason: &str) -> Result<T, FormatError> {
    refuse(format!("it is damaged: {reason}; export it again"))
}

fn has_parent<T>() -> Result<T, FormatError> {
    refuse("it has only the differences to a parent disk; merge it with its parent first")
}

fn big_endian(field: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    bytes[8 - field.len()..].copy_from_slice(field);
    u64::from_be_bytes(bytes)
}

fn little_endian(field: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    bytes[..field.len()].copy_from_slice(field);
    u64::from_le_bytes(bytes)
}
