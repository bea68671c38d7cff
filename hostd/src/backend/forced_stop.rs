//! Forces a VM off without letting a disk that hangs stop libvirt for all other VMs.
//!
//! When a QEMU ends, libvirt gives its disks back to their owner, under locks that every start and stop needs. So while a disk
//! hangs, its QEMU is only suspended. A file says that it never continues, also to the next daemon.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;
use std::{fs, io, thread};

use berth_host::backend::{BackendError, ObservedDomain, QemuState};
use berth_hoststorage::pool::{is_readable, nfs};
use berth_hostsys::qemu::QemuProcess;
use berth_libvirt::metadata::domain_name;
use berth_libvirt::{DiskKind, LibvirtBackend};
use berth_model::VmUid;
use berth_model::storage::LockRelease;

/// A slow disk only delays the end until the next attempt.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCKED_OUT: &str = " locked out";

#[derive(Debug)]
pub(super) struct ForcedStops {
    /// Has a file for each suspended QEMU.
    dir: PathBuf,
    /// Reads that have not ended. A thread cannot be cancelled, so a VM gets only one.
    hung_reads: Mutex<BTreeMap<VmUid, mpsc::Receiver<()>>>,
}

fn process_of(vm: VmUid) -> Option<QemuProcess> {
    QemuProcess::find(Path::new("/"), &domain_name(vm))
}

impl ForcedStops {
    pub(super) const fn new(dir: PathBuf) -> Self {
        Self { dir, hung_reads: Mutex::new(BTreeMap::new()) }
    }

    /// Fails while a disk hangs, so that the agent tries again.
    pub(super) fn force_off(&self, libvirt: &LibvirtBackend, vm: VmUid) -> Result<(), BackendError> {
        let failed = |message| BackendError::Failed {
            reason: "ForceOffFailed",
            operation: format!("forcing off VM {vm}"),
            message,
        };
        // Nothing but a disk that is known to hang keeps libvirt from trying.
        if let (Some(process), Ok(Some(live))) = (process_of(vm), libvirt.live_domain(vm)) {
            let disks: Vec<_> = live.disks.into_iter().filter(|disk| disk.volume.is_some()).collect();
            let files = disks.iter().filter(|disk| !matches!(disk.kind, DiskKind::Rbd(_)));
            if !self.do_disks_answer(vm, files.map(|disk| disk.path.clone()).collect()) {
                let mut written = disks.iter().filter(|disk| !disk.is_read_only);
                let is_locked_out = written.all(|disk| nfs::lock_release(&disk.path) == LockRelease::AfterLease);
                self.abandon(vm, &process, is_locked_out).map_err(|error| failed(error.to_string()))?;
                return Err(failed("one of its disks does not answer".into()));
            }
            if self.state_of(vm).is_some() {
                // Libvirt would ask it to end, and wait ten seconds for that.
                libvirt.force_off_keeping_owners(vm, disks, || drop(process.kill()))?;
            }
        }
        libvirt.force_off(vm)?;
        // A file that stays fits no later process.
        _ = fs::remove_file(self.dir.join(vm.to_string()));
        Ok(())
    }

    /// An error is an answer too.
    fn do_disks_answer(&self, vm: VmUid, paths: Vec<PathBuf>) -> bool {
        let hung_reads = || self.hung_reads.lock().unwrap_or_else(PoisonError::into_inner);
        let earlier = hung_reads().remove(&vm);
        let limit = if earlier.is_some() { Duration::ZERO } else { DISK_TIMEOUT };
        let end = earlier.unwrap_or_else(|| {
            let (running, end) = mpsc::channel();
            thread::spawn(move || {
                for path in paths {
                    is_readable(&path);
                }
                drop(running);
            });
            end
        });
        let hangs = end.recv_timeout(limit) == Err(mpsc::RecvTimeoutError::Timeout);
        hung_reads().extend(hangs.then_some((vm, end)));
        !hangs
    }

    fn abandon(&self, vm: VmUid, process: &QemuProcess, is_locked_out: bool) -> io::Result<()> {
        process.suspend()?;
        if self.state_of(vm).is_none() {
            fs::create_dir_all(&self.dir)?;
            fs::write(self.dir.join(vm.to_string()), process.identity() + if is_locked_out { LOCKED_OUT } else { "" })?;
        }
        Ok(())
    }

    fn state_of(&self, vm: VmUid) -> Option<QemuState> {
        let note = fs::read_to_string(self.dir.join(vm.to_string())).ok()?;
        let is_current = note.trim_end_matches(LOCKED_OUT) == process_of(vm)?.identity();
        is_current.then(|| QemuState::Abandoned { is_locked_out: note.ends_with(LOCKED_OUT) })
    }

    /// The VMs whose QEMU must not be asked anything.
    pub(super) fn abandoned_vms(&self) -> impl Iterator<Item = (VmUid, QemuState)> {
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let vms = files.filter_map(|file| file.file_name().to_str()?.parse().ok());
        vms.filter_map(|vm| Some((vm, self.state_of(vm)?)))
    }

    pub(super) fn mark(&self, domains: &mut [ObservedDomain]) {
        for (vm, state) in self.abandoned_vms() {
            domains.iter_mut().filter(|domain| domain.metadata.vm == vm).for_each(|domain| domain.qemu = state);
        }
    }
}
