//! Runs `qemu-img`. Except for copies, it has limits on memory and CPU time, and a timeout.
//!
//! It parses files that may be malicious, with the daemon's privileges. OpenStack found 1 GiB of address space and 30 s of
//! CPU time sufficient, so it gets the same, set by `prlimit` of util-linux, which every Linux has.

use std::ffi::OsStr;
use std::path::Path;

use berth_diskformat::ImageFormat;
use berth_model::Bytes;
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
    let layer = |prefix: &str, path: &Path, format: ImageFormat| {
        format!("{prefix}driver={},{prefix}file.driver=file,{prefix}file.filename={}", format.name(), escape(path))
    };
    let top = layer("", path, format);
    match image {
        Some(image) => format!("{top},{}", layer("backing.", &image.path, image.format)),
        None => top,
    }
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
    let result =
        program::watch(command.args(is_target_zero.then_some("--target-is-zero")).args([source, target]), |line| {
            // Such as `(12.34/100%)`.
            if let Some(percent) = line.split(['(', '.']).nth(1).and_then(|digits| digits.parse::<u64>().ok()) {
                monitor.report("copying", size.0.saturating_mul(percent) / 100, Some(size.0));
            }
            monitor.check().map_err(|error| error.to_string())
        });
    monitor.check()?;
    result.map_err(|message| StorageError::QemuImg { action: "convert", message })
}

/// Writes the path that the image has on this host into the header of an overlay.
pub(crate) fn set_image_path(path: &Path, image: &BaseImage) -> Result<(), StorageError> {
    let arguments = ["-q", "-u", "-f", "qcow2", "-F", image.format.name(), "-b"].map(OsStr::new);
    run("rebase", arguments.into_iter().chain([image.path.as_os_str(), path.as_os_str()])).map(drop)
}

/// `operation` is `--add` or `--remove`.
pub(crate) fn change_bitmap(path: &Path, operation: &str, name: &str) -> Result<(), StorageError> {
    run("bitmap", [operation, "--image-opts", "--", &file_options(path, ImageFormat::Qcow2, None), name]).map(drop)
}

/// Removes the dirty bitmaps of a qcow2 file, except complete ones that `keep` accepts. Returns those.
pub(crate) fn remove_bitmaps(path: &Path, keep: impl Fn(&str) -> bool) -> Result<Vec<String>, StorageError> {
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
