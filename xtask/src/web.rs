//! `./x web`: builds the web console into `web/dist`, where a controller of the dev profile finds it.

mod node;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::checkout::{self, Locked};
use crate::{image, lab};

/// Has the hash of the sources from which the directory was built. Controllers serve no hidden files.
const STAMP: &str = ".sources";
/// What a build reads, from the root of the checkout.
const SOURCES: [&str; 8] = [
    "proto/proto",
    "web/buf.gen.yaml",
    "web/index.html",
    "web/package-lock.json",
    "web/public",
    "web/src",
    "web/tsconfig.json",
    "web/vite.config.ts",
];
/// What a build writes among its sources.
const GENERATED: &str = "web/src/gen";

pub(crate) fn dir() -> PathBuf {
    checkout::root().join("web")
}

/// A program such as `node` or `npm` that runs in `web/`, with the packages of its lock file installed.
pub(crate) fn command(program: &str) -> Result<Command> {
    let path = node::search_path()?;
    let in_web = |program| {
        let mut command = Command::new(program);
        command.current_dir(dir()).env("PATH", &path);
        command
    };
    let _one_at_a_time = Locked::open("npm")?;
    let read = |file| serde_json::from_slice::<Value>(&fs::read(dir().join(file)).ok()?).ok();
    let wanted = read("package-lock.json").context("cannot read web/package-lock.json")?;
    if !read("node_modules/.package-lock.json").is_some_and(|installed| is_installed(&wanted, &installed)) {
        eprintln!("    installing the packages of the web console");
        checkout::output(in_web("npm").args(["ci", "--prefer-offline"]))?;
    }
    Ok(in_web(program))
}

/// Compares the lock file with npm's record of what it has installed. Optional packages are for other systems.
fn is_installed(wanted: &Value, installed: &Value) -> bool {
    wanted["packages"].as_object().into_iter().flatten().all(|(path, package)| match installed["packages"].get(path) {
        Some(present) => present["version"] == package["version"],
        None => path.is_empty() || package["optional"] == true,
    })
}

/// Runs a script of `web/package.json`.
pub(crate) fn run_script(name: &str) -> Result<()> {
    checkout::run(command("npm")?.args(["run", "--silent", name]))
}

/// Builds the console unless its sources are unchanged, and returns the directory with its files.
pub(crate) fn ensure() -> Result<PathBuf> {
    let (dist, _one_at_a_time) = (dir().join("dist"), Locked::open("web")?);
    let key = hash_sources(&checkout::root())?;
    if !fs::read_to_string(dist.join(STAMP)).is_ok_and(|built| built == key) {
        eprintln!("==> building the web console");
        checkout::run(command("npm")?.args(["run", "--silent", "build", "--", "--logLevel", "warn"]))?;
        fs::write(dist.join(STAMP), key).context("the build of the console has made no web/dist")?;
    }
    Ok(dist)
}

/// Runs the tests in `web/e2e` in Chromium, against the programs of the dev profile: those of each push, or those of the soak.
pub(crate) fn test_in_browser(is_soak: bool) -> Result<()> {
    ensure()?;
    let mut tests = command("npm")?;
    tests.args(["run", "--silent", "e2e"]).env("BERTH_PROGRAMS", std::path::absolute(lab::binaries())?);
    if is_soak {
        tests.env("BERTH_SOAK", "1").env("BERTH_IMAGE_TINY", image::ensure("tiny", false)?.to_json());
    }
    checkout::run(&mut tests)
}

/// Builds the console, and copies its files to a new directory.
pub(crate) fn copy_to(target: &Path) -> Result<()> {
    checkout::run(Command::new("cp").args(["-r", "--no-preserve=mode"]).arg(ensure()?).arg(target))?;
    Ok(fs::remove_file(target.join(STAMP))?)
}

fn hash_sources(root: &Path) -> Result<String> {
    let (mut hash, mut pending) = (Sha256::new(), Vec::from(SOURCES.map(PathBuf::from)));
    while let Some(name) = pending.pop() {
        let path = root.join(&name);
        if path.is_file() {
            hash.update(Sha256::digest(name.as_os_str().as_encoded_bytes()));
            hash.update(Sha256::digest(fs::read(&path)?));
        } else if path.is_dir() && name != Path::new(GENERATED) {
            for entry in fs::read_dir(&path)? {
                pending.push(name.join(entry?.file_name()));
            }
            pending.sort();
        }
    }
    Ok(format!("{:032x}", hash.finalize().iter().take(16).fold(0_u128, |key, byte| key << 8 | u128::from(*byte))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changed_lock_file_needs_an_installation() {
        let wanted =
            json!({"packages": {"": {}, "a": {"version": "2"}, "for-mac": {"version": "1", "optional": true}}});
        assert!(is_installed(&wanted, &json!({"packages": {"a": {"version": "2"}}})));
        assert!(!is_installed(&wanted, &json!({"packages": {"a": {"version": "1"}}})));
        assert!(!is_installed(&wanted, &json!({})));
    }

    #[test]
    fn only_sources_cause_a_build() {
        let root = tempfile::tempdir().unwrap();
        let after_writing = |name: &str, text: &str| {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
            hash_sources(root.path()).unwrap()
        };
        let first = after_writing("web/src/main.tsx", "1");
        assert_eq!(after_writing("web/src/gen/vm_pb.ts", "1"), first);
        let edited = after_writing("web/src/main.tsx", "2");
        assert_ne!(edited, first);
        assert_ne!(after_writing("proto/proto/berth/v1/vm.proto", "1"), edited);
    }
}
