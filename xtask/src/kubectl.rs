//! The kubectl for the tests: Debian's, unpacked instead of installed, so that it is the same on every machine.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::checkout;
use crate::image::apt::Archive;
use crate::image::{key, lock};

/// Debian release of the package, whatever this machine runs. It fixes the version at 1.32.
const RELEASE: &str = "trixie";

/// Returns the path of the program.
///
/// # Errors
/// When the mirror cannot be reached and the package is not in the cache.
pub(crate) fn ensure() -> Result<PathBuf> {
    let cache = checkout::cache()?;
    let dir = cache.join("kubectl");
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let _lock = lock(&dir.join("lock"), "kubectl")?;
    let archive = Archive::open(&cache.join("apt").join(RELEASE), RELEASE)?;
    archive.refresh(false)?;
    let packages = archive.resolve(None, &["kubectl".into()], false)?;
    let finished = dir.join(&key(&[], &packages)[..16]);
    if !finished.is_dir() {
        let scratch = tempfile::tempdir_in(&dir).context("cannot create a temporary directory")?;
        let root = archive.unpack(&packages, scratch.path())?;
        fs::rename(root, &finished).with_context(|| format!("cannot move it to {}", finished.display()))?;
    }
    Ok(finished.join("usr/bin/kubectl"))
}
