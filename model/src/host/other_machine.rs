//! A machine that has the identity of a host, but is not the one from which that host has reported.

use serde::{Deserialize, Serialize};

use crate::{BootId, Name};

/// It has a copy of the host's disk, or the host has got another mainboard. The leader gives it no session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OtherMachine {
    /// `address:port` of its daemon.
    pub address: String,
    pub boot: BootId,
    pub machine_uuid: Option<String>,
    /// Whether the host has sent heartbeats while this machine tried to connect, which proves that there are two.
    pub is_copy: bool,
}

impl OtherMachine {
    /// The label of a host by which an operator lets another machine take its place. The value is a boot ID, so that it
    /// names one machine even where UUIDs are equal or missing, and is of no use for a later copy.
    pub const ACCEPT_LABEL: &str = "berth/accept-boot";

    /// What has happened and what to do, for people.
    pub fn describe(&self, host: &Name) -> String {
        let Self { address, boot: BootId(boot), machine_uuid, is_copy } = self;
        let uuid = machine_uuid.as_ref().map_or_default(|uuid| format!(" with the UUID {uuid}"));
        let cause = if *is_copy {
            "Both have run at the same time, so it has a copy of the host's disk: switch it off"
        } else {
            "If it has a copy of the host's disk, switch it off"
        };
        format!(
            "another machine at {address}{uuid} claims to be host {host}, and may start nothing. {cause}. If it replaces \
             the host, and the former machine is off for good, run 'berth host update {host} --label {}={boot}'",
            Self::ACCEPT_LABEL
        )
    }
}
