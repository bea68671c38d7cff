//! The duty that sends the task of each running job to its host until it has a result, and commits that result.
//!
//! A job waits for one thing at a time: a read, a call, a proposal or a timer. Every call follows a linearizable read, so
//! that a replaced leader does not send the task of a job that has ended. All jobs that are ready share that read.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::host::Host;
use berth_model::storage::{
    BackupAction, DiskFile, DiskLocation, GroupChange, Job, JobAction, JobResult, SnapshotConsistency, Task,
    TaskStatus, Work,
};
use berth_model::{HostUid, Millis, Uid};
use berth_state::Body;
use berth_state::restore::may_be_complete_in_original;
use berth_state::storage::StorageCommand;

use super::duty::{Duty, Step, check_accepted};
use super::request::{HostCall, Proposed};
use crate::ports::{CallError, Readable};
use crate::storage::{
    DamageCheck, access_of_job, backups_to_check, firmware_task, job_task, limit_result, limit_text, secret_of_job,
};
use crate::{backups, reconcile};

/// Pause after a call that failed, and while a job waits for a host or for another job.
const RETRY_DELAY: Millis = Millis(500);
/// Pause before a removal or a stream is tried again. Their jobs never fail, or space or data would be lost.
const NEW_TASK_DELAY: Millis = Millis::seconds(5);
/// With more jobs, each adds [`PAUSE_PER_JOB`] between the calls for those that have not begun. That limits the calls per second.
const UNPACED_JOBS: usize = 100;
const PAUSE_PER_JOB: Millis = Millis(10);
/// Attempts to store the description of a backup. They outlast the restart of a daemon.
const MAX_DESCRIBE_ATTEMPTS: u32 = 120;

#[derive(Default)]
pub(super) struct Jobs {
    runners: BTreeMap<Uid, Runner>,
    /// The jobs that wait for the next read. One that is in flight may have started before they got ready.
    ready: Vec<Uid>,
    is_reading: bool,
}

pub(super) enum Event {
    /// The read for these jobs has ended.
    Read {
        jobs: Vec<Uid>,
        has_succeeded: bool,
    },
    Job(Uid, JobEvent),
}

pub(super) enum JobEvent {
    /// The job has nothing to wait for any more.
    Ready,
    FirmwareAnswer(Result<TaskStatus, CallError>),
    TaskAnswer(HostUid, Result<TaskStatus, CallError>),
    DamageAnswer(Box<DamageCheck>, Result<BTreeMap<Uid, String>, CallError>),
    Described(Result<(), CallError>),
    FinishProposed(Proposed),
}

/// Why a job gets no further at present. None of these ends it, because its host may have done a part of the work.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
enum Setback {
    #[error("{0}")]
    NoAnswer(CallError),
    /// The copy may be running since an earlier leader.
    #[error("{0}")]
    FirmwareNotSaved(String),
    #[error("{0}")]
    TaskFailed(String),
    #[error("{0}")]
    NotCommitted(String),
}

/// What the leader remembers about one job. A new leader starts without it, and repeats calls.
#[derive(Default)]
struct Runner {
    firmware: Firmware,
    /// Replaces the ID of the task after a failed removal or stream, because the host remembers the result.
    retry_id: Option<Uid>,
    /// The download, verification or stream that the host was still working on at the last call.
    download: Option<(HostUid, Task)>,
    ending: Option<Ending>,
    /// To log a setback that repeats only once.
    last_setback: Option<Setback>,
}

/// The UEFI and TPM state of a VM that is moved.
#[derive(Clone, Copy, Default)]
enum Firmware {
    #[default]
    Unsaved,
    /// By the task with this ID.
    Saving(Uid),
    Saved,
}

/// A result that is not committed yet. Damaged backups are marked first, so that whoever waits for the job sees the marks,
/// and a new leader checks again.
struct Ending {
    host: HostUid,
    result: JobResult,
    unchecked_backups: Vec<DiskFile>,
    unproposed_marks: Vec<Body>,
    /// Those that are left to store the description of a new backup; 0 once it is stored.
    describe_attempts: u32,
}

impl Ending {
    /// Fails if the call is to be repeated (invariant: A backup pool describes itself).
    fn note_description(&mut self, answer: Result<(), CallError>) -> Result<(), CallError> {
        match answer {
            // The backups of a host of release 0.2 get their descriptions later, through another host.
            Ok(()) | Err(CallError::Unsupported(_)) => {}
            Err(error) if self.describe_attempts > 1 => {
                self.describe_attempts -= 1;
                return Err(error);
            }
            Err(error) => {
                let mut message = format!("the description of the backup cannot be stored: {error}");
                limit_text(&mut message);
                self.result = JobResult::Failed { message };
            }
        }
        self.describe_attempts = 0;
        Ok(())
    }
}

impl Duty for Jobs {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        let has_host =
            |job: &Job| job.host.is_none_or(|host| view.hosts.get(&host).is_some_and(|host| view.runs_tasks(host)));
        let awaiting_volumes: BTreeSet<Uid> =
            view.pools().flat_map(|pool| &pool.group.changes).filter_map(GroupChange::job).collect();
        let has_volumes = |job: &Job| job.is_cancelled || !awaiting_volumes.contains(&job.meta.uid);
        for job in view.running_jobs().filter(|job| has_host(job) && has_volumes(job)) {
            self.runners.entry(job.meta.uid).or_insert_with(|| {
                self.ready.push(job.meta.uid);
                Runner::default()
            });
        }
        self.read_for_ready_jobs(step);
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Read { jobs, has_succeeded } => {
                self.is_reading = false;
                for uid in jobs {
                    if has_succeeded {
                        self.advance(uid, step);
                    } else {
                        step.after(RETRY_DELAY, Event::Job(uid, JobEvent::Ready));
                    }
                }
            }
            Event::Job(uid, JobEvent::TaskAnswer(_, Ok(TaskStatus::Running(progress))))
                if progress.done.0 == 0 && self.runners.len() > UNPACED_JOBS =>
            {
                let pause = Millis(PAUSE_PER_JOB.0 * (self.runners.len() - UNPACED_JOBS).min(2000) as u64);
                step.after(pause, Event::Job(uid, JobEvent::Ready));
            }
            Event::Job(uid, event) => {
                let is_ready = match (self.runners.get_mut(&uid), running_job(step, uid)) {
                    (Some(runner), Some(job)) => runner.handle(job, event, step),
                    _ => true,
                };
                self.ready.extend(is_ready.then_some(uid));
            }
        }
        self.read_for_ready_jobs(step);
    }
}

fn running_job<'a>(step: &Step<'a, Event>, uid: Uid) -> Option<&'a Job> {
    step.view.storage.jobs.get(&uid).map(AsRef::as_ref).filter(|job| job.is_running())
}

impl Jobs {
    fn read_for_ready_jobs(&mut self, step: &mut Step<'_, Event>) {
        if !self.is_reading && !self.ready.is_empty() {
            self.is_reading = true;
            let jobs = std::mem::take(&mut self.ready);
            step.read(|result| Event::Read { jobs, has_succeeded: result.is_ok() });
        }
    }

    /// Needs a linearizable view.
    fn advance(&mut self, uid: Uid, step: &mut Step<'_, Event>) {
        let (view, Some(runner)) = (step.view, self.runners.get_mut(&uid)) else { return };
        if let Some(job) = running_job(step, uid) {
            return runner.advance(job, step);
        }
        // These end in the state without their hosts. The task is stopped afterwards, unless another job shares it.
        if let Some((host, task)) = runner.download.take()
            && let Some(host) = view.hosts.get(&host)
            && view.running_jobs().all(|job| job.task_id() != task.id)
        {
            step.run_task(host, Task { is_cancelled: true, ..task }, move |_| Event::Job(uid, JobEvent::Ready));
        } else {
            self.runners.remove(&uid);
        }
    }
}

impl Runner {
    /// Makes the next request.
    fn advance(&mut self, job: &Job, step: &mut Step<'_, Event>) {
        if let Some(ending) = self.ending.take() {
            return self.continue_ending(job, ending, step);
        }
        let (view, services, uid) = (step.view, step.services, job.meta.uid);
        let permit =
            |reader: &Host, owner: &Host, disk: &DiskLocation| services.permit(reader, owner, Readable::Disk(disk));
        let Some((host, work)) = job_task(view, job, permit) else {
            return step.after(RETRY_DELAY, Event::Job(uid, JobEvent::Ready));
        };
        if !matches!(self.firmware, Firmware::Saved)
            && let Some((old_host, work)) = firmware_task(view, job)
        {
            let id = if let Firmware::Saving(id) = self.firmware { id } else { step.fresh_uid() };
            self.firmware = Firmware::Saving(id);
            let task = Task::new(id, work);
            return step.run_task(old_host, task, move |answer| Event::Job(uid, JobEvent::FirmwareAnswer(answer)));
        }
        let host_uid = host.uid();
        if matches!(&work, Work::Copy { copies, .. } if copies.is_empty()) {
            let result = JobResult::Copied { disks: Vec::new(), consistency: SnapshotConsistency::Offline };
            return finish(job, host_uid, result, step);
        }
        if matches!(&job.action, JobAction::Delete { file } if may_be_complete_in_original(view, file)) {
            tracing::warn!(job = %uid, "the job to {} leaves it, because it may be in use", job.description);
            return finish(job, host_uid, JobResult::Done, step);
        }
        // Without its secret, the task fails on the host with the answer of the server.
        let secret = secret_of_job(view, services.seal(), job).unwrap_or_default();
        let id = self.retry_id.unwrap_or_else(|| job.task_id());
        let task = Task {
            id,
            work,
            secret,
            access: access_of_job(view, services.seal(), job),
            is_cancelled: job.is_cancelled,
        };
        self.download = matches!(task.work, Work::Import { .. } | Work::Verify { .. } | Work::Stream { .. })
            .then(|| (host_uid, task.clone()));
        step.run_task(host, task, move |answer| Event::Job(uid, JobEvent::TaskAnswer(host_uid, answer)));
    }

    /// Returns whether the job is ready for the next read. Otherwise it waits for another event.
    fn handle(&mut self, job: &Job, event: JobEvent, step: &mut Step<'_, Event>) -> bool {
        let setback = match event {
            // A host answers after two seconds at the earliest while a task runs, so there is no need for a pause.
            JobEvent::Ready
            | JobEvent::FirmwareAnswer(Ok(TaskStatus::Running(_)))
            | JobEvent::TaskAnswer(_, Ok(TaskStatus::Running(_))) => return true,
            JobEvent::FirmwareAnswer(Ok(TaskStatus::Ended(JobResult::Failed { message }))) => {
                self.firmware = Firmware::Unsaved;
                Setback::FirmwareNotSaved(message)
            }
            JobEvent::FirmwareAnswer(Ok(TaskStatus::Ended(_))) => {
                self.firmware = Firmware::Saved;
                return true;
            }
            JobEvent::FirmwareAnswer(Err(error)) | JobEvent::TaskAnswer(_, Err(error)) => Setback::NoAnswer(error),
            JobEvent::TaskAnswer(host, Ok(TaskStatus::Ended(result))) => match limit_result(job, result) {
                JobResult::Failed { message } if matches!(job.action, JobAction::Delete { .. }) => {
                    self.retry_id = Some(step.fresh_uid());
                    Setback::TaskFailed(message)
                }
                // A stream cannot fail, but its host remembers a cancellation that a restore of the cluster has undone.
                JobResult::Failed { message } if job.is_stream() => {
                    if !job.is_cancelled {
                        self.retry_id = Some(next_task_id(self.retry_id.unwrap_or_else(|| job.task_id())));
                    }
                    Setback::TaskFailed(message)
                }
                result => return self.start_ending(job, host, result, step),
            },
            JobEvent::DamageAnswer(check, answer) => {
                if let Some(ending) = &mut self.ending {
                    ending.unproposed_marks = check.marks(answer);
                }
                return true;
            }
            JobEvent::Described(answer) => match self.ending.as_mut().map(|ending| ending.note_description(answer)) {
                Some(Err(error)) => Setback::NoAnswer(error),
                Some(Ok(())) | None => return true,
            },
            JobEvent::FinishProposed(result) => match check_accepted(result) {
                Ok(()) => return true,
                Err(error) => Setback::NotCommitted(error.to_string()),
            },
        };
        if self.last_setback.as_ref() != Some(&setback) {
            tracing::warn!(job = %job.meta.uid, "the job to {} waits: {setback}", job.description);
        }
        self.last_setback = Some(setback);
        let delay = if self.retry_id.is_some() { NEW_TASK_DELAY } else { RETRY_DELAY };
        step.after(delay, Event::Job(job.meta.uid, JobEvent::Ready));
        false
    }

    /// Returns whether the job is ready for the next read.
    fn start_ending(&mut self, job: &Job, host: HostUid, result: JobResult, step: &mut Step<'_, Event>) -> bool {
        self.download = None;
        if let JobResult::Failed { message } = &result {
            tracing::warn!(job = %job.meta.uid, "the job to {} failed: {message}", job.description);
        }
        let unchecked_backups = backups_to_check(step.view, job, &result);
        if unchecked_backups.is_empty() {
            finish(job, host, result, step);
            return false;
        }
        self.ending = Some(Ending {
            host,
            result,
            unchecked_backups,
            unproposed_marks: Vec::new(),
            describe_attempts: MAX_DESCRIBE_ATTEMPTS,
        });
        true
    }

    /// A check or a mark that fails is skipped: the pool keeps what is known, and the next backup of the volume asks again.
    fn continue_ending(&mut self, job: &Job, mut ending: Ending, step: &mut Step<'_, Event>) {
        let (view, uid) = (step.view, job.meta.uid);
        if ending.describe_attempts > 0
            && let Some(backup) = backups::written_by(view, job, &ending.result)
            && let Some(pool) = backup.backup_pool()
        {
            let (host, action) =
                (ending.host, BackupAction::Describe(backups::describe(view, step.services.seal(), &backup)));
            self.ending = Some(ending);
            return step.call_backup_pool(host, pool, action, move |answer| {
                Event::Job(uid, JobEvent::Described(answer.map(drop)))
            });
        }
        if let Some(marks) = reconcile::next_proposal(&mut ending.unproposed_marks) {
            self.ending = Some(ending);
            return step.propose(marks, move |_| Event::Job(uid, JobEvent::Ready));
        }
        while let Some(file) = ending.unchecked_backups.pop() {
            let Some(host) = view.hosts.get(&ending.host) else { break };
            let Some((check, request)) = DamageCheck::new(view, step.services.seal(), &job.meta.project, &file) else {
                continue;
            };
            self.ending = Some(ending);
            let reply = step.reply(move |answer| Event::Job(uid, JobEvent::DamageAnswer(Box::new(check), answer)));
            return step.call(host, HostCall::CheckBackups(Box::new(request), reply));
        }
        finish(job, ending.host, ending.result, step);
    }
}

/// The same for every leader, so that a host never works on two tasks for one stream.
fn next_task_id(failed: Uid) -> Uid {
    Uid::from_bits(failed.to_bits().unwrap_or_default() + 1)
}

fn finish(job: &Job, host: HostUid, result: JobResult, step: &mut Step<'_, Event>) {
    let job = job.meta.uid;
    let command = StorageCommand::FinishJob { job, host, result };
    step.propose(vec![command.into()], move |result| Event::Job(job, JobEvent::FinishProposed(result)));
}
