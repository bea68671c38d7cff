//! Computes the commands that turn the running configuration of FRR's `bgpd` into Berth's: a pure function.
//!
//! Berth redistributes nothing and accepts nothing, so FRR can only announce the addresses that are named here.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;

use berth_model::network::{BgpSession, HostPeer};
use ipnet::IpNet;

use super::routes::{Rank, Routes};

/// Also tells Berth's configuration from that of an operator.
const DENY_ALL: &str = "route-map berth-nothing deny 1";
/// Routers of different racks compare only the lengths of paths. A path from another rack is two longer.
const PREPENDS_PER_RANK: usize = 3;

/// What matters of a running configuration.
#[derive(Default, Debug)]
pub(super) struct Running<'a> {
    /// Its first line, unless there is none.
    router: Option<&'a str>,
    is_of_berth: bool,
    lines: BTreeSet<&'a str>,
    neighbours: BTreeSet<IpAddr>,
    networks: BTreeSet<IpNet>,
}

impl<'a> Running<'a> {
    pub(super) fn parse(text: &'a str) -> Self {
        let (mut running, mut is_in_other_instance) = (Self::default(), false);
        for line in text.lines() {
            // An instance in a VRF or a view is an operator's. Its lines are indented.
            if !line.starts_with(' ') {
                is_in_other_instance =
                    line.starts_with("router bgp ") && (line.contains(" vrf ") || line.contains(" view "));
            }
            running.lines.extend((!is_in_other_instance).then(|| line.trim()));
        }
        running.is_of_berth = running.lines.contains(DENY_ALL);
        for line in &running.lines {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["router", "bgp", ..] => running.router = Some(line),
                ["neighbor", address, ..] => running.neighbours.extend(address.parse::<IpAddr>()),
                ["network", subnet, ..] => running.networks.extend(subnet.parse::<IpNet>()),
                _ => {}
            }
        }
        running
    }

    pub(super) const fn is_foreign(&self) -> bool {
        self.router.is_some() && !self.is_of_berth
    }

    /// Groups of commands. The failure of one, such as a peer that FRR refuses, must not hold up the others.
    pub(super) fn changes(
        &self,
        peers: &BTreeMap<IpAddr, &HostPeer>,
        routes: &Routes,
    ) -> Vec<(Option<IpAddr>, String)> {
        let removal = self.router.map_or_default(|router| format!("no {router}\n"));
        // Each new number would end all sessions.
        let has_number = |peer: &&&HostPeer| self.router == Some(&format!("router bgp {}", peer.session.local_asn));
        let kept = peers.values().find(has_number);
        let Some(first) = kept.or_else(|| peers.values().next()) else {
            return Vec::from_iter(self.is_of_berth.then(|| (None, format!("{removal}no route-map berth-nothing"))));
        };
        let (asn, identity) = (first.session.local_asn, format!("bgp router-id {}", first.router_id));
        if kept.is_some() && self.lines.contains(identity.as_str()) {
            return self.changes_within(asn, peers, routes);
        }
        let ranks =
            Rank::ALL.map(|rank| format!("route-map berth-{0} permit 1\nset metric {0}\nexit\n", rank as u8)).concat();
        let start = format!(
            "{removal}bgp route-map delay-timer 1\n{DENY_ALL}\nexit\n{ranks}router bgp {asn}
            no bgp default ipv4-unicast
            no bgp network import-check
            {identity}"
        );
        [vec![(None, start)], Self::default().changes_within(asn, peers, routes)].concat()
    }

    fn changes_within(
        &self,
        asn: u32,
        peers: &BTreeMap<IpAddr, &HostPeer>,
        routes: &Routes,
    ) -> Vec<(Option<IpAddr>, String)> {
        let mut lines = Vec::new();
        for (address, rank) in routes {
            let line = format!("network {} route-map berth-{}", IpNet::from(*address), *rank as u8);
            lines.extend((!self.lines.contains(line.as_str())).then(|| in_family(*address, &line)));
        }
        let is_wanted = |subnet: &IpNet| routes.contains_key(&subnet.addr()) && *subnet == subnet.addr().into();
        for subnet in self.networks.iter().filter(|subnet| !is_wanted(subnet)) {
            lines.push(in_family(subnet.addr(), &format!("no network {subnet}")));
        }
        let is_current = |peer: &HostPeer| self.lines.contains(seal(peer).as_str());
        let outdated = self.neighbours.iter().filter(|address| peers.get(address).is_none_or(|peer| !is_current(peer)));
        lines.extend(outdated.map(|address| format!("no neighbor {address}")));
        let common = (!lines.is_empty()).then(|| (None, format!("router bgp {asn}\n{}", lines.join("\n"))));
        let added = peers.iter().filter(|(_, peer)| !is_current(peer));
        common.into_iter().chain(added.map(|(address, peer)| (Some(*address), neighbour(asn, peer)))).collect()
    }
}

fn in_family(address: IpAddr, lines: &str) -> String {
    format!("address-family ipv{} unicast\n{lines}\nexit-address-family", if address.is_ipv4() { 4 } else { 6 })
}

/// The last line of a neighbour. FRR shows the others in words of its own.
fn seal(peer: &HostPeer) -> String {
    let mut hasher = DefaultHasher::new();
    (peer.session, peer.password.as_ref().map(|data| &data.0)).hash(&mut hasher);
    format!("neighbor {} description berth-{:016x}", peer.session.address, hasher.finish())
}

fn neighbour(router_asn: u32, peer: &HostPeer) -> String {
    let BgpSession { address, asn, local_asn, has_bfd } = peer.session;
    let mut lines = Vec::new();
    for (position, rank) in Rank::ALL.into_iter().enumerate() {
        lines.push(format!("route-map berth-as{local_asn} permit {0}\nmatch metric {0}", rank as u8));
        let path = format!(" {local_asn}").repeat(position * PREPENDS_PER_RANK);
        lines.extend((position > 0).then(|| format!("set as-path prepend{path}")));
        lines.push("exit".into());
    }
    // After an attempt with half of the settings, a router may refuse the next for minutes.
    let mut settings =
        vec![format!("remote-as {asn}"), "shutdown".into(), "timers 3 9".into(), "timers connect 5".into()];
    settings.extend((local_asn != router_asn).then(|| format!("local-as {local_asn} no-prepend replace-as")));
    let password = peer.password.as_ref().and_then(|data| BgpSession::parse_password(&data.0).ok());
    settings.extend(password.map(|password| format!("password {password}")));
    settings.extend(has_bfd.then(|| "bfd".into()));
    // Within one system, routers compare the metrics, and would take their own number for a loop.
    let outward = (asn != local_asn).then(|| format!("route-map berth-as{local_asn} out"));
    let of_family = outward.into_iter().chain(["route-map berth-nothing in".into(), "activate".into()]).collect();
    let [settings, of_family] = [settings, of_family].map(|settings| {
        settings.iter().map(|setting| format!("neighbor {address} {setting}")).collect::<Vec<_>>().join("\n")
    });
    lines.extend([format!("router bgp {router_asn}"), settings, in_family(address, &of_family)]);
    lines.extend([format!("no neighbor {address} shutdown"), seal(peer)]);
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_are_sent() {
        let (address, served) = ("192.0.2.1".parse().unwrap(), "198.51.100.1".parse().unwrap());
        let peer = HostPeer {
            uid: berth_model::Uid::from_bits(1),
            generation: berth_model::Generation(1),
            session: BgpSession { address, asn: 65000, local_asn: 65001, has_bfd: true },
            password: None,
            router_id: [192, 0, 2, 2].into(),
        };
        let (peers, routes) = ([(address, &peer)].into(), [(served, Rank::Serving)].into());
        let texts = |running: &str, routes| -> Vec<_> {
            Running::parse(running).changes(&peers, routes).into_iter().map(|(_, commands)| commands).collect()
        };
        let (running, none) = (texts("", &routes).join("\n"), Routes::new());
        assert_eq!(texts(&running, &routes), [""; 0]);
        assert!(
            matches!(&texts(&running, &none)[..], [one] if one.contains("no network 198.51.100.1/32") && !one.contains("neighbor"))
        );
        let with_vrf = format!("{running}\nrouter bgp 65001 vrf storage\n neighbor 10.0.0.9 remote-as 7\nexit");
        assert_eq!(texts(&with_vrf, &routes), [""; 0]);
        assert!(!Running::parse(&running).is_foreign() && Running::parse("router bgp 7").is_foreign());
    }
}
