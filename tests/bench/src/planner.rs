//! Benchmark of the planner: placements per second, for workloads like those of kube-scheduler's benchmarks.
//!
//! One thread does the work of the leader: it plans for unplaced VMs, applies each `Assign` to the replicated state,
//! publishes the view, and updates the planner's index. Only this is measured, not the creation of the VMs. An
//! independent checker, which shares no code with the planner, validates every placement; its time does not count.

mod cases;
mod cluster;
mod queries;

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use berth_model::Timestamp;
use berth_planner::testing::PlacementChecker;
use berth_planner::{Budget, PlacementResult, PlannerIndex, plan};
use berth_state::{Batch, Body, Cluster, Command, apply};

use crate::report::{Better, Report};
use cases::Case;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Use a tenth of the VMs, for a quick look during development
    #[arg(long)]
    quick: bool,
    /// Measure only these cases [default: all]
    #[arg(long = "only", value_enum)]
    cases: Vec<Case>,
    /// Measure only with this number of hosts [default: 1000 and 5000]
    #[arg(long)]
    hosts: Vec<u32>,
    /// Do not validate the placements, for profiling
    #[arg(long)]
    unchecked: bool,
}

/// Number of VMs that are placed before the measurement, including `OF_THE_CASE`.
const IN_PLACE: u32 = 45_000;
/// Number of these VMs that have the specs of the case.
const OF_THE_CASE: u32 = 1000;
/// Number of VMs whose placement is measured.
const MEASURED: u32 = 5000;
/// Number of VMs that are created at once.
const BATCH: usize = 100;
/// Number of commands per log entry, as in the leader.
const COMMANDS: usize = 50;

pub(crate) fn run(args: &Args) -> Result<()> {
    let mut report = Report::of("planner", args.json);
    let few = if args.quick { 10 } else { 1 };
    let sizes = if args.hosts.is_empty() { vec![1000, 5000] } else { args.hosts.clone() };
    for hosts in sizes {
        let mut base = World::new(hosts);
        let plain = IN_PLACE / few - OF_THE_CASE / few;
        base.fill(plain, &|number| cases::ordinary(number))?;
        report.progress(format_args!("{hosts} hosts with {plain} placed VMs"));
        let suffix = if hosts == 1000 { String::new() } else { format!("_{hosts}hosts") };
        for case in Case::ALL.iter().filter(|case| args.cases.is_empty() || args.cases.contains(case)) {
            let mut world = base.clone();
            world.fill(OF_THE_CASE / few, &|number| case.vm(number))?;
            let outcome = world.measure(*case, MEASURED / few, !args.unchecked)?;
            let rate = f64::from(outcome.placed) / outcome.wall.as_secs_f64();
            report.progress(format_args!(
                "{case}, {hosts} hosts: {rate:.0} placements/s ({:.0} per CPU second), planning {:.0} %; {} not placed",
                f64::from(outcome.placed) / outcome.processor.as_secs_f64(),
                100.0 * outcome.planning.as_secs_f64() / outcome.wall.as_secs_f64(),
                outcome.unplaced,
            ));
            ensure!(outcome.unplaced == 0, "{} VMs of {case} were not placed", outcome.unplaced);
            report.metric(format!("placements_per_s_{case}{suffix}"), rate, "1/s", Better::Higher);
        }
        if args.cases.is_empty() {
            // The same number of VMs as at the end of each case.
            base.fill(IN_PLACE / few + MEASURED / few - plain, &|number| Case::Mixed.vm(number))?;
            queries::measure(&base, &suffix, &mut report)?;
        }
    }
    report.print()
}

/// A cluster with its planner.
#[derive(Clone)]
struct World {
    cluster: Cluster,
    at: Timestamp,
    created: u32,
}

#[derive(Debug, Default)]
struct Outcome {
    placed: u32,
    unplaced: u32,
    wall: Duration,
    planning: Duration,
    processor: Duration,
}

impl World {
    fn new(hosts: u32) -> Self {
        let mut world = Self { cluster: Cluster::default(), at: cluster::BEGIN, created: 0 };
        for body in cluster::hosts(hosts) {
            world.done(vec![body]);
        }
        world
    }

    fn done(&mut self, bodies: Vec<Body>) {
        self.at = self.at.plus(berth_model::Millis(1));
        let commands =
            bodies.into_iter().map(|body| Command { request: None, actor: cluster::actor(), body }).collect();
        let (answers, _) = apply::apply(&mut self.cluster, &Batch { proposed_at: self.at, commands });
        for answer in answers {
            answer.result.expect("the benchmark proposes only valid commands");
        }
    }

    fn create(&mut self, count: u32, vm: &dyn Fn(u32) -> cases::VmRequest) {
        let bodies = (0..count).map(|at| cluster::create(self.created + at, vm(self.created + at))).collect();
        self.created += count;
        self.done(bodies);
    }

    /// Creates and places VMs without measuring.
    fn fill(&mut self, count: u32, vm: &dyn Fn(u32) -> cases::VmRequest) -> Result<()> {
        let mut index = PlannerIndex::default();
        let mut left = count;
        while left > 0 {
            let now = left.min(1000);
            self.create(now, vm);
            left -= now;
            let planned = plan(&self.cluster, &mut index, None, Budget { max_vms: now as usize });
            let refused = planned.results.iter().find(|(_, result)| matches!(result, PlacementResult::Refused(_)));
            ensure!(refused.is_none(), "cannot place a VM before the measurement: {refused:?}");
            self.done(planned.commands);
        }
        Ok(())
    }

    fn measure(&mut self, case: Case, count: u32, is_verified: bool) -> Result<Outcome> {
        let mut index = PlannerIndex::new(&self.cluster);
        let mut checker = if is_verified { PlacementChecker::new(&self.cluster) } else { PlacementChecker::default() };
        let mut outcome = Outcome::default();
        let mut shapes: BTreeMap<String, u32> = BTreeMap::new();
        let mut left = count;
        while left > 0 {
            let now = left.min(u32::try_from(BATCH)?);
            for number in self.created..self.created + now {
                *shapes.entry(format!("{:?}", case.vm(number))).or_default() += 1;
            }
            self.create(now, &|number| case.vm(number));
            left -= now;
            let view = self.cluster.clone();
            let processor = processor_time()?;
            let started = Instant::now();
            let planned = plan(&view, &mut index, None, Budget { max_vms: BATCH });
            outcome.planning += started.elapsed();
            let mut published = Vec::new();
            for commands in planned.commands.chunks(COMMANDS) {
                self.done(commands.to_vec());
                published.push(self.cluster.clone());
            }
            if left == 0 {
                index.sync_to(&self.cluster);
            }
            outcome.wall += started.elapsed();
            outcome.processor += processor_time()?.saturating_sub(processor);
            for body in planned.commands {
                let Body::Assign { vm, host, resources, .. } = body else {
                    outcome.unplaced += 1;
                    continue;
                };
                outcome.placed += 1;
                if is_verified {
                    let vm = Arc::clone(view.vms.get(&vm).context("the plan contains an unknown VM")?);
                    let faults = checker.placement_errors(&vm, host, &resources);
                    ensure!(faults.is_empty(), "the placement of {} is invalid: {faults:?}", vm.meta.name);
                    checker.record_placement(&vm, host, resources);
                }
            }
        }
        ensure!(shapes.len() >= 50, "{case} has only {} different specs", shapes.len());
        let differences = if is_verified { index.check_against_rebuild() } else { Vec::new() };
        ensure!(differences.is_empty(), "the planner's index differs from the view: {differences:?}");
        Ok(outcome)
    }
}

/// CPU time of this thread.
fn processor_time() -> Result<Duration> {
    let text = fs::read_to_string("/proc/thread-self/schedstat").context("cannot read /proc/thread-self/schedstat")?;
    let nanoseconds = text.split(' ').next().unwrap_or_default().parse()?;
    Ok(Duration::from_nanos(nanoseconds))
}
