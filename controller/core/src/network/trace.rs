//! Follows a new connection through the rules that hosts get, for `berth network trace`.

use std::net::IpAddr;

use berth_model::Name;
use berth_model::host::Liveness;
use berth_model::network::{Direction, Network, NetworkRules, Party, Protocol, Verdict, reserved_range_reason};
use berth_model::vm::{Nic, Vm};
use berth_state::Cluster;

use super::compile::{compile, is_running, nic_in};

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

/// The steps up to the first that drops the connection. `port`: none for a ping.
pub fn trace(view: &Cluster, from: &Vm, to: TraceTarget<'_>, port: Option<(Protocol, u16)>) -> Vec<TraceStep> {
    let mut steps = Vec::new();
    for (stage, finding) in [("source", state_of(view, from))].into_iter().chain(follow(view, from, to, port)) {
        let passes = finding.is_ok();
        steps.push(TraceStep { stage, passes, message: finding.unwrap_or_else(|why| why) });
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
) -> Vec<(&'static str, Finding)> {
    let Some((nic, network, address, to)) = route(view, from, to) else {
        let why = match to {
            TraceTarget::Vm { vm, .. } => format!("{} and {} are in no common network", from.meta.name, vm.meta.name),
            TraceTarget::Address(_) => format!("{} has no NIC", from.meta.name),
        };
        return vec![("path", Err(why))];
    };
    let destination = to.map(|vm| ("destination", state_of(view, vm)));
    if let Some(provider) = network.spec.provider() {
        let path = format!("the provider network {} on {}; no policy applies", network.meta.name, provider.interface);
        return [("path", Ok(path))].into_iter().chain(destination).collect();
    }
    let (rules, groups) = compile(view, network);
    let (own_groups, peer_groups) = (groups.of(view, from), to.map(|vm| groups.of(view, vm)).unwrap_or_default());
    let source = Party { address: network.spec.address_like(nic.address.v4, address), groups: &own_groups };
    let target = Party { address, groups: &peer_groups };
    let mut findings = vec![("egress", judge(&rules, Direction::Egress, &from.meta.name, (source, target), port))];
    match to {
        Some(to) => findings.extend([
            (
                "path",
                path_between(view, network, [from, to]).map(|path| format!("{} to {address} {path}", source.address)),
            ),
            ("ingress", judge(&rules, Direction::Ingress, &to.meta.name, (target, source), port)),
        ]),
        None => findings.push(("path", path_outwards(view, network, address))),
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
            let theirs = nic_in(vm, nic.network)?.address;
            Some((nic, network, if is_ipv6 { theirs.v6.into() } else { theirs.v4.into() }, Some(vm)))
        }),
        TraceTarget::Address(address) => {
            let on_link = nics.clone().find(|(_, network)| network.spec.is_for_guests(address));
            let (nic, network) = on_link.or_else(|| nics.next())?;
            let has_it =
                |vm: &Vm| nic_in(vm, nic.network).is_some_and(|nic| nic.address.assigned().any(|own| own == address));
            let vm = view.vms_by_name(Some(&from.meta.project), None).find(|vm| has_it(vm));
            Some((nic, network, address, vm.map(AsRef::as_ref)))
        }
    }
}

fn host_name<'a>(view: &'a Cluster, vm: &Vm) -> Option<&'a Name> {
    Some(&view.hosts.get(&vm.assignment.as_ref()?.host)?.meta.name)
}

fn state_of(view: &Cluster, vm: &Vm) -> Finding {
    match host_name(view, vm) {
        Some(host) if is_running(view, vm) => Ok(format!("{} runs on {host}", vm.meta.name)),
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
    let word = if direction == Direction::Ingress { "ingress" } else { "egress" };
    match rules.verdict(direction, own, peer, port) {
        Verdict::Unrestricted => Ok(format!("no policy restricts the {word} of {vm}")),
        Verdict::Allowed { policy, rule } => Ok(format!("allowed by {word} rule {} of policy {policy}", rule + 1)),
        Verdict::Dropped { policies } => {
            let policies: Vec<_> = policies.into_iter().map(Name::as_str).collect();
            Err(format!("no {word} rule allows it in the policies that select {vm}: {}", policies.join(", ")))
        }
    }
}

fn path_between(view: &Cluster, network: &Network, vms: [&Vm; 2]) -> Finding {
    let name = &network.meta.name;
    let [Some(first), Some(second)] = vms.map(|vm| view.hosts.get(&vm.assignment.as_ref()?.host)) else {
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
    let doubt = silent.map(|host| format!("; {} is {}", host.meta.name, host.liveness)).unwrap_or_default();
    Ok(format!("in network {name}, through the tunnel from {} to {}{doubt}", hosts.0, hosts.1))
}

fn path_outwards(view: &Cluster, network: &Network, address: IpAddr) -> Finding {
    let is_shared = view.network_objects_in(&network.meta.project).any(|object| {
        matches!(&object.spec, berth_model::network::NetworkObjectSpec::SharedAddress(shared) if shared.address == address)
    });
    let is_in = |network: &Network| {
        [network.spec.v4.into(), network.spec.v6.into()].iter().any(|subnet: &ipnet::IpNet| subnet.contains(&address))
    };
    if network.spec.is_for_guests(address) && !is_shared {
        Err(format!("no VM has {address}"))
    } else if is_in(network) {
        Ok(format!("{address} is the gateway or a shared address of network {}", network.meta.name))
    } else if view.networks.values().any(|other| other.spec.is_overlay() && is_in(other)) {
        Err(format!("{address} is in another network, and networks are isolated from each other"))
    } else if view.reserved_subnets.iter().any(|subnet| subnet.contains(&address)) {
        Err(format!("{address} is in a subnet in which controllers and hosts reach each other"))
    } else if let Some(why) = reserved_range_reason(address.into()) {
        Err(format!("{address} is not routed: {why}"))
    } else {
        Ok(format!("to {address} through the gateway on the VM's host"))
    }
}
