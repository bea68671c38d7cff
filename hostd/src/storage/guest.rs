//! What a job does to a running guest, and how that is undone.
//!
//! Each interference is written down before it begins, in the runtime directory, which lasts as long as any QEMU. The same
//! function undoes it after success, after an error, and after a crash of the daemon.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use berth_host::backend::{BackendError, ObservedDomain};
use berth_hoststorage::directory::Directory;
use berth_libvirt::killpoint::reached;
use berth_model::storage::{DiskLocation, SnapshotConsistency};
use berth_model::vm::DomainState;
use berth_model::{Millis, VmUid};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::firmware::placed::GuestState;
use super::layers::LayeredDisk;
use super::outcome::{Result, Wait};
use super::record::Record;
use super::tasks::Tasks;
use super::{HostStorage, POLL_INTERVAL, lock};
use crate::access::guest::{encode_command, return_value};

const AGENT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What has to be undone.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Interference {
    /// The files that QEMU may be mirroring disks to.
    pub(super) mirrors: Vec<PathBuf>,
    /// If the guest has switched to this disk, it needs this record before the guest may write.
    pub(super) switch: Option<(DiskLocation, Record)>,
    /// Not empty during a backup.
    pub(super) scratch_files: Vec<PathBuf>,
    /// A file that the paused guest may be using in place of the disk that is moved.
    pub(super) overlay: Option<PathBuf>,
    /// The disks whose lists of layers must say what the guest has, before it may write.
    pub(super) layered: Vec<LayeredDisk>,
    is_frozen: bool,
    is_paused: bool,
}

/// A running guest that a task works on.
pub(super) struct Guest<'a> {
    tasks: &'a Tasks,
    pub(super) vm: VmUid,
    interference: Interference,
}

impl Guest<'_> {
    pub(super) fn note(&mut self, change: impl FnOnce(&mut Interference)) -> Result<()> {
        change(&mut self.interference);
        Ok(self.tasks.interference_dir()?.write(&self.vm.to_string(), &serde_json::to_vec(&self.interference)?)?)
    }

    /// Keeps the agent from resuming the guest. Returns whether it is running.
    fn interrupt(&self) -> Result<bool> {
        let storage = &self.tasks.storage;
        lock(&storage.interrupted_vms).entry(self.vm).or_default();
        storage.daemon.check()?;
        let is_running = storage.libvirt.live_domain(self.vm)?.is_some_and(|live| !live.is_paused);
        lock(&storage.interrupted_vms).insert(self.vm, is_running);
        Ok(is_running)
    }

    pub(super) fn pause(&mut self) -> Result<()> {
        if self.interrupt()? {
            self.note(|interference| interference.is_paused = true)?;
        }
        Ok(self.tasks.storage.libvirt.set_paused(self.vm, true)?)
    }

    /// Whether it has run until this task paused it.
    pub(super) const fn will_resume(&self) -> bool {
        self.interference.is_paused
    }

    /// Ends the pause and the freeze before the rest of the work.
    pub(super) fn resume(&mut self) -> Result<()> {
        if self.interference.is_paused {
            self.tasks.storage.libvirt.set_paused(self.vm, false)?;
            self.note(|interference| interference.is_paused = false)?;
        }
        self.thaw()
    }

    /// Runs `capture` with frozen file systems if that is possible. They are thawed after `limit` at the latest.
    pub(super) fn freeze_for<T>(
        &mut self,
        limit: Millis,
        capture: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<(T, SnapshotConsistency)> {
        let (started, limit) = (std::time::Instant::now(), Duration::from_millis(limit.0));
        let obstacle = self.freeze(limit)?;
        let captured = capture(self)?;
        let obstacle =
            obstacle.or_else(|| (started.elapsed() >= limit).then(|| "the freeze reached its time limit".into()));
        Ok((captured, obstacle.map_or(SnapshotConsistency::Frozen, |reason| SnapshotConsistency::Crash { reason })))
    }

    /// Returns why the guest is not frozen.
    fn freeze(&mut self, limit: Duration) -> Result<Option<String>> {
        if limit.is_zero() {
            return Ok(Some("no freeze was requested".into()));
        }
        if !self.interrupt()? {
            return Ok(Some("the VM is paused".into()));
        }
        match self.tasks.ask_agent(self.vm, "guest-fsfreeze-status", AGENT_TIMEOUT.min(limit)) {
            // Whoever froze it also thaws it.
            Ok(status) if status == "frozen" => return Ok(None),
            Ok(_) => {}
            Err(_) => return Ok(Some("the guest agent does not answer; install qemu-guest-agent in the guest".into())),
        }
        self.note(|interference| interference.is_frozen = true)?;
        (self.tasks.schedule_thaw)(self.vm, Some(limit))?;
        let frozen = self.tasks.ask_agent(self.vm, "guest-fsfreeze-freeze", limit);
        reached("live copy: frozen");
        // The guest wrote a part of this text.
        Ok(frozen.err().map(|error| berth_text::terminal::excerpt(&error.to_string(), 300)))
    }

    pub(super) fn thaw(&mut self) -> Result<()> {
        if self.interference.is_frozen {
            self.tasks.thaw(self.vm);
            self.note(|interference| interference.is_frozen = false)?;
        }
        lock(&self.tasks.storage.interrupted_vms).remove(&self.vm);
        Ok(())
    }
}

impl Tasks {
    pub(super) fn guest_lock(&self, vm: VmUid) -> Arc<Mutex<()>> {
        Arc::clone(lock(&self.guest_locks).entry(vm).or_default())
    }

    /// The caller holds [`Self::guest_lock`].
    pub(super) fn with_guest<T>(&self, vm: VmUid, work: impl FnOnce(&mut Guest<'_>) -> Result<T>) -> Result<T> {
        let result = match self.storage.check_has_locks(vm) {
            Ok(()) => work(&mut Guest { tasks: self, vm, interference: Interference::default() }),
            Err(error) => Err(error.into()),
        };
        self.release_guest(vm);
        if result.is_err() && self.storage.libvirt.live_domain(vm)?.is_none() {
            return Err(Wait::Guest("has stopped").into());
        }
        result
    }

    pub(super) fn recover_guests(self: &Arc<Self>) {
        for file in std::fs::read_dir(&self.storage.paths.jobs_dir).into_iter().flatten().flatten() {
            let Some(vm) = file.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            let tasks = Arc::clone(self);
            tokio::task::spawn_blocking(move || {
                let guest_lock = tasks.guest_lock(vm);
                let _guard = lock(&guest_lock);
                tasks.release_guest(vm);
            });
        }
    }

    /// Undoes every interference, however long that takes: until then it is unknown which disk the guest uses.
    pub(super) fn release_guest(&self, vm: VmUid) {
        loop {
            match self.try_release(vm) {
                Ok(true) => break,
                Ok(false) => thread::sleep(POLL_INTERVAL),
                Err(error) => {
                    tracing::warn!(vm.id = %vm, %error, "cannot end the work on the disks of this VM; retrying");
                    thread::sleep(RETRY_DELAY);
                }
            }
        }
        lock(&self.storage.interrupted_vms).remove(&vm);
    }

    /// Returns whether nothing is left to undo.
    fn try_release(&self, vm: VmUid) -> Result<bool> {
        let (dir, libvirt) = (self.interference_dir()?, &self.storage.libvirt);
        let Some(json) = dir.read(&vm.to_string())? else { return Ok(true) };
        let mut guest = Guest { tasks: self, vm, interference: serde_json::from_slice(&json)? };
        if let Some(live) = libvirt.live_domain(vm)? {
            let Interference { mirrors, switch, overlay, .. } = &guest.interference;
            if let Some(disk) =
                live.disks.iter().find(|disk| disk.mirror.as_ref().is_some_and(|target| mirrors.contains(target)))
            {
                libvirt.end_mirror(vm, disk, false)?;
                return Ok(false);
            }
            if let Some(disk) = live.disks.iter().find(|disk| overlay.as_ref() == Some(&disk.path)) {
                libvirt.merge_overlay(vm, disk)?;
                return Ok(false);
            }
            if let Some((target, record)) = switch
                && live.disks.iter().any(|disk| mirrors.contains(&disk.path))
            {
                record.write(&self.storage.disk(target)?)?;
                lock(&self.storage.noted_vms).remove(&vm);
                reached("move: recorded");
            }
            for disk in &guest.interference.layered {
                self.follow_layers(vm, disk)?;
            }
            guest.resume()?;
            if !guest.interference.scratch_files.is_empty() && !libvirt.end_backup(vm)? {
                return Ok(false);
            }
        }
        for file in guest.interference.scratch_files.iter().chain(&guest.interference.overlay) {
            let _ = std::fs::remove_file(file); // libvirt has removed a scratch file unless QEMU has died
        }
        dir.remove_written(&vm.to_string())?;
        Ok(true)
    }

    /// If this fails, the scheduled thaw tries until it succeeds.
    fn thaw(&self, vm: VmUid) {
        if self.ask_agent(vm, "guest-fsfreeze-thaw", AGENT_TIMEOUT).is_ok() {
            let _ = (self.schedule_thaw)(vm, None); // a second thaw is harmless
        }
    }

    fn ask_agent(&self, vm: VmUid, command: &str, limit: Duration) -> Result<Value, BackendError> {
        self.storage
            .libvirt
            .send_agent_command(vm, encode_command(command, Value::Null), limit)
            .map(|answer| return_value(&answer))
    }

    fn interference_dir(&self) -> Result<Directory> {
        Ok(Directory::open(&self.storage.paths.jobs_dir)?)
    }
}

impl HostStorage {
    /// Scans the domains. A guest that a job pauses for a moment counts as running.
    pub(crate) fn scan(&self) -> Result<Vec<ObservedDomain>, BackendError> {
        let before = lock(&self.interrupted_vms).clone();
        let mut domains = self.libvirt.scan()?;
        let (after, mut paused) = (lock(&self.interrupted_vms).clone(), HashSet::new());
        for domain in domains.iter_mut().filter(|domain| domain.state == DomainState::Paused) {
            if [&before, &after].iter().any(|vms| vms.get(&domain.metadata.vm) == Some(&true)) {
                domain.state = DomainState::Running;
            } else if !domain.is_held_by_migration {
                paused.insert(domain.metadata.vm);
            }
        }
        *lock(&self.paused_vms) = paused;
        let running = domains.iter().filter(|domain| domain.state.is_active() && !domain.is_held_by_migration);
        *lock(&self.running_placements) = running.map(|domain| (domain.metadata.vm, domain.metadata.stamp)).collect();
        *lock(&self.guest_states) = domains.iter().map(|domain| (domain.metadata.vm, GuestState::of(domain))).collect();
        Ok(domains)
    }

    /// Resumes a guest, unless a job of this or an earlier daemon relies on its pause.
    pub(crate) fn resume(&self, vm: VmUid) -> Result<(), BackendError> {
        let noted = std::fs::read(self.paths.jobs_dir.join(vm.to_string())).unwrap_or_default();
        let is_switching = serde_json::from_slice(&noted)
            .is_ok_and(|noted: Interference| noted.switch.is_some() || !noted.layered.is_empty());
        if is_switching || lock(&self.interrupted_vms).contains_key(&vm) {
            let message = "a storage job needs it paused for a moment".into();
            return Err(BackendError::Failed { reason: "StorageJob", operation: format!("resuming VM {vm}"), message });
        }
        self.regain_disks(vm)?;
        self.libvirt.resume(vm)
    }
}
