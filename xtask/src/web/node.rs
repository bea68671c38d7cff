//! Finds a Node.js that can build the console. Debian's is too old.
//!
//! If the `PATH` has none, it is installed into the cache from conda-forge, by micromamba, which knows its own mirrors.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::checkout::{self, Locked};

/// The oldest major version; `web/package.json` names the same.
const VERSION: u32 = 26;

/// Takes what `node --version` prints.
fn is_recent(version: &str) -> bool {
    let major = version.trim_start_matches('v').split('.').next().and_then(|major| major.parse::<u32>().ok());
    major.is_some_and(|major| major >= VERSION)
}

/// A `PATH` with `node` and `npm`.
pub(super) fn search_path() -> Result<OsString> {
    let path = env::var_os("PATH").unwrap_or_default();
    let has_npm = env::split_paths(&path).any(|dir| dir.join("npm").is_file());
    if has_npm && checkout::output(Command::new("node").arg("--version")).is_ok_and(|version| is_recent(&version)) {
        return Ok(path);
    }
    let cache = Locked::open("node")?;
    // Files of conda-forge contain their path, so they are installed in their place, and a mark says that all are there.
    let installed = cache.path.join(VERSION.to_string());
    let mark = installed.join(".complete");
    if !mark.is_file() {
        eprintln!("    installing Node.js {VERSION} into {}", installed.display());
        if installed.exists() {
            fs::remove_dir_all(&installed)?;
        }
        install(&installed).with_context(|| {
            format!("the web console needs Node.js {VERSION} or later with npm; put it or micromamba into the PATH")
        })?;
        fs::write(mark, "")?;
    }
    Ok(env::join_paths([installed.join("bin")].into_iter().chain(env::split_paths(&path)))?)
}

fn install(prefix: &Path) -> Result<()> {
    let arguments = "create --yes --override-channels --channel conda-forge --prefix";
    // Mirrors of conda-forge do not keep every minor version.
    let package = format!("nodejs={VERSION}");
    checkout::output(Command::new("micromamba").args(arguments.split(' ')).arg(prefix).arg(package)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_suffices_from_version_26_on() {
        assert!(["v26.0.0\n", "v26.15.1", "v100.1.0"].into_iter().all(is_recent));
        assert!(!["v9.11.2", "v20.19.2\n", "v25.9.0", ""].into_iter().any(is_recent));
    }
}
