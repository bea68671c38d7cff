//! The ID of the current boot, and the clock that starts with it.

use std::path::Path;
use std::time::Duration;

use berth_model::BootId;
use nix::time::{ClockId, clock_gettime};

use crate::{Error, files};

/// Identifies the current boot of the machine; changes with every reboot.
pub fn boot_id(root: &Path) -> Result<BootId, Error> {
    files::read_text(&root.join("proc/sys/kernel/random/boot_id")).map(BootId)
}

/// The kernel's version for reports, such as `Linux 6.1.0-18-amd64`.
pub fn kernel_version(root: &Path) -> Result<String, Error> {
    files::read_text(&root.join("proc/sys/kernel/osrelease")).map(|release| format!("Linux {release}"))
}

/// Whether a time service keeps the clock right.
pub fn is_clock_synchronized() -> bool {
    #[expect(unsafe_code, reason = "nix has no function for this call")]
    // SAFETY: all-zero is a valid value of this plain structure, and with no mode set, the call only fills it.
    let state = unsafe { nix::libc::adjtimex(&mut std::mem::zeroed()) };
    state >= 0 && state != nix::libc::TIME_ERROR
}

/// Time since boot, including suspension (CLOCK_BOOTTIME). Nobody can set this clock, so start leases use it.
pub fn time_since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has had this clock since 2.6.39").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_id_is_stable_and_boottime_advances() {
        let root = Path::new("/");
        let before = time_since_boot();
        assert_eq!(boot_id(root).unwrap(), boot_id(root).unwrap());
        assert!(kernel_version(root).unwrap().starts_with("Linux "));
        assert!(time_since_boot() > before);
    }
}
