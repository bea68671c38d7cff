//! The steps that a host can execute: a closed list of effects on one VM.
//!
//! Every step is idempotent: executed twice, or again after a crash halfway, it has the same result.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::host::{Inventory, PciAddress};
use berth_model::image::{ImageRef, Sha256Digest};
use berth_model::network::{HostNetwork, HostNic};
use berth_model::session::{PlacedVm, SeedData};
use berth_model::storage::DiskLocation;
use berth_model::vm::{Accelerator, CpuShape, DeviceKey, Guest, GuestDns, Machine, Performance, Resources, TableCache};
use berth_model::volume::Disk;
use berth_model::{Bytes, ClusterId, Name, PageSize, Stamp, Uid, VmUid, VolumeUid};

use crate::clock::BootTime;
use crate::device::Device;
use crate::guest_cores::GuestCores;
use crate::migration::MigrationAction;
use crate::shared_cpus::CpuAffinity;

/// Where the disks of a VM are, as in [`berth_model::storage::VmStorage::locations`].
pub type DiskLocations = BTreeMap<VolumeUid, DiskLocation>;

/// Everything that is needed to create and run a VM's domain, from its accepted entry and the host's own state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DomainSpec {
    pub metadata: DomainMetadata,
    pub cpus: u32,
    pub memory: Bytes,
    /// Virtual CPUs that the VM can get without a restart.
    pub max_cpus: u32,
    /// Memory that the VM can get without a restart.
    pub max_memory: Bytes,
    /// Size of the memory pages.
    pub page_size: PageSize,
    pub performance: Performance,
    /// Number of queues of each virtio device.
    pub queues: u32,
    /// IOThreads with a reserved host thread each; with 0, the IOThreads have no reserved threads.
    pub dedicated_iothreads: u32,
    /// CPU topology that the guest sees.
    pub cpu_shape: CpuShape,
    /// Guest settings: firmware, TPM, seed format, media.
    pub guest: Guest,
    /// The assigned threads, pages and devices.
    pub resources: Resources,
    /// Allowed threads of the parts that have no dedicated ones.
    pub affinity: CpuAffinity,
    pub cores: GuestCores,
    pub table_cache: TableCache,
    /// How the guest resolves names.
    pub dns: GuestDns,
    /// Base image of the disk.
    pub image: Sha256Digest,
    pub disk_size: Bytes,
    pub locations: DiskLocations,
    /// Volumes and NICs, which can be attached and detached while the VM runs.
    pub devices: Vec<Device>,
    /// Number of PCI slots, including free ones for devices that are attached later.
    pub pcie_ports: u32,
    /// KVM or QEMU's emulation.
    pub accelerator: Accelerator,
    pub seed_data: SeedData,
    pub machine: Machine,
    /// Those of the assigned devices that are NICs.
    pub functions: Vec<VirtualFunction>,
}

/// A NIC in an SR-IOV network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VirtualFunction {
    pub address: PciAddress,
    pub vlan: Option<u16>,
    pub nic: HostNic,
}

impl VirtualFunction {
    /// None unless each such NIC has a device, and each such device a NIC: without one, it would have no VLAN.
    pub(crate) fn of(vm: &PlacedVm, inventory: &Inventory) -> Option<Vec<Self>> {
        let booked = vm.resources.devices.iter().filter_map(|address| inventory.device(*address));
        let mut free: Vec<_> = booked.filter(|device| device.kind.is_for_network()).collect();
        let mut functions = Vec::new();
        for (network, nic) in vm.all_nics() {
            let Some(kind) = network.spec.virtual_functions() else { continue };
            let device = free.remove(free.iter().position(|device| device.kind == kind)?);
            functions.push(Self { address: device.address, vlan: network.spec.provider()?.vlan, nic });
        }
        free.is_empty().then_some(functions)
    }
}

impl DomainSpec {
    /// None for a blank boot disk.
    pub fn boot_image(&self) -> Option<Sha256Digest> {
        self.guest.boot_image(self.image)
    }

    pub fn disks(&self) -> impl Iterator<Item = &Disk> {
        self.devices.iter().filter_map(|device| match device {
            Device::Disk(disk) => Some(disk),
            Device::Nic(..) => None,
        })
    }

    /// The NICs, each with its network.
    pub fn nics(&self) -> impl Iterator<Item = (&HostNetwork, &HostNic)> {
        self.devices.iter().filter_map(|device| match device {
            Device::Disk(_) => None,
            Device::Nic(network, nic, _) => Some((network, nic)),
        })
    }
}

/// What Berth writes into a domain's metadata, so that it recognises the domain without any other record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DomainMetadata {
    pub cluster: ClusterId,
    pub vm: VmUid,
    /// Shown to people; programs use the UID.
    pub project: Name,
    /// Also the guest's hostname.
    pub name: Name,
    /// Stamp of the placement for which the domain was started.
    pub stamp: Stamp,
    /// The restart count that this run satisfies.
    pub restart_count: u64,
    /// The file of the boot disk at the start, if that is not named after the VM. Daemons up to release 0.3 have noted none.
    pub boot_file: Option<berth_model::Uid>,
}

/// One effect on one VM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Create what the domain needs: the disk as an overlay on its verified image, in the right size; the seed; and a tap
    /// for each NIC. Planned before every [`Step::Start`].
    Prepare(Box<DomainSpec>),
    /// Define the domain and start it. Planned when a VM should run, does not run, and the start lease is valid.
    Start(Box<DomainSpec>),
    /// Ask the guest to shut down. Planned when a running VM should stop or restart, and repeated during its grace period.
    Shutdown(VmUid),
    /// Stop the domain at once. Planned when the grace period after [`Step::Shutdown`] is over or there is none, for a
    /// deletion, and after a kernel panic of the guest.
    ForceOff(VmUid),
    /// Move the parts of a running VM that have no dedicated threads. Planned when pinned VMs came or went.
    Repin { vm: VmUid, affinity: CpuAffinity },
    /// Compare a running VM with its definition, and remember the differences. A start includes this. Planned when it was
    /// missed because the daemon died during the start or QEMU did not answer.
    ReadBack(VmUid),
    /// Attach a device to a running VM, and first create its file or tap. Planned when the entry has a device that the
    /// domain lacks.
    Plug { vm: VmUid, device: Box<Device>, locations: DiskLocations, table_cache: TableCache },
    /// Ask the guest to release a device, which is gone when the domain no longer shows it. Planned when the domain has a
    /// device that the entry lacks, and repeated until the guest releases it.
    Unplug { vm: VmUid, device: DeviceKey },
    /// Apply the requested size and limits to attached devices. Planned after a change of these settings, and once after
    /// each start of the daemon, which does not know what an earlier one applied.
    Adjust {
        vm: VmUid,
        /// The devices with their new settings.
        devices: Vec<Device>,
        /// The size that the boot disk is to get.
        boot_size: Option<Bytes>,

        locations: DiskLocations,
    },
    /// Put a CD into a drive of a running VM, or eject it. Planned when the drive has another one than the entry.
    ChangeCd { vm: VmUid, drive: usize, image: Option<ImageRef> },
    /// Planned when a running domain shows other settings than these.
    Tune { vm: VmUid, settings: crate::device::LiveSettings },
    /// Add CPUs and memory to a running VM. Planned when the entry has more than the domain.
    Grow {
        vm: VmUid,
        /// New number of virtual CPUs.
        cpus: u32,
        /// New amount of memory.
        memory: Bytes,
    },
    /// Pause the VM's CPUs. Planned when a running VM should be paused.
    Pause(VmUid),
    /// Resume the VM's CPUs. Planned when a resume was requested, before a paused VM is asked to shut down, and when a
    /// full pool has free space again.
    Resume {
        vm: VmUid,
        /// The resume count that this step satisfies.
        resume_count: u64,
    },
    /// Reset the VM like its reset button. Planned when a reset was requested that was not executed yet.
    Reset {
        vm: VmUid,
        /// The reset count that this step satisfies.
        reset_count: u64,
    },
    /// Remove definition, seed, taps and optionally the disk of a stopped VM. Planned for an `Absent` entry.
    Remove {
        vm: VmUid,
        /// Whether to remove the disk too.
        with_disk: bool,
    },
    /// Do this host's next part of a migration. Planned by [`crate::migration`], also for a VM that has lost its entry.
    Migration { vm: VmUid, migration: Uid, action: Box<MigrationAction> },
}

/// Whether the start lease of a step expired while the step was queued (invariant: No start without a lease). Must be
/// checked when the step begins, no matter how long it waited.
pub fn has_lease_expired(before: Option<BootTime>, now: BootTime) -> bool {
    before.is_some_and(|before| now >= before)
}

impl Step {
    pub fn vm(&self) -> VmUid {
        match self {
            Self::Prepare(domain) | Self::Start(domain) => domain.metadata.vm,
            Self::Shutdown(vm)
            | Self::ForceOff(vm)
            | Self::Repin { vm, .. }
            | Self::ReadBack(vm)
            | Self::Pause(vm)
            | Self::Resume { vm, .. }
            | Self::Reset { vm, .. }
            | Self::Plug { vm, .. }
            | Self::Unplug { vm, .. }
            | Self::Adjust { vm, .. }
            | Self::ChangeCd { vm, .. }
            | Self::Tune { vm, .. }
            | Self::Grow { vm, .. }
            | Self::Remove { vm, .. }
            | Self::Migration { vm, .. } => *vm,
        }
    }

    /// The devices that the domain gets by this step.
    pub(crate) fn attached_devices(&self) -> BTreeSet<DeviceKey> {
        match self {
            Self::Start(domain) => domain.devices.iter().map(Device::key).collect(),
            Self::Plug { device, .. } => [device.key()].into(),
            Self::Prepare(_)
            | Self::Shutdown(_)
            | Self::ForceOff(_)
            | Self::Repin { .. }
            | Self::ReadBack(_)
            | Self::Unplug { .. }
            | Self::Adjust { .. }
            | Self::ChangeCd { .. }
            | Self::Tune { .. }
            | Self::Grow { .. }
            | Self::Pause(_)
            | Self::Resume { .. }
            | Self::Reset { .. }
            | Self::Remove { .. }
            | Self::Migration { .. } => BTreeSet::new(),
        }
    }

    /// Name in logs and metrics.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Prepare(_) => "prepare",
            Self::Start(_) => "start",
            Self::Shutdown(_) => "shutdown",
            Self::ForceOff(_) => "force-off",
            Self::Repin { .. } => "repin",
            Self::ReadBack(_) => "read-back",
            Self::Plug { .. } => "plug",
            Self::Unplug { .. } => "unplug",
            Self::Adjust { .. } => "adjust",
            Self::ChangeCd { .. } => "change-cd",
            Self::Tune { .. } => "tune",
            Self::Grow { .. } => "grow",
            Self::Pause(_) => "pause",
            Self::Resume { .. } => "resume",
            Self::Reset { .. } => "reset",
            Self::Remove { .. } => "remove",
            Self::Migration { action, .. } => action.name(),
        }
    }
}
