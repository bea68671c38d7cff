//! Carries the UEFI variables, the TPM state and the kind of PCI slots of a VM along with its boot disk.
//!
//! A running VM keeps the first two in files of its host, which are newer than the copy beside the disk. So the host remembers the
//! copy that it last saved or installed, and installs only another one. Jobs save a copy when they need it; in a shared
//! directory or in Ceph, [`follower`] keeps it current for the host that may have to take over.

pub(crate) mod follower;
pub(crate) mod placed;
#[cfg(test)]
mod tests;

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use berth_hoststorage::StorageError;
use berth_hoststorage::directory::Directory;
use berth_hoststorage::disk::Disk;
use berth_hoststorage::overlay::nvram_name;
use berth_hoststorage::sidecar::Sidecar;
use berth_libvirt::SpareSlots;
use berth_libvirt::metadata::domain_uuid;
use berth_model::storage::{DiskLocation, PoolKind};
use berth_model::{Stamp, VmUid};
use serde::{Deserialize, Serialize};

use super::{HostStorage, lock};
use crate::random::random;

/// Where libvirt keeps the TPM state of each domain.
pub(super) const TPM_DIR: &str = "/var/lib/libvirt/swtpm";
const TPM_FILE: &str = "tpm2-00.permall";

/// Content of [`Sidecar::Firmware`], with the files in Base64.
#[derive(Serialize, Deserialize)]
struct SavedFirmware {
    /// Random, so that the same content counts as new when another host has saved it.
    id: u64,
    nvram: Option<String>,
    tpm: Option<String>,
    /// Missing for the disks of releases 0.1 and 0.2, whose guests have root ports.
    #[serde(default)]
    has_bridges: bool,
    /// The placement whose host keeps this copy current; none if a job has saved it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    placement: Option<Stamp>,
}

/// The shared boot disk of a placement. It is stored on the host, because the ledger does not say where disks are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct FollowedDisk {
    placement: Stamp,
    location: DiskLocation,
    /// Before that, the host's own files may be those of an earlier placement or of another boot disk. And QEMU writes the
    /// variables of a guest that has arrived only when it continues.
    has_guest_run: bool,
}

impl FollowedDisk {
    fn is_of(&self, placement: Stamp, location: &DiskLocation) -> bool {
        self.placement == placement && self.location.file.id == location.file.id
    }
}

impl SavedFirmware {
    fn read(disk: &Disk) -> Result<Option<Self>, StorageError> {
        disk.read_sidecar(Sidecar::Firmware)?
            .map(|json| serde_json::from_slice(&json).map_err(|error| damaged(disk, error)))
            .transpose()
    }

    fn write(&self, disk: &Disk) -> Result<(), StorageError> {
        disk.write_sidecar(Sidecar::Firmware, &to_json(self))
    }

    /// A line in the file that says which copies the host's own files come from; empty if this copy has no files.
    fn origin(&self, disk: &Disk) -> String {
        if self.nvram.is_none() && self.tpm.is_none() {
            return String::new();
        }
        format!("{} {}\n", disk.location.file.id, self.id)
    }
}

/// The spare slots of the guest on this boot disk. Call this before the disk is created: only a new one gets bridges.
pub(super) fn spare_slots(disk: &Disk) -> Result<SpareSlots, StorageError> {
    if is_lun(disk) {
        // Only this host would know a record, so the guest's hardware would change when it fails over.
        return Ok(SpareSlots::RootPorts);
    }
    let has_bridges = match SavedFirmware::read(disk)? {
        Some(saved) => saved.has_bridges,
        None if disk.location.file.is_created_on_use && disk.is_uncreated()? => {
            save_spare_slots(disk, SpareSlots::Bridges)?;
            true
        }
        None => false,
    };
    Ok(if has_bridges { SpareSlots::Bridges } else { SpareSlots::RootPorts })
}

/// For a new boot disk.
pub(super) fn save_spare_slots(disk: &Disk, spare_slots: SpareSlots) -> Result<(), StorageError> {
    let has_bridges = spare_slots == SpareSlots::Bridges;
    SavedFirmware { id: random(), nvram: None, tpm: None, has_bridges, placement: None }.write(disk)
}

/// For a disk that is moved while its guest runs, which keeps the rest in its own files.
pub(super) fn copy_spare_slots(source: &Disk, target: &Disk) -> Result<(), StorageError> {
    let has_bridges = !is_lun(source) && SavedFirmware::read(source)?.is_some_and(|saved| saved.has_bridges);
    if has_bridges { save_spare_slots(target, SpareSlots::Bridges) } else { Ok(()) }
}

const fn is_lun(disk: &Disk) -> bool {
    matches!(disk.location.pool.kind, PoolKind::Block { .. })
}

impl HostStorage {
    /// For a guest that arrives with its state in its memory: the copy beside its shared disk must never replace that.
    pub(super) fn outdate_saved_firmware(&self, vm: VmUid, disk: &Disk) -> Result<(), StorageError> {
        let Some(saved) = SavedFirmware::read(disk)? else { return Ok(()) };
        self.pools.local().directory().write(&origin_name(vm), saved.origin(disk).as_bytes())
    }

    pub(super) fn save_firmware(&self, vm: VmUid, disk: &Disk) -> Result<(), StorageError> {
        self.save_firmware_if(vm, disk, None, false, || true).map(drop)
    }

    /// Returns false if the copy may still be outdated: the guest is changing its files, or `is_allowed` has said no.
    fn save_firmware_if(
        &self,
        vm: VmUid,
        disk: &Disk,
        placement: Option<Stamp>,
        replaces_foreign_copy: bool,
        is_allowed: impl Fn() -> bool,
    ) -> Result<bool, StorageError> {
        let writer = self.firmware_writer(disk);
        let _turn = lock(&writer);
        let earlier = SavedFirmware::read(disk)?;
        let has_bridges = earlier.as_ref().is_some_and(|earlier| earlier.has_bridges);
        let previous = earlier.as_ref().map_or_default(|earlier| earlier.origin(disk));
        if !replaces_foreign_copy && !self.firmware_origins(vm)?.contains(&previous) {
            // The VM has not started here since that copy was saved.
            return Ok(true);
        }
        let files = self.read_own_firmware(vm)?;
        // QEMU changes the variables in place. A job cannot wait, but the follower comes again.
        if placement.is_some() && files != self.read_own_firmware(vm)? {
            return Ok(false);
        }
        let [nvram, tpm] = files.map(|file| file.map(|content| BASE64.encode(content)));
        let is_current = |copy: SavedFirmware| copy.placement == placement && copy.nvram == nvram && copy.tpm == tpm;
        if (nvram.is_none() && tpm.is_none()) || (placement.is_some() && earlier.is_some_and(is_current)) {
            return Ok(true);
        }
        if !is_allowed() {
            return Ok(false);
        }
        let saved = SavedFirmware { id: random(), nvram, tpm, has_bridges, placement };
        // Both, because a crash may leave either copy.
        self.pools.local().directory().write(&origin_name(vm), (previous + &saved.origin(disk)).as_bytes())?;
        disk.pool.notes().write_if(&Sidecar::Firmware.name(disk.location.file.id), &to_json(&saved), &is_allowed)
    }

    /// Lets a job and the follower take turns.
    fn firmware_writer(&self, disk: &Disk) -> Arc<Mutex<()>> {
        let mut writers = lock(&self.firmware_writers);
        writers.retain(|_, writer| Arc::strong_count(writer) > 1);
        Arc::clone(writers.entry(disk.location.file.id).or_default())
    }

    /// The UEFI variables and the TPM state.
    fn read_own_firmware(&self, vm: VmUid) -> Result<[Option<Vec<u8>>; 2], StorageError> {
        let tpm_dir = self.tpm_dir(vm);
        let tpm = if tpm_dir.exists() { Directory::open(&tpm_dir)?.read(TPM_FILE)? } else { None };
        Ok([self.pools.local().directory().read(&nvram_name(vm))?, tpm])
    }

    fn own_firmware_paths(&self, vm: VmUid) -> [PathBuf; 2] {
        [self.pools.local().nvram_path(vm), self.tpm_dir(vm).join(TPM_FILE)]
    }

    /// The VM must not be running. libvirt sets the owner of the files when it starts.
    pub(super) fn install_firmware(&self, vm: VmUid, placement: Stamp, disk: &Disk) -> Result<(), StorageError> {
        let Some(saved) = SavedFirmware::read(disk)? else { return Ok(()) };
        // Then it has run nowhere else since, whatever another host has left beside the disk.
        let has_run_here = self
            .followed_disk(vm)
            .is_some_and(|followed| followed.has_guest_run && followed.is_of(placement, &disk.location));
        let own_files_win = has_run_here || self.firmware_origins(vm)?.contains(&saved.origin(disk));
        let [keeps_nvram, keeps_tpm] = self.own_firmware_paths(vm).map(|own| own_files_win && own.exists());
        let (nvram, tpm) = (saved.nvram.as_ref().filter(|_| !keeps_nvram), saved.tpm.as_ref().filter(|_| !keeps_tpm));
        if nvram.is_none() && tpm.is_none() {
            return Ok(());
        }
        let (local, tpm_dir) = (self.pools.local().directory(), self.tpm_dir(vm));
        let decode = |text: &str| BASE64.decode(text).map_err(|error| damaged(disk, error));
        if let Some(nvram) = nvram {
            local.write(&nvram_name(vm), &decode(nvram)?)?;
        }
        if let Some(tpm) = tpm {
            let open_for_swtpm = |dir: &Path| fs::set_permissions(dir, Permissions::from_mode(0o711));
            let created =
                fs::create_dir_all(&tpm_dir).and_then(|()| tpm_dir.ancestors().take(3).try_for_each(open_for_swtpm));
            created.map_err(StorageError::io("creating", &tpm_dir))?;
            Directory::open(&tpm_dir)?.write(TPM_FILE, &decode(tpm)?)?;
        }
        local.write(&origin_name(vm), saved.origin(disk).as_bytes())
    }

    /// Call this before the host's own files are removed.
    pub(crate) fn forget_firmware(&self, vm: VmUid) -> Result<(), StorageError> {
        self.store_followed_disk(vm, None)?;
        self.pools.local().directory().remove_written(&origin_name(vm))
    }

    /// An unreadable file counts as none: the follower writes it again.
    fn followed_disk(&self, vm: VmUid) -> Option<FollowedDisk> {
        serde_json::from_slice(&self.pools.local().directory().read(&followed_name(vm)).ok()??).ok()
    }

    fn store_followed_disk(&self, vm: VmUid, disk: Option<&FollowedDisk>) -> Result<(), StorageError> {
        let (local, name) = (self.pools.local().directory(), followed_name(vm));
        disk.map_or_else(|| local.remove_written(&name), |disk| local.write(&name, &to_json(disk)))
    }

    fn firmware_origins(&self, vm: VmUid) -> Result<String, StorageError> {
        Ok(String::from_utf8_lossy(&self.pools.local().directory().read(&origin_name(vm))?.unwrap_or_default()).into())
    }

    fn tpm_dir(&self, vm: VmUid) -> PathBuf {
        self.tpm_root.join(domain_uuid(self.libvirt.options().cluster, vm)).join("tpm2")
    }
}

fn origin_name(vm: VmUid) -> String {
    format!("{vm}.firmware-origin")
}

fn followed_name(vm: VmUid) -> String {
    format!("{vm}.firmware-disk")
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain values can be encoded as JSON")
}

fn damaged(disk: &Disk, error: impl std::error::Error + Send + Sync + 'static) -> StorageError {
    StorageError::io("reading the firmware state of", &disk.path)(io::Error::other(error))
}
