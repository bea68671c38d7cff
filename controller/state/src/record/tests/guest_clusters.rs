//! Bytes of guest clusters and their commands.

use berth_model::guest_cluster::{
    AddonFile, Addons, EtcdBackup, EtcdBackupSpec, GuestCluster, GuestClusterSpec, GuestNetworking, GuestNode,
    GuestRequest, GuestRequests, KubeadmSettings, NodePool, NodeRange, NodeStage, NodeTemplate, ObservedBackups,
    ObservedGuestCluster, PodNetwork,
};
use berth_model::placement::Rules;
use berth_model::storage::Retention;
use berth_model::testing::{NOW, meta, name, operator_actor, vm_uid};
use berth_model::vm::Performance;
use berth_model::{Bytes, Generation, Millis};

use super::assert_golden;
use crate::guest_clusters::GuestClusterCommand;
use crate::history::{ObjectKind, StoredObject};
use crate::record::{decode_batch, encode_batch};
use crate::{Batch, Body, Command, Precondition};

const GOLDEN: &str = include_str!("../golden/cluster-3-guest-clusters.hex");

fn sample() -> GuestCluster {
    let template = NodeTemplate {
        instance_type: Some(name("u1-large")),
        cpus: 2,
        memory: Bytes::gib(8),
        performance: Performance::Standard,
        disk_size: Bytes::gib(20),
        storage_class: Some(name("fast")),
        rules: Rules { priority: 3, ..Rules::default() },
        labels: [("tier".into(), "gpu".into())].into(),
        taints: vec!["gpu=yes:NoExecute".parse().unwrap()],
        device: None,
    };
    let pool = |pool_name, count| NodePool { name: name(pool_name), count, template: template.clone(), range: None };
    let spec = GuestClusterSpec {
        image: name("kube-2"),
        control_plane: pool("control-plane", 3),
        workers: vec![pool("gpu", 5)],
        networking: GuestNetworking {
            node_subnet: "10.128.0.0/20".parse().unwrap(),
            pod_subnet: "10.112.0.0/16".parse().unwrap(),
            service_subnet: "10.96.0.0/16".parse().unwrap(),
            pod_network: PodNetwork::Own,
            dns_servers: vec!["192.0.2.53".parse().unwrap()],
            api_address: "192.0.2.10".parse().unwrap(),
        },
        addons: Addons {
            has_cloud_controller: true,
            storage_classes: vec![name("nfs")],
            has_node_exporter: false,
            images: [("csi-driver".into(), "registry.example/csi:1".into())].into(),
            files: vec![AddonFile { name: name("cni"), secret: name("prod-addon-1") }],
        },
        ssh_keys: vec!["ssh-ed25519 AAAA".into()],
        is_slow: true,
        replace_after: Millis::seconds(300),
        drain_timeout: Millis::seconds(600),
        kubeadm: KubeadmSettings::default(),
        etcd_backups: None,
    };
    let node = GuestNode {
        name: name("prod-gpu-x7k2m"),
        vm: vm_uid(2),
        pool: name("gpu"),
        image: name("kube-1"),
        template,
        pod_prefix: "10.112.1.0/24".parse().ok(),
        is_founder: false,
        is_outdated: true,
        created_at: NOW,
        stage: NodeStage::Draining,
        leaves_because: "it is old".into(),
        is_ready: true,
        version: "v1.34.3".into(),
        waits_for: "a pod stays".into(),
        has_failed: false,
        console: "login:".into(),
        settings: 0,
    };
    let observed = ObservedGuestCluster {
        generation: Generation(4),
        identity: "1234".into(),
        has_been_ready: true,
        api_problem: "it is off".into(),
        addons_applied_with: "kube-1".into(),
        addons_wait_for: "CoreDNS".into(),
        obstacle: "the quota".into(),
        is_settled: false,
        ..ObservedGuestCluster::default()
    };
    GuestCluster { nodes: vec![node], observed, ..GuestCluster::new(meta(vm_uid(5).0, "prod"), spec) }
}

fn encode_command(command: GuestClusterCommand, version: u32) -> (String, Vec<u8>) {
    let (label, body) = (command.name().to_owned(), Body::from(command));
    assert_eq!(body.required_cluster_version(), version);
    let batch = Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
    let bytes = encode_batch(&batch).unwrap();
    assert_eq!(decode_batch(&bytes).unwrap(), batch);
    (label, bytes)
}

fn encode_object(cluster: GuestCluster) -> (String, Vec<u8>) {
    let object = StoredObject::GuestCluster(Box::new(cluster));
    let bytes = object.clone().encode();
    assert_eq!(StoredObject::decode(ObjectKind::GuestCluster, &bytes).unwrap(), object);
    ("prod".into(), bytes)
}

#[test]
fn guest_clusters_golden_bytes() {
    let GuestCluster { meta, spec, nodes, observed, .. } = sample();
    let (project, name, labels, expect) =
        (|| meta.project.clone(), || meta.name.clone(), &meta.labels, Precondition::default());
    let mut written = Vec::new();
    for command in [
        GuestClusterCommand::Create {
            uid: meta.uid,
            project: project(),
            name: name(),
            labels: labels.clone(),
            spec: spec.clone(),
        },
        GuestClusterCommand::Update { project: project(), name: name(), labels: labels.clone(), spec, expect },
        GuestClusterCommand::Delete { project: project(), name: name(), expect },
        GuestClusterCommand::Note { project: project(), name: name(), nodes, observed, expect },
        GuestClusterCommand::Remove { project: project(), name: name(), expect },
    ] {
        written.push(encode_command(command, 3));
    }
    written.push(encode_object(sample()));
    assert_golden("cluster-3-guest-clusters.hex", GOLDEN, &written);
}

#[test]
fn settings_backups_and_requests_golden_bytes() {
    let mut cluster = sample();
    let backup = EtcdBackup {
        pool: name("vault"),
        saved_at: NOW,
        size: Bytes::mib(3),
        sha256: "ab".into(),
        version: "v1.34.3".into(),
        is_before_upgrade: true,
    };
    cluster.spec.workers[0].range = Some(NodeRange { min: 1, max: 9 });
    cluster.spec.kubeadm = KubeadmSettings {
        api_names: vec!["api.example".into()],
        flags: [("etcd/a".into(), "b".into())].into(),
        files: vec![AddonFile { name: name("audit"), secret: name("prod-addon-2") }],
    };
    let retention = Retention { last: 1, daily: 2, weekly: 3, monthly: 4, yearly: 0 };
    cluster.spec.etcd_backups = Some(EtcdBackupSpec { pool: name("vault"), every: Millis::seconds(60), retention });
    cluster.nodes[0].settings = 7;
    cluster.observed.bound_holders = 1;
    cluster.observed.backups = ObservedBackups {
        last: Some(backup.clone()),
        answered: 2,
        before_image: Some(name("kube-2")),
        problem: "full".into(),
    };
    cluster.requests = GuestRequests {
        holders: [("ada".into(), "1".into())].into(),
        holders_generation: 3,
        token_generation: 4,
        backups: 5,
        restore: Some(backup.clone()),
    };
    let mut written = Vec::new();
    for request in [
        GuestRequest::AddHolder { holder: "ada".into(), id: "1".into() },
        GuestRequest::Revoke { holders: vec!["ada".into()], token: true },
        GuestRequest::BackUp,
        GuestRequest::Restore(backup),
    ] {
        let (project, name, uid) = (cluster.meta.project.clone(), cluster.meta.name.clone(), cluster.meta.uid);
        let command = GuestClusterCommand::Request { project, name, uid, request, expect: Precondition::default() };
        written.push(encode_command(command, 4));
    }
    written.push(encode_object(cluster));
    assert_golden("cluster-4-guest-clusters.hex", include_str!("../golden/cluster-4-guest-clusters.hex"), &written);
}

#[test]
fn history_has_no_console() {
    let mut object = StoredObject::GuestCluster(Box::new(sample()));
    object.redact();
    assert!(matches!(object, StoredObject::GuestCluster(cluster) if cluster.nodes[0].console.is_empty()));
}
