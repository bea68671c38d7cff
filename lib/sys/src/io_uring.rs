//! Tests whether the kernel accepts `io_uring` requests: it can be compiled out, disabled or filtered.

use std::fs;
use std::path::Path;

use nix::libc;

/// Who may use it: 0 everybody, 1 only privileged processes, 2 nobody.
const DISABLED_SETTING_PATH: &str = "proc/sys/kernel/io_uring_disabled";

/// Whether programs on this machine, including QEMU's unprivileged user, may use `io_uring`.
pub fn is_available(root: &Path) -> bool {
    // Kernels before 6.6 do not have this setting.
    let is_open = fs::read_to_string(root.join(DISABLED_SETTING_PATH)).map_or(true, |text| text.trim() == "0");
    is_open && can_create_queue()
}

/// Creates a queue with one entry and closes it again.
#[expect(unsafe_code, reason = "io_uring_setup has no wrapper")]
fn can_create_queue() -> bool {
    // The kernel's `struct io_uring_params`: 120 bytes, all zero for a queue without options.
    let mut parameters = [0_u64; 15];
    let entries: libc::c_uint = 1;
    // SAFETY: the kernel only reads and writes the 120 bytes behind the pointer, which are valid for both.
    let descriptor = unsafe { libc::syscall(libc::SYS_io_uring_setup, entries, parameters.as_mut_ptr()) };
    let Ok(descriptor) = i32::try_from(descriptor) else { return false };
    if descriptor < 0 {
        return false;
    }
    // SAFETY: the descriptor was just created, and nothing else uses it.
    unsafe { libc::close(descriptor) };
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restricted_io_uring_counts_as_unavailable() {
        let root = tempfile::tempdir().unwrap();
        let switch = root.path().join(DISABLED_SETTING_PATH);
        fs::create_dir_all(switch.parent().unwrap()).unwrap();
        for closed in ["1\n", "2\n"] {
            fs::write(&switch, closed).unwrap();
            assert!(!is_available(root.path()));
        }
        fs::write(&switch, "0\n").unwrap();
        assert_eq!(is_available(root.path()), can_create_queue());
    }
}
