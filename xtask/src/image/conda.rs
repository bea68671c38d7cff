//! Programs that Debian does not have, from conda-forge.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::checkout;

/// Installs packages, each named as `NAME=VERSION`, without their dependencies. Returns the directory that has `bin`.
///
/// # Errors
/// When they are not in the cache, and micromamba is missing or cannot get them.
pub(crate) fn ensure(packages: &[String]) -> Result<PathBuf> {
    let dir = checkout::cache()?.join("conda");
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let _lock = super::lock(&dir.join("lock"), "conda packages")?;
    let finished = dir.join(&super::key(&[], packages)[..16]);
    if !finished.is_dir() {
        let names = packages.join(", ");
        eprintln!("image: fetching {names}");
        let scratch = tempfile::tempdir_in(&dir).context("cannot create a temporary directory")?;
        let prefix = scratch.path().join("prefix");
        let arguments = "create --quiet --yes --no-deps --override-channels --channel conda-forge --prefix";
        checkout::output(Command::new("micromamba").args(arguments.split(' ')).arg(&prefix).args(packages))
            .with_context(|| format!("cannot fetch {names} from conda-forge; this needs micromamba in the PATH"))?;
        std::fs::rename(prefix, &finished).with_context(|| format!("cannot move them to {}", finished.display()))?;
    }
    Ok(finished)
}
