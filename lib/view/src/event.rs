//! Events of a VM or a host.

use berth_model::Timestamp;
use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, serialize_time};

/// The events of an object, newest first.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct EventsView {
    api_version: &'static str,
    kind: &'static str,
    revision: u64,
    /// Whether there are older events.
    pub more: bool,
    pub items: Vec<EventView>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct EventView {
    #[serde(serialize_with = "serialize_time")]
    pub at: Timestamp,
    revision: u64,
    pub reason: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    pub actor: String,
}

impl From<v1::ListVmEventsResponse> for EventsView {
    fn from(wire: v1::ListVmEventsResponse) -> Self {
        let v1::ListVmEventsResponse { events, more, revision } = wire;
        Self::new("VmEventList", events, more, revision)
    }
}

impl From<v1::ListHostEventsResponse> for EventsView {
    fn from(wire: v1::ListHostEventsResponse) -> Self {
        let v1::ListHostEventsResponse { events, more, revision } = wire;
        Self::new("HostEventList", events, more, revision)
    }
}

impl EventsView {
    fn new(kind: &'static str, events: Vec<v1::VmEvent>, more: bool, revision: u64) -> Self {
        let event = |v1::VmEvent { at_ms, revision, reason, message, actor }| EventView {
            at: Timestamp::from_millis(at_ms),
            revision,
            reason,
            message,
            actor,
        };
        let items = events.into_iter().map(event).collect();
        Self { api_version: API_VERSION, kind, revision, more, items }
    }
}
