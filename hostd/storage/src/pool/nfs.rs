//! Finds NFS exports on which VMs could not open their disks.
//!
//! libvirt gives a disk to the user of its VM when the VM starts. A server that takes root for an anonymous user refuses
//! that, libvirt ignores the refusal, and QEMU then fails without a word about the cause.

use std::io;
use std::os::unix::fs::fchown;
use std::thread;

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
