//! Copies each change of UEFI variables and TPM state beside a shared boot disk, so that a host may die at any time.
//!
//! It compares the times of the host's own files, and touches a pool only after a change. Each pool has at most one thread,
//! so one that hangs delays only its own VMs.
//!
//! Such a thread may continue long after another host has taken over. So it checks right before it replaces a copy that
//! the guest's QEMU still exists, has ended only a moment ago, or that the host has a start lease. And for a stopped guest
//! it never replaces the copy of another host.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use berth_host::clock::BootTime;
use berth_hoststorage::StorageError;
use berth_model::{Millis, Stamp, Uid, VmUid};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use super::FollowedDisk;
use super::placed::{BootDisk, GuestState, PlacedVms};
use crate::clock::now;
use crate::storage::{HostStorage, POLL_INTERVAL, lock};

/// Leaves more than half of a second for the copy.
const LOOK_INTERVAL: Duration = Duration::from_millis(400);
/// How long after a guest was last seen alive its files are saved without a lease. No failover is that quick.
pub(super) const TIME_AFTER_STOP: Millis = Millis::seconds(3);
pub(super) const PAUSE_AFTER_FAILURE: Millis = Millis::seconds(2);
/// File systems take their times from a clock that advances in steps of up to 10 ms.
const FILE_TIME_STEP: Duration = Duration::from_millis(20);

/// The clock and the VMs of the host. A trait, so that tests can replace them.
pub(super) trait Surroundings: Send + Sync + 'static {
    fn now(&self) -> BootTime;
    fn placed(&self) -> Arc<PlacedVms>;
    /// Asks the hypervisor, because the last scan may be old.
    fn has_qemu(&self, vm: VmUid) -> bool;
}

struct ThisHost {
    storage: Arc<HostStorage>,
    placed: watch::Receiver<Arc<PlacedVms>>,
}

impl Surroundings for ThisHost {
    fn now(&self) -> BootTime {
        now().boot
    }

    fn placed(&self) -> Arc<PlacedVms> {
        Arc::clone(&self.placed.borrow())
    }

    fn has_qemu(&self, vm: VmUid) -> bool {
        self.storage.libvirt.live_domain(vm).is_ok_and(|live| live.is_some())
    }
}

/// Runs until `stop`, and then until the last changes are saved: the guests may just have been shut down with the machine.
pub(crate) async fn run(storage: Arc<HostStorage>, placed: watch::Receiver<Arc<PlacedVms>>, stop: CancellationToken) {
    let host = Arc::new(ThisHost { storage: Arc::clone(&storage), placed });
    let mut follower = Follower::new(storage, host);
    loop {
        let is_stopping = stop.is_cancelled();
        let look = spawn_blocking(move || {
            follower.look();
            follower
        });
        follower = look.await.expect("a look does not panic");
        if !is_stopping {
            let _ = tokio::time::timeout(LOOK_INTERVAL, stop.cancelled()).await;
        } else if follower.writers.is_empty() {
            return;
        } else {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

pub(super) struct Follower {
    storage: Arc<HostStorage>,
    host: Arc<dyn Surroundings>,
    vms: HashMap<VmUid, FollowedVm>,
    /// The running task that writes to each pool, by the pool's UID.
    pub(super) writers: HashMap<Uid, JoinHandle<Vec<Outcome>>>,
}

/// A save, and whether it has made the copy current.
type Outcome = (Save, Result<bool, StorageError>);

struct FollowedVm {
    /// None unless its boot disk is known to be in a shared directory or in Ceph.
    disk: Option<FollowedDisk>,
    paths: [PathBuf; 2],
    last_alive_at: Option<BootTime>,
    /// What the copy was made of or compared with.
    saved: Option<Version>,
    /// None unless the last save has failed.
    retry_at: Option<BootTime>,
}

/// Differs whenever the copy has to be looked at: after a change of the files, a start and a stop.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    files: [Option<FileVersion>; 2],
    is_alive: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    size: u64,
    modified: SystemTime,
    /// A further write may get the same time, so the file counts as changed once more when this ends.
    is_recent: bool,
}

impl FileVersion {
    fn of(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        let modified = metadata.modified().ok()?;
        let is_recent = modified.elapsed().is_ok_and(|age| age < FILE_TIME_STEP);
        Some(Self { inode: metadata.ino(), size: metadata.len(), modified, is_recent })
    }
}

pub(super) struct Save {
    vm: VmUid,
    disk: FollowedDisk,
    version: Version,
    last_alive_at: Option<BootTime>,
}

impl Follower {
    pub(super) fn new(storage: Arc<HostStorage>, host: Arc<dyn Surroundings>) -> Self {
        Self { storage, host, vms: HashMap::new(), writers: HashMap::new() }
    }

    /// Starts the saves that are due. It touches only files of this host.
    pub(super) fn look(&mut self) {
        let (placed, now) = (self.host.placed(), self.host.now());
        self.vms.retain(|vm, _| placed.vms.contains_key(vm));
        self.collect_outcomes(now);
        let mut due: HashMap<Uid, Vec<Save>> = HashMap::new();
        for (vm, (placement, boot_disk)) in &placed.vms {
            let state = lock(&self.storage.guest_states).get(vm).copied().unwrap_or(GuestState::Stopped);
            let followed = self.vms.entry(*vm).or_insert_with(|| FollowedVm::load(&self.storage, *vm));
            followed.update(&self.storage, *vm, *placement, boot_disk, state, now);
            let due_save = followed.due_save(*vm, state, now);
            if let Some(save) = due_save.filter(|save| state.is_alive() || save.may_follow_stop(&placed, now)) {
                due.entry(save.disk.location.pool.uid).or_default().push(save);
            }
        }
        due.retain(|pool, _| !self.writers.contains_key(pool));
        for (pool, saves) in due {
            let (storage, host) = (Arc::clone(&self.storage), Arc::clone(&self.host));
            let write = move || saves.into_iter().map(|save| save.execute(&storage, &*host)).collect();
            // Not one of the runtime's threads, for which a stopping daemon would wait.
            match thread::Builder::new().name("firmware".into()).spawn(write) {
                Ok(writer) => drop(self.writers.insert(pool, writer)),
                Err(error) => tracing::warn!(%error, "cannot start a thread to save UEFI variables and TPM state"),
            }
        }
    }

    fn collect_outcomes(&mut self, now: BootTime) {
        let finished = self.writers.extract_if(|_, writer| writer.is_finished());
        for (save, result) in finished.flat_map(|(_, writer)| writer.join().expect("a save does not panic")) {
            let followed = self.vms.get_mut(&save.vm).filter(|followed| followed.disk.as_ref() == Some(&save.disk));
            let Some(followed) = followed else { continue };
            match result {
                Ok(is_current) => (followed.saved, followed.retry_at) = (is_current.then_some(save.version), None),
                Err(error) => {
                    if followed.retry_at.replace(now.plus(PAUSE_AFTER_FAILURE)).is_none() {
                        tracing::warn!(
                            vm.id = %save.vm, %error,
                            "cannot save UEFI variables and TPM state in the pool of the boot disk; another host would get older ones"
                        );
                    }
                }
            }
        }
    }
}

impl FollowedVm {
    fn load(storage: &HostStorage, vm: VmUid) -> Self {
        let (disk, paths) = (storage.followed_disk(vm), storage.own_firmware_paths(vm));
        Self { disk, paths, last_alive_at: None, saved: None, retry_at: None }
    }

    fn update(
        &mut self,
        storage: &HostStorage,
        vm: VmUid,
        placement: Stamp,
        boot_disk: &BootDisk,
        state: GuestState,
        now: BootTime,
    ) {
        match state {
            GuestState::Running | GuestState::Paused => self.last_alive_at = Some(now),
            GuestState::HeldByMigration => self.last_alive_at = None,
            GuestState::Stopped => {}
        }
        let known = self.disk.as_ref().filter(|disk| disk.placement == placement);
        let location = match boot_disk {
            BootDisk::Unknown => known.map(|disk| &disk.location),
            BootDisk::Shared(location) => Some(&**location),
            BootDisk::Elsewhere => None,
        };
        let disk = location.map(|location| {
            let had_run = known.is_some_and(|disk| disk.has_guest_run && disk.is_of(placement, location));
            let has_guest_run = had_run || state == GuestState::Running;
            FollowedDisk { placement, location: location.clone(), has_guest_run }
        });
        if disk != self.disk {
            if let Err(error) = storage.store_followed_disk(vm, disk.as_ref()) {
                tracing::warn!(vm.id = %vm, %error, "cannot note the boot disk; after a restart, only the leader can name it");
            }
            (self.disk, self.saved, self.retry_at) = (disk, None, None);
        }
    }

    fn due_save(&self, vm: VmUid, state: GuestState, now: BootTime) -> Option<Save> {
        let disk = self.disk.as_ref().filter(|disk| disk.has_guest_run)?;
        if state == GuestState::HeldByMigration || self.retry_at.is_some_and(|at| now < at) {
            return None;
        }
        let files = self.paths.each_ref().map(|path| FileVersion::of(path));
        let version = Version { files, is_alive: state.is_alive() };
        (self.saved != Some(version)).then(|| Save {
            vm,
            disk: disk.clone(),
            version,
            last_alive_at: self.last_alive_at,
        })
    }
}

impl Save {
    fn execute(self, storage: &HostStorage, host: &dyn Surroundings) -> Outcome {
        let FollowedDisk { placement, location, has_guest_run: _ } = &self.disk;
        let result = storage.disk(location).and_then(|disk| {
            let is_allowed = || self.is_allowed(storage, host);
            storage.save_firmware_if(self.vm, &disk, Some(*placement), self.version.is_alive, is_allowed)
        });
        (self, result)
    }

    fn is_allowed(&self, storage: &HostStorage, host: &dyn Surroundings) -> bool {
        // Asked first, because libvirt may take long.
        let has_lost_qemu = self.version.is_alive && !host.has_qemu(self.vm);
        let placed = host.placed();
        let is_placed = placed.vms.get(&self.vm).is_some_and(|(placement, boot_disk)| match boot_disk {
            BootDisk::Unknown => *placement == self.disk.placement,
            BootDisk::Shared(location) => self.disk.is_of(*placement, location),
            BootDisk::Elsewhere => false,
        });
        let has_left = lock(&storage.guest_states).get(&self.vm) == Some(&GuestState::HeldByMigration);
        let is_in_time = self.version.is_alive || self.may_follow_stop(&placed, host.now());
        is_placed && is_in_time && !has_left && !has_lost_qemu
    }

    fn may_follow_stop(&self, placed: &PlacedVms, now: BootTime) -> bool {
        let limits = [self.last_alive_at.map(|at| at.plus(TIME_AFTER_STOP)), placed.lease_expiry];
        limits.into_iter().flatten().any(|limit| now < limit)
    }
}
