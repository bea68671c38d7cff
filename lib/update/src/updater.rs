//! The updater: executes the order that a daemon has left, as root and outside the daemon's sandbox.
//!
//! An order names only a version. What runs is a signed image, or a program that root has put on this machine.

use std::collections::VecDeque;
use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use berth_model::update::UpdateOrder;

use crate::install::{self, Update};
use crate::orders::{self, ORDER, OUTCOME, Outcome, UPDATE};
use crate::received::remove_if_exists;
use crate::{command, file};

/// Not in `/etc/berth`, where the controller's user may write.
const COMMAND: &str = "/etc/berth-update";
/// After this time, an operator may have given the host VMs again.
const MAX_ORDER_AGE: Duration = Duration::from_secs(3600);
/// So many of the last lines on standard error explain a failure, each with at most this length.
const ERROR_LINES: usize = 4;
const ERROR_LINE_LENGTH: usize = 200;

/// Execute the update that the cluster has ordered for this machine; started by systemd
#[derive(Debug, clap::Args)]
pub struct RunUpdate {
    /// Directory in which the daemon leaves its orders
    directory: PathBuf,
    /// Restart the machine if this file exists after the update
    #[arg(long, value_name = "FILE", default_value = "/run/reboot-required")]
    reboot_flag: PathBuf,
}

pub(crate) fn command_path() -> PathBuf {
    std::env::var_os("BERTH_UPDATE_COMMAND").map_or_else(|| COMMAND.into(), PathBuf::from)
}

impl RunUpdate {
    /// `unit` is that of the daemon, which learns of a new QEMU only at its start. Returns a message for the log.
    pub fn run(&self, unit: &str) -> Result<String> {
        let update = |order: &UpdateOrder| {
            if install::running_version().is_ok() {
                return self.switch_image(order);
            }
            run_command(&command_path(), order)?;
            command::output("systemctl", &["try-restart", unit]).map(drop)
        };
        let Some(outcome) = self.execute(update)? else { return Ok("there is no order\n".into()) };
        if outcome.restart_flag.is_some() {
            command::output("systemctl", &["reboot", "--no-block"])?;
        }
        Ok(outcome.error.unwrap_or_else(|| "updated this machine".into()) + "\n")
    }

    /// After a power cut the order is executed again. The system image drops it at its start, and the leader repeats it.
    fn execute(&self, update: impl FnOnce(&UpdateOrder) -> Result<()>) -> Result<Option<Outcome>> {
        let path = self.directory.join(ORDER);
        let Some(order) = orders::read_json::<UpdateOrder>(&path) else {
            // The path unit would start this again and again.
            remove_if_exists(&path)?;
            return Ok(None);
        };
        let age = fs::metadata(&path)?.modified()?.elapsed().unwrap_or_default();
        let result = orders::check(&order).and_then(|()| {
            ensure!(age <= MAX_ORDER_AGE, "the updater has found its order only after more than an hour");
            update(&order)
        });
        let restart_flag = (result.is_ok() && self.reboot_flag.exists()).then(|| self.restart_flag());
        if let Some(flag) = &restart_flag {
            fs::write(flag, "")?;
        }
        let outcome = Outcome { id: order.id, error: result.err().map(|error| format!("{error:#}")), restart_flag };
        remove_if_exists(&self.directory.join(UPDATE))?;
        file::replace(&self.directory.join(OUTCOME), &*serde_json::to_vec(&outcome)?)?;
        remove_if_exists(&path)?;
        fs::File::open(&self.directory)?.sync_all()?;
        Ok(Some(outcome))
    }

    /// A file of its own, because a package may create the other one again long after this order.
    fn restart_flag(&self) -> PathBuf {
        self.reboot_flag.with_file_name("berth-restarts")
    }

    fn switch_image(&self, order: &UpdateOrder) -> Result<()> {
        if install::running_version()? == order.version {
            return Ok(());
        }
        if order.is_rollback {
            install::return_to(&order.version)?;
        } else {
            Update::without_restart(self.directory.join(UPDATE)).install()?;
        }
        Ok(fs::write(&self.reboot_flag, "")?)
    }
}

/// The shell would only complain of an illegal option in `#!/bin/sh -e`.
fn is_script_with_carriage_return(program: &Path) -> io::Result<bool> {
    /// The kernel reads no more of it.
    const MAX_LINE_BYTES: u64 = 256;
    let mut first_line = Vec::new();
    BufReader::new(fs::File::open(program)?.take(MAX_LINE_BYTES)).read_until(b'\n', &mut first_line)?;
    Ok(first_line.starts_with(b"#!") && first_line.contains(&b'\r'))
}

fn run_command(program: &Path, order: &UpdateOrder) -> Result<()> {
    let name = program.display();
    let metadata = fs::metadata(program).with_context(|| format!("cannot run {name}"))?;
    let is_own = metadata.uid() == fs::metadata("/proc/self")?.uid() && metadata.mode() & 0o022 == 0;
    ensure!(is_own, "{name} must belong to root, and nobody else may write it");
    ensure!(!is_script_with_carriage_return(program)?, "{name} has Windows line ends; save it with those of Unix");
    let mut command = Command::new(program);
    command.arg(if order.is_rollback { "rollback" } else { "update" }).arg(&order.version);
    let mut child =
        command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().with_context(|| {
            format!("cannot run {name}; a script must be executable, begin with #! and have no BOM")
        })?;
    let mut last_lines = VecDeque::new();
    for line in BufReader::new(child.stderr.take().context("the command has no output")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        // A full log must not interrupt a package manager.
        let _ = writeln!(io::stderr(), "{line}");
        last_lines.push_back(line.chars().take(ERROR_LINE_LENGTH).collect::<String>());
        if last_lines.len() > ERROR_LINES {
            last_lines.pop_front();
        }
    }
    let status = child.wait()?;
    ensure!(status.success(), "{name} has failed ({status}): {}", Vec::from(last_lines).join(" "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use berth_proto::v1::OrderProgress;

    use super::*;
    use crate::received::Receiver;

    fn order(dir: &Path, id: &str, version: &str) -> Result<RunUpdate> {
        let order = UpdateOrder { id: id.into(), version: version.into(), is_rollback: false };
        orders::store(dir, &Receiver::open(dir)?, &order)?;
        Ok(RunUpdate { directory: dir.into(), reboot_flag: dir.join("flag") })
    }

    #[test]
    fn order_is_executed_once_and_ends_with_the_restart() {
        let dir = tempfile::tempdir().unwrap();
        let progress = || orders::last_order(dir.path()).unwrap().progress();
        let updater = order(dir.path(), "a", "1").unwrap();
        assert_eq!(progress(), OrderProgress::Installing);
        order(dir.path(), "b", "2").unwrap_err();
        updater.execute(|_| Ok(fs::write(&updater.reboot_flag, "")?)).unwrap();
        assert_eq!(progress(), OrderProgress::Restarting);
        fs::remove_file(updater.restart_flag()).unwrap();
        order(dir.path(), "a", "1").unwrap();
        assert_eq!(progress(), OrderProgress::Executed);
    }

    #[test]
    fn windows_line_ends_are_named_as_the_cause() {
        let mut script = tempfile::NamedTempFile::new().unwrap();
        script.write_all(b"#!/bin/sh -e\r\ntrue\r\n").unwrap();
        let order = UpdateOrder { id: "a".into(), version: "1".into(), is_rollback: false };
        let error = run_command(script.path(), &order).unwrap_err().to_string();
        assert!(error.contains("has Windows line ends"), "{error}");
    }

    #[test]
    fn old_or_invalid_order_is_not_executed() {
        let dir = tempfile::tempdir().unwrap();
        order(dir.path(), "a", "1; true").unwrap_err();
        let updater = order(dir.path(), "a", "1").unwrap();
        fs::File::open(dir.path().join(ORDER)).unwrap().set_modified(SystemTime::now() - 2 * MAX_ORDER_AGE).unwrap();
        updater.execute(|_| Ok(())).unwrap();
        assert_eq!(orders::last_order(dir.path()).unwrap().progress(), OrderProgress::Failed);
    }
}
