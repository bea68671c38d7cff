//! Programs, files and units, as the helper uses them. Keys are passed only in files and in the output of programs.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};
use serde::de::DeserializeOwned;

pub(super) const DATA_DIR: &str = "/var/lib/ceph";
/// Options with which a daemon of Ceph creates its files as its own user.
pub(super) const AS_CEPH: [&str; 4] = ["--setuser", "ceph", "--setgroup", "ceph"];
const TIMEOUT_SECONDS: &str = "120";
/// Exit status of `timeout`.
const TIMED_OUT: i32 = 124;
/// In the directory of a daemon whose unit was enabled. From then on, Berth leaves it to systemd and to operators.
const STARTED: &str = "berth-started";

/// Returns the output of a program.
pub(super) fn run(program: &str, arguments: &[&str]) -> Result<String> {
    run_with_input(program, arguments, "")
}

/// `input` must fit into a pipe.
pub(super) fn run_with_input(program: &str, arguments: &[&str], input: &str) -> Result<String> {
    let (reader, mut writer) = io::pipe()?;
    writer.write_all(input.as_bytes())?;
    drop(writer);
    let mut command = Command::new("timeout");
    command.args(["--kill-after=10", TIMEOUT_SECONDS, program]).args(arguments).env("LC_ALL", "C.UTF-8");
    let output = command.stdin(Stdio::from(reader)).output().with_context(|| format!("cannot run {program}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    if output.status.code() == Some(TIMED_OUT) {
        bail!("{program} did not finish within {TIMEOUT_SECONDS} s");
    }
    // The lines before the last are logs with their times, which would make each report differ.
    match String::from_utf8_lossy(&output.stderr).trim().lines().last() {
        Some(line) => bail!("{program}: {}", line.trim()),
        None => bail!("{program} ended with {}", output.status),
    }
}

pub(super) fn ceph(arguments: &[&str]) -> Result<String> {
    run("ceph", &[&["--connect-timeout", "45"], arguments].concat())
}

pub(super) fn ceph_json<T: DeserializeOwned>(arguments: &[&str]) -> Result<T> {
    let output = ceph(&[arguments, &["--format", "json"]].concat())?;
    serde_json::from_str(&output).with_context(|| format!("cannot read the output of 'ceph {}'", arguments.join(" ")))
}

/// Replaces a file, so that a crash leaves the old or the new one. Does nothing if it has this content.
pub(super) fn write(path: &str, content: &str, mode: u32) -> Result<()> {
    if fs::read_to_string(path).is_ok_and(|present| present == content) {
        return Ok(());
    }
    let (temporary, dir) = (format!("{path}.new"), Path::new(path).parent().context("a file has a directory")?);
    let replace = || {
        fs::create_dir_all(dir)?;
        let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(content.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        File::open(dir)?.sync_all()
    };
    replace().with_context(|| format!("cannot write {path}"))
}

/// Removes a file or a whole directory, if it exists.
pub(super) fn remove(path: &str) -> Result<()> {
    let removed = if Path::new(path).is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => bail!("cannot remove {path}: {error}"),
        _ => Ok(()),
    }
}

/// Creates the directory of a daemon under another name, and renames it when it is complete.
pub(super) fn create_daemon_dir(dir: &str, fill: impl FnOnce(&str) -> Result<()>) -> Result<()> {
    if Path::new(dir).exists() {
        return Ok(());
    }
    let draft = format!("{DATA_DIR}/berth-draft");
    remove(&draft)?;
    let parent = Path::new(dir).parent().and_then(Path::to_str).context("a daemon's directory has a parent")?;
    // An appliance that was installed without Ceph lacks the package's directories.
    run("install", &["-d", "-m", "0750", "-o", "ceph", "-g", "ceph", DATA_DIR, parent, &draft])?;
    fill(&draft)?;
    give_to_ceph(&draft)?;
    run("sync", &["--file-system", &draft])?;
    fs::rename(&draft, dir).with_context(|| format!("cannot create {dir}"))?;
    Ok(File::open(parent)?.sync_all()?)
}

pub(super) fn give_to_ceph(path: &str) -> Result<()> {
    run("chown", &["--recursive", "--no-dereference", "ceph:ceph", path]).map(drop)
}

pub(super) fn is_started(dir: &str) -> bool {
    Path::new(dir).join(STARTED).exists()
}

/// Starts the daemon `mon`, `mgr` or `osd` with this ID, now and at every boot.
pub(super) fn start_once(kind: &str, id: &str) -> Result<()> {
    let (dir, unit) = (format!("{DATA_DIR}/{kind}/ceph-{id}"), format!("ceph-{kind}@{id}.service"));
    if is_started(&dir) {
        return Ok(());
    }
    run("systemctl", &["enable", "--now", "ceph.target", &format!("ceph-{kind}.target"), &unit])?;
    run("sync", &["--file-system", "/etc/systemd/system"])?;
    tracing::info!(unit, "started a daemon of Ceph");
    write(&format!("{dir}/{STARTED}"), "", 0o644)
}
