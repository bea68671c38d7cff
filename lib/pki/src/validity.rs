//! Validity periods of certificates, and when to warn of their end.

use std::time::{Duration, SystemTime};

/// How far before "now" a certificate becomes valid, because the clocks of a cluster may differ.
const MAX_CLOCK_SKEW: Duration = Duration::from_mins(5);

const DAY: Duration = Duration::from_hours(24);

/// Validity period of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub not_before: SystemTime,
    pub not_after: SystemTime,
}

impl Validity {
    /// From five minutes before `now`, because clocks may differ a little, until `duration` after it.
    pub fn for_duration(now: SystemTime, duration: Duration) -> Self {
        Self { not_before: now - MAX_CLOCK_SKEW, not_after: now + duration }
    }

    /// Like [`Self::for_duration`], with the length in days.
    pub fn for_days(now: SystemTime, days: u32) -> Self {
        Self::for_duration(now, DAY * days)
    }

    pub fn lifetime(self) -> Duration {
        self.not_after.duration_since(self.not_before).unwrap_or_default()
    }

    /// Words such as `expires in 3 days`, in the last 30 days of the period, but not before its last third. Never for a
    /// period of less than a week, which is meant to end soon.
    pub fn expiry_warning(self, now: SystemTime) -> Option<String> {
        let lifetime = Some(self.lifetime()).filter(|lifetime| *lifetime >= 7 * DAY)?;
        expiry_warning(self.not_after, (lifetime / 3).min(30 * DAY), now)
    }
}

/// Words such as `expires in 3 days`, if `end` is less than `notice` away or has passed.
pub fn expiry_warning(end: SystemTime, notice: Duration, now: SystemTime) -> Option<String> {
    let Ok(left) = end.duration_since(now) else { return Some("has expired".into()) };
    (left < notice).then(|| match left.as_secs() / DAY.as_secs() {
        0 => "expires in less than a day".into(),
        1 => "expires in less than 2 days".into(),
        days => format!("expires in {days} days"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_begins_weeks_ahead_but_not_too_early() {
        let start = SystemTime::UNIX_EPOCH + DAY;
        for (days, age, expected) in [
            (365, 335, None),
            (365, 336, Some("expires in 29 days")),
            (365, 365, Some("expires in less than a day")),
            (365, 366, Some("has expired")),
            (30, 19, None),
            (30, 21, Some("expires in 9 days")),
            (1, 1, None),
        ] {
            let warning = Validity::for_days(start, days).expiry_warning(start + DAY * age);
            assert_eq!(warning.as_deref(), expected, "day {age} of {days}");
        }
    }
}
