//! When backups are made, and which of them stay.

use crate::placement::Selector;
use crate::time_zone::shifted;
use crate::{Bytes, Meta, Millis, Name, TimeZone, Timestamp};

const DAY: u64 = BackupSchedule::DAY.0;
/// 1970 began on a Thursday.
const DAYS_SINCE_MONDAY: u64 = 3;
const DAYS_SINCE_SUNDAY: u64 = 4;
/// Intervals up to this one ignore changes of the clocks. They would otherwise pause during an hour that occurs twice.
const MAX_STEADY_INTERVAL: Millis = Millis::seconds(3600);
/// They keep the offset from UTC that their zone had when 2026 began.
const STEADY_OFFSET_AT: Timestamp = Timestamp::from_millis(1_767_225_600_000);

/// A part of the pool into which it writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupSchedule {
    /// None: it saves no VMs.
    pub vms: Option<Selector>,
    /// None: VMs of all projects.
    pub project: Option<Name>,
    /// Whether it saves the state of the cluster.
    pub saves_state: bool,
    pub every: Millis,
    /// The time of a Sunday from which the intervals are counted.
    pub at: Millis,
    /// Of `at`, and of the days of the retention.
    pub time_zone: TimeZone,
    pub retention: Retention,
    /// How long its backups stay after the deletion of their VM; none: for ever.
    pub keeps_deleted: Option<Millis>,
    /// How often each of its backups is verified; none: never.
    pub verify_every: Option<Millis>,
    /// Limit for its backups that run at once, and likewise for its verifications.
    pub max_running: u32,
    /// Limit for each of them, per second.
    pub bandwidth: Option<Bytes>,
}

/// A backup stays if any rule keeps it. Without rules, all stay.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Retention {
    pub last: u32,
    /// The newest backup of so many days that have one.
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

impl BackupSchedule {
    pub const DAY: Millis = Millis::seconds(86_400);
    /// Few enough for a file server with one network link.
    pub const DEFAULT_MAX_RUNNING: u32 = 4;

    pub fn selects(&self, vm: &Meta) -> bool {
        self.project.as_ref().is_none_or(|project| *project == vm.project)
            && self.vms.as_ref().is_some_and(|selector| selector.matches(&vm.labels))
    }

    /// The latest time at which backups were due.
    pub fn due_at(&self, now: Timestamp) -> Timestamp {
        self.reaches(self.next_local_time(now).minus(self.every))
    }

    /// The first time after `now` at which backups are due.
    pub fn next_at(&self, now: Timestamp) -> Timestamp {
        self.reaches(self.next_local_time(now))
    }

    /// Whether a backup of this time is recent. Its successor gets half an interval to be written. A time in the future
    /// is from a wrong clock, and proves nothing.
    pub fn is_recent(&self, time: Timestamp, now: Timestamp) -> bool {
        let limit = Millis(self.every.0.saturating_add(self.every.0 / 2));
        // An interval is longer if the clocks are set back in it.
        time <= now && (now.since(time) < limit || self.local_time(now).since(self.local_time(time)) < limit)
    }

    fn next_local_time(&self, now: Timestamp) -> Timestamp {
        let (local, every) = (self.local_time(now), self.every.0.max(1));
        let since_first = (local.as_millis() + DAYS_SINCE_SUNDAY * DAY).saturating_sub(self.at.0);
        let mut next = local.plus(Millis(every - since_first % every));
        // Clocks that were set back have shown it already.
        while self.reaches(next) <= now {
            next = next.plus(Millis(every));
        }
        next
    }

    fn local_time(&self, time: Timestamp) -> Timestamp {
        self.steady_offset().map_or_else(|| self.time_zone.local_time(time), |offset| shifted(time, offset))
    }

    fn reaches(&self, local: Timestamp) -> Timestamp {
        self.steady_offset().map_or_else(|| self.time_zone.reaches(local), |offset| shifted(local, -offset))
    }

    fn steady_offset(&self) -> Option<i64> {
        (self.every <= MAX_STEADY_INTERVAL).then(|| self.time_zone.offset_at(STEADY_OFFSET_AT))
    }
}

impl Retention {
    /// 0 without rules.
    pub fn most_kept(self) -> u64 {
        let Self { last, daily, weekly, monthly, yearly } = self;
        [last, daily, weekly, monthly, yearly].map(u64::from).iter().sum()
    }

    /// For each of these times, which are sorted newest first: whether its backup stays. The first always does.
    pub fn keeps(self, times: &[Timestamp], time_zone: &TimeZone) -> Vec<bool> {
        let times: Vec<_> = times.iter().map(|time| time_zone.local_time(*time)).collect();
        let keeps_all = self == Self::default();
        let mut kept: Vec<bool> = (0..times.len()).map(|index| keeps_all || index < self.last as usize).collect();
        let day = |time: Timestamp| time.as_millis() / DAY;
        keep_newest_of_periods(&mut kept, &times, self.daily, day);
        keep_newest_of_periods(&mut kept, &times, self.weekly, |time| (day(time) + DAYS_SINCE_MONDAY) / 7);
        keep_newest_of_periods(&mut kept, &times, self.monthly, Timestamp::year_and_month);
        keep_newest_of_periods(&mut kept, &times, self.yearly, |time| time.year_and_month().0);
        kept
    }
}

fn keep_newest_of_periods<T: PartialEq>(
    kept: &mut [bool],
    times: &[Timestamp],
    count: u32,
    period: impl Fn(Timestamp) -> T,
) {
    let is_newest = |index: &usize| *index == 0 || period(times[*index]) != period(times[index - 1]);
    for index in (0..times.len()).filter(is_newest).take(count as usize) {
        kept[index] = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time_zone::in_2026;

    /// Wednesday, 4 March 2026, at noon.
    const NOW: Timestamp = Timestamp::from_millis(1_772_625_600_000);

    fn schedule(every_minutes: u64, at_minute: u64, time_zone: &str) -> BackupSchedule {
        BackupSchedule {
            vms: None,
            project: None,
            saves_state: true,
            every: Millis::seconds(every_minutes * 60),
            at: Millis::seconds(at_minute * 60),
            time_zone: time_zone.parse().unwrap(),
            retention: Retention::default(),
            keeps_deleted: None,
            verify_every: None,
            max_running: 1,
            bandwidth: None,
        }
    }

    /// Of two backups a day.
    fn kept(retention: Retention) -> Vec<String> {
        let times: Vec<_> = (0..200).map(|age| Timestamp::from_millis(NOW.as_millis() - age * DAY / 2)).collect();
        let kept = times.iter().zip(retention.keeps(&times, &TimeZone::UTC)).filter(|(_, is_kept)| *is_kept);
        kept.map(|(time, _)| time.to_string()[5..13].to_owned()).collect()
    }

    #[test]
    fn each_rule_keeps_the_newest_of_its_periods() {
        let none = Retention::default();
        assert_eq!(kept(none).len(), 200);
        assert_eq!(kept(Retention { last: 2, daily: 2, ..none }), ["03-04T12", "03-04T00", "03-03T12"]);
        assert_eq!(kept(Retention { weekly: 3, ..none }), ["03-04T12", "03-01T12", "02-22T12"]);
        assert_eq!(kept(Retention { monthly: 3, ..none }), ["03-04T12", "02-28T12", "01-31T12"]);
        let new_year = in_2026("01-01T00:00");
        let times = [0, 1, 365, 366, 731, 732].map(|days| new_year.minus(Millis(days * DAY)));
        assert_eq!(
            Retention { yearly: 3, ..none }.keeps(&times, &TimeZone::UTC),
            [true, true, false, true, false, false]
        );
    }

    #[test]
    fn intervals_count_from_a_time_on_sunday() {
        for (hours, expected) in [(6, "03-04T10"), (24, "03-03T22"), (168, "03-01T22")] {
            let schedule = schedule(hours * 60, 22 * 60, "UTC");
            assert_eq!(&schedule.due_at(NOW).to_string()[5..13], expected);
        }
    }

    #[test]
    fn skipped_or_repeated_time_is_due_once() {
        for (every, runs) in [
            (1440, ["03-28T01:30", "03-29T01:00", "03-30T00:30"]),
            (1440, ["10-24T00:30", "10-25T00:30", "10-26T01:30"]),
            (120, ["03-28T23:30", "03-29T01:00", "03-29T02:30"]),
            (120, ["10-24T22:30", "10-25T00:30", "10-25T03:30"]),
            (30, ["10-25T00:30", "10-25T01:00", "10-25T01:30"]),
        ] {
            let schedule = schedule(every, 150, "Europe/Berlin");
            let [first, second, third] = runs.map(in_2026);
            assert_eq!([schedule.next_at(first), schedule.next_at(second)], [second, third], "{runs:?}");
            assert!(schedule.is_recent(second, third), "{runs:?}");
        }
    }

    #[test]
    fn due_time_changes_only_to_the_announced_one() {
        for (zone, eve) in [
            ("Europe/Berlin", "03-28T12:00"),
            ("Europe/Berlin", "10-24T12:00"),
            ("America/New_York", "10-31T12:00"),
            ("Australia/Lord_Howe", "04-04T00:00"),
            ("Antarctica/Troll", "10-24T12:00"),
        ] {
            for every in [7, 60, 61, 90, 360, 1440] {
                let schedule = schedule(every, 150, zone);
                let mut due = schedule.due_at(in_2026(eve));
                for now in (0..1440).map(|minute| in_2026(eve).plus(Millis::seconds(minute * 60))) {
                    if now == schedule.next_at(due) {
                        due = now;
                    }
                    assert_eq!(schedule.due_at(now), due, "every {every}m in {zone} at {now}");
                }
            }
        }
    }

    #[test]
    fn retention_counts_the_days_of_the_zone() {
        let times = ["03-04T12:00", "03-03T23:30", "03-03T22:30"].map(in_2026);
        let retention = Retention { daily: 2, ..Retention::default() };
        assert_eq!(retention.keeps(&times, &TimeZone::UTC), [true, true, false]);
        assert_eq!(retention.keeps(&times, &"Europe/Berlin".parse().unwrap()), [true, false, true]);
    }
}
