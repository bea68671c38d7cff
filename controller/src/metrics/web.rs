//! Metrics of the web console. Its calls are counted with all others of the API.

use std::fmt;
use std::time::UNIX_EPOCH;

use berth_control::Control;
use berth_model::credential::TokenPurpose;
use berth_pki::BrowserCertificate;
use berth_telemetry::Metrics;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

struct WebCollector(Control, Option<BrowserCertificate>);

impl fmt::Debug for WebCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WebCollector")
    }
}

impl Collector for WebCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (view, now) = (self.0.applied_state(), crate::environment::now());
        let valid = view.tokens.values().filter(|token| token.expires_at > now);
        let sessions = valid.filter(|token| matches!(token.purpose, TokenPurpose::Session(_))).count();
        let help = "Sessions of the web console in the cluster";
        encoder
            .encode_descriptor("berth_web_sessions", help, None, MetricType::Gauge)?
            .encode_gauge(&i64::try_from(sessions).unwrap_or(i64::MAX))?;
        // Without a certificate of the operator's own, the metric has no value.
        let help = "When the certificate in web.cert expires";
        let name = "berth_web_certificate_expires_seconds";
        let mut expiry = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        self.1.as_ref().map_or(Ok(()), |own| {
            expiry.encode_gauge(&own.expires_at().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64())
        })
    }
}

pub(crate) fn register_web(metrics: &Metrics, control: &Control, own: Option<BrowserCertificate>) {
    metrics.register(|registry| registry.register_collector(Box::new(WebCollector(control.clone(), own))));
}
