//! Counters at one moment, and the rates between two moments.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_host::clock::{BootTime, Now};
use berth_hostsys::qemu::ProcessUsage;
use berth_hostsys::usage::{DiskCounters, MachineUsage, NetworkCounters};
use berth_libvirt::VmStats;
use berth_model::{Millis, Timestamp, VmUid};
use berth_usage::{Figure, Figures, Round};

/// What was counted until one moment.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Measurement {
    pub(super) at: Now,
    pub(super) machine: MachineUsage,
    pub(super) vms: BTreeMap<VmUid, VmCounters>,
    /// Number of measurements in which the QEMU of every VM is asked once.
    pub(super) cycle: usize,
}

/// Counters of one run of a VM, and its memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct VmCounters {
    /// Differs for each run, because the counters begin again.
    pub(super) run: u64,
    pub(super) process: ProcessUsage,
    /// `None` for a VM without a NIC.
    pub(super) network: Option<NetworkCounters>,
    /// `None` unless QEMU was asked and has answered.
    pub(super) guest: Option<GuestCounters>,
}

/// What only QEMU knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct GuestCounters {
    disks: DiskCounters,
    /// In bytes; `None` without a balloon driver.
    memory_used: Option<u64>,
}

impl GuestCounters {
    /// `None` if libvirt could not ask QEMU.
    pub(super) fn from_stats(stats: &VmStats) -> Option<Self> {
        let sum =
            |key: &str| stats.disks.values().filter_map(|disk| disk.get(key)).copied().reduce(u64::saturating_add);
        let disks = DiskCounters {
            reads: sum("rd.reqs")?,
            read_bytes: sum("rd.bytes")?,
            writes: sum("wr.reqs")?,
            written_bytes: sum("wr.bytes")?,
        };
        let kibibytes = stats.totals.get("balloon.available").zip(stats.totals.get("balloon.usable"));
        let memory_used = kibibytes.map(|(available, usable)| available.saturating_sub(*usable).saturating_mul(1024));
        Some(Self { disks, memory_used })
    }

    pub(super) fn memory(&self) -> Figures {
        let mut figures = Figures::default();
        figures.set(Figure::MemoryUsed, self.memory_used.map(to_float));
        figures
    }

    pub(super) fn since(&self, before: &Self, length: Millis) -> Figures {
        let mut figures = self.memory();
        set_disk_rates(&mut figures, Some((self.disks, before.disks)), length);
        figures
    }
}

impl VmCounters {
    fn since(&self, previous: &Self, length: Millis) -> Figures {
        let (now, before) = (self.process, previous.process);
        let mut figures = Figures::default().with(Figure::MemoryResident, to_float(now.resident_memory.0));
        figures.set(Figure::Cpus, time_share(now.cpu_time, before.cpu_time, length));
        let waits = now.vcpu_wait.zip(before.vcpu_wait).filter(|_| now.vcpus == before.vcpus);
        figures.set(Figure::CpuWait, waits.and_then(|(now, before)| time_share(now, before, length)));
        set_network_rates(&mut figures, self.network.zip(previous.network), length);
        figures
    }
}

#[expect(clippy::cast_precision_loss, reason = "figures are rounded anyway")]
const fn to_float(value: u64) -> f64 {
    value as f64
}

/// Increase per second; `None` if the counter went back, as after the removal of a device.
fn rate(now: u64, before: u64, length: Millis) -> Option<f64> {
    Some(to_float(now.checked_sub(before)?) * 1000.0 / to_float(length.0))
}

/// Growth of a counter of time, in seconds per second. None if the counter has decreased.
fn time_share(now: Duration, before: Duration, length: Millis) -> Option<f64> {
    Some(now.checked_sub(before)?.as_secs_f64() * 1000.0 / to_float(length.0))
}

/// `None` unless time has passed.
pub(super) fn time_between(before: BootTime, now: BootTime) -> Option<Millis> {
    now.as_millis().checked_sub(before.as_millis()).filter(|ms| *ms > 0).map(Millis)
}

impl Measurement {
    /// What was used between the previous measurement and this one, as far as the kernel knows it.
    pub(super) fn since(&self, previous: &Self) -> Option<Round> {
        let length = time_between(previous.at.boot, self.at.boot)?;
        let vms = self.vms.iter().filter_map(|(vm, now)| {
            let before = previous.vms.get(vm).filter(|before| before.run == now.run)?;
            Some((*vm, now.since(before, length)))
        });
        Some(Round {
            start: Timestamp::from_millis(self.at.wall.as_millis().saturating_sub(length.0)),
            length,
            host: machine_figures(&self.machine, &previous.machine, length),
            vms: vms.collect(),
        })
    }
}

fn machine_figures(now: &MachineUsage, before: &MachineUsage, length: Millis) -> Figures {
    let used = now.total_memory.saturating_sub(now.available_memory);
    let mut figures = Figures::default().with(Figure::MemoryUsed, to_float(used.0));
    figures.set(Figure::Cpus, time_share(now.cpu_time, before.cpu_time, length));
    set_disk_rates(&mut figures, now.disks.zip(before.disks), length);
    set_network_rates(&mut figures, now.network.zip(before.network), length);
    figures
}

fn set_disk_rates(figures: &mut Figures, counters: Option<(DiskCounters, DiskCounters)>, length: Millis) {
    let Some((now, before)) = counters else { return };
    figures.set(Figure::DiskReadBytes, rate(now.read_bytes, before.read_bytes, length));
    figures.set(Figure::DiskWrittenBytes, rate(now.written_bytes, before.written_bytes, length));
    figures.set(Figure::DiskReads, rate(now.reads, before.reads, length));
    figures.set(Figure::DiskWrites, rate(now.writes, before.writes, length));
}

fn set_network_rates(figures: &mut Figures, counters: Option<(NetworkCounters, NetworkCounters)>, length: Millis) {
    let Some((now, before)) = counters else { return };
    figures.set(Figure::NetworkReceivedBytes, rate(now.received_bytes, before.received_bytes, length));
    figures.set(Figure::NetworkSentBytes, rate(now.sent_bytes, before.sent_bytes, length));
}

#[cfg(test)]
pub(super) mod tests {
    use berth_model::Bytes;
    use berth_model::testing::vm_uid;

    use super::*;

    /// The counters of VM 1 after this many seconds since boot, by a wall clock that shows `wall` seconds.
    pub(in crate::usage) fn measurement(
        boot: u64,
        wall: u64,
        cpu_seconds: u64,
        read_bytes: Option<u64>,
    ) -> Measurement {
        let process = ProcessUsage { cpu_time: Duration::from_secs(cpu_seconds), ..ProcessUsage::default() };
        let disks = read_bytes.map(|read_bytes| DiskCounters { read_bytes, ..DiskCounters::default() });
        let guest = disks.map(|disks| GuestCounters { disks, memory_used: None });
        Measurement {
            at: Now { boot: BootTime::from_millis(boot * 1000), wall: Timestamp::from_millis(wall * 1000) },
            machine: MachineUsage {
                cpu_time: Duration::from_secs(2 * cpu_seconds),
                total_memory: Bytes::mib(8),
                available_memory: Bytes::mib(3),
                ..MachineUsage::default()
            },
            vms: [(vm_uid(1), VmCounters { process, guest, ..VmCounters::default() })].into(),
            cycle: 1,
        }
    }

    #[test]
    fn rates_use_the_time_since_boot() {
        // The wall clock was set back by an hour in between.
        let round = measurement(20, 6400, 15, None).since(&measurement(10, 10_000, 10, None)).unwrap();
        assert_eq!((round.start, round.length), (Timestamp::from_millis(6_390_000), Millis::seconds(10)));
        let vm = &round.vms[&vm_uid(1)];
        assert_eq!([Figure::Cpus, Figure::NetworkSentBytes].map(|figure| vm.get(figure)), [Some(0.5), None]);
        let host = [Figure::Cpus, Figure::MemoryUsed, Figure::DiskReads].map(|figure| round.host.get(figure));
        assert_eq!(host, [Some(1.0), Some(f64::from(5 << 20)), None]);
    }

    #[test]
    fn restarted_vm_has_a_gap() {
        let (before, mut now) = (measurement(10, 10, 1, None), measurement(20, 20, 5, None));
        now.vms.get_mut(&vm_uid(1)).unwrap().run = 2;
        assert_eq!(now.since(&before).unwrap().vms.len(), 0);
        assert_eq!(now.since(&Measurement { vms: BTreeMap::new(), ..before }).unwrap().vms.len(), 0);
        assert_eq!(now.since(&now), None);
    }

    #[test]
    fn guest_counters_sum_all_disks() {
        let values = |values: &[(&str, u64)]| values.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect();
        let totals = values(&[("balloon.available", 3072), ("balloon.usable", 2048)]);
        let mut stats = VmStats { totals, ..VmStats::default() };
        assert_eq!(GuestCounters::from_stats(&stats), None);
        for disk in ["vda", "vdb"] {
            stats
                .disks
                .insert(disk.into(), values(&[("rd.reqs", 1), ("rd.bytes", 2), ("wr.reqs", 3), ("wr.bytes", 4)]));
        }
        let disks = DiskCounters { reads: 2, read_bytes: 4, writes: 6, written_bytes: 8 };
        assert_eq!(GuestCounters::from_stats(&stats), Some(GuestCounters { disks, memory_used: Some(1 << 20) }));
    }
}
