//! Saves built dependencies for the next checkout on this machine.
//!
//! They take longer to build than all of Berth. Cargo could share one build directory between checkouts, but there it
//! tells the workspace's crates apart only by time stamps and would run another checkout's code. So `./x test` saves a
//! copy without the workspace's crates, and the script `x` copies it into a checkout that has no target directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::checkout::{self, Locked};
use crate::lab;
use crate::workspace::Workspace;

/// Directory in the cache; the script `x` reads its subdirectory `target`.
const PART: &str = "dependencies";

/// Directories of the profiles that `./x test` builds with.
const PROFILES: [&str; 2] = ["debug", "simulation"];

/// Few enough for one command line.
const FILES_PER_COMMAND: usize = 500;

/// A larger directory contains mostly outdated versions and is not saved; the next checkout then builds its dependencies itself.
const MAX_BYTES: u64 = 8 << 30;

/// Saves the built third-party crates, unless the same ones were saved on this occasion before: after the build, or after a run
/// with certain turns. Some turns need crates that others do not build; since a checkout starts with the saved ones, they add up.
pub(crate) fn keep(occasion: &str) -> Result<()> {
    let part = Locked::open(PART)?;
    let (kept, noted) = (part.path.join("target"), part.path.join("key"));
    // The file has the key, and then a line for each occasion.
    let (key, line) = (key()?, format!("{occasion}\n"));
    let earlier = fs::read_to_string(&noted).ok().filter(|text| text.starts_with(&key));
    if earlier.as_ref().is_some_and(|text| text[key.len()..].contains(&line)) {
        return Ok(());
    }
    let new = part.unfinished()?;
    for profile in PROFILES {
        copy(profile, new.path())?;
    }
    remove(&noted)?;
    if kept.exists() {
        fs::remove_dir_all(&kept).with_context(|| format!("cannot remove {}", kept.display()))?;
    }
    if bytes_below(new.path())? <= MAX_BYTES {
        fs::rename(new.keep(), &kept).with_context(|| format!("cannot rename to {}", kept.display()))?;
        fs::write(noted, earlier.unwrap_or(key) + &line)?;
    }
    Ok(())
}

/// Copies what a profile has built, without the workspace's crates.
pub(crate) fn copy(profile: &str, to: &Path) -> Result<()> {
    let target = lab::target();
    // Cargo keeps all that it has built of a package in a directory with the package's name.
    let (built, copied) = (target.join(profile).join("build"), to.join(profile).join("build"));
    if !built.exists() {
        return Ok(());
    }
    let workspace = Workspace::read()?;
    // Cargo's own lock, so that no build changes the files meanwhile.
    let lock = fs::File::create(target.join(profile).join(".cargo-build-lock"))?;
    lock.lock().with_context(|| format!("cannot lock {}", built.display()))?;
    fs::create_dir_all(&copied)?;
    let copy_into = |dir: &Path, files: &[PathBuf]| checkout::output(Command::new("cp").arg("-a").args(files).arg(dir));
    if target.join("CACHEDIR.TAG").exists() {
        copy_into(to, &[target.join("CACHEDIR.TAG")])?;
    }
    let mut packages = fs::read_dir(&built)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    packages.retain(|package| !workspace.members.keys().any(|member| package.ends_with(member)));
    for part in packages.chunks(FILES_PER_COMMAND) {
        copy_into(&copied, part)?;
    }
    Ok(())
}

/// Everything that the built dependencies depend on: their versions, features and profiles, and the compiler.
fn key() -> Result<String> {
    let read =
        |name: &str| fs::read_to_string(checkout::root().join(name)).with_context(|| format!("cannot read {name}"));
    Ok([read("Cargo.lock")?, read("Cargo.toml")?, checkout::output(checkout::command("rustc").arg("-vV"))?].concat())
}

fn remove(file: &Path) -> Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", file.display()))
        }
        _ => Ok(()),
    }
}

fn bytes_below(directory: &Path) -> Result<u64> {
    let output = checkout::output(Command::new("du").args(["--summarize", "--bytes"]).arg(directory))?;
    output.split_whitespace().next().and_then(|bytes| bytes.parse().ok()).context("du printed no number")
}
