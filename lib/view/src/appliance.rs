//! A machine that runs the system image.

use berth_proto::v1;
use serde::Serialize;

use crate::API_VERSION;

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ApplianceView {
    pub api_version: &'static str,
    pub kind: &'static str,
    pub settings: String,
    pub ports: Vec<PortView>,
    pub addresses: Vec<String>,
    pub disks: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<MirrorView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trial: Option<TrialView>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct PortView {
    pub name: String,
    pub mac: String,
    pub connected: bool,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct MirrorView {
    pub disks: Vec<String>,
    pub problem: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct TrialView {
    pub id: String,
    pub applied: bool,
    pub confirmed: bool,
    pub undone_because: String,
}

impl From<v1::Appliance> for ApplianceView {
    fn from(v1::Appliance { settings, ports, addresses, disks, mirror, trial }: v1::Appliance) -> Self {
        let port = |v1::AppliancePort { name, mac, connected }| PortView { name, mac, connected };
        Self {
            api_version: API_VERSION,
            kind: "Appliance",
            settings,
            ports: ports.into_iter().map(port).collect(),
            addresses,
            disks,
            mirror: mirror.map(|v1::SystemMirror { disks, problem }| MirrorView { disks, problem }),
            trial: trial.map(|v1::SettingsTrial { id, applied, confirmed, undone_because }| TrialView {
                id,
                applied,
                confirmed,
                undone_because,
            }),
        }
    }
}
