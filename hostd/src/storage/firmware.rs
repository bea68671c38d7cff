//! Carries the UEFI variables, the TPM state and the kind of PCI slots of a VM along with its boot disk.
//!
//! A running VM keeps the first two in files of its host, which are newer than the copy beside the disk. So the host remembers the
//! copy that it last saved or installed, and installs only another one.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use berth_hoststorage::StorageError;
use berth_hoststorage::directory::Directory;
use berth_hoststorage::disk::Disk;
use berth_hoststorage::overlay::nvram_name;
use berth_hoststorage::sidecar::Sidecar;
use berth_libvirt::SpareSlots;
use berth_libvirt::metadata::domain_uuid;
use berth_model::VmUid;
use serde::{Deserialize, Serialize};

use super::HostStorage;
use crate::random::random;

/// Where libvirt keeps the TPM state of each domain.
const TPM_DIR: &str = "/var/lib/libvirt/swtpm";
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
}

impl SavedFirmware {
    fn read(disk: &Disk) -> Result<Option<Self>, StorageError> {
        disk.read_sidecar(Sidecar::Firmware)?
            .map(|json| serde_json::from_slice(&json).map_err(|error| damaged(disk, error)))
            .transpose()
    }

    fn write(&self, disk: &Disk) -> Result<(), StorageError> {
        disk.write_sidecar(Sidecar::Firmware, &serde_json::to_vec(self).expect("plain values can be encoded as JSON"))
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
    SavedFirmware { id: random(), nvram: None, tpm: None, has_bridges: spare_slots == SpareSlots::Bridges }.write(disk)
}

impl HostStorage {
    /// For a guest that arrives with its state in its memory: the copy beside its shared disk must never replace that.
    pub(super) fn outdate_saved_firmware(&self, vm: VmUid, disk: &Disk) -> Result<(), StorageError> {
        let Some(saved) = SavedFirmware::read(disk)? else { return Ok(()) };
        self.pools.local().directory().write(&origin_name(vm), saved.origin(disk).as_bytes())
    }

    pub(super) fn save_firmware(&self, vm: VmUid, disk: &Disk) -> Result<(), StorageError> {
        let earlier = SavedFirmware::read(disk)?;
        let has_bridges = earlier.as_ref().is_some_and(|earlier| earlier.has_bridges);
        let previous = earlier.map(|earlier| earlier.origin(disk)).unwrap_or_default();
        if !self.firmware_origins(vm)?.contains(&previous) {
            // The VM has not started here since that copy was saved.
            return Ok(());
        }
        let (local, tpm_dir) = (self.pools.local().directory(), self.tpm_dir(vm));
        let tpm = if tpm_dir.exists() { Directory::open(&tpm_dir)?.read(TPM_FILE)? } else { None };
        let [nvram, tpm] = [local.read(&nvram_name(vm))?, tpm].map(|file| file.map(|content| BASE64.encode(content)));
        if nvram.is_none() && tpm.is_none() {
            return Ok(());
        }
        let saved = SavedFirmware { id: random(), nvram, tpm, has_bridges };
        // Both, because a crash may leave either copy.
        local.write(&origin_name(vm), (previous + &saved.origin(disk)).as_bytes())?;
        saved.write(disk)
    }

    /// The VM must not be running. libvirt sets the owner of the files when it starts.
    pub(super) fn install_firmware(&self, vm: VmUid, disk: &Disk) -> Result<(), StorageError> {
        let Some(saved) = SavedFirmware::read(disk)? else { return Ok(()) };
        if self.firmware_origins(vm)?.contains(&saved.origin(disk)) {
            return Ok(());
        }
        let (local, tpm_dir) = (self.pools.local().directory(), self.tpm_dir(vm));
        let decode = |text: &str| BASE64.decode(text).map_err(|error| damaged(disk, error));
        if let Some(nvram) = &saved.nvram {
            local.write(&nvram_name(vm), &decode(nvram)?)?;
        }
        if let Some(tpm) = &saved.tpm {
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
        self.pools.local().directory().remove_written(&origin_name(vm))
    }

    fn firmware_origins(&self, vm: VmUid) -> Result<String, StorageError> {
        Ok(String::from_utf8_lossy(&self.pools.local().directory().read(&origin_name(vm))?.unwrap_or_default()).into())
    }

    fn tpm_dir(&self, vm: VmUid) -> PathBuf {
        Path::new(TPM_DIR).join(domain_uuid(self.libvirt.options().cluster, vm)).join("tpm2")
    }
}

fn origin_name(vm: VmUid) -> String {
    format!("{vm}.firmware-origin")
}

fn damaged(disk: &Disk, error: impl std::error::Error + Send + Sync + 'static) -> StorageError {
    StorageError::io("reading the firmware state of", &disk.path)(io::Error::other(error))
}
