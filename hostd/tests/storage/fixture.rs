//! The storage of a host in a temporary directory.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use berth_host::backend::BackendError;
use berth_hostd::access;
use berth_hostd::config::Config;
use berth_hostd::console::Consoles;
use berth_hostd::guests::GuestAccess;
use berth_hostd::paths::Paths;
use berth_hostd::storage::HostStorage;
use berth_hostd::storage::tasks::{Dependencies, Tasks};
use berth_hoststorage::disk::Disk;
use berth_hoststorage::pool::Pools;
use berth_libvirt::{LibvirtBackend, Options};
use berth_model::image::Sha256Digest;
use berth_model::storage::*;
use berth_model::{Bytes, Millis, Revision, Uid, VmUid, VolumeUid};
use berth_pki::{Credentials, Role};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::trust::TestAuthority;

pub(crate) const POINT_IN_TIME: CopyMode = CopyMode::PointInTime { freeze: Millis(1000) };

pub(crate) struct Host {
    pub(crate) tasks: Arc<Tasks>,
    pub(crate) root: tempfile::TempDir,
    storage: Arc<HostStorage>,
    config: Config,
    credentials: Credentials,
    jobs: watch::Sender<BTreeMap<VmUid, Uid>>,
}

impl Host {
    pub(crate) fn new(authority: &TestAuthority, name: &str, uri: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(root.path(), fs::Permissions::from_mode(0o755)).unwrap();
        // QEMU's options need commas escaped.
        let [images, volumes, data, run] = ["images,1", "volumes", "data", "run"].map(|name| root.path().join(name));
        for dir in [&images, &volumes, &data, &run] {
            fs::create_dir(dir).unwrap();
        }
        let text = "name='h'\nlisten='127.0.0.1:0'\ncontrollers=['c:1']\ntls={ca='/a',cert='/b',key='/c'}\nimages={min_free='1MiB'}";
        let config = Config {
            images_dir: images.clone(),
            volumes_dir: volumes.clone(),
            data_dir: data.clone(),
            run_dir: run.clone(),
            ..Config::parse(text).unwrap()
        };
        let paths = Paths {
            images,
            image_scan_cache: data.join("images.json"),
            volumes,
            seeds: run.clone(),
            vnc: run.clone(),
            frozen_guests_dir: run.clone(),
            ceph_dir: config.ceph_dir(),
            groups_dir: config.run_dir.join("groups"),
            jobs_dir: run,
        };
        let libvirt = LibvirtBackend::new(Options { uri: uri.into(), cluster: crate::libvirt::cluster() });
        let storage = Arc::new(HostStorage::open(&paths, libvirt).unwrap());
        let (credentials, jobs) = (authority.credentials(Role::Host, name), watch::Sender::default());
        let dependencies =
            Dependencies { storage: Arc::clone(&storage), config: config.clone(), jobs: jobs.subscribe() };
        Self {
            tasks: Tasks::start(dependencies, credentials.clone(), Box::new(|_, _| Ok(()))),
            root,
            storage,
            config,
            credentials,
            jobs,
        }
    }

    /// Returns the address at which other hosts reach it.
    pub(crate) async fn serve(&self) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let storage = Some(Dependencies {
            storage: Arc::clone(&self.storage),
            config: self.config.clone(),
            jobs: self.jobs.subscribe(),
        });
        let options = access::Options {
            host: "h1".into(),
            credentials: self.credentials.clone(),
            placement_of: Arc::new(|_| None),
            guests: Arc::new(NoGuests),
            metrics_page: berth_telemetry::Metrics::new("berth-hostd").into(),
            usage: None,
            storage,
            updates_dir: "/nonexistent".into(),
            agent: None,
            migrations: tokio::sync::mpsc::channel(1).0,
        };
        tokio::spawn(access::serve(listener, options, CancellationToken::new()));
        address
    }

    pub(crate) async fn run(&self, work: Work) -> JobResult {
        self.run_as(new_id(), work).await
    }

    pub(crate) async fn run_as(&self, id: Uid, work: Work) -> JobResult {
        if let Work::Copy { vm: Some(vm), .. } = work {
            self.jobs.send_replace([(vm, id)].into());
        }
        let started = Instant::now();
        loop {
            match self.tasks.run(Task::new(id, work.clone())).await {
                TaskStatus::Ended(result) => return result,
                TaskStatus::Running(progress) => assert!(started.elapsed() < Duration::from_secs(100), "{progress:?}"),
            }
        }
    }

    /// Uploads an image of 2 MiB whose second half is filled with the byte 7.
    pub(crate) async fn import(&self) -> Sha256Digest {
        let mut data = [vec![0; 1 << 20], vec![7; 1 << 20]].concat();
        // A boot sector that halts.
        data[..2].copy_from_slice(&[0xfa, 0xf4]);
        data[510..512].copy_from_slice(&[0x55, 0xaa]);
        let (id, source) = (new_id(), ImageSource::Upload { size: Bytes::mib(2) });
        let (result, ()) = tokio::join!(biased; self.run_as(id, Work::Import { source, checksum: None, management_subnets: vec![] }), async {
            assert_eq!(self.tasks.write_upload(id, 5, &data).unwrap(), Some(0));
            assert_eq!(self.tasks.write_upload(id, 0, &data).unwrap(), Some(2 << 20));
        });
        let JobResult::Imported(image) = result else { panic!("{result:?}") };
        image.spec.sha256
    }

    pub(crate) fn image_path(&self, image: Sha256Digest) -> PathBuf {
        self.config.images_dir.join(image.to_string())
    }

    pub(crate) fn pools(&self) -> Pools {
        Pools::new(&self.config.volumes_dir, &self.config.ceph_dir(), &self.config.run_dir.join("groups")).unwrap()
    }

    pub(crate) fn add_pool(&self, kind: PoolKind) -> PoolRef {
        let pool = PoolRef { uid: new_id(), name: "test".parse().unwrap(), kind, preallocates: false };
        self.pools().probe(&first_probe(&pool)).unwrap().state().unwrap();
        pool
    }

    pub(crate) async fn backup_pool(&self) -> PoolRef {
        let pool = self.add_pool(PoolKind::BackupDirectory { path: self.new_dir() });
        let state = Arc::clone(&self.tasks).probe_pool(first_probe(&pool)).await;
        assert!(matches!(state, PoolOnHost::Ready { .. }), "{state:?}");
        pool
    }

    fn new_dir(&self) -> String {
        let path = format!("{}/{}", self.root.path().display(), new_id());
        fs::create_dir(&path).unwrap();
        path
    }

    pub(crate) fn mount(&self, file_system: &str, size: &str) -> Mount {
        let path = self.new_dir();
        shell(&format!("f={path}.img; truncate -s {size} $f; mkfs.{file_system} -q $f; mount -o loop $f {path}"));
        Mount { pool: self.add_pool(PoolKind::Directory { path: path.clone() }), path }
    }

    pub(crate) fn path(&self, disk: &DiskLocation) -> PathBuf {
        Disk::new(&self.pools(), disk).unwrap().path
    }

    /// Runs commands of `qemu-io`, which fails if `read -P` finds other data.
    pub(crate) fn io(&self, disk: &DiskLocation, commands: &[&str]) {
        let format = if disk.pool.kind.has_overlays() { "qcow2" } else { "raw" };
        let access = if commands[0].starts_with("read") { "-r" } else { "" };
        shell(&format!("qemu-io {access} -f {format} -c '{}' {}", commands.join("' -c '"), self.path(disk).display()));
    }

    pub(crate) async fn copy(&self, vm: Option<VmUid>, mode: CopyMode, copy: CopyTask) -> Result<CopyMethod, String> {
        match self.run(Work::Copy { vm, mode, copies: vec![copy] }).await {
            JobResult::Copied { disks, .. } => Ok(disks[0].provenance.method),
            other => Err(format!("{other:?}")),
        }
    }

    pub(crate) async fn fill(&self, disk: DiskLocation) -> DiskLocation {
        self.copy(None, POINT_IN_TIME, CopyTask { source: None, ..copy(&disk, &disk) }).await.unwrap();
        disk
    }
}

pub(crate) struct Mount {
    pub(crate) pool: PoolRef,
    pub(crate) path: String,
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").args(["--lazy", &self.path]).status();
    }
}

struct NoGuests;

impl GuestAccess for NoGuests {
    fn consoles(&self) -> Option<&Consoles> {
        None
    }
    fn vnc_socket(&self, _: VmUid) -> Option<PathBuf> {
        None
    }
    fn send_agent_command(&self, _: VmUid, _: String, _: Duration) -> Result<String, BackendError> {
        unreachable!()
    }
    fn reboot_guest(&self, _: VmUid) -> Result<(), BackendError> {
        unreachable!()
    }
    fn screenshot(&self, _: VmUid) -> Result<Vec<u8>, BackendError> {
        unreachable!()
    }
    fn frozen_guests_dir(&self) -> Option<PathBuf> {
        None
    }
}

pub(crate) fn first_probe(pool: &PoolRef) -> PoolProbe {
    PoolProbe { may_initialise: true, ..PoolProbe::of(pool.clone()) }
}

pub(crate) fn new_id() -> Uid {
    Uid::from_bits(uuid::Uuid::new_v4().as_u128())
}

pub(crate) fn local() -> PoolRef {
    Pool::local().to_ref()
}

/// Its size is no multiple of LVM's extents.
pub(crate) fn new_disk(pool: &PoolRef, image: Option<Sha256Digest>) -> DiskLocation {
    let series = pool.kind.is_for_backups().then(|| "volume".parse().unwrap());
    let device = if let PoolKind::Block { devices } = &pool.kind { devices.first().cloned() } else { None };
    DiskLocation {
        pool: pool.clone(),
        file: DiskFile {
            pool: pool.name.clone(),
            host: None,
            id: new_id(),
            device,
            series,
            size: Bytes::mib(30),
            image,
            is_created_on_use: false,
            layers: None,
        },
    }
}

pub(crate) fn copy(source: &DiskLocation, target: &DiskLocation) -> CopyTask {
    CopyTask {
        source: Some(source.clone()),
        source_volume: Some(VolumeUid(source.file.id)),
        from: None,
        target: target.clone(),
        parent: None,
        is_snapshot: false,
        owner: None,
        replaced: None,
        backup: berth_model::storage::BackupOptions::default(),
        options: CopyOptions::default(),
        revision: Revision(7),
    }
}

pub(crate) fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}
