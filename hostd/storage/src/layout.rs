//! How a new qcow2 disk is laid out in its file (decision 34). Existing disks keep their layout.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use berth_diskformat::ImageFormat;
use berth_model::Bytes;
use rustix::fs::{FallocateFlags, fallocate};

use crate::images::BaseImage;
use crate::monitor::Monitor;
use crate::{StorageError, qemu_img};

/// Subclusters of 4 KiB, so that a guest's first write of a page copies nothing from the image.
const THIN: &str = "extended_l2=on,cluster_size=128k";
/// Without subclusters, because a first write would have to mark its own.
const PREALLOCATED: &str = "cluster_size=64k,preallocation=metadata";

/// Writes a disk that stores only what differs from `image`, or from zeros, into an empty file.
pub(crate) fn write_thin(path: &Path, image: Option<&BaseImage>, size: Bytes) -> Result<(), StorageError> {
    let mut arguments: Vec<OsString> = ["-q", "-f", ImageFormat::Qcow2.name(), "-o", THIN].map(OsString::from).into();
    if let Some(image) = image {
        arguments.extend(["-F", image.format.name(), "-b"].map(OsString::from));
        arguments.push(image.path.clone().into_os_string());
    }
    arguments.extend([path.into(), size.0.to_string().into()]);
    qemu_img::run("create", arguments).map(drop)
}

/// Writes an empty layer for the qcow2 file `lower`, which a guest may still have open, into an empty file.
pub(crate) fn write_layer(path: &Path, lower: &Path, size: Bytes) -> Result<(), StorageError> {
    let arguments = ["-q", "-u", "-f", "qcow2", "-o", THIN, "-F", "qcow2", "-b"].map(OsString::from);
    qemu_img::run("create", arguments.into_iter().chain([lower.into(), path.into(), size.0.to_string().into()]))
        .map(drop)
}

/// Writes a disk whose every block has its place, with the data of `image` in it, into an empty file.
///
/// Its header names the image although nothing is read from there: copies and backups then treat it as any overlay.
pub(crate) fn write_preallocated(
    path: &Path,
    image: Option<&BaseImage>,
    size: Bytes,
    monitor: &Monitor,
) -> Result<(), StorageError> {
    qemu_img::create_slowly(path, PREALLOCATED, size, monitor)?;
    reserve_at(path, size)?;
    let Some(image) = image else { return Ok(()) };
    let source = qemu_img::file_options(&image.path, image.format, None);
    let target = qemu_img::file_options(path, ImageFormat::Qcow2, None);
    qemu_img::convert(&source, &target, true, image.virtual_size, monitor)?;
    qemu_img::set_image_path(path, image)
}

/// The length of the file of a full disk: its data, its tables, and room for dirty bitmaps.
pub(crate) const fn full_length(size: Bytes) -> u64 {
    size.0 + size.0 / 4096 + Bytes::mib(1).0
}

/// Has the file system set aside all space that the disk in this file can need. No data changes.
pub(crate) fn reserve_at(path: &Path, size: Bytes) -> Result<(), StorageError> {
    let file = File::options().write(true).custom_flags(nix::libc::O_NOFOLLOW).open(path);
    file.and_then(|file| reserve(&file, full_length(size))).map_err(StorageError::io("reserving the space of", path))
}

pub(crate) fn reserve(file: &File, length: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::empty(), 0, length)?)
}
