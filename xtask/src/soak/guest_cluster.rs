//! The phases of `./x soak guest-cluster`, which `tests/guest-cluster/README.md` describes.

use std::env;
use std::path::PathBuf;

use anyhow::Result;

use super::{Phase, Program};
use crate::{checkout, image, lab};

/// The minor version before that of the image `kube-node`.
const EARLIER_KUBERNETES: &str = "1.33.4";
const IN_NAMESPACES: &str = "in-namespaces";

pub(super) fn phases() -> Vec<Phase> {
    vec![
        Phase::new("nodes in namespaces", Program::GuestCluster(IN_NAMESPACES), ""),
        Phase::new("nodes in VMs", Program::GuestCluster("in-vms"), ""),
    ]
}

/// Runs a script of `tests/guest-cluster`. With `resume`, it goes on in the lab that a failed run has left.
pub(super) fn run_in_lab(script: &str, resume: bool) -> Result<()> {
    let programs = std::path::absolute(env::var_os("BERTH_PROGRAMS").map_or_else(lab::binaries, PathBuf::from))?;
    let path =
        env::join_paths([programs].into_iter().chain(env::split_paths(&env::var_os("PATH").unwrap_or_default())))?;
    let mut run = checkout::command(&format!("tests/guest-cluster/{script}"));
    run.arg(checkout::root().join("target/soak/guest-cluster").join(script)).env("PATH", path);
    run.env("NODE_DISK", image::ensure("kube-node", false)?.path).env("TINY_DISK", image::ensure("tiny", false)?.path);
    if script == IN_NAMESPACES {
        run.env("EARLIER_NODE_DISK", image::ensure_with_kubernetes("kube-node", false, Some(EARLIER_KUBERNETES))?.path);
    }
    checkout::run(run.env("RESUME", if resume { "yes" } else { "" }))
}
