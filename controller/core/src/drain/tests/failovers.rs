//! A host dies during a drain.

use berth_model::failover::{FenceProof, Protection};
use berth_state::testing::network::set_app;

use super::emptiness::tied_spec;
use super::*;
use crate::failover::forecast::next_host;

#[test]
fn vm_of_a_dead_target_goes_ahead_of_its_companion_again() {
    let mut rig = Rig::with_hosts(3);
    let (first, second) = (rig.world.add_running_vm(1, tied_spec(), 2), rig.world.add_running_vm(2, tied_spec(), 1));
    for body in [set_app(first, "pair"), set_app(second, "pair"), create_budget("pair", ONE_AT_A_TIME), start_drain(1)]
    {
        rig.world.apply_ok(body);
    }
    let lost = [host_uid(2)].into();
    let forecast = berth_planner::simulate_failover(&rig.world.cluster, &mut PlannerIndex::default(), &lost, |_| true);
    assert_eq!(forecast.moved, [(first, host_uid(3))]);
    rig.world.confirm_dead(2);
    rig.place_pending_vms();
    rig.world.report_running(3, first);
    rig.lead();
    rig.complete_migration(second);
    assert_eq!([rig.host_of(first), rig.host_of(second)], [3, 3]);
}

#[test]
fn failover_ends_a_cold_move_as_forecast() {
    let mut rig = Rig { world: World::with_failover(), uid_count: Cell::new(1000) };
    let vm = rig.world.add_protected_vm(1, Protection::On, "nfs", 1);
    let spec = rig.world.current_vm(vm).spec.clone();
    let mobility = VmMobility { eviction: EvictionStrategy::Restart, ..spec.mobility };
    rig.world.apply_ok(Body::SetVmMobility { vm, mobility, machine: spec.machine, expect: Precondition::default() });
    rig.world.arm(1);
    let plan = crate::drain::plan(&rig.world.cluster, &rig.world.cluster.hosts[&host_uid(1)], &[]);
    assert_eq!(plan.duration, Millis(spec.grace.0 + 2000), "there is nothing to copy");
    rig.world.apply_ok(start_drain(1));
    rig.lead();
    assert!(rig.world.current_vm(vm).power.off);
    let promised = next_host(&rig.world.cluster, rig.world.current_vm(vm), &[], rig.world.now).unwrap();
    let fence = rig.world.begin_fence(1, FenceProof::Lease);
    rig.world.apply_ok(fence);
    rig.place_pending_vms();
    assert_eq!(rig.world.current_assignment(vm).host, promised);
    assert!(!rig.world.current_vm(vm).power.off);
    assert_eq!(rig.world.drain(1).state, DrainState::Done);
}
