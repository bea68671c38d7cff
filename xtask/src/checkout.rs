//! Paths of the checkout and of the cache that several checkouts share, and helpers to run commands there.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

/// Feature that released programs lack and that checks and tests use: simulated hosts.
pub(crate) const FEATURES: &str = "berth-hostd/sim";

/// The root of the checkout that this xtask was built from.
pub(crate) fn root() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.parent().expect("xtask is in a directory of the checkout").to_path_buf()
}

/// Directory for files that are expensive to make and the same for every checkout: images, package lists, tools.
pub(crate) fn cache() -> Result<PathBuf> {
    if let Some(dir) = env::var_os("BERTH_CACHE") {
        return Ok(PathBuf::from(dir));
    }
    match env::var_os("HOME") {
        Some(home) if !home.is_empty() => Ok(Path::new(&home).join(".cache/berth")),
        _ => bail!("cannot find the cache: neither BERTH_CACHE nor HOME is set; set BERTH_CACHE to a directory"),
    }
}

/// A locked part of the cache: one process at a time may change it. Opening it removes unfinished files of killed processes.
#[derive(Debug)]
pub(crate) struct Locked {
    pub(crate) path: PathBuf,
    _lock: fs::File,
}

impl Locked {
    /// Prefix of directories that are not complete yet.
    pub(crate) const UNFINISHED: &str = "unfinished-";

    /// Waits until no other process has locked this part of the cache.
    pub(crate) fn open(name: &str) -> Result<Self> {
        let path = cache()?.join(name);
        fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let lock = fs::File::create(path.join("lock"))?;
        lock.lock().with_context(|| format!("cannot lock {}", path.display()))?;
        for entry in fs::read_dir(&path)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(Self::UNFINISHED) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(Self { path, _lock: lock })
    }

    /// Creates a temporary directory in it, which is removed unless the caller renames it.
    pub(crate) fn unfinished(&self) -> Result<tempfile::TempDir> {
        Ok(tempfile::Builder::new().prefix(Self::UNFINISHED).tempdir_in(&self.path)?)
    }
}

/// A command that runs in the root of the checkout.
pub(crate) fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root());
    command
}

/// Cargo, without the variables that it sets for the package of a running test. Build scripts of dependencies
/// read these variables: with other values they would run again, and everything that depends on them would be rebuilt.
pub(crate) fn cargo() -> Command {
    let mut cargo = command(&env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()));
    let is_ours = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_ours)) {
        cargo.env_remove(name);
    }
    cargo
}

/// The paths of all source files in Rust, also of those that git does not track yet.
pub(crate) fn rust_files() -> Result<Vec<String>> {
    let arguments = ["ls-files", "--cached", "--others", "--exclude-standard", "-z", "*.rs"];
    Ok(output(command("git").args(arguments))?.split_terminator('\0').map(str::to_owned).collect())
}

/// Standard output of a command that must succeed; its standard error is shown only when it fails.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let what = describe(command);
    let output = command.output().with_context(|| format!("cannot start {what}"))?;
    if !output.status.success() {
        bail!("{what} failed ({}): {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    String::from_utf8(output.stdout).with_context(|| format!("{what} printed text that is not UTF-8"))
}

/// Runs a command with the terminal's own output; an exit code other than 0 is an error.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let what = describe(command);
    let status = command.status().with_context(|| format!("cannot start {what}"))?;
    if !status.success() {
        bail!("{what} failed ({status})");
    }
    Ok(())
}

/// The command as typed in a shell; the program without its directory.
pub(crate) fn describe(command: &Command) -> String {
    let program = Path::new(command.get_program());
    let mut arguments = vec![program.file_name().unwrap_or(program.as_os_str()).to_string_lossy().into_owned()];
    arguments.extend(command.get_args().map(|word| word.to_string_lossy().into_owned()));
    arguments.join(" ")
}
