//! Runs a child process that cannot outlive the daemon.
//!
//! The child joins the process group of a shell that waits for the end of a pipe from the daemon and then kills the
//! group. Unlike the kernel's parent-death signal, this covers the child's own children, survives a change of user,
//! does not depend on the thread that started the child, and has no gap at the start.

use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use berth_http::printable;

/// How much of the standard error is kept.
const MESSAGE_BYTES: u64 = 4096;

/// A child process. Dropping it kills the child and its descendants.
#[derive(Debug)]
pub struct Process {
    watchdog: Child,
    child: Child,
    /// Delivers the standard error when it is closed.
    stderr: Receiver<String>,
    message: Option<String>,
}

impl Process {
    /// Prepares the command and lets `spawn` start it; that also gets the ID of the process group.
    pub fn start(
        command: &mut Command,
        spawn: impl FnOnce(&mut Command, u32) -> io::Result<Child>,
    ) -> io::Result<Self> {
        let mut watchdog = Command::new("/bin/sh")
            .args(["-c", "read -r line; kill -KILL 0"])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let group = watchdog.id();
        command.process_group(group.cast_signed()).stderr(Stdio::piped());
        let mut child = spawn(command, group).inspect_err(|_| drop(watchdog.wait()))?;
        let mut pipe = child.stderr.take().expect("the standard error is piped");
        let (sender, stderr) = mpsc::sync_channel(1);
        let process = Self { watchdog, child, stderr, message: None };
        std::thread::Builder::new().spawn(move || {
            // After a failed read there is still the exit status to report.
            let mut message = Vec::new();
            let _ = pipe.by_ref().take(MESSAGE_BYTES).read_to_end(&mut message);
            let _ = io::copy(&mut pipe, &mut io::sink());
            let _ = sender.send(printable(&String::from_utf8_lossy(&message)));
        })?;
        Ok(process)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits at most `limit` for the end. Returns the status, and the error output or else the status as text.
    pub fn wait(&mut self, limit: Duration) -> io::Result<Option<(ExitStatus, String)>> {
        let deadline = Instant::now() + limit;
        if self.message.is_none() {
            self.message = self.stderr.recv_timeout(limit).ok();
        }
        let Some(message) = &self.message else { return Ok(None) };
        // The kernel closes the files of a process shortly before it reports the exit.
        loop {
            match self.child.try_wait()? {
                Some(status) if message.is_empty() => return Ok(Some((status, status.to_string()))),
                Some(status) => return Ok(Some((status, message.clone()))),
                None if Instant::now() >= deadline => return Ok(None),
                None => std::thread::sleep(Duration::from_millis(1)),
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // `wait` closes the watchdog's input first. These calls fail only for a process that has ended.
        let _ = self.watchdog.wait();
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closing_the_pipe_kills_all_descendants() {
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 600 & echo; wait"]).stdout(Stdio::piped());
        let mut process = Process::start(&mut command, |command, _| command.spawn()).unwrap();
        let mut output = process.child.stdout.take().unwrap();
        output.read_exact(&mut [0]).unwrap();
        // This is what the kernel does when the daemon is killed.
        drop(process.watchdog.stdin.take());
        let (_, message) = process.wait(Duration::from_secs(30)).unwrap().unwrap();
        assert!(message.contains("SIGKILL"), "{message}");
        assert_eq!(output.read(&mut [0]).unwrap(), 0);
    }
}
