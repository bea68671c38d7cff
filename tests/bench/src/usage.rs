//! Resource usage of a process, from the kernel and from the process's own metrics.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use berth_pki::{Credentials, ExpectedPeer, Role};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Ticks per second of the times in `/proc/PID/stat`. Linux fixes this value on all supported architectures.
const TICKS: f64 = 100.0;

/// etcd's metric that counts the syncs of its log.
pub(crate) const ETCD_SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";
/// The controllers' metric that counts the syncs of their log.
pub(crate) const CONTROLLER_SYNCS: &str = "berth_raft_barrier_seconds_count";

/// Resources that a process has used since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Usage {
    /// CPU time, in seconds.
    pub(crate) cpu_s: f64,
    /// Bytes written to store the data. For Berth's log, the appended bytes; for etcd, the kernel's count; unknown
    /// for controllers. The kernel counts whole folios of the page cache, which is far too much for small appends
    /// to an existing file.
    pub(crate) written: u64,
    /// Number of syncs of the log.
    pub(crate) syncs: u64,
}

impl Usage {
    /// Resources used since `before`.
    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            cpu_s: self.cpu_s - before.cpu_s,
            written: self.written.saturating_sub(before.written),
            syncs: self.syncs.saturating_sub(before.syncs),
        }
    }
}

/// Reads CPU time and written bytes of a process. The caller fills in the number of syncs.
pub(crate) fn of_process(pid: u32) -> Result<Usage> {
    let read = |file: &str| {
        let path = format!("/proc/{pid}/{file}");
        fs::read_to_string(&path).with_context(|| format!("cannot read {path}; the process may have exited"))
    };
    let cpu_s = cpu_seconds(&read("stat")?).context("cannot parse /proc/PID/stat")?;
    let written = field(&read("io")?, "write_bytes:").context("/proc/PID/io has no write_bytes")?;
    Ok(Usage { cpu_s, written, syncs: 0 })
}

/// Sums user and system time in the text of `/proc/PID/stat`.
fn cpu_seconds(stat: &str) -> Option<f64> {
    // The second field is the program's name in parentheses and may contain any character.
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<u32>().ok();
    Some((f64::from(ticks()?) + f64::from(ticks()?)) / TICKS)
}

/// Steal time of this machine since it started, in seconds: CPU time that its hypervisor gave to others. On a busy cloud host the
/// same run can take twice as long, and this value shows that.
pub(crate) fn stolen() -> Result<f64> {
    let stat = fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
    stolen_seconds(&stat).context("cannot parse /proc/stat")
}

/// CPU time of all programs and the kernel since this machine started, in seconds.
pub(crate) fn busy() -> Result<f64> {
    let stat = fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
    let ticks: Vec<f64> = stat.split_whitespace().skip(1).map_while(|number| number.parse().ok()).collect();
    let [user, nice, system, _idle, _waiting, interrupts, soft_interrupts] =
        ticks.first_chunk().context("cannot parse /proc/stat")?;
    Ok((user + nice + system + interrupts + soft_interrupts) / TICKS)
}

/// Reads the steal time of all CPUs: the eighth number of the line `cpu`.
fn stolen_seconds(stat: &str) -> Option<f64> {
    let ticks: u32 = stat.strip_prefix("cpu ")?.split_whitespace().nth(7)?.parse().ok()?;
    Some(f64::from(ticks) / TICKS)
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

/// Resident memory of a process, in bytes.
pub(crate) fn memory(pid: u32) -> Result<u64> {
    of_status(pid, "VmRSS:")
}

/// Peak resident memory of a process, in bytes.
pub(crate) fn most_memory(pid: u32) -> Result<u64> {
    of_status(pid, "VmHWM:")
}

fn of_status(pid: u32, name: &str) -> Result<u64> {
    let path = format!("/proc/{pid}/status");
    let status =
        fs::read_to_string(&path).with_context(|| format!("cannot read {path}; the process may have exited"))?;
    Ok(field(&status, name).with_context(|| format!("{path} has no {name}"))? * 1024)
}

/// Disk space that a directory uses, in bytes.
pub(crate) fn disk(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        // The running member may delete files meanwhile.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", dir.display())),
    };
    for entry in entries {
        let entry = entry?;
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => bytes += disk(&entry.path())?,
            Ok(metadata) => bytes += metadata.blocks() * 512,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(bytes)
}

/// Time limit to read a member's metrics.
const PATIENCE: Duration = Duration::from_secs(30);
const REQUEST: &[u8] = b"GET /metrics HTTP/1.0\r\n\r\n";

/// Metrics of a process at one time, in the text format of Prometheus.
#[derive(Debug, Clone)]
pub(crate) struct Page(String);

impl Page {
    fn new(page: String) -> Result<Self> {
        let is_given = page.starts_with("HTTP/1.0 200") || page.starts_with("HTTP/1.1 200");
        ensure!(is_given, "cannot read the metrics: {}", page.lines().next().unwrap_or(""));
        Ok(Self(page))
    }

    /// Value of a metric, by its name and labels as in the text.
    pub(crate) fn number(&self, name: &str) -> Option<f64> {
        let name = format!("{name} ");
        self.0.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Value of a counter or gauge without labels.
    pub(crate) fn value(&self, name: &str) -> Result<u64> {
        field(&self.0, &format!("{name} ")).with_context(|| format!("the metrics do not contain {name}"))
    }
}

/// Reads the metrics of an etcd member, which serves them without TLS here.
pub(crate) fn etcd_metrics(metrics: SocketAddr) -> Result<Page> {
    let mut stream = TcpStream::connect_timeout(&metrics, PATIENCE).context("cannot connect to the metrics port")?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(REQUEST)?;
    let mut page = String::new();
    stream.read_to_string(&mut page)?;
    Page::new(page)
}

/// Reads the metrics of a controller or host, which require mutual TLS.
pub(crate) async fn metrics_of(role: Role, metrics: SocketAddr, credentials: &Credentials) -> Result<Page> {
    let config = credentials.client_config(ExpectedPeer::any(role));
    let read = async {
        let mut stream = berth_pki::connect(&metrics.to_string(), config, PATIENCE).await?;
        stream.write_all(REQUEST).await?;
        let mut page = String::new();
        stream.read_to_string(&mut page).await?;
        Page::new(page)
    };
    tokio::time::timeout(PATIENCE, read).await.context("timeout while reading the metrics")?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_parsed_with_any_program_name() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 100 0 0 0 250 50 0 0 20 0 3 0 100 1 1";
        assert_eq!(cpu_seconds(stat), Some(3.0));
    }

    #[test]
    fn steal_time_covers_all_cpus() {
        let stat = "cpu  10 20 30 40 50 60 70 800 0 0\ncpu0 10 20 30 40 50 60 70 400 0 0\n";
        assert_eq!(stolen_seconds(stat), Some(8.0));
    }

    #[test]
    fn field_is_found_by_full_name() {
        let page = "# HELP x\netcd_disk_wal_fsync_duration_seconds_count 42\nVmRSS:\t  10 kB\n";
        assert_eq!((field(page, ETCD_SYNCS), field(page, "VmRSS:")), (Some(42), Some(10)));
        assert_eq!(field(page, "nothing"), None);
    }
}
