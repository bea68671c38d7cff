//! Rounds in which every host is asked, as for pools in Ceph and LUNs. Host 1 is the one in question.

use berth_model::testing::host_uid;
use berth_state::testing::World;

use super::*;

const WAIT: Millis = Millis::seconds(10);

fn pool() -> Uid {
    Uid::from_bits(1)
}

/// Each answer is the number of a host, and whether it has the pool.
fn record(losses: &PoolLosses, world: &World, second: u64, answers: &[(u8, bool)]) {
    let to_answer = |(number, has_pool): &(u8, bool)| Answer {
        host: host_uid((*number).into()),
        at: Millis::seconds(second),
        has_pool: *has_pool,
    };
    losses.record_round(&world.cluster, BTreeMap::from([(pool(), answers.iter().map(to_answer).collect())]));
}

/// The second at which the loss has lasted, if only host 1 lacks the pool from second 100 on.
fn due_at(losses: &PoolLosses, world: &World) -> Option<u64> {
    (100..1000).find(|second| {
        record(losses, world, *second, &[(1, false), (2, true)]);
        losses.has_lasted(host_uid(1), pool(), WAIT)
    })
}

#[test]
fn round_in_which_all_hosts_fail_starts_the_longer_wait() {
    for (second_host_has_pool, expected) in [(true, 105), (false, 400)] {
        let (losses, world) = (PoolLosses::default(), World::with_failover());
        record(&losses, &world, 0, &[(1, true), (2, true)]);
        record(&losses, &world, 95, &[(1, false), (2, second_host_has_pool)]);
        assert_eq!(due_at(&losses, &world), Some(expected));
    }
}

#[test]
fn host_that_was_lost_gets_the_longer_wait() {
    for (liveness, expected) in [(Liveness::Suspect, 110), (Liveness::Lost, 400)] {
        let (losses, mut world) = (PoolLosses::default(), World::with_failover());
        record(&losses, &world, 0, &[(1, true), (2, true)]);
        world.set_liveness(host_uid(1), liveness);
        record(&losses, &world, 95, &[(2, true)]);
        world.set_liveness(host_uid(1), Liveness::Alive);
        assert_eq!(due_at(&losses, &world), Some(expected), "{liveness:?}");
    }
}
