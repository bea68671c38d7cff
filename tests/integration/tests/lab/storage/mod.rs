//! Images, pools, volumes, snapshots and backups, with the command line and real guests.

pub(crate) mod ceph;
mod crashes;
mod disaster;
mod full_pool;
pub(crate) mod guest;
mod layers;
mod lost_disk;
mod new_pool;
mod one_writer;
mod ova;
mod recovery;
mod restores;
mod travel;

use std::path::{Path, PathBuf};
use std::process::Command;

use berth_integration::{CommandOutput, World, wait_until};
use serde_json::Value;

use crate::DOMAIN_CHANGE_TIMEOUT;

/// Runs `berth` with the words of this line.
pub(crate) async fn try_berth(world: &World, line: &str) -> CommandOutput {
    world.cli().run(&line.split(' ').collect::<Vec<_>>()).await
}

/// The same for a command that must succeed; returns its output.
pub(crate) async fn berth(world: &World, line: &str) -> String {
    world.cli().run_ok(&line.split(' ').collect::<Vec<_>>()).await
}

pub(crate) async fn berth_json(world: &World, line: &str) -> Value {
    world.cli().run_json(&line.split(' ').collect::<Vec<_>>()).await
}

/// Runs a command that must fail with this code and a message that contains `reason`.
pub(crate) async fn assert_refused(world: &World, line: &str, code: &str, reason: &str) {
    let output = try_berth(world, line).await;
    output.assert_failed(1, code);
    assert!(output.err.contains(reason), "{output:#?}");
}

/// Waits until the output of a command contains a text.
pub(crate) async fn wait_for_output(world: &World, line: &str, text: &str) {
    wait_until(&format!("`berth {line}` prints {text:?}"), DOMAIN_CHANGE_TIMEOUT, async || {
        let output = berth(world, line).await;
        if output.contains(text) { Ok(()) } else { Err(output) }
    })
    .await;
}

/// The command that creates a small VM from the image `tiny` on this host.
pub(crate) fn create_vm(name: &str, host: &str) -> String {
    format!(
        "vm create {name} --image tiny --cpus 1 --memory 128MiB --performance standard --on-hosts kubernetes.io/hostname={host}"
    )
}

/// Creates a pool in a new directory that all hosts see.
pub(crate) async fn create_shared_pool(world: &World, name: &str, kind: &str) -> PathBuf {
    let path = world.lab().state_dir().join(name);
    std::fs::create_dir(&path).unwrap();
    berth(world, &format!("pool create {name} --kind {kind} --path {}", path.display())).await;
    path
}

/// Runs a script in a directory, and returns its output.
fn shell(dir: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Names of the files in a directory that end with this text.
pub(crate) fn file_names(dir: &Path, suffix: &str) -> Vec<String> {
    let names = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(suffix)).collect()
}

/// Waits until all jobs have ended, also those that remove files.
pub(crate) async fn wait_until_no_job_runs(world: &World) {
    wait_until("no job runs", DOMAIN_CHANGE_TIMEOUT, async || {
        let jobs = berth_json(world, "job list").await;
        let running = jobs["items"].as_array().unwrap().iter().find(|job| job["status"]["phase"] == "Running");
        running.map_or(Ok(()), |job| Err(job.to_string()))
    })
    .await;
}
