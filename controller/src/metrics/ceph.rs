//! Metrics of the Ceph that Berth has set up.

use std::fmt;

use berth_control::Control;
use berth_control::ceph::daemons_down;
use berth_model::ceph::{Ceph, HealthLevel};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::gauge::ConstGauge;

use super::mobility::encode_gauges;

#[derive(Debug)]
pub(crate) struct CephCollector(pub(crate) Control);

impl Collector for CephCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let status = berth_control::ceph::status(&self.0.applied_state());
        let mut encode = |name, help, value: fn(&Ceph) -> u64| {
            let gauges = status.iter().map(|ceph| ([("pool", ceph.spec.pool.as_str())], ConstGauge::new(value(ceph))));
            encode_gauges(&mut encoder, name, help, gauges)
        };
        encode("berth_ceph_health", "Health of Ceph: 0 good, 1 warning, 2 error, 3 no answer", health_number)?;
        encode("berth_ceph_capacity_bytes", "Size of all disks of Ceph", |ceph| ceph.health.capacity.0)?;
        encode("berth_ceph_used_bytes", "Space that all copies take on the disks of Ceph", |ceph| ceph.health.used.0)?;
        let down = status.iter().flat_map(|ceph| {
            ceph.members
                .iter()
                .map(|member| ([("node", member.name.as_str())], ConstGauge::new(daemons_down(ceph, member))))
        });
        encode_gauges(&mut encoder, "berth_ceph_daemons_down", "Disks and monitors of a host that do not work", down)
    }
}

fn health_number(ceph: &Ceph) -> u64 {
    match ceph.health.level {
        HealthLevel::Ok => 0,
        HealthLevel::Warning => 1,
        HealthLevel::Error => 2,
        HealthLevel::Unknown => 3,
    }
}
