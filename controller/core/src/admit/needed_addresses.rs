//! Keeps apart the addresses that the cluster needs and those that it gives away, whichever of them comes first.

use std::net::IpAddr;

use berth_model::Meta;
use berth_model::network::{AddressRange, NetworkObjectSpec};
use berth_state::network_objects::NetworkCommand;
use berth_state::{Body, Cluster, Rejection, apply};
use ipnet::IpNet;

use crate::error::Error;
use crate::network::{NeededAddresses, ip_of};

/// Rejects an admitted command that would give away an address that the cluster needs.
pub fn keep_needed_addresses(view: &Cluster, controllers: &[IpAddr], body: Body) -> Result<Body, Error> {
    let needed = NeededAddresses::all(view, controllers);
    match &body {
        Body::CreateNetwork { network } => {
            let spec = apply::preview_network(view, network)?.spec;
            if let Some(found) = needed.find_in_network(&spec) {
                let is_in_v6 = needed.find_in(IpNet::V4(spec.v4).into()).is_none();
                let subnet = if is_in_v6 { spec.v6.to_string() } else { spec.v4.to_string() };
                let refusal = Rejection::SubnetRefused { subnet, reason: format!("it contains {found}") };
                return Err(Error::from(refusal).hint("choose a subnet, or a range, without that address"));
            }
        }
        Body::Network(command) => check_object(view, &needed, command)?,
        _ => {}
    }
    Ok(body)
}

fn check_object(view: &Cluster, needed: &NeededAddresses<'_>, command: &NetworkCommand) -> Result<(), Error> {
    match command {
        NetworkCommand::Create { name, spec: NetworkObjectSpec::AddressPool(pool), .. }
        | NetworkCommand::Update { name, spec: NetworkObjectSpec::AddressPool(pool), .. } => {
            // A pool keeps what it has: the DNS server of the hosts may be one of its load balancers.
            let present = view.address_pool(name).map_or(&[][..], |present| &present.ranges);
            for (index, range) in pool.ranges.iter().enumerate() {
                let added: Vec<AddressRange> = range.without(present.iter().copied());
                if let Some(found) = added.into_iter().find_map(|part| needed.find_in(part)) {
                    let reason = format!("{range} cannot be used: it contains {found}");
                    return Err(
                        refused(&format!("ranges[{index}]"), reason).hint("leave that address out of the ranges")
                    );
                }
            }
        }
        NetworkCommand::Create { project, spec, .. } => {
            let chosen = spec.address_request().and_then(|request| apply::preview_address(view, project, request).ok());
            if let Some(chosen) = chosen
                && let Some(found) = needed.find_in(chosen.address.into())
            {
                return Err(refused("address", format!("the pool {:?} would assign {found}", chosen.pool))
                    .hint("request another address, or remove this one with 'berth address pool update'"));
            }
        }
        _ => {}
    }
    Ok(())
}

/// Rejects `address:port` for a controller if guests have that address: hosts would turn off what has it.
pub fn check_controller_address(view: &Cluster, field: &str, address: &str) -> Result<(), Error> {
    let Some(address) = ip_of(address) else { return Ok(()) };
    let network = view.networks.values().find(|network| {
        let subnets = [IpNet::V4(network.spec.v4), IpNet::V6(network.spec.v6)];
        network.spec.is_overlay() && subnets.iter().any(|subnet| subnet.contains(&address))
    });
    let mut objects = view.network_objects.values();
    let object =
        objects.find(|object| object.assignment.as_ref().is_some_and(|assignment| assignment.address == address));
    let (kind, Meta { project, name, .. }) = match (network, object) {
        (Some(network), _) => ("network", &network.meta),
        (None, Some(object)) => (object.spec.kind().name(), &object.meta),
        (None, None) => return Ok(()),
    };
    Err(refused(field, format!("{address} belongs to the {kind} {project}/{name}"))
        .hint(format!("give the controller another address, or delete the {kind}")))
}

fn refused(field: &str, reason: String) -> Error {
    Rejection::NetworkRefused { field: field.into(), reason }.into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use berth_model::network::{AddressRole, NeededAddress, Transport};
    use berth_model::testing::{NOW, host_uid};
    use berth_state::testing::World;
    use berth_state::testing::network::{balancer, create_object, new_network, pool, update_object};

    use super::*;

    /// The message of the rejection with a controller at this address; empty if there is none.
    fn refusal(world: &World, controller: &str, body: Body) -> String {
        let checked = keep_needed_addresses(&world.cluster, &[controller.parse().unwrap()], body);
        checked.err().map_or_default(|error| error.message)
    }

    fn pool_of(range: &str) -> NetworkObjectSpec {
        NetworkObjectSpec::AddressPool(pool(range))
    }

    #[test]
    fn needed_addresses_are_not_given_away() {
        let mut world = World::with_address_pool();
        let router = NeededAddress { role: AddressRole::Router, address: "10.7.0.1".parse().unwrap() };
        let host = Arc::make_mut(world.cluster.hosts.get_mut(&host_uid(2)).unwrap());
        host.conditions.push(NeededAddress::to_condition(&[router], NOW));
        for (subnet, expected) in [
            ("10.6.0.0/24", "it contains 10.6.0.9, the address of a controller"),
            ("10.7.0.0/24", "it contains 10.7.0.1, the address of a host's router (reported by host h2)"),
            ("10.8.0.0/24", ""),
        ] {
            let network = new_network(1, "lan", Some(subnet), Transport::Overlay).into();
            for body in [network, create_object("more", pool_of(subnet)), update_object("outside", pool_of(subnet))] {
                let message = refusal(&world, "10.6.0.9", body);
                assert!(message.ends_with(expected) && message.is_empty() == expected.is_empty(), "{message}");
            }
        }
    }

    #[test]
    fn older_pool_keeps_a_needed_address_to_itself() {
        let world = World::with_address_pool();
        assert_eq!(refusal(&world, "192.0.2.10", update_object("outside", pool_of("192.0.2.10-192.0.2.20"))), "");
        let web = || create_object("web", NetworkObjectSpec::LoadBalancer(balancer("web")));
        assert!(refusal(&world, "192.0.2.10", web()).contains("would assign 192.0.2.10, the address of a controller"));
        assert_eq!(refusal(&world, "192.0.2.11", web()), "");
    }

    #[test]
    fn controller_cannot_take_an_address_of_guests() {
        let mut world = World::with_address_pool();
        world.apply_ok(create_object("web", NetworkObjectSpec::LoadBalancer(balancer("web"))));
        let check =
            |address| check_controller_address(&world.cluster, "api_address", address).map_err(|reason| reason.message);
        assert!(check("192.0.2.10:7440").unwrap_err().contains("the load balancer default/web"));
        assert!(check("10.128.0.77:7440").unwrap_err().contains("the network default/default"));
        assert_eq!((check("192.0.2.11:7440"), check("c4.example:7440")), (Ok(()), Ok(())));
    }
}
