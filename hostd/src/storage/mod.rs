//! The storage of this host: the disks of its VMs, and the [`tasks`] that controllers send.
//!
//! Tasks do not come with the desired set, because they carry secrets and tickets that must not reach the ledger
//! (decision 13). So they run beside the agent, and what both must know is here: the open pools and images, and which
//! guests a job has paused.

mod backup;
pub(crate) mod ceph;
mod copy;
pub(crate) mod disk_faults;
mod export;
mod files;
pub(crate) mod firmware;
mod group;
mod guest;
mod guest_export;
mod guestfish;
mod images;
mod layers;
mod live;
mod memory;
mod merge;
mod migration;
mod outcome;
mod peer_copy;
mod pool_images;
mod probe;
pub mod reader;
mod record;
mod regain;
mod search;
mod servers;
mod stream;
pub mod tasks;
mod thin;
pub(crate) mod transfer;

pub(crate) use probe::{report_lost_pools, report_returning_pools};

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use berth_host::step::{DiskLocations, DomainMetadata, DomainSpec};
use berth_hoststorage::StorageError;
use berth_hoststorage::disk::Disk;
use berth_hoststorage::format::ImageFormat;
use berth_hoststorage::images::Images;
use berth_hoststorage::monitor::Monitor;
use berth_hoststorage::moved;
use berth_hoststorage::pool::Pools;
use berth_hoststorage::pool::group::check_room;
use berth_libvirt::{BaseImage, DiskFormat, DiskKind, HostIoSupport, LibvirtBackend, SpareSlots, VolumeFile};
use berth_model::image::Sha256Digest;
use berth_model::storage::{DiskFile, DiskLocation, Pool, PoolKind, PoolRef};
use berth_model::volume::{self, VolumeSource};
use berth_model::{Bytes, Revision, Stamp, Uid, VmUid, VolumeUid};
use tokio::sync::Notify;

pub use outcome::{TaskError, Wait};

use self::firmware::placed::GuestState;
use crate::paths::Paths;

/// A pool whose probe takes this long is not used, so that steps and tasks do not all hang in it.
const HUNG_POOL_AFTER: Duration = Duration::from_secs(10);
/// How long a stopping daemon waits for jobs to resume and thaw their guests.
const INTERRUPTION_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What steps and tasks share. Calls block.
#[derive(Debug)]
pub struct HostStorage {
    pub(crate) images: Images,
    pub(crate) pools: Pools,
    /// Notified when a task has added or removed an image.
    pub(crate) images_changed: Notify,
    /// Notified when Ceph gets more or less of this host.
    pub(crate) ceph_booking_changed: Notify,
    libvirt: LibvirtBackend,
    paths: Paths,
    io_uring: bool,
    /// For the work of steps; cancelled when the daemon stops.
    daemon: Monitor,
    /// When each running probe began, by pool.
    running_probes: Mutex<HashMap<Uid, Instant>>,
    /// When the last probe of a pool ended, if it has failed.
    failed_probes: Mutex<HashMap<Uid, Instant>>,
    pool_returned: tokio::sync::Notify,
    vms_without_pool: Mutex<Vec<VmUid>>,
    /// VMs that a job is pausing or freezing, and whether they ran before.
    interrupted_vms: Mutex<HashMap<VmUid, bool>>,
    /// VMs that the last scan found paused, other than by a migration. One that is starting is paused too.
    paused_vms: Mutex<HashSet<VmUid>>,
    /// The last attempt of each VM to regain its disks, if that has not ended in time.
    late_attempts: Mutex<HashMap<VmUid, std::thread::JoinHandle<()>>>,
    /// According to the last scan.
    guest_states: Mutex<HashMap<VmUid, GuestState>>,
    /// The placement of each guest that runs or is paused, according to the last scan.
    running_placements: Mutex<HashMap<VmUid, Stamp>>,
    /// Those whose clients of Ceph are noted.
    noted_vms: Mutex<HashMap<VmUid, Stamp>>,
    /// The disks in Ceph of those guests.
    ceph_disks: Mutex<HashMap<VmUid, Vec<ceph::OpenDisk>>>,
    /// By disk, while its firmware state is being saved.
    firmware_writers: Mutex<HashMap<Uid, Arc<Mutex<()>>>>,
    tpm_root: PathBuf,
}

impl HostStorage {
    /// The directories of images and volumes must exist.
    pub fn open(paths: &Paths, libvirt: LibvirtBackend) -> Result<Self, StorageError> {
        Ok(Self {
            images: Images::open(&paths.images, &paths.image_scan_cache)?,
            pools: Pools::new(&paths.volumes, &paths.ceph_dir, &paths.groups_dir)?,
            images_changed: Notify::new(),
            ceph_booking_changed: Notify::new(),
            libvirt,
            paths: paths.clone(),
            io_uring: berth_hostsys::io_uring::is_available(Path::new("/")),
            daemon: Monitor::default(),
            running_probes: Mutex::default(),
            failed_probes: Mutex::default(),
            pool_returned: tokio::sync::Notify::new(),
            interrupted_vms: Mutex::default(),
            paused_vms: Mutex::default(),
            late_attempts: Mutex::default(),
            guest_states: Mutex::default(),
            running_placements: Mutex::default(),
            noted_vms: Mutex::default(),
            ceph_disks: Mutex::default(),
            firmware_writers: Mutex::default(),
            vms_without_pool: Mutex::default(),
            tpm_root: firmware::TPM_DIR.into(),
        })
    }

    pub(crate) const fn is_stopping(&self) -> &AtomicBool {
        &self.daemon.is_cancelled
    }

    /// Cancels what steps can repeat, and waits until no job keeps a guest paused or frozen.
    pub(crate) async fn stop(&self) {
        self.is_stopping().store(true, Ordering::SeqCst);
        let started = Instant::now();
        while !lock(&self.interrupted_vms).is_empty() && started.elapsed() < INTERRUPTION_DRAIN_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) fn image(&self, digest: Sha256Digest) -> Result<BaseImage, StorageError> {
        self.images.verified_image(digest, self.is_stopping()).map(|image| to_libvirt_image(&image))
    }

    /// Creates, checks or grows the boot disk of a VM that is not running.
    pub(crate) fn prepare_boot_disk(&self, domain: &DomainSpec) -> Result<(VolumeFile, SpareSlots), StorageError> {
        let vm = domain.metadata.vm;
        let location = locate(VolumeUid(vm.0), domain.boot_image(), domain.disk_size, &domain.locations);
        let disk = self.disk_for_guest(&domain.metadata, &location)?;
        let is_new = self.is_new(vm, &disk)?;
        let spare_slots = firmware::spare_slots(&disk)?;
        self.prepare(&domain.metadata, VolumeUid(vm.0), &disk, is_new)?;
        self.install_firmware(vm, domain.metadata.stamp, &disk)?;
        moved::unmark_vm_leaving(self.pools.local().directory(), vm)?;
        Ok((self.file_for_guest(vm, &disk)?, spare_slots))
    }

    /// What the old host of a VM does before the VM is moved.
    fn prepare_departure(&self, vm: VmUid, boot_disk: &DiskLocation) -> Result<(), StorageError> {
        moved::mark_vm_leaving(self.pools.local().directory(), vm);
        self.save_firmware(vm, &self.disk(boot_disk)?)
    }

    /// Creates, checks or grows a volume that no guest is using.
    pub(crate) fn prepare_volume(
        &self,
        user: &DomainMetadata,
        volume: &volume::Disk,
        locations: &DiskLocations,
    ) -> Result<VolumeFile, StorageError> {
        let image = match &volume.spec.source {
            VolumeSource::Blank => None,
            VolumeSource::Image(image) => Some(image.sha256),
        };
        let location = locate(volume.volume, image, volume.spec.size, locations);
        let disk = self.disk_for_guest(user, &location)?;
        self.prepare(user, volume.volume, &disk, self.is_new(user.vm, &disk)?)?;
        self.file_for_guest(user.vm, &disk)
    }

    /// Grows the device of an attached volume. QEMU grows files and RBD images itself.
    pub(crate) fn grow_device(
        &self,
        volume: VolumeUid,
        size: Bytes,
        locations: &DiskLocations,
    ) -> Result<(), StorageError> {
        let location = locate(volume, None, size, locations);
        let kind = &location.pool.kind;
        if kind.is_group() {
            return check_room(&self.disk(&location)?.path, size);
        }
        if kind.has_overlays() || matches!(kind, PoolKind::Rbd(_)) { Ok(()) } else { self.disk(&location)?.grow() }
    }

    fn prepare(&self, user: &DomainMetadata, volume: VolumeUid, disk: &Disk, is_new: bool) -> Result<(), StorageError> {
        if is_new {
            disk.fill(&self.daemon)?;
        }
        disk.mark_used();
        if let Err(error) = search::describe_replacement(disk, volume, user.stamp) {
            tracing::warn!(%volume, %error, "a restored cluster would not find this disk; the next start tries again");
        }
        self.take_over(user.vm, user.stamp, disk)?;
        if !is_new && !disk.is_in_group() && !disk.is_unfilled()? {
            disk.grow()?;
        }
        let DiskLocation { pool, file } = &disk.location;
        if pool.kind != PoolKind::Local || file.id != volume.0 {
            moved::mark_moved(self.pools.local().directory(), volume.0, Some(file));
        }
        Ok(())
    }

    /// Whether a disk must be created. Fails for one that has moved or disappeared (invariant: A missing disk is not replaced).
    fn is_new(&self, vm: VmUid, disk: &Disk) -> Result<bool, StorageError> {
        if !disk.is_uncreated()? {
            return Ok(false);
        }
        // The marker of the last use is in the built-in pool, whichever pool the controllers name.
        moved::check_not_moved(self.pools.local().directory(), &disk.location.file)?;
        // A disk has no note of its use if it is from release 0.3, or if its whole directory is lost or not mounted.
        let earlier_disks = self.libvirt.last_disks(vm).map_err(StorageError::Hypervisor)?;
        if earlier_disks.iter().any(|earlier| earlier.path == disk.path) {
            return Err(StorageError::DiskMissing(disk.path.clone()));
        }
        Ok(true)
    }

    fn disk(&self, location: &DiskLocation) -> Result<Disk, StorageError> {
        self.check_pool_answers(&location.pool)?;
        Disk::new(&self.pools, location)
    }

    fn check_pool_answers(&self, pool: &PoolRef) -> Result<(), StorageError> {
        if lock(&self.running_probes).get(&pool.uid).is_some_and(|started| started.elapsed() > HUNG_POOL_AFTER) {
            return Err(StorageError::Pool(probe::no_answer_text(pool)));
        }
        self.wait_for_ceph_access(pool);
        Ok(())
    }

    /// Ends the claims of jobs on its layers (invariant: Outdated jobs change no layers).
    fn disk_for_guest(&self, user: &DomainMetadata, location: &DiskLocation) -> Result<Disk, StorageError> {
        let mut disk = self.disk_with_image(location)?;
        layers::find_shared_tree(&mut disk)?;
        if disk.is_in_tree() && disk.exists()? {
            disk.tree().close(Revision(user.stamp.epoch.0))?;
            disk.read_layers()?;
        }
        memory::note_use(&disk, user.vm)?;
        Ok(disk)
    }

    /// With its image, unless it is a device that has the image's data already.
    fn disk_with_image(&self, location: &DiskLocation) -> Result<Disk, StorageError> {
        let mut disk = self.disk(location)?;
        if !disk.is_device() || location.file.is_created_on_use {
            self.load_image(&mut disk)?;
        }
        Ok(disk)
    }

    fn load_image(&self, disk: &mut Disk) -> Result<(), StorageError> {
        disk.image = disk
            .location
            .file
            .image
            .map(|digest| self.images.verified_image(digest, self.is_stopping()))
            .transpose()?;
        Ok(())
    }

    fn volume_file(&self, disk: &Disk) -> Result<VolumeFile, StorageError> {
        Ok(VolumeFile {
            path: disk.path.clone(),
            lower: disk.lower.clone(),
            base_image: disk.backing().map(to_libvirt_image),
            kind: match disk.pool.as_ceph() {
                Some(pool) => DiskKind::Rbd(Box::new(self.ceph_source(disk.location.pool.uid, pool)?)),
                None if disk.is_in_group() => DiskKind::Qcow2Device,
                None if disk.is_device() => DiskKind::RawDevice,
                None => DiskKind::Qcow2File,
            },
            sector_size: disk.sector_size()?,
            is_preallocated: disk.location.pool.preallocates,
            io_support: HostIoSupport {
                direct_io: disk.pool.capabilities()?.direct_io,
                io_uring: self.io_uring,
                native_aio: berth_hostsys::aio::has_room_for_vm(Path::new("/")),
            },
        })
    }
}

/// The location of a disk of at least `size`. `image` counts only for a disk that is not listed.
fn locate(volume: VolumeUid, image: Option<Sha256Digest>, size: Bytes, locations: &DiskLocations) -> DiskLocation {
    if let Some(DiskLocation { pool, file }) = locations.get(&volume).cloned() {
        return DiskLocation { pool, file: DiskFile { size: size.max(file.size), ..file } };
    }
    let pool = Pool::local().to_ref();
    let file = DiskFile {
        pool: pool.name.clone(),
        host: None,
        id: volume.0,
        device: None,
        series: None,
        size,
        image,
        is_created_on_use: true,
        layers: None,
    };
    DiskLocation { pool, file }
}

fn to_libvirt_image(image: &berth_hoststorage::images::BaseImage) -> BaseImage {
    let format = match image.format {
        ImageFormat::Qcow2 => DiskFormat::Qcow2,
        ImageFormat::Raw => DiskFormat::Raw,
    };
    BaseImage { path: image.path.clone(), format }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
