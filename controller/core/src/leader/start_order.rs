//! The duty that stops guests in order when the cluster shuts down, and starts them in order after their hosts have booted
//! (decision 37). An order holds within its project, so that no project can delay another.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::failover::ClusterShutdown;
use berth_model::host::{Host, Liveness};
use berth_model::vm::{DomainState, Hold, Vm};
use berth_model::{HostUid, Millis, Name, Timestamp, VmUid};
use berth_state::apply::stays_down;
use berth_state::failover::FailoverCommand;
use berth_state::{Body, Cluster};

use super::duty::{Duty, Step};
use crate::liveness::SUSPECT_AFTER;
use crate::reconcile;

const INTERVAL: Millis = Millis(500);
/// Pause between two batches of starts on a host. A guest reads most in its first seconds.
const BATCH_INTERVAL: Millis = Millis::seconds(5);
/// After this time, a host whose last report is from before a power cut is no longer alive, or has reported anew.
const TRUST_REPORTS_AFTER: Millis = Millis(SUSPECT_AFTER.0 + 3000);
/// Time for a start, if the operator has set a shorter boot time.
const MIN_PATIENCE: Millis = Millis::seconds(30);
/// A shutdown whose machines were not told to go off by then after its deadline was interrupted.
const POWER_OFF_MARGIN: Millis = Millis::seconds(120);

#[derive(Default)]
pub(super) struct StartsAndStops {
    term_started_at: Millis,
    /// Since when each VM that others wait for is neither running nor waiting for its own turn.
    missing_since: BTreeMap<VmUid, Millis>,
    next_batch_at: BTreeMap<HostUid, Millis>,
    pending_proposals: usize,
}

pub(super) struct Proposed;

impl Duty for StartsAndStops {
    type Event = Proposed;

    fn start(&mut self, step: &mut Step<'_, Proposed>) {
        self.term_started_at = step.now;
    }

    fn look(&mut self, step: &mut Step<'_, Proposed>) {
        let (view, time) = (step.view, step.services.wall_clock());
        let mut bodies = match view.shutdown() {
            Some(shutdown) if is_power_back(view, shutdown, time) => {
                vec![FailoverCommand::EndShutdown { since: Some(shutdown.since) }.into()]
            }
            Some(shutdown) => next_stops(view, shutdown, time),
            None => self.next_starts(view, step.now, time),
        };
        while let Some(proposal) = reconcile::next_proposal(&mut bodies) {
            self.pending_proposals += 1;
            step.propose(proposal, |_| Proposed);
        }
        if view.shutdown().is_some() || view.held_vms().next().is_some() {
            step.look_again();
        }
    }

    fn handle(&mut self, Proposed: Proposed, _: &mut Step<'_, Proposed>) {
        self.pending_proposals -= 1;
    }

    fn is_busy(&self) -> bool {
        self.pending_proposals > 0
    }

    fn pause(&self, _: &Cluster) -> Millis {
        INTERVAL
    }
}

fn set_hold(vm: &Vm, to: Option<Hold>) -> Body {
    FailoverCommand::SetHold { vm: vm.uid(), from: vm.hold, to }.into()
}

/// VMs without an order come last.
fn rank_of(vm: &Vm) -> u64 {
    vm.start_order().map_or(u64::MAX, |order| order.rank.into())
}

fn living_host<'a>(view: &'a Cluster, vm: &Vm) -> Option<&'a Host> {
    view.hosts.get(&vm.assignment.as_ref()?.host).filter(|host| host.liveness == Liveness::Alive).map(AsRef::as_ref)
}

/// A host that happens to reboot while the guests shut down ends nothing.
fn is_power_back(view: &Cluster, shutdown: ClusterShutdown, time: Timestamp) -> bool {
    let is_interrupted = time > shutdown.deadline.plus(POWER_OFF_MARGIN);
    let off_at = shutdown.powered_off_at.or_else(|| is_interrupted.then_some(shutdown.since));
    off_at.is_some()
        && !shutdown.is_for_guests_only
        && view.hosts.values().any(|host| host.failover.booted_at >= off_at)
}

/// Each rank gets an equal share of the time, so that one deaf guest does not take it from those that stop after it.
fn next_stops(view: &Cluster, shutdown: ClusterShutdown, time: Timestamp) -> Vec<Body> {
    let running: BTreeSet<VmUid> = view.vms_against_shutdown().map(|vm| vm.uid()).collect();
    let mut ranks: BTreeMap<&Name, BTreeMap<u64, Vec<&Vm>>> = BTreeMap::new();
    for vm in view.vms.values().filter(|vm| !stays_down(vm) || running.contains(&vm.uid())) {
        ranks.entry(&vm.meta.project).or_default().entry(rank_of(vm)).or_default().push(vm);
    }
    let (elapsed, total) = (time.since(shutdown.since).0, shutdown.deadline.since(shutdown.since).0);
    let mut bodies = Vec::new();
    for of_project in ranks.values() {
        let mut are_earlier_down = true;
        for (position, vms) in (0..).zip(of_project.values().rev()) {
            let is_due = are_earlier_down || elapsed >= total * position / of_project.len() as u64;
            for vm in vms {
                let is_running = running.contains(&vm.uid());
                let hold = Some(Hold::Shutdown { is_forced: is_running && elapsed >= total });
                if (is_due || !is_running) && vm.hold != hold && vm.hold != Some(Hold::Shutdown { is_forced: true }) {
                    bodies.push(set_hold(vm, hold));
                }
                are_earlier_down &= !is_running;
            }
        }
    }
    bodies
}

impl StartsAndStops {
    fn next_starts(&mut self, view: &Cluster, now: Millis, time: Timestamp) -> Vec<Body> {
        let (mut bodies, mut waiting) = (Vec::new(), Vec::new());
        for vm in view.held_vms() {
            match vm.hold {
                Some(Hold::Shutdown { .. }) => bodies.push(set_hold(vm, view.takes_turn(vm).then_some(Hold::Turn))),
                Some(Hold::Turn) if stays_down(vm) || vm.assignment.is_none() => bodies.push(set_hold(vm, None)),
                Some(Hold::Turn) => waiting.extend(living_host(view, vm).map(|host| (vm, host.uid()))),
                Some(Hold::LostPool(_)) | None => {}
            }
        }
        let projects: BTreeSet<&Name> = waiting.iter().map(|(vm, _)| &vm.meta.project).collect();
        self.missing_since.retain(|vm, _| view.vms.get(vm).is_some_and(|vm| projects.contains(&vm.meta.project)));
        self.next_batch_at.retain(|_, due_at| now < *due_at);
        let open_ranks: BTreeMap<&Name, u64> =
            projects.into_iter().map(|project| (project, self.open_rank(view, project, now, time))).collect();
        waiting.retain(|(vm, host)| {
            let is_next = vm.start_order().is_none() || rank_of(vm) <= open_ranks[&vm.meta.project];
            is_next && !self.next_batch_at.contains_key(host)
        });
        waiting.sort_by_cached_key(|(vm, _)| (rank_of(vm), std::cmp::Reverse(vm.spec.rules.priority)));
        let mut batches: BTreeMap<HostUid, usize> = BTreeMap::new();
        for (vm, host) in waiting {
            let size = batches.entry(host).or_default();
            if *size < Cluster::STARTS_AT_ONCE {
                *size += 1;
                bodies.push(set_hold(vm, None));
                self.next_batch_at
                    .insert(host, Millis(now.0 + BATCH_INTERVAL.0 * *size as u64 / Cluster::STARTS_AT_ONCE as u64));
            }
        }
        bodies
    }

    /// The highest rank of a project that may start. A VM that does not come up holds up the others for the boot time.
    fn open_rank(&mut self, view: &Cluster, project: &Name, now: Millis, time: Timestamp) -> u64 {
        let boot_time = view.failover_settings().boot_time();
        let (led_for, mut open_rank) = (Millis(now.0 - self.term_started_at.0), u64::MAX);
        let should_run = |vm: &Vm| !stays_down(vm) && !vm.power.paused && !vm.meta.is_deleting();
        for vm in view.vms_by_name(Some(project), None) {
            let Some(order) = vm.start_order().filter(|_| should_run(vm)) else { continue };
            let is_current = |host: &Host| {
                // A host that returns is alive from its first heartbeat, before it has reported that its guests are gone.
                let heard_for = led_for.min(time.distance(host.liveness_since));
                heard_for >= TRUST_REPORTS_AFTER
                    || host.failover.booted_at.is_some_and(|at| time.since(at) <= heard_for)
            };
            let run = vm.observed.as_ref().filter(|observed| observed.state == DomainState::Running);
            let mut is_awaited =
                || now.0 < self.missing_since.entry(vm.uid()).or_insert(now).0 + boot_time.max(MIN_PATIENCE).0;
            let holds_up = match (living_host(view, vm), run) {
                (Some(host), _) if vm.hold == Some(Hold::Turn) || !is_current(host) => true,
                // One that keeps crashing would begin its delay again and again.
                (Some(_), Some(run)) if vm.hold.is_none() => {
                    time.distance(run.since) < order.delay && (run.failures < 2 || is_awaited())
                }
                _ => is_awaited(),
            };
            if holds_up {
                open_rank = open_rank.min(order.rank.into());
            }
        }
        open_rank
    }
}
