//! Runs the commands and manifests that the web console shows for its forms, and compares what they send with the request.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::network_object_spec::Kind;
use berth_view::equivalent::{Equivalent, describe};
use berth_view::spec::{BudgetSpec, MigrationOptions};
use clap::Parser as _;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Code, Request, Response};

use crate::args::Args;
use crate::client::testing::{new_authority, start_catch_all};
use crate::printer::Printer;
use crate::released::{RawCodec, write_config};

/// Text that a shell, YAML or an option parser could take for something else.
const AWKWARD: &str = "it's \"$(id)\": #1 <b>, yes";
/// The content of every file that a command names.
const FILE_TEXT: &str = "#cloud-config\nhostname: 'a: b'\n\n";

const UID: &str = "571d8b9mth825pwy7b17";

/// A message with these fields, each converted to its type.
macro_rules! message {
    ($type:ident { $($field:ident: $value:expr),* $(,)? }) => {{
        #[allow(clippy::needless_update, clippy::useless_conversion, reason = "the same for all messages")]
        let message = v1::$type { $($field: $value.into(),)* ..Default::default() };
        message
    }};
}

fn texts<const N: usize>(texts: [&str; N]) -> Vec<String> {
    texts.map(Into::into).into()
}

fn labels() -> BTreeMap<String, String> {
    BTreeMap::from([("app".into(), "web".into()), ("on".into(), "no".into()), ("version".into(), "1.10".into())])
}

/// What a controller answers to the reads before a change. `exists` says whether it has the object.
fn answer(method: &str, exists: bool) -> Result<Vec<u8>, tonic::Status> {
    let meta = message!(Meta { name: "a", project: "shop" });
    Ok(match method {
        "GetClusterMobility" => {
            message!(ClusterMobilityAnswer { spec: v1::ClusterMobilitySpec::default() }).encode_to_vec()
        }
        "GetStatus" => v1::ClusterStatus { cluster_version: 4, ..Default::default() }.encode_to_vec(),
        _ if !exists && method.starts_with("Get") => return Err(to_status(Code::NotFound, "BE-2002", "none", None)),
        "GetVm" => message!(VmAnswer { vm: message!(Vm { meta: meta }) }).encode_to_vec(),
        "GetVolume" => message!(VolumeAnswer { volume: message!(Volume { meta: meta }) }).encode_to_vec(),
        "GetSnapshot" => message!(SnapshotAnswer { snapshot: message!(Snapshot { meta: meta }) }).encode_to_vec(),
        "GetNetwork" => message!(NetworkAnswer { network: message!(Network { meta: meta }) }).encode_to_vec(),
        "GetHost" => message!(HostAnswer { host: message!(Host { meta: meta }) }).encode_to_vec(),
        "GetPool" => message!(PoolAnswer { pool: message!(StoragePool { meta: meta }) }).encode_to_vec(),
        "GetMigration" => {
            let migration = message!(Migration { meta: v1::Meta { uid: UID.into(), ..meta } });
            message!(MigrationAnswer { migration: migration }).encode_to_vec()
        }
        "GetDisruptionBudget" => {
            message!(DisruptionBudgetAnswer { budget: message!(DisruptionBudget { meta: meta }) }).encode_to_vec()
        }
        "ListEtcdBackups" => {
            let backups = vec![v1::EtcdBackup { saved_at_ms: 60_000, ..Default::default() }];
            v1::ListEtcdBackupsResponse { backups, revision: 1 }.encode_to_vec()
        }
        "PlanDrain" => message!(PlanDrainResponse { plan: v1::DrainPlan::default() }).encode_to_vec(),
        _ => Vec::new(),
    })
}

/// Runs `berth` until it calls `method`, and returns that request without its ID.
async fn sent_by<R: Message + Default>(method: &'static str, arguments: Vec<String>, file_text: &str) -> R {
    let (sent, exists) = (Arc::new(Mutex::new(None)), arguments[0] != "apply");
    let recorded = Arc::clone(&sent);
    let service = tower::service_fn(move |call: http::Request<Body>| {
        let (called, sent) = (call.uri().path().rsplit('/').next().unwrap().to_owned(), Arc::clone(&sent));
        let respond = tower::service_fn(move |request: Request<Vec<u8>>| {
            let answer = if called == method {
                *sent.lock().unwrap() = Some(request.into_inner());
                Err(to_status(Code::InvalidArgument, "BE-1007", "recorded", None))
            } else {
                answer(&called, exists)
            };
            std::future::ready(answer.map(Response::new))
        });
        async move { Ok::<_, Infallible>(tonic::server::Grpc::new(RawCodec).unary(respond, call).await) }
    });
    let (dir, authority) = (tempfile::tempdir().unwrap(), new_authority());
    write_config(dir.path(), &authority, &start_catch_all(&authority, |_| service).await);
    let [config, file] = ["config.yaml", "file"].map(|name| dir.path().join(name).to_str().unwrap().to_owned());
    std::fs::write(&file, file_text).unwrap();
    let is_file = |word: &str| ["FILE", "user-data.yaml"].contains(&word);
    let words = arguments.iter().map(|word| if is_file(word) { file.as_str() } else { word });
    let confirmation = (method == "DeleteGuestCluster").then_some("--yes");
    let args = Args::try_parse_from(["berth", "--config", &config].into_iter().chain(words).chain(confirmation));
    let args = args.unwrap_or_else(|error| panic!("{arguments:?}: {error}"));
    let (mut printer, _, stderr) = Printer::to_memory();
    let result = Box::pin(super::run(args, &mut printer)).await;
    let bytes = recorded.lock().unwrap().take();
    let bytes = bytes.unwrap_or_else(|| panic!("{arguments:?} did not call {method}: {result:?} {}", stderr.text()));
    // `write` is the first field of the requests that have it, and shorter than 128 bytes.
    let start = if bytes[0] == 0x0a && !["SwitchPower", "GetKubeconfig", "RecallHost"].contains(&method) {
        2 + usize::from(bytes[1])
    } else {
        0
    };
    R::decode(&bytes[start..]).unwrap()
}

fn equivalent(method: &str, request: &impl Message) -> Equivalent {
    describe(method, &request.encode_to_vec()).unwrap()
}

async fn check_command<R: Message + Default + PartialEq + std::fmt::Debug>(method: &'static str, request: &R) {
    let arguments = equivalent(method, request).arguments().unwrap_or_else(|| panic!("no command for {request:?}"));
    assert_eq!(sent_by::<R>(method, arguments.clone(), FILE_TEXT).await, *request, "{arguments:?}");
}

async fn check_manifest<R: Message + Default + PartialEq + std::fmt::Debug>(method: &'static str, request: &R) {
    let manifest = equivalent(method, request).manifest.unwrap_or_else(|| panic!("no manifest for {request:?}"));
    assert_eq!(sent_by::<R>(method, texts(["apply", "-f", "FILE"]), &manifest).await, *request, "{manifest}");
}

/// Each line is a method, with `+ manifest` if it has one, and the fields of its request.
macro_rules! check {
    ($($method:literal $(+ $manifest:ident)? $type:ident $fields:tt;)*) => {$(
        let request = message!($type $fields);
        Box::pin(check_command($method, &request)).await;
        $(let $manifest = Box::pin(check_manifest($method, &request)); $manifest.await;)?
    )*};
}

fn vm_with_every_option() -> v1::VmSpec {
    let manifest = "apiVersion: berth/v1\nkind: VirtualMachine\nmetadata: { name: a }\nspec:
      image: debian\n      cpus: 2\n      memory: 1536MiB\n      diskSize: 20GiB\n      performance: standard
      preference: linux\n      runStrategy: RerunOnFailure\n      graceSeconds: 90\n      cpuModel: host
      machineType: q35\n      evictionStrategy: migrate-or-pause\n      protection: 'on'
      tuning: { pages: 2MiB, smt: isolate, numa: single, dedicatedEmulator: false, dedicatedIothreads: 1, cpuShape: sockets, maxCpus: 4, maxMemory: 8GiB }
      guest: { system: windows, firmware: secure-boot, tpm: true, seed: config-drive, media: [drivers, ''], hardware: { bootOrder: [cd1, disk], generationId: true, nicModel: e1000e } }
      devices: [{ kind: '10de:2204', count: 2 }]
      nics: [{ network: lan, mac: '52:54:00:00:00:01', ip: 10.0.0.9 }, { network: default, prefixes: [10.9.0.0/24] }]
      dns: { policy: own, servers: [10.0.0.1], search: [example.org] }
      migration: { maxDowntimeMs: 250, onStall: pause, autoConverge: false, compression: true }
      rules:
        hosts: ['gpu,zone in (a,b)']\n        hostWishes: [{ weight: 80, hosts: ssd }]\n        hostGroup: prod
        tolerations: [{ key: gpu, value: a100, effect: NoSchedule }, {}]\n        priority: -3
        affinity: [{ vms: app=db, domain: zone }, { anti: true, vms: app=web, domain: host, preferredWeight: 5 }]
        spread: [{ vms: app=web, domain: rack, maxSkew: 2, whenUnsatisfiable: ScheduleAnyway }]\n";
    let spec = crate::read_manifest("vm.yaml", manifest).unwrap().remove(0).spec.unwrap();
    v1::VmSpec { user_data: Some(FILE_TEXT.into()), ..spec }
}

#[tokio::test]
async fn forms_of_vms_do_what_their_requests_do() {
    let annotations = BTreeMap::from([("note".to_owned(), AWKWARD.to_owned())]);
    let boot_disk = message!(BootDiskOptions { storage_class: "fast", keep: true });
    let without_nics = message!(VmSpec { image: "tiny", instance_type: "standard-2", nics: v1::Nics::default() });
    let disk = message!(Disk { name: "data", bus: v1::DiskBus::Scsi, read_only: true, serial: "s1" });
    let nic = message!(NicSpec {
        network: "lan",
        mac: "52:54:00:00:00:01",
        v4: "10.0.0.9",
        prefixes: texts(["10.9.0.0/24"])
    });
    let larger = message!(VmSpec { cpus: 4, memory_bytes: 8 << 30 });
    check! {
        "CreateVm" + manifest CreateVmRequest {
            project: "shop", name: "a", labels: labels(), annotations: annotations, spec: vm_with_every_option(),
            boot_disk: boot_disk,
        };
        "CreateVm" + manifest CreateVmRequest { project: "default", name: "123", spec: without_nics };
        "UpdateVm" UpdateVmRequest { project: "shop", name: "a", spec: larger, fields: texts(["cpus", "memory_bytes"]) };
        "UpdateVm" UpdateVmRequest { project: "shop", name: "a", spec: v1::VmSpec::default(), fields: texts(["rules.spread"]) };
        "UpdateLabels" UpdateLabelsRequest { project: "shop", name: "a", set: labels(), remove: texts(["old"]) };
        "RenameVm" RenameVmRequest { project: "shop", name: "a", new_name: "b" };
        "CloneVm" CloneVmRequest { project: "shop", name: "b", from_vm: "a", storage_class: "fast", labels: labels() };
        "CloneVm" CloneVmRequest { project: "shop", name: "b", from_snapshot: "a", run_strategy: v1::RunStrategy::Halted };
        "StartVm" StartVmRequest { project: "shop", name: "a" };
        "StopVm" StopVmRequest { project: "shop", name: "a", force: true };
        "RestartVm" RestartVmRequest { project: "shop", name: "a", force: true };
        "ResetVm" ResetVmRequest { project: "shop", name: "a" };
        "PauseVm" PauseVmRequest { project: "shop", name: "a" };
        "ResumeVm" ResumeVmRequest { project: "shop", name: "a" };
        "DeleteVm" DeleteVmRequest { project: "shop", name: "a" };
        "MoveVm" MoveVmRequest { project: "shop", name: "a", host: "h2" };
        "MigrateVm" MigrateVmRequest { project: "shop", name: "a", host: "h2", method: v1::MigrationMethod::Paused, priority: -1 };
        "AttachDisk" AttachDiskRequest { project: "shop", name: "a", disk: disk };
        "DetachDisk" DetachDiskRequest { project: "shop", name: "a", volume: "data" };
        "AttachNic" AttachNicRequest { project: "shop", name: "a", nic: nic };
        "DetachNic" DetachNicRequest { project: "shop", name: "a", mac: "52:54:00:00:00:01" };
    }
}

#[tokio::test]
async fn forms_of_hosts_do_what_their_requests_do() {
    let taint = message!(Taint { key: "gpu", value: "a100", effect: v1::TaintEffect::NoSchedule });
    check! {
        "UpdateHost" UpdateHostRequest { name: "h1", cordoned: true };
        "UpdateHost" UpdateHostRequest {
            name: "h1", zone: "a".to_owned(), rack: String::new(), set_labels: labels(), remove_labels: texts(["old"]),
            add_groups: texts(["prod"]), remove_groups: texts(["test"]), set_taints: [taint],
            remove_taints: [message!(TaintKey { key: "old" })], cpu_overcommit_percent: 405, memory_overcommit_percent: 150,
        };
        "InitCeph" InitCephRequest {
            hosts: ["h1", "h2", "h3"].map(String::from),
            spec: v1::CephSpec { pool: "fast".into(), failure_domain: "rack".into(), network: "10.0.1.0/24".into(), replication_network: "10.0.2.0/24".into(), disk_memory_bytes: Some(1 << 31) }
        };
        "AddCephMonitor" AddCephMonitorRequest { host: "h1" };
        "AddCephDisk" AddCephDiskRequest { host: "h1", device: "/dev/sdb", erase: "/dev/sdb" };
        "RemoveCephDisk" RemoveCephDiskRequest { host: "h1", disk: "osd.3" };
        "StartDrain" StartDrainRequest { host: "h1", deadline_ms: 1_800_000 };
        "CancelDrain" CancelDrainRequest { host: "h1" };
        "SteerRollout" SteerRolloutRequest { action: v1::RolloutAction::Resume, skip: texts(["h1"]), now: true };
        "ConfigureUpdates" ConfigureUpdatesRequest {
            settings: message!(UpdateSettings { window: String::new(), automatic: false, machine_timeout_ms: 60_000 }),
        };
        "SetBmc" SetBmcRequest { host: "h1", url: "https://bmc.example", secret: "shop/bmc" };
        "UpdateFailoverSettings" UpdateFailoverSettingsRequest {
            mode: v1::FailoverMode::Bmc, lease_ms: 45_000, max_fenced: 0, reserve: message!(CapacityReserve { rack: true }),
        };
        "UpdateFailoverSettings" UpdateFailoverSettingsRequest { lease_ms: 45_000 };
        "UpdateFailoverSettings" UpdateFailoverSettingsRequest { mode: v1::FailoverMode::Off };
        "SuspendFailover" SuspendFailoverRequest { duration_ms: 86_400_000_u64 };
        "ResumeFailover" ResumeFailoverRequest {};
        "BeginShutdown" BeginShutdownRequest { within_ms: 60_000_u64, is_for_guests_only: true };
        "RecallHost" RecallHostRequest { host: "h1" };
        "ConfirmDead" ConfirmDeadRequest { name: "h1", name_again: "h1" };
        "RemoveHost" RemoveHostRequest { name: "h1", never_returns: true };
        "AdoptOrphan" AdoptOrphanRequest { host: "h1", vm: UID };
        "RemoveOrphan" RemoveOrphanRequest { host: "h1", vm: UID };
        "RemoveBmc" RemoveBmcRequest { host: "h1" };
        "SwitchPower" SwitchPowerRequest { host: "h1", action: v1::PowerAction::Reset };
    }
}

#[tokio::test]
async fn forms_of_migrations_do_what_their_requests_do() {
    let budget = |text: &str| serde_json::from_str::<BudgetSpec>(text).unwrap().into_wire().unwrap();
    let defaults = r#"{"maxDowntimeMs": 250, "bandwidth": "500MiB", "streams": 4, "compression": false}"#;
    let settings = v1::ClusterMobilitySpec {
        max_per_cluster: 8,
        max_per_host: 2,
        defaults: Some(serde_json::from_str::<MigrationOptions>(defaults).unwrap().into()),
        rebalance: v1::RebalanceMode::Automatic.into(),
        busy_cpu_percent: Some(80),
        migrate_external_after_ms: Some(300_000),
    };
    check! {
        "CancelMigration" CancelMigrationRequest { project: "shop", name: UID };
        "UpdateClusterMobility" UpdateClusterMobilityRequest { spec: settings };
        "Rebalance" RebalanceRequest {};
        "CreateDisruptionBudget" + manifest PutDisruptionBudgetRequest {
            project: "shop", name: "a", spec: budget(r#"{"vms": "*", "maxUnavailable": "25%"}"#),
        };
        "UpdateDisruptionBudget" PutDisruptionBudgetRequest {
            project: "shop", name: "a", spec: budget(r#"{"vms": "app=web", "minAvailable": 2}"#),
        };
        "DeleteDisruptionBudget" DeleteDisruptionBudgetRequest { project: "shop", name: "a" };
    }
}

#[tokio::test]
async fn forms_of_guest_clusters_do_what_their_requests_do() {
    let pool =
        message!(NodePool { count: 3_u32, cpus: 2_u32, memory_bytes: 4_u64 << 30, disk_size_bytes: 20_u64 << 30 });
    let workers = [
        v1::NodePool { name: "workers".into(), storage_class: "fast".into(), ..pool.clone() },
        message!(NodePool { name: "idle", instance_type: "standard-2", performance: v1::Performance::Density }),
    ];
    let spec = message!(GuestClusterSpec {
        image: "node",
        control_plane: pool,
        workers: workers,
        pod_subnet: "10.244.0.0/16",
        dns_servers: texts(["10.0.0.1"]),
        cloud_controller: false,
        storage_classes: texts(["fast", "slow"]),
        node_exporter: true,
        replace_after_ms: 90_000_u64,
    });
    check! {
        "CreateGuestCluster" + manifest PutGuestClusterRequest { project: "shop", name: "a", labels: labels(), spec: spec };
        "ScaleGuestCluster" ScaleGuestClusterRequest { project: "shop", name: "a", pool: "control-plane", count: 3_u32 };
        "ScaleGuestCluster" ScaleGuestClusterRequest { project: "shop", name: "a", pool: "large", count: 0_u32 };
        "UpgradeGuestCluster" UpgradeGuestClusterRequest { project: "shop", name: "a", image: "next" };
        "BackUpGuestCluster" BackUpGuestClusterRequest { project: "shop", name: "a" };
        "RestoreGuestCluster" RestoreGuestClusterRequest { project: "shop", name: "a", pool: "vault", saved_at_ms: 60_000_u64 };
        "RevokeGuestCredentials" RevokeGuestCredentialsRequest { project: "shop", name: "a", all_holders: true, addon_token: true };
        "DeleteGuestCluster" DeleteGuestClusterRequest { project: "shop", name: "a" };
        "GetKubeconfig" GetKubeconfigRequest { project: "shop", name: "a", valid_for_ms: 7 * 86_400_000_u64 };
    }
}

#[tokio::test]
async fn forms_of_storage_do_what_their_requests_do() {
    let urls = texts(["https://files.example/a.qcow2?x=1&y=2", "https://mirror.example/a.qcow2"]);
    let volume = message!(VolumeSpec {
        size_bytes: 20_u64 << 30,
        image: "debian",
        iops_limit: 500,
        bandwidth_limit_bytes: 1 << 20
    });
    let pool =
        message!(StoragePoolSpec { kind: "shared-directory", location: "/mnt/my nfs", overcommit_percent: 150_u32 });
    let class = message!(StorageClassSpec { pool: "nfs", is_default: true, max_size_bytes: 1 << 40, iops_limit: 9 });
    check! {
        "ImportImage" + manifest ImportImageRequest {
            name: "a", urls: urls, checksum: format!("sha256:{}", "ab".repeat(32)), secret: "shop/key", labels: labels(),
        };
        "ImportImage" + manifest ImportImageRequest { name: "a", registry: "r.example/a", private_project: "shop", keep: true };
        "DeleteImage" DeleteImageRequest { name: "a" };
        "CreateVolume" + manifest CreateVolumeRequest {
            project: "shop", name: "a", spec: volume, storage_class: "fast", labels: labels(),
        };
        "CreateVolume" CreateVolumeRequest {
            project: "shop", name: "a", spec: v1::VolumeSpec::default(), from_snapshot: "monday", from_volume: "vm/web",
        };
        "UpdateVolume" UpdateVolumeRequest { project: "shop", name: "a", size_bytes: 3 << 30 };
        "UpdateVolume" UpdateVolumeRequest { project: "shop", name: "a", iops_limit: 0, bandwidth_limit_bytes: 0 };
        "MoveVolume" MoveVolumeRequest { project: "shop", name: "a", storage_class: "fast", host: "h2" };
        "ProtectVolume" ProtectVolumeRequest { project: "shop", name: "a", delete_protected: true };
        "DeleteVolume" DeleteVolumeRequest { project: "shop", name: "a" };
        "CreateSnapshot" CreateSnapshotRequest { project: "shop", name: "a", vm: "web", freeze_ms: 0, labels: labels() };
        "CreateSnapshot" CreateSnapshotRequest { project: "shop", name: "a", volume: "data", backup: true, pool: "vault" };
        "VerifyBackup" VerifyBackupRequest { project: "shop", name: "a" };
        "RestoreSnapshot" RestoreSnapshotRequest { project: "shop", name: "a" };
        "DeleteSnapshot" DeleteSnapshotRequest { project: "shop", name: "a" };
        "CreatePool" + manifest CreatePoolRequest { name: "nfs", spec: pool };
        "UpdatePool" UpdatePoolRequest { name: "san", overcommit_percent: 120, add_devices: texts(["wwn-1"]), witness_lun: String::new() };
        "UpdatePool" UpdatePoolRequest { name: "vault", take_over: true };
        "DeletePool" DeletePoolRequest { name: "a" };
        "CreateStorageClass" + manifest CreateStorageClassRequest { name: "fast", spec: class };
        "UpdateStorageClass" UpdateStorageClassRequest { name: "a", is_default: false };
        "DeleteStorageClass" DeleteStorageClassRequest { name: "a" };
        "CancelJob" CancelJobRequest { project: "shop", name: "a" };
    }
}

#[tokio::test]
async fn forms_of_networks_do_what_their_requests_do() {
    let dns = message!(DnsConfig { upstreams: texts(["10.0.0.1"]), search: texts(["example.org"]) });
    let network = message!(NetworkSpec { v4: "10.20.0.0/16", dns: dns.clone(), mtu: 1400_u32, encrypted: true });
    let spec = |kind| v1::NetworkObjectSpec { kind: Some(kind) };
    let peers = [
        message!(PolicyPeer { vms: "app=web" }),
        message!(PolicyPeer { cidr: "10.0.0.0/8", except: texts(["10.1.0.0/16"]) }),
    ];
    let rule = message!(PolicyRule {
        peers: peers,
        ports: [message!(PortRange { protocol: "udp", first: 53_u32, last: 54_u32 })]
    });
    let policy = message!(NetworkPolicySpec {
        vms: "app=db",
        ingress: message!(PolicyRules { rules: [rule] }),
        egress: v1::PolicyRules::default()
    });
    let address = message!(AddressRequest { pool: "public" });
    let balancer = message!(LoadBalancerSpec {
        network: "lan",
        address: address.clone(),
        vms: "app=web",
        endpoints: texts(["10.20.0.9"]),
        preserves_clients: true,
        ports: [message!(BalancedPort { protocol: "tcp", port: 80_u32, target_port: 8080_u32 })],
        health_check: message!(HealthCheck { port: 8081_u32, http_path: "/up" }),
    });
    let external = message!(ExternalAddressSpec { network: "lan", address: address, vm: "web" });
    check! {
        "CreateNetwork" + manifest CreateNetworkRequest { project: "shop", name: "a", spec: network, labels: labels() };
        "UpdateNetwork" UpdateNetworkRequest { project: "shop", name: "a", spec: message!(NetworkSpec { dns: dns }), set_labels: labels() };
        "DeleteNetwork" DeleteNetworkRequest { project: "shop", name: "a" };
        "CreateNetworkObject" + manifest PutNetworkObjectRequest { project: "shop", name: "a", spec: spec(Kind::Policy(policy)) };
        "CreateNetworkObject" + manifest PutNetworkObjectRequest {
            project: "shop", name: "a", spec: spec(Kind::LoadBalancer(balancer)), labels: labels(),
        };
        "CreateNetworkObject" + manifest PutNetworkObjectRequest { project: "shop", name: "a", spec: spec(Kind::ExternalAddress(external)) };
        "DeleteNetworkObject" DeleteNetworkObjectRequest { project: "shop", name: "a", kind: v1::NetworkObjectKind::LoadBalancer };
    }
    let pool = message!(AddressPoolSpec {
        ranges: texts(["192.0.2.10-192.0.2.20"]),
        interface: "eth1",
        projects: texts(["shop"])
    });
    let request =
        message!(PutNetworkObjectRequest { project: "default", name: "a", spec: spec(Kind::AddressPool(pool)) });
    check_command("CreateNetworkObject", &request).await;
}

#[tokio::test]
async fn forms_of_access_do_what_their_requests_do() {
    let quota = BTreeMap::from([("vms".to_owned(), 10_u64), ("memory".to_owned(), 64 << 30)]);
    let grants = [message!(Grant { role: "cluster-viewer" }), message!(Grant { role: "operator", project: "shop" })];
    check! {
        "CreateProject" + manifest CreateProjectRequest { name: "shop", quota: quota.clone(), labels: labels() };
        "UpdateProject" UpdateProjectRequest { name: "shop", set_quota: quota, remove_quota: texts(["cpus"]), remove_labels: texts(["old"]) };
        "DeleteProject" DeleteProjectRequest { name: "shop" };
        "CreateAccount" + manifest CreateAccountRequest { name: "a", grants: grants.clone(), labels: labels() };
        "UpdateAccount" UpdateAccountRequest { name: "a", give: &grants[..1], take: &grants[1..] };
        "DeleteAccount" DeleteAccountRequest { name: "a" };
        "CreateRole" + manifest CreateRoleRequest { name: "a", rights: texts(["vm.power", "vm.read"]) };
        "UpdateRole" UpdateRoleRequest { name: "a", rights: texts(["vm.*"]) };
        "DeleteRole" DeleteRoleRequest { name: "a" };
        "CreateSecret" CreateSecretRequest { project: "shop", name: "a", data: FILE_TEXT };
        "UpdateSecret" UpdateSecretRequest { project: "shop", name: "a", data: FILE_TEXT };
        "DeleteSecret" DeleteSecretRequest { project: "shop", name: "a" };
        "DeleteToken" DeleteTokenRequest { name: "a" };
        "EndSession" EndSessionRequest { name: "a" };
    }
}

#[test]
fn request_that_says_more_than_a_command_can_has_none() {
    let spec = message!(VmSpec { image: "tiny", disks: [message!(Disk { name: "data", read_only: true })] });
    let create = equivalent("CreateVm", &message!(CreateVmRequest { name: "a", spec: spec }));
    assert!(create.command_text().is_empty() && create.manifest.unwrap().contains("readOnly: true"));
    // No option gives an eviction strategy back to the cluster.
    let (spec, fields) = (message!(VmSpec { grace_ms: 1000_u64 }), texts(["grace_ms", "mobility.eviction"]));
    let update = message!(UpdateVmRequest { name: "a", spec: spec, fields: fields });
    assert_eq!(equivalent("UpdateVm", &update), Equivalent::default());
    let both = message!(UpdateHostRequest { name: "h1", cordoned: true, zone: "a".to_owned() });
    assert_eq!(equivalent("UpdateHost", &both), Equivalent::default());
    assert_eq!(equivalent("NoSuchMethod", &both), Equivalent::default());
    describe("UpdateHost", &[0xff]).unwrap_err();
}
