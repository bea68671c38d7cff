//! The slow check that an index which followed many views equals one that is built from the last.

use std::collections::BTreeMap;

use super::counts::VmCounts;
use super::order::HostOrder;
use super::{CountKey, Counter, HostFit, PlannerIndex, TopologyDomains};

impl PlannerIndex {
    /// Compares the index with one that is built from its view, which is slow. Returns the differences; empty if it
    /// is correct.
    pub fn check_against_rebuild(&self) -> Vec<String> {
        let mut differences = Vec::new();
        let mut rebuilt = Self::new(&self.view);
        if rebuilt.label_index != self.label_index {
            differences.push("the labels of VMs differ".to_owned());
        }
        if rebuilt.pending_vms != self.pending_vms {
            differences.push("the waiting VMs differ".to_owned());
        }
        if rebuilt.rows.len() != self.rows.len() || self.rows_by_name.len() != self.rows.len() {
            differences.push(format!("{} hosts instead of {}", self.rows.len(), rebuilt.rows.len()));
            return differences;
        }
        if self.host_order != HostOrder::of(&self.summaries, &self.name_ranks) {
            differences.push("the order of hosts differs".to_owned());
        }
        for (own, other) in self.rows_by_name.iter().zip(rebuilt.rows_by_name.clone()) {
            let (row, right) = (&self.rows[*own], &rebuilt.rows[other]);
            let name = &right.host.meta.name;
            if row.host != right.host
                || row.bookings != right.bookings
                || row.overbooked_reason != right.overbooked_reason
            {
                differences.push(format!("host {name} or its bookings differ"));
            }
            if row.layout != right.layout || row.free != right.free || self.summaries[*own] != rebuilt.summaries[other]
            {
                differences.push(format!("the free capacity of host {name} differs"));
            }
        }
        for kind in &self.topology_domains {
            let number = rebuilt.topology_key_index(&kind.topology_key);
            for (own, other) in self.rows_by_name.iter().zip(&rebuilt.rows_by_name) {
                let named = |parts: &TopologyDomains, row: usize| parts.names[parts.domain_by_row[row]].clone();
                if named(kind, *own) != named(&rebuilt.topology_domains[number], *other) {
                    differences.push(format!("the {} of a host differs", kind.topology_key));
                }
            }
        }
        for counter in &self.counts.counters {
            let (what, kind) = (&counter.key, &self.topology_domains[counter.key.topology_key_index]);
            let right = rebuilt.topology_key_index(&kind.topology_key);
            let mut right_one = VmCounts::default();
            let placed = self.view.vms.values().filter_map(|vm| {
                let row = rebuilt.row_by_host.get(&vm.assignment.as_ref()?.host)?;
                (vm.meta.project == what.project && what.vms.matches(&vm.meta.labels)).then_some((&**vm, *row))
            });
            let placed = placed.chain(rebuilt.arrivals.iter().map(|(vm, row)| (&**vm, *row)));
            right_one.add_counter(CountKey { topology_key_index: right, ..what.clone() }, 0);
            right_one.fill_counters(&[0], placed, |kind, row| rebuilt.topology_domains[kind].domain_by_row[row]);
            let by_name = |counter: &Counter, parts: &TopologyDomains| -> BTreeMap<String, u32> {
                let counts = parts
                    .names
                    .iter()
                    .enumerate()
                    .skip(1)
                    .map(|(part, name)| (name.clone(), counter.count_in_domain(part)));
                counts.filter(|(_, count)| *count > 0).collect()
            };
            let right_one = &right_one.counters[0];
            if counter.total != right_one.total
                || by_name(counter, kind) != by_name(right_one, &rebuilt.topology_domains[right])
            {
                differences.push(format!("the counts of VMs with {} by {} differ", what.vms, kind.topology_key));
            }
        }
        let guards = |index: &Self| -> Vec<String> {
            let named = index.counts.anti_affinity_by_name(&index.topology_domains);
            named
                .into_iter()
                .map(|((domain, what), counts)| format!("{domain} {} {} {counts:?}", what.project, what.vms))
                .collect()
        };
        let (mut own, mut other) = (guards(self), guards(&rebuilt));
        own.sort();
        other.sort();
        if own != other {
            differences.push(format!("the anti-affinity rules differ: {own:?} instead of {other:?}"));
        }
        for shape in &self.equivalence_classes.classes {
            let (taints, unmet) = shape.min_cost();
            if shape
                .host_fits
                .iter()
                .any(|fit| fit.is_schedulable && (fit.untolerated_taints < taints || fit.unmet_preferences < unmet))
            {
                differences.push("a host is better for some VMs than the recorded minimum".to_owned());
            }
            let fits: Vec<&HostFit> = self.rows_by_name.iter().map(|row| &shape.host_fits[*row]).collect();
            let right: Vec<HostFit> =
                rebuilt.rows_by_name.iter().map(|row| shape.fit_of(&rebuilt.rows[*row].host)).collect();
            if fits.into_iter().ne(&right) {
                differences.push("the fit of a host differs for some VMs".to_owned());
            }
        }
        differences
    }
}
