//! In a cluster that was restored from a backup: asks hosts for their disks in rounds, and adopts the newer ones.
//!
//! The rounds never end, because a host or a pool may return at any time. They become rare while nothing changes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use berth_control::storage::{disk_adoptions, disk_searches, moved_orphans};
use berth_control::{Consistency, Control};
use berth_model::host::Host;
use berth_model::storage::{DiskListing, DiskSearch};
use berth_model::{HostUid, Incarnation};
use berth_state::{Body, Cluster};
use futures::{StreamExt as _, stream};

use super::{StorageHosts, next_change};

/// The pause between two rounds doubles from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(600));
/// Is added to the shortest pause for each host, which limits the calls per second.
const PAUSE_PER_HOST: Duration = Duration::from_millis(25);
const MAX_PARALLEL_CALLS: usize = 32;

/// A change of these may show further disks or their volumes: the usable pools of each host, and the number of orphans.
fn inputs(view: &Cluster) -> (Vec<(HostUid, usize)>, usize) {
    let hosts = view.hosts.values().filter(|host| view.runs_tasks(host));
    let usable_pools = |host: &Host| view.pools().filter(|pool| view.pool_space(pool, host).is_ok()).count();
    (hosts.map(|host| (host.uid(), usable_pools(host))).collect(), view.orphan_placements.len())
}

fn is_needed(view: &Cluster) -> bool {
    view.has_storage_recovery() && view.info.is_some_and(|info| info.incarnation > Incarnation::default())
}

pub(super) async fn run(control: Control, hosts: StorageHosts) {
    let (mut states, mut pause) = (control.state_changes(), PAUSES.0);
    while !is_needed(&control.applied_state()) {
        next_change(&mut states).await;
    }
    for round in 0.. {
        let before = inputs(&control.applied_state());
        let has_adopted = search(&control, &hosts, round).await;
        tokio::time::sleep(PAUSE_PER_HOST * u32::try_from(before.0.len()).unwrap_or(u32::MAX)).await;
        pause = if has_adopted { PAUSES.0 } else { (pause * 2).min(PAUSES.1) };
        let next = Instant::now() + pause;
        while Instant::now() < next {
            next_change(&mut states).await;
            if inputs(&states.borrow_and_update()) != before {
                pause = PAUSES.0;
                break;
            }
        }
    }
}

/// Returns whether it has adopted something.
async fn search(control: &Control, hosts: &StorageHosts, round: usize) -> bool {
    let Ok(view) = control.view(Consistency::Linearizable).await else { return false };
    let calls: Vec<_> =
        disk_searches(&view, round).into_iter().map(|(host, search)| list(hosts, host, search)).collect();
    let answers: Vec<_> = stream::iter(calls).buffer_unordered(MAX_PARALLEL_CALLS).collect().await;
    let listings: BTreeMap<_, _> = answers.into_iter().flatten().collect();
    let mut commands: Vec<Body> = disk_adoptions(&view, &listings).into_iter().map(Body::from).collect();
    commands.extend(moved_orphans(&view));
    let mut has_adopted = false;
    for command in commands {
        match control.record_storage(command.clone()).await {
            Ok(()) => {
                tracing::info!(?command, "adopted what has moved since the cluster's backup");
                has_adopted = true;
            }
            Err(error) => tracing::warn!(?command, "cannot adopt what has moved since the cluster's backup: {error}"),
        }
    }
    has_adopted
}

async fn list(hosts: &StorageHosts, host: &Host, search: DiskSearch) -> Option<(HostUid, DiskListing)> {
    match hosts.list_disks(host, &search).await {
        Ok(listing) => Some((host.uid(), listing)),
        Err(status) => {
            tracing::warn!(host = %host.meta.name, "cannot list the disks of a host: {}", status.message());
            None
        }
    }
}
