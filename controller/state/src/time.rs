//! What the state knows about its own time (decision 29).
//!
//! Entry time follows the clocks of the controllers, and may be wrong. So nothing is deleted by it, but by the time that the
//! leader has confirmed (invariant: A wrong clock deletes nothing).

use berth_model::{Millis, Revision, Timestamp};

use crate::Cluster;

/// How often the leader commits the time. A much longer gap is therefore a jump of the clocks, or an outage.
pub const CHECK_INTERVAL: Millis = Millis::seconds(10 * 60);
/// A longer outage of all controllers cannot be told from a jump.
const MAX_GAP: Millis = Millis::seconds(3600);
/// Smaller errors of a clock change no deletion that matters. Certificates allow the same.
pub const MAX_ERROR: Millis = Millis::seconds(5 * 60);
/// How far entry time may be ahead of the leader before it is set back: two clocks that both count as right differ less.
pub const MAX_LEAD: Millis = Millis::seconds(60);
/// How long the time must pass evenly after a jump before it is believed. Operators need that long to notice a wrong one.
pub const SETTLING_TIME: Millis = Millis::seconds(24 * 3600);

/// The leader's checks of the time. All values have their defaults below cluster version 4.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TimeRecord {
    pub checked_at: Timestamp,
    /// The last check at which the time was beyond doubt.
    pub confirmed_at: Timestamp,
    /// The first check after a jump, until the time is confirmed again.
    pub jumped_at: Option<Timestamp>,
    /// The first revision whose time may be earlier than that of an earlier one.
    pub unordered_from: Option<Revision>,
}

impl TimeRecord {
    pub const fn confirmed(now: Timestamp) -> Self {
        Self { checked_at: now, confirmed_at: now, jumped_at: None, unordered_from: None }
    }

    /// `is_steady` is false if the leader itself has seen a jump.
    pub(crate) fn after_check(self, now: Timestamp, is_steady: bool) -> Self {
        let is_first = self.checked_at == Timestamp::default();
        let jumped_at = if is_first || follows(self.checked_at, now) { self.jumped_at } else { Some(now) };
        if is_steady && jumped_at.is_none_or(|jumped_at| now.since(jumped_at) >= SETTLING_TIME) {
            Self { checked_at: now, confirmed_at: now, jumped_at: None, ..self }
        } else {
            Self { checked_at: now, jumped_at, ..self }
        }
    }

    /// Whether `now` continues the confirmed time.
    pub fn confirms(self, now: Timestamp) -> bool {
        self.jumped_at.is_none() && follows(self.confirmed_at, now)
    }
}

fn follows(check: Timestamp, now: Timestamp) -> bool {
    check.since(now) <= MAX_ERROR && now.since(check) <= MAX_GAP
}

impl Cluster {
    /// Whether the cluster version has the command `CheckTime`.
    pub fn checks_time(&self) -> bool {
        self.info.is_some_and(|info| info.version >= 4)
    }

    /// A time that has certainly passed. Deletions by age use it.
    pub fn certain_time(&self) -> Timestamp {
        if self.checks_time() { self.time.confirmed_at.min(self.last_entry_time) } else { self.last_entry_time }
    }

    /// Whether an entry had a time that is still to come.
    pub fn is_ahead_of(&self, now: Timestamp) -> bool {
        self.last_entry_time.since(now) > MAX_LEAD
    }
}
