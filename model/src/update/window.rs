//! The weekly times at which updates may disturb machines, in UTC.

use std::fmt;
use std::str::FromStr;

use crate::Timestamp;

const DAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];
const EVERY_DAY: u32 = 0b111_1111;
const MINUTES_PER_DAY: u32 = 24 * 60;
/// 1970 began on a Thursday.
const DAYS_SINCE_MONDAY: u64 = 3;

/// Written as `Sat,Sun 22:00-04:00`, `Mon-Fri 01:00-05:00` or `02:00-04:00`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MaintenanceWindow {
    /// The days on which it opens; the lowest bit is Monday.
    pub days: u32,
    /// Minute of the day.
    pub opens: u32,
    /// Minute of the day; of the next one if it is before `opens`.
    pub closes: u32,
}

impl MaintenanceWindow {
    pub fn is_open(self, now: Timestamp) -> bool {
        let (minutes, per_day) = (now.as_millis() / 60_000, u64::from(MINUTES_PER_DAY));
        let (today, minute) = (minutes / per_day + DAYS_SINCE_MONDAY, minutes % per_day);
        let opens_on = |day: u64| self.days & (1 << (day % 7)) != 0;
        let (has_opened, has_closed) = (minute >= self.opens.into(), minute >= self.closes.into());
        if self.opens < self.closes {
            opens_on(today) && has_opened && !has_closed
        } else {
            opens_on(today) && has_opened || opens_on(today - 1) && !has_closed
        }
    }
}

impl FromStr for MaintenanceWindow {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(&text.to_lowercase().replace('–', "-"))
            .ok_or("a window has days and two different times in UTC, such as 'Sat,Sun 22:00-04:00' or '02:00-04:00'")
    }
}

fn parse(text: &str) -> Option<MaintenanceWindow> {
    let text = text.trim().trim_end_matches("utc");
    let (named_days, times) = text.split_at(text.find(|letter: char| letter.is_ascii_digit())?);
    let (opens, closes) = times.split_once('-')?;
    let (opens, closes) = (parse_minute(opens)?, parse_minute(closes)?);
    let days = if named_days.is_empty() { EVERY_DAY } else { parse_days(named_days)? };
    (opens != closes && opens < MINUTES_PER_DAY).then_some(MaintenanceWindow { days, opens, closes })
}

fn parse_days(text: &str) -> Option<u32> {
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
    let (hour, minute) = text.trim().split_once(':')?;
    let (hour, minute): (u32, u32) = (hour.parse().ok()?, minute.parse().ok()?);
    (hour < 24 && minute < 60 || (hour, minute) == (24, 0)).then(|| hour * 60 + minute)
}

impl fmt::Display for MaintenanceWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { days, opens, closes } = *self;
        if days != EVERY_DAY {
            let names: Vec<_> = (0..7).filter(|day| days & (1 << day) != 0).map(|day| &DAYS[day][..3]).collect();
            write!(f, "{} ", names.join(","))?;
        }
        write!(f, "{:02}:{:02}-{:02}:{:02} UTC", opens / 60, opens % 60, closes / 60, closes % 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_are_read_as_people_write_them() {
        for (text, shown) in [
            ("2:00 – 4:30", "02:00-04:30 UTC"),
            ("saturday, SUN 00:00-24:00 UTC", "Sat,Sun 00:00-24:00 UTC"),
            ("Sat-Mon 22:00-04:00", "Mon,Sat,Sun 22:00-04:00 UTC"),
        ] {
            assert_eq!(text.parse::<MaintenanceWindow>().unwrap().to_string(), shown);
        }
        for text in ["", "Sat", "S 1:00-2:00", "1:00-1:00", "1:00-25:00", "1:00-2:00 CET"] {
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
}
