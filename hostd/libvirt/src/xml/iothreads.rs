//! How many IOThreads a domain has, and how many of them serve its own disk.

use berth_host::step::DomainSpec;
use berth_model::vm::Tuning;
use berth_model::volume::DiskBus;

use crate::capabilities::Capabilities;

/// An IOThread serves about as many requests as this number of virtual CPUs can submit.
const VCPUS_PER_IOTHREAD: u32 = 4;
/// Few VMs have more busy disks.
const MAX_SHARED_IOTHREADS: u32 = 8;

/// The IOThreads of a domain.
pub(super) struct Iothreads {
    /// Total number; 0 if QEMU does not support IOThreads.
    pub(super) count: u32,
    /// Number of IOThreads that share the queues of the VM's own disk.
    pub(super) for_main_disk: u32,
}

impl Iothreads {
    pub(super) fn of(spec: &DomainSpec, capabilities: &Capabilities, degraded: &mut Vec<String>) -> Self {
        let features = capabilities.disk;
        if !features.iothread {
            degraded.push("The disk has no IOThread: this host's QEMU does not support IOThreads.".to_owned());
            return Self { count: 0, for_main_disk: 0 };
        }
        let count = Self::count(spec);
        if !capabilities.has_working_iothreads_for_backups {
            if spec.dedicated_iothreads > 0 || spec.guest.hardware.iothread_per_disk {
                degraded.push(
                    "The disks do not use the IOThreads: with them, a QEMU before 8.2.3 may crash during a backup."
                        .to_owned(),
                );
            }
            return Self { count, for_main_disk: 0 };
        }
        if spec.dedicated_iothreads == 0 {
            // Disks take turns on them. Unless that is requested, one disk does not get several: QEMU's drivers have had races.
            return Self { count, for_main_disk: 1 };
        }
        let useful = if features.queues { count.min(spec.queues) } else { 1 };
        if useful > 1 && !features.virtqueue_mapping {
            degraded.push(format!(
                "One IOThread serves all queues of the disk instead of {useful}: using several needs libvirt 10.0 and \
                 QEMU 9.0."
            ));
            return Self { count, for_main_disk: 1 };
        }
        Self { count, for_main_disk: useful }
    }

    fn count(spec: &DomainSpec) -> u32 {
        if spec.dedicated_iothreads > 0 {
            spec.dedicated_iothreads
        } else if spec.guest.hardware.iothread_per_disk {
            let volumes = spec.disks().filter(|disk| disk.bus == DiskBus::Virtio).count();
            u32::try_from(volumes + 1).unwrap_or(u32::MAX).min(Tuning::MAX_IOTHREADS)
        } else {
            spec.cpus.div_ceil(VCPUS_PER_IOTHREAD).min(MAX_SHARED_IOTHREADS)
        }
    }
}
