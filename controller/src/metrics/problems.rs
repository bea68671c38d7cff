//! The number of problems of each kind.

use std::fmt;
use std::sync::Arc;

use berth_control::problems::Kind;
use berth_model::problem::Problem;
use berth_telemetry::Metrics;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::gauge::ConstGauge;

use super::mobility::encode_gauges;

struct ProblemCollector(Box<dyn Fn() -> Arc<[Problem]> + Send + Sync>);

impl fmt::Debug for ProblemCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProblemCollector")
    }
}

impl Collector for ProblemCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (problems, severities): (_, Vec<_>) =
            (self.0(), Kind::ALL.iter().map(|kind| kind.severity().to_string()).collect());
        let gauges = Kind::ALL.iter().zip(&severities).map(|(kind, severity)| {
            let count = problems.iter().filter(|problem| problem.kind == kind.name()).count() as u64;
            ([("kind", kind.name()), ("severity", severity.as_str())], ConstGauge::new(count))
        });
        encode_gauges(&mut encoder, "berth_problems", "Problems of a kind, also silenced ones", gauges)
    }
}

pub(crate) fn register_problems(metrics: &Metrics, list: impl Fn() -> Arc<[Problem]> + Send + Sync + 'static) {
    metrics.register(|registry| registry.register_collector(Box::new(ProblemCollector(Box::new(list)))));
}
