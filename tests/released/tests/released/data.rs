//! Data of release 0.1 can be opened with the current programs, and all objects in it are shown as before.
//!
//! The programs of the release wrote `0.1/data`; `lists` is the output of its command line just before they were
//! stopped.

#![expect(clippy::unwrap_used, reason = "a failed call fails the test")]

use std::collections::BTreeSet;
use std::fs;
use std::io::BufReader;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use berth_host::ledger::LedgerEntry;
use berth_hostd::ledger_store::LedgerStore;
use berth_hoststorage::format::{self, ImageFormat};
use berth_hoststorage::overlay::DiskDirectory;
use berth_model::{Bytes, VolumeUid};
use berth_pki::{Authority, Identity, Role, San, SealingKey, Validity};
use berth_state::{Cluster, backup};
use nix::sched::{CloneFlags, unshare};
use serde_json::Value;
use tempfile::TempDir;

/// Directory in which the programs of the release stored their files.
const FORMER: &str = "/srv/berth-lab";

fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("0.1/data").join(name)
}

fn lists(folder: &str) -> Vec<(String, Value)> {
    let files = fs::read_dir(data(folder)).unwrap().map(|entry| entry.unwrap().path());
    let mut lists: Vec<_> = files
        .map(|path| {
            let kind = path.file_stem().unwrap().to_str().unwrap().to_owned();
            (kind, serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap())
        })
        .collect();
    lists.sort_by(|(a, _), (b, _)| a.cmp(b));
    assert!(lists.len() > 10, "{folder} must contain all lists");
    lists
}

/// Sentences for people: they may be reworded.
const TEXTS: [&str; 3] = ["message", "purpose", "why"];

/// Collects values that are missing or different now. New keys are ignored.
fn lost(path: &str, then: &Value, now: &Value, ignored: &[&str], found: &mut Vec<String>) {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            for (key, value) in then.iter().filter(|(key, _)| ![ignored, &TEXTS].concat().contains(&key.as_str())) {
                lost(&format!("{path}.{key}"), value, now.get(key).unwrap_or(&Value::Null), ignored, found);
            }
        }
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => {
            for (index, (then, now)) in then.iter().zip(now).enumerate() {
                lost(&format!("{path}[{index}]"), then, now, ignored, found);
            }
        }
        _ if then == now => {}
        _ => found.push(format!("{path}: was {then}, is now {now}")),
    }
}

/// State from the backup of the release, and the key that decrypts its secrets.
fn backup_and_key() -> (Cluster, SealingKey) {
    let file = fs::File::open(data("backup.berth")).unwrap();
    let (_, cluster) = backup::read(BufReader::new(file)).unwrap();
    (cluster, SealingKey::parse(&fs::read(data("c1/sealing.key")).unwrap()).unwrap())
}

/// The cluster's CA from the state.
fn authority(cluster: &Cluster, key: &SealingKey) -> Authority {
    let issuer = cluster.authority.as_ref().and_then(|held| held.issuer.as_ref()).expect("the state contains a CA");
    let sealed = &issuer.key;
    let opened = key.open(&sealed.key_id, &sealed.nonce, &sealed.ciphertext, b"authority").unwrap();
    Authority::from_pem(&issuer.certificate, std::str::from_utf8(opened.as_bytes()).unwrap()).unwrap()
}

/// A controller with the stored data, alone in a network namespace, so that it cannot reach the stored addresses of the
/// others.
struct Controller {
    process: Child,
    folder: TempDir,
}

impl Drop for Controller {
    fn drop(&mut self) {
        // Errors are expected if it has already ended.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl Controller {
    fn start(stored: &str) -> Self {
        // Child processes of this thread are in the new namespace too.
        unshare(CloneFlags::CLONE_NEWNET).expect("this test creates a network namespace: run it as root");
        run(Command::new("ip").args(["link", "set", "lo", "up"]));
        run(Command::new("ip").args(["address", "add", "10.88.0.11/32", "dev", "lo"]));
        let folder = tempfile::tempdir().unwrap();
        let own = folder.path().join("c1");
        run(Command::new("cp").arg("-r").arg(data(stored)).arg(&own));
        fs::set_permissions(own.join("sealing.key"), fs::Permissions::from_mode(0o600)).unwrap();
        let config = fs::read_to_string(own.join("controller.toml")).unwrap();
        let config = config.replace(FORMER, folder.path().to_str().unwrap());
        fs::write(own.join("controller.toml"), config).unwrap();

        let (cluster, key) = backup_and_key();
        let authority = authority(&cluster, &key);
        let day = Validity::for_days(SystemTime::now(), 1);
        let issue = |role, name: &str, sans: &[San], to: &Path| {
            fs::create_dir_all(to).unwrap();
            let identity = Identity::new(authority.cluster(), role, name).unwrap();
            authority.issue(&identity, sans, day).unwrap().save(to).unwrap();
        };
        fs::create_dir_all(folder.path().join("ca")).unwrap();
        authority.save(&folder.path().join("ca")).unwrap();
        issue(Role::Controller, "c1", &San::for_server("c1", "10.88.0.11"), &own.join("tls"));
        issue(Role::Operator, "admin", &[], &folder.path().join("admin"));
        let admin = folder.path().join("admin");
        let client = format!(
            "current: lab\nclusters:\n  - name: lab\n    endpoints: [\"10.88.0.11:7440\"]\n    ca: {0}/ca.pem\n    \
             cert: {0}/cert.pem\n    key: {0}/key.pem\n",
            admin.display()
        );
        fs::write(admin.join("config.yaml"), client).unwrap();

        let log = fs::File::create(folder.path().join("log")).unwrap();
        let mut command = Command::new(program("berth-controller"));
        command.arg("--config").arg(own.join("controller.toml")).stdout(log.try_clone().unwrap()).stderr(log);
        let controller = Self { process: command.spawn().unwrap(), folder };
        controller.wait_until_up();
        controller
    }

    fn berth(&self, words: &[&str]) -> Result<Value, String> {
        let mut command = Command::new(program("berth"));
        command
            .args(words)
            .args(["-o", "json"])
            .env_clear()
            .env("BERTH_CONFIG", self.folder.path().join("admin/config.yaml"));
        let output = command.stdin(Stdio::null()).output().unwrap();
        if output.status.success() {
            Ok(serde_json::from_slice(&output.stdout).unwrap())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }

    fn wait_until_up(&self) {
        let began = Instant::now();
        while let Err(why) = self.berth(&["--stale", "vm", "list"]) {
            if began.elapsed() > Duration::from_secs(30) {
                let log = fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
                panic!("the controller does not respond: {why}\n{log}");
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Checks that the controller returns everything in the lists, except for these keys.
    fn shows(&self, folder: &str, ignored: &[&str]) {
        let mut found = Vec::new();
        for (kind, then) in lists(folder) {
            let mut words = vec!["--stale", &kind, "list"];
            if ["network", "secret", "vm", "volume"].contains(&kind.as_str()) {
                words.push("--all-projects");
            }
            let now = self.berth(&words).unwrap_or_else(|why| panic!("{kind}: {why}"));
            lost(&kind, &then, &now, ignored, &mut found);
        }
        assert!(found.is_empty(), "these values differ from release 0.1:\n{}", found.join("\n"));
    }
}

fn run(command: &mut Command) {
    let status = command.status().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(status.success(), "{command:?}: {status}");
}

/// Path of a program of Berth, which cargo puts into the parent directory of the tests.
fn program(name: &str) -> PathBuf {
    let folder = std::env::var_os("BERTH_PROGRAMS").map(PathBuf::from);
    let folder = folder.unwrap_or_else(|| {
        let own = std::env::current_exe().unwrap();
        own.parent().and_then(Path::parent).unwrap().to_owned()
    });
    let path = folder.join(name);
    assert!(path.is_file(), "{} is missing: run the tests with `./x test`", path.display());
    path
}

#[test]
fn controller_log_of_0_1_opens() {
    // The wording of messages may change.
    Controller::start("c1").shows("lists", &["message"]);
}

#[test]
fn controller_snapshot_of_0_1_opens() {
    // This controller is the leader and may record again why a VM has no host, which changes revisions.
    Controller::start("restored").shows("restored-lists", &["message", "revision"]);
}

#[test]
fn backup_of_0_1_opens_with_its_secrets() {
    let (cluster, key) = backup_and_key();
    let secrets = cluster.sealed_values().count();
    assert!(secrets > 0);
    for (holder, sealed) in cluster.sealed_values() {
        assert!(key.can_open(&sealed.key_id), "{holder:?}");
    }
    authority(&cluster, &key);
    for (kind, then) in lists("lists") {
        let uids: BTreeSet<_> = items(&then).iter().filter_map(|item| item["metadata"]["uid"].as_str()).collect();
        let count = match kind.as_str() {
            "vm" => cluster.vms.len(),
            "host" => cluster.hosts.len(),
            "volume" => cluster.volumes.len(),
            "network" => cluster.networks.len(),
            "project" => cluster.projects.len(),
            "image" => cluster.images.len(),
            _ => continue,
        };
        assert_eq!(uids.len(), count, "{kind}: {uids:?}");
    }
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

#[test]
fn host_ledgers_of_0_1_open() {
    let lists = lists("lists");
    let vms = &lists.iter().find(|(kind, _)| kind == "vm").unwrap().1;
    for host in ["h1", "h2"] {
        let folder = tempfile::tempdir().unwrap();
        let copy = folder.path().join("data");
        run(Command::new("cp").arg("-r").arg(data(host).join("data")).arg(&copy));
        let (_store, ledger) = LedgerStore::open(&copy, || panic!("the ledger contains the host's UID")).unwrap();
        let present = ledger.entries().values().filter_map(|entry| match entry {
            LedgerEntry::Present(held) => {
                let vm = &held.placed;
                Some((vm.vm.to_string(), vm.name.to_string(), u64::from(vm.cpus)))
            }
            LedgerEntry::Absent(_) => None,
        });
        let here = items(vms).iter().filter(|vm| vm["status"]["host"] == host);
        let shown = here.map(|vm| {
            let text = |value: &Value| value.as_str().unwrap().to_owned();
            let meta = &vm["metadata"];
            (text(&meta["uid"]), text(&meta["name"]), vm["spec"]["cpus"].as_u64().unwrap())
        });
        assert_eq!(present.collect::<BTreeSet<_>>(), shown.collect::<BTreeSet<_>>(), "{host}");
    }
}

#[test]
fn volume_of_0_1_opens_and_grows() {
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("volumes");
    run(Command::new("cp").arg("-r").arg(data("h2").join("volumes")).arg(&copy));
    let volumes = DiskDirectory::open(&copy).unwrap();
    let lists = lists("lists");
    let listed = items(&lists.iter().find(|(kind, _)| kind == "volume").unwrap().1);
    let volume = listed.iter().find(|volume| volume["status"]["host"] == "h2").unwrap();
    let uid: VolumeUid = volume["metadata"]["uid"].as_str().unwrap().parse().unwrap();
    assert_eq!(volume["spec"]["size"], "64MiB");
    let header = || format::read_disk_header(&fs::File::open(volumes.volume_path(uid)).unwrap()).unwrap();
    let content = fs::read(volumes.volume_path(uid)).unwrap();
    assert_eq!((header().format, header().virtual_size), (ImageFormat::Qcow2, Bytes::mib(64)));

    volumes.ensure_volume(uid, None, Bytes::mib(64)).unwrap();
    assert!(fs::read(volumes.volume_path(uid)).unwrap() == content, "the volume was changed");
    volumes.ensure_volume(uid, None, Bytes::mib(128)).unwrap();
    assert_eq!(header().virtual_size, Bytes::mib(128));
}
