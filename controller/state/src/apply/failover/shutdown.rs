//! Commands about the shutdown of the whole cluster (decision 37).

use berth_model::failover::{ClusterShutdown, FailoverMode, FailoverSettings};
use berth_model::mobility::ClusterMobility;
use berth_model::{Millis, Timestamp};

use super::{refused, settings};
use crate::apply::migration::next_cluster_mobility;
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

pub(super) fn begin(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    within: Millis,
    is_for_guests_only: bool,
) -> Result<Outcome, Rejection> {
    if within > ClusterShutdown::MAX_DURATION {
        return Err(refused("guests can get at most a day to shut down"));
    }
    let (since, deadline) = (cluster.last_entry_time, cluster.last_entry_time.plus(within));
    if let Some(running) = cluster.shutdown() {
        return store(
            cluster,
            changes,
            Some(ClusterShutdown {
                deadline: deadline.min(running.deadline),
                is_for_guests_only: is_for_guests_only || running.is_for_guests_only,
                ..running
            }),
        );
    }
    let earlier_suspension = cluster.failover_suspended_until();
    if cluster.failover_settings().mode != FailoverMode::Off {
        settings::suspend(cluster, changes, Some(FailoverSettings::MAX_SUSPENSION))?;
    }
    store(
        cluster,
        changes,
        Some(ClusterShutdown { since, deadline, powered_off_at: None, is_for_guests_only, earlier_suspension }),
    )
}

pub(super) fn note_power_off(cluster: &mut Cluster, changes: &mut Vec<Change>) -> Result<Outcome, Rejection> {
    let shutdown = cluster.shutdown().ok_or_else(|| refused("the cluster does not shut down"))?;
    let now = cluster.last_entry_time;
    if let Some(vm) = cluster.vms_against_shutdown().next().filter(|_| now < shutdown.deadline) {
        return Err(refused(format!("VM {}/{} has not shut down yet", vm.meta.project, vm.meta.name)));
    }
    store(cluster, changes, Some(ClusterShutdown { powered_off_at: Some(now), ..shutdown }))
}

pub(super) fn end(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    since: Option<Timestamp>,
) -> Result<Outcome, Rejection> {
    let Some(shutdown) = cluster.shutdown().filter(|shutdown| since.is_none_or(|since| since == shutdown.since)) else {
        return Ok(Outcome::Done);
    };
    // Machines are often switched on one after the other, and one that is still off would be fenced.
    let (failover, were_off) = (cluster.failover_settings(), since.is_some() || shutdown.powered_off_at.is_some());
    let of_operator = shutdown
        .earlier_suspension
        .map(|until| until.since(cluster.last_entry_time).min(FailoverSettings::MAX_SUSPENSION));
    let suspension = of_operator.max(were_off.then(|| failover.boot_time()));
    settings::suspend(cluster, changes, suspension.filter(|time| time.0 > 0 && failover.mode != FailoverMode::Off))?;
    store(cluster, changes, None)
}

fn store(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    shutdown: Option<ClusterShutdown>,
) -> Result<Outcome, Rejection> {
    let next = next_cluster_mobility(cluster, Precondition::default())?;
    if next.shutdown != shutdown {
        cluster.put_cluster_mobility(changes, ClusterMobility { shutdown, ..next });
    }
    Ok(Outcome::Done)
}
