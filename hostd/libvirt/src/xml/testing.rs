//! Hosts and VMs for the tests of this crate.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use berth_host::device::Device;
use berth_host::shared_cpus::CpuAffinity;
use berth_host::step::{DomainMetadata, DomainSpec};
use berth_model::host::{NodeId, ThreadId};
use berth_model::image::Sha256Digest;
use berth_model::network::{MacAddress, NicAddress};
use berth_model::session::{DesiredNic, SeedData};
use berth_model::testing::host_network;
use berth_model::vm::{Accelerator, CpuShape, Guest, GuestDns, Machine, NodePages, Performance, Resources};
use berth_model::{Bytes, Epoch, Incarnation, PageSize, Stamp};

use super::disk::HostIoSupport;
use super::{BaseImage, DiskFormat, VmFiles};
use crate::capabilities::{Capabilities, FeatureProbe, ProbeAnswers};

/// Versions of libvirt and QEMU whose answers are recorded as fixtures.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LibvirtRelease {
    Libvirt9Qemu7,
    Libvirt11Qemu10,
}

impl LibvirtRelease {
    pub(crate) const ALL: [Self; 2] = [Self::Libvirt9Qemu7, Self::Libvirt11Qemu10];

    pub(crate) const fn directory(self) -> &'static str {
        match self {
            Self::Libvirt9Qemu7 => "libvirt-9.0-qemu-7.2",
            Self::Libvirt11Qemu10 => "libvirt-11.3-qemu-10.0",
        }
    }
}

pub(crate) fn recorded_answers(release: LibvirtRelease, accelerator: Accelerator) -> ProbeAnswers {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(release.directory());
    let kind = crate::capabilities::domain_type(accelerator);
    let read =
        |path: PathBuf| std::fs::read_to_string(&path).unwrap_or_else(|reason| panic!("{}: {reason}", path.display()));
    let trials: BTreeMap<_, _> = FeatureProbe::ALL
        .into_iter()
        .map(|trial| (trial, read(dir.join(kind).join(format!("{trial:?}.txt")))))
        .collect();
    let host = read(dir.parent().unwrap().join("host-two-nodes.xml"));
    ProbeAnswers {
        domain_capabilities: read(dir.join(kind).join("domain.xml")),
        host_capabilities: host,
        command_lines: trials,
        qemu_version: match release {
            LibvirtRelease::Libvirt9Qemu7 => 7_002_000,
            LibvirtRelease::Libvirt11Qemu10 => 10_000_007,
        },
        libvirt_version: match release {
            LibvirtRelease::Libvirt9Qemu7 => 9_000_000,
            LibvirtRelease::Libvirt11Qemu10 => 11_003_000,
        },
        ..ProbeAnswers::default()
    }
}

/// Compares the text with a golden file. `UPDATE_GOLDEN=1` overwrites the file; review it before you commit it.
pub(crate) fn assert_golden(release: LibvirtRelease, name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(release.directory()).join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(golden, text, "{} differs; if the change is intended, run with UPDATE_GOLDEN=1", path.display());
}

pub(crate) fn capabilities(release: LibvirtRelease, accelerator: Accelerator) -> Capabilities {
    Capabilities::from_answers(accelerator, &recorded_answers(release, accelerator)).unwrap()
}

pub(crate) fn domain_metadata() -> DomainMetadata {
    DomainMetadata {
        cluster: "lab".parse().unwrap(),
        vm: "0123456789abcdefghjk".parse().unwrap(),
        project: "default".parse().unwrap(),
        name: "web-1".parse().unwrap(),
        stamp: Stamp { incarnation: Incarnation(1), epoch: Epoch(42) },
        restart_count: 3,
        boot_file: None,
    }
}

/// A pinned VM with these CPU threads, and with hugepages on these nodes.
pub(crate) fn pinned_spec(accelerator: Accelerator, threads: &[u32], memory: &[(u32, u64)]) -> DomainSpec {
    let pages = |(node, count): &(u32, u64)| NodePages { node: NodeId(*node), page: PageSize::Huge2M, count: *count };
    let size = Bytes::mib(2 * memory.iter().map(|(_, count)| count).sum::<u64>());
    DomainSpec {
        metadata: domain_metadata(),
        cpus: u32::try_from(threads.len()).unwrap(),
        performance: Performance::High,
        queues: u32::try_from(threads.len()).unwrap(),
        dedicated_iothreads: 0,
        affinity: CpuAffinity { vcpus: None, emulator: "0-1".parse().unwrap(), iothreads: Some("1".parse().unwrap()) },
        cores: berth_host::guest_cores::GuestCores { threads_per_core: 1, are_exclusive: true },
        table_cache: berth_model::vm::TableCache::COMPLETE,
        memory: size,
        max_cpus: u32::try_from(threads.len()).unwrap(),
        max_memory: size,
        page_size: PageSize::Huge2M,
        cpu_shape: CpuShape::Cores,
        guest: Guest::defaults(),
        resources: Resources {
            vcpus: threads.iter().copied().map(ThreadId).collect(),
            emulator: "0-1".parse().unwrap(),
            iothread: "1".parse().unwrap(),
            memory: memory.iter().map(pages).collect(),
            overhead: Bytes::mib(112),
            ..Resources::default()
        },
        dns: GuestDns::default(),
        image: Sha256Digest([7; 32]),
        disk_size: Bytes::gib(8),
        devices: Vec::new(),
        pcie_ports: 2,
        accelerator,
        locations: berth_host::step::DiskLocations::new(),
        seed_data: SeedData::default(),
        machine: Machine::default(),
        functions: Vec::new(),
    }
}

/// A shared-CPU VM with the template `density`: four vCPUs as sockets, 1 GiB of memory, CPU threads 2 to 15.
pub(crate) fn shared_cpu_spec(accelerator: Accelerator) -> DomainSpec {
    let mut spec = pinned_spec(accelerator, &[], &[]);
    (spec.cpus, spec.memory, spec.page_size, spec.queues) = (4, Bytes::gib(1), PageSize::Small, 4);
    (spec.max_cpus, spec.max_memory) = (spec.cpus, spec.memory);
    (spec.performance, spec.cpu_shape) = (Performance::Density, CpuShape::Sockets);
    spec.resources.shared_cpu = 1000;
    spec.resources.memory = vec![NodePages { node: NodeId(0), page: PageSize::Small, count: 200_000 }];
    let shared: berth_model::host::ThreadSet = "2-15".parse().unwrap();
    spec.affinity = CpuAffinity { vcpus: Some(shared.clone()), emulator: shared.clone(), iothreads: Some(shared) };
    spec.cores = berth_host::guest_cores::GuestCores::SHARED;
    spec
}

/// A pinned VM with four vCPUs, whose disk is served by two dedicated IOThreads.
pub(crate) fn two_iothread_spec(accelerator: Accelerator) -> DomainSpec {
    let mut spec = pinned_spec(accelerator, &[4, 5, 6, 7], &[(0, 1024)]);
    (spec.dedicated_iothreads, spec.affinity.iothreads) = (2, None);
    spec.resources.iothread = "8-9".parse().unwrap();
    spec.resources.dedicated = "8-9".parse().unwrap();
    spec
}

pub(crate) fn files() -> VmFiles {
    VmFiles {
        file_disks: Vec::new(),
        disk: "/var/lib/berth/volumes/0123456789abcdefghjk.qcow2".into(),
        base_image: Some(BaseImage {
            path: Path::new("/var/lib/berth/images").join(Sha256Digest([7; 32]).to_string()),
            format: DiskFormat::Qcow2,
        }),
        disk_kind: super::DiskKind::Qcow2File,
        sector_size: 512,
        io_support: HostIoSupport { direct_io: true, io_uring: true, native_aio: true },
        is_preallocated: false,
        volumes: Vec::new(),
        nvram: "/var/lib/berth/volumes/0123456789abcdefghjk.nvram".into(),
        media: Vec::new(),
        seed: Some("/run/berth/0123456789abcdefghjk.seed".into()),
        vnc_socket: Some("/run/berth/0123456789abcdefghjk.vnc".into()),
        taps: super::TapDevices { names_and_mtus: Vec::new(), vhost: true },
        console_socket: "/run/berth/console/0123456789abcdefghjk.sock".into(),
        qemu_user: None,
        spare_slots: super::SpareSlots::RootPorts,
        notes: Vec::new(),
        lower: Vec::new(),
    }
}

/// A pinned VM with four vCPUs and two NICs, and its files.
pub(crate) fn two_nic_spec(accelerator: Accelerator) -> (DomainSpec, VmFiles) {
    let mut spec = pinned_spec(accelerator, &[4, 5, 6, 7], &[(0, 1024)]);
    let nic = |index: u32, number: u8| {
        let network = host_network(number);
        let v4 = std::net::Ipv4Addr::from(u32::from(network.spec.v4.network()) + 2);
        let mac = MacAddress([0x52, 0x54, 0, 128, number, 2]);
        let address = NicAddress { mac, v4, v6: network.spec.v6_address_for(v4) };
        let nic = DesiredNic {
            index,
            address,
            network: network.clone(),
            options: berth_model::network::NicOptions::default(),
        };
        let queues = if index == 0 { 4 } else { 1 };
        Device::Nic(
            network,
            nic.to_host_nic(spec.metadata.vm, &spec.metadata.name, &spec.dns, queues),
            spec.guest.hardware.nic_model,
        )
    };
    spec.devices = vec![nic(0, 1), nic(3, 2)];
    let names = ["bt-cdefghjk.0", "bt-cdefghjk.3"].map(|name| (name.to_owned(), 1450)).to_vec();
    (spec, VmFiles { taps: super::TapDevices { names_and_mtus: names, vhost: true }, ..files() })
}

/// A pinned VM with every hardware option, a CD beside an empty drive, disks with files, and a volume on each bus.
pub(crate) fn all_hardware_spec() -> (DomainSpec, VmFiles) {
    use berth_model::session::FileDisk;
    use berth_model::testing::{empty_volume_spec, name, volume_uid};
    use berth_model::vm::{BootDevice, ClockOffset, Hardware, NicModel, TabletBus, VideoModel, WatchdogAction};
    use berth_model::volume::{Disk, DiskBus};

    let (mut spec, mut files) = two_nic_spec(Accelerator::Kvm);
    spec.guest.hardware = Hardware {
        boot_bus: DiskBus::Sata,
        boot_serial: Some("ROOT-1".into()),
        boot_order: vec![BootDevice::Cd2, BootDevice::Disk],
        nic_model: NicModel::E1000e,
        generation_id: true,
        watchdog: Some(WatchdogAction::Poweroff),
        clock: Some(ClockOffset::Local),
        hyperv: vec!["relaxed".into(), "spinlocks".into()],
        tablet: Some(TabletBus::Usb),
        video: VideoModel::Virtio,
        iothread_per_disk: true,
        realtime: true,
        time_zone: None,
        write_through: false,
        boot_limits: berth_model::volume::IoLimits::default(),
    };
    spec.guest.empty_drives = vec![0];
    let path = Path::new("/var/lib/berth/images").join(Sha256Digest([7; 32]).to_string());
    files.media = vec![super::BaseImage { path, format: super::DiskFormat::Raw }];
    for (number, is_cd) in [false, true].into_iter().enumerate() {
        let serial = (!is_cd).then(|| "settings".to_owned());
        spec.seed_data.file_disks.push(FileDisk { label: "cfgdata".into(), serial, is_cd, files: [].into() });
        files.file_disks.push(format!("/run/berth/seeds/files-{number}").into());
    }
    for (number, bus) in (1..).zip(DiskBus::ALL) {
        let (volume, serial, size) =
            (volume_uid(number), Some("same".into()), empty_volume_spec(berth_model::Bytes::mib(1)));
        spec.devices.push(Device::Disk(Disk { volume, name: name("data"), bus, read_only: false, spec: size, serial }));
        let (path, kind, io_support) = (format!("/volumes/{number}").into(), files.disk_kind.clone(), files.io_support);
        files.volumes.push(super::VolumeFile {
            path,
            base_image: None,
            kind,
            sector_size: 512,
            io_support,
            is_preallocated: false,
            lower: Vec::new(),
        });
    }
    (spec, files)
}
