//! Names of a controller's metrics.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use berth_control::admit::{GuestClusterRequest, NodePoolRequest, Target};
use berth_control::in_memory::TestController;
use berth_control::metrics::MobilityMetrics;
use berth_control::{Caller, Publisher};
use berth_model::host::Inventory;
use berth_model::mobility::MigrationState;
use berth_model::network::NetworkObjectSpec;
use berth_model::testing::{MachineShape, operator_actor, vm_spec};
use berth_model::{Bytes, Millis};
use berth_pki::{Authority, Identity, Role, SealingKey, Validity};
use berth_raft::Member;
use berth_state::mobility::MigrationCommand;
use berth_state::testing::World;
use berth_state::testing::ceph::{added, note_disk};
use berth_state::testing::drain::start_drain;
use berth_state::testing::network::{create_object, pool};
use berth_state::testing::storage::{daily_schedule, put_schedule};

use super::*;
use crate::connector::TlsConnector;
use crate::consensus::RaftConsensus;
use crate::divergence::Halt;
use crate::environment::SystemEnvironment;
use crate::sealing::SealingKeyFile;
use crate::state_machine::ClusterStateMachine;

/// A migration that copies, one that is done, one that was aborted, and a drain of their host.
fn busy_metrics() -> Metrics {
    let mut world = World::with_migrating_hosts();
    let [copying, done, aborted] = [1, 2, 3].map(|number| world.add_running_vm(number, vm_spec(1, Bytes::mib(64)), 1));
    world.migrate(copying, (1, 2), MigrationState::Copying);
    world.migrate(done, (1, 2), MigrationState::Done);
    let migration = world.queue_migration(aborted);
    world.apply_ok(MigrationCommand::Abort { migration, reason: "it was cancelled".into() }.into());
    world.apply_ok(start_drain(1));
    let mut values = MobilityMetrics::of(&world.cluster, world.now);
    for (migration, _) in &mut values.migrations {
        let figures = &mut Arc::make_mut(migration).figures;
        (figures.memory_sent, figures.disk_total, figures.disk_remaining) = (Bytes(700), Bytes(50), Bytes(20));
        figures.downtime = Some(Millis(250));
    }
    let metrics = Metrics::new("berth-controller");
    let collector = mobility::MobilityCollector(move || values.clone());
    metrics.register(|registry| registry.register_collector(Box::new(collector)));
    metrics
}

#[test]
fn migrations_and_drains_have_values() {
    let text = busy_metrics().text();
    for (start, end) in [
        ("kubevirt_vmi_migrations_in_running_phase", " 1"),
        ("kubevirt_vmi_migrations_in_pending_phase", " 0"),
        (r#"kubevirt_vmi_migration_data_processed_bytes{node="h1",namespace="default",name="vm-1"}"#, " 730"),
        (r#"kubevirt_vmi_migration_succeeded{vmi="vm-2","#, " 1"),
        (r#"kubevirt_vmi_migration_failed{vmi="vm-3","#, " 1"),
        (r#"berth_migration_downtime_seconds{vmi="vm-2","#, " 0.25"),
        (r#"berth_drain_remaining_vms{node="h1",state="Running"}"#, " 2"),
        (r#"berth_drain_waits_for_ceph{node="h1",state="Running"}"#, " 0"),
    ] {
        assert!(text.lines().any(|line| line.starts_with(start) && line.ends_with(end)), "{start}{end} in\n{text}");
    }
}

/// A schedule that has saved nothing yet.
fn backup_metrics() -> Metrics {
    let mut world = World::with_pools();
    world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    world.apply_ok(put_schedule(daily_schedule()));
    let (control, metrics) = (TestController::new(&world.cluster, |_, _| {}).control, Metrics::new("berth-controller"));
    metrics.register(|registry| registry.register_collector(Box::new(backups::BackupCollector(control))));
    metrics
}

#[tokio::test]
async fn schedule_without_backups_is_overdue() {
    let text = backup_metrics().text();
    for name in ["berth_backup_overdue_vms", "berth_backup_state_overdue"] {
        assert!(text.contains(&format!(r#"{name}{{pool="vault",schedule="nightly"}} 1"#)), "{text}");
    }
}

/// Ceph with a disk on its second host that is not up.
fn ceph_metrics() -> Metrics {
    let mut world = World::with_ceph();
    world.apply_ok(note_disk(2, 9, added(9)));
    let (control, metrics) = (TestController::new(&world.cluster, |_, _| {}).control, Metrics::new("berth-controller"));
    metrics.register(|registry| registry.register_collector(Box::new(ceph::CephCollector(control))));
    metrics
}

#[tokio::test]
async fn disk_of_ceph_that_is_down_is_counted() {
    let text = ceph_metrics().text();
    for expected in [r#"berth_ceph_daemons_down{node="h1"} 0"#, r#"berth_ceph_daemons_down{node="h2"} 1"#] {
        assert!(text.contains(expected), "{expected} in\n{text}");
    }
}

/// A guest cluster with two workers, before it has any VM.
async fn guest_cluster_metrics() -> Metrics {
    let (mut world, mut inventory) = (World::new(), MachineShape::with_cores(16).inventory());
    inventory.versions.push(Inventory::daemon_version("0.3.0"));
    world.add_host(1, inventory);
    world.apply_ok(create_object("outside", NetworkObjectSpec::AddressPool(pool("192.0.2.10-192.0.2.11"))));
    let control = TestController::new(&world.cluster, |_, _| {}).control;
    let nodes = |count| NodePoolRequest { count, memory: Some(Bytes::mib(1536).0), ..NodePoolRequest::default() };
    let request = GuestClusterRequest {
        image: "tiny".into(),
        control_plane: nodes(1),
        workers: vec![nodes(2)],
        ..GuestClusterRequest::default()
    };
    let caller = Caller { actor: operator_actor(), request: None };
    control.create_guest_cluster(&caller, &Target::named("", "prod"), &request).await.unwrap();
    let metrics = Metrics::new("berth-controller");
    metrics.register(|registry| registry.register_collector(Box::new(guest_clusters::GuestClusterCollector(control))));
    metrics
}

#[tokio::test]
async fn guest_clusters_have_values() {
    let text = guest_cluster_metrics().await.text();
    for expected in [
        r#"berth_guest_cluster_phase{namespace="default",name="prod",phase="Creating"} 1"#,
        r#"berth_guest_cluster_requested_nodes{namespace="default",name="prod",pool="workers"} 2"#,
        r#"berth_guest_cluster_ready_nodes{namespace="default",name="prod",pool="control-plane"} 0"#,
    ] {
        assert!(text.lines().any(|line| line == expected), "{expected} in\n{text}");
    }
}

/// Dashboards, alerts and people depend on these names, so a changed name is incompatible and belongs in the changelog.
#[tokio::test(flavor = "multi_thread")]
async fn metric_names_match_list() {
    let dir = tempfile::tempdir().unwrap();
    let now = SystemTime::now();
    let authority = Authority::generate("lab", Validity::for_days(now, 2)).unwrap();
    let identity = Identity::new("lab", Role::Controller, "c1").unwrap();
    let issued = authority.issue(&identity, &[], Validity::for_days(now, 1)).unwrap();
    let credentials = Credentials::from_issued(&issued).unwrap();
    let (publisher, views) = Publisher::new();
    let halt = Halt::new();
    let member = Member { id: 1, name: "c1".into(), raft_addr: "127.0.0.1:1".into(), ..Member::default() };
    let links = Arc::new(TlsConnector(credentials.clone()));
    let options = berth_raft::Options::new(1, dir.path(), vec![member], links);
    let metrics = Metrics::new("berth-controller");
    let commands = metrics.register(register_applied_commands);
    let machine_halt = halt.clone();
    let machine = move || {
        ClusterStateMachine::new(publisher.clone(), machine_halt.clone()).with_command_counter(commands.clone())
    };
    let (log, _service) = berth_raft::open_supervised(options, machine).await.unwrap();
    let path = dir.path().join("sealing.key");
    SealingKey::generate().unwrap().save(&path).unwrap();
    let sealing = SealingKeyFile::load(path, views.cluster.clone()).unwrap();
    let control = Control::new(
        Arc::new(RaftConsensus::new(log.clone(), halt, views.cluster.clone())),
        Arc::new(SystemEnvironment),
        Arc::new(sealing),
        views,
    );
    register(&metrics, &log, &control, &credentials);
    register_web(&metrics, &control, None);
    register_problems(&metrics, Arc::default);
    super::register_identities(&metrics, &control, crate::expiry::MemberCertificates::new(credentials, None));
    let (api, took) = (metrics.register(ApiMetrics::new), Duration::from_millis(1));
    api.record_request("VmService/GetVm", tonic::Code::Ok, took);
    api.record_kube_request(berth_kube::RequestKind { verb: "get", resource: "nodes", subresource: "" }, 200, took);
    let (mut names, listed) =
        (metrics.describe_metrics(), include_str!("../../../packaging/monitoring/metrics/controller.txt"));
    log.shutdown().await;
    // This member is alone, so the label of its peers does not appear; a test of berth-raft covers it.
    for metric in ["raft_peer_lag_entries gauge", "raft_peer_silent_milliseconds gauge"] {
        names = names.replace(metric, &format!("{metric} peer"));
    }
    names = names.replace("bgp_sessions_down gauge", "bgp_sessions_down gauge peer");
    names = names.replace("pool_health gauge", "pool_health gauge pool");
    names = names.replace("pool_missing_images gauge", "pool_missing_images gauge pool");
    // Nor do the labels of migrations, drains, backups and guest clusters.
    let with_labels = [busy_metrics(), backup_metrics(), ceph_metrics(), guest_cluster_metrics().await]
        .map(|metrics| metrics.describe_metrics());
    for labelled in with_labels.concat().lines() {
        let without_labels: Vec<&str> = labelled.split(' ').take(2).collect();
        names = names.replace(&format!("{}\n", without_labels.join(" ")), &format!("{labelled}\n"));
    }
    assert!(names == listed, "packaging/monitoring/metrics/controller.txt should be:\n{names}");
}
