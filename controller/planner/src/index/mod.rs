//! The planner's cache between calls: a summary of every host, and counts of VMs.
//!
//! A view of 1,000 hosts and 50,000 VMs is too large to visit for each pending VM. The index therefore follows
//! successive views by their differences, which persistent maps find without visiting shared parts. It is only a
//! cache: an index that is built from the same view gives the same plans ([`PlannerIndex::check_against_rebuild`] is the
//! slow check).
//!
//! A plan tries placements on the index itself and rolls them back. Real changes come with the next view.

mod arrivals;
mod check;
mod counts;
mod equivalence;
mod labels;
mod matcher;
mod order;
mod topology;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use berth_model::host::Host;
use berth_model::placement::{Selector, TopologyKey};
use berth_model::vm::{Resources, Vm, VmSpec};
use berth_model::{HostUid, Name};
use berth_state::{Cluster, HostBookings};
use imbl::ordmap::DiffItem;

pub(crate) use counts::{AntiAffinityTerm, CountKey, Counter};
pub use equivalence::is_permitted_by_rules;
pub(crate) use equivalence::{EquivalenceClass, HostFit, check_schedulable, filter_host};
pub(crate) use matcher::SelectorIndex;
pub(crate) use order::OrderKey;
pub(crate) use topology::{NO_DOMAIN, TopologyDomains};

use crate::QueuePosition;
use crate::layout::{FreeResources, HostClass, HostSummary, Layout};
use counts::VmCounts;
use equivalence::EquivalenceCache;
use labels::LabelIndex;
use order::HostOrder;

#[derive(Clone, Debug)]
pub(crate) struct HostRow {
    pub(crate) host: Arc<Host>,
    pub(crate) layout: Arc<Layout>,
    /// Bookings, including those of orphans and evicted VMs.
    pub(crate) bookings: Arc<HostBookings>,
    pub(crate) free: FreeResources,
    pub(crate) overbooked_reason: Option<String>,
}

impl HostRow {
    fn summary(&self) -> HostSummary {
        HostSummary::of(&self.host, &self.layout, &self.free, self.overbooked_reason.is_some())
    }

    fn new(host: Arc<Host>, layout: Arc<Layout>, bookings: Arc<HostBookings>) -> Self {
        let free = FreeResources::of(&host, &layout, &bookings);
        let overbooked = bookings.overbooked_reason(&host.inventory);
        Self { host, layout, bookings, free, overbooked_reason: overbooked }
    }
}

/// A host before and after a change.
type HostChange<'a> = (Option<&'a Arc<Host>>, Option<&'a Arc<Host>>);

/// Approximate maximum of comparisons between conditions and VMs or hosts in one call: a few hundred milliseconds.
const MAX_COMPARISONS: usize = 20_000_000;

/// How to roll back one change.
#[derive(Debug)]
enum Undo {
    /// Previous state of a host.
    Row {
        row: usize,
        before: Box<(HostRow, HostSummary)>,
    },
    Count {
        vm: Arc<Vm>,
        row: usize,
        was_added: bool,
    },
}

/// The planner's cache between calls.
#[derive(Debug, Default)]
pub struct PlannerIndex {
    pub(crate) view: Cluster,
    pub(crate) rows: Vec<HostRow>,
    /// One entry for each row.
    pub(crate) summaries: Vec<HostSummary>,
    row_by_host: HashMap<HostUid, usize>,
    /// Rows in the order of host names.
    pub(crate) rows_by_name: Vec<usize>,
    /// By row: position in `rows_by_name`.
    pub(crate) name_ranks: Vec<usize>,
    host_order: HostOrder,
    /// Pending VMs in the order of the queue.
    pub(crate) pending_vms: BTreeSet<QueuePosition>,
    pub(crate) topology_domains: Vec<TopologyDomains>,
    counts: VmCounts,
    label_index: LabelIndex,
    /// Each migrating VM, with the row of the host to which it is not assigned.
    arrivals: Vec<(Arc<Vm>, usize)>,
    equivalence_classes: EquivalenceCache,
    journal: Vec<Undo>,
    call_number: u64,
    /// Rows of hosts that are treated as if they did not exist, to simulate their loss.
    excluded_rows: Vec<usize>,
}

/// Whether a change of a VM leaves its counts as they are.
fn has_same_counts(before: &Vm, after: &Vm) -> bool {
    before.assignment.as_ref().map(|assignment| assignment.host)
        == after.assignment.as_ref().map(|assignment| assignment.host)
        && before.meta.labels == after.meta.labels
        && before.spec.rules.affinity == after.spec.rules.affinity
}

impl PlannerIndex {
    /// Builds the index of a view.
    pub fn new(view: &Cluster) -> Self {
        let mut index = Self::default();
        index.sync_to(view);
        index
    }

    /// Updates the index to this view by its differences from the previous one. An earlier or unrelated view also
    /// works, but takes longer.
    pub fn sync_to(&mut self, view: &Cluster) {
        self.call_number += 1;
        self.counts.trim();
        self.equivalence_classes.trim();
        let previous = std::mem::replace(&mut self.view, view.clone());
        let hosts: Vec<HostChange<'_>> = previous
            .hosts
            .diff(&view.hosts)
            .map(|item| match item {
                DiffItem::Add(_, host) => (None, Some(host)),
                DiffItem::Update { old, new } => (Some(old.1), Some(new.1)),
                DiffItem::Remove(_, host) => (Some(host), None),
            })
            .collect();
        if hosts.iter().any(|(_, after)| after.is_none()) {
            return self.rebuild();
        }
        let mut dirty: BTreeSet<usize> = BTreeSet::new();
        let mut recount = self.counts.needs_rebuild();
        for (before, after) in hosts {
            let Some(host) = after else { continue };
            match before {
                None => self.add_host(host),
                Some(before) => {
                    let row = self.row_by_host[&host.uid()];
                    if !Layout::has_same_layout(&before.inventory, &host.inventory) {
                        self.rows[row].layout = Arc::new(Layout::of(&host.inventory));
                    }
                    if before.meta.name != host.meta.name {
                        // Forces a new order of names.
                        self.name_ranks.clear();
                    }
                    self.rows[row].host = Arc::clone(host);
                    self.equivalence_classes.update_host(row, host);
                    for parts in &mut self.topology_domains {
                        let part = parts.domain_of_host(host);
                        recount |= parts.domain_by_row[row] != part;
                        parts.domain_by_row[row] = part;
                    }
                    dirty.insert(row);
                }
            }
        }
        let orphan_placements = previous.orphan_placements.diff(&view.orphan_placements).map(|item| match item {
            DiffItem::Add(key, _) | DiffItem::Update { new: (key, _), .. } | DiffItem::Remove(key, _) => key.0,
        });
        dirty.extend(orphan_placements.filter_map(|host| self.row_by_host.get(&host).copied()));
        for item in previous.vms.diff(&view.vms) {
            let (before, after) = match item {
                DiffItem::Add(_, vm) => (None, Some(vm)),
                DiffItem::Update { old, new } => (Some(old.1), Some(new.1)),
                DiffItem::Remove(_, vm) => (Some(vm), None),
            };
            self.apply_vm_change(before, after, recount, &mut dirty);
        }
        self.sync_arrivals(&previous, recount, &mut dirty);
        for row in dirty {
            let bookings = view.occupied_resources(self.rows[row].host.uid());
            self.replace_bookings(row, bookings);
        }
        if self.name_ranks.len() != self.rows.len() {
            self.rows_by_name = (0..self.rows.len()).collect();
            let rows = &self.rows;
            self.rows_by_name.sort_unstable_by(|a, b| rows[*a].host.meta.name.cmp(&rows[*b].host.meta.name));
            self.name_ranks = vec![0; self.rows.len()];
            for (rank, row) in self.rows_by_name.iter().enumerate() {
                self.name_ranks[*row] = rank;
            }
            self.host_order = HostOrder::of(&self.summaries, &self.name_ranks);
        }
        if recount {
            self.recount_all();
        }
    }

    /// Builds the index again from its view.
    fn rebuild(&mut self) {
        let view = std::mem::take(&mut self.view);
        *self = Self { call_number: self.call_number, ..Self::default() };
        self.sync_to(&view);
    }

    fn add_host(&mut self, host: &Arc<Host>) {
        let row = self.rows.len();
        self.row_by_host.insert(host.uid(), row);
        let resources = self.view.occupied_resources(host.uid());
        // Many hosts have the same hardware.
        let layout = match self.rows.last() {
            Some(last) if Layout::has_same_layout(&last.host.inventory, &host.inventory) => Arc::clone(&last.layout),
            Some(_) | None => Arc::new(Layout::of(&host.inventory)),
        };
        self.rows.push(HostRow::new(Arc::clone(host), layout, resources));
        self.summaries.push(self.rows[row].summary());
        self.equivalence_classes.update_host(row, host);
        for parts in &mut self.topology_domains {
            let part = parts.domain_of_host(host);
            parts.domain_by_row.push(part);
        }
    }

    fn apply_vm_change(
        &mut self,
        before: Option<&Arc<Vm>>,
        after: Option<&Arc<Vm>>,
        counted_later: bool,
        dirty: &mut BTreeSet<usize>,
    ) {
        let waits = |vm: &&Arc<Vm>| vm.assignment.is_none() && !vm.meta.is_deleting();
        let (was, is) =
            (before.filter(waits).map(|vm| QueuePosition::of(vm)), after.filter(waits).map(|vm| QueuePosition::of(vm)));
        if was != is {
            was.map(|turn| self.pending_vms.remove(&turn));
            is.map(|turn| self.pending_vms.insert(turn));
        }
        let (from, to) = (before.and_then(|vm| vm.assignment.as_ref()), after.and_then(|vm| vm.assignment.as_ref()));
        if from != to {
            let rows = from.into_iter().chain(to).filter_map(|assignment| self.row_by_host.get(&assignment.host));
            dirty.extend(rows);
        }
        if before.zip(after).is_some_and(|(before, after)| has_same_counts(before, after)) {
            return;
        }
        let is_placed = |vm: &&Arc<Vm>| vm.assignment.is_some();
        if let Some(vm) = before.filter(is_placed) {
            self.label_index.remove(vm);
        }
        if let Some(vm) = after.filter(is_placed) {
            self.label_index.add(vm);
        }
        if counted_later {
            return;
        }
        for (vm, was_added) in [(before, false), (after, true)] {
            let row = vm
                .and_then(|vm| vm.assignment.as_ref())
                .and_then(|assignment| self.row_by_host.get(&assignment.host).copied());
            if let Some((vm, row)) = vm.zip(row) {
                self.update_counts(vm, row, was_added);
            }
        }
    }

    fn update_counts(&mut self, vm: &Vm, row: usize, was_added: bool) {
        // Topology keys of guards are added first, because counting looks up the domains of the row.
        let kinds: Vec<TopologyKey> = counts::anti_affinity_terms(vm).map(|rule| rule.topology_key.clone()).collect();
        for domain in &kinds {
            self.topology_key_index(domain);
        }
        let parts = &self.topology_domains;
        let kind_of = |domain: &TopologyKey| {
            parts.iter().position(|candidate| candidate.topology_key == *domain).expect("the kind was made just before")
        };
        self.counts.update_counts(
            vm,
            was_added,
            |kind| parts[kind].domain_by_row[row],
            |rule| kind_of(&rule.topology_key),
        );
    }

    fn recount_all(&mut self) {
        self.counts.reset();
        let view = self.view.clone();
        for vm in view.vms.values() {
            if let Some(row) =
                vm.assignment.as_ref().and_then(|assignment| self.row_by_host.get(&assignment.host).copied())
            {
                self.update_counts(vm, row, true);
            }
        }
        for (vm, row) in self.arrivals.clone() {
            self.update_counts(&vm, row, true);
        }
    }

    /// Replaces the bookings of a host and returns its previous state.
    fn replace_bookings(&mut self, row: usize, bookings: Arc<HostBookings>) -> (HostRow, HostSummary) {
        let HostRow { host, layout, .. } = &self.rows[row];
        let now = HostRow::new(Arc::clone(host), Arc::clone(layout), bookings);
        let summary = now.summary();
        (std::mem::replace(&mut self.rows[row], now), self.replace_summary(row, summary))
    }

    fn replace_summary(&mut self, row: usize, summary: HostSummary) -> HostSummary {
        let before = std::mem::replace(&mut self.summaries[row], summary);
        // While hosts are being added their ranks are unknown; the full order is built afterwards.
        if self.name_ranks.len() == self.rows.len() {
            self.host_order.update_host(&before, &summary, self.name_ranks[row], row);
        }
        before
    }

    pub(crate) fn emptiest_first(&self) -> impl Iterator<Item = &OrderKey> {
        self.host_order.emptiest_first()
    }

    /// All classes of hosts in the cluster.
    pub(crate) fn host_classes(&self) -> impl Iterator<Item = HostClass> + '_ {
        self.host_order.host_classes()
    }

    /// Maximum of [`HostSummary::max_cache_threads`] over all hosts.
    pub(crate) fn max_cache_threads(&self, counted: usize) -> u32 {
        self.host_order.max_cache_threads(counted)
    }

    /// Index of a topology key; adds it if it is new.
    pub(crate) fn topology_key_index(&mut self, domain: &TopologyKey) -> usize {
        if let Some(kind) = self.topology_domains.iter().position(|parts| parts.topology_key == *domain) {
            return kind;
        }
        let mut parts = TopologyDomains::new(domain.clone());
        parts.domain_by_row = self.rows.iter().map(|row| parts.domain_of_host(&row.host)).collect();
        self.topology_domains.push(parts);
        self.topology_domains.len() - 1
    }

    /// The counter of these VMs; created if it does not exist.
    pub(crate) fn counter_index(&mut self, vm: &Vm, domain: &TopologyKey, vms: &Selector) -> usize {
        self.counter_indexes([(&vm.meta.project, domain, vms)].into_iter())[0]
    }

    /// The counters of all of these VMs; missing ones are created in one pass.
    pub(crate) fn counter_indexes<'a>(
        &mut self,
        requested: impl Iterator<Item = (&'a Name, &'a TopologyKey, &'a Selector)>,
    ) -> Vec<usize> {
        let from = self.counts.counters.len();
        let numbers =
            requested.map(|(project, domain, vms)| self.find_or_add_counter(project, domain, vms).0).collect();
        self.count_placed(from);
        numbers
    }

    /// The counter of these VMs, and whether it is new and still empty.
    fn find_or_add_counter(&mut self, project: &Name, domain: &TopologyKey, vms: &Selector) -> (usize, bool) {
        let kind = self.topology_key_index(domain);
        let what = CountKey { project: project.clone(), topology_key_index: kind, vms: vms.clone() };
        match self.counts.find_counter(&what, self.call_number) {
            Some(number) => (number, false),
            None => (self.counts.add_counter(what, self.call_number), true),
        }
    }

    /// Counts the placed VMs with all counters from this number on.
    fn count_placed(&mut self, from: usize) {
        if from == self.counts.counters.len() {
            return;
        }
        // Placements that are only tried are in the journal and not in the view.
        let mut tried: BTreeMap<_, Vec<(&Vm, usize)>> = BTreeMap::new();
        for undo in &self.journal {
            let Undo::Count { vm, row, was_added } = undo else { continue };
            let places = tried.entry(vm.uid()).or_insert_with(|| {
                let stored = self.view.vms.get(&vm.uid());
                let place = stored.and_then(|vm| Some((&**vm, *self.row_by_host.get(&vm.assignment.as_ref()?.host)?)));
                place.into_iter().collect()
            });
            if *was_added {
                places.push((&**vm, *row));
            } else {
                places.retain(|(_, place)| place != row);
            }
        }
        let arriving = self.arrivals.iter().map(|(vm, row)| (&**vm, *row));
        let further: Vec<(&Vm, usize)> = tried.values().flatten().copied().chain(arriving).collect();
        let placed = |vm: &'_ Arc<Vm>| {
            let row = self.row_by_host.get(&vm.assignment.as_ref()?.host)?;
            (tried.is_empty() || !tried.contains_key(&vm.uid())).then_some(*row)
        };
        let of_row = |kind: usize, row: usize| self.topology_domains[kind].domain_by_row[row];
        let all = self.view.vms.len();
        let mut walked = Vec::new();
        for number in from..self.counts.counters.len() {
            let what = self.counts.counters[number].key.clone();
            let Some(candidates) = self.label_index.candidates(&what.project, &what.vms, all) else {
                walked.push(number);
                continue;
            };
            let of_view =
                candidates.filter_map(|uid| self.view.vms.get(&uid)).filter_map(|vm| Some((&**vm, placed(vm)?)));
            self.counts.fill_counter(number, of_view.chain(further.iter().copied()), of_row);
        }
        if !walked.is_empty() {
            let of_view = self.view.vms.values().filter_map(|vm| Some((&**vm, placed(vm)?)));
            self.counts.fill_counters(&walked, of_view.chain(further.iter().copied()), of_row);
        }
    }

    /// Creates the counters and classes for these VMs, counting in one pass. Returns how many of the VMs can be
    /// planned in this call without taking too long: at least one.
    pub(crate) fn prepare_counters(&mut self, vms: &[Arc<Vm>]) -> usize {
        let from = self.counts.counters.len();
        let mut comparisons = 0_usize;
        let mut prepared = 0;
        for vm in vms {
            let rules = &vm.spec.rules;
            let near = rules.affinity.iter().map(|rule| (&rule.topology_key, &rule.vms));
            for (domain, vms) in near.chain(rules.spread.iter().map(|rule| (&rule.topology_key, &rule.vms))) {
                if self.find_or_add_counter(&vm.meta.project, domain, vms).1 {
                    let all = self.view.vms.len();
                    let few = self.label_index.candidates(&vm.meta.project, vms, all).map(Iterator::count);
                    comparisons += (1 + vms.0.len()).saturating_mul(few.unwrap_or(all));
                }
            }
            let shapes = self.equivalence_classes.classes.len();
            self.equivalence_class_index(&vm.spec);
            if self.equivalence_classes.classes.len() > shapes {
                let preferred_selectors = rules.preferred_hosts.iter().map(|preference| &preference.hosts);
                let conditions: usize =
                    rules.hosts.iter().chain(preferred_selectors).map(|hosts| 1 + hosts.0.len()).sum();
                comparisons += conditions.saturating_mul(self.rows.len());
            }
            prepared += 1;
            if comparisons > MAX_COMPARISONS {
                break;
            }
        }
        self.count_placed(from);
        prepared
    }

    pub(crate) fn counter_at(&self, number: usize) -> &Counter {
        &self.counts.counters[number]
    }

    pub(crate) fn anti_affinity_against<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a AntiAffinityTerm> {
        self.counts.anti_affinity_against(vm)
    }

    /// The equivalence class of a VM.
    pub(crate) fn equivalence_class_index(&mut self, spec: &VmSpec) -> usize {
        self.equivalence_classes.find_or_add_class(spec, self.call_number, self.rows.iter().map(|row| &*row.host))
    }

    pub(crate) fn equivalence_class_at(&self, number: usize) -> &EquivalenceClass {
        &self.equivalence_classes.classes[number]
    }

    pub(crate) fn row(&self, host: HostUid) -> Option<usize> {
        self.row_by_host.get(&host).copied()
    }

    /// Position in the journal, for [`PlannerIndex::rollback_to`].
    pub(crate) fn savepoint(&self) -> usize {
        self.journal.len()
    }

    /// Tries to place a VM on a host.
    pub(crate) fn try_placing(&mut self, vm: &Arc<Vm>, row: usize, resources: &Resources) {
        self.try_booking(row, |bookings| bookings.book(vm.uid(), resources));
        self.try_counting(vm, row);
    }

    /// Tries to remove a VM and its bookings from a host.
    pub(crate) fn try_removing(&mut self, vm: &Arc<Vm>, row: usize, resources: &Resources) {
        self.try_booking(row, |bookings| bookings.release(vm.uid(), resources));
        self.update_counts(vm, row, false);
        self.journal.push(Undo::Count { vm: Arc::clone(vm), row, was_added: false });
    }

    /// Removes a VM from the counts, but not its bookings.
    pub(crate) fn try_uncounting(&mut self, vm: &Arc<Vm>, row: usize) {
        self.update_counts(vm, row, false);
        self.journal.push(Undo::Count { vm: Arc::clone(vm), row, was_added: false });
    }

    /// Adds a VM to the counts, without bookings.
    pub(crate) fn try_counting(&mut self, vm: &Arc<Vm>, row: usize) {
        self.update_counts(vm, row, true);
        self.journal.push(Undo::Count { vm: Arc::clone(vm), row, was_added: true });
    }

    /// Treats these hosts as if they did not exist, until the next call.
    pub(crate) fn exclude_hosts(&mut self, rows: Vec<usize>) {
        self.excluded_rows = rows;
    }

    pub(crate) fn is_excluded(&self, row: usize) -> bool {
        self.excluded_rows.contains(&row)
    }

    fn try_booking(&mut self, row: usize, change: impl FnOnce(&mut HostBookings)) {
        let mut bookings = HostBookings::clone(&self.rows[row].bookings);
        change(&mut bookings);
        let before = self.replace_bookings(row, Arc::new(bookings));
        self.journal.push(Undo::Row { row, before: Box::new(before) });
    }

    /// Rolls back every change since the savepoint.
    pub(crate) fn rollback_to(&mut self, savepoint: usize) {
        while self.journal.len() > savepoint {
            match self.journal.pop() {
                Some(Undo::Row { row, before }) => {
                    let (fit, summary) = *before;
                    self.rows[row] = fit;
                    self.replace_summary(row, summary);
                }
                Some(Undo::Count { vm, row, was_added }) => self.update_counts(&vm, row, !was_added),
                None => {}
            }
        }
    }
}
