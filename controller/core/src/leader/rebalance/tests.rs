//! Tests of rebalancing, on request and automatic. No other duty runs, so migrations stay queued.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use berth_model::mobility::{BudgetLimit, ClusterMobilitySpec, VmShare};
use berth_model::placement::Selector;
use berth_model::testing::{host_uid, name, vm_spec, vm_uid};
use berth_model::{Bytes, Name, Uid};
use berth_state::Precondition;
use berth_state::drains::DrainCommand;
use berth_state::mobility::MigrationCommand;
use berth_state::testing::World;

use super::*;
use crate::in_memory::SilentHosts;
use crate::leader::tests::ScriptedHosts;
use crate::leader::{self, AnyDuty};
use crate::testing::{Member, caller_with_request_id};

/// VMs with two of a host's eight CPUs each, on the hosts with these numbers.
fn world_with_vms(hosts: &[u32], rebalance: RebalanceMode, busy_cpu_percent: Option<u32>) -> World {
    let mut world = World::with_migrating_hosts();
    for (number, host) in (1..).zip(hosts) {
        world.add_running_vm(number, vm_spec(2, Bytes::mib(128)), *host);
    }
    let spec = ClusterMobilitySpec { rebalance, busy_cpu_percent, ..ClusterMobilitySpec::default() };
    world.apply_ok(MigrationCommand::SetClusterMobility { spec, expect: Precondition::default() }.into());
    world
}

fn lead(world: World, hosts: impl crate::ports::Hosts) -> Member {
    let member = Member::of(world);
    tokio::spawn(leader::run(member.cluster_handle.clone(), Arc::new(hosts), |_| {
        vec![AnyDuty::new(Rebalance::default())]
    }));
    member
}

async fn advance_minutes(minutes: u64) {
    tokio::time::sleep(Duration::from_secs(minutes * 60)).await;
}

fn queued_vms(member: &Member) -> Vec<VmUid> {
    let state = member.committed_state();
    assert!(state.active_migrations().all(|migration| migration.cause == MigrationCause::Rebalance));
    state.active_migrations().map(|migration| migration.vm).collect()
}

#[tokio::test(start_paused = true)]
async fn automatic_move_waits_for_rest_and_confirmation() {
    let member = lead(world_with_vms(&[1, 1], RebalanceMode::Automatic, None), SilentHosts);
    advance_minutes(6).await;
    assert!(member.committed_state().move_proposals.is_empty(), "the VMs rest");
    advance_minutes(13).await;
    assert_eq!((member.committed_state().move_proposals.len(), queued_vms(&member)), (1, vec![]));
    advance_minutes(2).await;
    assert_eq!(queued_vms(&member), [vm_uid(1)]);
    advance_minutes(60).await;
    assert_eq!(queued_vms(&member), [vm_uid(1)], "the second VM does not follow the first");
}

#[tokio::test(start_paused = true)]
async fn requested_rebalancing_respects_budgets() {
    let mut world = world_with_vms(&[1, 1, 1, 1], RebalanceMode::Manual, None);
    let (uid, project, limit) =
        (Uid::from_bits(1), Name::default_project(), BudgetLimit::MaxUnavailable(VmShare::Count(1)));
    world.apply_ok(
        DrainCommand::CreateBudget { uid, project, name: name("all"), vms: Selector::default(), limit }.into(),
    );
    let member = lead(world, SilentHosts);
    advance_minutes(61).await;
    assert_eq!(queued_vms(&member), []);
    let rebalance = async |id| member.cluster_handle.rebalance_now(&caller_with_request_id(id, 1)).await.unwrap();
    let first = rebalance(1000).await;
    let ([uid], [(_, reason)]) = (&first.migrations[..], &first.skipped[..]) else { panic!("{first:?}") };
    assert_eq!(first.view.mobility.migrations[uid].requested_host, Some(first.view.move_proposals[0].to));
    assert!(reason.contains("disruption budget default/all"), "{reason}");
    let other = rebalance(2000).await;
    assert_eq!((other.migrations.len(), other.skipped.len()), (0, 2));
    let reason = "it was cancelled".into();
    member.commit_through_other_member(MigrationCommand::Abort { migration: *uid, reason }.into());
    assert_eq!((rebalance(1000).await.migrations, queued_vms(&member)), (vec![*uid], vec![]), "a repetition");
}

#[tokio::test(start_paused = true)]
async fn host_is_relieved_only_while_it_stays_busy() {
    for (idle_every, expected) in [(4, vec![]), (u64::MAX, vec![vm_uid(1)])] {
        let count = AtomicU64::new(1);
        let hosts = ScriptedHosts::CpuUse(Box::new(move |host| {
            let is_busy = host == host_uid(1) && !count.fetch_add(1, Ordering::Relaxed).is_multiple_of(idle_every);
            let total = if is_busy { 7900 } else { 3000 };
            CpuUse { capacity: 8000, total, by_vm: [(vm_uid(1), 2000)].into() }
        }));
        let member = lead(world_with_vms(&[1, 2, 3], RebalanceMode::Automatic, Some(80)), hosts);
        advance_minutes(31).await;
        assert_eq!(queued_vms(&member), expected);
    }
}
