//! Listens in a provider network: which addresses its guests use, and whether its router or DHCP server answers.
//!
//! The host has no address there, so its kernel knows neither.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use berth_hostsys::tap::{BpfInstruction, frame_socket};
use berth_model::NetworkUid;
use berth_model::network::{Addressing, MacAddress};
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};

use crate::announce::frames::{self as neighbour, NeighbourFrame};
use crate::frames::{self, GUEST_REQUEST_FILTER, GuestRequest};
use crate::guests::{NetworkGuests, Networks};
use crate::names::{TAP_PREFIX, bridge_name};
use crate::netlink::Netlink;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A router that was heard is not asked for so long.
const QUIET_TIME: Duration = Duration::from_secs(60);
/// A DHCP server takes up to three seconds to test an address.
const PATIENCE: Duration = Duration::from_secs(8);
/// Of each IP version. A further one replaces the one that was heard longest ago.
const MAX_ADDRESSES_PER_NIC: usize = 4;

pub(crate) type Watched = BTreeMap<NetworkUid, Sightings>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Sightings {
    /// The latest is the last.
    pub(crate) addresses: Vec<(MacAddress, IpAddr)>,
    /// The first and the latest question since the last answer from outside.
    unanswered: Option<[Instant; 2]>,
    answered_at: Option<Instant>,
}

impl Sightings {
    fn note_question(&mut self, now: Instant) {
        self.unanswered.get_or_insert([now; 2])[1] = now;
    }

    const fn note_answer(&mut self, now: Instant) {
        (self.unanswered, self.answered_at) = (None, Some(now));
    }

    fn hear(&mut self, guests: &NetworkGuests, NeighbourFrame { mac, sender, .. }: NeighbourFrame, now: Instant) {
        if guests.network.spec.assigns_addresses() && sender == guests.network.spec.gateway_v4() {
            self.note_answer(now);
        }
        self.addresses.retain(|(_, address)| *address != sender);
        if guests.by_mac(mac).is_some() && !sender.is_unspecified() {
            let is_alike = |(own, address): &(MacAddress, IpAddr)| *own == mac && address.is_ipv4() == sender.is_ipv4();
            if self.addresses.iter().filter(|seen| is_alike(seen)).count() >= MAX_ADDRESSES_PER_NIC
                && let Some(oldest) = self.addresses.iter().position(is_alike)
            {
                self.addresses.remove(oldest);
            }
            self.addresses.push((mac, sender));
        }
    }

    /// Answers of the server do not reach the host, but a client that goes on to a request has had one.
    fn hear_dhcp(&mut self, mac: MacAddress, message: &[u8], now: Instant) {
        const OPTIONS_OFFSET: usize = 240;
        const DISCOVERY: [u8; 3] = [53, 1, 1];
        if message.get(OPTIONS_OFFSET..).unwrap_or_default().windows(3).any(|option| option == DISCOVERY) {
            self.addresses.retain(|(own, address)| *own != mac || address.is_ipv6());
            self.note_question(now);
        } else {
            self.note_answer(now);
        }
    }

    pub(crate) fn problem(&self, guests: &NetworkGuests) -> Option<String> {
        self.unanswered.filter(|[first, latest]| *latest - *first >= PATIENCE)?;
        let provider = guests.network.spec.provider()?;
        let what = match provider.addressing {
            Addressing::Range { gateway, .. } => format!("the gateway {gateway} does not answer"),
            Addressing::Dhcp | Addressing::None => "no DHCP server answers the guests".into(),
        };
        let vlan = provider.vlan.map_or_default(|vlan| format!("VLAN {vlan} of "));
        let (bridge, interface) = (bridge_name(guests.network.number), &provider.interface);
        Some(format!("{bridge}: {what} on {vlan}{interface}; check it, the VLAN and the port of the switch"))
    }
}

/// Runs until a socket fails or the network is gone.
pub(crate) async fn run(
    initial: &NetworkGuests,
    networks: &watch::Receiver<Networks>,
    watched: &watch::Sender<Watched>,
) -> io::Result<()> {
    let (uid, bridge, spec) = (initial.network.uid, initial.bridge_index, &initial.network.spec);
    let uses_dhcp = spec.provider().is_some_and(|provider| provider.addressing == Addressing::Dhcp);
    // A `UdpSocket` works for any socket that uses `recv` and `send`.
    let open = |filter: &[BpfInstruction]| UdpSocket::from_std(frame_socket(bridge, filter)?.into());
    let (neighbours, requests) = (open(&neighbour::FILTER)?, open(&GUEST_REQUEST_FILTER)?);
    let (mut frame, mut request) = ([0; 256], [0; frames::MAX_FRAME_BYTES]);
    let (mut sightings, mut ticks) = (Sightings::default(), interval(PROBE_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let current = || networks.borrow().get(&uid).map(Arc::clone).ok_or(io::ErrorKind::NotFound);
    loop {
        tokio::select! {
            length = neighbours.recv(&mut frame) => {
                if let Some(frame) = neighbour::parse_neighbour_frame(&frame[..length?]) {
                    sightings.hear(&*current()?, frame, Instant::now());
                }
            }
            length = requests.recv(&mut request), if uses_dhcp => {
                if let Some((mac, GuestRequest::Dhcp(message))) = frames::parse_request(&request[..length?])
                    && current()?.by_mac(mac).is_some()
                {
                    sightings.hear_dhcp(mac, message, Instant::now());
                }
            }
            _ = ticks.tick() => {
                let is_due = spec.assigns_addresses() && sightings.answered_at.is_none_or(|at| at.elapsed() > QUIET_TIME);
                if is_due && let Some(mac) = spawn_blocking(move || uplink_mac(bridge)).await? {
                    sightings.note_question(Instant::now());
                    _ = neighbours.send(&neighbour::probe(mac, spec.gateway_v4())).await;
                }
                let guests = current()?;
                sightings.addresses.retain(|(mac, _)| guests.by_mac(*mac).is_some());
                watched.send_modify(|all| drop(all.insert(uid, sightings.clone())));
            }
        }
    }
}

/// The bridge itself has the same address on every host.
fn uplink_mac(bridge: u32) -> Option<MacAddress> {
    let links = Netlink::open().and_then(|mut netlink| netlink.links()).ok()?;
    links.iter().find(|link| link.bridge_index == Some(bridge) && !link.name.starts_with(TAP_PREFIX))?.mac
}
