use std::path::Path;

use berth_model::vm::CpuModel;
use berth_model::vm::{Accelerator, CpuShape, Firmware, Guest, GuestOverrides, GuestSystem, SeedFormat};

use super::testing::{
    LibvirtRelease, assert_golden, capabilities, files, pinned_spec, shared_cpu_spec, two_iothread_spec, two_nic_spec,
};
use super::*;

#[test]
fn windows_guest_matches_golden_file() {
    let mut windows = pinned_spec(Accelerator::Kvm, &[2, 3], &[(0, 128)]);
    let system = GuestOverrides { system: Some(GuestSystem::Windows), ..GuestOverrides::default() };
    windows.guest = Guest { firmware: Firmware::SecureBoot, tpm: true, ..system.resolve(Vec::new()) };
    let medium =
        |name: &str| BaseImage { path: Path::new("/var/lib/berth/images").join(name), format: DiskFormat::Raw };
    let user = Some(QemuUser { uid: 2_100_000_001, gid: 993 });
    let files = VmFiles { media: vec![medium("setup"), medium("drivers")], qemu_user: user, ..files() };
    let mut host = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
    // On hosts with KVM, the kernel supports all enlightenments.
    host.hyperv = None;
    let rendered = render(&windows, &files, &host).unwrap();
    assert_eq!(rendered.degraded, Vec::<String>::new());
    assert_golden(LibvirtRelease::Libvirt11Qemu10, "windows-kvm.xml", &rendered.xml);

    let lacking = Capabilities { hyperv: Some(["relaxed".to_owned()].into()), ..host.clone() };
    let xml = render(&windows, &files, &lacking).unwrap().xml;
    assert!(xml.contains("<relaxed") && !xml.contains("<stimer") && !xml.contains("hypervclock"), "{xml}");
    let minimal = capabilities(LibvirtRelease::Libvirt9Qemu7, Accelerator::Kvm);
    let refused = render(&windows, &files, &minimal).unwrap_err().to_string();
    assert!(refused.starts_with("this host has no UEFI firmware for guests: install"), "{refused}");
}

#[test]
fn all_hardware_matches_golden_file() {
    let (spec, files) = testing::all_hardware_spec();
    let host = Capabilities { hyperv: None, ..capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm) };
    let xml = render(&spec, &files, &host).unwrap().xml;
    assert_golden(LibvirtRelease::Libvirt11Qemu10, "all-hardware-kvm.xml", &xml);
    let crate::scan::DomainOwnership::Own(found) = crate::scan::read_domain(spec.metadata.cluster, &xml) else {
        panic!("{xml}")
    };
    assert_eq!(found.cds, [None, Some(berth_model::image::Sha256Digest([7; 32]))]);
    let mut devices: Vec<_> = spec.devices.iter().map(berth_host::device::Device::as_observed).collect();
    devices.sort_unstable();
    assert_eq!(found.devices, devices);
}

#[test]
fn ignition_config_is_passed_by_firmware() {
    let mut spec = pinned_spec(Accelerator::Tcg, &[2], &[(0, 64)]);
    spec.guest = Guest { seed: SeedFormat::Ignition, firmware: Firmware::Uefi, ..Guest::defaults() };
    let host = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Tcg);
    let xml = render(&spec, &files(), &host).unwrap().xml;
    let document = roxmltree::Document::parse(&xml).unwrap();
    let entry = document.descendants().find(|node| node.has_tag_name("entry")).unwrap();
    let expected = (Some("opt/com.coreos/config"), files().seed);
    assert_eq!((entry.attribute("name"), entry.attribute("file").map(Into::into)), expected);
    assert_eq!(document.descendants().filter(|node| node.has_tag_name("disk")).count(), 1);
    let features = document.descendants().filter(|node| node.has_tag_name("feature"));
    assert_eq!(features.map(|node| node.attribute("enabled")).collect::<Vec<_>>(), [Some("no"); 2]);
    let without = VmFiles { seed: None, ..files() };
    assert!(!render(&spec, &without, &host).unwrap().xml.contains("sysinfo"), "without a seed there is no sysinfo");
}

#[test]
fn two_vcpus_match_golden_file() {
    for release in LibvirtRelease::ALL {
        for accelerator in [Accelerator::Tcg, Accelerator::Kvm] {
            let spec = pinned_spec(accelerator, &[2, 3], &[(0, 128)]);
            let rendered = render(&spec, &files(), &capabilities(release, accelerator)).unwrap();
            assert_eq!(rendered.degraded, Vec::<String>::new());
            assert_golden(release, &format!("two-vcpus-{accelerator}.xml").to_lowercase(), &rendered.xml);
        }
    }
}

#[test]
fn two_numa_nodes_match_golden_file() {
    for release in LibvirtRelease::ALL {
        let spec = pinned_spec(Accelerator::Kvm, &[4, 5, 6, 7, 8, 9, 10, 11], &[(0, 1024), (1, 1024)]);
        let rendered = render(&spec, &files(), &capabilities(release, Accelerator::Kvm)).unwrap();
        assert_golden(release, "eight-vcpus-two-nodes-kvm.xml", &rendered.xml);
    }
}

#[test]
fn shared_cpu_vm_matches_golden_file() {
    for release in LibvirtRelease::ALL {
        let rendered =
            render(&shared_cpu_spec(Accelerator::Kvm), &files(), &capabilities(release, Accelerator::Kvm)).unwrap();
        assert_eq!(rendered.degraded, Vec::<String>::new());
        for absent in ["vcpupin", "hugepages", "numatune", "hint-dedicated"] {
            assert!(!rendered.xml.contains(absent), "{absent} in {}", rendered.xml);
        }
        assert_golden(release, "four-shared-vcpus-kvm.xml", &rendered.xml);
    }
}

#[test]
fn nics_match_golden_file() {
    for release in LibvirtRelease::ALL {
        let (spec, files) = two_nic_spec(Accelerator::Kvm);
        let rendered = render(&spec, &files, &capabilities(release, Accelerator::Kvm)).unwrap();
        assert_golden(release, "two-cards-kvm.xml", &rendered.xml);
    }
}

#[test]
fn growable_vm_has_maximum_cpus_and_memory() {
    let spec = DomainSpec { max_cpus: 8, max_memory: Bytes::gib(4), ..shared_cpu_spec(Accelerator::Kvm) };
    let xml = render(&spec, &files(), &capabilities(LibvirtRelease::Libvirt9Qemu7, Accelerator::Kvm)).unwrap().xml;
    for part in [
        r#"<vcpu placement="static" current="4" cpuset="2-15">8</vcpu>"#,
        r#"<maxMemory slots="32" unit="KiB">4194304</maxMemory>"#,
        r#"<topology sockets="8" cores="1" threads="1"/>"#,
        r#"<cell id="0" cpus="0-7" memory="1048576" unit="KiB"/>"#,
    ] {
        assert!(xml.contains(part), "no {part} in {xml}");
    }
}

#[test]
fn missing_vhost_net_is_reported_only_with_kvm() {
    for (accelerator, expected) in [(Accelerator::Kvm, true), (Accelerator::Tcg, false)] {
        let (spec, mut files) = two_nic_spec(accelerator);
        files.taps.vhost = false;
        let rendered = render(&spec, &files, &capabilities(LibvirtRelease::Libvirt11Qemu10, accelerator)).unwrap();
        assert_eq!(rendered.degraded.iter().any(|sentence| sentence.contains("vhost_net")), expected);
        assert!(rendered.xml.contains("<driver name=\"qemu\" queues=\"4\"/>"), "{}", rendered.xml);
    }
    let (spec, _) = two_nic_spec(Accelerator::Kvm);
    let refused = render(&spec, &files(), &capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm));
    assert_eq!(refused, Err(RenderError::TapCount { nics: 2, taps: 0 }));
}

#[test]
fn standard_vm_does_not_merge_or_report_pages() {
    let spec = DomainSpec { performance: Performance::Standard, ..shared_cpu_spec(Accelerator::Kvm) };
    let rendered = render(&spec, &files(), &capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm)).unwrap();
    assert!(
        rendered.xml.contains("<nosharepages/>") && !rendered.xml.contains("freePageReporting"),
        "{}",
        rendered.xml
    );
}

#[test]
fn two_iothreads_match_golden_file() {
    for release in LibvirtRelease::ALL {
        let spec = two_iothread_spec(Accelerator::Kvm);
        let rendered = render(&spec, &files(), &capabilities(release, Accelerator::Kvm)).unwrap();
        let is_unsupported = release == LibvirtRelease::Libvirt9Qemu7;
        assert_eq!(rendered.degraded.len(), usize::from(is_unsupported), "{:#?}", rendered.degraded);
        assert_eq!(rendered.degraded.iter().any(|sentence| sentence.contains("before 8.2.3")), is_unsupported);
        assert_golden(release, "two-iothreads-kvm.xml", &rendered.xml);
    }
}

#[test]
fn one_iothread_serves_all_queues_without_a_mapping() {
    let old = capabilities(LibvirtRelease::Libvirt9Qemu7, Accelerator::Kvm);
    let host = Capabilities { has_working_iothreads_for_backups: true, ..old };
    let rendered = render(&two_iothread_spec(Accelerator::Kvm), &files(), &host).unwrap();
    assert!(rendered.xml.contains("iothread=\"1\" queues="), "{}", rendered.xml);
    assert!(matches!(&rendered.degraded[..], [only] if only.contains("needs libvirt 10.0 and QEMU 9.0")));
}

#[test]
fn no_disk_has_an_iothread_if_a_backup_could_crash_qemu() {
    let (mut spec, files) = testing::all_hardware_spec();
    spec.guest.hardware.boot_bus = DiskBus::Virtio;
    let host = Capabilities { hyperv: None, ..capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm) };
    let disks_with_iothread = |host: &Capabilities| {
        let xml = render(&spec, &files, host).unwrap().xml;
        xml.lines().filter(|line| line.contains("<driver") && line.contains("iothread=")).count()
    };
    assert!(disks_with_iothread(&host) > 1);
    assert_eq!(disks_with_iothread(&Capabilities { has_working_iothreads_for_backups: false, ..host }), 0);
}

#[test]
fn disk_io_mode_depends_on_host_support() {
    let spec = pinned_spec(Accelerator::Kvm, &[2, 3], &[(0, 128)]);
    let capabilities = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
    let io = |direct_io, io_uring| {
        let files = VmFiles { io_support: HostIoSupport { direct_io, io_uring, native_aio: true }, ..files() };
        let xml = render(&spec, &files, &capabilities).unwrap().xml;
        ["native", "io_uring", "threads"].into_iter().find(|io| xml.contains(&format!("io=\"{io}\"")))
    };
    assert_eq!(io(true, true), Some("native"));
    assert_eq!(io(true, false), Some("native"));
    assert_eq!(io(false, true), Some("io_uring"));
    assert_eq!(io(false, false), Some("threads"));
}

#[test]
fn vm_starts_without_native_aio_at_the_kernels_limit() {
    let spec = pinned_spec(Accelerator::Kvm, &[2, 3], &[(0, 128)]);
    let files = VmFiles { io_support: HostIoSupport { direct_io: true, io_uring: true, native_aio: false }, ..files() };
    let rendered = render(&spec, &files, &capabilities(LibvirtRelease::Libvirt9Qemu7, Accelerator::Kvm)).unwrap();
    assert!(rendered.xml.contains("cache=\"none\" io=\"io_uring\""), "{}", rendered.xml);
    assert!(matches!(&rendered.degraded[..], [only] if only.contains("fs.aio-max-nr")), "{:?}", rendered.degraded);
}

#[test]
fn contradictory_cpu_assignment_is_rejected() {
    let capabilities = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Tcg);
    let nowhere =
        DomainSpec { affinity: pinned_spec(Accelerator::Tcg, &[2], &[]).affinity, ..shared_cpu_spec(Accelerator::Tcg) };
    assert_eq!(render(&nowhere, &files(), &capabilities), Err(RenderError::AffinityMismatch(0)));
    let both = DomainSpec {
        affinity: shared_cpu_spec(Accelerator::Tcg).affinity,
        ..pinned_spec(Accelerator::Tcg, &[2], &[(0, 64)])
    };
    assert_eq!(render(&both, &files(), &capabilities), Err(RenderError::AffinityMismatch(1)));
    let few = DomainSpec { dedicated_iothreads: 3, ..two_iothread_spec(Accelerator::Tcg) };
    assert_eq!(render(&few, &files(), &capabilities), Err(RenderError::IothreadCount { iothreads: 3, threads: 2 }));
}

#[test]
fn pci_devices_match_golden_file() {
    for release in LibvirtRelease::ALL {
        let mut spec = pinned_spec(Accelerator::Kvm, &[2, 3], &[(0, 128)]);
        spec.resources.devices = ["0000:3b:00.1", "0001:af:1f.0"].map(|address| address.parse().unwrap()).into();
        let rendered = render(&spec, &files(), &capabilities(release, Accelerator::Kvm)).unwrap();
        let source = "<address domain=\"0x0001\" bus=\"0xaf\" slot=\"0x1f\" function=\"0x0\"/>";
        assert!(rendered.xml.contains(source), "{}", rendered.xml);
        assert_golden(release, "two-devices-kvm.xml", &rendered.xml);
    }
}

#[test]
fn disk_without_direct_io_is_reported_as_degraded() {
    for release in LibvirtRelease::ALL {
        let spec = pinned_spec(Accelerator::Tcg, &[2, 3], &[(0, 128)]);
        let access = HostIoSupport { direct_io: false, io_uring: false, native_aio: true };
        let files = VmFiles { io_support: access, ..files() };
        let rendered = render(&spec, &files, &capabilities(release, Accelerator::Tcg)).unwrap();
        assert_eq!(rendered.degraded.len(), 2, "{:#?}", rendered.degraded);
        assert!(rendered.degraded[0].contains("direct I/O does not work in /var/lib/berth/volumes"));
        assert_golden(release, "no-direct-io-tcg.xml", &rendered.xml);
    }
}

#[test]
fn unsupported_features_are_omitted_and_reported() {
    let mut lacking = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
    lacking.disk = crate::capabilities::DiskFeatures::default();
    (lacking.rng, lacking.vnc, lacking.unix_channel, lacking.cpu_host_passthrough) = (false, false, false, false);
    let rendered = render(&pinned_spec(Accelerator::Kvm, &[2, 3], &[(0, 128)]), &files(), &lacking).unwrap();
    assert_eq!(rendered.degraded.len(), 7, "{:#?}", rendered.degraded);
    for absent in ["<rng", "<graphics", "<channel", "queues=", "iothread", "native", "host-passthrough"] {
        let without_metadata: String = rendered.xml.lines().filter(|line| !line.contains("<berth:degraded>")).collect();
        assert!(!without_metadata.contains(absent), "{absent} in {}", rendered.xml);
    }
    let document = roxmltree::Document::parse(&rendered.xml).unwrap();
    let marked = StoredMetadata::read(document.root_element()).unwrap().unwrap();
    assert_eq!(marked.degraded, rendered.degraded, "the metadata contains the sentences");
}

#[test]
fn markup_in_path_is_escaped() {
    let hostile = "/tmp/a'/><disk x=\"&amp;<b>";
    let files = VmFiles { disk: hostile.into(), ..files() };
    let capabilities = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Tcg);
    let rendered = render(&pinned_spec(Accelerator::Tcg, &[2], &[(0, 64)]), &files, &capabilities).unwrap();
    let document = roxmltree::Document::parse(&rendered.xml).unwrap();
    let disks: Vec<_> = document.descendants().filter(|node| node.has_tag_name("disk")).collect();
    assert_eq!(disks.len(), 2);
    let source = disks[0].children().find(|node| node.has_tag_name("source")).unwrap();
    assert_eq!(source.attribute("file"), Some(hostile));
}

#[test]
fn invalid_spec_or_path_is_rejected() {
    let capabilities = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Tcg);
    let render = |spec: &DomainSpec, files: &VmFiles| super::render(spec, files, &capabilities);
    let good = pinned_spec(Accelerator::Tcg, &[2, 3], &[(0, 128)]);

    let spec = DomainSpec { cpus: 3, ..good.clone() };
    assert_eq!(render(&spec, &files()), Err(RenderError::ThreadCount { cpus: 3, threads: 2 }));
    let spec = DomainSpec { memory: Bytes::mib(128), ..good.clone() };
    assert_eq!(
        render(&spec, &files()),
        Err(RenderError::PageSumMismatch { memory: Bytes::mib(128), pages: Bytes::mib(256) })
    );
    let mut spec = good.clone();
    spec.affinity.iothreads = Some(berth_model::host::ThreadSet::default());
    assert_eq!(render(&spec, &files()), Err(RenderError::NoThreads("IOThread")));
    let relative = VmFiles { disk: "volumes/x.qcow2".into(), ..files() };
    assert_eq!(render(&good, &relative), Err(RenderError::InvalidPath("volumes/x.qcow2".into())));
    let unexpected = VmFiles { disk: "/tmp/a\u{1}".into(), ..files() };
    assert!(matches!(render(&good, &unexpected), Err(RenderError::ForbiddenCharacter(_))));
}

#[test]
fn vcpu_without_local_memory_joins_first_guest_node() {
    let capabilities = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
    let spec = pinned_spec(Accelerator::Kvm, &[1, 2, 14], &[(0, 64), (1, 64)]);
    let cells = guest_numa_cells(&spec, &capabilities);
    assert_eq!(cells[0].vcpus, [0, 1]);
    assert_eq!(cells[1].vcpus, [2]);
    let mut elsewhere = spec;
    elsewhere.resources.memory[1].node = NodeId(0);
    let cells = guest_numa_cells(&elsewhere, &capabilities);
    assert_eq!(cells[0].vcpus, [0, 1, 2]);
}

#[test]
fn named_machine_is_rendered_if_the_host_offers_it() {
    let mut host = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
    let mut spec = pinned_spec(Accelerator::Kvm, &[2, 3], &[(0, 128)]);
    spec.machine =
        Machine { machine_type: Some("pc-q35-7.2".into()), cpu: CpuModel::Named("EPYC".into()), ..Machine::default() };
    let error = |host: &Capabilities| render(&spec, &files(), host).unwrap_err().to_string();
    assert_eq!(error(&host), "this host does not offer the machine type pc-q35-7.2");
    host.machines.machine_types.push("pc-q35-7.2".into());
    assert_eq!(error(&host), "this host does not offer the CPU model EPYC");
    host.machines.cpu_models.push("EPYC".into());

    let xml = render(&spec, &files(), &host).unwrap().xml;
    let document = roxmltree::Document::parse(&xml).unwrap();
    assert_eq!(crate::scan::read_machine(document.root_element()), spec.machine);
    assert!(!xml.contains("<hint-dedicated") && !xml.contains("maxphysaddr"), "{xml}");
    let large = DomainSpec { max_memory: Bytes::gib(1024), ..spec };
    assert!(render(&large, &files(), &host).unwrap().xml.contains(r#"<maxphysaddr mode="emulate" bits="42"/>"#));
}

fn xml_with_kvm(spec: &DomainSpec, files: &VmFiles) -> String {
    render(spec, files, &capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm)).unwrap().xml
}

#[test]
fn guest_on_two_nodes_sees_its_sibling_threads() {
    let mut spec = pinned_spec(Accelerator::Kvm, &[4, 5, 6, 7, 8, 9, 10, 11], &[(0, 64), (1, 64)]);
    (spec.cpu_shape, spec.cores.threads_per_core) = (CpuShape::Host, 2);
    let xml = xml_with_kvm(&spec, &files());
    assert!(xml.contains(r#"<topology sockets="2" cores="2" threads="2"/>"#), "{xml}");
}

#[test]
fn guest_polls_only_on_cores_of_its_own() {
    let mut host = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
    host.machines.cpu_models.push("EPYC".into());
    for cpu in [CpuModel::Host, CpuModel::Named("EPYC".into())] {
        let mut spec = pinned_spec(Accelerator::Kvm, &[2, 3], &[(0, 64)]);
        spec.machine.cpu = cpu;
        assert_eq!(render(&spec, &files(), &host).unwrap().xml.matches("hint-dedicated").count(), 1);
        spec.cores.are_exclusive = false;
        assert!(!render(&spec, &files(), &host).unwrap().xml.contains("hint-dedicated"));
    }
}

#[test]
fn large_disk_gets_a_cache_for_its_tables() {
    let with_disk = |size| DomainSpec { disk_size: Bytes::gib(size), ..shared_cpu_spec(Accelerator::Kvm) };
    assert!(!xml_with_kvm(&with_disk(256), &files()).contains("metadata_cache"));
    assert!(xml_with_kvm(&with_disk(2048), &files()).contains(&format!(">{}</max_size>", 257 << 20)));
    let device = VmFiles { disk_kind: DiskKind::RawDevice, ..files() };
    assert!(!xml_with_kvm(&with_disk(2048), &device).contains("metadata_cache"));
}

#[test]
fn list_of_features_replaces_those_of_the_model() {
    let mut host = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
    host.machines.base_models = vec!["EPYC-v4".into()];
    host.machines.guest_features = "aes ibpb npt svm vaes".split(' ').collect();
    host.model_features.insert("EPYC-v4".into(), "aes svm xsaves".split(' ').collect());
    let mut spec = shared_cpu_spec(Accelerator::Kvm);
    (spec.machine.cpu, spec.machine.features) =
        (CpuModel::Named("EPYC-v4".into()), "aes ibpb npt svm".split(' ').collect());
    for (nested, expected) in [(None, "aes, ibpb"), (Some(true), "aes, ibpb, npt, svm")] {
        spec.machine.nested = nested;
        let xml = render(&spec, &files(), &host).unwrap().xml;
        let running = crate::scan::read_machine(roxmltree::Document::parse(&xml).unwrap().root_element());
        assert_eq!(running.features.to_string(), expected);
        assert!(xml.contains(r#"policy="disable" name="xsaves""#), "{xml}");
        assert!(xml.contains(r#"policy="disable" name="vaes""#), "{xml}");
    }
    host.machines.guest_features = "aes npt svm".split(' ').collect();
    assert_eq!(
        render(&spec, &files(), &host).unwrap_err().to_string(),
        "this host does not offer the CPU features ibpb"
    );
}

#[test]
fn windows_has_a_tablet_from_the_first_edition_on() {
    let mut spec = shared_cpu_spec(Accelerator::Kvm);
    spec.guest.system = berth_model::vm::GuestSystem::Windows;
    for edition in [0, 1] {
        spec.machine.edition = edition;
        assert_eq!(xml_with_kvm(&spec, &files()).contains("tablet"), edition == 1);
    }
}
