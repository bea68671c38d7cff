//! Counts a migrating VM on both of its hosts, because it may end on either.

use std::collections::BTreeSet;
use std::sync::Arc;

use berth_model::mobility::Migration;
use berth_model::vm::Vm;
use berth_state::Cluster;
use berth_state::mobility::second_booking;

use super::PlannerIndex;

impl PlannerIndex {
    /// Follows the migrations from `previous` to the view of the index. Adds the rows whose bookings may have changed to
    /// `dirty`. The cluster's limit keeps the migrations under way few, so all are counted anew.
    pub(super) fn sync_arrivals(&mut self, previous: &Cluster, is_counted_later: bool, dirty: &mut BTreeSet<usize>) {
        let places: Vec<_> = self.view.migrations_under_way().filter_map(|one| self.second_place(one)).collect();
        let earlier_places = std::mem::replace(&mut self.arrivals, places.clone());
        if !previous.mobility.migrations.ptr_eq(&self.view.mobility.migrations) {
            dirty.extend(earlier_places.iter().chain(&places).map(|(_, row)| *row));
        }
        if is_counted_later {
            return;
        }
        for (vm, row) in earlier_places {
            self.update_counts(&vm, row, false);
        }
        for (vm, row) in places {
            self.update_counts(&vm, row, true);
        }
    }

    fn second_place(&self, migration: &Migration) -> Option<(Arc<Vm>, usize)> {
        let (host, _) = second_booking(migration)?;
        Some((Arc::clone(self.view.vms.get(&migration.vm)?), self.row(host)?))
    }
}
