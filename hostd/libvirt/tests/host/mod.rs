//! A separate libvirt for tests, with real QEMU and a guest of 100 bytes. It runs inside the test process or as a daemon.
//!
//! `qemu:///embed?root=DIR` runs libvirt's QEMU driver without a daemon. Only one process can use such a directory, so
//! each creates its own, and removes what earlier processes left: directories and, if they were killed, domains and
//! hugepages. All mounts are private to the process and end with it. So a libvirtd that a test starts finds its usual
//! directories empty, and the machine's own libvirtd is not affected.
//!
//! Run these tests with nextest, which starts one process per test: libvirt's embedded driver registers itself again for
//! each connection, and fails after about ten connections in a process.

use std::cell::Cell;
use std::fs;
use std::io::Read as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use berth_host::step::{DomainMetadata, DomainSpec};
use berth_libvirt::{
    BaseImage, Capabilities, DiskFormat, DiskKind, HostIoSupport, LibvirtBackend, Options, TapDevices, TpmStatePolicy,
    VmFiles,
};
use berth_model::host::{NodeId, ThreadId};
use berth_model::image::Sha256Digest;
use berth_model::session::SeedData;
use berth_model::vm::{Accelerator, CpuShape, Guest, GuestDns, Machine, NodePages, Performance, Resources};
use berth_model::{Bytes, ClusterId, Epoch, Incarnation, PageSize, Stamp, VmUid};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

const ROOT_PREFIX: &str = "/tmp/berth-libvirt-";
const HUGEPAGE_POOL_PATH: &str = "/proc/sys/vm/nr_hugepages";

/// A separate libvirt, embedded in this process or as a libvirtd.
pub(crate) struct TestLibvirt {
    pub(crate) root: PathBuf,
    pub(crate) uri: String,
    pub(crate) capabilities: Capabilities,
    added_hugepages: Mutex<u64>,
}

pub(crate) fn cluster() -> ClusterId {
    "test".parse().unwrap()
}

impl TestLibvirt {
    /// The libvirt inside this process.
    pub(crate) fn embedded() -> &'static Self {
        static HOST: OnceLock<TestLibvirt> = OnceLock::new();
        enter_private_mounts();
        HOST.get_or_init(|| {
            let root = Self::create_root("");
            fs::create_dir(root.join("etc")).unwrap();
            fs::write(root.join("etc/qemu.conf"), qemu_conf(&root)).unwrap();
            std::os::unix::fs::symlink(cache_dir(), root.join("cache")).unwrap();
            let uri = format!("qemu:///embed?root={}", root.display());
            let capabilities = Capabilities::probe(&uri, Accelerator::Tcg).expect("libvirt answers");
            Self { root, uri, capabilities, added_hugepages: Mutex::new(0) }
        })
    }

    /// Starts a libvirtd with its usual paths. Only one per process.
    pub(crate) fn with_libvirtd() -> (&'static Self, Libvirtd) {
        enter_private_mounts();
        let root = Self::create_root("");
        mount_libvirt_directories(&root);
        Self::once_listening(root, "qemu:///system".to_owned(), Libvirtd::start(None))
    }

    /// Starts the libvirtd of one of several hosts, which alone sees its usual paths.
    pub(crate) fn with_separate_libvirtd(name: &str) -> (&'static Self, Libvirtd) {
        enter_private_mounts();
        let root = Self::create_root(&format!(".{name}"));
        let enter = || {
            unshare(CloneFlags::CLONE_NEWNS).unwrap();
            mount_libvirt_directories(&root);
            fs::File::open("/proc/thread-self/ns/mnt").unwrap()
        };
        let mounts = std::thread::scope(|scope| scope.spawn(enter).join().unwrap());
        let uri = format!("qemu+unix:///system?socket={}/run/libvirt/libvirt-sock", root.display());
        Self::once_listening(root, uri, Libvirtd::start(Some(mounts)))
    }

    fn once_listening(root: PathBuf, uri: String, libvirtd: Libvirtd) -> (&'static Self, Libvirtd) {
        let answered = || Capabilities::probe(&uri, Accelerator::Tcg);
        // Nothing signals when it listens.
        let deadline = Instant::now() + Duration::from_secs(60);
        let capabilities = loop {
            match answered() {
                Ok(capabilities) => break capabilities,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
        };
        (Box::leak(Box::new(Self { root, uri, capabilities, added_hugepages: Mutex::new(0) })), libvirtd)
    }

    fn create_root(suffix: &str) -> PathBuf {
        remove_leftovers();
        let root = PathBuf::from(format!("{ROOT_PREFIX}{}{suffix}", std::process::id()));
        for dir in ["hugepages", "files"] {
            fs::create_dir_all(root.join(dir)).unwrap();
        }
        let hugepages = root.join("hugepages");
        mount(Some("hugetlbfs"), &hugepages, Some("hugetlbfs"), MsFlags::empty(), Some("pagesize=2M"))
            .expect("the kernel has hugepages");
        root
    }

    pub(crate) fn backend(&self) -> LibvirtBackend {
        LibvirtBackend::new(Options { uri: self.uri.clone(), cluster: cluster() })
    }

    /// Adds hugepages of 2 MiB to the kernel's pool, which other programs share. They are removed when the value is
    /// dropped.
    pub(crate) fn add_hugepages(&'static self, count: u64) -> AddedHugepages {
        let mut pages = self.added_hugepages.lock().unwrap();
        *pages += count;
        // Stored first, so that they can be removed even if this process is killed.
        fs::write(self.root.join("pages"), pages.to_string()).unwrap();
        resize_hugepage_pool(i64::try_from(count).unwrap());
        AddedHugepages { host: self, count }
    }

    /// Creates the files of a VM with two vCPUs and 64 MiB. Its domain is removed when the value is dropped.
    pub(crate) fn prepare_vm(&'static self, name: &str) -> TestVm {
        let vm: VmUid = format!("{name}-{}", std::process::id()).parse().unwrap();
        let base = self.root.join("files").join(format!("{vm}.img"));
        fs::write(&base, boot_disk()).unwrap();
        let disk = self.root.join("files").join(format!("{vm}.qcow2"));
        let status = Command::new("qemu-img")
            .args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b"])
            .args([&base, &disk])
            .output()
            .unwrap();
        assert!(status.status.success(), "{}", String::from_utf8_lossy(&status.stderr));
        let seed = self.root.join("files").join(format!("{vm}.seed"));
        fs::write(&seed, [0; 2048]).unwrap();
        let files = VmFiles {
            is_preallocated: false,
            file_disks: Vec::new(),
            disk,
            base_image: Some(BaseImage { path: base, format: DiskFormat::Raw }),
            disk_kind: DiskKind::Qcow2File,
            sector_size: 512,
            io_support: HostIoSupport { direct_io: true, io_uring: true, native_aio: true },
            volumes: Vec::new(),
            nvram: self.root.join("files").join(format!("{vm}.nvram")),
            media: Vec::new(),
            seed: Some(seed),
            vnc_socket: Some(self.root.join("files").join(format!("{vm}.vnc"))),
            taps: TapDevices::default(),
            console_socket: self.root.join("files").join(format!("{vm}.console")),
            qemu_user: None,
            spare_slots: berth_libvirt::SpareSlots::Bridges,
            notes: Vec::new(),
            lower: Vec::new(),
        };
        let consoles = UnixListener::bind(&files.console_socket).unwrap();
        TestVm { backend: self.backend(), host: self, spec: spec(vm), files, console_listener: consoles }
    }
}

/// A libvirtd for one test, which is killed when the value is dropped. As usual, its VMs keep running.
pub(crate) struct Libvirtd {
    process: Child,
    /// Its mount namespace, unless that is the one of the test.
    mounts: Option<fs::File>,
}

impl Libvirtd {
    fn start(mounts: Option<fs::File>) -> Self {
        // Ends together with the thread that started it, even if the test is killed.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]);
        if let Some(mounts) = &mounts {
            command.arg("nsenter").arg(format!("--mount=/proc/{}/fd/{}", std::process::id(), mounts.as_raw_fd()));
        }
        let process = command.arg("libvirtd").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        Self { process: process.expect("setpriv of util-linux"), mounts }
    }

    pub(crate) fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    pub(crate) fn restart(&mut self) {
        *self = Self::start(self.mounts.take());
    }
}

impl Drop for Libvirtd {
    fn drop(&mut self) {
        self.kill();
    }
}

fn mount_libvirt_directories(root: &Path) {
    for (name, usual) in
        [("run", "/run"), ("lib", "/var/lib/libvirt"), ("log", "/var/log/libvirt"), ("etc", "/etc/libvirt")]
    {
        fs::create_dir(root.join(name)).unwrap();
        bind_mount(&root.join(name), usual);
    }
    bind_mount(&cache_dir(), "/var/cache/libvirt");
    fs::write("/etc/libvirt/qemu.conf", qemu_conf(root)).unwrap();
    fs::write("/etc/libvirt/libvirtd.conf", "auth_unix_rw = \"none\"\n").unwrap();
}

fn qemu_conf(root: &Path) -> String {
    format!(
        "stdio_handler = \"file\"\nuser = \"root\"\ngroup = \"root\"\nsecurity_driver = \"none\"\nnamespaces = []\n\
         cgroup_controllers = []\nremember_owner = 0\nswtpm_user = \"root\"\nswtpm_group = \"root\"\n\
         hugetlbfs_mount = \"{}\"\n",
        root.join("hugepages").display()
    )
}

/// libvirt needs seconds to probe QEMU, so the result is kept between test runs.
fn cache_dir() -> PathBuf {
    kept_dir("libvirt-cache")
}

fn kept_dir(name: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::create_dir_all(&dir).unwrap();
    dir
}

fn bind_mount(from: &Path, to: &str) {
    mount(Some(from), to, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .unwrap_or_else(|error| panic!("{to}: {error}; is libvirt-daemon-system installed?"));
}

/// Uses normal pages, so that most tests do not need hugepages of the shared pool.
fn spec(vm: VmUid) -> DomainSpec {
    let memory = Bytes::mib(64);
    DomainSpec {
        metadata: DomainMetadata {
            cluster: cluster(),
            vm,
            project: "default".parse().unwrap(),
            name: "guest".parse().unwrap(),
            stamp: Stamp { incarnation: Incarnation(0), epoch: Epoch(7) },
            restart_count: 0,
            boot_file: None,
        },
        cpus: 2,
        memory,
        max_cpus: 2,
        max_memory: memory,
        page_size: PageSize::Small,
        performance: Performance::High,
        queues: 2,
        dedicated_iothreads: 0,
        affinity: berth_host::shared_cpus::CpuAffinity {
            vcpus: None,
            emulator: "0-1".parse().unwrap(),
            iothreads: Some("1".parse().unwrap()),
        },
        cores: berth_host::guest_cores::GuestCores { threads_per_core: 1, are_exclusive: true },
        table_cache: berth_model::vm::TableCache::COMPLETE,
        cpu_shape: CpuShape::Cores,
        guest: Guest::defaults(),
        resources: Resources {
            vcpus: vec![ThreadId(1), ThreadId(0)],
            emulator: "0-1".parse().unwrap(),
            iothread: "1".parse().unwrap(),
            memory: node_pages(PageSize::Small, memory),
            overhead: Bytes::mib(112),
            ..Resources::default()
        },
        dns: GuestDns::default(),
        image: Sha256Digest([0; 32]),
        disk_size: Bytes::mib(1),
        devices: Vec::new(),
        pcie_ports: 8,
        accelerator: Accelerator::Tcg,
        locations: berth_host::step::DiskLocations::new(),
        seed_data: SeedData::default(),
        machine: Machine::default(),
        functions: Vec::new(),
    }
}

pub(crate) fn node_pages(page: PageSize, memory: Bytes) -> Vec<NodePages> {
    vec![NodePages { node: NodeId(0), page, count: page.pages_for(memory) }]
}

pub(crate) struct TestVm {
    pub(crate) backend: LibvirtBackend,
    pub(crate) host: &'static TestLibvirt,
    pub(crate) spec: DomainSpec,
    pub(crate) files: VmFiles,
    console_listener: UnixListener,
}

impl TestVm {
    /// Accepts the connection of the VM's next QEMU to its serial console.
    pub(crate) fn accept_console(&self) -> UnixStream {
        self.console_listener.accept().unwrap().0
    }

    pub(crate) fn uid(&self) -> VmUid {
        self.spec.metadata.vm
    }

    pub(crate) fn start(&self) {
        let rendered = self.backend.start(&self.spec, &self.files, &self.host.capabilities).unwrap();
        assert_eq!(rendered.degraded, Vec::<String>::new());
        let observed = self
            .backend
            .scan()
            .unwrap()
            .into_iter()
            .find(|observed| observed.metadata.vm == self.uid())
            .expect("it is there");
        assert_eq!((observed.is_verified, observed.degraded), (true, vec![]), "the domain matches its definition");
    }
}

impl Drop for TestVm {
    fn drop(&mut self) {
        let ended =
            self.backend.force_off(self.uid()).and_then(|()| self.backend.undefine(self.uid(), TpmStatePolicy::Delete));
        if !std::thread::panicking() {
            ended.expect("the test's domain can be removed");
        }
    }
}

/// Reads until the output contains `desired`.
pub(crate) fn read_until(mut console: &UnixStream, desired: &[u8]) -> Vec<u8> {
    let mut read = Vec::new();
    let mut buffer = [0; 1024];
    while !read.windows(desired.len()).any(|window| window == desired) {
        let count = console.read(&mut buffer).unwrap();
        assert!(count > 0, "the console ended after {:?}", String::from_utf8_lossy(&read));
        read.extend(&buffer[..count]);
    }
    read
}

/// A tap device that is deleted when the value is dropped.
pub(crate) struct Tap(pub(crate) String);

impl Tap {
    pub(crate) fn new(suffix: &str) -> Self {
        let name = format!("btt{}{suffix}", std::process::id());
        Self::run_ip(&["tuntap", "add", "dev", &name, "mode", "tap", "vnet_hdr"]);
        Self(name)
    }

    fn run_ip(words: &[&str]) {
        let done = Command::new("ip").args(words).output().unwrap();
        assert!(done.status.success(), "ip {words:?}: {}", String::from_utf8_lossy(&done.stderr));
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        Self::run_ip(&["link", "delete", &self.0]);
    }
}

pub(crate) struct AddedHugepages {
    host: &'static TestLibvirt,
    count: u64,
}

impl Drop for AddedHugepages {
    fn drop(&mut self) {
        let mut pages = self.host.added_hugepages.lock().unwrap();
        resize_hugepage_pool(-i64::try_from(self.count).unwrap());
        *pages -= self.count;
        fs::write(self.host.root.join("pages"), pages.to_string()).unwrap();
    }
}

/// Adds or removes hugepages. A lock ensures that only one process does this at a time.
fn resize_hugepage_pool(by: i64) {
    let lock = fs::File::create("/tmp/berth-hugepages.lock").unwrap();
    lock.lock().unwrap();
    let before: i64 = fs::read_to_string(HUGEPAGE_POOL_PATH).unwrap().trim().parse().unwrap();
    fs::write(HUGEPAGE_POOL_PATH, (before + by).max(0).to_string()).unwrap();
    let after: i64 = fs::read_to_string(HUGEPAGE_POOL_PATH).unwrap().trim().parse().unwrap();
    assert!(after >= before + by, "the kernel has {after} hugepages instead of {}", before + by);
}

/// Moves the calling thread, and everything that it starts, into a mount namespace of this process.
fn enter_private_mounts() {
    static MOUNT_NAMESPACE: OnceLock<fs::File> = OnceLock::new();
    thread_local!(static INSIDE: Cell<bool> = const { Cell::new(false) });
    if INSIDE.replace(true) {
        return;
    }
    let mut is_mounted = false;
    let namespace = MOUNT_NAMESPACE.get_or_init(|| {
        is_mounted = true;
        unshare(CloneFlags::CLONE_NEWNS).expect("these tests run as root");
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        // Here swtpm runs as root. In the machine's directory, it would create an authority that its usual user cannot open.
        bind_mount(&kept_dir("swtpm-localca"), "/var/lib/swtpm-localca");
        fs::File::open("/proc/thread-self/ns/mnt").unwrap()
    });
    if !is_mounted {
        // A thread can change its mount namespace only if it shares no working directory with other threads.
        unshare(CloneFlags::CLONE_FS).unwrap();
        setns(namespace, CloneFlags::CLONE_NEWNS).unwrap();
    }
}

fn remove_leftovers() {
    for entry in fs::read_dir("/tmp").unwrap().filter_map(Result::ok) {
        let path = entry.path();
        let Some(owner) = path.to_str().and_then(|path| path.strip_prefix(ROOT_PREFIX)) else { continue };
        let owner = owner.split_once('.').map_or(owner, |(process, _host)| process);
        if owner.parse::<u32>().is_err() || Path::new("/proc").join(owner).exists() {
            continue;
        }
        // Paths of the embedded driver and of a libvirtd.
        let dirs = ["run/qemu", "run/libvirt/qemu"].map(|dir| fs::read_dir(path.join(dir)));
        for file in dirs.into_iter().flatten().flatten().filter_map(Result::ok) {
            if file.path().extension().is_some_and(|extension| extension == "pid") {
                kill_qemu(&file.path(), &path);
            }
        }
        let pages = fs::read_to_string(path.join("pages")).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        if fs::remove_dir_all(&path).is_ok() && pages > 0 {
            resize_hugepage_pool(-pages);
        }
    }
}

/// Kills a QEMU that is still running after its test, if the process ID still belongs to a QEMU of that directory.
fn kill_qemu(pid_file: &Path, root: &Path) {
    let Some(pid) = fs::read_to_string(pid_file).ok().and_then(|text| text.trim().parse::<i32>().ok()) else { return };
    let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    if String::from_utf8_lossy(&command).contains(root.to_str().unwrap()) {
        let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL);
    }
}

/// A disk with a boot sector that prints a greeting on the serial port and then echoes its input. Byte 4 (Ctrl-D) and the
/// power button turn the machine off.
fn boot_disk() -> Vec<u8> {
    let mut disk = vec![0; 1 << 20];
    disk[..BOOT_CODE.len()].copy_from_slice(BOOT_CODE);
    disk[510..512].copy_from_slice(&[0x55, 0xaa]);
    disk
}

#[rustfmt::skip]
const BOOT_CODE: &[u8] = &[
    0xfa,               // 00 cli
    0x31, 0xc0,         // 01 xor %ax,%ax
    0x8e, 0xd8,         // 03 mov %ax,%ds
    0x8e, 0xd0,         // 05 mov %ax,%ss
    0xbc, 0x00, 0x7c,   // 07 mov $0x7c00,%sp
    0xfc,               // 0a cld
    0xbe, 0x55, 0x7c,   // 0b mov $0x7c55,%si
    0xba, 0x02, 0x06,   // 0e mov $0x602,%dx
    0xb8, 0x00, 0x01,   // 11 mov $0x100,%ax
    0xef,               // 14 out %ax,(%dx)
    0xac,               // 15 lods %ds:(%si),%al
    0x84, 0xc0,         // 16 test %al,%al
    0x74, 0x05,         // 18 je 0x1f
    0xe8, 0x29, 0x00,   // 1a call 0x46
    0xeb, 0xf6,         // 1d jmp 0x15
    0xba, 0x00, 0x06,   // 1f mov $0x600,%dx
    0xed,               // 22 in (%dx),%ax
    0xf6, 0xc4, 0x01,   // 23 test $0x1,%ah
    0x75, 0x15,         // 26 jne 0x3d
    0xba, 0xfd, 0x03,   // 28 mov $0x3fd,%dx
    0xec,               // 2b in (%dx),%al
    0xa8, 0x01,         // 2c test $0x1,%al
    0x74, 0xef,         // 2e je 0x1f
    0xba, 0xf8, 0x03,   // 30 mov $0x3f8,%dx
    0xec,               // 33 in (%dx),%al
    0x3c, 0x04,         // 34 cmp $0x4,%al
    0x74, 0x05,         // 36 je 0x3d
    0xe8, 0x0b, 0x00,   // 38 call 0x46
    0xeb, 0xe2,         // 3b jmp 0x1f
    0xba, 0x04, 0x06,   // 3d mov $0x604,%dx
    0xb8, 0x00, 0x20,   // 40 mov $0x2000,%ax
    0xef,               // 43 out %ax,(%dx)
    0xeb, 0xf7,         // 44 jmp 0x3d
    0x50,               // 46 push %ax
    0xba, 0xfd, 0x03,   // 47 mov $0x3fd,%dx
    0xec,               // 4a in (%dx),%al
    0xa8, 0x20,         // 4b test $0x20,%al
    0x74, 0xfb,         // 4d je 0x4a
    0x58,               // 4f pop %ax
    0xba, 0xf8, 0x03,   // 50 mov $0x3f8,%dx
    0xee,               // 53 out %al,(%dx)
    0xc3,               // 54 ret
    // 55 the greeting
    b'b', b'e', b'r', b't', b'h', b' ', b't', b'e', b's', b't', b' ', b'g', b'u', b'e', b's', b't', b'\r', b'\n', 0,
];
