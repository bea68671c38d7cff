//! Migrations between two libvirtds, with a guest of 100 bytes and a user for each VM.

#![expect(clippy::unwrap_used, reason = "a test may fail at any call, its helpers too")]

#[expect(dead_code, reason = "shared with the tests of one host")]
mod host;

use std::io::Write as _;
use std::net::Shutdown;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use berth_host::backend::ObservedDomain;
use berth_host::device::Device;
use berth_host::shared_cpus::CpuAffinity;
use berth_libvirt::backup::{BackupDisk, BackupExport};
use berth_libvirt::metadata::domain_name;
use berth_libvirt::migration::{Incoming, MigrationOptions, Outgoing, Performed};
use berth_libvirt::{DiskKind, HotplugDevice, QemuUser, SpareSlots, TapDevices, VolumeFile};
use berth_model::host::ThreadId;
use berth_model::mobility::MigrationSettings;
use berth_model::network::{HostNic, NicAddress};
use berth_model::testing::{empty_volume_spec, host_network, volume_uid};
use berth_model::vm::{CpuModel, DomainState, Firmware, GuestDns, Machine, Performance};
use berth_model::volume::{Disk, DiskBus};
use berth_model::{Bytes, Epoch, PageSize, Uid, VolumeUid};

use host::{Tap, TestLibvirt, TestVm, node_pages, read_until};

const TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// As a backup before the migration has left it in each volume.
const BACKUP_BITMAP: &str = "berth-before";

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn write_pattern(file: &Path) {
    run(Command::new("qemu-io").args(["-c", "write -P 7 512k 128k"]).arg(file));
}

fn assert_same_content(one: &Path, other: &Path) {
    run(Command::new("qemu-img").args(["compare", "-U"]).args([one, other]));
}

/// Writes one cluster of each volume, as the guest would.
fn write_to_volumes(vm: &TestVm, offset: u64) {
    let monitor = |command: &str| {
        let domain = domain_name(vm.uid());
        run(Command::new("virsh").args(["-c", &vm.host.uri, "qemu-monitor-command", &domain, "--hmp", command]))
    };
    let devices = monitor("info block");
    for volume in &vm.files.volumes {
        let mut description = devices.lines().skip_while(|line| !line.contains(volume.path.to_str().unwrap()));
        let device = description.find_map(|line| line.trim().strip_prefix("Attached to:")).unwrap().trim();
        assert_eq!(monitor(&format!("qemu-io -d {device} \"write {offset} 64k\"")).trim(), "");
    }
}

/// For each volume, the offsets that a backup would read; `None` if it would read all.
fn changes_since_backup(vm: &TestVm) -> Vec<Option<Vec<u64>>> {
    let live = vm.backend.live_domain(vm.uid()).unwrap().unwrap().disks;
    let request = |(number, volume): (usize, &VolumeFile)| BackupDisk {
        disk: live.iter().find(|disk| disk.path == volume.path).unwrap().clone(),
        scratch_file: vm.host.root.join(format!("files/scratch{number}")),
        bitmap: "berth-next".into(),
        parent_bitmap: Some(BACKUP_BITMAP.into()),
        other_bitmaps: Vec::new(),
    };
    let exports = vm.backend.begin_backup(vm.uid(), vm.files.volumes.iter().enumerate().map(request).collect());
    let changes = |export: BackupExport| {
        // The path is meant for the mounts of that host.
        let socket = vm.host.root.join("lib").join(export.socket.strip_prefix("/var/lib/libvirt").unwrap());
        let (socket, name, bitmap) = (socket.display(), export.name, export.bitmap?);
        let options = format!(
            "driver=nbd,server.type=unix,server.path={socket},export={name},x-dirty-bitmap=qemu:dirty-bitmap:{bitmap}"
        );
        let map = run(Command::new("qemu-img").args(["map", "--output=json", "--image-opts", &options]));
        let extents: Vec<serde_json::Value> = serde_json::from_str(&map).unwrap();
        let dirty = extents.iter().filter(|extent| extent["data"] == false);
        Some(dirty.map(|extent| extent["start"].as_u64().unwrap()).collect())
    };
    let found = exports.unwrap().into_iter().map(changes).collect();
    while !vm.backend.end_backup(vm.uid()).unwrap() {}
    found
}

fn observed(vm: &TestVm) -> Option<ObservedDomain> {
    vm.backend.scan().unwrap().pop()
}

fn state(vm: &TestVm) -> Option<DomainState> {
    observed(vm).map(|domain| domain.state)
}

fn assert_echoes(mut console: &UnixStream) {
    console.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    console.write_all(b"ping").unwrap();
    read_until(console, b"ping");
}

/// The same VM on a host, with its own files.
fn vm_on(host: &'static TestLibvirt, epoch: u64) -> TestVm {
    let mut vm = host.prepare_vm("m");
    let user = QemuUser::for_vm(vm.uid(), 0);
    let screens = host.root.join("screens");
    fs::create_dir(&screens).unwrap();
    for path in [&screens, &vm.files.console_socket] {
        chown(path, Some(user.uid), None).unwrap();
    }
    (vm.files.qemu_user, vm.files.vnc_socket) = (Some(user), Some(screens.join("vnc")));
    vm.spec.metadata.stamp.epoch = Epoch(epoch);
    vm
}

fn add_volume(vm: &mut TestVm, number: u128, bus: DiskBus, directory: &Path) -> HotplugDevice {
    let (name, spec) = (format!("data{number}").parse().unwrap(), empty_volume_spec(Bytes::mib(1)));
    let disk = Disk { volume: volume_uid(number), name, bus, read_only: false, spec, serial: None };
    let path = directory.join(format!("files/data{number}.qcow2"));
    if !path.exists() {
        run(Command::new("qemu-img").args(["create", "-q", "-f", "qcow2"]).arg(&path).arg("1M"));
    }
    let io_support = vm.files.io_support;
    let file = VolumeFile {
        path,
        base_image: None,
        kind: DiskKind::Qcow2File,
        sector_size: 512,
        io_support,
        is_preallocated: false,
        lower: Vec::new(),
    };
    vm.spec.devices.push(Device::Disk(disk.clone()));
    vm.files.volumes.push(file.clone());
    HotplugDevice::Disk(disk, file, berth_model::vm::TableCache::COMPLETE)
}

fn add_nic(vm: &mut TestVm, tap: &Tap) -> HotplugDevice {
    let (mac, network) = ("52:54:00:80:00:03".parse().unwrap(), host_network(1));
    let nic = HostNic {
        vm: vm.uid(),
        index: 0,
        network: network.uid,
        address: NicAddress { mac, v4: network.spec.gateway_v4(), v6: network.spec.gateway_v6() },
        hostname: vm.spec.metadata.name.clone(),
        dns: GuestDns::default(),
        queues: 1,
        has_default_route: true,
        options: berth_model::network::NicOptions::default(),
    };
    vm.spec.devices.push(Device::Nic(network, nic.clone(), vm.spec.guest.hardware.nic_model));
    vm.files.taps = TapDevices { names_and_mtus: vec![(tap.0.clone(), 1500)], vhost: false };
    HotplugDevice::Nic(nic, vm.spec.guest.hardware.nic_model, vm.files.taps.clone())
}

/// Carries the bytes of every connection to `from` on to `to`, until the process ends.
fn relay(from: &Path, to: &Path) {
    let (listener, to) = (UnixListener::bind(from).unwrap(), to.to_owned());
    thread::spawn(move || {
        for near in listener.incoming() {
            let (near, far) = (near.unwrap(), UnixStream::connect(&to).unwrap());
            for (mut reader, mut writer) in [(near.try_clone().unwrap(), far.try_clone().unwrap()), (far, near)] {
                thread::spawn(move || {
                    let _ = io::copy(&mut reader, &mut writer);
                    let _ = writer.shutdown(Shutdown::Write);
                });
            }
        }
    });
}

fn migration() -> Uid {
    "move1".parse().unwrap()
}

fn prepare(source: &TestVm, target: &TestVm, options: &MigrationOptions) -> (Outgoing, Incoming, Vec<u8>) {
    source.backend.note_departure(source.uid(), migration()).unwrap();
    let (outgoing, offer) = source.backend.begin_migration(source.uid(), options).unwrap();
    let (incoming, cookie) = target
        .backend
        .prepare_migration(&target.spec, &target.files, &target.host.capabilities, &offer, options)
        .unwrap();
    assert!(observed(target).unwrap().is_held_by_migration);
    (outgoing, incoming, cookie)
}

/// Also returns the console of the target's QEMU.
fn copy(source: &TestVm, target: &TestVm, options: &MigrationOptions) -> (Incoming, Performed, UnixStream) {
    let (outgoing, incoming, cookie) = prepare(source, target, options);
    relay(&outgoing.sockets().memory, &incoming.sockets().memory);
    relay(&outgoing.sockets().disks, &incoming.sockets().disks);
    let performed = outgoing.perform(&cookie).unwrap();
    assert_eq!(target.backend.live_domain(target.uid()).unwrap().unwrap().disks[0].path, target.files.disk);
    assert_eq!((state(source), state(target)), (Some(DomainState::Paused), Some(DomainState::Paused)));
    assert!(observed(target).unwrap().is_held_by_migration);
    assert_eq!(observed(source).unwrap().departure, Some(migration()));
    (incoming, performed, target.accept_console())
}

fn assert_arrived(vm: &TestVm, expected: DomainState) -> ObservedDomain {
    vm.backend.verify_domain(vm.uid()).unwrap();
    let domain = observed(vm).unwrap();
    assert_eq!((&domain.metadata, domain.state), (&vm.spec.metadata, expected));
    assert_eq!((domain.is_verified, domain.is_held_by_migration, &domain.degraded), (true, false, &vec![]));
    assert_eq!((domain.departure, &domain.cancelled_migrations), (None, &vec![]));
    domain
}

#[test]
fn changed_vm_migrates_after_cancelled_attempts() {
    let (source_host, mut source_libvirtd) = TestLibvirt::with_separate_libvirtd("a");
    let (target_host, _target_libvirtd) = TestLibvirt::with_separate_libvirtd("b");
    let taps = [Tap::new("a"), Tap::new("b")];
    let (mut source, mut target) = (vm_on(source_host, 7), vm_on(target_host, 8));
    let (uid, machines) = (source.uid(), &source_host.capabilities.machines);
    for (vm, threads) in [(&mut source, "0-1"), (&mut target, "1")] {
        let spec = &mut vm.spec;
        spec.affinity =
            CpuAffinity { vcpus: threads.parse().ok(), emulator: "0".parse().unwrap(), iothreads: "0".parse().ok() };
        (spec.performance, spec.resources.vcpus) = (Performance::Density, Vec::new());
        (spec.max_cpus, spec.max_memory) = (4, Bytes::gib(1));
    }
    let cpu = CpuModel::Named(machines.cpu_models[0].clone());
    source.spec.machine = Machine { machine_type: Some(machines.machine_types[1].clone()), cpu, ..Machine::default() };
    (source.spec.cpus, source.spec.queues) = (1, 1);
    write_pattern(&source.files.disk);
    source.start();
    let console = source.accept_console();
    read_until(&console, b"berth test guest");

    target.spec.memory = Bytes::mib(192);
    source.backend.grow(uid, target.spec.cpus, target.spec.memory).unwrap();
    let [plugged, _] = [(&mut source, &taps[0]), (&mut target, &taps[1])].map(|(vm, tap)| {
        let own = vm.host.root.clone();
        [
            add_volume(vm, 1, DiskBus::Virtio, &source_host.root),
            add_volume(vm, 2, DiskBus::Scsi, &own),
            add_nic(vm, tap),
        ]
    });
    write_pattern(&source.files.volumes[1].path);
    for volume in &source.files.volumes {
        run(Command::new("qemu-img").args(["bitmap", "--add"]).arg(&volume.path).arg(BACKUP_BITMAP));
    }
    for device in plugged {
        source.backend.plug(uid, device, &source_host.capabilities).unwrap();
    }
    write_to_volumes(&source, 0);
    let settings = MigrationSettings { compression: machines.can_compress, ..MigrationSettings::default() };
    let options = MigrationOptions { settings, local_disks: vec![VolumeUid(uid.0), volume_uid(2)] };

    // The target never reads the memory.
    let settings = MigrationSettings { streams: 1, ..MigrationSettings::default() };
    let (outgoing, incoming, cookie) = prepare(&source, &target, &MigrationOptions { settings, ..options.clone() });
    relay(&outgoing.sockets().disks, &incoming.sockets().disks);
    let stalled = UnixListener::bind(&outgoing.sockets().memory).unwrap();
    let performing = thread::spawn(move || outgoing.perform(&cookie));
    let stream = stalled.accept().unwrap();
    assert!(source.backend.migration_figures(uid).unwrap().is_some());
    let earlier = "move0".parse().unwrap();
    source.backend.cancel_migration(uid, earlier, false).unwrap();
    assert!(performing.join().unwrap().is_err());
    target.backend.discard_migration(uid).unwrap();
    drop((stream, incoming, target.accept_console()));
    assert_eq!((state(&source), state(&target)), (Some(DomainState::Running), None));
    assert_eq!(source.backend.migration_figures(uid).unwrap(), None);

    drop(copy(&source, &target, &options));
    target.backend.discard_migration(uid).unwrap();
    source.backend.cancel_migration(uid, migration(), false).unwrap();
    assert_eq!((state(&source), state(&target)), (Some(DomainState::Paused), None));
    let stayed = observed(&source).unwrap();
    assert_eq!((stayed.departure, stayed.cancelled_migrations), (None, vec![migration(), earlier]));
    source.backend.cancel_migration(uid, migration(), true).unwrap();
    assert_echoes(&console);
    write_to_volumes(&source, 1 << 18);

    let (incoming, performed, console) = copy(&source, &target, &options);
    let figures = performed.figures;
    assert!(figures.memory_total >= target.spec.memory && figures.passes > 0, "{figures:?}");
    assert!((1..=60_000).contains(&performed.paused_for.0), "{:?}", performed.paused_for);
    assert!((1..Bytes::mib(1).0).contains(&figures.disk_total.0), "the image is not copied: {figures:?}");
    source_libvirtd.kill();
    incoming.finish(&performed.cookie, false).unwrap();
    assert_echoes(&console);
    source_libvirtd.restart();
    // Nothing signals when it listens.
    let deadline = Instant::now() + TEST_TIMEOUT;
    while let Err(error) = source.backend.scan() {
        assert!(Instant::now() < deadline, "{error}");
    }
    let sent = observed(&source).unwrap();
    assert_eq!((sent.is_held_by_migration, sent.departure), (true, Some(migration())));
    assert_eq!(sent.cancelled_migrations, [migration(), earlier]);
    for _ in 0..2 {
        source.backend.confirm_migration(uid).unwrap();
        target.backend.discard_migration(uid).unwrap();
    }
    assert_eq!(state(&source), None);
    let arrived = assert_arrived(&target, DomainState::Running);
    assert_eq!((arrived.cpus, arrived.memory, arrived.devices.len()), (2, target.spec.memory, 3));
    assert_eq!(
        (arrived.machine.as_ref(), arrived.affinity.as_ref()),
        (Some(&source.spec.machine), Some(&target.spec.affinity))
    );
    assert_same_content(&source.files.disk, &target.files.disk);
    assert_same_content(&source.files.volumes[1].path, &target.files.volumes[1].path);
    let shared_disk = fs::metadata(&target.files.volumes[0].path).unwrap();
    assert_eq!(shared_disk.uid(), target.files.qemu_user.unwrap().uid, "the source has left it to the target");
    write_to_volumes(&target, 1 << 19);
    assert_eq!(changes_since_backup(&target), vec![Some(vec![0, 1 << 18, 1 << 19]); 2], "shared, and copied");

    target.backend.grow(uid, 3, Bytes::mib(320)).unwrap();
    target.backend.force_off(uid).unwrap();
    assert!(matches!(state(&target), Some(DomainState::Stopped(_))), "the domain is defined");
}

/// A block device on a file.
struct LoopDevice(String);

impl Drop for LoopDevice {
    fn drop(&mut self) {
        run(Command::new("losetup").args(["--detach", &self.0]));
    }
}

#[test]
fn paused_pinned_uefi_vm_migrates_to_a_device() {
    let (source_host, _source_libvirtd) = TestLibvirt::with_separate_libvirtd("a");
    let (target_host, _target_libvirtd) = TestLibvirt::with_separate_libvirtd("b");
    let _pages = source_host.add_hugepages(64);
    let old_data = target_host.root.join("files/device");
    fs::write(&old_data, vec![9; 4 << 20]).unwrap();
    let device = LoopDevice(run(Command::new("losetup").args(["--find", "--show"]).arg(&old_data)).trim().to_owned());
    let (mut source, mut target) = (vm_on(source_host, 7), vm_on(target_host, 8));
    for vm in [&mut source, &mut target] {
        (vm.spec.guest.firmware, vm.spec.guest.tpm) = (Firmware::SecureBoot, true);
        vm.spec.page_size = PageSize::Huge2M;
        vm.spec.resources.memory = node_pages(PageSize::Huge2M, vm.spec.memory);
    }
    source.files.spare_slots = SpareSlots::RootPorts;
    target.spec.resources.vcpus = vec![ThreadId(0), ThreadId(1)];
    (target.files.disk, target.files.disk_kind) = (device.0.clone().into(), DiskKind::RawDevice);
    target.files.base_image = None;
    write_pattern(&source.files.disk);
    source.start();
    let uid = source.uid();
    source.backend.pause(uid).unwrap();

    let settings = MigrationSettings { streams: 1, auto_converge: false, ..MigrationSettings::default() };
    let options = MigrationOptions { settings, local_disks: vec![VolumeUid(uid.0)] };
    let (incoming, performed, _console) = copy(&source, &target, &options);
    incoming.finish(&performed.cookie, true).unwrap();
    source.backend.confirm_migration(uid).unwrap();
    assert_eq!(assert_arrived(&target, DomainState::Paused).machine.unwrap().cpu, CpuModel::Host);
    target.backend.resume(uid).unwrap();
    assert_eq!(state(&target), Some(DomainState::Running));
    let facts = target.backend.inspect(uid).unwrap();
    let pins: Vec<_> = facts.cpu.allowed_threads.iter().map(ToString::to_string).collect();
    assert_eq!((pins, facts.hugepage_memory), (vec!["0".to_owned(), "1".to_owned()], target.spec.memory));
    assert_eq!(fs::metadata(&target.files.nvram).unwrap().uid(), target.files.qemu_user.unwrap().uid);

    let mut expected = fs::read(&source.files.base_image.as_ref().unwrap().path).unwrap();
    expected[512 << 10..640 << 10].fill(7);
    expected.resize(4 << 20, 9);
    assert!(fs::read(&device.0).unwrap() == expected, "the device has the whole disk, and nothing more is written");
}
