//! The metrics of a member, for Prometheus.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use crate::slot::MemberSlot;
use crate::status::ServiceState;

/// The metrics of a member; register them with the registry of the program.
#[derive(Clone)]
pub struct Metrics {
    slot: Arc<MemberSlot>,
}

impl fmt::Debug for Metrics {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl Metrics {
    pub(crate) const fn new(slot: Arc<MemberSlot>) -> Self {
        Self { slot }
    }

    /// Registers all metrics under names that begin with `raft_`. Durations are in seconds, sizes in bytes.
    pub fn register(self, registry: &mut Registry) {
        registry.register_collector(Box::new(self));
    }

    /// Number and total duration of the proposals that this member handled as the leader.
    pub fn proposal_totals(&self) -> (u64, Duration) {
        self.slot.metrics_recorder.proposal_durations.totals()
    }

    /// Number and total duration of disk syncs.
    pub fn barrier_totals(&self) -> (u64, Duration) {
        self.slot.metrics_recorder.barrier_durations.totals()
    }

    /// How often the leader changed or was lost.
    pub fn leader_changes(&self) -> u64 {
        self.slot.metrics_recorder.leader_changes.load(Ordering::Relaxed)
    }

    /// How often the member was reopened after a failure.
    pub fn reopen_count(&self) -> u64 {
        self.slot.metrics_recorder.reopen_count.load(Ordering::Relaxed)
    }
}

fn encode_metric(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    metric: &impl EncodeMetric,
) -> fmt::Result {
    metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        let status = self.slot.status();
        let leads = status.leader.as_ref().is_some_and(|leader| leader.id == status.id);
        let lag = status.committed_index.unwrap_or_default().saturating_sub(status.applied_index.unwrap_or_default());
        let gauges = [
            ("raft_term", "Latest Raft term", status.term),
            ("raft_is_leader", "1 while this member is the leader", leads.into()),
            ("raft_has_leader", "1 while this member knows a leader", status.leader.is_some().into()),
            ("raft_is_running", "1 while this member is in service", (status.state == ServiceState::Running).into()),
            ("raft_last_log_index", "Index of the last entry in the log", status.last_log_index.unwrap_or_default()),
            (
                "raft_committed_index",
                "Index of the last entry known to be committed",
                status.committed_index.unwrap_or_default(),
            ),
            ("raft_applied_index", "Index of the last entry applied", status.applied_index.unwrap_or_default()),
            ("raft_apply_lag_entries", "Committed entries that are not applied yet", lag),
            ("raft_log_bytes", "Bytes of the log on disk", status.log_bytes),
            ("raft_snapshot_bytes", "Bytes of the newest snapshot", status.snapshot_bytes),
            (
                "raft_snapshot_index",
                "Index of the last entry in the newest snapshot",
                status.snapshot_index.unwrap_or_default(),
            ),
            (
                "raft_slow_disk",
                "1 while the disk usually takes more than 100 ms to sync a write",
                self.slot.metrics_recorder.slow_barrier_median().is_some().into(),
            ),
            (
                "raft_full",
                "1 while the store or the disk of this member is full; as the leader it then rejects changes",
                status.full_reason.is_some().into(),
            ),
            ("raft_warnings", "Number of current Raft warnings", to_u64(status.warnings.len())),
        ];
        for (name, help, value) in gauges {
            encode_metric(encoder, name, help, &ConstGauge::new(value))?;
        }
        encode_metric(
            encoder,
            "raft_leader_changes",
            "How often the leader changed or was lost",
            &ConstCounter::new(self.leader_changes()),
        )?;
        encode_metric(
            encoder,
            "raft_reopened",
            "How often the log was reopened after a failure",
            &ConstCounter::new(self.reopen_count()),
        )?;
        encode_metric(
            encoder,
            "raft_appended_bytes",
            "Bytes appended to the log since it was last opened",
            &ConstCounter::new(self.slot.local_member().log_stats.stats().bytes),
        )?;
        encode_metric(
            encoder,
            "raft_barrier_seconds",
            "How long the disk takes to sync writes",
            &self.slot.metrics_recorder.barrier_durations.histogram,
        )?;
        encode_metric(
            encoder,
            "raft_proposal_seconds",
            "Time from a proposal on the leader to its result",
            &self.slot.metrics_recorder.proposal_durations.histogram,
        )?;
        let last = status.last_log_index.unwrap_or_default();
        let peers = status.members.iter().filter(|one| one.member.id != status.id);
        let lags: Vec<_> = peers
            .clone()
            .filter_map(|one| Some((one.member.name.as_str(), last.saturating_sub(one.replicated_index?))))
            .collect();
        encode_peer_metric(
            encoder,
            "raft_peer_lag_entries",
            "Log entries that a member is missing; reported only by the leader",
            &lags,
        )?;
        let silences: Vec<_> = peers.filter_map(|one| Some((one.member.name.as_str(), one.silent_ms?))).collect();
        encode_peer_metric(
            encoder,
            "raft_peer_silent_milliseconds",
            "Time since a member last responded; reported only by the leader",
            &silences,
        )
    }
}

fn encode_peer_metric(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    values: &[(&str, u64)],
) -> fmt::Result {
    let kind = EncodeMetric::metric_type(&ConstGauge::new(0_u64));
    let mut family = encoder.encode_descriptor(name, help, None, kind)?;
    for (peer, value) in values {
        ConstGauge::new(*value).encode(family.encode_family(&[("peer", *peer)])?)?;
    }
    Ok(())
}

fn to_u64(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Exports the metric of one peer, as a leader does.
    #[derive(Debug)]
    struct OnePeer;

    impl Collector for OnePeer {
        fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
            encode_peer_metric(&mut encoder, "x", "", &[("c2", 3)])
        }
    }

    #[test]
    fn peer_metrics_have_the_listed_label() {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(OnePeer));
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert!(text.contains("x{peer=\"c2\"} 3\n"), "{text}");
        let listed = include_str!("../../packaging/monitoring/metrics/controller.txt");
        for metric in ["berth_raft_peer_lag_entries", "berth_raft_peer_silent_milliseconds"] {
            assert!(listed.contains(&format!("{metric} gauge peer\n")), "{metric}");
        }
    }
}
