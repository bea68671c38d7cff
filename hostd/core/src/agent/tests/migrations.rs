//! Each row of decision 19, and random faults on both hosts.

mod older_ledgers;

use berth_model::mobility::{MigrationFigures, MigrationMethod, MigrationStage, MigrationState, StallAction};
use berth_model::session::{DesiredNic, VmReport};
use berth_model::testing::name;
use berth_model::vm::DomainState::{Paused, Running};
use berth_model::vm::{DomainState, RunStrategy, StopReason};
use berth_model::{Bytes, Incarnation, Millis};
use proptest::prelude::*;

use super::pair::{Pair, RETURN_EPOCH, RUNNING_SINCE, SOURCE_EPOCH, migration, observed, send_event, set_entry};
use super::world::{PendingWork, WorkResult, World};
use crate::agent::Input;
use crate::history::{DiskFault, DiskFaultCause};
use crate::ledger::LedgerRecord;
use crate::migration::{MigrationEvent, Stage};
use crate::step::Step;
use crate::testing::{absent_entry, desired_nic, images, present_entry, stamp, vm};

fn assert_stayed(pair: &mut Pair, reason: &str) {
    pair.run_seconds(4);
    assert_eq!((pair.state, pair.guests()), (MigrationState::Aborted, [Some(Running), None]));
    assert!(pair.reason().contains(reason), "{}", pair.reason());
    assert_eq!(pair.source.start_count, 1, "the guest has continued");
    assert!(pair.target.overlays.is_empty() && pair.target.domains.is_empty());
    assert!(pair.source.agent.ledger().migrations().is_empty());
}

/// Lets time pass without a word from the leader.
fn wait_alone(world: &mut World, millis: u64) {
    world.advance_time(millis);
    world.finish_all_work();
}

fn ask_for_promise(target: &mut World, by: &str) -> bool {
    send_event(target, MigrationEvent::PromiseWanted { by: name(by) });
    target.finish_all_work();
    target.migration.promise_answers.pop().unwrap()
}

/// The target has stored that it finishes, and the step has not ended.
fn finishing(pair: Pair) -> Pair {
    let mut pair = pair.sent();
    pair.enter(MigrationState::Switched);
    pair.target.finish_work(0, WorkResult::Success);
    pair
}

/// The controllers were restored from a backup in which the VM is on the source.
fn restore(pair: &mut Pair) {
    pair.desired.stamp.incarnation = Incarnation(2);
    pair.enter(MigrationState::Queued);
    pair.target.remove_entry(vm(1));
}

#[test]
fn vm_moves_with_its_counters_and_uptime() {
    let mut pair = Pair::new();
    (pair.desired.placed.run, pair.desired.power.reset_count) = (RunStrategy::Once, 3);
    let mut pair = pair.sent();
    assert!(pair.target.taps.len() == 1 && pair.target.orphans.is_empty());
    assert!(pair.target.reported_vms.is_empty(), "the arriving domain says nothing about the VM");
    send_event(&mut pair.target, MigrationEvent::Continued { downtime: Millis(80) });
    pair.run_hosts(0);
    assert_eq!((pair.state, pair.guests()), (MigrationState::Done, [None, Some(Running)]));
    assert_eq!(pair.source.migration.actions, ["send", "release"]);
    assert_eq!(pair.target.migration.actions, ["prepare", "finish"]);
    assert_eq!(pair.source.reported_vms[&vm(1)], VmReport::Gone(stamp(SOURCE_EPOCH)));
    let arrived = observed(&pair.target);
    assert_eq!((arrived.state, arrived.since, arrived.reset_count), (Running, RUNNING_SINCE, 3));
    assert_eq!(pair.reports.last().unwrap().figures.downtime, Some(Millis(80)));
    assert_eq!(pair.target.step_count, 3, "only a read-back follows, and no reset");
    assert!(pair.source.agent.ledger().migrations().is_empty() && pair.target.agent.ledger().migrations().is_empty());
}

#[test]
fn switch_takes_one_write_on_each_host_and_no_scan() {
    let mut pair = Pair::new().copying();
    let reports = pair.source.report_count();
    pair.complete_transfer();
    assert!(matches!(pair.source.pending[0], PendingWork::Persist(..)) && pair.source.report_count() == reports);
    pair.source.finish_work(0, WorkResult::Success);
    pair.source.commit_report();
    pair.apply_reports();
    assert_eq!(pair.state, MigrationState::Switched);
    assert!(matches!(pair.target.pending[..], [PendingWork::Scan(_), PendingWork::Persist(..)]));
    pair.target.finish_work(1, WorkResult::Success);
    pair.target.finish_work(1, WorkResult::Success);
    assert_eq!(pair.guests(), [Some(Paused), Some(Running)]);
}

#[test]
fn host_without_migration_writes_nothing_new() {
    let is_new = |record: &LedgerRecord| match record {
        LedgerRecord::Migration(_) | LedgerRecord::MigrationForgotten(_) => true,
        LedgerRecord::Journal(_, journal) => journal.returned_epoch.is_some(),
        _ => false,
    };
    assert!(!Pair::new().source.stored_records.iter().any(is_new));
}

#[test]
fn paused_vm_arrives_paused_or_stays_paused() {
    for (state, guests) in
        [(MigrationState::Switched, [None, Some(Paused)]), (MigrationState::Aborting, [Some(Paused), None])]
    {
        let mut pair = Pair::new();
        pair.desired.power.paused = true;
        let mut pair = pair.sent();
        pair.enter(state);
        pair.run_hosts(0);
        assert_eq!(pair.guests(), guests);
    }
}

#[test]
fn source_sends_only_after_earlier_changes() {
    let mut pair = Pair::new();
    pair.desired.placed.nics.push(DesiredNic { index: 1, ..desired_nic(10) });
    pair.desired.placed.cpus = 2;
    pair.desired.power.reset_count = 1;
    pair.enter(MigrationState::Prepared);
    while pair.source.stored_stage(migration()) != Some(Stage::Sending) {
        assert!(!pair.source.pending.is_empty());
        pair.source.finish_work(0, WorkResult::Success);
    }
    let domain = &pair.source.domains[&vm(1)];
    assert_eq!((domain.devices.len(), domain.cpus), (2, 2));
    assert_eq!(pair.source.agent.ledger().journal(vm(1)).last_reset_count, 1);
}

#[test]
fn source_waits_for_the_end_of_a_withdrawn_detach() {
    let mut pair = Pair::new();
    let nics = std::mem::take(&mut pair.desired.placed.nics);
    assert!(!nics.is_empty());
    pair.enter(MigrationState::Queued);
    while !pair.source.pending.is_empty() {
        pair.source.finish_work(0, WorkResult::GuestIgnores);
    }
    pair.desired.placed.nics = nics;
    pair.enter(MigrationState::Booked);
    pair.run_seconds(9);
    assert_eq!(pair.state, MigrationState::Prepared);
    pair.run_seconds(2);
    assert_eq!(pair.state, MigrationState::Copying);
}

#[test]
fn source_gives_up_for_a_guest_that_does_not_run() {
    let mut pair = Pair::new();
    pair.enter(MigrationState::Booked);
    pair.source.guest_stops(vm(1), true);
    pair.run_hosts(0);
    assert!(pair.state == MigrationState::Aborted && pair.reason().contains("does not run"));

    let mut pair = Pair::new();
    pair.source.domains.get_mut(&vm(1)).unwrap().state = Paused;
    pair.source.send_input(Input::DomainEvent);
    pair.enter(MigrationState::Booked);
    pair.run_hosts(0);
    assert!(pair.state == MigrationState::Aborted && pair.reason().contains("did not request"));
}

#[test]
fn target_waits_for_its_image() {
    let mut pair = Pair::new();
    pair.target.send_input(Input::Images([].into()));
    pair.enter(MigrationState::Booked);
    pair.run_hosts(1000);
    assert_eq!((pair.state, pair.target.step_count), (MigrationState::Booked, 0));
    pair.target.send_input(Input::Images(images()));
    pair.run_hosts(0);
    assert_eq!(pair.state, MigrationState::Copying);
}

#[test]
fn faults_during_the_copy_leave_the_vm_on_the_source() {
    type Fault = fn(&mut Pair);
    let faults: [(Fault, &str); 7] = [
        (|pair| send_event(&mut pair.source, MigrationEvent::Failed("link cut".into())), "link cut"),
        (|pair| send_event(&mut pair.target, MigrationEvent::Failed("bad XML".into())), "bad XML"),
        (|pair| pair.source.kill_and_restart_daemon(0), "source has restarted"),
        (|pair| pair.target.kill_and_restart_daemon(0), "target has restarted"),
        (|pair| pair.target.reboot(0), "target has restarted"),
        (|pair| pair.target.guest_stops(vm(1), true), "QEMU has ended"),
        (|pair| pair.target.shut_down_host(), "target is shutting down"),
    ];
    for (fault, reason) in faults {
        let mut pair = Pair::new().copying();
        fault(&mut pair);
        assert_stayed(&mut pair, reason);
    }
}

#[test]
fn aborted_source_adds_no_reason_of_its_own() {
    let mut pair = Pair::new().copying();
    pair.enter(MigrationState::Aborting);
    assert_stayed(&mut pair, "");
    assert!(pair.reports.iter().any(|report| report.stage == MigrationStage::Stayed { reason: String::new() }));
}

#[test]
fn source_that_shuts_down_keeps_and_stops_its_guest() {
    let mut pair = Pair::new().copying();
    pair.source.shut_down_host();
    pair.run_hosts(0);
    assert_eq!((pair.state, pair.guests()), (MigrationState::Aborted, [None, None]));
    assert_eq!(pair.source.domains[&vm(1)].state, DomainState::Stopped(StopReason::GuestShutdown));
    assert!(pair.source.vms_shut_down);
}

#[test]
fn sent_guest_is_reported_running_and_never_resumed() {
    let mut pair = Pair::new().sent();
    pair.desired.power.resume_count = 1;
    pair.enter(MigrationState::Copying);
    let fault = DiskFault { volume: berth_model::VolumeUid(vm(1).0), cause: DiskFaultCause::NoSpace, may_retry: true };
    for is_restarted in [false, true] {
        if is_restarted {
            pair.source.kill_and_restart_daemon(0);
        }
        pair.source.send_input(Input::DiskFault(vm(1), fault));
        for _ in 0..20 {
            pair.source.advance_time(1000);
            pair.source.run_round();
            assert_eq!((observed(&pair.source).state, &observed(&pair.source).trouble), (Running, &None));
        }
        assert_eq!(pair.guests(), [Some(Paused), Some(Paused)]);
    }
}

#[test]
fn sent_guest_is_not_reported_running_after_a_restore_without_libvirt() {
    let finish_without_libvirt = |source: &mut World| {
        while let Some(work) = source.pending.first() {
            let is_write = matches!(work, PendingWork::Persist(..));
            source.finish_work(0, if is_write { WorkResult::Success } else { WorkResult::Unreachable });
        }
        source.commit_report();
    };
    let mut pair = Pair::new().copying();
    pair.complete_transfer();
    finish_without_libvirt(&mut pair.source);
    pair.enter(MigrationState::Done);
    finish_without_libvirt(&mut pair.source);
    restore(&mut pair);
    finish_without_libvirt(&mut pair.source);
    pair.source.commit_report();
    let reported = observed(&pair.source);
    assert_eq!((reported.state, reported.trouble.as_ref().unwrap().0.as_str()), (Paused, "MigrationUndecided"));
}

#[test]
fn end_of_the_sent_domain_starts_nothing() {
    let mut pair = Pair::new().sent();
    pair.source.reboot(0);
    restore(&mut pair);
    pair.source.run_until_idle();
    assert_eq!(pair.source.start_count, 1);
    assert_eq!(observed(&pair.source).trouble.as_ref().unwrap().0, "MigrationUndecided");
    send_event(&mut pair.source, MigrationEvent::Promised);
    pair.run_hosts(1000);
    assert_eq!(pair.source.start_count, 2);
}

#[test]
fn promise_continues_the_guest_without_a_leader() {
    let mut pair = Pair::new().sent();
    pair.source.lose_session(false);
    wait_alone(&mut pair.source, 2999);
    assert!(!pair.source.migration.wants_promise);
    wait_alone(&mut pair.source, 1);
    assert!(std::mem::take(&mut pair.source.migration.wants_promise), "this request is lost");
    wait_alone(&mut pair.source, 2000);
    pair.carry_promises();
    pair.target.finish_all_work();
    pair.carry_promises();
    pair.source.finish_all_work();
    assert_eq!(pair.guests(), [Some(Running), None]);

    // The report had reached the log after all.
    pair.enter(MigrationState::Switched);
    assert_stayed(&mut pair, "did not decide in time");
    assert_eq!((observed(&pair.source).epoch.0, observed(&pair.source).degraded.len()), (RETURN_EPOCH, 0));
}

#[test]
fn promise_needs_the_peer_and_a_known_migration() {
    assert!(!ask_for_promise(&mut Pair::new().target, "source"));
    let mut pair = Pair::new().sent();
    assert!(!ask_for_promise(&mut pair.target, "stranger") && !ask_for_promise(&mut pair.source, "target"));
    assert_eq!(pair.target.stored_stage(migration()), Some(Stage::Ready));
}

#[test]
fn promise_is_kept_for_an_hour_after_the_entry() {
    let mut pair = Pair::new().sent();
    pair.enter(MigrationState::Aborting);
    pair.run_hosts(0);
    pair.target.remove_entry(vm(1));
    pair.target.kill_and_restart_daemon(0);
    pair.run_hosts(3_590_000);
    pair.run_seconds(9);
    assert!(pair.target.agent.ledger().entries().is_empty() && ask_for_promise(&mut pair.target, "source"));
    pair.run_hosts(1000);
    assert_eq!(pair.target.stored_stage(migration()), None);
}

#[test]
fn no_promise_once_finish_has_begun() {
    let mut pair = finishing(Pair::new());
    send_event(&mut pair.target, MigrationEvent::PromiseWanted { by: name("source") });
    assert_eq!(pair.target.migration.promise_answers, [false]);
    pair.target.kill_and_restart_daemon(0);
    assert!(!ask_for_promise(&mut pair.target, "source"));
}

#[test]
fn no_promise_from_a_host_that_may_start_the_vm() {
    let mut pair = Pair::new().sent();
    pair.desired.stamp.incarnation = Incarnation(2);
    set_entry(&mut pair.target, present_entry(pair.desired.clone()));
    assert!(!ask_for_promise(&mut pair.target, "source"));
    assert!(!pair.target.migration.has_finished);
}

#[test]
fn restarted_target_tells_arrived_from_lost() {
    for is_paused in [false, true] {
        let mut pair = Pair::new();
        pair.desired.power.paused = is_paused;
        let mut pair = finishing(pair);
        pair.target.kill_and_restart_daemon(u64::MAX);
        pair.run_hosts(1000);
        assert_eq!(pair.reports.last().unwrap().stage, MigrationStage::Arrived);
        assert_eq!(
            (pair.guests(), pair.target.start_count),
            ([None, Some(if is_paused { Paused } else { Running })], 0)
        );
    }
    for (run, starts) in [(RunStrategy::Always, 1), (RunStrategy::Once, 0), (RunStrategy::Manual, 0)] {
        let mut pair = Pair::new();
        pair.desired.placed.run = run;
        let mut pair = finishing(pair);
        pair.target.kill_and_restart_daemon(0);
        pair.run_seconds(4);
        pair.carry_promises();
        pair.run_seconds(2);
        assert!(pair.state == MigrationState::Done && pair.reason().contains("has crashed"));
        assert_eq!((pair.guests()[0], pair.target.start_count), (None, starts), "{run:?}");
        assert_eq!(observed(&pair.target).last_end.unwrap().reason, StopReason::Crashed);
    }
}

#[test]
fn failed_finish_is_decided_by_the_domain() {
    for (result, has_arrived) in [(WorkResult::AnswerLost, true), (WorkResult::Unreachable, false)] {
        let mut pair = finishing(Pair::new());
        pair.target.finish_work(0, result);
        pair.run_hosts(0);
        assert_eq!(pair.state, MigrationState::Done);
        assert_eq!(pair.reports.last().unwrap().stage == MigrationStage::Arrived, has_arrived);
    }
}

#[test]
fn finish_needs_the_start_lease() {
    let mut pair = Pair::new().sent();
    pair.target.advance_time(1000);
    pair.target.answer_heartbeat(0);
    pair.enter(MigrationState::Switched);
    pair.target.finish_all_work();
    assert!(ask_for_promise(&mut pair.target, "source"));

    let mut pair = Pair::new().sent();
    pair.enter(MigrationState::Switched);
    pair.target.lose_session(false);
    assert_stayed(&mut pair, "lost its connection");
}

#[test]
fn outdated_source_ends_its_guest_unless_it_stayed() {
    for has_promise in [false, true] {
        let mut pair = Pair::new().sent();
        if has_promise {
            send_event(&mut pair.source, MigrationEvent::Promised);
        }
        pair.is_source_outdated = true;
        pair.enter(MigrationState::Aborting);
        pair.run_hosts(1000);
        assert_eq!((pair.state, pair.guests()), (MigrationState::Aborted, [Some(Running), None]));
        assert_eq!(pair.source.start_count, if has_promise { 1 } else { 2 });
    }
}

#[test]
fn source_that_was_declared_dead_undoes_no_switch() {
    let mut pair = Pair::new().sent();
    pair.is_source_outdated = true;
    pair.enter(MigrationState::Switched);
    pair.source.finish_all_work();
    assert_eq!((pair.guests()[0], pair.source.stored_stage(migration())), (None, Some(Stage::Sent)));
}

#[test]
fn after_a_restore_the_target_promises() {
    let mut pair = Pair::new().sent();
    restore(&mut pair);
    pair.run_seconds(3);
    assert_eq!((pair.guests(), observed(&pair.source).state), ([Some(Paused), None], Paused));
    pair.carry_promises();
    pair.run_hosts(0);
    assert_eq!((pair.guests(), pair.source.start_count), ([Some(Running), None], 1));
}

#[test]
fn after_a_restore_only_an_arrived_guest_can_be_adopted() {
    for has_arrived in [false, true] {
        let mut pair = if has_arrived { finishing(Pair::new()) } else { Pair::new().sent() };
        restore(&mut pair);
        pair.target.run_until_idle();
        assert_eq!(pair.target.adoptable_orphans.contains(&vm(1)), has_arrived);
    }
}

#[test]
fn undecided_guest_is_ended_by_a_stop_or_a_removal() {
    let mut pair = Pair::new().sent();
    pair.desired.power.off = true;
    restore(&mut pair);
    pair.run_hosts(0);
    assert_eq!((pair.guests()[0], pair.source.stored_stage(migration())), (None, None));

    let mut pair = Pair::new().sent();
    set_entry(&mut pair.source, absent_entry(1, SOURCE_EPOCH));
    pair.source.finish_all_work();
    assert!(pair.source.domains.is_empty() && pair.source.overlays.is_empty());
}

#[test]
fn paused_guest_continues_if_a_restore_undoes_its_removal() {
    let mut pair = Pair::new();
    pair.method = MigrationMethod::Paused;
    let mut pair = pair.copying();
    send_hopeless_figures(&mut pair, 1);
    set_entry(&mut pair.source, absent_entry(1, SOURCE_EPOCH));
    while let Some(work) = pair.source.pending.first() {
        let is_force_off = matches!(work, PendingWork::Execute(Step::ForceOff(_)));
        pair.source.finish_work(0, if is_force_off { WorkResult::Failed } else { WorkResult::Success });
    }
    assert_eq!(pair.guests()[0], Some(Paused));
    restore(&mut pair);
    pair.run_seconds(5);
    assert_eq!((pair.guests()[0], pair.source.start_count), (Some(Running), 1));
}

#[test]
fn sent_orphan_stays_paused_also_when_adopted() {
    let mut pair = Pair::new().sent();
    pair.source.remove_entry(vm(1));
    send_event(&mut pair.source, MigrationEvent::Promised);
    pair.source.finish_all_work();
    pair.source.kill_and_restart_daemon(0);
    pair.desired.power.resume_count = 1;
    restore(&mut pair);
    pair.source.run_until_idle();
    assert_eq!(pair.guests()[0], Some(Paused));
}

/// One second of a transfer whose passes never become shorter.
fn send_hopeless_figures(pair: &mut Pair, second: u32) {
    let figures = MigrationFigures {
        memory_total: Bytes::mib(256),
        memory_sent: Bytes::mib(200 * u64::from(second)),
        memory_remaining: Bytes::mib(200),
        passes: second,
        elapsed: Millis::seconds(second.into()),
        ..MigrationFigures::default()
    };
    send_event(&mut pair.source, MigrationEvent::Progress(figures));
    pair.run_hosts(1000);
}

#[test]
fn transfer_ends_after_its_time_per_gib() {
    for on_stall in [StallAction::Abort, StallAction::Pause] {
        let mut pair = Pair::new();
        (pair.settings.time_per_gib, pair.settings.on_stall) = (Millis::seconds(5), on_stall);
        let mut pair = pair.copying();
        (1..=5).for_each(|second| send_hopeless_figures(&mut pair, second));
        assert_eq!(pair.source.migration.actions, ["send"]);
        (6..=8).for_each(|second| send_hopeless_figures(&mut pair, second));
        match on_stall {
            StallAction::Abort => assert_stayed(&mut pair, "5000 ms per GiB"),
            StallAction::Pause => assert_eq!(pair.source.migration.actions, ["send", "pause"]),
        }
    }
}

#[test]
fn stalled_transfer_ends_as_the_settings_say() {
    let mut pair = Pair::new().copying();
    (1..=25).for_each(|second| send_hopeless_figures(&mut pair, second));
    assert_stayed(&mut pair, "allow more downtime");
    let figures = pair.reports.iter().filter(|report| report.stage == MigrationStage::Sending);
    assert_eq!(figures.map(|report| report.figures.passes).take(4).collect::<Vec<_>>(), [0, 1, 3, 5]);

    let mut pair = Pair::new();
    pair.settings.on_stall = StallAction::Pause;
    let mut pair = pair.copying();
    (1..=25).for_each(|second| send_hopeless_figures(&mut pair, second));
    assert_eq!((pair.state, &pair.source.migration.actions[..]), (MigrationState::Copying, &["send", "pause"][..]));
    assert_eq!(observed(&pair.source).state, Running);
    pair.run_seconds(20);
    assert_stayed(&mut pair, "the transfer has stopped");
}

#[test]
fn paused_copy_pauses_after_the_disks() {
    let mut pair = Pair::new();
    pair.method = MigrationMethod::Paused;
    let mut pair = pair.copying();
    let disks = MigrationFigures { disk_remaining: Bytes::mib(1), ..MigrationFigures::default() };
    send_event(&mut pair.source, MigrationEvent::Progress(disks));
    pair.run_hosts(1000);
    assert_eq!(pair.guests()[0], Some(Running));
    send_hopeless_figures(&mut pair, 1);
    assert_eq!(pair.guests()[0], Some(Paused));
    pair.complete_transfer();
    pair.run_hosts(0);
    assert_eq!(pair.guests(), [None, Some(Running)]);
}

#[derive(Clone, Copy, Debug)]
enum HostAction {
    AdvanceTime(u64),
    FinishWork(usize, WorkResult),
    Reconnect,
    CommitReport,
    RunRound,
    LoseSession,
    KillQemu,
    KillDaemon(u64),
    Reboot,
}

#[derive(Clone, Copy, Debug)]
enum PairAction {
    OnSource(HostAction),
    OnTarget(HostAction),
    CompleteTransfer,
    CarryPromises,
    Cancel,
}

fn any_pair_action() -> BoxedStrategy<PairAction> {
    let result = prop_oneof![
        12 => Just(WorkResult::Success),
        1 => prop::sample::select(vec![WorkResult::Failed, WorkResult::AnswerLost, WorkResult::Unreachable]),
    ];
    let on_host = prop_oneof![
        10 => (1_u64..4000).prop_map(HostAction::AdvanceTime),
        40 => (0_usize..3, result).prop_map(|(index, result)| HostAction::FinishWork(index, result)),
        8 => Just(HostAction::Reconnect),
        12 => Just(HostAction::CommitReport),
        8 => Just(HostAction::RunRound),
        2 => Just(HostAction::LoseSession),
        1 => Just(HostAction::KillQemu),
        2 => any::<u64>().prop_map(HostAction::KillDaemon),
        1 => Just(HostAction::Reboot),
    ]
    .boxed();
    prop_oneof![
        40 => on_host.clone().prop_map(PairAction::OnSource),
        40 => on_host.prop_map(PairAction::OnTarget),
        8 => Just(PairAction::CompleteTransfer),
        12 => Just(PairAction::CarryPromises),
        1 => Just(PairAction::Cancel),
    ]
    .boxed()
}

fn run_host_action(world: &mut World, action: HostAction) {
    match action {
        HostAction::AdvanceTime(millis) => world.advance_time(millis),
        HostAction::FinishWork(index, result) => world.finish_work(index, result),
        HostAction::Reconnect => world.keep_session(),
        HostAction::CommitReport => world.commit_report(),
        HostAction::RunRound => world.run_round(),
        HostAction::LoseSession => world.lose_session(false),
        HostAction::KillQemu => world.guest_stops(vm(1), true),
        HostAction::KillDaemon(outcomes) => world.kill_and_restart_daemon(outcomes),
        HostAction::Reboot => world.reboot(0),
    }
}

fn check_one_guest(pair: &Pair) {
    let [source, target] = pair.guests().map(|state| state == Some(Running));
    assert!(!(source && (target || pair.target.migration.has_finished)), "One host per VM");
}

/// Whether the guest runs on one host, the leader knows that, and nothing is left on the other.
fn has_come_to_rest(pair: &Pair) -> bool {
    let (winner, loser) = match pair.state {
        MigrationState::Done => (&pair.target, &pair.source),
        MigrationState::Aborted => (&pair.source, &pair.target),
        _ => return false,
    };
    let runs = winner.domains.get(&vm(1)).is_some_and(|domain| domain.state == Running);
    let is_tidy =
        loser.domains.is_empty() && loser.overlays.is_empty() && winner.agent.ledger().migrations().is_empty();
    // After a failed scan, a restarted daemon reports no state.
    runs && is_tidy && winner.reported_vms.contains_key(&vm(1)) && observed(winner).state == Running
}

proptest! {
    #[test]
    fn random_faults_never_run_the_guest_twice(
        beginning in 0..3,
        actions in proptest::collection::vec(any_pair_action(), 1..120)
    ) {
        let mut pair = Pair::new();
        match beginning {
            0 => pair.enter(MigrationState::Booked),
            1 => pair = pair.copying(),
            _ => pair = pair.sent(),
        }
        for action in actions {
            match action {
                PairAction::OnSource(action) => run_host_action(&mut pair.source, action),
                PairAction::OnTarget(action) => run_host_action(&mut pair.target, action),
                PairAction::CompleteTransfer => pair.complete_transfer(),
                PairAction::CarryPromises => pair.carry_promises(),
                PairAction::Cancel if pair.state < MigrationState::Switched => pair.enter(MigrationState::Aborting),
                PairAction::Cancel => {}
            }
            pair.apply_reports();
            check_one_guest(&pair);
        }
        for _ in 0..60 {
            if has_come_to_rest(&pair) {
                break;
            }
            pair.run_hosts(1000);
            pair.complete_transfer();
            pair.carry_promises();
            check_one_guest(&pair);
        }
        prop_assert!(has_come_to_rest(&pair), "{:?} with {:?}", pair.state, pair.guests());
    }
}
