//! Runs simulated histories, and tests that they find injected bugs.
//!
//! `BERTH_HISTORIES_FROM` is the first seed of the new histories. `./x test` derives it from the commit, so that each push tests
//! other ones. `./x soak sim` runs many thousands.

#![expect(clippy::print_stdout, reason = "the counts of events are a result of the run")]

use berth_sim::{InjectedBug, fleet};

/// The same allocator as in the controller; histories take 14 % less time with it.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const KEPT_SEEDS: &str = include_str!("../seeds/kept.txt");

#[test]
fn kept_seeds_pass() {
    let seeds = KEPT_SEEDS.lines().filter(|line| !line.starts_with('#'));
    for line in seeds {
        let seed = line.split(' ').next().unwrap().parse().unwrap();
        let outcome = fleet::run_history(seed, None, false);
        assert_eq!(outcome.failure, None, "{line}; replay: {}", fleet::replay_command(seed, None));
    }
}

#[test]
fn seed_determines_the_history() {
    for seed in [3, 1_000_003] {
        assert_eq!(fleet::run_history(seed, None, false), fleet::run_history(seed, None, false));
    }
}

#[test]
fn new_histories_keep_invariants_and_converge() {
    const HISTORIES: u64 = 300;
    let first = std::env::var("BERTH_HISTORIES_FROM").map_or(1, |seed| seed.parse().expect("a seed is a number"));
    let summary = fleet::run(fleet::RunArgs { first_seed: first, histories: HISTORIES, jobs: 2, injected_bug: None });
    println!("from seed {first}: {summary}");
    let problems = summary.problems(None);
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Checks that one of a thousand histories finds the bug, by a violation of one of these invariants.
fn assert_bug_found(plant: InjectedBug, laws: &[&str]) {
    assert_bug_found_from(1, plant, laws);
}

/// The same, with a later first seed, for a bug that few histories find.
fn assert_bug_found_from(first: u64, plant: InjectedBug, laws: &[&str]) {
    let order = fleet::RunArgs { first_seed: first, histories: 1000, jobs: 2, injected_bug: Some(plant) };
    let summary = fleet::run(order);
    let found = summary.failures.first().unwrap_or_else(|| panic!("{plant:?} was not found"));
    let failure = found.failure.as_deref().expect("a failed history has a reason");
    println!("{plant:?} was found after {} histories: {failure}", summary.histories);
    assert!(laws.iter().any(|law| failure.starts_with(law)), "{plant:?} was found by another invariant: {failure}");
}

#[test]
fn unchecked_capacity_is_found() {
    assert_bug_found(InjectedBug::CapacityUnchecked, &["an assigned VM can start", "the audit finds no error"]);
}

#[test]
fn uncompared_epochs_are_found() {
    let laws = ["desired sets never go back", "one host per VM", "absence is not a command"];
    assert_bug_found(InjectedBug::EpochUncompared, &laws);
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
    assert_bug_found_from(245, InjectedBug::StaleSet, &["desired sets never go back"]);
}

#[test]
fn booking_dropped_by_smaller_host_is_found() {
    assert_bug_found(InjectedBug::BookingDropped, &["bookings stay until the host reports the VM gone"]);
}
