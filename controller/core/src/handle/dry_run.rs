//! Dry runs of several requests: a [`Control`] whose log is a private copy of the state.
//!
//! The requests take the same way as real ones, so no check exists twice, and each sees what those before it did.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use berth_model::access::Right;
use berth_model::host::StoragePool;
use berth_model::image::{ImageSpec, Sha256Digest};
use berth_model::storage::{
    CopiedDisk, CopyMethod, ImportedImage, Job, JobAction, JobResult, Pool, PoolCapabilities, PoolOnHost, Provenance,
    SnapshotConsistency,
};
use berth_model::vm::VmSpec;
use berth_model::{Actor, Bytes};
use berth_planner::PlannerIndex;
use berth_state::apply::apply;
use berth_state::storage::StorageCommand;
use berth_state::{Batch, Body, Cluster, CommandAnswer};
use tokio::sync::watch;

use super::vm_plan::may_use_secret;
use super::{Control, PlannedVm, RequiredRight};
use crate::admit::CreateVm;
use crate::error::Error;
use crate::ports::{Consensus, ConsensusError, Leadership};
use crate::publish::Publisher;
use crate::reconcile;

/// Stands for an image that is not downloaded. It is so small that every disk can hold it.
const UNKNOWN_IMAGE: ImageSpec = ImageSpec { sha256: Sha256Digest([0; 32]), virtual_size: Bytes::mib(1) };

/// Cheap to clone; the clones share the copy.
#[derive(Clone)]
pub struct DryRun {
    control: Control,
    log: Arc<PrivateLog>,
    planner_index: Arc<Mutex<PlannerIndex>>,
}

impl std::fmt::Debug for DryRun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DryRun").finish_non_exhaustive()
    }
}

struct PrivateLog {
    state: Mutex<Cluster>,
    publisher: Publisher,
    /// Only asked about its members.
    real: Arc<dyn Consensus>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl PrivateLog {
    fn change<T>(&self, change: impl FnOnce(&mut Cluster) -> T) -> T {
        let mut state = lock(&self.state);
        let result = change(&mut state);
        self.publisher.publish_snapshot(&state);
        result
    }
}

#[async_trait]
impl Consensus for PrivateLog {
    async fn propose(&self, batch: &Batch) -> Result<Vec<CommandAnswer>, ConsensusError> {
        Ok(self.change(|state| {
            let answers = apply(state, batch).0;
            let yielding = state.running_jobs().filter(|job| !job.gave_way_to.is_empty());
            let ends = yielding.filter_map(|job| crate::storage::assumed_end(job)).collect::<Vec<_>>();
            if !ends.is_empty() {
                apply(state, &reconcile::build_leader_batch(ends, batch.proposed_at));
            }
            answers
        }))
    }

    async fn propose_as_leader(&self, batch: &Batch) -> Result<Vec<CommandAnswer>, ConsensusError> {
        self.propose(batch).await
    }

    async fn read_barrier(&self) -> Result<(), ConsensusError> {
        Ok(())
    }

    fn controller_addresses(&self) -> Vec<String> {
        self.real.controller_addresses()
    }

    fn controller_ips(&self) -> Vec<IpAddr> {
        self.real.controller_ips()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.real.leadership()
    }
}

impl Control {
    pub fn dry_run(&self, view: &Cluster) -> DryRun {
        let (publisher, readers) = Publisher::new();
        publisher.publish_snapshot(view);
        let log =
            Arc::new(PrivateLog { state: Mutex::new(view.clone()), publisher, real: Arc::clone(&self.consensus) });
        let control = Self { consensus: Arc::clone(&log) as _, state_readers: readers, ..self.clone() };
        DryRun { control, log, planner_index: Arc::default() }
    }
}

impl DryRun {
    /// Its changes go to the copy.
    pub const fn control(&self) -> &Control {
        &self.control
    }

    /// Creates a VM and places it. On a large cluster this takes long, so callers run it on a thread of its own.
    pub fn create_vm(&self, actor: &Actor, request: &CreateVm) -> Result<PlannedVm, Error> {
        self.log.change(|state| {
            RequiredRight::InProject(Right::VmCreate, &request.project).check(state, actor)?;
            may_use_secret(state, actor, request)?;
            self.control.plan_vm(state, &mut lock(&self.planner_index), actor, request)
        })
    }

    /// Lets the jobs and the checks of pools that began since `before` succeed, because later requests may need their
    /// results. Returns what was assumed instead of checked.
    pub fn assume_hosts_succeed(&self, before: &Cluster) -> Vec<String> {
        let view = self.control.applied_state();
        let (mut commands, mut unchecked) = (Vec::<Body>::new(), Vec::new());
        for job in view.running_jobs() {
            let is_new = !before.storage.jobs.contains_key(&job.meta.uid);
            let result = match &job.action {
                JobAction::Import { image, .. } if is_new => {
                    unchecked.push(format!("the download of image {image}, and whether disks are large enough for it"));
                    assumed_import()
                }
                JobAction::Fill { .. } if is_new => assumed_copy(job),
                _ => continue,
            };
            let finish = job.host.map(|host| StorageCommand::FinishJob { job: job.meta.uid, host, result });
            commands.extend(finish.map(Body::from));
        }
        for pool in view.pools().filter(|pool| before.pool(&pool.meta.name).is_none()) {
            unchecked.push(format!("whether hosts can use pool {}, and its space", pool.meta.name));
            for host in view.hosts.values().filter(|host| view.runs_tasks(host)) {
                let mut pools = view.storage.pools_on_hosts.get(&host.uid()).map_or_default(|stored| stored.to_vec());
                pools.push((pool.meta.uid, assumed_pool(pool)));
                commands.push(StorageCommand::NotePools { host: host.uid(), pools }.into());
            }
        }
        let batch = reconcile::build_leader_batch(commands, self.control.now());
        self.log.change(|state| drop(apply(state, &batch)));
        unchecked
    }
}

fn assumed_import() -> JobResult {
    JobResult::Imported(ImportedImage {
        spec: UNKNOWN_IMAGE,
        source_sha256: UNKNOWN_IMAGE.sha256,
        source_size: UNKNOWN_IMAGE.virtual_size,
        source_format: String::new(),
    })
}

pub(super) fn assumed_copy(job: &Job) -> JobResult {
    let provenance = Provenance { method: CopyMethod::FullCopy, reason: String::new() };
    let disks = vec![CopiedDisk { provenance, stored: Bytes(0) }; job.copies.len()];
    JobResult::Copied { disks, consistency: SnapshotConsistency::Offline }
}

/// A pool that does not tell its capacity takes every disk.
fn assumed_pool(pool: &Pool) -> PoolOnHost {
    let luns = pool.spec.kind.luns();
    let devices = luns.iter().map(|lun| (lun.clone(), VmSpec::MAX_DISK_SIZE)).collect();
    PoolOnHost::Ready { space: StoragePool::default(), capabilities: PoolCapabilities::default(), devices }
}
