//! The pools of hosts, the files in them, and the guests that write to these files.
//!
//! The content of a disk is the last write that it got. That is enough to tell whether a copy has lost one.

mod calls;
mod data;
mod group;
mod layers;
mod migration;
mod pool_images;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};

use berth_host::step::{DiskLocations, Step};
use berth_model::image::Sha256Digest;
use berth_model::storage::{DiskFile, DiskLocation, DiskOwner, Pool};
use berth_model::vm::DomainState;
use berth_model::{Name, Revision, Uid, VmUid, VolumeUid};

pub(crate) use calls::Transmission;
use data::{Content, Expectations};
pub(super) use tasks::SimTask;

use super::specs::BACKUP_POOL;
use super::{Event, World};
use crate::bugs::InjectedBug;
use crate::tally::EventGroup;

/// Time between two rounds of writes and packets of the guests, in milliseconds. Most jobs take several.
const ACTIVITY_INTERVAL: u64 = 400;
/// The same in a history of failover, which has no jobs.
const FAILOVER_ACTIVITY_INTERVAL: u64 = 1500;

/// Where a file is stored.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct FileKey {
    /// Number of the host; none in a shared pool.
    host: Option<usize>,
    pool: Name,
    id: Uid,
    /// Of a sealed layer, which keeps its ID when it moves to another tree.
    sealed_in: Option<Uid>,
}

impl FileKey {
    /// The file that a host opens for a location.
    fn of(location: &DiskLocation, host: usize) -> Self {
        let host = (!location.pool.kind.is_shared()).then_some(host);
        Self::of_file(&location.file, host)
    }

    fn of_file(file: &DiskFile, host: Option<usize>) -> Self {
        Self { host, pool: file.pool.clone(), id: file.id, sealed_in: file.tree().filter(|_| file.is_sealed_layer()) }
    }

    /// The file of a disk without a location.
    fn by_default(id: Uid, host: usize) -> Self {
        Self { host: Some(host), pool: Pool::local().meta.name.clone(), id, sealed_in: None }
    }
}

#[derive(Clone, Debug, Default)]
struct File {
    content: Content,
    /// Whether a task has completed it. Only this tells a later attempt that the work is done.
    has_record: bool,
    owner: Option<DiskOwner>,
    /// The image below it. Not known for every local file.
    image: Option<Sha256Digest>,
    /// Whether the file is a backup that has been damaged.
    is_damaged: bool,
}

/// A disk of a guest.
#[derive(Debug)]
struct OpenDisk {
    file: FileKey,
    is_read_only: bool,
}

#[derive(Debug, Default)]
pub(super) struct Storage {
    files: BTreeMap<FileKey, File>,
    /// The backup that each of these files still reads from.
    unfilled: BTreeMap<FileKey, DiskLocation>,
    trees: layers::Trees,
    group: group::Group,
    /// By host and VM.
    open_disks: BTreeMap<(usize, VmUid), BTreeMap<VolumeUid, OpenDisk>>,
    /// Those of domains that have only a copy of their guest.
    released_disks: BTreeMap<(usize, VmUid), BTreeMap<VolumeUid, OpenDisk>>,
    /// The value that was last written into each shared directory.
    proofs: BTreeMap<Name, Uid>,
    /// The copies of images in shared pools, each with the revision of its last claim.
    pool_images: BTreeMap<(Name, Sha256Digest), Revision>,
    /// Hosts that have an empty directory where the shared ones should be.
    unmounted: BTreeSet<usize>,
    expectations: Expectations,
}

impl Storage {
    /// The guests that have a file open, each with its host and whether it may write.
    fn users_of<'a>(&'a self, file: &'a FileKey) -> impl Iterator<Item = (usize, VmUid, bool)> + 'a {
        self.open_disks.iter().flat_map(move |(&(host, vm), disks)| {
            disks.values().filter(move |disk| disk.file == *file).map(move |disk| (host, vm, !disk.is_read_only))
        })
    }
}

impl World {
    /// Opens and removes the files of a step that has succeeded.
    pub(super) fn apply_step_to_files(&mut self, host: usize, step: &Step) {
        match step {
            Step::Start(spec) => self.open_new_disks(host, spec.metadata.vm, &spec.locations),
            Step::Plug { vm, locations, .. } => self.open_new_disks(host, *vm, locations),
            Step::Remove { vm, with_disk: true } => self.remove_file(&FileKey::by_default(vm.0, host)),
            _ => {}
        }
    }

    /// The disks of a domain, each with whether it is read-only; none unless it has a process.
    fn disks_of(&self, host: usize, vm: VmUid) -> BTreeMap<VolumeUid, bool> {
        let domain = self.hosts[host].machine.domains().get(&vm).filter(|domain| domain.state.is_active());
        let attached = domain.into_iter().flat_map(|domain| domain.spec.disks());
        let boot_disk = domain.map(|_| (VolumeUid(vm.0), false));
        attached.map(|disk| (disk.volume, disk.read_only)).chain(boot_disk).collect()
    }

    /// The ID of the file that a guest on any host has open as this volume.
    pub(super) fn open_file_of(&self, vm: VmUid, volume: VolumeUid) -> Option<Uid> {
        let mut of_vm = self.storage.open_disks.iter().filter(|((_, user), _)| *user == vm);
        of_vm.find_map(|(_, disks)| Some(disks.get(&volume)?.file.id))
    }

    fn open_new_disks(&mut self, host: usize, vm: VmUid, locations: &DiskLocations) {
        for (volume, is_read_only) in self.disks_of(host, vm) {
            if self.storage.open_disks.get(&(host, vm)).is_some_and(|disks| disks.contains_key(&volume)) {
                continue;
            }
            let location = locations.get(&volume);
            let file = location.map_or_else(|| FileKey::by_default(volume.0, host), |at| FileKey::of(at, host));
            self.checker.record_event(format_args!("{vm} on host {host} opens {volume} as {file:?}"));
            if file.host.is_none() {
                self.checker.count_event(EventGroup::Storage, "shared disk opened");
            }
            if !is_read_only {
                self.check_only_writer(&file, format_args!("{vm} on host {host}"));
                self.check_no_other_vm_writes(&file, host, vm);
            }
            if location.is_none_or(|location| location.file.is_created_on_use) {
                self.storage.files.entry(file.clone()).or_default().image = location.and_then(|at| at.file.image);
            }
            self.storage
                .trees
                .close(&file, Revision(self.hosts[host].machine.domains()[&vm].spec.metadata.stamp.epoch.0));
            self.check_content(volume, &file);
            // A restored state may still have a disk that was deleted. No host maps its volume again.
            if self.restored_at > 0 && self.storage.group.is_retired(file.id) {
                continue;
            }
            self.storage.open_disks.entry((host, vm)).or_default().insert(volume, OpenDisk { file, is_read_only });
        }
        self.send_traffic(host, vm);
    }

    /// Closes the files that a domain no longer has.
    pub(super) fn close_released_disks(&mut self, host: usize, vm: VmUid) {
        if !self.storage.open_disks.contains_key(&(host, vm)) {
            return;
        }
        let remaining = self.disks_of(host, vm);
        if remaining.is_empty() {
            self.storage.open_disks.remove(&(host, vm));
        } else if self.settings.injected_bug != Some(InjectedBug::DetachedButOpen) {
            self.storage.open_disks.entry((host, vm)).or_default().retain(|volume, _| remaining.contains_key(volume));
        }
    }

    pub(super) fn remove_local_files(&mut self, host: usize) {
        let local: Vec<_> = self.storage.files.keys().filter(|file| file.host == Some(host)).cloned().collect();
        for file in local {
            self.remove_file(&file);
        }
    }

    fn remove_file(&mut self, file: &FileKey) {
        self.storage.trees.remove(file);
        if self.storage.files.remove(file).is_some() {
            self.checker.record_event(format_args!("{file:?} is removed"));
            self.check_removal(file);
        }
    }

    /// Guests write and send, and pools have their faults. This repeats until the other faults are over.
    pub(super) fn simulate_activity(&mut self) {
        let guests: Vec<_> = self.storage.open_disks.keys().copied().collect();
        for (host, vm) in guests {
            let is_running = self.hosts[host].machine.domains()[&vm].state == DomainState::Running;
            if is_running && self.side_rng.chance(40) {
                self.write_to_disks(host, vm);
            }
            if is_running && self.side_rng.chance(10) {
                self.send_traffic(host, vm);
            }
        }
        if self.are_faults_over {
            return self.storage.unmounted.clear();
        }
        if !self.has_random_failures() {
            return self.schedule_after(FAILOVER_ACTIVITY_INTERVAL, Event::Activity);
        }
        self.storage.unmounted.retain(|_| !self.side_rng.chance(6));
        if self.side_rng.chance(1) {
            self.checker.count_event(EventGroup::Storage, "share unmounted");
            self.storage.unmounted.insert(self.side_rng.index(self.hosts.len()));
        }
        if self.side_rng.chance(1) {
            let mut backups = self.storage.files.iter_mut().filter(|(key, _)| key.pool.as_str() == BACKUP_POOL);
            backups.next().into_iter().for_each(|(_, backup)| backup.is_damaged = true);
        }
        self.schedule_after(ACTIVITY_INTERVAL, Event::Activity);
    }

    fn write_to_disks(&mut self, host: usize, vm: VmUid) {
        let Storage { files, open_disks, expectations, .. } = &mut self.storage;
        for (volume, disk) in open_disks[&(host, vm)].iter().filter(|(_, disk)| !disk.is_read_only) {
            let content = expectations.acknowledge_write(*volume, &disk.file);
            // A file that was removed takes writes until it is closed.
            if let Some(file) = files.get_mut(&disk.file) {
                file.content = content;
            }
        }
    }
}
