//! The identity provider for the tests: Debian's glewlwyd and its dependencies, unpacked instead of installed.
//!
//! So it runs only during a test, and it is the same on every machine: it includes its own C library and is started by that
//! library's loader.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::checkout;
use crate::image::apt::Archive;
use crate::image::{key, lock};

/// Debian release of the packages, whatever this machine runs.
const RELEASE: &str = "bookworm";
/// The server; the schema of its database and the program that creates it; the tool that makes its keys; an HTTP client.
const PACKAGES: [&str; 5] = ["glewlwyd", "dbconfig-sqlite3", "sqlite3", "rnbyc", "curl"];

/// Returns a directory with its files, laid out as in `/`, and `glewlwyd.db`, a database without users.
///
/// # Errors
/// When the mirror cannot be reached and the packages are not in the cache.
pub(crate) fn ensure() -> Result<PathBuf> {
    let cache = checkout::cache()?;
    let dir = cache.join("provider");
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let _lock = lock(&dir.join("lock"), "provider")?;
    let archive = Archive::open(&cache.join("apt").join(RELEASE), RELEASE)?;
    archive.refresh(false)?;
    let packages = archive.with_dependencies(&PACKAGES)?;
    let finished = dir.join(&key(&[], &packages)[..16]);
    if finished.is_dir() {
        return Ok(finished);
    }
    eprintln!("provider: fetching {} packages", packages.len());
    let scratch = tempfile::tempdir_in(&dir).context("cannot create a temporary directory")?;
    let root = archive.unpack(&packages, scratch.path())?;
    make_database(&root)?;
    fs::rename(&root, &finished).with_context(|| format!("cannot move it to {}", finished.display()))?;
    Ok(finished)
}

fn make_database(root: &Path) -> Result<()> {
    let libraries = ["lib", "usr/lib"].map(|dir| root.join(dir).join("x86_64-linux-gnu"));
    let first = File::open(root.join("usr/share/dbconfig-common/data/glewlwyd/install/sqlite3"))?;
    let mut make = Command::new(libraries[0].join("ld-linux-x86-64.so.2"));
    make.arg("--library-path").arg(std::env::join_paths(&libraries)?);
    make.arg(root.join("usr/bin/sqlite3")).arg(root.join("glewlwyd.db")).stdin(first);
    checkout::output(&mut make).map(drop)
}
