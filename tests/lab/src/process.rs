//! The processes of a lab: how they are identified after their parent has ended, and how all of them are found.
//!
//! A PID may be reused after its process has ended, so it is stored with the start time. That is not enough for the
//! clean-up: a lab may crash between the start of a process and its record, and daemons start other processes. So
//! processes are also found by properties that they cannot lose: the lab's network namespaces, a variable in their
//! environment, and a mount namespace that they share with such a process.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use crate::error::{Error, IoContext as _, Result};
use crate::plan::namespace_prefix;

/// Environment variable of all processes of a lab; its value is the lab's number.
pub(crate) const LAB_NUMBER_VARIABLE: &str = "BERTH_LAB";

/// Identifies a process: if its PID is reused, the start time differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessIdentity {
    pub(crate) pid: i32,
    /// In clock ticks since boot.
    pub(crate) start_time: u64,
}

impl ProcessIdentity {
    /// The process that has this PID now, unless it has ended and only waits to be reaped.
    pub(crate) fn of(pid: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (state, start_time) = parse_stat(&stat)?;
        let ended = match state {
            'X' => true,
            // The main thread has ended. While others still run, the process keeps its files and ports open.
            'Z' => fs::read_dir(format!("/proc/{pid}/task")).map_or(true, |threads| threads.count() <= 1),
            _ => false,
        };
        (!ended).then_some(Self { pid, start_time })
    }

    pub(crate) fn current() -> Option<Self> {
        Self::of(std::process::id().cast_signed())
    }

    pub(crate) fn is_alive(self) -> bool {
        Self::of(self.pid) == Some(self)
    }

    /// Sends a signal if the process still exists; returns whether it did.
    pub(crate) fn signal(self, signal: Signal) -> Result<bool> {
        if !self.is_alive() {
            return Ok(false);
        }
        match kill(Pid::from_raw(self.pid), signal) {
            Ok(()) => Ok(true),
            Err(Errno::ESRCH) => Ok(false),
            Err(error) => Err(error).with_io_context("signal", format!("/proc/{}", self.pid)),
        }
    }

    /// Waits until the process has ended; returns whether it did.
    pub(crate) fn wait_for_exit(self, limit: Duration) -> bool {
        poll(limit, || (!self.is_alive()).then_some(())).is_some()
    }

    pub(crate) fn load(path: &Path) -> Result<Option<Self>> {
        match fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .map_err(|source| Error::DamagedFile { path: path.to_owned(), source }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_io_context("read", path),
        }
    }
}

/// State and start time from `/proc/PID/stat`. The command, in parentheses, may contain anything, even parentheses.
fn parse_stat(stat: &str) -> Option<(char, u64)> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?.chars().next()?;
    // The start time is field 22 of the whole line, the state is field 3.
    Some((state, fields.nth(18)?.parse().ok()?))
}

/// Calls `check` until it returns a value or the time is over. The pause grows from 2 ms to 200 ms.
pub(crate) fn poll<T>(limit: Duration, mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let until = Instant::now() + limit;
    let mut pause = Duration::from_millis(2);
    loop {
        if let Some(answer) = check() {
            return Some(answer);
        }
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return None;
        }
        sleep(pause.min(left));
        pause = (pause * 2).min(Duration::from_millis(200));
    }
}

/// Device and inode number, which identify a namespace.
type NamespaceId = (u64, u64);

fn namespace_id(path: impl AsRef<Path>) -> Option<NamespaceId> {
    fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()))
}

struct ScannedProcess {
    identity: ProcessIdentity,
    /// The process is executing `execve`, so its environment is empty.
    in_exec: bool,
    network_namespace: Option<NamespaceId>,
    mount_namespace: Option<NamespaceId>,
    has_lab_variable: bool,
}

/// All processes of lab `number`, except this one.
pub(crate) fn lab_processes(number: u8) -> Vec<ProcessIdentity> {
    scan_processes(number).0
}

/// The processes of lab `number`, and whether there may be another one that cannot be recognised now.
///
/// A child of the process that starts a lab first holds a copy of the lock, so nobody searches for it then. Later it is
/// recognised by its namespace. In between, its environment is empty while the kernel executes `execve`.
fn scan_processes(number: u8) -> (Vec<ProcessIdentity>, bool) {
    let own = std::process::id();
    let candidates: Vec<_> =
        pids().filter(|pid| pid.unsigned_abs() != own).filter_map(|pid| inspect_process(pid, number)).collect();
    let theirs =
        network_namespaces(number).iter().filter_map(|name| namespace_id(format!("/run/netns/{name}"))).collect();
    let ours = [namespace_id("/proc/self/ns/net"), namespace_id("/proc/self/ns/mnt")].into_iter().flatten().collect();
    let now = uptime_ticks();
    let unconfirmed = candidates
        .iter()
        .any(|candidate| candidate.in_exec && candidate.identity.start_time.saturating_add(MAX_STARTUP_TICKS) > now);
    (select_lab_processes(&candidates, theirs, &ours), unconfirmed)
}

/// Ten seconds, because the kernel counts 100 ticks per second: longer than a process of a lab needs from its start to
/// its namespace. Older processes with an empty environment were started without one.
const MAX_STARTUP_TICKS: u64 = 1000;

/// Time since boot in ticks, like the start times of processes. 0 if it cannot be read, so that every process counts as
/// young.
fn uptime_ticks() -> u64 {
    let text = fs::read_to_string("/proc/uptime").unwrap_or_default();
    let mut parts = text.split([' ', '.']).map_while(|part| part.parse::<u64>().ok());
    parts.next().and_then(|seconds| Some(seconds * 100 + parts.next()?)).unwrap_or(0)
}

/// Processes that are in a namespace of the lab or have its variable, and those that share a namespace with them,
/// except the machine's own namespaces.
fn select_lab_processes(
    candidates: &[ScannedProcess],
    mut theirs: BTreeSet<NamespaceId>,
    ours: &BTreeSet<NamespaceId>,
) -> Vec<ProcessIdentity> {
    let mut found = vec![false; candidates.len()];
    loop {
        let mut grew = false;
        for (candidate, found) in candidates.iter().zip(&mut found).filter(|(_, found)| !**found) {
            let spaces: Vec<_> =
                [candidate.network_namespace, candidate.mount_namespace].into_iter().flatten().collect();
            if candidate.has_lab_variable || spaces.iter().any(|space| theirs.contains(space)) {
                theirs.extend(spaces.into_iter().filter(|space| !ours.contains(space)));
                *found = true;
                grew = true;
            }
        }
        if !grew {
            break;
        }
    }
    candidates.iter().zip(found).filter(|(_, found)| *found).map(|(candidate, _)| candidate.identity).collect()
}

fn inspect_process(pid: i32, number: u8) -> Option<ScannedProcess> {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let variable = format!("{LAB_NUMBER_VARIABLE}={number}");
    // Kernel threads have an empty environment too, but no executable.
    let in_exec = environment.is_empty() && fs::read_link(format!("/proc/{pid}/exe")).is_ok();
    Some(ScannedProcess {
        identity: ProcessIdentity::of(pid)?,
        in_exec,
        network_namespace: namespace_id(format!("/proc/{pid}/ns/net")),
        mount_namespace: namespace_id(format!("/proc/{pid}/ns/mnt")),
        has_lab_variable: environment.split(|byte| *byte == 0).any(|entry| entry == variable.as_bytes()),
    })
}

/// The processes in the network namespace of this name, except this one.
pub(crate) fn in_network_namespace(name: &str) -> Vec<ProcessIdentity> {
    let Some(namespace) = namespace_id(format!("/run/netns/{name}")) else { return Vec::new() };
    let is_inside = |pid: &i32| namespace_id(format!("/proc/{pid}/ns/net")) == Some(namespace);
    pids()
        .filter(|pid| pid.unsigned_abs() != std::process::id())
        .filter(is_inside)
        .filter_map(ProcessIdentity::of)
        .collect()
}

fn pids() -> impl Iterator<Item = i32> {
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The existing network namespaces of lab `number`.
pub(crate) fn network_namespaces(number: u8) -> Vec<String> {
    let prefix = namespace_prefix(number);
    let entries = fs::read_dir("/run/netns").into_iter().flatten().flatten();
    let mut names: Vec<_> = entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| name.starts_with(&prefix))
        .collect();
    names.sort();
    names
}

/// Kills every process of lab `number` and waits until none is left; returns those that still exist after the time
/// limit.
pub(crate) fn kill_all(number: u8, limit: Duration) -> Result<Vec<ProcessIdentity>> {
    let mut problem = None;
    let gone = poll(limit, || {
        // Searched again in each round, to find processes that were forked between the search and the signal.
        let (left, unconfirmed) = scan_processes(number);
        for process in &left {
            if let Err(error) = process.signal(Signal::SIGKILL) {
                problem.get_or_insert(error);
            }
        }
        (left.is_empty() && !unconfirmed).then_some(())
    });
    match problem {
        Some(problem) => Err(problem),
        None => Ok(if gone.is_some() { Vec::new() } else { lab_processes(number) }),
    }
}

/// Describes a process for a report of what is left.
pub(crate) fn describe_process(process: ProcessIdentity) -> String {
    let command = fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
    let words = String::from_utf8_lossy(&command).replace('\0', " ");
    format!("process {} ({})", process.pid, words.trim().chars().take(80).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_with_parentheses_in_the_command() {
        let stat = "42 (a) b (c)) S 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 777 20";
        assert_eq!(parse_stat(stat), Some(('S', 777)));
        assert_eq!(parse_stat("42 (cut"), None);
    }

    #[test]
    fn reused_pid_is_not_signalled() {
        let own = ProcessIdentity::of(std::process::id().cast_signed()).unwrap();
        assert!(own.is_alive());
        let namesake = ProcessIdentity { start_time: own.start_time + 1, ..own };
        assert!(!namesake.is_alive());
        // Would kill this test process if it were sent.
        assert!(!namesake.signal(Signal::SIGKILL).unwrap());
    }

    #[test]
    fn lab_processes_are_found_by_namespace_and_environment() {
        let one = |pid, network: u64, mount: u64, marked| ScannedProcess {
            identity: ProcessIdentity { pid, start_time: 0 },
            in_exec: false,
            network_namespace: Some((4, network)),
            mount_namespace: Some((4, mount)),
            has_lab_variable: marked,
        };
        let (machine_net, machine_mount) = (1, 2);
        let all = [
            one(14, 30, 20, false), // shares only the mount namespace of 12, listed before it
            one(10, machine_net, machine_mount, false),
            one(11, 5, machine_mount, false), // in the lab's network namespace: a controller
            one(12, machine_net, 20, true),   // has the variable; its mount namespace is not known
            one(13, machine_net, machine_mount, false),
            one(15, 30, machine_mount, false), // shares only the network namespace of 14
            one(16, 6, 40, false),             // belongs to another lab
        ];
        let theirs = BTreeSet::from([(4, 5)]);
        let ours = BTreeSet::from([(4, machine_net), (4, machine_mount)]);
        let found: Vec<_> =
            select_lab_processes(&all, theirs, &ours).into_iter().map(|identity| identity.pid).collect();
        assert_eq!(found, [14, 11, 12, 15]);
    }
}
