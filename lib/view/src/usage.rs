//! Usage of a VM or host over time.

use berth_model::{Bytes, Timestamp};
use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, serialize_bytes, serialize_optional_bytes, serialize_time};

/// What was used during an interval. A missing figure is unknown. Amounts of disk and network are per second.
#[derive(Serialize, Debug, Clone, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct FiguresView {
    /// CPU time per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpus: Option<f64>,
    /// Time per second in which CPUs waited for a CPU thread of the host, as a sum over all CPUs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_wait: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_optional_bytes")]
    pub memory_used: Option<Bytes>,
    /// Memory of the host that QEMU uses, without hugepages.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_optional_bytes")]
    pub memory_resident: Option<Bytes>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_optional_bytes")]
    pub disk_read_bytes: Option<Bytes>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_optional_bytes")]
    pub disk_written_bytes: Option<Bytes>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_reads: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_writes: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_optional_bytes")]
    pub network_received_bytes: Option<Bytes>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_optional_bytes")]
    pub network_sent_bytes: Option<Bytes>,
}

impl From<Option<v1::UsageFigures>> for FiguresView {
    fn from(wire: Option<v1::UsageFigures>) -> Self {
        let v1::UsageFigures {
            cpus,
            cpu_wait,
            memory_used_bytes,
            memory_resident_bytes,
            disk_read_bytes,
            disk_written_bytes,
            disk_reads,
            disk_writes,
            network_received_bytes,
            network_sent_bytes,
        } = wire.unwrap_or_default();
        Self {
            cpus,
            cpu_wait,
            memory_used: memory_used_bytes.map(Bytes),
            memory_resident: memory_resident_bytes.map(Bytes),
            disk_read_bytes: disk_read_bytes.map(Bytes),
            disk_written_bytes: disk_written_bytes.map(Bytes),
            disk_reads,
            disk_writes,
            network_received_bytes: network_received_bytes.map(Bytes),
            network_sent_bytes: network_sent_bytes.map(Bytes),
        }
    }
}

const VM_KIND: &str = "VmUsageHistory";
const HOST_KIND: &str = "HostUsageHistory";

/// The usage of a VM or a host over a span of time.
#[derive(Serialize, Debug, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct UsageHistoryView {
    api_version: &'static str,
    kind: &'static str,
    /// Empty for a host.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub project: String,
    pub name: String,
    #[serde(serialize_with = "serialize_time")]
    pub from: Timestamp,
    #[serde(serialize_with = "serialize_time")]
    pub until: Timestamp,
    pub step_ms: u64,
    pub cpus: u32,
    #[serde(serialize_with = "serialize_bytes")]
    pub memory: Bytes,
    /// Missing if there are no figures.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total: Option<StepView>,
    /// Only steps with figures.
    pub steps: Vec<StepView>,
    pub silent_hosts: Vec<SilentHostView>,
}

#[derive(Serialize, Debug, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct StepView {
    #[serde(serialize_with = "serialize_time")]
    pub start: Timestamp,
    /// Time within the step for which there are figures.
    pub covered_ms: u64,
    pub average: FiguresView,
    pub peak: FiguresView,
}

impl From<v1::UsagePoint> for StepView {
    fn from(wire: v1::UsagePoint) -> Self {
        let v1::UsagePoint { start_ms, covered_ms, average, peak } = wire;
        Self { start: Timestamp::from_millis(start_ms), covered_ms, average: average.into(), peak: peak.into() }
    }
}

/// A host whose figures are missing.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct SilentHostView {
    pub name: String,
    pub reason: String,
}

impl From<v1::SilentHost> for SilentHostView {
    fn from(v1::SilentHost { name, reason }: v1::SilentHost) -> Self {
        Self { name, reason }
    }
}

impl UsageHistoryView {
    pub fn of_vm(project: String, name: String, wire: v1::UsageHistory) -> Self {
        Self::new(VM_KIND, project, name, wire)
    }

    pub fn of_host(name: String, wire: v1::UsageHistory) -> Self {
        Self::new(HOST_KIND, String::new(), name, wire)
    }

    fn new(kind: &'static str, project: String, name: String, wire: v1::UsageHistory) -> Self {
        let v1::UsageHistory { from_ms, until_ms, step_ms, points, total, cpus, memory_bytes, silent_hosts } = wire;
        Self {
            api_version: API_VERSION,
            kind,
            project,
            name,
            from: Timestamp::from_millis(from_ms),
            until: Timestamp::from_millis(until_ms),
            step_ms,
            cpus,
            memory: Bytes(memory_bytes),
            total: total.map(StepView::from),
            steps: points.into_iter().map(StepView::from).collect(),
            silent_hosts: silent_hosts.into_iter().map(SilentHostView::from).collect(),
        }
    }

    pub fn is_of_host(&self) -> bool {
        self.kind == HOST_KIND
    }
}
