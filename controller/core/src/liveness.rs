//! Derives the liveness of hosts from their heartbeats.
//!
//! Heartbeats never enter the log, only changes of liveness do. A new leader knows no heartbeats yet and treats every
//! host as if it had just sent one (invariant: New leaders wait for hosts).

use std::collections::BTreeMap;

use berth_model::host::Liveness;
use berth_model::{HostUid, Millis};
use berth_state::{Body, Cluster};

/// Interval of heartbeats. Each costs the leader about 0.2 ms of CPU time, nearly all of it in the kernel, and a
/// thousand hosts should use less than a tenth of a CPU.
pub const HEARTBEAT_INTERVAL: Millis = Millis(2900);
/// How long a host may be silent before it is suspect: three missed heartbeats.
pub const SUSPECT_AFTER: Millis = Millis(9000);
/// Long enough for a restart of the daemon or a short network failure.
pub const LOST_AFTER: Millis = Millis(60_000);
/// How long a host may start VMs after it sent a heartbeat that was answered.
pub const START_LEASE: Millis = Millis(10_000);

/// Scales all four times above alike, so that their order stays. Only labs use another scale than the default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeScale {
    pub percent: u16,
}

impl Default for TimeScale {
    fn default() -> Self {
        Self { percent: 100 }
    }
}

impl TimeScale {
    pub fn apply(self, time: Millis) -> Millis {
        Millis(time.0 * u64::from(self.percent) / 100)
    }
}

/// If the leader was busy for longer than this between two checks, the additional time does not count as silence of
/// the hosts.
pub const STALL_AFTER: Millis = Millis(3000);

/// Each host that finds a new leader gives the others this much more time. While thousands wait in line for their sessions,
/// their silence says nothing about them.
const GRACE_PER_ARRIVAL: Millis = Millis(100);

/// When each host was last heard, by this leader's clock ([`crate::Environment::uptime`]).
#[derive(Debug, Default)]
pub struct HeartbeatTable {
    counting_since: Millis,
    last_checked_at: Millis,
    last_heartbeats: BTreeMap<HostUid, Millis>,
    /// Number of hosts that were first heard since the last check.
    arrivals: u64,
    pub scale: TimeScale,
}

impl HeartbeatTable {
    pub fn new(now: Millis) -> Self {
        Self { counting_since: now, last_checked_at: now, ..Self::default() }
    }

    /// Records a message from a host.
    pub fn record(&mut self, host: HostUid, now: Millis) {
        if self.last_heartbeats.insert(host, now).is_none() {
            self.arrivals += 1;
        }
    }

    /// The grace cannot be saved up, so a dead host is noticed later only by the time that the others really needed.
    fn skip_arrivals(&mut self, now: Millis) {
        let earned = std::mem::take(&mut self.arrivals) * self.scale.apply(GRACE_PER_ARRIVAL).0;
        let counted = now.0.saturating_sub(self.last_checked_at.0).min(STALL_AFTER.0);
        self.counting_since.0 += earned.min(counted);
    }

    /// Corrects for a leader that was blocked, by a slow disk or a stopped process, and received nothing meanwhile:
    /// the time since the last check beyond [`STALL_AFTER`] does not count as silence of the hosts.
    fn skip_stall(&mut self, now: Millis) {
        let stalled_for = now.0.saturating_sub(self.last_checked_at.0).saturating_sub(STALL_AFTER.0);
        if stalled_for > 0 {
            for last in self.last_heartbeats.values_mut().chain([&mut self.counting_since]) {
                *last = Millis((last.0 + stalled_for).min(now.0));
            }
        }
        self.last_checked_at = now;
    }

    /// Commands for all hosts whose liveness has changed.
    pub fn liveness_changes(&mut self, view: &Cluster, now: Millis) -> Vec<Body> {
        self.skip_arrivals(now);
        self.skip_stall(now);
        view.hosts
            .values()
            .filter_map(|host| {
                let last = self.last_heartbeats.get(&host.uid()).copied().unwrap_or(self.counting_since);
                let silence = Millis(now.0.saturating_sub(last.0));
                let has_heartbeat = self.last_heartbeats.contains_key(&host.uid());
                let liveness = if silence >= self.scale.apply(LOST_AFTER) {
                    Liveness::Lost
                } else if silence >= self.scale.apply(SUSPECT_AFTER) {
                    Liveness::Suspect
                } else if has_heartbeat {
                    Liveness::Alive
                } else {
                    // No message to this leader yet: keep the liveness that the previous leader set.
                    host.liveness
                };
                // A lost host does not become suspect only because a new leader has started counting.
                let worse_already = host.liveness == Liveness::Lost && liveness == Liveness::Suspect;
                let is_held_by_fence = host.failover.fence.is_some() && liveness != Liveness::Lost;
                (liveness != host.liveness && !worse_already && !is_held_by_fence)
                    .then_some(Body::SetLiveness { host: host.uid(), liveness })
            })
            .collect()
    }
}

#[cfg(test)]
mod tests;
