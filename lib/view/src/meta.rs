//! Metadata of objects.

use std::collections::BTreeMap;

use berth_model::Timestamp;
use berth_proto::v1;
use serde::Serialize;

use super::{serialize_optional_time, serialize_time};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct MetaView {
    pub name: String,
    pub project: String,
    pub uid: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub finalizers: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<OwnerView>,
    pub generation: u64,
    pub revision: u64,
    #[serde(serialize_with = "serialize_time")]
    pub created_at: Timestamp,
    #[serde(serialize_with = "serialize_optional_time", skip_serializing_if = "Option::is_none")]
    pub deleted_at: Option<Timestamp>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct OwnerView {
    pub kind: String,
    pub name: String,
    pub uid: String,
}

impl From<Option<v1::Meta>> for MetaView {
    fn from(wire: Option<v1::Meta>) -> Self {
        let v1::Meta {
            project,
            name,
            uid,
            labels,
            annotations,
            finalizers,
            owners,
            generation,
            created_at_ms,
            deleted_at_ms,
            revision,
        } = wire.unwrap_or_default();
        Self {
            name,
            project,
            uid,
            labels,
            annotations,
            finalizers,
            owners: owners.into_iter().map(|v1::OwnerRef { kind, name, uid }| OwnerView { kind, name, uid }).collect(),
            generation,
            revision,
            created_at: Timestamp::from_millis(created_at_ms),
            deleted_at: deleted_at_ms.map(Timestamp::from_millis),
        }
    }
}
