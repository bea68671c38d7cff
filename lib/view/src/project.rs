//! Projects.

use std::collections::BTreeMap;

use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, MetaView};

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
}

impl From<v1::Project> for ProjectView {
    fn from(wire: v1::Project) -> Self {
        let v1::Project { meta, quota, usage } = wire;
        Self { api_version: API_VERSION, kind: "Project", metadata: meta.into(), quota, usage }
    }
}
