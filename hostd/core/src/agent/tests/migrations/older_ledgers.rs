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
    pair.run_seconds(4);
    pair.carry_promises();
    pair.run_seconds(3);
    assert_eq!((pair.state, pair.guests()), (MigrationState::Done, [None, Some(Running)]));
}

/// The migration is switched, and the target has a ledger from before it. The source has not heard from the leader.
fn switched_without_record(gives_promise: bool) -> Pair {
    let older = Pair::new().target.stored_records;
    let mut pair = Pair::new().sent();
    if gives_promise {
        assert!(ask_for_promise(&mut pair.target, "source"));
        send_event(&mut pair.source, MigrationEvent::Promised);
        pair.source.finish_all_work();
    }
    pair.target.stored_records = older;
    pair.target.reboot(0);
    pair.enter(MigrationState::Switched);
    // The second daemon finds the stage that the first one has stored.
    for _ in 0..2 {
        pair.target.kill_and_restart_daemon(0);
        pair.target.run_until_idle();
        assert!(pair.target.migration.reports.is_empty(), "{:?}", pair.target.migration.reports);
    }
    pair
}

#[test]
fn target_that_has_forgotten_its_promise_starts_no_second_guest() {
    let mut pair = switched_without_record(true);
    pair.run_seconds(4);
    assert_eq!((pair.state, pair.guests()), (MigrationState::Aborted, [Some(Running), None]));
    assert_eq!(pair.target.start_count, 0);
}

#[test]
fn guest_stays_although_both_hosts_have_forgotten_the_promise() {
    let mut pair = switched_without_record(true);
    pair.source.stored_records = Pair::new().source.stored_records;
    pair.source.kill_and_restart_daemon(0);
    (pair.source.migration.reports, pair.source.migration.wants_promise) = (Vec::new(), false);
    for _ in 0..8 {
        pair.run_seconds(1);
        pair.carry_promises();
    }
    assert_eq!((pair.state, pair.guests()), (MigrationState::Aborted, [Some(Running), None]));
    assert_eq!((pair.source.start_count, pair.target.start_count), (1, 0));
}

#[test]
fn target_without_a_record_starts_the_vm_once_the_source_asks() {
    let mut pair = switched_without_record(false);
    assert!(!ask_for_promise(&mut pair.target, "stranger"));
    pair.run_seconds(4);
    assert_eq!(pair.state, MigrationState::Switched);
    assert!(!ask_for_promise(&mut pair.target, "source"));
    pair.run_seconds(4);
    assert_eq!((pair.state, pair.guests()), (MigrationState::Done, [None, Some(Running)]));
}

#[test]
fn target_without_a_record_does_not_wait_for_a_dead_source() {
    let mut pair = switched_without_record(false);
    pair.target.change_desired_vm(vm(1), |desired| desired.migration.as_mut().unwrap().is_source_outdated = true);
    pair.target.run_until_idle();
    assert!(matches!(pair.target.stored_stage(migration()), Some(Stage::Lost { .. })));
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
fn older_ledger_without_a_domain_undoes_no_switch() {
    for lost_stage in [Stage::Sending, Stage::Sent] {
        let mut pair = Pair::new().sent();
        let is_lost = |record: &_| matches!(record, LedgerRecord::Migration(journal) if journal.stage == lost_stage);
        let kept = pair.source.stored_records.iter().position(is_lost).unwrap();
        pair.source.stored_records.truncate(kept);
        pair.source.reboot(0);
        pair.source.finish_all_work();
        pair.enter(MigrationState::Switched);
        pair.source.migration.reports.clear();
        pair.source.run_until_idle();
        assert_eq!(pair.source.stored_stage(migration()), Some(Stage::Sent), "without {lost_stage:?}");
    }
}

/// A lost host gets no lease before its evicted VMs are gone.
#[test]
fn evicted_source_without_a_domain_needs_no_lease() {
    let mut pair = Pair::new().copying();
    pair.source.reboot(0);
    pair.enter(MigrationState::Done);
    for _ in 0..3 {
        pair.source.finish_all_work();
        pair.source.send_welcome();
        pair.source.send_desired_set();
        pair.source.commit_report();
    }
    assert_eq!(pair.source.reported_vms[&vm(1)], VmReport::Gone(stamp(SOURCE_EPOCH)));
}

#[test]
fn older_copy_of_the_ledger_ends_no_continued_guest() {
    for (pair, state) in [(Pair::new(), Running), (paused_pair(), Paused)] {
        let mut pair = pair.sent();
        let older = pair.source.stored_records.clone();
        pair.enter(MigrationState::Switched);
        pair.enter(MigrationState::Aborting);
        pair.source.run_until_idle();
        pair.enter(MigrationState::Aborted);
        pair.source.run_until_idle();
        pair.source.stored_records = older;
        pair.source.kill_and_restart_daemon(0);
        pair.source.run_until_idle();
        assert_eq!((pair.guests()[0], pair.source.start_count), (Some(state), 1));
    }
}

#[test]
fn paused_copy_that_release_0_3_has_sent_ends_at_a_new_placement() {
    let mut pair = paused_pair().sent();
    let domain = pair.source.domains.get_mut(&vm(1)).unwrap();
    (domain.is_held_by_migration, domain.departure) = (false, None);
    domain.cancelled_migrations = vec!["earlier".parse().unwrap()];
    pair.desired.stamp = stamp(RETURN_EPOCH);
    pair.source.kill_and_restart_daemon(0);
    pair.enter(MigrationState::Queued);
    pair.source.run_until_idle();
    assert_eq!(pair.source.migration.actions, ["send", "ask", "release"]);
}

fn paused_pair() -> Pair {
    let mut pair = Pair::new();
    pair.desired.power.paused = true;
    pair.enter(MigrationState::Queued);
    pair.run_hosts(0);
    pair
}

/// For a guest that ran when it was sent, and for one that was paused.
fn forgotten_migrations() -> [Pair; 2] {
    [Pair::new(), paused_pair()].map(|pair| {
        let older = pair.source.stored_records.clone();
        let mut pair = pair.sent();
        restore(&mut pair);
        pair.source.stored_records = older;
        pair.source.kill_and_restart_daemon(0);
        pair.source.run_until_idle();
        assert_eq!(observed(&pair.source).trouble.as_ref().unwrap().0, "MigrationUndecided");
        pair
    })
}

#[test]
fn abort_of_a_later_migration_continues_no_forgotten_guest() {
    for states in [&[MigrationState::Booked, MigrationState::Aborting][..], &[MigrationState::Aborting]] {
        for mut pair in forgotten_migrations() {
            (pair.migration, pair.desired.power.paused) = ("later".parse().unwrap(), false);
            for state in states {
                pair.enter(*state);
                pair.source.run_until_idle();
            }
            pair.apply_reports();
            assert_eq!((pair.state, pair.guests()[0]), (MigrationState::Aborted, Some(Paused)), "{states:?}");
        }
    }
}

#[test]
fn guest_of_a_forgotten_migration_is_not_resumed() {
    for mut pair in forgotten_migrations() {
        pair.desired.power.paused = false;
        pair.desired.power.resume_count += 1;
        pair.enter(MigrationState::Queued);
        pair.source.run_until_idle();
        assert_eq!(pair.guests()[0], Some(Paused));
        assert_eq!(observed(&pair.source).trouble.as_ref().unwrap().0, "MigrationUndecided");
    }
}

#[test]
fn waiting_detach_hides_no_forgotten_migration() {
    for mut pair in forgotten_migrations() {
        assert!(!std::mem::take(&mut pair.desired.placed.nics).is_empty());
        pair.enter(MigrationState::Queued);
        pair.source.run_until_idle();
        assert_eq!(observed(&pair.source).trouble.as_ref().unwrap().0, "MigrationUndecided");
    }
}

#[test]
fn paused_guest_is_resumed_after_an_aborted_migration() {
    let mut pair = paused_pair().sent();
    pair.enter(MigrationState::Aborting);
    pair.run_hosts(0);
    assert_eq!((pair.state, &observed(&pair.source).trouble), (MigrationState::Aborted, &None));
    pair.desired.power.paused = false;
    pair.desired.power.resume_count += 1;
    pair.enter(MigrationState::Aborted);
    pair.run_hosts(0);
    assert_eq!(pair.guests(), [Some(Running), None]);
}

/// Gives the source the ledger that `older` has now, a guest that a later migration has sent, and no leader.
fn assert_later_migration_keeps_its_guest(mut older: Pair) {
    let domain = older.source.domains.get_mut(&vm(1)).unwrap();
    (domain.state, domain.is_held_by_migration, domain.departure) = (Paused, true, "later".parse().ok());
    // The first daemon forgets the stage, and the second one finds the order without it.
    for _ in 0..2 {
        older.source.kill_and_restart_daemon(0);
        older.source.finish_all_work();
        send_event(&mut older.source, MigrationEvent::Promised);
        older.source.finish_all_work();
        assert_eq!(older.guests()[0], Some(Paused));
    }
}

#[test]
fn ledger_of_an_earlier_transfer_continues_no_sent_guest() {
    assert_later_migration_keeps_its_guest(Pair::new().copying());
}

#[test]
fn ledger_of_an_earlier_abort_continues_no_sent_guest() {
    let mut pair = Pair::new().sent();
    pair.enter(MigrationState::Aborting);
    pair.run_hosts(0);
    let is_staying = |record: &_| matches!(record, LedgerRecord::Migration(journal) if matches!(journal.stage, Stage::Staying { .. }));
    let last = pair.source.stored_records.iter().position(is_staying).unwrap();
    pair.source.stored_records.truncate(last + 1);
    assert_later_migration_keeps_its_guest(pair);
}
