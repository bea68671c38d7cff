//! Data of each release can be opened with the current programs, and all objects in it are shown as before.
//!
//! The programs of the release wrote `VERSION/data`; `lists` is the output of its command line just before they were
//! stopped.

mod controllers;
mod hosts;
mod replay;

use std::fs;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::Command;

use berth_pki::SealingKey;
use berth_released::Release;
use berth_state::{Cluster, backup};
use serde_json::Value;

fn data(release: &Release, name: &str) -> PathBuf {
    release.dir.join("data").join(name)
}

/// A file of the release's data; none if the release has no such objects.
fn read_json(release: &Release, name: &str) -> Option<Value> {
    let text = fs::read_to_string(data(release, name)).ok()?;
    Some(serde_json::from_str(&text).unwrap())
}

/// The objects of one kind that the release listed.
fn listed(release: &Release, kind: &str) -> Vec<Value> {
    let list = read_json(release, &format!("lists/{kind}.json"));
    list.map_or_else(Vec::new, |list| list["items"].as_array().unwrap().clone())
}

/// State from the backup of the release, and the key that decrypts its secrets.
fn backup_and_key(release: &Release) -> (Cluster, SealingKey) {
    let file = fs::File::open(data(release, "backup.berth")).unwrap();
    let (_, cluster) = backup::read(BufReader::new(file)).unwrap();
    (cluster, SealingKey::parse(&fs::read(data(release, "c1/sealing.key")).unwrap()).unwrap())
}

/// Copies a directory of the release's data, because opening may change it.
fn copy(release: &Release, name: &str, to: &Path) {
    run(Command::new("cp").arg("-r").arg(data(release, name)).arg(to));
}

fn run(command: &mut Command) {
    let status = command.status().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(status.success(), "{command:?}: {status}");
}
