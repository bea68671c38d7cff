//! `berth host`.

pub(super) mod bmc;
pub(super) mod capacity;
pub(super) mod confirm_dead;
pub(super) mod drain;
pub(super) mod events;
pub(super) mod list;
pub(super) mod orphans;
pub(super) mod recall;
pub(super) mod remove;
pub(super) mod show;
pub(super) mod update;

use crate::client::Channel;
use berth_proto::v1::host_service_client::HostServiceClient;

use crate::client::MAX_RESPONSE_BYTES;

pub(super) fn service_client(channel: Channel) -> HostServiceClient<Channel> {
    HostServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}
