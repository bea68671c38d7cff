//! Metrics of the clocks that this controller has compared.

use std::fmt;

use berth_control::Control;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

#[derive(Debug)]
pub(super) struct ClockCollector(pub(super) Control);

impl Collector for ClockCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Machines whose clock is more than 30 s from the time of the cluster";
        encoder
            .encode_descriptor("berth_clocks_wrong", help, None, MetricType::Gauge)?
            .encode_gauge(&i64::try_from(self.0.wrong_clocks().len()).unwrap_or(i64::MAX))?;
        let help = "Whether the time is beyond doubt, so that backups expire";
        encoder
            .encode_descriptor("berth_time_settled", help, None, MetricType::Gauge)?
            .encode_gauge(&i64::from(self.0.is_time_settled()))
    }
}
