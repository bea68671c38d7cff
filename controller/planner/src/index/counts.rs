//! Counts the VMs that rules refer to, by topology domain.
//!
//! There are two kinds of counts. *Counters* are for the rules of pending VMs: a counter is created when a pending VM
//! first needs it, follows every change, and is dropped if it was not used for long. *Guards* are for the rules of
//! placed VMs: there is one for each required anti-affinity, with the domains of the VMs that have it, because such a
//! rule applies in both directions.
//!
//! VMs that are being deleted count until they are gone, because they still use their resources.

use std::collections::{BTreeMap, HashMap};

use berth_model::Name;
use berth_model::placement::{RuleStrength, Selector, VmAffinity};
use berth_model::vm::Vm;

use super::matcher::SelectorIndex;
use super::topology::NO_DOMAIN;

/// What is counted: VMs of a project that match a selector, by the domains of one topology key (an index).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct CountKey {
    pub(crate) project: Name,
    pub(crate) topology_key_index: usize,
    pub(crate) vms: Selector,
}

/// Number of matching VMs by topology domain.
#[derive(Clone, Debug)]
pub(crate) struct Counter {
    pub(crate) key: CountKey,
    /// By domain; 0 beyond the end.
    pub(crate) count_by_domain: Vec<u32>,
    pub(crate) total: u32,
    /// Number of the last call that used the counter.
    last_used_call: u64,
}

impl Counter {
    pub(crate) fn count_in_domain(&self, part: usize) -> u32 {
        if part == NO_DOMAIN { 0 } else { self.count_by_domain.get(part).copied().unwrap_or(0) }
    }

    fn adjust_count(&mut self, part: usize, more: bool) {
        if part == NO_DOMAIN {
            return;
        }
        if self.count_by_domain.len() <= part {
            self.count_by_domain.resize(part + 1, 0);
        }
        let count = &mut self.count_by_domain[part];
        *count = if more { *count + 1 } else { count.saturating_sub(1) };
        self.total = if more { self.total + 1 } else { self.total.saturating_sub(1) };
    }
}

/// A required anti-affinity of placed VMs.
#[derive(Clone, Debug)]
pub(crate) struct AntiAffinityTerm {
    pub(crate) key: CountKey,
    /// Number of VMs with this rule, by domain.
    pub(crate) count_by_domain: BTreeMap<usize, u32>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct VmCounts {
    pub(super) counters: Vec<Counter>,
    counter_numbers: HashMap<CountKey, usize>,
    counter_selectors: SelectorIndex,
    pub(super) anti_affinity_terms: Vec<AntiAffinityTerm>,
    term_numbers: HashMap<CountKey, usize>,
    term_selectors: SelectorIndex,
}

/// The required anti-affinity rules of a VM.
pub(super) fn anti_affinity_terms(vm: &Vm) -> impl Iterator<Item = &VmAffinity> {
    vm.spec.rules.affinity.iter().filter(|rule| rule.anti && rule.strength == RuleStrength::Required)
}

impl VmCounts {
    /// Excess counters are dropped after the call that created them.
    const MAX_COUNTERS: usize = 1024;

    pub(super) fn find_counter(&mut self, what: &CountKey, call: u64) -> Option<usize> {
        let number = *self.counter_numbers.get(what)?;
        self.counters[number].last_used_call = call;
        Some(number)
    }

    /// Adds an empty counter. [`Self::fill_one`] or [`Self::fill`] must then count the placed VMs.
    pub(super) fn add_counter(&mut self, what: CountKey, call: u64) -> usize {
        let number = self.counters.len();
        self.counter_selectors.insert(number, &what.project, &what.vms);
        self.counter_numbers.insert(what.clone(), number);
        self.counters.push(Counter { key: what, count_by_domain: Vec::new(), total: 0, last_used_call: call });
        number
    }

    /// Counts the matching VMs among `placed` with one counter. Each VM comes with the row of its host.
    pub(super) fn fill_counter<'a>(
        &mut self,
        number: usize,
        placed: impl Iterator<Item = (&'a Vm, usize)>,
        part: impl Fn(usize, usize) -> usize,
    ) {
        let counter = &mut self.counters[number];
        for (vm, row) in placed {
            if vm.meta.project == counter.key.project && counter.key.vms.matches(&vm.meta.labels) {
                counter.adjust_count(part(counter.key.topology_key_index, row), true);
            }
        }
    }

    /// The same for several counters in one pass.
    pub(super) fn fill_counters<'a>(
        &mut self,
        numbers: &[usize],
        placed: impl Iterator<Item = (&'a Vm, usize)>,
        part: impl Fn(usize, usize) -> usize,
    ) {
        // Many VMs have the same labels.
        let mut groups: HashMap<(&Name, &BTreeMap<String, String>), Vec<usize>> = HashMap::new();
        for (vm, row) in placed {
            let (project, labels) = (&vm.meta.project, &vm.meta.labels);
            let selecting = groups.entry((project, labels)).or_insert_with(|| {
                let selects = |number: &usize| {
                    numbers.binary_search(number).is_ok() && self.counters[*number].key.vms.matches(labels)
                };
                self.counter_selectors.candidates(project, labels).filter(selects).collect()
            });
            for number in &*selecting {
                let counter = &mut self.counters[*number];
                counter.adjust_count(part(counter.key.topology_key_index, row), true);
            }
        }
    }

    /// Drops the least recently used counters if there are too many. This changes the numbers of the others.
    pub(super) fn trim(&mut self) {
        if self.counters.len() <= Self::MAX_COUNTERS {
            return;
        }
        let mut used: Vec<u64> = self.counters.iter().map(|counter| counter.last_used_call).collect();
        used.sort_unstable();
        let kept_from = used[used.len() - Self::MAX_COUNTERS / 2];
        self.counters.retain(|counter| counter.last_used_call >= kept_from);
        self.counters.truncate(Self::MAX_COUNTERS);
        self.counter_selectors = SelectorIndex::default();
        self.counter_numbers.clear();
        for (number, counter) in self.counters.iter().enumerate() {
            self.counter_selectors.insert(number, &counter.key.project, &counter.key.vms);
            self.counter_numbers.insert(counter.key.clone(), number);
        }
    }

    /// Updates the counts after a VM was added to a row or removed; `part` returns the domain of the row for a
    /// topology key.
    pub(super) fn update_counts(
        &mut self,
        vm: &Vm,
        more: bool,
        part: impl Fn(usize) -> usize,
        mut kind_of: impl FnMut(&VmAffinity) -> usize,
    ) {
        let (project, labels) = (&vm.meta.project, &vm.meta.labels);
        for number in self.counter_selectors.candidates(project, labels) {
            let counter = &mut self.counters[number];
            if counter.key.vms.matches(labels) {
                counter.adjust_count(part(counter.key.topology_key_index), more);
            }
        }
        for rule in anti_affinity_terms(vm) {
            let kind = kind_of(rule);
            let what = CountKey { project: project.clone(), topology_key_index: kind, vms: rule.vms.clone() };
            let at = part(kind);
            if at == NO_DOMAIN {
                continue;
            }
            let number = match self.term_numbers.get(&what) {
                Some(number) => *number,
                None => {
                    let number = self.anti_affinity_terms.len();
                    self.term_selectors.insert(number, project, &what.vms);
                    self.term_numbers.insert(what.clone(), number);
                    self.anti_affinity_terms.push(AntiAffinityTerm { key: what, count_by_domain: BTreeMap::new() });
                    number
                }
            };
            let count_by_domain = &mut self.anti_affinity_terms[number].count_by_domain;
            if more {
                *count_by_domain.entry(at).or_default() += 1;
            } else if let Some(count) = count_by_domain.get_mut(&at) {
                *count -= 1;
                if *count == 0 {
                    count_by_domain.remove(&at);
                }
            }
        }
    }

    /// The guards that keep other VMs away from one with these labels.
    pub(super) fn anti_affinity_against<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a AntiAffinityTerm> {
        let candidates = self.term_selectors.candidates(&vm.meta.project, &vm.meta.labels);
        candidates
            .map(|number| &self.anti_affinity_terms[number])
            .filter(|guard| !guard.count_by_domain.is_empty() && guard.key.vms.matches(&vm.meta.labels))
    }

    /// Whether so many guards are unused that everything should be counted again.
    pub(super) fn needs_rebuild(&self) -> bool {
        self.anti_affinity_terms.len() > 256
            && self.anti_affinity_terms.iter().filter(|guard| guard.count_by_domain.is_empty()).count() * 2
                > self.anti_affinity_terms.len()
    }

    /// Resets all counts, but keeps the counters.
    pub(super) fn reset(&mut self) {
        for counter in &mut self.counters {
            counter.count_by_domain.clear();
            counter.total = 0;
        }
        self.anti_affinity_terms.clear();
        self.term_numbers.clear();
        self.term_selectors = SelectorIndex::default();
    }

    /// Guards with readable names, to compare two indexes. Those without VMs are left out.
    pub(super) fn anti_affinity_by_name<'a>(
        &'a self,
        parts: &'a [super::topology::TopologyDomains],
    ) -> BTreeMap<(String, &'a CountKey), Vec<(&'a str, u32)>> {
        self.anti_affinity_terms
            .iter()
            .filter(|guard| !guard.count_by_domain.is_empty())
            .map(|guard| {
                let kind = &parts[guard.key.topology_key_index];
                let mut counts: Vec<_> =
                    guard.count_by_domain.iter().map(|(part, count)| (kind.names[*part].as_str(), *count)).collect();
                counts.sort_unstable();
                ((kind.topology_key.to_string(), &guard.key), counts)
            })
            .collect()
    }
}
