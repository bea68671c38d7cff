//! Capacity: placement explanations, free capacity, effects of the loss of a host, and proposals.

use berth_model::{Bytes, Timestamp};
use berth_proto::v1;
use serde::Serialize;

use super::migration::ForecastView;
use super::{API_VERSION, page_size_name, serialize_bytes, serialize_time};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ExplanationView {
    api_version: &'static str,
    kind: &'static str,
    pub vm: String,
    /// Current host; empty if the VM is not placed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub placed_on: String,
    /// Host that would be chosen now; empty if none fits.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub chosen: String,
    pub looked_at: u32,
    pub hosts: Vec<HostResultView>,
    pub smallest_change: Vec<FieldChangeView>,
    /// Only for a VM that runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration: Option<ForecastView>,
    pub revision: u64,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct HostResultView {
    pub host: String,
    pub fits: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub rule: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub why: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub score: Vec<ScoreView>,
}

/// One value by which hosts are compared; less is better.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct ScoreView {
    pub name: String,
    pub value: i64,
}

/// A field of the spec, and how to change it so that the VM fits.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct FieldChangeView {
    pub field: String,
    pub advice: String,
}

impl ExplanationView {
    pub fn new(vm: String, placed_on: String, wire: v1::Explanation, revision: u64) -> Self {
        let v1::Explanation { looked_at, hosts, chosen, smallest_change } = wire;
        let verdict = |v1::HostVerdict { host, fits, rule, why, score }| HostResultView {
            host,
            fits,
            rule,
            why,
            score: score.into_iter().map(|v1::ScoreField { name, value }| ScoreView { name, value }).collect(),
        };
        Self {
            api_version: API_VERSION,
            kind: "Explanation",
            vm,
            placed_on,
            chosen,
            looked_at,
            hosts: hosts.into_iter().map(verdict).collect(),
            smallest_change: smallest_change
                .into_iter()
                .map(|v1::FieldChange { field, advice }| FieldChangeView { field, advice })
                .collect(),
            migration: None,
            revision,
        }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CapacityView {
    api_version: &'static str,
    kind: &'static str,
    pub count: u64,
    /// Whether counting stopped at a limit.
    pub at_least: bool,
    pub hosts: Vec<HostCountView>,
    pub refusals: Vec<super::vm::RefusalView>,
    pub revision: u64,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct HostCountView {
    pub host: String,
    pub count: u64,
}

impl From<v1::GetCapacityResponse> for CapacityView {
    fn from(wire: v1::GetCapacityResponse) -> Self {
        let v1::GetCapacityResponse { count, hosts, refusals, at_least, revision } = wire;
        Self {
            api_version: API_VERSION,
            kind: "Capacity",
            count,
            at_least,
            hosts: hosts.into_iter().map(|v1::HostRoom { host, count }| HostCountView { host, count }).collect(),
            refusals: refusals
                .into_iter()
                .map(|v1::HostRefusal { host, why }| super::vm::RefusalView { host, why })
                .collect(),
            revision,
        }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SurvivalView {
    api_version: &'static str,
    kind: &'static str,
    pub survives: bool,
    pub hosts: Vec<HostLossView>,
    pub revision: u64,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct HostLossView {
    pub host: String,
    pub vms: u32,
    /// VMs that no other host could take.
    pub stranded: u32,
    /// The first of these VMs, as `project/name`.
    pub first: Vec<String>,
}

impl From<v1::GetSurvivalResponse> for SurvivalView {
    fn from(wire: v1::GetSurvivalResponse) -> Self {
        let v1::GetSurvivalResponse { survives, hosts, revision } = wire;
        let loss = |v1::HostLoss { host, vms, stranded, first }| HostLossView {
            host,
            vms,
            stranded,
            first: first.into_iter().map(|v1::Stranded { project, name }| format!("{project}/{name}")).collect(),
        };
        let hosts = hosts.into_iter().map(loss).collect();
        Self { api_version: API_VERSION, kind: "Survival", survives, hosts, revision }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct ProposalView {
    pub vm: String,
    pub uid: String,
    pub from: String,
    pub to: String,
    pub why: String,
    #[serde(serialize_with = "serialize_time")]
    pub since: Timestamp,
}

impl From<v1::Proposal> for ProposalView {
    fn from(wire: v1::Proposal) -> Self {
        let v1::Proposal { vm, project, name, from, to, why, since_ms } = wire;
        let since = Timestamp::from_millis(since_ms);
        Self { vm: format!("{project}/{name}"), uid: vm, from, to, why, since }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct HostCapacityView {
    pub host: String,
    pub takes: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub why_not: String,
    pub vms: u32,
    pub nodes: Vec<NodeCapacityView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub threads: Vec<ThreadUseView>,
    /// Thousandths of a CPU thread.
    pub shared_cpu_booked: u64,
    /// Thousandths of a CPU thread.
    pub shared_cpu_total: u64,
    #[serde(serialize_with = "serialize_bytes")]
    pub ordinary_memory_total: Bytes,
    #[serde(serialize_with = "serialize_bytes")]
    pub ordinary_memory_booked: Bytes,
    pub devices_total: u32,
    pub devices_booked: u32,
    pub scattered_percent: u32,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct NodeCapacityView {
    pub node: u32,
    pub threads_total: u32,
    pub threads_reserved: u32,
    pub threads_booked: u32,
    pub threads_on_free_cores: u32,
    pub pages: Vec<PageCapacityView>,
}

impl NodeCapacityView {
    /// Threads that are neither booked nor reserved for the host.
    pub const fn threads_free(&self) -> u32 {
        self.threads_total.saturating_sub(self.threads_reserved).saturating_sub(self.threads_booked)
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PageCapacityView {
    pub page_size: String,
    pub total: u64,
    pub booked: u64,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct ThreadUseView {
    pub thread: u32,
    pub core: u32,
    pub cache: u32,
    pub node: u32,
    pub socket: u32,
    pub role: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub vm: String,
}

impl From<v1::HostRoomInDetail> for HostCapacityView {
    fn from(wire: v1::HostRoomInDetail) -> Self {
        let v1::HostRoomInDetail {
            host,
            takes,
            why_not,
            vms,
            nodes,
            threads,
            shared_cpu_booked,
            shared_cpu_total,
            ordinary_bytes_total,
            ordinary_bytes_booked,
            devices_total,
            devices_booked,
            scattered_percent,
        } = wire;
        let page =
            |v1::PageRoom { page, total, booked }| PageCapacityView { page_size: page_size_name(page), total, booked };
        let node = |node: v1::NodeRoom| {
            let v1::NodeRoom { node, threads_total, threads_reserved, threads_booked, threads_on_free_cores, pages } =
                node;
            let pages = pages.into_iter().map(page).collect();
            NodeCapacityView { node, threads_total, threads_reserved, threads_booked, threads_on_free_cores, pages }
        };
        let thread = |one: v1::ThreadRoom| {
            let role = thread_role_name(one.role);
            let v1::ThreadRoom { thread, core, cache, node, socket, role: _, called } = one;
            ThreadUseView { thread, core, cache, node, socket, role, vm: called }
        };
        Self {
            host,
            takes,
            why_not,
            vms,
            nodes: nodes.into_iter().map(node).collect(),
            threads: threads.into_iter().map(thread).collect(),
            shared_cpu_booked,
            shared_cpu_total,
            ordinary_memory_total: Bytes(ordinary_bytes_total),
            ordinary_memory_booked: Bytes(ordinary_bytes_booked),
            devices_total,
            devices_booked,
            scattered_percent,
        }
    }
}

/// The use of a thread, as one word.
pub fn thread_role_name(number: i32) -> String {
    match v1::ThreadRole::try_from(number) {
        Ok(v1::ThreadRole::Unspecified) => "free".into(),
        Ok(v1::ThreadRole::Vcpu) => "vcpu".into(),
        Ok(v1::ThreadRole::Dedicated) => "dedicated".into(),
        Ok(v1::ThreadRole::Idle) => "idle".into(),
        Ok(v1::ThreadRole::Held) => "held".into(),
        Ok(v1::ThreadRole::Reserved) => "reserved".into(),
        Err(_) => format!("value{number}"),
    }
}
