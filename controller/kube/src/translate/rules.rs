//! Placement rules. Berth's are those of Kubernetes, with VMs in place of pods.

use berth_model::placement::{
    Operator, PreferredHosts, Requirement, RuleStrength, Rules, Selector, Spread, TaintEffect, Toleration, TopologyKey,
    VmAffinity, WhenUnsatisfiable,
};
use serde_json::Value;

use super::{TEMPLATE, count, unsupported};
use crate::json::Json as _;
use crate::status::{Result, Status};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub(super) fn rules(spec: &Value) -> Result<Rules> {
    let field = format!("{TEMPLATE}.affinity");
    let weight = |rule: &Value| Ok::<_, Status>(count(&rule["weight"], &field)?.unwrap_or_default());
    let nodes = &spec["affinity"]["nodeAffinity"];
    let mut rules = Rules::default();
    let by_label = Selector::from_labels(&spec["nodeSelector"].text_map());
    let terms = nodes[REQUIRED]["nodeSelectorTerms"].items();
    if terms.len() > Rules::MAX {
        return Err(Status::invalid(&field, format!("it can have at most {} nodeSelectorTerms", Rules::MAX)));
    }
    for term in terms {
        rules.hosts.push(Selector([by_label.0.clone(), selector(term, &field)?.0].concat()));
    }
    if terms.is_empty() && !by_label.0.is_empty() {
        rules.hosts.push(by_label);
    }
    for rule in nodes[PREFERRED].items() {
        rules
            .preferred_hosts
            .push(PreferredHosts { weight: weight(rule)?, hosts: selector(&rule["preference"], &field)? });
    }
    for (anti, name) in [(false, "podAffinity"), (true, "podAntiAffinity")] {
        let required = spec["affinity"][name][REQUIRED].items().iter().map(|term| Ok((RuleStrength::Required, term)));
        let preferred = (spec["affinity"][name][PREFERRED].items().iter())
            .map(|rule| weight(rule).map(|weight| (RuleStrength::Preferred(weight), &rule["podAffinityTerm"])));
        for rule in required.chain(preferred) {
            let (strength, term) = rule?;
            rules.affinity.push(VmAffinity {
                anti,
                strength,
                topology_key: topology_key(term),
                vms: selector(&term["labelSelector"], &field)?,
            });
        }
    }
    rules.tolerations = spec["tolerations"].items().iter().filter_map(toleration).collect();
    rules.spread = spec["topologySpreadConstraints"].items().iter().map(spread).collect::<Result<_>>()?;
    Ok(rules)
}

fn topology_key(rule: &Value) -> TopologyKey {
    match rule["topologyKey"].text() {
        "berth.dev/rack" => TopologyKey::Rack,
        key => TopologyKey::from_label(key.to_owned()),
    }
}

pub(super) fn selector(selector: &Value, field: &str) -> Result<Selector> {
    let mut requirements = Selector::from_labels(&selector["matchLabels"].text_map()).0;
    for expression in selector["matchExpressions"].items() {
        let operators =
            [Operator::In, Operator::NotIn, Operator::Exists, Operator::DoesNotExist, Operator::Gt, Operator::Lt];
        let operator = operators.into_iter().find(|operator| expression["operator"] == operator.to_string());
        requirements.push(Requirement {
            key: expression["key"].text().to_owned(),
            operator: operator.ok_or_else(|| {
                unsupported(field, &expression["operator"], "In, NotIn, Exists, DoesNotExist, Gt or Lt")
            })?,
            values: expression["values"].texts().map(str::to_owned).collect(),
        });
    }
    Ok(Selector(requirements))
}

/// None for an effect that no host can have, such as `NoExecute`.
fn toleration(toleration: &Value) -> Option<Toleration> {
    let effect = match toleration["effect"].text() {
        "" => None,
        "NoSchedule" => Some(TaintEffect::NoSchedule),
        "PreferNoSchedule" => Some(TaintEffect::PreferNoSchedule),
        _ => return None,
    };
    let key = Some(toleration["key"].text().to_owned()).filter(|key| !key.is_empty());
    let value = (toleration["operator"] != "Exists").then(|| toleration["value"].text().to_owned());
    Some(Toleration { key, value, effect })
}

fn spread(constraint: &Value) -> Result<Spread> {
    let field = format!("{TEMPLATE}.topologySpreadConstraints");
    Ok(Spread {
        topology_key: topology_key(constraint),
        max_skew: count(&constraint["maxSkew"], &field)?.unwrap_or_default(),
        when_unsatisfiable: match constraint["whenUnsatisfiable"].text() {
            "DoNotSchedule" => WhenUnsatisfiable::DoNotSchedule,
            "ScheduleAnyway" => WhenUnsatisfiable::ScheduleAnyway,
            _ => return Err(unsupported(&field, &constraint["whenUnsatisfiable"], "DoNotSchedule or ScheduleAnyway")),
        },
        vms: selector(&constraint["labelSelector"], &field)?,
    })
}
