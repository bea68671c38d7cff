//! Builds the programs and lab tests of earlier releases from their commits, to test that the current programs work with them.

mod differences;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::checkout::{self, Locked};
use crate::dependencies;
use crate::steps::Skipped;
pub(crate) use differences::Differences;

/// A release that the current programs must be compatible with.
#[derive(Debug)]
pub(crate) struct Release {
    pub(crate) version: &'static str,
    commit: &'static str,
    /// Parts of the names of its lab tests that `./x soak release` runs: those that use a cluster as operators and
    /// programs do. Tests that take minutes are left out, and so is what the tests of an earlier release cover.
    pub(crate) tests: &'static [&'static str],
    /// Those among them that fail now and then because of a bug in the release's controller. They run only with today's.
    pub(crate) need_fixed_controller: &'static [&'static str],
}

/// All releases that must stay compatible, oldest first.
pub(crate) const RELEASES: [Release; 3] = [
    Release {
        version: "0.1",
        commit: "4f1d59b",
        tests: &[
            "access::",
            "controllers::",
            "joining::",
            "networks::",
            "placement::",
            "projects::",
            "vms::",
            "volumes::",
        ],
        // `berth vm update` fails with BE-2003 if the host reports on the VM at the same moment.
        need_fixed_controller: &["volumes::a_guest_sees_volumes"],
    },
    Release {
        version: "0.2",
        commit: "85a7b594",
        tests: &[
            "kube::applied_vm",
            "kube::kubectl_manages",
            "manifests::",
            "networks::",
            "storage::travel::",
            "validation::",
        ],
        need_fixed_controller: &[],
    },
    Release {
        version: "0.3",
        commit: "3b3523e8",
        tests: &[
            "failover::vm_of_dead_host",
            "migration::guests::guests_keep_data",
            "migration::slow_migration",
            "storage::recovery::damaged_backups",
            "updates::update_commands",
            "web::",
        ],
        need_fixed_controller: &[],
    },
];

/// The only release that `./x test` builds.
pub(crate) const NEWEST: &Release = &RELEASES[RELEASES.len() - 1];

pub(crate) const PROGRAMS: [&str; 3] = ["berth", "berth-controller", "berth-hostd"];
/// The test binary of `tests/integration` that is built with the programs.
pub(crate) const TESTS: &str = "lab";
/// A test binary that every release has, and that is quickly built.
const SMALL_TEST: &str = "connections";
/// File beside the test binary with the changes that were made to its source.
const CHANGES: &str = "changes.txt";

/// What is built of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parts {
    Programs,
    ProgramsAndTests,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Version of the release
    #[arg(default_value = NEWEST.version, value_parser = RELEASES.map(|release| release.version))]
    version: String,
    /// Build only its controller and host daemon, with the release profile and simulated hosts, for `./x bench scale -- --beside`
    #[arg(long)]
    optimised: bool,
}

impl Release {
    fn part_name(&self) -> String {
        format!("released/{}", self.version)
    }

    /// Where [`Self::build`] puts programs and test binary.
    pub(crate) fn built_dir(&self) -> Result<PathBuf> {
        Ok(checkout::cache()?.join(self.part_name()).join("built"))
    }

    /// Builds these parts once per machine, and returns their directory. Is [`Skipped`] if the checkout lacks the release's
    /// commit, like a shallow clone.
    pub(crate) fn build(&self, parts: Parts) -> Result<PathBuf> {
        let part = Locked::open(&self.part_name())?;
        let (kept, differences) = (self.built_dir()?, Differences::of(self)?);
        if self.is_built(parts)? {
            return Ok(kept);
        }
        self.check_is_in_checkout()?;
        // The source is kept, because tests read files at the path at which they were compiled.
        let source = part.path.join("source");
        for outdated in [&kept, &source].into_iter().filter(|dir| dir.exists()) {
            fs::remove_dir_all(outdated).with_context(|| format!("cannot remove {}", outdated.display()))?;
        }
        self.extract(&source)?;
        differences.apply(&source)?;
        let target = part.unfinished()?;
        use_current_settings(&source)?;
        dependencies::copy("debug", target.path())?;
        let tests = compile(&source, target.path(), parts)?;

        let new = part.unfinished()?;
        for program in PROGRAMS {
            fs::copy(target.path().join("debug").join(program), new.path().join(program))?;
        }
        if parts == Parts::ProgramsAndTests {
            fs::copy(tests.context("cargo did not report the release's test binary")?, new.path().join(TESTS))?;
        }
        fs::write(new.path().join(CHANGES), differences.changes())?;
        fs::rename(new.keep(), &kept).with_context(|| format!("cannot rename to {}", kept.display()))?;
        Ok(kept)
    }

    fn build_optimised(&self) -> Result<PathBuf> {
        let part = Locked::open(&self.part_name())?;
        let kept = part.path.join("optimised");
        if !kept.exists() {
            self.check_is_in_checkout()?;
            let (work, new) = (part.unfinished()?, part.unfinished()?);
            let (source, target) = (work.path().join("source"), work.path().join("target"));
            self.extract(&source)?;
            use_current_settings(&source)?;
            let [_, daemons @ ..] = PROGRAMS;
            let mut cargo = checkout::cargo();
            cargo.env("CARGO_TARGET_DIR", &target).current_dir(source);
            cargo.args(["build", "--locked", "--release", "--features", checkout::FEATURES]);
            checkout::run(cargo.args(daemons.iter().flat_map(|daemon| ["--package", daemon])))?;
            for daemon in daemons {
                fs::copy(target.join("release").join(daemon), new.path().join(daemon))?;
            }
            fs::rename(new.keep(), &kept).with_context(|| format!("cannot rename to {}", kept.display()))?;
        }
        Ok(kept)
    }

    pub(crate) fn is_built(&self, parts: Parts) -> Result<bool> {
        let (kept, differences) = (self.built_dir()?, Differences::of(self)?);
        let is_current = fs::read_to_string(kept.join(CHANGES)).is_ok_and(|changes| changes == differences.changes());
        Ok(is_current && (parts == Parts::Programs || kept.join(TESTS).exists()))
    }

    pub(crate) fn check_is_in_checkout(&self) -> Result<(), Skipped> {
        let commit = format!("{}^{{commit}}", self.commit);
        let found = checkout::output(checkout::command("git").args(["cat-file", "-e", &commit]));
        found.map(drop).map_err(|_| {
            Skipped(format!(
                "the tests with release {} do not run: this checkout lacks its commit; run `git fetch --unshallow`",
                self.version
            ))
        })
    }

    fn extract(&self, to: &Path) -> Result<()> {
        fs::create_dir(to).with_context(|| format!("cannot create {}", to.display()))?;
        let mut archive = checkout::command("git").args(["archive", self.commit]).stdout(Stdio::piped()).spawn()?;
        let text = archive.stdout.take().context("git archive has no output")?;
        checkout::run(Command::new("tar").arg("-x").arg("-C").arg(to).stdin(text))?;
        ensure!(archive.wait()?.success(), "git archive {} failed", self.commit);
        Ok(())
    }
}

/// Replaces the release's compiler, its settings and the build profiles by the current ones, so that common dependencies need not be built again.
fn use_current_settings(source: &Path) -> Result<()> {
    let profiles = |text: &str| text.find("[profile.").unwrap_or(text.len());
    let manifest = source.join("Cargo.toml");
    let released = fs::read_to_string(&manifest)?;
    let today = fs::read_to_string(checkout::root().join("Cargo.toml"))?;
    fs::write(&manifest, format!("{}{}", &released[..profiles(&released)], &today[profiles(&today)..]))?;
    fs::create_dir_all(source.join(".cargo"))?;
    for file in ["rust-toolchain.toml", ".cargo/config.toml"] {
        fs::copy(checkout::root().join(file), source.join(file)).with_context(|| format!("cannot copy {file}"))?;
    }
    Ok(())
}

/// Returns the path of the test binary, if it was built. With the whole workspace, simulated hosts and any test, dependencies get
/// the features that they have in today's build.
fn compile(source: &Path, target: &Path, parts: Parts) -> Result<Option<String>> {
    let test = match parts {
        Parts::Programs => SMALL_TEST,
        Parts::ProgramsAndTests => TESTS,
    };
    let mut cargo = checkout::cargo();
    // Warnings of a newer compiler must not fail the build.
    cargo.env_remove("RUSTC_WORKSPACE_WRAPPER").env_remove("CLIPPY_ARGS");
    cargo.env("CARGO_TARGET_DIR", target).env("CARGO_INCREMENTAL", "0").current_dir(source);
    cargo.args(["build", "--locked", "--workspace", "--features", checkout::FEATURES, "--test", test]);

    cargo.args(PROGRAMS.iter().flat_map(|program| ["--bin", program]));
    let built = checkout::output(cargo.arg("--message-format=json-render-diagnostics").stderr(Stdio::inherit()))?;
    Ok(built.lines().find_map(tests_of))
}

/// Path of the test binary, if this line of cargo's JSON output reports it.
fn tests_of(line: &str) -> Option<String> {
    let message: Value = serde_json::from_str(line).ok()?;
    let is_wanted = message["target"]["name"] == TESTS && message["package_id"].as_str()?.contains("integration");
    message["executable"].as_str().filter(|_| is_wanted).map(str::to_owned)
}

pub(crate) fn print(args: &Args) -> Result<()> {
    let release = RELEASES.iter().find(|release| release.version == args.version).expect("clap accepts only these");
    let dir = if args.optimised { release.build_optimised() } else { release.build(Parts::Programs) };
    println!("{}", dir?.display());
    Ok(())
}
