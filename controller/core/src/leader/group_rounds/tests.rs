//! The duty with a clock that the tests control. The tests take the turns themselves.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use berth_model::Revision;
use berth_model::storage::{GroupChange, PoolKind, PoolSpec, VolumeGroup};
use berth_model::testing::{host_uid, name, volume_uid};
use berth_state::storage::VolumeContent;
use berth_state::testing::World;
use berth_state::testing::storage::{POOL_CAPACITY, create_volume_in, new_object};
use berth_state::{Body, Cluster, Precondition};

use super::*;
use crate::leader::tests::ScriptedHosts;
use crate::leader::{self, AnyDuty};
use crate::ports::ConsensusError;
use crate::testing::{Member, NextResult};

fn group(cluster: &Cluster) -> &VolumeGroup {
    &cluster.pool(&name("array")).unwrap().group
}

fn body(command: GroupCommand) -> Body {
    StorageCommand::Group { pool: new_object("array").uid, command }.into()
}

fn begin_turn(change: GroupChange) -> Body {
    body(GroupCommand::BeginTurn { host: host_uid(1), change })
}

fn end_turn(cluster: &Cluster) -> Body {
    body(GroupCommand::EndTurn { number: group(cluster).turn.as_ref().unwrap().number, failure: None })
}

fn make_last_change(world: &mut World) {
    world.apply_ok(begin_turn(group(&world.cluster).changes.last().unwrap().clone()));
    world.apply_ok(end_turn(&world.cluster));
}

/// Creates a volume and deletes it.
fn retire_volume(world: &mut World, number: u32) {
    world.apply_ok(create_volume_in(number, "array", VolumeContent::Spec));
    make_last_change(world);
    world.finish_jobs(true);
    world.apply_ok(Body::DeleteVolume { volume: volume_uid(number.into()), expect: Precondition::default() });
    world.finish_jobs(true);
    make_last_change(world);
}

fn world_with_group() -> World {
    let mut world = World::with_pools();
    let kind = PoolKind::SharedLvm { devices: vec!["lun-3".into()] };
    let spec = PoolSpec { kind, overcommit_percent: 100, preallocates: false, server: None };
    world.apply_ok(StorageCommand::CreatePool { pool: new_object("array"), spec }.into());
    make_last_change(&mut world);
    for host in 1..=2 {
        world.set_release(host, "0.4.0");
        world.note_pools(host, POOL_CAPACITY);
    }
    world
}

/// Returns the erasures that hosts get, each by its last turn.
fn start_duty(member: &Member) -> Arc<Mutex<Vec<Revision>>> {
    let erasures = Arc::new(Mutex::new(Vec::new()));
    let received = Arc::clone(&erasures);
    let hosts = ScriptedHosts::Tasks(Box::new(move |task| {
        if let Work::Group { work: GroupWork::Erase { up_to }, .. } = task.work {
            received.lock().unwrap().push(up_to);
        }
        Ok(TaskStatus::Ended(JobResult::Done))
    }));
    let duties = |_| vec![AnyDuty::new(GroupRounds::default())];
    tokio::spawn(leader::run(member.cluster_handle.clone(), Arc::new(hosts), duties));
    erasures
}

#[tokio::test(start_paused = true)]
async fn volumes_are_not_erased_again_while_their_removal_may_be_committed() {
    let mut world = world_with_group();
    retire_volume(&mut world, 1);
    let turn = group(&world.cluster).retired_in.unwrap();
    let member = Member::of(world);
    member.set_next_leader_result(NextResult::Fails(ConsensusError::OutcomeUnknown("no majority".into())));
    let erasures = start_duty(&member);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(*erasures.lock().unwrap(), [turn]);
    assert_eq!(group(&member.committed_state()).changes, [GroupChange::Remove(turn)]);
}

#[tokio::test(start_paused = true)]
async fn erasure_waits_until_the_volumes_of_the_last_round_are_removed() {
    let mut world = world_with_group();
    retire_volume(&mut world, 1);
    let first = group(&world.cluster).retired_in.unwrap();
    world.apply_ok(body(GroupCommand::NoteErased(first)));
    retire_volume(&mut world, 2);
    let second = group(&world.cluster).retired_in.unwrap();

    let member = Member::of(world);
    let erasures = start_duty(&member);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(*erasures.lock().unwrap(), []);

    member.commit_through_other_member(begin_turn(GroupChange::Remove(first)));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(*erasures.lock().unwrap(), [], "the turn has not ended");

    member.commit_through_other_member(end_turn(&member.committed_state()));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(*erasures.lock().unwrap(), [second]);
    assert_eq!(group(&member.committed_state()).changes, [GroupChange::Remove(second)]);
}
