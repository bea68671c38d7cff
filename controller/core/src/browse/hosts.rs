//! Hosts as rows of a list. There are few enough to be filtered and sorted for each request; only their figures are kept.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::failover::{BmcCheck, KeeperStatus};
use berth_model::host::{Host, Inventory, Liveness};
use berth_model::mobility::DrainState;
use berth_model::{Bytes, Condition, ConditionStatus, HostUid, Name};
use berth_state::{Cluster, HostBookings};

use super::Window;
use super::text::{SearchText, searchable};
use super::vms::VmIndex;

/// Equal hosts are in the order of their names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum HostOrder {
    #[default]
    Name,
    Location,
    Vms,
    Cpu,
    Memory,
    /// Problems first, then drained and cordoned hosts.
    State,
}

/// A host must match every field that is set.
#[derive(Clone, Debug, Default)]
pub struct HostQuery {
    pub text: SearchText,
    /// Empty means hosts without one.
    pub zone: Option<String>,
    /// Empty means hosts without one.
    pub rack: Option<String>,
    pub needs_attention: bool,
    pub order: HostOrder,
    pub window: Window,
}

/// What hosts offer to VMs, and how much of it is booked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Bookings {
    /// Thousandths of a thread.
    pub cpu_total: u64,
    /// Thousandths of a thread, pinned or shared.
    pub cpu_booked: u64,
    /// All memory of the host, including hugepages.
    pub memory_total: Bytes,
    pub memory_booked: Bytes,
}

impl Bookings {
    fn of(inventory: &Inventory, booked: &HostBookings) -> Self {
        let free = |booked: &HostBookings| {
            let pages = inventory
                .hugepages
                .iter()
                .map(|pool| booked.free_pages(inventory, pool.node, pool.page).saturating_mul(pool.page.bytes().0));
            (
                booked.free_shared_cpu(inventory),
                pages.fold(booked.free_ordinary_memory(inventory).0, u64::saturating_add),
            )
        };
        let ((cpu_total, memory_total), (cpu_free, memory_free)) = (free(&HostBookings::default()), free(booked));
        Self {
            cpu_total,
            cpu_booked: cpu_total.saturating_sub(cpu_free),
            memory_total: Bytes(memory_total),
            memory_booked: Bytes(memory_total.saturating_sub(memory_free)),
        }
    }

    pub(super) const fn plus(self, other: Self) -> Self {
        Self {
            cpu_total: self.cpu_total.saturating_add(other.cpu_total),
            cpu_booked: self.cpu_booked.saturating_add(other.cpu_booked),
            memory_total: Bytes(self.memory_total.0.saturating_add(other.memory_total.0)),
            memory_booked: Bytes(self.memory_booked.0.saturating_add(other.memory_booked.0)),
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct HostRow {
    pub host: Arc<Host>,
    pub is_draining: bool,
    /// Why it needs attention.
    pub problem: Option<String>,
    pub vms: usize,
    pub bookings: Bookings,
    /// From which the figures were computed.
    booked: Option<Arc<HostBookings>>,
    text: String,
}

impl HostRow {
    fn of(view: &Cluster, host: &Arc<Host>, vms: &VmIndex) -> Self {
        let booked = view.bookings(host.uid()).cloned();
        let bookings = Bookings::of(&host.inventory, &booked.clone().unwrap_or_default());
        let names =
            [&host.meta.name].into_iter().chain(&host.spec.zone).chain(&host.spec.rack).chain(&host.spec.groups);
        Self {
            host: Arc::clone(host),
            is_draining: false,
            problem: problem_of(host, booked.as_deref()),
            vms: vms.count_on(&host.meta.name),
            bookings,
            booked,
            text: searchable(names.map(Name::as_str).chain([host.address.as_str()]), &host.meta.labels),
        }
    }

    fn is_current(&self, view: &Cluster, host: &Arc<Host>) -> bool {
        Arc::ptr_eq(&self.host, host)
            && self.booked.as_ref().map(Arc::as_ptr) == view.bookings(host.uid()).map(Arc::as_ptr)
    }

    fn compare(&self, other: &Self, order: HostOrder) -> Ordering {
        let share = |booked: u64, total: u64| u128::from(booked) * 1_000_000 / u128::from(total.max(1));
        let cpu = |row: &Self| share(row.bookings.cpu_booked, row.bookings.cpu_total);
        let memory = |row: &Self| share(row.bookings.memory_booked.0, row.bookings.memory_total.0);
        let state = |row: &Self| {
            (row.host.liveness == Liveness::Alive, row.problem.is_none(), !row.is_draining, !row.host.spec.cordoned)
        };
        let (a, b) = (&self.host, &other.host);
        let by_key = match order {
            HostOrder::Name => Ordering::Equal,
            HostOrder::Location => (&a.spec.zone, &a.spec.rack).cmp(&(&b.spec.zone, &b.spec.rack)),
            HostOrder::Vms => self.vms.cmp(&other.vms),
            HostOrder::Cpu => cpu(self).cmp(&cpu(other)),
            HostOrder::Memory => memory(self).cmp(&memory(other)),
            HostOrder::State => state(self).cmp(&state(other)),
        };
        by_key.then_with(|| a.meta.name.cmp(&b.meta.name))
    }
}

/// Conditions of hosts that an operator should mend when they are false. Others describe a choice, such as `PagesMerged`.
pub(crate) const REQUIRED_CONDITIONS: [&str; 9] = [
    Host::SCAN_CONDITION,
    Host::MEMORY_CONDITION,
    Host::RENEWAL_CONDITION,
    "KvmUsable",
    "NetworksReady",
    "HugepagesReady",
    "PciDevicesReady",
    "VersionsSupported",
    "SystemMirrored",
];

/// The most serious problem of a host.
fn problem_of(host: &Host, booked: Option<&HostBookings>) -> Option<String> {
    if let Some(machine) = &host.failover.other_machine {
        return Some(machine.describe(&host.meta.name));
    }
    if host.liveness != Liveness::Alive {
        return Some(format!("it sends no heartbeats, and has been {} since {}", host.liveness, host.liveness_since));
    }
    if let Some(reason) = booked.and_then(|booked| booked.overbooked_reason(&host.inventory)) {
        return Some(format!("it is overbooked: {reason}"));
    }
    if let KeeperStatus::Unable { reason, .. } = &host.failover.keeper {
        return Some(format!("its keeper cannot guard VMs: {reason}"));
    }
    if let BmcCheck::Failed { reason } = &host.failover.bmc_check {
        return Some(format!("the check of its BMC failed: {reason}"));
    }
    if !host.orphans.is_empty() {
        return Some(format!("it has orphans, VMs that the cluster does not place there: {}", host.orphans.len()));
    }
    let is_violated = |condition: &&Condition| {
        condition.status == ConditionStatus::False && REQUIRED_CONDITIONS.contains(&condition.kind.as_str())
    };
    host.conditions.iter().find(is_violated).map(|condition| condition.message.clone())
}

/// Whether a host's zone or rack is the wanted one. An empty name means none.
pub(super) fn is_at(location: Option<&Name>, wanted: Option<&str>) -> bool {
    wanted.is_none_or(|wanted| wanted == location.map_or("", Name::as_str))
}

#[derive(Debug, Default)]
pub(super) struct HostRows(BTreeMap<HostUid, HostRow>);

impl HostRows {
    pub(super) fn advance(&mut self, view: &Cluster, vms: &VmIndex) {
        for (uid, host) in &view.hosts {
            let row = self.0.entry(*uid).or_insert_with(|| HostRow::of(view, host, vms));
            if !row.is_current(view, host) {
                *row = HostRow::of(view, host, vms);
            }
            row.is_draining = view.drain_of(*uid).is_some_and(|drain| drain.state == DrainState::Running);
        }
        if self.0.len() > view.hosts.len() {
            self.0.retain(|uid, _| view.hosts.contains_key(uid));
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &HostRow> {
        self.0.values()
    }

    pub(super) fn search(&self, query: &HostQuery) -> (Vec<HostRow>, usize) {
        let HostQuery { text, zone, rack, needs_attention, order, window } = query;
        let is_wanted = |row: &&HostRow| {
            is_at(row.host.spec.zone.as_ref(), zone.as_deref())
                && is_at(row.host.spec.rack.as_ref(), rack.as_deref())
                && (!needs_attention || row.problem.is_some())
                && text.matches(&row.text)
        };
        let mut rows: Vec<&HostRow> = self.all().filter(is_wanted).collect();
        rows.sort_unstable_by(|a, b| a.compare(b, *order));
        if window.is_descending {
            rows.reverse();
        }
        let total = rows.len();
        (rows.into_iter().skip(window.offset).take(window.limit).cloned().collect(), total)
    }
}
