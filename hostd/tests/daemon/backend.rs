//! The backend with real directories, and libvirt's test driver, which has no domain of this cluster.

use std::fs;
use std::path::Path;
use std::process::Command;

use berth_host::backend::{Backend, BackendError};
use berth_host::step::{DomainMetadata, DomainSpec, Step};
use berth_hostd::backend::HostBackend;
use berth_hostd::confinement::Confinement;
use berth_hostd::console::{self, Consoles};
use berth_hostd::paths::Paths;
use berth_libvirt::{LibvirtBackend, Options};
use berth_model::host::{NodeId, ThreadId};
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::session::{SeedData, UserData};
use berth_model::vm::{Accelerator, CpuShape, Guest, GuestDns, Machine, NodePages, Performance, Resources};
use berth_model::{Bytes, Epoch, Incarnation, PageSize, Stamp};

const SECRET: &[u8] = b"#cloud-config\nhostname: web\n";

fn create_dirs(root: &Path) -> Paths {
    let dirs = Paths {
        images: root.join("images"),
        image_scan_cache: root.join("images.json"),
        volumes: root.join("volumes"),
        seeds: root.join("seeds"),
        vnc: root.join("vnc"),
        frozen_guests_dir: root.join("frozen"),
        ceph_dir: root.join("ceph"),
        groups_dir: root.join("groups"),
        jobs_dir: root.join("jobs"),
    };
    for dir in [&dirs.images, &dirs.volumes, &dirs.seeds, &dirs.vnc] {
        fs::create_dir_all(dir).unwrap();
    }
    dirs
}

fn open_backend(dirs: &Paths) -> HostBackend {
    let options = Options { uri: "test:///default".into(), cluster: "lab".parse().unwrap() };
    let network_options = berth_hostnet::Options::new(options.cluster, "h1".parse().unwrap());
    let (net, _) = berth_hostnet::open(network_options, berth_hostnet::Directories::new()).unwrap();
    let below = dirs.frozen_guests_dir.parent().unwrap();
    let (sockets, logs) = (below.join("sockets"), below.join("logs"));
    // The runtime runs the consoles until the end of the test.
    let _inside = Box::leak(Box::new(tokio::runtime::Runtime::new().unwrap())).enter();
    let consoles =
        Consoles::open(console::Options { sockets_dir: sockets, logs_dir: logs, log_size: 1 << 20 }).unwrap();
    let confinement = Confinement { root: "/".into(), user_per_vm: true };
    HostBackend::open(dirs, LibvirtBackend::new(options), consoles, net, confinement).unwrap()
}

/// Adds an image of 8 MiB, named by its digest.
fn put_image(dir: &Path) -> Sha256Digest {
    let path = dir.join("new");
    let status = Command::new("qemu-img").args(["create", "-q", "-f", "qcow2"]).arg(&path).arg("8M").output().unwrap();
    assert!(status.status.success(), "{}", String::from_utf8_lossy(&status.stderr));
    let sum = Command::new("sha256sum").arg(&path).output().unwrap();
    let digest = String::from_utf8(sum.stdout).unwrap().split(' ').next().unwrap().to_owned();
    fs::rename(&path, dir.join(&digest)).unwrap();
    digest.parse().unwrap()
}

fn domain(image: Sha256Digest) -> Box<DomainSpec> {
    Box::new(DomainSpec {
        metadata: DomainMetadata {
            cluster: "lab".parse().unwrap(),
            vm: "vm1".parse().unwrap(),
            project: "default".parse().unwrap(),
            name: "web".parse().unwrap(),
            stamp: Stamp { incarnation: Incarnation(0), epoch: Epoch(5) },
            restart_count: 0,
            boot_file: None,
        },
        cpus: 1,
        memory: Bytes::mib(64),
        max_cpus: 1,
        max_memory: Bytes::mib(64),
        page_size: PageSize::Small,
        performance: Performance::High,
        queues: 1,
        dedicated_iothreads: 0,
        affinity: berth_host::shared_cpus::CpuAffinity {
            emulator: [ThreadId(0)].into_iter().collect(),
            ..Default::default()
        },
        cores: berth_host::guest_cores::GuestCores::SHARED,
        table_cache: berth_model::vm::TableCache::COMPLETE,
        cpu_shape: CpuShape::Cores,
        guest: Guest::defaults(),
        resources: Resources {
            vcpus: vec![ThreadId(0)],
            emulator: [ThreadId(0)].into_iter().collect(),
            iothread: [ThreadId(0)].into_iter().collect(),
            memory: vec![NodePages { node: NodeId(0), page: PageSize::Small, count: 16384 }],
            overhead: Bytes::mib(104),
            ..Resources::default()
        },
        dns: GuestDns::default(),
        image,
        disk_size: Bytes::mib(16),
        devices: Vec::new(),
        pcie_ports: 0,
        accelerator: Accelerator::Tcg,
        locations: berth_host::step::DiskLocations::new(),
        seed_data: SeedData { user_data: Some(UserData(SECRET.to_vec())), ..SeedData::default() },
        machine: Machine::default(),
        functions: Vec::new(),
    })
}

fn failure_reason(result: Result<(), BackendError>) -> &'static str {
    match result {
        Err(BackendError::Failed { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn prepared_files_exist_until_removed() {
    let root = tempfile::tempdir().unwrap();
    let dirs = create_dirs(root.path());
    let backend = open_backend(&dirs);
    let (image, vm) = (put_image(&dirs.images), "vm1".parse().unwrap());
    assert!(!backend.has_leftovers(vm).unwrap());
    backend.execute(&Step::Prepare(domain(image))).unwrap();
    backend.execute(&Step::Prepare(domain(image))).unwrap();
    assert!(backend.has_leftovers(vm).unwrap());
    let seed = fs::read_dir(&dirs.seeds).unwrap().next().unwrap().unwrap().path();
    assert!(fs::read(seed).unwrap().windows(SECRET.len()).any(|window| window == SECRET));
    backend.execute(&Step::Remove { vm, with_disk: false }).unwrap();
    assert_eq!(fs::read_dir(&dirs.seeds).unwrap().count(), 0);
    assert!(backend.has_leftovers(vm).unwrap(), "the disk stays");
    for _ in 0..2 {
        backend.execute(&Step::Remove { vm, with_disk: true }).unwrap();
        assert!(!backend.has_leftovers(vm).unwrap());
    }
}

#[test]
fn disk_that_has_disappeared_is_not_created_again() {
    let root = tempfile::tempdir().unwrap();
    let dirs = create_dirs(root.path());
    let backend = open_backend(&dirs);
    let prepare = Step::Prepare(domain(put_image(&dirs.images)));
    backend.execute(&prepare).unwrap();
    fs::remove_file(dirs.volumes.join("vm1.qcow2")).unwrap();
    assert_eq!(failure_reason(backend.execute(&prepare)), "DiskMissing");
    backend.execute(&Step::Remove { vm: "vm1".parse().unwrap(), with_disk: true }).unwrap();
    backend.execute(&prepare).unwrap();
}

#[test]
fn missing_or_altered_image_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    let dirs = create_dirs(root.path());
    let backend = open_backend(&dirs);
    assert_eq!(failure_reason(backend.execute(&Step::Prepare(domain(Sha256Digest([1; 32]))))), "ImageMissing");
    let image = put_image(&dirs.images);
    assert!(matches!(backend.scan_images().unwrap()[&image], ImageOnHost::Verified { .. }));
    let path = dirs.images.join(image.to_string());
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, bytes).unwrap();
    assert_eq!(failure_reason(backend.execute(&Step::Prepare(domain(image)))), "ImageRefused");
    assert_eq!(failure_reason(backend.execute(&Step::Start(domain(image)))), "ImageRefused");
    assert!(matches!(backend.scan_images().unwrap()[&image], ImageOnHost::Refused { .. }));
}

#[test]
fn scan_omits_foreign_domains() {
    let root = tempfile::tempdir().unwrap();
    assert_eq!(
        open_backend(&create_dirs(root.path())).scan().unwrap(),
        [],
        "the test driver has a domain, which is foreign"
    );
}
