//! The processes of a running lab: start, stop, kill, and readiness checks.

use std::fs::{self, OpenOptions};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::PoisonError;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::error::{Error, IoContext as _, Result};
use crate::plan::{Member, MemberKind, Process, Program};
use crate::process::{LAB_NUMBER_VARIABLE, ProcessIdentity, poll};
use crate::{KILL_TIMEOUT, Lab, ProcessStatus, READY_TIMEOUT, STOP_TIMEOUT, libvirt_config, machine, tool};

impl Lab {
    /// Starts a process. It continues after this one has ended, and writes its output to its log.
    pub fn start(&self, process: &str) -> Result<()> {
        self.start_with_env(process, &[])
    }

    /// Starts a process with additional environment variables, for example to preload a library.
    pub fn start_with_env(&self, process: &str, environment: &[(&str, &str)]) -> Result<()> {
        let process = self.plan.process(process)?;
        if let Some(running) = self.running_identity(&process.name)? {
            return Err(Error::AlreadyRunning { name: process.name, pid: running.pid });
        }
        let log_path = self.plan.log_path(&process.name);
        let log = OpenOptions::new().create(true).append(true).open(&log_path).with_io_context("open", &log_path)?;
        let mut command = self.build_process_command(&process)?;
        command
            .current_dir("/")
            .env("BERTH_TEST_LIVENESS_PERCENT", self.plan.liveness_percent.to_string())
            .envs(environment.iter().copied())
            .stdin(Stdio::null())
            .stderr(log.try_clone().with_io_context("open", &log_path)?);
        if process.program == Program::Namespaces {
            command.stdout(Stdio::piped());
        } else {
            command.stdout(log);
        }
        let mut child = command.spawn().with_io_context("run", command.get_program())?;
        let identity = ProcessIdentity::of(child.id().cast_signed());
        let text = child.stdout.take();
        self.children.lock().unwrap_or_else(PoisonError::into_inner).push(child);
        let Some(identity) = identity else {
            return Err(self.not_running_error(&process.name));
        };
        machine::store_json(&self.plan.pid_file(&process.name), &identity)?;
        if let Some(text) = text {
            let mut line = String::new();
            BufReader::new(text).read_line(&mut line).with_io_context("read from", &log_path)?;
            if line.trim() != "ready" {
                return Err(self.not_running_error(&process.name));
            }
        }
        Ok(())
    }

    /// Kills a process with SIGKILL and waits until it has ended.
    pub fn kill9(&self, process: &str) -> Result<()> {
        let running = self.require_running(process)?;
        running.signal(Signal::SIGKILL)?;
        self.wait_for_exit(process, running, KILL_TIMEOUT)
    }

    /// Stops a process with SIGTERM and waits until it has ended.
    pub fn stop(&self, process: &str) -> Result<()> {
        let running = self.require_running(process)?;
        running.signal(Signal::SIGTERM)?;
        running.signal(Signal::SIGCONT)?;
        self.wait_for_exit(process, running, STOP_TIMEOUT)
    }

    /// Pauses a process with SIGSTOP.
    pub fn pause(&self, process: &str) -> Result<()> {
        self.require_running(process)?.signal(Signal::SIGSTOP).map(drop)
    }

    /// Continues a paused process.
    pub fn resume(&self, process: &str) -> Result<()> {
        self.require_running(process)?.signal(Signal::SIGCONT).map(drop)
    }

    /// `None` if the process is not running.
    pub fn pid(&self, process: &str) -> Result<Option<i32>> {
        let process = self.plan.process(process)?;
        Ok(self.running_identity(&process.name)?.map(|identity| identity.pid))
    }

    /// Waits until a process is ready: a daemon listens on its port, and libvirtd reports the host's capabilities.
    pub fn wait_ready(&self, process: &str) -> Result<()> {
        let process = self.plan.process(process)?;
        let outcome = poll(READY_TIMEOUT, || {
            if self.is_responding(&process) {
                return Some(Ok(()));
            }
            match self.running_identity(&process.name) {
                Ok(Some(_)) => None,
                Ok(None) => Some(Err(self.not_running_error(&process.name))),
                Err(error) => Some(Err(error)),
            }
        });
        outcome.unwrap_or_else(|| Err(self.timeout_error(&process.name, "ready", READY_TIMEOUT)))
    }

    pub(crate) fn process_status(&self, process: &Process) -> Result<ProcessStatus> {
        let pid = self.running_identity(&process.name)?.map(|identity| identity.pid);
        Ok(ProcessStatus {
            name: process.name.clone(),
            address: matches!(process.program, Program::Controller | Program::Hostd)
                .then(|| process.member.api_address()),
            pid,
            ready: pid.is_some() && self.is_responding(process),
            log_path: self.plan.log_path(&process.name),
        })
    }

    /// Whether all processes that were started with the lab still run.
    pub(crate) fn is_up(&self) -> Result<bool> {
        for process in self.plan.initial_processes() {
            if self.running_identity(&process.name)?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn is_responding(&self, process: &Process) -> bool {
        match process.program {
            Program::Controller | Program::Hostd => self.running_identity(&process.name).is_ok_and(|found| {
                found.is_some_and(|identity| is_listening(identity.pid, process.member.api_address().port()))
            }),
            Program::Libvirtd => self
                .exec_in(&process.member.name, &["virsh", "--quiet", "--connect", "qemu:///system", "capabilities"])
                .is_ok(),
            Program::Namespaces => true,
            Program::Share => {
                self.proc_file_contains(process, "mounts", &format!("{} fuse", self.share_dir().display()))
            }
            Program::Keeper => self.proc_file_contains(process, "net/unix", "/run/berth/keeper/"),
            Program::Watchdog => {
                let socket = self.plan.watchdog_socket(&process.member);
                self.proc_file_contains(process, "net/unix", &socket.to_string_lossy())
            }
        }
    }

    /// Looks at the mounts or sockets of a process. Their files may be those of an earlier one.
    fn proc_file_contains(&self, process: &Process, file: &str, text: &str) -> bool {
        let Ok(Some(running)) = self.running_identity(&process.name) else { return false };
        fs::read_to_string(format!("/proc/{}/{file}", running.pid)).is_ok_and(|found| found.contains(text))
    }

    pub(crate) fn running_identity(&self, process: &str) -> Result<Option<ProcessIdentity>> {
        Ok(ProcessIdentity::load(&self.plan.pid_file(process))?.filter(|identity| identity.is_alive()))
    }

    fn require_running(&self, process: &str) -> Result<ProcessIdentity> {
        let process = self.plan.process(process)?;
        self.running_identity(&process.name)?.ok_or_else(|| self.not_running_error(&process.name))
    }

    fn not_running_error(&self, name: &str) -> Error {
        Error::NotRunning { name: name.to_owned(), log: tool::tail(&self.plan.log_path(name), 20) }
    }

    pub(crate) fn timeout_error(&self, name: &str, expected_state: &'static str, limit: Duration) -> Error {
        let log = tool::tail(&self.plan.log_path(name), 20);
        Error::Timeout { name: name.to_owned(), expected_state, seconds: limit.as_secs(), log }
    }

    pub(crate) fn wait_for_exit(&self, name: &str, process: ProcessIdentity, limit: Duration) -> Result<()> {
        let gone = process.wait_for_exit(limit);
        let mut children = self.children.lock().unwrap_or_else(PoisonError::into_inner);
        children.retain_mut(|child| !matches!(child.try_wait(), Ok(Some(_))));
        if gone { Ok(()) } else { Err(self.timeout_error(name, "stopped", limit)) }
    }

    /// The command line of a process. Each wrapper command replaces itself by the next one, so that the PID is that of
    /// the program.
    fn build_process_command(&self, process: &Process) -> Result<Command> {
        let member = &process.member;
        let plan = &self.plan;
        let mut command = match process.program {
            Program::Namespaces => {
                let mut command = command_with_clean_env("setsid", plan.number);
                command
                    .args([
                        "nsenter",
                        &net_namespace_arg(&plan.namespace(member)),
                        "unshare",
                        "--mount",
                        "--uts",
                        "sh",
                        "-c",
                    ])
                    .args([include_str!("namespaces.sh"), "namespaces", &member.name])
                    .arg(plan.member_dir(member));
                for (below, over) in libvirt_config::BIND_MOUNTS {
                    command.args([below, over]);
                }
                command
            }
            Program::Watchdog => command_with_clean_env("setsid", plan.number),
            Program::Libvirtd | Program::Controller | Program::Hostd | Program::Share | Program::Keeper => {
                let nsenter = self.nsenter_command(member)?;
                let mut command = command_with_clean_env("setsid", plan.number);
                command.arg(nsenter.get_program()).args(nsenter.get_args());
                command
            }
        };
        match process.program {
            Program::Namespaces => &mut command,
            Program::Libvirtd => command.arg(&plan.binaries.libvirtd),
            Program::Controller => command.arg(&plan.binaries.controller).arg("--config").arg(plan.config_path(member)),
            Program::Hostd => command.arg(&plan.binaries.hostd).arg("--config").arg(plan.config_path(member)),
            // With the priority that its unit gives it.
            Program::Keeper => {
                command.args(["nice", "-n", "-20"]).arg(&plan.binaries.hostd);
                command.arg("--config").arg(plan.config_path(member)).arg("keeper")
            }
            Program::Watchdog => {
                command.arg(&plan.binaries.lab).arg("--state-dir").arg(&plan.state_dir).args(["watchdog", &member.name])
            }
            // Over the directory itself. Nothing is cached, so that a host sees what others have written.
            Program::Share => {
                let options = "attr_timeout=0,entry_timeout=0,negative_timeout=0";
                command.args(["bindfs", "-f", "-o", options]).args([plan.share_dir(), plan.share_dir()])
            }
        };
        Ok(command)
    }

    /// Returns a command that enters the namespaces of a member; the caller adds the program and its arguments.
    pub(crate) fn nsenter_command(&self, member: &Member) -> Result<Command> {
        let mut command = command_with_clean_env("nsenter", self.plan.number);
        match member.kind {
            MemberKind::Controller => command.arg(net_namespace_arg(&self.plan.namespace(member))),
            MemberKind::Host => {
                let holder = self.require_running(&format!("{}-namespaces", member.name))?;
                command.args(["--target", &holder.pid.to_string(), "--mount", "--uts", "--net"])
            }
        };
        Ok(command)
    }
}

fn net_namespace_arg(namespace: &str) -> String {
    format!("--net=/run/netns/{namespace}")
}

/// A command with a clean environment, so that a lab does not depend on the user that starts it, and with the lab's
/// variable.
fn command_with_clean_env(program: &str, number: u8) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("PATH", tool::search_path())
        .env("HOME", "/root")
        .env("LANG", "C.UTF-8")
        .env("RUST_BACKTRACE", "1")
        .env(LAB_NUMBER_VARIABLE, number.to_string());
    command.envs(["RUST_LOG", "BERTH_WEB_DIR"].into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    command
}

/// Whether something listens on this port in the network namespace of a process. Read from `/proc`, because a
/// connection without a certificate would add a line to the daemon's log.
fn is_listening(pid: i32, port: u16) -> bool {
    ["tcp", "tcp6"].iter().any(|table| {
        fs::read_to_string(format!("/proc/{pid}/net/{table}")).is_ok_and(|table| has_listener(&table, port))
    })
}

fn has_listener(table: &str, port: u16) -> bool {
    let desired = format!(":{port:04X}");
    table.lines().skip(1).any(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let local = fields.next().is_some_and(|local| local.ends_with(&desired));
        // 0A is TCP_LISTEN.
        local && fields.nth(1) == Some("0A")
    })
}

/// The digest of a file in hexadecimal digits. coreutils is many times faster than a debug build.
pub fn sha256(file: &Path) -> Result<String> {
    let output = tool::run(Command::new("sha256sum").arg("--zero").arg(file))?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.split_whitespace().next().unwrap_or_default().to_owned())
}

/// Copies a file so that a running daemon never sees a part of it.
pub(crate) fn copy_whole(from: &Path, to: &Path) -> Result<()> {
    let partial = to.with_extension("partial");
    fs::copy(from, &partial).with_io_context("copy", from)?;
    fs::rename(&partial, to).with_io_context("rename", &partial)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_is_found_by_port_and_state() {
        let head = "  sl  local_address rem_address   st tx_queue rx_queue\n";
        let listening = format!("{head}   0: 0B07580A:1D10 00000000:0000 0A 00000000:00000000\n");
        assert!(has_listener(&listening, 7440));
        assert!(!has_listener(&listening, 7441));
        let connected = format!("{head}   0: 0B07580A:1D10 0107580A:D431 01 00000000:00000000\n");
        assert!(!has_listener(&connected, 7440));
    }
}
