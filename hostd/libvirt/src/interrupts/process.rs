//! The eventfds of a QEMU.
//!
//! Nothing tells which of them is for which interrupt. All their readers cope with a signal that has no cause, except
//! those of passed-through devices, which would take it for a fatal error or a request to unplug.

use std::collections::BTreeSet;
use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{fs, io};

use berth_model::VmUid;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use crate::metadata;
use crate::scan::qemu_process_id;

const EVENTFD: &str = "anon_inode:[eventfd]";

pub(super) struct QemuProcess {
    id: Pid,
    handle: OwnedFd,
}

/// The passed-through devices of a QEMU at one moment.
#[derive(PartialEq, Eq, Default, Debug)]
pub(super) struct Devices {
    files: BTreeSet<RawFd>,
    possible_eventfds: BTreeSet<RawFd>,
}

impl QemuProcess {
    pub(super) fn of(vm: VmUid) -> Option<Self> {
        Self::open(qemu_process_id(&metadata::domain_name(vm))?)
    }

    fn open(id: u32) -> Option<Self> {
        let id = Pid::from_raw(id.try_into().ok()?)?;
        Some(Self { id, handle: pidfd_open(id, PidfdFlags::empty()).ok()? })
    }

    pub(super) fn devices(&self) -> Devices {
        Devices::among(&self.open_files().unwrap_or_default())
    }

    /// Spares those that may belong to `devices`.
    pub(super) fn signal_eventfds(&self, devices: &Devices) -> io::Result<()> {
        let files = self.open_files()?;
        if Devices::among(&files).files != devices.files {
            return Err(io::Error::other("its passed-through devices have just changed"));
        }
        let chosen = &eventfds(&files) - &devices.possible_eventfds;
        if chosen.is_empty() {
            return Err(io::Error::other("each of its eventfds may belong to a passed-through device"));
        }
        let id = self.id.as_raw_nonzero().get();
        if !being_signalled().insert(id) {
            return Ok(());
        }
        let result = chosen.into_iter().try_for_each(|number| self.signal(number));
        being_signalled().remove(&id);
        result
    }

    fn signal(&self, number: RawFd) -> io::Result<()> {
        let file = match pidfd_getfd(&self.handle, number, PidfdGetfdFlags::empty()) {
            Err(Errno::BADF | Errno::SRCH) => return Ok(()),
            other => other?,
        };
        // QEMU may have given the number to a disk since it was listed.
        if fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))? == Path::new(EVENTFD) {
            rustix::io::write(&file, &1_u64.to_ne_bytes())?;
        }
        Ok(())
    }

    fn open_files(&self) -> io::Result<Vec<(RawFd, PathBuf)>> {
        let entries = fs::read_dir(format!("/proc/{}/fd", self.id.as_raw_nonzero()))?;
        let read = |entry: fs::DirEntry| {
            let number = entry.file_name().to_str()?.parse().ok()?;
            Some((number, fs::read_link(entry.path()).ok()?))
        };
        Ok(entries.flatten().filter_map(read).collect())
    }
}

impl Devices {
    fn among(open_files: &[(RawFd, PathBuf)]) -> Self {
        let is_device = |path: &Path| path.starts_with("/dev/vfio") || path == Path::new("anon_inode:[vfio-device]");
        let files: BTreeSet<_> =
            open_files.iter().filter(|(_, path)| is_device(path)).map(|(number, _)| *number).collect();
        let possible_eventfds = if files.is_empty() { BTreeSet::new() } else { eventfds(open_files) };
        Self { files, possible_eventfds }
    }
}

/// A QEMU that its guest has taken over can make a signal block for ever. That must cost only one thread.
fn being_signalled() -> MutexGuard<'static, BTreeSet<i32>> {
    static PROCESSES: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());
    PROCESSES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn eventfds(files: &[(RawFd, PathBuf)]) -> BTreeSet<RawFd> {
    files.iter().filter(|(_, path)| path == Path::new(EVENTFD)).map(|(number, _)| *number).collect()
}

#[cfg(test)]
mod tests {
    use nix::sys::eventfd::{EfdFlags, EventFd};

    use super::*;

    fn own_process() -> QemuProcess {
        QemuProcess::open(std::process::id()).unwrap()
    }

    fn new_eventfd() -> EventFd {
        EventFd::from_flags(EfdFlags::EFD_NONBLOCK).unwrap()
    }

    #[test]
    fn eventfds_of_devices_are_spared() {
        let (of_device, of_disk) = (new_eventfd(), new_eventfd());
        let devices = Devices { possible_eventfds: [of_device.as_raw_fd()].into(), ..Devices::default() };
        own_process().signal_eventfds(&devices).unwrap();
        assert_eq!((of_device.read(), of_disk.read()), (Err(nix::Error::EAGAIN), Ok(1)));
    }

    #[test]
    fn nothing_is_signalled_if_the_devices_have_changed() {
        assert!(own_process().signal_eventfds(&Devices { files: [3].into(), ..Devices::default() }).is_err());
    }

    #[test]
    fn file_that_has_taken_the_number_of_an_eventfd_is_not_written() {
        let disk = tempfile::tempfile().unwrap();
        own_process().signal(disk.as_raw_fd()).unwrap();
        assert_eq!(disk.metadata().unwrap().len(), 0);
    }

    #[test]
    fn any_eventfd_may_belong_to_a_device() {
        let with = |path: &str| Devices::among(&[(3, path.into()), (4, EVENTFD.into())]);
        for path in ["anon_inode:[vfio-device]", "/dev/vfio/devices/vfio0"] {
            assert_eq!(with(path), Devices { files: [3].into(), possible_eventfds: [4].into() });
        }
        assert_eq!(with("/dev/vhost-net"), Devices::default());
    }
}
