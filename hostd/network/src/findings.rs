//! What the service finds out while it runs, and the leader must hear.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::SystemTime;

use berth_model::Uid;
use berth_model::network::MacAddress;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// The addresses that this host must announce, each with the reason why it does not, or the empty text.
    pub announcements: BTreeMap<Uid, String>,
    /// The endpoints that fail their health check, by the UID of their load balancer.
    pub unhealthy_endpoints: BTreeMap<Uid, Vec<IpAddr>>,
    /// When a NIC of this host has last announced a shared address.
    pub claims: BTreeMap<(IpAddr, MacAddress), SystemTime>,
}
