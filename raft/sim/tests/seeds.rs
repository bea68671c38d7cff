//! Runs simulated clusters, and checks that injected bugs are found.
//!
//! `BERTH_CLUSTERS_FROM` is the first seed; `./x test` takes it from `tests/rotation.toml`. `./x soak raft` runs a
//! thousand new seeds.

use std::process::{Command, Output};

fn run_raftsim(words: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_raftsim")).args(words.split(' ')).output().expect("the simulator runs")
}

fn output_text(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text + &String::from_utf8_lossy(&output.stderr)
}

#[test]
fn new_clusters_keep_raft_invariants() {
    let first = std::env::var("BERTH_CLUSTERS_FROM").unwrap_or_else(|_| "1".to_owned());
    let output = run_raftsim(&format!("--seeds 100 --first {first} --jobs 2 --twice 5"));
    let shown = output_text(&output);
    println!("{shown}");
    assert!(output.status.success(), "{shown}");
}

fn assert_seed_passes(seed: u64) {
    let output = run_raftsim(&format!("--seed {seed}"));
    assert!(output.status.success(), "{}", output_text(&output));
}

/// A replaced leader still tries to send entries of its old log, which an assertion of openraft calls a fault.
#[test]
fn replaced_leader_keeps_running() {
    assert_seed_passes(2_594_371_825);
}

/// The only member that can lead joined while another one, whose vote it needs, was isolated.
#[test]
fn member_votes_for_one_that_joined_in_its_absence() {
    assert_seed_passes(2_594_001_119);
}

/// The entries that a member needs were purged while its connection hung.
#[test]
fn member_catches_up_after_its_entries_were_purged() {
    assert_seed_passes(2_594_001_599);
}

/// Runs some seeds with an injected bug, of which at least one must fail with this message.
fn assert_bug_found(bug: &str, seeds: &str, invariant: &str) {
    let output = run_raftsim(&format!("{seeds} --jobs 2 --plant {bug}"));
    let shown = output_text(&output);
    assert!(!output.status.success(), "{bug} was not found: {shown}");
    assert!(shown.contains(invariant) && shown.contains("replay: cargo run -p berth-raftsim -- --seed"), "{shown}");
}

#[test]
fn stale_reads_are_detected() {
    assert_bug_found("stale-reads", "--seeds 6", "linearizability is broken");
}

#[test]
fn late_barrier_is_detected() {
    assert_bug_found("late-barrier", "--seeds 40", "is broken");
}

#[test]
fn forgotten_vote_is_detected() {
    assert_bug_found("forgotten-vote", "--seeds 40", "is broken");
}
