//! Tests of the reasons for which a run fails.

use berth_linearizability::Operation;

use super::*;

const SECOND: Timestamp = 1_000_000_000;

fn record(called: Timestamp, at: Timestamp, input: Input, output: Output, revision: u64) -> Record {
    let outcome = Outcome::Answered { at, output };
    let operation = Operation { client: 1, invoked_at: called, input, outcome };
    Record { key: 0, on_follower: false, operation, revision: Some(revision) }
}

fn write(called: Timestamp, at: Timestamp, value: u64, version: u64) -> Record {
    record(called, at, Input::Write(value), Output::Changed { version }, version)
}

fn read(called: Timestamp, at: Timestamp, value: u64, version: u64, revision: u64) -> Record {
    record(called, at, Input::Read, Output::Seen { value, version }, revision)
}

fn unanswered_write(value: u64) -> Record {
    let operation = Operation { client: 1, invoked_at: 0, input: Input::Write(value), outcome: Outcome::Unknown };
    Record { key: 0, on_follower: false, operation, revision: None }
}

fn window(started_at: Timestamp, ended: Timestamp, healed: Timestamp) -> FaultWindow {
    FaultWindow {
        kind: FaultKind::PauseMember,
        details: "c1".into(),
        started_at,
        ended_at: ended,
        recovered_at: healed,
        no_effect_reason: None,
        manual_recovery: None,
    }
}

fn plan() -> Plan {
    Plan { min_operations: 2, kinds: vec![FaultKind::PauseMember], keys: 1, ..Plan::new(1, Duration::from_secs(1)) }
}

fn report(windows: &[FaultWindow], records: Vec<Record>, terms: &LeadersByTerm) -> Report {
    check_history(&plan(), windows, History { records, ..History::default() }, terms)
}

fn one_term() -> LeadersByTerm {
    LeadersByTerm::from([(1, ("c1".into(), 0))])
}

fn valid_records() -> Vec<Record> {
    let on_follower = Record { on_follower: true, ..read(6, 7, 1, 10, 10) };
    vec![write(1, 5, 1, 10), on_follower]
}

#[test]
fn clean_run_has_no_failures() {
    let report = report(&[window(2, 8, 9)], valid_records(), &one_term());
    assert_eq!(report.failures(&plan()), Vec::<String>::new());
    assert_eq!(report.fault_stats[&FaultKind::PauseMember], FaultStats { times: 1, operations: 2 });
}

#[test]
fn missed_or_idle_fault_fails_the_run() {
    let missed = FaultWindow { no_effect_reason: Some("not noticed".into()), ..window(2, 8, 9) };
    for windows in [vec![], vec![missed], vec![window(20, 30, 31)]] {
        let failures = report(&windows, valid_records(), &one_term()).failures(&plan());
        assert!(matches!(&failures[..], [only] if only.starts_with("frozen: injected")), "{failures:?}");
    }
}

#[test]
fn too_few_operations_or_follower_reads_fail_the_run() {
    let windows = [window(2, 8, 9)];
    let mut records = valid_records();
    records[1].on_follower = false;
    let failures = report(&windows, records, &one_term()).failures(&plan());
    assert!(matches!(&failures[..], [only] if only.starts_with("only 0 of 2 operations are reads")), "{failures:?}");
    let more = Plan { min_operations: 3, ..plan() };
    let failures = report(&windows, valid_records(), &one_term()).failures(&more);
    assert_eq!(failures, ["2 operations were completed, but 3 are required"]);
}

#[test]
fn only_unprovoked_leader_changes_are_reported() {
    let windows = [window(10 * SECOND, 12 * SECOND, 14 * SECOND)];
    let changed = |at| LeadersByTerm::from([(1, ("c1".to_owned(), 0)), (2, ("c2".to_owned(), at))]);
    for (at, expected) in [(9, 1), (10, 0), (13, 0), (15, 0), (16, 1)] {
        assert_eq!(unexplained_leader_changes(&windows, &changed(at * SECOND)).len(), expected, "at {at} s");
    }
    assert_eq!(unexplained_leader_changes(&windows, &changed(9 * SECOND)), ["c2 in term 2 at 9000 ms"]);
}

#[test]
fn revisions_out_of_order_are_detected() {
    let elsewhere = |record: Record| Record { key: 1, ..record };
    assert_eq!(
        find_revision_order_errors(&[write(1, 5, 1, 10), elsewhere(read(6, 7, 0, 2, 10))]),
        Vec::<String>::new()
    );
    assert_eq!(
        find_revision_order_errors(&[write(1, 5, 1, 10), elsewhere(read(5, 7, 0, 2, 9))]),
        Vec::<String>::new(),
        "concurrent"
    );
    assert_eq!(
        find_revision_order_errors(&[write(1, 5, 1, 10), elsewhere(read(6, 7, 0, 2, 9))]).len(),
        1,
        "stale read"
    );
    assert_eq!(
        find_revision_order_errors(&[write(1, 5, 1, 10), elsewhere(write(6, 7, 2, 10))]).len(),
        2,
        "revision used twice"
    );
}

#[test]
fn lost_acknowledged_write_is_detected() {
    let ends_with = |value, version| read(90, 91, value, version, version);
    let wrong = |records: &[Record]| find_lost_changes(records, 1);
    assert_eq!(wrong(&[write(1, 5, 1, 10), write(6, 7, 2, 11), ends_with(2, 11)]), Vec::<String>::new());
    assert_eq!(wrong(&[write(1, 5, 1, 10), unanswered_write(3), ends_with(3, 12)]), Vec::<String>::new());
    assert_eq!(wrong(&[write(1, 5, 1, 10), write(6, 7, 2, 11), ends_with(1, 10)]).len(), 1, "a newer write is lost");
    assert_eq!(wrong(&[write(1, 5, 1, 10), ends_with(7, 12)]).len(), 1, "no client wrote the value");
    assert_eq!(wrong(&[write(1, 5, 1, 10)]).len(), 1, "no final read");
}

#[test]
fn non_linearizable_history_fails_the_run() {
    let mut records = valid_records();
    records.push(read(8, 9, 0, 0, 10));
    records.push(read(10, 11, 1, 10, 10));
    let report = report(&[window(2, 8, 9)], records, &one_term());
    assert_eq!(report.not_linearizable.len(), 1, "{report}");
    assert!(report.not_linearizable[0].contains("key 0 is not linearizable"), "{:?}", report.not_linearizable);
}

#[test]
fn manual_recovery_is_reported() {
    let helped = FaultWindow { manual_recovery: Some("c1 was restarted".into()), ..window(2, 8, 9) };
    let report = report(&[helped], valid_records(), &one_term());
    assert_eq!(report.manual_recoveries, ["frozen (c1): c1 was restarted"]);
    assert!(report.to_string().contains("recovered only with help: frozen (c1)"), "{report}");
}
