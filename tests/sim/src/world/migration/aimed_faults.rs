//! Faults that hit a migration when its state changes. Random ones would rarely meet the milliseconds of a switch.

use berth_model::VmUid;
use berth_state::{Change, ObjectVersions};

use crate::plan::{Aim, Fault, FaultKind};
use crate::world::{Event, World};

/// Chance of a fault at each change. A migration has six, so about half of them meet none.
const FAULT_PERCENT: u64 = 11;
/// Chance of each further fault at the same moment: a promise matters only when the leader fails too.
const FURTHER_FAULT_PERCENT: u64 = 35;

impl World {
    pub(in crate::world) fn aim_faults_at_changes(&mut self, changes: &[Change]) {
        for change in changes {
            if let ObjectVersions::Migration { before: Some(before), after: Some(after) } = &change.object
                && let Some(target) = after.target.as_ref().filter(|_| before.state != after.state)
            {
                self.aim_fault_at_migration(self.host_by_uid[&after.source], self.host_by_uid[&target.host], after.vm);
            }
        }
    }

    pub(super) fn aim_fault_at_migration(&mut self, source: usize, target: usize, vm: VmUid) {
        let (end, mut percent) = (self.settings.aimed_faults_end_at, FAULT_PERCENT);
        while self.now + 2000 < end
            && self.settings.scope != crate::history::Scope::Site
            && self.side_rng.chance(percent)
        {
            let rng = &mut self.side_rng;
            let kind = rng.pick_weighted(&FaultKind::AIMED);
            let delay = if rng.chance(50) { 0 } else { rng.within(0..200) };
            let starts_at = self.now + delay;
            self.faults.push(Fault {
                starts_at,
                duration: kind.draw_duration(rng).min(end - starts_at),
                kind,
                target_selector: rng.next_u64(),
                aim: Some(Aim { host: if rng.chance(50) { source } else { target }, vm: Some(vm) }),
            });
            self.schedule_at(starts_at, Event::StartFault(self.faults.len() - 1));
            percent = FURTHER_FAULT_PERCENT;
        }
    }
}
