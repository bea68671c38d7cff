//! How long to pause before another attempt.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, SystemTime};

/// A server cannot hold a job for longer than this at a time.
const MAX_REQUESTED_PAUSE: Duration = Duration::from_secs(300);

/// Doubles with each failure. Up to half of it is added at random, so that hosts do not all return at the same moment.
pub(crate) fn pause(first: Duration, failures: u32, requested: Duration) -> Duration {
    let least = (first * (1 << failures.saturating_sub(1).min(5))).max(requested);
    let [random, ..] = RandomState::new().hash_one(failures).to_le_bytes();
    least + least * u32::from(random) / 512
}

/// `Retry-After` has seconds or a time. A time counts from the server's `Date`, because its clock may differ from ours.
pub(crate) fn requested_pause(retry_after: &str, date: Option<&str>) -> Duration {
    let time = |text| httpdate::parse_http_date(text).ok();
    let until_time = || time(retry_after)?.duration_since(date.and_then(time).unwrap_or_else(SystemTime::now)).ok();
    let pause = retry_after.trim().parse().ok().map(Duration::from_secs).or_else(until_time);
    pause.unwrap_or_default().min(MAX_REQUESTED_PAUSE)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn retry_after_has_seconds_or_a_time() {
        for (value, seconds) in [
            ("7", 7),
            ("86400", 300),
            ("Sun, 06 Nov 1994 08:49:37 GMT", 37),
            ("Sun, 06 Nov 1994 08:00:00 GMT", 0),
            ("soon", 0),
        ] {
            assert_eq!(requested_pause(value, Some("Sun, 06 Nov 1994 08:49:00 GMT")).as_secs(), seconds, "{value}");
        }
    }

    #[test]
    fn pauses_differ_and_are_never_too_short() {
        for (requested, range) in [(0, 4..6), (10, 10..15)] {
            let pauses: BTreeSet<_> =
                (0..50).map(|_| pause(Duration::from_secs(1), 3, Duration::from_secs(requested))).collect();
            assert!(pauses.len() > 1 && pauses.iter().all(|pause| range.contains(&pause.as_secs())), "{pauses:?}");
        }
    }
}
