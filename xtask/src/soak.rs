//! `./x soak`: runs long tests in phases, and can resume after an interruption.
//!
//! A soak takes an hour or more, so each passed phase is recorded with its commit, and `--resume` skips it.
//! A failed phase prints the command that runs it alone. Each run has new seeds.

mod fuzz;
mod guest_cluster;
mod installation;
mod kube;
mod part;
mod progress;
mod record;
mod release;
mod unfinished;

use std::process::Command;

use anyhow::{Result, bail, ensure};
use clap::ValueEnum as _;

use crate::released::Release;
use crate::steps::{Skipped, Steps};
use crate::test::rotation::Turn;
use crate::workspace::Workspace;
use crate::{build, checkout, image, lab};
use part::Part;
use progress::Progress;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Group of tests to run
    #[arg(required_unless_present = "stale")]
    part: Option<Part>,
    /// List the parts whose code has changed since they last passed, with their minutes
    #[arg(long, exclusive = true)]
    stale: bool,
    /// Duration of each time-limited phase, in minutes [default: 10 for a decoder, 30 for faults and a site]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: Option<u32>,
    /// First seed, to repeat a run [default: a new one]
    #[arg(long)]
    seed: Option<u64>,
    /// Number of simulated histories, for `sim`
    #[arg(long, default_value_t = HISTORIES, value_parser = clap::value_parser!(u64).range(1..))]
    histories: u64,
    /// Run only phases whose name contains one of these texts, such as `--only agent,raft`
    ///
    /// If another run of the same group is active, use --resume too: without it, the record of passed phases is deleted.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Skip phases that already passed on this code, here or as tests/soaks records
    #[arg(long)]
    resume: bool,
}

/// Histories of a full run.
const HISTORIES: u64 = 100_000;
/// Histories per phase: enough for every kind of event to occur.
const HISTORIES_AT_ONCE: u64 = 5000;
/// For so many histories with all requests, there is one with migrations: 20,000 in a full run.
const HISTORIES_PER_MIGRATION_HISTORY: u64 = 5;

/// One long run: its name, and the command that starts it.
struct Phase {
    name: String,
    program: Program,
    words: Vec<String>,
    environment: Vec<(&'static str, String)>,
    /// Whether later phases need its files, so that each checkout must run it.
    builds_files: bool,
}

enum Program {
    /// A program of the dev profile.
    Ours(&'static str),
    /// A program of the release profile.
    Release(&'static str),
    /// A program of the profile `simulation`.
    Simulation(&'static str),
    /// Cargo, for runs that exist only as tests.
    Cargo,
    /// The fuzz target of this name.
    Search(String),
    /// The tests of a release, with these current programs.
    Mixture(&'static Release, &'static [&'static str]),
    /// Today's tests that use the programs of a release.
    WithRelease(&'static Release),
    /// The flow of this client of the Kubernetes API.
    Client(&'static str),
    /// The life of a guest cluster in a lab, by this script.
    GuestCluster(&'static str),
    /// The long tests of the web console.
    Browser,
    /// Nothing, because the machine lacks what the phase needs; the text says what.
    Unavailable(&'static str),
}

impl Phase {
    fn new(name: impl Into<String>, program: Program, words: &str) -> Self {
        let words = words.split_whitespace().map(str::to_owned).collect();
        Self { name: name.into(), program, words, environment: Vec::new(), builds_files: false }
    }

    /// The tests of `tests/integration` that this filter of nextest selects.
    fn integration_tests(name: &str, filter: &str) -> Self {
        Self::tests(name, &["berth-integration"], filter)
    }

    /// The tests of these packages that this filter of nextest selects.
    fn tests(name: &str, packages: &[&str], filter: &str) -> Self {
        let selection = build::packages(packages.iter().copied()).join(" ");
        let arguments = format!("nextest run --profile soak {selection} --tests --no-capture -E");
        Self::new(name, Program::Cargo, &arguments).arg(filter.to_owned())
    }

    /// Adds an argument that may contain spaces.
    fn arg(mut self, word: String) -> Self {
        self.words.push(word);
        self
    }

    fn with(mut self, key: &'static str, value: impl std::fmt::Display) -> Self {
        self.environment.push((key, value.to_string()));
        self
    }

    fn building_files(self) -> Self {
        Self { builds_files: true, ..self }
    }

    fn command(&self) -> Command {
        let mut command = match &self.program {
            Program::Ours(name) => checkout::command(&lab::binaries().join(name).to_string_lossy()),
            Program::Release(name) => checkout::command(&lab::target().join("release").join(name).to_string_lossy()),
            Program::Simulation(name) => {
                checkout::command(&lab::target().join("simulation").join(name).to_string_lossy())
            }
            Program::Cargo => checkout::cargo(),
            Program::Search(target) => checkout::command(&fuzz::binary(target).to_string_lossy()),
            Program::Mixture(..)
            | Program::WithRelease(_)
            | Program::Client(_)
            | Program::GuestCluster(_)
            | Program::Browser
            | Program::Unavailable(_) => checkout::command("./x"),
        };
        command.args(&self.words).envs(self.environment.iter().map(|(key, value)| (*key, value)));
        command
    }

    fn run(&self, is_resumed: bool, tiny_image: Option<&str>) -> Result<()> {
        match &self.program {
            Program::Search(target) => {
                fuzz::prepare(target)?;
                checkout::run(&mut self.command())?;
                fuzz::keep(target)
            }
            Program::Mixture(release, todays) => release::run_mixture(release, todays),
            Program::WithRelease(release) => release::run_todays_tests(release),
            Program::Client(client) => kube::run(client),
            Program::Browser => crate::web::test_in_browser(true),

            Program::GuestCluster(script) => guest_cluster::run_in_lab(script, is_resumed),
            Program::Unavailable(reason) => bail!(Skipped((*reason).to_owned())),
            Program::Ours(_) | Program::Release(_) | Program::Simulation(_) | Program::Cargo => {
                checkout::run(self.command().envs(tiny_image.map(|image| ("BERTH_IMAGE_TINY", image))))
            }
        }
    }

    /// What to do after it has failed.
    fn remedy(&self, part: Part) -> String {
        let again = format!("./x soak {} --resume --only '{}'", part.name(), self.name);
        match &self.program {
            Program::Search(target) => fuzz::replay(target),
            Program::GuestCluster(_) => format!("go on in its lab: {again}"),
            Program::Mixture(..)
            | Program::WithRelease(_)
            | Program::Client(_)
            | Program::Browser
            | Program::Unavailable(_) => format!("alone: {again}"),
            Program::Ours(_) | Program::Release(_) | Program::Simulation(_) | Program::Cargo => self.alone(),
        }
    }

    /// The command line that runs this phase alone.
    fn alone(&self) -> String {
        let environment = self.environment.iter().map(|(key, value)| format!("{key}={value} "));
        format!("alone: {}{}", environment.collect::<String>(), checkout::describe(&self.command()))
    }
}

fn phases(part: Part, minutes: Option<u32>, seed: u64, histories: u64) -> Result<Vec<Phase>> {
    Ok(match part {
        Part::Turns => Turn::value_variants().iter().map(|turn| turn_phase(*turn, seed)).collect(),
        Part::Fuzz => {
            let search = |target: String| {
                let arguments = fuzz::search(&target, minutes.unwrap_or(10), seed);
                Phase::new(target.clone(), Program::Search(target), &arguments)
            };
            fuzz::targets()?.into_iter().map(search).collect()
        }
        Part::Sim => {
            let firsts =
                (0..histories).step_by(usize::try_from(HISTORIES_AT_ONCE).expect("the constant fits into usize"));
            // They are so short that they need no phases.
            let count = histories.div_ceil(HISTORIES_PER_MIGRATION_HISTORY);
            let migrations = Phase::new(
                format!("{count} histories of migrations"),
                Program::Release("berth-sim"),
                &format!("histories --scope migrations --first {seed} --histories {count}"),
            );
            let failovers = Phase::new(
                format!("{histories} histories of failover"),
                Program::Release("berth-sim"),
                &format!("histories --scope failover --first {seed} --histories {histories}"),
            );
            let sites = Phase::new(
                format!("{count} histories of a site"),
                Program::Release("berth-sim"),
                &format!("histories --scope site --first {seed} --histories {count}"),
            );
            let rollout = Phase::new(
                "a rollout over 1,000 hosts",
                Program::Release("berth-sim"),
                &format!("rollout --seed {seed}"),
            );
            let years =
                Phase::new("three years at a site", Program::Release("berth-sim"), &format!("years --seed {seed}"));
            let guest_clusters = Phase::new(
                "guest clusters with every fault at every step",
                Program::Release("berth-sim"),
                &format!("guest-clusters --first {seed} --histories {count}"),
            );
            firsts
                .map(|done| {
                    let (first, count) = (seed + done, HISTORIES_AT_ONCE.min(histories - done));
                    Phase::new(
                        format!("{count} histories from seed {first}"),
                        Program::Release("berth-sim"),
                        &format!("histories --first {first} --histories {count}"),
                    )
                })
                .chain([migrations, failovers, sites, guest_clusters, years, rollout])
                .collect()
        }
        Part::Properties => vec![
            Phase::new("20,000 cases each", Program::Cargo, "nextest run --profile soak --release --workspace --lib")
                .with("PROPTEST_CASES", 20_000)
                .with("PROPTEST_RNG_SEED", seed),
        ],
        Part::Life => vec![
            Phase::integration_tests(
                "200 starts and stops",
                "test(=metrics::host_metrics_survive_hung_vm_and_nothing_leaks)",
            )
            .with("BERTH_CYCLES", 200),
        ],
        Part::Guests => vec![
            Phase::integration_tests("Debian guest", "test(/^debian::/)"),
            Phase::integration_tests("most devices", "test(/^limits::/)"),
            Phase::integration_tests("pass-through", "binary(metal)"),
        ],
        Part::Storage => vec![
            Phase::integration_tests("full pool", "test(/^storage::full_pool::/)"),
            Phase::integration_tests("killed daemon", "test(each_job_survives_daemon)"),
            Phase::integration_tests("killed leader", "test(each_job_survives_leader)"),
            Phase::integration_tests("killed converter", "test(each_job_survives_converter)"),
            Phase::integration_tests("layers", "test(/^storage::layers::soak::/)").with("BERTH_FAULTS_SEED", seed),
            Phase::integration_tests("failing Ceph", "test(/^storage::ceph::soak::/)"),
            Phase::integration_tests("kills with Ceph", "test(jobs_in_ceph_survive)"),
            Phase::tests("LVM, LUN and NFS", &["berth-hostd"], "binary(storage) and test(/^metal::/)"),
            Phase::integration_tests("under systemd", "test(pools_and_imports_work_under_systemd)"),
        ],
        Part::Backups => vec![
            Phase::integration_tests("destroyed cluster", "test(another_cluster_runs_the_same_vms)"),
            Phase::integration_tests("lost host", "test(vm_of_lost_host_comes_back)"),
            Phase::integration_tests("killed retention", "test(retention_survives_kill)"),
            Phase::integration_tests("restored state", "test(saved_state_finds_later_backups)"),
            Phase::integration_tests("bucket with versions", "test(copy_in_a_bucket_with_versions)"),
            Phase::integration_tests("quick restores", "test(/^storage::restores::soak::/)"),
        ],
        Part::Network => vec![
            Phase::integration_tests("1 GiB", "test(guests_on_three_hosts)").with("BERTH_TRANSFER_MIB", 1024),
            Phase::integration_tests("BGP", "test(networks::soak::)"),
            Phase::tests("Debian's kernel", &["berth-hostnet"], "binary(across_hosts) and test(/^metal::/)")
                .arg("--run-ignored=all".into()),
        ],
        Part::Migration => vec![
            Phase::integration_tests("there and back", "test(guests_migrate_there_and_back_ten_times)"),
            Phase::integration_tests("busy guest", "test(busy_guest_stays_or_is_paused)"),
            Phase::integration_tests("pauses", "test(busy_disk_outlasts_pauses)"),
            Phase::integration_tests("killed daemon", "test(migration_survives_daemon)"),
            Phase::integration_tests("killed libvirtd", "test(migration_survives_libvirtd)"),
            Phase::integration_tests("killed QEMU", "test(migration_survives_qemu)"),
            Phase::integration_tests("lost leader or link", "test(migration_survives_lost_leader)"),
            Phase::integration_tests("replaced QEMU", "test(vm_leaves_a_qemu)"),
        ],
        Part::Failover => failover_phases(),
        Part::Site => vec![
            Phase::integration_tests("a night at a site", "test(/^site::/)")
                .with("BERTH_SITE_SEED", seed)
                .with("BERTH_SITE_MINUTES", minutes.unwrap_or(30)),
        ],
        Part::Install => installation::package_phases(),
        Part::Server => installation::server_phases(),
        Part::Ceph => installation::ceph_phases(),
        Part::Appliance => installation::appliance_phases(),
        Part::Usage => vec![Phase::new(
            "30 days of 250 VMs",
            Program::Cargo,
            "nextest run --profile soak --release -p berth-usage --test thirty_days --run-ignored all --no-capture",
        )],
        Part::Release => release::phases(),
        Part::Kube => kube::phases(),
        Part::Web => vec![Phase::new("life of a guest", Program::Browser, "")],
        Part::GuestCluster => guest_cluster::phases(),
        Part::Raft => vec![
            Phase::new(
                "100 power cuts, log",
                Program::Ours("durability"),
                &format!("power-cut log --rounds 100 --seed {seed}"),
            ),
            Phase::new(
                "100 power cuts, ledger",
                Program::Ours("durability"),
                &format!("power-cut ledger --rounds 100 --seed {seed}"),
            ),
            Phase::new("200 kills, log", Program::Ours("durability"), &format!("kill log --rounds 200 --seed {seed}")),
            Phase::new(
                "200 kills, ledger",
                Program::Ours("durability"),
                &format!("kill ledger --rounds 200 --seed {seed}"),
            ),
            Phase::tests("10,000 damaged stores", &["berth-raft"], "test(corrupted_stores_are_intact_or_rejected)")
                .with("BERTH_CORRUPTIONS", 10_000)
                .with("BERTH_CORRUPTIONS_FROM", seed),
            Phase::new(
                "1,000 simulated clusters",
                Program::Simulation("raftsim"),
                &format!("--seeds 1000 --first {seed} --jobs 2 --twice 20"),
            ),
            Phase::new(
                "faults on a real cluster",
                Program::Ours("faults"),
                &format!("--minutes {} --seed {seed}", minutes.unwrap_or(30)),
            ),
        ],
    })
}

fn turn_phase(turn: Turn, seed: u64) -> Phase {
    let name = turn.name();
    // Without the profile's filter, the long tests of the same modules would run too.
    let filter =
        format!("({}) and not test(/::soak::/) and not (binary(install) and not test(five_commands))", turn.filter());
    match turn {
        Turn::Consensus => {
            let arguments = "nextest run --profile berth-raftsim --cargo-profile simulation --package berth-raftsim";
            Phase::new(name, Program::Cargo, arguments).with("BERTH_CLUSTERS_FROM", seed)
        }
        Turn::Backend => Phase::tests(&name, &["berth-lab", "berth-libvirt"], &filter),
        Turn::Faults => Phase::integration_tests(&name, &filter).with("BERTH_FAULTS_SEED", seed),
        Turn::KillPoints | Turn::Install | Turn::Upgrade | Turn::Recovery => Phase::integration_tests(&name, &filter),
    }
}

fn failover_phases() -> Vec<Phase> {
    let tests = [
        ("frozen host", "frozen_host"),
        ("woken host with Ceph", "woken_host"),
        ("lost controllers or pool", "host_keeps"),
        ("isolated host", "isolated_host"),
        ("restarts", "restarts"),
        ("suspension", "nothing_stops"),
        ("UEFI and TPM", "uefi"),
        ("disposable disk", "disposable"),
        ("BMCs", "host_is_fenced"),
    ];
    let in_labs =
        tests.map(|(name, start)| Phase::integration_tests(name, &format!("test(/^failover::soak::{start}/)")));
    let protocols = Phase::tests("Redfish and IPMI", &["berth-bmc"], "test(/^soak::/)");
    let messages = Phase::integration_tests("mail and webhooks", "test(/^notifications::/)");
    [protocols, messages].into_iter().chain(in_labs).collect()
}

/// Runs the phases one after the other, also after a failure.
pub(crate) fn run(args: &Args) -> Result<()> {
    let Some(part) = args.part else { return record::print_stale() };
    let is_shortened = args.minutes.is_some() || args.histories < HISTORIES;
    let workspace = Workspace::read()?;
    let mut progress = Progress::open(part, args.resume, args.seed, &workspace)?;
    let mut phases = phases(part, args.minutes, progress.seed(), args.histories)?;
    let all_names: Vec<String> = phases.iter().map(|phase| phase.name.clone()).collect();
    let names = |builds_files: bool| -> Vec<String> {
        phases.iter().filter(|phase| phase.builds_files == builds_files).map(|phase| phase.name.clone()).collect()
    };
    let (builds, tests) = (names(true), names(false));
    if !args.only.is_empty() {
        phases.retain(|phase| args.only.iter().any(|word| phase.name.contains(word)));
        ensure!(!phases.is_empty(), "no phase matches --only; phases: {}", all_names.join(", "));
    }

    eprintln!("==> soak {}, with --seed {}", part.name(), progress.seed());
    let mut steps = Steps::default();
    let was_unchanged = record::is_unchanged(part, progress.commit(), &workspace);
    let is_built = steps.run("build", "fix the errors above", || build_for(part));
    let needs_tiny = matches!(part, Part::Life | Part::Kube | Part::Turns);
    let tiny = if needs_tiny { Some(image::ensure("tiny", false)?.to_json()) } else { None };
    for phase in phases.iter().filter(|_| is_built) {
        let has_other_files = phase.builds_files && !progress.counts(&phase.name);
        if let Some(seconds) = progress.seconds_of(&phase.name).filter(|_| !has_other_files) {
            eprintln!("==> {}: has already passed, in {seconds} s", phase.name);
            continue;
        }
        let started = std::time::Instant::now();
        if steps.run(&phase.name, &phase.remedy(part), || phase.run(args.resume, tiny.as_deref())) {
            let has_current_files = phase.builds_files || builds.iter().all(|name| progress.counts(name));
            let counts = !is_shortened
                && has_current_files
                && was_unchanged
                && record::is_unchanged(part, progress.commit(), &workspace);
            progress.add(&phase.name, started.elapsed().as_secs(), counts)?;
            if let Some(run) = progress.unfinished(&tests) {
                unfinished::write(part, &run, &workspace)?;
            }
        }
    }
    steps.finish(&format!("soak {}", part.name()))?;
    match progress.whole_pass(&all_names, steps.skipped()) {
        Some(pass) => record::write(part, pass),
        None => {
            println!("this is not recorded as a pass: that needs all phases, at full length, on unchanged code");
            Ok(())
        }
    }
}

/// Builds the programs of a part. Its phases build their own tests.
fn build_for(part: Part) -> Result<()> {
    let cargo = |arguments: &str| checkout::run(checkout::cargo().args(arguments.split(' ')));
    match part {
        Part::Kube | Part::GuestCluster | Part::Web if std::env::var_os("BERTH_PROGRAMS").is_some() => Ok(()),
        // Their servers get packages of the release profile.
        Part::Server | Part::Ceph => Ok(()),
        Part::Raft => {
            cargo("build --profile simulation --package berth-raftsim")?;
            build::program("berth-durability", "durability")?;
            build::program("berth-integration", "faults")?;
            build::programs()
        }
        Part::Sim => cargo("build --release --package=berth-sim"),
        Part::Properties => cargo("test --release --workspace --lib --no-run"),
        Part::Usage => cargo("test --release -p berth-usage --test thirty_days --no-run"),
        Part::Fuzz => fuzz::build(),
        Part::Turns
        | Part::Life
        | Part::Guests
        | Part::Storage
        | Part::Backups
        | Part::Network
        | Part::Migration
        | Part::Failover
        | Part::Site
        | Part::Install
        | Part::Appliance
        | Part::Release
        | Part::Kube
        | Part::GuestCluster
        | Part::Web => build::programs(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_phases_cover_each_seed_once() {
        let phases = phases(Part::Sim, None, 5, 2 * HISTORIES_AT_ONCE + 7).unwrap();
        let names: Vec<_> = phases.iter().map(|phase| phase.name.as_str()).collect();
        assert_eq!(
            names,
            [
                "5000 histories from seed 5",
                "5000 histories from seed 5005",
                "7 histories from seed 10005",
                "2002 histories of migrations",
                "10007 histories of failover",
                "2002 histories of a site",
                "guest clusters with every fault at every step",
                "three years at a site",
                "a rollout over 1,000 hosts",
            ]
        );
        assert!(
            phases[2].alone().ends_with("berth-sim histories --first 10005 --histories 7"),
            "{}",
            phases[2].alone()
        );
    }

    #[test]
    fn phase_prints_its_command() {
        let phase = Phase::new("damage", Program::Cargo, "nextest run").with("BERTH_CORRUPTIONS_FROM", 7);
        assert!(phase.alone().starts_with("alone: BERTH_CORRUPTIONS_FROM=7 "), "{}", phase.alone());
        assert!(phase.alone().ends_with(" nextest run"), "{}", phase.alone());
    }
}
