//! A guest that halts at once, for tests that need running VMs and never look into them.
//!
//! Linux needs about five CPU seconds to boot under emulation; this guest needs only those of the firmware.

use std::io::Write as _;
use std::process::Command;
use std::sync::OnceLock;

use crate::machine::{GuestImage, program_dir};

/// Tests create disks whose size must not be below that of the image.
const DISK_BYTES: u64 = 32 << 20;

/// Sleeps between the ticks of the timer, and turns the machine off when the power button was pressed. The ports are those
/// at which the BIOS puts the ACPI registers.
#[rustfmt::skip]
const BOOT_CODE: &[u8] = &[
    0xfb,             // 00 sti
    0xba, 0x02, 0x06, // 01 mov $0x602,%dx
    0xb8, 0x00, 0x01, // 04 mov $0x100,%ax
    0xef,             // 07 out %ax,(%dx)     enable the power button
    0xf4,             // 08 hlt
    0xba, 0x00, 0x06, // 09 mov $0x600,%dx
    0xed,             // 0c in (%dx),%ax
    0xf6, 0xc4, 0x01, // 0d test $0x1,%ah     was it pressed?
    0x74, 0xf6,       // 10 je 0x08
    0xba, 0x04, 0x06, // 12 mov $0x604,%dx
    0xb8, 0x00, 0x20, // 15 mov $0x2000,%ax
    0xef,             // 18 out %ax,(%dx)     power off
    0xeb, 0xed,       // 19 jmp 0x08
];

/// The image of the idle guest. Its name is `tiny`, which requests and commands of the tests use.
///
/// # Panics
/// When it cannot be written.
pub fn idle_image() -> &'static GuestImage {
    static IDLE: OnceLock<GuestImage> = OnceLock::new();
    IDLE.get_or_init(|| write_image().expect("the image of the idle guest can be written"))
}

fn write_image() -> std::io::Result<GuestImage> {
    let mut sector = [0; 512];
    sector[..BOOT_CODE.len()].copy_from_slice(BOOT_CODE);
    sector[510..].copy_from_slice(&[0x55, 0xaa]);
    let mut raw = tempfile::NamedTempFile::new()?;
    raw.write_all(&sector)?;
    raw.as_file().set_len(DISK_BYTES)?;

    let converted = tempfile::NamedTempFile::new_in(program_dir())?.into_temp_path();
    let mut convert = Command::new("qemu-img");
    assert!(convert.args(["convert", "-f", "raw", "-O", "qcow2"]).args([raw.path(), &converted]).status()?.success());
    std::fs::set_permissions(&converted, std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
    let sha256 = berth_lab::sha256(&converted).map_err(std::io::Error::other)?;
    // Tests that run at the same time write the same bytes, so each may replace the file.
    let path = program_dir().join("idle.qcow2");
    converted.persist(&path)?;
    Ok(GuestImage { name: "tiny".to_owned(), path, sha256, virtual_size: DISK_BYTES })
}
