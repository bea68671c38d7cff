//! The log, snapshot and backup of controllers.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use berth_integration::{faketime_library, kubectl_path, program_path};
use berth_pki::{Authority, Identity, Role, San, SealingKey, Validity};
use berth_released::{Release, releases};
use berth_state::Cluster;
use nix::sched::{CloneFlags, unshare};
use serde_json::Value;
use tempfile::TempDir;

use super::{backup_and_key, copy, data, listed, read_json, run};

/// The files in `lists`, and the commands that print them.
const LISTS: [(&str, &str); 32] = [
    ("account", "account list"),
    ("address", "address list --all-projects"),
    ("address-pool", "address pool list"),
    ("backup", "backup list --all-projects"),
    ("boot-disk", "volume list --boot-disks --all-projects"),
    ("budget", "budget list --all-projects"),
    ("ceph", "ceph status"),
    ("ha-settings", "ha settings"),
    ("host", "host list"),
    ("image", "image list"),
    ("instancetype", "instancetype list"),
    ("job", "job list --all-projects"),
    ("kube", "kube list --all-projects"),
    ("lb", "lb list --all-projects"),
    ("migration", "migration list --all-projects"),
    ("migration-policy", "migration policy list"),
    ("migration-settings", "migration settings"),
    ("network", "network list --all-projects"),
    ("policy", "network policy list --all-projects"),
    ("pool", "pool list"),
    ("preference", "preference list"),
    ("project", "project list"),
    ("role", "role list"),
    ("schedule", "backup schedule list"),
    ("secret", "secret list --all-projects"),
    ("shared-address", "address list --shared --all-projects"),
    ("snapshot", "snapshot list --all-projects"),
    ("storageclass", "storageclass list"),
    ("token", "token list"),
    ("update", "update status"),
    ("vm", "vm list --all-projects"),
    ("volume", "volume list --all-projects"),
];

/// The kinds that the Kubernetes API of the last release stores.
const KUBE_KINDS: usize = 25;

/// How long after the recording a controller believes to start. At today's time, it would rightly drop what has expired since,
/// such as ended migrations after a week.
const AGE_OF_DATA: Duration = Duration::from_secs(3600);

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

/// The cluster's CA from the state.
fn authority(cluster: &Cluster, key: &SealingKey) -> Authority {
    let issuer =
        cluster.authority.as_ref().and_then(|authority| authority.issuer.as_ref()).expect("the state contains a CA");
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
    fn start(release: &Release, stored: &str) -> Self {
        // Child processes of this thread are in the new namespace too.
        unshare(CloneFlags::CLONE_NEWNET).expect("this test creates a network namespace: run it as root");
        run(Command::new("ip").args(["link", "set", "lo", "up"]));
        let folder = tempfile::tempdir().unwrap();
        let own = folder.path().join("c1");
        copy(release, stored, &own);
        fs::set_permissions(own.join("sealing.key"), fs::Permissions::from_mode(0o600)).unwrap();
        let config = fs::read_to_string(own.join("controller.toml")).unwrap();
        let settings: toml::Table = config.parse().unwrap();
        let endpoint = settings["api_listen"].as_str().unwrap();
        let (address, _) = endpoint.split_once(':').unwrap();
        run(Command::new("ip").args(["address", "add", &format!("{address}/32"), "dev", "lo"]));
        let former_dir = settings["data_dir"].as_str().unwrap().strip_suffix("/c1/data").unwrap();
        fs::write(own.join("controller.toml"), config.replace(former_dir, folder.path().to_str().unwrap())).unwrap();

        let (cluster, key) = backup_and_key(release);
        let authority = authority(&cluster, &key);
        let recorded_at = SystemTime::UNIX_EPOCH + Duration::from_millis(cluster.last_entry_time.as_millis());
        let since_recording = recorded_at.elapsed().unwrap_or_default();
        let clock_lag = since_recording.saturating_sub(AGE_OF_DATA);
        // Clients have the real time.
        let validity = Validity::for_duration(recorded_at, since_recording + Duration::from_hours(24));
        let issue = |role, name: &str, sans: &[San], to: &Path| {
            fs::create_dir_all(to).unwrap();
            let identity = Identity::new(authority.cluster(), role, name).unwrap();
            authority.issue(&identity, sans, validity).unwrap().save(to).unwrap();
        };
        fs::create_dir_all(folder.path().join("ca")).unwrap();
        authority.save(&folder.path().join("ca")).unwrap();
        issue(Role::Controller, "c1", &San::for_server("c1", address), &own.join("tls"));
        issue(Role::Operator, "admin", &[], &folder.path().join("admin"));
        let admin = folder.path().join("admin");
        let client = format!(
            "current: lab\nclusters:\n  - name: lab\n    endpoints: [\"{endpoint}\"]\n    ca: {0}/ca.pem\n    \
             cert: {0}/cert.pem\n    key: {0}/key.pem\n",
            admin.display()
        );
        fs::write(admin.join("config.yaml"), client).unwrap();

        let log = fs::File::create(folder.path().join("log")).unwrap();
        let mut command = Command::new(program_path("berth-controller"));
        command.arg("--config").arg(own.join("controller.toml")).stdout(log.try_clone().unwrap()).stderr(log);
        command.env("LD_PRELOAD", faketime_library()).env("FAKETIME", format!("-{}", clock_lag.as_secs()));
        command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("FAKETIME_DISABLE_SHM", "1");
        let controller = Self { process: command.spawn().unwrap(), folder };
        controller.wait_until_up();
        controller
    }

    /// A client of this controller.
    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("HOME", self.folder.path()).stdin(Stdio::null());
        command.env("BERTH_CONFIG", self.folder.path().join("admin/config.yaml"));
        command
    }

    fn berth(&self, arguments: &[&str]) -> Result<Value, String> {
        let output = self.command(&program_path("berth")).args(arguments).args(["-o", "json"]).output().unwrap();
        if output.status.success() {
            Ok(serde_json::from_slice(&output.stdout).unwrap())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }

    fn wait_until_up(&self) {
        let started = Instant::now();
        while let Err(reason) = self.berth(&["--stale", "vm", "list"]) {
            if started.elapsed() > Duration::from_secs(30) {
                let log = fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
                panic!("the controller does not respond: {reason}\n{log}");
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Checks that the controller returns everything in the lists, except for these keys.
    fn shows(&self, release: &Release, dir: &str, ignored: &[&str]) {
        let mut found = Vec::new();
        for file in fs::read_dir(data(release, dir)).unwrap() {
            let file = file.unwrap().file_name().into_string().unwrap();
            let (kind, command) = LISTS.iter().find(|(kind, _)| file == format!("{kind}.json")).unwrap();
            let then = read_json(release, &format!("{dir}/{file}")).unwrap();
            let arguments: Vec<_> = command.split(' ').chain(["--stale"]).collect();
            let now = self.berth(&arguments).unwrap_or_else(|reason| panic!("{kind}: {reason}"));
            lost(kind, &then, &now, ignored, &mut found);
        }
        assert!(found.is_empty(), "these values differ from release {}:\n{}", release.version, found.join("\n"));
    }
}

#[test]
fn data_of_last_release_has_every_kind_of_object() {
    let release = releases().pop().unwrap();
    for (kind, _) in LISTS {
        let shown = read_json(&release, &format!("lists/{kind}.json"));
        let has_any = shown.is_some_and(|shown| shown["items"].as_array().is_none_or(|items| !items.is_empty()));
        assert!(has_any, "release {} has no {kind}", release.version);
    }
    // No command lists these.
    let (cluster, _) = backup_and_key(&release);
    assert!(!cluster.drains.is_empty() && !cluster.updates.machines.is_empty());
    let kube_kinds: BTreeSet<_> = cluster.kube.all().map(|object| object.kind).collect();
    assert_eq!(kube_kinds.len(), KUBE_KINDS, "{kube_kinds:?}");
}

#[test]
fn released_controller_logs_open() {
    for release in releases() {
        Controller::start(&release, "c1").shows(&release, "lists", &[]);
    }
}

#[test]
fn released_controller_snapshots_open() {
    for release in releases() {
        // This controller is the leader and may record again why a VM has no host, which changes revisions.
        Controller::start(&release, "restored").shows(&release, "restored-lists", &["revision"]);
    }
}

#[test]
fn released_kubernetes_objects_are_served() {
    // It may be downloaded, which is impossible in the controller's namespace.
    let kubectl = kubectl_path();
    for release in releases() {
        let Some(then) = read_json(&release, "kube.json") else { continue };
        let controller = Controller::start(&release, "restored");
        let config = controller.folder.path().join("kubeconfig");
        run(controller.command(&program_path("berth")).args(["kubeconfig", "--file"]).arg(&config));
        let mut get = controller.command(&kubectl);
        get.args(["get", "--show-managed-fields", "-o", "json", "--kubeconfig"]).arg(config);
        for file in ["kube.yaml", "kube-later.yaml"].map(|name| release.dir.join(name)) {
            if file.exists() {
                get.arg("-f").arg(file);
            }
        }
        let output = get.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let mut found = Vec::new();
        lost("", &then, &serde_json::from_slice(&output.stdout).unwrap(), &["resourceVersion"], &mut found);
        assert!(found.is_empty(), "these values differ from release {}:\n{}", release.version, found.join("\n"));
    }
}

#[test]
fn released_backups_open_with_their_secrets() {
    for release in releases() {
        let (cluster, key) = backup_and_key(&release);
        assert!(cluster.sealed_values().count() > 0);
        for (holder, sealed) in cluster.sealed_values() {
            assert!(key.can_open(&sealed.key_id), "{holder:?}");
        }
        authority(&cluster, &key);
        // The state has more volumes than this list: also some of the boot disks.
        for volume in listed(&release, "volume") {
            let uid = volume["metadata"]["uid"].as_str().unwrap();
            assert!(cluster.volumes.values().any(|stored| stored.meta.uid.to_string() == uid), "volume {uid}");
        }
        for (kinds, count) in [
            (&["vm"][..], cluster.vms.len()),
            (&["host"], cluster.hosts.len()),
            (&["network"], cluster.networks.len()),
            (&["project"], cluster.projects.len()),
            (&["snapshot", "backup"], cluster.storage.snapshots.len()),
            (&["job"], cluster.storage.jobs.len()),
            (&["policy", "lb", "address", "shared-address", "address-pool"], cluster.network_objects.len()),
        ] {
            let objects: Vec<_> = kinds.iter().flat_map(|kind| listed(&release, kind)).collect();
            let uids: BTreeSet<_> = objects.iter().map(|object| object["metadata"]["uid"].as_str().unwrap()).collect();
            assert_eq!(uids.len(), count, "{kinds:?} of release {}: {uids:?}", release.version);
        }
    }
}
