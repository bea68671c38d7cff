//! Tests of the system image on emulated UEFI machines, and of the offline bundle.
//!
//! `./x soak appliance` builds what they use: release 0.2, version 1.0 with its bundle, 1.1, and 1.2 with the files in `broken`.

mod browser;
mod bundle;
mod ceph;
mod cluster;
mod machine;
mod mirror;
mod netboot;
mod networks;
mod rollout;
mod site;
mod updates;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use berth_integration::{checkout, print_duration};

/// How long an emulated machine may take for its next step.
const TIMEOUT: Duration = Duration::from_mins(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A file that `./x soak appliance` has built.
fn built(name: &str) -> PathBuf {
    let path = checkout().join("target/soak/appliance").join(name);
    assert!(path.exists(), "{} is missing: run this test with `./x soak appliance`", path.display());
    path
}

/// Output of a command that must succeed.
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    assert!(output.status.success(), "{command:?}: {out}{err}");
    out
}

/// A command whose arguments contain no spaces.
fn command(program: impl AsRef<Path>, arguments: &str) -> Command {
    let mut command = Command::new(program.as_ref());
    command.args(arguments.split_whitespace());
    command
}

fn wait_until(what: &str, mut is_true: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_true() {
        assert!(started.elapsed() < TIMEOUT, "this did not happen: {what}");
        sleep(POLL_INTERVAL);
    }
    print_duration(what, started.elapsed());
}

/// Offset in bytes of the first partition with this label.
fn partition_offset(disk: &Path, label: &str) -> u64 {
    let table: serde_json::Value = serde_json::from_str(&output(command("sfdisk", "--json").arg(disk))).unwrap();
    let partitions = table["partitiontable"]["partitions"].as_array().unwrap();
    partitions.iter().find(|partition| partition["name"] == label).unwrap()["start"].as_u64().unwrap() * 512
}
