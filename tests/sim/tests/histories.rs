//! Runs simulated histories, and tests that they find injected bugs.
//!
//! `BERTH_HISTORIES_FROM` is the first seed of the new histories. `./x test` takes it from `tests/rotation.toml`.
//! `./x soak sim` runs many thousands of new ones.

use std::ops::Range;

use berth_sim::scale::{self, Faults, ScaleArgs};
use berth_sim::tally::EventGroup;
use berth_sim::{InjectedBug, Scope, Variant, fleet};
use clap::ValueEnum as _;

/// The same allocator as in the controller; histories take 14 % less time with it.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const KEPT_SEEDS: &str = include_str!("../seeds/kept.txt");

#[test]
fn kept_seeds_pass() {
    for line in KEPT_SEEDS.lines().filter(|line| !line.starts_with('#')) {
        let mut words = line.split(' ');
        let seed = words.next().unwrap().parse().unwrap();
        let variant = Variant { scope: Scope::from_str(words.next().unwrap(), false).unwrap(), injected_bug: None };
        let outcome = fleet::run_history(seed, variant, false);
        assert_eq!(outcome.failure, None, "{line}; replay: {}", fleet::replay_command(seed, variant));
    }
}

#[test]
fn seed_determines_the_history() {
    for seed in [3, 1_000_003] {
        let run = || fleet::run_history(seed, Variant::default(), false);
        assert_eq!(run(), run());
    }
}

#[test]
fn new_histories_keep_invariants_and_converge() {
    const HISTORIES: u64 = 170;
    let (first_seed, variant) = (first_new_seed(), Variant::default());
    let summary = fleet::run(fleet::RunArgs { first_seed, histories: HISTORIES, jobs: 2, variant });
    println!("from seed {first_seed}: {summary}");
    let problems = summary.problems(variant);
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn new_migration_histories_keep_invariants() {
    const HISTORIES: u64 = 150;
    let variant = Variant { scope: Scope::Migrations, injected_bug: None };
    let summary = fleet::run(fleet::RunArgs { first_seed: first_new_seed(), histories: HISTORIES, jobs: 2, variant });
    println!("from seed {}: {summary}", first_new_seed());
    let problems = summary.problems(variant);
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(summary.event_counts.get(EventGroup::Migration, "guest arrived") > HISTORIES);
}

#[test]
fn new_failover_histories_keep_invariants() {
    const HISTORIES: u64 = 400;
    let variant = Variant { scope: Scope::Failover, injected_bug: None };
    let summary = fleet::run(fleet::RunArgs { first_seed: first_new_seed(), histories: HISTORIES, jobs: 2, variant });
    println!("from seed {}: {summary}", first_new_seed());
    let problems = summary.problems(variant);
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(summary.event_counts.get(EventGroup::Failover, "VM evicted") > HISTORIES / 10);
}

#[test]
fn new_site_histories_keep_invariants_and_limits() {
    let variant = Variant { scope: Scope::Site, injected_bug: None };
    let summary = fleet::run(fleet::RunArgs { first_seed: first_new_seed(), histories: 60, jobs: 2, variant });
    println!("from seed {}: {summary}", first_new_seed());
    let problems = summary.problems(variant);
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(summary.event_counts.get(EventGroup::Meeting, "drain + scheduled backup") > 0);
}

#[test]
fn drain_of_several_hosts_moves_every_vm() {
    let args = ScaleArgs { hosts: 12, vms: 100, seed: 1, faults: Faults::None, drained_hosts: 3 };
    assert_eq!(scale::run(args, |_, _| {}).unwrap().failure, None);
}

fn first_new_seed() -> u64 {
    std::env::var("BERTH_HISTORIES_FROM").map_or(1, |seed| seed.parse().expect("a seed is a number"))
}

/// Checks that one of a thousand histories with only VMs finds the bug, by a violation of one of these invariants.
fn assert_bug_found(bug: InjectedBug, invariants: &[&str]) {
    assert_bug_found_from(1, bug, invariants);
}

/// The same, with a later first seed, for a bug that few histories find.
fn assert_bug_found_from(first_seed: u64, bug: InjectedBug, invariants: &[&str]) {
    let variant = Variant { scope: Scope::Vms, injected_bug: Some(bug) };
    let summary = fleet::run(fleet::RunArgs { first_seed, histories: 1000, jobs: 2, variant });
    let found = summary.failures.first().unwrap_or_else(|| panic!("{bug:?} was not found"));
    let failure = found.failure.as_deref().expect("a failed history has a reason");
    println!("{bug:?} was found after {} histories: {failure}", summary.histories);
    let is_expected = invariants.iter().any(|invariant| failure.starts_with(invariant));
    assert!(is_expected, "{bug:?} was found by another invariant: {failure}");
}

/// Checks that one of these histories fails as expected, and prints its seed. A search that takes long should begin there.
fn assert_failure_found(scope: Scope, bug: InjectedBug, mut seeds: Range<u64>, is_expected: impl Fn(&str) -> bool) {
    let variant = Variant { scope, injected_bug: Some(bug) };
    let found =
        seeds.find(|seed| fleet::run_history(*seed, variant, false).failure.is_some_and(|text| is_expected(&text)));
    let seed = found.unwrap_or_else(|| panic!("{bug:?} was not found by the expected invariant"));
    println!("{bug:?} was found with seed {seed}");
}

/// Checks that this invariant finds the bug in a history with jobs and policies. In some, another one may find it first.
fn assert_bug_found_by(first_seed: u64, bug: InjectedBug, invariant: &str) {
    assert_failure_found(Scope::Everything, bug, first_seed..first_seed + 200, |failure| {
        failure.starts_with(invariant)
    });
}

/// Checks that a history of migrations finds the bug, because a guest runs twice or continues from an old copy.
fn assert_second_guest_found(bug: InjectedBug) {
    let invariants = ["one host per VM", "a guest that has left never runs again"];
    let is_expected = |failure: &str| invariants.iter().any(|invariant| failure.starts_with(invariant));
    assert_failure_found(Scope::Migrations, bug, 1..500, is_expected);
}

#[test]
fn unchecked_capacity_is_found() {
    assert_bug_found(InjectedBug::CapacityUnchecked, &["an assigned VM can start", "the audit finds no error"]);
}

#[test]
fn time_that_stays_ahead_is_found() {
    let is_expected = |failure: &str| failure.contains("the time of the cluster stays at");
    assert_failure_found(Scope::Vms, InjectedBug::TimeNeverSetBack, 15..500, is_expected);
}

#[test]
fn deletion_by_a_wrong_clock_is_found() {
    assert_bug_found_from(15, InjectedBug::WrongTimeBelieved, &["a wrong clock deletes nothing"]);
}

#[test]
fn uncompared_epochs_are_found() {
    let invariants = ["desired sets never go back", "one host per VM", "absence is not a command"];
    assert_bug_found(InjectedBug::EpochUncompared, &invariants);
}

#[test]
fn failed_scan_taken_as_empty_is_found() {
    assert_bug_found(InjectedBug::UnknownIsAbsent, &["unknown is not absent"]);
}

#[test]
fn early_release_of_bookings_is_found() {
    assert_bug_found(InjectedBug::ReleasedEarly, &["bookings stay until the host reports the VM gone"]);
}

#[test]
fn start_without_session_is_found() {
    assert_bug_found(InjectedBug::StartFromLedger, &["no start without a lease"]);
}

#[test]
fn absence_taken_as_deletion_is_found() {
    assert_bug_found(InjectedBug::AbsenceIsDelete, &["absence is not a command"]);
}

#[test]
fn late_report_of_old_session_is_found() {
    assert_bug_found(InjectedBug::LateReport, &["reports are applied in order"]);
}

#[test]
fn forgotten_request_is_found() {
    assert_bug_found(InjectedBug::RequestForgotten, &["idempotent requests"]);
}

#[test]
fn stale_desired_set_is_found() {
    assert_bug_found_from(563, InjectedBug::StaleSet, &["desired sets never go back"]);
}

#[test]
fn booking_dropped_by_smaller_host_is_found() {
    assert_bug_found_from(34, InjectedBug::BookingDropped, &["bookings stay until the host reports the VM gone"]);
}

#[test]
fn file_kept_open_after_detach_is_found() {
    assert_bug_found_by(9, InjectedBug::DetachedButOpen, "one writer for each disk");
}

#[test]
fn lost_answer_taken_as_failure_is_found() {
    assert_bug_found_by(5, InjectedBug::NoAnswerIsFailure, "no acknowledged data is lost");
}

#[test]
fn image_that_only_hosts_have_is_found() {
    assert_failover_bug_found(InjectedBug::ImageOnlyOnHosts, "a pool has all that its disks need");
}

#[test]
fn nic_that_sends_before_its_directory_is_found() {
    assert_bug_found_by(1, InjectedBug::NicOpenEarly, "no traffic before policies");
}

#[test]
fn finish_before_the_switch_is_found() {
    assert_second_guest_found(InjectedBug::FinishedBeforeSwitch);
}

#[test]
fn resume_without_the_promise_is_found() {
    assert_second_guest_found(InjectedBug::ResumedWithoutPromise);
}

#[test]
fn promise_after_finish_is_found() {
    assert_second_guest_found(InjectedBug::PromiseAfterFinish);
}

#[test]
fn abort_after_the_switch_is_found() {
    assert_second_guest_found(InjectedBug::AbortedAfterSwitch);
}

#[test]
fn write_lost_by_a_migration_is_found() {
    assert_bug_found_by(1, InjectedBug::DiskNotMirrored, "no acknowledged data is lost");
}

/// Checks that this invariant finds the bug in a history of failover.
fn assert_failover_bug_found(bug: InjectedBug, invariant: &str) {
    assert_failure_found(Scope::Failover, bug, 1..2001, |failure| failure.starts_with(invariant));
}

#[test]
fn vm_that_outlives_its_fence_is_found() {
    use InjectedBug::{AcceptedIsOff, FedDespiteSurvivor, KeeperPauses, LeaseFromAnswer, ProofUnconfirmed};
    for bug in [ProofUnconfirmed, LeaseFromAnswer, AcceptedIsOff, KeeperPauses, FedDespiteSurvivor] {
        assert_failover_bug_found(bug, "a fenced host runs no protected VM");
    }
}

#[test]
fn lease_that_outlives_its_fence_is_found() {
    use InjectedBug::{
        CheckBeforeCount, ProofDespiteFence, ReadBeforeRevocation, RevocationIgnored, WaitInherited, WaitTooShort,
    };
    for bug in
        [ProofDespiteFence, ReadBeforeRevocation, RevocationIgnored, CheckBeforeCount, WaitTooShort, WaitInherited]
    {
        assert_failover_bug_found(bug, "a fenced host has no lease");
    }
}

#[test]
fn outage_that_is_made_worse_is_found() {
    for bug in [InjectedBug::BmcWaitIgnored, InjectedBug::GivenUpUnasked] {
        assert_failover_bug_found(bug, "nothing is stopped that would have been fine");
    }
}

#[test]
fn unchecked_uuid_of_a_machine_is_found() {
    assert_failover_bug_found(InjectedBug::UuidUnchecked, "only the machine of a fenced host is switched off");
}

#[test]
fn start_before_the_keeper_has_its_order_is_found() {
    assert_failover_bug_found(InjectedBug::StartBeforeOrder, "only a guarded VM fails over by lease");
}

#[test]
fn fence_after_a_restore_is_found() {
    assert_failover_bug_found(InjectedBug::FenceAfterRestore, "no fence after a restore until all hosts have reported");
}

#[test]
fn faults_of_operations_at_the_same_time_are_found() {
    for (first_seed, bug, invariant) in [
        (1, InjectedBug::BackupKeepsGuestDown, "a guest that could run is down"),
        (18, InjectedBug::BackupHoldsUpDrain, "a scheduled backup holds up no drain"),
        (169, InjectedBug::DrainIgnoresJobs, "a drain leaves no job"),
        (21, InjectedBug::RestartInPlace, "nothing runs on a drained host"),
        (31, InjectedBug::TiedVmsStay, "a drain moves every VM that can leave"),
        (6, InjectedBug::StoppedVmStays, "stopped VMs with shared disks leave"),
        (4, InjectedBug::ConnectionsNotCopied, "an address leaves a working host with its connections"),
    ] {
        assert_failure_found(Scope::Site, bug, first_seed..first_seed + 500, |failure| failure.starts_with(invariant));
    }
}
