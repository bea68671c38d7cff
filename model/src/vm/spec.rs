//! Requested settings of a VM. Admission fills in all defaults and stores them by value.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{BootDevice, Guest, GuestDns, Hardware, Identity, Machine, NicSpec, Performance, Tuning, overhead};
use crate::host::{DeviceKind, Overcommit};
use crate::image::ImageRef;
use crate::mobility::VmMobility;
use crate::placement::Rules;
use crate::volume::{Disk, DiskBus, VolumeSource};
use crate::{Bytes, Millis, Name, PageSize, Sealed};

/// When a VM should run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum RunStrategy {
    /// The VM runs. When it ends, it is started again, after crashes with increasing delays.
    Always,
    /// The VM does not run. It keeps its disk and its booked resources.
    Halted,
    /// The VM runs. It is started again unless its guest shut down cleanly.
    RerunOnFailure,
    /// The VM runs once for each start that is requested, however the run ends.
    Manual,
    /// The VM runs once, and is never started again.
    Once,
}

impl RunStrategy {
    pub const ALL: [Self; 5] = [Self::Always, Self::Halted, Self::RerunOnFailure, Self::Manual, Self::Once];
}

impl fmt::Display for RunStrategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Always => "Always",
            Self::Halted => "Halted",
            Self::RerunOnFailure => "RerunOnFailure",
            Self::Manual => "Manual",
            Self::Once => "Once",
        })
    }
}

/// Request for PCI devices of one kind, for exclusive use.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct DeviceDemand {
    pub kind: DeviceKind,
    /// Number of devices, at least one.
    pub count: u32,
}

/// Requested settings of a VM.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VmSpec {
    /// Instance type from which the size was taken, for information. Only `cpus` and `memory` count.
    pub instance_type: Option<Name>,
    /// Virtual CPUs, from 1 to [`VmSpec::MAX_CPUS`].
    pub cpus: u32,
    /// Preference from which settings were taken, for information. Only `tuning` counts.
    pub preference: Option<Name>,
    /// Guest memory, a multiple of its page size.
    pub memory: Bytes,
    pub performance: Performance,
    /// Settings that result from template and preference.
    pub tuning: Tuning,
    pub guest: Guest,
    /// PCI devices that are passed through.
    pub devices: Vec<DeviceDemand>,
    /// Requested NICs. What was chosen for them is in [`super::Vm::nics`], in the same order.
    pub nics: Vec<NicSpec>,
    pub dns: GuestDns,
    pub rules: Rules,
    /// Initial content of its disk.
    pub image: ImageRef,
    /// At least the virtual size of the image.
    pub disk_size: Bytes,
    /// Attached volumes, in the order in which they were requested.
    pub disks: Vec<Disk>,
    pub run: RunStrategy,
    /// How long the guest may take to shut down before it is powered off.
    pub grace: Millis,
    /// Sealed user data. Its format is in `guest`.
    pub user_data: Option<Box<Sealed>>,
    /// Takes effect at the next start; [`super::Observed::machine`] has what the guest runs on.
    pub machine: Machine,
    pub mobility: VmMobility,
}

impl VmSpec {
    /// Maximum number of virtual CPUs.
    pub const MAX_CPUS: u32 = 248;
    pub const MAX_MEMORY: Bytes = Bytes::gib(1024);
    /// Minimum guest memory, with which a small Linux guest boots.
    pub const MIN_MEMORY: Bytes = Bytes::mib(64);
    /// Maximum size of the disk.
    pub const MAX_DISK_SIZE: Bytes = Bytes::gib(64 * 1024);
    /// Maximum size of user data before encryption.
    pub const MAX_USER_DATA_SIZE: Bytes = Bytes::mib(1);

    /// Default grace period, as service managers give services.
    pub const DEFAULT_GRACE_PERIOD: Millis = Millis::seconds(30);
    /// Maximum grace period: a day.
    pub const MAX_GRACE_PERIOD: Millis = Millis::seconds(86_400);

    /// Maximum number of NICs.
    pub const MAX_NICS: u32 = 28;
    /// Memory is added to a running guest in steps of this size, because Linux accepts no smaller ones.
    pub const MEMORY_STEP: Bytes = Bytes::mib(128);

    /// Maximum number of passed-through PCI devices.
    pub const MAX_DEVICES: u32 = 32;

    pub const fn page_size(&self) -> PageSize {
        self.tuning.pages
    }

    /// Images that the host needs: for the disk and for the CDs.
    pub fn images(&self) -> impl Iterator<Item = &ImageRef> {
        self.boot_image().into_iter().chain(&self.guest.media)
    }

    /// None for a blank boot disk.
    pub fn boot_image(&self) -> Option<&ImageRef> {
        self.guest.boot_image(&self.image)
    }

    /// Whether it has devices, or names of images, that release 0.2 does not know.
    pub fn needs_hardware_support(&self) -> bool {
        let Guest { empty_drives, has_blank_disk, has_file_disks, hardware, .. } = &self.guest;
        !empty_drives.is_empty()
            || *has_blank_disk
            || *has_file_disks
            || *hardware != Hardware::default()
            || self.disks.iter().any(|disk| disk.bus == DiskBus::Sata || disk.serial.is_some())
            || self.images().any(|image| image.name.has_dots())
            || self
                .disks
                .iter()
                .any(|disk| matches!(&disk.spec.source, VolumeSource::Image(image) if image.name.has_dots()))
    }

    /// Whether it has settings that hosts of release 0.3 would ignore.
    pub fn needs_release_0_4(&self) -> bool {
        let Guest { hardware, identity, .. } = &self.guest;
        *identity != Identity::default()
            || hardware.time_zone.is_some()
            || hardware.write_through
            || hardware.boot_limits != crate::volume::IoLimits::default()
            || self.nics.iter().any(|nic| nic.options != crate::network::NicOptions::default())
            || !self.guest.shares.is_empty()
            || hardware.boot_order.contains(&BootDevice::Network)
            || self.machine.nested.is_some()
    }

    /// Without the virtual functions that its NICs bring along.
    pub fn named_devices(&self) -> impl Iterator<Item = &DeviceDemand> {
        self.devices.iter().filter(|demand| !demand.kind.is_for_network())
    }

    pub fn nic_count(&self) -> u32 {
        u32::try_from(self.nics.len()).unwrap_or(u32::MAX)
    }

    /// Maximum number of virtual CPUs without a restart.
    pub const fn max_cpus(&self) -> u32 {
        if self.tuning.max_cpus > self.cpus { self.tuning.max_cpus } else { self.cpus }
    }

    /// Maximum memory without a restart.
    pub const fn max_memory(&self) -> Bytes {
        if self.tuning.max_memory.0 > self.memory.0 { self.tuning.max_memory } else { self.memory }
    }

    pub fn device_count(&self) -> u32 {
        self.devices.iter().fold(0, |sum, demand| sum.saturating_add(demand.count))
    }

    /// Thousandths of a CPU thread that a shared-CPU VM books with these ratios; 0 for a pinned VM.
    pub const fn booked_shared_cpu(&self, ratios: Overcommit) -> u64 {
        let requested = self.cpus as u64 * 1000;
        match self.performance {
            Performance::High => 0,
            Performance::Standard => requested,
            Performance::Density => (requested * 100).div_ceil(ratios.cpu_percent.get()),
        }
    }

    /// Guest memory to book with these ratios, in whole pages.
    pub const fn booked_memory(&self, ratios: Overcommit) -> Bytes {
        let requested = match self.performance {
            Performance::High | Performance::Standard => self.memory.0,
            Performance::Density => {
                // Quotient and remainder are calculated separately, because the product could overflow.
                let percent = ratios.memory_percent.get();
                (self.memory.0 / percent) * 100 + ((self.memory.0 % percent) * 100).div_ceil(percent)
            }
        };
        Bytes(self.page_size().pages_for(Bytes(requested)).saturating_mul(self.page_size().bytes().0))
    }

    /// Ordinary host memory that the VM needs in addition to guest memory. No placement may book less.
    pub fn memory_overhead(&self) -> Bytes {
        overhead::required(self.cpus, self.memory, &self.tuning, &self.guest, &self.devices)
    }

    /// What is booked in addition to guest memory, if the host has it: [`Self::memory_overhead`], and a cache for the tables of its disks.
    pub fn memory_overhead_with_tables(&self) -> Bytes {
        self.memory_overhead().saturating_add(overhead::for_tables(self.memory, self.disk_size, &self.disks))
    }
}
