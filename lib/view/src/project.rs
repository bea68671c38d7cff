//! Projects.

use std::collections::BTreeMap;

use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, MetaView};
use crate::spec::ProtectionWord;

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ProjectView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    /// Limits by resource, in its unit.
    pub quota: BTreeMap<String, u64>,
    /// Usage by resource, in its unit.
    pub usage: BTreeMap<String, u64>,
    /// If it is missing, new VMs are not protected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_protection: Option<ProtectionWord>,
}

impl From<v1::Project> for ProjectView {
    fn from(wire: v1::Project) -> Self {
        let v1::Project { meta, quota, usage, default_protection } = wire;
        let default_protection =
            ProtectionWord::from_wire(default_protection).filter(|word| *word != ProtectionWord::Off);
        Self { api_version: API_VERSION, kind: "Project", metadata: meta.into(), quota, usage, default_protection }
    }
}
