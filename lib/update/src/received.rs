//! Updates that a daemon receives from the cluster.
//!
//! The daemons may not change the system. They put the file into a directory of theirs, where `berth-update.path` finds it.
//! `berth-appliance install-received` installs it, puts the result beside it, and restarts the machine.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::install_update_input::Input;
use serde::{Deserialize, Serialize};
use tonic::{Code, Response, Status, Streaming};

use crate::install::{self, Update};
use crate::{command, orders, problem};

/// Where the daemons put updates.
const DIRECTORIES: [&str; 2] = ["/var/lib/berth/hostd/updates", "/var/lib/berth/controller/beside/updates"];
const INCOMPLETE: &str = "incomplete";
const UPDATE: &str = "update";
const RESULT: &str = "result.json";
/// Larger than any update of the slots.
pub(crate) const MAX_BYTES: u64 = 4 << 30;
/// How long the installation may take.
const INSTALL_TIMEOUT: Duration = Duration::from_mins(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time in which the daemon can tell the result before the machine goes down.
const RESTART_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
struct Outcome {
    /// The version that the update has installed, if it is known.
    version: Option<String>,
    #[serde(default)]
    error: String,
}

/// Receives an update file in this directory of a daemon, lets it be installed, and waits for the result. That takes some
/// minutes.
///
/// # Errors
/// Says why the update was not installed.
pub async fn receive(
    directory: &Path,
    mut parts: Streaming<v1::InstallUpdateInput>,
) -> Result<Response<v1::InstallUpdateResponse>, Status> {
    let refused = |error: &anyhow::Error| to_status(Code::FailedPrecondition, "BE-6030", format!("{error:#}"), None);
    let mut receiver = Receiver::begin(directory).map_err(|error| refused(&error))?;
    loop {
        match parts.message().await?.and_then(|part| part.input) {
            Some(Input::Target(_)) => {}
            Some(Input::Data(data)) => receiver.write(&data).map_err(|error| refused(&error))?,
            Some(Input::End(_)) => break,
            None => return Err(refused(&anyhow::anyhow!("the update was not sent completely"))),
        }
    }
    let installed = tokio::task::spawn_blocking(move || receiver.install()).await;
    let version = installed.map_err(|error| to_status(Code::Internal, "BE-9001", error.to_string(), None))?;
    let version = version.map_err(|error| refused(&error))?;
    tracing::info!(version, "installed an update of the system; this machine restarts");
    Ok(Response::new(v1::InstallUpdateResponse { version }))
}

/// An update file that is being received.
#[derive(Debug)]
pub(crate) struct Receiver {
    directory: PathBuf,
    file: File,
    bytes: u64,
}

impl Receiver {
    /// Fails if this machine does not run Berth's system image, or another update is in progress.
    fn begin(directory: &Path) -> Result<Self> {
        install::running_version()?;
        Self::open(directory)
    }

    pub(crate) fn open(directory: &Path) -> Result<Self> {
        fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
        let is_busy = [UPDATE, orders::ORDER].iter().any(|name| directory.join(name).exists());
        ensure!(!is_busy, "another update is being installed");
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).open(directory.join(INCOMPLETE));
        let file = file.context("cannot store the update")?;
        file.try_lock().context("another update is being received")?;
        // Only now: until here, the file may belong to another call.
        file.set_len(0).context("cannot store the update")?;
        Ok(Self { directory: directory.to_owned(), file, bytes: 0 })
    }

    pub(crate) fn write(&mut self, part: &[u8]) -> Result<()> {
        self.bytes += part.len() as u64;
        ensure!(self.bytes <= MAX_BYTES, "the update is larger than {} GiB", MAX_BYTES >> 30);
        self.file.write_all(part).context("cannot store the update")
    }

    pub(crate) fn keep_as(&self, name: &str) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(self.directory.join(INCOMPLETE), self.directory.join(name))
    }

    /// Waits until the received file is installed. Blocks.
    fn install(self) -> Result<String> {
        let result = self.directory.join(RESULT);
        remove_if_exists(&result)?;
        self.keep_as(UPDATE)?;
        // Whoever closes the file last waits until its blocks are freed, and the answer must leave before the restart.
        drop(self);
        let deadline = Instant::now() + INSTALL_TIMEOUT;
        while !result.exists() {
            ensure!(Instant::now() < deadline, "the installation takes too long; see the log of berth-update.service");
            std::thread::sleep(POLL_INTERVAL);
        }
        let Outcome { version, error } = serde_json::from_slice(&fs::read(&result)?)?;
        version.with_context(|| error)
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        // Closing the file would leave the lock with a child process that another thread is just starting.
        drop(self.file.unlock());
    }
}

/// Installs the updates that the daemons have received. Restarts the machine after a success.
pub fn install_all() -> Result<()> {
    let mut is_installed = false;
    for directory in DIRECTORIES.map(Path::new) {
        let file = directory.join(UPDATE);
        if !file.exists() {
            continue;
        }
        let outcome = match Update::without_restart(file.clone()).install() {
            Ok(version) => Outcome { version: Some(version), error: String::new() },
            Err(error) => Outcome { version: None, error: format!("{error:#}") },
        };
        is_installed |= outcome.version.is_some();
        remove_if_exists(&file)?;
        crate::file::replace(&directory.join(RESULT), &*serde_json::to_vec(&outcome)?)
            .context("cannot write the result")?;
        let problem = outcome.version.is_none().then(|| format!("An update was not installed: {}", outcome.error));
        problem::set(problem.as_deref())?;
    }
    if is_installed {
        std::thread::sleep(RESTART_DELAY);
        command::output("systemctl", &["reboot", "--no-block"])?;
    }
    Ok(())
}

pub(crate) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_update_leaves_the_first_one_intact() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = Receiver::open(dir.path()).unwrap();
        first.write(b"first").unwrap();
        let refused = Receiver::open(dir.path()).unwrap_err().to_string();
        assert_eq!(refused, "another update is being received");
        assert_eq!(fs::read(dir.path().join(INCOMPLETE)).unwrap(), b"first");
        drop(first);
        Receiver::open(dir.path()).unwrap();
        assert!(fs::read(dir.path().join(INCOMPLETE)).unwrap().is_empty(), "an interrupted one is replaced");
    }

    #[test]
    fn start_of_the_image_drops_orders_but_not_their_outcome() {
        let rules = "../../images/appliance/mkosi.extra/usr/lib/tmpfiles.d/berth-appliance.conf";
        let rules = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(rules)).unwrap();
        let removals = rules.lines().filter(|line| line.starts_with(['r', 'R']));
        let removed: Vec<_> = removals.filter_map(|line| line.split_whitespace().nth(1)).collect();
        for directory in DIRECTORIES.map(Path::new) {
            for name in [INCOMPLETE, UPDATE, orders::ORDER, orders::UPDATE, orders::OUTCOME] {
                let is_removed = removed.iter().any(|path| directory.join(name).starts_with(path));
                assert_eq!(is_removed, name != orders::OUTCOME, "{name}");
            }
        }
    }
}
