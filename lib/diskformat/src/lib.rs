//! Detects the format of a disk image from its header, with a bounded parser over the raw bytes.
//!
//! Guessing the format leaks files of the host: a guest that can write the start of a "raw" disk can turn it into a
//! qcow2 image with `/etc/shadow` as its backing file. So the format is determined once, here, and passed explicitly to
//! everything that opens the file later. Only two formats are accepted:
//!
//! - **qcow2**, version 2 or 3, without backing file, external data file, encryption or unknown incompatible features;
//! - **raw**: a file that begins with a boot sector (`55 AA` at 510) or is a CD (ISO 9660 or UDF), and has no signature of
//!   another format that QEMU knows. Firmware cannot boot other raw disks anyway, and this rule detects truncated
//!   downloads, compressed files and web pages that were saved under a digest.
//!
//! Imports accept more formats and convert them; [`source`] checks those.

pub mod source;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use berth_model::Bytes;
use berth_model::vm::VmSpec;
use serde::{Deserialize, Serialize};

pub use crate::source::{sector_size, sector_size_of_qcow2, sector_size_of_start};

/// The format of an image or disk file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ImageFormat {
    Qcow2,
    Raw,
}

impl ImageFormat {
    /// The format's name in QEMU.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Qcow2 => "qcow2",
            Self::Raw => "raw",
        }
    }
}

/// The relevant parts of an image's header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Header {
    pub format: ImageFormat,
    /// The size of the disk that a guest sees.
    pub virtual_size: Bytes,
    /// The backing file, exactly as named in the header.
    pub backing: Option<Backing>,
}

/// A backing file as named in a header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Backing {
    pub name: String,
    /// `None` if the header does not name a format.
    pub format: Option<String>,
}

/// Why a file cannot be used as a disk.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error("it cannot be read: {0}")]
    Io(#[from] io::Error),
    /// It has another format, is damaged, or uses a forbidden feature.
    #[error("{0}")]
    Refused(String),
}

fn refuse<T>(reason: impl Into<String>) -> Result<T, FormatError> {
    Err(FormatError::Refused(reason.into()))
}

/// Reads the header of an image and rejects images with a backing file.
pub fn read_image_header(file: &File) -> Result<Header, FormatError> {
    image_header(file, file.metadata()?.len())
}

fn image_header(file: &dyn FileExt, length: u64) -> Result<Header, FormatError> {
    let header = disk_header(file, length)?;
    match header.backing {
        None => Ok(header),
        Some(Backing { name, .. }) if name.starts_with("json:") => refuse(format!(
            "it has a backing file with a json: name ({}); flatten it with `qemu-img convert`",
            truncated(&name)
        )),
        Some(Backing { name, .. }) => {
            refuse(format!("it has a backing file ({}); flatten it with `qemu-img convert`", truncated(&name)))
        }
    }
}

/// Reads the header of any disk, with or without a backing file.
pub fn read_disk_header(file: &File) -> Result<Header, FormatError> {
    disk_header(file, source::length_of(file)?)
}

fn disk_header(file: &dyn FileExt, length: u64) -> Result<Header, FormatError> {
    let start = read_range(file, length, 0, 1024)?;
    if start.starts_with(QCOW_MAGIC) {
        return read_qcow2(file, length, &start);
    }
    if let Some(name) = unsupported_format_name(&start, &read_range(file, length, length.saturating_sub(512), 512)?) {
        let advice = if name.starts_with("compressed") {
            "decompress it"
        } else if name.ends_with("archive") {
            "extract the disk image from it"
        } else if name == "a program" {
            "check that this is the right file"
        } else {
            "convert it with `qemu-img convert`"
        };
        return refuse(format!("it is {name}; only qcow2 and raw are supported; {advice}"));
    }
    if start.get(510..512) != Some(&[0x55, 0xaa]) && !is_cd(file, length)? {
        return refuse("it is neither qcow2 nor a raw disk with a boot sector (55 AA at byte 510) nor a CD image");
    }
    if !length.is_multiple_of(512) {
        return refuse(format!(
            "a raw disk must be a whole number of 512-byte sectors, but this file has {length} bytes"
        ));
    }
    if length > VmSpec::MAX_DISK_SIZE.0 {
        return refuse(format!("it is larger than {}, the largest supported disk", VmSpec::MAX_DISK_SIZE));
    }
    Ok(Header { format: ImageFormat::Raw, virtual_size: Bytes(length), backing: None })
}

/// Whether it begins with the descriptors of a CD or DVD: ISO 9660 or only UDF.
fn is_cd(file: &dyn FileExt, length: u64) -> io::Result<bool> {
    const DESCRIPTORS_OFFSET: u64 = 16 * 2048;
    let first = read_range(file, length, DESCRIPTORS_OFFSET, 6)?;
    Ok(first.get(1..6).is_some_and(|signature| signature == b"CD001" || signature == b"BEA01"))
}

fn read_range(file: &dyn FileExt, length: u64, from: u64, desired: usize) -> io::Result<Vec<u8>> {
    let available = usize::try_from(length.saturating_sub(from)).unwrap_or(usize::MAX).min(desired);
    let mut bytes = vec![0; available];
    file.read_exact_at(&mut bytes, from)?;
    Ok(bytes)
}

fn truncated(text: &str) -> String {
    text.chars().take(120).collect()
}

/// Signatures of formats that QEMU knows, and of other files that are often saved as disk images by mistake.
const FORMAT_SIGNATURES: [(usize, &[u8], &str); 22] = [
    (0, b"QED\0", "a QED image"),
    (0, b"KDMV", "a VMDK image"),
    (0, b"COWD", "a VMDK image"),
    (0, b"# Disk DescriptorFile", "a VMDK description"),
    (0, b"conectix", "a VHD image"),
    (0, b"vhdxfile", "a VHDX image"),
    (0x40, &[0x7f, 0x10, 0xda, 0xbe], "a VDI image"),
    (0, b"<<< ", "a VDI image"),
    (0, b"WithoutFreeSpace", "a Parallels image"),
    (0, b"WithouFreSpacExt", "a Parallels image"),
    (0, b"LUKS\xba\xbe", "a LUKS container"),
    (0, b"Bochs Virtual HD Image", "a Bochs image"),
    (0, b"#!/bin/sh\n#V2.0 Format", "a cloop image"),
    (0, b"OOOM\0", "a UML image"),
    (0, &[0x1f, 0x8b], "compressed by gzip"),
    (0, &[0xfd, b'7', b'z', b'X', b'Z', 0], "compressed by xz"),
    (0, &[0x28, 0xb5, 0x2f, 0xfd], "compressed by zstd"),
    (0, b"BZh", "compressed by bzip2"),
    (0, b"PK\x03\x04", "a zip archive"),
    (0, &[b'7', b'z', 0xbc, 0xaf], "a 7z archive"),
    (257, b"ustar", "a tar archive"),
    (0, b"\x7fELF", "a program"),
];

/// Signatures in the last sector.
const TAIL_SIGNATURES: [(&[u8], &str); 2] = [(b"conectix", "a VHD image"), (b"koly", "a DMG image")];

fn unsupported_format_name(start: &[u8], tail: &[u8]) -> Option<&'static str> {
    let at_start = FORMAT_SIGNATURES
        .iter()
        .find(|(at, signature, _)| start.get(*at..).is_some_and(|rest| rest.starts_with(signature)));
    at_start
        .map(|(_, _, name)| *name)
        .or_else(|| TAIL_SIGNATURES.iter().find(|(signature, _)| tail.starts_with(signature)).map(|(_, name)| *name))
}

const QCOW_MAGIC: &[u8] = b"QFI\xfb";

/// Maximum length of a backing file's name in qcow2.
const MAX_BACKING_NAME_BYTES: u32 = 1023;

/// Incompatible features that cannot reference other files: compression type and extended L2 entries.
const HARMLESS_FEATURES: u64 = 1 << 3 | 1 << 4;

/// Types of qcow2 header extensions.
mod extension {
    pub(super) const END: u32 = 0;
    pub(super) const BACKING_FORMAT: u32 = 0xe279_2aca;
    pub(super) const DATA_FILE: u32 = 0x4441_5441;
    pub(super) const ENCRYPTION: u32 = 0x0537_be77;
    /// Maximum number of extensions; no version of QEMU writes so many.
    pub(super) const MAX_EXTENSIONS: usize = 32;
}

/// Reads big-endian numbers from a slice; an offset out of range is an error, never a panic.
struct BigEndianReader<'a>(&'a [u8]);

impl BigEndianReader<'_> {
    fn u32(&self, at: usize) -> Result<u32, FormatError> {
        let bytes = self.0.get(at..at.saturating_add(4)).and_then(|bytes| bytes.try_into().ok());
        bytes.map(u32::from_be_bytes).ok_or_else(|| FormatError::Refused("its qcow2 header is truncated".to_owned()))
    }

    fn u64(&self, at: usize) -> Result<u64, FormatError> {
        Ok(u64::from(self.u32(at)?) << 32 | u64::from(self.u32(at.saturating_add(4))?))
    }
}

fn read_qcow2(file: &dyn FileExt, length: u64, start: &[u8]) -> Result<Header, FormatError> {
    let fields = BigEndianReader(start);
    let version = fields.u32(4)?;
    if !matches!(version, 2 | 3) {
        return refuse(format!("it is a qcow image of version {version}; only versions 2 and 3 are supported"));
    }
    let cluster_bits = fields.u32(20)?;
    if !(9..=21).contains(&cluster_bits) {
        return refuse(format!("its qcow2 header has the invalid cluster size 2^{cluster_bits} bytes"));
    }
    let cluster = 1_u64 << cluster_bits;
    let (backing_at, backing_size, size) = (fields.u64(8)?, fields.u32(16)?, fields.u64(24)?);
    if size == 0 || size > VmSpec::MAX_DISK_SIZE.0 {
        return refuse(format!(
            "its disk size is {size} bytes, but it must be more than 0 and at most {}",
            VmSpec::MAX_DISK_SIZE
        ));
    }
    if fields.u32(32)? != 0 {
        return refuse("it is encrypted");
    }
    let mut header_length = 72;
    if version == 3 {
        let features = fields.u64(72)?;
        if features & (1 << 2) != 0 {
            return refuse("it has an external data file");
        }
        if features & (1 << 1) != 0 {
            return refuse("it is marked as corrupt; repair it with `qemu-img check -r all`");
        }
        if features & 1 != 0 {
            return refuse("it was not closed cleanly; repair it with `qemu-img check -r all`");
        }
        if features & !HARMLESS_FEATURES != 0 {
            return refuse(format!(
                "it has unknown incompatible features ({features:#x}); convert it with `qemu-img convert`"
            ));
        }
        header_length = u64::from(fields.u32(100)?);
        if header_length < 104 || header_length > cluster || !header_length.is_multiple_of(8) {
            return refuse(format!("its qcow2 header is invalid: it claims to be {header_length} bytes long"));
        }
    }
    check_tables(&fields, length, cluster, size)?;
    // Header, extensions and the name of the backing file are all in the first cluster, which has at most 2 MiB.
    let first = read_range(file, length, 0, usize::try_from(cluster).expect("a cluster has at most 2 MiB"))?;
    let header_end = usize::try_from(header_length).expect("the header is not longer than a cluster");
    let backing_format = read_extensions(&first, header_end)?;
    let backing =
        read_backing_name(&first, backing_at, backing_size)?.map(|name| Backing { name, format: backing_format });
    Ok(Header { format: ImageFormat::Qcow2, virtual_size: Bytes(size), backing })
}

/// Checks that the tables that QEMU will follow are inside the file and have valid sizes.
fn check_tables(fields: &BigEndianReader<'_>, length: u64, cluster: u64, size: u64) -> Result<(), FormatError> {
    let (l1_entries, l1_at) = (u64::from(fields.u32(36)?), fields.u64(40)?);
    let (refcount_at, refcount_clusters) = (fields.u64(48)?, u64::from(fields.u32(56)?));
    // An L2 table fills a cluster with entries of 8 bytes (16 when extended, which needs no fewer L1 entries).
    let covered_by_entry = u128::from(cluster) * u128::from(cluster / 8);
    if l1_entries > (32 << 20) / 8 || u128::from(l1_entries) * covered_by_entry < u128::from(size) {
        return refuse(format!(
            "its first-level table has {l1_entries} entries, which does not fit a disk of {size} bytes"
        ));
    }
    let lies_within = |at: u64, bytes: u64| {
        at.is_multiple_of(cluster) && at >= cluster && at.checked_add(bytes).is_some_and(|end| end <= length)
    };
    if l1_entries > 0 && !lies_within(l1_at, l1_entries * 8) {
        return refuse("its first-level table is outside the file; the file may be truncated");
    }
    if refcount_clusters == 0
        || refcount_clusters * cluster > 8 << 20
        || !lies_within(refcount_at, refcount_clusters * cluster)
    {
        return refuse("its reference counts are outside the file; the file may be truncated");
    }
    Ok(())
}

/// Reads the header extensions and returns the backing file's format.
fn read_extensions(first: &[u8], mut at: usize) -> Result<Option<String>, FormatError> {
    let fields = BigEndianReader(first);
    let mut backing_format = None;
    for _ in 0..extension::MAX_EXTENSIONS {
        let (kind, length) = (fields.u32(at)?, fields.u32(at + 4)?);
        let body_at = at + 8;
        let body = usize::try_from(length).ok().and_then(|length| first.get(body_at..body_at.checked_add(length)?));
        match (kind, body) {
            (extension::END, _) => return Ok(backing_format),
            (_, None) => return refuse("a qcow2 header extension reaches beyond the first cluster"),
            (extension::DATA_FILE, _) => return refuse("it names an external data file"),
            (extension::ENCRYPTION, _) => return refuse("it is encrypted"),
            (extension::BACKING_FORMAT, Some(name)) => {
                backing_format = Some(String::from_utf8_lossy(name).into_owned());
            }
            (_, Some(_)) => {}
        }
        at = body_at + body.map_or(0, <[u8]>::len).next_multiple_of(8);
    }
    refuse("its qcow2 header has too many extensions")
}

fn read_backing_name(first: &[u8], at: u64, size: u32) -> Result<Option<String>, FormatError> {
    if at == 0 {
        // QEMU treats offset 0 as "no backing file" and ignores the size.
        return Ok(None);
    }
    if size > MAX_BACKING_NAME_BYTES {
        return refuse("its backing file's name is longer than qcow2 allows");
    }
    let name = usize::try_from(at).ok().and_then(|at| first.get(at..at.checked_add(size as usize)?));
    match name {
        Some(name) => Ok(Some(String::from_utf8_lossy(name).into_owned())),
        None => refuse("the name of its backing file is outside the header"),
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
