//! Arguments of `berth network peer`, and the options of NICs.

use std::net::IpAddr;

use berth_model::network::NicOptions;
use berth_proto::v1;
use clap::Args;

use super::network_object::Settings;

#[derive(Args, Debug)]
pub(crate) struct PeerArgs {
    /// Address of the router; the sessions carry the routes of this IP version
    #[arg(long, value_name = "ADDRESS")]
    address: Option<IpAddr>,
    /// Autonomous system of the router
    #[arg(long, value_name = "NUMBER")]
    asn: Option<u32>,
    /// Autonomous system of the hosts
    #[arg(long, value_name = "NUMBER")]
    local_asn: Option<u32>,
    /// Selector of the hosts that have a session with it [default: all]
    #[arg(long = "on-hosts", value_name = "SELECTOR")]
    hosts: Option<String>,
    /// Secret with the password of the sessions; an empty text means none
    #[arg(long, value_name = "[PROJECT/]NAME")]
    password_secret: Option<String>,
    /// Use BFD, so that the router notices a dead host within a second
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    bfd: Option<bool>,
}

impl Settings<v1::BgpPeerSpec> for PeerArgs {
    fn put_into(self, spec: &mut v1::BgpPeerSpec) {
        let v1::BgpPeerSpec { address, asn, local_asn, hosts, password_secret, bfd } = std::mem::take(spec);
        *spec = v1::BgpPeerSpec {
            address: self.address.map_or(address, |address| address.to_string()),
            asn: self.asn.unwrap_or(asn),
            local_asn: self.local_asn.unwrap_or(local_asn),
            hosts: self.hosts.unwrap_or(hosts),
            password_secret: self.password_secret.unwrap_or(password_secret),
            bfd: self.bfd.unwrap_or(bfd),
        };
    }
}

#[derive(Clone, Args, Debug)]
#[group(id = "nic_options")]
pub(crate) struct NicOptionArgs {
    /// VLANs whose tagged frames the NIC may send and receive, such as 10,20-29, or none
    #[arg(long, value_name = "VLANS")]
    trunk: Option<String>,
    /// Further MAC addresses that it may use, with any IP address, or none
    #[arg(long, value_name = "ADDRESSES")]
    further_macs: Option<String>,
    /// Let it answer DHCP and send router advertisements
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    serve_dhcp: Option<bool>,
    /// Pull its cable, or plug it in again
    #[arg(long, value_name = "STATE", value_parser = ["up", "down"], ignore_case = true)]
    link: Option<String>,
    /// Limit for each direction, such as 100Mbit, or none
    #[arg(long, value_name = "RATE")]
    rate: Option<String>,
    /// Limit for the connections that the guest opens and its host tracks, or none
    #[arg(long, value_name = "COUNT")]
    max_connections: Option<String>,
}

impl NicOptionArgs {
    /// None stands for a NIC without options.
    pub(crate) fn applied_to(self, current: Option<NicOptions>) -> Result<Option<NicOptions>, String> {
        let Self { trunk, further_macs, serve_dhcp, link, rate, max_connections } = self;
        let mut options = current.unwrap_or_default();
        for (key, value) in [
            ("trunk", trunk),
            ("further-macs", further_macs),
            ("serve-dhcp", serve_dhcp.map(|is_on| is_on.to_string())),
            ("link", link),
            ("rate", rate),
            ("max-connections", max_connections),
        ] {
            if let Some(value) = value {
                options.set(key, &value).map_err(|reason| format!("--{key}: {reason}"))?;
            }
        }
        Ok((options != NicOptions::default()).then_some(options))
    }
}
