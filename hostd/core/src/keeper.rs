//! The decisions of the keeper, the small process that stops protected VMs when their host has lost its lease (decision 20).
//!
//! The lease counts from the latest proof: a heartbeat that the leader has answered, or a count in a slot that was not
//! revoked afterwards. Both count from when the request was made, so that no delay can extend the lease.

use berth_model::Millis;
use berth_model::failover::{FailoverTimes, KeeperOrder, KeeperStatus, Slot};
use serde::{Deserialize, Serialize};

use crate::clock::BootTime;

/// What the keeper must do now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeeperAction {
    /// The watchdog is not armed, and need not be.
    Rest,
    /// The order needs the watchdog with this timeout. Answered by [`Keeper::watchdog_armed`] if that has worked.
    Arm(Millis),
    /// The lease is valid.
    Feed,
    /// The lease has expired: kill the VMs of the order, and feed the watchdog only when none is left. A paused QEMU could
    /// still have writes on their way.
    KillVms,
    /// The order no longer needs the watchdog. Answered by [`Keeper::watchdog_disarmed`].
    Disarm,
}

/// A keeper stores this value before it answers the daemon, and continues with it after a restart within the same boot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Keeper {
    order: Option<KeeperOrder>,
    /// Milliseconds of the boot clock.
    last_proof: Option<u64>,
    /// Whether a slot has worked since the keeper had no order. Without one, the loss of the controllers would stop VMs.
    has_counted: bool,
    watchdog: Option<Millis>,
}

impl Keeper {
    pub const fn order(&self) -> Option<&KeeperOrder> {
        self.order.as_ref()
    }

    pub fn set_order(&mut self, order: Option<KeeperOrder>) {
        self.has_counted &= order.is_some();
        self.order = order;
    }

    /// The leader has proven that the host had no fence at this time.
    pub fn record_proof(&mut self, at: BootTime) {
        self.last_proof = self.last_proof.max(Some(at.as_millis()));
    }

    /// The keeper began to raise the counter of a slot at this time, and has read afterwards that it is not revoked.
    pub fn record_count(&mut self, slot: &Slot, began_at: BootTime) {
        // The leader does not revoke a slot that the keeper has given up.
        if self.order.as_ref().is_some_and(|order| order.slots.contains(slot)) {
            self.has_counted = true;
            self.record_proof(began_at);
        }
    }

    /// The timeout with which the watchdog runs.
    pub const fn watchdog(&self) -> Option<Millis> {
        self.watchdog
    }

    pub const fn watchdog_armed(&mut self, timeout: Millis) {
        self.watchdog = Some(timeout);
    }

    pub const fn watchdog_disarmed(&mut self) {
        self.watchdog = None;
    }

    pub fn lease_end(&self) -> Option<BootTime> {
        Some(BootTime::from_millis(self.last_proof?).plus(self.order.as_ref()?.lease))
    }

    pub fn action(&self, now: BootTime) -> KeeperAction {
        let has_lease = self.lease_end().is_some_and(|end| now < end);
        match (self.needed_watchdog(), self.watchdog) {
            (None, Some(_)) => KeeperAction::Disarm,
            (Some(needed), None) if self.has_counted && has_lease => KeeperAction::Arm(needed),
            (_, None) => KeeperAction::Rest,
            (Some(_), Some(_)) if !has_lease => KeeperAction::KillVms,
            (Some(needed), Some(timeout)) if needed != timeout => KeeperAction::Arm(needed),
            (Some(_), Some(_)) => KeeperAction::Feed,
        }
    }

    /// `problem` is why the watchdog or every slot has failed at the last try, if so.
    pub fn status(&self, problem: Option<&str>) -> KeeperStatus {
        match (&self.order, problem) {
            (Some(order), _) if self.has_counted && self.watchdog == self.needed_watchdog() => {
                KeeperStatus::Armed { version: order.version }
            }
            (Some(_), Some(problem)) => KeeperStatus::Unable { reason: problem.to_owned() },
            (Some(_) | None, None) | (None, Some(_)) => KeeperStatus::Idle,
        }
    }

    fn needed_watchdog(&self) -> Option<Millis> {
        let order = self.order.as_ref().filter(|order| order.stops_vms)?;
        Some(FailoverTimes { lease: order.lease }.watchdog())
    }
}

#[cfg(test)]
mod tests {
    use berth_model::Revision;
    use berth_model::failover::WitnessPlace;

    use super::*;

    const WATCHDOG: Millis = Millis::seconds(7);

    const fn at(seconds: u64) -> BootTime {
        BootTime::from_millis(seconds * 1000)
    }

    fn slot(id: u64) -> Slot {
        Slot {
            pool: "san".parse().unwrap(),
            place: WitnessPlace::Lun { device: "a".into() },
            index: 0,
            id: Revision(id),
        }
    }

    fn order(version: u64) -> KeeperOrder {
        let (lease, slots) = (Millis::seconds(30), vec![slot(version)]);
        KeeperOrder { version: Revision(version), lease, stops_vms: true, slots, vms: [].into() }
    }

    fn armed() -> Keeper {
        let mut keeper = Keeper::default();
        keeper.set_order(Some(order(1)));
        keeper.record_proof(at(100));
        assert_eq!((keeper.action(at(100)), keeper.status(None)), (KeeperAction::Rest, KeeperStatus::Idle));
        keeper.record_count(&slot(1), at(100));
        assert_eq!((keeper.action(at(100)), keeper.status(None)), (KeeperAction::Arm(WATCHDOG), KeeperStatus::Idle));
        keeper.watchdog_armed(WATCHDOG);
        assert_eq!(keeper.status(Some("the pool hangs")), KeeperStatus::Armed { version: Revision(1) });
        keeper
    }

    #[test]
    fn either_proof_renews_the_lease() {
        let mut keeper = armed();
        assert_eq!([129, 130].map(|now| keeper.action(at(now))), [KeeperAction::Feed, KeeperAction::KillVms]);
        keeper.record_proof(at(110));
        keeper.record_count(&slot(1), at(105));
        assert_eq!(keeper.lease_end(), Some(at(140)));
        keeper.record_count(&slot(1), at(120));
        assert_eq!(keeper.lease_end(), Some(at(150)));
    }

    #[test]
    fn late_count_in_a_retired_slot_is_no_proof() {
        let mut keeper = armed();
        keeper.set_order(Some(order(2)));
        keeper.record_count(&slot(1), at(120));
        assert_eq!(keeper.lease_end(), Some(at(130)));
    }

    #[test]
    fn other_lease_is_confirmed_with_its_watchdog() {
        let mut keeper = armed();
        keeper.set_order(Some(KeeperOrder { lease: Millis::seconds(12), ..order(2) }));
        assert_eq!(keeper.status(None), KeeperStatus::Idle);
        assert_eq!(keeper.action(at(101)), KeeperAction::Arm(Millis::seconds(3)));
    }

    #[test]
    fn keeper_that_only_counts_stops_nothing() {
        let mut keeper = armed();
        keeper.set_order(Some(KeeperOrder { stops_vms: false, ..order(2) }));
        assert_eq!(keeper.action(at(999)), KeeperAction::Disarm);
        keeper.watchdog_disarmed();
        assert_eq!(keeper.action(at(999)), KeeperAction::Rest);
        assert_eq!(keeper.status(None), KeeperStatus::Armed { version: Revision(2) });
    }
}
