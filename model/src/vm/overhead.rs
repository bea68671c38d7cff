//! The ordinary memory that a VM needs on its host in addition to guest memory.

use super::{DeviceDemand, Guest, GuestSupport, Tuning};
use crate::Bytes;
use crate::volume::Disk;

/// The tables of a qcow2 file have one byte for so many bytes of its disk, in each layout that Berth creates.
const DISK_BYTES_PER_TABLE_BYTE: u64 = 8192;
/// The part of [`required`] that is for tables: enough for disks of 128 GiB.
const TABLES_INCLUDED: Bytes = Bytes::mib(16);

/// What QEMU needs in any case. The state rejects a placement with less, so this is part of the stored format.
///
/// The sum of 96 MiB for QEMU, 8 MiB for the stack and translation state of each virtual CPU, 1/512 of guest memory
/// for page tables, 4 MiB for each dedicated IOThread, 16 MiB for the flash of UEFI, 16 MiB for the process behind
/// a TPM, and 1 GiB once for passed-through devices, which the kernel counts as locked in addition to guest memory.
/// Rounded up to whole MiB, because people read it. The values are estimates, to be calibrated by measurement. They
/// are rather too high, so that a placed VM always starts.
pub(crate) fn required(cpus: u32, memory: Bytes, tuning: &Tuning, guest: &Guest, devices: &[DeviceDemand]) -> Bytes {
    let locked = if devices.is_empty() { 0 } else { Bytes::gib(1).0 };
    let iothreads = u64::from(tuning.dedicated_iothreads) * Bytes::mib(4).0;
    let needed = GuestSupport::required_by(guest);
    let helpers = (u64::from(needed.uefi) + u64::from(needed.tpm)) * Bytes::mib(16).0;
    let vcpus = u64::from(cpus) * Bytes::mib(8).0;
    whole_mib(Bytes::mib(96).0 + vcpus + memory.0 / 512 + iothreads + helpers + locked)
}

/// What QEMU needs beyond [`required`] to cache the tables of all disks. It is at most half of the guest's memory, so
/// that a small VM with a huge disk stays small.
pub(crate) fn for_tables(memory: Bytes, boot_disk: Bytes, volumes: &[Disk]) -> Bytes {
    let beyond_included = all_tables(boot_disk, volumes).saturating_sub(TABLES_INCLUDED);
    whole_mib(beyond_included.0.min(memory.0 / 2))
}

fn all_tables(boot_disk: Bytes, volumes: &[Disk]) -> Bytes {
    let size = volumes.iter().fold(boot_disk, |sum, disk| sum.saturating_add(disk.spec.size));
    Bytes(size.0 / DISK_BYTES_PER_TABLE_BYTE)
}

const fn whole_mib(bytes: u64) -> Bytes {
    Bytes::mib(bytes.div_ceil(Bytes::mib(1).0))
}

/// The part of the tables of a VM's disks for which memory is booked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TableCache {
    percent: u64,
}

impl TableCache {
    pub const COMPLETE: Self = Self { percent: 100 };

    /// `booked` is what the placement has beyond the required overhead.
    pub(crate) fn of(booked: Bytes, boot_disk: Bytes, volumes: &[Disk]) -> Self {
        let available = booked.saturating_add(TABLES_INCLUDED).0;
        let percent = available.saturating_mul(100).checked_div(all_tables(boot_disk, volumes).0);
        Self { percent: percent.unwrap_or(100).min(100) }
    }

    /// Memory for the tables of a disk of this size.
    pub const fn for_disk(self, size: Bytes) -> Bytes {
        Bytes(size.0 / DISK_BYTES_PER_TABLE_BYTE * self.percent / 100)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_booked_up_to_half_of_the_guest_memory() {
        let booked = |memory, disk| for_tables(Bytes::gib(memory), Bytes::gib(disk), &[]);
        assert_eq!(booked(4, 128), Bytes(0));
        assert_eq!(booked(4, 2048), Bytes::mib(240));
        assert_eq!(booked(1, 65_536), Bytes::mib(512));
    }

    #[test]
    fn cache_is_as_large_as_its_booking() {
        let size = Bytes::gib(2048);
        let cache = |booked| TableCache::of(Bytes::mib(booked), size, &[]).for_disk(size);
        assert_eq!([240, 500, 112].map(cache), [Bytes::mib(256), Bytes::mib(256), Bytes::mib(128)]);
    }
}
