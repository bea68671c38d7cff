//! Lets a VM start from its backup, and fills its disks while it runs (decision 47).
//!
//! A sidecar decides whether a disk still needs its backup. The header does not, because QEMU changes it before it has
//! flushed its tables.

use std::collections::HashMap;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use berth_backup::{Access, NbdServer, ServedBackup};
use berth_hoststorage::StorageError;
use berth_hoststorage::disk::Disk;
use berth_hoststorage::sidecar::Sidecar;
use berth_libvirt::block::LiveDisk;
use berth_libvirt::killpoint::reached;
use berth_libvirt::{BaseImage, DiskFormat, VolumeFile};
use berth_model::session::UserData;
use berth_model::storage::DiskLocation;
use berth_model::{Uid, VmUid};

use super::outcome::{Result, TaskError, Wait, failure, require};
use super::reader::Purpose;
use super::tasks::{Entry, Tasks};
use super::{HostStorage, POLL_INTERVAL, lock};

/// The order to start a VM may come before the task that has the keys of its backup.
const SERVER_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time without a request, the VM may be on another host.
const MAX_SILENCE: Duration = Duration::from_secs(60);
/// Between two attempts of a stream that fails.
const RETRY_DELAY: Duration = Duration::from_secs(15);

impl HostStorage {
    /// With its backup below it, if it still needs that.
    pub(super) fn file_for_guest(&self, vm: VmUid, disk: &Disk) -> Result<VolumeFile, StorageError> {
        let file = self.volume_file(disk)?;
        if !disk.is_unfilled()? {
            return Ok(file);
        }
        let (path, started) =
            (self.libvirt.backup_socket(vm, disk.location.file.id).map_err(StorageError::Hypervisor)?, Instant::now());
        while UnixStream::connect(&path).is_err() {
            self.daemon.check()?;
            if started.elapsed() > SERVER_TIMEOUT {
                return Err(StorageError::Pool(
                    "a disk still needs its backup, which cannot be read; see its job, or the manual about quick restores".into(),
                ));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(VolumeFile { base_image: Some(BaseImage { path, format: DiskFormat::Served }), ..file })
    }
}

impl Tasks {
    /// Returns the firmware state of the backup.
    pub(super) fn create_unfilled(
        &self,
        entry: &Entry,
        backup: &DiskLocation,
        target: &Disk,
    ) -> Result<Option<Vec<u8>>> {
        self.check_backup(entry, backup)?;
        let (repository, id) = self.open_backup(entry, backup)?;
        let description = repository.describe(id)?;
        target.create_empty(description.size.max(target.location.file.size), &entry.monitor)?;
        let server = NbdServer::start(&target.content()?.options, &self.nbd_socket(entry)?, Access::ReadWrite)?;
        ServedBackup::open(repository, id)?.mark_empty_parts(server.export())?;
        server.stop()?;
        target.mark_unfilled(backup)?;
        Ok(description.attachment)
    }

    /// One look at the disks. It succeeds when they are whole, and waits otherwise.
    pub(super) fn stream(&self, entry: &Entry, vm: VmUid, disks: &[(DiskLocation, DiskLocation)]) -> Result<()> {
        if entry.monitor.check().is_ok() {
            self.fill_disks(entry, vm, disks).map_err(|error| match error {
                TaskError::Failed(message) => Wait::Backup(message),
                TaskError::Waiting(wait) => wait,
            })?;
        }
        for (disk, _) in disks {
            // Its server ends without it, and also without a client.
            let _ = std::fs::remove_file(self.storage.libvirt.backup_socket(vm, disk.file.id)?);
        }
        Ok(entry.monitor.check()?)
    }

    fn fill_disks(&self, entry: &Entry, vm: VmUid, disks: &[(DiskLocation, DiskLocation)]) -> Result<()> {
        if entry.silence() > MAX_SILENCE && self.storage.libvirt.live_domain(vm)?.is_none() {
            return Err(Wait::Start.into());
        }
        let mut unfilled = Vec::new();
        for (location, backup) in disks {
            let disk = self.storage.disk(location)?;
            // In a directory that is not mounted, its sidecar is missing too.
            require!(disk.exists()?, "the disk {} is missing", disk.path.display());
            if disk.is_unfilled()? {
                self.ensure_server(entry, vm, &disk, backup)?;
                unfilled.push((disk, backup));
            }
        }
        let live = self.storage.libvirt.live_domain(vm)?.map_or_default(|live| live.disks);
        let (mut done, total) = (0, disks.iter().map(|(disk, _)| disk.file.size.0).sum());
        for (location, backup) in disks {
            let path = self.storage.disk(location)?.path;
            if let Some(disk) = live.iter().find(|disk| disk.path == path && disk.is_served) {
                return Err(Wait::Stream { done: done + self.keep_streaming(entry, vm, disk, backup)?, total }.into());
            }
            done += location.file.size.0;
        }
        if unfilled.is_empty() {
            return Ok(());
        }
        if live.is_empty() {
            return Err(Wait::Start.into());
        }
        reached("stream: copied");
        self.mark_filled(entry, vm, &unfilled)?;
        reached("stream: recorded");
        // A QEMU that has started meanwhile has the backup below it again.
        Err(Wait::Stream { done, total }.into())
    }

    /// Starts one if there is none, or if it has earlier keys of the bucket.
    fn ensure_server(&self, entry: &Entry, vm: VmUid, disk: &Disk, backup: &DiskLocation) -> Result<()> {
        let (id, secret) = (disk.location.file.id, entry.task().secret);
        let socket = self.storage.libvirt.backup_socket(vm, id)?;
        let has_old_keys = lock(&entry.stream).secrets.get(&id).is_some_and(|given| *given != secret);
        if has_old_keys || UnixStream::connect(&socket).is_err() {
            self.start_reader(entry, std::slice::from_ref(backup), Purpose::Guest { socket, disk: disk.path.clone() })?;
        }
        lock(&entry.stream).secrets.insert(id, secret);
        Ok(())
    }

    /// Returns how much of the disk is done.
    fn keep_streaming(&self, entry: &Entry, vm: VmUid, disk: &LiveDisk, backup: &DiskLocation) -> Result<u64> {
        if let Some((done, _)) = self.storage.libvirt.mirror_progress(vm, disk)? {
            return Ok(done);
        }
        let mut state = lock(&entry.stream);
        let last = state.attempts.get(&backup.file.id);
        if let Some((_, failure)) = last.filter(|(at, _)| at.elapsed() < RETRY_DELAY) {
            return failure.as_ref().map_or(Ok(0), |message| Err(failure!("{message}")));
        }
        // QEMU does not tell why a stream has ended.
        let checked = if last.is_some() { self.check_backup(entry, backup) } else { Ok(()) };
        if checked.is_ok() {
            reached("stream: starting");
            self.storage.libvirt.start_stream(vm, disk)?;
        }
        state.attempts.insert(backup.file.id, (Instant::now(), checked.as_ref().err().map(ToString::to_string)));
        checked.map(|()| 0)
    }

    fn check_backup(&self, entry: &Entry, backup: &DiskLocation) -> Result<()> {
        let (repository, id) = self.open_backup(entry, backup)?;
        let damage = repository.find_damage(id.series, &[id.backup])?.remove(&id.backup);
        damage.map_or(Ok(()), |damage| Err(failure!("the backup is damaged: {damage}")))
    }

    fn mark_filled(&self, entry: &Entry, vm: VmUid, disks: &[(Disk, &DiskLocation)]) -> Result<()> {
        for (disk, backup) in disks {
            if !self.storage.libvirt.flush_if_whole(vm, &disk.path)? {
                return Err(Wait::Start.into());
            }
            // QEMU does not say whether its flush has failed.
            disk.sync()?;
            let (repository, id) = self.open_backup(entry, backup)?;
            let size = repository.describe(id).map_or(backup.file.size, |found| found.size);
            require!(!disk.has_gap_before(size)?, "QEMU has not written all of {}", disk.path.display());
            disk.remove_sidecar(Sidecar::Unfilled)?;
        }
        Ok(())
    }
}

/// What one look leaves for the next. A new daemon does without it.
#[derive(Debug, Default)]
pub(super) struct StreamState {
    /// By disk: the keys that its server has.
    secrets: HashMap<Uid, Option<UserData>>,
    /// By backup: when its stream was last tried, and why it could not begin.
    attempts: HashMap<Uid, (Instant, Option<String>)>,
}
