//! Simulations, documentation and the build of the last release. They only compute, so they get the CPU time in which other tests
//! wait for timers and guests.

use std::process::{Command, Output};
use std::thread::{self, JoinHandle};

use anyhow::{Result, anyhow, ensure};

use super::report::Reports;
use super::rotation::Rotation;
use crate::build::{self, SIMULATIONS};
use crate::checkout;
use crate::steps::Steps;

pub(super) struct Job {
    name: String,
    remedy: &'static str,
    command: Command,
}

impl Job {
    pub(super) fn simulation(package: &str, rotation: Rotation) -> Self {
        let mut command = checkout::cargo();
        // Each has a profile of nextest with its name, and so a report of its own.
        command.args(["nextest", "run", "--profile", package, "--tests"]).envs(rotation.variables());
        if package == "berth-sim" {
            command.args(["--cargo-profile", "simulation", "--no-default-features", "--package", package]);
        } else {
            // Optimising the log and its dependencies would take longer than these tests do without it.
            command.args(build::packages([package]));
        }
        Self { name: package.to_owned(), remedy: "each failure above shows the command that replays it", command }
    }

    pub(super) fn last_release() -> Self {
        let mut command = checkout::command("./x");
        command.arg("released");
        Self { name: "build of the last release".to_owned(), remedy: "run this step alone with ./x released", command }
    }

    pub(super) fn doc_tests<'a>(packages: impl IntoIterator<Item = &'a str>) -> Self {
        let mut command = checkout::cargo();
        command.args(["test", "--doc", "--quiet", "--no-fail-fast"]).args(build::packages(packages));
        Self { name: "doc tests".to_owned(), remedy: "fix the examples above", command }
    }

    pub(super) fn rustdoc<'a>(packages: impl IntoIterator<Item = &'a str>) -> Self {
        let mut command = Self::doc_tests(packages).command;
        command.env("RUSTDOC", checkout::root().join("xtask/src/test/rustdoc.sh"));
        Self { name: "rustdoc".to_owned(), remedy: "fix the links and code blocks named above", command }
    }
}

/// Runs jobs at the same time. One alone would leave a CPU idle when the other tests have ended.
#[derive(Default)]
pub(super) struct Background {
    running: Vec<(String, &'static str, JoinHandle<std::io::Result<Output>>)>,
}

impl Background {
    pub(super) fn start(&mut self, job: Job) {
        let Job { name, remedy, command } = job;
        self.running.push((name, remedy, thread::spawn(move || with_lowest_priority(&command).output())));
    }

    /// Waits for the end of each job, and shows it as a step. Returns whether all passed.
    pub(super) fn finish(self, steps: &mut Steps, reports: &mut Reports) -> bool {
        let mut have_passed = true;
        for (name, remedy, thread) in self.running {
            have_passed &= steps.run(&format!("{name}, in the background"), remedy, || {
                print_output(&thread.join().map_err(|_| anyhow!("its thread panicked"))??)
            });
        }
        for profile in SIMULATIONS {
            reports.collect(profile);
        }
        have_passed
    }
}

fn with_lowest_priority(command: &Command) -> Command {
    let mut nice = checkout::command("nice");
    nice.args(["-n", "19"]).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => nice.env(name, value),
            None => nice.env_remove(name),
        };
    }
    nice
}

/// Shows what a command has printed, and fails if it did.
fn print_output(output: &Output) -> Result<()> {
    eprint!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "the command failed ({})", output.status);
    Ok(())
}
