//! Resources that this process uses, under the usual metric names, and its limit of open files.

use std::fmt;
use std::fs;

use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
use nix::sys::time::TimeValLike as _;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// Reads the resources of this process for each request.
#[derive(Debug)]
pub(crate) struct ProcessMetrics;

/// Resident memory according to `/proc/self/status`; 0 if unknown.
fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kilobytes = line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    kilobytes.unwrap_or_default() << 10
}

fn open_file_count() -> u64 {
    fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64)
}

/// Maximum number of open files and sockets; 0 if unknown.
fn max_open_files() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(now, _)| now)
}

/// Raises the limit of open files and sockets to the maximum that the system allows.
///
/// Programs start with a limit of 1,024, which is so low only for programs that use `select`. A server is expected to raise it
/// itself (systemd.exec(5), `LimitNOFILE=`). A thousand hosts need a thousand sockets.
pub fn raise_open_files_limit() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(_, max)| setrlimit(Resource::RLIMIT_NOFILE, max, max));
    if let Err(error) = raised {
        tracing::warn!(%error, "cannot raise the limit of open files, which stays at {}", max_open_files());
    }
}

fn cpu_seconds() -> f64 {
    let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else { return 0.0 };
    let micros = usage.user_time().num_microseconds() + usage.system_time().num_microseconds();
    std::time::Duration::from_micros(u64::try_from(micros).unwrap_or_default()).as_secs_f64()
}

impl Collector for ProcessMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut put = |name: &str, help: &str, value: &dyn EncodeValue| value.encode_value(&mut encoder, name, help);
        put("process_resident_memory_bytes", "Resident memory of this process", &ConstGauge::new(resident_bytes()))?;
        put("process_open_fds", "Files and sockets that this process holds open", &ConstGauge::new(open_file_count()))?;
        put(
            "process_max_fds",
            "Files and sockets that this process may hold open",
            &ConstGauge::new(max_open_files()),
        )?;
        put("process_cpu_seconds", "CPU time of this process", &ConstCounter::new(cpu_seconds()))
    }
}

/// A metric of any type that can be written under a name.
trait EncodeValue {
    fn encode_value(&self, encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str) -> fmt::Result;
}

impl<M: EncodeMetric> EncodeValue for M {
    fn encode_value(&self, encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str) -> fmt::Result {
        self.encode(encoder.encode_descriptor(name, help, None, self.metric_type())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_metrics_have_values() {
        assert!(resident_bytes() > 1 << 20);
        assert!(open_file_count() >= 3);
        assert!(cpu_seconds() >= 0.0);
    }

    #[test]
    fn open_file_limit_is_raised_to_maximum() {
        let (_, max) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, max / 2, max).unwrap();
        raise_open_files_limit();
        assert_eq!(max_open_files(), max);
    }
}
