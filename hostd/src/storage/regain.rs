//! Gives a paused guest the locks and the ownership of its disks that it has lost in an outage (decision 51).

use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use berth_host::backend::{BackendError, NOT_RUNNING};
use berth_hoststorage::locks::lost::GuestLocks;
use berth_hostsys::qemu::QemuProcess;
use berth_libvirt::metadata::domain_name;
use berth_model::VmUid;

use super::{HostStorage, lock};

/// A step that hangs in a pool would keep its VM from being forced off, and would act long after its start lease.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

impl HostStorage {
    /// For a step that has a start lease, right before it resumes the guest.
    pub(super) fn regain_disks(&self, vm: VmUid) -> Result<(), BackendError> {
        let is_paused_by_disk = match self.libvirt.is_paused_by_disk(vm) {
            Err(BackendError::Failed { reason: NOT_RUNNING, .. }) => false,
            other => other?,
        };
        if !is_paused_by_disk && !self.lacks_locks(vm) {
            return Ok(());
        }
        let operation = move || format!("resuming VM {vm}");
        let hangs = disk_error(operation(), "one of its disks does not answer");
        // A thread cannot be cancelled, so a VM gets only one.
        lock(&self.late_attempts).retain(|_, attempt| !attempt.is_finished());
        if lock(&self.late_attempts).contains_key(&vm) {
            return Err(hangs);
        }
        let (locks, libvirt) = (self.guest_locks(vm), self.libvirt.clone());
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        let regain = move || {
            // The locks come first, because the owner of a disk tells whether it is safe to take them.
            if let Some(locks) = locks {
                locks.renew(deadline).map_err(|error| error.into_backend_error(operation()))?;
            }
            libvirt.reclaim_disks(vm)
        };
        let (sender, result) = mpsc::channel();
        let attempt = thread::spawn(move || drop(sender.send(regain())));
        result.recv_timeout(ATTEMPT_TIMEOUT).unwrap_or_else(|_| {
            lock(&self.late_attempts).insert(vm, attempt);
            Err(hangs)
        })
    }

    /// Whether its guest is known to have lost locks. Touches no pool.
    pub(crate) fn lacks_locks(&self, vm: VmUid) -> bool {
        self.guest_locks(vm).is_some_and(|locks| locks.are_missing())
    }

    /// Invariant: No guest continues without its locks.
    pub(crate) fn check_has_locks(&self, vm: VmUid) -> Result<(), BackendError> {
        if self.lacks_locks(vm) {
            let message = "its host has lost its NFS locks on them; see the status of the VM";
            return Err(disk_error(format!("using the disks of VM {vm}"), message));
        }
        Ok(())
    }

    /// None if the VM has no QEMU.
    fn guest_locks(&self, vm: VmUid) -> Option<GuestLocks> {
        let process = QemuProcess::find(Path::new("/"), &domain_name(vm))?;
        Some(GuestLocks {
            vm,
            process_id: process.id().ok()?,
            process_identity: process.identity(),
            notes_dir: self.paths.jobs_dir.with_file_name("lost-locks"),
        })
    }
}

fn disk_error(operation: String, message: &str) -> BackendError {
    BackendError::Failed { reason: "DiskError", operation, message: message.into() }
}
