//! Benchmark of networks: TCP between guests on two hosts, compared with a VXLAN or a bridge that `ip` sets up between the same
//! hosts. Hosts and guests are network namespaces, because an emulated guest would hide the cost of the host's work.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::Result;
use berth_hostnet::namespaces::{Guest, Lan, Namespace, TestHost, directory_of, lan_addresses};
use berth_model::network::{
    Addressing, CompiledPolicy, CompiledRule, GroupId, HostNetwork, NetworkSpec, Provider, Transport,
};

use crate::report::{Better, Report, Series};
use crate::scale::to_f64;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Measure for a shorter time, for a quick look during development
    #[arg(long)]
    quick: bool,
}

/// Many short rounds, because the speed of a machine drifts within seconds.
const ROUNDS: usize = 60;
const MTU: u16 = 1450;

/// Two guests on different hosts.
struct Path {
    client: Namespace,
    server: Namespace,
    server_address: IpAddr,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let (mut report, lan) = (Report::of("network", args.json), Lan::default());
    let mut hosts = [1, 2].map(|number| lan.add_host(number));
    let mut network = berth_model::testing::host_network(1);
    network.spec.link.mtu = MTU;
    let guests = add_guests(&mut hosts, &network);
    let paths = [Path::between(&guests, guests[1].addresses()[0]), by_hand(&hosts)];
    let duration = Duration::from_millis(if args.quick { 30 } else { 250 });
    let throughput = compare(&report, "Gbit/s", &paths, |path| gigabits_per_second(path, duration))?;
    report.metric("tcp_throughput_ratio_vs_plain_vxlan", throughput, "ratio", Better::Higher);
    let round_trip = compare(&report, "us per round trip", &paths, |path| round_trip_micros(path, duration))?;
    report.metric("round_trip_ratio_vs_plain_vxlan", round_trip, "ratio", Better::Lower);
    add_policies(&mut hosts, &network);
    let with_policies = compare(&report, "Gbit/s", &paths, |path| gigabits_per_second(path, duration))?;
    report.metric("tcp_throughput_ratio_with_1000_policies", with_policies, "ratio", Better::Higher);
    // The server sends.
    for (end, direction) in [(0, "receiving"), (1, "sending")] {
        for megabits in [10, 100, 1000] {
            hosts[end].set_option(&guests[end], "rate", &format!("{megabits}Mbit"));
            let reached = gigabits_per_second(&paths[0], duration * 16)? * 1000.0 / f64::from(megabits);
            report.metric(format!("{direction}_ratio_vs_limit_of_{megabits}_mbit"), reached, "ratio", Better::Higher);
        }
        hosts[end].set_option(&guests[end], "rate", "none");
    }
    let mut hosts = [3, 4].map(|number| lan.add_host(number));
    let paths = on_bridges(&mut hosts)?;
    let bridged = compare(&report, "Gbit/s", &paths, |path| gigabits_per_second(path, duration))?;
    report.metric("tcp_throughput_ratio_vs_plain_bridge", bridged, "ratio", Better::Higher);
    // Debian does not load that module. Where it is there, each bridge also passes its frames through the filter for IP.
    let switch_off = || std::fs::write("/proc/sys/net/bridge/bridge-nf-call-iptables", "0").is_ok();
    if hosts.iter().all(|host| host.namespace.run(switch_off)) {
        let bridged = compare(&report, "Gbit/s", &paths, |path| gigabits_per_second(path, duration))?;
        report.metric("tcp_throughput_ratio_vs_plain_bridge_without_br_netfilter", bridged, "ratio", Better::Higher);
    }
    report.print()
}

impl Path {
    fn between([client, server]: &[Guest; 2], server_address: IpAddr) -> Self {
        Self { client: client.namespace.clone(), server: server.namespace.clone(), server_address }
    }
}

fn add_guests(hosts: &mut [TestHost; 2], network: &HostNetwork) -> [Guest; 2] {
    let guests = [hosts[0].add_guest(network, 2), hosts[1].add_guest(network, 3)];
    let directory = directory_of(network, &*hosts, 0);
    for host in hosts {
        host.program(&directory, false);
    }
    guests
}

/// All select both guests, and only the last allows their connections.
fn add_policies(hosts: &mut [TestHost; 2], network: &HostNetwork) {
    const COUNT: u64 = 1000;
    let mut directory = directory_of(network, &*hosts, 0);
    directory.members.values_mut().for_each(|member| member.groups.push(GroupId(COUNT)));
    for number in 1..=COUNT {
        let rules = Some(vec![CompiledRule { groups: vec![GroupId(number)], ranges: Vec::new(), ports: Vec::new() }]);
        let name = berth_model::testing::name(&format!("policy-{number}"));
        directory.rules.policies.push(CompiledPolicy {
            name,
            group: GroupId(COUNT),
            ingress: rules.clone(),
            egress: rules,
        });
    }
    for host in hosts {
        host.program(&directory, false);
    }
}

/// Guests of a provider network on the bridge of each host, and guests that are ports of that bridge.
fn on_bridges(hosts: &mut [TestHost; 2]) -> Result<[Path; 2]> {
    hosts.iter().for_each(TestHost::move_address_to_bridge);
    let mut network = berth_model::testing::host_network(2);
    let provider = Provider { interface: "br0".parse()?, vlan: None, addressing: Addressing::Dhcp, is_sriov: false };
    (network.spec.v4, network.spec.v6) = (NetworkSpec::NO_V4, NetworkSpec::NO_V6);
    network.spec.link.transport = Transport::Provider(provider);
    let guests = add_guests(hosts, &network);
    let [client, server] = [0, 1].map(|end| {
        let (host, plain) = (&hosts[end].namespace, Namespace::default());
        host.connect("port", &plain, "eth0");
        host.ip("link set port master br0");
        guests[end].namespace.ip(&format!("addr add 192.0.2.5{end}/24 dev eth0"));
        plain.ip(&format!("addr add 192.0.2.6{end}/24 dev eth0"));
        plain
    });
    Ok([Path::between(&guests, lan_addresses(51)[0]), Path { client, server, server_address: lan_addresses(61)[0] }])
}

fn by_hand(hosts: &[TestHost; 2]) -> Path {
    let [client, server] = [(1, 2), (2, 1)].map(|(own, other)| {
        let (host, guest) = (&hosts[usize::from(own) - 1].namespace, Namespace::default());
        let [local, remote] = [own, other].map(|number| lan_addresses(number)[0]);
        host.connect("port", &guest, "eth0");
        host.ip(&format!(
            "link add plain up type bridge forward_delay 0; link set port mtu {MTU} master plain; \
             link add tunnel up master plain type vxlan id 7 dstport 4789 local {local} remote {remote} dev eth0"
        ));
        guest.ip(&format!("link set eth0 mtu {MTU}; addr add 172.16.0.{own}/24 dev eth0"));
        guest
    });
    Path { client, server, server_address: Ipv4Addr::new(172, 16, 0, 2).into() }
}

/// Measures the two paths alternately, and returns the median of the ratios of Berth's to the other.
fn compare(report: &Report, unit: &str, paths: &[Path; 2], measure: impl Fn(&Path) -> Result<f64>) -> Result<f64> {
    let mut rounds = [[0.0; 2]; ROUNDS];
    for (round, values) in rounds.iter_mut().enumerate() {
        for place in [round % 2, 1 - round % 2] {
            values[place] = measure(&paths[place])?;
        }
    }
    let [ours, plain] = [0, 1].map(|place| rounds.iter().map(|values| values[place]).collect::<Series>());
    let ratios: Series = rounds.iter().map(|[ours, plain]| ours / plain).collect();
    report.progress(format_args!("{unit}: Berth {ours}, by hand {plain}; ratio {ratios}"));
    Ok(ratios.median())
}

/// The two ends of a new connection, the client's first.
fn connect(path: &Path) -> Result<[TcpStream; 2]> {
    let listener = path.server.run(|| TcpListener::bind((path.server_address, 0)))?;
    let address = listener.local_addr()?;
    let streams = [path.client.run(|| TcpStream::connect(address))?, listener.accept()?.0];
    streams.iter().try_for_each(|stream| stream.set_nodelay(true))?;
    Ok(streams)
}

fn gigabits_per_second(path: &Path, duration: Duration) -> Result<f64> {
    const BLOCK_BYTES: usize = 1 << 17;
    let [mut client, mut server] = connect(path)?;
    std::thread::spawn(move || {
        let block = vec![1; BLOCK_BYTES];
        while server.write_all(&block).is_ok() {}
    });
    let (started, mut block, mut bytes) = (Instant::now(), vec![0; BLOCK_BYTES], 0);
    while started.elapsed() < duration {
        bytes += client.read(&mut block)? as u64;
    }
    Ok(to_f64(bytes) * 8e-9 / started.elapsed().as_secs_f64())
}

/// One thread is both ends, so that the time to wake another one does not hide the time in the network.
fn round_trip_micros(path: &Path, duration: Duration) -> Result<f64> {
    let (mut streams, started, mut count) = (connect(path)?, Instant::now(), 0);
    while started.elapsed() < duration {
        for sender in [0, 1] {
            streams[sender].write_all(&[1])?;
            streams[1 - sender].read_exact(&mut [0])?;
        }
        count += 1;
    }
    Ok(started.elapsed().as_secs_f64() * 1e6 / to_f64(count))
}
