//! Tests of the queue, with a clock that the tests control. No other duty runs, so hosts stay as they are.

use std::sync::Arc;
use std::time::Duration;

use berth_model::mobility::{ClusterMobilitySpec, MigrationLimits, MigrationMethod, MigrationStage};
use berth_model::testing::{MachineShape, host_uid, vm_spec};
use berth_model::{Bytes, VmUid};
use berth_state::Precondition;
use berth_state::testing::World;
use berth_state::testing::migration::{request_migration, stage_report};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::in_memory::SilentHosts;
use crate::leader::{self, AnyDuty};
use crate::ports::ConsensusError;
use crate::testing::{Member, NextResult};

fn add_vm(world: &mut World, number: u32, cpus: u32, host: u32) -> VmUid {
    world.add_running_vm(number, vm_spec(cpus, Bytes::mib(128)), host)
}

fn enqueue(world: &mut World, vm: VmUid, to: Option<u32>, priority: i32) {
    world.now = world.now.plus(Millis(1));
    // Descending, so that the order of UIDs is not that of age.
    let uid = Uid::from_bits(u128::from(u64::MAX - world.cluster.revision.0));
    let (to, priority) = (to.map(|host| host_uid(host.into())), Some(priority));
    let (method, cause) = (MigrationMethod::Live, MigrationCause::Request);
    world.apply_ok(MigrationCommand::Request { uid, vm, to, method, cause, priority }.into());
}

fn set_limits(world: &mut World, per_cluster: u32, per_host: u32) {
    let spec = ClusterMobilitySpec { limits: MigrationLimits { per_cluster, per_host }, ..Default::default() };
    world.apply_ok(MigrationCommand::SetClusterMobility { spec, expect: Precondition::default() }.into());
}

fn lead(world: World) -> Member {
    let member = Member::of(world);
    let duties = |_| vec![AnyDuty::new(MigrationQueue::default())];
    tokio::spawn(leader::run(member.cluster_handle.clone(), Arc::new(SilentHosts), duties));
    member
}

async fn advance(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

fn migration_of(member: &Member, vm: VmUid) -> Arc<Migration> {
    Arc::clone(member.committed_state().last_migration(vm).unwrap())
}

fn state_of(member: &Member, vm: VmUid) -> MigrationState {
    migration_of(member, vm).state
}

/// Lets the hosts lead a booked migration to its end.
fn finish(member: &Member, vm: VmUid) {
    let migration = migration_of(member, vm);
    let number_of = |host| (1..=3).find(|number| host_uid(u128::from(*number)) == host).unwrap();
    let (source, target) = (number_of(migration.source), number_of(migration.target.as_ref().unwrap().host));
    for (host, stage) in [
        (target, MigrationStage::Ready),
        (source, MigrationStage::Sending),
        (source, MigrationStage::Sent),
        (target, MigrationStage::Arrived),
    ] {
        member.commit_through_other_member(stage_report(host, &migration, stage));
    }
}

#[tokio::test(start_paused = true)]
async fn request_is_booked_at_once() {
    let mut world = World::with_migrating_hosts();
    let vm = add_vm(&mut world, 1, 1, 1);
    let member = lead(world);
    advance(60_000).await;
    assert_eq!(member.leader_proposal_count(), 0);
    member.commit_through_other_member(request_migration(Uid::from_bits(1), vm));
    advance(1).await;
    assert_eq!(state_of(&member, vm), MigrationState::Booked);
}

#[tokio::test(start_paused = true)]
async fn queue_is_served_by_priority_then_age() {
    let mut world = World::with_migrating_hosts();
    set_limits(&mut world, 1, 2);
    let vms = [1, 2, 3].map(|number| add_vm(&mut world, number, 1, 1));
    for (vm, priority) in vms.into_iter().zip([5, 5, 9]) {
        enqueue(&mut world, vm, None, priority);
    }
    let member = lead(world);
    advance(1).await;
    assert!(migration_of(&member, vms[1]).message.starts_with("it waits for its turn"));
    for vm in [vms[2], vms[0], vms[1]] {
        let under_way: Vec<_> = member.committed_state().migrations_under_way().map(|one| one.vm).collect();
        assert_eq!(under_way, [vm]);
        advance(MAX_BLOCKED.0 * 2 / 3).await;
        finish(&member, vm);
        advance(10).await;
    }
    let notes = member.proposed_command_names().into_iter().filter(|name| *name == "NoteMigrationWaiting");
    assert_eq!(notes.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn migration_without_a_target_holds_up_no_other() {
    let mut world = World::with_migrating_hosts();
    add_vm(&mut world, 9, 7, 2);
    let [blocked, hopeless, other] = [1, 2, 3].map(|number| add_vm(&mut world, number, 2, 1));
    world.add_host(4, berth_state::testing::migration::migrating_inventory());
    enqueue(&mut world, blocked, Some(2), 9);
    enqueue(&mut world, hopeless, Some(4), 8);
    enqueue(&mut world, other, None, 0);
    world.add_host(4, MachineShape::with_cores(8).inventory());
    let member = lead(world);
    advance(1).await;
    let states = [blocked, hopeless, other].map(|vm| state_of(&member, vm));
    assert_eq!(states, [MigrationState::Queued, MigrationState::Aborted, MigrationState::Booked]);
    assert!(migration_of(&member, hopeless).message.contains("host h4 needs a newer release"));
    let reason = "host h2 has 1 free CPU threads of 8, the VM needs 2";
    assert_eq!(migration_of(&member, blocked).message, reason);
    advance(MAX_BLOCKED.0 - 2000).await;
    assert_eq!(state_of(&member, blocked), MigrationState::Queued);
    advance(4000).await;
    let aborted = migration_of(&member, blocked);
    assert!(aborted.state == MigrationState::Aborted && aborted.message.contains(reason), "{aborted:?}");
}

#[tokio::test(start_paused = true)]
async fn blocked_migration_starts_when_its_host_returns() {
    let mut world = World::with_migrating_hosts();
    let vm = add_vm(&mut world, 1, 1, 1);
    enqueue(&mut world, vm, Some(2), 0);
    world.set_liveness(host_uid(2), Liveness::Suspect);
    let member = lead(world);
    advance(10_500).await;
    assert_eq!(state_of(&member, vm), MigrationState::Queued);
    member.commit_through_other_member(Body::SetLiveness { host: host_uid(2), liveness: Liveness::Alive });
    advance(2 * TICK.0).await;
    assert_eq!(state_of(&member, vm), MigrationState::Booked);
}

#[tokio::test(start_paused = true)]
async fn failed_proposal_is_repeated() {
    let mut world = World::with_migrating_hosts();
    let vm = add_vm(&mut world, 1, 1, 1);
    enqueue(&mut world, vm, None, 0);
    let member = lead(world);
    member.set_next_leader_result(NextResult::Fails(ConsensusError::NoLeader));
    advance(2 * TICK.0).await;
    assert_eq!((member.leader_proposal_count(), state_of(&member, vm)), (2, MigrationState::Booked));
}

#[tokio::test(start_paused = true)]
async fn only_migrations_before_the_copy_time_out() {
    use MigrationState::{Aborting, Booked, Copying, Prepared, Switched};
    for (state, later) in [(Booked, Aborting), (Prepared, Aborting), (Copying, Copying), (Switched, Switched)] {
        let mut world = World::with_migrating_hosts();
        let vm = add_vm(&mut world, 1, 1, 1);
        world.migrate(vm, (1, 2), state);
        let member = lead(world);
        advance(MAX_PREPARATION.0 - 2000).await;
        assert_eq!(state_of(&member, vm), state);
        advance(4000).await;
        assert_eq!(state_of(&member, vm), later);
    }
}

#[tokio::test(start_paused = true)]
async fn silent_host_aborts_a_migration_before_its_switch() {
    use MigrationState::{Aborting, Copying, Switched};
    for (state, host, later) in
        [(Copying, 1, Aborting), (Copying, 2, Aborting), (Copying, 3, Copying), (Switched, 2, Switched)]
    {
        let mut world = World::with_migrating_hosts();
        let vm = add_vm(&mut world, 1, 1, 1);
        world.migrate(vm, (1, 2), state);
        world.set_liveness(host_uid(host), Liveness::Suspect);
        let member = lead(world);
        advance(3000).await;
        assert_eq!((state_of(&member, vm), member.leader_proposal_count()), (later, usize::from(state != later)));
    }
}

#[tokio::test(start_paused = true)]
async fn old_migrations_are_forgotten() {
    let mut world = World::with_migrating_hosts();
    let vm = add_vm(&mut world, 1, 1, 1);
    world.migrate(vm, (1, 2), MigrationState::Done);
    world.pass_time(Millis::seconds(8 * 86_400));
    world.finish_evictions(1);
    let member = lead(world);
    advance(1).await;
    assert!(member.committed_state().mobility.migrations.is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    /// Apply checks limits and resources too, so a booking that it rejects shows a mistake of the queue.
    #[test]
    fn every_migration_ends_without_a_rejected_booking(
        requests in vec((1..=3_u32, prop::option::of(1..=2_u32), 0..3_i32), 1..8),
        per_cluster in 1..4_u32,
        per_host in 1..3_u32,
    ) {
        let mut world = World::with_migrating_hosts();
        set_limits(&mut world, per_cluster, per_host);
        for (number, (host, offset, priority)) in (1..).zip(&requests) {
            let vm = add_vm(&mut world, number, 1, *host);
            enqueue(&mut world, vm, offset.map(|offset| (host + offset - 1) % 3 + 1), *priority);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let member = lead(world);
            for _ in &requests {
                advance(10).await;
                finish(&member, member.committed_state().migrations_under_way().next().unwrap().vm);
            }
            let bookings = member.proposed_command_names().into_iter().filter(|name| *name == "BookMigration");
            assert_eq!((bookings.count(), member.committed_state().active_migrations().count()), (requests.len(), 0));
        });
    }
}
