//! The first rounds of a new shared pool, with a clock that the tests control.

use berth_model::storage::{PoolKind, PoolSpec};
use berth_model::testing::{host_uid, name};
use berth_state::testing::World;
use berth_state::testing::storage::new_object;
use tokio::time::Instant;

use super::*;
use crate::leader::tests::{ScriptedHosts, advance_time};
use crate::leader::{self, AnyDuty};
use crate::testing::Member;

/// What host 1 has of the pool after the first and the second round, if no host answers a call to write before this second.
async fn states_of_new_pool(writes_from: u64) -> [Option<PoolOnHost>; 2] {
    let (mut world, start) = (World::with_pools(), Instant::now());
    let ready = world.cluster.pool_on_host(world.cluster.pool(&name("nfs")).unwrap(), host_uid(1)).unwrap().clone();
    let kind = PoolKind::SharedDirectory { path: "/mnt/new".into() };
    let spec = PoolSpec { kind, overcommit_percent: 100, preallocates: false, server: None };
    world.apply_ok(StorageCommand::CreatePool { pool: new_object("new"), spec }.into());
    let answer = move |_, probe: &PoolProbe| {
        let is_first_write = probe.pool.name == name("new") && probe.may_initialise;
        (!is_first_write || start.elapsed().as_secs() >= writes_from).then(|| (ready.clone(), 0))
    };
    let (member, hosts) = (Member::of(world), Arc::new(ScriptedHosts::Pools(Box::new(answer))));
    let duties = |_| vec![AnyDuty::new(Pools::default())];
    let leader = tokio::spawn(leader::run(member.cluster_handle.clone(), hosts, duties));
    let state_after = async |seconds| {
        advance_time(seconds).await;
        let view = member.committed_state();
        view.pool_on_host(view.pool(&name("new")).unwrap(), host_uid(1)).cloned()
    };
    let states = [state_after(1).await, state_after(3).await];
    leader.abort();
    states
}

#[tokio::test(start_paused = true)]
async fn host_that_missed_its_turn_to_write_has_not_checked_the_pool() {
    let states = states_of_new_pool(1).await;
    assert!(matches!(states, [None, Some(PoolOnHost::Ready { .. })]), "{states:?}");
}

#[tokio::test(start_paused = true)]
async fn host_that_never_writes_lacks_the_pool_after_the_second_round() {
    let states = states_of_new_pool(u64::MAX).await;
    assert!(matches!(states, [None, Some(PoolOnHost::Unavailable { .. })]), "{states:?}");
}
