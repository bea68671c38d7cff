//! The duty together with the rounds of probes, with a clock that the tests control. The guest runs on host 1, and its
//! pool is on NFS 4.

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

/// What the hosts answer, between the two seconds of each pair.
#[derive(Clone, Copy, Default)]
struct Outage {
    /// Host 1 cannot use the pool.
    own: &'static [(u64, u64)],
    /// The other hosts cannot use it.
    others: (u64, u64),
    /// The hosts with these numbers answer no call.
    unreachable: (&'static [u64], (u64, u64)),
}

impl Outage {
    fn answer(self, healthy: &Cluster, second: u64, host: HostUid, probe: &PoolProbe) -> Option<(PoolOnHost, u64)> {
        let is_now = |(from, to): &(u64, u64)| (*from..*to).contains(&second);
        let (numbers, time) = self.unreachable;
        if is_now(&time) && numbers.iter().any(|number| host_uid((*number).into()) == host) {
            return None;
        }
        let is_cut = if host == host_uid(1) { self.own.iter().any(is_now) } else { is_now(&self.others) };
        if is_cut && probe.pool.name == name("nfs") {
            return Some((PoolOnHost::Unavailable { reason: PoolOnHost::NO_ANSWER.into() }, SLOW_FAILURE));
        }
        let mut state = healthy.pool_on_host(healthy.pool(&probe.pool.name).unwrap(), host).unwrap().clone();
        if let PoolOnHost::Ready { capabilities, .. } = &mut state {
            capabilities.locks = LockRelease::AfterLease;
        }
        Some((state, 0))
    }

    /// The second at which the guest is given up.
    async fn given_up_at(self) -> Option<u64> {
        let (world, start) = (world_with_guest(), Instant::now());
        let healthy = world.cluster.clone();
        let answer = move |host, probe: &PoolProbe| self.answer(&healthy, start.elapsed().as_secs(), host, probe);
        let duties = |_| {
            let losses = PoolLosses::default();
            vec![AnyDuty::new(Pools::new(losses.clone())), AnyDuty::new(LostPools::new(losses))]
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
}

#[tokio::test(start_paused = true)]
async fn guest_leaves_a_host_that_has_lost_its_pool_alone() {
    let second = Outage { own: &[(30, END)], ..Outage::default() }.given_up_at().await.unwrap();
    assert!((30 + WAIT..70).contains(&second), "{second}");
}

#[tokio::test(start_paused = true)]
async fn guest_stays_if_its_host_is_the_first_to_notice_an_outage_for_all() {
    for lead in 0..15 {
        let outage = Outage { own: &[(30, 200)], others: (30 + lead, 200), ..Outage::default() };
        assert_eq!(outage.given_up_at().await, None, "{lead} s earlier");
    }
}

#[tokio::test(start_paused = true)]
async fn guest_stays_if_its_host_is_the_last_to_get_the_pool_back() {
    // The state keeps the last answer of a host that cannot be asked.
    for unreachable in [(&[][..], (0, 0)), (&[3], (20, END)), (&[1, 2, 3], (30, 150))] {
        let outage = Outage { own: &[(30, 400)], others: (30, 150), unreachable };
        assert_eq!(outage.given_up_at().await, None, "{unreachable:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn guest_leaves_a_host_that_never_gets_the_pool_back() {
    let second = Outage { own: &[(30, END)], others: (30, 150), ..Outage::default() }.given_up_at().await.unwrap();
    assert!((450..510).contains(&second), "{second}");
}

#[tokio::test(start_paused = true)]
async fn host_that_had_the_pool_back_gets_the_usual_wait() {
    let outage = Outage { own: &[(30, 150), (250, END)], others: (30, 150), ..Outage::default() };
    let second = outage.given_up_at().await.unwrap();
    assert!((250 + WAIT..290).contains(&second), "{second}");
}

#[tokio::test(start_paused = true)]
async fn new_leader_cannot_know_that_a_loss_is_the_hosts_own() {
    let second = Outage { own: &[(0, END)], ..Outage::default() }.given_up_at().await.unwrap();
    assert!((300..350).contains(&second), "{second}");
}

#[tokio::test(start_paused = true)]
async fn guest_is_not_given_up_for_an_old_answer() {
    let outage = Outage { own: &[(30, 45)], unreachable: (&[1], (45, END)), ..Outage::default() };
    assert_eq!(outage.given_up_at().await, None);
}
