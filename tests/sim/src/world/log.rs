//! Simulates the replicated log without its consensus protocol: one sequence of entries, changing leaders, and lost
//! answers.
//!
//! It gives the same guarantees as Raft. A committed entry stays. Of the uncommitted entries of an old leader, the next
//! one commits some from the front and drops the rest. An old leader that has not noticed the change still accepts
//! proposals, but none of them is committed. `raft/sim` simulates the real consensus protocol.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use berth_control::{ConsensusError, Leadership};
use berth_model::Term;
use berth_state::{Batch, Body, Command, CommandAnswer, apply, record};

use super::member::{Member, Waiter};
use super::{Event, MEMBER_COUNT, World};
use crate::bugs::InjectedBug;
use crate::checker::{ReportPosition, moved_vm};
use crate::tally::EventGroup;

#[derive(Clone, Debug)]
struct Entry {
    bytes: Arc<[u8]>,
    report_position: Option<ReportPosition>,
}

/// A proposal that a leader accepted but has not committed yet.
#[derive(Debug)]
struct PendingProposal {
    entry: Entry,
    waiter: Waiter,
    due_at: u64,
}

/// Result of a proposal, on its way to the proposer.
#[derive(Debug)]
pub(crate) struct ProposalResult {
    pub(crate) member: usize,
    pub(crate) waiter: Waiter,
    pub(crate) result: Result<Vec<CommandAnswer>, ConsensusError>,
}

/// State of the log, from a global view.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// Index up to which all members have applied the entries, so that they are no longer stored.
    base_index: u64,
    entries: VecDeque<Entry>,
    pending_proposals: VecDeque<PendingProposal>,
    pub(crate) term: u64,
    pub(crate) leader: Option<usize>,
    election_is_due: bool,
    last_commit_due: u64,
    /// Who waits until the leader has applied an entry, by index.
    waiters: BTreeMap<u64, Waiter>,
    /// Number of committed commands, without the checks of the time, which never end.
    pub(crate) commands: u64,
    /// Total size of committed entries, in bytes.
    pub(crate) bytes: u64,
    /// When an entry last changed an object.
    pub(crate) last_change_at: u64,
    /// The delays of entries whose answers were lost add up, and can hold up all others long after the fault.
    pub(crate) delayed_until: u64,
}

impl Log {
    pub(crate) fn committed_index(&self) -> u64 {
        self.base_index + self.entries.len() as u64
    }
}

fn unknown_result_error() -> ConsensusError {
    ConsensusError::OutcomeUnknown("the result was lost".into())
}

impl World {
    /// A member that believes that it is the leader proposes a batch.
    pub(super) fn propose(
        &mut self,
        member: usize,
        batch: &Batch,
        report_position: Option<ReportPosition>,
        waiter: Waiter,
    ) {
        if super::member::is_zombie(member) {
            return self.zombie_applies(member, batch, waiter);
        }
        let is_up = self.members[member].is_up();
        if !is_up || !self.members[member].leadership.is_leader {
            let proposal_result = ProposalResult { member, waiter, result: Err(ConsensusError::NoLeader) };
            return self.schedule_after(1, Event::DeliverResult(Box::new(proposal_result)));
        }
        if self.log.leader != Some(member) {
            // The other members no longer follow it.
            self.members[member].unanswered.push(waiter);
            return;
        }
        let bytes = record::encode_batch(batch).expect("a simulated batch can be encoded");
        let commit = self.settings.commit_latency.clone();
        let mut due = (self.now + self.random_between(&commit)).max(self.log.last_commit_due);
        let mut waiter = waiter;
        if self.lost_answer_faults > 0 && self.rng.chance(50) {
            let pause = self.rng.within(1..400);
            self.schedule_after(
                pause,
                Event::DeliverResult(Box::new(ProposalResult { member, waiter, result: Err(unknown_result_error()) })),
            );
            self.checker.count_event(EventGroup::Other, "answer lost");
            if self.rng.chance(30) {
                return;
            }
            waiter = Waiter::Nobody;
            due += self.rng.within(0..1500);
            self.log.delayed_until = due;
        }
        self.log.last_commit_due = due;
        self.log.pending_proposals.push_back(PendingProposal {
            entry: Entry { bytes: bytes.into(), report_position },
            waiter,
            due_at: due,
        });
        self.schedule_at(due, Event::Commit);
    }

    pub(super) fn commit_due_proposals(&mut self) {
        let Some(leader) = self.log.leader else { return };
        while self.log.pending_proposals.front().is_some_and(|pending| pending.due_at <= self.now) {
            let Some(PendingProposal { entry, waiter, .. }) = self.log.pending_proposals.pop_front() else { return };
            self.append_entry(entry);
            let index = self.log.committed_index();
            self.log.waiters.insert(index, waiter);
            if self.members[leader].applied_index + 1 == index {
                self.apply_next(leader);
            }
            self.replicate(index);
        }
    }

    fn append_entry(&mut self, entry: Entry) {
        self.log.bytes += entry.bytes.len() as u64;
        self.log.entries.push_back(entry);
    }

    /// Replicates an entry to the other members.
    fn replicate(&mut self, index: u64) {
        for member in 0..MEMBER_COUNT {
            if self.log.leader != Some(member) {
                let network = self.settings.network_latency.clone();
                let mut pause = self.random_between(&network);
                if self.members[member].slow_apply_faults > 0 {
                    pause += self.rng.within(500..6000);
                }
                self.schedule_after(pause, Event::CatchUp { member, upto: index });
            }
        }
    }

    pub(super) fn catch_up(&mut self, member: usize, upto: u64) {
        if !self.members[member].is_up() || self.members[member].isolation_faults > 0 {
            return;
        }
        // A new leader that was behind applies the entries that were committed meanwhile.
        let is_leader = self.log.leader == Some(member);
        let upto = if is_leader { self.log.committed_index() } else { upto.min(self.log.committed_index()) };
        while self.members[member].applied_index < upto {
            self.apply_next(member);
        }
    }

    fn apply_next(&mut self, number: usize) {
        let index = self.members[number].applied_index + 1;
        let at =
            usize::try_from(index - self.log.base_index - 1).expect("the number of stored entries fits into usize");
        let Entry { bytes, report_position } = self.log.entries[at].clone();
        let batch = record::decode_batch(&bytes).expect("an encoded value can be decoded");
        let is_first = self.members[..MEMBER_COUNT].iter().all(|member| member.applied_index < index);
        let bug = self.settings.injected_bug;
        let member = &mut self.members[number];
        let (answers, changes) = match bug {
            None => apply::apply(&mut member.cluster, &batch),
            Some(bug) => super::bugs::apply_with_bug(bug, index, &mut member.cluster, &batch),
        };
        member.applied_index = index;
        let (digest, incarnation) = (member.cluster.digest(), member.cluster.info.map(|info| info.incarnation));
        self.checker.check_replica_digest(number, index, digest);
        if is_first {
            let is_work = |command: &&Command| !matches!(command.body, Body::CheckTime { .. });
            self.log.commands += batch.commands.iter().filter(is_work).count() as u64;
            let (hosts, host_by_uid, state) = (&self.hosts, &self.host_by_uid, &member.cluster);
            let leftover_on = |uid, vm: berth_model::VmUid| {
                let machine = &hosts[*host_by_uid.get(&uid)?].machine;
                if machine.domains().contains_key(&vm) {
                    Some("its domain still exists")
                } else {
                    // Its former boot disk, which someone has attached, is a volume of its own.
                    let is_volume = || {
                        state
                            .volumes
                            .values()
                            .any(|volume| volume.host == Some(uid) && volume.storage.file == Some(vm.0))
                    };
                    (machine.has_disk(vm) && !is_volume()).then_some("its disk still exists")
                }
            };
            self.checker.record_event(format_args!("entry {index}: {}", command_names(&batch)));
            for rejection in answers.iter().filter_map(|answer| answer.result.as_ref().err()) {
                self.checker.record_event(format_args!("entry {index} is refused: {rejection}"));
            }
            self.checker.check_applied_entry(
                index,
                incarnation.unwrap_or_default(),
                &batch,
                &answers,
                &changes,
                leftover_on,
            );
            self.check_data_after_entry(number, (&batch, &answers), &changes);
            self.check_failover_after_entry((&batch, &answers), &changes);
            self.check_ages_after_entry(number, &batch, &changes);
            self.count_meetings(&batch);
            self.end_overtaken_trial(&batch, &changes);
            self.aim_faults_at_changes(&changes);
            if !changes.is_empty() {
                self.log.last_change_at = self.now;
            }
            if let Some(report_position) = report_position {
                self.checker.check_report_order(report_position);
            }
            // Backups from before a host was confirmed dead or a VM was moved must not be restored, because VMs run
            // elsewhere since.
            let confirms_dead = |(command, answer): (&Command, &CommandAnswer)| {
                matches!(command.body, Body::ConfirmDead { .. }) && answer.result.is_ok()
            };
            if batch.commands.iter().zip(&answers).any(confirms_dead)
                || changes.iter().any(|change| moved_vm(change).is_some())
            {
                self.backups.clear();
            }
        }
        self.notify_changes(number, &changes);
        if self.log.leader == Some(number)
            && let Some(waiter) = self.log.waiters.remove(&index)
        {
            self.deliver_result(ProposalResult { member: number, waiter, result: Ok(answers) });
        }
        self.complete_waiting_reads(number);
        self.drop_applied_entries();
    }

    fn drop_applied_entries(&mut self) {
        let applied_everywhere =
            self.members[..MEMBER_COUNT].iter().map(|member| member.applied_index).min().unwrap_or(0);
        while self.log.base_index < applied_everywhere && self.log.entries.len() > 64 {
            self.log.entries.pop_front();
            self.log.base_index += 1;
        }
        self.checker.prune_digests(applied_everywhere);
    }

    fn connected_members(&self) -> Vec<usize> {
        (0..MEMBER_COUNT)
            .filter(|member| self.members[*member].is_up() && self.members[*member].isolation_faults == 0)
            .collect()
    }

    /// Updates the leadership after controllers started or stopped.
    pub(super) fn update_leadership(&mut self) {
        let connected = self.connected_members();
        let has_majority = connected.len() * 2 > MEMBER_COUNT;
        if let Some(leader) = self.log.leader
            && (!has_majority || !connected.contains(&leader))
        {
            self.lose_leader(leader);
        }
        if self.log.leader.is_none() && has_majority && !self.log.election_is_due {
            self.log.election_is_due = true;
            let pause = self.rng.within(300..2500);
            self.schedule_after(pause, Event::Election);
        }
    }

    /// The members no longer follow the leader.
    pub(super) fn lose_leader(&mut self, leader: usize) {
        self.log.leader = None;
        let mut waiters: Vec<_> = std::mem::take(&mut self.log.waiters).into_values().collect();
        for pending in &mut self.log.pending_proposals {
            waiters.push(std::mem::replace(&mut pending.waiter, Waiter::Nobody));
        }
        self.members[leader].unanswered.extend(waiters);
        if self.members[leader].is_up() {
            let term = self.members[leader].leadership.term.0;
            let pause = self.rng.within(0..5000);
            self.schedule_after(pause, Event::StepDown { member: leader, term });
        }
    }

    pub(super) fn elect(&mut self) {
        self.log.election_is_due = false;
        let connected = self.connected_members();
        if self.log.leader.is_some() || connected.len() * 2 <= MEMBER_COUNT {
            return;
        }
        let Some(leader) = self.rng.try_pick(&connected).copied() else { return };
        // The new leader has some of the last leader's uncommitted entries, from the front.
        let kept = self.rng.index(self.log.pending_proposals.len() + 1);
        let dropped = self.log.pending_proposals.len() - kept;
        if dropped > 0 {
            self.checker.count_event(EventGroup::Other, "proposal dropped");
        }
        self.log.pending_proposals.truncate(kept);
        while let Some(pending) = self.log.pending_proposals.pop_front() {
            self.append_entry(pending.entry);
            self.checker.count_event(EventGroup::Other, "proposal inherited");
        }
        self.log.last_commit_due = self.now;
        self.log.term += 1;
        self.log.leader = Some(leader);
        let index = self.log.committed_index();
        self.checker.record_event(format_args!("controller {leader} is the leader in term {}", self.log.term));
        self.replicate(index);
        let mut pause = self.rng.within(1..50);
        if self.members[leader].slow_apply_faults > 0 {
            pause += self.rng.within(500..4000);
        }
        self.schedule_after(pause, Event::CatchUp { member: leader, upto: index });
        self.learn_leader(leader);
        for member in connected {
            if member != leader {
                let pause = self.rng.within(1..300);
                self.schedule_after(pause, Event::LearnLeader(member));
            }
        }
    }

    pub(super) fn step_down(&mut self, member: usize, term: u64) {
        let Member { leadership, is_stranded, .. } = &self.members[member];
        if self.log.leader != Some(member) && leadership.term == Term(term) && !is_stranded {
            let no_leader = Leadership { term: Term(term), is_leader: false, leader_api: None };
            self.set_leadership(member, no_leader);
        }
    }

    /// Tells a controller who the leader is, unless it is isolated.
    pub(super) fn learn_leader(&mut self, member: usize) {
        if !self.members[member].is_up() || self.members[member].isolation_faults > 0 {
            return;
        }
        let leader_api = self.log.leader.map(super::member::api_address);
        let is_leader = self.log.leader == Some(member);
        self.set_leadership(member, Leadership { term: Term(self.log.term), is_leader, leader_api });
    }

    /// Transfers leadership to another member.
    pub(super) fn transfer_leadership(&mut self) {
        if let Some(leader) = self.log.leader {
            self.lose_leader(leader);
            self.log.election_is_due = true;
            self.schedule_after(20, Event::Election);
        }
    }

    /// Empties the log, because all members continue from a restored state.
    pub(super) fn reset_log(&mut self) {
        let committed = self.log.committed_index();
        self.log.entries.clear();
        self.log.pending_proposals.clear();
        self.log.waiters.clear();
        self.log.base_index = committed;
        self.log.term = 0;
        self.log.leader = None;
    }

    /// A controller from before a restore commits alone, as if it still had its majority.
    fn zombie_applies(&mut self, member: usize, batch: &Batch, waiter: Waiter) {
        let (answers, changes) = apply::apply(&mut self.members[member].cluster, batch);
        self.notify_changes(member, &changes);
        self.schedule_after(5, Event::DeliverResult(Box::new(ProposalResult { member, waiter, result: Ok(answers) })));
    }
}

fn command_names(batch: &Batch) -> String {
    let mut text = String::new();
    for (number, command) in batch.commands.iter().take(4).enumerate() {
        text.push_str(if number == 0 { "" } else { ", " });
        text.push_str(command.body.name());
    }
    if batch.commands.len() > 4 {
        text.push_str(", …");
    }
    text
}

/// Whether this bug is injected.
pub(super) fn is_injected(bug: Option<InjectedBug>, expected: InjectedBug) -> bool {
    bug == Some(expected)
}
