//! Checks that acknowledged data survives power failures and kills, and that the harness would detect a loss.

use std::path::{Path, PathBuf};

use berth_durability::{Report, TestedStore, test_kills, test_power_cuts};

fn program() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_durability"))
}

fn print_report(what: &str, report: &Report) {
    println!("{what}: {report}");
}

fn assert_survives_power_cuts(subject: TestedStore) {
    let report = test_power_cuts(subject, 10, 1, program(), None).unwrap();
    print_report("power cuts", &report);
    assert_eq!((report.rounds, &*report.losses), (10, &[][..]), "{report}");
    assert!(report.acknowledged_writes > 1000, "too few writes for a meaningful test: {report}");
}

fn assert_survives_kills(subject: TestedStore) {
    let report = test_kills(subject, 20, 1, program()).unwrap();
    print_report("kill -9", &report);
    assert_eq!((report.rounds, &*report.losses), (20, &[][..]), "{report}");
    assert!(report.acknowledged_writes > 500, "too few writes for a meaningful test: {report}");
}

/// A library that disables all syncs, as if every barrier were missing.
fn sync_disabling_library() -> PathBuf {
    let dirs = ["/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/lib"];
    let found = dirs.iter().map(|dir| Path::new(dir).join("libeatmydata.so")).find(|path| path.exists());
    found.expect("the package libeatmydata1 is installed by ./x")
}

fn assert_loss_without_barriers(subject: TestedStore) {
    let report = test_power_cuts(subject, 10, 1, program(), Some(sync_disabling_library())).unwrap();
    print_report("power cuts without barriers", &report);
    assert_eq!(
        report.losses.len(),
        1,
        "a power cut without any barrier lost nothing, so the harness detects nothing: {report}"
    );
}

#[test]
fn log_survives_power_cuts() {
    assert_survives_power_cuts(TestedStore::Log);
}

#[test]
fn ledger_survives_power_cuts() {
    assert_survives_power_cuts(TestedStore::Ledger);
}

#[test]
fn log_survives_kills() {
    assert_survives_kills(TestedStore::Log);
}

#[test]
fn ledger_survives_kills() {
    assert_survives_kills(TestedStore::Ledger);
}

#[test]
fn log_without_barriers_is_detected() {
    assert_loss_without_barriers(TestedStore::Log);
}

#[test]
fn ledger_without_barriers_is_detected() {
    assert_loss_without_barriers(TestedStore::Ledger);
}
