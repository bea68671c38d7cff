//! `./x test`: builds everything that the tests need, then runs the tests of a push, those without a lab first.

mod background;
mod report;
mod rotation;

use std::process::Command;
use std::thread;

use anyhow::{Result, anyhow};
use clap::ValueEnum as _;

use crate::steps::Steps;
use crate::tools::{self, CARGO_NEXTEST};
use crate::{checkout, dependencies, image, kubectl, lab, package, provider, released, web};
use background::Background;
use report::Reports;
use rotation::Turn;

/// Seed of the property tests: the same in every run, so that a failure is caused by the change and not by a new case. New cases
/// are tested by `./x soak properties`.
const PROPERTY_SEED: (&str, &str) = ("PROPTEST_RNG_SEED", "1");

/// Crates with simulations, whose tests are built with the profile `simulation`.
pub(crate) const SIMULATIONS: [&str; 2] = ["berth-sim", "berth-raftsim"];

/// The tests that need libvirt, QEMU or root, as a filter of nextest.
const NEED_ROOT: &str = "package(berth-integration) or binary_id(berth-hostd::storage) \
                         or package(/^berth-(libvirt|lab|hostnet|import|released)$/) and kind(test)";

/// The weights of tests in `.config/nextest.toml` are in these slots.
const SLOTS_PER_CPU: usize = 4;

const TEST_REMEDY: &str = "see the output of each failure above; run one test alone with ./x test -- NAME";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Skip the tests that need libvirt, QEMU and root
    #[arg(long)]
    unit: bool,
    /// Run all suites that take turns, not only the one of this commit
    #[arg(long)]
    all: bool,
    /// Run this one of the suites that take turns
    #[arg(long, conflicts_with = "all")]
    turn: Option<Turn>,
    /// Arguments for cargo nextest, such as a part of a test's name
    #[arg(last = true)]
    filters: Vec<String>,
}

/// Builds, runs the tests, and shows the duration of each suite.
pub(crate) fn run(args: &Args) -> Result<()> {
    let (mut steps, mut reports) = (Steps::default(), Reports::default());
    // Reports of an interrupted run must not be shown as this one's.
    for profile in ["default", "simulations"] {
        Reports::default().collect(profile);
    }
    steps.run("test runner", "install cargo-nextest by hand: cargo install --locked cargo-nextest", || {
        tools::ensure(CARGO_NEXTEST).map(|_| ())
    });
    if args.filters.is_empty() {
        run_suites(args, &mut steps, &mut reports);
    } else {
        run_named(args, &mut steps, &mut reports);
    }
    eprint!("\n{}", reports.durations());
    let outcome = steps.finish("test");
    eprint!("{}", reports.failures());
    outcome
}

/// Stops after the build or the unit tests if they fail: what follows would take much longer to show the same.
fn run_suites(args: &Args, steps: &mut Steps, reports: &mut Reports) {
    let turns =
        if args.all { Turn::value_variants().to_vec() } else { vec![args.turn.unwrap_or_else(Turn::of_this_commit)] };
    let turn_names = turns.iter().map(|turn| turn.name()).collect::<Vec<_>>().join(" and ");
    // Built in parallel with the compiler, which often leaves a CPU idle.
    let needs_server = turns.contains(&Turn::Install);
    let images = (!args.unit).then(|| thread::spawn(move || guest_images(needs_server)));
    let is_built = steps.run("build programs and tests", "fix the errors above", build);
    let mut background = is_built.then(Background::start);
    let is_sound = is_built
        && steps.run("unit tests", TEST_REMEDY, || {
            checkout::run(in_workspace(&mut nextest()).args(["-E", &format!("not ({NEED_ROOT})")]))
        });
    reports.collect("default");
    let Some(background) = background.take_if(|_| is_sound) else {
        if let Some(background) = background {
            background.finish(steps, reports);
        }
        // An image that is half built would leave its mounts and processes behind.
        if let Some(images) = images {
            let _ = images.join();
        }
        return;
    };

    let has_its_turn = |package: &&str| *package != "berth-raftsim" || turns.contains(&Turn::Consensus);
    background.add_simulations(SIMULATIONS.into_iter().filter(has_its_turn).collect());
    steps.run("unit tests of the web console", "run them alone with npm test in web/", || web::run_script("test"));
    if let Some(images) = images {
        let remedy = "run them alone with npm run e2e in web/";
        steps.run("web console in a browser", remedy, || web::test_in_browser(false));
        let mut tests = nextest();
        let filter = provide_files(steps, &mut tests, images);
        if needs_server {
            provide_packages(steps, &mut tests);
        }
        steps.run(&format!("tests that need root, with the turn of {turn_names}"), TEST_REMEDY, || {
            let filter = rotation::restrict(&format!("({NEED_ROOT}) and {filter}"), &turns);
            checkout::run(in_workspace(&mut tests).args(["-E", &filter]))
        });
        reports.collect("default");
    }
    if background.finish(steps, reports)
        && let Err(error) = dependencies::keep(&turn_names)
    {
        eprintln!("cannot save the built dependencies for the next checkout on this machine: {error:#}");
    }
}

/// Searches all packages, also the simulations and the tests of `./x soak`. A test that needs Debian packages builds them.
fn run_named(args: &Args, steps: &mut Steps, reports: &mut Reports) {
    let images = (!args.unit).then(|| thread::spawn(|| guest_images(true)));
    let everything = ["--workspace", "--features", checkout::FEATURES];
    steps.run("build programs and tests", "fix the errors above", || {
        checkout::run(checkout::cargo().args(["build", "--all-targets"]).args(everything))
    });
    let mut tests = nextest();
    let filter = match images {
        Some(images) => provide_files(steps, &mut tests, images).to_owned(),
        None => format!("not ({NEED_ROOT})"),
    };
    // nextest runs the tests that match any of its filters, so one that matches all would undo the user's.
    if filter != ALL_TESTS {
        tests.args(["-E", &filter]);
    }
    steps.run("tests", TEST_REMEDY, || {
        checkout::run(tests.args(everything).arg("--ignore-default-filter").args(&args.filters))
    });
    reports.collect("default");
}

const ALL_TESTS: &str = "all()";

type Variables = Vec<(String, String)>;

/// Gives the tests the programs and images that they use. Returns a filter for the tests that can run with them.
fn provide_files(
    steps: &mut Steps,
    tests: &mut Command,
    images: thread::JoinHandle<Result<Variables>>,
) -> &'static str {
    let mut filter = ALL_TESTS;
    steps.run("identity provider", "run this step alone with ./x provider", || {
        tests.env("BERTH_PROVIDER", provider::ensure()?);
        Ok(())
    });
    steps.run("kubectl", "run this step alone with ./x kubectl", || {
        tests.env("BERTH_KUBECTL", kubectl::ensure()?);
        Ok(())
    });
    steps.run("programs of the last release", "run this step alone with ./x released", || {
        match released::NEWEST.build()? {
            Some(programs) => {
                tests.env("BERTH_RELEASED", programs);
            }
            None => filter = "not test(/^upgrade::/)",
        }
        Ok(())
    });
    steps.run("guest images", "build one image alone with ./x image NAME", || {
        tests.envs(images.join().map_err(|_| anyhow!("the thread that builds them panicked"))??);
        Ok(())
    });
    steps.run("boot of the image tiny", "the console output above shows how far the guest booted", || {
        image::check("tiny")
    });
    filter
}

fn provide_packages(steps: &mut Steps, tests: &mut Command) {
    steps.run("Debian packages", "run this step alone with ./x package --programs target/debug", || {
        let out = lab::target().join("test-packages");
        // Packages of another version would be installed too.
        let _ = std::fs::remove_dir_all(&out);
        tests.env("BERTH_PACKAGES", &out);
        package::build(&lab::binaries(), &out, false).map(drop)
    });
}

fn nextest() -> Command {
    let slots = thread::available_parallelism().map_or(1, usize::from) * SLOTS_PER_CPU;
    let mut nextest = checkout::cargo();
    nextest.args(["nextest", "run"]).env("NEXTEST_TEST_THREADS", slots.to_string());
    if std::env::var_os(PROPERTY_SEED.0).is_none() {
        nextest.env(PROPERTY_SEED.0, PROPERTY_SEED.1);
    }
    nextest
}

/// Selects all packages except the simulations. With one selection for programs and tests, dependencies have the same
/// features for both, and are built once.
fn in_workspace(cargo: &mut Command) -> &mut Command {
    cargo.args(["--workspace", "--features", checkout::FEATURES]);
    cargo.args(SIMULATIONS.iter().flat_map(|package| ["--exclude", package]))
}

/// Builds all programs and tests except the simulations.
pub(crate) fn build() -> Result<()> {
    checkout::run(in_workspace(checkout::cargo().args(["build", "--all-targets"])))
}

/// Builds the images that the tests boot, and returns the environment variables that tell the tests about them.
fn guest_images(needs_server: bool) -> Result<Variables> {
    let names = ["tiny"].into_iter().chain(needs_server.then_some("server-13"));
    let made = names.map(|name| {
        Ok((format!("BERTH_IMAGE_{}", name.to_uppercase().replace('-', "_")), image::ensure(name, false)?.to_json()))
    });
    made.collect()
}
