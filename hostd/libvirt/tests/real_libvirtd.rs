//! Tests with libvirt as a daemon, as on real hosts. VMs must survive the death of libvirtd.

#![expect(clippy::unwrap_used, reason = "a test may fail at any call, its helpers too")]

#[expect(dead_code, reason = "shared with the tests that need no daemon")]
mod host;

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use berth_host::backend::BackendError;
use berth_libvirt::{EventSubscription, HotplugDevice, LibvirtEvent, LifecycleEvent, QemuUser, VolumeFile};
use berth_model::Bytes;
use berth_model::testing::{empty_volume_spec, volume_uid};
use berth_model::vm::{DomainState, StopReason};
use berth_model::volume::{Disk, DiskBus};

use host::TestLibvirt;

const TEST_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn vms_survive_death_of_libvirtd() {
    let (host, mut libvirtd) = TestLibvirt::with_libvirtd();
    let vm = host.prepare_vm("daemon");
    let (sender, events) = mpsc::channel();
    let _watch = EventSubscription::start(&host.uri, move |event| _ = sender.send(event));
    let wait_for = |desired: LibvirtEvent| {
        while events.recv_timeout(TEST_TIMEOUT).unwrap_or_else(|error| panic!("no {desired:?}: {error}")) != desired {}
    };
    let echoes = |mut console: &UnixStream, text: &str| {
        console.write_all(text.as_bytes()).unwrap();
        let (mut read, mut buffer) = (Vec::new(), [0; 256]);
        while !String::from_utf8_lossy(&read).contains(text) {
            let count = console.read(&mut buffer).unwrap();
            assert!(count > 0, "the console ended");
            read.extend(&buffer[..count]);
        }
    };
    wait_for(LibvirtEvent::Connected);
    vm.start();
    wait_for(LibvirtEvent::Domain { vm: vm.uid(), lifecycle: LifecycleEvent::Started });
    let before = vm.backend.inspect(vm.uid()).unwrap();
    let console = vm.accept_console();
    echoes(&console, "before");

    libvirtd.kill();
    wait_for(LibvirtEvent::Disconnected);
    echoes(&console, "meanwhile");
    assert!(matches!(vm.backend.scan(), Err(BackendError::Unreachable { .. })));
    assert!(matches!(vm.backend.force_off(vm.uid()), Err(BackendError::Unreachable { .. })));
    assert!(matches!(vm.backend.has_domain(vm.uid()), Err(BackendError::Unreachable { .. })), "unknown is not absent");

    libvirtd.restart();
    wait_for(LibvirtEvent::Connected);
    let observed = vm.backend.scan().unwrap();
    assert_eq!(observed.len(), 1);
    assert_eq!((&observed[0].metadata, observed[0].state), (&vm.spec.metadata, DomainState::Running));
    let after = vm.backend.inspect(vm.uid()).unwrap();
    assert_eq!(after.qemu_pid, before.qemu_pid, "the same QEMU");
    vm.start();
    assert_eq!(vm.backend.inspect(vm.uid()).unwrap().qemu_pid, before.qemu_pid, "still the same");
    echoes(&console, "after");

    // QEMU is killed while libvirtd is not running.
    libvirtd.kill();
    wait_for(LibvirtEvent::Disconnected);
    let pid = nix::unistd::Pid::from_raw(i32::try_from(after.qemu_pid).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
    libvirtd.restart();
    wait_for(LibvirtEvent::Connected);
    // libvirtd answers before it has checked its VMs, and nothing signals when it has.
    let deadline = Instant::now() + TEST_TIMEOUT;
    let is_found_dead = || {
        let observed = vm.backend.scan().unwrap();
        matches!(observed[0].state, DomainState::Stopped(StopReason::Crashed | StopReason::Unknown))
    };
    while !is_found_dead() {
        assert!(Instant::now() < deadline, "still {:?}", vm.backend.scan());
    }
}

#[test]
fn each_vm_has_its_own_user_and_files() {
    let (host, _libvirtd) = TestLibvirt::with_libvirtd();
    let run = |name: &str| {
        let mut vm = host.prepare_vm(name);
        let user = QemuUser::for_vm(vm.uid(), 0);
        let screens = host.root.join(name);
        fs::create_dir(&screens).unwrap();
        chown(&screens, Some(user.uid), None).unwrap();
        (vm.files.qemu_user, vm.files.vnc_socket) = (Some(user), Some(screens.join("vnc.sock")));
        vm.start();
        let pid = vm.backend.inspect(vm.uid()).unwrap().qemu_pid;
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let uids = status.lines().find_map(|line| line.strip_prefix("Uid:")).unwrap();
        assert!(uids.split_whitespace().all(|uid| uid == user.uid.to_string()), "{uids}");
        assert_eq!(fs::metadata(&vm.files.disk).unwrap().uid(), user.uid);
        let base = &vm.files.base_image.as_ref().unwrap().path;
        assert_eq!(fs::metadata(base).unwrap().uid(), 0, "the owner of an image does not change");
        UnixStream::connect(screens.join("vnc.sock")).unwrap();
        vm.backend.take_screenshot(vm.uid()).unwrap();
        vm.accept_console();
        (vm, user.uid)
    };
    let (one, other) = (run("one"), run("other"));
    assert_ne!(one.1, other.1);

    // A hotplugged disk belongs to the VM's user, too.
    let (vm, uid) = one;
    let disk = Disk {
        serial: None,
        volume: volume_uid(1),
        name: "data".parse().unwrap(),
        bus: DiskBus::Virtio,
        read_only: false,
        spec: empty_volume_spec(Bytes::mib(1)),
    };
    let file = VolumeFile {
        is_preallocated: false,
        path: host.root.join("files/data.qcow2"),
        base_image: None,
        kind: vm.files.disk_kind.clone(),
        sector_size: 512,
        io_support: vm.files.io_support,
        lower: Vec::new(),
    };
    let status = Command::new("qemu-img").args(["create", "-q", "-f", "qcow2"]).arg(&file.path).arg("1M").status();
    assert!(status.unwrap().success());
    vm.backend
        .plug(
            vm.uid(),
            HotplugDevice::Disk(disk, file.clone(), berth_model::vm::TableCache::COMPLETE),
            &host.capabilities,
        )
        .unwrap();
    assert_eq!(fs::metadata(&file.path).unwrap().uid(), uid);
}
