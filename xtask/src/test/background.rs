//! Simulations and doc tests. They only compute, so they get the CPU time in which other tests wait for timers and guests.

use std::process::{Command, Output};
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};

use anyhow::{Result, anyhow, ensure};

use super::report::Reports;
use crate::checkout;
use crate::steps::Steps;

struct Finished {
    name: String,
    remedy: &'static str,
    output: std::io::Result<Output>,
}

pub(super) struct Background {
    thread: JoinHandle<(Vec<Finished>, Reports)>,
    simulations: Sender<Vec<&'static str>>,
}

impl Background {
    /// Starts the doc tests.
    pub(super) fn start() -> Self {
        let (simulations, requested) = mpsc::channel::<Vec<&'static str>>();
        let thread = thread::spawn(move || {
            let (mut finished, mut reports) = (Vec::new(), Reports::default());
            let mut run = |name: String, remedy, command: &Command| {
                finished.push(Finished { name, remedy, output: with_lowest_priority(command).output() });
                reports.collect("simulations");
            };
            // The same packages as in the builds of the tests: otherwise dependencies would get other features and be built again.
            run("doc tests".to_owned(), "fix the examples above", super::in_workspace(&mut doc_tests()));
            let Ok(packages) = requested.recv() else { return (finished, reports) };
            for package in packages {
                run(package.to_owned(), "each failure above shows the command that replays it", &simulation(package));
            }
            // The other simulation is only a program, and has no doc tests.
            let selection = ["--profile", "simulation", "--package", "berth-sim"];
            run("doc tests of berth-sim".to_owned(), "fix the examples above", doc_tests().args(selection));
            (finished, reports)
        });
        Self { thread, simulations }
    }

    /// Lets the tests of these crates follow the doc tests.
    pub(super) fn add_simulations(&self, packages: Vec<&'static str>) {
        // If the thread has panicked, `finish` reports it.
        let _ = self.simulations.send(packages);
    }

    /// Waits for the end, and shows each command as a step. Returns whether all passed.
    pub(super) fn finish(self, steps: &mut Steps, reports: &mut Reports) -> bool {
        drop(self.simulations);
        let mut all = Vec::new();
        let mut have_passed = steps.run("rest of the simulations and doc tests", "see the panic above", || {
            let (finished, their_reports) = self.thread.join().map_err(|_| anyhow!("their thread panicked"))?;
            all = finished;
            reports.append(their_reports);
            Ok(())
        });
        for Finished { name, remedy, output } in all {
            have_passed &= steps.run(&name, remedy, || print_output(&output?));
        }
        have_passed
    }
}

/// Runs a simulation with seeds derived from the commit, so that each push tests other cases.
fn simulation(package: &str) -> Command {
    let commit = checkout::output(checkout::command("git").args(["rev-parse", "--short=8", "HEAD"]));
    let seed = commit.ok().and_then(|commit| u32::from_str_radix(commit.trim(), 16).ok()).unwrap_or(1).to_string();
    let mut nextest = checkout::cargo();
    nextest.args(["nextest", "run", "--profile", "simulations", "--cargo-profile", "simulation"]);
    nextest.args(["--package", package]);
    for variable in ["BERTH_HISTORIES_FROM", "BERTH_CLUSTERS_FROM"] {
        if std::env::var_os(variable).is_none() {
            nextest.env(variable, &seed);
        }
    }
    nextest
}

fn doc_tests() -> Command {
    let mut cargo = checkout::cargo();
    cargo.args(["test", "--doc", "--quiet", "--no-fail-fast"]);
    cargo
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
