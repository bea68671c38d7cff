//! Measures the memory of the host and its guests, and moves balloons as [`Balloons`] decides.
//!
//! The kernel's figures are cheap and read in each round. A guest's own come from its QEMU, which is asked only as often as
//! the pressure makes necessary.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use berth_host::agent::Input;
use berth_host::balloons::{Balloon, Balloons, Decision, GuestMemory, MemoryReading, Pressure};
use berth_host::clock::BootTime;
use berth_hostsys::qemu::QemuProcess;
use berth_hostsys::{Error, hugepages, memory};
use berth_libvirt::StatValues;
use berth_libvirt::metadata::domain_name;
use berth_model::host::Host;
use berth_model::{Bytes, Condition, Millis, VmUid};

use super::run_blocking;
use crate::backend::HostBackend;
use crate::clock::now;
use crate::config::Config;
use crate::driver::Handle;
use crate::facts::condition;
use crate::metrics::{DaemonMetrics, VmStatsSource as _};
use crate::placements::{Entitlement, Placements};

const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// The next round comes before guests could have filled the available memory at this rate, in bytes per second.
const MAX_FILL_RATE: Bytes = Bytes::gib(4);
/// As often as guests send their figures.
const QUERY_INTERVAL: Millis = Millis::seconds(10);
const RELAXED_QUERY_INTERVAL: Millis = Millis::seconds(60);
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// A guest that has sent no figures by then has no driver.
const BOOT_TIME: Millis = Millis::seconds(180);

struct Watcher {
    config: Config,
    backend: Arc<HostBackend>,
    balloons: Balloons,
    guests: BTreeMap<VmUid, RunningGuest>,
    is_tight: bool,
}

struct RunningGuest {
    process: QemuProcess,
    found_at: BootTime,
    asked_at: Option<BootTime>,
    /// When its balloon was last told to move.
    moved_at: Option<BootTime>,
    figures: Option<GuestFigures>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct GuestFigures {
    limit: Bytes,
    in_use: Bytes,
    /// When the guest sent the figures for `in_use`.
    sent_at: u64,
}

impl GuestFigures {
    /// None unless the guest has sent figures.
    fn from_stats(stats: &StatValues, previous: Option<Self>) -> Option<Self> {
        let bytes = |name: &str| stats.get(name).map(|kib| Bytes(kib.saturating_mul(1024)));
        let (limit, sent_at) = (bytes("balloon.current")?, *stats.get("balloon.last-update")?);
        let usable = bytes("balloon.usable").or_else(|| bytes("balloon.unused"))?;
        // The limit is of this moment. Old figures of the guest do not go with it while the balloon moves.
        let unchanged = previous.filter(|previous| previous.sent_at == sent_at);
        Some(Self {
            limit,
            in_use: unchanged.map_or_else(|| limit.saturating_sub(usable), |previous| previous.in_use),
            sent_at,
        })
    }
}

pub(super) async fn run(config: Config, backend: Arc<HostBackend>, handle: Handle, metrics: DaemonMetrics) {
    let mut watcher =
        Watcher { config, backend, balloons: Balloons::default(), guests: BTreeMap::new(), is_tight: false };
    let mut reported = None;
    loop {
        let placements = handle.placements();
        let round;
        (watcher, round) = run_blocking(watcher, move |watcher| watcher.run_round(&placements)).await;
        let pause = match round {
            Ok((decision, available)) => {
                metrics.record_memory_pressure(decision.taken_back, decision.pressure == Pressure::Short);
                if reported.replace(decision.pressure) != Some(decision.pressure) {
                    let found = memory_condition(decision.pressure);
                    tracing::info!(condition = found.kind, status = %found.status, "{}", found.message);
                    handle.send(Input::Conditions(vec![found])).await;
                }
                let until_full = Duration::from_secs(available.0 / MAX_FILL_RATE.0);
                if decision.is_tight { MIN_PAUSE } else { until_full.clamp(MIN_PAUSE, MAX_PAUSE) }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot measure the memory of this host, so it takes none back from guests");
                MAX_PAUSE
            }
        };
        tokio::time::sleep(pause).await;
    }
}

impl Watcher {
    /// Returns the decision and the available memory.
    fn run_round(&mut self, placements: &Placements) -> Result<(Decision, Bytes), Error> {
        let now = now().boot;
        self.find_guests(placements, now);
        self.ask_guests(placements, now);
        let mut guests = Vec::new();
        self.guests.retain(|vm, guest| {
            let Some(resident) = guest.process.resident_memory() else { return false };
            let entitlement = placements[vm].entitlement;
            let (size, booked) = (entitlement.memory, entitlement.booked_memory);
            guests.push(GuestMemory { vm: *vm, size, booked, resident, balloon: guest.balloon(entitlement, now) });
            true
        });
        let reading = self.read_host(guests)?;
        let decision = self.balloons.decide(&reading, now);
        self.is_tight = decision.is_tight;
        for (vm, limit) in &decision.limits {
            self.guests.entry(*vm).and_modify(|guest| guest.moved_at = Some(now));
            if let Err(error) = self.backend.libvirt().set_memory_limit(*vm, *limit) {
                tracing::info!(vm.id = %vm, %error, "cannot move the balloon");
                // Its QEMU may hang. It must not hold up the others again before it has sent new figures.
                self.guests.entry(*vm).and_modify(|guest| (guest.figures, guest.found_at) = (None, now));
            }
        }
        Ok((decision, reading.available))
    }

    /// A host without burstable VMs has nothing to take back, and watches no guest.
    fn find_guests(&mut self, placements: &Placements, now: BootTime) {
        let has_burstable = placements.values().any(|placed| placed.entitlement.is_burstable);
        self.guests.retain(|vm, _| has_burstable && placements.contains_key(vm));
        for (vm, _) in placements.iter().filter(|(_, placed)| has_burstable && placed.entitlement.memory > Bytes(0)) {
            if !self.guests.contains_key(vm)
                && let Some(process) = QemuProcess::find(Path::new("/"), &domain_name(*vm))
            {
                let guest = RunningGuest { process, found_at: now, asked_at: None, moved_at: None, figures: None };
                self.guests.insert(*vm, guest);
            }
        }
    }

    fn ask_guests(&mut self, placements: &Placements, now: BootTime) {
        let interval = if self.is_tight { QUERY_INTERVAL } else { RELAXED_QUERY_INTERVAL };
        let mut due = Vec::new();
        for (vm, guest) in &mut self.guests {
            let is_moving = guest.moved_at.is_some_and(|at| now < at.plus(QUERY_INTERVAL));
            let is_due = is_moving || guest.asked_at.is_none_or(|at| now >= at.plus(interval));
            let entitlement = placements[vm].entitlement;
            if is_due && entitlement.is_burstable && !entitlement.is_migrating {
                guest.asked_at = Some(now);
                due.push(*vm);
            }
        }
        if due.is_empty() {
            return;
        }
        // Without an answer, the earlier figures stay.
        for (vm, stats) in self.backend.guest_stats(QUERY_TIMEOUT, due).unwrap_or_default() {
            self.guests.entry(vm).and_modify(|guest| {
                guest.figures = GuestFigures::from_stats(&stats.totals, guest.figures).or(guest.figures);
            });
        }
    }

    fn read_host(&self, guests: Vec<GuestMemory>) -> Result<MemoryReading, Error> {
        let root = &self.config.sysfs_root;
        let available = memory::available_memory(root)?;
        if let Some(slice) = &self.config.lab_slice {
            // A slice has only memory for VMs. It counts as a machine whose reserve is unused.
            let for_vms = slice.memory.saturating_sub(Bytes::mib(2 * slice.hugepages_2m));
            let total = for_vms.saturating_add(self.config.host_memory);
            let left = total.saturating_sub(Bytes(guests.iter().map(|guest| guest.resident.0).sum()));
            return Ok(MemoryReading { total, available: available.min(left), guests });
        }
        let nodes = memory::ordinary_memory(&memory::read(root)?, &hugepages::read(root)?, Bytes(0));
        Ok(MemoryReading { total: Bytes(nodes.iter().map(|node| node.ordinary.0).sum()), available, guests })
    }
}

impl RunningGuest {
    fn balloon(&self, entitlement: Entitlement, now: BootTime) -> Balloon {
        match self.figures {
            _ if !entitlement.is_burstable => Balloon::Unused,
            _ if entitlement.is_migrating => Balloon::Unknown,
            Some(GuestFigures { limit, in_use, .. }) => Balloon::Driver { limit, in_use },
            None if now < self.found_at.plus(BOOT_TIME) => Balloon::Unknown,
            None => Balloon::NoDriver,
        }
    }
}

fn memory_condition(pressure: Pressure) -> Condition {
    let (holds, reason, message) = match pressure {
        Pressure::None => (true, "Enough", "no memory is taken back from guests"),
        Pressure::TakenBack => (
            true,
            "TakenBack",
            "balloons have taken caches back from density VMs; each still has what is booked for it",
        ),
        Pressure::Full => (
            false,
            "Full",
            "guests may need more memory than this host can take back from them, so it gets no further VM; density VMs \
             without a balloon driver count in full",
        ),
        Pressure::Short => (
            false,
            Host::SHORT_OF_MEMORY,
            "this host is short of memory, so density VMs may have less than is booked for them; they are migrated away \
             where possible, and otherwise the kernel may kill one",
        ),
    };
    condition(Host::MEMORY_CONDITION, holds, reason, message.to_owned(), now().wall)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stats(limit: u64, usable: u64, sent_at: u64) -> StatValues {
        let values = [("current", limit * 1024), ("usable", usable * 1024), ("last-update", sent_at)];
        values.map(|(name, value)| (format!("balloon.{name}"), value)).into()
    }

    #[test]
    fn moving_balloon_does_not_change_what_is_in_use() {
        let before = GuestFigures::from_stats(&stats(1000, 700, 5), None);
        let moving = GuestFigures::from_stats(&stats(800, 700, 5), before).unwrap();
        assert_eq!((moving.limit, moving.in_use), (Bytes::mib(800), Bytes::mib(300)));
        assert_eq!(GuestFigures::from_stats(&stats(800, 450, 15), before).unwrap().in_use, Bytes::mib(350));
    }

    #[test]
    fn guest_without_a_driver_has_no_figures() {
        let mut stats = stats(1000, 0, 0);
        stats.remove("balloon.usable");
        assert_eq!(GuestFigures::from_stats(&stats, None), None);
    }
}
