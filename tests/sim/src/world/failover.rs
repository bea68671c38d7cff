//! What takes part in a failover beside leader and agents (decision 20): keepers with their watchdogs, slots and BMCs.

mod bmc;
pub(super) mod bugs;
mod checks;
mod faults;
mod keeper;
mod operator;
mod outages;
pub(super) mod returns;
mod slots;

use std::collections::BTreeSet;

use berth_control::leader::BmcCall;
use berth_model::{HostUid, Revision, VmUid};

pub(super) use self::bmc::machine_uuid;
pub(super) use self::keeper::KeeperProcess;
use self::slots::{Pools, SlotAccess};
use super::leader::Requester;
use super::{Event, World};
use crate::plan::FaultKind;
use crate::plan::failover::Setup;

#[derive(Debug)]
pub(crate) enum FailoverEvent {
    /// The operator creates what the cluster still lacks.
    SetUp,
    SubmitOperation,
    /// The operator shuts the guests down, and starts them after the faults unless a boot has done that.
    Shutdown {
        has_begun: bool,
    },
    KeeperWakes(usize),
    /// A keeper that had checked its lease before a stall feeds the watchdog, if this is still its start.
    LateFeed {
        host: usize,
        start: u64,
    },
    WatchdogDue(usize),
    /// A machine that was reset or switched off boots.
    Boot(usize),
    AccessContinues(Box<SlotAccess>),
    BmcCallArrives {
        requester: Requester,
        url: String,
        call: BmcCall,
    },
    /// The only fault of the history hits this host.
    SingleLoss(usize),
    /// The VM must have left the host.
    FailoverDue {
        host: usize,
        vm: VmUid,
    },
    /// The injected bug: a new leader completes a fence at the time at which the last one would have.
    InheritedWaitEnds {
        member: usize,
        host: HostUid,
        fence: Revision,
    },
}

#[derive(Debug, Default)]
pub(super) struct Failover {
    pools: Pools,
    /// Hosts of which no report was applied since the last restore.
    unreported_hosts: BTreeSet<usize>,
    /// For the injected bug: machines whose next reading counts as "off".
    accepted_power_offs: BTreeSet<usize>,
}

/// The faults of failover on one host.
#[derive(Debug, Default)]
pub(super) struct HostTrouble {
    pool_faults: Vec<FaultKind>,
    /// Steps of accesses that still succeed, so that a cut may fall between two of them.
    steps_before_cut: u64,
    frozen_until: u64,
    /// Whether anything has ever kept its keeper from counting.
    has_missed_counts: bool,
    /// When its last count began that has worked, and the longest time from such a beginning to the end of the next.
    counted_at: u64,
    longest_gap: u64,
    first_pool_fault_at: Option<u64>,
    /// Number of active faults of this kind.
    expired_certificates: u32,
}

impl World {
    pub(crate) fn schedule_failover(&mut self, at: u64, event: FailoverEvent) {
        self.schedule_at(at, Event::Failover(event));
    }

    pub(in crate::world) const fn failover_setup(&self) -> &Setup {
        self.settings.failover.as_ref().expect("only histories of failover have its events")
    }

    pub(super) fn handle_failover_event(&mut self, event: FailoverEvent) {
        match event {
            FailoverEvent::SetUp => self.set_up_failover(),
            FailoverEvent::SubmitOperation => self.submit_failover_operation(),
            FailoverEvent::Shutdown { has_begun } => self.follow_shutdown(has_begun),
            FailoverEvent::KeeperWakes(host) => self.run_keeper(host),
            FailoverEvent::LateFeed { host, start } => self.feed_late(host, start),
            FailoverEvent::WatchdogDue(host) => self.check_watchdog(host),
            FailoverEvent::Boot(host) => self.power_up(host),
            FailoverEvent::AccessContinues(access) => self.continue_access(access),
            FailoverEvent::BmcCallArrives { requester, url, call } => self.answer_bmc_call(requester, &url, call),
            FailoverEvent::SingleLoss(host) => self.expect_failover(host),
            FailoverEvent::FailoverDue { host, vm } => self.check_failover_time(host, vm),
            FailoverEvent::InheritedWaitEnds { member, host, fence } => self.end_inherited_wait(member, host, fence),
        }
    }
}
