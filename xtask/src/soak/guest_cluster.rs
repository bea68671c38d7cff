//! The phases of `./x soak guest-cluster`, which `tests/guest-cluster/README.md` describes.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Result;

use super::{Phase, Program};
use crate::image::{self, apt::Archive};
use crate::{checkout, lab};

/// Debian release of the image `kube-node`.
const RELEASE: &str = "trixie";

pub(super) fn phases() -> Vec<Phase> {
    let tests = Phase::tests("nodes as processes", &["berth-controller"], "test(/^guest_cluster::tests::soak::/)");
    vec![Phase { program: Program::WithKubernetes, ..tests }, Phase::new("nodes in VMs", Program::GuestCluster, "")]
}

/// Runs tests that find the Kubernetes and the etcd of the image `kube-node` in the PATH.
pub(super) fn run_tests(phase: &Phase) -> Result<()> {
    let archive = Archive::open(&checkout::cache()?.join("apt").join(RELEASE), RELEASE)?;
    archive.refresh(false)?;
    let scratch = tempfile::tempdir()?;
    let etcd = archive.unpack(&archive.resolve(None, &["etcd-server".into()], false)?, scratch.path())?;
    checkout::run(phase.command().env("PATH", path_with(etcd.join("usr/bin"))?))
}

/// With `resume`, it goes on in the lab that a failed run has left.
pub(super) fn run_in_lab(resume: bool) -> Result<()> {
    let programs = std::path::absolute(env::var_os("BERTH_PROGRAMS").map_or_else(lab::binaries, PathBuf::from))?;
    let mut run = checkout::command("tests/guest-cluster/run");
    run.arg(checkout::root().join("target/soak/guest-cluster")).env("PATH", path_with(programs)?);
    run.env("NODE_DISK", image::ensure("kube-node-lab", false)?.path)
        .env("TINY_DISK", image::ensure("tiny", false)?.path);
    checkout::run(run.env("RESUME", if resume { "yes" } else { "" }))
}

fn path_with(dir: PathBuf) -> Result<OsString> {
    let (own, others) =
        ([dir, image::conda_packages("kube-node")?.join("bin")], env::var_os("PATH").unwrap_or_default());
    Ok(env::join_paths(own.into_iter().chain(env::split_paths(&others)))?)
}
