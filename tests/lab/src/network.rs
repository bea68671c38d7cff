//! The network of a lab: a bridge in its own namespace, with a link to each member and to the machine.
//!
//! All are in the same layer 2 network, without routing. The bridge has its own namespace because machines with
//! container tools filter bridged packets in the namespace of the bridge (br_netfilter, FORWARD policies).

use std::process::Command;

use crate::error::Result;
use crate::plan::{Member, Plan, root_address, root_link};
use crate::{process, tool};

pub(crate) fn create_network(plan: &Plan) -> Result<()> {
    let switch = plan.bridge_namespace();
    let mut namespaces = vec![format!("netns add {switch}")];
    namespaces.extend(plan.members.iter().map(|member| format!("netns add {}", plan.namespace(member))));
    tool::run_ip_commands(plan.number, None, &namespaces)?;

    let root = root_link(plan.number);
    let mut lines = vec![
        "link set lo up".to_owned(),
        // Without a forwarding delay, links carry packets immediately.
        "link add br0 type bridge stp_state 0 forward_delay 0 mcast_snooping 0".to_owned(),
        "link set br0 up".to_owned(),
        format!("link add {} type veth peer name {root} netns {}", bridge_port_name("root"), std::process::id()),
        format!("link set {} master br0 up", bridge_port_name("root")),
    ];
    for member in &plan.members {
        let port = bridge_port_name(&member.name);
        lines.push(format!("link add {port} type veth peer name eth0 netns {}", plan.namespace(member)));
        lines.push(format!("link set {port} master br0 up"));
    }
    tool::run_ip_commands(plan.number, Some(&switch), &lines)?;

    tool::run_ip_commands(
        plan.number,
        None,
        &[format!("addr add {}/24 dev {root}", root_address(plan.number)), format!("link set {root} up")],
    )?;
    plan.members.iter().try_for_each(|member| configure_links(plan, member))
}

fn configure_links(plan: &Plan, member: &Member) -> Result<()> {
    let lines =
        ["link set lo up".to_owned(), format!("addr add {}/24 dev eth0", member.address), "link set eth0 up".into()];
    tool::run_ip_commands(plan.number, Some(&plan.namespace(member)), &lines)
}

/// Lets the kernel of a member send nothing more, not even the ends of its connections.
pub(crate) fn silence(plan: &Plan, member: &Member) -> Result<()> {
    tool::run_ip_commands(plan.number, Some(&plan.namespace(member)), &["link set eth0 down".into()])
}

/// Replaces the namespace of a member without processes by an empty one. Its link stays, and so does the MAC address.
pub(crate) fn renew_namespace(plan: &Plan, member: &Member) -> Result<()> {
    let (own, switch, parked) = (plan.namespace(member), plan.bridge_namespace(), format!("e-{}", member.name));
    let run = |namespace: Option<&str>, lines: &[String]| tool::run_ip_commands(plan.number, namespace, lines);
    run(Some(&own), &["link set eth0 down".into(), format!("link set eth0 netns {switch} name {parked}")])?;
    run(None, &[format!("netns delete {own}"), format!("netns add {own}")])?;
    run(Some(&switch), &[format!("link set {parked} netns {own} name eth0")])?;
    configure_links(plan, member)
}

/// The port of a member on the bridge.
fn bridge_port_name(name: &str) -> String {
    format!("p-{name}")
}

/// Disconnects a member from the bridge, or connects it again.
pub(crate) fn set_connected(plan: &Plan, member: &Member, connected: bool) -> Result<()> {
    let state = if connected { "up" } else { "down" };
    tool::run_ip_commands(
        plan.number,
        Some(&plan.bridge_namespace()),
        &[format!("link set {} {state}", bridge_port_name(&member.name))],
    )
}

/// nftables table in a member's namespace that drops packets of partitioned members.
const PARTITION_TABLE: &str = "inet berth_cut";

/// Drops packets from one member at the other, so that connections time out as after the failure of a switch. Packets
/// in the other direction still arrive.
pub(crate) fn partition_one_way(plan: &Plan, from: &Member, to: &Member) -> Result<()> {
    let rules = format!(
        "add table {PARTITION_TABLE}; add chain {PARTITION_TABLE} arriving {{ type filter hook input priority -300; }}; \
         add rule {PARTITION_TABLE} arriving ip saddr {} drop",
        from.address
    );
    run_nft(plan, to, &rules)
}

/// Accepts packets from all members again.
pub(crate) fn heal(plan: &Plan, member: &Member) -> Result<()> {
    // Adding the table first makes sure that there is one to delete.
    run_nft(plan, member, &format!("add table {PARTITION_TABLE}; delete table {PARTITION_TABLE}"))
}

fn run_nft(plan: &Plan, member: &Member, rules: &str) -> Result<()> {
    let program = tool::find_program("nft").ok_or_else(|| crate::Error::MissingPrograms("nft".to_owned()))?;
    let namespace = format!("--net=/run/netns/{}", plan.namespace(member));
    tool::run(Command::new("nsenter").arg(namespace).arg(program).arg(rules)).map(drop)
}

/// Removes what exists of the network of lab `number`. Its processes must have ended.
pub(crate) fn delete_network(number: u8) -> Result<()> {
    if root_link_exists(number) {
        // Removed explicitly, because the kernel removes the links of a deleted namespace only some time later.
        tool::run(Command::new("ip").args(["link", "delete", &root_link(number)]))?;
    }
    let lines: Vec<_> =
        process::network_namespaces(number).into_iter().map(|name| format!("netns delete {name}")).collect();
    if lines.is_empty() { Ok(()) } else { tool::run_ip_commands(number, None, &lines) }
}

pub(crate) fn root_link_exists(number: u8) -> bool {
    std::path::Path::new("/sys/class/net").join(root_link(number)).exists()
}
