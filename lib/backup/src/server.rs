//! Serves a disk that no VM uses, with `qemu-nbd`.
//!
//! A running guest serves its disks over NBD too, so backups read both in the same way, and QEMU alone interprets qcow2
//! files and their bitmaps.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use berth_transfer::Process;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::nbd::Disk;
use crate::{BackupError, Export};

/// For opening and for closing the disk.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    /// A bitmap that the disk lacks, or that a crash left inconsistent, is not offered, so the backup is a full one.
    ReadOnly {
        bitmap: Option<&'a str>,
    },
    ReadWrite,
}

/// A running `qemu-nbd`. It is killed when this is dropped or the daemon dies.
#[derive(Debug)]
pub struct NbdServer {
    process: Process,
    export: Export,
}

impl NbdServer {
    /// Returns when the server accepts clients. The socket's directory must be closed to other users.
    pub fn start(image_opts: &str, socket: &Path, access: Access<'_>) -> Result<Self, BackupError> {
        let (required, preferred): (&[&str], _) = match access {
            Access::ReadOnly { bitmap } => (&["--read-only"], bitmap.map(|name| format!("--bitmap={name}"))),
            // Whole disks would displace the page cache, and each flush would stall all writes. Some file systems need it, though.
            Access::ReadWrite => (&["--discard=unmap", "--shared=0"], Some("--cache=none".into())),
        };
        let start = |option: Option<&str>| Self::start_with(image_opts, socket, required.iter().copied().chain(option));
        match start(preferred.as_deref()) {
            Err(_) if preferred.is_some() => start(None),
            result => result,
        }
    }

    fn start_with<'a>(
        image_opts: &str,
        socket: &Path,
        options: impl Iterator<Item = &'a str>,
    ) -> Result<Self, BackupError> {
        let mut command = Command::new("qemu-nbd");
        command.args(options);
        command.args(["--persistent", "--socket"]).arg(socket).args(["--image-opts", "--", image_opts]);
        command.env("LC_ALL", "C").stdin(Stdio::null()).stdout(Stdio::null());
        let _ = std::fs::remove_file(socket); // exists only after a crash
        let process = Process::start(&mut command, |command, _| command.spawn())
            .map_err(|error| BackupError::Disk(format!("cannot run qemu-nbd: {error}; install qemu-utils")))?;
        let server = Self { process, export: Export { socket: socket.to_owned(), name: String::new(), keeper: None } };
        server.ready()
    }

    fn ready(mut self) -> Result<Self, BackupError> {
        let started = Instant::now();
        while let Err(error) = Disk::connect(&self.export, None) {
            if let Some((_, message)) = self.process.wait(POLL_INTERVAL).map_err(|error| failed(&error))? {
                return Err(BackupError::Disk(message));
            }
            if started.elapsed() > TIMEOUT {
                return Err(error);
            }
        }
        Ok(self)
    }

    pub fn export(&self) -> &Export {
        &self.export
    }

    /// Closes the disk cleanly, which keeps its bitmaps valid.
    pub fn stop(mut self) -> Result<(), BackupError> {
        kill(Pid::from_raw(self.process.id().cast_signed()), Signal::SIGTERM).map_err(|errno| failed(&errno.into()))?;
        match self.process.wait(TIMEOUT).map_err(|error| failed(&error))? {
            Some((status, _)) if status.success() => Ok(()),
            Some((_, message)) => Err(BackupError::Disk(message)),
            None => Err(failed(&io::ErrorKind::TimedOut.into())),
        }
    }
}

impl Drop for NbdServer {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.export.socket); // after a clean stop it is gone already
    }
}

fn failed(error: &io::Error) -> BackupError {
    BackupError::Disk(format!("cannot wait for qemu-nbd: {error}"))
}
