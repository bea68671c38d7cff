//! Evaluates a VM's rules about other VMs, by topology domain.
//!
//! The counts are evaluated once for a VM and result in one cost per domain, or exclude the domain. Hosts then only
//! look up their domain.
//!
//! The rules work as in Kubernetes. An affinity to VMs that do not exist yet is satisfied if the VM itself matches,
//! or the first VM of a group could never be placed. A required anti-affinity applies in both directions, whichever
//! VM came first. VMs of other projects do not count. A spread compares with the emptiest domain that has a host
//! which permits the VM by its labels, groups and taints, and which is alive and not cordoned. A host without a
//! domain takes no VM with a strict spread.

use berth_model::placement::{RuleStrength, Selector, Spread, TopologyKey, VmAffinity, WhenUnsatisfiable};
use berth_model::vm::Vm;

use crate::index::{AntiAffinityTerm, NO_DOMAIN, PlannerIndex};
use crate::migration::companions::{cannot_turn_back, may_go_first};
use crate::refusal::Refusal;

/// A rule with its counts.
#[derive(Debug)]
enum Rule {
    /// Affinity; `first` if there are no matching VMs yet and this VM would be the first of them.
    Affinity {
        counter: usize,
        is_first: bool,
        strength: RuleStrength,
    },
    AntiAffinity {
        counter: usize,
        strength: RuleStrength,
    },
    /// Required anti-affinity of other VMs to this one.
    AntiAffinityOfOthers {
        counted_vms: CountedVms,
        count_by_domain: Vec<(usize, u32)>,
    },
    Spread {
        counter: usize,
        own_count: u32,
        min_count: u32,
        max_skew: u32,
        strict: bool,
    },
}

#[derive(Debug)]
struct CountedVms {
    topology_key_index: usize,
    vms: Selector,
}

/// Costs of the rules in the domains of one topology key.
#[derive(Debug)]
struct KeyCosts {
    topology_key_index: usize,
    /// One entry for each topology domain.
    domain_costs: Vec<DomainCost>,
}

/// Costs of the rules in one topology domain.
#[derive(Clone, Copy, Debug, Default)]
struct DomainCost {
    is_excluded: bool,
    skew: u32,
    unmet_preferences: u32,
}

/// Cost of the rules on a host that violates none of the required ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Cost {
    /// Excess over the maximum skew of soft spreads.
    pub(crate) skew: u32,
    /// Sum of the weights of unmet preferences.
    pub(crate) unmet_preferences: u32,
}

/// A VM's rules about other VMs, evaluated for the current state.
#[derive(Debug, Default)]
pub(crate) struct RuleCosts {
    rules: Vec<Rule>,
    topology_key_costs: Vec<KeyCosts>,
}

impl RuleCosts {
    /// Evaluates the rules of a VM.
    ///
    /// `is_leaving`: the VM is on its way to another host, and is not only compared with it.
    pub(crate) fn of(index: &mut PlannerIndex, vm: &Vm, class: usize, is_leaving: bool) -> Self {
        let mut rules = Vec::new();
        let requested = &vm.spec.rules;
        for rule @ VmAffinity { anti, strength, topology_key: domain, vms } in &requested.affinity {
            let counter = index.counter_index(vm, domain, vms);
            rules.push(if *anti {
                Rule::AntiAffinity { counter, strength: *strength }
            } else {
                let goes_ahead = is_leaving
                    && may_go_first(&index.view, vm, rule)
                    && (are_all_on_cordoned_hosts(index, counter) || cannot_turn_back(&index.view, vm));
                let first = index.counter_at(counter).total == 0 && vms.matches(&vm.meta.labels) || goes_ahead;
                Rule::Affinity { counter, is_first: first, strength: *strength }
            });
        }
        // The numbers of guards depend on the history of the index, but the first reason must be the same on every
        // index.
        let mut guards: Vec<&AntiAffinityTerm> = index.anti_affinity_against(vm).collect();
        guards.sort_by_key(|counted_vms| {
            (&index.topology_domains[counted_vms.key.topology_key_index].topology_key, &counted_vms.key.vms)
        });
        for counted_vms in guards {
            let count_by_domain =
                counted_vms.count_by_domain.iter().map(|(domain_index, count)| (*domain_index, *count)).collect();
            let counted_vms =
                CountedVms { topology_key_index: counted_vms.key.topology_key_index, vms: counted_vms.key.vms.clone() };
            rules.push(Rule::AntiAffinityOfOthers { counted_vms, count_by_domain });
        }
        for Spread { topology_key: domain, max_skew, when_unsatisfiable, vms } in &requested.spread {
            let counter = index.counter_index(vm, domain, vms);
            let own = u32::from(vms.matches(&vm.meta.labels));
            let min = min_count(index, counter, class);
            let strict = *when_unsatisfiable == WhenUnsatisfiable::DoNotSchedule;
            rules.push(Rule::Spread { counter, own_count: own, min_count: min, max_skew: *max_skew, strict });
        }
        let mut found = Self { rules, topology_key_costs: Vec::new() };
        for at in 0..found.rules.len() {
            found.add_rule(index, at);
        }
        found
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Adds the cost of one rule to those of its topology key.
    fn add_rule(&mut self, index: &PlannerIndex, at: usize) {
        let rule = &self.rules[at];
        let kind = rule.topology_key_index(index);
        let domains = index.topology_domains[kind].names.len();
        let of_kind = match self.topology_key_costs.iter().position(|candidate| candidate.topology_key_index == kind) {
            Some(candidate) => &mut self.topology_key_costs[candidate],
            None => {
                self.topology_key_costs
                    .push(KeyCosts { topology_key_index: kind, domain_costs: vec![DomainCost::default(); domains] });
                self.topology_key_costs.last_mut().expect("it was pushed")
            }
        };
        if let Rule::AntiAffinityOfOthers { count_by_domain, .. } = rule {
            for (domain, _) in count_by_domain {
                of_kind.domain_costs[*domain].is_excluded = true;
            }
            return;
        }
        for (domain, word) in of_kind.domain_costs.iter_mut().enumerate() {
            let (closed, cost) = rule.cost_in(index, domain);
            word.is_excluded |= closed;
            word.skew = word.skew.saturating_add(cost.skew);
            word.unmet_preferences = word.unmet_preferences.saturating_add(cost.unmet_preferences);
        }
    }

    /// Cost of the rules on a host; none if they exclude it.
    pub(crate) fn cost(&self, index: &PlannerIndex, row: usize) -> Option<Cost> {
        let mut cost = Cost::default();
        for KeyCosts { topology_key_index: kind, domain_costs: words } in &self.topology_key_costs {
            let word = words[index.topology_domains[*kind].domain_by_row[row]];
            if word.is_excluded {
                return None;
            }
            cost.skew = cost.skew.saturating_add(word.skew);
            cost.unmet_preferences = cost.unmet_preferences.saturating_add(word.unmet_preferences);
        }
        Some(cost)
    }

    /// Lower bound over all hosts; none if the rules exclude every host.
    pub(crate) fn min_cost(&self) -> Option<Cost> {
        let mut min = Cost::default();
        for KeyCosts { domain_costs: words, .. } in &self.topology_key_costs {
            let open = || words.iter().filter(|word| !word.is_excluded);
            min.skew = min.skew.saturating_add(open().map(|word| word.skew).min()?);
            min.unmet_preferences =
                min.unmet_preferences.saturating_add(open().map(|word| word.unmet_preferences).min()?);
        }
        Some(min)
    }

    /// The first rule that excludes a host.
    pub(crate) fn refusal(&self, index: &PlannerIndex, row: usize) -> Option<Refusal> {
        self.rules.iter().find_map(|rule| rule.refusal(index, row))
    }

    /// Whether other placements could make a host fit that does not fit now.
    pub(crate) fn depends_on_placements(&self) -> bool {
        self.rules.iter().any(|rule| match rule {
            Rule::Affinity { strength, .. } => *strength == RuleStrength::Required,
            Rule::Spread { strict, .. } => *strict,
            Rule::AntiAffinity { .. } | Rule::AntiAffinityOfOthers { .. } => false,
        })
    }
}

fn are_all_on_cordoned_hosts(index: &PlannerIndex, counter: usize) -> bool {
    let counter = index.counter_at(counter);
    let domains = &index.topology_domains[counter.key.topology_key_index].domain_by_row;
    counter.total > 0
        && index
            .rows
            .iter()
            .zip(domains)
            .all(|(row, domain)| row.host.spec.cordoned || counter.count_in_domain(*domain) == 0)
}

/// Number of counted VMs in the emptiest domain, among those with a host that permits the VM.
pub(crate) fn min_count(index: &PlannerIndex, counter: usize, class: usize) -> u32 {
    let counter = index.counter_at(counter);
    let domains = &index.topology_domains[counter.key.topology_key_index];
    let mut is_present = vec![false; domains.names.len()];
    for (row, fit) in index.equivalence_class_at(class).host_fits.iter().enumerate() {
        is_present[domains.domain_by_row[row]] |= fit.is_eligible && !index.is_excluded(row);
    }
    (1..is_present.len())
        .filter(|domain| is_present[*domain])
        .map(|domain| counter.count_in_domain(domain))
        .min()
        .unwrap_or(0)
}

impl Rule {
    fn topology_key_index(&self, index: &PlannerIndex) -> usize {
        match self {
            Self::AntiAffinityOfOthers { counted_vms, .. } => counted_vms.topology_key_index,
            Self::Affinity { counter, .. } | Self::AntiAffinity { counter, .. } | Self::Spread { counter, .. } => {
                index.counter_at(*counter).key.topology_key_index
            }
        }
    }

    /// Whether the rule excludes a domain, and its cost there.
    fn cost_in(&self, index: &PlannerIndex, domain: usize) -> (bool, Cost) {
        let required_or = |strength: &RuleStrength, holds: bool| match strength {
            RuleStrength::Required => (!holds, Cost::default()),
            RuleStrength::Preferred(weight) => {
                (false, Cost { skew: 0, unmet_preferences: if holds { 0 } else { *weight } })
            }
        };
        match self {
            Self::Affinity { counter, is_first: first, strength } => {
                let holds = domain != NO_DOMAIN && (*first || index.counter_at(*counter).count_in_domain(domain) > 0);
                required_or(strength, holds)
            }
            Self::AntiAffinity { counter, strength } => {
                required_or(strength, index.counter_at(*counter).count_in_domain(domain) == 0)
            }
            Self::AntiAffinityOfOthers { count_by_domain, .. } => {
                (count_by_domain.iter().any(|(candidate, _)| *candidate == domain), Cost::default())
            }
            Self::Spread { counter, own_count: own, min_count: min, max_skew, strict } => {
                let counter = index.counter_at(*counter);
                let excess = |count: u32| (count + own).saturating_sub(*min).saturating_sub(*max_skew);
                if domain != NO_DOMAIN {
                    let excess = excess(counter.count_in_domain(domain));
                    return (
                        *strict && excess > 0,
                        Cost { skew: if *strict { 0 } else { excess }, unmet_preferences: 0 },
                    );
                }
                // Worse than in any domain.
                let max = counter.count_by_domain.iter().copied().max().unwrap_or(0);
                (*strict, Cost { skew: if *strict { 0 } else { excess(max) + 1 }, unmet_preferences: 0 })
            }
        }
    }

    fn refusal(&self, index: &PlannerIndex, row: usize) -> Option<Refusal> {
        let domains = &index.topology_domains[self.topology_key_index(index)];
        let domain_index = domains.domain_by_row[row];
        if !self.cost_in(index, domain_index).0 {
            return None;
        }
        let (domain, name) = (domains.topology_key.clone(), domains.names[domain_index].clone());
        let nowhere = |domain: TopologyKey, rule| Refusal::NoDomain { topology_key: domain, rule };
        Some(match self {
            Self::Affinity { .. } if domain_index == NO_DOMAIN => nowhere(domain, "affinity"),
            Self::Spread { .. } if domain_index == NO_DOMAIN => nowhere(domain, "spread"),
            Self::Affinity { counter, .. } => Refusal::NotNear {
                topology_key: domain,
                topology_domain: name,
                vms: index.counter_at(*counter).key.vms.clone(),
            },
            Self::AntiAffinity { counter, .. } => {
                let counter = index.counter_at(*counter);
                Refusal::TooNear {
                    topology_key: domain,
                    topology_domain: name,
                    vms: counter.key.vms.clone(),
                    count: counter.count_in_domain(domain_index),
                }
            }
            Self::AntiAffinityOfOthers { counted_vms, count_by_domain } => {
                let count = count_by_domain
                    .iter()
                    .find(|(candidate, _)| *candidate == domain_index)
                    .map_or(0, |(_, count)| *count);
                Refusal::KeptAway { topology_key: domain, topology_domain: name, vms: counted_vms.vms.clone(), count }
            }
            Self::Spread { counter, own_count: own, min_count: min, max_skew, .. } => {
                let counter = index.counter_at(*counter);
                Refusal::Uneven {
                    topology_key: domain,
                    topology_domain: name,
                    vms: counter.key.vms.clone(),
                    count: counter.count_in_domain(domain_index) + own,
                    min_count: *min,
                    max_skew: *max_skew,
                }
            }
        })
    }
}
