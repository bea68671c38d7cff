//! Controls a writer process: start, read its output, stop, kill.

use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::TestedStore;
use crate::acknowledged::{AcknowledgedWrites, WriterLine};

/// Longer than a writer needs to open its store on a busy machine.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// How to start a writer.
#[derive(Debug, Clone)]
pub(crate) struct Program {
    /// Path of the `durability` binary.
    pub(crate) path: PathBuf,
    /// Library for `LD_PRELOAD`, if any.
    pub(crate) preload: Option<PathBuf>,
}

pub(crate) struct Writer {
    child: Child,
    output: ChildStdout,
    /// Output after the last complete line.
    partial: Vec<u8>,
}

impl Writer {
    pub(crate) fn start(program: &Program, subject: TestedStore, dir: &Path) -> anyhow::Result<Self> {
        let mut command = Command::new(&program.path);
        command.args(["write", subject.name()]).arg(dir).stdin(Stdio::null()).stdout(Stdio::piped());
        if let Some(library) = &program.preload {
            command.env("LD_PRELOAD", library);
        }
        let mut child = command.spawn().with_context(|| format!("cannot start {}", program.path.display()))?;
        let output = child.stdout.take().expect("stdout is piped");
        Ok(Self { child, output, partial: Vec::new() })
    }

    /// Reads output until the writer has acknowledged `acknowledged_writes` more writes, or for `time` after it was ready.
    pub(crate) fn read_until_acknowledged(
        &mut self,
        acknowledged: &mut AcknowledgedWrites,
        acknowledged_writes: u64,
        time: Duration,
    ) -> anyhow::Result<()> {
        let until = acknowledged.count + acknowledged_writes;
        let mut deadline = Instant::now() + OPEN_TIMEOUT;
        let mut was_ready = false;
        while acknowledged.count < until {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                ensure!(was_ready, "the writer did not open its store within {OPEN_TIMEOUT:?}");
                return Ok(());
            }
            if self.read_available(acknowledged, left)? && acknowledged.is_ready && !was_ready {
                was_ready = true;
                deadline = Instant::now() + time;
            }
        }
        Ok(())
    }

    /// Reads output for this time, whether the writer is ready or not.
    pub(crate) fn read_for_duration(
        &mut self,
        acknowledged: &mut AcknowledgedWrites,
        time: Duration,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + time;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            self.read_available(acknowledged, left)?;
        }
    }

    /// Stops the process with SIGSTOP, and reads the output that it had written by then.
    pub(crate) fn pause(&mut self, acknowledged: &mut AcknowledgedWrites) -> anyhow::Result<()> {
        let pid = self.pid();
        kill(pid, Signal::SIGSTOP).context("cannot stop the writer")?;
        match waitpid(pid, Some(WaitPidFlag::WUNTRACED)).context("cannot wait for the writer")? {
            WaitStatus::Stopped(..) => {}
            other => bail!("the writer stopped unexpectedly: {other:?}"),
        }
        while self.read_available(acknowledged, Duration::ZERO)? {}
        Ok(())
    }

    /// Kills the process, and reads the output that it had written before.
    pub(crate) fn kill(mut self, acknowledged: &mut AcknowledgedWrites) -> anyhow::Result<()> {
        self.child.kill().context("cannot kill the writer")?;
        self.child.wait().context("cannot wait for the writer")?;
        while self.read_available(acknowledged, Duration::ZERO)? {}
        Ok(())
    }

    /// Reads available output, waiting at most `time` for it; returns whether there was any.
    fn read_available(&mut self, acknowledged: &mut AcknowledgedWrites, time: Duration) -> anyhow::Result<bool> {
        let millis = u16::try_from(time.as_millis()).unwrap_or(u16::MAX);
        let mut ready = [PollFd::new(self.output.as_fd(), PollFlags::POLLIN)];
        match poll(&mut ready, PollTimeout::from(millis)) {
            Ok(0) | Err(nix::errno::Errno::EINTR) => return Ok(false),
            Ok(_) => {}
            Err(error) => return Err(error).context("cannot wait for output of the writer"),
        }
        let mut bytes = vec![0; 64 * 1024];
        let length = match self.output.read(&mut bytes) {
            Ok(length) => length,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(false),
            Err(error) => return Err(error).context("cannot read the output of the writer"),
        };
        if length == 0 {
            if let Some(status) = self.child.try_wait().context("cannot get the exit status of the writer")? {
                // Being killed by the harness is not an error.
                ensure!(status.code().is_none(), "the writer failed: {status}");
            }
            return Ok(false);
        }
        self.partial.extend_from_slice(&bytes[..length]);
        while let Some(end) = self.partial.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.partial.drain(..=end).collect();
            let line = String::from_utf8_lossy(&line[..end]);
            let word = WriterLine::parse(&line).with_context(|| format!("invalid output of the writer: {line:?}"))?;
            acknowledged.record_line(word);
        }
        Ok(true)
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(i32::try_from(self.child.id()).expect("a process id fits"))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
