//! Runs many simulated hosts with real host sessions in a separate process, the fleet.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::ops::RangeInclusive;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use berth_proto::v1;
use berth_proto::v1::host_service_client::HostServiceClient;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Serialize;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::cluster::{Cluster, Keys};
use crate::scale::vms;

/// Duration of a VM start on a simulated host, in milliseconds.
const BOOT_MS: u64 = 50;
/// Time limit until all hosts have reported.
const READY: Duration = Duration::from_secs(120);
/// Time limit for a graceful shutdown.
const ENDED: Duration = Duration::from_secs(60);

/// Each host needs four or five file descriptors, and a process may be limited to 20,000.
pub(crate) const MAX_HOSTS: u64 = 2500;
/// In reality, each host has its own machine. If the simulated hosts had to wait for CPUs that the controllers use, their
/// heartbeats would be late. Without root, they keep the normal priority.
pub(crate) const HIGH_PRIORITY: &str = "-15";

/// Configuration of all hosts; `{name}` is replaced by the name of each host.
#[derive(Serialize)]
struct Template {
    name: &'static str,
    data_dir: PathBuf,
    listen: &'static str,
    controllers: Vec<String>,
    tls: Tls,
}

#[derive(Serialize)]
struct Tls {
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

/// A running fleet. Dropping it ends the process.
pub(crate) struct Fleet {
    child: Child,
    told: PathBuf,
}

impl Fleet {
    /// Starts the hosts with these numbers. Fleets in the same directory share their log and [`Self::told`].
    pub(crate) fn start(cluster: &Cluster<'_>, keys: &Keys, dir: &Path, numbers: RangeInclusive<u64>) -> Result<Self> {
        let tls = dir.join("tls");
        for number in numbers.clone() {
            let name = host_name(number);
            let own = tls.join(&name);
            fs::create_dir_all(&own).with_context(|| format!("cannot create {}", own.display()))?;
            let issued = keys.host(&name)?;
            write(&own.join("ca.pem"), &issued.ca_pem)?;
            write(&own.join("cert.pem"), &issued.cert_pem)?;
            write(&own.join("key.pem"), &issued.key_pem)?;
        }
        let own = tls.join("{name}");
        let template = Template {
            name: "{name}",
            data_dir: dir.join("data").join("{name}"),
            listen: "127.0.0.1:0",
            controllers: cluster.members.iter().map(|member| member.api.to_string()).collect(),
            tls: Tls { ca: own.join("ca.pem"), cert: own.join("cert.pem"), key: own.join("key.pem") },
        };
        let config = dir.join(format!("fleet-{}.toml", numbers.start()));
        fs::write(&config, toml::to_string(&template)?)
            .with_context(|| format!("cannot write {}", config.display()))?;
        let told = dir.join("told");
        let log = File::options().create(true).append(true).open(dir.join("fleet.log"))?;
        let child = Command::new("nice")
            .args(["-n", HIGH_PRIORITY])
            .arg(cluster.programs.join("berth-hostd"))
            // Release 0.2 lacks this option.
            .args((*numbers.start() > 1).then(|| format!("--first={}", numbers.start())))
            .args(["--backend", "sim", "--fleet", &numbers.count().to_string(), "--boot-ms", &BOOT_MS.to_string()])
            .args(["--image", &format!("{}:{}", vms::SHA256, vms::IMAGE_BYTES), "--log", "warn"])
            .arg("--config")
            .arg(config)
            .arg("--told")
            .arg(&told)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .context("cannot start berth-hostd; check that it was built with the feature `sim`")?;
        Ok(Self { child, told })
    }

    /// Waits until all hosts have reported their capacity.
    pub(crate) async fn ready(&mut self, channel: Channel, hosts: u64) -> Result<()> {
        let deadline = Instant::now() + READY;
        loop {
            if let Some(status) = self.child.try_wait()? {
                bail!("the fleet exited: {status}; see fleet.log");
            }
            let known = hosts_with(channel.clone(), has_reported).await?.len() as u64;
            if known == hosts {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "only {known} of {hosts} hosts are ready after {} s", READY.as_secs());
            // Long lists would take CPU time from the hosts that join.
            sleep(Duration::from_millis(known.max(500))).await;
        }
    }

    pub(crate) fn pid(&self) -> Result<u32> {
        self.child.id().context("the fleet is not running")
    }

    /// Sets the nice value of all threads, as far as it is allowed.
    pub(crate) async fn renice(&self, value: &str) -> Result<()> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid()?))?.flatten().map(|thread| thread.file_name());
        Command::new("renice").args(["--priority", value, "--pid"]).args(threads).output().await?;
        Ok(())
    }

    /// Time at which each VM's host first synced its entry, by the clock of [`now`].
    pub(crate) fn told(&self) -> Result<HashMap<String, Duration>> {
        let text = match fs::read_to_string(&self.told) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            text => text.with_context(|| format!("cannot read {}", self.told.display()))?,
        };
        let mut first = HashMap::new();
        // The last line may be incomplete.
        let whole = text.rfind('\n').map_or("", |end| &text[..end]);
        for line in whole.lines() {
            let (at, vm) = line.split_once(' ').with_context(|| format!("cannot parse the line {line:?}"))?;
            first.entry(vm.to_owned()).or_insert(Duration::from_nanos(at.parse()?));
        }
        Ok(first)
    }

    /// Shuts the fleet down gracefully.
    pub(crate) async fn stop(mut self) -> Result<()> {
        kill(Pid::from_raw(self.pid()?.try_into()?), Signal::SIGTERM)?;
        let ended = timeout(ENDED, self.child.wait()).await.context("the fleet did not shut down in time")??;
        ensure!(ended.success(), "the fleet failed: {ended}");
        Ok(())
    }
}

/// Name of a host; numbers start at 1.
pub(crate) fn host_name(number: u64) -> String {
    format!("sim-{number:04}")
}

/// Time since the boot of this machine, as in [`Fleet::told`].
pub(crate) fn now() -> Result<Duration> {
    let since = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME)?;
    Ok(Duration::from(since))
}

/// Writes a file without syncing it: thousands of syncs would take long, and these files need not survive a power cut.
fn write(path: &Path, text: &str) -> Result<()> {
    let mut file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes()).with_context(|| format!("cannot write {}", path.display()))
}

fn has_reported(host: &v1::Host) -> bool {
    let has_memory = host.inventory.as_ref().is_some_and(|inventory| !inventory.memory.is_empty());
    host.liveness() == v1::Liveness::Alive && has_memory && !host.images.is_empty()
}

/// The names of the hosts that pass a test.
pub(crate) async fn hosts_with(channel: Channel, test: impl Fn(&v1::Host) -> bool) -> Result<Vec<String>> {
    let mut client = HostServiceClient::new(channel);
    let (mut names, mut page_token) = (Vec::new(), String::new());
    loop {
        let consistency = v1::Consistency::Stale.into();
        let request = v1::ListHostsRequest { consistency, page_token, ..v1::ListHostsRequest::default() };
        let page = client.list_hosts(request).await?.into_inner();
        names.extend(page.hosts.into_iter().filter(&test).map(|host| host.meta.unwrap_or_default().name));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(names);
        }
    }
}
