//! Metrics of a program in the format of Prometheus.
//!
//! Each program has one registry. Its parts register their metrics at start, and the text is created for each request. Names
//! begin with `berth_`, unless there is a common name for the same thing. Dashboards and alerts depend on the names, as scripts
//! depend on error codes. All of them are listed in `packaging/monitoring/metrics`.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

use crate::BUILD_INFO;
use crate::process::ProcessMetrics;

/// HTTP content type of [`Metrics::text`].
pub const METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Registry of one program. Cheap to clone; all clones share the same metrics.
#[derive(Clone, Debug)]
pub struct Metrics(Arc<Mutex<Registry>>);

impl Metrics {
    /// Creates a registry with the build information, `berth_build_info`, and the resources that the process uses.
    pub fn new(program: &'static str) -> Self {
        let mut registry = Registry::default();
        let what = vec![
            ("program", program),
            ("version", BUILD_INFO.version),
            ("commit", BUILD_INFO.commit.unwrap_or_default()),
            ("rustc", BUILD_INFO.rustc),
        ];
        registry.register("berth_build", "Version, commit and compiler of this program", Info::new(what));
        registry.register_collector(Box::new(ProcessMetrics));
        Self(Arc::new(Mutex::new(registry)))
    }

    /// Registers the metrics of a part of the program.
    pub fn register<T>(&self, add: impl FnOnce(&mut Registry) -> T) -> T {
        add(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Registers the expiry of the program's certificate, so that an alert can warn in time.
    pub fn register_certificate_expiry(&self, expires: impl Fn() -> SystemTime + Send + Sync + 'static) {
        self.register(|registry| registry.register_collector(Box::new(CertificateExpiry(expires))));
    }

    /// All metrics, in the text format of `OpenMetrics` 1.0.
    pub fn text(&self) -> String {
        let mut text = String::new();
        let registry = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        text::encode(&mut text, &registry).expect("a String takes every write");
        text
    }

    /// All metrics with their types and labels, one per line, in alphabetical order: `berth_vms gauge phase`. Labels are
    /// included only for metrics that have a value.
    pub fn describe_metrics(&self) -> String {
        let text = self.text();
        let mut lines: Vec<String> = Vec::new();
        let mut labels = BTreeSet::new();
        // From the end, so that the values of a metric come before its type.
        for line in text.lines().rev() {
            if let Some(name) = line.strip_prefix("# TYPE ") {
                let labels: Vec<_> = std::mem::take(&mut labels).into_iter().collect();
                lines.push(format!("{name} {}", labels.join(",")).trim_end().to_owned() + "\n");
            } else if !line.starts_with('#') {
                labels.extend(labels_of(line));
            }
        }
        lines.sort_unstable();
        lines.concat()
    }
}

/// The labels of a value such as `berth_vms{phase="Running"} 3`, without `le`, which every histogram has.
fn labels_of(line: &str) -> Vec<&str> {
    let mut labels = Vec::new();
    let mut rest = line.split_once('{').map_or("", |(_, rest)| rest);
    while let Some((label, value)) = rest.split_once("=\"") {
        labels.push(label.trim_start_matches(','));
        let mut escaped = false;
        let end = value.find(|c| {
            let is_end = c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
            is_end
        });
        rest = end.map_or("", |end| &value[end + 1..]);
    }
    labels.retain(|label| *label != "le");
    labels
}

/// Expiry of the program's certificate.
struct CertificateExpiry<F>(F);

impl<F> fmt::Debug for CertificateExpiry<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Certificate")
    }
}

impl<F: Fn() -> SystemTime + Send + Sync + 'static> Collector for CertificateExpiry<F> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let expires = (self.0)().duration_since(UNIX_EPOCH).unwrap_or_default();
        let seconds = ConstGauge::new(expires.as_secs());
        seconds.encode(encoder.encode_descriptor(
            "berth_certificate_expires_seconds",
            "Expiry of this program's certificate, in seconds since 1970",
            None,
            seconds.metric_type(),
        )?)
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::counter::Counter;

    use super::*;

    #[test]
    fn text_has_build_info_and_registered_metrics() {
        let metrics = Metrics::new("berth-test");
        let counted = Counter::<u64>::default();
        metrics.register(|registry| registry.register("berth_things", "Things seen", counted.clone()));
        counted.inc_by(3);
        let text = metrics.text();
        assert!(text.contains("berth_build_info{program=\"berth-test\",version=\""), "{text}");
        assert!(text.contains("berth_things_total 3\n"), "{text}");
        assert!(text.ends_with("# EOF\n"), "{text}");
        let names = "berth_build info commit,program,rustc,version\nberth_things counter\n";
        assert!(metrics.describe_metrics().starts_with(names), "{}", metrics.describe_metrics());
    }

    #[test]
    fn labels_are_parsed_after_quoted_values() {
        assert_eq!(labels_of("a_bucket{le=\"1.0\",b=\"}\\\",x=\\\"\",c=\"\"} 3"), ["b", "c"]);
        assert!(labels_of("a 3").is_empty());
    }
}
