//! Finds NFS exports on which VMs could not open their disks, and tells what becomes of their locks.
//!
//! libvirt gives a disk to the user of its VM when the VM starts. A server that takes root for an anonymous user refuses
//! that, libvirt ignores the refusal, and QEMU then fails without a word about the cause.

use std::io;
use std::os::unix::fs::fchown;
use std::path::Path;
use std::thread;

use berth_model::storage::LockRelease;
use nix::fcntl::OFlag;
use nix::unistd::{Uid, setfsuid};

use crate::StorageError;
use crate::directory::{Directory, unique_name};

/// Stands for the user of a VM. It belongs to no account.
const TEST_USER: u32 = 2_100_000_000;

pub(super) fn check_access_for_vms(dir: &Directory) -> Result<(), StorageError> {
    let name = unique_name("probe");
    let file = dir.create_new(&name, OFlag::empty()).map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => squashed_root_error(dir),
        _ => StorageError::io("writing to", dir.path())(error),
    })?;
    // A server that takes all users for the same one refuses this too, but VMs can open their disks.
    let has_access = fchown(&file, Some(TEST_USER), None).is_ok() || can_test_user_open(dir, &name);
    drop(file);
    dir.remove(&name).map_err(StorageError::io("writing to", dir.path()))?;
    if has_access { Ok(()) } else { Err(squashed_root_error(dir)) }
}

fn can_test_user_open(dir: &Directory, name: &str) -> bool {
    // The user for access to files belongs to a thread, and ends with it.
    let open = || {
        setfsuid(Uid::from_raw(TEST_USER));
        dir.open_or_create(name).is_ok()
    };
    thread::scope(|scope| scope.spawn(open).join()).unwrap_or(false)
}

pub(super) fn squashed_root_error(dir: &Directory) -> StorageError {
    StorageError::Pool(format!(
        "the NFS server of {} does not give this host the rights of root; export it with no_root_squash",
        dir.path().display()
    ))
}

/// What the server of a path without symbolic links does with this host's locks. It does not touch the path, which may hang.
pub fn lock_release(path: &Path) -> LockRelease {
    lock_release_by(&read_mounts(), path)
}

pub(super) fn read_mounts() -> String {
    String::from_utf8_lossy(&std::fs::read("/proc/self/mounts").unwrap_or_default()).into()
}

fn lock_release_by(mounts: &str, path: &Path) -> LockRelease {
    let mounts = mounts.lines().filter_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, point, kind, options, ..] => Some((point.replace("\\040", " "), kind, options)),
        _ => None,
    });
    let nearest = mounts.filter(|(point, ..)| path.starts_with(point)).max_by_key(|(point, ..)| point.len());
    let is_local = |option| matches!(option, "nolock" | "local_lock=all" | "local_lock=posix");
    match nearest.filter(|(_, _, options)| !options.split(',').any(is_local)) {
        Some((_, "nfs4", _)) => LockRelease::AfterLease,
        Some((_, "nfs", _)) => LockRelease::WhenHostReturns,
        Some(_) | None => LockRelease::AtOnce,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_mount_decides_about_locks() {
        let mounts = "/dev/sda / ext4 rw 0 0\n\
                      systemd-1 /mnt/new autofs rw 0 0\n\
                      nas:/a /mnt/new nfs4 rw,vers=4.2,local_lock=none 0 0\n\
                      nas:/b /mnt/old\\040one nfs rw,vers=3,local_lock=none 0 0\n\
                      nas:/c /mnt/new/free nfs rw,vers=3,nolock,local_lock=all 0 0\n";
        let release = |path| lock_release_by(mounts, Path::new(path));
        assert_eq!(release("/mnt/new/pool"), LockRelease::AfterLease);
        assert_eq!(release("/mnt/old one"), LockRelease::WhenHostReturns);
        assert_eq!([release("/mnt/new/free/pool"), release("/mnt/newer")], [LockRelease::AtOnce; 2]);
    }
}
