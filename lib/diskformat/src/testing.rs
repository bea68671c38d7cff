//! Creates image files for tests.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

/// Runs `qemu-img` and expects it to succeed.
pub fn run_qemu_img(arguments: &[&str]) {
    let output = Command::new("qemu-img").args(arguments).output().expect("qemu-img is installed");
    assert!(output.status.success(), "qemu-img {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Creates an empty qcow2 image; `more` are further arguments for `qemu-img create`.
pub fn create_qcow2(path: &Path, size: &str, more: &[&str]) {
    let path = path.to_str().expect("the path is UTF-8");
    run_qemu_img(&[&["create", "-q", "-f", "qcow2"], more, &[path, size]].concat());
}

/// A raw disk with a boot sector and nothing else.
pub fn create_raw_disk(path: &Path, sectors: usize) {
    let mut bytes = vec![0; sectors * 512];
    bytes[510..512].copy_from_slice(&[0x55, 0xaa]);
    fs::write(path, bytes).expect("the directory is writable");
}

/// Opens a file for reading.
pub fn open(path: &Path) -> File {
    File::open(path).expect("the file exists")
}
