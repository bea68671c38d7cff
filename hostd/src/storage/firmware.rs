//! Carries the UEFI variables and the TPM state of a VM along with its boot disk.
//!
//! A running VM keeps both in files of its host, which are newer than the copy beside the disk. So the host remembers the
//! copy that it last saved or installed, and installs only another one.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use berth_hoststorage::StorageError;
use berth_hoststorage::directory::Directory;
use berth_hoststorage::disk::{Disk, Sidecar};
use berth_hoststorage::overlay::nvram_name;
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
}

impl SavedFirmware {
    fn read(disk: &Disk) -> Result<Option<Self>, StorageError> {
        disk.read_sidecar(Sidecar::Firmware)?
            .map(|json| serde_json::from_slice(&json).map_err(|error| damaged(disk, error)))
            .transpose()
    }

    /// A line in the file that says which copies the host's own files come from.
    fn origin(&self, disk: &Disk) -> String {
        format!("{} {}\n", disk.location.file.id, self.id)
    }
}

impl HostStorage {
    pub(super) fn save_firmware(&self, vm: VmUid, disk: &Disk) -> Result<(), StorageError> {
        let previous = SavedFirmware::read(disk)?.map(|saved| saved.origin(disk)).unwrap_or_default();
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
        let saved = SavedFirmware { id: random(), nvram, tpm };
        // Both, because a crash may leave either copy.
        local.write(&origin_name(vm), (previous + &saved.origin(disk)).as_bytes())?;
        disk.write_sidecar(Sidecar::Firmware, &serde_json::to_vec(&saved).expect("plain values can be encoded as JSON"))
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
