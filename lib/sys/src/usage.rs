//! What the whole machine uses: CPU time, memory, disks and network.
//!
//! Only physical disks and network cards count. What passes through them also passes through volumes, bridges and taps, and
//! would otherwise be counted several times.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use berth_model::Bytes;

use crate::{Error, files};

/// Counters since the machine booted, and its memory now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MachineUsage {
    /// CPU time that was not idle, summed over all threads.
    pub cpu_time: Duration,
    /// Number of online CPU threads.
    pub threads: u32,
    pub total_memory: Bytes,
    /// Memory that can be used without swapping.
    pub available_memory: Bytes,
    /// `None` if no physical disk is visible, as in a container.
    pub disks: Option<DiskCounters>,
    /// `None` if no physical network card is visible.
    pub network: Option<NetworkCounters>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskCounters {
    pub reads: u64,
    pub read_bytes: u64,
    pub writes: u64,
    pub written_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NetworkCounters {
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

impl NetworkCounters {
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            received_bytes: self.received_bytes.wrapping_add(other.received_bytes),
            sent_bytes: self.sent_bytes.wrapping_add(other.sent_bytes),
        }
    }
}

/// The kernel reports CPU times in units of 1/100 s, independent of its internal tick.
pub(crate) const MILLIS_PER_TICK: u64 = 10;
/// Unit of the sizes in `/proc/diskstats`, whatever the disk's own sectors.
const SECTOR_BYTES: u64 = 512;

/// `interfaces` is the result of [`read_interfaces`].
pub fn read(root: &Path, interfaces: &BTreeMap<String, NetworkCounters>) -> Result<MachineUsage, Error> {
    let path = root.join("proc/stat");
    let text = files::read_text(&path)?;
    let total = text.lines().find_map(|line| line.strip_prefix("cpu "));
    // User, nice, system, idle, I/O wait, interrupts, soft interrupts, stolen. The time of guests is part of the first two.
    let times: Vec<u64> =
        total.into_iter().flat_map(str::split_whitespace).map_while(|time| time.parse().ok()).collect();
    let [user, nice, system, _, _, interrupts, soft_interrupts, ..] = times[..] else {
        return Err(files::malformed(&path, &text, "the CPU times of the machine"));
    };
    let busy = [user, nice, system, interrupts, soft_interrupts].into_iter().fold(0, u64::saturating_add);
    let is_thread =
        |line: &&str| line.strip_prefix("cpu").is_some_and(|rest| rest.starts_with(|next: char| next.is_ascii_digit()));
    let meminfo = root.join("proc/meminfo");
    let physical = interfaces.iter().filter(|(name, _)| root.join("sys/class/net").join(name).join("device").exists());
    Ok(MachineUsage {
        cpu_time: Duration::from_millis(busy.saturating_mul(MILLIS_PER_TICK)),
        threads: u32::try_from(text.lines().filter(is_thread).count()).unwrap_or(u32::MAX),
        total_memory: Bytes(files::read_meminfo_value(&meminfo, "MemTotal")?),
        available_memory: Bytes(files::read_meminfo_value(&meminfo, "MemAvailable")?),
        disks: read_disks(root),
        network: physical.map(|(_, counters)| *counters).reduce(NetworkCounters::plus),
    })
}

fn read_disks(root: &Path) -> Option<DiskCounters> {
    let text = files::read_text(&root.join("proc/diskstats")).ok()?;
    let mut sum = None;
    for line in text.lines() {
        // Major and minor number, name, reads, merged reads, sectors, time, and the same for writes.
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, _, name, reads, _, read_sectors, _, writes, _, written_sectors, ..] = fields[..] else { continue };
        if !root.join("sys/block").join(name).join("device").exists() {
            continue;
        }
        let number = |text: &str| text.parse::<u64>().unwrap_or_default();
        let sum: &mut DiskCounters = sum.get_or_insert_default();
        sum.reads = sum.reads.wrapping_add(number(reads));
        sum.read_bytes = sum.read_bytes.wrapping_add(number(read_sectors).wrapping_mul(SECTOR_BYTES));
        sum.writes = sum.writes.wrapping_add(number(writes));
        sum.written_bytes = sum.written_bytes.wrapping_add(number(written_sectors).wrapping_mul(SECTOR_BYTES));
    }
    sum
}

/// Counters of all network interfaces, by name.
pub fn read_interfaces(root: &Path) -> BTreeMap<String, NetworkCounters> {
    let parse = |line: &str| {
        let (name, counters) = line.split_once(':')?;
        // Eight counters of received data, then those of sent data.
        let counter = |at| counters.split_whitespace().nth(at)?.parse().ok();
        Some((name.trim().to_owned(), NetworkCounters { received_bytes: counter(0)?, sent_bytes: counter(8)? }))
    };
    files::read_text(&root.join("proc/net/dev")).unwrap_or_default().lines().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_physical_devices_count() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| files::write_with_parents(&root.path().join(path), text);
        write("proc/stat", "cpu  100 20 30 4000 500 6 7 8 90 10\ncpu0 1 2 3 4\ncpu1 1 2 3 4\nctxt 5\n");
        write("proc/meminfo", "MemTotal: 2048 kB\nMemAvailable: 1024 kB\n");
        write(
            "proc/diskstats",
            " 8 0 sda 10 0 100 5 20 0 200 5 0 0 0\n 8 1 sda1 9 0 90 5 19 0 190 5 0 0 0\n 252 0 dm-0 9 9 9 9 9 9 9 9\n",
        );
        write(
            "proc/net/dev",
            "Inter-| Receive\n face |bytes\n eth0: 1000 2 0 0 0 0 0 0 3000 4 0 0 0 0 0 0\n br0: 7 0 0 0 0 0 0 0 7 0 0 0 0 0 0 0\n",
        );
        write("sys/block/sda/device/model", "x");
        write("sys/class/net/eth0/device/vendor", "x");
        let usage = read(root.path(), &read_interfaces(root.path())).unwrap();
        let expected = MachineUsage {
            cpu_time: Duration::from_millis(1630),
            threads: 2,
            total_memory: Bytes::mib(2),
            available_memory: Bytes::mib(1),
            disks: Some(DiskCounters { reads: 10, read_bytes: 51_200, writes: 20, written_bytes: 102_400 }),
            network: Some(NetworkCounters { received_bytes: 1000, sent_bytes: 3000 }),
        };
        assert_eq!(usage, expected);
        fs::remove_dir_all(root.path().join("sys")).unwrap();
        let usage = read(root.path(), &read_interfaces(root.path())).unwrap();
        assert_eq!((usage.disks, usage.network), (None, None));
    }
}
