//! The weekly times at which updates may disturb machines.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use crate::{TimeZone, Timestamp};

const DAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];
const EVERY_DAY: u32 = 0b111_1111;
const MINUTES_PER_DAY: u32 = 24 * 60;
/// 1970 began on a Thursday.
const DAYS_SINCE_MONDAY: u64 = 3;

/// Written as `Sat,Sun 22:00-04:00`, `Mon-Fri 01:00-05:00`, `02:00-04:00` or `Sun`, which a time zone may follow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MaintenanceWindow {
    /// The days on which it opens; the lowest bit is Monday.
    pub days: u32,
    /// Minute of the day.
    pub opens: u32,
    /// Minute of the day; of the next one if it is before `opens`.
    pub closes: u32,
    pub time_zone: TimeZone,
}

impl MaintenanceWindow {
    pub fn is_open(&self, now: Timestamp) -> bool {
        self.openings_around(now).any(|opening| opening.contains(&now))
    }

    /// None while it is open.
    pub fn next_opening(&self, now: Timestamp) -> Option<Timestamp> {
        self.openings_around(now)
            .find(|opening| now < opening.end)
            .map(|opening| opening.start)
            .filter(|start| now < *start)
    }

    /// Why nothing may begin now; none while it is open.
    pub fn objection(&self, now: Timestamp) -> Option<String> {
        self.next_opening(now).map(|opening| format!("the maintenance window {self} is closed until {opening}"))
    }

    /// From yesterday until more than a week ahead.
    fn openings_around(&self, now: Timestamp) -> impl Iterator<Item = Range<Timestamp>> {
        let per_day = u64::from(MINUTES_PER_DAY);
        let today = self.time_zone.local_time(now).as_millis() / 60_000 / per_day + DAYS_SINCE_MONDAY;
        let closes = if self.opens < self.closes { self.closes } else { self.closes + MINUTES_PER_DAY };
        (today - 1..=today + 8).filter(move |day| self.days & (1 << (day % 7)) != 0).map(move |day| {
            let [from, until] = [self.opens, closes].map(|minute| {
                let since_1970 = (day * per_day + u64::from(minute)).saturating_sub(DAYS_SINCE_MONDAY * per_day);
                Timestamp::from_millis(since_1970 * 60_000)
            });
            let (start, end) = (self.time_zone.reaches(from), self.time_zone.reaches(until));
            // If the clocks skip all of it, it follows that change.
            if start < end { start..end } else { start..start.plus(until.since(from)) }
        })
    }
}

impl FromStr for MaintenanceWindow {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim().to_lowercase().replace('–', "-");
        let (rest, last_word) = text.rsplit_once(char::is_whitespace).unwrap_or_default();
        let window = match last_word.parse::<TimeZone>() {
            Ok(time_zone) => parse(rest, time_zone),
            Err(problem) if last_word.contains('/') => return Err(problem),
            Err(_) => parse(text.trim_end_matches("utc"), TimeZone::UTC),
        };
        window.ok_or(
            "a window has days, two different times, or both, then its time zone unless that is UTC: 'Sun', \
             '02:00-04:00', 'Sat,Sun 22:00-04:00 Europe/Berlin'",
        )
    }
}

fn parse(text: &str, time_zone: TimeZone) -> Option<MaintenanceWindow> {
    let Some(first_digit) = text.find(|letter: char| letter.is_ascii_digit()) else {
        return Some(MaintenanceWindow { days: parse_days(text)?, opens: 0, closes: MINUTES_PER_DAY, time_zone });
    };
    let (named_days, times) = text.split_at(first_digit);
    let (opens, closes) = times.split_once('-')?;
    let (opens, closes) = (parse_minute(opens)?, parse_minute(closes)?);
    let days = if named_days.trim().is_empty() { EVERY_DAY } else { parse_days(named_days)? };
    (opens != closes && opens < MINUTES_PER_DAY).then_some(MaintenanceWindow { days, opens, closes, time_zone })
}

fn parse_days(text: &str) -> Option<u32> {
    if text.trim() == "daily" {
        return Some(EVERY_DAY);
    }
    let number = |name: &str| DAYS.iter().position(|day| name.len() >= 2 && day.to_lowercase().starts_with(name));
    let mut days = 0;
    for range in text.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (number(first.trim())?, number(last.trim())?);
        let last = if last < first { last + 7 } else { last };
        for day in first..=last {
            days |= 1 << (day % 7);
        }
    }
    Some(days)
}

fn parse_minute(text: &str) -> Option<u32> {
    // 1:5 could mean 1:05 or 1:50.
    let (hour, minute) = text.trim().split_once(':').filter(|(_, minute)| minute.len() == 2)?;
    let (hour, minute): (u32, u32) = (hour.parse().ok()?, minute.parse().ok()?);
    (hour < 24 && minute < 60 || (hour, minute) == (24, 0)).then(|| hour * 60 + minute)
}

impl fmt::Display for MaintenanceWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { days, opens, closes, ref time_zone } = *self;
        if days != EVERY_DAY {
            let names: Vec<_> = (0..7).filter(|day| days & (1 << day) != 0).map(|day| &DAYS[day][..3]).collect();
            write!(f, "{} ", names.join(","))?;
        }
        write!(f, "{:02}:{:02}-{:02}:{:02} {time_zone}", opens / 60, opens % 60, closes / 60, closes % 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Millis;
    use crate::time_zone::in_2026;

    #[test]
    fn windows_are_read_as_people_write_them() {
        for (text, shown) in [
            ("2:00 – 4:30", "02:00-04:30 UTC"),
            ("saturday, SUN 00:00-24:00 UTC", "Sat,Sun 00:00-24:00 UTC"),
            ("Sat-Mon 22:00-04:00", "Mon,Sat,Sun 22:00-04:00 UTC"),
            ("Sun", "Sun 00:00-24:00 UTC"),
            ("Daily 1:00-2:00", "01:00-02:00 UTC"),
            ("sat 22:00-04:00 europe/BERLIN", "Sat 22:00-04:00 Europe/Berlin"),
            ("Sun Etc/GMT-3", "Sun 00:00-24:00 Etc/GMT-3"),
            ("daily", "00:00-24:00 UTC"),
        ] {
            assert_eq!(text.parse::<MaintenanceWindow>().unwrap().to_string(), shown);
        }
        for text in
            ["", "Sat night", "S 1:00-2:00", "1:00-1:00", "1:00-25:00", "1:5-2:00", "1:00-2:00 CEST", "Sun Europe/Bonn"]
        {
            text.parse::<MaintenanceWindow>().unwrap_err();
        }
    }

    #[test]
    fn window_lasts_into_the_next_day() {
        let open_hours = |text: &str| -> Vec<u64> {
            let window: MaintenanceWindow = text.parse().unwrap();
            (0..7 * 24).filter(|hour| window.is_open(Timestamp::from_millis(hour * 3_600_000))).collect()
        };
        assert_eq!(open_hours("Thu 22:00-02:00"), [22, 23, 24, 25]);
        assert_eq!(open_hours("Fri 01:00-03:00"), [25, 26]);
    }

    #[test]
    fn closed_window_knows_its_next_opening() {
        let hour = |number: u64| Timestamp::from_millis(number * 3_600_000);
        for (text, now, opening) in [
            ("Thu 22:00-02:00", 3, Some(22)),
            ("Thu 22:00-02:00", 25, None),
            ("Thu 01:00-02:00", 2, Some(7 * 24 + 1)),
            ("Sat,Sun", 0, Some(48)),
        ] {
            let window: MaintenanceWindow = text.parse().unwrap();
            assert_eq!(window.next_opening(hour(now)), opening.map(hour), "{text} at {now}");
        }
    }

    #[test]
    fn window_opens_once_when_the_clocks_change() {
        for (times, start, minutes) in [
            ("Sat 22:00-04:00", "03-28T21:00", 300),
            ("Sat 22:00-04:00", "10-24T20:00", 420),
            ("Sun 02:10-02:40", "03-29T01:00", 30),
            ("Sun 02:10-02:40", "10-25T00:10", 30),
        ] {
            let window: MaintenanceWindow = format!("{times} Europe/Berlin").parse().unwrap();
            let eve = in_2026(start).minus(Millis::seconds(86_400));
            assert_eq!(window.next_opening(eve), Some(in_2026(start)), "{window}");
            let open = (0..2880).filter(|minute| window.is_open(eve.plus(Millis::seconds(minute * 60))));
            assert_eq!(open.count(), minutes, "{window} from {start}");
        }
    }
}
