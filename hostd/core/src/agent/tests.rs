mod invariants;
mod keeper;
mod migrations;
mod orphans;
mod pair;
mod world;

use berth_model::session::VmReport;
use berth_model::vm::{DomainState, RunStrategy, StopReason};

use self::world::{PendingWork, WorkResult, World};
use crate::agent::Input;
use crate::step::Step;
use crate::testing::{
    SHARED_CPU_VM, absent_entry, always_entry, desired_vm, halted_entry, present_entry, restarted_entry,
    running_domain, stamp, vm,
};

fn reported_state(world: &World, number: u8) -> DomainState {
    match &world.reported_vms[&vm(number)] {
        VmReport::Seen(observed) => observed.state,
        VmReport::Gone(_) => panic!("gone"),
    }
}

#[test]
fn vm_is_prepared_started_and_reported_running() {
    let mut world = World::new();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.run_until_idle();
    assert_eq!((world.start_count, reported_state(&world, 1)), (1, DomainState::Running));
}

#[test]
fn new_vm_is_not_reported_without_a_scan() {
    let mut world = World::new();
    world.run_until_idle();
    world.send_input(Input::DomainEvent);
    let scan = world.pending.iter().position(|work| matches!(work, PendingWork::Scan(_)));
    world.finish_work(scan.unwrap(), WorkResult::Unreachable);
    world.commit_report();
    world.update_entry(vm(1), |epoch, _| Some(halted_entry(1, epoch)));
    world.finish_all_work();
    world.commit_report();
    assert_eq!(world.reported_vms.get(&vm(1)), None);
    world.advance_time(2000);
    world.run_until_idle();
    assert_eq!(reported_state(&world, 1), DomainState::Stopped(StopReason::NeverStarted));
}

#[test]
fn start_follows_prepare_without_a_scan() {
    let mut world = World::new();
    world.run_until_idle();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    while !world.pending.iter().any(|pending| matches!(pending, PendingWork::Execute(Step::Prepare(_)))) {
        world.finish_work(0, WorkResult::Success);
    }
    let preparing = world.pending.iter().position(|pending| matches!(pending, PendingWork::Execute(_)));
    world.finish_work(preparing.unwrap(), WorkResult::Success);
    assert!(matches!(world.pending[..], [PendingWork::Execute(Step::Start(_))]), "{:?}", world.pending);
}

#[test]
fn repins_share_a_scan_unless_one_is_slow() {
    let mut world = World::new();
    for number in 4..8 {
        world.update_entry(vm(number), |epoch, _| {
            let mut shared = desired_vm(number, epoch);
            shared.placed.resources = desired_vm(SHARED_CPU_VM, epoch).placed.resources;
            Some(present_entry(shared))
        });
    }
    world.run_until_idle();
    // It never starts, but its thread is reserved.
    world.update_entry(vm(1), |epoch, _| Some(halted_entry(1, epoch)));
    let finish = |world: &mut World, is_wanted: fn(&PendingWork) -> bool| {
        let at = world.pending.iter().position(is_wanted);
        at.map(|at| world.finish_work(at, WorkResult::Success)).is_some()
    };
    let is_repin = |work: &PendingWork| matches!(work, PendingWork::Execute(Step::Repin { .. }));
    let is_scan = |work: &PendingWork| matches!(work, PendingWork::Scan(_));
    assert!(finish(&mut world, |work| matches!(work, PendingWork::Persist(..))));
    while finish(&mut world, is_scan) {}
    assert!(finish(&mut world, is_repin) && finish(&mut world, is_repin));
    assert!(!finish(&mut world, is_scan), "two repins are still in progress");
    assert_eq!(world.wake_at, Some(world.now_millis + 200));
    world.advance_time(200);
    assert!(finish(&mut world, is_scan), "they take too long");
    assert!(finish(&mut world, is_repin) && !finish(&mut world, is_scan));
    assert!(finish(&mut world, is_repin) && finish(&mut world, is_scan));
}

#[test]
fn restarted_daemon_without_controllers_takes_no_steps() {
    let mut world = World::new();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.update_entry(vm(2), |epoch, _| Some(always_entry(2, epoch)));
    world.run_until_idle();
    world.guest_stops(vm(2), true);
    world.kill_and_restart_daemon(0);
    let steps = world.step_count;
    for _ in 0..100 {
        world.finish_work(0, WorkResult::Failed);
        world.finish_work(0, WorkResult::Success);
        world.lose_session(false);
        world.advance_time(1000);
    }
    assert_eq!(world.step_count, steps);
    assert_eq!(world.domains[&vm(1)].state, DomainState::Running);
}

#[test]
fn restarted_daemon_adopts_running_vms() {
    let mut world = World::new();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.run_until_idle();
    world.kill_and_restart_daemon(u64::MAX);
    world.run_until_idle();
    assert_eq!((world.start_count, reported_state(&world, 1)), (1, DomainState::Running));
}

#[test]
fn vm_deleted_during_daemon_downtime_is_removed() {
    let mut world = World::new();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.run_until_idle();
    world.kill_and_restart_daemon(0);
    world.update_entry(vm(1), |epoch, _| Some(absent_entry(1, epoch)));
    world.run_until_idle();
    assert_eq!(world.reported_vms[&vm(1)], VmReport::Gone(stamp(2)));
    assert!(world.domains.is_empty() && world.overlays.is_empty());
}

#[test]
fn vm_missing_from_desired_set_becomes_an_orphan() {
    let mut world = World::new();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.run_until_idle();
    world.desired_set.clear();
    world.kill_and_restart_daemon(0);
    world.run_until_idle();
    assert_eq!(world.domains[&vm(1)].state, DomainState::Running);
    assert_eq!(world.orphans.len(), 1);
    assert_eq!(world.orphans[0].name, "default/web1");
}

#[test]
fn vm_dropped_during_its_start_is_reported_as_orphan() {
    let mut world = World::new();
    world.run_until_idle();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    while !world.finish_all_but_starts() {
        world.answer_heartbeat(10_000);
        world.advance_time(100);
    }
    world.desired_set.clear();
    world.send_delta(vec![], vec![vm(1)]);
    for _ in 0..20 {
        assert!(world.finish_all_but_starts(), "the start is still in progress");
        world.commit_report();
        world.advance_time(1000);
    }
    let orphans = |world: &World| world.orphans.iter().map(|orphan| (orphan.vm, orphan.running)).collect::<Vec<_>>();
    assert_eq!(orphans(&world), [(vm(1), true)], "no scan shows the domain, but the start may still succeed");
    world.run_until_idle();
    assert_eq!((world.start_count, orphans(&world)), (1, vec![(vm(1), true)]));
}

#[test]
fn restart_forces_off_after_grace_and_updates_count() {
    let mut world = World::new();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.run_until_idle();
    world.update_entry(vm(1), |epoch, _| Some(restarted_entry(1, epoch, 1)));
    let requested_at = world.now_millis;
    // The guest ignores every request until its grace period is over.
    while world.domains[&vm(1)].metadata.restart_count == 0 {
        world.answer_heartbeat(10_000);
        world.commit_report();
        world.finish_work(0, WorkResult::GuestIgnores);
        world.advance_time(100);
    }
    assert!(world.now_millis - requested_at >= berth_model::vm::VmSpec::DEFAULT_GRACE_PERIOD.0);
    world.run_until_idle();
    assert_eq!((world.start_count, reported_state(&world, 1)), (2, DomainState::Running));
    match &world.reported_vms[&vm(1)] {
        VmReport::Seen(observed) => assert_eq!((observed.restart_count, observed.failures), (1, 0)),
        VmReport::Gone(_) => panic!("gone"),
    }
}

#[test]
fn halted_vm_is_shut_down_and_keeps_its_disk() {
    let mut world = World::new();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.run_until_idle();
    world.update_entry(vm(1), |epoch, _| Some(halted_entry(1, epoch)));
    world.run_until_idle();
    assert_eq!(reported_state(&world, 1), DomainState::Stopped(StopReason::Asked));
    assert!(world.overlays.contains(&vm(1)), "the disk is kept");
}

#[test]
fn stopped_or_crashed_guest_restarts_with_backoff() {
    let mut world = World::new();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.run_until_idle();
    world.guest_stops(vm(1), false);
    world.run_until_idle();
    assert_eq!(world.start_count, 2);
    for _ in 0..3 {
        world.guest_stops(vm(1), true);
        let ended = world.now_millis;
        let starts = world.start_count;
        while world.start_count == starts {
            world.answer_heartbeat(10_000);
            world.commit_report();
            world.finish_work(0, WorkResult::Success);
            world.advance_time(50);
        }
        let pause = world.now_millis - ended;
        let failures = world.agent.ledger().journal(vm(1)).failures;
        assert!(pause >= 500 << failures, "{pause} ms after {failures} failures");
    }
}

#[test]
fn foreign_and_orphaned_domains_are_untouched() {
    let mut world = World::new();
    let mut foreign = running_domain(1, 1);
    foreign.metadata.cluster = "prod".parse().unwrap();
    world.domains.insert(vm(1), foreign.clone());
    world.domains.insert(vm(2), running_domain(2, 1));
    world.run_until_idle();
    assert_eq!(world.step_count, 0);
    assert_eq!(world.domains[&vm(1)], foreign);
    assert_eq!(world.orphans.iter().map(|orphan| orphan.vm).collect::<Vec<_>>(), [vm(2)]);
}

#[test]
fn draining_daemon_starts_no_steps() {
    let mut world = World::new();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.run_until_idle();
    let steps = world.step_count;
    // The new entry is being written when the daemon is asked to stop.
    world.update_entry(vm(1), |epoch, _| Some(halted_entry(1, epoch)));
    assert!(!world.agent.is_idle());
    world.send_input(Input::Drain);
    for _ in 0..50 {
        world.finish_work(0, WorkResult::Success);
        world.advance_time(100);
    }
    assert_eq!(world.step_count, steps);
    assert!(world.agent.is_idle());
    assert_eq!(world.domains[&vm(1)].state, DomainState::Running);
}

#[test]
fn host_shutdown_stops_all_vms_and_reboot_restarts_them_by_run_strategy() {
    use RunStrategy::{Always, Manual, Once, RerunOnFailure};
    for (run, starts) in [(Always, 2), (RerunOnFailure, 2), (Manual, 1), (Once, 1)] {
        let mut world = settled_world(run);
        if run == Manual {
            world.change_desired_vm(vm(1), |desired| desired.placed.restart_count += 1);
            world.run_until_idle();
        }
        world.shut_down_host();
        assert!(!world.vms_shut_down, "the VM still runs");
        while !world.vms_shut_down {
            world.answer_heartbeat(10_000);
            world.commit_report();
            world.finish_work(0, WorkResult::Success);
            world.advance_time(100);
        }
        assert_eq!(reported_state(&world, 1), DomainState::Stopped(StopReason::Asked), "{run}: the leader knows it");
        let VmReport::Seen(observed) = &world.reported_vms[&vm(1)] else { panic!("gone") };
        let is_explained = observed.trouble.as_ref().is_some_and(|(reason, _)| reason == "HostShutdown");
        assert_eq!(is_explained, starts == 2, "{run}: {:?}", observed.trouble);
        world.reboot(0);
        world.run_until_idle();
        assert_eq!(world.start_count, starts, "{run}");
    }
}

#[test]
fn host_shutdown_waits_for_no_guest_longer_than_its_grace_period() {
    let mut world = settled_world(RunStrategy::Always);
    world.lose_session(true);
    world.shut_down_host();
    let started = world.now_millis;
    while !world.vms_shut_down {
        world.finish_work(0, WorkResult::GuestIgnores);
        world.advance_time(100);
    }
    let elapsed = world.now_millis - started;
    let grace = berth_model::vm::VmSpec::DEFAULT_GRACE_PERIOD.0;
    assert!((grace..grace + 5000).contains(&elapsed), "{elapsed} ms, without a controller");
    assert!(!world.domains[&vm(1)].state.is_active());
}

#[test]
fn last_drain_ends_at_its_limit_or_when_nothing_migrates() {
    for (limit, waits) in [(5000, 5000), (300_000, 15_000)] {
        let mut world = settled_world(RunStrategy::Always);
        let started = world.now_millis;
        world.host_shuts_down = true;
        world.send_input(Input::DrainAndShutDown(berth_model::Millis(limit)));
        while !world.vms_shut_down {
            world.run_round();
            world.advance_time(100);
        }
        assert!((waits..waits + 3000).contains(&(world.now_millis - started)), "{}", world.now_millis - started);
    }
}

#[test]
fn returning_pool_ends_the_delay_after_failed_starts() {
    let mut world = World::new();
    world.run_until_idle();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    while start_failures(&world) < 5 {
        let is_start_next = world.finish_all_but_starts();
        world.finish_work(0, if is_start_next { WorkResult::Failed } else { WorkResult::Success });
        world.keep_session();
        world.advance_time(500);
    }
    world.run_round();
    assert_eq!(world.start_count, 0);
    world.send_input(Input::PoolReturned);
    world.run_round();
    assert_eq!(world.start_count, 1);
}

#[test]
fn ack_with_wrong_number_is_ignored() {
    let mut world = World::new();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.run_until_idle();
    world.guest_stops(vm(1), false);
    let before = world.report_count();
    while world.report_count() == before {
        world.finish_work(0, WorkResult::Success);
        world.answer_heartbeat(0);
        world.advance_time(100);
    }
    world.ack_unsent_report();
    for _ in 0..20 {
        world.finish_work(0, WorkResult::Success);
        world.answer_heartbeat(0);
        world.advance_time(100);
    }
    assert_eq!(world.report_count(), before + 1, "the next report waits for the matching acknowledgement");
    world.run_until_idle();
    assert_eq!(reported_state(&world, 1), DomainState::Running);
}

#[test]
fn short_starting_state_is_not_reported() {
    for (duration_ms, reports) in [(500, 1), (1500, 2)] {
        let mut world = World::new();
        world.run_until_idle();
        let before = world.report_count();
        world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
        while !world.finish_all_but_starts() {
            world.answer_heartbeat(10_000);
            world.advance_time(10);
        }
        for _ in 0..duration_ms / 100 {
            // The agent is only woken at the times that it asked for.
            world.now_millis += 100;
            if world.wake_at.is_some_and(|at| at <= world.now_millis) {
                world.advance_time(0);
            }
            world.commit_report();
        }
        assert_eq!(world.report_count() - before, reports - 1, "while it starts for {duration_ms} ms");
        world.run_until_idle();
        assert_eq!(
            (world.report_count() - before, reported_state(&world, 1)),
            (reports, DomainState::Running),
            "{duration_ms} ms"
        );
    }
}

#[test]
fn domain_event_during_a_step_delays_the_scan() {
    let mut world = World::new();
    world.run_until_idle();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    while !world.finish_all_but_starts() {
        world.answer_heartbeat(10_000);
        world.advance_time(10);
    }
    let scans = |world: &World| world.pending.iter().filter(|work| matches!(work, world::PendingWork::Scan(_))).count();
    world.send_input(Input::DomainEvent);
    assert_eq!(scans(&world), 0, "the event may come from the start itself");
    world.advance_time(200);
    assert_eq!(scans(&world), 1, "the event may come from another VM");
}

/// A VM with this run strategy that has settled.
fn settled_world(run: RunStrategy) -> World {
    let mut world = World::new();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.change_desired_vm(vm(1), |desired| desired.placed.run = run);
    world.run_until_idle();
    world
}

fn start_failures(world: &World) -> u32 {
    world.agent.ledger().journal(vm(1)).failures
}

#[test]
fn run_strategy_decides_restart_after_end() {
    use RunStrategy::{Always, Manual, Once, RerunOnFailure};
    for (run, after_shutdown, after_crash) in [(Always, 2, 2), (RerunOnFailure, 1, 2), (Once, 1, 1)] {
        for (crashed, starts) in [(false, after_shutdown), (true, after_crash)] {
            let mut world = settled_world(run);
            world.guest_stops(vm(1), crashed);
            world.run_until_idle();
            assert_eq!(world.start_count, starts, "{run}, crashed: {crashed}");
        }
        let mut world = settled_world(run);
        world.guest_panics(vm(1));
        world.run_until_idle();
        assert_eq!((world.start_count, start_failures(&world)), (after_crash, 1), "{run}, panicked");
    }
    let mut world = settled_world(Manual);
    assert_eq!((world.start_count, reported_state(&world, 1)), (0, DomainState::Stopped(StopReason::NeverStarted)));
    world.change_desired_vm(vm(1), |desired| desired.placed.restart_count += 1);
    world.run_until_idle();
    world.guest_stops(vm(1), true);
    world.run_until_idle();
    assert_eq!((world.start_count, reported_state(&world, 1)), (1, DomainState::Stopped(StopReason::Crashed)));
}

#[test]
fn stop_reason_survives_daemon_restart() {
    for is_observed in [true, false] {
        let mut world = settled_world(RunStrategy::RerunOnFailure);
        if is_observed {
            world.guest_stops(vm(1), false);
            world.run_until_idle();
            world.kill_and_restart_daemon(0);
        } else {
            world.kill_and_restart_daemon(0);
            world.guest_stops(vm(1), false);
        }
        world.run_until_idle();
        assert_eq!(
            (world.start_count, reported_state(&world, 1)),
            (1, DomainState::Stopped(StopReason::GuestShutdown)),
            "{is_observed}"
        );
    }
}

#[test]
fn crash_backoff_survives_daemon_restart() {
    let mut world = settled_world(RunStrategy::Always);
    let mut pauses = Vec::new();
    for round in 0..6 {
        world.guest_stops(vm(1), true);
        if round % 2 == 1 {
            world.kill_and_restart_daemon(0);
        }
        let (crashed, starts) = (world.now_millis, world.start_count);
        while world.start_count == starts {
            while !world.pending.is_empty() {
                world.finish_work(0, WorkResult::Success);
            }
            world.send_welcome();
            world.send_desired_set();
            world.answer_heartbeat(10_000);
            world.commit_report();
            world.advance_time(100);
        }
        pauses.push((world.now_millis - crashed) / 1000);
    }
    assert_eq!(start_failures(&world), 6);
    assert!(pauses.is_sorted() && pauses[5] >= 32, "{pauses:?}");
}

#[test]
fn adopted_run_once_vm_that_has_ended_stays_down() {
    let mut world = settled_world(RunStrategy::Once);
    let entry = world.desired_set[&vm(1)].clone();
    world.remove_entry(vm(1));
    world.run_until_idle();
    world.guest_stops(vm(1), true);
    world.run_until_idle();
    world.update_entry(vm(1), |_, _| Some(entry));
    world.run_until_idle();
    assert_eq!(world.start_count, 1);
}

#[test]
fn run_once_vm_is_started_at_most_once() {
    for (ending, starts) in [(WorkResult::Unreachable, 0), (WorkResult::AnswerLost, 1), (WorkResult::Failed, 1)] {
        let mut world = World::new();
        world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
        world.change_desired_vm(vm(1), |desired| desired.placed.run = RunStrategy::Once);
        while !world.finish_all_but_starts() {
            world.send_welcome();
            world.send_desired_set();
            world.answer_heartbeat(10_000);
            world.advance_time(100);
        }
        let at = world.pending.iter().position(|pending| matches!(pending, world::PendingWork::Execute(_))).unwrap();
        world.finish_work(at, ending);
        world.run_until_idle();
        assert_eq!(world.start_count, starts, "{ending:?}");
        world.guest_stops(vm(1), true);
        world.kill_and_restart_daemon(0);
        world.run_until_idle();
        assert_eq!(world.start_count, starts, "{ending:?}");
    }
}

#[test]
fn paused_vm_survives_daemon_restart_and_resumes() {
    let mut world = settled_world(RunStrategy::Always);
    world.change_desired_vm(vm(1), |desired| desired.power.paused = true);
    world.run_until_idle();
    assert_eq!(reported_state(&world, 1), DomainState::Paused);
    let steps = world.step_count;
    world.kill_and_restart_daemon(0);
    world.run_until_idle();
    assert_eq!((world.step_count, world.domains[&vm(1)].state), (steps, DomainState::Paused));
    world.change_desired_vm(vm(1), |desired| {
        desired.power.paused = false;
        desired.power.resume_count += 1;
    });
    world.run_until_idle();
    assert_eq!((reported_state(&world, 1), world.start_count), (DomainState::Running, 1));
}

#[test]
fn paused_vm_is_resumed_before_shutdown() {
    let mut world = settled_world(RunStrategy::Manual);
    world.change_desired_vm(vm(1), |desired| desired.placed.restart_count = 1);
    world.run_until_idle();
    world.change_desired_vm(vm(1), |desired| desired.power.paused = true);
    world.run_until_idle();
    let steps = world.step_count;
    world.change_desired_vm(vm(1), |desired| {
        (desired.power.off, desired.power.paused) = (true, false);
        desired.power.resume_count += 1;
    });
    world.run_until_idle();
    assert_eq!(reported_state(&world, 1), DomainState::Stopped(StopReason::Asked));
    assert_eq!(world.step_count, steps + 2, "resume and shutdown are sufficient");
}

#[test]
fn reset_is_not_repeated_after_daemon_restart() {
    let mut world = settled_world(RunStrategy::Always);
    let steps = world.step_count;
    world.change_desired_vm(vm(1), |desired| desired.power.reset_count += 1);
    world.run_until_idle();
    assert_eq!(world.step_count, steps + 1);
    world.kill_and_restart_daemon(0);
    world.run_until_idle();
    assert_eq!(world.step_count, steps + 1);
}
