//! The text forms of policy rules, ports and health checks on the command line. The cluster checks their values.

use std::str::FromStr;

use berth_model::network::Protocol;
use berth_proto::v1;
pub(crate) use berth_view::network_object::rule_text;

const TERMS: [&str; 5] = ["vms", "projects", "cidr", "except", "port"];

/// None: the rule `none`, which allows nothing.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct RuleArg(pub(crate) Option<v1::PolicyRule>);

/// None: no check. Port 0 stands for the default.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct CheckArg(pub(crate) Option<v1::HealthCheck>);

impl FromStr for RuleArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut rule = v1::PolicyRule::default();
        match text.trim().to_ascii_lowercase().as_str() {
            "none" => return Ok(Self(None)),
            "all" => return Ok(Self(Some(rule))),
            "" => return Err("the rule is empty; write all or none".into()),
            _ => {}
        }
        let mut previous = "";
        for (term, value) in split_terms(text)? {
            match (term, rule.peers.last_mut()) {
                _ if value.is_empty() => return Err(format!("{term}: has no value")),
                ("port", _) => rule.ports.push(parse_ports(&value)?),
                ("vms", Some(peer)) if previous == "projects" => peer.vms = value,
                ("except", Some(peer)) if matches!(previous, "cidr" | "except") => peer.except.push(value),
                ("vms", _) => rule.peers.push(v1::PolicyPeer { vms: value, ..v1::PolicyPeer::default() }),
                ("projects", _) => rule.peers.push(v1::PolicyPeer { projects: value, ..v1::PolicyPeer::default() }),
                ("cidr", _) => rule.peers.push(v1::PolicyPeer { cidr: value, ..v1::PolicyPeer::default() }),
                _ => return Err("except: must follow cidr:".into()),
            }
            previous = term;
        }
        Ok(Self(Some(rule)))
    }
}

/// A selector may contain spaces, so only a known word with a colon begins a term.
fn split_terms(text: &str) -> Result<Vec<(&'static str, String)>, String> {
    let mut terms: Vec<(&str, String)> = Vec::new();
    for word in text.split_whitespace() {
        let known =
            |(name, value): (&str, _)| Some((*TERMS.iter().find(|term| name.eq_ignore_ascii_case(term))?, value));
        match (word.split_once(':').and_then(known), terms.last_mut()) {
            (Some((term, value)), _) => terms.push((term, str::to_owned(value))),
            (None, Some((_, value))) if value.is_empty() => word.clone_into(value),
            (None, Some(("vms" | "projects", selector))) if !word.contains(':') => selector.extend([" ", word]),
            _ => return Err(format!("{word:?} does not begin with one of {}:", TERMS.join(":, "))),
        }
    }
    Ok(terms)
}

fn parse_port(text: &str) -> Result<u32, String> {
    let port = text.trim().parse::<u16>().ok().filter(|port| *port > 0);
    port.map(u32::from).ok_or_else(|| format!("{text:?} is not a port from 1 to 65535"))
}

/// Parses `A[SEPARATOR B][/PROTOCOL]`.
fn parse_port_pair(text: &str, separator: char) -> Result<(String, u32, u32), String> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, ""));
    let protocol = protocol.trim().parse::<Protocol>().map_err(|problem| problem.to_string())?;
    let (first, second) = ports.split_once(separator).unwrap_or((ports, ports));
    Ok((protocol.to_string(), parse_port(first)?, parse_port(second)?))
}

pub(crate) fn parse_ports(text: &str) -> Result<v1::PortRange, String> {
    parse_port_pair(text, '-').map(|(protocol, first, last)| v1::PortRange { protocol, first, last })
}

pub(crate) fn parse_balanced_port(text: &str) -> Result<v1::BalancedPort, String> {
    parse_port_pair(text, ':').map(|(protocol, port, target_port)| v1::BalancedPort { protocol, port, target_port })
}

/// The target of the first TCP port.
pub(crate) fn default_check_port(spec: &v1::LoadBalancerSpec) -> Option<u32> {
    spec.ports.iter().find(|port| port.protocol == "tcp").map(|port| port.target_port)
}

pub(crate) fn parse_check(text: &str) -> Result<CheckArg, String> {
    let (head, path) = text.split_at(text.find('/').unwrap_or(text.len()));
    let (kind, port) = head.split_once(':').map_or((head, None), |(kind, port)| (kind, Some(port)));
    let kind = kind.to_ascii_lowercase();
    let http_path = match (kind.as_str(), path) {
        ("none", "") if port.is_none() => return Ok(CheckArg(None)),
        ("tcp", "") => "",
        ("http" | "https", "") => "/",
        ("http" | "https", path) => path,
        _ => return Err("write tcp, tcp:PORT, http/PATH, http:PORT/PATH, the same with https, or none".into()),
    };
    let port = port.map(parse_port).transpose()?.unwrap_or_default();
    Ok(CheckArg(Some(v1::HealthCheck { port, http_path: http_path.into(), https: kind == "https" })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_is_shown_as_it_was_written() {
        for text in [
            "all",
            "vms:app=web vms:zone in (a, b) port:5432/tcp",
            "projects:team=a vms:* cidr:fd00::/8 except:fd00:1::/32 except:fd00:2::/32 port:1-1023/udp",
        ] {
            assert_eq!(rule_text(&text.parse::<RuleArg>().unwrap().0.unwrap()), text);
        }
        assert_eq!("Port: 53/UDP".parse::<RuleArg>(), "port:53/udp".parse());
        assert_eq!("projects:a vms:b vms:c".parse::<RuleArg>().unwrap().0.unwrap().peers.len(), 2);
    }

    #[test]
    fn rule_that_would_allow_too_much_is_rejected() {
        for text in
            ["", "vms:", "app=web", "vms:app=web ports:80", "port:0", "port:65536", "port:80/icmp", "except:10.0.0.0/8"]
        {
            assert!(text.parse::<RuleArg>().is_err(), "{text}");
        }
    }
}
