//! Bytes of guest clusters and their commands.

use berth_model::guest_cluster::{
    AddonFile, Addons, GuestCluster, GuestClusterSpec, GuestNetworking, GuestNode, NodePool, NodeStage, NodeTemplate,
    ObservedGuestCluster, PodNetwork,
};
use berth_model::placement::Rules;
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
    };
    let pool = |pool_name, count| NodePool { name: name(pool_name), count, template: template.clone() };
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
    };
    GuestCluster { meta: meta(vm_uid(5).0, "prod"), spec, nodes: vec![node], observed }
}

#[test]
fn guest_clusters_golden_bytes() {
    let GuestCluster { meta, spec, nodes, observed } = sample();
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
        let (label, body) = (command.name().to_owned(), Body::from(command));
        assert_eq!(body.required_cluster_version(), 3);
        let batch =
            Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
        let bytes = encode_batch(&batch).unwrap();
        assert_eq!(decode_batch(&bytes).unwrap(), batch);
        written.push((label, bytes));
    }
    let object = StoredObject::GuestCluster(Box::new(sample()));
    let bytes = object.clone().encode();
    assert_eq!(StoredObject::decode(ObjectKind::GuestCluster, &bytes).unwrap(), object);
    written.push(("prod".into(), bytes));
    assert_golden("cluster-3-guest-clusters.hex", GOLDEN, &written);
}

#[test]
fn history_has_no_console() {
    let mut object = StoredObject::GuestCluster(Box::new(sample()));
    object.redact();
    assert!(matches!(object, StoredObject::GuestCluster(cluster) if cluster.nodes[0].console.is_empty()));
}
