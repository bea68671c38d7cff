//! Measures how far the rules of all placed VMs are violated.
//!
//! A move that helps one VM may harm another, whose move then harms the first, and so on for ever. So a move is
//! checked against all rules that it affects: those of the VM, and those that count it. If each move lowers this
//! score, or keeps it and improves a less important measure, there is a last move.

use std::collections::{BTreeMap, HashMap};

use berth_model::Name;
use berth_model::placement::{RuleStrength, Selector, TopologyKey, WhenUnsatisfiable};
use berth_model::vm::Vm;
use berth_state::Cluster;

use crate::index::{Counter, NO_DOMAIN, PlannerIndex, SelectorIndex};

/// How far rules are violated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct ViolationScore {
    /// Number of violated required rules, counted once for each VM that has the rule.
    pub(super) violated_rules: u64,
    /// Excess over the maximum skew of soft spreads, summed over the VMs that have them.
    pub(super) skew: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum RuleKind {
    Affinity,
    AntiAffinity,
    Spread { max_skew: u32, strict: bool },
}

/// A rule, which several VMs can have.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Rule {
    project: Name,
    topology_key: TopologyKey,
    vms: Selector,
    kind: RuleKind,
    /// Equivalence class, which determines the hosts that a spread compares.
    equivalence_class: usize,
}

impl Rule {
    /// The required affinity rules and the spreads of a VM.
    fn rules_of_vm(vm: &Vm, shape: usize) -> Vec<Self> {
        let (project, rules) = (&vm.meta.project, &vm.spec.rules);
        let rule = |domain: &TopologyKey, vms: &Selector, kind| Self {
            project: project.clone(),
            topology_key: domain.clone(),
            vms: vms.clone(),
            kind,
            equivalence_class: shape,
        };
        let required = rules.affinity.iter().filter(|candidate| candidate.strength == RuleStrength::Required);
        let near = required.map(|candidate| {
            rule(
                &candidate.topology_key,
                &candidate.vms,
                if candidate.anti { RuleKind::AntiAffinity } else { RuleKind::Affinity },
            )
        });
        let even = rules.spread.iter().map(|candidate| {
            let strict = candidate.when_unsatisfiable == WhenUnsatisfiable::DoNotSchedule;
            rule(&candidate.topology_key, &candidate.vms, RuleKind::Spread { max_skew: candidate.max_skew, strict })
        });
        near.chain(even).collect()
    }
}

/// The VMs that have one rule, by topology domain.
#[derive(Debug)]
struct RuleVms {
    counter: usize,
    topology_key_index: usize,
    rule: Rule,
    /// VMs that match the rule's own selector.
    matching_by_domain: BTreeMap<usize, u64>,
    other_by_domain: BTreeMap<usize, u64>,
}

/// All rules of placed VMs about other VMs.
#[derive(Debug, Default)]
pub(super) struct ViolationTracker {
    rules: Vec<RuleVms>,
    rule_numbers: HashMap<Rule, usize>,
    rule_selectors: SelectorIndex,
}

impl ViolationTracker {
    pub(super) fn of(view: &Cluster, index: &mut PlannerIndex) -> Self {
        let mut violations = Self::default();
        let has_rules = |vm: &Vm| !vm.spec.rules.affinity.is_empty() || !vm.spec.rules.spread.is_empty();
        let placed = || view.vms.values().filter(|vm| has_rules(vm) && !vm.meta.is_deleting());
        let mut all = Vec::new();
        for vm in placed() {
            let Some(row) = vm.assignment.as_ref().and_then(|rules| index.row(rules.host)) else {
                continue;
            };
            let shape = index.equivalence_class_index(&vm.spec);
            all.extend(Rule::rules_of_vm(vm, shape).into_iter().map(|rule| (vm, row, rule)));
        }
        let counters =
            index.counter_indexes(all.iter().map(|(_, _, rule)| (&rule.project, &rule.topology_key, &rule.vms)));
        for ((vm, row, rule), counter) in all.into_iter().zip(counters) {
            let kind = index.counter_at(counter).key.topology_key_index;
            let Self { rules, rule_numbers: numbers, rule_selectors } = &mut violations;
            let number = *numbers.entry(rule).or_insert_with_key(|rule| {
                rule_selectors.insert(rules.len(), &rule.project, &rule.vms);
                let (counted, others) = (BTreeMap::new(), BTreeMap::new());
                rules.push(RuleVms {
                    counter,
                    topology_key_index: kind,
                    rule: rule.clone(),
                    matching_by_domain: counted,
                    other_by_domain: others,
                });
                rules.len() - 1
            });
            rules[number].update_count(vm, index.topology_domains[kind].domain_by_row[row], true);
        }
        violations
    }

    /// The rules that a move of this VM affects.
    pub(super) fn affected_rules(&self, index: &mut PlannerIndex, vm: &Vm) -> Vec<usize> {
        let labels = &vm.meta.labels;
        let counting = self.rule_selectors.candidates(&vm.meta.project, labels);
        let mut touched: Vec<usize> = counting.filter(|at| self.rules[*at].rule.vms.matches(labels)).collect();
        touched.extend(self.rule_indexes_of(index, vm));
        touched.sort_unstable();
        touched.dedup();
        touched
    }

    fn rule_indexes_of(&self, index: &mut PlannerIndex, vm: &Vm) -> Vec<usize> {
        let shape = index.equivalence_class_index(&vm.spec);
        Rule::rules_of_vm(vm, shape).iter().filter_map(|rule| self.rule_numbers.get(rule).copied()).collect()
    }

    /// Updates the domains after a VM was moved to another row.
    pub(super) fn apply_move(&mut self, index: &mut PlannerIndex, vm: &Vm, from: usize, to: usize) {
        for at in self.rule_indexes_of(index, vm) {
            let rule = &mut self.rules[at];
            let parts = &index.topology_domains[rule.topology_key_index].domain_by_row;
            rule.update_count(vm, parts[from], false);
            rule.update_count(vm, parts[to], true);
        }
    }

    /// Score of these rules with the current counts.
    pub(super) fn score(&self, index: &PlannerIndex, rules: &[usize]) -> ViolationScore {
        let mut sum = ViolationScore::default();
        for at in rules {
            let ViolationScore { violated_rules, skew } = self.rules[*at].score(index);
            (sum.violated_rules, sum.skew) = (sum.violated_rules + violated_rules, sum.skew + skew);
        }
        sum
    }
}

impl RuleVms {
    fn update_count(&mut self, vm: &Vm, part: usize, was_added: bool) {
        let is_counted = self.rule.vms.matches(&vm.meta.labels);
        let count_by_domain = if is_counted { &mut self.matching_by_domain } else { &mut self.other_by_domain };
        let count = count_by_domain.entry(part).or_default();
        *count = if was_added { *count + 1 } else { count.saturating_sub(1) };
    }

    fn score(&self, index: &PlannerIndex) -> ViolationScore {
        let counter = index.counter_at(self.counter);
        let sum = |by_domain: &BTreeMap<usize, u64>, of_one: &dyn Fn(usize) -> u64| -> u64 {
            by_domain.iter().map(|(part, vms)| vms * of_one(*part)).sum()
        };
        let both = |counted: &dyn Fn(usize) -> u64, other: &dyn Fn(usize) -> u64| {
            sum(&self.matching_by_domain, counted) + sum(&self.other_by_domain, other)
        };
        let is = |violated_rules: bool| u64::from(violated_rules);
        let violated_rules = match self.rule.kind {
            // A VM that matches its own affinity is near itself; it may be alone only while there are no others.
            RuleKind::Affinity => both(
                &|part| is(part == NO_DOMAIN || (counter.count_in_domain(part) <= 1 && counter.total > 1)),
                &|part| is(part == NO_DOMAIN || counter.count_in_domain(part) == 0),
            ),
            RuleKind::AntiAffinity => {
                both(&|part| is(counter.count_in_domain(part) > 1), &|part| is(counter.count_in_domain(part) > 0))
            }
            RuleKind::Spread { max_skew, strict } => {
                let excess = self.excess(index, counter, max_skew);
                if !strict {
                    return ViolationScore { violated_rules: 0, skew: both(&excess, &excess) };
                }
                both(&|part| is(excess(part) > 0), &|part| is(excess(part) > 0))
            }
        };
        ViolationScore { violated_rules, skew: 0 }
    }

    /// Excess over the maximum skew in a domain; without a domain it is higher than in any domain.
    fn excess<'a>(&self, index: &PlannerIndex, counter: &'a Counter, max_skew: u32) -> impl Fn(usize) -> u64 + 'a {
        let min = crate::rules::min_count(index, self.counter, self.rule.equivalence_class);
        let of = move |count: u32| u64::from(count.saturating_sub(min).saturating_sub(max_skew));
        let max = counter.count_by_domain.iter().copied().max().unwrap_or(0);
        move |part| if part == NO_DOMAIN { of(max) + 1 } else { of(counter.count_in_domain(part)) }
    }
}
