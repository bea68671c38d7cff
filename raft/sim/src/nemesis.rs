//! Injects the faults of a plan, and removes them again.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use berth_rng::Rng;

use crate::member::{MemberCommand, member_name};
use crate::membership::{ChangeResult, MembershipChange, MembershipRequest};
use crate::plan::{Fault, FaultKind, Plan, Target};
use crate::world::{World, duration_from_micros};

/// How long a crash waits for unsynced data, in milliseconds.
const UNSYNCED_WAIT_MS: u64 = 300;

/// Timeout of a clean shutdown in milliseconds.
const SHUTDOWN_TIMEOUT_MS: u64 = 20_000;

/// How long [`FaultKind::CrashVotersAfterElection`] waits for the new leader, in milliseconds.
const NEW_LEADER_TIMEOUT_MS: u64 = 6000;

/// Maximum number of members that are added to one cluster.
const MAX_ADDED_MEMBERS: u64 = 3;

/// Minimum number of members: with fewer, none is removed.
const MIN_MEMBERS: usize = 3;

/// Two members, the lower one first.
type Link = (u64, u64);

/// A scheduled action, usually the end of a fault.
#[derive(Debug, Clone)]
enum ScheduledAction {
    /// Cut the power as soon as there is unsynced data, or at the given time.
    CrashWhenUnsynced { member: u64, downtime_ms: u64 },
    /// Start a stopped member.
    Start { member: u64 },
    /// Wait for a clean shutdown.
    AwaitShutdown { member: u64, downtime_ms: u64 },
    /// Restore links in both directions.
    RestoreLinks { links: Vec<Link> },
    /// Restore one direction of a link.
    RestoreOneWay { from: u64, to: u64 },
    /// Deliver the messages that were held back.
    ReleaseMessages { link: Link },
    /// Restore the normal latency of a link.
    RestoreLinkLatency { link: Link },
    /// Stop dropping messages on these links.
    StopMessageLoss { links: Vec<Link> },
    /// Restore the normal disk latency.
    RestoreDiskLatency { member: u64 },
    /// Repair the disk, and restart the member.
    RepairDisk { member: u64 },
    /// Stop a removed member.
    StopRemovedMember { member: u64 },
    /// Wait for the leader of a later term.
    AwaitNewLeader { term: u64, old_leader: u64, duration_ms: u64 },
}

/// Injects the faults of a plan and removes them.
pub(crate) struct Nemesis {
    plan: Plan,
    next_fault: usize,
    rng: Rng,
    /// Time in milliseconds, and what to do then.
    scheduled_actions: Vec<(u64, ScheduledAction)>,
    /// Links with an active fault.
    faulty_links: BTreeSet<Link>,
    /// Members with an active fault.
    faulty_members: BTreeSet<u64>,
    /// Membership changes in progress.
    membership_requests: Vec<MembershipRequest>,
    /// The host whose member replaces one that died permanently. If a second one died, or if the replacement was removed,
    /// the majority could be lost permanently.
    replacement: Option<u64>,
    has_removed_faults: bool,
}

fn link(one: u64, other: u64) -> Link {
    (one.min(other), one.max(other))
}

impl Nemesis {
    pub(crate) fn new(mut plan: Plan) -> Self {
        let rng = plan.rng.fork();
        Self {
            plan,
            next_fault: 0,
            rng,
            scheduled_actions: Vec::new(),
            faulty_links: BTreeSet::new(),
            faulty_members: BTreeSet::new(),
            membership_requests: Vec::new(),
            replacement: None,
            has_removed_faults: false,
        }
    }

    /// Executes everything that is due.
    pub(crate) fn execute_due_actions(&mut self, world: &mut World) {
        self.advance_actions(world);
        while let Some(fault) = self.plan.faults.get(self.next_fault).copied()
            && fault.starts_at <= world.now_ms
        {
            self.next_fault += 1;
            self.inject_fault(fault, world);
        }
    }

    /// Removes all faults, then waits for actions that take time.
    pub(crate) fn heal(&mut self, world: &mut World) {
        if !self.has_removed_faults {
            self.has_removed_faults = true;
            world.checker.lock().record_event(format_args!("removing all faults"));
            for (at, task) in std::mem::take(&mut self.scheduled_actions) {
                match task {
                    ScheduledAction::AwaitShutdown { .. } => self.schedule(at, task),
                    // The member is still running.
                    ScheduledAction::CrashWhenUnsynced { .. } => {}
                    ScheduledAction::AwaitNewLeader { old_leader: old, .. } => {
                        self.schedule(world.now_ms, ScheduledAction::Start { member: old });
                    }
                    task => self.schedule(world.now_ms, task),
                }
            }
        }
        self.advance_actions(world);
    }

    /// Whether no membership change is in progress.
    pub(crate) fn has_no_pending_changes(&self) -> bool {
        self.membership_requests.is_empty()
    }

    fn advance_actions(&mut self, world: &mut World) {
        for mut request in std::mem::take(&mut self.membership_requests) {
            match request.advance(&mut self.rng, world) {
                None => self.membership_requests.push(request),
                Some(result) => self.finish_membership_change(request.change, result, world),
            }
        }
        // A task may schedule others that are due immediately.
        let tasks = std::mem::take(&mut self.scheduled_actions);
        for (at, task) in tasks {
            self.run_if_ready(at, task, world);
        }
    }

    fn run_if_ready(&mut self, at: u64, task: ScheduledAction, world: &mut World) {
        let is_due = at <= world.now_ms;
        match task {
            ScheduledAction::CrashWhenUnsynced { member, downtime_ms: down }
                if is_due || world.host(member).disk.unsynced_batches() > 0 =>
            {
                world.checker.lock().record_fault("crash", format_args!("member {member} for {down} ms"));
                self.cut_power(member, down, world);
            }
            ScheduledAction::AwaitShutdown { member, downtime_ms: down }
                if !world.sim.is_host_running(member_name(member)) =>
            {
                world.host(member).mark_stopped();
                let left = world.host(member).disk.unsynced_batches();
                // An injected bug must be found by its consequences, not here.
                if left > 0 && world.injected_bug.is_none() {
                    let invariant = "an orderly stop";
                    let details = format_args!("member {member} stopped with {left} unsynced batches");
                    world.checker.lock().record_violation(invariant, details);
                }
                self.schedule(world.now_ms + down, ScheduledAction::Start { member });
            }
            ScheduledAction::AwaitShutdown { member, .. } if is_due => {
                world.checker.lock().record_violation("an orderly stop", format_args!("member {member} does not stop"));
            }
            ScheduledAction::AwaitNewLeader { term, old_leader: old, duration_ms } => {
                match world.elected_member(term) {
                    Some((leader, true)) => self.isolate_leader_crash_voters(leader, old, duration_ms, world),
                    _ if is_due => self.start_member(old, world),
                    elected => {
                        // The candidate's first message as the leader would make the others store their votes.
                        if let Some((candidate, _)) = elected {
                            self.block_outgoing(candidate, duration_ms, world);
                        }
                        self.schedule(at, ScheduledAction::AwaitNewLeader { term, old_leader: old, duration_ms });
                    }
                }
            }
            task if !is_due => self.schedule(at, task),
            ScheduledAction::Start { member } => self.start_member(member, world),
            ScheduledAction::RestoreLinks { links } => {
                for (one, other) in links {
                    world.sim.repair(member_name(one), member_name(other));
                    self.faulty_links.remove(&(one, other));
                }
            }
            ScheduledAction::RestoreOneWay { from, to } => {
                world.sim.repair_oneway(member_name(from), member_name(to));
                self.faulty_links.remove(&link(from, to));
            }
            ScheduledAction::ReleaseMessages { link: (one, other) } => {
                world.sim.release(member_name(one), member_name(other));
                self.faulty_links.remove(&(one, other));
            }
            ScheduledAction::RestoreLinkLatency { link: (one, other) } => {
                let std::ops::Range { start, end } = self.plan.network_latency;
                world.sim.set_link_latency(member_name(one), member_name(other), Duration::from_millis(start));
                world.sim.set_link_max_message_latency(
                    member_name(one),
                    member_name(other),
                    Duration::from_millis(end),
                );
                self.faulty_links.remove(&(one, other));
            }
            ScheduledAction::StopMessageLoss { links } => {
                for (one, other) in links {
                    world.sim.set_link_fail_rate(member_name(one), member_name(other), 0.0);
                    world.sim.repair(member_name(one), member_name(other));
                    self.faulty_links.remove(&(one, other));
                }
            }
            ScheduledAction::RestoreDiskLatency { member } => {
                let std::ops::Range { start, end } = self.plan.disk_latency;
                world.host(member).disk.set_latency(duration_from_micros(start)..duration_from_micros(end));
                self.faulty_members.remove(&member);
            }
            ScheduledAction::RepairDisk { member } => {
                world.host(member).disk.set_failure(None);
                self.cut_power(member, 10, world);
            }
            ScheduledAction::StopRemovedMember { member } => {
                world.host(member).mark_stopped();
                world.sim.crash(member_name(member));
            }
            ScheduledAction::CrashWhenUnsynced { .. } | ScheduledAction::AwaitShutdown { .. } => {
                unreachable!("each is due or waits")
            }
        }
    }

    /// Handles the end of a membership change.
    fn finish_membership_change(&mut self, change: MembershipChange, result: ChangeResult, world: &mut World) {
        let member = match result {
            ChangeResult::Done(member) => member,
            ChangeResult::Refused(reason) => {
                world.checker.lock().record_event(format_args!("{change:?} was rejected: {reason}"));
                match change {
                    MembershipChange::Replace { dead_host_number: dead, .. } => self.start_member(dead, world),
                    MembershipChange::Remove { host_number: number, .. } => drop(self.faulty_members.remove(&number)),
                    MembershipChange::Add { .. } | MembershipChange::Promote { .. } => {}
                }
                return;
            }
        };
        let kind = match change {
            MembershipChange::Add { host_number: number } => {
                if let Some(member) = member {
                    world.add_member(number, member);
                    self.membership_requests
                        .push(MembershipRequest::new(MembershipChange::Promote { host_number: number }));
                }
                return;
            }
            MembershipChange::Promote { host_number: number } => {
                if world.is_member(number) {
                    world.add_voter(number);
                }
                FaultKind::Grow
            }
            MembershipChange::Remove { host_number: number, .. } => {
                world.remove_member(number);
                let duration_ms = self.rng.within(FaultKind::Shrink.duration_range());
                self.schedule(world.now_ms + duration_ms, ScheduledAction::StopRemovedMember { member: number });
                FaultKind::Shrink
            }
            MembershipChange::Replace { dead_host_number: dead, host_number: number } => {
                world.remove_member(dead);
                if let Some(member) = member {
                    world.add_member(number, member);
                    world.add_voter(number);
                }
                FaultKind::Replace
            }
        };
        world.checker.lock().record_fault(kind.name(), format_args!("{change:?}"));
    }

    fn schedule(&mut self, at: u64, task: ScheduledAction) {
        self.scheduled_actions.push((at, task));
    }

    fn start_member(&mut self, member: u64, world: &mut World) {
        self.faulty_members.remove(&member);
        world.checker.lock().record_event(format_args!("starting member {member}"));
        world.sim.bounce(member_name(member));
    }

    /// Cuts the power of a member; its disk loses the unsynced writes after a random one.
    fn cut_power(&mut self, member: u64, down: u64, world: &mut World) {
        self.faulty_members.insert(member);
        // In most cases the other members get no connection reset.
        let is_silent = self.rng.chance(70);
        let others: Vec<u64> = (1..=world.last_host_number())
            .filter(|other| *other != member && !self.faulty_links.contains(&link(member, *other)))
            .collect();
        for other in others.iter().filter(|_| is_silent) {
            world.sim.partition(member_name(member), member_name(*other));
        }
        let host = world.host(member);
        host.mark_stopped();
        let disk = host.disk.clone();
        world.sim.crash(member_name(member));
        for other in others.iter().filter(|_| is_silent) {
            world.sim.repair(member_name(member), member_name(*other));
        }
        let unsynced = disk.unsynced_batches();
        let bound = u64::try_from(unsynced).expect("few batches are unsynced") + 1;
        let kept = usize::try_from(self.rng.within(0..bound)).expect("below a length");
        disk.crash(kept);
        if kept < unsynced {
            let what = format_args!("{} of {unsynced} batches on member {member}", unsynced - kept);
            world.checker.lock().record_fault("lost unsynced", what);
        }
        self.schedule(world.now_ms + down, ScheduledAction::Start { member });
    }

    fn is_up(&self, member: u64, world: &World) -> bool {
        !self.faulty_members.contains(&member) && world.host(member).running_member().is_some()
    }

    /// Claims and returns the links of a member that have no active fault.
    fn claim_links(&mut self, member: u64, world: &World) -> Vec<Link> {
        let all = (1..=world.last_host_number()).filter(|other| *other != member).map(|other| link(member, other));
        all.filter(|link| self.faulty_links.insert(*link)).collect()
    }

    fn isolate_member(&mut self, member: u64, duration_ms: u64, world: &mut World) -> bool {
        let links = self.claim_links(member, world);
        for (one, other) in &links {
            world.sim.partition(member_name(*one), member_name(*other));
        }
        let is_cut = !links.is_empty();
        self.schedule(world.now_ms + duration_ms, ScheduledAction::RestoreLinks { links });
        is_cut
    }

    /// Blocks messages from a member on all links without an active fault.
    fn block_outgoing(&mut self, member: u64, duration_ms: u64, world: &mut World) -> bool {
        let others = self.claim_links_to_peers(member, world);
        for to in &others {
            self.block_one_way(member, *to, duration_ms, world);
        }
        !others.is_empty()
    }

    fn block_one_way(&mut self, from: u64, to: u64, duration_ms: u64, world: &mut World) {
        world.sim.partition_oneway(member_name(from), member_name(to));
        self.schedule(world.now_ms + duration_ms, ScheduledAction::RestoreOneWay { from, to });
    }

    /// The members at the other ends of the links that [`Self::claim_links`] claims.
    fn claim_links_to_peers(&mut self, member: u64, world: &World) -> Vec<u64> {
        let links = self.claim_links(member, world);
        links.into_iter().map(|(one, other)| if one == member { other } else { one }).collect()
    }

    /// The second part of [`FaultKind::CrashVotersAfterElection`].
    fn isolate_leader_crash_voters(&mut self, leader: u64, old: u64, duration_ms: u64, world: &mut World) {
        let what = format_args!("isolating the new leader {leader} and cutting the power of the other members");
        world.checker.lock().record_fault("succession", what);
        self.isolate_member(leader, duration_ms, world);
        for member in world.members() {
            if member == old {
                self.start_member(old, world);
            } else if member != leader && self.is_up(member, world) {
                self.cut_power(member, 5, world);
            }
        }
    }

    /// Starts a membership change; it is counted when it is complete.
    fn start_membership_change(&mut self, kind: FaultKind, member: u64, world: &mut World) {
        let may_come = world.last_host_number() < self.plan.member_count + MAX_ADDED_MEMBERS;
        let change = match kind {
            FaultKind::Grow if may_come => MembershipChange::Add { host_number: world.add_host() },
            FaultKind::Shrink
                if self.is_up(member, world)
                    && world.members().len() > MIN_MEMBERS
                    && self.replacement != Some(member) =>
            {
                self.faulty_members.insert(member);
                // Forced while another member is dead, the change could never be confirmed.
                let force = self.rng.chance(30) && self.replacement.is_none();
                MembershipChange::Remove { host_number: member, force }
            }
            FaultKind::Replace if self.is_up(member, world) && may_come && self.replacement.is_none() => {
                self.cut_power(member, 0, world);
                // It is not restarted.
                self.scheduled_actions.pop();
                let host_number = world.add_host();
                self.replacement = Some(host_number);
                MembershipChange::Replace { dead_host_number: member, host_number }
            }
            _ => return,
        };
        world.checker.lock().record_event(format_args!("requesting {change:?}"));
        self.membership_requests.push(MembershipRequest::new(change));
    }

    fn inject_fault(&mut self, fault: Fault, world: &mut World) {
        let Fault { starts_at: _, duration_ms, kind, target } = fault;
        let leader = world.leader();
        let present = world.members();
        let first = leader.map_or(present[0], |(_, number)| number);
        let others: Vec<u64> = present.iter().copied().filter(|number| *number != first).collect();
        let after = |count: u64| others[usize::try_from(count).unwrap_or_default() % others.len()];
        let member = match target {
            Target::Leader => first,
            Target::Follower(count) => after(count),
        };
        let until = world.now_ms + duration_ms;
        let is_at_work = match kind {
            FaultKind::Crash if self.is_up(member, world) => {
                // Counted when the power is cut.
                self.faulty_members.insert(member);
                return self.schedule(
                    world.now_ms + UNSYNCED_WAIT_MS,
                    ScheduledAction::CrashWhenUnsynced { member, downtime_ms: duration_ms },
                );
            }
            FaultKind::CrashVotersAfterElection if self.is_up(first, world) && leader.is_some() => {
                let term = leader.map_or(0, |(term, _)| term);
                self.cut_power(first, SHUTDOWN_TIMEOUT_MS, world);
                self.scheduled_actions.pop();
                return self.schedule(
                    world.now_ms + NEW_LEADER_TIMEOUT_MS,
                    ScheduledAction::AwaitNewLeader { term, old_leader: first, duration_ms },
                );
            }
            FaultKind::Blackout if present.iter().all(|&member| self.is_up(member, world)) => {
                for member in present {
                    let spread = self.rng.within(0..200);
                    self.cut_power(member, duration_ms + spread, world);
                }
                true
            }
            FaultKind::Restart if self.is_up(member, world) => {
                self.faulty_members.insert(member);
                self.schedule(
                    world.now_ms + SHUTDOWN_TIMEOUT_MS,
                    ScheduledAction::AwaitShutdown { member, downtime_ms: duration_ms },
                );
                world.send_command(member, MemberCommand::Shutdown)
            }
            FaultKind::Isolate => self.isolate_member(member, duration_ms, world),
            FaultKind::IsolateUntilSnapshot => self.isolate_member(after(duration_ms), duration_ms, world),
            FaultKind::PartitionPair | FaultKind::HoldMessages | FaultKind::Delay => {
                let other = if member == first { after(duration_ms) } else { first };
                let link = link(member, other);
                let is_free = self.faulty_links.insert(link);
                if is_free {
                    let (one, other) = (member_name(member), member_name(other));
                    match kind {
                        FaultKind::HoldMessages => world.sim.hold(one, other),
                        FaultKind::Delay => {
                            let latency = Duration::from_millis(self.rng.within(60..400));
                            world.sim.set_link_latency(one, other, latency);
                        }
                        _ => world.sim.partition(one, other),
                    }
                    let task = match kind {
                        FaultKind::HoldMessages => ScheduledAction::ReleaseMessages { link },
                        FaultKind::Delay => ScheduledAction::RestoreLinkLatency { link },
                        _ => ScheduledAction::RestoreLinks { links: vec![link] },
                    };
                    self.schedule(until, task);
                }
                is_free
            }
            FaultKind::DropOutgoing => self.block_outgoing(member, duration_ms, world),
            FaultKind::DropIncoming => {
                let others = self.claim_links_to_peers(member, world);
                for from in &others {
                    self.block_one_way(*from, member, duration_ms, world);
                }
                !others.is_empty()
            }
            FaultKind::Loss => {
                let mut links = self.claim_links(member, world);
                if self.rng.chance(50) {
                    links.extend(self.claim_links(after(duration_ms), world));
                }
                for (one, other) in &links {
                    world.sim.set_link_fail_rate(member_name(*one), member_name(*other), 0.02);
                }
                let is_at_work = !links.is_empty();
                self.schedule(until, ScheduledAction::StopMessageLoss { links });
                is_at_work
            }
            FaultKind::SlowDisk if self.is_up(member, world) => {
                let slow = self.rng.within(50..400);
                world
                    .host(member)
                    .disk
                    .set_latency(duration_from_micros(slow * 500)..duration_from_micros(slow * 1000));
                self.schedule(until, ScheduledAction::RestoreDiskLatency { member });
                true
            }
            FaultKind::BrokenDisk if self.is_up(member, world) => {
                self.faulty_members.insert(member);
                world.host(member).disk.set_failure(Some(io::ErrorKind::StorageFull));
                self.schedule(until, ScheduledAction::RepairDisk { member });
                true
            }
            FaultKind::Grow | FaultKind::Shrink | FaultKind::Replace => {
                return self.start_membership_change(kind, member, world);
            }
            FaultKind::Transfer if leader.is_some() => world.send_command(first, MemberCommand::TransferLeadership),
            FaultKind::Crash
            | FaultKind::CrashVotersAfterElection
            | FaultKind::Blackout
            | FaultKind::Restart
            | FaultKind::SlowDisk
            | FaultKind::BrokenDisk
            | FaultKind::Transfer => false,
        };
        if is_at_work {
            world
                .checker
                .lock()
                .record_fault(kind.name(), format_args!("{target:?}, member {member}, for {duration_ms} ms"));
        }
    }
}
