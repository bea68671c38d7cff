//! Durations as people write them: `30s`, `2m`, `500ms`, or plain seconds.

use std::time::Duration;

/// Parses a duration. Zero is rejected, because no command can finish in no time.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let invalid = || format!("{text:?} is not a duration; use a whole number and a unit: 500ms, 30s, 5m, 1h, 7d");
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match text[digits.len()..].to_ascii_lowercase().as_str() {
        // A capital M often means months.
        "m" if text.ends_with('M') => return Err(invalid()),
        "ms" => 1,
        "" | "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return Err(invalid()),
    };
    let millis = digits.parse::<u64>().ok().and_then(|count| count.checked_mul(unit)).ok_or_else(invalid)?;
    if millis == 0 { Err("the duration must be longer than zero".into()) } else { Ok(Duration::from_millis(millis)) }
}

/// Like [`parse`], where a number alone could as well mean milliseconds.
pub(crate) fn parse_with_unit(text: &str) -> Result<Duration, String> {
    let span = parse(text)?;
    if text.ends_with(|last: char| last.is_ascii_digit()) {
        return Err(format!("{text} has no unit; write {text}ms or {text}s"));
    }
    Ok(span)
}

pub(crate) fn to_millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// A measured time in milliseconds: `45ms`, `12.3s`, `4m05s`.
pub(crate) fn format_measured(millis: u64) -> String {
    match millis {
        0..1000 => format!("{millis}ms"),
        1000..120_000 => format!("{}.{}s", millis / 1000, millis % 1000 / 100),
        _ => format!("{}m{:02}s", millis / 60_000, millis / 1000 % 60),
    }
}

/// An estimate in milliseconds, rounded up: `5s`, `3m`.
pub(crate) fn format_estimate(millis: u64) -> String {
    if millis < 120_000 { format!("{}s", millis.div_ceil(1000)) } else { format!("{}m", millis.div_ceil(60_000)) }
}

/// How long ago something was, in its largest unit: `5s`, `3m`, `4h`, `12d`.
pub(crate) fn format_age(span: berth_model::Millis) -> String {
    let seconds = span.0 / 1000;
    match seconds {
        0..=119 => format!("{seconds}s"),
        120..=7199 => format!("{}m", seconds / 60),
        7200..=172_799 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// A duration as [`parse`] reads it, in the largest unit that divides it: `10s`, `90s`, `5m`.
pub(crate) fn format_exactly(berth_model::Millis(millis): berth_model::Millis) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let unit = units.into_iter().find(|(unit, _)| millis > 0 && millis.is_multiple_of(*unit));
    unit.map_or_else(|| format!("{millis}ms"), |(unit, name)| format!("{}{name}", millis / unit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use berth_model::Millis;

    #[test]
    fn durations_are_parsed_with_units() {
        assert_eq!(parse("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse("30"), Ok(Duration::from_secs(30)));
        assert_eq!(parse("5m"), Ok(Duration::from_mins(5)));
        assert_eq!(parse("2H"), Ok(Duration::from_hours(2)));
        assert_eq!(parse_with_unit("300").unwrap_err(), "300 has no unit; write 300ms or 300s");
        for bad in ["", "s", "3M", "-1s", "5 parsecs", "0s", "99999999999999999999h"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn ages_use_largest_suitable_unit() {
        let text: Vec<_> =
            [900, 119_000, 120_000, 7_200_000, 400_000_000].map(|millis| format_age(Millis(millis))).into();
        assert_eq!(text, ["0s", "119s", "2m", "2h", "4d"]);
    }

    #[test]
    fn exact_durations_can_be_parsed() {
        for text in ["10s", "90s", "5m", "36h", "7d", "1500ms"] {
            let millis = u64::try_from(parse(text).unwrap().as_millis()).unwrap();
            assert_eq!(format_exactly(Millis(millis)), text);
        }
        assert_eq!(format_exactly(Millis(3_600_000)), "1h");
    }
}
