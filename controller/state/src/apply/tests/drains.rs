//! Drains and disruption budgets. The leader's choices are tested with the leader.

use berth_model::host::Liveness;
use berth_model::mobility::{BudgetLimit, DrainState, Evacuation, EvictionStrategy, VmMobility, VmShare};
use berth_model::placement::Selector;
use berth_model::testing::{host_uid, name, vm_spec};
use berth_model::vm::{DomainState, RunStrategy, StopReason, VmSpec};
use berth_model::{Actor, ActorRole, Bytes, Incarnation, Name, VmUid};

use crate::apply::stays_down;
use crate::budgets::{BudgetStatus, BudgetTally, MAX_BUDGETS_PER_PROJECT};
use crate::drains::{DrainCommand, is_settled};
use crate::record::{decode_snapshot, encode_snapshot};
use crate::restore::start_next_incarnation;
use crate::testing::drain::{DEADLINE, cancel_drain, create_budget, start_drain};
use crate::testing::storage::new_object;
use crate::testing::{World, create_project_command};
use crate::{Body, HostPatch, Precondition, Rejection};

const ANY: Precondition = Precondition { revision: None };
const ONE_AT_A_TIME: BudgetLimit = BudgetLimit::MaxUnavailable(VmShare::Count(1));

fn add_running_vm(world: &mut World, number: u32, host: u32, eviction: EvictionStrategy, run: RunStrategy) -> VmUid {
    let mobility = VmMobility { eviction, ..VmMobility::default() };
    let vm = world.add_vm(number, VmSpec { mobility, run, ..vm_spec(1, Bytes::mib(64)) });
    world.assign(vm, host_uid(host.into()), [number], 0);
    world.apply_ok(Body::StartVm { vm, expect: ANY });
    world.report_vm_state(host, vm, DomainState::Running);
    vm
}

fn evacuate(host: u32, vm: VmUid, evacuation: Evacuation) -> Body {
    DrainCommand::Evacuate { host: host_uid(host.into()), vm, evacuation, migration: new_object("migration").uid }
        .into()
}

fn review(host: u32) -> Body {
    DrainCommand::Review { host: host_uid(host.into()), waits: Vec::new() }.into()
}

fn move_to_host_2(vm: VmUid) -> Body {
    DrainCommand::MoveStopped { host: host_uid(1), vm, job: new_object("move").uid, target: Ok(host_uid(2)) }.into()
}

/// A VM on host 1 that a drain has stopped for a cold move.
fn world_with_stopped_vm(run: RunStrategy) -> (World, VmUid) {
    let mut world = World::with_pools();
    let vm = add_running_vm(&mut world, 1, 1, EvictionStrategy::Restart, run);
    world.apply_ok(start_drain(1));
    world.apply_ok(evacuate(1, vm, Evacuation::ColdMove));
    assert_eq!(world.apply_rejected(move_to_host_2(vm)), Rejection::PlanOutdated, "its guest still runs");
    world.report_vm_state(1, vm, DomainState::Stopped(StopReason::Asked));
    assert!(stays_down(world.current_vm(vm)));
    (world, vm)
}

fn budget_status(world: &World) -> BudgetStatus {
    BudgetTally::new(&world.cluster).status(world.cluster.budgets.values().next().unwrap())
}

#[test]
fn drain_cordons_and_is_done_without_running_vms() {
    let mut world = World::with_pools();
    let vm = add_running_vm(&mut world, 1, 1, EvictionStrategy::Migrate, RunStrategy::Always);
    world.apply_ok(Body::StopVm { vm, force: false, expect: ANY });
    let started = world.apply_ok(start_drain(1));
    assert!(world.cluster.hosts[&host_uid(1)].spec.cordoned);
    assert_eq!(world.drain(1).state, DrainState::Running, "the host has not confirmed the stop");
    world.now = world.now.plus(berth_model::Millis(5));
    assert_eq!(world.apply_ok(start_drain(1)), started, "a second start changes nothing");
    world.report_vm_state(1, vm, DomainState::Stopped(StopReason::Asked));
    world.apply_ok(review(1));
    assert_eq!((world.drain(1).state, world.drain(1).evacuated), (DrainState::Done, 1));
}

#[test]
fn drains_need_cluster_version_3_and_leader() {
    let rejection = World::with_version(2).apply_rejected(create_budget("web", ONE_AT_A_TIME));
    assert!(matches!(rejection, Rejection::NeedsClusterVersion { required_version: 3, .. }), "{rejection}");
    let (mut world, vm) = world_with_stopped_vm(RunStrategy::Always);
    let operator = Actor { role: ActorRole::Operator, name: "ada".into() };
    for body in [review(1), evacuate(1, vm, Evacuation::Stop), move_to_host_2(vm)] {
        let answer = world.apply_command(None, operator.clone(), body);
        assert!(matches!(answer.result, Err(Rejection::InternalCommand { .. })), "{answer:?}");
    }
}

#[test]
fn stopped_vm_starts_again_however_drain_ends() {
    let endings: [fn(&mut World, VmUid); 7] = [
        |world, _| _ = world.apply_ok(cancel_drain(1)),
        |world, _| {
            let patch = Box::new(HostPatch { cordoned: Some(false), ..HostPatch::default() });
            world.apply_ok(Body::UpdateHost { host: host_uid(1), patch, expect: ANY });
        },
        |world, _| world.now = world.now.plus(DEADLINE),
        |world, _| world.cluster = start_next_incarnation(&world.cluster, world.now, 0, Incarnation(0)),
        |world, vm| {
            world.set_liveness(host_uid(2), Liveness::Lost);
            world.apply_ok(move_to_host_2(vm));
        },
        |world, vm| {
            world.apply_ok(move_to_host_2(vm));
            world.finish_jobs(false);
        },
        |world, vm| {
            world.apply_ok(move_to_host_2(vm));
            world.apply_ok(cancel_drain(1));
            assert!(world.job("move").is_cancelled && !is_settled(world.drain(1)));
            world.finish_jobs(true);
        },
    ];
    for run in [RunStrategy::Always, RunStrategy::Manual, RunStrategy::RerunOnFailure] {
        for (number, end) in endings.iter().enumerate() {
            let (mut world, vm) = world_with_stopped_vm(run);
            end(&mut world, vm);
            world.apply_ok(review(1));
            assert!(!stays_down(world.current_vm(vm)), "{run}, ending {number}");
            assert_eq!(world.current_vm(vm).spec.run, run);
            assert_eq!(world.drained_vm(1, vm).evacuation, None, "{run}, ending {number}");
        }
    }
}

#[test]
fn removed_host_loses_drain_and_its_vm_starts() {
    let (mut world, vm) = world_with_stopped_vm(RunStrategy::Always);
    world.set_liveness(host_uid(1), Liveness::Lost);
    world.apply_ok(Body::ConfirmDead { host: host_uid(1), expect: ANY });
    world.apply_ok(Body::RemoveHost { host: host_uid(1), never_returns: true, expect: ANY });
    assert!(world.cluster.drains.is_empty());
    assert!(!stays_down(world.current_vm(vm)));
}

#[test]
fn vm_that_its_owner_stops_too_stays_down() {
    for run in [RunStrategy::Always, RunStrategy::Manual] {
        let (mut world, vm) = world_with_stopped_vm(run);
        world.apply_ok(Body::StopVm { vm, force: false, expect: ANY });
        world.apply_ok(cancel_drain(1));
        assert!(stays_down(world.current_vm(vm)), "{run}");
    }
}

#[test]
fn start_by_the_owner_does_not_undo_a_cold_move() {
    let (mut world, vm) = world_with_stopped_vm(RunStrategy::Always);
    let mut before_claims = world.clone();
    world.apply_ok(Body::StartVm { vm, expect: ANY });
    assert!(stays_down(world.current_vm(vm)));
    world.apply_ok(move_to_host_2(vm));

    before_claims.cluster.info.as_mut().unwrap().version = 3;
    crate::apply::apply(&mut before_claims.cluster, &batch_of(Body::StartVm { vm, expect: ANY }));
    assert!(!stays_down(before_claims.current_vm(vm)));
}

fn batch_of(body: Body) -> crate::Batch {
    let command = crate::Command { request: None, actor: berth_model::testing::operator_actor(), body };
    crate::Batch { proposed_at: berth_model::testing::NOW, commands: vec![command] }
}

#[test]
fn evacuation_needs_strategy_and_time() {
    let mut world = World::with_pools();
    let migrates = add_running_vm(&mut world, 1, 1, EvictionStrategy::Migrate, RunStrategy::Always);
    let runs_once = add_running_vm(&mut world, 2, 1, EvictionStrategy::Restart, RunStrategy::Once);
    let stops = add_running_vm(&mut world, 3, 1, EvictionStrategy::Stop, RunStrategy::Always);
    world.apply_ok(start_drain(1));
    world.apply_rejected(evacuate(1, migrates, Evacuation::Stop));
    world.apply_rejected(evacuate(1, runs_once, Evacuation::ColdMove));
    world.now = world.now.plus(DEADLINE);
    world.apply_rejected(evacuate(1, stops, Evacuation::Stop));
    world.apply_ok(review(1));
    assert_eq!((world.drain(1).state, world.drain(1).remaining.len()), (DrainState::Expired, 3));
}

#[test]
fn two_drains_cannot_use_same_room_in_budget() {
    for (strategy, evacuation) in [
        (EvictionStrategy::Restart, Evacuation::ColdMove),
        (EvictionStrategy::Stop, Evacuation::Stop),
        (EvictionStrategy::External, Evacuation::TellOwner),
    ] {
        let mut world = World::with_pools();
        let [first, second] = [1, 2].map(|host| add_running_vm(&mut world, host, host, strategy, RunStrategy::Always));
        for body in [create_budget("web", ONE_AT_A_TIME), start_drain(1), start_drain(2)] {
            world.apply_ok(body);
        }
        world.apply_ok(evacuate(1, first, evacuation));
        assert_eq!(world.apply_rejected(evacuate(2, second, evacuation)), Rejection::PlanOutdated);
        if evacuation == Evacuation::TellOwner {
            assert!(world.cluster.is_owner_told(world.current_vm(first)));
            world.apply_ok(Body::StopVm { vm: first, force: false, expect: ANY });
        }
        world.report_vm_state(1, first, DomainState::Stopped(StopReason::Asked));
        world.apply_ok(review(1));
        assert_eq!(world.apply_rejected(evacuate(2, second, evacuation)), Rejection::PlanOutdated, "{strategy:?}");
    }
}

#[test]
fn budget_rounds_up_and_ignores_vms_stopped_by_owner() {
    let mut world = World::with_pools();
    let vms = [1, 2, 3, 4].map(|n| add_running_vm(&mut world, n, 1, EvictionStrategy::Migrate, RunStrategy::Always));
    world.apply_ok(create_budget("web", BudgetLimit::MinAvailable(VmShare::Percent(60))));
    assert_eq!(budget_status(&world), BudgetStatus { selected: 4, available: 4, disruptions_allowed: 1 });
    world.report_vm_state(1, vms[0], DomainState::Stopped(StopReason::Crashed));
    assert_eq!(budget_status(&world), BudgetStatus { selected: 4, available: 3, disruptions_allowed: 0 });
    assert_eq!(world.cluster.budget_objection(world.current_vm(vms[0])), None, "it is down anyway");
    assert!(world.cluster.budget_objection(world.current_vm(vms[1])).unwrap().contains("default/web"));
    world.apply_ok(Body::StopVm { vm: vms[0], force: false, expect: ANY });
    assert_eq!(budget_status(&world), BudgetStatus { selected: 3, available: 3, disruptions_allowed: 1 });
}

#[test]
fn budgets_are_limited_and_deleted_with_project() {
    let mut world = World::new();
    let create = |number: usize| {
        let object = new_object(&format!("budget-{number}"));
        let (project, vms) = (name("shop"), Selector::default());
        DrainCommand::CreateBudget { uid: object.uid, project, name: object.name, vms, limit: ONE_AT_A_TIME }.into()
    };
    assert!(matches!(world.apply_rejected(create(0)), Rejection::ProjectNotFound { .. }));
    world.apply_ok(create_project_command("shop", []));
    for number in 0..MAX_BUDGETS_PER_PROJECT {
        world.apply_ok(create(number));
    }
    assert!(matches!(world.apply_rejected(create(0)), Rejection::NameTaken { .. }));
    assert!(matches!(world.apply_rejected(create(MAX_BUDGETS_PER_PROJECT)), Rejection::LimitExceeded { .. }));
    world.apply_ok(create_budget("web", ONE_AT_A_TIME));
    world.apply_ok(Body::DeleteProject { name: name("shop"), expect: ANY });
    assert_eq!(world.cluster.budgets.keys().collect::<Vec<_>>(), [&(Name::default_project(), name("web"))]);
}

#[test]
fn eviction_concerns_one_vm_until_host_is_drained() {
    let mut world = World::with_pools();
    let vms = [1, 2].map(|n| add_running_vm(&mut world, n, 1, EvictionStrategy::Stop, RunStrategy::Always));
    let evicted = world.apply_ok(DrainCommand::EvictVm { vm: vms[0] }.into());
    assert_eq!(world.apply_ok(DrainCommand::EvictVm { vm: vms[0] }.into()), evicted);
    assert!(!world.cluster.hosts[&host_uid(1)].spec.cordoned);
    world.apply_rejected(evacuate(1, vms[1], Evacuation::Stop));
    world.apply_ok(evacuate(1, vms[0], Evacuation::Stop));
    world.apply_ok(start_drain(1));
    let evacuations = vms.map(|vm| world.drained_vm(1, vm).evacuation);
    assert_eq!(evacuations, [Some(Evacuation::Stop), None]);
}

#[test]
fn snapshot_keeps_drains_and_budgets() {
    let (mut world, vm) = world_with_stopped_vm(RunStrategy::Always);
    world.apply_ok(create_budget("web", ONE_AT_A_TIME));
    world.apply_ok(move_to_host_2(vm));
    assert!(decode_snapshot(&encode_snapshot(&world.cluster).unwrap()).unwrap() == world.cluster);
}
