//! The settings for updates, rollouts and their plans.

use berth_model::Timestamp;
use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, MetaView, enum_name, serialize_optional_time};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct UpdatesView {
    api_version: &'static str,
    kind: &'static str,
    pub settings: UpdateSettingsView,
    /// Why the source offers nothing.
    pub problem: String,
    pub available: String,
    pub versions: Vec<KnownVersionView>,
    pub rollout: Option<RolloutView>,
    pub outdated_vm_count: u32,
    pub outdated_vms: Vec<OutdatedVmView>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct UpdateSettingsView {
    pub source: String,
    pub publisher_key: String,
    pub proxy: String,
    pub channel: String,
    pub automatic: bool,
    pub window: String,
    pub batch_size: u32,
    pub machine_timeout_ms: u64,
    pub renew_vms: bool,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct KnownVersionView {
    pub version: String,
    pub offered: bool,
    #[serde(serialize_with = "serialize_optional_time")]
    pub offered_from: Option<Timestamp>,
    pub withdrawn: bool,
    pub hosts: u32,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct OutdatedVmView {
    /// The VM, as `project/name`.
    pub vm: String,
    pub reason: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RolloutView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub version: String,
    pub rollback: bool,
    pub state: String,
    pub message: String,
    pub can_roll_back: bool,
    pub can_resume: bool,
    pub machines: Vec<RolloutMachineView>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RolloutMachineView {
    pub name: String,
    /// `host`, `controller` or `both`.
    pub role: &'static str,
    pub batch: u32,
    pub previous_version: String,
    pub stage: String,
    pub message: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RolloutPlanView {
    api_version: &'static str,
    kind: &'static str,
    pub version: String,
    pub machines: Vec<RolloutMachineView>,
    pub duration_ms: u64,
    pub warnings: Vec<String>,
    /// None unless the maintenance window is closed.
    #[serde(serialize_with = "serialize_optional_time")]
    pub window_opens_at: Option<Timestamp>,
}

impl From<v1::UpdatesAnswer> for UpdatesView {
    fn from(wire: v1::UpdatesAnswer) -> Self {
        let v1::UpdatesAnswer {
            settings,
            checking: _,
            problem,
            available,
            versions,
            rollout,
            outdated_vm_count,
            outdated_vms,
            revision: _,
            request_id: _,
        } = wire;
        let to_version = |v1::KnownVersion { version, offered, offered_from_ms, withdrawn, hosts }| {
            let offered_from = offered_from_ms.map(Timestamp::from_millis);
            KnownVersionView { version, offered, offered_from, withdrawn, hosts }
        };
        let to_vm =
            |v1::OutdatedVm { project, name, reason }| OutdatedVmView { vm: format!("{project}/{name}"), reason };
        Self {
            api_version: API_VERSION,
            kind: "Updates",
            settings: settings.unwrap_or_default().into(),
            problem,
            available,
            versions: versions.into_iter().map(to_version).collect(),
            rollout: rollout.map(Into::into),
            outdated_vm_count,
            outdated_vms: outdated_vms.into_iter().map(to_vm).collect(),
        }
    }
}

impl From<v1::UpdateSettings> for UpdateSettingsView {
    fn from(wire: v1::UpdateSettings) -> Self {
        let v1::UpdateSettings {
            source,
            key,
            proxy,
            channel,
            automatic,
            window,
            batch_size,
            machine_timeout_ms,
            renew_vms,
        } = wire;
        Self {
            source: source.unwrap_or_default(),
            publisher_key: key.unwrap_or_default(),
            proxy: proxy.unwrap_or_default(),
            channel: channel.unwrap_or_default(),
            automatic: automatic.unwrap_or_default(),
            window: window.unwrap_or_default(),
            batch_size: batch_size.unwrap_or_default(),
            machine_timeout_ms: machine_timeout_ms.unwrap_or_default(),
            renew_vms: renew_vms.unwrap_or_default(),
        }
    }
}

impl From<v1::Rollout> for RolloutView {
    fn from(wire: v1::Rollout) -> Self {
        let v1::Rollout { meta, version, rollback, state, message, machines, can_roll_back, can_resume } = wire;
        Self {
            api_version: API_VERSION,
            kind: "Rollout",
            metadata: meta.into(),
            version,
            rollback,
            state: enum_name::<v1::RolloutState>(state),
            message,
            can_roll_back,
            can_resume,
            machines: machines.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<v1::RolloutMachine> for RolloutMachineView {
    fn from(wire: v1::RolloutMachine) -> Self {
        let v1::RolloutMachine { name, host, controller, batch, previous_version, stage, message } = wire;
        let role = match (host, controller) {
            (true, true) => "both",
            (true, false) => "host",
            (false, _) => "controller",
        };
        Self { name, role, batch, previous_version, stage: enum_name::<v1::MachineStage>(stage), message }
    }
}

impl From<v1::RolloutPlan> for RolloutPlanView {
    fn from(v1::RolloutPlan { version, machines, duration_ms, warnings, window_opens_at_ms }: v1::RolloutPlan) -> Self {
        let machines = machines.into_iter().map(Into::into).collect();
        let window_opens_at = window_opens_at_ms.map(Timestamp::from_millis);
        Self {
            api_version: API_VERSION,
            kind: "RolloutPlan",
            version,
            machines,
            duration_ms,
            warnings,
            window_opens_at,
        }
    }
}
