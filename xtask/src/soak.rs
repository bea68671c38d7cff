//! `./x soak`: runs long tests in phases, and can resume after an interruption.
//!
//! A soak takes an hour or more, so each passed phase is recorded with its commit, and `--resume` skips it.
//! A failed phase prints the command that runs it alone.

mod fuzz;
mod guest_cluster;
mod installation;
mod kube;
mod release;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::checkout;
use crate::image;
use crate::lab;
use crate::released::Release;
use crate::steps::Steps;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Group of tests to run
    part: Part,
    /// Duration of each time-limited phase, in minutes [default: 10 for a decoder, 30 for faults]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: Option<u32>,
    /// First seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of simulated histories, for `sim`
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    histories: u64,
    /// Run only phases whose name contains one of these texts, such as `--only agent,raft`
    ///
    /// If another run of the same group is active, use --resume too: without it, the record of passed phases is deleted.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Skip phases that already passed on this commit
    #[arg(long)]
    resume: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Part {
    /// Test the replicated log: power cuts, kills, corrupted files, simulated and real faults
    Raft,
    /// Simulate clusters with random faults
    Sim,
    /// Run the property tests with a hundred times as many cases, from other seeds
    Properties,
    /// Fuzz every decoder of untrusted input with libFuzzer
    Fuzz,
    /// Start and stop a VM 200 times on real libvirt and QEMU, and check for leaks. Needs root
    Life,
    /// Run slow guest tests: Debian with user data, the maximum of devices, device passthrough on an emulated host. Needs root
    Guests,
    /// Fill a pool, kill processes at each step of each job, and use LVM, LUNs and NFS on emulated hosts. Needs root
    Storage,
    /// Restore the backups of a destroyed cluster and of a lost host, and kill retention. Needs root, and `weed` of SeaweedFS
    Backups,
    /// Send 1 GiB between guests on two hosts, and test networks on Debian's kernel, with VLANs and WireGuard. Needs root
    Network,
    /// Migrate guests twenty times and a busy one, and kill each process and cut the link at each step of a migration. Needs root
    Migration,
    /// Freeze hosts, cut them from controllers and pools, and fence them by emulated BMCs, while a guest writes. Needs root
    Failover,
    /// Install with cargo from git, and as Debian packages on emulated servers with systemd, as the manual says. Needs root
    Install,
    /// Use every feature that touches libvirt on emulated Debian 12 and 13 with KVM and AppArmor, from the packages. Needs root
    Server,
    /// Set up Ceph on three emulated servers as the manual says, and switch off the one with a protected VM. Needs root
    Ceph,
    /// Install the system image on emulated machines and update it, with power cuts; install from the offline bundle. Needs root
    Appliance,
    /// Store the usage history of 250 VMs for 30 days, and measure memory, disk space and CPU time
    Usage,
    /// Upgrade from each release, and run its tests with a mix of its programs and the current ones. Needs root
    Release,
    /// Use the Kubernetes API with real clients in Python, Go, JavaScript and Rust, and with the virtctl in $VIRTCTL. Needs root
    Kube,
    /// Create, scale, repair and delete a guest cluster with a real Kubernetes. Needs root and micromamba
    GuestCluster,
    /// Use a real guest through the web console in Chromium, from the upload of its image to its deletion. Needs root
    Web,
}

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
    /// Cargo, with the programs of Kubernetes in the PATH.
    WithKubernetes,
    /// The life of a guest cluster in a lab.
    GuestCluster,
    /// The long tests of the web console.
    Browser,
}

impl Phase {
    fn new(name: impl Into<String>, program: Program, words: &str) -> Self {
        let words = words.split_whitespace().map(str::to_owned).collect();
        Self { name: name.into(), program, words, environment: Vec::new() }
    }

    /// The tests of `tests/integration` that this filter of nextest selects.
    fn integration_tests(name: &str, filter: &str) -> Self {
        Self::tests(name, format!("package(berth-integration) and {filter}"))
    }

    fn tests(name: &str, filter: String) -> Self {
        let arguments = "nextest run --profile soak --workspace --features berth-hostd/sim \
                     --exclude berth-sim --exclude berth-raftsim --no-capture -E";
        Self::new(name, Program::Cargo, arguments).arg(filter)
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

    fn command(&self) -> Command {
        let mut command = match &self.program {
            Program::Ours(name) => checkout::command(&lab::binaries().join(name).to_string_lossy()),
            Program::Release(name) => checkout::command(&lab::target().join("release").join(name).to_string_lossy()),
            Program::Simulation(name) => {
                checkout::command(&lab::target().join("simulation").join(name).to_string_lossy())
            }
            Program::Cargo | Program::WithKubernetes => checkout::cargo(),
            Program::Search(target) => checkout::command(&fuzz::binary(target).to_string_lossy()),
            Program::Mixture(..)
            | Program::WithRelease(_)
            | Program::Client(_)
            | Program::GuestCluster
            | Program::Browser => checkout::command("./x"),
        };
        command.args(&self.words).envs(self.environment.iter().map(|(key, value)| (*key, value)));
        command
    }

    /// The command line that runs this phase alone.
    fn alone(&self) -> String {
        let environment = self.environment.iter().map(|(key, value)| format!("{key}={value} "));
        format!("alone: {}{}", environment.collect::<String>(), checkout::describe(&self.command()))
    }
}

fn phases(part: Part, minutes: Option<u32>, seed: u64, histories: u64) -> Result<Vec<Phase>> {
    Ok(match part {
        Part::Fuzz => {
            let search = |target: String| {
                let arguments = fuzz::search(&target, minutes.unwrap_or(10), seed);
                Phase::new(target.clone(), Program::Search(target), &arguments)
            };
            fuzz::targets()?.into_iter().map(search).collect()
        }
        Part::Sim => {
            let firsts = (0..histories).step_by(usize::try_from(HISTORIES_AT_ONCE).expect("the constant fits into usize"));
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
            let rollout = Phase::new(
                "a rollout over 1,000 hosts",
                Program::Release("berth-sim"),
                &format!("rollout --seed {seed}"),
            );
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
                .chain([migrations, failovers, guest_clusters, rollout])
                .collect()
        }
        Part::Properties => vec![
            Phase::new("20,000 cases each", Program::Cargo, "nextest run --profile soak --release --workspace --lib")
                .with("PROPTEST_CASES", 20_000)
                .with("PROPTEST_RNG_SEED", seed),
        ],
        Part::Life => vec![
            Phase::new(
                "200 starts and stops",
                Program::Cargo,
                "nextest run --profile soak --workspace --features berth-hostd/sim --no-capture \
                 -E test(=metrics::host_metrics_survive_hung_vm_and_nothing_leaks)",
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
            Phase::integration_tests("failing Ceph", "test(/^storage::ceph::soak::/)"),
            Phase::integration_tests("kills with Ceph", "test(jobs_in_ceph_survive)"),
            Phase::tests("LVM, LUN and NFS", "binary_id(berth-hostd::storage) and test(/^metal::/)".into()),
            Phase::integration_tests("under systemd", "test(pools_and_imports_work_under_systemd)"),
        ],
        Part::Backups => vec![
            Phase::integration_tests("destroyed cluster", "test(another_cluster_runs_the_same_vms)"),
            Phase::integration_tests("lost host", "test(vm_of_lost_host_comes_back)"),
            Phase::integration_tests("killed retention", "test(retention_survives_kill)"),
            Phase::integration_tests("restored state", "test(saved_state_finds_later_backups)"),
        ],
        Part::Network => vec![
            Phase::integration_tests("1 GiB", "test(guests_on_three_hosts)").with("BERTH_TRANSFER_MIB", 1024),
            Phase::tests("Debian's kernel", "binary(across_hosts) and test(/^metal::/)".into())
                .arg("--run-ignored=all".into()),
        ],
        Part::Migration => vec![
            Phase::integration_tests("there and back", "test(guests_migrate_there_and_back_ten_times)"),
            Phase::integration_tests("busy guest", "test(busy_guest_stays_or_is_paused)"),
            Phase::integration_tests("killed daemon", "test(migration_survives_daemon)"),
            Phase::integration_tests("killed libvirtd", "test(migration_survives_libvirtd)"),
            Phase::integration_tests("killed QEMU", "test(migration_survives_qemu)"),
            Phase::integration_tests("lost leader or link", "test(migration_survives_lost_leader)"),
            Phase::integration_tests("replaced QEMU", "test(vm_leaves_a_qemu)"),
        ],
        Part::Failover => failover_phases(),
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
            Phase::new(
                "10,000 damaged stores",
                Program::Cargo,
                "nextest run --profile soak --workspace --no-capture -E test(=store::tests::corruption::corrupted_stores_are_intact_or_rejected)",
            )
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
    let protocols = Phase::tests("Redfish and IPMI", "package(berth-bmc) and test(/^soak::/)".into());
    [protocols].into_iter().chain(in_labs).collect()
}

/// Phases that passed, and the commit on which they did.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Passed {
    commit: String,
    /// Duration of each passed phase, in seconds.
    phases: BTreeMap<String, u64>,
}

impl Passed {
    fn load(file: &Path, commit: &str) -> Self {
        let read = fs::read_to_string(file).ok().and_then(|text| serde_json::from_str::<Self>(&text).ok());
        let fresh = || Self { commit: commit.to_owned(), phases: BTreeMap::new() };
        read.filter(|passed| passed.commit == commit).unwrap_or_else(fresh)
    }

    fn save(&self, file: &Path) -> Result<()> {
        let text = serde_json::to_string_pretty(self).context("cannot encode the record of passed phases")?;
        fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
    }
}

/// Runs the phases one after the other, also after a failure.
pub(crate) fn run(args: &Args) -> Result<()> {
    let dir: PathBuf = checkout::root().join("target/soak");
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let part = args.part.to_possible_value().expect("every part has a name").get_name().to_owned();
    let file = dir.join(format!("{part}.json"));
    let commit = checkout::output(checkout::command("git").args(["rev-parse", "HEAD"]))?.trim().to_owned();
    let mut phases = phases(args.part, args.minutes, args.seed, args.histories)?;
    if !args.only.is_empty() {
        let names = phases.iter().map(|phase| phase.name.as_str()).collect::<Vec<_>>().join(", ");
        phases.retain(|phase| args.only.iter().any(|word| phase.name.contains(word)));
        anyhow::ensure!(!phases.is_empty(), "no phase matches --only; phases: {names}");
    }

    if !args.resume {
        let _ = fs::remove_file(&file); // there is none before the first run
    }
    let mut steps = Steps::default();
    let is_built = steps.run("build", "fix the errors above", || {
        if matches!(args.part, Part::Raft) {
            let arguments = ["build", "--profile", "simulation", "--package", "berth-raftsim"];
            checkout::run(checkout::cargo().args(arguments))?;
        }
        let arguments = match args.part {
            // The same build as for the tests, so that it is shared.
            Part::Kube | Part::GuestCluster | Part::Web => return kube::build(),
            Part::Guests
            | Part::Storage
            | Part::Backups
            | Part::Network
            | Part::Migration
            | Part::Failover
            | Part::Install
            | Part::Server
            | Part::Ceph
            | Part::Appliance
            | Part::Release => {
                return crate::test::build();
            }
            Part::Raft | Part::Life => "build --workspace --features berth-hostd/sim --all-targets",
            Part::Sim => "build --release --package=berth-sim",
            Part::Properties => "test --release --workspace --lib --no-run",
            Part::Usage => "test --release -p berth-usage --test thirty_days --no-run",
            Part::Fuzz => return fuzz::build(),
        };
        checkout::run(checkout::cargo().args(arguments.split(' ')))
    });
    let tiny =
        if matches!(args.part, Part::Life | Part::Kube) { Some(image::ensure("tiny", false)?.to_json()) } else { None };
    for phase in phases.iter().filter(|_| is_built) {
        // Read again each time, because another run may have recorded other phases.
        let mut passed = Passed::load(&file, &commit);
        if let Some(seconds) = passed.phases.get(&phase.name) {
            eprintln!("==> {}: skipped, already passed in {seconds} s", phase.name);
            continue;
        }
        let started = std::time::Instant::now();
        let remedy = match &phase.program {
            Program::Search(target) => fuzz::replay(target),
            Program::GuestCluster => format!("go on in its lab: ./x soak {part} --resume --only '{}'", phase.name),
            Program::Mixture(..)
            | Program::WithRelease(_)
            | Program::Client(_)
            | Program::Browser
            | Program::WithKubernetes => format!("alone: ./x soak {part} --only '{}'", phase.name),
            Program::Ours(_) | Program::Release(_) | Program::Simulation(_) | Program::Cargo => phase.alone(),
        };
        if steps.run(&phase.name, &remedy, || match &phase.program {
            Program::Search(target) => {
                fuzz::prepare(target)?;
                checkout::run(&mut phase.command())?;
                fuzz::keep(target)
            }
            Program::Mixture(release, todays) => release::run_mixture(release, todays),
            Program::WithRelease(release) => release::run_todays_tests(release),
            Program::Client(client) => kube::run(client),
            Program::Browser => crate::web::test_in_browser(true),
            Program::WithKubernetes => guest_cluster::run_tests(phase),
            Program::GuestCluster => guest_cluster::run_in_lab(args.resume),
            Program::Ours(_) | Program::Release(_) | Program::Simulation(_) | Program::Cargo => {
                checkout::run(phase.command().envs(tiny.iter().map(|tiny| ("BERTH_IMAGE_TINY", tiny))))
            }
        }) {
            passed = Passed::load(&file, &commit);
            passed.phases.insert(phase.name.clone(), started.elapsed().as_secs());
            passed.save(&file)?;
        }
    }
    steps.finish(&format!("soak {part}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passed_phases_are_valid_for_one_commit() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("raft.json");
        let passed = Passed { commit: "abc".to_owned(), phases: BTreeMap::from([("kills".to_owned(), 7)]) };
        passed.save(&file).unwrap();
        assert_eq!(Passed::load(&file, "abc").phases, passed.phases);
        assert!(Passed::load(&file, "def").phases.is_empty());
    }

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
                "guest clusters with every fault at every step",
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
