//! Runs one history and checks its result.

use berth_state::invariants::check_invariants;
use clap::ValueEnum;

use crate::bugs::InjectedBug;
use crate::plan::Plan;
use crate::tally::EventCounts;
use crate::world::{Clients, Event, FailoverEvent, Settings, World, specs};

/// What occurs in a history. The comments are the help of `--scope`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum Scope {
    /// VMs, with pools, jobs, network policies, migrations and drains
    #[default]
    Everything,
    /// The same in a short history with few VMs, in which most requests are about migrations and drains
    Migrations,
    /// A few VMs with and without protection, on hosts that lose the leader, their pools or their power
    Failover,
    /// A night at a site: long scheduled backups, drains, a rollout, reboots and failovers, with limits for every wait
    Site,
    /// Only VMs, on hosts that run no tasks and get no directories
    Vms,
}

impl Scope {
    /// Such histories have only the faults of their plan, and no packets.
    pub(crate) const fn has_keepers(self) -> bool {
        matches!(self, Self::Failover | Self::Site)
    }
}

/// What determines a history, apart from its seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Variant {
    pub scope: Scope,
    pub injected_bug: Option<InjectedBug>,
}

/// Result of a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// Seed of the history.
    pub seed: u64,
    pub events: u64,
    /// Duration in milliseconds of virtual time.
    pub lasted: u64,
    /// Time from the end of the last fault until convergence, in milliseconds of virtual time. None if it did not converge.
    pub converged_after: Option<u64>,
    /// A digest of all events.
    pub trace_digest: u64,
    /// How often each kind of event occurred.
    pub event_counts: EventCounts,
    /// Reason of the failure, if it failed.
    pub failure: Option<String>,
    /// With a start order: when a guest has started (true) or stopped, with its rank.
    pub guest_changes: Vec<(u64, bool, u32)>,
}

/// Number of events between two audits of the whole state.
const EVENTS_PER_INVARIANT_CHECK: u64 = 500;
/// Time limit for convergence after the last fault, in milliseconds of virtual time: a little more than twice the longest pause
/// after crashes.
const CONVERGENCE_TIMEOUT: u64 = 900_000;
/// Time without changes after which the cluster counts as converged, in milliseconds of virtual time.
const MIN_STABLE_TIME: u64 = 120_000;
/// The same with [`Scope::Migrations`]: longer than every timeout of a transfer that has begun.
const SHORT_STABLE_TIME: u64 = 25_000;
/// The same with [`Scope::Failover`]: longer than a heartbeat and a round of the pools.
const FAILOVER_STABLE_TIME: u64 = 4000;
/// A short history creates its VMs at once, at this time: most clusters have their ID by then.
const SHORT_HISTORY_START: u64 = 300;
/// How often the cluster may seem converged and then change again. This is normal once per guest, when it has run long enough.
const MAX_RELAPSES: u32 = 4;
/// Interval of the convergence check, in milliseconds of virtual time.
const CONVERGENCE_CHECK_INTERVAL: u64 = 1000;

/// Runs the history of a seed.
pub fn run(seed: u64, variant: Variant, is_verbose: bool) -> Outcome {
    run_plan(seed, Plan::new(seed, variant.scope), variant, is_verbose)
}

pub(crate) fn run_plan(
    seed: u64,
    mut plan: Plan,
    Variant { scope, injected_bug }: Variant,
    is_verbose: bool,
) -> Outcome {
    let draw_machine =
        |_| if scope.has_keepers() { specs::tiny_machine() } else { specs::small_machine(&mut plan.rng) };
    let machines = (0..plan.hosts).map(draw_machine).collect();
    let settings = Settings {
        machines,
        network_latency: plan.network_latency.clone(),
        commit_latency: plan.commit_latency.clone(),
        disk_latency: plan.disk_latency.clone(),
        scope,
        injected_bug,
        is_verbose,
        is_thorough: true,
        needs_files: false,
        aimed_faults_end_at: plan.faults_end_at,
        failover: plan.failover.clone(),
    };
    let clients = Clients::new(plan.rng.fork(), plan.vms);
    let mut world = World::new(settings, (plan.rng.fork(), plan.side_rng.fork()), clients, plan.faults.clone());
    for at in &plan.request_times {
        match scope {
            Scope::Failover => world.schedule_failover(*at, FailoverEvent::SubmitOperation),
            Scope::Site => world.schedule_at(*at, Event::SubmitSiteOperation),
            Scope::Everything | Scope::Migrations | Scope::Vms => world.schedule_at(*at, Event::SubmitRandomOperation),
        }
    }
    if scope == Scope::Site {
        world.open_site();
    }
    if let Some(setup) = &plan.failover {
        world.schedule_failover(SHORT_HISTORY_START, FailoverEvent::SetUp);
        if let Some(at) = setup.shutdown_at {
            world.schedule_failover(at, FailoverEvent::Shutdown { has_begun: false });
        }
        if let Some((host, at)) = setup.single_loss {
            world.schedule_failover(at, FailoverEvent::SingleLoss(host));
        }
    }
    if scope != Scope::Vms {
        world.schedule_at(0, Event::Activity);
        for at in &plan.storage_request_times {
            world.schedule_at(*at, Event::SubmitStorageOperation);
        }
        if scope == Scope::Migrations {
            world.schedule_at(SHORT_HISTORY_START, Event::CreateFirstVms);
        }
        for at in &plan.mobility_request_times {
            world.schedule_at(*at, Event::SubmitMobilityOperation);
        }
    }
    world.schedule_at(CONVERGENCE_CHECK_INTERVAL, Event::CheckConvergence);
    let mut convergence =
        ConvergenceCheck { faults_end_at: plan.faults_end_at, stable_since: None, relapses: 0, converged_after: None };
    let mut steps = 0_u64;
    // Most events of a failover are counts and ticks, which do not change the state.
    let events_per_check = EVENTS_PER_INVARIANT_CHECK * if scope.has_keepers() { 4 } else { 1 };
    loop {
        let is_check = world.is_convergence_check_next();
        if !world.advance() {
            break;
        }
        steps += 1;
        if steps.is_multiple_of(events_per_check) {
            check_cluster_state(&mut world);
        }
        if world.checker.violation.is_some() || is_check && convergence.check_whether_finished(&mut world) {
            break;
        }
    }
    check_cluster_state(&mut world);
    if scope != Scope::Vms {
        world.check_disks_and_directories();
    }
    Outcome {
        seed,
        events: world.checker.events,
        lasted: world.now,
        converged_after: convergence.converged_after,
        trace_digest: world.checker.trace_digest(),
        failure: world.checker.violation.take(),
        guest_changes: std::mem::take(&mut world.checker.guest_changes),
        event_counts: std::mem::take(&mut world.checker.event_counts),
    }
}

fn check_cluster_state(world: &mut World) {
    let broken = check_invariants(world.latest_state());
    if !broken.is_empty() {
        world.checker.record_violation("the audit finds no error", format_args!("{}", broken.join("; ")));
    }
}

struct ConvergenceCheck {
    faults_end_at: u64,
    stable_since: Option<(u64, crate::world::ProgressMark)>,
    relapses: u32,
    converged_after: Option<u64>,
}

impl ConvergenceCheck {
    /// Checks for convergence. Returns whether the history is over.
    fn check_whether_finished(&mut self, world: &mut World) -> bool {
        world.schedule_after(CONVERGENCE_CHECK_INTERVAL, Event::CheckConvergence);
        let now = world.now;
        if world.settings.scope == Scope::Site {
            world.pass_second_at_site();
        }
        if now <= self.faults_end_at {
            if (now / CONVERGENCE_CHECK_INTERVAL).is_multiple_of(4) {
                world.back_up();
            }
            return false;
        }
        world.are_faults_over = true;
        if (now / CONVERGENCE_CHECK_INTERVAL).is_multiple_of(3) {
            world.act_as_operator(self.faults_end_at);
        }
        let mark = world.progress_mark();
        match (self.stable_since, world.unconverged_reason()) {
            (Some((since, before)), None) if before == mark => {
                let stable_time = match world.settings.scope {
                    Scope::Everything | Scope::Vms => MIN_STABLE_TIME,
                    Scope::Migrations => SHORT_STABLE_TIME,
                    Scope::Failover | Scope::Site => FAILOVER_STABLE_TIME,
                };
                return now - since >= stable_time;
            }
            (Some(_), unconverged_reason) => {
                self.relapses += 1;
                self.stable_since = unconverged_reason.is_none().then_some((now, mark));
                if self.relapses > MAX_RELAPSES {
                    world.checker.record_violation(
                        "the cluster becomes stable",
                        format_args!("it changed again too often after it had converged"),
                    );
                }
            }
            (None, None) => {
                self.converged_after.get_or_insert(now - self.faults_end_at);
                self.stable_since = Some((now, mark));
            }
            (None, Some(reason)) => {
                if now > self.faults_end_at + CONVERGENCE_TIMEOUT {
                    world.checker.record_violation("the cluster converges", format_args!("{reason}"));
                }
            }
        }
        false
    }
}
