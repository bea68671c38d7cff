//! Derives from the reports of hosts whether objects are in force (invariant: Ready means verified).

use std::collections::BTreeMap;
use std::net::IpAddr;

use berth_model::network::{MacAddress, NetworkObject, NetworkObjectSpec, ObservedRules, SharedAddressSpec};
use berth_model::{Generation, Name, NetworkUid, Timestamp, Uid};
use berth_state::Cluster;
use berth_state::network_objects::NetworkCommand;

use super::compile::concerns;
use super::{Directories, HostReports, NeededAddresses};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostReport {
    /// For each network, the digest of the rules that the host has programmed and read back.
    pub rules_digests: BTreeMap<NetworkUid, u64>,
    /// Why it cannot program newer ones.
    pub problem: String,
    pub announcements: BTreeMap<Uid, AnnouncementReport>,
    pub claims: Vec<AddressClaim>,
    /// For WireGuard; empty if it has none.
    pub public_key: String,
    pub bgp: berth_model::network::BgpReport,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AnnouncementReport {
    /// Empty if the host announces the address.
    pub problem: String,
    pub unhealthy_endpoints: Vec<IpAddr>,
}

/// A guest has announced a shared address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AddressClaim {
    pub address: IpAddr,
    pub mac: MacAddress,
    /// By the clock of its host.
    pub at: Timestamp,
}

pub(super) fn decide(
    view: &Cluster,
    directories: &Directories,
    reports: &HostReports,
    needed: &NeededAddresses<'_>,
) -> Vec<NetworkCommand> {
    let (mut obstacles, mut old_hosts) = (BTreeMap::new(), BTreeMap::new());
    let mut commands = Vec::new();
    for (object, peer) in view.bgp_peers() {
        let observed = super::peers::observe(view, object, peer, reports);
        if observed != object.observed {
            commands.push(NetworkCommand::Observe { key: object.key(), uid: object.meta.uid, observed });
        }
    }
    for (key, object) in view.network_objects.iter().filter(|(key, _)| key.kind.is_in_project()) {
        if matches!(object.spec, NetworkObjectSpec::Policy(_)) && object.is_ready() {
            // A host may go back to an earlier release while it has VMs.
            let network = object.spec.network().and_then(|name| view.network_by_name(&key.project, name));
            let old_host = network.filter(|_| view.has_site_networks()).and_then(|network| {
                old_hosts.entry(network.uid()).or_insert_with(|| old_carrier(view, directories, network.uid())).clone()
            });
            if let Some(message) = old_host {
                let observed = ObservedRules { message, ..ObservedRules::default() };
                commands.push(NetworkCommand::Observe { key: key.clone(), uid: object.meta.uid, observed });
            }
            continue;
        }
        // The reports say nothing about an object that has changed since the directories were made.
        let identity = |object: &'_ NetworkObject| (object.meta.uid, object.meta.generation, object.assignment.clone());
        if directories.view.network_objects.get(key).is_none_or(|sent| identity(sent) != identity(object)) {
            continue;
        }
        let mut observed = object.observed.clone();
        if !object.is_ready() {
            let mut networks =
                view.networks_by_name(Some(&key.project), None).filter(|network| concerns(object, network));
            let obstacle = networks.find_map(|network| {
                let uid = network.uid();
                obstacles.entry(uid).or_insert_with(|| network_obstacle(view, directories, reports, uid)).clone()
            });
            observed.generation = if obstacle.is_none() { object.meta.generation } else { observed.generation };
            observed.message = obstacle.unwrap_or_default();
        }
        observe_announcer(view, object, reports, &mut observed);
        if let Some(found) = object.assignment.as_ref().and_then(|assignment| needed.find_in(assignment.address.into()))
        {
            let message = format!("no host announces {found}; create it again with another address");
            observed = ObservedRules { message, ..ObservedRules::default() };
        }
        if let NetworkObjectSpec::SharedAddress(shared) = &object.spec {
            observed.holder = latest_claim(view, shared, reports).or(observed.holder);
        }
        if observed != object.observed {
            commands.push(NetworkCommand::Observe { key: key.clone(), uid: object.meta.uid, observed });
        }
    }
    commands
}

/// Names a host that has guests in a provider network, and would apply no policy there.
fn old_carrier(view: &Cluster, directories: &Directories, uid: NetworkUid) -> Option<String> {
    let network = directories.get(uid).filter(|network| !network.directory.rules.network.spec.is_overlay())?;
    let is_old = |host: &&Name| view.host_by_name(host).is_some_and(|host| !host.inventory.has_release_0_4());
    network.carriers.iter().find(is_old).map(|host| format!("host {host} needs a newer release"))
}

/// The host that keeps the rules of a network from being in force. One with a problem is named before one that is only
/// slow, and those are not named at all: each new text would be a command in the log.
fn network_obstacle(
    view: &Cluster,
    directories: &Directories,
    reports: &HostReports,
    uid: NetworkUid,
) -> Option<String> {
    let network = directories.get(uid)?;
    if let Some(obstacle) = old_carrier(view, directories, uid) {
        return Some(obstacle);
    }
    let is_behind = |host: &&Name| {
        reports.get(*host).and_then(|report| report.rules_digests.get(&uid)) != Some(&network.rules_digest)
    };
    let mut behind = network.carriers.iter().filter(is_behind).peekable();
    behind.peek()?;
    let problem = behind.find_map(|host| match reports.get(host) {
        Some(report) => (!report.problem.is_empty()).then(|| format!("host {host}: {}", report.problem)),
        None if view.host_by_name(host).is_some_and(|host| !host.inventory.supports_tunnels()) => {
            Some(format!("host {host} needs a newer release"))
        }
        None => Some(format!("host {host} is not connected")),
    });
    Some(problem.unwrap_or_else(|| "the hosts are programming it".into()))
}

fn observe_announcer(view: &Cluster, object: &NetworkObject, reports: &HostReports, observed: &mut ObservedRules) {
    let Some(assignment) = &object.assignment else { return };
    let needs_release_0_3 = matches!(&object.spec, NetworkObjectSpec::LoadBalancer(spec) if spec.needs_release_0_3());
    let host = assignment.host.and_then(|host| view.hosts.get(&host));
    let Some(host) = host.filter(|host| host.inventory.has_release_0_3() || !needs_release_0_3) else {
        let message = match object.spec {
            NetworkObjectSpec::ExternalAddress(_) => "its VM is on no host, or has no NIC in its network",
            _ if object.pool().is_none() => "no host is alive",
            _ if view.bgp_pool_of(object).is_some() => {
                "no host of its pool has a BGP session for its IP version; see 'berth network peer list'"
            }
            _ if needs_release_0_3 => "no host that may announce it is alive and has release 0.3 or newer",
            _ => "no host that its pool selects is alive",
        };
        *observed = ObservedRules { message: message.into(), ..ObservedRules::default() };
        return;
    };
    let name = &host.meta.name;
    if view.bgp_pool_of(object).is_some()
        && reports.get(name).is_some_and(|report| !report.bgp.can_announce(assignment.address))
    {
        let version = if assignment.address.is_ipv4() { 4 } else { 6 };
        let message = format!("host {name} has no BGP session for IPv{version}; see 'berth network peer list'");
        *observed = ObservedRules { message, ..ObservedRules::default() };
        return;
    }
    match reports.get(name).and_then(|report| report.announcements.get(&object.meta.uid)) {
        Some(report) if report.problem.is_empty() => {
            observed.unhealthy_endpoints.clone_from(&report.unhealthy_endpoints);
        }
        Some(report) => {
            (observed.generation, observed.message) =
                (Generation::default(), format!("host {name}: {}", report.problem));
        }
        // The host goes on while it connects to a new leader.
        None if object.is_ready() && host.liveness == berth_model::host::Liveness::Alive => {}
        None => {
            (observed.generation, observed.message) =
                (Generation::default(), format!("host {name} has not confirmed it"));
        }
    }
}

/// A host is believed only about its own VMs (invariant: Hosts report only about themselves).
fn latest_claim(view: &Cluster, shared: &SharedAddressSpec, reports: &HostReports) -> Option<MacAddress> {
    let claims = shared.nics.iter().filter_map(|(vm, mac)| {
        let host = view.hosts.get(&view.vms.get(vm)?.assignment.as_ref()?.host)?;
        reports.get(&host.meta.name)?.claims.iter().find(|claim| (claim.address, claim.mac) == (shared.address, *mac))
    });
    claims.max_by_key(|claim| claim.at).map(|claim| claim.mac)
}
