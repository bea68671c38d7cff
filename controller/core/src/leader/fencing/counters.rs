//! What the leader has seen of the counters of one silent host. All times are by the leader's clock.

use std::collections::BTreeMap;

use berth_model::Millis;
use berth_model::failover::{Slot, WitnessCall};

#[derive(Debug, Default)]
pub(super) struct Counters {
    sightings: BTreeMap<Slot, Sighting>,
    /// When a counter was last seen to have changed.
    pub(super) changed_at: Option<Millis>,
}

#[derive(Clone, Copy, Debug)]
struct Sighting {
    value: u64,
    /// When the first answer with this value arrived. The keeper began to write it before.
    first_seen_at: Millis,
    /// When the latest read that found it was requested.
    unchanged_until: Millis,
    /// Whether it was read after the revocation was written. No later value gives the keeper a lease.
    is_final: bool,
}

impl Counters {
    /// Answers may come in any order. An outdated one looks like a change, which only delays the fence.
    pub(super) fn record(&mut self, call: WitnessCall, value: u64, asked_at: Millis, now: Millis) {
        let first = Sighting { value, first_seen_at: now, unchanged_until: now, is_final: false };
        let sighting = self.sightings.entry(call.slot).or_insert(first);
        if sighting.is_final {
            return;
        }
        if sighting.value != value {
            (*sighting, self.changed_at) = (first, Some(now));
        }
        sighting.unchanged_until = sighting.unchanged_until.max(asked_at);
        sighting.is_final = call.revokes;
    }

    /// No count that this leader knows of is later.
    pub(super) fn last_count(&self) -> Option<Millis> {
        self.sightings.values().map(|seen| seen.first_seen_at).max()
    }

    pub(super) fn has_stood_still(&self, slot: &Slot, duration: Millis) -> bool {
        self.sightings.get(slot).is_some_and(|seen| seen.unchanged_until.0 >= seen.first_seen_at.0 + duration.0)
    }

    /// The latest time from which the keeper may count a lease of this slot; none before its revocation is confirmed.
    pub(super) fn last_lease_start(&self, slot: &Slot) -> Option<Millis> {
        self.sightings.get(slot).filter(|seen| seen.is_final).map(|seen| seen.first_seen_at)
    }
}
