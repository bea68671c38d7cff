//! The range of time that a client asks for, in whole steps.

use berth_control::Error;
use berth_model::Timestamp;
use berth_proto::v1;
use tonic::Status;

use crate::grpc::error;

/// How often hosts measure.
const SHORTEST_STEP_MS: u64 = 10_000;
/// Length of the steps that hosts store for a long time.
pub(super) const SUMMARY_STEP_MS: u64 = 300_000;
const MAX_STEPS: u64 = 1000;
const DEFAULT_RANGE_MS: u64 = 3_600_000;
/// Steps that the server chooses: the shortest one that gives at most [`DEFAULT_STEPS`].
const DEFAULT_STEP_SECONDS: [u64; 11] = [10, 30, 60, 300, 900, 1800, 3600, 7200, 21_600, 43_200, 86_400];
const DEFAULT_STEPS: u64 = 360;

/// A range of at most a thousand steps. Beginning and end are multiples of the step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Range {
    pub(super) from: Timestamp,
    pub(super) until: Timestamp,
    pub(super) step_ms: u64,
}

impl Range {
    pub(super) fn parse(requested: v1::UsageRange, now: Timestamp) -> Result<Self, Status> {
        let v1::UsageRange { from_ms, until_ms, step_ms } = requested;
        // Without an end, the range ends with the latest complete measurement.
        let until = until_ms.unwrap_or_else(|| now.as_millis().saturating_sub(2 * SHORTEST_STEP_MS));
        let from = from_ms.unwrap_or_else(|| until.saturating_sub(DEFAULT_RANGE_MS));
        let invalid = |message: String, hint: &str| Err(error::status(Error::invalid("BE-1012", message).hint(hint)));
        let Some(length) = until.checked_sub(from).filter(|length| *length > 0) else {
            return invalid("the range ends before it begins".into(), "until_ms must be later than from_ms");
        };
        let step_ms = match step_ms {
            0 => {
                let fits = |seconds: &u64| length.div_ceil(seconds * 1000) <= DEFAULT_STEPS;
                let longest = length.div_ceil(MAX_STEPS).next_multiple_of(86_400_000);
                DEFAULT_STEP_SECONDS.into_iter().find(fits).map_or(longest, |seconds| seconds * 1000)
            }
            step if !step.is_multiple_of(SHORTEST_STEP_MS) => {
                return invalid(
                    format!("the step {step} ms is not a multiple of 10 seconds"),
                    "hosts measure every 10 seconds; choose a multiple of that",
                );
            }
            step => step,
        };
        let range = Self::aligned(from, until, step_ms);
        if range.step_count() > MAX_STEPS {
            let shortest = length.div_ceil(MAX_STEPS - 1).next_multiple_of(SHORTEST_STEP_MS) / 1000;
            return invalid(
                format!("the range has {} steps; at most {MAX_STEPS} are allowed", range.step_count()),
                &format!("choose a step of at least {shortest} seconds, or a shorter range"),
            );
        }
        Ok(range)
    }

    const fn aligned(from: u64, until: u64, step_ms: u64) -> Self {
        let until = until.div_ceil(step_ms).saturating_mul(step_ms);
        Self { from: Timestamp::from_millis(from - from % step_ms), until: Timestamp::from_millis(until), step_ms }
    }

    const fn step_count(&self) -> u64 {
        self.until.since(self.from).0 / self.step_ms
    }

    /// The same range in steps that summaries can answer.
    pub(super) const fn with_summary_steps(self) -> Self {
        Self::aligned(self.from.as_millis(), self.until.as_millis(), self.step_ms.next_multiple_of(SUMMARY_STEP_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_800_000_123_456);

    fn parse(from_ms: u64, until_ms: u64, step_ms: u64) -> Result<Range, String> {
        let requested = v1::UsageRange { from_ms: Some(from_ms), until_ms: Some(until_ms), step_ms };
        Range::parse(requested, NOW).map_err(|status| status.message().to_owned())
    }

    #[test]
    fn last_hour_is_the_default() {
        let range = Range::parse(v1::UsageRange::default(), NOW).unwrap();
        assert_eq!((range.step_ms, range.step_count()), (10_000, 361));
        assert_eq!(range.until.as_millis(), 1_800_000_110_000);
    }

    #[test]
    fn server_chooses_steps_for_any_range() {
        for (hours, step_seconds) in
            [(1, 10), (6, 60), (24, 300), (24 * 30, 7200), (24 * 400, 43_200 * 2), (24 * 3650, 345_600)]
        {
            let range = parse(0, hours * 3_600_000, 0).unwrap();
            assert_eq!(range.step_ms, step_seconds * 1000, "{hours} hours");
            assert!(range.step_count() <= MAX_STEPS);
        }
        assert!(parse(0, u64::MAX, 0).unwrap().step_count() <= MAX_STEPS);
    }

    #[test]
    fn impossible_ranges_are_rejected() {
        assert_eq!(parse(5, 5, 0), Err("the range ends before it begins".into()));
        assert_eq!(parse(0, 60_000, 15_000), Err("the step 15000 ms is not a multiple of 10 seconds".into()));
        assert_eq!(parse(0, 86_400_000, 10_000), Err("the range has 8640 steps; at most 1000 are allowed".into()));
        assert_eq!(parse(0, 86_400_000, 90_000).unwrap().step_count(), 960);
    }

    #[test]
    fn summary_steps_cover_the_same_range() {
        let range = parse(1_000_000, 2_000_000, 10_000).unwrap().with_summary_steps();
        assert_eq!((range.from.as_millis(), range.until.as_millis(), range.step_ms), (900_000, 2_100_000, 300_000));
    }
}
