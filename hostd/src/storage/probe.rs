//! Checks pools within a time limit. A pool that hangs blocks one thread, however often it is asked for.
//!
//! A call into a lost NFS mount may never return, and a thread cannot be cancelled. So a probe holds the lock of its
//! pool until it ends, and later ones wait for that lock within the limit instead of starting another thread.

use std::sync::Arc;
use std::time::{Duration, Instant};

use berth_host::agent::Input;
use berth_model::host::StoragePool;
use berth_model::storage::{PoolAccess, PoolCapabilities, PoolKind, PoolOnHost, PoolProbe, PoolRef};
use berth_model::{Uid, VmUid};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::outcome::{Result, failure};
use super::tasks::Tasks;
use super::{HostStorage, lock};
use crate::driver::Handle;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Claiming a bucket takes a dozen requests in turn, and the first use of Ceph or LVM is slow. The leader waits 15 s.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the answer of an S3 store counts, because each request may cost money.
const S3_PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// How long a failed probe counts. Without a leader, no further one comes.
const FAILURE_LIFETIME: Duration = Duration::from_secs(60);

/// A pool counts as lost when two looks in a row have found it failing, so that one slow probe shows nowhere.
const LOSS_INTERVAL: Duration = Duration::from_secs(4);

/// The last successful probe of a pool. Locked while the next one runs.
pub(super) type LastProbe = Arc<tokio::sync::Mutex<Option<(PoolProbe, Instant, PoolOnHost)>>>;

/// Lets VMs start at once whose starts may have failed for a pool.
pub(crate) async fn report_returning_pools(storage: Arc<HostStorage>, handle: Handle) {
    loop {
        storage.pool_returned.notified().await;
        handle.send(Input::PoolReturned).await;
    }
}

/// Lets the status of VMs name the pool that they wait for.
pub(crate) async fn report_lost_pools(storage: Arc<HostStorage>, handle: Handle) {
    let mut failed_before = Vec::new();
    loop {
        tokio::time::sleep(LOSS_INTERVAL).await;
        let failed: Vec<Uid> = lock(&storage.failed_probes).keys().copied().collect();
        if !failed_before.is_empty() {
            failed_before.retain(|pool| failed.contains(pool));
            let vms = handle.report_lost_pools(failed_before).await;
            *lock(&storage.vms_without_pool) = vms;
        }
        failed_before = failed;
    }
}

impl Tasks {
    pub async fn probe_pool(self: Arc<Self>, probe: PoolProbe) -> PoolOnHost {
        let (pool, no_answer) = (probe.pool.uid, no_answer_text(&probe.pool));
        let last =
            Arc::clone(&lock(&self.known_pools).entry(pool).or_insert_with(|| (probe.pool.clone(), Arc::default())).1);
        let claims_bucket = probe.may_initialise && matches!(probe.pool.kind, PoolKind::S3 { .. });
        let meets_ceph = matches!(probe.pool.kind, PoolKind::Rbd(_)) && !self.ceph_connections().knows(pool);
        let storage = Arc::clone(&self.storage);
        let meets_lvm = probe.pool.kind.is_group() && last.try_lock().is_ok_and(|last| last.is_none());
        let answer =
            timeout(if claims_bucket || meets_ceph || meets_lvm { CLAIM_TIMEOUT } else { PROBE_TIMEOUT }, async {
                let mut last = last.lock_owned().await;
                spawn_blocking(move || {
                    if let (PoolKind::S3 { .. }, Some((request, time, state))) = (&probe.pool.kind, &*last)
                        && *request == probe
                        && time.elapsed() < S3_PROBE_INTERVAL
                    {
                        return Ok(state.clone());
                    }
                    lock(&self.storage.running_probes).insert(pool, Instant::now());
                    let state = self.pool_state(&probe);
                    lock(&self.storage.running_probes).remove(&pool);
                    state.inspect(|state| *last = Some((probe, Instant::now(), state.clone())))
                })
                .await
                .map_err(|panic| failure!("{panic}"))?
            });
        let answer = answer.await;
        if matches!(answer, Ok(Ok(_))) {
            if lock(&storage.failed_probes).remove(&pool).is_some() {
                storage.pool_returned.notify_one();
            }
        } else {
            lock(&storage.failed_probes).insert(pool, Instant::now());
        }
        match answer {
            Ok(Ok(state)) => state,
            Ok(Err(error)) => PoolOnHost::Unavailable { reason: error.to_string() },
            Err(_) => PoolOnHost::Unavailable { reason: no_answer },
        }
    }

    fn pool_state(&self, probe: &PoolProbe) -> Result<PoolOnHost> {
        let lost_path = self.servers.ensure_connected(probe)?;
        if matches!(probe.pool.kind, PoolKind::BackupDirectory { .. }) {
            // The value that proves a shared directory would replace that of the restored cluster.
            self.repository(&probe.pool, None, &probe.access)?.check_not_superseded()?;
        }
        self.storage.store_ceph_access(probe)?;
        // The probe of a directory writes to it.
        let mut state = if matches!(probe.pool.kind, PoolKind::S3 { .. }) || probe.access.access == PoolAccess::ReadOnly
        {
            let capabilities = PoolCapabilities { thin: true, ..PoolCapabilities::default() };
            PoolOnHost::Ready { space: StoragePool::default(), capabilities, devices: Vec::new() }
        } else {
            self.storage.pools.probe(probe)?.state()?
        };
        if let (Some(cause), PoolOnHost::Ready { capabilities, .. }) = (lost_path, &mut state) {
            capabilities.health = cause;
        }
        if probe.pool.kind.is_for_backups() {
            let repository = self.repository(&probe.pool, probe.secret.as_ref(), &probe.access)?;
            match probe.access.access {
                PoolAccess::Own if probe.may_initialise => repository.write_marker()?,
                PoolAccess::TakeOver if probe.may_initialise => repository.take_over()?,
                PoolAccess::Own | PoolAccess::TakeOver | PoolAccess::ReadOnly => repository.check_marker()?,
            }
            if let (PoolKind::S3 { .. }, PoolOnHost::Ready { capabilities, .. }) = (&probe.pool.kind, &mut state) {
                capabilities.health = repository.obstacle_to_freeing()?;
            }
        }
        Ok(state)
    }
}

impl HostStorage {
    pub(crate) fn vms_without_pool(&self) -> Vec<VmUid> {
        lock(&self.vms_without_pool).clone()
    }

    pub(super) fn has_just_failed_probe(&self, pool: Uid) -> bool {
        lock(&self.failed_probes).get(&pool).is_some_and(|ended| ended.elapsed() < FAILURE_LIFETIME)
    }
}

pub(super) fn no_answer_text(pool: &PoolRef) -> String {
    if let PoolKind::Rbd(ceph) = &pool.kind {
        let monitors = ceph.monitors.join(", ");
        return format!(
            "pool {} does not answer; check Ceph's monitors at {monitors}, its disks, and the key",
            pool.name
        );
    }
    format!("pool {} {}; check its server or its disks", pool.name, PoolOnHost::NO_ANSWER)
}
