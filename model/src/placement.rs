//! Placement rules of VMs, in the terms of Kubernetes: node affinity, affinity between VMs, topology spread, taints and
//! tolerations, host groups.
//!
//! A rule contains no knowledge about hosts; the planner evaluates it. The size of rules is limited here, so that none
//! of them slows down placement for everybody.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{HostUid, Meta, Name, Timestamp, VmUid};

/// How a label's value is compared.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Operator {
    /// The value is in the list. With an empty list: the label exists.
    In,
    /// The value is not in the list, or the label does not exist.
    NotIn,
    /// The label exists, with any value.
    Exists,
    /// The label does not exist.
    DoesNotExist,
    /// The value is an integer greater than the given one.
    Gt,
    /// The value is an integer less than the given one.
    Lt,
}

impl fmt::Display for Operator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::In => "In",
            Self::NotIn => "NotIn",
            Self::Exists => "Exists",
            Self::DoesNotExist => "DoesNotExist",
            Self::Gt => "Gt",
            Self::Lt => "Lt",
        })
    }
}

/// A condition on labels.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Requirement {
    pub key: String,
    pub operator: Operator,
    pub values: BTreeSet<String>,
}

impl Requirement {
    pub fn is_met_by(&self, labels: &BTreeMap<String, String>) -> bool {
        self.is_met_by_value(labels.get(&self.key).map(String::as_str))
    }

    /// `value` is that of the label with its key.
    fn is_met_by_value(&self, value: Option<&str>) -> bool {
        let number = |text: &str| text.parse::<i64>().ok();
        let compared = |expected: std::cmp::Ordering| {
            let bound = self.values.first().and_then(|text| number(text));
            value.and_then(number).zip(bound).is_some_and(|(have, bound)| have.cmp(&bound) == expected)
        };
        match self.operator {
            Operator::In if self.values.is_empty() => value.is_some(),
            Operator::In => value.is_some_and(|value| self.values.contains(value)),
            Operator::NotIn => value.is_none_or(|value| !self.values.contains(value)),
            Operator::Exists => value.is_some(),
            Operator::DoesNotExist => value.is_none(),
            Operator::Gt => compared(std::cmp::Ordering::Greater),
            Operator::Lt => compared(std::cmp::Ordering::Less),
        }
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, operator, values } = self;
        let listed = values.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        match operator {
            Operator::In if values.is_empty() => write!(f, "{key} exists"),
            Operator::In if values.len() == 1 => write!(f, "{key}={listed}"),
            Operator::In => write!(f, "{key} in ({listed})"),
            Operator::NotIn => write!(f, "{key} not in ({listed})"),
            Operator::Exists => write!(f, "{key} exists"),
            Operator::DoesNotExist => write!(f, "no {key}"),
            Operator::Gt => write!(f, "{key} > {listed}"),
            Operator::Lt => write!(f, "{key} < {listed}"),
        }
    }
}

/// Conditions that must all hold. Without any, it selects everything.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Selector(pub Vec<Requirement>);

impl Selector {
    /// Selects objects that have all of these labels.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Self {
        let one = |(key, value): (&String, &String)| Requirement {
            key: key.clone(),
            operator: Operator::In,
            values: BTreeSet::from([value.clone()]),
        };
        Self(labels.iter().map(one).collect())
    }

    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.iter().all(|requirement| requirement.is_met_by(labels))
    }

    /// For policies and load balancers, which also see the [`implied_labels`] of a VM.
    pub fn selects_vm(&self, vm: &Meta) -> bool {
        let label = |key: &str| {
            let implied = || implied_labels(vm).into_iter().find_map(|(own, value)| (own == key).then_some(value));
            vm.labels.get(key).map(String::as_str).or_else(implied)
        };
        self.0.iter().all(|requirement| requirement.is_met_by_value(label(&requirement.key)))
    }
}

/// The labels that KubeVirt gives the pod of a VM, and for which its clients write their selectors. A label of the VM
/// with the same key wins.
pub fn implied_labels(vm: &Meta) -> [(&'static str, &str); 3] {
    let name = vm.name.as_str();
    [("kubevirt.io", "virt-launcher"), ("vm.kubevirt.io/name", name), ("vmi.kubevirt.io/id", name)]
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("everything");
        }
        for (at, requirement) in self.0.iter().enumerate() {
            write!(f, "{}{requirement}", if at > 0 { " and " } else { "" })?;
        }
        Ok(())
    }
}

/// How rules group hosts into topology domains.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum TopologyKey {
    /// Each host is a domain.
    Host,
    /// Hosts in the same rack.
    Rack,
    /// Hosts in the same zone.
    Zone,
    /// Hosts with the same value of this label.
    Label(String),
}

impl TopologyKey {
    /// The topology of a label's key. The keys that Kubernetes gives its nodes mean host and zone.
    pub fn from_label(key: String) -> Self {
        match key.as_str() {
            "kubernetes.io/hostname" => Self::Host,
            "topology.kubernetes.io/zone" | "failure-domain.beta.kubernetes.io/zone" => Self::Zone,
            _ => Self::Label(key),
        }
    }
}

impl fmt::Display for TopologyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Host => "host",
            Self::Rack => "rack",
            Self::Zone => "zone",
            Self::Label(key) => key,
        })
    }
}

/// How strict a rule is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum RuleStrength {
    /// The VM waits until the rule can be met.
    Required,
    /// Hosts that meet the rule are preferred, with this weight from 1 to 100.
    Preferred(u32),
}

/// A preference for hosts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct PreferredHosts {
    /// Weight from 1 to 100.
    pub weight: u32,
    pub hosts: Selector,
}

/// Affinity or anti-affinity to other VMs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct VmAffinity {
    /// Whether it is an anti-affinity.
    pub anti: bool,
    pub strength: RuleStrength,
    /// VMs in the same topology domain count as near.
    pub topology_key: TopologyKey,
    /// Other VMs of the same project.
    pub vms: Selector,
}

/// What happens to a VM that would violate a spread.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum WhenUnsatisfiable {
    /// The VM waits until a host meets the spread.
    DoNotSchedule,
    /// It is placed where it violates the spread least.
    ScheduleAnyway,
}

/// Even distribution of VMs over topology domains.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Spread {
    pub topology_key: TopologyKey,
    /// Maximum difference between the domain with the most VMs and the one with the fewest that could take the VM; at
    /// least 1.
    pub max_skew: u32,
    pub when_unsatisfiable: WhenUnsatisfiable,
    /// VMs of the same project that are counted.
    pub vms: Selector,
}

/// What a taint does to VMs that do not tolerate it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum TaintEffect {
    /// They are not placed on the host.
    NoSchedule,
    /// They are placed on the host only if no other one can take them.
    PreferNoSchedule,
}

impl fmt::Display for TaintEffect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::NoSchedule => "NoSchedule",
            Self::PreferNoSchedule => "PreferNoSchedule",
        })
    }
}

/// Property of a host that keeps VMs away unless they tolerate it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Taint {
    pub key: String,
    /// Value of the taint; may be empty.
    pub value: String,
    pub effect: TaintEffect,
}

impl fmt::Display for Taint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, value, effect } = self;
        if value.is_empty() { write!(f, "{key}:{effect}") } else { write!(f, "{key}={value}:{effect}") }
    }
}

/// Lets a VM run on hosts with matching taints.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Toleration {
    /// Key of the taint; none: every key.
    pub key: Option<String>,
    /// Value of the taint; none: every value.
    pub value: Option<String>,
    /// Effect of the taint; none: every effect.
    pub effect: Option<TaintEffect>,
}

impl Toleration {
    pub fn tolerates(&self, taint: &Taint) -> bool {
        self.key.as_ref().is_none_or(|key| *key == taint.key)
            && self.value.as_ref().is_none_or(|value| *value == taint.value)
            && self.effect.is_none_or(|effect| effect == taint.effect)
    }
}

/// All placement rules of a VM. By default there are none: it can run on every host, and hosts with fewer VMs are
/// preferred.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Rules {
    /// The host must match one of these selectors. Empty: every host is possible.
    pub hosts: Vec<Selector>,
    pub preferred_hosts: Vec<PreferredHosts>,
    /// Only hosts in this group.
    pub host_group: Option<Name>,
    pub tolerations: Vec<Toleration>,
    pub affinity: Vec<VmAffinity>,
    /// Empty: VMs are spread over hosts as a preference.
    pub spread: Vec<Spread>,
    /// Waiting VMs with a higher priority are placed first. Running VMs are never displaced.
    pub priority: i32,
}

impl Rules {
    /// Maximum number of rules of one kind, and of host selectors.
    pub const MAX: usize = 16;
    /// Maximum number of conditions in a selector.
    pub const MAX_REQUIREMENTS: usize = 16;
    /// Maximum number of values in a condition.
    pub const MAX_VALUES: usize = 64;

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A move that would improve the cluster, as the planner last found. Rebalancing executes it as a migration.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Proposal {
    pub vm: VmUid,
    pub from: HostUid,
    pub to: HostUid,
    /// What the move would improve, as a sentence.
    pub reason: String,
    /// Entry time at which this move was first proposed.
    pub since: Timestamp,
}

impl Proposal {
    /// Maximum number of proposals that are stored.
    pub const MAX: usize = 256;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn requirement(key: &str, operator: Operator, values: &[&str]) -> Requirement {
        Requirement { key: key.into(), operator, values: values.iter().map(|value| (*value).to_owned()).collect() }
    }

    #[test]
    fn in_without_values_means_exists() {
        let gpu = requirement("gpu", Operator::In, &[]);
        assert!(gpu.is_met_by(&labels(&[("gpu", "a100")])));
        assert!(!gpu.is_met_by(&labels(&[("cpu", "x")])));
    }

    #[test]
    fn gt_and_lt_compare_numbers_only() {
        let more = requirement("ssd", Operator::Gt, &["9"]);
        assert!(more.is_met_by(&labels(&[("ssd", "10")])));
        assert!(!more.is_met_by(&labels(&[("ssd", "9")])));
        assert!(!more.is_met_by(&labels(&[("ssd", "many")])));
        assert!(!requirement("ssd", Operator::Lt, &[]).is_met_by(&labels(&[("ssd", "1")])));
    }

    #[test]
    fn not_in_matches_missing_label() {
        assert!(requirement("tier", Operator::NotIn, &["db"]).is_met_by(&labels(&[])));
        assert!(!requirement("tier", Operator::NotIn, &["db"]).is_met_by(&labels(&[("tier", "db")])));
    }

    #[test]
    fn toleration_without_key_tolerates_every_taint() {
        let taint = Taint { key: "maintenance".into(), value: String::new(), effect: TaintEffect::NoSchedule };
        assert!(Toleration::default().tolerates(&taint));
        let other = Toleration { key: Some("gpu".into()), ..Toleration::default() };
        assert!(!other.tolerates(&taint));
        let wrong_effect = Toleration { effect: Some(TaintEffect::PreferNoSchedule), ..Toleration::default() };
        assert!(!wrong_effect.tolerates(&taint));
    }
}
