//! Instance types.

use berth_model::Bytes;
use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, MetaView, serialize_bytes};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct InstanceTypeView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: InstanceTypeSpecView,
    pub built_in: bool,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct InstanceTypeSpecView {
    pub cpus: u32,
    #[serde(serialize_with = "serialize_bytes")]
    pub memory: Bytes,
}

impl From<v1::InstanceType> for InstanceTypeView {
    fn from(wire: v1::InstanceType) -> Self {
        let v1::InstanceType { meta, cpus, memory_bytes, built_in } = wire;
        Self {
            api_version: API_VERSION,
            kind: "InstanceType",
            metadata: meta.into(),
            spec: InstanceTypeSpecView { cpus, memory: Bytes(memory_bytes) },
            built_in,
        }
    }
}
