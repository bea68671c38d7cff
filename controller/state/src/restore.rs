//! Restore from a backup: turns a state into a later incarnation of the same cluster (invariant: Restore starts a new
//! incarnation).
//!
//! Hosts may have accepted placements that this state does not contain. So everything that it sends must be newer than
//! everything that was ever sent. The incarnation increases, and the revision, from which epochs are made, jumps to
//! where no other restore of the same state has been. Earlier history is removed, because the changes in between are
//! unknown.
//!
//! ```text
//!   new revision = max(old, milliseconds since the bootstrap * 2^20) + 2^32 + random number below 2^30
//! ```
//!
//! The time grows faster than any cluster uses revisions. So a later restore starts beyond everything that an earlier
//! one has reached. The random number separates two restores that were made with wrong clocks.

use std::net::Ipv4Addr;
use std::sync::Arc;

use berth_model::credential::{Authority, Token, TokenPurpose};
use berth_model::failover::HostFailover;
use berth_model::host::{Host, Inventory, Liveness, Topology};
use berth_model::mobility::{Migration, MigrationState};
use berth_model::storage::{DiskFile, Job, Pool, PoolOnHost};
use berth_model::{Incarnation, Meta, Revision, Timestamp};
use imbl::{OrdMap, Vector};

use crate::cluster::Cluster;
use crate::history::History;

/// Minimum by which a restore increases the revision.
pub const REVISION_JUMP: u64 = 1 << 32;
/// Revisions per millisecond since the bootstrap: more than any cluster uses.
const REVISIONS_PER_MILLISECOND: u64 = 1 << 20;
/// Network numbers that a restore skips: more than are used between two backups.
const SKIPPED_NETWORK_NUMBERS: u32 = 1 << 12;
/// Mask for the random bits.
const RANDOM_BITS_MASK: u64 = (1 << 30) - 1;

/// See [`berth_model::storage::BackupAccess::era`]. The incarnation would be the same for two restores of one backup.
pub const fn era(cluster: &Cluster) -> u64 {
    cluster.revision.0 / (REVISION_JUMP / 4)
}

/// Returns the next incarnation of a state.
///
/// `now` is wall-clock time and `random` are fresh random bits. `at_least` is an incarnation that hosts are known to
/// have accepted, for a backup that is restored more than once. A state before its bootstrap is returned unchanged.
pub fn start_next_incarnation(cluster: &Cluster, now: Timestamp, random: u64, at_least: Incarnation) -> Cluster {
    let mut renewed = cluster.clone();
    let Some(info) = &mut renewed.info else { return renewed };
    info.incarnation = Incarnation(info.incarnation.0.saturating_add(1)).max(at_least);
    let age_millis = now.since(info.created_at).0;
    let base = cluster.revision.0.max(age_millis.saturating_mul(REVISIONS_PER_MILLISECOND));
    renewed.revision = Revision(base.saturating_add(REVISION_JUMP).saturating_add(random & RANDOM_BITS_MASK));
    renewed.history.seal_block();
    for block in renewed.history.blocks.clone() {
        renewed.move_to_audit(&block);
    }
    renewed.history = History::starting_after(renewed.revision, cluster.history.head_link);
    renewed.checkpoints = Vector::new();
    // No host has a session with this incarnation yet, and the last reports may be outdated. Nothing is placed on a
    // host before its full report, which contains its inventory and its orphans.
    // This time also tells the VMs of the backup from later ones, and entry time may have been set back.
    let at = cluster.vms.values().map(|vm| vm.meta.created_at).fold(renewed.last_entry_time, Timestamp::max);
    for (uid, before) in &cluster.hosts {
        let host = reset_host(before, at);
        renewed.index_host(Some(before), Some(&host));
        renewed.hosts.insert(*uid, Arc::new(host));
    }
    end_migrations(&mut renewed, at);
    renewed.forget_running_backups();
    (renewed.orphan_placements, renewed.orphans_by_volume) = (OrdMap::new(), OrdMap::new());
    renewed.forget_pool_images();
    renewed.cancel_drains_after_restore(at);
    renewed.updates.cancel_after_restore();
    renewed.forbid_erasing_after_restore();
    // Join tokens and links may have been used since the backup, and sessions ended. Controllers start new access logs.
    let is_account_token = |token: &Arc<Token>| matches!(token.purpose, TokenPurpose::Account { .. });
    let account_tokens = cluster.tokens.iter().filter(|(_, token)| is_account_token(token));
    renewed.tokens = account_tokens.map(|(name, token)| (name.clone(), Arc::clone(token))).collect();
    renewed.token_index = crate::token_index::TokenIndex::of(renewed.tokens.values().map(AsRef::as_ref));
    renewed.access_log_heads = OrdMap::new();
    // Hosts may still have bridges, and guests addresses, that were assigned after the backup. So network numbers are
    // skipped, and each network continues half of its range later, as far as possible from the addresses that it
    // assigned last.
    renewed.next_network_number = renewed.next_network_number.saturating_add(SKIPPED_NETWORK_NUMBERS);
    for (uid, next) in &cluster.next_addresses {
        if let Some(network) = cluster.networks.get(uid) {
            let half = network.spec.nic_capacity() / 2;
            let (first, last) = network.spec.nic_address_range();
            let further = u32::from(*next).saturating_add(half);
            let beyond = further.saturating_sub(u32::from(last));
            let next = if beyond > 0 { u32::from(first).saturating_add(beyond) } else { further };
            renewed.next_addresses.insert(*uid, Ipv4Addr::from(next));
        }
    }
    renewed.digest_sum = renewed.recompute_digest();
    renewed
}

/// Ends all migrations where the backup has the VM, without an eviction and without removing a file: each may have had
/// either outcome since.
fn end_migrations(cluster: &mut Cluster, at: Timestamp) {
    for uid in cluster.active_migrations().map(|migration| migration.meta.uid).collect::<Vec<_>>() {
        let Some(before) = cluster.take_migration(uid) else { continue };
        let has_switched = before.state == MigrationState::Switched;
        let state = if has_switched { MigrationState::Done } else { MigrationState::Aborted };
        let message = "the cluster was restored from a backup, so its outcome is not known".into();
        cluster.insert_migration(Arc::new(Migration { state, state_since: at, message, ..Migration::clone(&before) }));
    }
}

fn reset_host(host: &Host, at: Timestamp) -> Host {
    let inventory = Inventory {
        topology: Topology { threads: Vec::new() },
        memory: Vec::new(),
        hugepages: Vec::new(),
        ..host.inventory.clone()
    };
    Host {
        liveness: Liveness::Lost,
        liveness_since: at,
        inventory,
        orphans: Vec::new(),
        // These VMs may have later placements on the host, which an entry with an earlier stamp would not end. The host
        // lists what it still has as orphans. Deleted volumes cannot have a later placement.
        evictions: host.evictions.iter().filter(|eviction| eviction.is_for_volume()).cloned().collect(),
        awaiting_report_since: Some(at),
        // Its keeper may have had other orders since.
        failover: HostFailover { bmc: host.failover.bmc.clone(), ..HostFailover::default() },
        ..host.clone()
    }
}

/// Marks what the original of a restored state may still use (invariant: A restored cluster takes no pool unasked): the files
/// of its running jobs and, unless it `takes_over`, its shared pools.
pub fn mark_restored(cluster: &Cluster, takes_over: bool) -> Cluster {
    let mut marked = cluster.clone();
    let mark = |meta: &mut Meta| drop(meta.annotations.insert(Meta::RESTORED_ANNOTATION.into(), "true".into()));
    for pool in cluster.pools().filter(|pool| pool.spec.kind.is_shared() && !pool.is_read_only()) {
        let mut pool = pool.clone();
        if pool.spec.kind.is_group() {
            let group = &mut pool.group;
            (group.turn, group.may_have_unknown_turn) = (None, true);
            let users = cluster.hosts.values().filter(|host| host.inventory.has_release_0_4());
            group.users.extend(users.map(|host| host.uid()));
            // The original may have created these volumes and removed them again.
            group.changes.retain(|change| change.job().is_none());
        }
        if takes_over {
            pool.meta.annotations.remove(Meta::RESTORED_ANNOTATION);
        } else {
            mark(&mut pool.meta);
        }
        marked.storage.pools.insert(pool.meta.name.clone(), Arc::new(pool));
    }
    for job in cluster.running_jobs().filter(|job| !job.copies.is_empty()) {
        let mut job = Job::clone(job);
        mark(&mut job.meta);
        marked.storage.jobs.insert(job.meta.uid, Arc::new(job));
    }
    marked.digest_sum = marked.recompute_digest();
    marked
}

/// The state of a pool on the hosts that [`are_disks_withheld`] keeps away from it.
pub const DISKS_WITHHELD: &str = "this cluster was restored, and none of the hosts of its original has reported, so these may \
    still use the pool; if they are gone, run 'berth pool update --take-over' for it";

pub(crate) fn is_withheld_state(state: &PoolOnHost) -> bool {
    matches!(state, PoolOnHost::Unavailable { reason } if reason == DISKS_WITHHELD)
}

/// Whether no host may use a shared pool for disks, because the original of this cluster may still run VMs there.
///
/// A host follows only one cluster. So this one has replaced its original as soon as a host reports that knew the pool before.
pub fn are_disks_withheld(cluster: &Cluster, pool: &Pool) -> bool {
    let knows_pool =
        |host: &Host| cluster.pool_on_host(pool, host.uid()).is_some_and(|state| !is_withheld_state(state));
    // `reset_host` has removed the threads.
    let has_reported = |host: &Host| !host.inventory.topology.threads.is_empty();
    pool.meta.is_restored()
        && !pool.spec.kind.is_for_backups()
        && !cluster.hosts.values().any(|host| has_reported(host) && knows_pool(host))
}

/// Whether a file in a shared pool was the target of a job that has failed only after a restore. The original may have completed
/// that job, and the file may be the only disk of a volume.
pub fn may_be_complete_in_original(cluster: &Cluster, file: &DiskFile) -> bool {
    let has_failed_for_it =
        |job: &Arc<Job>| job.meta.is_restored() && job.copies.iter().any(|copy| copy.target == *file);
    let mut failed = cluster.storage.index.failed_jobs.iter().filter_map(|uid| cluster.storage.jobs.get(uid));
    file.host.is_none() && failed.any(has_failed_for_it)
}

/// Adapts a state to a cluster that has other sealing keys. `present` is the ID of its key, and `opens` tells which
/// keys it has. Removes what it could never open, which would otherwise prevent new keys.
pub fn drop_unreadable_keys(cluster: &Cluster, present: &str, opens: impl Fn(&str) -> bool) -> Cluster {
    let mut kept = cluster.clone();
    if let Some(stored) = &cluster.authority {
        let mut authority = Authority::clone(stored);
        if authority.issuer.as_ref().is_some_and(|issuer| !opens(&issuer.key.key_id)) {
            (authority.issuer, authority.former) = (None, None);
        }
        if authority.sealing.as_ref().is_some_and(|sealing| sealing.id != present) {
            authority.sealing = None;
        }
        kept.authority = Some(Arc::new(authority));
        kept.digest_sum = kept.recompute_digest();
    }
    kept
}

#[cfg(test)]
mod tests;
