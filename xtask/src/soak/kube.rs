//! The phases of `./x soak kube`: the flows of `tests/kube-clients`, each in a lab of its own, and the lab tests.

use std::env;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::{Phase, Program};
use crate::checkout::{self, Locked};
use crate::image::{self, apt::Archive};
use crate::lab;

/// The clients that `tests/kube-clients/run` can install.
const CLIENTS: [&str; 10] =
    ["kubernetes", "kr8s", "kopf", "fence", "client-go", "node", "kube-rs", "opentofu", "ansible", "helm"];
/// Debian release of the packages, whatever this machine runs. It pins their versions.
const RELEASE: &str = "trixie";
/// Dropbear is the SSH server to which virtctl connects.
const PACKAGES: [&str; 4] = ["dropbear-bin", "fence-agents-kubevirt", "golang-1.24-go", "golang-k8s-client-go-dev"];
const LAB_TESTS: &str = "binary(lab) and test(/^kube::/)";

pub(super) fn phases() -> Vec<Phase> {
    let virtctl = match env::var_os("VIRTCTL") {
        Some(_) => Program::Client("virtctl"),
        None => Program::Unavailable("no registry has virtctl; set VIRTCTL to its path"),
    };
    let flows = CLIENTS.into_iter().map(|client| Phase::new(client, Program::Client(client), ""));
    let flows = flows.chain([Phase::new("virtctl", virtctl, "")]);
    let tests = Phase::integration_tests("lab tests", LAB_TESTS);
    let kubectls = env::var_os("KUBECTLS").unwrap_or_default();
    let others = env::split_paths(&kubectls).filter(|path| path.is_absolute()).map(|path| {
        let path = path.display().to_string();
        Phase::integration_tests(&path, LAB_TESTS).with("BERTH_KUBECTL", &path)
    });
    flows.chain([tests.arg("--run-ignored=all".to_owned())]).chain(others).collect()
}

/// Runs the flow of one client in a new lab.
pub(super) fn run(client: &str) -> Result<()> {
    let programs = env::var_os("BERTH_PROGRAMS").map_or_else(lab::binaries, PathBuf::from);
    let programs = std::path::absolute(programs)?;
    let cache = Locked::open("kube-clients")?;
    let path = env::var_os("PATH").unwrap_or_default();

    let mut lab = checkout::command(&programs.join("berth-lab").to_string_lossy());
    lab.arg("--state-dir").arg(checkout::root().join("target/soak/kube"));
    lab.args(["run", "--hugepages", "0", "--binaries"]).arg(&programs);
    lab.args(["--", "tests/kube-clients/run", client]);
    lab.env("PATH", env::join_paths([programs].into_iter().chain(env::split_paths(&path)))?);
    lab.env("CLIENTS", &cache.path).env("TINY_DISK", image::ensure("tiny", false)?.path);
    if matches!(client, "fence" | "client-go" | "virtctl") {
        lab.env("DEBIAN_ROOT", unpack_debian(&cache)?);
    }
    checkout::run(&mut lab)
}

/// Returns a directory with the files of [`PACKAGES`] and their dependencies, laid out as in `/`.
fn unpack_debian(cache: &Locked) -> Result<PathBuf> {
    let archive = Archive::open(&checkout::cache()?.join("apt").join(RELEASE), RELEASE)?;
    archive.refresh(false)?;
    let packages = archive.with_dependencies(&PACKAGES)?;
    let finished = cache.path.join(format!("debian-{}", &image::key(&[], &packages)[..16]));
    if finished.is_dir() {
        return Ok(finished);
    }
    eprintln!("kube: fetching {} packages", packages.len());
    let scratch = cache.unfinished()?;
    let root = archive.unpack(&packages, scratch.path())?;
    fs::rename(&root, &finished).with_context(|| format!("cannot move the packages to {}", finished.display()))?;
    Ok(finished)
}
