//! Runs `qemu-img`. Except for copies, it has limits on memory and CPU time, and a timeout.
//!
//! It parses files that may be malicious, with the daemon's privileges. OpenStack found 1 GiB of address space and 30 s of
//! CPU time sufficient, so it gets the same, set by `prlimit` of util-linux, which every Linux has.

use std::ffi::OsStr;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use berth_diskformat::ImageFormat;
use berth_model::Bytes;
use berth_model::storage::VolumeGroup;
use serde_json::Value;

use crate::images::BaseImage;
use crate::monitor::Monitor;
use crate::{StorageError, program};

const MAX_ADDRESS_SPACE_BYTES: u64 = 1 << 30;
const MAX_CPU_SECONDS: u64 = 30;

pub(crate) fn run(
    action: &'static str,
    arguments: impl IntoIterator<Item: AsRef<OsStr>>,
) -> Result<String, StorageError> {
    let limits = [format!("--as={MAX_ADDRESS_SPACE_BYTES}"), format!("--cpu={MAX_CPU_SECONDS}")];
    program::output(program::command("prlimit", limits).args(["--core=0", "--", "qemu-img", action]).args(arguments))
        .map_err(|message| StorageError::QemuImg { action, message })
}

/// QEMU's options for a file. The image is named here, so the path in the file's header is never followed.
pub(crate) fn file_options(path: &Path, format: ImageFormat, image: Option<&BaseImage>) -> String {
    stack_options([(path, format)].into_iter(), image)
}

/// The same for qcow2 files that lie on each other, the top first.
pub(crate) fn chain_options(chain: &[PathBuf], image: Option<&BaseImage>) -> String {
    stack_options(chain.iter().map(|path| (path.as_path(), ImageFormat::Qcow2)), image)
}

fn stack_options<'a>(files: impl Iterator<Item = (&'a Path, ImageFormat)>, image: Option<&'a BaseImage>) -> String {
    let all = files.chain(image.map(|image| (image.path.as_path(), image.format)));
    let options = all.enumerate().map(|(depth, (path, format))| {
        let prefix = "backing.".repeat(depth);
        // The page cache knows nothing of other hosts.
        let driver = if VolumeGroup::has_path(path) {
            format!("host_device,{prefix}file.cache.direct=on")
        } else {
            "file".into()
        };
        format!("{prefix}driver={},{prefix}file.driver={driver},{prefix}file.filename={}", format.name(), escape(path))
    });
    options.collect::<Vec<_>>().join(",")
}

pub(crate) fn device_options(path: &Path) -> String {
    format!("driver=raw,file.driver=host_device,file.filename={}", escape(path))
}

pub(crate) fn escape(path: &Path) -> String {
    path.to_string_lossy().replace(',', ",,")
}

/// Creates a qcow2 file with options that take longer the larger it is. Nothing is parsed, so there are no limits.
pub(crate) fn create_slowly(path: &Path, options: &str, size: Bytes, monitor: &Monitor) -> Result<(), StorageError> {
    let mut command = program::command("qemu-img", ["create", "-q", "-f", "qcow2", "-o", options]);
    let result = program::watch(command.arg(path).arg(size.0.to_string()), |_| {
        monitor.check().map_err(|error| error.to_string())
    });
    monitor.check()?;
    result.map_err(|message| StorageError::QemuImg { action: "create", message })
}

/// Copies what a guest would see into an existing disk. Both are given as options.
pub(crate) fn convert(
    source: &str,
    target: &str,
    is_target_zero: bool,
    size: Bytes,
    monitor: &Monitor,
) -> Result<(), StorageError> {
    let mut command =
        program::command("qemu-img", ["convert", "-p", "-n", "-t", "writeback", "--image-opts", "--target-image-opts"]);
    command.args(is_target_zero.then_some("--target-is-zero")).args([source, target]);
    run_with_progress("convert", &mut command, size, monitor, &|| Ok(()))
}

/// Writes the data of the top file into the one below it, and leaves the top as it is. An error of `check` ends that.
pub(crate) fn commit(
    chain: &str,
    size: Bytes,
    monitor: &Monitor,
    check: &dyn Fn() -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut command = program::command("qemu-img", ["commit", "-p", "-d", "--image-opts", chain]);
    run_with_progress("commit", &mut command, size, monitor, check)
}

fn run_with_progress(
    action: &'static str,
    command: &mut Command,
    size: Bytes,
    monitor: &Monitor,
    check: &dyn Fn() -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let result = program::watch(command, |line| {
        // Such as `(12.34/100%)`.
        if let Some(percent) = line.split(['(', '.']).nth(1).and_then(|digits| digits.parse::<u64>().ok()) {
            monitor.report("copying", size.0.saturating_mul(percent) / 100, Some(size.0));
        }
        monitor.check().and_then(|()| check()).map_err(|error| error.to_string())
    });
    monitor.check()?;
    result.map_err(|message| check().err().unwrap_or(StorageError::QemuImg { action, message }))
}

/// Grows the top file of a chain.
pub(crate) fn resize(chain: &[PathBuf], image: Option<&BaseImage>, size: Bytes) -> Result<(), StorageError> {
    // QEMU does not resize a disk with a bitmap that was in use during a crash.
    remove_bitmaps(&chain[0], |_| true)?;
    run("resize", ["-q", "--image-opts", &chain_options(chain, image), &size.0.to_string()]).map(drop)
}

/// Writes the path that the image has on this host into the header of an overlay.
pub(crate) fn set_image_path(path: &Path, image: &BaseImage) -> Result<(), StorageError> {
    set_backing_path(path, &image.path, image.format)
}

pub(crate) fn set_backing_path(path: &Path, backing: &Path, format: ImageFormat) -> Result<(), StorageError> {
    let arguments = ["-q", "-u", "-f", "qcow2", "-F", format.name(), "-b"].map(OsStr::new);
    run("rebase", arguments.into_iter().chain([backing.as_os_str(), path.as_os_str()])).map(drop)
}

/// Moves the complete dirty bitmaps of one qcow2 file to another of the same size.
pub(crate) fn move_bitmaps(from: &Path, to: &Path) -> Result<(), StorageError> {
    for name in remove_bitmaps(from, |_| true)? {
        let arguments = ["--add", "--merge", &name, "-f", "qcow2", "-F", "qcow2", "-b"].map(OsStr::new);
        let copied = run("bitmap", arguments.into_iter().chain([from.as_os_str(), to.as_os_str(), OsStr::new(&name)]));
        // Without the bitmap, the next backup reads everything. With an empty one, it would miss writes.
        if copied.is_err() {
            remove_bitmaps(to, |found| found != name)?;
        }
        change_bitmap(from, "--remove", &name)?;
    }
    Ok(())
}

/// Quicker than asking QEMU.
fn has_bitmaps(path: &Path) -> Result<bool, StorageError> {
    // The lowest of the header's autoclear features.
    let mut features = [0];
    crate::directory::open_path(path)?.read_exact_at(&mut features, 95).map_err(StorageError::io("reading", path))?;
    Ok(features[0] & 1 != 0)
}

/// `operation` is `--add` or `--remove`.
pub(crate) fn change_bitmap(path: &Path, operation: &str, name: &str) -> Result<(), StorageError> {
    run("bitmap", [operation, "--image-opts", "--", &file_options(path, ImageFormat::Qcow2, None), name]).map(drop)
}

/// Removes the dirty bitmaps of a qcow2 file, except complete ones that `keep` accepts. Returns those.
pub(crate) fn remove_bitmaps(path: &Path, keep: impl Fn(&str) -> bool) -> Result<Vec<String>, StorageError> {
    if !has_bitmaps(path)? {
        return Ok(Vec::new());
    }
    let info = run("info", ["--output=json", "--image-opts", &file_options(path, ImageFormat::Qcow2, None)])?;
    let info: Value = serde_json::from_str(&info)
        .map_err(|error| StorageError::QemuImg { action: "info", message: error.to_string() })?;
    let mut kept = Vec::new();
    for bitmap in info["format-specific"]["data"]["bitmaps"].as_array().into_iter().flatten() {
        let name = bitmap["name"].as_str().unwrap_or_default();
        // After a crash of QEMU, it also has the flag `in-use`.
        if keep(name) && bitmap["flags"] == serde_json::json!(["auto"]) {
            kept.push(name.to_owned());
        } else {
            change_bitmap(path, "--remove", name)?;
        }
    }
    Ok(kept)
}

/// Whether a qcow2 file that a guest may have open leaves a part before `end` to a file below it.
pub(crate) fn has_gap_before(path: &Path, end: Bytes) -> Result<bool, StorageError> {
    /// Its map fits into the limits of one run, however fragmented it is.
    const STEP_BYTES: usize = 8 << 30;
    let options = file_options(path, ImageFormat::Qcow2, None) + ",backing=";
    for start in (0..end.0).step_by(STEP_BYTES) {
        let (offset, length) =
            (format!("--start-offset={start}"), format!("--max-length={}", (end.0 - start).min(STEP_BYTES as u64)));
        if run("map", ["--force-share", "--output=json", &offset, &length, "--image-opts", &options])?
            .contains("\"present\": false")
        {
            return Ok(true);
        }
    }
    Ok(false)
}
