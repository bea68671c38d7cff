//! Recognises a transfer that will not end.
//!
//! Time alone says nothing: the disks and the first pass over the memory may take hours. And the remaining memory falls to
//! nothing in every pass, also in a hopeless transfer. So what counts is whether the passes become shorter, or can still be
//! expected to.

use berth_model::mobility::MigrationFigures;
use berth_model::{Bytes, Millis};

use crate::clock::BootTime;

/// Limit until the first figures, in which the target's QEMU starts. A busy host with UEFI, TPM and AppArmor needs a minute.
const START_TIMEOUT: Millis = Millis::seconds(180);
/// The limit is a second longer for each of these, because the target may have to clear the guest's memory first.
const CLEARED_PER_SECOND: Bytes = Bytes::gib(1);
/// Limit for a transfer that sends nothing. TCP would take longer to notice a cut link.
const SILENCE_TIMEOUT: Millis = Millis::seconds(20);
/// Limit for passes that do not improve. With one [`ROUND`] before it, it is well below 40 s.
const STALL_TIMEOUT: Millis = Millis::seconds(20);
/// Short passes are compared in groups of this duration, because a single sample shows any point of its pass.
const ROUND: Millis = Millis::seconds(10);
/// A pass that lasts longer is judged by its rates, because its result comes too late.
const LONG_PASS: Millis = Millis::seconds(5);
/// The most that QEMU takes from a guest.
const MAX_THROTTLE_PERCENT: u32 = 99;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Another verdict is possible from this time on.
    Advancing { until: BootTime },
    /// The guest changes its memory too fast. A pause would end the transfer.
    Stalled { silent_at: BootTime },
    /// Nothing is sent, so a pause would not help.
    Silent,
}

/// What the figures of one transfer have shown so far.
#[derive(Clone, Debug)]
pub struct Convergence {
    latest: Option<MigrationFigures>,
    moved_at: BootTime,
    improved_at: BootTime,
    highest_throttle: u32,
    /// Time and remaining memory of the first sample of the current pass.
    pass_start: (BootTime, Bytes),
    round_since: BootTime,
    /// The most memory that remained in the current round, which is about the size of its passes.
    round_peak: Bytes,
    /// The peak of the last round that was an improvement.
    best_peak: Bytes,
}

impl Convergence {
    /// For a transfer that begins now.
    pub const fn new(now: BootTime) -> Self {
        Self {
            latest: None,
            moved_at: now,
            improved_at: now,
            highest_throttle: 0,
            pass_start: (now, Bytes(0)),
            round_since: now,
            round_peak: Bytes(0),
            best_peak: Bytes(0),
        }
    }

    pub fn record(&mut self, figures: MigrationFigures, is_auto_converging: bool, now: BootTime) {
        let position = |figures: &MigrationFigures| {
            (figures.memory_sent, figures.memory_remaining, figures.disk_total, figures.disk_remaining)
        };
        let previous = self.latest.replace(figures);
        if previous.as_ref().map(position) != Some(position(&figures)) {
            self.moved_at = now;
        }
        let is_new_pass = previous.is_none_or(|previous| previous.passes != figures.passes);
        if is_new_pass {
            self.pass_start = (now, figures.memory_remaining);
        }
        if figures.passes < 2 || previous.is_none() {
            (self.improved_at, self.round_since, self.best_peak) = (now, now, figures.memory_total);
            return;
        }
        let has_round_improved = is_new_pass && self.end_round(now);
        self.round_peak = self.round_peak.max(figures.memory_remaining);
        let has_throttle_risen = figures.throttle_percent > self.highest_throttle;
        self.highest_throttle = self.highest_throttle.max(figures.throttle_percent);
        if has_round_improved || has_throttle_risen || self.is_long_pass_promising(&figures, is_auto_converging, now) {
            self.improved_at = now;
        }
    }

    /// Ends the round if it is long enough. Returns whether its passes were a quarter shorter than those before.
    fn end_round(&mut self, now: BootTime) -> bool {
        if now.since(self.round_since) < ROUND {
            return false;
        }
        let peak = std::mem::take(&mut self.round_peak);
        self.round_since = now;
        let has_improved = peak.0 < self.best_peak.0 / 4 * 3;
        if has_improved {
            self.best_peak = peak;
        }
        has_improved
    }

    fn is_long_pass_promising(&self, figures: &MigrationFigures, is_auto_converging: bool, now: BootTime) -> bool {
        let (since, remaining_then) = self.pass_start;
        let duration = now.since(since);
        if duration < LONG_PASS {
            return false;
        }
        // Compressed memory leaves faster than the rate on the wire says.
        let copied = remaining_then.saturating_sub(figures.memory_remaining);
        let rate = figures.transfer_rate.0.max(copied.0.saturating_mul(1000) / duration.0);
        // QEMU raises the throttle only between passes.
        let can_throttle_rise = is_auto_converging && figures.throttle_percent < MAX_THROTTLE_PERCENT;
        can_throttle_rise || figures.dirty_rate.0 < rate / 10 * 9
    }

    pub fn verdict(&self, guest_memory: Bytes, now: BootTime) -> Verdict {
        let silent_at = match self.latest {
            Some(_) => self.moved_at.plus(SILENCE_TIMEOUT),
            None => self.moved_at.plus(START_TIMEOUT).plus(Millis::seconds(guest_memory.0 / CLEARED_PER_SECOND.0)),
        };
        let stalled_at = self.improved_at.plus(STALL_TIMEOUT);
        if now >= silent_at {
            Verdict::Silent
        } else if self.moved_at >= stalled_at {
            // Only a transfer that has moved since then is known to be stalled and not silent.
            Verdict::Stalled { silent_at }
        } else {
            Verdict::Advancing { until: silent_at }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A guest that rewrites a part of its memory, and a link; sizes in MiB, rates in MiB per second.
    #[derive(Clone, Copy)]
    struct Transfer {
        memory: u64,
        working_set: u64,
        dirty_rate: u64,
        link_rate: u64,
        /// Memory per byte on the wire.
        compression: u64,
        is_auto_converging: bool,
    }

    const BUSY: Transfer = Transfer {
        memory: 4096,
        working_set: 300,
        dirty_rate: 5000,
        link_rate: 110,
        compression: 1,
        is_auto_converging: false,
    };

    /// Copies as QEMU does, in steps of 10 ms. Returns the seconds from the end of the first pass to the stall, or `None`
    /// if the transfer ends.
    fn seconds_to_stall(transfer: Transfer) -> Option<u64> {
        let per_step = |rate: u64| Bytes::mib(rate).0 / 100;
        let mut convergence = Convergence::new(BootTime::default());
        let total = Bytes::mib(transfer.memory);
        let mut figures = MigrationFigures {
            memory_total: total,
            memory_remaining: total,
            transfer_rate: Bytes::mib(transfer.link_rate / transfer.compression),
            passes: 1,
            ..MigrationFigures::default()
        };
        let (mut dirty, mut pass_began, mut first_pass_ended) = (0, 0, 0);
        for millis in (10..10_000_000).step_by(10) {
            let changed = per_step(transfer.dirty_rate) * u64::from(100 - figures.throttle_percent) / 100;
            dirty = Bytes::mib(transfer.working_set).0.min(dirty + changed);
            figures.memory_sent.0 += per_step(transfer.link_rate);
            figures.memory_remaining = figures.memory_remaining.saturating_sub(Bytes(per_step(transfer.link_rate)));
            if figures.memory_remaining == Bytes(0) {
                if dirty <= 30 * per_step(transfer.link_rate) {
                    return None;
                }
                if figures.passes == 1 {
                    first_pass_ended = millis;
                } else if transfer.is_auto_converging {
                    figures.throttle_percent = MAX_THROTTLE_PERCENT.min(figures.throttle_percent.max(10) + 10);
                }
                figures.dirty_rate = Bytes(dirty * 1000 / (millis - pass_began));
                figures.memory_remaining = Bytes(std::mem::take(&mut dirty));
                figures.passes += 1;
                pass_began = millis;
            }
            if millis % 1000 == 0 {
                let now = BootTime::from_millis(millis);
                convergence.record(figures, transfer.is_auto_converging, now);
                match convergence.verdict(Bytes::mib(512), now) {
                    Verdict::Advancing { .. } => {}
                    Verdict::Stalled { .. } => return Some((millis - first_pass_ended) / 1000),
                    Verdict::Silent => panic!("silent after {millis} ms"),
                }
            }
        }
        panic!("it neither ends nor stalls");
    }

    #[test]
    fn busy_guest_stalls_within_40_seconds() {
        for working_set in [40, 77, 300, 500, 1000, 2000, 4096] {
            let seconds = seconds_to_stall(Transfer { working_set, ..BUSY });
            assert!(seconds.is_some_and(|seconds| (19..=40).contains(&seconds)), "{working_set} MiB: {seconds:?}");
        }
        let throttled = Transfer { working_set: 100, dirty_rate: 50_000, is_auto_converging: true, ..BUSY };
        assert!(seconds_to_stall(throttled).is_some_and(|seconds| seconds <= 40));
    }

    #[test]
    fn large_guest_with_shrinking_passes_is_not_stalled() {
        let large = Transfer { memory: 65_536, working_set: 65_536, dirty_rate: 80, ..BUSY };
        assert_eq!(seconds_to_stall(large), None);
        assert_eq!(seconds_to_stall(Transfer { compression: 4, ..large }), None);
    }

    #[test]
    fn throttle_gets_its_time() {
        let busy = Transfer { working_set: 4096, dirty_rate: 500, ..BUSY };
        assert!(seconds_to_stall(busy).is_some());
        assert_eq!(seconds_to_stall(Transfer { is_auto_converging: true, ..busy }), None);
    }

    #[test]
    fn disk_copy_may_take_long_but_must_move() {
        let at = |seconds: u64| BootTime::from_millis(seconds * 1000);
        let mut convergence = Convergence::new(at(0));
        assert_eq!(convergence.verdict(Bytes::gib(1024), at(180)), Verdict::Advancing { until: at(1204) });
        assert_eq!(convergence.verdict(Bytes::mib(512), at(179)), Verdict::Advancing { until: at(180) });
        assert_eq!(convergence.verdict(Bytes::mib(512), at(180)), Verdict::Silent);
        for second in 1..=3619 {
            let disk_remaining = Bytes::mib(5000 - second.min(3600));
            let figures = MigrationFigures { disk_remaining, ..MigrationFigures::default() };
            convergence.record(figures, true, at(second));
            assert!(matches!(convergence.verdict(Bytes::mib(512), at(second)), Verdict::Advancing { .. }), "{second}");
        }
        assert_eq!(convergence.verdict(Bytes::mib(512), at(3620)), Verdict::Silent);
    }
}
