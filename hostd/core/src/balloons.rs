//! Decides how much memory the host takes back from `density` VMs, and when it returns it (invariant: Only burstable VMs pay).
//!
//! The host keeps a margin free, beyond what it owes to guests that cannot give memory back. To get it, balloons take what
//! guests use as cache, down to their bookings. Only a host that is about to run out goes below these. No balloon takes
//! what a guest needs: it would only be deflated again.
//!
//! A balloon frees nothing until it has taken the memory that its guest has not touched. So it begins with that early, while
//! guests still grow.
//!
//! Each decision starts from what guests hold now, not from what they were asked. So a guest that does not follow its
//! balloon delays nothing, and a new daemon needs to remember nothing.

use std::collections::BTreeMap;

use berth_model::{Bytes, Millis, VmUid};

use crate::clock::BootTime;

/// The margin is this part of the ordinary memory, within the next two limits.
const MARGIN_DIVISOR: u64 = 16;
/// Above the threshold of the alert `BerthHostMemoryLow`.
const MIN_MARGIN: Bytes = Bytes::mib(640);
/// More than the guests of a large host fill before balloons have an effect.
const MAX_MARGIN: Bytes = Bytes::gib(16);
/// With less, the kernel is about to kill, whoever uses the memory.
const LAST_RESERVE: Bytes = Bytes::mib(256);
/// Guests may have so many times more untouched memory than the host has to spare: balloons inflate faster than they fill it.
const UNTOUCHED_FACTOR: u64 = 2;
/// Balloons move by multiples of this, so that a small lack does not ask hundreds of guests for a page each.
const STEP: Bytes = Bytes::mib(8);
/// No memory is returned for so long after some was taken.
const RETURN_DELAY: Millis = Millis::seconds(30);
/// A shortage counts when it has lasted so long. Until then, the balloons may end it.
const SHORTAGE_DELAY: Millis = Millis::seconds(10);
/// Pressure is reported for so long after its end, because each change is a write to the log.
const REPORT_DELAY: Millis = Millis::seconds(20);

/// The ordinary memory of a host at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemoryReading {
    pub total: Bytes,
    pub available: Bytes,
    /// The running VMs whose memory is on ordinary pages.
    pub guests: Vec<GuestMemory>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GuestMemory {
    pub vm: VmUid,
    /// What the guest was given.
    pub size: Bytes,
    pub booked: Bytes,
    /// What its QEMU has of the host's memory.
    pub resident: Bytes,
    pub balloon: Balloon,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Balloon {
    /// The VM is not burstable.
    Unused,
    /// The guest boots or migrates, so it may have a driver that cannot be used yet.
    Unknown,
    NoDriver,
    Driver {
        /// What the balloon leaves to the guest.
        limit: Bytes,
        /// What the guest cannot free: all but its caches.
        in_use: Bytes,
    },
}

/// From the mildest to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Pressure {
    #[default]
    None,
    /// Balloons are inflated, but every guest has its booking.
    TakenBack,
    /// Balloons could not free what guests may still use. The host takes no further VM.
    Full,
    /// VMs must leave the host.
    Short,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decision {
    /// What balloons should leave to their guests from now on. Others stay as they are.
    pub limits: BTreeMap<VmUid, Bytes>,
    pub pressure: Pressure,
    /// What is in balloons now.
    pub taken_back: Bytes,
    /// Whether the next decision may move balloons, and so needs new figures of the guests.
    pub is_tight: bool,
}

/// The times that keep decisions from alternating.
#[derive(Clone, Debug, Default)]
pub struct Balloons {
    last_taken: Option<BootTime>,
    short_since: Option<BootTime>,
    last_seen: BTreeMap<Pressure, BootTime>,
}

/// A guest with a driver, in bytes.
struct Guest {
    vm: VmUid,
    size: u64,
    booked: u64,
    limit: u64,
    /// What it occupies on the host.
    held: u64,
    /// What it uses, and some cache, without which it would hardly work.
    needed: u64,
}

impl Guest {
    fn of(guest: &GuestMemory) -> Option<Self> {
        let Balloon::Driver { limit, in_use } = guest.balloon else { return None };
        let (size, limit) = (guest.size.0, limit.0.min(guest.size.0));
        let needed = in_use.0.saturating_add((size / 8).max(Bytes::mib(64).0)).min(size);
        Some(Self { vm: guest.vm, size, booked: guest.booked.0, limit, held: guest.resident.0.min(limit), needed })
    }

    fn spare_above_booking(&self) -> u64 {
        self.held.saturating_sub(self.needed.max(self.booked))
    }
}

impl Balloons {
    pub fn decide(&mut self, reading: &MemoryReading, now: BootTime) -> Decision {
        let guests: Vec<Guest> = reading.guests.iter().filter_map(Guest::of).collect();
        let margin = (reading.total.0 / MARGIN_DIVISOR).clamp(MIN_MARGIN.0, MAX_MARGIN.0);
        let (available, owed) = (reading.available.0, owed_to_others(reading));
        let danger = if is_overused(reading) { margin / 2 } else { LAST_RESERVE.0 };
        let spare: u64 = guests.iter().map(Guest::spare_above_booking).sum();

        let lack = (margin + owed).saturating_sub(available);
        let untouched: u64 = guests.iter().map(|guest| guest.limit - guest.held).sum();
        let allowed_untouched = |kept_free: u64| UNTOUCHED_FACTOR * available.saturating_sub(owed + kept_free);
        let mut limits = take_untouched(&guests, untouched.saturating_sub(allowed_untouched(margin)));
        limits.extend(take(&guests, lack, danger.saturating_sub(available)));
        if !limits.is_empty() {
            self.last_taken = Some(now);
        } else if available > danger {
            // Guests will fill what they were given back before.
            let inflated = guests.iter().filter(|guest| guest.limit < guest.size);
            let free = available.saturating_sub(inflated.map(|guest| guest.limit - guest.held).sum());
            let is_calm = self.last_taken.is_none_or(|at| now >= at.plus(RETURN_DELAY));
            let kept_free = margin + margin / 4;
            let surplus =
                free.saturating_sub(owed + kept_free).min(allowed_untouched(kept_free).saturating_sub(untouched));
            let surplus = if is_calm { surplus } else { 0 };
            limits = give_back(&guests, free.saturating_sub(danger + danger / 2), surplus);
        }

        let taken_back: u64 = guests.iter().map(|guest| guest.size - guest.limit).sum();
        let has_burstable = reading.guests.iter().any(|guest| guest.balloon != Balloon::Unused);
        // A guest that does not take back what the host can afford to give is no shortage of the host.
        let due: u64 = guests.iter().map(|guest| guest.booked.saturating_sub(guest.limit)).sum();
        let is_short = available < danger || (due >= STEP.0 && available < 2 * danger + due);
        self.short_since = (is_short && has_burstable).then(|| self.short_since.unwrap_or(now));
        let pressure = if self.short_since.is_some_and(|since| now >= since.plus(SHORTAGE_DELAY)) {
            Pressure::Short
        } else if has_burstable && available + spare < owed + danger {
            Pressure::Full
        } else if taken_back > 0 {
            Pressure::TakenBack
        } else {
            Pressure::None
        };
        Decision {
            limits,
            pressure: self.worst_recent(pressure, now),
            taken_back: Bytes(taken_back),
            is_tight: taken_back > 0 || available < owed + 2 * margin,
        }
    }

    fn worst_recent(&mut self, pressure: Pressure, now: BootTime) -> Pressure {
        self.last_seen.insert(pressure, now);
        self.last_seen.retain(|_, at| now < at.plus(REPORT_DELAY));
        self.last_seen.keys().copied().max().unwrap_or_default()
    }
}

/// What the guests that cannot give memory back may still touch.
fn owed_to_others(reading: &MemoryReading) -> u64 {
    let counts_in_full = |guest: &&GuestMemory| matches!(guest.balloon, Balloon::Unused | Balloon::NoDriver);
    reading.guests.iter().filter(counts_in_full).map(|guest| guest.size.saturating_sub(guest.resident).0).sum()
}

/// Whether the burstable VMs together hold more than is booked for them. A host that is merely booked full has little
/// memory available too, but will not need more.
fn is_overused(reading: &MemoryReading) -> bool {
    let burstable = || reading.guests.iter().filter(|guest| guest.balloon != Balloon::Unused);
    let held =
        |guest: &GuestMemory| Guest::of(guest).map_or_else(|| guest.resident.min(guest.size).0, |guest| guest.held);
    burstable().map(held).sum::<u64>() > burstable().map(|guest| guest.booked.0 + STEP.0).sum()
}

/// The limits that take this much of the memory that guests have not touched, as far as the bookings allow.
fn take_untouched(guests: &[Guest], amount: u64) -> BTreeMap<VmUid, Bytes> {
    let spare = guests.iter().map(|guest| guest.limit.saturating_sub(guest.held.max(guest.needed).max(guest.booked)));
    let asked = guests.iter().zip(divide(amount, spare.collect())).filter(|(_, taken)| *taken >= Bytes::mib(1).0);
    asked.map(|(guest, taken)| (guest.vm, Bytes(guest.limit - taken))).collect()
}

/// The limits that free `lack` as far as the bookings allow, and `urgent` beyond that.
fn take(guests: &[Guest], lack: u64, urgent: u64) -> BTreeMap<VmUid, Bytes> {
    let above = divide(lack, guests.iter().map(Guest::spare_above_booking).collect());
    let rest = guests.iter().zip(&above).map(|(guest, above)| (guest.held - above).saturating_sub(guest.needed));
    let below = divide(urgent, rest.collect());
    let taken = above.into_iter().zip(below).map(|(above, below)| above + below);
    let asked = guests.iter().zip(taken).filter(|(_, taken)| *taken >= Bytes::mib(1).0);
    asked.map(|(guest, taken)| (guest.vm, Bytes(guest.held - taken))).collect()
}

/// The limits that give guests what they need and their bookings out of `free`, and else their sizes out of `surplus`.
fn give_back(guests: &[Guest], free: u64, surplus: u64) -> BTreeMap<VmUid, Bytes> {
    let due: Vec<u64> = guests.iter().map(|guest| guest.needed.max(guest.booked).saturating_sub(guest.limit)).collect();
    let given = if due.iter().any(|due| *due >= STEP.0) {
        divide(free, due)
    } else {
        divide(surplus, guests.iter().map(|guest| guest.size - guest.limit).collect())
    };
    let asked = guests.iter().zip(given).filter(|(_, given)| *given > 0);
    asked.map(|(guest, given)| (guest.vm, Bytes((guest.limit + given).min(guest.size)))).collect()
}

/// Divides an amount in proportion to the maximums, rounded up to steps.
fn divide(amount: u64, maximums: Vec<u64>) -> Vec<u64> {
    let sum = u128::from(maximums.iter().sum::<u64>().max(1));
    let share = |maximum: u64| {
        let exact = u64::try_from(u128::from(amount) * u128::from(maximum) / sum).unwrap_or(maximum);
        exact.min(maximum).next_multiple_of(STEP.0).min(maximum)
    };
    maximums.into_iter().map(share).collect()
}

#[cfg(test)]
mod tests;
