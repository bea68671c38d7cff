//! Policies, further addresses and load balancers. Of the two web servers, the first is on the host of the client.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::time::Duration;

use berth_integration::{World, print_duration, wait_until};

use super::{Guest, berth, probes};
use crate::DOMAIN_CHANGE_TIMEOUT;

/// An address in the local network of the lab that no member has.
pub(crate) fn outside_address(world: &World, last: u8) -> Ipv4Addr {
    let IpAddr::V4(host) = world.lab().member("h1").unwrap().api_address().ip() else { unreachable!() };
    let [a, b, c, _] = host.octets();
    Ipv4Addr::new(a, b, c, last)
}

/// Who answers six connections from outside of the cluster.
fn servers_at(address: Ipv4Addr) -> Result<BTreeSet<String>, String> {
    let ask = || {
        let (mut stream, mut name) =
            (TcpStream::connect_timeout(&(address, 80).into(), Duration::from_secs(1))?, String::new());
        stream.set_read_timeout(Some(DOMAIN_CHANGE_TIMEOUT))?;
        stream.read_to_string(&mut name).map(|_| name.trim().to_owned())
    };
    (0..6).map(|_| ask().map_err(|error| error.to_string())).collect()
}

async fn wait_for_servers(address: Ipv4Addr, names: &[&str]) -> Duration {
    let check = async || match servers_at(address)? {
        seen if seen.iter().eq(names) => Ok(()),
        seen => Err(format!("{seen:?}")),
    };
    wait_until(&format!("{names:?} answer at {address}"), DOMAIN_CHANGE_TIMEOUT, check).await.1
}

/// Each command returns when its policy is ready, so nothing here waits.
pub(super) async fn check_policies(client: &Guest<'_>, web: [&Guest<'_>; 2]) {
    let cli = client.world.cli();
    let create = ["network", "policy", "create", "web", "--select", "app=web", "--ingress", "vms:app=client port:80"];
    cli.run_ok(&create).await;
    let only_tcp = |address: &String| {
        let [ping, _, udp] = probes(address, false);
        [ping, probes(address, true)[1].clone(), udp]
    };
    client.assert_results(&web.iter().flat_map(|to| [&to.v4, &to.v6]).flat_map(only_tcp).collect::<Vec<_>>());
    web[0].assert_results(&[probes(&web[1].v4, false), probes(&client.v4, true)].concat());

    let allowed = berth(client.world, "network trace client far --port 80").await;
    assert!(allowed.contains("tunnel from h1 to h3") && allowed.contains("ingress rule 1 of policy web"), "{allowed}");
    let dropped = cli.run(&["network", "trace", "near", "far", "--port", "80"]).await;
    assert!(dropped.exit == Some(1) && dropped.out.contains("DROPPED  no ingress rule allows it"), "{dropped:#?}");
    berth(client.world, "network policy update web --select app=web --ingress all").await;
    web[0].assert_results(&probes(&web[1].v4, true));
    berth(client.world, "network policy delete web").await;
}

pub(super) async fn check_further_addresses(client: &Guest<'_>, web: [&Guest<'_>; 2]) {
    let (world, shared) = (client.world, "10.128.0.200");
    for guest in web {
        berth(world, &format!("vm nic update {} --allow-address {shared}", guest.name)).await;
    }
    // As keepalived does it.
    for holder in [web[1], web[0]] {
        holder.run(&format!("ip addr add {shared}/32 dev eth0; arping -U -c 1 -w 1 -I eth0 {shared}"));
        let ask = format!("nc -w 1 {shared} 80 -e sh -c 'cat > /run/seen' && cat /run/seen");
        print_duration("a shared address has moved", client.wait_for_output(&ask, holder.name).await);
        holder.run(&format!("ip addr del {shared}/32 dev eth0"));
    }
    let [first, last] = [200, 209].map(|last| outside_address(world, last));
    berth(world, &format!("address pool create outside --range {first}-{last}")).await;
    berth(world, &format!("address attach far --address {last}")).await;
    wait_for_servers(last, &["far"]).await;
    berth(world, "address move far near").await;
    wait_for_servers(last, &["near"]).await;
    berth(world, "address detach far").await;
}

pub(super) async fn check_load_balancer(web: [&Guest<'_>; 2]) {
    let (world, address) = (web[0].world, outside_address(web[0].world, 200));
    let created = world.cli().run_json(&["lb", "create", "web", "--port", "80", "--select", "app=web"]).await;
    assert_eq!(created["status"]["address"], address.to_string(), "{created:#}");
    wait_for_servers(address, &["far", "near"]).await;

    let [lost, left] = if created["status"]["host"] == web[0].host { web } else { [web[1], web[0]] };
    world.lab().disconnect(lost.host).unwrap();
    print_duration("a load balancer has moved and avoids the lost VM", wait_for_servers(address, &[left.name]).await);
    world.lab().reconnect(lost.host).unwrap();
    wait_for_servers(address, &["far", "near"]).await;
    wait_until("only one host has the address", DOMAIN_CHANGE_TIMEOUT, async || {
        let arguments = ["nft", "list", "set", "inet", "berth", "external4"];
        let mut hosts = world.hosts();
        hosts.retain(|host| world.lab().exec_in(host, &arguments).is_ok_and(|set| set.contains(&address.to_string())));
        if hosts.len() == 1 && hosts[0] != lost.host { Ok(()) } else { Err(format!("{hosts:?}")) }
    })
    .await;
}
