//! `./x test`: builds what the chosen tests need, then runs them, those without a lab first.

mod background;
mod examples;
mod named;
mod plan;
mod report;
pub(crate) mod rotation;

use std::fs::File;
use std::process::Command;
use std::thread::{self, JoinHandle};

use anyhow::{Result, anyhow, ensure};
use clap::ValueEnum as _;

use crate::changes::{Changes, START_PROGRAMS};
use crate::released::Parts;
use crate::steps::Steps;
use crate::tools::{self, CARGO_NEXTEST};
use crate::workspace::{TargetKind, Workspace};
use crate::{build, checkout, dependencies, image, kubectl, lab, package, provider, released, web};
use background::{Background, Job};
use plan::Plan;
use report::Reports;
use rotation::{Rotation, Turn};

/// The tests that need libvirt, QEMU or root, as a filter of nextest.
const NEED_ROOT: &str = "package(berth-integration) or binary_id(berth-hostd::storage) \
                         or package(/^berth-(libvirt|lab|hostnet|import|released)$/) and kind(test)";

/// The tests that need to open `/dev/kvm`, as a filter of nextest.
const NEED_KVM: &str = "package(berth-hostsys) and test(/^kvm::tests::with_device::/)";

/// The weights of tests in `.config/nextest.toml` are in these slots.
const SLOTS_PER_CPU: usize = 4;

const BUILD_REMEDY: &str = "fix the errors above";
const TEST_REMEDY: &str = "see the output of each failure above; run one test alone with ./x test -- NAME";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Skip the tests that need libvirt, QEMU and root
    #[arg(long)]
    unit: bool,
    /// Run all suites that take turns, not only the one that tests/rotation.toml names
    #[arg(long)]
    all: bool,
    /// Run this one of the suites that take turns
    #[arg(long, conflicts_with = "all")]
    turn: Option<Turn>,
    /// Run only the tests that the changes since this commit can affect [default: those that are not committed]
    #[arg(long, value_name = "COMMIT", num_args = 0..=1, default_missing_value = "HEAD", conflicts_with = "filters")]
    changed: Option<String>,
    /// Also check the documentation like ./x verify, with the dependencies that were built for the tests
    #[arg(long, conflicts_with = "filters")]
    rustdoc: bool,
    /// Parts of the names of tests, and options for cargo nextest; with options, all test programs are built
    #[arg(last = true)]
    filters: Vec<String>,
}

/// The programs of the last release, which the tests of upgrades start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastRelease {
    NotNeeded,
    Built,
    /// They are built while other tests run.
    Later,
}

impl LastRelease {
    fn for_plan(plan: &Plan) -> Result<Self> {
        if !plan.needs_last_release() {
            return Ok(Self::NotNeeded);
        }
        Ok(if released::NEWEST.is_built(Parts::Programs)? { Self::Built } else { Self::Later })
    }
}

struct Run {
    workspace: Workspace,
    rotation: Rotation,
    steps: Steps,
    reports: Reports,
}

/// Builds, runs the tests, and shows the duration of each suite.
pub(crate) fn run(args: &Args) -> Result<()> {
    let (workspace, rotation) = (Workspace::read()?, Rotation::read()?);
    let mut run = Run { workspace, rotation, steps: Steps::default(), reports: Reports::default() };
    // Reports of an interrupted run must not be shown as this one's.
    for profile in build::SIMULATIONS.into_iter().chain(["default"]) {
        Reports::default().collect(profile);
    }
    tools::ensure(CARGO_NEXTEST)?;
    if args.filters.is_empty() {
        let turns = if args.all { Turn::value_variants().to_vec() } else { vec![args.turn.unwrap_or(rotation.turn)] };
        let plan = match &args.changed {
            Some(commit) => Plan::for_changes(&Changes::since(commit, &run.workspace)?, &turns),
            None => Plan::everything(&run.workspace, turns),
        };
        if plan.is_empty() {
            println!("the changes affect no test");
            return Ok(());
        }
        run.run_suites(args, &plan)?;
    } else {
        run.run_named(args)?;
    }
    eprint!("\n{}", run.reports.durations());
    let outcome = run.steps.finish("test");
    eprint!("{}", run.reports.failures());
    outcome
}

impl Run {
    /// Stops after the build or the unit tests if they fail: what follows would take much longer to show the same.
    fn run_suites(&mut self, args: &Args, plan: &Plan) -> Result<()> {
        let documentation = self.documentation_jobs(plan, args.rustdoc)?;
        // Built in parallel with the compiler, which often leaves a CPU idle.
        let needs_server = plan.needs_server();
        let files = (!args.unit && plan.has_root_tests()).then(|| thread::spawn(move || provide_files(needs_server)));
        let is_built = self.steps.run("build programs and tests", BUILD_REMEDY, || build_all(plan));
        // A run that fails or is interrupted later would otherwise leave nothing for the next checkout.
        if is_built {
            keep_dependencies(args, "build");
        }
        if !(is_built && self.run_unit_tests(plan)) {
            // An image that is half built would leave its mounts and processes behind.
            let _ = files.map(JoinHandle::join);
            return Ok(());
        }

        let mut background = Background::default();
        let release = if args.unit { LastRelease::NotNeeded } else { LastRelease::for_plan(plan)? };
        if release == LastRelease::Later && released::NEWEST.check_is_in_checkout().is_ok() {
            background.start(Job::last_release());
        }
        let simulations = plan.simulations.iter().map(|package| Job::simulation(package, self.rotation));
        for job in simulations.chain(documentation) {
            background.start(job);
        }
        if plan.has_web_unit_tests {
            let remedy = "run them alone with npm test in web/";
            self.steps.run("unit tests of the web console", remedy, || {
                // The tests import the code that the build generates.
                web::ensure()?;
                web::run_script("test")
            });
        }
        if plan.has_browser_tests && !args.unit {
            let remedy = "run them alone with npm run e2e in web/";
            self.steps.run("web console in a browser", remedy, || web::test_in_browser(false));
        }
        if let Some(files) = files {
            self.run_root_tests(plan, files, release);
        }
        if background.finish(&mut self.steps, &mut self.reports) {
            keep_dependencies(args, &plan.turn_names());
        }
        Ok(())
    }

    fn documentation_jobs(&self, plan: &Plan, checks_rustdoc: bool) -> Result<Vec<Job>> {
        let mut jobs = Vec::new();
        let mut with_examples = examples::packages(&self.workspace)?;
        with_examples.retain(|package| plan.has(package) || plan.simulations.contains(package));
        if !with_examples.is_empty() {
            jobs.push(Job::doc_tests(with_examples));
        }
        let is_library = |package: &&str| self.workspace.members[*package].has_library;
        let packages = plan.packages.iter().map(String::as_str).chain(plan.simulations.iter().copied());
        let libraries: Vec<&str> = packages.filter(is_library).collect();
        if checks_rustdoc && !libraries.is_empty() {
            jobs.push(Job::rustdoc(libraries));
        }
        Ok(jobs)
    }

    fn run_unit_tests(&mut self, plan: &Plan) -> bool {
        if plan.packages.is_empty() {
            return true;
        }
        let mut filter = format!("not ({NEED_ROOT})");
        if plan.has("berth-hostsys")
            && let Err(error) = File::options().read(true).write(true).open("/dev/kvm")
        {
            self.steps.skip("tests of the KVM preflight", &format!("cannot open /dev/kvm: {error}"));
            filter = format!("{filter} and not ({NEED_KVM})");
        }
        self.run_tests("unit tests", plan, &filter, &Variables::new())
    }

    /// The tests of upgrades come last if the release that they need is still being built.
    fn run_root_tests(&mut self, plan: &Plan, files: JoinHandle<Result<Variables>>, release: LastRelease) {
        let mut variables = Variables::new();
        let remedy = "run one alone with ./x image NAME, ./x kubectl or ./x provider";
        self.steps.run("guest images, kubectl and the identity provider", remedy, || {
            variables = files.join().map_err(|_| anyhow!("the thread that builds them panicked"))??;
            Ok(())
        });
        let remedy = "the console output above shows how far the guest booted";
        self.steps.run("boot of the image tiny", remedy, || image::check("tiny"));
        if plan.needs_server() {
            self.steps.run("Debian packages", "run this step alone with ./x package --programs target/debug", || {
                variables.push(provide_packages()?);
                Ok(())
            });
        }

        let mut filter = rotation::restrict(NEED_ROOT, &plan.turns);
        if release != LastRelease::Built || !self.provide_last_release(&mut variables) {
            filter = format!("{filter} and not ({})", Turn::Upgrade.filter());
        }
        let name = format!("tests that need root, with the turn of {}", plan.turn_names());
        self.run_tests(&name, plan, &filter, &variables);
        if release == LastRelease::Later && self.provide_last_release(&mut variables) {
            self.run_tests("tests of upgrades", plan, Turn::Upgrade.filter(), &variables);
        }
    }

    fn provide_last_release(&mut self, variables: &mut Variables) -> bool {
        self.steps.run("programs of the last release", "run this step alone with ./x released", || {
            variables
                .push(("BERTH_RELEASED".to_owned(), released::NEWEST.build(Parts::Programs)?.display().to_string()));
            Ok(())
        })
    }

    /// Runs the tests of the plan that this filter of nextest selects, as one step. Returns whether they passed.
    fn run_tests(&mut self, name: &str, plan: &Plan, filter: &str, variables: &Variables) -> bool {
        let mut tests = self.nextest();
        tests.args(plan.selection()).args(["--tests", "--no-tests=pass", "-E", filter]).envs(variables.clone());
        let have_passed = self.steps.run(name, TEST_REMEDY, || checkout::run(&mut tests));
        self.reports.collect("default");
        have_passed
    }

    /// Searches all packages, also the simulations and the tests of `./x soak`. A test gets the images and programs that it needs
    /// from `./x` when it asks for them.
    fn run_named(&mut self, args: &Args) -> Result<()> {
        let mut tests = self.nextest();
        let mut programs = checkout::cargo();
        programs.arg("build").args(build::program_arguments());
        let mut needs_programs = true;
        if args.filters.iter().any(|filter| filter.starts_with('-')) {
            tests.arg("--workspace").args(build::FEATURE_FLAGS);
            programs.args(build::packages([]));
        } else {
            let names: Vec<&str> = args.filters.iter().map(String::as_str).collect();
            let found = named::find(&self.workspace, &names)?;
            ensure!(!found.is_empty(), "no test has {} in its name", names.join(" or "));
            let selection = build::packages(found.iter().map(|program| program.package.as_str()));
            tests.args(&selection).args(unique(found.iter().map(named::TestProgram::arguments)));
            // Together with the programs, which leave a CPU idle.
            let outside_crates = found.iter().filter(|program| program.kind == TargetKind::Test);
            programs.args(&selection).args(outside_crates.flat_map(named::TestProgram::arguments));
            needs_programs = found.iter().any(|program| START_PROGRAMS.contains(&program.package.as_str()));
        }
        if args.unit {
            tests.args(["-E", &format!("not ({NEED_ROOT})")]);
        } else if needs_programs && !self.steps.run("build programs", BUILD_REMEDY, || checkout::run(&mut programs)) {
            return Ok(());
        }
        tests.arg("--ignore-default-filter").args(&args.filters);
        self.steps.run("tests", TEST_REMEDY, || checkout::run(&mut tests));
        self.reports.collect("default");
        Ok(())
    }

    fn nextest(&self) -> Command {
        let slots = thread::available_parallelism().map_or(1, usize::from) * SLOTS_PER_CPU;
        let mut nextest = checkout::cargo();
        nextest.args(["nextest", "run"]).env("NEXTEST_TEST_THREADS", slots.to_string());
        nextest.envs(self.rotation.variables());
        nextest
    }
}

/// The arguments of all groups, without repeated groups: cargo refuses a second `--lib`.
fn unique<'a>(groups: impl Iterator<Item = Vec<&'a str>>) -> Vec<&'a str> {
    groups.collect::<std::collections::BTreeSet<_>>().into_iter().flatten().collect()
}

/// Examples and programs without tests are built too, because CI lints what it builds.
fn build_all(plan: &Plan) -> Result<()> {
    if !plan.packages.is_empty() {
        checkout::run(checkout::cargo().arg("build").args(plan.selection()).arg("--all-targets"))?;
    }
    if plan.needs_programs() { build::programs() } else { Ok(()) }
}

/// A run for some changes builds only a part of them.
fn keep_dependencies(args: &Args, occasion: &str) {
    if args.changed.is_none()
        && let Err(error) = dependencies::keep(occasion)
    {
        eprintln!("cannot save the built dependencies for the next checkout on this machine: {error:#}");
    }
}

type Variables = Vec<(String, String)>;

/// Builds the images and unpacks the programs of others that tests use, and returns the variables that tell the tests about them.
fn provide_files(needs_server: bool) -> Result<Variables> {
    let names = ["tiny"].into_iter().chain(needs_server.then_some("server-13"));
    let made = names.map(|name| {
        Ok((format!("BERTH_IMAGE_{}", name.to_uppercase().replace('-', "_")), image::ensure(name, false)?.to_json()))
    });
    let mut variables = made.collect::<Result<Variables>>()?;
    variables.push(("BERTH_KUBECTL".to_owned(), kubectl::ensure()?.display().to_string()));
    variables.push(("BERTH_PROVIDER".to_owned(), provider::ensure()?.display().to_string()));
    Ok(variables)
}

/// Builds the Debian packages, and returns the variable that tells the tests about them.
fn provide_packages() -> Result<(String, String)> {
    let out = lab::target().join("test-packages");
    // Packages of another version would be installed too.
    let _ = std::fs::remove_dir_all(&out);
    package::build(&lab::binaries(), &out, false)?;
    Ok(("BERTH_PACKAGES".to_owned(), out.display().to_string()))
}
