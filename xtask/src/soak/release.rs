//! Runs the tests of each release with a mix of its programs and the current ones.
//!
//! The tests start the programs in their own directory. With some of these replaced by current ones, they show whether users
//! of the release would notice a difference.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::{Phase, Program};
use crate::checkout;
use crate::image;
use crate::kubectl;
use crate::lab;
use crate::provider;
use crate::released::{self, Differences, Parts, RELEASES, Release};

/// The current programs in each mix; the others are the release's. Each program meets each of its peers in both versions.
const MIXTURES: [(&str, &[&str]); 3] = [
    ("only new controllers", &["berth-controller"]),
    ("new controllers and hosts", &["berth-controller", "berth-hostd"]),
    ("new hosts and berth", &["berth-hostd", "berth"]),
];

pub(super) fn phases() -> Vec<Phase> {
    let mut phases = Vec::new();
    for release in &RELEASES {
        let name = |what: &str| format!("{} {what}", release.version);
        phases.push(Phase::new(name("upgrade and error codes"), Program::WithRelease(release), ""));
        for (mixture, todays) in MIXTURES {
            phases.push(Phase::new(name(mixture), Program::Mixture(release, todays), ""));
        }
    }
    phases
}

/// Runs those of today's tests that use the programs of a release.
pub(super) fn run_todays_tests(release: &Release) -> Result<()> {
    let filter = "test(/^(upgrade::|situations::release_)/)";
    let mut tests = Phase::integration_tests(release.version, filter).command();
    tests.env("BERTH_RELEASED", release.build(Parts::ProgramsAndTests)?).env("BERTH_RELEASED_VERSION", release.version);
    tests.env("BERTH_IMAGE_TINY", image::ensure("tiny", false)?.to_json());
    checkout::run(tests.arg("--run-ignored=all"))
}

/// Runs the release's tests with these current programs.
pub(super) fn run_mixture(release: &Release, todays: &[&str]) -> Result<()> {
    let (kept, current_dir, dir) = (release.build(Parts::ProgramsAndTests)?, lab::binaries(), tempfile::tempdir()?);
    let put = |from: &Path, name: &str| {
        fs::copy(from.join(name), dir.path().join(name)).with_context(|| format!("cannot copy {name}"))
    };
    for program in released::PROGRAMS {
        put(if todays.contains(&program) { &current_dir } else { &kept }, program)?;
    }
    put(&kept, released::TESTS)?;
    // It is the watchdog of the hosts in tests of failover.
    put(&current_dir, "berth-lab")?;
    allow_added_resources(&kept.with_file_name("source"))?;
    let mut tests = checkout::command(&dir.path().join(released::TESTS).to_string_lossy());
    tests.env("BERTH_PROVIDER", provider::ensure()?).env("BERTH_KUBECTL", kubectl::ensure()?);
    tests.env("BERTH_IMAGE_TINY", image::ensure("tiny", false)?.to_json());
    for variable in Differences::of(release)?.variables(todays) {
        tests.env(variable, "1");
    }
    if !todays.contains(&"berth-controller") {
        tests.args(release.need_fixed_controller.iter().flat_map(|test| ["--skip", test]));
    }
    checkout::run(tests.arg("--test-threads=1").args(release.tests))
}

/// A transcript of kubectl lists all resources of the Kubernetes API. Each must still be there, but new ones break no program.
fn allow_added_resources(source: &Path) -> Result<()> {
    const COMMAND: &str = "$ kubectl api-resources -o name";
    let file = source.join("tests/integration/tests/lab/kube/objects.txt");
    // Release 0.1 has no such file, and a file that was changed already no longer has this line.
    let transcript = fs::read_to_string(&file).unwrap_or_default();
    let Some((before, after)) = transcript.split_once(&format!("{COMMAND}\n")) else { return Ok(()) };
    let resources: Vec<_> = after.lines().take_while(|line| !line.starts_with('$')).collect();
    let changed = format!("{before}{COMMAND} | grep -xF -e {}\n{after}", resources.join(" -e "));
    fs::write(&file, changed).with_context(|| format!("cannot write {}", file.display()))
}
