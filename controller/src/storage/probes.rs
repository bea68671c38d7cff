//! Asks hosts about their pools in rounds, and commits what has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use berth_control::Control;
use berth_control::storage::{ProbeRound, limit_pool_state};
use berth_model::host::{Host, Liveness};
use berth_model::storage::{PoolOnHost, PoolProbe};
use berth_model::{Generation, HostUid, Uid};
use berth_state::Cluster;
use berth_state::storage::StorageCommand;
use futures::{StreamExt as _, stream};
use tonic::Code;

use super::{StorageHosts, fresh_uid, next_change};

/// Time between rounds in a small cluster. Each host adds [`INTERVAL_PER_HOST`], which limits the calls per second.
const MIN_INTERVAL: Duration = Duration::from_secs(3);
const INTERVAL_PER_HOST: Duration = Duration::from_millis(25);
/// How often a host is asked while there is only the built-in pool, whose space it reports by itself.
const IDLE_INTERVAL: Duration = Duration::from_secs(600);
const MAX_PARALLEL_PROBES: usize = 32;

/// A change of these starts a round at once.
fn pools_and_hosts(view: &Cluster) -> (Vec<(Uid, Generation)>, BTreeSet<HostUid>) {
    let alive = view.hosts.values().filter(|host| host.liveness == Liveness::Alive);
    (view.pools().map(|pool| (pool.meta.uid, pool.meta.generation)).collect(), alive.map(|host| host.uid()).collect())
}

pub(super) async fn run(control: Control, hosts: StorageHosts) {
    let (mut states, mut round) = (control.state_changes(), ProbeRound::default());
    // A new leader has enough to do, and trusts what the last one found.
    let mut answered: BTreeMap<HostUid, Instant> =
        control.applied_state().storage.pools_on_hosts.keys().map(|host| (*host, Instant::now())).collect();
    loop {
        let view = states.borrow_and_update().clone();
        let inputs = pools_and_hosts(&view);
        let (pools, alive) = &inputs;
        answered.retain(|host, at| pools.len() == 1 && alive.contains(host) && at.elapsed() < IDLE_INTERVAL);
        round.advance();
        write_proofs(&control, &hosts, &view, &mut round).await;
        let due = alive.iter().filter(|host| !answered.contains_key(host)).filter_map(|host| view.hosts.get(host));
        let probes: Vec<_> = due.map(|host| probe_host(&control, &hosts, &view, &round, host)).collect();
        let results: Vec<_> = stream::iter(probes).buffer_unordered(MAX_PARALLEL_PROBES).collect().await;
        answered.extend(results.into_iter().flatten().map(|host| (host, Instant::now())));
        hosts.close_idle_connections();
        let next = Instant::now() + MIN_INTERVAL + INTERVAL_PER_HOST * u32::try_from(alive.len()).unwrap_or(u32::MAX);
        drop(view);
        while Instant::now() < next && pools_and_hosts(&control.applied_state()) == inputs {
            next_change(&mut states).await;
        }
    }
}

async fn write_proofs(control: &Control, hosts: &StorageHosts, view: &Cluster, round: &mut ProbeRound) {
    let pools: Vec<_> = view.pools().collect();
    for pool in pools {
        for host in round.writers(view, pool) {
            let value = fresh_uid();
            let Ok(probe) = with_secret(control, view, ProbeRound::write_probe(pool, value)) else { break };
            let Ok(states) = hosts.probe(host, &[probe]).await else { continue };
            if round.record_write(pool, host, value, &states[0]) {
                break;
            }
        }
    }
}

fn with_secret(control: &Control, view: &Cluster, probe: PoolProbe) -> Result<PoolProbe, PoolOnHost> {
    match control.secret_of_pool(view, &probe.pool.name) {
        Ok(secret) => Ok(PoolProbe { secret, ..probe }),
        Err(error) => Err(PoolOnHost::Unavailable { reason: error.message }),
    }
}

/// Returns the host if the state has its answer now.
async fn probe_host(
    control: &Control,
    hosts: &StorageHosts,
    view: &Cluster,
    round: &ProbeRound,
    host: &Arc<Host>,
) -> Option<HostUid> {
    let planned: Vec<_> = view
        .pools()
        .map(|pool| (pool, round.probe(view, pool, host).and_then(|probe| with_secret(control, view, probe))))
        .collect();
    let probes: Vec<PoolProbe> = planned.iter().filter_map(|(_, probe)| probe.clone().ok()).collect();
    let pools: Vec<_> = match hosts.probe(host, &probes).await {
        Ok(states) => {
            let mut states = states.into_iter();
            let state_of = |(pool, probe): (&berth_model::storage::Pool, Result<_, _>)| {
                Some((pool.meta.uid, limit_pool_state(pool, probe.err().or_else(|| states.next())?)))
            };
            planned.into_iter().filter_map(state_of).collect()
        }
        Err(status) if status.code() == Code::Unimplemented => Vec::new(),
        Err(status) => {
            tracing::debug!(host = %host.meta.name, "cannot check the pools of a host: {}", status.message());
            return None;
        }
    };
    let known = view.storage.pools_on_hosts.get(&host.uid()).map_or(&[][..], |known| known);
    if known != pools {
        control.record_storage(StorageCommand::NotePools { host: host.uid(), pools }).await.ok()?;
    }
    Some(host.uid())
}
