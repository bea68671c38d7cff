//! Admission of networks, and of the NICs and DNS settings of VMs.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use berth_model::network::{Addressing, DnsConfig, Link, MacError, Network, NetworkSpec, Transport};
use berth_model::vm::{BootDevice, DnsPolicy, GuestDns, NicSpec, Vm, VmSpec};
use berth_model::{NetworkUid, Uid};
use berth_state::{Body, Cluster, LabelChanges, NewNetwork, Rejection, apply};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::devices::function_for;
use super::fields::{check_label_changes, check_labels, parse_name, parse_project, truncated};
use super::find::{Target, find_vm};
use super::network_object::invalid;
use super::spec;
use crate::error::{Error, ErrorKind};

/// Request to create a network; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CreateNetwork {
    /// Name of the project; empty means the default project.
    pub project: String,
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// IPv4 subnet; empty takes the next free one.
    pub ipv4_subnet: String,
    /// IPv6 subnet; empty takes the next free one.
    pub ipv6_subnet: String,
    /// DNS servers to which hosts forward queries of guests.
    pub dns_upstreams: Vec<IpAddr>,
    /// Search domains of guests.
    pub search_domains: Vec<String>,
    /// 0 takes the largest that fits into the transport.
    pub mtu: u32,
    pub transport: Transport,
}

/// Validates a network, including overlaps, with the same check as apply.
pub fn create_network(view: &Cluster, request: &CreateNetwork, random: u128) -> Result<Body, Error> {
    let CreateNetwork {
        project: project_text,
        name: name_text,
        labels,
        ipv4_subnet: v4,
        ipv6_subnet: v6,
        dns_upstreams: upstreams,
        search_domains: search,
        mtu,
        transport,
    } = request;
    let (project, name) = (parse_project(project_text)?, parse_name("network name", name_text)?);
    check_labels("labels", labels, 63)?;
    check_dns_servers("dns.upstreams", upstreams)?;
    check_search_domains("dns.search", search)?;
    let new = NewNetwork {
        uid: NetworkUid(Uid::from_bits(random)),
        project,
        name,
        labels: labels.clone(),
        v4: parse_subnet("v4", v4, "10.20.0.0/16")?,
        v6: parse_subnet("v6", v6, "fd12:3456:789a:1::/64")?,
        dns: DnsConfig { upstreams: upstreams.clone(), search: search.clone() },
        mtu: (*mtu != 0).then(|| parse_mtu(*mtu)).transpose()?,
        transport: transport.clone(),
    };
    check_provider_subnets(&new)?;
    if let Transport::Routed { .. } = transport
        && let Some(host) = view.hosts_before_release_0_4().next()
    {
        return Err(invalid("routed", format!("host {} would masquerade; upgrade berth-hostd there", host.meta.name)));
    }
    if view.network_by_name(&new.project, &new.name).is_some() {
        return Err(Rejection::NameTaken { kind: "network".into(), name: new.name.to_string() }.into());
    }
    apply::preview_network(view, &new)?;
    Ok(Body::CreateNetwork { network: Box::new(new) })
}

fn parse_mtu(number: u32) -> Result<u16, Error> {
    let mtu = u16::try_from(number).ok().filter(|mtu| (Link::MIN_MTU..=Link::MAX_MTU).contains(mtu));
    mtu.ok_or_else(|| invalid("mtu", format!("{number} is not from {} to {}", Link::MIN_MTU, Link::MAX_MTU)))
}

fn check_provider_subnets(new: &NewNetwork) -> Result<(), Error> {
    let Transport::Provider(provider) = &new.transport else { return Ok(()) };
    if new.v6.is_some() {
        return Err(invalid("v6", "in a provider network, IPv6 addresses come from the outside router"));
    }
    if provider.is_sriov && matches!(provider.addressing, Addressing::Range { .. }) {
        return Err(invalid(
            "provider.range",
            "hosts see no packets of an SR-IOV network, so they cannot give it addresses",
        ));
    }
    let (first, last, gateway, subnet) = match (provider.addressing, new.v4) {
        (Addressing::Range { first, last, gateway }, Some(subnet)) => (first, last, gateway, subnet),
        (Addressing::Range { .. }, None) => return Err(invalid("v4", "a range needs the subnet that it is in")),
        (_, Some(_)) => return Err(invalid("v4", "a provider network has a subnet only together with a range")),
        (_, None) => return Ok(()),
    };
    let is_inside = |address| subnet.network() < address && address < subnet.broadcast();
    if !is_inside(first) || !is_inside(last) {
        Err(invalid("provider.range", format!("{first}-{last} is not inside of {subnet}")))
    } else if !is_inside(gateway) || (first..=last).contains(&gateway) {
        Err(invalid("provider.gateway", format!("{gateway} must be in {subnet}, but not in the range")))
    } else {
        Ok(())
    }
}

fn parse_subnet<T: std::str::FromStr>(field: &str, text: &str, such_as: &str) -> Result<Option<T>, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| {
        let of = if text.parse::<IpNet>().is_ok() { "a subnet of the other IP version" } else { "not a subnet" };
        Error::invalid("BE-1041", format!("{field}: {:?} is {of}", truncated(text)))
            .hint(format!("write it in CIDR notation, such as {such_as}"))
    })
}

/// Finds a network by name and checks the UID that the client expects.
pub fn find_network<'a>(view: &'a Cluster, target: &Target) -> Result<&'a Arc<Network>, Error> {
    let (project, name) = (parse_project(&target.project)?, parse_name("network name", &target.name)?);
    let network = view.network_by_name(&project, &name).ok_or_else(|| {
        Error::new(ErrorKind::NotFound, "BE-2002", format!("there is no network {name:?} in project {project:?}"))
            .hint("'berth network list' shows the existing ones")
    })?;
    if !target.expected_uid.is_empty() && network.meta.uid.as_str() != target.expected_uid {
        let message = format!("network {name:?} has another uid than requested: found {}", network.meta.uid);
        return Err(Error::new(ErrorKind::Conflict, "BE-2003", message)
            .hint("it was probably deleted and created again; read it, then repeat the request if it still applies"));
    }
    Ok(network)
}

/// Request to change a network; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UpdateNetwork {
    pub labels: LabelChanges,
    /// If it is missing, the DNS settings stay as they are.
    pub dns: Option<DnsConfig>,
    pub fixed: Option<FixedSettings>,
}

/// Settings that never change. A client that sends a whole spec repeats them, and is told if one differs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FixedSettings {
    /// Empty stands for the current one.
    pub ipv4_subnet: String,
    /// Empty stands for the current one.
    pub ipv6_subnet: String,
    /// 0 stands for the current one.
    pub mtu: u32,
    pub transport: Transport,
}

pub fn update_network(view: &Cluster, target: &Target, request: &UpdateNetwork) -> Result<Body, Error> {
    let UpdateNetwork { labels, dns, fixed } = request;
    if *request == UpdateNetwork::default() {
        return Err(Error::invalid("BE-1012", "the request changes neither labels nor settings of the network")
            .hint("give labels to set or remove, or DNS settings"));
    }
    check_label_changes("network", &labels.set, &labels.remove)?;
    if let Some(DnsConfig { upstreams, search }) = dns {
        check_dns_servers("dns.upstreams", upstreams)?;
        check_search_domains("dns.search", search)?;
    }
    let network = find_network(view, target)?;
    if let Some(fixed) = fixed {
        check_unchanged(&network.spec, fixed)?;
    }
    let expect = target.precondition();
    Ok(Body::UpdateNetwork { network: network.uid(), labels: labels.clone(), dns: dns.clone(), expect })
}

fn check_unchanged(current: &NetworkSpec, requested: &FixedSettings) -> Result<(), Error> {
    let NetworkSpec { v4, v6, dns: _, link: Link { mtu, transport } } = current;
    let provider = if let Transport::Provider(provider) = &requested.transport { Some(provider) } else { None };
    let (field, reason) = if provider != current.provider() {
        ("provider", "guests would lose their addresses and their router".to_owned())
    } else if matches!(requested.transport, Transport::Routed { .. }) != current.is_routed() {
        ("routed", "the connections of its guests would end".to_owned())
    } else if requested.transport != *transport {
        ("encrypted", "the hosts would not all switch at once, and the MTU of guests depends on it".to_owned())
    } else if parse_subnet("v4", &requested.ipv4_subnet, "10.20.0.0/16")?.is_some_and(|subnet: Ipv4Net| subnet != *v4) {
        ("v4", format!("NICs and load balancers keep their addresses in {v4}"))
    } else if parse_subnet("v6", &requested.ipv6_subnet, "fd12:3456:789a:1::/64")?
        .is_some_and(|subnet: Ipv6Net| subnet != *v6)
    {
        ("v6", format!("NICs keep their addresses in {v6}"))
    } else if requested.mtu != 0 && requested.mtu != u32::from(*mtu) {
        ("mtu", format!("running guests would keep {mtu}, and packets between them and others would be lost"))
    } else {
        return Ok(());
    };
    Err(invalid(field, format!("it cannot be changed after the network was created: {reason}"))
        .hint("create another network with this setting, and give the VMs NICs in it"))
}

/// Apply checks whether VMs still have NICs in the network.
pub fn delete_network(view: &Cluster, target: &Target) -> Result<Body, Error> {
    Ok(Body::DeleteNetwork { network: find_network(view, target)?.uid(), expect: target.precondition() })
}

/// Validates the requested NICs; none means one in the default network of the project.
pub(super) fn validate_nics(requested: Option<&Vec<NicSpec>>) -> Result<Vec<NicSpec>, Error> {
    let Some(requested) = requested else { return Ok(vec![NicSpec::in_default_network()]) };
    if requested.len() > VmSpec::MAX_NICS as usize {
        let (count, max) = (requested.len(), VmSpec::MAX_NICS);
        return Err(Error::invalid("BE-1040", format!("nics: {count} requested, a VM can have at most {max}"))
            .hint("request fewer NICs"));
    }
    for (at, nic) in requested.iter().enumerate() {
        let Some(mac) = nic.mac else { continue };
        if !mac.is_unicast() {
            return Err(Error::invalid("BE-1040", format!("nics[{at}].mac: {mac} is not a unicast address"))
                .hint("use an address such as 52:54:00:12:34:56, or omit it to get one from the cluster"));
        }
        if requested[..at].iter().any(|other| other.mac == nic.mac) {
            return Err(Error::invalid("BE-1040", format!("nics[{at}].mac: {mac} is given twice"))
                .hint("give each NIC its own address, or omit it to get one from the cluster"));
        }
    }
    Ok(requested.clone())
}

pub fn attach_nic(view: &Cluster, target: &Target, requested: &NicSpec) -> Result<Body, Error> {
    let vm = find_vm(view, target)?;
    let mut spec = vm.spec.clone();
    spec.nics.push(requested.clone());
    if function_for(view, &vm.meta.project, requested).is_some() {
        return replace_nics(view, target, spec.nics);
    }
    validate_nics(Some(&spec.nics))?;
    spec::check_device_budget(&spec)?;
    check_nics_available(view, vm, &spec.nics)?;
    Ok(Body::AttachNic { vm: vm.uid(), nic: requested.clone(), expect: target.precondition() })
}

pub fn detach_nic(view: &Cluster, target: &Target, mac: &str) -> Result<Body, Error> {
    let vm = find_vm(view, target)?;
    let mac = mac.parse().map_err(|reason: MacError| {
        Error::invalid("BE-1040", format!("mac: {reason}")).hint("'berth vm show' shows the NICs of a VM")
    })?;
    let position = vm.nics.iter().position(|nic| nic.address.mac == mac);
    if position.is_some() && vm.nics.len() == 1 && vm.spec.guest.hardware.boot_order.contains(&BootDevice::Network) {
        return Err(Error::invalid("BE-1045", "the VM has the network in its boot order, and no other NIC")
            .hint("attach another NIC first, or change its boot order"));
    }
    if let Some(at) = position.filter(|at| function_for(view, &vm.meta.project, &vm.spec.nics[*at]).is_some()) {
        let mut nics = vm.spec.nics.clone();
        // The others of its network must not take its place, and with it its address.
        for (spec, nic) in nics.iter_mut().zip(&vm.nics).skip(at).filter(|(_, nic)| nic.network == vm.nics[at].network)
        {
            spec.mac = Some(nic.address.mac);
        }
        nics.remove(at);
        return replace_nics(view, target, nics);
    }
    Ok(Body::DetachNic { vm: vm.uid(), mac, expect: target.precondition() })
}

/// A virtual function is booked with the placement, so the VM must be stopped.
fn replace_nics(view: &Cluster, target: &Target, nics: Vec<NicSpec>) -> Result<Body, Error> {
    let new_values = super::CreateVm { nics: Some(nics), ..super::CreateVm::default() };
    super::update_vm(view, target, &super::UpdateVm { fields: vec!["nics".into()], new_values })
}

/// Whether the cluster can currently provide these NICs to the VM.
pub(super) fn check_nics_available(view: &Cluster, vm: &Vm, requested: &[NicSpec]) -> Result<(), Error> {
    apply::preview_nics(view, vm, requested)?;
    Ok(())
}

/// Whether the DNS settings of a guest are usable.
pub(super) fn check_guest_dns(dns: &GuestDns) -> Result<(), Error> {
    let GuestDns { policy, servers: requested, search } = dns;
    check_dns_servers("dns.servers", requested)?;
    check_search_domains("dns.search", search)?;
    if *policy == DnsPolicy::Own && requested.is_empty() {
        return Err(Error::invalid("BE-1042", "dns.servers is empty, but dns.policy allows only those servers")
            .hint("name a server, or omit the policy to use the network's gateway"));
    }
    Ok(())
}

fn check_dns_servers(field: &str, servers: &[IpAddr]) -> Result<(), Error> {
    let max = GuestDns::MAX_SERVERS;
    if servers.len() > max {
        return Err(Error::invalid(
            "BE-1042",
            format!("{field}: {} servers are given, at most {max} are allowed", servers.len()),
        )
        .hint("keep the nearest ones"));
    }
    let is_invalid = |server: &IpAddr| server.is_unspecified() || server.is_multicast() || server.is_loopback();
    match servers.iter().position(is_invalid) {
        Some(at) => Err(Error::invalid("BE-1042", format!("{field}[{at}]: {} is not a server address", servers[at]))
            .hint("use an address that other machines can reach")),
        None => Ok(()),
    }
}

fn check_search_domains(field: &str, search: &[String]) -> Result<(), Error> {
    let max = GuestDns::MAX_SEARCH_DOMAINS;
    if search.len() > max {
        return Err(Error::invalid(
            "BE-1042",
            format!("{field}: {} domains are given, at most {max} are allowed", search.len()),
        )
        .hint("keep only those that are used"));
    }
    let is_domain =
        |text: &str| text.len() <= 253 && text.split('.').all(|label| label.parse::<berth_model::Name>().is_ok());
    match search.iter().position(|domain| !is_domain(domain)) {
        Some(at) => {
            Err(Error::invalid("BE-1042", format!("{field}[{at}]: {:?} is not a domain name", truncated(&search[at])))
                .hint("write it in lower case and without a dot at the end, such as corp.example"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use berth_model::Bytes;
    use berth_model::testing::{MachineShape, vm_spec};
    use berth_state::testing::World;

    use super::*;
    use crate::admit::create_vm;
    use crate::testing::{ReversingSeal, create_vm_request, target};

    fn create_request(v4: &str) -> CreateNetwork {
        CreateNetwork { name: "lan".into(), ipv4_subnet: v4.into(), ..CreateNetwork::default() }
    }

    fn world() -> World {
        let mut world = World::new();
        world.add_host(1, MachineShape::with_cores(8).inventory());
        world
    }

    #[test]
    fn invalid_and_overlapping_subnets_are_rejected() {
        let mut world = world();
        world.apply_ok(create_network(&world.cluster, &create_request("10.20.0.0/16"), 1).unwrap());
        let refused = |v4: &str| {
            let request = CreateNetwork { name: "other".into(), ..create_request(v4) };
            let error = create_network(&world.cluster, &request, 2).unwrap_err();
            assert_eq!(error.code, "BE-1041", "{error}");
            error.message
        };
        assert!(refused("10.20.3.0/24").contains("it overlaps 10.20.0.0/16 of network default/lan"));
        assert!(
            refused("10.0.0.0/24").contains("it overlaps 10.0.0.1/32, where controllers and hosts reach each other")
        );
        assert!(refused("169.254.20.0/24").contains("169.254.0.0/16"));
        assert!(refused("fd00::/64").contains("of the other IP version"));
        assert!(refused("lan").contains("not a subnet"));
        let again = create_network(&world.cluster, &create_request("10.21.0.0/16"), 2).unwrap_err();
        assert_eq!(again.code, "BE-2001");
    }

    #[test]
    fn only_labels_and_dns_of_a_network_can_change() {
        let mut world = world();
        world.apply_ok(create_network(&world.cluster, &create_request("10.20.0.0/16"), 1).unwrap());
        let update = |search: &str, fixed| {
            let dns = Some(DnsConfig { upstreams: Vec::new(), search: vec![search.into()] });
            update_network(&world.cluster, &target("lan"), &UpdateNetwork { dns, fixed, ..UpdateNetwork::default() })
        };
        let current = FixedSettings { ipv4_subnet: "10.20.0.0/16".into(), mtu: 1450, ..FixedSettings::default() };
        for fixed in [None, Some(FixedSettings::default()), Some(current.clone())] {
            assert!(matches!(update("example.org", fixed), Ok(Body::UpdateNetwork { dns: Some(_), .. })));
        }
        assert!(update("no domain", None).unwrap_err().message.starts_with("dns.search"));
        let interface = "eno2".parse().unwrap();
        let provider =
            berth_model::network::Provider { interface, vlan: None, addressing: Addressing::Dhcp, is_sriov: false };
        for (field, fixed) in [
            ("v4", FixedSettings { ipv4_subnet: "10.21.0.0/16".into(), ..current.clone() }),
            ("v6", FixedSettings { ipv6_subnet: "fd00::/64".into(), ..current.clone() }),
            ("mtu", FixedSettings { mtu: 1400, ..current.clone() }),
            ("encrypted", FixedSettings { transport: Transport::EncryptedOverlay, ..current.clone() }),
            ("provider", FixedSettings { transport: Transport::Provider(provider), ..current.clone() }),
        ] {
            let error = update("example.org", Some(fixed)).unwrap_err();
            assert!(error.message.starts_with(&format!("{field}: it cannot be changed")), "{error}");
        }
        let empty = update_network(&world.cluster, &target("lan"), &UpdateNetwork::default());
        assert_eq!(empty.unwrap_err().code, "BE-1012");
    }

    #[test]
    fn network_in_use_cannot_be_deleted() {
        let mut world = world();
        let body = create_vm(&world.cluster, &create_vm_request("web"), 7, &ReversingSeal).unwrap();
        world.apply_ok(body);
        let delete = |world: &World| delete_network(&world.cluster, &target("default")).unwrap();
        let refused = Error::from(world.apply_rejected(delete(&world)));
        assert_eq!((refused.code, refused.message.as_str()), ("BE-2042", "network \"default\" is used by VM \"web\""));
        world.apply_ok(berth_state::testing::delete_vm_command(berth_model::testing::vm_uid(7)));
        world.apply_ok(delete(&world));
        assert!(find_network(&world.cluster, &target("default")).is_err());
    }

    #[test]
    fn invalid_nics_are_rejected_with_their_field() {
        let mut world = world();
        let nic = |mac: &str| NicSpec { mac: Some(mac.parse().unwrap()), ..NicSpec::in_default_network() };
        let create = |world: &World, nics: Vec<NicSpec>| {
            let request = crate::admit::CreateVm { nics: Some(nics), ..create_vm_request("web") };
            create_vm(&world.cluster, &request, 7, &ReversingSeal)
        };
        let refused = |world: &World, nics| {
            let error = create(world, nics).unwrap_err();
            (error.code, error.message)
        };
        let mac = "52:54:00:00:00:07";
        assert!(refused(&world, vec![nic("01:00:5e:00:00:01")]).1.contains("nics[0].mac"));
        assert!(refused(&world, vec![nic(mac), nic(mac)]).1.contains("nics[1].mac"));
        assert_eq!(refused(&world, vec![NicSpec::in_default_network(); 29]).0, "BE-1040");
        let elsewhere = NicSpec {
            network: "lan".parse().unwrap(),
            mac: None,
            v4: None,
            prefixes: Vec::new(),
            options: berth_model::network::NicOptions::default(),
        };
        assert_eq!(refused(&world, vec![elsewhere]).0, "BE-2002");
        let nics = vec![nic(mac)];
        world.add_vm(1, VmSpec { nics: nics.clone(), ..vm_spec(1, Bytes::mib(64)) });
        let (code, message) = refused(&world, nics);
        assert_eq!(code, "BE-2041");
        assert!(message.contains("VM \"vm-1\""), "{message}");
        assert!(create(&world, Vec::new()).is_ok(), "a VM can have no NICs");
    }

    #[test]
    fn invalid_guest_dns_is_rejected() {
        let refused = |dns: GuestDns| check_guest_dns(&dns).unwrap_err().message;
        let own = GuestDns { policy: DnsPolicy::Own, ..GuestDns::default() };
        assert!(refused(own).contains("dns.servers is empty"));
        let unspecified = GuestDns { servers: vec!["0.0.0.0".parse().unwrap()], ..GuestDns::default() };
        assert!(refused(unspecified).contains("dns.servers[0]"));
        let malformed = GuestDns { search: vec!["a.b".into(), "../etc".into()], ..GuestDns::default() };
        assert!(refused(malformed).contains("dns.search[1]"));
        assert!(check_guest_dns(&GuestDns::default()).is_ok());
    }
}
