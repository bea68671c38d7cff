//! The command `CheckTime`, which also sets the entry time back.
//!
//! Times that only label an event stay as they are. Those that something waits for, or that order backups, are corrected.

use berth_model::credential::{Token, TokenPurpose};
use berth_model::guest_cluster::GuestCluster;
use berth_model::mobility::{ClusterMobility, Drain, DrainState};
use berth_model::storage::Snapshot;
use berth_model::{Millis, Timestamp};

use crate::storage::PackedSnapshot;
use crate::{Change, Cluster, Outcome};

pub(super) fn check(cluster: &mut Cluster, changes: &mut Vec<Change>, now: Timestamp, is_steady: bool) -> Outcome {
    let confirmed_before = cluster.time.confirmed_at;
    cluster.time = cluster.time.after_check(now, is_steady);
    if cluster.is_ahead_of(now) {
        let wrong_time = std::mem::replace(&mut cluster.last_entry_time, now);
        cluster.time.unordered_from.get_or_insert_with(|| cluster.revision.next());
        cluster.idempotency_cache.set_back(now);
        correct_tokens(cluster, changes, confirmed_before);
        correct_suspension(cluster, changes, wrong_time);
        correct_drains(cluster, changes);
        // It may be the new time that is wrong. So the dates on which retention depends stay, if they were confirmed.
        let latest_date = now.max(confirmed_before);
        correct_backups(cluster, changes, latest_date);
        correct_guest_nodes(cluster, changes, latest_date);
    }
    cluster.expire_audit();
    Outcome::Done
}

/// What has certainly expired must not become valid again, and a token from the future gets the lifetime that it was meant to have.
fn correct_tokens(cluster: &mut Cluster, changes: &mut Vec<Change>, certain_time: Timestamp) {
    let now = cluster.last_entry_time;
    for (name, token) in cluster.tokens.clone() {
        // An API token may have got its expiry from a right clock, and a program would stop working before its time.
        let may_shorten = !matches!(token.purpose, TokenPurpose::Account { .. });
        let created_at = token.meta.created_at;
        if token.expires_at <= certain_time {
            cluster.remove_token(changes, &name);
        } else if may_shorten && now < created_at && created_at < token.expires_at {
            let mut token = Token::clone(&token);
            (token.meta.created_at, token.expires_at) = (now, now.plus(token.expires_at.since(created_at)));
            cluster.put_token(changes, token);
        }
    }
}

fn correct_suspension(cluster: &mut Cluster, changes: &mut Vec<Change>, wrong_time: Timestamp) {
    let now = cluster.last_entry_time;
    let Some(settings) = cluster.mobility.settings.clone() else { return };
    let Some(until) = settings.suspended_until else { return };
    // Below cluster version 4, entry time stood still from the wrong entry on.
    let since = settings.suspended_at.unwrap_or(wrong_time);
    if now < since && since < until {
        let (suspended_at, suspended_until) = (Some(now), Some(now.plus(until.since(since))));
        let settings = ClusterMobility { suspended_at, suspended_until, ..ClusterMobility::clone(&settings) };
        cluster.put_cluster_mobility(changes, settings);
    }
}

fn correct_drains(cluster: &mut Cluster, changes: &mut Vec<Change>) {
    let now = cluster.last_entry_time;
    for (host, drain) in &cluster.drains.clone() {
        if drain.state == DrainState::Running && now < drain.meta.created_at {
            let mut drain = Drain::clone(drain);
            drain.deadline = now.plus(drain.deadline.since(drain.meta.created_at));
            (drain.meta.created_at, drain.state_since) = (now, now);
            cluster.set_drain(changes, *host, Some(drain));
        }
    }
}

/// A backup from the future would be the latest of its VM until then. The backups of each volume keep their order.
fn correct_backups(cluster: &mut Cluster, changes: &mut Vec<Change>, latest_date: Timestamp) {
    let later = cluster.snapshots_by_name(None, None).filter(|backup| backup.created_at > latest_date);
    let mut misdated: Vec<Snapshot> = later.filter(|backup| backup.is_backup()).map(PackedSnapshot::unpack).collect();
    let series = |backup: &Snapshot| backup.disks.first().and_then(|disk| disk.file.series);
    let due = |backup: &Snapshot| backup.facts.schedule.as_ref().map(|(_, due)| *due);
    misdated.sort_by_key(|backup| (series(backup), backup.meta.created_at, due(backup), backup.meta.revision));
    for same_series in misdated.chunk_by(|one, other| series(one) == series(other)) {
        let mut limit = latest_date;
        for backup in same_series.iter().rev() {
            let mut backup = backup.clone();
            // The leader's clock may have been right while entry time was not.
            backup.meta.created_at = due(&backup).map_or(limit, |due| due.min(limit));
            if let Some((_, due)) = &mut backup.facts.schedule {
                *due = backup.meta.created_at;
            }
            limit = backup.meta.created_at.minus(Millis(1));
            cluster.set_snapshot(changes, (backup.meta.project.clone(), backup.meta.name.clone()), Some(backup));
        }
    }
}

/// The age of a node decides when it is replaced, which must be before its certificates expire.
fn correct_guest_nodes(cluster: &mut Cluster, changes: &mut Vec<Change>, latest_date: Timestamp) {
    for (key, stored) in cluster.guest_clusters.clone() {
        let mut corrected = GuestCluster::clone(&stored);
        for node in &mut corrected.nodes {
            node.created_at = node.created_at.min(latest_date);
        }
        if corrected != *stored {
            cluster.set_guest_cluster(changes, key, Some(corrected));
        }
    }
}
