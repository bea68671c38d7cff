//! Follows a new connection through the rules that hosts get, for `berth network trace`.

mod outside;

use std::net::IpAddr;

use berth_model::Name;
use berth_model::host::{Host, Liveness};
use berth_model::network::{Direction, Network, NetworkRules, Party, Protocol, Verdict, reserved_range_reason};
use berth_model::vm::{Nic, Vm};
use berth_state::Cluster;

use super::compile::{compile, is_running, nic_in};
use super::serving::shared_address_holder;

const DNS_PORT: u16 = 53;
const DHCP_PORT: u16 = 67;

#[derive(Clone, Copy, Debug)]
pub enum TraceTarget<'a> {
    Vm { vm: &'a Vm, is_ipv6: bool },
    Address(IpAddr),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TraceStep {
    pub stage: &'static str,
    pub passes: bool,
    pub message: String,
}

/// Why the connection passes a stage, or why not.
type Finding = Result<String, String>;

/// The steps up to the first that drops the connection. `port`: none for a ping. The connection is followed into the
/// projects for which `may_read` is true.
pub fn trace(
    view: &Cluster,
    from: &Vm,
    to: TraceTarget<'_>,
    port: Option<(Protocol, u16)>,
    may_read: &dyn Fn(&Name) -> bool,
) -> Vec<TraceStep> {
    let mut steps = Vec::new();
    let findings = follow(view, from, to, port, may_read);
    for (stage, finding) in [("source", state_of(view, from))].into_iter().chain(findings) {
        let passes = finding.is_ok();
        steps.push(TraceStep { stage, passes, message: finding.unwrap_or_else(|reason| reason) });
        if !passes {
            break;
        }
    }
    steps
}

fn follow(
    view: &Cluster,
    from: &Vm,
    to: TraceTarget<'_>,
    port: Option<(Protocol, u16)>,
    may_read: &dyn Fn(&Name) -> bool,
) -> Vec<(&'static str, Finding)> {
    let Some((nic, network, address, to)) = route(view, from, to) else {
        let reason = match to {
            TraceTarget::Vm { vm, .. } => format!("{} and {} are in no common network", from.meta.name, vm.meta.name),
            TraceTarget::Address(_) => format!("{} has no NIC", from.meta.name),
        };
        return vec![("path", Err(reason))];
    };
    for vm in [from].into_iter().chain(to) {
        if vm.spec.nics.iter().find(|own| own.network == network.meta.name).is_some_and(|own| own.options.link_down) {
            return vec![("path", Err(format!("the link of {} is down", vm.meta.name)))];
        }
    }
    let destination = to.map(|vm| ("destination", state_of(view, vm)));
    let (rules, groups) = compile(view, network);
    let (own_groups, peer_groups) = (groups.of(view, from), to.map_or_default(|vm| groups.of(view, vm)));
    let source = Party { address: network.spec.address_like(nic.address.v4, address), groups: &own_groups };
    let target = Party { address, groups: &peer_groups };
    let mut findings = vec![("egress", judge(&rules, Direction::Egress, &from.meta.name, (source, target), port))];
    if let Some(provider) = network.spec.provider() {
        let (name, interface) = (&network.meta.name, &provider.interface);
        let beyond = if to.is_some() { "its switches are" } else { "the way from there is" };
        let path = format!("the provider network {name} on {interface}; {beyond} not checked");
        findings.push(("path", Ok(path)));
        findings
            .extend(to.map(|to| ("ingress", judge(&rules, Direction::Ingress, &to.meta.name, (target, source), port))));
        findings.retain(|(stage, _)| *stage == "path" || !rules.policies.is_empty());
        return findings.into_iter().chain(destination).collect();
    }
    if address == network.spec.gateway_v4() || address == network.spec.gateway_v6() {
        return vec![("path", path_to_gateway(network, port))];
    }
    match (to, outside::object_with_address(view, network, address)) {
        (Some(to), _) => findings.extend([
            (
                "path",
                path_between(view, network, [from, to]).map(|path| format!("{} to {address} {path}", source.address)),
            ),
            ("ingress", judge(&rules, Direction::Ingress, &to.meta.name, (target, source), port)),
        ]),
        (None, Some(object)) if may_read(&object.meta.project) => {
            let client = outside::Client { vm: from, network, address: source.address };
            findings.extend(outside::follow(view, client, object, port));
        }
        (None, Some(_)) => {
            let reason = "it belongs to a project that you may not read, whose ports and policies are not checked";
            findings.push(("path", Ok(format!("to {address} through the gateway on the VM's host; {reason}"))));
        }
        (None, None) => findings.push(("path", path_outwards(view, from, network, address))),
    }
    findings.into_iter().chain(destination).collect()
}

/// The NIC that the connection leaves from, its network, the address of the destination, and the VM that has it.
fn route<'a>(
    view: &'a Cluster,
    from: &'a Vm,
    to: TraceTarget<'a>,
) -> Option<(&'a Nic, &'a Network, IpAddr, Option<&'a Vm>)> {
    let mut nics = from.nics.iter().filter_map(|nic| Some((nic, &**view.networks.get(&nic.network)?)));
    match to {
        TraceTarget::Vm { vm, is_ipv6 } => nics.find_map(|(nic, network)| {
            let other_address = nic_in(vm, nic.network)?.address;
            Some((nic, network, if is_ipv6 { other_address.v6.into() } else { other_address.v4.into() }, Some(vm)))
        }),
        TraceTarget::Address(address) => {
            let routed = nics.clone().find_map(|(nic, network)| {
                let mut members = view.ipam.vms_in(nic.network).filter_map(|vm| view.vms.get(&vm));
                let is_routed_to = |vm: &Vm| {
                    let own = vm.spec.nics.iter().filter(|own| own.network == network.meta.name);
                    own.flat_map(|own| &own.prefixes).any(|prefix| prefix.contains(&address))
                };
                Some((nic, network, address, Some(&**members.find(|vm| is_routed_to(vm))?)))
            });
            if routed.is_some() {
                return routed;
            }
            let on_link = nics.clone().find(|(_, network)| network.spec.is_for_guests(address));
            let (nic, network) = on_link.or_else(|| nics.next())?;
            let has_it =
                |vm: &Vm| nic_in(vm, nic.network).is_some_and(|nic| nic.address.assigned().any(|own| own == address));
            let vm = view.vms_by_name(Some(&from.meta.project), None).find(|vm| has_it(vm));
            let holder = on_link.and_then(|_| shared_address_holder(view, &from.meta.project, address));
            Some((nic, network, address, vm.map(AsRef::as_ref).or(holder)))
        }
    }
}

fn host_of<'a>(view: &'a Cluster, vm: &Vm) -> Option<&'a Host> {
    view.hosts.get(&vm.assignment.as_ref()?.host).map(AsRef::as_ref)
}

/// The address at which controllers reach a host.
fn address_of(host: &Host) -> Option<IpAddr> {
    super::ip_of(&host.address)
}

fn state_of(view: &Cluster, vm: &Vm) -> Finding {
    match host_of(view, vm) {
        Some(host) if is_running(view, vm) => Ok(format!("{} runs on {}", vm.meta.name, host.meta.name)),
        _ => Err(format!("{} is {}", vm.meta.name, crate::status::phase_of(view, vm))),
    }
}

fn judge(
    rules: &NetworkRules,
    direction: Direction,
    vm: &Name,
    (own, peer): (Party<'_>, Party<'_>),
    port: Option<(Protocol, u16)>,
) -> Finding {
    let direction_text = if direction == Direction::Ingress { "ingress" } else { "egress" };
    match rules.verdict(direction, own, peer, port) {
        Verdict::Unrestricted => Ok(format!("no policy restricts the {direction_text} of {vm}")),
        Verdict::Allowed { policy, rule } => {
            Ok(format!("allowed by {direction_text} rule {} of policy {policy}", rule + 1))
        }
        Verdict::Dropped { policies } => {
            let policies: Vec<_> = policies.into_iter().map(Name::as_str).collect();
            Err(format!("no {direction_text} rule allows it in the policies that select {vm}: {}", policies.join(", ")))
        }
    }
}

fn path_between(view: &Cluster, network: &Network, vms: [&Vm; 2]) -> Finding {
    let name = &network.meta.name;
    let [Some(first), Some(second)] = vms.map(|vm| host_of(view, vm)) else {
        return Ok(format!("in network {name}"));
    };
    let hosts = (&first.meta.name, &second.meta.name);
    if hosts.0 == hosts.1 {
        return Ok(format!("in network {name}, on the bridge of {}", hosts.0));
    }
    if let Some(old) = [first, second].into_iter().find(|host| !host.inventory.supports_tunnels()) {
        return Err(format!("host {} needs a newer release to reach other hosts", old.meta.name));
    }
    let silent = [first, second].into_iter().find(|host| host.liveness != Liveness::Alive);
    let caveat = silent.map_or_default(|host| format!("; {} is {}", host.meta.name, host.liveness));
    Ok(format!("in network {name}, through the tunnel from {} to {}{caveat}", hosts.0, hosts.1))
}

/// Policies do not apply to the gateway.
fn path_to_gateway(network: &Network, port: Option<(Protocol, u16)>) -> Finding {
    let answers = format!("the gateway of network {} answers only pings, DNS and DHCP", network.meta.name);
    match port {
        None | Some((Protocol::Tcp | Protocol::Udp, DNS_PORT) | (Protocol::Udp, DHCP_PORT)) => Ok(answers),
        Some(_) => Err(answers),
    }
}

fn path_outwards(view: &Cluster, from: &Vm, network: &Network, address: IpAddr) -> Finding {
    let is_in = |network: &Network| {
        [network.spec.v4.into(), network.spec.v6.into()].iter().any(|subnet: &ipnet::IpNet| subnet.contains(&address))
    };
    if is_in(network) {
        Err(format!("no VM has {address}"))
    } else if let Some((pool, _)) = view.address_pools().find(|(_, pool)| pool.contains(address)) {
        Err(format!("{address} is in the address pool {pool}, and no load balancer or VM has it"))
    } else if host_of(view, from).and_then(address_of) == Some(address) {
        Err(format!("{address} is the VM's own host, which it reaches only as its gateway"))
    } else if view.networks.values().any(|other| other.spec.is_overlay() && is_in(other)) {
        Err(format!("{address} is in another network, and networks are isolated from each other"))
    } else if view.reserved_subnets.iter().any(|subnet| subnet.contains(&address)) {
        Err(format!("{address} is in a subnet in which controllers and hosts reach each other"))
    } else if let Some(reason) = reserved_range_reason(address.into()) {
        Err(format!("{address} is not routed: {reason}"))
    } else {
        Ok(format!("to {address} through the gateway on the VM's host; the way from there is not checked"))
    }
}
