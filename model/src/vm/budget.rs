//! Limits of QEMU machines for devices: interrupt vectors and PCI Express ports.
//!
//! Both are calculated before anything is changed. A guest without enough vectors silently loses queues, and QEMU
//! without enough ports does not start, or cannot attach more devices. Ports are created only when a VM starts. So
//! every VM gets as many as its disks and NICs may need while it runs.

use std::fmt;

use super::VmSpec;
use crate::Bytes;
use crate::volume::DiskBus;

/// Interrupt vectors of a virtual CPU. x86 guests have about 224, besides those of the kernel.
pub const MSI_VECTORS_PER_CPU: u32 = 200;

/// Interrupt vectors of a guest, which distributes them over its CPUs. At most two CPUs are counted: more have vectors
/// to spare, and a guest may take CPUs offline.
pub const fn guest_msi_vectors(cpus: u32) -> u32 {
    if cpus > 1 { 2 * MSI_VECTORS_PER_CPU } else { MSI_VECTORS_PER_CPU }
}

/// Maximum number of free ports when a VM without volumes starts: for 24 volumes and 28 NICs.
pub const MAX_FREE_PCIE_PORTS: u32 = 52;

/// Minimum number of free ports when a VM without volumes starts.
const MIN_FREE_PCIE_PORTS: u32 = 8;

/// Number of free ports when a VM without volumes starts: one for each 16 MiB of memory, from 8 to 52.
///
/// A spare slot on a bridge costs nothing, but the limit is the same for VMs that have root ports. Each of those costs the
/// guest a vector, some tens of milliseconds at boot and, above all, memory. With 59 of them, a
/// Linux guest with 128 MiB has too little memory left to start its first program.
pub fn free_pcie_ports(memory: Bytes) -> u32 {
    u32::try_from(memory.0 / Bytes::mib(16).0).unwrap_or(u32::MAX).clamp(MIN_FREE_PCIE_PORTS, MAX_FREE_PCIE_PORTS)
}

/// Ports for the devices that every VM has: disk, seed, one NIC, guest agent, balloon, random number generator and SCSI
/// controller.
pub const BASE_PCIE_PORTS: u32 = 7;

/// Maximum number of volumes of a VM, including SCSI disks, because the record of a VM contains all of them.
pub const MAX_VOLUMES: u32 = 64;

/// Number of volumes for which there is room, whatever else a VM has.
pub const GUARANTEED_VOLUMES: u32 = 24;

/// Number of queues above which a virtio device gains nothing: the host's limit for a tap device.
pub const MAX_QUEUES: u32 = 256;

/// Maximum number of queues of a volume. It may be one of many, and later volumes are not known when it is attached.
pub const MAX_VOLUME_QUEUES: u32 = 4;

/// Number of queues of each volume of a VM.
pub const fn queues_per_volume(cpus: u32) -> u32 {
    if cpus == 0 {
        1
    } else if cpus < MAX_VOLUME_QUEUES {
        cpus
    } else {
        MAX_VOLUME_QUEUES
    }
}

/// MSI vectors of a virtio-blk disk: one for each queue, and one for its configuration.
pub const fn disk_vectors(queues: u32) -> u32 {
    queues + 1
}

/// MSI vectors of a virtio-net NIC: two for each queue pair, and one each for its control queue and its configuration.
pub const fn nic_vectors(pairs: u32) -> u32 {
    2 * pairs + 2
}

/// MSI vectors of a passed-through PCI device, if its own number is not known: for one queue per CPU and an
/// administration queue, at most 33.
pub const fn passthrough_vectors(cpus: u32) -> u32 {
    if cpus < 32 { cpus + 1 } else { 33 }
}

/// MSI vectors of the devices that every VM has: guest agent (2), balloon (0, it uses a line interrupt), random number
/// generator (0), seed with one queue (2), SCSI controller (4).
pub const BASE_VECTORS: u32 = 8;

/// Number of ports that a VM is started with: as many as it may need.
pub fn pcie_port_count(memory: Bytes, devices: u32) -> u32 {
    BASE_PCIE_PORTS + free_pcie_ports(memory) + devices
}

/// MSI vectors of everything that a VM has at its start, if its disk has `virtio_queue_count` queues and its NIC as many pairs.
/// Each port needs one vector.
const fn vectors_at_start(cpus: u32, queues: u32, devices: u32) -> u32 {
    BASE_VECTORS
        + disk_vectors(queues)
        + nic_vectors(queues)
        + devices * passthrough_vectors(cpus)
        + BASE_PCIE_PORTS
        + MAX_FREE_PCIE_PORTS
        + devices
}

/// Number of queues of the disk, and of queue pairs of the NIC: one for each virtual CPU, halved until there are enough
/// vectors for [`GUARANTEED_VOLUMES`] too. None if there are not enough even with one queue.
pub const fn virtio_queue_count(cpus: u32, devices: u32) -> Option<u32> {
    let mut queues = if cpus == 0 {
        1
    } else if cpus > MAX_QUEUES {
        MAX_QUEUES
    } else {
        cpus
    };
    let volumes = GUARANTEED_VOLUMES * disk_vectors(queues_per_volume(cpus));
    while vectors_at_start(cpus, queues, devices) + volumes > guest_msi_vectors(cpus) {
        if queues == 1 {
            return None;
        }
        queues /= 2;
    }
    Some(queues)
}

/// Why the devices of a VM do not fit into one QEMU machine. `apply` puts this text into answers; see `Rejection` in
/// `controller/state` before you reword it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MachineLimitExceeded {
    Volumes {
        requested: u32,
    },
    /// Too few PCI Express ports.
    PciePorts {
        /// Ports for volumes, and for NICs after the first one.
        required: u32,
        /// Ports that the VM has for them.
        available: u32,
    },
    /// Too few interrupt vectors.
    MsiVectors {
        /// Vectors that are needed with one queue for each device that can work with one.
        required: u32,
        /// Vectors that the guest has.
        available: u32,
    },
}

impl fmt::Display for MachineLimitExceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volumes { requested } => {
                write!(f, "it would have {requested} volumes, at most {MAX_VOLUMES} are possible")
            }
            Self::PciePorts { required: requested, available: max } => write!(
                f,
                "its volumes on the bus virtio and its other NICs would take {requested} PCI Express ports, a VM with its memory \
                 has {max} for them"
            ),
            Self::MsiVectors { required: requested, available: max } => {
                write!(f, "its devices would need {requested} interrupt vectors, its guest has {max}")
            }
        }
    }
}

impl VmSpec {
    /// Number of passed-through devices, limited to the maximum of a VM.
    fn capped_device_count(&self) -> u32 {
        self.device_count().min(Self::MAX_DEVICES)
    }

    /// Number of queues of the disk, and of queue pairs of the NIC. None if the devices do not fit even with one queue.
    pub fn virtio_queue_count(&self) -> Option<u32> {
        virtio_queue_count(self.cpus, self.capped_device_count())
    }

    /// Number of volumes that are PCI devices.
    fn virtio_volume_count(&self) -> u32 {
        let own = self.disks.iter().filter(|disk| disk.bus == DiskBus::Virtio).count();
        u32::try_from(own).unwrap_or(u32::MAX)
    }

    /// Why the devices do not fit into one QEMU machine; none if they do.
    pub fn exceeded_machine_limit(&self) -> Option<MachineLimitExceeded> {
        let volumes = u32::try_from(self.disks.len()).unwrap_or(u32::MAX);
        if volumes > MAX_VOLUMES {
            return Some(MachineLimitExceeded::Volumes { requested: volumes });
        }
        let further_cards = self.nic_count().saturating_sub(1);
        let requested = self.virtio_volume_count().saturating_add(further_cards);
        let max = free_pcie_ports(self.memory);
        if requested > max {
            return Some(MachineLimitExceeded::PciePorts { required: requested, available: max });
        }
        let max = guest_msi_vectors(self.cpus);
        let requested = vectors_at_start(self.cpus, self.virtio_queue_count().unwrap_or(1), self.capped_device_count())
            + self.virtio_volume_count() * disk_vectors(queues_per_volume(self.cpus))
            + further_cards * nic_vectors(1);
        if self.virtio_queue_count().is_none() {
            // Vectors for volumes that may be attached later are needed too.
            let requested = vectors_at_start(self.cpus, 1, self.capped_device_count())
                + GUARANTEED_VOLUMES * disk_vectors(queues_per_volume(self.cpus));
            return Some(MachineLimitExceeded::MsiVectors { required: requested, available: max });
        }
        (requested > max).then_some(MachineLimitExceeded::MsiVectors { required: requested, available: max })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_are_limited_by_interrupt_vectors() {
        assert_eq!([1, 2, 8, 32, 64].map(|cpus| virtio_queue_count(cpus, 0)), [1, 2, 8, 32, 64].map(Some));
        assert_eq!(virtio_queue_count(128, 0), Some(64));
        assert_eq!(virtio_queue_count(32, 4), Some(16), "devices that are passed through take theirs");
        assert_eq!(virtio_queue_count(32, 12), None);
    }

    #[test]
    fn small_guests_get_fewer_free_ports() {
        let free = [0, 64, 128, 256, 512, 832, 1 << 20].map(|mebibytes| free_pcie_ports(Bytes::mib(mebibytes)));
        assert_eq!(free, [8, 8, 8, 16, 32, 52, 52]);
    }
}
