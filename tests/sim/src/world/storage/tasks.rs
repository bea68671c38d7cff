//! Executes the tasks of a host in the order of the real daemon (`hostd/src/storage`), whose code is all I/O.
//!
//! Results are only in the daemon's memory. After a crash, a task starts from the files: it has succeeded if all its targets
//! have their records, and writes them again otherwise. The real agent decides when a task gets the disks of a VM.

use crate::history::Scope;
use berth_control::leader::Reply;
use berth_control::ports::CallError;
use berth_host::agent::Agent;
use berth_model::storage::{
    CopiedDisk, CopyMethod, CopyMode, CopyTask, DiskLocation, JobResult, Progress, Provenance, SnapshotConsistency,
    Task, TaskStatus, Work,
};
use berth_model::{Bytes, Uid, VmUid};

use super::calls::broken_connection_error;
use super::data::{Content, NO_DATA_LOST};
use super::{File, FileKey};
use crate::bugs::InjectedBug;
use crate::tally::EventGroup;
use crate::world::host::HostEvent;
use crate::world::leader::Requester;
use crate::world::{Event, World};

/// How long a call waits for the end of its task, in milliseconds, as in the real daemon.
const ANSWER_TIMEOUT: u64 = 2000;
/// Pause before a task that lacks something tries again, in milliseconds.
const RETRY_DELAY: u64 = 300;

/// Duration of a backup at a site, in milliseconds. Many take longer than anything may wait for them.
const LONG_BACKUP: std::ops::Range<u64> = 2000..70_000;

type TaskReply = Reply<Result<TaskStatus, CallError>>;

#[derive(Debug)]
pub(crate) struct SimTask {
    /// The task as the leader has last sent it.
    task: Task,
    /// The copies that it is writing.
    copies: Vec<RunningCopy>,
    result: Option<JobResult>,
    /// The calls that wait for the result, oldest first.
    calls: Vec<(Requester, TaskReply)>,
}

#[derive(Debug)]
struct RunningCopy {
    source: Option<FileKey>,
    target: FileKey,
    /// What it has read at its start. None: it mirrors the disk of a guest, and so gets all writes until its end.
    content: Option<Content>,
}

impl SimTask {
    pub(super) fn writes(&self, file: &FileKey) -> bool {
        self.copies.iter().any(|copy| copy.target == *file)
    }
}

/// How an attempt ends.
pub(super) enum Attempt {
    Ended(JobResult),
    /// The next one follows after so many milliseconds.
    Continues(u64),
}

pub(super) fn failed(message: &str) -> Attempt {
    Attempt::Ended(JobResult::Failed { message: message.into() })
}

pub(super) fn provenance() -> Provenance {
    Provenance { method: CopyMethod::FullCopy, reason: "it is simulated".into() }
}

fn copied(copies: &[CopyTask]) -> Attempt {
    let disks = vec![CopiedDisk { provenance: provenance(), stored: Bytes::mib(1) }; copies.len()];
    Attempt::Ended(JobResult::Copied { disks, consistency: SnapshotConsistency::Offline })
}

impl World {
    pub(super) fn receive_task(&mut self, host: usize, task: Task, requester: Requester, reply: TaskReply) {
        let id = task.id;
        self.checker.record_event(format_args!("host {host} receives from controller {}: {task:?}", requester.member));
        let Some(entry) = self.hosts[host].tasks.get_mut(&id) else {
            let new = SimTask { task, copies: Vec::new(), result: None, calls: vec![(requester, reply)] };
            self.hosts[host].tasks.insert(id, new);
            self.schedule_on_host(host, 0, HostEvent::TaskContinues(id));
            return self.schedule_on_host(host, ANSWER_TIMEOUT, HostEvent::TaskAnswerDue(id));
        };
        let stops_copy = task.is_cancelled && !entry.task.is_cancelled && self.settings.scope == Scope::Site;
        entry.task = Task { is_cancelled: entry.task.is_cancelled || task.is_cancelled, ..task };
        if let Some(result) = entry.result.clone() {
            self.checker.count_event(EventGroup::Storage, "result repeated");
            return self.answer_task(host, requester, reply, TaskStatus::Ended(result));
        }
        entry.calls.push((requester, reply));
        if stops_copy {
            self.schedule_on_host(host, RETRY_DELAY, HostEvent::TaskContinues(id));
        }
        self.schedule_on_host(host, ANSWER_TIMEOUT, HostEvent::TaskAnswerDue(id));
    }

    pub(in crate::world) fn schedule_on_host(&mut self, host: usize, pause: u64, event: HostEvent) {
        let daemon_start = self.hosts[host].daemon_start_count;
        self.schedule_after(pause, Event::Host { host, daemon_start, event });
    }

    fn answer_task(&mut self, host: usize, requester: Requester, reply: TaskReply, status: TaskStatus) {
        let (pause, mut answer) = self.transmit_answer(host, status);
        if let (Err(error), Some(InjectedBug::NoAnswerIsFailure)) = (&answer, self.settings.injected_bug) {
            answer = Ok(TaskStatus::Ended(JobResult::Failed { message: error.to_string() }));
        }
        self.reply_after(pause, requester, reply, answer);
    }

    /// The oldest call has waited long enough.
    pub(in crate::world) fn task_answer_due(&mut self, host: usize, id: Uid) {
        if let Some(task) = self.hosts[host].tasks.get_mut(&id).filter(|task| !task.calls.is_empty()) {
            let (requester, reply) = task.calls.remove(0);
            self.answer_task(host, requester, reply, TaskStatus::Running(Progress::default()));
        }
    }

    /// The daemon has died. What its tasks have written so far stays.
    pub(in crate::world) fn forget_tasks(&mut self, host: usize) {
        self.storage.group.forget_tasks(host);
        for task in std::mem::take(&mut self.hosts[host].tasks).into_values() {
            if !task.copies.is_empty() {
                self.checker.count_event(EventGroup::Storage, "copy interrupted");
            }
            for (requester, reply) in task.calls {
                self.reply_after(1, requester, reply, Err(broken_connection_error()));
            }
        }
    }

    pub(in crate::world) fn continue_task(&mut self, host: usize, id: Uid) {
        let Some(entry) = self.hosts[host].tasks.get_mut(&id).filter(|entry| entry.result.is_none()) else { return };
        let (task, running) = (entry.task.clone(), std::mem::take(&mut entry.copies));
        let attempt = match &task.work {
            Work::Copy { vm, mode, copies } if running.is_empty() => self.start_copies(host, &task, *vm, *mode, copies),
            Work::Copy { vm, mode, copies } => self.end_copies(host, &task, (*vm, *mode), copies, &running),
            Work::Group { pool, boot, work } => self.work_on_group((host, id), pool, boot, work),
            Work::CopyPool(copy) if task.is_cancelled || !self.has_share(host, &copy.target.name) => {
                failed("the copy is not mounted")
            }
            Work::CopyPool(_) if !self.are_faults_over && self.side_rng.chance(90) => Attempt::Continues(RETRY_DELAY),
            Work::Delete(location) => self.delete_file(host, location),
            Work::Merge(merge) if !task.is_cancelled && !self.has_vm(host, &task, merge.vm) => {
                Attempt::Continues(RETRY_DELAY)
            }
            Work::Merge(merge) => self.merge_layers(host, merge, task.is_cancelled),
            Work::PoolImages { pool, work } => Attempt::Ended(self.work_on_pool_images(host, &pool.name, work)),
            Work::SaveFirmware { .. } if self.is_unlucky(host) => failed("libvirt does not answer"),
            Work::FetchImage { digest, from } => {
                let is_served = |source: &crate::world::host::Host| source.name == from.name && source.agent.is_some();
                if self.settings.scope == Scope::Site && !self.hosts.iter().any(is_served) {
                    failed("the host with the image does not answer")
                } else {
                    self.give_image(host, *digest);
                    Attempt::Ended(JobResult::Done)
                }
            }
            Work::SaveFirmware { .. } | Work::RemoveImages(_) | Work::Verify { .. } | Work::CopyPool(_) => {
                Attempt::Ended(JobResult::Done)
            }
            Work::Stream { .. } if task.is_cancelled => failed("it was cancelled"),
            Work::Stream { disks, .. } => self.fill_disks(host, disks),
            Work::Import { .. } | Work::Export(_) | Work::ReadFiles { .. } => {
                failed("there is no server and no client for that")
            }
        };
        match attempt {
            Attempt::Continues(pause) => self.schedule_on_host(host, pause, HostEvent::TaskContinues(id)),
            Attempt::Ended(result) => {
                self.checker.record_event(format_args!("task {id} on host {host} ends: {result:?}"));
                let entry = self.hosts[host].tasks.get_mut(&id).expect("only the end of the daemon removes a task");
                entry.result = Some(result.clone());
                for (requester, reply) in std::mem::take(&mut entry.calls) {
                    self.answer_task(host, requester, reply, TaskStatus::Ended(result.clone()));
                }
            }
        }
    }

    /// Whether an operation fails for a reason that the simulation does not model, such as a full pool.
    pub(super) fn is_unlucky(&mut self, host: usize) -> bool {
        self.has_random_failures()
            && self.side_rng.chance(if self.hosts[host].failing_step_faults > 0 { 40 } else { 5 })
    }

    /// Fills at most one, and only if a guest on this host has it open.
    fn fill_disks(&mut self, host: usize, disks: &[(DiskLocation, DiskLocation)]) -> Attempt {
        let mut files = disks.iter().map(|(disk, _)| FileKey::of(disk, host));
        let Some(file) = files.find(|file| self.storage.unfilled.contains_key(file)) else {
            return Attempt::Ended(JobResult::Done);
        };
        if self.storage.users_of(&file).any(|(on, ..)| on == host) && (self.are_faults_over || self.side_rng.chance(10))
        {
            let backup = self.storage.unfilled.remove(&file).expect("it was just found");
            self.checker.count_event(EventGroup::Storage, "disk filled from backup");
            if self.restored_at == 0 && !self.storage.files.contains_key(&FileKey::of(&backup, host)) {
                self.checker.record_violation(NO_DATA_LOST, format_args!("{file:?} has lost its backup"));
            }
        }
        Attempt::Continues(RETRY_DELAY)
    }

    fn delete_file(&mut self, host: usize, location: &DiskLocation) -> Attempt {
        let file = &FileKey::of(location, host);
        if !self.can_reach(host, file) || self.is_unlucky(host) {
            self.checker.count_event(EventGroup::Storage, "removal failed");
            return failed("the pool does not answer");
        }
        self.remove_file(file);
        self.remove_snapshots_of_tree(host, location);
        Attempt::Ended(JobResult::Done)
    }

    /// Whether the agent leaves the disks of this VM to the task.
    fn has_vm(&self, host: usize, task: &Task, vm: Option<VmUid>) -> bool {
        vm.is_none_or(|vm| {
            let jobs = self.hosts[host].agent.as_ref().map_or_default(Agent::storage_jobs);
            jobs.get(&vm) == Some(&task.id) && self.hosts[host].machine.is_reachable()
        })
    }

    fn start_copies(
        &mut self,
        host: usize,
        task: &Task,
        vm: Option<VmUid>,
        mode: CopyMode,
        copies: &[CopyTask],
    ) -> Attempt {
        let targets: Vec<_> = copies.iter().map(|copy| FileKey::of(&copy.target, host)).collect();
        if !targets.iter().all(|target| self.can_reach(host, target)) {
            // A guest may have switched to the target, so a move must not fail without knowing.
            let may_have_switched = mode == CopyMode::Move && matches!(copies, [copy] if copy.can_be_live());
            return if may_have_switched { Attempt::Continues(RETRY_DELAY) } else { failed("the pool is not mounted") };
        }
        if targets.iter().all(|target| self.storage.files.get(target).is_some_and(|file| file.has_record)) {
            self.checker.count_event(EventGroup::Storage, "result found on disk");
            return copied(copies);
        }
        if task.is_cancelled {
            return failed("it was cancelled");
        }
        if !self.has_vm(host, task, vm) {
            self.checker.count_event(EventGroup::Storage, "task waits for VM");
            return Attempt::Continues(RETRY_DELAY);
        }
        if !copies.iter().all(|copy| self.can_map(&copy.target)) {
            return failed("its volume is retired");
        }
        let mut running = Vec::new();
        for (copy, target) in copies.iter().zip(targets) {
            match self.read_source(host, vm, copy) {
                Ok((source, content)) => running.push(RunningCopy { source, target, content }),
                Err(attempt) => return attempt,
            }
        }
        if mode == CopyMode::Move && running.len() > 1 && running.iter().any(|copy| copy.content.is_none()) {
            return failed("the VM is running");
        }
        for (copy, RunningCopy { source, target, .. }) in copies.iter().zip(&running) {
            if self.restored_at == 0 && source.as_ref().is_some_and(|source| self.storage.unfilled.contains_key(source))
            {
                self.checker.record_violation(NO_DATA_LOST, format_args!("{source:?} is copied before it is filled"));
            }
            self.storage
                .unfilled
                .extend(copy.source.clone().filter(|_| copy.options.is_instant).map(|backup| (target.clone(), backup)));
            self.check_only_writer(target, format_args!("task {} on host {host}", task.id));
            self.storage
                .files
                .insert(target.clone(), File { owner: copy.owner, image: copy.target.file.image, ..File::default() });
        }
        self.hosts[host].tasks.get_mut(&task.id).expect("it is running").copies = running;
        let is_backup = copies.iter().any(|copy| copy.target.file.series.is_some());
        if is_backup && self.settings.scope == Scope::Site && !self.are_faults_over {
            return Attempt::Continues(self.side_rng.within(LONG_BACKUP));
        }
        let slowdown = if self.hosts[host].slow_disk_faults > 0 { 4 } else { 1 };
        Attempt::Continues(slowdown * self.side_rng.within(20..3000))
    }

    /// The source of a copy, and its content unless the guest of `vm` has it open.
    fn read_source(
        &mut self,
        host: usize,
        vm: Option<VmUid>,
        copy: &CopyTask,
    ) -> Result<(Option<FileKey>, Option<Content>), Attempt> {
        let Some(location) = &copy.source else { return Ok((None, Some(Content::default()))) };
        let owner = location.file.host.filter(|_| copy.from.is_some()).map_or(host, |uid| self.host_by_uid[&uid]);
        if self.hosts[owner].agent.is_none() {
            return Err(Attempt::Continues(RETRY_DELAY));
        }
        let source = FileKey::of(location, owner);
        if owner != host {
            self.checker.count_event(EventGroup::Storage, "read from other host");
        }
        if self.storage.users_of(&source).any(|(on, user, _)| on == host && Some(user) == vm) {
            return Ok((Some(source), None));
        }
        match self.storage.files.get(&source) {
            _ if !self.can_reach(host, &source) => Err(failed("the pool is not mounted")),
            Some(file) if file.is_damaged => Err(failed("the backup is damaged")),
            Some(file) => Ok((Some(source), Some(file.content))),
            None if location.file.is_created_on_use => Ok((Some(source), Some(Content::default()))),
            None => Err(failed("the source is missing")),
        }
    }

    fn end_copies(
        &mut self,
        host: usize,
        task: &Task,
        (vm, mode): (Option<VmUid>, CopyMode),
        copies: &[CopyTask],
        running: &[RunningCopy],
    ) -> Attempt {
        let mirrored = || running.iter().filter(|copy| copy.content.is_none()).filter_map(|copy| copy.source.as_ref());
        let has_guest_stopped = mirrored().any(|source| self.storage.users_of(source).next().is_none());
        // The leader has the target of a job removed that it has given up.
        let is_target_gone = running.iter().any(|copy| !self.storage.files.contains_key(&copy.target));
        let has_failed = task.is_cancelled
            || is_target_gone
            || self.is_unlucky(host)
            || !has_guest_stopped
                && copies
                    .iter()
                    .zip(running)
                    .any(|(copy, running)| self.add_to_tree(copy, running.source.as_ref(), &running.target).is_err());
        if has_failed || has_guest_stopped {
            for copy in running {
                self.remove_file(&copy.target);
            }
            return if has_failed { failed("it was cancelled, or the pool is full") } else { Attempt::Continues(1) };
        }
        for RunningCopy { source, target, content } in running {
            let current = source.as_ref().and_then(|source| self.storage.files.get(source)).map(|file| file.content);
            let file = self.storage.files.get_mut(target).expect("no target is gone");
            (file.content, file.has_record) = (content.or(current).unwrap_or_default(), true);
            let Some(vm) = vm.filter(|_| content.is_none()) else { continue };
            self.checker
                .count_event(EventGroup::Storage, if mode == CopyMode::Move { "live move" } else { "live copy" });
            let disks = self.storage.open_disks.get_mut(&(host, vm)).into_iter().flat_map(|disks| disks.values_mut());
            for disk in disks.filter(|disk| mode == CopyMode::Move && Some(&disk.file) == source.as_ref()) {
                disk.file = target.clone();
            }
        }
        copied(copies)
    }
}
