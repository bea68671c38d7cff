//! Admission of placement rules.
//!
//! Rules must be within their limits, must not contradict themselves or each other, and must use topology keys that hosts
//! have. A rule that no host can satisfy would leave a VM pending for ever, and rules without limits would slow down
//! placement for everybody. Both are rejected with the name of the field, before anything is stored.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::placement::{
    Operator, Requirement, RuleStrength, Rules, Selector, TopologyKey, VmAffinity, WhenUnsatisfiable,
};
use berth_state::Cluster;

use super::fields::{is_label_key, is_label_word, truncated};
use crate::error::{Error, ErrorKind};

/// Maximum size of the keys and values in all rules of one VM, in bytes: enough for some hundred conditions of usual
/// length.
const MAX_RULES_BYTES: usize = 16 * 1024;

fn invalid_rule_error(field: &str, reason: impl std::fmt::Display) -> Error {
    Error::invalid("BE-1018", format!("{field}: {reason}"))
        .hint("see 'berth vm create --help' and docs/operations/placement.md")
}

fn contradiction_error(field: &str, reason: impl std::fmt::Display) -> Error {
    Error::invalid("BE-1019", format!("{field}: {reason}")).hint("remove one of the contradicting conditions")
}

/// Validates the rules without looking at the cluster.
pub(super) fn validate_rules(rules: &Rules) -> Result<(), Error> {
    let Rules { hosts, preferred_hosts, host_group: _, tolerations, affinity, spread, priority: _ } = rules;
    let counts = [
        ("hosts", hosts.len()),
        ("host_wishes", preferred_hosts.len()),
        ("tolerations", tolerations.len()),
        ("affinity", affinity.len()),
        ("spread", spread.len()),
    ];
    for (field, count) in counts {
        if count > Rules::MAX {
            return Err(invalid_rule_error(
                &format!("rules.{field}"),
                format!("{count} are given, at most {} are allowed", Rules::MAX),
            ));
        }
    }
    for (at, hosts) in hosts.iter().enumerate() {
        check_host_selector(&format!("rules.hosts[{at}]"), hosts)?;
    }
    for (at, preference) in preferred_hosts.iter().enumerate() {
        let field = format!("rules.host_wishes[{at}]");
        check_weight(&format!("{field}.weight"), preference.weight)?;
        check_host_selector(&format!("{field}.hosts"), &preference.hosts)?;
    }
    for (at, toleration) in tolerations.iter().enumerate() {
        let field = format!("rules.tolerations[{at}]");
        if let Some(key) = toleration.key.as_ref().filter(|key| !is_label_key(key)) {
            return Err(invalid_rule_error(
                &format!("{field}.key"),
                format!("{:?} is not a valid key", truncated(key)),
            ));
        }
        match (&toleration.key, &toleration.value) {
            (None, Some(_)) => return Err(invalid_rule_error(&format!("{field}.value"), "is given without a key")),
            (_, Some(value)) => check_value(&format!("{field}.value"), value)?,
            (_, None) => {}
        }
    }
    for (at, affinity) in affinity.iter().enumerate() {
        let field = format!("rules.affinity[{at}]");
        if let RuleStrength::Preferred(weight) = affinity.strength {
            check_weight(&format!("{field}.preferred_weight"), weight)?;
        }
        check_topology_key(&format!("{field}.domain"), &affinity.topology_key)?;
        check_selector(&format!("{field}.vms"), &affinity.vms)?;
    }
    for (at, spread) in spread.iter().enumerate() {
        let field = format!("rules.spread[{at}]");
        if spread.max_skew == 0 {
            return Err(invalid_rule_error(&format!("{field}.max_skew"), "is 0; it must be at least 1"));
        }
        check_topology_key(&format!("{field}.domain"), &spread.topology_key)?;
        check_selector(&format!("{field}.vms"), &spread.vms)?;
    }
    check_affinity_contradictions(affinity)?;
    let bytes = total_bytes(rules);
    if bytes > MAX_RULES_BYTES {
        let reason = format!("the keys and values take {bytes} bytes, at most {MAX_RULES_BYTES} are allowed");
        return Err(invalid_rule_error("rules", reason));
    }
    Ok(())
}

/// Checks that hosts have the topology keys and the group that the rules require. In a cluster without hosts, any
/// rules are accepted.
pub(super) fn check_against_hosts(view: &Cluster, rules: &Rules) -> Result<(), Error> {
    if view.hosts.is_empty() {
        return Ok(());
    }
    let exists = |domain: &TopologyKey| view.hosts.values().any(|host| host.topology_domain(domain).is_some());
    let absent = |field: String, domain: &TopologyKey, consequence: &str| {
        let (what, remedy) = match domain {
            TopologyKey::Label(key) => (format!("the label {key:?}"), format!("--label {key}=VALUE")),
            TopologyKey::Host | TopologyKey::Rack | TopologyKey::Zone => {
                (format!("a {domain}"), format!("--{domain} NAME"))
            }
        };
        Error::new(ErrorKind::Precondition, "BE-3004", format!("{field}: no host has {what}, so {consequence}"))
            .hint(format!("set it on the hosts first with 'berth host update HOST {remedy}'"))
    };
    for (at, spread) in rules.spread.iter().enumerate() {
        if spread.when_unsatisfiable == WhenUnsatisfiable::DoNotSchedule && !exists(&spread.topology_key) {
            let field = format!("rules.spread[{at}].domain");
            return Err(absent(field, &spread.topology_key, "no host can satisfy this rule"));
        }
    }
    for (at, affinity) in rules.affinity.iter().enumerate() {
        if affinity.strength == RuleStrength::Required && !exists(&affinity.topology_key) {
            let consequence =
                if affinity.anti { "this rule would have no effect" } else { "no host can satisfy this rule" };
            return Err(absent(format!("rules.affinity[{at}].domain"), &affinity.topology_key, consequence));
        }
    }
    if let Some(group) = &rules.host_group
        && !view.hosts.values().any(|host| host.spec.groups.contains(group))
    {
        let message = format!("rules.host_group: no host belongs to the group {group:?}");
        return Err(Error::new(ErrorKind::Precondition, "BE-3004", message)
            .hint(format!("add hosts to it first with 'berth host update HOST --group {group}'")));
    }
    Ok(())
}

fn check_weight(field: &str, weight: u32) -> Result<(), Error> {
    if (1..=100).contains(&weight) {
        Ok(())
    } else {
        Err(invalid_rule_error(field, format!("is {weight}; it must be 1 to 100")))
    }
}

fn check_topology_key(field: &str, domain: &TopologyKey) -> Result<(), Error> {
    match domain {
        TopologyKey::Label(key) if !is_label_key(key) => Err(invalid_rule_error(
            field,
            format!("{:?} is neither host, rack, zone nor a valid label key", truncated(key)),
        )),
        TopologyKey::Label(_) | TopologyKey::Host | TopologyKey::Rack | TopologyKey::Zone => Ok(()),
    }
}

fn check_value(field: &str, value: &str) -> Result<(), Error> {
    if value.is_empty() || is_label_word(value, 63) {
        Ok(())
    } else {
        Err(invalid_rule_error(field, format!("{:?} is not a valid label value", truncated(value))))
    }
}

/// Checks a selector of hosts. It needs conditions: without any it would select every host, which is what an omitted
/// selector does.
fn check_host_selector(field: &str, hosts: &Selector) -> Result<(), Error> {
    if hosts.0.is_empty() {
        return Err(invalid_rule_error(field, "has no conditions; omit it to select every host"));
    }
    check_selector(field, hosts)
}

pub(super) fn check_selector(field: &str, selector: &Selector) -> Result<(), Error> {
    let Selector(requirements) = selector;
    let (count, max) = (requirements.len(), Rules::MAX_REQUIREMENTS);
    if count > max {
        return Err(invalid_rule_error(field, format!("{count} conditions are given, at most {max} are allowed")));
    }
    for (at, requirement) in requirements.iter().enumerate() {
        check_requirement(&format!("{field}[{at}]"), requirement)?;
    }
    let mut of_key: BTreeMap<&str, Vec<&Requirement>> = BTreeMap::new();
    for requirement in requirements {
        of_key.entry(&requirement.key).or_default().push(requirement);
    }
    match of_key.into_iter().find(|(_, requirements)| !is_satisfiable(requirements)) {
        None => Ok(()),
        Some((_, requirements)) => {
            let listed: Vec<_> = requirements.iter().map(|one| truncated(&one.to_string())).collect();
            Err(contradiction_error(field, format!("no labels can satisfy {}", listed.join(" and "))))
        }
    }
}

fn check_requirement(field: &str, requirement: &Requirement) -> Result<(), Error> {
    let Requirement { key, operator, values } = requirement;
    if !is_label_key(key) {
        return Err(invalid_rule_error(&format!("{field}.key"), format!("{:?} is not a valid key", truncated(key))));
    }
    let (field, max) = (format!("{field}.values"), Rules::MAX_VALUES);
    if values.len() > max {
        return Err(invalid_rule_error(&field, format!("{} are given, at most {max} are allowed", values.len())));
    }
    for value in values {
        check_value(&field, value)?;
    }
    match operator {
        Operator::NotIn if values.is_empty() => Err(invalid_rule_error(&field, "NotIn needs at least one value")),
        Operator::Exists | Operator::DoesNotExist if !values.is_empty() => {
            Err(invalid_rule_error(&field, format!("{operator} takes no values")))
        }
        Operator::In | Operator::NotIn | Operator::Exists | Operator::DoesNotExist => Ok(()),
        Operator::Gt | Operator::Lt => match values.first().map(|text| text.parse::<i64>()) {
            Some(Ok(_)) if values.len() == 1 => Ok(()),
            Some(_) | None => Err(invalid_rule_error(&field, format!("{operator} takes one whole number"))),
        },
    }
}

/// Whether any label value, or the absence of the label, meets all of these conditions on one key.
fn is_satisfiable(requirements: &[&Requirement]) -> bool {
    let absent = BTreeMap::new();
    if requirements.iter().all(|requirement| requirement.is_met_by(&absent)) {
        return true;
    }
    let satisfies = |value: &str| {
        let labels = BTreeMap::from([(requirements[0].key.clone(), value.to_owned())]);
        requirements.iter().all(|requirement| requirement.is_met_by(&labels))
    };
    let named = requirements.iter().find(|one| one.operator == Operator::In && !one.values.is_empty());
    if let Some(named) = named {
        return named.values.iter().any(|value| satisfies(value));
    }
    if requirements.iter().any(|one| one.operator == Operator::DoesNotExist) {
        return false;
    }
    // What remains are bounds by numbers. Excluded single values do not matter, because a number can be written in
    // many ways (07 is 7). Label values start with a letter or a digit, so none is below 0.
    let bound = |operator, of: fn(i128, i128) -> i128, start: i128| {
        let numbers = requirements.iter().filter(|one| one.operator == operator);
        numbers.filter_map(|one| one.values.first()?.parse::<i64>().ok()).map(i128::from).fold(start, of)
    };
    let above = bound(Operator::Gt, i128::max, -1);
    let below = bound(Operator::Lt, i128::min, i128::from(i64::MAX) + 1);
    above + 1 < below
}

/// Rejects required affinity and anti-affinity to the same VMs with the same topology key.
fn check_affinity_contradictions(affinity: &[VmAffinity]) -> Result<(), Error> {
    let required = |anti: bool| {
        let all = affinity.iter().enumerate();
        all.filter(move |(_, one)| one.anti == anti && one.strength == RuleStrength::Required)
    };
    for (at, near) in required(false) {
        let same = |other: &VmAffinity| {
            other.topology_key == near.topology_key && requirement_set(&other.vms) == requirement_set(&near.vms)
        };
        if let Some((other, _)) = required(true).find(|(_, anti_affinity)| same(anti_affinity)) {
            let reason =
                format!("conflicts with rules.affinity[{other}], which forbids these VMs in one {}", near.topology_key);
            return Err(contradiction_error(&format!("rules.affinity[{at}]"), reason));
        }
    }
    Ok(())
}

fn requirement_set(selector: &Selector) -> BTreeSet<&Requirement> {
    selector.0.iter().collect()
}

fn total_bytes(rules: &Rules) -> usize {
    let selectors = rules.hosts.iter().chain(rules.preferred_hosts.iter().map(|preference| &preference.hosts));
    let selectors =
        selectors.chain(rules.affinity.iter().map(|one| &one.vms)).chain(rules.spread.iter().map(|one| &one.vms));
    let of_selectors: usize = selectors
        .flat_map(|selector| &selector.0)
        .map(|one| one.key.len() + one.values.iter().map(String::len).sum::<usize>())
        .sum();
    let of_tolerations: usize = rules
        .tolerations
        .iter()
        .map(|one| one.key.as_ref().map_or(0, String::len) + one.value.as_ref().map_or(0, String::len))
        .sum();
    of_selectors + of_tolerations
}

#[cfg(test)]
mod tests;
