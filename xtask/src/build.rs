//! Selects what cargo builds in the dev profile, so that all commands share the crates that they have compiled.
//!
//! A crate is compiled again for each set of features. These selections always give it the same set (decision 33).

use anyhow::Result;

use crate::checkout;

/// Crates with simulations, whose tests run in the background.
pub(crate) const SIMULATIONS: [&str; 2] = ["berth-sim", "berth-raftsim"];

/// The package that asks for all features of the workspace.
pub(crate) const ALL_FEATURES: &str = "berth-features";

/// The only default feature is jemalloc, which takes longer to build than it saves in tests. The script `x` has the same flags.
pub(crate) const FEATURE_FLAGS: [&str; 3] = ["--no-default-features", "--features", checkout::FEATURES];

/// The programs that a lab runs, and `berth`, each with its package.
const PROGRAMS: [(&str, &str); 4] = [
    ("berth-cli", "berth"),
    ("berth-controller", "berth-controller"),
    ("berth-hostd", "berth-hostd"),
    ("berth-lab", "berth-lab"),
];

/// Arguments of cargo that select these packages. Others must follow that select targets, such as `--tests`.
pub(crate) fn packages<'a>(names: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let mut arguments = Vec::from(FEATURE_FLAGS.map(str::to_owned));
    for name in names.into_iter().chain([ALL_FEATURES]) {
        arguments.extend(["--package".to_owned(), name.to_owned()]);
    }
    arguments
}

/// Arguments of cargo that select the programs of a lab.
pub(crate) fn program_arguments() -> Vec<&'static str> {
    PROGRAMS.into_iter().flat_map(|(package, program)| ["--package", package, "--bin", program]).collect()
}

/// Builds the programs that a lab runs, and `berth`.
pub(crate) fn programs() -> Result<()> {
    checkout::run(checkout::cargo().arg("build").args(packages([])).args(program_arguments()))
}

/// Builds one other program.
pub(crate) fn program(package: &str, name: &str) -> Result<()> {
    checkout::run(checkout::cargo().arg("build").args(packages([package])).args(["--bin", name]))
}
