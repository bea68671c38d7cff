//! Secrets.

use berth_model::Bytes;
use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, MetaView, serialize_bytes};

/// A secret without its content.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SecretView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    #[serde(serialize_with = "serialize_bytes")]
    pub size: Bytes,
}

impl From<v1::Secret> for SecretView {
    fn from(wire: v1::Secret) -> Self {
        let v1::Secret { meta, size_bytes } = wire;
        Self { api_version: API_VERSION, kind: "Secret", metadata: meta.into(), size: Bytes(size_bytes) }
    }
}
