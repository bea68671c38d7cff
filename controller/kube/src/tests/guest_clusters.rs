//! The accounts of two guest clusters in one project.

use std::net::SocketAddr;
use std::sync::Arc;

use berth_control::Caller;
use berth_control::admit::{GuestClusterRequest, NodePoolRequest, Target};
use berth_control::guest_cluster::{
    BackupOrder, BootFacts, GuestAccess, GuestAction, GuestClusters, GuestPort, NodeConsole, Survey,
};
use berth_model::guest_cluster::{EtcdBackup, GuestCluster, GuestNode};
use berth_model::host::Inventory;
use berth_model::network::{NetworkObjectKind, NetworkObjectSpec};
use berth_model::testing::{MachineShape, name, operator_actor};
use berth_model::vm::{Vm, VmSpec};
use berth_model::{Name, Timestamp};
use berth_state::testing::network::{create_object, pool};

use super::*;

const SERVICES: &str = "/api/v1/namespaces/default/services";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const DATA_VOLUMES: &str = "/apis/cdi.kubevirt.io/v1beta1/namespaces/default/datavolumes";
const SNAPSHOTS: &str = "/apis/snapshot.storage.k8s.io/v1/namespaces/default/volumesnapshots";
const ACTIONS: &str = "/apis/subresources.kubevirt.io/v1/namespaces/default/virtualmachines";

/// Nodes that never boot.
struct NoGuests;

#[async_trait::async_trait]
impl GuestPort for NoGuests {
    fn make_keys(&self, _: &GuestCluster, _: Timestamp) -> Result<Vec<u8>, String> {
        Ok(b"keys".to_vec())
    }

    fn user_data(&self, _: &GuestAccess, _: &GuestNode, _: &BootFacts) -> Result<Vec<u8>, String> {
        Ok(b"#cloud-config\n# private key\n".to_vec())
    }

    fn controller_endpoints(&self) -> Vec<SocketAddr> {
        Vec::new()
    }

    async fn survey(&self, _: &GuestAccess, _: &Vm) -> Result<Survey, String> {
        Err("it is off".into())
    }

    async fn act(&self, _: &GuestAccess, _: &Vm, _: &GuestAction) -> Result<(), String> {
        Err("it is off".into())
    }

    async fn back_up(&self, _: &GuestAccess, _: &Vm, _: &BackupOrder) -> Result<EtcdBackup, String> {
        Err("it is off".into())
    }

    async fn deliver(&self, _: &GuestAccess, _: &Vm, _: &EtcdBackup) -> Result<(), String> {
        Err("it is off".into())
    }

    async fn read_console(&self, _: &Vm) -> Result<NodeConsole, String> {
        Err("it is off".into())
    }
}

fn operator() -> Caller {
    Caller { actor: operator_actor(), request: None }
}

impl Test {
    async fn with_guest_clusters() -> Self {
        let mut world = World::with_pools();
        let mut inventory = MachineShape::with_cores(16).inventory();
        inventory.versions.push(Inventory::daemon_version("0.3.0"));
        world.add_host(3, inventory);
        world.apply_ok(create_object("outside", NetworkObjectSpec::AddressPool(pool("192.0.2.10-192.0.2.20"))));
        let test = Self::with(world);
        let control = test.inner.controller.control.clone();
        let nodes = NodePoolRequest { count: 1, memory: Some(2 << 30), ..NodePoolRequest::default() };
        let request = GuestClusterRequest {
            image: "tiny".into(),
            control_plane: nodes.clone(),
            workers: vec![nodes],
            storage_classes: vec!["nfs".into()],
            ..GuestClusterRequest::default()
        };
        for cluster in ["red", "blue"] {
            control.create_guest_cluster(&operator(), &Target::named("", cluster), &request).await.unwrap();
        }
        let duties = |_| vec![AnyDuty::new(GuestClusters::new(Arc::new(NoGuests)))];
        tokio::spawn(leader::run(control, Arc::new(SilentHosts), duties));
        test.settle().await;
        test
    }

    fn token_of(&self, cluster: &str) -> String {
        let view = self.cluster();
        let secret = view.secret(&Name::default_project(), &name(&format!("{cluster}-token"))).unwrap();
        String::from_utf8(secret.data.ciphertext.clone()).unwrap()
    }

    async fn log_in_as(&mut self, cluster: &str) {
        self.client = self.inner.api.service_account(&self.token_of(cluster), String::new()).await.unwrap().unwrap();
    }

    fn worker_of(&self, cluster: &str) -> String {
        self.cluster().guest_cluster(&Name::default_project(), &name(cluster)).unwrap().nodes[1].name.to_string()
    }

    /// What its cloud controller manager and CSI driver would create, all with the name of the cluster.
    async fn use_account(&mut self, cluster: &str) {
        self.log_in_as(cluster).await;
        self.create(SERVICES, &service(&format!("{cluster}-web"))).await;
        self.create(DATA_VOLUMES, &volume(cluster, &json!({"blank": {}}))).await;
        self.ok(&format!("PUT {ACTIONS}/{}/addvolume", self.worker_of(cluster)), &plug(cluster)).await;
    }
}

fn service(name: &str) -> Value {
    let spec =
        json!({"type": "LoadBalancer", "ports": [{"port": 80}], "selector": {"cluster.x-k8s.io/role": "worker"}});
    json!({"metadata": {"name": name}, "spec": spec})
}

fn volume(name: &str, source: &Value) -> Value {
    json!({"metadata": {"name": name}, "spec": {"source": source, "storage": {"resources": {"requests": {"storage": "1Gi"}}}}})
}

fn plug(volume: &str) -> Value {
    json!({"name": volume, "disk": {}, "volumeSource": {"dataVolume": {"name": volume}}})
}

#[tokio::test(start_paused = true)]
async fn guest_cluster_reaches_nothing_of_its_neighbour() {
    let mut test = Test::with_guest_clusters().await;
    test.create(SECRETS, &json!({"metadata": {"name": "admin"}})).await;
    test.use_account("blue").await;
    test.use_account("red").await;
    let (own, other) = (test.worker_of("red"), test.worker_of("blue"));

    let vms = test.get(VMS).await;
    assert!(
        names_in(&vms).len() == 2 && names_in(&vms).contains(&own) && !vms.to_string().contains("private key"),
        "{vms}"
    );
    assert_eq!(test.names(SERVICES).await, ["red-web"]);
    assert_eq!(test.names(CLAIMS).await, ["red"]);
    assert_eq!(test.names("/api/v1/persistentvolumes").await, ["default.red"]);
    assert_eq!(test.get(&format!("{CLAIMS}/red")).await["spec"]["storageClassName"], "nfs");
    test.merge(&format!("{CLAIMS}/red"), &json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}})).await;
    test.refused(404, &format!("GET {DATA_VOLUMES}/new"), &Value::Null).await;
    let view = test.cluster();
    let balancer = view.network_object(NetworkObjectKind::LoadBalancer, &Name::default_project(), &name("red-web"));
    assert_eq!(balancer.unwrap().spec.network(), Some(&name("red")));

    let mut elsewhere = service("x");
    elsewhere["metadata"]["annotations"] = json!({"berth.dev/network": "blue"});
    let mut other_class = volume("x", &json!({"blank": {}}));
    other_class["spec"]["storage"]["storageClassName"] = "fast".into();
    let slice =
        json!({"metadata": {"name": "x", "labels": {"kubernetes.io/service-name": "blue-web"}}, "addressType": "IPv4"});
    let snapshot = json!({"metadata": {"name": "x"}, "spec": {"source": {"persistentVolumeClaimName": "blue"}}});
    for (line, body) in [
        (format!("GET {VMS}/{other}"), Value::Null),
        (format!("GET {SERVICES}/blue-web"), Value::Null),
        (format!("GET {CLAIMS}/blue"), Value::Null),
        ("GET /api/v1/persistentvolumes/default.blue".into(), Value::Null),
        (format!("GET {SECRETS}"), Value::Null),
        (format!("DELETE {SERVICES}/blue-web"), Value::Null),
        (format!("DELETE {SERVICES}"), Value::Null),
        (format!("DELETE {DATA_VOLUMES}/blue"), Value::Null),
        (format!("PATCH {CLAIMS}/blue {MERGE}"), json!({"metadata": {"labels": {"a": "b"}}})),
        (format!("PATCH {VMS}/{own} {MERGE}"), json!({"metadata": {"labels": {"a": "b"}}})),
        (format!("POST {VMS}"), vm("x")),
        (format!("POST {SERVICES}"), elsewhere),
        (format!("POST {SLICES}"), slice),
        (format!("POST {SNAPSHOTS}"), snapshot),
        (format!("POST {DATA_VOLUMES}"), other_class),
        (format!("POST {DATA_VOLUMES}"), volume("x", &json!({"pvc": {"name": "blue", "namespace": "default"}}))),
        (format!("POST {DATA_VOLUMES}"), volume("x", &json!({"upload": {}}))),
        (format!("PUT {ACTIONS}/{own}/addvolume"), plug("blue")),
        (format!("PUT {ACTIONS}/{other}/addvolume"), plug("red")),
        (format!("PUT {ACTIONS}/{other}/removevolume"), json!({"name": "blue"})),
        (format!("PUT {ACTIONS}/{own}/stop"), Value::Null),
    ] {
        test.refused(403, &line, &body).await;
    }
    let borrowed = test.token_of("red").replace(".red.", ".blue.");
    assert!(test.inner.api.service_account(&borrowed, String::new()).await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn deleted_guest_cluster_leaves_nothing() {
    let mut test = Test::with_guest_clusters().await;
    test.use_account("blue").await;
    test.use_account("red").await;
    test.merge(&format!("{SERVICES}/red-web"), &json!({"metadata": {"finalizers": ["example.com/keep"]}})).await;
    let token = test.token_of("red");
    test.inner.controller.control.delete_guest_cluster(&operator(), &Target::named("", "red")).await.unwrap();
    assert!(test.inner.api.service_account(&token, String::new()).await.unwrap().is_none());
    test.refused(403, &format!("GET {SERVICES}"), &Value::Null).await;
    test.settle().await;

    let view = test.cluster();
    let metas = (view.guest_clusters.values().map(|object| &object.meta))
        .chain(view.vms.values().map(|object| &object.meta))
        .chain(view.volumes.values().map(|object| &object.meta))
        .chain(view.networks.values().map(|object| &object.meta))
        .chain(view.network_objects.values().map(|object| &object.meta))
        .chain(view.secrets.values().map(|object| &object.meta))
        .chain(view.kube.all().map(|object| &object.meta));
    let (red, others): (Vec<_>, Vec<_>) = metas.map(|meta| meta.name.as_str()).partition(|name| name.contains("red"));
    assert!(
        red.is_empty() && ["blue-web", "dv-blue", "blue-keys"].iter().all(|name| others.contains(name)),
        "{red:?} {others:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn node_stays_the_same_when_a_volume_is_plugged_in() {
    let mut test = Test::with_guest_clusters().await;
    let worker = |test: &Test| {
        let view = test.cluster();
        let vm = view.vm_by_name(&Name::default_project(), &name(&test.worker_of("red"))).unwrap();
        (vm.meta.labels.clone(), vm.spec.clone())
    };
    let (labels, spec) = worker(&test);
    test.use_account("red").await;
    test.settle().await;
    let after = worker(&test);
    assert_eq!(after.1.disks.len(), 1);
    assert_eq!((after.0, VmSpec { disks: Vec::new(), ..after.1 }), (labels, spec));
}

#[tokio::test(start_paused = true)]
async fn namespace_with_a_guest_cluster_is_not_deleted() {
    let test = Test::with_guest_clusters().await;
    let refusal = test.refused(403, "DELETE /api/v1/namespaces/default", &Value::Null).await;
    assert!(refusal.to_string().contains("guest cluster blue"), "{refusal}");
}
