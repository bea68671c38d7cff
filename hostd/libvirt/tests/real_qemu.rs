//! Tests with real libvirt and QEMU, without KVM and with a guest of 100 bytes.

#![expect(clippy::unwrap_used, reason = "a test may fail at any call, its helpers too")]

#[expect(dead_code, reason = "shared with the tests that need a daemon")]
mod host;

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use berth_host::backend::{BackendError, ObservedDomain};
use berth_host::device::ObservedDevice;
use berth_host::shared_cpus::CpuAffinity;
use berth_libvirt::inspect::{BalloonFacts, DomainFacts, NicFacts};
use berth_libvirt::{
    EventSubscription, HotplugDevice, LibvirtEvent, LifecycleEvent, TapDevices, TpmStatePolicy, VmFiles,
};
use berth_model::host::ThreadSet;
use berth_model::network::{HostNic, NicAddress};
use berth_model::testing::host_network;
use berth_model::vm::{
    Accelerator, CpuShape, DeviceKey, DomainState, Firmware, Guest, GuestDns, Performance, StopReason,
};
use berth_model::{Bytes, Epoch, PageSize, VmUid};
use virt::connect::Connect;
use virt::domain::Domain;
use virt_sys as sys;

use host::{Tap, TestLibvirt, TestVm, node_pages, read_until};

/// Much longer than any operation takes, even on a busy machine. Only a failing test waits this long.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

fn current_domain(vm: &TestVm) -> Option<ObservedDomain> {
    vm.backend.scan().unwrap().into_iter().find(|observed| observed.metadata.vm == vm.uid())
}

fn current_state(vm: &TestVm) -> Option<DomainState> {
    current_domain(vm).map(|observed| observed.state)
}

fn reason_and_message(error: BackendError) -> (&'static str, String) {
    match error {
        BackendError::Failed { reason, message, .. } => (reason, message),
        BackendError::Unreachable { .. } => panic!("{error}"),
    }
}

/// Events of one VM, so that tests can wait for them instead of sleeping.
struct VmEvents {
    vm: VmUid,
    event_rx: mpsc::Receiver<LibvirtEvent>,
    _subscription: EventSubscription,
}

impl VmEvents {
    fn of(vm: &TestVm) -> Self {
        let (sender, received) = mpsc::channel();
        let watch = EventSubscription::start(&vm.host.uri, move |event| _ = sender.send(event));
        let events = Self { vm: vm.uid(), event_rx: received, _subscription: watch };
        assert_eq!(
            events.event_rx.recv_timeout(TEST_TIMEOUT),
            Ok(LibvirtEvent::Connected),
            "the first event requests a scan"
        );
        events
    }

    fn wait_for(&self, desired: LifecycleEvent) {
        loop {
            match self.event_rx.recv_timeout(TEST_TIMEOUT) {
                Ok(LibvirtEvent::Domain { vm, lifecycle: what }) if vm == self.vm && what == desired => return,
                Ok(_) => {}
                Err(error) => panic!("no {desired:?}: {error}"),
            }
        }
    }
}

#[test]
fn capabilities_are_probed() {
    let host = TestLibvirt::embedded();
    let observed = &host.capabilities;
    assert!(observed.machine.starts_with("pc-q35-"), "{}", observed.machine);
    assert!(
        observed.disk.queues
            && observed.disk.iothread
            && observed.disk.native_aio
            && observed.rng
            && observed.cpu_mode_maximum
    );
    assert_eq!(observed.numa_nodes.len(), 1, "of this machine: {:?}", observed.numa_nodes);
    let versions = host.backend().versions().unwrap();
    assert!(versions[0].starts_with("libvirt ") && versions[1].starts_with("QEMU "), "{versions:?}");
}

#[test]
fn vm_lifecycle_is_complete_and_idempotent() {
    let host = TestLibvirt::embedded();
    let mut vm = host.prepare_vm("whole");
    assert!(!vm.backend.has_domain(vm.uid()).unwrap());
    vm.start();

    let observed = vm.backend.scan().unwrap();
    let observed = observed.iter().find(|observed| observed.metadata.vm == vm.uid()).unwrap();
    assert_eq!(
        (&observed.metadata, observed.state, observed.accelerator),
        (&vm.spec.metadata, DomainState::Running, Accelerator::Tcg)
    );

    let facts = vm.backend.inspect(vm.uid()).unwrap();
    let pins: Vec<_> = facts.vcpu_affinity.iter().map(ToString::to_string).collect();
    assert_eq!(pins, ["1", "0"], "each vCPU uses its assigned CPU thread");
    assert_eq!(facts.emulator_affinity.to_string(), "0-1");
    assert_eq!(facts.iothread_affinity, [(1, "1".parse().unwrap())]);
    let disk = facts.disks.iter().find(|disk| disk.file == vm.files.disk.to_str().unwrap()).expect("the disk is there");
    assert_eq!(disk.queues, Some(2), "one for each vCPU");
    assert_eq!(disk.iothread.as_deref(), Some("iothread1"));
    assert!(disk.direct_io && !disk.read_only);
    let seed_disk =
        facts.disks.iter().find(|disk| Some(disk.file.as_str()) == vm.files.seed.as_ref().unwrap().to_str());
    assert!(seed_disk.expect("the seed is there").read_only);
    assert_eq!(facts.hugepage_memory, Bytes(0));

    // A second start has no effect.
    vm.start();
    assert_eq!(vm.backend.inspect(vm.uid()).unwrap().qemu_pid, facts.qemu_pid);
    // A running VM cannot be started for another placement, and its definition cannot be removed.
    let first = vm.spec.metadata.clone();
    vm.spec.metadata.stamp.epoch = Epoch(8);
    let refused = vm.backend.start(&vm.spec, &vm.files, &host.capabilities).unwrap_err();
    assert!(
        matches!(reason_and_message(refused), ("StartFailed", reason) if reason.contains("started by placement 0/7"))
    );
    assert!(matches!(
        reason_and_message(vm.backend.undefine(vm.uid(), TpmStatePolicy::Delete).unwrap_err()),
        ("UndefineFailed", _)
    ));

    vm.backend.force_off(vm.uid()).unwrap();
    assert_eq!(current_state(&vm), Some(DomainState::Stopped(StopReason::Asked)));
    assert!(vm.backend.scan().unwrap().iter().any(|observed| observed.metadata == first), "the old definition is kept");
    vm.backend.force_off(vm.uid()).expect("it is off already");
    vm.backend.shutdown(vm.uid()).expect("it is off already");
    assert!(matches!(reason_and_message(vm.backend.inspect(vm.uid()).unwrap_err()), ("NotRunning", _)));

    // After a stop, the domain is defined for the new placement.
    vm.start();
    assert!(vm.backend.scan().unwrap().iter().any(|observed| observed.metadata.stamp.epoch == Epoch(8)));
    vm.backend.force_off(vm.uid()).unwrap();
    vm.backend.undefine(vm.uid(), TpmStatePolicy::Delete).unwrap();
    vm.backend.undefine(vm.uid(), TpmStatePolicy::Delete).expect("it is gone already");
    assert!(!vm.backend.has_domain(vm.uid()).unwrap());
    assert_eq!(current_state(&vm), None);
}

/// Whether `dir` contains a file or directory with this name, at any depth.
fn contains_file(dir: &Path, name: &str) -> bool {
    std::fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok).any(|entry| {
        let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
        entry.file_name().to_str() == Some(name) || (is_dir && contains_file(&entry.path(), name))
    })
}

#[test]
fn secure_boot_and_tpm_state_persist_with_disk() {
    let host = TestLibvirt::embedded();
    let mut vm = host.prepare_vm("secure");
    vm.spec.memory = Bytes::mib(128);
    vm.spec.resources.memory = node_pages(PageSize::Small, vm.spec.memory);
    vm.spec.guest = Guest { firmware: Firmware::SecureBoot, tpm: true, ..Guest::defaults() };
    vm.files.media = vm.files.base_image.iter().cloned().collect();
    vm.start();

    let connection = Connect::open(Some(&host.uri)).unwrap();
    let uuid = berth_libvirt::metadata::domain_uuid(host::cluster(), vm.uid());
    let xml = Domain::lookup_by_uuid_string(&connection, &uuid).unwrap().get_xml_desc(0).unwrap();
    let document = roxmltree::Document::parse(&xml).unwrap();
    let find = |name: &str| document.descendants().find(|node| node.has_tag_name(name));
    let loader = find("loader").unwrap();
    assert_eq!((loader.attribute("secure"), loader.attribute("type")), (Some("yes"), Some("pflash")), "{xml}");
    assert_eq!(find("nvram").unwrap().text(), vm.files.nvram.to_str());
    assert!(find("tpm").is_some() && find("smm").is_some_and(|smm| smm.attribute("state") == Some("on")), "{xml}");
    let cds = document.descendants().filter(|node| node.attribute("device") == Some("cdrom")).count();
    assert_eq!(cds, 1);
    assert!(vm.files.nvram.exists() && contains_file(&host.root, &uuid), "variables, and the state of the TPM");

    // The VM can be placed on this host again and must find its state.
    vm.backend.force_off(vm.uid()).unwrap();
    vm.backend.undefine(vm.uid(), TpmStatePolicy::Keep).unwrap();
    assert!(vm.files.nvram.exists() && contains_file(&host.root, &uuid));
    vm.start();
    vm.backend.force_off(vm.uid()).unwrap();
    vm.backend.undefine(vm.uid(), TpmStatePolicy::Delete).unwrap();
    assert!(vm.files.nvram.exists(), "UEFI variables are deleted with the disk, not here");
    assert!(!contains_file(&host.root, &uuid));
}

#[test]
fn guest_memory_uses_hugepages() {
    let host = TestLibvirt::embedded();
    let mut vm = host.prepare_vm("huge");
    let _pages = host.add_hugepages(32);
    vm.spec.page_size = PageSize::Huge2M;
    vm.spec.resources.memory = node_pages(PageSize::Huge2M, vm.spec.memory);
    vm.start();
    assert_eq!(vm.backend.inspect(vm.uid()).unwrap().hugepage_memory, Bytes::mib(64));
    vm.backend.force_off(vm.uid()).unwrap();
}

/// Makes `vm` a shared-CPU VM with this template.
fn make_shared_cpu(vm: &mut host::TestVm, performance: Performance) {
    vm.spec.performance = performance;
    vm.spec.resources.vcpus.clear();
    vm.spec.resources.shared_cpu = 2000;
    vm.spec.affinity = shared_affinity("0-1", "0");
}

fn shared_affinity(vcpus: &str, others: &str) -> CpuAffinity {
    CpuAffinity { vcpus: vcpus.parse().ok(), emulator: others.parse().unwrap(), iothreads: others.parse().ok() }
}

fn vcpu_affinity_texts(facts: &DomainFacts) -> (Vec<String>, Vec<String>) {
    let text = |sets: &[ThreadSet]| sets.iter().map(ToString::to_string).collect();
    (text(&facts.vcpu_affinity), text(&facts.cpu.allowed_threads))
}

/// `TestVm::start` already checks that nothing is missing or different. This test checks the values themselves.
#[test]
fn each_template_runs_as_configured() {
    let host = TestLibvirt::embedded();
    let _pages = host.add_hugepages(32);
    let all = |text: &str| vec![text.to_owned(); 2];

    let mut high = host.prepare_vm("high");
    high.spec.page_size = PageSize::Huge2M;
    high.spec.resources.memory = node_pages(PageSize::Huge2M, high.spec.memory);
    high.spec.resources.iothread = "0-1".parse().unwrap();
    (high.spec.dedicated_iothreads, high.spec.affinity.iothreads) = (2, None);
    high.spec.cpu_shape = CpuShape::Sockets;
    high.start();
    let facts = high.backend.inspect(high.uid()).unwrap();
    assert_eq!(
        vcpu_affinity_texts(&facts),
        (vec!["1".to_owned(), "0".to_owned()], vec!["1".to_owned(), "0".to_owned()])
    );
    assert_eq!(facts.iothread_affinity, [(1, "0".parse().unwrap()), (2, "1".parse().unwrap())]);
    let disk = &facts.disks[0];
    assert_eq!((disk.queues, disk.direct_io, disk.aio_mode.as_deref()), (Some(2), true, Some("native")));
    assert_eq!(disk.mapped_iothreads, ["iothread1", "iothread2"], "a queue for each");
    assert_eq!((facts.hugepage_memory, facts.cpu.topology), (Bytes::mib(64), (2, 1, 1)));
    assert!(facts.memory.iter().all(|part| !part.can_merge_pages) && facts.balloon.is_none(), "{facts:#?}");
    high.backend.force_off(high.uid()).unwrap();

    let mut standard = host.prepare_vm("standard");
    make_shared_cpu(&mut standard, Performance::Standard);
    standard.start();
    let facts = standard.backend.inspect(standard.uid()).unwrap();
    assert_eq!(
        (vcpu_affinity_texts(&facts), facts.emulator_affinity.to_string()),
        ((all("0-1"), all("0-1")), "0".to_owned())
    );
    assert!(facts.memory.iter().all(|part| !part.can_merge_pages), "{facts:#?}");
    assert_eq!(facts.balloon, Some(BalloonFacts { reports_free_pages: false, deflates_on_oom: false }));
    standard.backend.force_off(standard.uid()).unwrap();

    let mut density = host.prepare_vm("density");
    make_shared_cpu(&mut density, Performance::Density);
    density.files.io_support.direct_io = false;
    density.backend.start(&density.spec, &density.files, &host.capabilities).unwrap();
    let facts = density.backend.inspect(density.uid()).unwrap();
    assert!(facts.memory.iter().all(|part| part.can_merge_pages), "{facts:#?}");
    assert_eq!(facts.balloon, Some(BalloonFacts { reports_free_pages: true, deflates_on_oom: true }));
    assert_eq!((facts.disks[0].direct_io, facts.disks[0].aio_mode.as_deref()), (false, Some("io_uring")));
    let observed = density.backend.scan().unwrap();
    let observed = observed.iter().find(|observed| observed.metadata.vm == density.uid()).unwrap();
    assert!(
        observed.is_verified && observed.degraded.len() == 1,
        "only direct I/O is missing: {:#?}",
        observed.degraded
    );
}

#[test]
fn running_shared_cpu_vm_is_repinned() {
    let host = TestLibvirt::embedded();
    let mut vm = host.prepare_vm("afloat");
    make_shared_cpu(&mut vm, Performance::Density);
    vm.start();
    let affinity =
        || vm.backend.scan().unwrap().into_iter().find(|observed| observed.metadata.vm == vm.uid()).unwrap().affinity;
    assert_eq!(affinity(), Some(vm.spec.affinity.clone()), "as it was started");
    let moved = shared_affinity("1", "0-1");
    vm.backend.repin(vm.uid(), &moved).unwrap();
    assert_eq!(affinity(), Some(moved.clone()));
    let facts = vm.backend.inspect(vm.uid()).unwrap();
    let present = || vec!["1".to_owned(); 2];
    assert_eq!(
        (vcpu_affinity_texts(&facts), facts.emulator_affinity.to_string()),
        ((present(), present()), "0-1".to_owned())
    );
    assert_eq!(facts.iothread_affinity, [(1, "0-1".parse().unwrap())]);
    vm.backend.verify_domain(vm.uid()).unwrap();
    let observed = vm.backend.scan().unwrap().into_iter().find(|observed| observed.metadata.vm == vm.uid()).unwrap();
    assert_eq!(observed.degraded, Vec::<String>::new(), "the definition was changed, too");
    vm.backend.force_off(vm.uid()).unwrap();
    vm.backend.repin(vm.uid(), &moved).expect("a stopped VM needs no change");
}

#[test]
fn differences_are_stored_in_domain_metadata() {
    let host = TestLibvirt::embedded();
    let vm = host.prepare_vm("bent");
    vm.start();
    let mut connect = Connect::open(Some(&host.uri)).unwrap();
    let uuid = berth_libvirt::metadata::domain_uuid(host::cluster(), vm.uid());
    let domain = Domain::lookup_by_uuid_string(&connect, &uuid).unwrap();
    domain.pin_vcpu_flags(0, &[1], sys::VIR_DOMAIN_AFFECT_LIVE).unwrap();
    vm.backend.verify_domain(vm.uid()).unwrap();
    // Uses another connection, as after a restart of the daemon.
    let observed =
        host.backend().scan().unwrap().into_iter().find(|observed| observed.metadata.vm == vm.uid()).unwrap();
    let reported = [
        "CPU thread IDs of vCPU 0 in libvirt: configured is 1, actual is 0.",
        "CPU thread IDs of vCPU 0 in the kernel: configured is 1, actual is 0.",
    ];
    assert_eq!(observed.degraded, reported);
    domain.pin_vcpu_flags(0, &[2], sys::VIR_DOMAIN_AFFECT_LIVE).unwrap();
    vm.backend.verify_domain(vm.uid()).unwrap();
    let observed =
        host.backend().scan().unwrap().into_iter().find(|observed| observed.metadata.vm == vm.uid()).unwrap();
    assert_eq!(observed.degraded, Vec::<String>::new(), "no difference is left");
    connect.close().unwrap();
}

/// This guest never releases a device.
#[test]
fn nic_hotplug_is_idempotent() {
    let host = TestLibvirt::embedded();
    let tap = Tap::new(".2");
    let vm = host.prepare_vm("card");
    vm.start();
    let (mac, network) = ("52:54:00:80:00:03".parse().unwrap(), host_network(1));
    let address = NicAddress { mac, v4: network.spec.gateway_v4(), v6: network.spec.gateway_v6() };
    let (hostname, dns) = (vm.spec.metadata.name.clone(), GuestDns::default());
    let nic = HostNic {
        vm: vm.uid(),
        index: 2,
        network: network.uid,
        address,
        hostname,
        dns,
        queues: 1,
        has_default_route: true,
        options: berth_model::network::NicOptions::default(),
    };
    let taps = TapDevices { names_and_mtus: vec![(tap.0.clone(), 1500)], vhost: false };
    for _ in 0..2 {
        vm.backend
            .plug(
                vm.uid(),
                HotplugDevice::Nic(nic.clone(), vm.spec.guest.hardware.nic_model, taps.clone()),
                &host.capabilities,
            )
            .unwrap();
    }
    let observed = || vm.backend.scan().unwrap().into_iter().find(|observed| observed.metadata.vm == vm.uid()).unwrap();
    assert_eq!((observed().devices, observed().degraded), (vec![ObservedDevice::Nic(mac)], vec![]));
    assert_eq!(observed().tap_indexes, [(mac, 2)].into());
    let facts = vm.backend.inspect(vm.uid()).unwrap().nics;
    assert_eq!(facts, [NicFacts { mac: mac.to_string(), queues: 1, mtu: Some(1500) }]);
    for _ in 0..2 {
        vm.backend.unplug(vm.uid(), DeviceKey::Nic(mac)).unwrap();
        assert_eq!(observed().devices, [ObservedDevice::Nic(mac)]);
    }
    vm.backend.force_off(vm.uid()).unwrap();
    assert_eq!(observed().devices, [], "its definition has none");
}

#[test]
fn failed_start_reports_reason() {
    let host = TestLibvirt::embedded();
    let vm = host.prepare_vm("broken");
    let files = VmFiles { disk: host.root.join("files/missing.qcow2"), ..vm.files.clone() };
    let error = vm.backend.start(&vm.spec, &files, &host.capabilities).unwrap_err();
    assert!(matches!(reason_and_message(error), ("StartFailed", reason) if reason.contains("missing.qcow2")));
    assert!(matches!(current_state(&vm), Some(DomainState::Stopped(_))));
    assert!(!current_domain(&vm).unwrap().is_verified, "the definition proves no run");
    vm.start();
    assert_eq!(current_state(&vm), Some(DomainState::Running), "a failed start does not prevent the next one");
    vm.backend.force_off(vm.uid()).unwrap();
    assert!(current_domain(&vm).unwrap().is_verified, "the definition proves the run");
}

#[test]
fn foreign_domains_are_untouched() {
    let host = TestLibvirt::embedded();
    let vm = host.prepare_vm("foreign");
    let connect = Connect::open(Some(&host.uri)).unwrap();
    let define = |name: &str, uuid: &str, metadata: &str| {
        let uuid = if uuid.is_empty() { String::new() } else { format!("<uuid>{uuid}</uuid>") };
        let xml = format!(
            "<domain type='qemu'><name>{name}</name>{uuid}<metadata>{metadata}</metadata><memory unit='MiB'>16</memory>\
             <os><type arch='x86_64' machine='q35'>hvm</type></os></domain>"
        );
        let domain = Domain::define_xml(&connect, &xml).unwrap();
        domain.create().unwrap();
        domain
    };
    let uuid = berth_libvirt::metadata::domain_uuid(host::cluster(), vm.uid());
    let metadata = |cluster: &str, epoch: &str| {
        format!(
            "<b:vm xmlns:b='https://berth.dev/domain/1' cluster='{cluster}' uid='{}' project='default' name='x' \
             incarnation='0' epoch='{epoch}' restarts='0'/>",
            vm.uid()
        )
    };
    let pid = std::process::id();
    let foreign = [
        define(&format!("someone-{pid}"), "", ""),
        define(&format!("berth-other-{pid}"), "", &metadata("other", "1")),
        // Has the name and UUID of our VM, but invalid metadata.
        define(&format!("berth-{}", vm.uid()), &uuid, &metadata("test", "soon")),
    ];

    assert_eq!(current_state(&vm), None);
    for outcome in [
        vm.backend.force_off(vm.uid()),
        vm.backend.shutdown(vm.uid()),
        vm.backend.undefine(vm.uid(), TpmStatePolicy::Delete),
        vm.backend.start(&vm.spec, &vm.files, &host.capabilities).map(drop),
        vm.backend.take_screenshot(vm.uid()).map(drop),
    ] {
        assert!(matches!(reason_and_message(outcome.unwrap_err()), ("ForeignDomain", _)));
    }
    for domain in foreign {
        assert!(domain.is_active().unwrap(), "{} still runs", domain.get_name().unwrap());
        domain.destroy().unwrap();
        domain.undefine().unwrap();
    }
    let mut connect = connect;
    connect.close().unwrap();
}

#[test]
fn lifecycle_events_and_stop_reasons_are_reported() {
    let host = TestLibvirt::embedded();
    let vm = host.prepare_vm("events");
    let events = VmEvents::of(&vm);
    vm.start();
    events.wait_for(LifecycleEvent::DefinitionChanged);
    events.wait_for(LifecycleEvent::Started);
    read_until(&vm.accept_console(), b"berth test guest");

    // The guest reacts to the power button.
    vm.backend.shutdown(vm.uid()).unwrap();
    events.wait_for(LifecycleEvent::Stopped);
    assert_eq!(current_state(&vm), Some(DomainState::Stopped(StopReason::GuestShutdown)));

    vm.start();
    events.wait_for(LifecycleEvent::Started);
    let pid = i32::try_from(vm.backend.inspect(vm.uid()).unwrap().qemu_pid).unwrap();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL).unwrap();
    events.wait_for(LifecycleEvent::Stopped);
    assert_eq!(current_state(&vm), Some(DomainState::Stopped(StopReason::Crashed)));

    vm.start();
    events.wait_for(LifecycleEvent::Started);
    vm.backend.force_off(vm.uid()).unwrap();
    events.wait_for(LifecycleEvent::Stopped);
    assert_eq!(current_state(&vm), Some(DomainState::Stopped(StopReason::Asked)));
}

#[test]
fn serial_console_is_bidirectional_and_reconnects() {
    let host = TestLibvirt::embedded();
    let vm = host.prepare_vm("console");
    vm.start();
    let console = vm.accept_console();
    read_until(&console, b"berth test guest");
    let letters = (0..5_000_u32).map(|at| b'a' + u8::try_from(at % 23).unwrap());
    let sent: Vec<u8> = letters.chain(*b"the end").collect();
    std::thread::scope(|scope| {
        // One thread reads while the other writes. Neither may block the other.
        let reader = scope.spawn(|| read_until(&console, b"the end"));
        (&console).write_all(&sent).unwrap();
        let read = reader.join().unwrap();
        assert!(read.ends_with(&sent), "all bytes arrive once and in order");
    });

    // When the server of the console disconnects, QEMU reconnects and the guest keeps running.
    drop(console);
    let again = vm.accept_console();
    (&again).write_all(b"again").unwrap();
    read_until(&again, b"again");

    let screenshot = vm.backend.take_screenshot(vm.uid()).unwrap();
    assert!(
        screenshot.starts_with(b"P6") || screenshot.starts_with(b"\x89PNG"),
        "{:?}",
        &screenshot[..screenshot.len().min(20)]
    );
    let silent =
        vm.backend.send_agent_command(vm.uid(), r#"{"execute":"guest-ping"}"#.to_owned(), TEST_TIMEOUT).unwrap_err();
    assert_eq!(reason_and_message(silent).0, "AgentSilent", "no agent runs in this guest");

    // The guest turns itself off when it receives Ctrl-D.
    (&again).write_all(&[4]).unwrap();
    let mut buffer = [0; 64];
    while (&again).read(&mut buffer).unwrap() > 0 {}
    let events = VmEvents::of(&vm);
    while current_state(&vm) != Some(DomainState::Stopped(StopReason::GuestShutdown)) {
        events.wait_for(LifecycleEvent::Stopped);
    }
    assert_eq!(reason_and_message(vm.backend.take_screenshot(vm.uid()).unwrap_err()).0, "NotRunning");
}

#[test]
fn guest_reset_is_not_a_stop() {
    let host = TestLibvirt::embedded();
    let vm = host.prepare_vm("again");
    vm.start();
    let pid = vm.backend.inspect(vm.uid()).unwrap().qemu_pid;
    let connect = Connect::open(Some(&host.uri)).unwrap();
    let uuid = berth_libvirt::metadata::domain_uuid(host::cluster(), vm.uid());
    Domain::lookup_by_uuid_string(&connect, &uuid).unwrap().reset().unwrap();
    assert_eq!(current_state(&vm), Some(DomainState::Running));
    assert_eq!(vm.backend.inspect(vm.uid()).unwrap().qemu_pid, pid);
    let mut connect = connect;
    connect.close().unwrap();
}
