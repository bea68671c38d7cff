//! Runs a complete cluster on one Linux machine: network namespaces, a private libvirtd per host, real QEMU.
//!
//! ```text
//!  machine            bl7-sw            bl7-c1 … bl7-c3: berth-controller
//!  bl7 10.88.7.1 ────── br0 ─┬───────── eth0 10.88.7.11 …
//!                            └───────── bl7-h1 …: a network, mount and UTS namespace with
//!                                       berth-hostd, libvirtd and the QEMUs; eth0 10.88.7.21 …
//! ```
//!
//! Several labs can run at the same time, each with its own number. Everything that belongs to a lab can be found by
//! this number alone, so that a lab can be removed completely even if the process that created it was killed half-way.
//! A lab is either kept until someone takes it down, or owned by the process that created it, and then it ends with
//! that process.

mod ceph;
mod config;
mod error;
mod libvirt_config;
mod machine;
mod network;
mod plan;
mod power;
mod process;
mod running;
mod tool;
mod up;
mod watchdog;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use berth_pki::{Authority, Identity, IssuedCertificate, Role, San, Validity};

pub use ceph::{Ceph, CephDaemon};
pub use error::{Error, Result};
pub use plan::{Binaries, HostSlice, Member, MemberKind};
pub use running::sha256;

use error::IoContext as _;
use plan::Plan;

/// How to create a lab.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory for data, keys, logs and images. Must be empty or contain the files of an earlier lab.
    pub state_dir: PathBuf,
    pub binaries: Binaries,
    /// Number of the lab, below 200; by default the lowest free one.
    pub number: Option<u8>,
    /// Number of controllers; at most 9 together with `empty_controllers`.
    pub controllers: u8,
    /// Number of additional machines that could become controllers: each has the next ID, an address and an empty
    /// directory.
    pub empty_controllers: u8,
    /// Number of hosts, at most 200.
    pub hosts: u8,
    /// Whether the lab continues when this process ends. Otherwise it is taken down when the [`Lab`] is dropped.
    pub keep_running: bool,
    /// What each host may use of this machine.
    pub host_slice: HostSlice,
    /// Scales the controllers' times of heartbeats, liveness and leases, so that a test need not wait for them. Only
    /// development builds obey it.
    pub liveness_percent: u16,
    /// Whether each host has what failover needs: a keeper (`h1-keeper`), a watchdog (`h1-watchdog`) and a machine UUID.
    pub keepers: bool,
    /// Whether each host mounts [`Lab::share_dir`] through a process of its own (`h1-share`). Needs bindfs.
    pub share: bool,
    /// Called with a short text at the beginning of each stage.
    pub on_progress: fn(&str),
}

impl Options {
    /// Three controllers and two hosts, owned by this process. Each host may use all CPUs and 2 GiB of memory, half of
    /// it as hugepages.
    pub fn new(state_dir: impl Into<PathBuf>, binaries: Binaries) -> Self {
        let cpus = std::fs::read_to_string("/sys/devices/system/cpu/online").unwrap_or_else(|_| "0".to_owned());
        Self {
            state_dir: state_dir.into(),
            binaries,
            number: None,
            controllers: 3,
            empty_controllers: 0,
            hosts: 2,
            keep_running: false,
            host_slice: HostSlice { cpus: cpus.trim().to_owned(), memory_mib: 2048, hugepages_2m: 512 },
            liveness_percent: 100,
            keepers: false,
            share: false,
            on_progress: |_| (),
        }
    }
}

/// A running lab, or one that was running when this was created with [`Lab::attach`].
#[derive(Debug)]
pub struct Lab {
    plan: Plan,
    /// The lock of an owned lab; `None` for a lab that is kept.
    lock: Option<machine::LabLock>,
    /// Child processes, to be reaped.
    children: Mutex<Vec<Child>>,
}

/// A client's certificate, key and CLI configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientFiles {
    /// Contains `ca.pem`, `cert.pem`, `key.pem` and `config.yaml`.
    pub dir: PathBuf,
    /// Path for `$BERTH_CONFIG`.
    pub config_path: PathBuf,
}

/// State of a lab.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub number: u8,
    pub cluster: String,
    pub state_dir: PathBuf,
    /// In the order in which they are started.
    pub processes: Vec<ProcessStatus>,
}

/// State of one process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessStatus {
    /// Name of the process, such as `c1` or `h1-libvirtd`.
    pub name: String,
    /// Address of its API. `None` for all but controllers and host daemons.
    pub address: Option<SocketAddr>,
    /// `None` if it is not running.
    pub pid: Option<i32>,
    /// Whether the process is running and answers.
    pub ready: bool,
    pub log_path: PathBuf,
}

impl Status {
    /// Whether every process runs and answers.
    pub fn is_ready(&self) -> bool {
        self.processes.iter().all(|process| process.ready)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "lab {} in {}, cluster {}", self.number, self.state_dir.display(), self.cluster)?;
        writeln!(f, "{:<14} {:<18} {:>8}  STATE", "NAME", "ADDRESS", "PID")?;
        for process in &self.processes {
            let address = process.address.map_or_else(|| "-".to_owned(), |address| address.to_string());
            let pid = process.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string());
            let state = match (process.pid, process.ready) {
                (None, _) => "not running",
                (Some(_), false) => "not answering",
                (Some(_), true) => "ready",
            };
            writeln!(f, "{:<14} {address:<18} {pid:>8}  {state}", process.name)?;
        }
        Ok(())
    }
}

impl Lab {
    /// Starts a lab, after removing the remains of crashed labs on this machine. If the start fails, nothing is left
    /// but logs.
    pub fn up(options: &Options) -> Result<Self> {
        up::start_lab(options)
    }

    /// Returns the running lab with this state directory.
    pub fn attach(state_dir: &Path) -> Result<Self> {
        let state_dir = std::path::absolute(state_dir).with_io_context("find", state_dir)?;
        // If the machine was restarted, another lab may have its number now.
        match up::read_description(&state_dir)? {
            Some(plan)
                if machine::read_lab_record(plan.number)?.is_some_and(|record| record.state_dir == plan.state_dir) =>
            {
                Ok(Self { plan, lock: None, children: Mutex::default() })
            }
            _ => Err(Error::NoLab(state_dir)),
        }
    }

    /// Removes the lab with its processes, namespaces, mounts, links, hugepages and files. Only the logs are kept.
    pub fn down(mut self) -> Result<()> {
        self.take_down()
    }

    /// Removes the lab with this state directory, even if it was started only in part; succeeds if there is none.
    pub fn down_at(state_dir: &Path) -> Result<()> {
        match Self::attach(state_dir) {
            Ok(lab) => lab.down(),
            Err(Error::NoLab(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn take_down(&mut self) -> Result<()> {
        let number = self.plan.number;
        // Locked first, because a process that cleans up crashed labs holds this lock while it briefly takes the lock
        // of each lab.
        let shared = machine::MachineLock::lock()?;
        let claim = match self.lock.take() {
            Some(claim) => claim,
            None => machine::lock_lab(number)?.ok_or(Error::LabInUse(number))?,
        };
        let children = std::mem::take(&mut *self.children.lock().unwrap_or_else(PoisonError::into_inner));
        up::remove_lab(claim, &shared, Some(&self.plan.state_dir), children)
    }

    /// Describes everything on this machine that belongs to lab `number`; empty after [`Lab::down`].
    pub fn leftovers(number: u8) -> Result<Vec<String>> {
        up::leftovers(number)
    }

    /// Number of the lab, which determines its addresses.
    pub fn number(&self) -> u8 {
        self.plan.number
    }

    /// The address at which members reach this machine.
    pub fn machine_address(&self) -> Ipv4Addr {
        plan::root_address(self.plan.number)
    }

    pub fn cluster(&self) -> &str {
        &self.plan.cluster
    }

    pub fn state_dir(&self) -> &Path {
        &self.plan.state_dir
    }

    /// All members: first the controllers, then the hosts.
    pub fn members(&self) -> &[Member] {
        &self.plan.members
    }

    pub fn member(&self, name: &str) -> Result<&Member> {
        self.plan.member(name)
    }

    pub fn status(&self) -> Result<Status> {
        let processes =
            self.plan.processes().into_iter().filter(|process| process.program != plan::Program::Namespaces);
        let processes = processes.map(|process| self.process_status(&process)).collect::<Result<_>>()?;
        let Plan { number, cluster, state_dir, .. } = &self.plan;
        Ok(Status { number: *number, cluster: cluster.clone(), state_dir: state_dir.clone(), processes })
    }

    /// Directory of a member: its configuration, `tls`, `data`, and for hosts also `images`, `volumes` and the
    /// directories that are mounted over `/run` and others.
    pub fn member_dir(&self, member: &str) -> Result<PathBuf> {
        Ok(self.plan.member_dir(self.plan.member(member)?))
    }

    /// A directory for a pool that all hosts see.
    ///
    /// With [`Options::share`], it is like a network file system without locks: QEMU does not notice a second writer on
    /// another host, and every access of a host hangs while its mount is [paused](Self::pause).
    pub fn share_dir(&self) -> PathBuf {
        self.plan.share_dir()
    }

    /// Directory where a member stores its replicated state or its ledger.
    pub fn data_dir(&self, member: &str) -> Result<PathBuf> {
        Ok(self.member_dir(member)?.join("data"))
    }

    /// Configuration file of a member, which is read at its next start.
    pub fn config_path(&self, member: &str) -> Result<PathBuf> {
        Ok(self.plan.config_path(self.plan.member(member)?))
    }

    pub fn log_path(&self, process: &str) -> Result<PathBuf> {
        Ok(self.plan.log_path(&self.plan.process(process)?.name))
    }

    /// The last lines of each process's log and of each guest's console, for the report of a failed test.
    pub fn log_tails(&self, lines: usize) -> BTreeMap<String, String> {
        let tail = |name: String| (name.clone(), tool::tail(&self.plan.log_path(&name), lines));
        let mut tails: BTreeMap<_, _> = self.plan.processes().into_iter().map(|process| tail(process.name)).collect();
        let entries = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        for host in self.plan.members_of_kind(MemberKind::Host) {
            for vm_dir in entries(self.plan.member_dir(host).join("consoles")) {
                let newest = entries(vm_dir.clone()).max();
                tails.extend(newest.map(|file| (vm_dir.display().to_string(), tool::tail(&file, lines))));
            }
        }
        tails
    }

    /// The operator's CLI configuration, for `$BERTH_CONFIG`.
    pub fn admin_config_path(&self) -> PathBuf {
        self.plan.state_dir.join("clients/admin/config.yaml")
    }

    /// The lab's CA, with which tests can issue certificates.
    pub fn authority(&self) -> Result<Authority> {
        Ok(Authority::load(&self.plan.authority_dir())?)
    }

    /// Creates a client that trusts this lab's controllers and has a certificate of any CA, cluster and role.
    ///
    /// `label` is the name of its directory below `clients/`.
    pub fn create_client(&self, label: &str, authority: &Authority, role: Role, name: &str) -> Result<ClientFiles> {
        let identity = Identity::new(authority.cluster(), role, name)?;
        let mut issued = authority.issue(&identity, &[], validity())?;
        self.authority()?.cert_pem().clone_into(&mut issued.ca_pem);
        self.save_client(label, &issued)
    }

    fn save_client(&self, label: &str, issued: &IssuedCertificate) -> Result<ClientFiles> {
        up::save_client(&self.plan, label, issued)
    }

    /// Puts an image file into every host's image directory. Its name there is its digest, which is returned.
    ///
    /// Each host gets its own copy. With hard links, every lab that begins or ends would set the change time of the file,
    /// and a host that is verifying it just then would refuse it.
    pub fn add_image(&self, file: &Path) -> Result<String> {
        let digest = running::sha256(file)?;
        for host in self.plan.members_of_kind(MemberKind::Host) {
            running::copy_whole(file, &self.plan.member_dir(host).join("images").join(&digest))?;
        }
        Ok(digest)
    }

    /// Returns a command that runs in the namespaces of a member, where `virsh` connects to that host's libvirtd.
    pub fn command_in(&self, member: &str, program: &str) -> Result<Command> {
        let mut command = self.nsenter_command(self.plan.member(member)?)?;
        command.arg(program);
        Ok(command)
    }

    /// Runs a command in the namespaces of a member and returns its output; fails if the command does.
    pub fn exec_in(&self, member: &str, words: &[&str]) -> Result<String> {
        let mut command = self.nsenter_command(self.plan.member(member)?)?;
        let output = tool::run(command.args(words))?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Disconnects a member from the network. Its processes get no error; they only stop receiving packets.
    pub fn disconnect(&self, member: &str) -> Result<()> {
        network::set_connected(&self.plan, self.plan.member(member)?, false)
    }

    /// Connects a member to the network again.
    pub fn reconnect(&self, member: &str) -> Result<()> {
        network::set_connected(&self.plan, self.plan.member(member)?, true)
    }

    /// Drops all packets from one member to the other; packets in the other direction still arrive. Call it twice to
    /// block both directions. The processes get no error; they only stop receiving packets.
    pub fn partition_one_way(&self, from: &str, to: &str) -> Result<()> {
        network::partition_one_way(&self.plan, self.plan.member(from)?, self.plan.member(to)?)
    }

    /// Ends every [`Self::partition_one_way`].
    pub fn heal(&self) -> Result<()> {
        self.plan.members.iter().try_for_each(|member| network::heal(&self.plan, member))
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if self.lock.is_some()
            && let Err(error) = self.take_down()
        {
            tracing::error!(
                error = &error as &dyn std::error::Error,
                lab = self.plan.number,
                "cannot take down the lab"
            );
        }
    }
}

fn validity() -> Validity {
    Validity::for_days(SystemTime::now(), 365)
}

/// Additional names in a member's certificate, for clients that check names.
fn subject_alt_names(member: &Member) -> [San; 2] {
    [San::Dns(member.name.clone()), San::Ip(member.address.into())]
}

/// Timeout for a process to become ready; without a cache, libvirtd first queries every QEMU binary.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a process to end after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for killed processes to disappear: QEMU first releases its memory.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
