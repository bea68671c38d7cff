//! The process of a keeper (`hostd/keeper`) around its real decisions, its link to the daemon, and the watchdog.

use std::collections::BTreeSet;

use berth_host::agent::KeeperEvent;
use berth_host::clock::BootTime;
use berth_host::keeper::{Keeper, KeeperAction};
use berth_host::step::Step;
use berth_model::VmUid;
use berth_model::failover::{FailoverTimes, KeeperOrder, KeeperStatus, Slot};
use berth_model::vm::StopReason;

use super::FailoverEvent;
use crate::bugs::InjectedBug;
use crate::plan::FaultKind;
use crate::tally::EventGroup;
use crate::world::World;
use crate::world::host::HostEvent;

/// Time from a reset until the kernel runs again, in milliseconds. Some hosts are back before their fence is complete.
const REBOOT_TIME: std::ops::Range<u64> = 3000..30_000;

/// The keeper of one boot.
#[derive(Debug, Default)]
pub(in crate::world) struct KeeperProcess {
    /// The process stores it after each change, so it outlives the process.
    pub(super) value: Keeper,
    /// Identifies the process; none while there is none.
    pub(super) start: Option<u64>,
    stalled_until: u64,
    wakes_at: u64,
    next_count_at: u64,
    counting: BTreeSet<Slot>,
    /// Counts that have ended, each with its beginning if it has found no revocation.
    counted: Vec<(Slot, Option<BootTime>)>,
    has_failed_count: bool,
    has_device_open: bool,
    /// None while the watchdog is not armed.
    pub(super) reset_at: Option<u64>,
    watchdog_checked_at: u64,
    link: Link,
    /// When the last heartbeat was sent that a healthy leader has answered.
    pub(super) leader_reached_at: Option<u64>,
    /// Whether the last order from the leader stops no VMs, and has found the keeper awake.
    pub(super) is_released: bool,
    /// The end of the lease at which faults were last aimed.
    aimed_at: u64,
}

/// What the daemon has for the keeper. Each message repeats all of it.
#[derive(Debug, Default)]
struct Link {
    order_number: u64,
    order: Option<KeeperOrder>,
    proof: Option<BootTime>,
    has_new_order: bool,
    last_answer: Option<(u64, KeeperStatus)>,
}

impl World {
    /// Does nothing without failover, on a host without power, or if it runs already.
    pub(in crate::world) fn start_keeper(&mut self, host: usize) {
        if self.settings.failover.is_none() || !self.hosts[host].is_on || self.hosts[host].keeper.start.is_some() {
            return;
        }
        let start = self.next_id();
        let keeper = &mut self.hosts[host].keeper;
        (keeper.start, keeper.link.has_new_order) = (Some(start), keeper.link.order_number > 0);
        self.run_keeper(host);
    }

    pub(super) fn kill_keeper(&mut self, host: usize) {
        if self.hosts[host].keeper.has_device_open {
            // The kernel does this when the device is closed without being disarmed.
            self.feed_watchdog(host);
        }
        let keeper = &mut self.hosts[host].keeper;
        (keeper.start, keeper.has_device_open, keeper.stalled_until) = (None, false, 0);
        (keeper.counting, keeper.counted, keeper.link.last_answer) = (BTreeSet::new(), Vec::new(), None);
        self.schedule_on_host(host, 1, HostEvent::Keeper(KeeperEvent::Disconnected));
    }

    /// Most stalls fall between the check of the lease and the feeding.
    pub(super) fn stall_keeper(&mut self, host: usize, until: u64) {
        self.run_keeper(host);
        let is_feeding = self.is_keeper_awake(host)
            && self.hosts[host].keeper.value.action(self.clocks(host).boot) == KeeperAction::Feed;
        if let Some(start) = self.hosts[host].keeper.start.filter(|_| is_feeding && self.side_rng.chance(80)) {
            self.schedule_failover(until, FailoverEvent::LateFeed { host, start });
        }
        let keeper = &mut self.hosts[host].keeper;
        keeper.stalled_until = keeper.stalled_until.max(until);
        self.schedule_failover(until, FailoverEvent::KeeperWakes(host));
    }

    pub(super) fn feed_late(&mut self, host: usize, start: u64) {
        if self.hosts[host].keeper.start == Some(start) && !self.is_frozen(host) {
            self.checker.count_event(EventGroup::Failover, "watchdog fed late");
            self.feed_watchdog(host);
        }
    }

    pub(super) fn is_keeper_awake(&self, host: usize) -> bool {
        let keeper = &self.hosts[host].keeper;
        keeper.start.is_some() && keeper.stalled_until <= self.now && !self.is_frozen(host)
    }

    /// A daemon has started, or has ended.
    pub(in crate::world) fn reset_keeper_link(&mut self, host: usize) {
        self.hosts[host].keeper.link = Link::default();
        self.run_keeper(host);
    }

    pub(in crate::world) fn order_keeper(&mut self, host: usize, order_number: u64, order: Option<KeeperOrder>) {
        let link = &mut self.hosts[host].keeper.link;
        (link.order_number, link.order, link.has_new_order) = (order_number, order, true);
        if self.settings.injected_bug == Some(InjectedBug::StartBeforeOrder)
            && let status @ KeeperStatus::Armed { .. } = self.hosts[host].keeper.value.status(None)
        {
            self.schedule_on_host(host, 1, HostEvent::Keeper(KeeperEvent::Status { order_number, status }));
        }
        self.run_keeper(host);
    }

    pub(in crate::world) fn renew_lease(&mut self, host: usize, at: BootTime) {
        let at = self.lease_start(host, at);
        let link = &mut self.hosts[host].keeper.link;
        link.proof = link.proof.max(Some(at));
        self.run_keeper(host);
    }

    /// `began_at` is none if the count has failed, or has found a revocation.
    pub(super) fn end_count(&mut self, host: usize, slot: Slot, began_at: Option<BootTime>) {
        if let Some(began_at) = began_at {
            self.note_count(host, began_at);
        }
        let began_at = began_at.map(|began_at| self.lease_start(host, began_at));
        self.hosts[host].keeper.counted.push((slot, began_at));
        self.run_keeper(host);
    }

    fn lease_start(&self, host: usize, asked_at: BootTime) -> BootTime {
        if self.settings.injected_bug == Some(InjectedBug::LeaseFromAnswer) { self.clocks(host).boot } else { asked_at }
    }

    /// One round of the keeper's loop.
    pub(super) fn run_keeper(&mut self, host: usize) {
        if !self.is_keeper_awake(host) {
            return;
        }
        self.hosts[host].keeper.take_news();
        self.check_lease_of_fenced_host(host);
        let now = self.clocks(host).boot;
        let keeper = &mut self.hosts[host].keeper;
        match keeper.value.action(now) {
            KeeperAction::Rest => {}
            KeeperAction::Arm(timeout) => {
                keeper.value.watchdog_armed(timeout);
                self.feed_watchdog(host);
            }
            KeeperAction::Feed => self.feed_watchdog(host),
            KeeperAction::KillVms => self.kill_guarded_vms(host),
            KeeperAction::Disarm => {
                keeper.value.watchdog_disarmed();
                (keeper.reset_at, keeper.has_device_open) = (None, false);
                self.checker.count_event(EventGroup::Failover, "watchdog disarmed");
            }
        }
        self.answer_daemon(host);
        self.start_counts(host);
    }

    fn kill_guarded_vms(&mut self, host: usize) {
        let (order, wall) = (self.hosts[host].keeper.value.order(), self.wall_clock_time());
        let is_active = |vm: &VmUid| self.hosts[host].machine.is_active(*vm);
        let vms: Vec<_> = order.iter().flat_map(|order| &order.vms).copied().filter(is_active).collect();
        let (survives, bug) = (self.has_pool_fault(host, FaultKind::PoolHung), self.settings.injected_bug);
        for vm in vms.iter().copied() {
            self.check_kill(host, vm);
            if bug == Some(InjectedBug::KeeperPauses) {
                drop(self.change_domain(host, vm, |machine| machine.execute(&Step::Pause(vm), Some(wall))));
            } else if !survives {
                self.checker.count_event(EventGroup::Failover, "VM killed");
                self.checker.record_event(format_args!("keeper of host {host} kills {vm}"));
                self.change_domain(host, vm, |machine| machine.guest_ends(vm, StopReason::Crashed, Some(wall)));
            }
        }
        if vms.is_empty() || !survives || bug == Some(InjectedBug::FedDespiteSurvivor) {
            self.feed_watchdog(host);
        }
    }

    fn answer_daemon(&mut self, host: usize) {
        let KeeperProcess { value, link, has_failed_count, .. } = &mut self.hosts[host].keeper;
        let (order_number, status) = (link.order_number, value.status(has_failed_count.then_some("its slot fails")));
        let answer = Some((order_number, status.clone()));
        if link.last_answer != answer {
            link.last_answer = answer;
            self.checker.record_event(format_args!("keeper of host {host} is {status:?} after order {order_number}"));
            self.schedule_on_host(host, 1, HostEvent::Keeper(KeeperEvent::Status { order_number, status }));
        }
    }

    /// Also sets the keeper's timer: for its next counts, or for the end of its lease.
    fn start_counts(&mut self, host: usize) {
        let (now, booted_at) = (self.now, self.hosts[host].booted_at);
        let keeper = &mut self.hosts[host].keeper;
        let Some(order) = keeper.value.order() else { return };
        let mut slots = Vec::new();
        if keeper.next_count_at <= now {
            keeper.next_count_at = now + FailoverTimes { lease: order.lease }.count_interval().0;
            slots.extend(order.slots.iter().filter(|slot| keeper.counting.insert(Slot::clone(slot))).cloned());
        }
        let lease_end = keeper.value.lease_end().map(|end| booted_at + end.as_millis());
        let early_end = lease_end.filter(|end| (now + 1..=keeper.next_count_at).contains(end));
        let wakes_at = early_end.unwrap_or(keeper.next_count_at);
        let expiry = early_end.filter(|end| std::mem::replace(&mut keeper.aimed_at, *end) != *end);
        let timeout = keeper.value.watchdog();
        if keeper.wakes_at <= now || wakes_at < keeper.wakes_at {
            keeper.wakes_at = wakes_at;
            self.schedule_failover(wakes_at, FailoverEvent::KeeperWakes(host));
        }
        if let Some((end, timeout)) = expiry.zip(timeout) {
            self.aim_faults_at_lease_end(host, end, timeout.0);
        }
        for slot in slots {
            self.begin_count(host, slot);
        }
    }

    fn feed_watchdog(&mut self, host: usize) {
        let keeper = &mut self.hosts[host].keeper;
        let Some(timeout) = keeper.value.watchdog() else { return };
        (keeper.reset_at, keeper.has_device_open) = (Some(self.now + timeout.0), true);
        self.check_watchdog(host);
    }

    /// Resets the host if that is due. Otherwise makes sure that an event comes in time, without one for each feeding.
    pub(super) fn check_watchdog(&mut self, host: usize) {
        let keeper = &mut self.hosts[host].keeper;
        let Some(reset_at) = keeper.reset_at else { return };
        if reset_at <= self.now {
            self.check_reset(host);
            self.checker.count_event(EventGroup::Failover, "host reset");
            self.reboot(host);
        } else if keeper.watchdog_checked_at <= self.now || reset_at < keeper.watchdog_checked_at {
            keeper.watchdog_checked_at = reset_at;
            self.schedule_failover(reset_at, FailoverEvent::WatchdogDue(host));
        }
    }

    pub(super) fn reboot(&mut self, host: usize) {
        self.lose_power(host);
        let may_return_early = self.failover_setup().has_aimed_faults;
        let at = if may_return_early { self.now + self.side_rng.within(REBOOT_TIME) } else { u64::MAX };
        // A boot after the end of the faults only makes the history longer.
        let latest = self.settings.aimed_faults_end_at.max(self.now + REBOOT_TIME.start);
        self.schedule_failover(at.min(latest), FailoverEvent::Boot(host));
    }
}

impl KeeperProcess {
    fn take_news(&mut self) {
        if std::mem::take(&mut self.link.has_new_order) {
            let has_same_slots =
                self.value.order().map(|order| &order.slots) == self.link.order.as_ref().map(|order| &order.slots);
            if !has_same_slots {
                (self.next_count_at, self.has_failed_count) = (0, false);
            }
            self.value.set_order(self.link.order.clone());
        }
        if let Some(at) = self.link.proof {
            self.value.record_proof(at);
        }
        for (slot, began_at) in self.counted.drain(..) {
            self.counting.remove(&slot);
            self.has_failed_count = began_at.is_none();
            if let Some(began_at) = began_at {
                self.value.record_count(&slot, began_at);
            }
        }
    }
}
