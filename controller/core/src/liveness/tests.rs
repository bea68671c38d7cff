//! Tests of the liveness that one leader derives from heartbeats.

use berth_model::host::{Host, Liveness};
use berth_model::testing::{MachineShape, host, host_uid};
use berth_model::{HostUid, Millis};
use berth_state::{Body, Cluster};

use super::{HeartbeatTable, LOST_AFTER, STALL_AFTER, SUSPECT_AFTER};

fn view(hosts: &[(u32, Liveness)]) -> Cluster {
    let mut view = Cluster::default();
    for (number, liveness) in hosts {
        let host = Host { liveness: *liveness, ..host(*number, MachineShape::with_cores(1).inventory()) };
        view.hosts.insert(host.uid(), host.into());
    }
    view
}

fn changed_liveness(bodies: Vec<Body>) -> Vec<(HostUid, Liveness)> {
    let to_change = |body| match body {
        Body::SetLiveness { host, liveness } => (host, liveness),
        other => panic!("{other:?}"),
    };
    bodies.into_iter().map(to_change).collect()
}

/// Checks every second up to `until` and returns the transitions of the last second.
fn check_until(table: &mut HeartbeatTable, view: &Cluster, from: u64, until: u64) -> Vec<(HostUid, Liveness)> {
    let mut last = Vec::new();
    for second in from..=until {
        last = changed_liveness(table.liveness_changes(view, Millis::seconds(second)));
    }
    last
}

const H1: u32 = 1;

#[test]
fn new_leader_gives_every_host_the_full_timeout() {
    let view = view(&[(H1, Liveness::Alive)]);
    let mut table = HeartbeatTable::new(Millis::seconds(100));
    let suspect = 100 + SUSPECT_AFTER.0 / 1000;
    assert_eq!(check_until(&mut table, &view, 100, suspect - 1), []);
    assert_eq!(check_until(&mut table, &view, suspect, suspect), [(host_uid(1), Liveness::Suspect)]);
}

#[test]
fn unheard_hosts_have_time_only_while_many_others_arrive() {
    // Host 1 is dead. Host 2 dies after its first heartbeat.
    let view = view(&[(1, Liveness::Alive), (2, Liveness::Alive)]);
    let suspect_at = |host: u128, arrivals_per_second: u64| {
        let mut table = HeartbeatTable::new(Millis(0));
        table.record(host_uid(2), Millis(0));
        (0..200).find(|&second| {
            for other in 0..second.min(100) * arrivals_per_second {
                table.record(host_uid(u128::from(10 + other)), Millis::seconds(second));
            }
            check_until(&mut table, &view, second, second).contains(&(host_uid(host), Liveness::Suspect))
        })
    };
    assert_eq!(suspect_at(1, 20), Some(109));
    assert_eq!(suspect_at(1, 1), Some(10));
    assert_eq!(suspect_at(2, 20), Some(9));
}

#[test]
fn time_scale_shortens_both_timeouts() {
    let view = view(&[(H1, Liveness::Alive)]);
    let mut table = HeartbeatTable { scale: super::TimeScale { percent: 50 }, ..HeartbeatTable::new(Millis(0)) };
    assert_eq!(check_until(&mut table, &view, 0, 4), []);
    assert_eq!(check_until(&mut table, &view, 5, 29), [(host_uid(1), Liveness::Suspect)]);
    assert_eq!(check_until(&mut table, &view, 30, 30), [(host_uid(1), Liveness::Lost)]);
}

#[test]
fn new_leader_keeps_liveness_until_first_heartbeat() {
    for liveness in [Liveness::Suspect, Liveness::Lost] {
        let view = view(&[(H1, liveness)]);
        let mut table = HeartbeatTable::new(Millis::seconds(100));
        assert_eq!(check_until(&mut table, &view, 100, 120), [], "{liveness}");
        table.record(host_uid(1), Millis::seconds(120));
        assert_eq!(check_until(&mut table, &view, 121, 121), [(host_uid(1), Liveness::Alive)]);
    }
}

#[test]
fn missing_heartbeats_lead_to_suspect_then_lost() {
    let mut table = HeartbeatTable::new(Millis(0));
    table.record(host_uid(1), Millis::seconds(10));
    let suspect = 10 + SUSPECT_AFTER.0 / 1000;
    assert_eq!(check_until(&mut table, &view(&[(H1, Liveness::Alive)]), 10, suspect - 1), []);
    let now = check_until(&mut table, &view(&[(H1, Liveness::Alive)]), suspect, suspect);
    assert_eq!(now, [(host_uid(1), Liveness::Suspect)]);
    let lost = 10 + LOST_AFTER.0 / 1000;
    assert_eq!(check_until(&mut table, &view(&[(H1, Liveness::Suspect)]), suspect + 1, lost - 1), []);
    let now = check_until(&mut table, &view(&[(H1, Liveness::Suspect)]), lost, lost);
    assert_eq!(now, [(host_uid(1), Liveness::Lost)]);
    assert_eq!(check_until(&mut table, &view(&[(H1, Liveness::Lost)]), lost + 1, lost + 9), []);
    table.record(host_uid(1), Millis::seconds(lost + 10));
    let now = check_until(&mut table, &view(&[(H1, Liveness::Lost)]), lost + 10, lost + 10);
    assert_eq!(now, [(host_uid(1), Liveness::Alive)]);
}

#[test]
fn hosts_are_tracked_independently() {
    let view = view(&[(1, Liveness::Alive), (2, Liveness::Alive)]);
    let mut table = HeartbeatTable::new(Millis(0));
    let suspect = SUSPECT_AFTER.0 / 1000;
    for second in 0..=suspect + 1 {
        table.record(host_uid(2), Millis::seconds(second));
        let expected: &[_] = if second >= suspect { &[(host_uid(1), Liveness::Suspect)] } else { &[] };
        assert_eq!(
            changed_liveness(table.liveness_changes(&view, Millis::seconds(second))),
            expected,
            "second {second}"
        );
    }
}

#[test]
fn leader_stall_is_not_counted_as_host_silence() {
    let view = view(&[(H1, Liveness::Alive)]);
    let mut table = HeartbeatTable::new(Millis(0));
    table.record(host_uid(1), Millis::seconds(1));
    assert_eq!(check_until(&mut table, &view, 1, 2), []);
    assert_eq!(check_until(&mut table, &view, 300, 300), [], "the leader was stopped for five minutes");
    let counted = 1 + STALL_AFTER.0 / 1000;
    let left = SUSPECT_AFTER.0 / 1000 - counted;
    assert_eq!(check_until(&mut table, &view, 301, 300 + left - 1), []);
    assert_eq!(check_until(&mut table, &view, 300 + left, 300 + left), [(host_uid(1), Liveness::Suspect)]);
}
