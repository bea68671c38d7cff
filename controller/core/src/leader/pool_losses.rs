//! How long each host has been without a shared pool that others could use, by the answers in complete rounds of probes.
//!
//! The state cannot tell that: it keeps the last answer of each host, however old. So the start and the end of an outage for all
//! would look like a loss of some hosts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use berth_model::host::Liveness;
use berth_model::{HostUid, Millis, Uid};
use berth_state::Cluster;

/// Hosts do not get a pool back together: TCP retries at intervals that grow to two minutes, and an NFS server that has
/// restarted then refuses to open files for 90 s.
pub(crate) const RETURN_TIME: Millis = Millis::seconds(300);

/// What a host has said about a pool.
pub(super) struct Answer {
    pub(super) host: HostUid,
    pub(super) at: Millis,
    pub(super) has_pool: bool,
}

#[derive(Clone, Copy)]
enum Finding {
    HasPool,
    Lost(Loss),
}

#[derive(Clone, Copy)]
struct Loss {
    first_found_at: Millis,
    last_found_at: Millis,
    /// Whether the host had the pool before, with no wider outage between.
    is_own: bool,
}

type Findings = BTreeMap<HostUid, Finding>;

/// By pool. The duty that probes writes it, and the one that gives up VMs reads it.
#[derive(Clone, Default)]
pub(super) struct PoolLosses(Arc<Mutex<BTreeMap<Uid, Findings>>>);

impl PoolLosses {
    /// Takes the answers of a complete round, by pool. All is forgotten about a pool that no host could use in it, and about
    /// a lost host.
    pub(super) fn record_round(&self, view: &Cluster, round: BTreeMap<Uid, Vec<Answer>>) {
        let mut pools = self.lock();
        let mut before = std::mem::take(&mut *pools);
        for (pool, answers) in round.into_iter().filter(|(_, answers)| answers.iter().any(|answer| answer.has_pool)) {
            let mut findings = before.remove(&pool).unwrap_or_default();
            findings.retain(|host, _| view.hosts.get(host).is_some_and(|host| host.liveness != Liveness::Lost));
            for answer in answers {
                findings.insert(answer.host, answer.follow(findings.get(&answer.host).copied()));
            }
            pools.insert(pool, findings);
        }
    }

    /// Whether a host has still lacked a pool when it was asked after this wait, or after [`RETURN_TIME`] if the loss is not
    /// its own.
    pub(super) fn has_lasted(&self, host: HostUid, pool: Uid, wait: Millis) -> bool {
        let finding = self.lock().get(&pool).and_then(|findings| findings.get(&host).copied());
        let Some(Finding::Lost(loss)) = finding else { return false };
        let wait = if loss.is_own { wait } else { wait.max(RETURN_TIME) };
        loss.last_found_at.0 >= loss.first_found_at.0 + wait.0
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Uid, Findings>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Answer {
    fn follow(&self, before: Option<Finding>) -> Finding {
        match before {
            _ if self.has_pool => Finding::HasPool,
            Some(Finding::Lost(loss)) => Finding::Lost(Loss { last_found_at: self.at, ..loss }),
            Some(Finding::HasPool) | None => {
                Finding::Lost(Loss { first_found_at: self.at, last_found_at: self.at, is_own: before.is_some() })
            }
        }
    }
}

#[cfg(test)]
mod tests;
