//! Volumes: disks that exist independently of VMs.
//!
//! A volume belongs to a project, and only one VM in the cluster can have it (invariant: One writer per volume): from
//! the request to attach it until the VM's host reports that the VM no longer has it. In a local pool, it is stored on
//! a host when a VM first needs it, and a VM with this volume can run only there until it is moved.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::image::ImageRef;
use crate::storage::VolumeStorage;
use crate::vm::Vm;
use crate::{Bytes, HostUid, Meta, Name, VmUid, VolumeUid};

/// Initial content of a volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VolumeSource {
    /// The volume contains only zeros.
    Blank,
    /// Copy of an image.
    Image(ImageRef),
}

/// Limits for reads and writes together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IoLimits {
    /// Operations per second; none: unlimited.
    pub iops: Option<u64>,
    /// Bytes per second; none: unlimited.
    pub bandwidth: Option<Bytes>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VolumeSpec {
    /// Size of the disk in the guest. It can grow, but never shrink.
    pub size: Bytes,
    pub source: VolumeSource,
    pub limits: IoLimits,
}

impl VolumeSpec {
    /// Minimum size, which is enough for a file system.
    pub const MIN_SIZE: Bytes = Bytes::mib(1);
    /// Sizes are multiples of this, as disks with the largest sectors require.
    pub const SIZE_ALIGNMENT: Bytes = Bytes(4096);
}

/// A volume in the replicated state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Volume {
    /// `meta.uid` is also its serial number in guests.
    pub meta: Meta,
    pub spec: VolumeSpec,
    /// None until a VM first needs it, and in a shared pool.
    pub host: Option<HostUid>,
    /// The VM that may write to it, if there is one.
    pub holder: Option<VmUid>,
    pub storage: VolumeStorage,
}

impl Volume {
    /// The file that an orphan began with, on its boot disk. A move or restore may have replaced it before the adoption.
    pub const FIRST_FILE_ANNOTATION: &str = "berth.dev/first-file";

    /// Label that protects a volume against deletion.
    pub const DELETE_PROTECTION_LABEL: &str = "berth.dev/delete-protection";
    pub const EXCLUSION_LABEL: &str = "berth.dev/exclude-from-backups";

    /// Whether backups of its VM leave it out.
    pub fn is_excluded_from_backups(&self) -> bool {
        self.meta.labels.get(Self::EXCLUSION_LABEL).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// A new volume in the built-in pool, which is not stored on a host and belongs to no VM.
    pub fn new(meta: Meta, spec: VolumeSpec) -> Self {
        Self { meta, spec, host: None, holder: None, storage: VolumeStorage::default() }
    }

    /// The boot disk of a VM as it is created by default: an overlay in the built-in pool of its host.
    pub fn boot_disk_of(vm: &Vm) -> Self {
        let name = format!("boot-{}", vm.uid()).trim_end_matches('-').parse().expect("a UID is valid in a name");
        let meta = Meta::new(vm.meta.project.clone(), name, vm.meta.uid, vm.meta.created_at);
        let source = vm.spec.boot_image().cloned().map_or(VolumeSource::Blank, VolumeSource::Image);
        Self {
            meta,
            spec: VolumeSpec { size: vm.spec.disk_size, source, limits: vm.spec.guest.hardware.boot_limits },
            host: vm.assignment.as_ref().map(|assignment| assignment.host),
            holder: Some(vm.uid()),
            storage: VolumeStorage::default(),
        }
    }

    /// A boot disk has the UID of its VM.
    pub fn is_boot_disk(&self) -> bool {
        self.holder == Some(VmUid(self.meta.uid))
    }

    pub fn is_delete_protected(&self) -> bool {
        self.meta.labels.get(Self::DELETE_PROTECTION_LABEL).is_some_and(|value| !value.eq_ignore_ascii_case("false"))
    }

    /// The image that a host needs to open it.
    pub const fn required_image(&self) -> Option<&ImageRef> {
        match &self.spec.source {
            VolumeSource::Image(image) if !self.storage.is_standalone => Some(image),
            VolumeSource::Image(_) | VolumeSource::Blank => None,
        }
    }

    pub const fn uid(&self) -> VolumeUid {
        VolumeUid(self.meta.uid)
    }
}

/// Type of controller that connects a disk to a guest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub enum DiskBus {
    /// virtio-blk: a PCI device for each disk, with several queues. The fastest.
    #[default]
    Virtio,
    /// The virtio-scsi controller of the VM: for very many disks, and for guests that need SCSI commands.
    Scsi,
    /// For guests without virtio drivers. A running VM can neither get nor lose such a disk, and it is always writable.
    Sata,
}

impl DiskBus {
    pub const ALL: [Self; 3] = [Self::Virtio, Self::Scsi, Self::Sata];

    /// The longest serial number that a guest can read.
    pub const fn max_serial_length(self) -> usize {
        match self {
            Self::Virtio | Self::Sata => 20,
            Self::Scsi => 36,
        }
    }
}

impl fmt::Display for DiskBus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Virtio => "virtio",
            Self::Scsi => "scsi",
            Self::Sata => "sata",
        })
    }
}

/// A volume in the spec of a VM. The settings of the volume are stored by value, so that a VM contains everything that
/// its host needs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Disk {
    pub volume: VolumeUid,
    #[serde(deserialize_with = "Name::deserialize_with_dots")]
    pub name: Name,
    pub bus: DiskBus,
    /// Whether the guest can only read it.
    pub read_only: bool,
    pub spec: VolumeSpec,
    /// Its serial number in the guest; none: the UID of the volume.
    pub serial: Option<String>,
}
