//! Times as people write and read them: in the time zone of this machine.

use berth_model::Timestamp;
use jiff::civil;
use jiff::tz::TimeZone;

/// Parses a time for the command line, such as `2026-12-21 14:00`, today's `14:00`, or RFC 3339.
pub(crate) fn parse(text: &str) -> Result<Timestamp, String> {
    parse_in_zone(text, &TimeZone::system(), jiff::Timestamp::now())
}

fn parse_in_zone(text: &str, zone: &TimeZone, now: jiff::Timestamp) -> Result<Timestamp, String> {
    let invalid =
        || format!("{text:?} is not a time; use \"2026-12-21 14:00\" or 14:00 in local time, or 2026-12-21T14:00:00Z");
    let time = match text.parse::<jiff::Timestamp>() {
        Ok(time) => time,
        Err(_) => {
            let local = if text.contains('-') {
                text.parse::<civil::DateTime>().map_err(|_| invalid())?
            } else if text.contains(':') {
                zone.to_datetime(now).date().to_datetime(text.parse::<civil::Time>().map_err(|_| invalid())?)
            } else {
                return Err(invalid());
            };
            zone.to_ambiguous_timestamp(local).unambiguous().map_err(|_| {
                format!("{text:?} occurs twice or never, because the clocks change; add the offset from UTC, such as {local}+01:00")
            })?
        }
    };
    u64::try_from(time.as_millisecond()).map(Timestamp::from_millis).map_err(|_| invalid())
}

/// Date and time of the clock on the wall.
pub(crate) fn local(time: Timestamp, zone: &TimeZone) -> civil::DateTime {
    zone.to_datetime(to_jiff(time))
}

/// Seconds by which local time is ahead of UTC.
pub(crate) fn offset_seconds(time: Timestamp, zone: &TimeZone) -> i64 {
    zone.to_offset(to_jiff(time)).seconds().into()
}

/// An offset from UTC, such as `+01` or `+05:30`.
pub(crate) fn format_offset(seconds: i64) -> String {
    let (sign, minutes) = (if seconds < 0 { '-' } else { '+' }, seconds.abs() / 60);
    match minutes % 60 {
        0 => format!("{sign}{:02}", minutes / 60),
        rest => format!("{sign}{:02}:{rest:02}", minutes / 60),
    }
}

/// Times beyond the year 9999 become the last one that exists.
fn to_jiff(time: Timestamp) -> jiff::Timestamp {
    let millis = i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Central Europe: the clocks change on the last Sundays of March and October.
    fn parse_in_europe(text: &str) -> Result<String, String> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        parse_in_zone(text, &zone, "2026-12-22T12:30:00Z".parse().unwrap()).map(|time| time.to_string())
    }

    #[test]
    fn local_and_exact_times_are_parsed() {
        for (text, expected) in [
            ("2026-12-21 14:00", "2026-12-21T13:00:00.000Z"),
            ("2026-07-01T14:00:30", "2026-07-01T12:00:30.000Z"),
            ("2026-12-21", "2026-12-20T23:00:00.000Z"),
            ("09:15", "2026-12-22T08:15:00.000Z"),
            ("2026-12-21T14:00:00Z", "2026-12-21T14:00:00.000Z"),
            ("2026-12-21T14:00:00.5-05:00", "2026-12-21T19:00:00.500Z"),
        ] {
            assert_eq!(parse_in_europe(text).as_deref(), Ok(expected), "{text}");
        }
        for wrong in ["", "6h", "yesterday", "14", "25:00", "2026-13-01", "2026-12-21 14:00 h", "1969-01-01"] {
            assert!(parse_in_europe(wrong).unwrap_err().contains("is not a time"), "{wrong}");
        }
    }

    #[test]
    fn time_within_clock_change_needs_offset() {
        for text in ["2026-10-25 02:30", "2026-03-29 02:30"] {
            assert!(parse_in_europe(text).unwrap_err().contains("add the offset from UTC"), "{text}");
        }
        assert_eq!(parse_in_europe("2026-10-25T02:30:00+01:00").as_deref(), Ok("2026-10-25T01:30:00.000Z"));
    }

    #[test]
    fn offsets_are_short() {
        let texts = [0, 3600, -34_200, 20_700].map(format_offset);
        assert_eq!(texts, ["+00", "+01", "-09:30", "+05:45"]);
    }
}
