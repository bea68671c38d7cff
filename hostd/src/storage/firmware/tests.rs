use std::collections::BTreeMap;
use std::sync::mpsc;

use berth_host::clock::BootTime;
use berth_libvirt::LibvirtBackend;
use berth_model::storage::{DiskFile, PoolProbe, PoolRef};
use berth_model::testing::{cluster_id, name, vm_uid};
use berth_model::{Bytes, Epoch, Millis};
use tempfile::TempDir;

use super::follower::{Follower, PAUSE_AFTER_FAILURE, Surroundings, TIME_AFTER_STOP};
use super::placed::{BootDisk, GuestState, PlacedVms};
use super::*;
use crate::paths::Paths;

#[derive(Default)]
struct Fake {
    now: Mutex<BootTime>,
    placed: Mutex<PlacedVms>,
    has_qemu: Mutex<bool>,
    /// Each question about a QEMU waits for a message, until the sender is gone.
    answers: Mutex<Option<mpsc::Receiver<()>>>,
}

impl Surroundings for Fake {
    fn now(&self) -> BootTime {
        *lock(&self.now)
    }

    fn placed(&self) -> Arc<PlacedVms> {
        Arc::new(lock(&self.placed).clone())
    }

    fn has_qemu(&self, _: VmUid) -> bool {
        if let Some(answers) = &*lock(&self.answers) {
            return answers.recv().is_ok();
        }
        *lock(&self.has_qemu)
    }
}

struct Pool {
    dir: TempDir,
    uid: u128,
}

impl Pool {
    fn new(uid: u128) -> Self {
        Self { dir: TempDir::new().unwrap(), uid }
    }

    fn disk(&self, id: u128) -> DiskLocation {
        let kind = PoolKind::SharedDirectory { path: self.dir.path().to_str().unwrap().into() };
        let file = DiskFile {
            pool: name("nfs"),
            host: None,
            id: vm_uid(id).0,
            device: None,
            series: None,
            size: Bytes::mib(1),
            image: None,
            is_created_on_use: true,
            layers: None,
        };
        DiskLocation { pool: PoolRef { uid: vm_uid(self.uid).0, name: name("nfs"), kind, preallocates: false }, file }
    }

    fn copy(&self, id: u128) -> Option<Vec<u8>> {
        fs::read(self.dir.path().join(Sidecar::Firmware.name(vm_uid(id).0))).ok()
    }

    /// The variables beside a disk.
    fn variables(&self, id: u128) -> Option<String> {
        let saved: SavedFirmware = serde_json::from_slice(&self.copy(id)?).unwrap();
        Some(String::from_utf8(BASE64.decode(saved.nvram?).unwrap()).unwrap())
    }
}

/// A host whose methods are about VM 1, unless they take a number.
struct Host {
    storage: Arc<HostStorage>,
    fake: Arc<Fake>,
    follower: Follower,
    _dir: TempDir,
}

impl Host {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let path = || dir.path().to_owned();
        let paths = Paths {
            images: path(),
            image_scan_cache: path().join("images.json"),
            volumes: path(),
            seeds: path(),
            vnc: path(),
            frozen_guests_dir: path(),
            ceph_dir: "/nonexistent".into(),
            groups_dir: "/nonexistent".into(),
            jobs_dir: path(),
        };
        let options = berth_libvirt::Options { uri: "test:///default".into(), cluster: cluster_id() };
        let storage = HostStorage::open(&paths, LibvirtBackend::new(options)).unwrap();
        let storage = Arc::new(HostStorage { tpm_root: path().join("swtpm"), ..storage });
        let fake = Arc::new(Fake::default());
        Self { follower: Follower::new(Arc::clone(&storage), fake.clone()), storage, fake, _dir: dir }
    }

    /// With a guest that has written "first", which is saved.
    fn running(pool: &Pool) -> Self {
        let mut host = Self::new();
        host.start(1, &pool.disk(1));
        host.write("first");
        host.settle();
        host
    }

    fn place(&self, vm: u128, epoch: u64, location: &DiskLocation) {
        let probe = PoolProbe { may_initialise: true, ..PoolProbe::of(location.pool.clone()) };
        self.storage.pools.probe(&probe).unwrap();
        let boot_disk = BootDisk::Shared(Box::new(location.clone()));
        lock(&self.fake.placed).vms.insert(vm_uid(vm), (stamp(epoch), boot_disk));
    }

    fn start(&self, epoch: u64, location: &DiskLocation) {
        self.place(1, epoch, location);
        let disk = self.storage.disk(location).unwrap();
        spare_slots(&disk).unwrap();
        self.storage.install_firmware(vm_uid(1), stamp(epoch), &disk).unwrap();
        for path in self.storage.own_firmware_paths(vm_uid(1)).iter().filter(|path| path.exists()) {
            backdate(path);
        }
        self.set(GuestState::Running);
    }

    fn set(&self, state: GuestState) {
        lock(&self.storage.guest_states).insert(vm_uid(1), state);
        *lock(&self.fake.has_qemu) = state != GuestState::Stopped;
    }

    fn write(&self, text: &str) {
        self.write_for(1, text);
    }

    fn write_for(&self, vm: u128, text: &str) {
        for path in self.storage.own_firmware_paths(vm_uid(vm)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            backdate(&path);
        }
    }

    fn own_files(&self) -> [String; 2] {
        self.storage.own_firmware_paths(vm_uid(1)).map(|path| fs::read_to_string(path).unwrap())
    }

    fn pass(&self, time: Millis) {
        let mut now = lock(&self.fake.now);
        *now = now.plus(time);
    }

    fn grant_lease(&self) {
        lock(&self.fake.placed).lease_expiry = Some(self.fake.now().plus(Millis::seconds(10)));
    }

    fn restart_daemon(&mut self) {
        lock(&self.fake.placed).vms.values_mut().for_each(|(_, boot_disk)| *boot_disk = BootDisk::Unknown);
        self.follower = Follower::new(Arc::clone(&self.storage), self.fake.clone());
    }

    fn wait_for_writers(&self) {
        while !self.follower.writers.values().all(std::thread::JoinHandle::is_finished) {
            std::thread::yield_now();
        }
    }

    /// Looks until nothing is due.
    fn settle(&mut self) {
        for _ in 0..3 {
            self.wait_for_writers();
            self.follower.look();
        }
        assert!(self.follower.writers.is_empty());
    }
}

/// Gives a file a time that depends on its content. A recent one would count as changed once more, at any moment of a test.
fn backdate(path: &Path) {
    let seconds = fs::read(path).unwrap().into_iter().map(u64::from).sum();
    let modified = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
    fs::File::open(path).unwrap().set_modified(modified).unwrap();
}

fn stamp(epoch: u64) -> Stamp {
    Stamp { epoch: Epoch(epoch), ..Stamp::default() }
}

#[test]
fn next_host_gets_the_last_change_and_the_kind_of_slots() {
    let pool = Pool::new(10);
    let mut first = Host::running(&pool);
    first.write("second");
    first.settle();

    let next = Host::new();
    next.start(2, &pool.disk(1));
    assert_eq!(next.own_files(), ["second", "second"]);
    assert_eq!(spare_slots(&next.storage.disk(&pool.disk(1)).unwrap()).unwrap(), SpareSlots::Bridges);
}

#[test]
fn restarted_daemon_saves_changes_without_a_leader() {
    let pool = Pool::new(10);
    let mut host = Host::running(&pool);
    let copy = pool.copy(1);
    host.restart_daemon();
    host.settle();
    assert_eq!(pool.copy(1), copy);

    host.write("second");
    host.restart_daemon();
    host.settle();
    assert_eq!(pool.variables(1).unwrap(), "second");
}

#[test]
fn change_before_a_stop_is_saved_without_a_lease() {
    let pool = Pool::new(10);
    let mut host = Host::running(&pool);
    host.write("last");
    host.set(GuestState::Stopped);
    host.settle();
    assert_eq!(pool.variables(1).unwrap(), "last");
}

#[test]
fn failed_save_of_a_stopped_guest_waits_for_a_lease() {
    let pool = Pool::new(10);
    let mut host = Host::running(&pool);
    fs::remove_file(pool.dir.path().join(format!(".berth-pool-{}", pool.disk(1).pool.uid))).unwrap();
    host.write("last");
    host.set(GuestState::Stopped);
    host.settle();

    host.place(1, 1, &pool.disk(1));
    host.pass(TIME_AFTER_STOP.max(PAUSE_AFTER_FAILURE));
    host.settle();
    assert_eq!(pool.variables(1).unwrap(), "first");
    host.grant_lease();
    host.settle();
    assert_eq!(pool.variables(1).unwrap(), "last");
}

#[test]
fn killed_guest_never_replaces_the_copy_of_the_next_host() {
    let pool = Pool::new(10);
    let mut old = Host::running(&pool);
    old.write("unsaved");
    let mut next = Host::new();
    next.start(2, &pool.disk(1));
    next.settle();

    // Its daemon was frozen, and has not scanned since.
    *lock(&old.fake.has_qemu) = false;
    old.follower.look();
    old.wait_for_writers();
    old.set(GuestState::Stopped);
    old.grant_lease();
    old.settle();
    assert_eq!(pool.variables(1).unwrap(), "first");

    old.start(3, &pool.disk(1));
    assert_eq!(old.own_files(), ["first", "first"]);
}

#[test]
fn save_that_outlasts_its_guest_is_dropped() {
    let pool = Pool::new(10);
    let mut host = Host::running(&pool);
    let (answer, answers) = mpsc::channel();
    *lock(&host.fake.answers) = Some(answers);
    // The QEMU exists when the save begins, and is gone when the data is written.
    answer.send(()).unwrap();
    drop(answer);
    host.write("late");
    host.follower.look();
    host.wait_for_writers();
    assert_eq!(pool.variables(1).unwrap(), "first");
}

#[test]
fn own_files_win_over_what_another_host_has_left() {
    let pool = Pool::new(10);
    let mut host = Host::running(&pool);
    let disk = host.storage.disk(&pool.disk(1)).unwrap();
    let foreign = SavedFirmware { id: 7, nvram: Some("eA==".into()), tpm: None, has_bridges: true, placement: None };
    foreign.write(&disk).unwrap();
    host.set(GuestState::Stopped);
    host.settle();

    host.start(1, &pool.disk(1));
    assert_eq!(host.own_files(), ["first", "first"]);
    host.settle();
    assert_eq!(pool.variables(1).unwrap(), "first");
}

#[test]
fn after_a_migration_only_the_host_that_runs_the_guest_saves() {
    let pool = Pool::new(10);
    let (mut source, mut target) = (Host::running(&pool), Host::new());
    source.write("source");
    target.place(1, 2, &pool.disk(1));
    target.storage.outdate_saved_firmware(vm_uid(1), &target.storage.disk(&pool.disk(1)).unwrap()).unwrap();
    target.write("template");
    for (host, state) in [(&mut source, GuestState::HeldByMigration), (&mut target, GuestState::Paused)] {
        host.set(state);
        host.settle();
        host.set(GuestState::Stopped);
        host.settle();
    }
    assert_eq!(pool.variables(1).unwrap(), "first");

    target.write("target");
    target.set(GuestState::Running);
    target.settle();
    assert_eq!(pool.variables(1).unwrap(), "target");
}

#[test]
fn restored_boot_disk_keeps_its_own_copy() {
    let pool = Pool::new(10);
    let mut host = Host::running(&pool);
    host.storage.disk(&pool.disk(2)).unwrap().write_sidecar(Sidecar::Firmware, &pool.copy(1).unwrap()).unwrap();
    host.write("second");
    host.set(GuestState::Stopped);
    host.grant_lease();
    host.settle();

    host.place(1, 1, &pool.disk(2));
    host.settle();
    host.start(1, &pool.disk(2));
    assert_eq!(host.own_files(), ["first", "first"]);
}

#[test]
fn hung_pool_takes_one_thread_and_delays_no_other() {
    let (hung, healthy) = (Pool::new(10), Pool::new(11));
    let mut host = Host::running(&hung);
    let writer = host.storage.firmware_writer(&host.storage.disk(&hung.disk(1)).unwrap());
    let blockade = lock(&writer);
    host.write("second");
    host.follower.look();
    let thread = host.follower.writers[&hung.disk(1).pool.uid].thread().id();

    for (vm, pool) in [(2, &hung), (3, &healthy)] {
        host.place(vm, 1, &pool.disk(vm));
        host.write_for(vm, "new");
        lock(&host.storage.guest_states).insert(vm_uid(vm), GuestState::Running);
    }
    while healthy.variables(3).is_none() {
        host.follower.look();
    }
    assert_eq!(host.follower.writers[&hung.disk(1).pool.uid].thread().id(), thread);
    assert_eq!(hung.variables(2), None);

    drop(blockade);
    host.settle();
    assert_eq!([hung.variables(1).unwrap(), hung.variables(2).unwrap()], ["second", "new"]);
}

#[test]
fn eviction_with_disk_leaves_the_pool_for_the_next_start() {
    let pool = Pool::new(10);
    let mut host = Host::running(&pool);
    let files = || -> BTreeMap<_, _> {
        let paths = fs::read_dir(pool.dir.path()).unwrap().map(|entry| entry.unwrap().path());
        paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
    };
    fs::write(host.storage.disk(&pool.disk(1)).unwrap().path, "disk").unwrap();
    let before = files();
    lock(&host.fake.placed).vms.clear();
    host.set(GuestState::Stopped);
    fs::remove_dir_all(&host.storage.tpm_root).unwrap();
    host.storage.forget_firmware(vm_uid(1)).unwrap();
    host.storage.pools.local().remove(vm_uid(1)).unwrap();
    host.settle();
    assert_eq!(files(), before);
    let own = host.storage.pools.local().directory().names().unwrap();
    assert!(!own.iter().any(|name| name.contains(&vm_uid(1).to_string())), "{own:?}");

    host.start(2, &pool.disk(1));
    assert_eq!(host.own_files(), ["first", "first"]);
}
