//! A host gets an older copy of its ledger during a migration.

use super::*;

#[test]
fn older_copy_of_the_ledger_ends_no_arrived_guest() {
    let mut pair = Pair::new().sent();
    let older = pair.target.stored_records.clone();
    pair.run_hosts(0);
    pair.target.stored_records = older;
    pair.target.kill_and_restart_daemon(0);
    assert!(!ask_for_promise(&mut pair.target, "source"));
    assert_eq!(pair.guests(), [None, Some(Running)]);
    assert_eq!(pair.target.migration.actions, ["prepare", "finish"]);
}

#[test]
fn older_copy_of_the_ledger_denies_no_arrival() {
    let older = Pair::new().sent().target.stored_records;
    let mut pair = finishing(Pair::new());
    pair.target.finish_all_work();
    pair.target.domains.clear();
    (pair.target.stored_records, pair.target.migration.last_arrival) = (older, Some(migration()));
    pair.target.reboot(0);
    pair.run_seconds(3);
    assert_eq!((pair.state, pair.guests()), (MigrationState::Done, [None, Some(Running)]));
}

#[test]
fn arrival_by_an_earlier_migration_crashes_no_guest() {
    let mut pair = Pair::new().copying();
    pair.target.migration.last_arrival = Some(vm(1).0);
    pair.target.reboot(0);
    assert_stayed(&mut pair, "target has restarted");
}

#[test]
fn older_copy_of_the_ledger_continues_no_sent_guest() {
    let older = Pair::new().copying().source.stored_records;
    let mut pair = Pair::new().sent();
    pair.source.stored_records = older;
    pair.source.kill_and_restart_daemon(0);
    pair.source.run_until_idle();
    assert_eq!(pair.guests()[0], Some(Paused));
    send_event(&mut pair.source, MigrationEvent::Promised);
    pair.source.run_until_idle();
    assert_eq!(pair.guests()[0], Some(Running));
}

#[test]
fn ledger_from_before_the_transfer_waits_for_the_present_order() {
    let mut pair = Pair::new().sent();
    let is_sending = |record: &_| matches!(record, LedgerRecord::Migration(journal) if journal.stage == Stage::Sending);
    let kept = pair.source.stored_records.iter().position(is_sending).unwrap();
    pair.source.stored_records.truncate(kept);
    pair.source.kill_and_restart_daemon(0);
    pair.source.finish_all_work();
    assert_eq!(pair.source.stored_stage(migration()), Some(Stage::Settling));
    pair.enter(MigrationState::Aborting);
    assert_stayed(&mut pair, "");
}

#[test]
fn older_copy_of_the_ledger_ends_no_continued_guest() {
    let mut pair = Pair::new().sent();
    let older = pair.source.stored_records.clone();
    pair.enter(MigrationState::Switched);
    pair.enter(MigrationState::Aborting);
    pair.source.run_until_idle();
    pair.enter(MigrationState::Aborted);
    pair.source.run_until_idle();
    pair.source.stored_records = older;
    pair.source.kill_and_restart_daemon(0);
    pair.source.run_until_idle();
    assert_eq!((pair.guests()[0], pair.source.start_count), (Some(Running), 1));
}

fn forgotten_migration() -> Pair {
    let older = Pair::new().source.stored_records;
    let mut pair = Pair::new().sent();
    restore(&mut pair);
    pair.source.stored_records = older;
    pair.source.kill_and_restart_daemon(0);
    pair.source.run_until_idle();
    pair
}

#[test]
fn abort_of_a_later_migration_continues_no_forgotten_guest() {
    let mut pair = forgotten_migration();
    for state in [MigrationState::Booked, MigrationState::Aborting] {
        pair.enter(state);
        pair.source.run_until_idle();
    }
    assert_eq!(pair.guests()[0], Some(Paused));
}

#[test]
fn guest_of_a_forgotten_migration_is_not_resumed() {
    let mut pair = forgotten_migration();
    pair.desired.power.resume_count += 1;
    pair.enter(MigrationState::Queued);
    pair.source.run_until_idle();
    assert_eq!(pair.guests()[0], Some(Paused));
    assert_eq!(observed(&pair.source).trouble.as_ref().unwrap().0, "MigrationUndecided");
}
