//! Results: medians with their range, tables for people, and one line of JSON per metric.

use std::fmt;
use std::time::Instant;

use anyhow::Context as _;
use serde::Serialize;

/// Whether a higher or lower value is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Better {
    Higher,
    Lower,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Metric {
    bench: &'static str,
    #[serde(rename = "metric")]
    name: String,
    value: f64,
    unit: &'static str,
    better: Better,
}

/// Several measurements of the same value.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Series(Vec<f64>);

impl FromIterator<f64> for Series {
    fn from_iter<I: IntoIterator<Item = f64>>(values: I) -> Self {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        Self(values)
    }
}

impl Series {
    /// The median; for an even number of values, the mean of the middle two.
    pub(crate) fn median(&self) -> f64 {
        match self.0.len() {
            0 => f64::NAN,
            length if length % 2 == 1 => self.0[length / 2],
            length => f64::midpoint(self.0[length / 2 - 1], self.0[length / 2]),
        }
    }

    /// The quantile for a share between 0 and 1.
    pub(crate) fn quantile(&self, share: f64) -> f64 {
        #[expect(
            clippy::cast_precision_loss,
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "an index into a list"
        )]
        let place = (self.0.len() as f64 * share).ceil() as usize;
        self.0.get(place.clamp(1, self.0.len().max(1)) - 1).copied().unwrap_or(f64::NAN)
    }

    pub(crate) fn max(&self) -> f64 {
        self.0.last().copied().unwrap_or(f64::NAN)
    }

    fn min(&self) -> f64 {
        self.0.first().copied().unwrap_or(f64::NAN)
    }
}

/// Median, then minimum and maximum in brackets, with the requested number of decimals.
impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let decimals = f.precision().unwrap_or(2);
        write!(f, "{:.decimals$} [{:.decimals$} .. {:.decimals$}]", self.median(), self.min(), self.max())
    }
}

/// Prints progress to standard error and metrics to standard output.
pub(crate) struct Report {
    bench: &'static str,
    started: Instant,
    json: bool,
    metrics: Vec<Metric>,
}

impl Report {
    /// Creates the report of a benchmark.
    pub(crate) fn of(bench: &'static str, json: bool) -> Self {
        Self { bench, started: Instant::now(), json, metrics: Vec::new() }
    }

    pub(crate) fn progress(&self, text: impl fmt::Display) {
        eprintln!("[{:>5.0} s] {text}", self.started.elapsed().as_secs_f64());
    }

    pub(crate) fn metric(&mut self, name: impl Into<String>, value: f64, unit: &'static str, better: Better) {
        // Three decimals are more than the precision of these measurements.
        let value = (value * 1000.0).round() / 1000.0;
        self.metrics.push(Metric { bench: self.bench, name: name.into(), value, unit, better });
    }

    /// Runs the measurements on one worker thread, unless a signal ends them, and prints the result.
    pub(crate) fn measure_and_print(
        mut self,
        measure: impl AsyncFnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        runtime.block_on(async {
            let stop = berth_telemetry::shutdown_signal().context("cannot install signal handlers")?;
            stop.run_until_cancelled(measure(&mut self)).await.context("interrupted")?
        })?;
        self.print()
    }

    /// Prints all results as lines of JSON or as a table.
    pub(crate) fn print(&self) -> anyhow::Result<()> {
        for metric in &self.metrics {
            if self.json {
                println!("{}", serde_json::to_string(metric)?);
            } else {
                println!("{:<46} {:>12} {}", metric.name, metric.value, metric.unit);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_shows_median_and_range() {
        let odd: Series = [3.0, 1.0, 2.0].into_iter().collect();
        assert_eq!(format!("{odd:.1}"), "2.0 [1.0 .. 3.0]");
        let even: Series = [4.0, 1.0, 2.0, 3.0].into_iter().collect();
        assert!((even.median() - 2.5).abs() < f64::EPSILON);
    }

    #[test]
    fn quantiles_of_a_hundred_values() {
        let series: Series = (1..=100).map(f64::from).collect();
        let quantiles = [0.0, 0.5, 0.99, 1.0].map(|share| series.quantile(share).to_string());
        assert_eq!(quantiles, ["1", "50", "99", "100"]);
        assert!(Series::default().quantile(0.5).is_nan());
    }

    #[test]
    fn metric_json_format() {
        let mut report = Report::of("raft", true);
        report.metric("writes_per_s_ratio_vs_etcd_clients_64", 1.70004, "ratio", Better::Higher);
        assert_eq!(
            serde_json::to_string(&report.metrics[0]).unwrap(),
            r#"{"bench":"raft","metric":"writes_per_s_ratio_vs_etcd_clients_64","value":1.7,"unit":"ratio","better":"higher"}"#
        );
    }
}
