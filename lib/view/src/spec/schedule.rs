//! Schedules of backups, in the names of manifests and of the command line.

use std::fmt;
use std::str::FromStr;

use berth_model::placement::Selector;
use berth_model::storage::BackupSchedule;
use berth_model::{Bytes, TimeZone};
use berth_proto::v1;
use serde::{Deserialize, Serialize};

use super::ByteAmount;

const MINUTE: u64 = 60_000;
const UNITS: [(&str, u64); 5] = [("d", 1440 * MINUTE), ("h", 60 * MINUTE), ("m", MINUTE), ("s", 1000), ("ms", 1)];
/// Is read, but shown as days.
const WEEK: (&str, u64) = ("w", 7 * 1440 * MINUTE);

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ScheduleSpec {
    pub name: String,
    /// Empty means all VMs, and missing none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// The project whose VMs it saves; if it is missing, all projects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    #[serde(default)]
    pub cluster_state: bool,
    #[serde(default)]
    pub every: Interval,
    #[serde(default)]
    pub at: TimeOfDay,
    /// Missing means UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    #[serde(default)]
    pub keep_last: u32,
    #[serde(default)]
    pub keep_daily: u32,
    #[serde(default)]
    pub keep_weekly: u32,
    #[serde(default)]
    pub keep_monthly: u32,
    #[serde(default)]
    pub keep_yearly: u32,
    /// Missing means for ever.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_deleted: Option<Interval>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verify_every: Option<Interval>,
    /// 0 means the default.
    #[serde(default)]
    pub max_running: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<ByteAmount>,
}

/// In milliseconds, written as `6h`.
#[derive(Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
#[serde(try_from = "String", into = "String")]
pub struct Interval(pub u64);

/// In milliseconds, written as `02:30`.
#[derive(Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
#[serde(try_from = "String", into = "String")]
pub struct TimeOfDay(u64);

impl ScheduleSpec {
    /// Gives it the form in which the cluster shows it.
    pub fn normalise(&mut self) {
        *self = v1::BackupSchedule::from(self.clone()).into();
        if let Some(selector) = self.selector.as_ref().and_then(|text| text.parse::<Selector>().ok()) {
            self.selector = Some(selector.to_text());
        }
        if self.max_running == 0 {
            self.max_running = BackupSchedule::DEFAULT_MAX_RUNNING;
        }
    }
}

impl From<ScheduleSpec> for v1::BackupSchedule {
    fn from(spec: ScheduleSpec) -> Self {
        let ScheduleSpec {
            name,
            selector,
            project,
            cluster_state,
            every,
            at,
            time_zone,
            keep_last: last,
            keep_daily: daily,
            keep_weekly: weekly,
            keep_monthly: monthly,
            keep_yearly: yearly,
            keep_deleted,
            verify_every,
            max_running,
            bandwidth,
        } = spec;
        Self {
            name,
            selector,
            project: project.unwrap_or_default(),
            cluster_state,
            every_ms: every.0,
            at_ms: at.0,
            // An empty one would keep the stored zone.
            time_zone: time_zone.filter(|name| !name.is_empty()).unwrap_or_else(|| TimeZone::UTC.to_string()),
            retention: Some(v1::BackupRetention { last, daily, weekly, monthly, yearly: Some(yearly) }),
            keep_deleted_ms: Some(keep_deleted.map_or(0, |interval| interval.0)),
            verify_every_ms: verify_every.map_or(0, |interval| interval.0),
            max_running,
            bandwidth_bytes: bandwidth.map_or(0, u64::from),
        }
    }
}

impl From<v1::BackupSchedule> for ScheduleSpec {
    fn from(wire: v1::BackupSchedule) -> Self {
        let v1::BackupSchedule {
            name,
            selector,
            project,
            cluster_state,
            every_ms,
            at_ms,
            time_zone,
            retention,
            keep_deleted_ms,
            verify_every_ms,
            max_running,
            bandwidth_bytes,
        } = wire;
        let v1::BackupRetention { last, daily, weekly, monthly, yearly } = retention.unwrap_or_default();
        let yearly = yearly.unwrap_or_default();
        let [every, verify_every, keep_deleted] = [every_ms, verify_every_ms, keep_deleted_ms.unwrap_or(0)]
            .map(|millis| (millis > 0).then_some(Interval(millis)));
        // The cluster may know more zones than this program.
        let time_zone = time_zone.parse::<TimeZone>().map_or(time_zone, |zone| zone.name);
        Self {
            name,
            selector,
            project: Some(project).filter(|project| !project.is_empty()),
            cluster_state,
            every: every.unwrap_or_default(),
            at: TimeOfDay(at_ms),
            time_zone: Some(time_zone).filter(|name| !name.is_empty()),
            keep_last: last,
            keep_daily: daily,
            keep_weekly: weekly,
            keep_monthly: monthly,
            keep_yearly: yearly,
            keep_deleted,
            verify_every,
            max_running,
            bandwidth: (bandwidth_bytes > 0).then_some(ByteAmount(Bytes(bandwidth_bytes))),
        }
    }
}

impl Default for Interval {
    fn default() -> Self {
        Self(BackupSchedule::DAY.0)
    }
}

impl FromStr for Interval {
    type Err = String;

    /// A capital M often means months.
    fn from_str(text: &str) -> Result<Self, String> {
        let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
        let unit = &text[digits.len()..];
        let factor = UNITS.iter().chain([&WEEK]).find(|(name, _)| name.eq_ignore_ascii_case(unit) && unit != "M");
        let millis = factor.and_then(|(_, factor)| digits.trim().parse::<u64>().ok()?.checked_mul(*factor));
        millis
            .filter(|millis| *millis > 0)
            .map(Self)
            .ok_or_else(|| format!("{text:?} is not an interval such as 30m, 6h or 7d"))
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, factor) = UNITS.into_iter().find(|(_, factor)| self.0.is_multiple_of(*factor)).ok_or(fmt::Error)?;
        write!(f, "{}{unit}", self.0 / factor)
    }
}

impl FromStr for TimeOfDay {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim().split_once(':').map(|(hour, minute)| (hour.parse::<u64>(), minute.parse::<u64>())) {
            Some((Ok(hour @ 0..24), Ok(minute @ 0..60))) => Ok(Self((hour * 60 + minute) * MINUTE)),
            _ => Err(format!("{text:?} is not a time from 00:00 to 23:59")),
        }
    }
}

impl fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02}:{:02}", self.0 / MINUTE / 60, self.0 / MINUTE % 60)
    }
}

macro_rules! serialized_as_text {
    ($($name:ty),*) => {$(
        impl TryFrom<String> for $name {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }
    )*};
}

serialized_as_text!(Interval, TimeOfDay);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_intervals_and_times_are_refused() {
        assert_eq!("48 H".parse::<Interval>().unwrap().to_string(), "2d");
        assert_eq!("2:30".parse::<TimeOfDay>().unwrap().to_string(), "02:30");
        for text in ["1M", "24", "0h", "1.5h", "24:00", "2:30pm", "99999999999999999d"] {
            assert!(text.parse::<Interval>().is_err() && text.parse::<TimeOfDay>().is_err(), "{text}");
        }
    }

    #[test]
    fn utc_is_sent_but_not_shown() {
        for (written, shown) in [(None, None), (Some("utc"), None), (Some("asia/tokyo"), Some("Asia/Tokyo"))] {
            let mut spec = ScheduleSpec { time_zone: written.map(String::from), ..ScheduleSpec::default() };
            spec.normalise();
            assert_eq!(spec.time_zone.as_deref(), shown);
            assert_eq!(v1::BackupSchedule::from(spec).time_zone, shown.unwrap_or("UTC"));
        }
    }
}
