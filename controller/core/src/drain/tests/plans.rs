//! Plans of drains, and the admission of their requests.

use berth_model::host::Liveness;
use berth_model::mobility::DrainPlan;
use berth_model::placement::Selector;

use super::*;
use crate::admit::{self, BudgetRequest, HostTarget, Target};
use crate::drain::{Voter, plan};

fn plan_of(rig: &Rig, voters: &[Voter]) -> DrainPlan {
    plan(&rig.world.cluster, &rig.world.cluster.hosts[&host_uid(1)], voters)
}

/// Controllers on the machines of the hosts with these numbers.
fn voters_on<const COUNT: usize>(hosts: [u8; COUNT]) -> [Voter; COUNT] {
    hosts.map(|host| Voter { name: format!("c{host}"), ips: vec![[10, 0, 0, host].into()], is_reachable: true })
}

#[test]
fn plan_shows_way_target_and_reason_of_each_vm() {
    let mut rig = Rig::with_hosts(2);
    rig.add_vm(1, 1, EvictionStrategy::Migrate);
    rig.add_vm(2, 1, EvictionStrategy::Restart);
    rig.add_vm(3, 1, EvictionStrategy::Stop);
    let stopped = rig.add_vm(4, 1, EvictionStrategy::Migrate);
    rig.add_vm(5, 1, EvictionStrategy::MigrateOrRestart);
    rig.world.apply_ok(Body::StopVm { vm: stopped, force: false, expect: Precondition::default() });
    rig.report_stopped(stopped);
    let ways = |plan: &DrainPlan| plan.vms.iter().map(|vm| vm.evacuation).collect::<Vec<_>>();
    let [live, cold, stop] = [Evacuation::LiveMigration, Evacuation::ColdMove, Evacuation::Stop].map(Some);
    let plan = plan_of(&rig, &[]);
    assert_eq!(ways(&plan), [live, cold, stop, live]);
    assert_eq!(plan.vms[0].target.as_ref().unwrap().1.as_str(), "h2");
    assert!(plan.warnings[0].starts_with("stopped VMs stay on host h1"), "{:?}", plan.warnings);

    // Like a host of release 0.2.
    rig.world.add_host(2, MachineShape::with_cores(8).inventory());
    let plan = plan_of(&rig, &[]);
    assert_eq!(ways(&plan), [None, cold, stop, cold]);
    assert!(plan.vms[0].reason.contains("h2") && plan.vms[0].reason == plan.vms[3].reason, "{plan:?}");
}

#[test]
fn plan_says_what_follows_when_an_owner_does_not_answer() {
    let mut rig = Rig::with_hosts(2);
    rig.add_vm(1, 1, EvictionStrategy::External);
    let plan = plan_of(&rig, &[]);
    assert!(plan.vms[0].reason.contains("--migrate-external-after"), "{plan:?}");
}

#[test]
fn plan_gives_free_capacity_only_once() {
    let mut rig = Rig::with_hosts(2);
    for number in [1, 2] {
        rig.add_vm(number, 1, EvictionStrategy::Migrate);
    }
    rig.cordon(1);
    for filler in 10.. {
        if plan_of(&rig, &[]).vms[1].evacuation.is_none() {
            break;
        }
        rig.world.add_vm(filler, vm_spec(1, Bytes::mib(64)));
        rig.place_pending_vms();
    }
    assert_eq!(plan_of(&rig, &[]).vms[0].evacuation, Some(Evacuation::LiveMigration));
}

#[test]
fn budget_makes_plan_longer() {
    let mut rig = Rig::with_hosts(2);
    for number in 1..=4 {
        rig.add_vm(number, 1, EvictionStrategy::Migrate);
    }
    let each = plan_of(&rig, &[]).vms[0].duration.0;
    assert_eq!(plan_of(&rig, &[]).duration, Millis(2 * each));
    rig.world.apply_ok(create_budget("web", ONE_AT_A_TIME));
    assert_eq!(plan_of(&rig, &[]).duration, Millis(4 * each));
    rig.world.apply_ok(create_budget("all", BudgetLimit::MinAvailable(VmShare::Percent(100))));
    assert!(plan_of(&rig, &[]).vms.iter().all(|vm| vm.evacuation.is_none() && vm.reason.contains("default/all")));
}

#[test]
fn plan_warns_if_majority_needs_the_machine() {
    let mut rig = Rig::with_hosts(3);
    let warning = |rig: &Rig, voters: &[Voter]| plan_of(rig, voters).warnings.concat();
    assert_eq!(warning(&rig, &voters_on([1, 2, 3])), "");
    assert_eq!(warning(&rig, &voters_on([2])), "");
    assert!(warning(&rig, &voters_on([1])).contains("0 of 1 controllers are left and 1 are needed"));
    let mut one_silent = voters_on([1, 2, 9]);
    one_silent[2].is_reachable = false;
    assert!(warning(&rig, &one_silent).contains("c9 does not respond"));
    rig.world.apply_ok(start_drain(2));
    assert!(warning(&rig, &voters_on([1, 2, 3])).contains("host h2, which is drained"));
    assert_eq!(warning(&rig, &voters_on([1, 2, 3, 8, 9])), "");
    rig.world.set_liveness(host_uid(3), Liveness::Lost);
    assert!(warning(&rig, &voters_on([1, 2, 3, 8, 9])).contains("host h3, which sends no heartbeats"));
}

#[test]
fn invalid_deadline_and_percentage_are_rejected() {
    let (rig, host) = (Rig::with_hosts(1), HostTarget { name: "h1".into(), ..HostTarget::default() });
    for deadline in [Millis(0), Millis(u64::MAX)] {
        assert_eq!(admit::start_drain(&rig.world.cluster, &host, Some(deadline), 1).unwrap_err().code, "BE-2070");
    }
    let request = BudgetRequest { vms: Selector::default(), limit: BudgetLimit::MinAvailable(VmShare::Percent(101)) };
    assert_eq!(admit::create_budget(&Target::named("", "web"), &request, 1).unwrap_err().code, "BE-2071");
}
