//! When backups are made, and which of them stay. All days are those of UTC.

use crate::placement::Selector;
use crate::{Bytes, Meta, Millis, Name, Timestamp};

const DAY: u64 = BackupSchedule::DAY.0;
/// 1970 began on a Thursday.
const DAYS_SINCE_MONDAY: u64 = 3;
const DAYS_SINCE_SUNDAY: u64 = 4;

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
    pub retention: Retention,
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
        let since_first = (now.as_millis() + DAYS_SINCE_SUNDAY * DAY).saturating_sub(self.at.0);
        Timestamp::from_millis(now.as_millis().saturating_sub(since_first % self.every.0.max(1)))
    }

    /// Whether a backup of this time is recent. Its successor gets half an interval to be written. A time in the future
    /// is from a wrong clock, and proves nothing.
    pub fn is_recent(&self, time: Timestamp, now: Timestamp) -> bool {
        time <= now && now.since(time).0 < self.every.0.saturating_add(self.every.0 / 2)
    }
}

impl Retention {
    /// For each of these times, which are sorted newest first: whether its backup stays. The first always does.
    pub fn keeps(self, times: &[Timestamp]) -> Vec<bool> {
        let keeps_all = self == Self::default();
        let mut kept: Vec<bool> = (0..times.len()).map(|index| keeps_all || index < self.last as usize).collect();
        let day = |time: Timestamp| time.as_millis() / DAY;
        keep_newest_of_periods(&mut kept, times, self.daily, day);
        keep_newest_of_periods(&mut kept, times, self.weekly, |time| (day(time) + DAYS_SINCE_MONDAY) / 7);
        keep_newest_of_periods(&mut kept, times, self.monthly, Timestamp::year_and_month);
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

    /// Wednesday, 4 March 2026, at noon.
    const NOW: Timestamp = Timestamp::from_millis(1_772_625_600_000);

    /// Of two backups a day.
    fn kept(retention: Retention) -> Vec<String> {
        let times: Vec<_> = (0..200).map(|age| Timestamp::from_millis(NOW.as_millis() - age * DAY / 2)).collect();
        let kept = times.iter().zip(retention.keeps(&times)).filter(|(_, is_kept)| *is_kept);
        kept.map(|(time, _)| time.to_string()[5..13].to_owned()).collect()
    }

    #[test]
    fn each_rule_keeps_the_newest_of_its_periods() {
        let none = Retention::default();
        assert_eq!(kept(none).len(), 200);
        assert_eq!(kept(Retention { last: 2, daily: 2, ..none }), ["03-04T12", "03-04T00", "03-03T12"]);
        assert_eq!(kept(Retention { weekly: 3, ..none }), ["03-04T12", "03-01T12", "02-22T12"]);
        assert_eq!(kept(Retention { monthly: 3, ..none }), ["03-04T12", "02-28T12", "01-31T12"]);
    }

    #[test]
    fn intervals_count_from_a_time_on_sunday() {
        for (hours, expected) in [(6, "03-04T10"), (24, "03-03T22"), (168, "03-01T22")] {
            let schedule = BackupSchedule {
                vms: None,
                project: None,
                saves_state: true,
                every: Millis::seconds(hours * 3600),
                at: Millis::seconds(22 * 3600),
                retention: Retention::default(),
                verify_every: None,
                max_running: 1,
                bandwidth: None,
            };
            assert_eq!(&schedule.due_at(NOW).to_string()[5..13], expected);
        }
    }
}
