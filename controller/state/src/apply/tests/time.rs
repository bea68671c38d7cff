//! Wrong clocks, and the correction of entry time.

use berth_model::access::Right;
use berth_model::credential::TokenPurpose;
use berth_model::testing::{NOW, host_uid, name, vm_spec};
use berth_model::{Bytes, Incarnation, Millis, Moment, Timestamp};

use super::accounts::{grant, operator_bo, world_with_accounts};
use crate::failover::FailoverCommand;
use crate::restore::start_next_incarnation;
use crate::testing::drain::{DEADLINE, start_drain};
use crate::testing::{World, create_project_command};
use crate::time::{CHECK_INTERVAL, SETTLING_TIME};
use crate::{Body, Precondition, UnfencedReason};

const HOUR: Millis = Millis::seconds(3600);
const IN_A_MONTH: Timestamp = NOW.plus(Millis::seconds(30 * 86_400));

/// All clocks show this time, and the leader commits it.
fn check_at(world: &mut World, now: Timestamp) {
    world.now = now;
    world.apply_ok(Body::CheckTime { now, is_steady: true });
}

fn create_token(world: &mut World, token: &str, lifetime: Millis) {
    let purpose = TokenPurpose::JoinHosts { count: 1, used_by: Vec::new() };
    let (uid, expires_at) = (token.parse().unwrap(), world.now.plus(lifetime));
    world.apply_ok(Body::CreateToken { uid, name: name(token), secret_hash: [1; 32], expires_at, purpose });
}

fn expiries(world: &World) -> Vec<(&str, Timestamp)> {
    world.cluster.tokens.iter().map(|(name, token)| (name.as_str(), token.expires_at)).collect()
}

#[test]
fn jump_is_confirmed_after_a_day() {
    let mut world = World::new();
    check_at(&mut world, NOW.plus(CHECK_INTERVAL));
    assert_eq!(world.cluster.certain_time(), world.now);
    let mut now = IN_A_MONTH;
    while now < IN_A_MONTH.plus(SETTLING_TIME) {
        check_at(&mut world, now);
        assert!(world.cluster.certain_time() == NOW.plus(CHECK_INTERVAL) && !world.cluster.time.confirms(now));
        now = now.plus(HOUR);
    }
    check_at(&mut world, now);
    assert!(world.cluster.certain_time() == now && world.cluster.time.confirms(now));
}

#[test]
fn tokens_outlast_a_clock_that_was_ahead() {
    let mut world = World::new();
    create_token(&mut world, "earlier", HOUR);
    check_at(&mut world, IN_A_MONTH);
    create_token(&mut world, "meanwhile", HOUR);
    check_at(&mut world, NOW);
    assert_eq!(world.cluster.last_entry_time, NOW);
    assert_eq!(expiries(&world), [("earlier", NOW.plus(HOUR)), ("meanwhile", NOW.plus(HOUR))]);
}

#[test]
fn clock_that_is_behind_revives_no_token() {
    let mut world = World::new();
    create_token(&mut world, "short", CHECK_INTERVAL);
    check_at(&mut world, NOW.plus(HOUR));
    check_at(&mut world, NOW);
    assert_eq!(expiries(&world), []);
}

#[test]
fn suspension_and_drain_keep_their_length() {
    let suspend = Body::from(FailoverCommand::Suspend { duration: Some(HOUR) });
    let mut world = World::with_failover();
    world.add_running_vm(9, vm_spec(1, Bytes::mib(64)), 1);
    world.apply_ok(suspend.clone());
    check_at(&mut world, NOW.plus(Millis::seconds(1800)));
    check_at(&mut world, NOW);
    assert_eq!(world.cluster.failover_suspended_until(), Some(NOW.plus(HOUR)), "it began before the jump");
    check_at(&mut world, IN_A_MONTH);
    world.apply_ok(suspend);
    world.apply_ok(start_drain(1));
    check_at(&mut world, NOW.plus(HOUR));
    assert_eq!(world.cluster.failover_suspended_until(), Some(world.now.plus(HOUR)));
    assert_eq!(world.drain(1).deadline, world.now.plus(DEADLINE));
}

#[test]
fn history_follows_the_log_when_time_is_set_back() {
    let mut world = world_with_accounts([grant("viewer", Some("shop"))]);
    let recreate = |world: &mut World| {
        world.apply_ok(Body::DeleteProject { name: name("shop"), expect: Precondition::default() });
        let earlier = Moment { time: world.now, revision: world.cluster.revision };
        world.apply_ok(create_project_command("shop", []));
        let (add_grants, expect) = ([grant("viewer", Some("shop"))].into(), Precondition::default());
        world.apply_ok(Body::UpdateAccount { name: name("bo"), add_grants, remove_grants: [].into(), expect });
        earlier
    };
    let may_read =
        |world: &World, then| world.cluster.may_read_history(&operator_bo(), Right::VmRead, &name("shop"), then);
    check_at(&mut world, IN_A_MONTH);
    let in_the_future = recreate(&mut world);
    check_at(&mut world, NOW);
    assert!(may_read(&world, Moment { time: NOW, revision: world.cluster.revision }));
    recreate(&mut world);
    assert!(!may_read(&world, in_the_future));
}

#[test]
fn restore_knows_vms_from_the_future() {
    let mut world = World::with_pools();
    check_at(&mut world, IN_A_MONTH);
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    check_at(&mut world, NOW);
    let restored = start_next_incarnation(&world.cluster, NOW, 0, Incarnation::default());
    let reason = restored.unfenced_reason(vm);
    assert!(matches!(reason, Some(UnfencedReason::AwaitingReport(host)) if host.uid() == host_uid(1)));
}
