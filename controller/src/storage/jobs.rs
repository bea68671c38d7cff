//! Sends the task of each running job to its host until it has a result, and commits that result.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_control::storage::{backups_to_check, firmware_task, job_task, limit_result};
use berth_control::{Consistency, Control};
use berth_model::host::Host;
use berth_model::storage::{DiskLocation, Job, JobAction, JobResult, SnapshotConsistency, Task, TaskStatus, Work};
use berth_model::{HostUid, Uid};
use berth_pki::ticket::Right;
use berth_state::Cluster;
use berth_state::storage::StorageCommand;
use tokio::time::sleep;
use tonic::Status;

use super::{RETRY_DELAY, StorageHosts, Workers, fresh_uid, next_change, update_marks};

/// Pause before the removal of a file is tried again. Its job never fails, or the space would be lost.
const DELETE_RETRY_DELAY: Duration = Duration::from_secs(5);

pub(super) async fn run(control: Control, hosts: StorageHosts) {
    let (mut states, mut workers) = (control.state_changes(), Workers(BTreeMap::new()));
    loop {
        let view = states.borrow_and_update().clone();
        let has_host =
            |job: &Job| job.host.is_none_or(|host| view.hosts.get(&host).is_some_and(|host| view.runs_tasks(host)));
        let jobs = view.running_jobs().filter(|job| has_host(job)).map(|job| job.meta.uid);
        workers.ensure(jobs, |job| JobRunner::new(&control, &hosts).run(job));
        next_change(&mut states).await;
    }
}

/// Works on one job.
struct JobRunner {
    control: Control,
    hosts: StorageHosts,
    is_firmware_saved: bool,
    /// Replaces the ID of the task after a failed removal, because the host remembers the result.
    retry_id: Option<Uid>,
    /// What the host was still working on at the last call.
    unfinished: Option<(HostUid, Task)>,
}

impl JobRunner {
    fn new(control: &Control, hosts: &StorageHosts) -> Self {
        Self {
            control: control.clone(),
            hosts: hosts.clone(),
            is_firmware_saved: false,
            retry_id: None,
            unfinished: None,
        }
    }

    async fn run(mut self, uid: Uid) {
        let mut last_error = String::new();
        loop {
            // Linearizable, so that a replaced leader does not send the task of a job that has ended.
            let Ok(view) = self.control.view(Consistency::Linearizable).await else { return sleep(RETRY_DELAY).await };
            let Some(job) = view.storage.jobs.get(&uid).filter(|job| job.is_running()) else {
                return self.cancel_download(&view).await;
            };
            if let Err(error) = self.advance(&view, job).await {
                let error =
                    error.downcast_ref::<Status>().map_or_else(|| error.to_string(), |status| status.message().into());
                if error != last_error {
                    tracing::warn!(job = %uid, "the job to {} waits: {error}", job.description);
                }
                last_error = error;
                sleep(if self.retry_id.is_some() { DELETE_RETRY_DELAY } else { RETRY_DELAY }).await;
            }
        }
    }

    /// Makes the next call.
    async fn advance(&mut self, view: &Cluster, job: &Job) -> anyhow::Result<()> {
        let peer = |reader: &Host, owner: &Host, disk: &DiskLocation| {
            self.hosts.peer(reader, owner, Right::ReadDisk, format!("{}/{}", disk.pool.uid, disk.file.id))
        };
        let Some((host, work)) = job_task(view, job, peer) else {
            sleep(RETRY_DELAY).await;
            return Ok(());
        };
        if let Some((old_host, save)) = firmware_task(view, job).filter(|_| !self.is_firmware_saved) {
            // The copy may be running since an earlier leader, so a failure here cannot end the job.
            if let JobResult::Failed { message } = self.hosts.complete(old_host, || Some(save.clone())).await? {
                anyhow::bail!(message);
            }
            self.is_firmware_saved = true;
        }
        let result = if matches!(&work, Work::Copy { copies, .. } if copies.is_empty()) {
            JobResult::Copied { disks: Vec::new(), consistency: SnapshotConsistency::Offline }
        } else {
            // Without its secret, the task fails on the host with the answer of the server.
            let secret = self.control.secret_of_job(view, job).unwrap_or_default();
            let task = Task {
                id: self.retry_id.unwrap_or_else(|| job.task_id()),
                work,
                secret,
                is_cancelled: job.is_cancelled,
            };
            let (_, task) = self.unfinished.insert((host.uid(), task));
            let TaskStatus::Ended(result) = self.hosts.run_task(host, task).await? else { return Ok(()) };
            self.unfinished = None;
            limit_result(job, result)
        };
        if let JobResult::Failed { message } = &result {
            if matches!(job.action, JobAction::Delete { .. }) {
                self.retry_id = Some(fresh_uid());
                anyhow::bail!(message.clone());
            }
            tracing::warn!(job = %job.meta.uid, "the job to {} failed: {message}", job.description);
        }
        // Before the job ends, so that whoever waits for it sees the marks, and a new leader checks again.
        for file in backups_to_check(view, job, &result) {
            update_marks(&self.control, &self.hosts, host, &job.meta.project, file).await;
        }
        Ok(self
            .control
            .record_storage(StorageCommand::FinishJob { job: job.meta.uid, host: host.uid(), result })
            .await?)
    }

    /// An import ends in the state at once. Its download is stopped afterwards, unless another import shares it.
    async fn cancel_download(self, view: &Cluster) {
        if let Some((host, task @ Task { work: Work::Import { .. }, .. })) = self.unfinished
            && let Some(host) = view.hosts.get(&host)
            && view.running_jobs().all(|job| job.task_id() != task.id)
        {
            drop(self.hosts.run_task(host, &Task { is_cancelled: true, ..task }).await);
        }
    }
}
