//! Current usage of VMs and hosts.

use berth_model::{Bytes, Timestamp};
use berth_proto::v1;
use serde::Serialize;

use super::usage::{FiguresView, SilentHostView};
use super::{API_VERSION, serialize_bytes, serialize_time};

/// Current usage of running VMs and their hosts.
#[derive(Serialize, Debug, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct CurrentUsageView {
    api_version: &'static str,
    kind: &'static str,
    /// Figure that determines the order of the VMs.
    pub order: String,
    /// Number of running VMs, including those that are not listed.
    pub vm_count: u32,
    pub vms: Vec<VmUsageView>,
    pub hosts: Vec<HostUsageView>,
    pub silent_hosts: Vec<SilentHostView>,
}

#[derive(Serialize, Debug, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct VmUsageView {
    pub project: String,
    pub name: String,
    pub uid: String,
    pub host: String,
    pub cpus: u32,
    #[serde(serialize_with = "serialize_bytes")]
    pub memory: Bytes,
    #[serde(serialize_with = "serialize_time")]
    pub at: Timestamp,
    pub usage: FiguresView,
}

#[derive(Serialize, Debug, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct HostUsageView {
    pub name: String,
    pub cpus: u32,
    #[serde(serialize_with = "serialize_bytes")]
    pub memory: Bytes,
    #[serde(serialize_with = "serialize_time")]
    pub at: Timestamp,
    pub usage: FiguresView,
}

impl From<v1::ListUsageResponse> for CurrentUsageView {
    fn from(wire: v1::ListUsageResponse) -> Self {
        let v1::ListUsageResponse { vms, vm_count, order, hosts, silent_hosts } = wire;
        let vm = |v1::VmUsage { project, name, uid, host, cpus, memory_bytes, at_ms, usage }| VmUsageView {
            project,
            name,
            uid,
            host,
            cpus,
            memory: Bytes(memory_bytes),
            at: Timestamp::from_millis(at_ms),
            usage: usage.into(),
        };
        let host = |v1::HostUsage { name, cpus, memory_bytes, at_ms, usage }| HostUsageView {
            name,
            cpus,
            memory: Bytes(memory_bytes),
            at: Timestamp::from_millis(at_ms),
            usage: usage.into(),
        };
        Self {
            api_version: API_VERSION,
            kind: "CurrentUsage",
            order: order_name(order),
            vm_count,
            vms: vms.into_iter().map(vm).collect(),
            hosts: hosts.into_iter().map(host).collect(),
            silent_hosts: silent_hosts.into_iter().map(SilentHostView::from).collect(),
        }
    }
}

/// The order of VMs, as on the command line.
fn order_name(number: i32) -> String {
    match v1::UsageOrder::try_from(number) {
        Ok(v1::UsageOrder::Cpu) => "cpu".into(),
        Ok(v1::UsageOrder::Memory) => "memory".into(),
        Ok(v1::UsageOrder::Disk) => "disk".into(),
        Ok(v1::UsageOrder::Network) => "network".into(),
        Ok(v1::UsageOrder::Unspecified) => "unspecified".into(),
        Err(_) => format!("value{number}"),
    }
}
