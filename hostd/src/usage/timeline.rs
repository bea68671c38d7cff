//! Turns measurements into rounds of the history, and keeps them until they are complete.
//!
//! What QEMU reports at a VM's turn describes the time since its previous turn, so it is added to all rounds of that time.

use std::collections::BTreeMap;

use berth_host::clock::BootTime;
use berth_model::{Millis, VmUid};
use berth_usage::{Figures, Round};

use super::measurement::{GuestCounters, Measurement, time_between};

/// Rounds in one stored record: a minute.
const ROUNDS_PER_RECORD: usize = 6;
/// An average over more than this would hide what happened.
const MAX_ROUND_LENGTH: Millis = Millis::seconds(60);

#[derive(Debug, Default)]
pub(super) struct Timeline {
    previous: Option<Measurement>,
    last_turns: BTreeMap<VmUid, Turn>,
    /// Rounds that are not stored yet, the oldest first.
    pub(super) unsaved: Vec<Round>,
}

/// An answer of a VM's QEMU.
#[derive(Debug)]
struct Turn {
    at: BootTime,
    counters: GuestCounters,
    /// What the guest used between the turn before and this one.
    figures: Figures,
    rounds_since: usize,
}

impl Timeline {
    /// Adds a measurement. Returns the latest known figures, unless it is the first one after a gap.
    pub(super) fn add(&mut self, measured: Measurement) -> Option<Round> {
        let round = self.previous.as_ref().and_then(|previous| measured.since(previous));
        let mut latest = round.filter(|round| round.length <= MAX_ROUND_LENGTH);
        // A VM may miss one turn, because libvirt does not ask a QEMU that is busy with another call.
        self.last_turns.retain(|vm, turn| {
            turn.rounds_since += 1;
            turn.rounds_since <= 2 * measured.cycle && latest.as_ref().is_some_and(|round| round.vms.contains_key(vm))
        });
        self.unsaved.extend(latest.clone());
        for (vm, counters) in measured.vms.iter().filter_map(|(vm, counters)| Some((*vm, counters.guest?))) {
            self.add_turn(vm, measured.at.boot, counters);
        }
        self.previous = Some(measured);
        for (vm, figures) in &mut latest.as_mut()?.vms {
            if let Some(turn) = self.last_turns.get(vm) {
                figures.fill_from(&turn.figures);
            }
        }
        latest
    }

    fn add_turn(&mut self, vm: VmUid, at: BootTime, counters: GuestCounters) {
        let mut figures = counters.memory();
        if let Some(last) = self.last_turns.get(&vm)
            && let Some(length) = time_between(last.at, at)
        {
            figures = counters.since(&last.counters, length);
            let rounds = self.unsaved.iter_mut().rev().take(last.rounds_since);
            rounds.filter_map(|round| round.vms.get_mut(&vm)).for_each(|existing| existing.fill_from(&figures));
        }
        self.last_turns.insert(vm, Turn { at, counters, figures, rounds_since: 0 });
    }

    /// Takes the oldest rounds if they fill a record and no VM's turn will add to them.
    pub(super) fn take_complete_record(&mut self) -> Option<Vec<Round>> {
        let incomplete = self.last_turns.values().map(|turn| turn.rounds_since).max().unwrap_or(0);
        if self.unsaved.len() < ROUNDS_PER_RECORD + incomplete { None } else { self.take_record() }
    }

    /// Takes the oldest rounds. Those of one record begin on the same day in UTC.
    pub(super) fn take_record(&mut self) -> Option<Vec<Round>> {
        let day = |round: &Round| round.start.as_millis() / (24 * 60 * 60 * 1000);
        let first = day(self.unsaved.first()?);
        let count = self.unsaved.iter().take(ROUNDS_PER_RECORD).take_while(|round| day(round) == first).count();
        Some(self.unsaved.drain(..count).collect())
    }
}

#[cfg(test)]
mod tests {
    use berth_model::testing::vm_uid;
    use berth_usage::Figure;

    use super::super::measurement::tests::measurement;
    use super::*;

    /// Adds a measurement at this second, with the bytes read from disk if it is the VM's turn.
    fn add(timeline: &mut Timeline, second: u64, read_bytes: Option<u64>) -> Option<f64> {
        read_rate(&timeline.add(Measurement { cycle: 4, ..measurement(second, second, second, read_bytes) })?)
    }

    fn read_rate(round: &Round) -> Option<f64> {
        round.vms[&vm_uid(1)].get(Figure::DiskReadBytes)
    }

    #[test]
    fn turn_describes_the_rounds_since_the_previous_one() {
        let mut timeline = Timeline::default();
        let read = [Some(0), None, None, None, Some(400), None, None, None];
        let latest: Vec<_> = (0..).zip(read).map(|(step, read)| add(&mut timeline, step * 10, read)).collect();
        assert_eq!(latest, [[None; 4], [Some(10.0); 4]].concat());
        assert_eq!(read_rate(&timeline.unsaved[4]), None, "nothing is filled in ahead of time");
        assert_eq!(timeline.take_complete_record(), None);
        add(&mut timeline, 80, Some(2400));
        let stored: Vec<_> = timeline.take_complete_record().unwrap().iter().map(read_rate).collect();
        assert_eq!(stored, [10.0, 10.0, 10.0, 10.0, 50.0, 50.0].map(Some));
    }

    #[test]
    fn silent_qemu_leaves_a_gap_and_holds_nothing_back() {
        let mut timeline = Timeline::default();
        add(&mut timeline, 0, Some(0));
        add(&mut timeline, 10, Some(100));
        let latest: Vec<_> = (2..=10).map(|step| add(&mut timeline, step * 10, None)).collect();
        assert_eq!(latest[7..], [Some(10.0), None]);
        assert!(timeline.take_complete_record().is_some());
        add(&mut timeline, 110, Some(9000));
        assert!(timeline.unsaved.iter().all(|round| read_rate(round).is_none()));
    }

    #[test]
    fn suspended_host_leaves_a_gap() {
        let mut timeline = Timeline::default();
        add(&mut timeline, 0, Some(0));
        add(&mut timeline, 3600, None);
        assert_eq!(add(&mut timeline, 3610, Some(5000)), None);
        assert_eq!(timeline.unsaved.len(), 1);
    }

    #[test]
    fn record_ends_at_midnight() {
        let mut timeline = Timeline::default();
        for second in [86_380, 86_390, 86_400, 86_410] {
            add(&mut timeline, second, None);
        }
        assert_eq!(
            std::iter::from_fn(|| timeline.take_record()).map(|rounds| rounds.len()).collect::<Vec<_>>(),
            [2, 1]
        );
    }
}
