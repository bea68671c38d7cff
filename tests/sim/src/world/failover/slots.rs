//! The slots in the shared pools, and the accesses of keepers and witnesses. Each step of one may be late, stall or fail.

use std::collections::{BTreeMap, VecDeque};

use berth_control::leader::Reply;
use berth_control::ports::CallError;
use berth_host::clock::BootTime;
use berth_model::failover::{Slot, WitnessCall};
use berth_model::{Name, Revision};

use super::FailoverEvent;
use crate::bugs::InjectedBug;
use crate::plan::FaultKind;
use crate::plan::failover::SHARED_POOLS;
use crate::tally::EventGroup;
use crate::world::World;
use crate::world::leader::Requester;

type WitnessReply = Reply<Result<Vec<u64>, CallError>>;

#[derive(Debug, Default)]
pub(super) struct Pools {
    blocks: BTreeMap<(Name, u32), Blocks>,
    /// Accesses that wait for the end of a fault.
    stalled: Vec<SlotAccess>,
}

/// Each block has the ID of the slot for which it was written.
#[derive(Debug, Default)]
struct Blocks {
    counter: Option<(Revision, u64)>,
    revocation: Option<Revision>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AccessStep {
    WriteCounter,
    ReadRevocation,
    WriteRevocation,
    ReadCounter,
    /// The host learns the result of the last step.
    Return,
}

#[derive(Debug)]
pub(crate) struct SlotAccess {
    host: usize,
    boots: u64,
    /// All are in one pool.
    slots: Vec<Slot>,
    /// Each with the position of its slot.
    steps: VecDeque<(AccessStep, usize)>,
    began_at: BootTime,
    counters: Vec<u64>,
    is_revoked: bool,
    owner: Owner,
}

#[derive(Debug)]
enum Owner {
    Keeper { start: Option<u64> },
    Witness { daemon_start: u64, requester: Requester, reply: WitnessReply },
}

impl World {
    pub(super) fn begin_count(&mut self, host: usize, slot: Slot) {
        let mut steps = [(AccessStep::WriteCounter, 0), (AccessStep::ReadRevocation, 0)];
        if self.settings.injected_bug == Some(InjectedBug::CheckBeforeCount) {
            steps.reverse();
        }
        self.begin_access(host, vec![slot], steps.into(), Owner::Keeper { start: self.hosts[host].keeper.start });
    }

    pub(in crate::world) fn witness(
        &mut self,
        host: usize,
        calls: Vec<WitnessCall>,
        requester: Requester,
        reply: WitnessReply,
    ) {
        let mut steps = VecDeque::new();
        for (position, call) in calls.iter().enumerate() {
            let revocation = call.revokes.then_some((AccessStep::WriteRevocation, position));
            let mut pair = [revocation, Some((AccessStep::ReadCounter, position))];
            if self.settings.injected_bug == Some(InjectedBug::ReadBeforeRevocation) {
                pair.reverse();
            }
            steps.extend(pair.into_iter().flatten());
        }
        let owner = Owner::Witness { daemon_start: self.hosts[host].daemon_start_count, requester, reply };
        self.begin_access(host, calls.into_iter().map(|call| call.slot).collect(), steps, owner);
    }

    fn begin_access(&mut self, host: usize, slots: Vec<Slot>, mut steps: VecDeque<(AccessStep, usize)>, owner: Owner) {
        steps.push_back((AccessStep::Return, 0));
        let (boots, began_at) = (self.hosts[host].boots, self.clocks(host).boot);
        let access = SlotAccess { host, boots, slots, steps, began_at, counters: Vec::new(), is_revoked: false, owner };
        self.schedule_access(Box::new(access));
    }

    fn schedule_access(&mut self, access: Box<SlotAccess>) {
        // The wrong order matters only with a delay and a count between the two, which few histories would have by chance.
        let is_revoking_late = self.settings.injected_bug == Some(InjectedBug::ReadBeforeRevocation)
            && matches!(access.steps.front(), Some((AccessStep::WriteRevocation, _)));
        if is_revoking_late {
            self.let_accesses_through();
        }
        let is_slow = is_revoking_late || self.has_pool_fault(access.host, FaultKind::SlowPool);
        let longest = if is_slow { self.side_rng.pick_weighted(&[(300, 50), (3000, 35), (15_000, 15)]) } else { 6 };
        let at = self.now + self.side_rng.within(1..longest);
        self.schedule_failover(at, FailoverEvent::AccessContinues(access));
    }

    /// The pools answer all hosts for a moment: long enough for a stalled count and a new one in each of them.
    fn let_accesses_through(&mut self) {
        for host in 0..self.hosts.len() {
            self.hosts[host].trouble.steps_before_cut = 12;
            self.retry_accesses(host);
        }
    }

    pub(super) fn continue_access(&mut self, mut access: Box<SlotAccess>) {
        let host = access.host;
        if !self.hosts[host].is_on || self.hosts[host].boots != access.boots {
            return;
        }
        if self.is_pool_cut(host, &access.slots[0].pool) {
            let remaining = &mut self.hosts[host].trouble.steps_before_cut;
            if *remaining > 0 {
                *remaining -= 1;
            } else if self.has_pool_fault(host, FaultKind::PoolFails) {
                return self.end_access(*access, false);
            } else {
                return self.failover.pools.stalled.push(*access);
            }
        }
        let (step, position) = access.steps.pop_front().expect("the last step ends an access");
        let (slot, now) = (&access.slots[position], self.clocks(host).boot);
        let blocks = self.failover.pools.blocks.entry((slot.pool.clone(), slot.index)).or_default();
        match step {
            AccessStep::WriteCounter => {
                if self.settings.injected_bug == Some(InjectedBug::CheckBeforeCount) {
                    access.began_at = now;
                }
                blocks.counter = Some((slot.id, access.began_at.as_millis()));
            }
            AccessStep::ReadRevocation => access.is_revoked = blocks.revocation == Some(slot.id),
            AccessStep::WriteRevocation => {
                blocks.revocation = Some(slot.id);
                self.checker.record_event(format_args!("host {host} revokes slot {} in {}", slot.id, slot.pool));
            }
            AccessStep::ReadCounter => {
                access.counters.push(blocks.counter.filter(|(id, _)| *id == slot.id).map_or(0, |(_, value)| value));
            }
            AccessStep::Return => return self.end_access(*access, true),
        }
        self.schedule_access(access);
    }

    fn end_access(&mut self, access: SlotAccess, has_succeeded: bool) {
        let SlotAccess { host, mut slots, began_at, counters, is_revoked, owner, .. } = access;
        match owner {
            Owner::Keeper { start } if start == self.hosts[host].keeper.start => {
                if is_revoked {
                    self.checker.count_event(EventGroup::Failover, "revocation read");
                }
                let is_revoked = is_revoked && self.settings.injected_bug != Some(InjectedBug::RevocationIgnored);
                self.end_count(host, slots.remove(0), (has_succeeded && !is_revoked).then_some(began_at));
            }
            Owner::Keeper { .. } => {}
            Owner::Witness { daemon_start, requester, reply } => {
                let witness = &self.hosts[host];
                let has_daemon = witness.agent.is_some() && witness.daemon_start_count == daemon_start;
                if has_succeeded && has_daemon && !self.is_frozen(host) {
                    self.checker.record_event(format_args!("host {host} has read the counters {counters:?}"));
                    self.answer_call(host, requester, reply, counters);
                } else {
                    self.reply_after(1, requester, reply, Err(CallError::Failed("the slot cannot be read".into())));
                }
            }
        }
    }

    /// A fault of the pools has ended. The stalled accesses of the host try again, in any order.
    pub(super) fn retry_accesses(&mut self, host: usize) {
        let stalled: Vec<_> = self.failover.pools.stalled.extract_if(.., |access| access.host == host).collect();
        for access in stalled {
            let at = self.now + self.side_rng.within(0..100);
            self.schedule_failover(at, FailoverEvent::AccessContinues(Box::new(access)));
        }
    }

    pub(super) fn has_pool_fault(&self, host: usize, kind: FaultKind) -> bool {
        self.hosts[host].trouble.pool_faults.contains(&kind)
    }

    pub(in crate::world) fn is_pool_cut(&self, host: usize, shared_pool: &Name) -> bool {
        self.hosts[host].trouble.pool_faults.iter().any(|kind| match kind {
            FaultKind::SlowPool => false,
            FaultKind::SecondPoolCut => shared_pool.as_str() == SHARED_POOLS[1],
            _ => true,
        })
    }
}
