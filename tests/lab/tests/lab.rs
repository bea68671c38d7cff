//! Labs on this machine, with real namespaces, libvirtd and hugepages. Small scripts replace Berth's own daemons.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use berth_lab::{Binaries, Error, Lab, Options};
use tempfile::TempDir;

/// A directory for one test. It must not be below the paths where hosts have their own files, and `/tmp` is not.
fn create_test_dir() -> TempDir {
    tempfile::tempdir().unwrap()
}

fn create_fake_binaries(dir: &Path) -> Binaries {
    for name in ["berth-controller", "berth-hostd"] {
        let path = dir.join(name);
        fs::write(&path, include_str!("stand-in.pl")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    Binaries::in_dir(dir)
}

/// Each test has its own lab numbers, so that it can check for leftovers while other tests start and stop labs.
fn options(dir: &TempDir, number: u8, controllers: u8, hosts: u8) -> Options {
    let mut options = Options::new(dir.path().join("state"), create_fake_binaries(dir.path()));
    options.number = Some(number);
    options.controllers = controllers;
    options.hosts = hosts;
    // Small, so that tests can run at the same time.
    options.host_slice.memory_mib = 64;
    options.host_slice.hugepages_2m = 8;
    options
}

fn assert_no_leftovers(number: u8) {
    assert_eq!(Lab::leftovers(number).unwrap(), Vec::<String>::new());
    assert!(!Path::new(&format!("/run/berth-lab/{number}.json")).exists());
    let mounts = fs::read_to_string("/proc/mounts").unwrap();
    assert!(!mounts.contains(&format!("/bl{number}-")), "{mounts}");
}

/// What a member sends to a client that connects from outside the lab.
fn read_greeting(lab: &Lab, member: &str) -> String {
    let mut stream = TcpStream::connect(lab.member(member).unwrap().api_address()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text.trim().to_owned()
}

fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    let until = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < until, "{what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

#[test]
fn up_starts_all_members_and_down_removes_everything() {
    let dir = create_test_dir();
    let lab = Lab::up(&options(&dir, 150, 2, 2)).unwrap();
    let number = lab.number();
    let status = lab.status().unwrap();
    assert!(status.is_ready(), "{status}");
    let names: Vec<_> = status.processes.iter().map(|process| process.name.as_str()).collect();
    assert_eq!(names, ["h1-libvirtd", "h2-libvirtd", "c1", "c2", "h1", "h2"]);

    // All members can be reached from the machine's own namespace.
    for member in ["c1", "c2", "h1", "h2"] {
        assert_eq!(read_greeting(&lab, member), member);
    }
    // Members can reach each other.
    lab.exec_in("h1", &["perl", "-MIO::Socket::INET", "-e", &connect_script(&lab, "c2")]).unwrap();

    // Each host has its own name, libvirtd and /run, and hugepages.
    let uuids: BTreeSet<_> = ["h1", "h2"]
        .map(|host| {
            assert_eq!(lab.exec_in(host, &["hostname"]).unwrap().trim(), host);
            let capabilities = lab.exec_in(host, &["virsh", "-c", "qemu:///system", "capabilities"]).unwrap();
            let uuid = capabilities.split("<uuid>").nth(1).unwrap().split('<').next().unwrap().to_owned();
            assert_eq!(
                lab.exec_in(host, &["virsh", "-c", "qemu:///system", "list", "--all", "--name"]).unwrap().trim(),
                ""
            );
            lab.exec_in(host, &["touch", &format!("/run/of-{host}")]).unwrap();
            assert!(lab.member_dir(host).unwrap().join(format!("run/of-{host}")).exists());
            assert!(lab.exec_in(host, &["grep", "hugetlbfs /run/hugepages", "/proc/mounts"]).is_ok());
            assert!(lab.exec_in(host, &["ls", "/sys/class/net/eth0"]).is_ok());
            uuid
        })
        .into();
    assert_eq!(uuids.len(), 2);
    assert!(Lab::leftovers(number).unwrap().contains(&"16 hugepages".to_owned()));

    // The CLI configuration contains the addresses of the controllers.
    let config = fs::read_to_string(lab.admin_config_path()).unwrap();
    assert!(config.contains(&lab.member("c1").unwrap().api_address().to_string()), "{config}");

    lab.down().unwrap();
    assert_no_leftovers(number);
    let left: Vec<_> =
        fs::read_dir(dir.path().join("state")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["logs"]);
    let log = fs::read_to_string(dir.path().join("state/logs/c1.log")).unwrap();
    assert!(log.contains("c1 starts at"), "{log}");
}

fn connect_script(lab: &Lab, member: &str) -> String {
    format!("IO::Socket::INET->new(PeerAddr => '{}', Timeout => 5) or die", lab.member(member).unwrap().api_address())
}

/// Starts a VM with hugepages through a host's libvirtd.
fn start_vm(lab: &Lab, host: &str) {
    let xml = "<domain type='qemu'><name>vm</name><memory unit='MiB'>8</memory>\
        <memoryBacking><hugepages><page size='2' unit='MiB'/></hugepages></memoryBacking>\
        <os><type arch='x86_64' machine='q35'>hvm</type></os></domain>";
    let path = lab.member_dir(host).unwrap().join("vm.xml");
    fs::write(&path, xml).unwrap();
    let virsh = ["virsh", "-c", "qemu:///system", "create", path.to_str().unwrap()];
    lab.exec_in(host, &virsh).unwrap();
}

fn qemu_pid(lab: &Lab, host: &str) -> i32 {
    let pid = fs::read_to_string(lab.member_dir(host).unwrap().join("run/libvirt/qemu/vm.pid")).unwrap();
    pid.trim().parse().unwrap()
}

fn is_running(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
fn vm_survives_libvirtd_restart_and_ends_with_the_lab() {
    let dir = create_test_dir();
    let lab = Lab::up(&options(&dir, 151, 0, 1)).unwrap();
    let number = lab.number();
    start_vm(&lab, "h1");
    let vm = qemu_pid(&lab, "h1");
    let smaps = fs::read_to_string(format!("/proc/{vm}/smaps")).unwrap();
    assert!(smaps.contains("/run/hugepages/libvirt/qemu"), "the VM's memory is not on the host's hugepages");

    lab.kill9("h1-libvirtd").unwrap();
    assert_eq!(lab.pid("h1-libvirtd").unwrap(), None);
    assert!(is_running(vm));
    lab.start("h1-libvirtd").unwrap();
    lab.wait_ready("h1-libvirtd").unwrap();
    let listed = lab.exec_in("h1", &["virsh", "-c", "qemu:///system", "list", "--name"]).unwrap();
    assert_eq!(listed.trim(), "vm");
    assert_eq!(qemu_pid(&lab, "h1"), vm);

    lab.down().unwrap();
    assert!(!is_running(vm));
    assert_no_leftovers(number);
}

#[test]
fn single_processes_can_be_killed_paused_and_started() {
    let dir = create_test_dir();
    let lab = Lab::up(&options(&dir, 152, 2, 0)).unwrap();
    let (first, second) = (lab.pid("c1").unwrap().unwrap(), lab.pid("c2").unwrap().unwrap());
    assert!(matches!(lab.start("c1"), Err(Error::AlreadyRunning { pid, .. }) if pid == first));

    lab.kill9("c1").unwrap();
    assert_eq!(lab.pid("c1").unwrap(), None);
    assert!(!lab.status().unwrap().is_ready());
    assert!(matches!(lab.kill9("c1"), Err(Error::NotRunning { .. })));
    lab.start_with_env("c1", &[("SPECIAL", "yes")]).unwrap();
    lab.wait_ready("c1").unwrap();
    let again = lab.pid("c1").unwrap().unwrap();
    assert_ne!(again, first);
    let environment = fs::read_to_string(format!("/proc/{again}/environ")).unwrap();
    assert!(environment.contains("SPECIAL=yes"));

    lab.pause("c2").unwrap();
    wait_for("c2 is frozen", || fs::read_to_string(format!("/proc/{second}/stat")).unwrap().contains(") T "));
    lab.resume("c2").unwrap();
    assert_eq!(read_greeting(&lab, "c2"), "c2");
    lab.pause("c2").unwrap();
    lab.stop("c2").unwrap();
    assert!(!is_running(second));

    lab.disconnect("c1").unwrap();
    let address = lab.member("c1").unwrap().api_address();
    assert!(TcpStream::connect_timeout(&address, Duration::from_millis(300)).is_err());
    lab.reconnect("c1").unwrap();
    wait_for("c1 answers again", || TcpStream::connect_timeout(&address, Duration::from_secs(1)).is_ok());

    assert!(matches!(lab.pid("c3"), Err(Error::NoSuchName(_))));
    lab.down().unwrap();
}

#[test]
fn concurrent_labs_share_the_hugepage_pool() {
    let (one, two) = (create_test_dir(), create_test_dir());
    let first = Lab::up(&options(&one, 153, 1, 1)).unwrap();
    let second = Lab::up(&options(&two, 154, 1, 1)).unwrap();
    assert_ne!(first.number(), second.number());
    assert_eq!(read_greeting(&first, "c1"), "c1");
    let gone = second.number();
    second.down().unwrap();
    assert_no_leftovers(gone);
    assert!(first.status().unwrap().is_ready());
    assert!(Lab::leftovers(first.number()).unwrap().contains(&"8 hugepages".to_owned()));
    let number = first.number();
    // An owned lab ends when its handle is dropped.
    drop(first);
    assert_no_leftovers(number);
}

#[test]
fn too_many_hugepages_fail_without_leftovers() {
    let dir = create_test_dir();
    let mut options = options(&dir, 155, 0, 1);
    options.host_slice.hugepages_2m = 1 << 24;
    match Lab::up(&options) {
        Err(Error::NotEnoughHugepages { required: desired, provided: given }) => assert!(given < desired),
        other => panic!("{other:?}"),
    }
    assert!(!dir.path().join("state/berth-lab.json").exists());
    options.host_slice.memory_mib = 1 << 30;
    assert!(matches!(Lab::up(&options), Err(Error::NotEnoughMemory { hosts: 1, .. })));
}

#[test]
fn failed_daemon_takes_lab_down_and_error_shows_its_log() {
    let dir = create_test_dir();
    let options = options(&dir, 156, 2, 0);
    fs::write(&options.binaries.controller, "#!/bin/sh\necho cannot bind the moon\nexit 3\n").unwrap();
    match Lab::up(&options) {
        Err(Error::NotRunning { log, .. }) => assert!(log.contains("cannot bind the moon"), "{log}"),
        other => panic!("{other:?}"),
    }
    assert!(!dir.path().join("state/berth-lab.json").exists());
    assert!(dir.path().join("state/logs/c1.log").exists());
}

#[test]
fn unusable_state_directory_is_rejected() {
    let dir = create_test_dir();
    let mut options = options(&dir, 157, 1, 0);
    fs::create_dir(&options.state_dir).unwrap();
    fs::write(options.state_dir.join("thesis.txt"), "dear").unwrap();
    assert!(matches!(Lab::up(&options), Err(Error::InvalidStateDir { .. })));
    assert!(options.state_dir.join("thesis.txt").exists());
    options.state_dir = PathBuf::from("/run/berth-lab-state");
    assert!(matches!(Lab::up(&options), Err(Error::InvalidStateDir { .. })));
    fs::remove_dir("/run/berth-lab-state").unwrap();
    assert!(matches!(Lab::attach(Path::new("/nowhere/at/all")), Err(Error::NoLab(_))));
}

#[test]
fn client_of_a_foreign_ca_trusts_the_lab() {
    let dir = create_test_dir();
    let lab = Lab::up(&options(&dir, 158, 1, 0)).unwrap();
    let valid = berth_pki::Validity::for_days(std::time::SystemTime::now(), 1);
    let outsider = berth_pki::Authority::generate(lab.cluster(), valid).unwrap();
    let client = lab.create_client("stranger", &outsider, berth_pki::Role::Operator, "mallory").unwrap();
    let ca = fs::read_to_string(client.dir.join("ca.pem")).unwrap();
    assert_eq!(ca, lab.authority().unwrap().cert_pem());
    assert!(client.config_path.exists());
    let scraper = lab.create_client("scraper", &lab.authority().unwrap(), berth_pki::Role::Scraper, "s").unwrap();
    assert_ne!(scraper.dir, client.dir);
    lab.down().unwrap();
}

#[test]
fn image_is_added_to_every_host_by_digest() {
    let dir = create_test_dir();
    let lab = Lab::up(&options(&dir, 159, 0, 1)).unwrap();
    let file = dir.path().join("image");
    fs::write(&file, "abc").unwrap();
    let digest = lab.add_image(&file).unwrap();
    assert_eq!(digest, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    assert_eq!(fs::read_to_string(lab.member_dir("h1").unwrap().join("images").join(digest)).unwrap(), "abc");
    lab.down().unwrap();
}

fn lab_command(state: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_berth-lab"));
    command.arg("--state-dir").arg(state);
    command
}

fn lab_up_command(dir: &TempDir, number: u8) -> Command {
    let number = number.to_string();
    create_fake_binaries(dir.path());
    let mut command = lab_command(&dir.path().join("state"));
    command.args(["up", "--controllers", "1", "--hosts", "1", "--hugepages", "8", "--number", &number]);
    command.arg("--binaries").arg(dir.path());
    command
}

#[test]
fn kept_lab_outlives_its_creator_and_exists_once() {
    let dir = create_test_dir();
    let state = dir.path().join("state");
    assert!(lab_up_command(&dir, 180).status().unwrap().success());
    let lab = Lab::attach(&state).unwrap();
    assert!(lab.status().unwrap().is_ready());
    assert_eq!(read_greeting(&lab, "h1"), "h1");

    let again = lab_up_command(&dir, 180).output().unwrap();
    assert!(!again.status.success());
    assert!(String::from_utf8_lossy(&again.stderr).contains("is up; take it down first"));
    assert!(lab.status().unwrap().is_ready());

    // One of its processes has ended, so the lab counts as crashed and `up` creates a new one.
    let before = lab.cluster().to_owned();
    lab.kill9("c1").unwrap();
    assert!(lab_up_command(&dir, 180).status().unwrap().success());
    let lab = Lab::attach(&state).unwrap();
    assert_ne!(lab.cluster(), before);
    let text = lab_command(&state).args(["exec", "h1", "hostname"]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&text.stdout).trim(), "h1");

    let number = lab.number();
    assert!(lab_command(&state).arg("down").status().unwrap().success());
    assert_no_leftovers(number);
    assert!(lab_command(&state).arg("down").status().unwrap().success(), "a second 'down' must succeed");
}

/// Runs `up` and kills it with SIGKILL as soon as `stage` returns true.
fn kill_during_up(dir: &TempDir, number: u8, stage: &dyn Fn() -> bool) {
    let mut child = lab_up_command(dir, number).stderr(Stdio::null()).spawn().unwrap();
    wait_for("the stage was not reached", || stage() || child.try_wait().unwrap().is_some());
    child.kill().unwrap();
    assert!(!child.wait().unwrap().success(), "'up' finished before it could be killed");
}

#[test]
fn next_up_cleans_partly_started_lab() {
    let dir = create_test_dir();
    let state = dir.path().join("state");
    let exists = |path: String| Path::new(&path).exists();
    let stages: [(u8, &dyn Fn() -> bool); 5] = [
        (181, &|| exists("/run/berth-lab/181.json".to_owned())),
        (182, &|| exists("/run/netns/bl182-sw".to_owned())),
        (183, &|| exists("/run/netns/bl183-h1".to_owned())),
        (184, &|| state.join("pids/h1-namespaces.json").exists()),
        (185, &|| state.join("logs/c1.log").exists()),
    ];
    for (number, stage) in stages {
        kill_during_up(&dir, number, stage);
        // The `up` of another lab removes it.
        let elsewhere = self::create_test_dir();
        let lab = Lab::up(&options(&elsewhere, 186, 1, 0)).unwrap();
        assert_no_leftovers(number);
        assert!(!state.join("berth-lab.json").exists());
        lab.down().unwrap();
    }
    // `up` with the same state directory starts a new lab.
    kill_during_up(&dir, 187, &|| state.join("pids/h1-namespaces.json").exists());
    assert!(lab_up_command(&dir, 187).status().unwrap().success());
    let lab = Lab::attach(&state).unwrap();
    assert!(lab.status().unwrap().is_ready());
    lab.down().unwrap();
    assert_no_leftovers(187);
}

#[test]
fn next_up_cleans_lab_of_killed_owner() {
    let dir = create_test_dir();
    let binaries = create_fake_binaries(dir.path());
    let mut owner = lab_command(&dir.path().join("state"))
        .args(["run", "--controllers", "1", "--hosts", "0", "--number", "188", "--binaries"])
        .arg(binaries.controller.parent().unwrap())
        .args(["--", "sh", "-c", "echo $$; exec sleep 60"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(owner.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let lab = Lab::attach(&dir.path().join("state")).unwrap();
    assert!(lab.status().unwrap().is_ready());
    assert!(matches!(lab.down(), Err(Error::LabInUse(188))), "only its owner can take down an owned lab");

    owner.kill().unwrap();
    owner.wait().unwrap();
    assert!(Command::new("kill").arg(line.trim()).status().unwrap().success());
    let elsewhere = self::create_test_dir();
    let lab = Lab::up(&options(&elsewhere, 189, 1, 0)).unwrap();
    assert_no_leftovers(188);
    lab.down().unwrap();
}

/// A program that waits for one datagram and prints it.
const UDP_RECEIVER_SCRIPT: &str = "$s = IO::Socket::INET->new(LocalPort => 9999, Proto => 'udp') or die; \
                    $| = 1; print qq(ready\\n); $s->recv($said, 99); print qq($said\\n);";

fn send_datagram(lab: &Lab, from: &str, to: &str, what: &str) {
    let address = lab.member(to).unwrap().address;
    let send = format!("IO::Socket::INET->new(PeerAddr => '{address}:9999', Proto => 'udp')->send('{what}') or die");
    lab.exec_in(from, &["perl", "-MIO::Socket::INET", "-e", &send]).unwrap();
}

#[test]
fn partition_drops_one_direction_until_healed() {
    let dir = create_test_dir();
    let lab = Lab::up(&options(&dir, 161, 2, 0)).unwrap();
    let listen = |member: &str| {
        let mut command = lab.command_in(member, "perl").unwrap();
        let mut child =
            command.args(["-MIO::Socket::INET", "-e", UDP_RECEIVER_SCRIPT]).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "ready");
        (child, lines)
    };
    lab.partition_one_way("c1", "c2").unwrap();
    let ((mut first, mut at_c1), (mut second, mut at_c2)) = (listen("c1"), listen("c2"));
    send_datagram(&lab, "c2", "c1", "through");
    assert_eq!(at_c1.next().unwrap().unwrap(), "through");
    send_datagram(&lab, "c1", "c2", "lost");
    lab.heal().unwrap();
    send_datagram(&lab, "c1", "c2", "healed");
    assert_eq!(at_c2.next().unwrap().unwrap(), "healed", "packets during the partition must be dropped");
    assert!(first.wait().unwrap().success() && second.wait().unwrap().success());
    // Healing without a partition succeeds.
    lab.heal().unwrap();
    lab.down().unwrap();
    assert_no_leftovers(161);
}
