//! A real Ceph for tests: a monitor, a manager and one disk in a file, with authentication. It ends with the thread that has
//! started it.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};

/// The shortest limits that a busy machine allows. Clients renew their watches every 5 s.
const SETTINGS: &str = "
ms_bind_msgr1 = false
log_to_stderr = false
auth_allow_insecure_global_id_reclaim = false
mon_warn_on_pool_no_redundancy = false
mon_data_avail_warn = 1
mon_data_avail_crit = 0
mon_tick_interval = 1
paxos_propose_interval = 0.05
mgr_stats_period = 1
mgr_initial_modules = \"\"
osd_pool_default_size = 1
osd_pool_default_pg_autoscale_mode = off
osd_client_watch_timeout = 12
osd_op_queue = wpq
bluestore_block_size = 8589934592
";

const CREATE_MONITOR: &str = "
    mkdir mon osd mgr
    ceph-authtool --create-keyring keyring --gen-key -n mon. --cap mon 'allow *'
    for name in client.admin mgr.a; do
        ceph-authtool keyring --gen-key -n $name --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *' --cap mds 'allow *'
    done
    ceph-authtool keyring --gen-key -n osd.0 --cap mon 'profile osd' --cap osd 'allow *' --cap mgr 'profile osd'
    ceph-authtool --create-keyring berth.keyring --gen-key -n client.berth --cap mon 'profile rbd' --cap osd 'profile rbd pool=vms'
    cat berth.keyring >> keyring
    monmaptool --create --addv a $(ceph-conf mon_host) --fsid $(ceph-conf fsid) monmap
    ceph-mon --mkfs -i a --monmap monmap --keyring keyring";

const CREATE_DISK: &str = "
    ceph osd new $(ceph-conf fsid)
    ceph-osd -i 0 --mkfs --osd-uuid $(ceph-conf fsid)";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CephDaemon {
    Monitor,
    Manager,
    Disk,
}

#[derive(Debug)]
pub struct Ceph {
    dir: PathBuf,
    monitor: SocketAddr,
    daemons: BTreeMap<CephDaemon, Child>,
}

impl Ceph {
    /// Its one pool, which the user `berth` may use.
    pub const POOL: &str = "vms";

    /// Creates `dir`, and listens only at `address`.
    pub fn up(dir: &Path, address: Ipv4Addr) -> Result<Self> {
        fs::create_dir(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let monitor = TcpListener::bind((address, 0))?.local_addr()?;
        let mut ceph = Self { dir: dir.canonicalize()?, monitor, daemons: BTreeMap::new() };
        let (dir, id) = (ceph.dir.display(), fs::read_to_string("/proc/sys/kernel/random/uuid")?);
        let settings = format!(
            "[global]\nfsid = {id}mon_host = [v2:{monitor}]\npublic_network = {address}/32\nkeyring = {dir}/keyring\n\
             run_dir = {dir}\nadmin_socket = \"\"\ncrash_dir = {dir}\nlog_file = {dir}/$name.log\n\
             mon_cluster_log_file = {dir}/cluster.log\nmon_data = {dir}/mon\nosd_data = {dir}/osd\nmgr_data = {dir}/mgr\n\
             mgr_module_path = {dir}/mgr{SETTINGS}[osd]\npublic_addr = {address}\ncluster_addr = {address}\n\
             [mgr]\npublic_addr = {address}\n"
        );
        fs::write(ceph.config_file(), settings)?;
        ceph.run(CREATE_MONITOR)?;
        ceph.start(CephDaemon::Monitor)?;
        ceph.start(CephDaemon::Manager)?;
        ceph.run(CREATE_DISK)?;
        ceph.start(CephDaemon::Disk)?;
        ceph.run("ceph osd pool create vms 8; rbd pool init vms")?;
        Ok(ceph)
    }

    pub const fn monitor(&self) -> SocketAddr {
        self.monitor
    }

    /// The configuration file with which Ceph's tools act as the administrator.
    pub fn config_file(&self) -> PathBuf {
        self.dir.join("ceph.conf")
    }

    /// Of the user `berth`.
    pub fn keyring(&self) -> PathBuf {
        self.dir.join("berth.keyring")
    }

    /// A program that acts as Ceph's administrator.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        // Ceph needs the distribution's Python.
        command.current_dir(&self.dir).env("CEPH_CONF", self.config_file()).env("PATH", "/usr/sbin:/usr/bin");
        command
    }

    /// Runs a shell script in Ceph's directory, and returns its output.
    pub fn run(&self, script: &str) -> Result<String> {
        let output = self.command("timeout").args(["180", "sh", "-ec", script]).output()?;
        ensure!(output.status.success(), "{script}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    pub fn start(&mut self, daemon: CephDaemon) -> Result<()> {
        let (program, name) = match daemon {
            CephDaemon::Monitor => ("ceph-mon", "a"),
            CephDaemon::Manager => ("ceph-mgr", "a"),
            CephDaemon::Disk => ("ceph-osd", "0"),
        };
        let mut command = self.command("setpriv");
        command.args(["--pdeathsig", "KILL", program, "-f", "-i", name]).stdout(Stdio::null()).stderr(Stdio::null());
        self.daemons.insert(daemon, command.spawn()?);
        Ok(())
    }

    pub fn kill(&mut self, daemon: CephDaemon) {
        if let Some(mut child) = self.daemons.remove(&daemon) {
            let _ = child.kill(); // fails only if it has ended
            let _ = child.wait();
        }
    }
}

impl Drop for Ceph {
    fn drop(&mut self) {
        for daemon in [CephDaemon::Disk, CephDaemon::Manager, CephDaemon::Monitor] {
            self.kill(daemon);
        }
        // Only the logs are of use after a failure.
        let _ = fs::remove_dir_all(self.dir.join("osd"));
    }
}
