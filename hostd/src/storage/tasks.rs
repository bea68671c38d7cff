//! Runs the tasks that controllers send, each once, and remembers their results.
//!
//! A task is a series of attempts, each of which starts from what is on disk. One that lacks something, such as an image or
//! the rest of an upload, ends with `Outcome::Waiting` and gives up its slot. So waiting takes no thread, and the code that
//! continues after a crash is the code that runs every day.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use std::{fmt, io};

use berth_backup::SuspectChunks;
use berth_hoststorage::StorageError;
use berth_hoststorage::directory::Directory;
use berth_hoststorage::monitor::Monitor;
use berth_model::image::Sha256Digest;
use berth_model::storage::{JobResult, PoolImageWork, PoolRef, Progress, Task, TaskStatus, Work};
use berth_model::{Uid, VmUid};
use berth_pki::Credentials;
use berth_proto::v1;
use prost::Message as _;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::files::OpenBackups;
use super::images::UploadState;
use super::outcome::{Outcome, Result};
use super::probe::LastProbe;
use super::servers::Servers;
use super::stream::StreamState;
use super::{HostStorage, lock};
use crate::config::Config;

/// How long a request waits for the end of its task.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// First and longest pause between two attempts.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));
/// A task that no controller has asked for during this time is forgotten, unless it is at work.
const TASK_LIFETIME: Duration = Duration::from_secs(3600);
/// How long the files of forgotten tasks are kept.
const FILE_LIFETIME: Duration = Duration::from_hours(24);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// Each takes about a kilobyte. Further ones start when their request is repeated later.
const MAX_TASKS: usize = 50_000;
/// Followed by the ID of the task, in the names of work directories and stored results.
const FILE_PREFIX: &str = ".task-";
const QUEUED: &str = "queued";

/// Schedules the thaw of a guest after a time, or with `None` cancels that.
pub type ThawScheduler = Box<dyn Fn(VmUid, Option<Duration>) -> io::Result<()> + Send + Sync>;

/// What tasks need from the daemon.
#[derive(Debug)]
pub struct Dependencies {
    pub storage: Arc<HostStorage>,
    pub config: Config,
    /// See [`berth_host::agent::Agent::storage_jobs`].
    pub jobs: watch::Receiver<BTreeMap<VmUid, Uid>>,
}

/// The tasks of this host.
pub struct Tasks {
    pub(crate) storage: Arc<HostStorage>,
    pub(crate) config: Config,
    pub(super) jobs: watch::Receiver<BTreeMap<VmUid, Uid>>,
    pub(super) credentials: Credentials,
    pub(super) schedule_thaw: ThawScheduler,
    pub(super) known_pools: Mutex<HashMap<Uid, (PoolRef, LastProbe)>>,
    pub(super) suspect_chunks: SuspectChunks,
    pub(super) open_backups: OpenBackups,
    pub(super) servers: Servers,
    /// Held by whoever works on the guest of a VM, or on the copy of a pool, which has its UID here.
    pub(super) guest_locks: Mutex<HashMap<VmUid, Arc<Mutex<()>>>>,
    /// When the bandwidth limit allows the next bytes to another host.
    pub(super) next_transfer: Mutex<Instant>,
    pub(super) entries: Mutex<HashMap<Uid, Arc<Entry>>>,
    /// Limit how many tasks of each [`Queue`] work at the same time.
    slots: [Semaphore; 11],
}

impl fmt::Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tasks").finish_non_exhaustive()
    }
}

/// Tasks wait only for others of their kind, so that a long import or backup does not delay the creation of an overlay.
enum Queue {
    Imports,
    Fetches,
    Copies,
    Backups,
    Verifications,
    Merges,
    PoolImages,
    PoolCopies,
    Files,
    /// Without a limit, because guests or other hosts wait for them.
    Streams,
    Quick,
}

impl Queue {
    fn of(work: &Work) -> Self {
        match work {
            Work::Import { .. } => Self::Imports,
            Work::FetchImage { .. } | Work::PoolImages { work: PoolImageWork::Fetch(_), .. } => Self::Fetches,
            Work::PoolImages { .. } => Self::PoolImages,
            Work::Copy { copies, .. } if copies.iter().any(|copy| copy.target.pool.kind.is_for_backups()) => {
                Self::Backups
            }
            Work::Copy { copies, .. }
                if copies.iter().all(|copy| copy.source.is_none() && copy.target.pool.kind.has_overlays()) =>
            {
                Self::Quick
            }
            Work::Copy { copies, .. }
                if copies
                    .iter()
                    .all(|copy| copy.options.is_instant || copy.shares_layers() && !copy.options.with_memory) =>
            {
                Self::Quick
            }
            Work::Merge(_) => Self::Merges,
            Work::CopyPool(_) => Self::PoolCopies,
            Work::ReadFiles { .. } => Self::Files,
            Work::Stream { .. } | Work::Group { .. } => Self::Streams,
            Work::Copy { .. } | Work::Export(_) => Self::Copies,
            Work::Verify { .. } => Self::Verifications,
            Work::Delete(disk) if disk.pool.kind.is_for_backups() => Self::Backups,
            Work::Delete(_) | Work::RemoveImages(_) | Work::SaveFirmware { .. } => Self::Quick,
        }
    }
}

/// A task that a controller has sent, with its progress or its result.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) id: Uid,
    pub(super) monitor: Monitor,
    pub(super) cancelled: CancellationToken,
    /// Starts the next attempt at once.
    pub(super) wake: Notify,
    pub(super) result: watch::Sender<Option<JobResult>>,
    pub(super) export_digest: OnceLock<Sha256Digest>,
    /// Locked while the work directory gets a part of an upload.
    pub(super) upload: Mutex<UploadState>,
    pub(super) stream: Mutex<StreamState>,
    /// The latest request, which has the freshest tickets.
    request: Mutex<Task>,
    last_use: Mutex<Instant>,
}

impl Entry {
    pub(super) fn task(&self) -> Task {
        lock(&self.request).clone()
    }

    fn status(&self) -> TaskStatus {
        self.result.borrow().clone().map_or_else(|| TaskStatus::Running(self.monitor.progress()), TaskStatus::Ended)
    }

    fn is_abandoned(&self) -> bool {
        self.silence() > TASK_LIFETIME
    }

    /// For how long no controller has asked for it.
    pub(super) fn silence(&self) -> Duration {
        lock(&self.last_use).elapsed()
    }

    /// The task's directory below `parent`, which may not exist.
    pub(super) fn work_dir(&self, parent: &Path) -> PathBuf {
        parent.join(file_name(self.id))
    }

    pub(super) fn create_work_dir(&self, parent: &Path) -> Result<PathBuf> {
        let dir = self.work_dir(parent);
        DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(StorageError::io("creating", &dir))?;
        Ok(dir)
    }
}

impl Tasks {
    /// Also releases the guests that an earlier daemon was working on, and removes what it wrote in vain. Must be called
    /// within a tokio runtime.
    pub fn start(dependencies: Dependencies, credentials: Credentials, schedule_thaw: ThawScheduler) -> Arc<Self> {
        let Dependencies { storage, config, jobs } = dependencies;
        let slots = std::array::from_fn(|queue| {
            Semaphore::new(if queue == Queue::Streams as usize { MAX_TASKS } else { config.storage_tasks.into() })
        });
        let tasks = Arc::new(Self {
            storage,
            config,
            jobs,
            credentials,
            schedule_thaw,
            known_pools: Mutex::default(),
            suspect_chunks: SuspectChunks::default(),
            open_backups: OpenBackups::default(),
            servers: Servers::default(),
            guest_locks: Mutex::default(),
            next_transfer: Mutex::new(Instant::now()),
            entries: Mutex::default(),
            slots,
        });
        tasks.remove_unknown_files(|path| path.is_dir() && !berth_import::can_resume(path));
        tasks.recover_guests();
        let weak = Arc::downgrade(&tasks);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(CLEANUP_INTERVAL).await;
                let Some(tasks) = weak.upgrade() else { return };
                let _ = spawn_blocking(move || tasks.remove_expired()).await;
            }
        });
        tasks
    }

    /// Starts a task unless it is known, and waits a moment for its end.
    pub async fn run(self: &Arc<Self>, task: Task) -> TaskStatus {
        let discards_export = task.is_cancelled && matches!(task.work, Work::Export(_) | Work::ReadFiles { .. });
        let Some(entry) = self.register(task) else {
            return TaskStatus::Running(Progress { phase: QUEUED.into(), ..Progress::default() });
        };
        let has_ended = timeout(ANSWER_TIMEOUT, entry.result.subscribe().wait_for(Option::is_some)).await.is_ok();
        if has_ended && discards_export {
            let (tasks, entry) = (Arc::clone(self), Arc::clone(&entry));
            let _ = spawn_blocking(move || tasks.remove_work_dirs(&entry)).await;
        }
        entry.status()
    }

    pub fn status(&self, id: Uid) -> Option<TaskStatus> {
        self.entry(id).map(|entry| entry.status())
    }

    pub(super) fn entry(&self, id: Uid) -> Option<Arc<Entry>> {
        lock(&self.entries).get(&id).cloned().inspect(|entry| *lock(&entry.last_use) = Instant::now())
    }

    fn register(self: &Arc<Self>, task: Task) -> Option<Arc<Entry>> {
        let mut entries = lock(&self.entries);
        let is_new = !entries.contains_key(&task.id);
        if is_new && entries.len() >= MAX_TASKS {
            return None;
        }
        let entry = Arc::clone(entries.entry(task.id).or_insert_with(|| {
            Arc::new(Entry {
                id: task.id,
                monitor: Monitor::default(),
                cancelled: CancellationToken::new(),
                wake: Notify::new(),
                result: watch::Sender::new(None),
                export_digest: OnceLock::new(),
                upload: Mutex::new(UploadState::Open),
                stream: Mutex::default(),
                request: Mutex::new(task.clone()),
                last_use: Mutex::new(Instant::now()),
            })
        }));
        if task.is_cancelled {
            entry.monitor.cancel();
            entry.cancelled.cancel();
            entry.wake.notify_one();
        }
        *lock(&entry.request) = task;
        *lock(&entry.last_use) = Instant::now();
        if is_new {
            entry.monitor.report(QUEUED, 0, None);
            tokio::spawn(Arc::clone(self).repeat_attempts(Arc::clone(&entry)));
        }
        Some(entry)
    }

    async fn repeat_attempts(self: Arc<Self>, entry: Arc<Entry>) {
        let mut delay = RETRY_DELAYS.0;
        while !entry.is_abandoned() {
            // A cancelled task only cleans up, and needs no slot for that.
            let slot =
                entry.cancelled.run_until_cancelled(self.slots[Queue::of(&entry.task().work) as usize].acquire()).await;
            let (tasks, current) = (Arc::clone(&self), Arc::clone(&entry));
            match spawn_blocking(move || tasks.attempt(&current)).await {
                Ok(Outcome::Ended(result)) => return drop(entry.result.send_replace(Some(result))),
                Ok(Outcome::Waiting(wait)) => wait.report(&entry.monitor),
                Ok(Outcome::Interrupted) => {}
                // Not a failure, which would promise that no guest has switched to a target.
                Err(_) => entry.monitor.report("BE-9001: the task panicked and is repeated", 0, None),
            }
            drop(slot);
            let _ = timeout(delay, entry.wake.notified()).await;
            delay = (delay * 2).min(RETRY_DELAYS.1);
        }
        lock(&self.entries).remove(&entry.id);
    }

    fn attempt(&self, entry: &Entry) -> Outcome {
        let outcome = Outcome::of(self.execute(entry), self.storage.daemon.check().is_err());
        if let Outcome::Ended(JobResult::Failed { message }) = &outcome {
            tracing::warn!(task = %entry.id, error = %message, "storage task failed");
        }
        // The file of an export stays until its client has downloaded it.
        if matches!(outcome, Outcome::Ended(_)) && entry.export_digest.get().is_none() {
            self.remove_work_dirs(entry);
        }
        outcome
    }

    fn execute(&self, entry: &Entry) -> Result<JobResult> {
        if let Some(result) = self.stored_result(entry) {
            return Ok(result);
        }
        match &entry.task().work {
            Work::Import { source, checksum, management_subnets } => {
                return self.import(entry, source, checksum.as_ref(), management_subnets);
            }
            Work::Copy { vm, mode, copies } => return self.copy(entry, *vm, *mode, copies),
            Work::FetchImage { digest, from } => self.fetch_image(entry, *digest, from)?,
            Work::RemoveImages(digests) => self.remove_images(entry, digests)?,
            Work::PoolImages { pool, work } => self.work_on_pool_images(entry, pool, work)?,
            Work::SaveFirmware { vm, disk } => self.storage.prepare_departure(*vm, disk)?,
            Work::Delete(disk) if disk.pool.kind.is_for_backups() => self.delete_backup(entry, disk)?,
            Work::Verify { disks, bandwidth } => self.verify_backup(entry, disks, *bandwidth)?,
            Work::Delete(disk) => super::layers::remove_with_snapshots(&self.storage.disk(disk)?)?,
            Work::Merge(merge) => return self.merge(entry, merge),
            Work::Export(disk) => self.export(entry, disk)?,
            Work::Stream { vm, disks } => self.stream(entry, *vm, disks)?,
            Work::Group { pool, boot, work } => self.work_on_group(entry, pool, boot, work)?,
            Work::CopyPool(copy) => self.copy_pool(entry, copy)?,
            Work::ReadFiles { disks, path, is_listing } => self.read_files(entry, disks, path, *is_listing)?,
        }
        Ok(JobResult::Done)
    }

    /// For results that the next daemon could not find out from the files.
    pub(super) fn store_result(&self, entry: &Entry, result: JobResult) -> Result<JobResult> {
        let bytes = v1::HostTaskStatus::from(&TaskStatus::Ended(result.clone())).encode_to_vec();
        Directory::open(&self.config.data_dir)?.write(&format!("{}.result", file_name(entry.id)), &bytes)?;
        Ok(result)
    }

    fn stored_result(&self, entry: &Entry) -> Option<JobResult> {
        let bytes = fs::read(self.config.data_dir.join(format!("{}.result", file_name(entry.id)))).ok()?;
        match v1::HostTaskStatus::decode(&*bytes).ok()?.try_into().ok()? {
            TaskStatus::Ended(result) => Some(result),
            TaskStatus::Running(_) => None,
        }
    }

    fn work_dir_parents(&self) -> [&PathBuf; 3] {
        [&self.config.images_dir, &self.config.volumes_dir, &self.config.run_dir]
    }

    fn remove_work_dirs(&self, entry: &Entry) {
        *lock(&entry.upload) = UploadState::Closed;
        for parent in self.work_dir_parents() {
            let _ = fs::remove_dir_all(entry.work_dir(parent)); // what is left expires
        }
    }

    fn remove_expired(&self) {
        self.open_backups.close_unused();
        let expired: Vec<_> = lock(&self.entries)
            .extract_if(|_, entry| entry.result.borrow().is_some() && entry.is_abandoned())
            .collect();
        for (_, entry) in expired {
            self.remove_work_dirs(&entry);
        }
        lock(&self.guest_locks).retain(|_, guest| Arc::strong_count(guest) > 1);
        let age = |path: &Path| path.metadata().ok()?.modified().ok()?.elapsed().ok();
        self.remove_unknown_files(|path| age(path) > Some(FILE_LIFETIME));
    }

    /// Removes work directories and results of tasks that this daemon does not know.
    fn remove_unknown_files(&self, is_useless: impl Fn(&Path) -> bool) {
        let dirs = self.work_dir_parents().into_iter().chain([&self.config.data_dir]);
        for path in dirs.flat_map(fs::read_dir).flatten().flatten().map(|file| file.path()) {
            let name = path.file_stem().and_then(|name| name.to_str());
            let task = name.and_then(|name| name.strip_prefix(FILE_PREFIX)?.parse::<Uid>().ok());
            if task.is_some_and(|task| !lock(&self.entries).contains_key(&task))
                && is_useless(&path)
                && let Err(error) = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path))
            {
                tracing::warn!(path = %path.display(), %error, "cannot remove the files of an old task");
            }
        }
    }
}

fn file_name(task: Uid) -> String {
    format!("{FILE_PREFIX}{task}")
}
