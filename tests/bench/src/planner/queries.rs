//! Measures the planner's other queries: why a VM is not placed, the effect of the loss of each host, and which moves
//! would improve the placement. Also measures the placement of VMs with the largest rules that admission allows.
//!
//! Each query starts without an index, as in the controller.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use berth_model::placement::{
    Operator, PreferredHosts, Proposal, Requirement, RuleStrength, Rules, Selector, Spread, TopologyKey, VmAffinity,
    WhenUnsatisfiable,
};
use berth_model::vm::Performance;
use berth_model::{Bytes, Millis};
use berth_planner::{
    Budget, MIN_PLACEMENT_AGE, PlannerIndex, explain, find_rebalancing_moves, plan, simulate_each_host_loss,
};

use super::World;
use super::cases::{VmRequest, ordinary, spec};
use super::cluster;
use crate::report::{Better, Report};

/// Number of VMs per query about a single VM; the result is the slowest.
const SAMPLES: u32 = 10;

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// Runs all queries on a cluster and reports their duration.
pub(super) fn measure(world: &World, suffix: &str, report: &mut Report) -> Result<()> {
    let explained = explained(&mut world.clone())?;
    report.metric(format!("explain_ms{suffix}"), milliseconds(explained), "ms", Better::Lower);
    let started = Instant::now();
    let losses = simulate_each_host_loss(&world.cluster, &mut PlannerIndex::new(&world.cluster));
    let unplaced: usize = losses.iter().map(|loss| loss.unschedulable.len()).sum();
    report.metric(format!("survives_s{suffix}"), started.elapsed().as_secs_f64(), "s", Better::Lower);
    report
        .progress(format_args!("loss of each of {} hosts: {unplaced} VMs could not be placed elsewhere", losses.len()));
    let (time, moves) = rebalanced(&mut world.clone());
    report.metric(format!("rebalance_s{suffix}"), time.as_secs_f64(), "s", Better::Lower);
    report.progress(format_args!("{moves} moves proposed, before and after adding 5 % new hosts"));
    let slowest = worst(&mut world.clone())?;
    report.metric(format!("plan_worst_vm_ms{suffix}"), milliseconds(slowest), "ms", Better::Lower);
    Ok(())
}

/// Longest duration of an explanation, for unplaced and placed VMs.
fn explained(world: &mut World) -> Result<Duration> {
    let mut vms: Vec<_> =
        world.cluster.vms.values().step_by(997).take(SAMPLES as usize).map(|vm| vm.meta.name.clone()).collect();
    for number in 0..SAMPLES {
        world.create(1, &|_| too_large(number));
        vms.push(cluster::name(&format!("vm-{}", world.created - 1)));
    }
    let mut slowest = Duration::ZERO;
    for name in vms {
        let vm =
            world.cluster.vm_by_name(&berth_model::Name::default_project(), &name).context("the VM does not exist")?;
        let started = Instant::now();
        let explanation = explain(&world.cluster, &mut PlannerIndex::new(&world.cluster), vm);
        slowest = slowest.max(started.elapsed());
        let fits = explanation.best_candidate().is_some();
        ensure!(fits == vm.assignment.is_some(), "the explanation of {name} contradicts its placement");
        ensure!(
            fits || explanation.smallest_change.is_some(),
            "the explanation names no change with which {name} would fit"
        );
    }
    Ok(slowest)
}

/// Normal VMs that could be placed if one or two fields were different.
fn too_large(number: u32) -> VmRequest {
    let mut requested = VmRequest { spec: spec(Performance::High, 4, Bytes::gib(4)), ..ordinary(number) };
    let nowhere = Requirement { key: "zone".into(), operator: Operator::In, values: BTreeSet::from(["moon".into()]) };
    match number % 3 {
        0 => requested.spec.cpus = 200,
        1 => requested.spec.memory = Bytes::gib(1000),
        _ => requested.spec.rules.hosts = vec![Selector(vec![nowhere])],
    }
    if number % 2 == 1 {
        requested.spec.rules.affinity = vec![VmAffinity {
            anti: false,
            strength: RuleStrength::Required,
            topology_key: TopologyKey::Zone,
            vms: Selector::from_labels(&BTreeMap::from([("app".into(), "nobody".into())])),
        }];
    }
    requested
}

/// Longest search for better placements, and the number of moves found: in the current cluster, and after adding 5 % new hosts.
fn rebalanced(world: &mut World) -> (Duration, usize) {
    // Advance the time so that all VMs may be moved again.
    world.at = world.at.plus(Millis(2 * MIN_PLACEMENT_AGE.0));
    world.create(1, &ordinary);
    let measure = |world: &World| {
        let started = Instant::now();
        let moves = find_rebalancing_moves(&world.cluster, &mut PlannerIndex::new(&world.cluster), Proposal::MAX);
        (started.elapsed(), moves.len())
    };
    let (as_it_is, few) = measure(world);
    let hosts = u32::try_from(world.cluster.hosts.len()).unwrap_or(u32::MAX);
    for number in hosts..hosts + hosts / 20 {
        world.done(cluster::host(number).into());
    }
    let (grown, many) = measure(world);
    (as_it_is.max(grown), few + many)
}

/// Longest planning time for one VM with the largest rules that admission allows.
fn worst(world: &mut World) -> Result<Duration> {
    let mut index = PlannerIndex::new(&world.cluster);
    let mut slowest = Duration::ZERO;
    for number in 0..SAMPLES {
        world.create(1, &|_| VmRequest { spec: largest_rules(number), ..ordinary(number) });
        let started = Instant::now();
        let planned = plan(&world.cluster, &mut index, None, Budget { max_vms: 1 });
        slowest = slowest.max(started.elapsed());
        ensure!(planned.next.is_none() && planned.results.len() == 1, "more than one VM was unplaced");
        world.done(planned.commands);
    }
    Ok(slowest)
}

/// Rules of maximum number and size. The planner must evaluate every condition, and none is in its index.
fn largest_rules(number: u32) -> berth_model::vm::VmSpec {
    let mut requested = spec(Performance::Standard, 1, Bytes::gib(1));
    // 64 selectors of 16 conditions of 16 bytes are 16 KiB, the limit of admission.
    let conditions = |of: &str| {
        let condition = |at: usize| Requirement {
            key: format!("{of}{number:03}{at:02}"),
            operator: Operator::NotIn,
            values: BTreeSet::from([format!("{at:08}")]),
        };
        Selector((0..Rules::MAX_REQUIREMENTS).map(condition).collect())
    };
    let all = || 0..Rules::MAX;
    requested.rules = Rules {
        hosts: all().map(|at| conditions(&format!("h{at:02}"))).collect(),
        preferred_hosts: all()
            .map(|at| PreferredHosts { weight: 1, hosts: conditions(&format!("w{at:02}")) })
            .collect(),
        affinity: all()
            .map(|at| VmAffinity {
                anti: at % 2 == 0,
                strength: RuleStrength::Preferred(1),
                topology_key: [TopologyKey::Host, TopologyKey::Rack, TopologyKey::Zone][at % 3].clone(),
                vms: conditions(&format!("a{at:02}")),
            })
            .collect(),
        spread: all()
            .map(|at| Spread {
                topology_key: [TopologyKey::Host, TopologyKey::Rack, TopologyKey::Zone][at % 3].clone(),
                max_skew: 1,
                when_unsatisfiable: WhenUnsatisfiable::ScheduleAnyway,
                vms: conditions(&format!("s{at:02}")),
            })
            .collect(),
        ..Rules::default()
    };
    requested
}
