//! Drains, their plans, and disruption budgets.

use berth_model::Timestamp;
use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, MetaView, enum_name, serialize_time};
use crate::spec::BudgetSpec;

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct DrainView {
    api_version: &'static str,
    kind: &'static str,
    /// Has the name of the host.
    pub metadata: MetaView,
    pub spec: DrainSpecView,
    pub status: DrainStatusView,
}

#[derive(Serialize, Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrainSpecView {
    #[serde(serialize_with = "serialize_time")]
    pub deadline: Timestamp,
    /// Whether it covers only VMs that were evicted one by one.
    pub partial: bool,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct DrainStatusView {
    pub state: String,
    #[serde(serialize_with = "serialize_time")]
    pub state_since: Timestamp,
    /// Number of VMs that have left the host or were stopped.
    pub evacuated: u32,
    pub remaining: Vec<DrainedVmView>,
    /// Why it is not done although no VM is left.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub waits_for: String,
    /// The stopped VMs that stay on the host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub staying: Vec<DrainedVmView>,
    /// Who keeps the host cordoned.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<String>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct DrainedVmView {
    /// The VM, as `project/name`.
    pub vm: String,
    /// None while it waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evacuation: Option<String>,
    pub attempts: u32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub waits_for: String,
}

fn evacuation_name(number: i32) -> Option<String> {
    (number != 0).then(|| enum_name::<v1::Evacuation>(number))
}

impl DrainView {
    pub fn is_running(&self) -> bool {
        self.status.state == "Running"
    }

    /// Whether only a rollout or a shutdown keeps the host cordoned, and will uncordon it.
    pub fn is_automatic(&self) -> bool {
        !self.status.owners.is_empty() && self.status.owners.iter().all(|owner| owner != "Operator")
    }
}

impl From<v1::Drain> for DrainView {
    fn from(wire: v1::Drain) -> Self {
        let v1::Drain {
            meta,
            deadline_at_ms,
            state,
            state_since_ms,
            remaining,
            evacuated,
            partial,
            waits_for,
            staying,
            owners,
        } = wire;
        let to_view = |v1::DrainedVm { project, name, evacuation, attempts, waits_for }| DrainedVmView {
            vm: format!("{project}/{name}"),
            evacuation: evacuation_name(evacuation),
            attempts,
            waits_for,
        };
        Self {
            api_version: API_VERSION,
            kind: "Drain",
            metadata: meta.into(),
            spec: DrainSpecView { deadline: Timestamp::from_millis(deadline_at_ms), partial },
            status: DrainStatusView {
                state: enum_name::<v1::DrainState>(state),
                state_since: Timestamp::from_millis(state_since_ms),
                evacuated,
                remaining: remaining.into_iter().map(to_view).collect(),
                staying: staying.into_iter().map(to_view).collect(),
                owners,
                waits_for,
            },
        }
    }
}

/// What a drain of a host would do.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct DrainPlanView {
    api_version: &'static str,
    kind: &'static str,
    pub host: String,
    /// In the order in which they would leave.
    pub vms: Vec<PlannedVmView>,
    pub duration_ms: u64,
    pub warnings: Vec<String>,
    pub endangers_majority: bool,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PlannedVmView {
    /// The VM, as `project/name`.
    pub vm: String,
    /// None: it cannot leave.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evacuation: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub target: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    pub duration_ms: u64,
}

impl DrainPlanView {
    pub fn new(host: String, wire: v1::DrainPlan) -> Self {
        let v1::DrainPlan { vms, duration_ms, warnings, endangers_majority } = wire;
        let to_view =
            |v1::PlannedEvacuation { project, name, evacuation, target, reason, duration_ms }| PlannedVmView {
                vm: format!("{project}/{name}"),
                evacuation: evacuation_name(evacuation),
                target,
                reason,
                duration_ms,
            };
        let vms = vms.into_iter().map(to_view).collect();
        Self { api_version: API_VERSION, kind: "DrainPlan", host, vms, duration_ms, warnings, endangers_majority }
    }

    /// Number of VMs that cannot leave.
    pub fn stuck_count(&self) -> usize {
        self.vms.iter().filter(|vm| vm.evacuation.is_none()).count()
    }
}

#[derive(Serialize, Debug, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct BudgetView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: BudgetSpec,
    /// None for an earlier state from the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<BudgetStatusView>,
}

#[derive(Serialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct BudgetStatusView {
    pub selected: u32,
    pub available: u32,
    pub disruptions_allowed: u32,
}

impl From<v1::DisruptionBudget> for BudgetView {
    fn from(v1::DisruptionBudget { meta, spec, status }: v1::DisruptionBudget) -> Self {
        let to_view = |v1::DisruptionBudgetStatus { selected, available, disruptions_allowed }| BudgetStatusView {
            selected,
            available,
            disruptions_allowed,
        };
        Self {
            api_version: API_VERSION,
            kind: "DisruptionBudget",
            metadata: meta.into(),
            spec: spec.unwrap_or_default().into(),
            status: status.map(to_view),
        }
    }
}
