//! The VMs for which one schedule has work. All VMs are visited once in each interval, and otherwise only those that change.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use berth_model::storage::{BackupSchedule, Pool};
use berth_model::{Name, Timestamp, VmUid};
use berth_state::Cluster;
use berth_state::storage::PackedSnapshot;

use super::retention::expired;
use super::status::made_by;

/// A schedule at one time.
#[derive(Clone, Copy)]
pub(super) struct Selection<'a> {
    pub(super) view: &'a Cluster,
    pub(super) now: Timestamp,
    pub(super) pool: &'a Pool,
    pub(super) name: &'a Name,
    pub(super) schedule: &'a BackupSchedule,
}

/// What was never verified comes first, beginning with the newest.
pub(super) type VerificationTurn = (Option<Timestamp>, Reverse<Timestamp>);

impl<'a> Selection<'a> {
    /// Newest first.
    pub(super) fn backups_of(self, vm: VmUid) -> Vec<&'a PackedSnapshot> {
        made_by(self.view, vm, self.pool, self.name).collect()
    }

    pub(super) fn is_verification_due(self, verified_at: Option<Timestamp>) -> bool {
        self.schedule.verify_every.is_some_and(|every| verified_at.is_none_or(|time| self.now.distance(time) >= every))
    }

    /// A verification far in the future is from a wrong clock, and counts as none.
    pub(super) fn turn_of(self, backup: &PackedSnapshot) -> VerificationTurn {
        let counts = |time: &Timestamp| *time <= self.now || !self.is_verification_due(Some(*time));
        (backup.verified_at.filter(counts), Reverse(backup.created_at))
    }
}

#[derive(Default, PartialEq, Eq, Debug)]
pub(super) struct Queues {
    /// By the time of their last backup. If an interval is too short for all VMs, none is left out each time.
    pub(super) unsaved: Queue<Option<Timestamp>>,
    pub(super) with_expired: Queue<()>,
    pub(super) verifiable: Queue<VerificationTurn>,
    /// By the time of their deletion.
    pub(super) deleted: Queue<Timestamp>,
    /// With a backup from the future, whose meaning changes as time passes.
    misdated: Queue<()>,
    /// The schedule and the time of the last update.
    basis: Option<(BackupSchedule, Timestamp)>,
}

impl Queues {
    /// `changed` has the VMs that differ since the last call, or whose backups do.
    pub(super) fn update(&mut self, selection: Selection<'_>, changed: &BTreeSet<VmUid>) {
        let Selection { view, now, schedule, .. } = selection;
        let due = schedule.due_at(now);
        let is_same_interval =
            self.basis.as_ref().is_some_and(|(earlier, at)| earlier == schedule && (due..=now).contains(at));
        let vms: Vec<VmUid> = if is_same_interval {
            changed.iter().copied().chain(self.misdated.in_order().map(|((), vm)| vm)).collect()
        } else {
            *self = Self::default();
            let with_backups = view.snapshots_by_volume().keys().map(|volume| VmUid(volume.0));
            view.vms.keys().copied().chain(with_backups.filter(|vm| !view.vms.contains_key(vm))).collect()
        };
        self.basis = Some((schedule.clone(), now));
        for vm in vms {
            self.review(selection, due, vm);
        }
    }

    fn review(&mut self, selection: Selection<'_>, due: Timestamp, uid: VmUid) {
        let Selection { view, now, schedule, .. } = selection;
        let (vm, mut backups) = (view.vms.get(&uid), selection.backups_of(uid));
        let deleted_at = backups.iter().filter_map(|backup| backup.vm_deleted_at()).min();
        self.deleted.set(uid, deleted_at.filter(|_| vm.is_none() && schedule.keeps_deleted.is_some()));

        let is_selected = vm.is_some_and(|vm| !vm.meta.is_deleting() && schedule.selects(&vm.meta));
        backups.retain(|_| is_selected);
        let mut current =
            backups.iter().filter(|backup| backup.due_at().is_some_and(|time| (due..=now).contains(&time)));
        // A damaged backup is followed by a second one, which repairs it; not by more, if the store damages them all.
        let is_served = current.next().is_some_and(|first| first.damage().is_empty() || current.next().is_some());
        self.unsaved.set(uid, (is_selected && !is_served).then(|| backups.first().map(|backup| backup.created_at)));
        self.with_expired.set(uid, (!expired(schedule, &backups, now).is_empty()).then_some(()));
        let verifiable = backups.iter().filter(|backup| backup.is_good() && schedule.verify_every.is_some());
        self.verifiable.set(uid, verifiable.map(|backup| selection.turn_of(backup)).min());
        let mut times =
            backups.iter().flat_map(|backup| [Some(backup.created_at), backup.due_at(), backup.verified_at]);
        self.misdated.set(uid, times.any(|time| time > Some(now)).then_some(()));
    }
}

/// VMs in the order of their turns.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Queue<T> {
    turns: BTreeMap<VmUid, T>,
    order: BTreeSet<(T, VmUid)>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { turns: BTreeMap::new(), order: BTreeSet::new() }
    }
}

impl<T: Ord + Copy> Queue<T> {
    pub(super) fn in_order(&self) -> impl Iterator<Item = (T, VmUid)> {
        self.order.iter().copied()
    }

    fn set(&mut self, vm: VmUid, turn: Option<T>) {
        if let Some(earlier) = self.turns.remove(&vm) {
            self.order.remove(&(earlier, vm));
        }
        if let Some(turn) = turn {
            self.turns.insert(vm, turn);
            self.order.insert((turn, vm));
        }
    }
}
