//! Metrics of identities: credentials that expire soon, and hosts that another machine claims to be.

use std::fmt;
use std::time::SystemTime;

use berth_control::Control;
use berth_telemetry::Metrics;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use crate::expiry::{self, Kind, MemberCertificates};

struct IdentityCollector(Control, MemberCertificates);

impl fmt::Debug for IdentityCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IdentityCollector")
    }
}

impl Collector for IdentityCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        let help = "Hosts whose identity another machine claims, as the leader sees it";
        encoder
            .encode_descriptor("berth_hosts_with_other_machine", help, None, MetricType::Gauge)?
            .encode_gauge(&gauge(self.0.other_machines().len()))?;
        let now = SystemTime::now();
        let mut expiring = expiry::expiring_in_state(&self.0.applied_state(), now);
        expiring.extend(self.1.expiring(now));
        let help = "Certificates and API tokens that expire soon";
        let mut family = encoder.encode_descriptor("berth_expiring_credentials", help, None, MetricType::Gauge)?;
        for kind in Kind::ALL {
            let count = expiring.iter().filter(|expiry| expiry.kind == kind).count();
            family.encode_family(&[("kind", kind.label())])?.encode_gauge(&gauge(count))?;
        }
        Ok(())
    }
}

pub(crate) fn register_identities(metrics: &Metrics, control: &Control, certificates: MemberCertificates) {
    let collector = IdentityCollector(control.clone(), certificates);
    metrics.register(|registry| registry.register_collector(Box::new(collector)));
}
