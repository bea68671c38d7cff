//! Translates a NetworkPolicy into a policy of Berth, which has the same meaning with VMs in place of pods.

use berth_model::network::{Peer, PolicyRule, PolicySpec, PortRange, Protocol, parse_subnet};
use berth_model::placement::Selector;
use serde_json::{Value, json};

use super::rules::selector;
use super::unsupported;
use crate::json::Json as _;
use crate::status::{Result, Status};

/// Labels of a Pod that change with each run or move of its VM, which the selectors of networks do not follow.
const CHANGING_LABELS: [&str; 2] = ["kubevirt.io/created-by", "kubevirt.io/nodeName"];
/// The policy type, the field with its rules, and the field of a rule with its peers.
const DIRECTIONS: [[&str; 3]; 2] = [["Ingress", "ingress", "from"], ["Egress", "egress", "to"]];

/// kubectl describes a policy without types as one that restricts nothing.
pub(crate) fn add_default_types(spec: &mut Value) {
    if spec["policyTypes"].is_blank() {
        spec["policyTypes"] = if spec["egress"].is_blank() { json!(["Ingress"]) } else { json!(["Ingress", "Egress"]) };
    }
}

/// `spec` has its types. Returns warnings too.
pub(crate) fn policy(spec: &Value) -> Result<(PolicySpec, Vec<String>)> {
    let types = &spec["policyTypes"];
    if let Some(unknown) = types.items().iter().find(|kind| DIRECTIONS.iter().all(|[known, ..]| kind != known)) {
        return Err(unsupported("spec.policyTypes", unknown, "Ingress or Egress"));
    }
    let mut warnings = Vec::new();
    let [ingress, egress] = DIRECTIONS.map(|[kind, list, peers]| {
        let is_restricted = types.texts().any(|named| named == kind);
        if !spec[list].is_blank() && !is_restricted {
            warnings.push(format!("spec.{list} has no effect, because spec.policyTypes lacks {kind}"));
        }
        let rules = || each(&spec[list], &format!("spec.{list}"), |own, field| rule(own, peers, field));
        is_restricted.then(rules).transpose()
    });
    let vms = vm_selector(&spec["podSelector"], "spec.podSelector")?;
    Ok((PolicySpec { network: None, vms, ingress: ingress?, egress: egress? }, warnings))
}

/// Translates the items of a list, each with its path.
fn each<T>(list: &Value, field: &str, translate: impl Fn(&Value, &str) -> Result<T>) -> Result<Vec<T>> {
    list.items().iter().enumerate().map(|(index, item)| translate(item, &format!("{field}[{index}]"))).collect()
}

fn rule(rule: &Value, peers: &str, field: &str) -> Result<PolicyRule> {
    Ok(PolicyRule {
        peers: each(&rule[peers], &format!("{field}.{peers}"), peer)?,
        ports: each(&rule["ports"], &format!("{field}.ports"), port_range)?,
    })
}

fn peer(peer: &Value, field: &str) -> Result<Peer> {
    let (block, projects, vms) = (&peer["ipBlock"], &peer["namespaceSelector"], &peer["podSelector"]);
    if block.is_null() == (projects.is_null() && vms.is_null()) {
        return Err(Status::invalid(field, "a peer has either ipBlock or selectors"));
    }
    if block.is_null() {
        let projects = (!projects.is_null()).then(|| selector(projects, &format!("{field}.namespaceSelector")));
        return Ok(Peer::Vms {
            projects: projects.transpose()?,
            vms: vm_selector(vms, &format!("{field}.podSelector"))?,
        });
    }
    let parse = |text: &Value, field: &str| parse_subnet(text.text()).map_err(|error| Status::invalid(field, error));
    let subnet = parse(&block["cidr"], &format!("{field}.ipBlock.cidr"))?;
    let except = each(&block["except"], &format!("{field}.ipBlock.except"), |text, field| match parse(text, field)? {
        part if subnet.contains(&part) => Ok(part),
        part => Err(Status::invalid(field, format!("{part} is not in {subnet}"))),
    })?;
    Ok(Peer::Subnet { subnet, except })
}

fn port_range(port: &Value, field: &str) -> Result<PortRange> {
    let protocol = protocol(&port["protocol"], &format!("{field}.protocol"))?;
    if port["port"].is_null() && port["endPort"].is_null() {
        return Ok(PortRange { protocol, first: 1, last: u16::MAX });
    }
    let (first, end_field) = (port_number(&port["port"], &format!("{field}.port"))?, format!("{field}.endPort"));
    let last = port.get("endPort").map_or(Ok(first), |last| port_number(last, &end_field))?;
    if last < first {
        return Err(Status::invalid(&end_field, format!("{last} is below the first port, {first}")));
    }
    Ok(PortRange { protocol, first, last })
}

pub(super) fn port_number(port: &Value, field: &str) -> Result<u16> {
    let number = port.as_u64().and_then(|number| u16::try_from(number).ok()).filter(|number| *number > 0);
    number.ok_or_else(|| unsupported(field, port, "a number from 1 to 65535"))
}

pub(super) fn protocol(protocol: &Value, field: &str) -> Result<Protocol> {
    match protocol.text() {
        "" | "TCP" => Ok(Protocol::Tcp),
        "UDP" => Ok(Protocol::Udp),
        "SCTP" => Ok(Protocol::Sctp),
        _ => Err(unsupported(field, protocol, "TCP, UDP or SCTP")),
    }
}

pub(super) fn vm_selector(labels: &Value, field: &str) -> Result<Selector> {
    let selector = selector(labels, field)?;
    match selector.0.iter().find(|requirement| CHANGING_LABELS.contains(&requirement.key.as_str())) {
        Some(found) => Err(unsupported(field, &found.key.as_str().into(), "vmi.kubevirt.io/id or a label of the VM")),
        None => Ok(selector),
    }
}
