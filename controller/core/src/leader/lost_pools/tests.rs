//! The duty together with the rounds of probes, with a clock that the tests control. The guest runs on host 1, and its
//! pool is on NFS 4.

use std::ops::Range;
use std::sync::Arc;

use berth_model::failover::Protection;
use berth_model::storage::{LockRelease, PoolProbe};
use berth_model::testing::{host_uid, name, vm_uid};
use berth_state::Precondition;
use berth_state::testing::World;
use tokio::time::Instant;

use super::*;
use crate::leader::pools::Pools;
use crate::leader::tests::{ScriptedHosts, advance_time};
use crate::leader::{self, AnyDuty};
use crate::testing::Member;

const WAIT: u64 = 10;
/// Seconds until a host answers that it cannot use the pool. With so few hosts, a round then lasts as long as with many.
const SLOW_FAILURE: u64 = 8;
const END: u64 = 900;

fn world_with_guest() -> World {
    let mut world = World::with_failover();
    world.add_protected_vm(1, Protection::On, "nfs", 1);
    world.arm(1);
    let mut settings = world.cluster.failover_settings();
    settings.outages.pool_wait = Some(Millis::seconds(WAIT));
    world.apply_ok(FailoverCommand::Configure { settings, expect: Precondition::default() }.into());
    world
}

/// The second at which the guest is given up, if host 1 and the others cannot use the pool in these seconds.
async fn given_up_at(own: &[Range<u64>], others: Range<u64>) -> Option<u64> {
    let (world, own, start) = (world_with_guest(), own.to_vec(), Instant::now());
    let healthy = world.cluster.clone();
    let answer = move |host, probe: &PoolProbe| {
        let second = start.elapsed().as_secs();
        let is_cut =
            if host == host_uid(1) { own.iter().any(|cut| cut.contains(&second)) } else { others.contains(&second) };
        if is_cut && probe.pool.name == name("nfs") {
            return (PoolOnHost::Unavailable { reason: PoolOnHost::NO_ANSWER.into() }, SLOW_FAILURE);
        }
        let mut state = healthy.pool_on_host(healthy.pool(&probe.pool.name).unwrap(), host).unwrap().clone();
        if let PoolOnHost::Ready { capabilities, .. } = &mut state {
            capabilities.locks = LockRelease::AfterLease;
        }
        (state, 0)
    };
    let duties = |_| {
        let last_uses = LastUses::default();
        vec![AnyDuty::new(Pools::new(last_uses.clone())), AnyDuty::new(LostPools::new(last_uses))]
    };
    let (member, hosts) = (Member::of(world), Arc::new(ScriptedHosts::Pools(Box::new(answer))));
    let leader = tokio::spawn(leader::run(member.cluster_handle.clone(), hosts, duties));
    let mut given_up_at = None;
    for second in 1..END {
        advance_time(1).await;
        if member.committed_state().vms[&vm_uid(1)].is_given_up() {
            given_up_at = Some(second);
            break;
        }
    }
    leader.abort();
    given_up_at
}

#[tokio::test(start_paused = true)]
async fn guest_leaves_a_host_that_has_lost_its_pool_alone() {
    let second = given_up_at(&[30..END], 0..0).await.unwrap();
    assert!((30 + WAIT..70).contains(&second), "{second}");
}

#[tokio::test(start_paused = true)]
async fn guest_stays_if_its_host_is_the_first_to_notice_an_outage_for_all() {
    for lead in 0..15 {
        assert_eq!(given_up_at(&[30..200], 30 + lead..200).await, None, "{lead} s earlier");
    }
}

#[tokio::test(start_paused = true)]
async fn guest_stays_if_its_host_is_the_last_to_get_the_pool_back() {
    assert_eq!(given_up_at(&[30..400], 30..150).await, None);
}

#[tokio::test(start_paused = true)]
async fn guest_leaves_a_host_that_never_gets_the_pool_back() {
    let second = given_up_at(&[30..END], 30..150).await.unwrap();
    assert!((450..500).contains(&second), "{second}");
}

#[tokio::test(start_paused = true)]
async fn host_that_had_the_pool_back_gets_the_usual_wait() {
    let second = given_up_at(&[30..150, 250..END], 30..150).await.unwrap();
    assert!((250 + WAIT..290).contains(&second), "{second}");
}
