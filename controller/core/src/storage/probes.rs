//! Decides how hosts check their pools (invariant: A shared pool is proven).
//!
//! In each round, one host that has a shared directory writes a fresh value into it, and the others must read that
//! value. So neither an empty mount point nor a copy of the directory is taken for the pool. Only when all hosts that had
//! it are dead, its marker must do.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::failover::KeeperStatus;
use berth_model::host::{Host, Liveness};
use berth_model::storage::{Pool, PoolKind, PoolOnHost, PoolProbe, ShareProof};
use berth_model::{Bytes, HostUid, Uid};
use berth_state::Cluster;
use berth_state::restore::{DISKS_WITHHELD, are_disks_withheld};

use super::text::limit_text;

/// Hosts that are asked to write, one after the other, before a pool counts as unavailable in a round.
const MAX_WRITERS: usize = 4;
/// Begins the reason of a host that was not asked, because no writer has succeeded.
pub(crate) const OF_WRITER: &str = "on host ";
const NO_WRITER: &str =
    "no host that is known to have the directory answers; if they are dead, run 'berth host confirm-dead' for each";
const UNKNOWN_KIND: &str = "its daemon is of release 0.2, or has not reached libvirt yet";
const NEEDS_UPGRADE: &str = "its daemon is too old for this pool; upgrade berth-hostd";
/// Begins the reason of a host that was not asked, because the leader cannot open a secret.
pub(crate) const OF_LEADER: &str = "on the leader: ";

/// What the leader knows about shared pools, all by the UID of the pool.
#[derive(Debug, Default)]
pub(crate) struct ProbeRound {
    number: usize,
    /// The values that were written in this round.
    written: BTreeMap<Uid, Uid>,
    /// Why no host could write in this round.
    failures: BTreeMap<Uid, String>,
    /// The host that wrote last. After an outage of the share, it is the one that is known to have had the original.
    last_writers: BTreeMap<Uid, HostUid>,
    /// The hosts that have read such a value, and whose mounts have at most hung since. The last writer may be the one host to which the share does not return.
    last_users: BTreeMap<Uid, BTreeSet<HostUid>>,
}

/// A read-only pool takes no value, and a copy of it serves as well.
fn is_shared_directory(pool: &Pool) -> bool {
    !pool.is_only_read()
        && matches!(pool.spec.kind, PoolKind::SharedDirectory { .. } | PoolKind::BackupDirectory { .. })
}

/// A host of release 0.2 would reject a whole request that names a pool in Ceph.
fn knows_kind(host: &Host, pool: &Pool) -> bool {
    // A restarted daemon reports its machines late. Left out meanwhile, the pool would lose its key, which the keeper needs.
    let has_keeper = host.failover.keeper != KeeperStatus::Missing;
    !matches!(pool.spec.kind, PoolKind::Rbd(_)) || has_keeper || host.inventory.machines.can_migrate()
}

/// It would reject the request, or take an empty mount point for the pool.
fn needs_upgrade(host: &Host, pool: &Pool) -> bool {
    (pool.spec.kind.is_group() || pool.spec.server.is_some()) && !host.inventory.has_release_0_4()
}

/// Whether a host is lost, and its VMs are no longer waited for: it was confirmed dead or fenced, or it had none.
fn is_given_up(view: &Cluster, host: &Host) -> bool {
    let is_fenced = host.failover.fence.is_some_and(|fence| fence.proof.is_some());
    host.liveness == Liveness::Lost
        && host.awaiting_report_since.is_none()
        && (is_fenced || view.vms_on(host.uid()).next().is_none())
}

/// Whether a host has found another value than the one that was just written.
fn has_copy(view: &Cluster, pool: &Pool, host: &Host) -> bool {
    let state = view.pool_on_host(pool, host.uid());
    matches!(state, Some(PoolOnHost::Unavailable { reason }) if reason.contains(ShareProof::MISMATCH))
}

fn is_hung(view: &Cluster, pool: &Pool, host: &Host) -> bool {
    let state = view.pool_on_host(pool, host.uid());
    matches!(state, Some(PoolOnHost::Unavailable { reason }) if reason.contains(PoolOnHost::NO_ANSWER))
}

impl ProbeRound {
    /// Whether a host has itself found that it cannot use a pool. If it finds other content, only an operator knows which is right.
    pub(crate) fn has_found_loss(view: &Cluster, pool: &Pool, host: &Host) -> bool {
        let state = view.pool_on_host(pool, host.uid());
        let not_asked = [OF_WRITER, OF_LEADER, NO_WRITER, UNKNOWN_KIND, NEEDS_UPGRADE, DISKS_WITHHELD];
        let is_own = |reason: &str| !not_asked.iter().any(|start| reason.starts_with(start));
        matches!(state, Some(PoolOnHost::Unavailable { reason }) if is_own(reason)) && !has_copy(view, pool, host)
    }

    /// Starts the next round.
    pub(crate) fn advance(&mut self) {
        self.number += 1;
        self.written.clear();
        self.failures.clear();
    }

    /// Call this before [`Self::advance`].
    pub(crate) fn remember_users(&mut self, view: &Cluster) {
        for pool in view.pools().filter(|pool| self.written.contains_key(&pool.meta.uid)) {
            let users = view.hosts.values().filter(|host| view.pool_space(pool, host).is_ok());
            let known = self.last_users.entry(pool.meta.uid).or_default();
            known.extend(users.map(|host| host.uid()));
            known.retain(|host| {
                view.hosts
                    .get(host)
                    .is_some_and(|host| view.pool_space(pool, host).is_ok() || is_hung(view, pool, host))
            });
        }
    }

    /// The hosts that may write the value or the marker of a pool, in the order in which to ask them.
    pub(crate) fn writers<'a>(&self, view: &'a Cluster, pool: &Pool) -> Vec<&'a Host> {
        if !is_shared_directory(pool) && (pool.is_initialised || pool.is_only_read() || !pool.spec.kind.is_shared()) {
            return Vec::new();
        }
        if are_disks_withheld(view, pool) || pool.spec.kind.is_group() {
            return Vec::new();
        }
        let last = self.last_writers.get(&pool.meta.uid).copied();
        // A host that has failed to read the value may have mounted a copy since, so it only counts when nobody has the pool.
        let has_pool = |host: &Host| view.pool_space(pool, host).is_ok();
        let last_users =
            self.last_users.get(&pool.meta.uid).filter(|_| !view.hosts.values().any(|host| has_pool(host)));
        let was_user =
            |host: &Host| is_hung(view, pool, host) && last_users.is_some_and(|users| users.contains(&host.uid()));
        let is_proven = |host: &&Host| Some(host.uid()) == last || has_pool(host) || was_user(host);
        let mut hosts: Vec<&Host> = view.hosts.values().map(AsRef::as_ref).collect();
        if hosts.iter().any(|host| is_proven(host) && !is_given_up(view, host)) {
            hosts.retain(is_proven);
        } else if hosts.iter().any(is_proven) {
            hosts.retain(|host| !has_copy(view, pool, host));
        }
        hosts.retain(|host| host.liveness == Liveness::Alive && knows_kind(host, pool) && !needs_upgrade(host, pool));
        hosts.sort_by_key(|host| &host.meta.name);
        // A pool that few hosts of a large cluster have is found in a later round.
        if hosts.len() > MAX_WRITERS {
            let first = self.number * MAX_WRITERS % hosts.len();
            hosts.rotate_left(first);
        }
        hosts.sort_by_key(|host| Some(host.uid()) != last);
        hosts.truncate(MAX_WRITERS);
        hosts
    }

    /// What a writer is asked, without the secret.
    pub(crate) fn write_probe(pool: &Pool, value: Uid) -> PoolProbe {
        let proof = is_shared_directory(pool).then_some(ShareProof::Write(value));
        PoolProbe { may_initialise: !pool.is_initialised, proof, ..PoolProbe::of(pool.to_ref()) }
    }

    /// Records the answer of a writer. Returns whether it has written.
    pub(crate) fn record_write(&mut self, pool: &Pool, host: &Host, value: Uid, state: &PoolOnHost) -> bool {
        if let PoolOnHost::Unavailable { reason } = state {
            self.failures.entry(pool.meta.uid).or_insert_with(|| format!("{OF_WRITER}{}: {reason}", host.meta.name));
            return false;
        }
        self.written.insert(pool.meta.uid, value);
        self.last_writers.insert(pool.meta.uid, host.uid());
        true
    }

    /// What a host is asked after the writers, without the secret; or its state, if asking cannot show anything.
    pub(crate) fn probe(&self, view: &Cluster, pool: &Pool, host: &Host) -> Result<PoolProbe, PoolOnHost> {
        // Invariant: A restored cluster takes no pool unasked.
        if are_disks_withheld(view, pool) {
            return Err(PoolOnHost::Unavailable { reason: DISKS_WITHHELD.into() });
        }
        if !knows_kind(host, pool) {
            return Err(PoolOnHost::Unavailable { reason: UNKNOWN_KIND.into() });
        }
        if needs_upgrade(host, pool) {
            return Err(PoolOnHost::Unavailable { reason: NEEDS_UPGRADE.into() });
        }
        if pool.spec.kind.is_group() {
            return Ok(PoolProbe { may_initialise: !pool.is_initialised, ..PoolProbe::of(pool.to_ref()) });
        }
        let written = self.written.get(&pool.meta.uid).copied();
        if written.is_none() {
            // The state is the only memory of a copy.
            if is_shared_directory(pool) && has_copy(view, pool, host) {
                let reason = format!(
                    "its directory {}; if the hosts that had the original never return, remove them with 'berth host remove'",
                    ShareProof::MISMATCH
                );
                return Err(PoolOnHost::Unavailable { reason });
            }
            if let Some(reason) = self.failures.get(&pool.meta.uid) {
                return Err(PoolOnHost::Unavailable { reason: reason.clone() });
            }
            if is_shared_directory(pool) {
                let reason = NO_WRITER.into();
                let ready =
                    view.pool_on_host(pool, host.uid()).filter(|state| matches!(state, PoolOnHost::Ready { .. }));
                return Err(ready.cloned().unwrap_or(PoolOnHost::Unavailable { reason }));
            }
        }
        // A local directory that should have disks and has no marker is not mounted.
        let may_initialise = !pool.spec.kind.is_shared() && view.booked_in_pool(pool, host.uid()) == Bytes(0);
        let proof = written.filter(|_| is_shared_directory(pool)).map(ShareProof::Expect);
        Ok(PoolProbe { may_initialise, proof, ..PoolProbe::of(pool.to_ref()) })
    }
}

/// Limits what a host can put into the log about a pool.
pub(crate) fn limit_pool_state(pool: &Pool, mut state: PoolOnHost) -> PoolOnHost {
    match &mut state {
        PoolOnHost::Unavailable { reason } => limit_text(reason),
        PoolOnHost::Ready { space, capabilities, devices } => {
            limit_text(&mut capabilities.file_system);
            limit_text(&mut capabilities.health);
            let own = pool.spec.kind.luns();
            devices.retain(|(device, _)| own.contains(device));
            devices.truncate(own.len());
            // The inventory of the host has the space of the built-in pool.
            if pool.spec.kind == PoolKind::Local {
                *space = berth_model::host::StoragePool::default();
            }
        }
    }
    state
}
