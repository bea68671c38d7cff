//! Combines the answers of several hosts into one history, with averages and peaks over the whole range.

use std::collections::BTreeMap;

use berth_proto::v1;

use super::range::Range;

/// Answers that have arrived so far.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct HistoryBuilder {
    range: Range,
    points: BTreeMap<u64, v1::UsagePoint>,
    history: v1::UsageHistory,
}

impl HistoryBuilder {
    pub(super) fn new(range: Range) -> Self {
        let (from_ms, until_ms, step_ms) = (range.from.as_millis(), range.until.as_millis(), range.step_ms);
        let history = v1::UsageHistory { from_ms, until_ms, step_ms, ..v1::UsageHistory::default() };
        Self { range, points: BTreeMap::new(), history }
    }

    pub(super) fn add(&mut self, answer: v1::ReadUsageResponse) {
        // A VM's own size replaces that of its host.
        (self.history.cpus, self.history.memory_bytes) = (answer.cpus, answer.memory_bytes);
        for point in answer.points {
            let range = self.range.from.as_millis()..self.range.until.as_millis();
            if !range.contains(&point.start_ms) {
                continue;
            }
            let existing = self.points.remove(&point.start_ms);
            let point = match existing {
                Some(existing) => merge_points([&existing, &point], point.start_ms),
                None => point,
            };
            self.points.insert(point.start_ms, point);
        }
    }

    pub(super) fn add_silent(&mut self, name: String, reason: String) {
        self.history.silent_hosts.push(v1::SilentHost { name, reason });
    }

    pub(super) fn finish(self) -> v1::UsageHistory {
        let total = (!self.points.is_empty()).then(|| merge_points(self.points.values(), self.range.from.as_millis()));
        v1::UsageHistory { total, points: self.points.into_values().collect(), ..self.history }
    }
}

/// The averages of some points, weighted by the time that each covers, and their peaks.
fn merge_points<'a>(points: impl IntoIterator<Item = &'a v1::UsagePoint>, start_ms: u64) -> v1::UsagePoint {
    let points: Vec<_> = points.into_iter().collect();
    let average = |metric: fn(&v1::UsageFigures) -> Option<f64>| {
        let existing =
            points.iter().filter_map(|point| Some((to_float(point.covered_ms), metric(point.average.as_ref()?)?)));
        let (time, sum) =
            existing.fold((0.0, 0.0), |(time, sum), (covered, value)| (time + covered, sum + covered * value));
        (time > 0.0).then_some(sum / time)
    };
    let peak = |metric: fn(&v1::UsageFigures) -> Option<f64>| {
        points.iter().filter_map(|point| metric(point.peak.as_ref()?)).reduce(f64::max)
    };
    v1::UsagePoint {
        start_ms,
        covered_ms: points.iter().map(|point| point.covered_ms).sum(),
        average: Some(figures(average)),
        peak: Some(figures(peak)),
    }
}

#[expect(clippy::cast_precision_loss, reason = "bytes and milliseconds stay below 2^53")]
const fn to_float(value: u64) -> f64 {
    value as f64
}

/// Computes each figure with the same function.
fn figures(compute: impl Fn(fn(&v1::UsageFigures) -> Option<f64>) -> Option<f64>) -> v1::UsageFigures {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "bytes are positive and below 2^53")]
    let rounded = |value: Option<f64>| value.map(|value| value.round() as u64);
    v1::UsageFigures {
        cpus: compute(|usage| usage.cpus),
        cpu_wait: compute(|usage| usage.cpu_wait),
        memory_used_bytes: rounded(compute(|usage| usage.memory_used_bytes.map(to_float))),
        memory_resident_bytes: rounded(compute(|usage| usage.memory_resident_bytes.map(to_float))),
        disk_read_bytes: rounded(compute(|usage| usage.disk_read_bytes.map(to_float))),
        disk_written_bytes: rounded(compute(|usage| usage.disk_written_bytes.map(to_float))),
        disk_reads: compute(|usage| usage.disk_reads),
        disk_writes: compute(|usage| usage.disk_writes),
        network_received_bytes: rounded(compute(|usage| usage.network_received_bytes.map(to_float))),
        network_sent_bytes: rounded(compute(|usage| usage.network_sent_bytes.map(to_float))),
    }
}

#[cfg(test)]
mod tests {
    use berth_model::Timestamp;

    use super::*;

    fn point(start_ms: u64, covered_ms: u64, cpus: f64, received: Option<u64>) -> v1::UsagePoint {
        let usage =
            v1::UsageFigures { cpus: Some(cpus), network_received_bytes: received, ..v1::UsageFigures::default() };
        v1::UsagePoint { start_ms, covered_ms, average: Some(usage), peak: Some(usage) }
    }

    #[test]
    fn hosts_share_the_step_in_which_a_vm_moved() {
        let range = Range { from: Timestamp::from_millis(0), until: Timestamp::from_millis(300_000), step_ms: 60_000 };
        let mut history = HistoryBuilder::new(range);
        let answer = |points| v1::ReadUsageResponse { points, ..v1::ReadUsageResponse::default() };
        history.add(answer(vec![point(0, 60_000, 1.0, Some(100)), point(60_000, 20_000, 4.0, None)]));
        history.add(answer(vec![point(60_000, 40_000, 1.0, Some(300)), point(300_000, 60_000, 9.0, None)]));
        history.add_silent("h3".into(), "it is lost".into());
        let history = history.finish();
        assert_eq!(history.points.len(), 2);
        let shared = history.points[1].average.unwrap();
        assert_eq!((shared.cpus, shared.network_received_bytes), (Some(2.0), Some(300)));
        assert_eq!(history.points[1].peak.unwrap().cpus, Some(4.0));
        let total = history.total.unwrap();
        assert_eq!((total.covered_ms, total.average.unwrap().cpus), (120_000, Some(1.5)));
        assert_eq!(total.average.unwrap().network_received_bytes, Some(200));
        assert_eq!(total.average.unwrap().disk_reads, None);
        assert_eq!(history.silent_hosts[0].name, "h3");
    }
}
