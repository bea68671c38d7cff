//! `./x test`: builds everything that the tests need, then runs all tests of the workspace.

use std::fmt::Write as _;
use std::process::{Command, Output};
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use roxmltree::Document;

use crate::checkout;
use crate::dependencies;
use crate::image;
use crate::kubectl;
use crate::lab;
use crate::package;
use crate::provider;
use crate::released;
use crate::steps::Steps;
use crate::tools::{self, CARGO_NEXTEST};

/// Seed of the property tests: the same in every run, so that a failure is caused by the change and not by a new case. New cases
/// are tested by `./x soak properties`.
const PROPERTY_SEED: (&str, &str) = ("PROPTEST_RNG_SEED", "1");

/// Crates with simulations, whose tests are built with the profile `simulation`.
pub(crate) const SIMULATIONS: [&str; 2] = ["berth-sim", "berth-raftsim"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Skip the tests that need libvirt, QEMU and root
    #[arg(long)]
    unit: bool,
    /// Arguments for cargo nextest, such as a part of a test's name
    #[arg(last = true)]
    filters: Vec<String>,
}

/// Builds, checks the guest image, runs all tests, and shows the duration of each suite.
pub(crate) fn run(args: &Args) -> Result<()> {
    let mut steps = Steps::default();
    let mut nextest = checkout::cargo();
    nextest.args(["nextest", "run", "--workspace", "--features", checkout::FEATURES]);
    // With a filter, all packages are searched.
    let is_whole = args.filters.is_empty();
    if is_whole {
        nextest.args(SIMULATIONS.iter().flat_map(|package| ["--exclude", package]));
    }
    if std::env::var_os(PROPERTY_SEED.0).is_none() {
        nextest.env(PROPERTY_SEED.0, PROPERTY_SEED.1);
    }
    steps.run("test runner", "install cargo-nextest by hand: cargo install --locked cargo-nextest", || {
        tools::ensure(CARGO_NEXTEST).map(|_| ())
    });
    if args.unit {
        nextest.args([
            "-E",
            "not (package(berth-integration) or binary_id(berth-hostd::storage) \
             or package(/^berth-(libvirt|lab|hostnet|import|released)$/) and kind(test))",
        ]);
    }
    // Built in parallel with the compiler, which often leaves a CPU idle.
    let images = (!args.unit).then(|| thread::spawn(guest_images));
    if !args.unit {
        steps.run("identity provider", "run this step alone with ./x provider", || {
            nextest.env("BERTH_PROVIDER", provider::ensure()?);
            Ok(())
        });
        steps.run("kubectl", "run this step alone with ./x kubectl", || {
            nextest.env("BERTH_KUBECTL", kubectl::ensure()?);
            Ok(())
        });
    }
    // The integration tests start the programs from the target directory. All targets are built at once, so that dependencies
    // have the same features for programs and tests, and are built once. nextest writes its reports to the checkout's target
    // directory, even if cargo uses another one.
    let reports = ["simulations", "default"]
        .map(|profile| checkout::root().join("target/nextest").join(profile).join("junit.xml"));
    for report in &reports {
        let _ = std::fs::remove_file(report);
    }
    let is_built = steps.run("build programs and tests", "fix the errors above", || {
        if is_whole { build() } else { checkout::run(&mut building()) }
    });
    if !args.unit {
        steps.run("programs of the last release", "run this step alone with ./x released", || {
            match released::NEWEST.build()? {
                Some(programs) => nextest.env("BERTH_RELEASED", programs),
                None => nextest.args(["-E", "not test(/^upgrade::/)"]),
            };
            Ok(())
        });
    }
    if let Some(images) = images {
        steps.run("guest images", "build one image alone with ./x image NAME", || {
            let made = images.join().map_err(|_| anyhow!("the thread that builds them panicked"))??;
            nextest.envs(made);
            Ok(())
        });
        steps.run("boot of the image tiny", "the console output above shows how far the guest booted", || {
            image::check("tiny")
        });
        // With a filter, a test that needs them builds them itself.
        if is_whole {
            steps.run("Debian packages", "run this step alone with ./x package --programs target/debug", || {
                let out = lab::target().join("test-packages");
                // Packages of another version would be installed too.
                let _ = std::fs::remove_dir_all(&out);
                nextest.env("BERTH_PACKAGES", &out);
                package::build(&lab::binaries(), &out, false).map(drop)
            });
        }
    }
    // These only compute, so they get the CPU time in which the other tests wait for timers and guests.
    let background = is_whole.then(|| {
        thread::spawn(|| {
            let [doc_tests, simulation_doc_tests] = doc_tests();
            [
                ("simulations", "each failure above shows the command that replays it", simulations()),
                ("doc tests", "fix the examples above", doc_tests),
                ("doc tests of simulations", "fix the examples above", simulation_doc_tests),
            ]
            .map(|(name, remedy, command)| (name, remedy, with_lowest_priority(&command).output()))
        })
    });
    steps.run("tests", "see the output of each failure above; run one test alone with ./x test -- NAME", || {
        if !is_whole {
            nextest.arg("--ignore-default-filter");
        }
        checkout::run(nextest.args(&args.filters))
    });
    if let Some(background) = background {
        let mut outputs = Vec::new();
        let mut is_complete = steps.run("rest of the simulations and doc tests", "see the panic above", || {
            outputs.extend(background.join().map_err(|_| anyhow!("their thread panicked"))?);
            Ok(())
        });
        for (name, remedy, output) in outputs {
            is_complete &= steps.run(name, remedy, || print_output(&output?));
        }
        if is_built
            && is_complete
            && let Err(why) = dependencies::keep()
        {
            eprintln!("cannot save the built dependencies for the next checkout on this machine: {why:#}");
        }
    }
    // There is no report if the tests did not start; the steps are still shown.
    let texts: Vec<_> = reports.iter().filter_map(|report| std::fs::read_to_string(report).ok()).collect();
    let reports: Vec<_> = texts.iter().filter_map(|text| Document::parse(text).ok()).collect();
    let mut suites: Vec<_> = reports.iter().flat_map(suites).collect();
    suites.sort_by_key(|suite| std::cmp::Reverse(suite.wall));
    if !suites.is_empty() {
        eprint!("\n{}", suites_table(&suites));
    }
    let outcome = steps.finish("test");
    for report in &reports {
        eprint!("{}", why_failed(report));
    }
    outcome
}

fn building() -> Command {
    let mut cargo = checkout::cargo();
    cargo.args(["build", "--workspace", "--features", checkout::FEATURES, "--all-targets"]);
    cargo
}

/// Builds all programs and tests except the simulations.
pub(crate) fn build() -> Result<()> {
    checkout::run(building().args(SIMULATIONS.iter().flat_map(|package| ["--exclude", package])))
}

/// Runs the simulations with seeds derived from the commit, so that each push tests other cases.
fn simulations() -> Command {
    let commit = checkout::output(checkout::command("git").args(["rev-parse", "--short=8", "HEAD"]));
    let seed = commit.ok().and_then(|commit| u32::from_str_radix(commit.trim(), 16).ok()).unwrap_or(1).to_string();
    let mut nextest = checkout::cargo();
    nextest.args(["nextest", "run", "--profile", "simulations", "--cargo-profile", "simulation"]);
    nextest.args(SIMULATIONS.iter().flat_map(|package| ["--package", package]));
    for variable in ["BERTH_HISTORIES_FROM", "BERTH_CLUSTERS_FROM"] {
        if std::env::var_os(variable).is_none() {
            nextest.env(variable, &seed);
        }
    }
    nextest
}

/// The same packages as in the builds of the tests: otherwise dependencies would get other features and be built again.
fn doc_tests() -> [Command; 2] {
    let selections: [(&[&str], _); 2] = [
        (&["--workspace", "--features", checkout::FEATURES], "--exclude"),
        (&["--profile", "simulation"], "--package"),
    ];
    selections.map(|(words, option)| {
        let mut cargo = checkout::cargo();
        cargo
            .args(["test", "--doc", "--quiet"])
            .args(words)
            .args(SIMULATIONS.iter().flat_map(|package| [option, package]));
        cargo
    })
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

/// Builds the images that the tests boot, and returns the environment variables that tell the tests about them.
fn guest_images() -> Result<Vec<(String, String)>> {
    let names = ["tiny", "server-13"];
    let made = names.map(|name| {
        Ok((format!("BERTH_IMAGE_{}", name.to_uppercase().replace('-', "_")), image::ensure(name, false)?.to_json()))
    });
    made.into_iter().collect()
}

/// Results of one test binary.
#[derive(Debug, PartialEq)]
struct Suite {
    name: String,
    tests: usize,
    /// From the start of its first test to the end of its last.
    wall: Duration,
}

fn suites(report: &Document<'_>) -> Vec<Suite> {
    let mut suites = Vec::new();
    for suite in report.descendants().filter(|node| node.has_tag_name("testsuite")) {
        let mut first = f64::INFINITY;
        let mut last = f64::NEG_INFINITY;
        let mut tests = 0;
        for case in suite.children().filter(|node| node.has_tag_name("testcase")) {
            let start = case.attribute("timestamp").and_then(seconds_of_day);
            let time = case.attribute("time").and_then(|time| time.parse::<f64>().ok());
            if let (Some(start), Some(time)) = (start, time) {
                first = first.min(start);
                last = last.max(start + time);
            }
            tests += 1;
        }
        let wall = Duration::try_from_secs_f64(last - first).unwrap_or_default();
        suites.push(Suite { name: suite.attribute("name").unwrap_or("?").to_owned(), tests, wall });
    }
    suites
}

/// Maximum number of lines of a failure in the summary, and of characters per line.
const AGAIN: (usize, usize) = (12, 400);

/// Every failure with the first lines of its output. Printed last, because truncated logs keep their end.
fn why_failed(report: &Document<'_>) -> String {
    let mut text = String::new();
    for failure in report.descendants().filter(|node| node.has_tag_name("failure") || node.has_tag_name("error")) {
        let name = failure.parent().and_then(|case| case.attribute("name")).unwrap_or("?");
        let why = failure.text().or_else(|| failure.attribute("message")).unwrap_or_default();
        let _ = writeln!(text, "\nFAILED {name}: {}", failure.attribute("type").unwrap_or_default());
        for line in why.lines().filter(|line| !line.trim().is_empty()).take(AGAIN.0) {
            let _ = writeln!(text, "  {}", line.chars().take(AGAIN.1).collect::<String>());
        }
    }
    text
}

/// Seconds since midnight of a time such as `2026-01-31T12:34:56.789+00:00`.
fn seconds_of_day(timestamp: &str) -> Option<f64> {
    let time = timestamp.split_once('T')?.1.split(['+', '-', 'Z']).next()?;
    let mut parts = time.split(':').map(str::parse::<f64>);
    let (hours, minutes, seconds) = (parts.next()?.ok()?, parts.next()?.ok()?, parts.next()?.ok()?);
    Some(hours * 3600.0 + minutes * 60.0 + seconds)
}

/// Time limit of each suite, in seconds from its first test to its last, on two shared CPUs. CONTRIBUTING.md says where slow
/// tests belong.
const BUDGETS: [(&str, u64); 7] = [
    ("berth-integration::install", 360),
    ("berth-integration::lab", 900),
    ("berth-integration::faults", 150),
    ("berth-sim::histories", 180),
    ("berth-raftsim::seeds", 120),
    ("berth-raft::consensus", 120),
    ("berth-planner", 90),
];
/// Time limit of all other suites, in seconds.
const BUDGET: u64 = 60;

fn suites_table(suites: &[Suite]) -> String {
    let mut text = "duration and time limit of each suite (suites run in parallel)\n".to_owned();
    for Suite { name, tests, wall } in suites {
        let budget = BUDGETS.iter().find(|(suite, _)| suite == name).map_or(BUDGET, |(_, seconds)| *seconds);
        let seconds = wall.as_secs_f64();
        let mark = if wall.as_secs() > budget { "OVER" } else { "" };
        let _ = writeln!(text, "  {seconds:>7.1} of {budget:>3} s  {mark:<4}  {tests:>4} tests  {name}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suite_duration_spans_all_its_tests() {
        let report = r#"<testsuites name="nextest-run"><testsuite name="quick" tests="1">
              <testcase name="a" timestamp="2026-01-31T12:00:00.000+00:00" time="0.250"/></testsuite>
            <testsuite name="slow" tests="2">
              <testcase name="b" timestamp="2026-01-31T12:00:00.500+00:00" time="1.000"/>
              <testcase name="c" timestamp="2026-01-31T12:00:02.000+00:00" time="2.000"/></testsuite></testsuites>"#;
        let suites = suites(&Document::parse(report).unwrap());
        assert_eq!(suites[0].wall, Duration::from_millis(250));
        assert_eq!(suites[1], Suite { name: "slow".to_owned(), tests: 2, wall: Duration::from_millis(3500) });
    }

    #[test]
    fn suites_over_budget_are_marked() {
        let suite = |name: &str, seconds| Suite { name: name.to_owned(), tests: 1, wall: Duration::from_secs(seconds) };
        let table = suites_table(&[suite("berth-raft::consensus", 100), suite("other", 100)]);
        let marked: Vec<_> = table.lines().skip(1).map(|line| line.contains("OVER")).collect();
        assert_eq!(marked, [false, true], "{table}");
    }

    #[test]
    fn summary_repeats_failures_with_their_reason() {
        let report = r#"<testsuites><testsuite name="a"><testcase name="good"/><testcase name="bad">
            <failure message="short" type="test failure">thread 'bad' panicked at a.rs:1:
seed 7 FAILED</failure><system-out>much</system-out></testcase></testsuite></testsuites>"#;
        let told = why_failed(&Document::parse(report).unwrap());
        assert_eq!(told, "\nFAILED bad: test failure\n  thread 'bad' panicked at a.rs:1:\n  seed 7 FAILED\n");
    }
}
