//! What the daemon finds out about its machine. A change may remove the cause of failed starts.

use std::collections::BTreeMap;

use berth_model::VmUid;
use berth_model::condition::{self, Condition, ConditionStatus};
use berth_model::host::Inventory;
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::vm::StopReason;

use super::Agent;
use crate::journal::VmJournal;

impl Agent {
    pub(super) fn update_inventory(&mut self, inventory: Inventory) {
        // The free space changes all the time.
        let is_same = |old: &Inventory| Inventory { pool: inventory.pool, ..old.clone() } == inventory;
        if !self.inventory.as_deref().is_some_and(is_same) {
            self.retry_failed_starts(None);
        }
        self.inventory = Some(inventory.into());
        self.invalidate_shared_cpus();
    }

    pub(super) fn update_conditions(&mut self, conditions: Vec<Condition>) {
        for found in conditions {
            let was_unmet = |old: &Condition| old.kind == found.kind && old.status != ConditionStatus::True;
            if found.status == ConditionStatus::True && self.conditions.iter().any(was_unmet) {
                self.retry_failed_starts(None);
            }
            self.has_changes |= condition::set(&mut self.conditions, found);
        }
    }

    pub(super) fn update_images(&mut self, images: BTreeMap<Sha256Digest, ImageOnHost>) {
        if self.images.as_deref() != Some(&images) {
            self.retry_failed_starts(None);
        }
        self.images = Some(images.into());
        self.has_changes = true;
    }

    /// Ends the delay after failed starts, because their cause may be gone. The next failure still doubles it.
    pub(super) fn retry_failed_starts(&mut self, only: Option<VmUid>) {
        for vm in only.map_or_else(|| self.ledger.entries().keys().copied().collect(), |vm| vec![vm]) {
            let journal = self.ledger.journal(vm);
            if journal.next_try.is_some() && journal.run_history().stop_reason == Some(StopReason::StartFailed) {
                self.ledger.set_journal(vm, VmJournal { next_try: None, ..journal });
                self.vms_to_plan.insert(vm, false);
            }
        }
    }
}
