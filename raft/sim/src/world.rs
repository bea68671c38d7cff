//! Runs one simulated cluster and checks it.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use berth_raft::testing::{DiskBug, enable_simulation};
use berth_raft::{Member, SnapshotPolicy, VotingRole};
use clap::ValueEnum;
use turmoil::Sim;

use crate::checker::SharedChecker;
use crate::client::{Client, History};
use crate::machine::Reply;
use crate::member::{self, ClusterSetup, MemberCommand, SimulatedHost};
use crate::nemesis::Nemesis;
use crate::plan::Plan;
use crate::roster::Roster;

/// Simulated time per step. Coarse, because each step has the same cost whether anything happens or not.
const TICK: Duration = Duration::from_millis(5);

/// Number of ticks between two comparisons of all logs.
const LOG_COMPARISON_TICKS: u64 = 200;

/// After this time in milliseconds, a leader must have everything on its disk that it had when it was elected.
const LEADER_SETTLE_MS: u64 = 3000;

/// Maximum time in milliseconds until the cluster responds through every member after all faults were removed.
const RECOVERY_TIMEOUT_MS: u64 = 30_000;

/// A bug that is injected to test whether the checks find it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum InjectedBug {
    /// Entries are acknowledged before they are on disk.
    LateBarrier,
    /// A vote is granted before it is on disk.
    ForgottenVote,
    /// Reads are answered without checking whether there is a newer leader.
    StaleReads,
}

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Outcome {
    pub(crate) seed: u64,
    pub(crate) events: u64,
    pub(crate) operations: usize,
    /// Digest of all events.
    pub(crate) trace: u64,
    pub(crate) faults: BTreeMap<String, u64>,
    /// The first error, if the run failed.
    pub(crate) failure: Option<String>,
}

/// A running cluster with its checker.
pub(crate) struct World {
    pub(crate) sim: Sim<'static>,
    /// Ordered by host number.
    hosts: Vec<Arc<SimulatedHost>>,
    cluster_setup: ClusterSetup,
    roster: Rc<Roster>,
    pub(crate) checker: SharedChecker,
    pub(crate) now_ms: u64,
    pub(crate) injected_bug: Option<InjectedBug>,
    /// The leaders by host number, with their term and the time of their election.
    current_leaders: BTreeMap<u64, (u64, u64)>,
}

/// Runs the cluster that a seed selects.
pub(crate) fn run(seed: u64, bug: Option<InjectedBug>, is_verbose: bool) -> Result<Outcome> {
    enable_simulation(seed);
    let mut plan = Plan::new(seed);
    let checker = SharedChecker::new(is_verbose);
    checker.lock().record_event(format_args!("{plan:?}"));
    let in_memory = Path::new("/dev/shm");
    let root = if in_memory.is_dir() { tempfile::tempdir_in(in_memory) } else { tempfile::tempdir() };
    let root = root.context("cannot create a directory for snapshots")?;
    let mut world = World::build(seed, &plan, bug, &checker, root.path());

    let history = Rc::new(History::default());
    let is_over = Rc::new(Cell::new(false));
    world.start_clients(&mut plan, &history, &is_over);

    let (heal, end) = (plan.faults_end_at, plan.clients_stop_at);
    let mut nemesis = Nemesis::new(plan);
    let mut has_ended = false;
    while !has_ended && !world.has_violation() {
        has_ended = world.step()?;
        if world.now_ms < heal {
            nemesis.execute_due_actions(&mut world);
        } else {
            nemesis.heal(&mut world);
        }
        is_over.set(world.now_ms >= end && nemesis.has_no_pending_changes());
        if world.now_ms > end + RECOVERY_TIMEOUT_MS {
            world.checker.lock().record_violation(
                "liveness",
                format_args!("a member does not answer, or a membership change does not complete, although all faults were removed"),
            );
        }
    }
    world.wait_until_converged()?;

    let mut checker = checker.lock();
    let failure = checker.violation.take().or_else(|| history.check_linearizability());
    Ok(Outcome {
        seed,
        events: checker.event_count,
        operations: history.len(),
        trace: checker.trace_digest(),
        faults: checker.fault_counts.iter().map(|(&kind, &times)| (kind.to_owned(), times)).collect(),
        failure,
    })
}

impl World {
    fn build(seed: u64, plan: &Plan, bug: Option<InjectedBug>, checker: &SharedChecker, root: &Path) -> Self {
        let sim = turmoil::Builder::new()
            .rng_seed(seed)
            .epoch(SystemTime::UNIX_EPOCH + Duration::from_hours(500_000))
            .tick_duration(TICK)
            .min_message_latency(Duration::from_millis(plan.network_latency.start))
            .max_message_latency(Duration::from_millis(plan.network_latency.end))
            .simulation_duration(Duration::from_secs(3600))
            .tcp_capacity(4096)
            .enable_random_order()
            .build();
        let setup = ClusterSetup {
            members: member::initial_members(plan.member_count),
            snapshot_policy: SnapshotPolicy {
                entries_between: plan.entries_between_snapshots,
                entries_kept: plan.log_entries_kept,
                ..SnapshotPolicy::default()
            },
            disk_latency: duration_from_micros(plan.disk_latency.start)..duration_from_micros(plan.disk_latency.end),
            disk_bug: match bug {
                Some(InjectedBug::LateBarrier) => DiskBug::LateBarrier,
                Some(InjectedBug::ForgottenVote) => DiskBug::ForgottenVote,
                Some(InjectedBug::StaleReads) | None => DiskBug::None,
            },
            skips_barrier: bug == Some(InjectedBug::StaleReads),
            checker: checker.clone(),
            root: root.to_owned(),
        };
        let roster = Rc::new(Roster::new(plan.member_count));
        let (leading, checker) = (BTreeMap::new(), checker.clone());
        let mut world = Self {
            sim,
            hosts: Vec::new(),
            cluster_setup: setup,
            roster,
            checker,
            now_ms: 0,
            injected_bug: bug,
            current_leaders: leading,
        };
        for number in 1..=plan.member_count {
            world.set_up_host(number);
        }
        world
    }

    /// Creates a host that runs the member assigned to it.
    fn set_up_host(&mut self, number: u64) {
        let host = SimulatedHost::new(number, &self.cluster_setup);
        self.hosts.push(Arc::clone(&host));
        self.sim.host(member::member_name(number), move || member::run(Arc::clone(&host)));
    }

    /// Creates a host for a member that will be added.
    pub(crate) fn add_host(&mut self) -> u64 {
        let number = self.roster.assign_host_number();
        self.set_up_host(number);
        number
    }

    /// Records a new member and starts it.
    pub(crate) fn add_member(&mut self, number: u64, member: Member) {
        self.checker.lock().record_event(format_args!("member {} starts on host {number}", member.id));
        if self.host(number).assign(member) {
            self.roster.add_member(number);
            self.sim.bounce(member::member_name(number));
        }
    }

    /// Records that a member has a vote or will get one automatically.
    pub(crate) fn add_voter(&self, number: u64) {
        self.roster.add_voter(number);
    }

    /// Records the removal of a member, which may continue to run for a while.
    pub(crate) fn remove_member(&mut self, number: u64) {
        self.checker.lock().record_event(format_args!("the member on host {number} was removed"));
        self.roster.remove_member(number);
    }

    /// Host numbers of the members.
    pub(crate) fn members(&self) -> Vec<u64> {
        self.roster.members()
    }

    /// The highest host number so far.
    pub(crate) fn last_host_number(&self) -> u64 {
        self.roster.last_host_number()
    }

    /// Whether this host currently runs a member.
    pub(crate) fn is_member(&self, number: u64) -> bool {
        self.roster.is_member(number)
    }

    fn start_clients(&mut self, plan: &mut Plan, history: &Rc<History>, is_over: &Rc<Cell<bool>>) {
        let clients: Vec<_> =
            (1..=plan.client_count).map(|id| Client::new(id, plan, history, &self.roster, &self.checker)).collect();
        let mut last = Client::new(0, plan, history, &self.roster, &self.checker);
        let roster = Rc::clone(&self.roster);
        let is_over = Rc::clone(is_over);
        self.sim.client("clients", async move {
            futures::future::join_all(clients.into_iter().map(|client| client.run(Rc::clone(&is_over)))).await;
            for member in roster.members() {
                // Retry until it succeeds; the caller of the simulation limits the time.
                while !matches!(last.send_request(member, last.probe_request()).await, Some(Reply::Changed { .. })) {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
            Ok(())
        });
    }

    /// Advances the simulation by one tick and checks all members; returns whether the clients have ended.
    fn step(&mut self) -> Result<bool> {
        let has_ended = self.sim.step().map_err(|error| anyhow::anyhow!("the simulator failed: {error}"))?;
        self.now_ms = duration_to_millis(self.sim.elapsed());
        let mut checker = self.checker.lock();
        checker.now_ms = self.now_ms;
        for host in &self.hosts {
            let (number, Some(id)) = (host.host_number, host.id()) else { continue };
            if let Some(ballot) = host.disk.ballot()? {
                checker.record_vote(id, ballot);
            }
            let leads = host.running_member().and_then(|running| {
                let leadership = running.handle.leadership();
                let leadership = leadership.borrow();
                leadership.is_leader.then_some(leadership.term)
            });
            match leads {
                Some(term) => {
                    checker.record_leader(id, term, "itself");
                    if self.current_leaders.get(&number).is_none_or(|(existing, _)| *existing != term) {
                        self.current_leaders.insert(number, (term, self.now_ms));
                    }
                }
                None => drop(self.current_leaders.remove(&number)),
            }
        }
        drop(checker);
        if (self.now_ms / duration_to_millis(TICK)).is_multiple_of(LOG_COMPARISON_TICKS) {
            self.compare_logs()?;
        }
        Ok(has_ended)
    }

    /// Compares the logs on all disks.
    fn compare_logs(&mut self) -> Result<()> {
        let mut logs = Vec::new();
        for host in &self.hosts {
            if let Some(id) = host.id() {
                logs.push((id, host.disk.entries(0)?));
            }
        }
        let mut checker = self.checker.lock();
        checker.compare_logs(&logs);
        for (number, (term, since)) in &self.current_leaders {
            let id = self.host(*number).id();
            if let Some((id, log)) = logs.iter().find(|(holder, _)| Some(*holder) == id)
                && since + LEADER_SETTLE_MS < self.now_ms
            {
                checker.check_leader_completeness(*id, *term, *since, log);
            }
        }
        Ok(())
    }

    /// Waits until all members have the same state, and checks that state.
    fn wait_until_converged(&mut self) -> Result<()> {
        let deadline = self.now_ms + RECOVERY_TIMEOUT_MS;
        while !self.has_violation() {
            let states: Vec<_> = self
                .members()
                .into_iter()
                .filter_map(|number| Some(self.host(number).running_member()?.machine.state()))
                .map(|state| (state.index, state.digest))
                .collect();
            let different: BTreeSet<_> = states.iter().copied().collect();
            if let Some((index, digest)) = different.first().copied()
                && states.len() == self.members().len()
                && different.len() == 1
                && self.member_lists_match()
            {
                self.compare_logs()?;
                let mut checker = self.checker.lock();
                if checker.digest_at(index) != Some(digest) {
                    checker.record_violation(
                        "state machine safety",
                        format_args!("the final states at index {index} do not match the applied entries"),
                    );
                }
                checker.check_final_state(index);
                return Ok(());
            }
            if self.now_ms > deadline {
                let invariant = "liveness";
                self.checker.lock().record_violation(
                    invariant,
                    format_args!("the states or member lists differ after all faults were removed: {states:x?}"),
                );
            }
            self.step()?;
        }
        Ok(())
    }

    /// Whether the member list of every member matches the confirmed changes, including the votes, and no joint change
    /// is in progress. So no rejected change was made.
    fn member_lists_match(&self) -> bool {
        let present = self.members();
        let place = |number: &u64| Some((self.host(*number).id()?, self.roster.is_voter(*number)));
        let expected: BTreeMap<_, _> = present.iter().filter_map(place).collect();
        present.iter().filter_map(|number| self.host(*number).running_member()).all(|running| {
            let members = running.handle.status().members;
            let existing: BTreeMap<_, _> =
                members.iter().map(|one| (one.member.id, one.role == VotingRole::Voter)).collect();
            existing == expected && members.iter().all(|one| one.replaces.is_none())
        })
    }

    pub(crate) fn has_violation(&self) -> bool {
        self.checker.lock().violation.is_some()
    }

    /// The leader of the newest term, according to the members.
    pub(crate) fn leader(&self) -> Option<(u64, u64)> {
        let leading = self.current_leaders.iter().filter(|(number, _)| self.is_member(**number));
        leading.map(|(number, (term, _))| (*term, *number)).max()
    }

    /// The member that a majority has voted for in a term after this one, and whether it knows that it is the leader.
    pub(crate) fn elected_member(&self, after: u64) -> Option<(u64, bool)> {
        let present = self.members();
        let ballot = |number: &u64| self.host(*number).disk.ballot().ok().flatten();
        let mut votes: BTreeMap<_, usize> = BTreeMap::new();
        for ballot in present.iter().filter_map(ballot).filter(|ballot| ballot.term > after) {
            *votes.entry((ballot.term, ballot.voted_for)).or_default() += 1;
        }
        let ((_, id), _) = votes.into_iter().find(|(_, votes)| 2 * votes > present.len())?;
        let elected = present.into_iter().find(|number| self.host(*number).id() == Some(id))?;
        Some((elected, ballot(&elected)?.committed))
    }

    pub(crate) fn host(&self, number: u64) -> &Arc<SimulatedHost> {
        self.hosts.iter().find(|host| host.host_number == number).expect("the host exists")
    }

    pub(crate) fn send_command(&self, number: u64, order: MemberCommand) -> bool {
        self.host(number).running_member().is_some_and(|running| running.commands.send(order).is_ok())
    }
}

fn duration_to_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn duration_from_micros(micros: u64) -> Duration {
    Duration::from_micros(micros)
}
