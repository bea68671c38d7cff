//! Volumes that are plugged into VMs, their access modes, and DataSources.

use berth_model::session::{Report, VmReport};
use berth_model::testing::{host_uid, observed};
use berth_model::vm::{DomainState, Observed, Resources, StopReason};
use berth_model::volume::Volume;
use berth_model::{Name, VmUid};
use berth_state::storage::StorageCommand;
use berth_state::testing::report_host_command;
use berth_state::testing::storage::finish_job;
use berth_state::{HostPatch, Precondition};

use super::*;

pub(super) const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
pub(super) const DATA_VOLUMES: &str = "/apis/cdi.kubevirt.io/v1beta1/namespaces/default/datavolumes";
const DATA_SOURCES: &str = "/apis/cdi.kubevirt.io/v1beta1/namespaces/default/datasources";

pub(super) fn data_volume(name: &str, source: &Value) -> Value {
    json!({"metadata": {"name": name}, "spec": {"source": source, "storage": {"resources": {"requests": {"storage": "1Gi"}}}}})
}

pub(super) fn blank(name: &str) -> Value {
    data_volume(name, &json!({"blank": {}}))
}

impl Test {
    pub(super) fn volume_named(&self, name: &str) -> Option<Volume> {
        let view = self.cluster();
        view.volume_by_name(&Name::default_project(), &Name::subdomain(name).unwrap())
            .map(|volume| Volume::clone(volume))
    }

    /// Ends the running jobs, and lets the leader go on.
    pub(super) async fn end_jobs(&self, succeeds: bool) {
        for job in self.cluster().running_jobs() {
            self.apply(finish_job(job, succeeds));
        }
        self.settle().await;
    }

    pub(super) async fn create_on_host(&self, object: &Value, host: u32) -> VmUid {
        let uid = VmUid(self.create(VMS, object).await["metadata"]["uid"].as_str().unwrap().parse().unwrap());
        let (world, host) = (self.world(), host_uid(host.into()));
        let shared_cpu = world.current_vm(uid).spec.booked_shared_cpu(world.cluster.hosts[&host].spec.overcommit);
        let resources = Resources { shared_cpu, ..world.resources_on_host(uid, host, [], 0) };
        self.apply(world.assign_command(uid, host, resources));
        uid
    }

    pub(super) async fn plug(&self, verb: &str, vm: &str, volume: &str) {
        let options = match verb {
            "addvolume" => json!({"name": volume, "disk": {}, "volumeSource": {"dataVolume": {"name": volume}}}),
            _ => json!({"name": volume}),
        };
        let path = format!("/apis/subresources.kubevirt.io/v1/namespaces/default/virtualmachines/{vm}/{verb}");
        self.ok(&format!("PUT {path}"), &options).await;
    }

    /// The host reports that it has done all that it was told, and that the VM is stopped.
    pub(super) fn report_done(&self, host: u32, vm: VmUid) {
        let current = self.cluster().vms[&vm].clone();
        let state = DomainState::Stopped(StopReason::Asked);
        let (restart_count, plug_count) = (current.restart_count, current.plug_count);
        let seen =
            Observed { restart_count, plug_count, ..observed(current.assignment.as_ref().unwrap().epoch, state) };
        let report = Report { number: 2, vms: vec![(vm, VmReport::Seen(seen))], ..Report::default() };
        self.apply(report_host_command(host, report));
    }
}

#[tokio::test(start_paused = true)]
async fn plugged_volume_is_not_taken_for_the_boot_disk() {
    let test = Test::new();
    let mut bare = vm("bare");
    bare["spec"]["template"]["spec"]["domain"] = json!({"memory": {"guest": "128Mi"}});
    let uid = test.create_on_host(&bare, 1).await;
    test.create(DATA_VOLUMES, &blank("extra")).await;
    test.plug("addvolume", "bare", "extra").await;
    assert_eq!(test.cluster().vms[&uid].spec.disks[0].name.as_str(), "extra");
}

#[tokio::test(start_paused = true)]
async fn local_volume_follows_to_a_vm_on_another_host() {
    let test = Test::new();
    let (first, second) = (test.create_on_host(&vm("a"), 1).await, test.create_on_host(&vm("b"), 2).await);
    test.create(DATA_VOLUMES, &blank("data")).await;
    test.plug("addvolume", "a", "data").await;
    test.plug("removevolume", "a", "data").await;
    test.plug("addvolume", "b", "data").await;
    test.settle().await;
    assert_eq!(test.cluster().running_jobs().count(), 0, "the first guest may still write to it");
    test.report_done(1, first);
    test.settle().await;
    test.end_jobs(true).await;
    let volume = test.volume_named("data").unwrap();
    assert_eq!((volume.host, volume.holder), (Some(host_uid(2)), Some(second)));
    let terms = &test.get("/api/v1/persistentvolumes/default.data").await["spec"]["nodeAffinity"]["required"];
    let host = test.cluster().hosts[&host_uid(2)].meta.name.clone();
    assert_eq!(terms["nodeSelectorTerms"][0]["matchExpressions"][0]["values"], json!([host]));

    test.plug("removevolume", "b", "data").await;
    test.report_done(2, second);
    test.plug("addvolume", "a", "data").await;
    test.end_jobs(false).await;
    assert!(test.cluster().running_jobs().all(|job| job.copies.is_empty()), "a failed move is not repeated at once");
    assert_eq!(test.volume_named("data").unwrap().host, Some(host_uid(2)));
}

#[tokio::test(start_paused = true)]
async fn deletion_answers_when_the_detached_volume_is_gone() {
    let test = Test::new();
    let uid = test.create_on_host(&vm("a"), 1).await;
    test.create(DATA_VOLUMES, &blank("brief")).await;
    test.plug("addvolume", "a", "brief").await;
    test.plug("removevolume", "a", "brief").await;
    let path = format!("{DATA_VOLUMES}/brief");
    let client = async {
        test.delete(&path).await;
        test.refused(404, &format!("GET {path}"), &Value::Null).await;
    };
    let host = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        test.report_done(1, uid);
    };
    tokio::join!(client, host);
}

#[tokio::test(start_paused = true)]
async fn modes_that_the_pool_cannot_give_are_refused() {
    let test = Test::new();
    let claim = |class: &str, mode: &str| {
        let spec =
            json!({"accessModes": [mode], "storageClassName": class, "resources": {"requests": {"storage": "0"}}});
        json!({"metadata": {"name": "shared"}, "spec": spec})
    };
    for (class, mode) in [("local", "ReadWriteMany"), ("", "ReadWriteMany"), ("nfs", "ReadOnlyMany")] {
        test.refused(422, &format!("POST {CLAIMS}"), &claim(class, mode)).await;
    }
    let created = test.create(CLAIMS, &claim("nfs", "ReadWriteMany")).await;
    assert_eq!(
        created["status"],
        json!({"phase": "Bound", "accessModes": ["ReadWriteMany"], "capacity": {"storage": "1Mi"}})
    );
}

#[tokio::test(start_paused = true)]
async fn data_source_is_ready_while_its_volume_exists() {
    let test = Test::new();
    let ready = async || test.get(&format!("{DATA_SOURCES}/os")).await["status"]["conditions"][0]["status"].clone();
    let source = |namespace| json!({"metadata": {"name": "os"}, "spec": {"source": {"pvc": {"name": "golden", "namespace": namespace}}}});
    test.refused(422, &format!("POST {DATA_SOURCES}"), &source("shop")).await;
    let reference = json!({"kind": "DataSource", "name": "os", "namespace": "default"});
    let copies = DATA_VOLUMES.replace("default", "shop");
    test.create(&copies, &json!({"metadata": {"name": "root"}, "spec": {"sourceRef": reference}})).await;
    test.create(DATA_SOURCES, &source("default")).await;
    assert_eq!(ready().await, "False");
    test.create(DATA_VOLUMES, &data_volume("golden", &json!({"registry": {"url": "docker://berth.dev/images/tiny"}})))
        .await;
    test.settle().await;
    assert_eq!(ready().await, "True");
    assert_eq!(test.get(&format!("{copies}/root")).await["status"]["phase"], "Succeeded");
    test.delete(&format!("{DATA_VOLUMES}/golden")).await;
    test.settle().await;
    assert_eq!(ready().await, "False");
}

#[tokio::test(start_paused = true)]
async fn claim_that_loses_its_size_gets_a_warning() {
    let test = Test::new();
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    test.create(CLAIMS, &json!({"metadata": {"name": "data"}, "spec": spec})).await;
    test.end_jobs(true).await;
    let mut claim = test.get(&format!("{CLAIMS}/data")).await;
    claim["spec"]["resources"] = json!({});
    let (line, body) = (format!("PUT {CLAIMS}/data"), claim.to_string());
    let response = test.inner.request(Some(test.client.clone()), &line, body.as_bytes()).await.unwrap();
    assert!(response.headers()["Warning"].to_str().unwrap().contains("the volume keeps its size"));
}

#[tokio::test(start_paused = true)]
async fn storage_class_names_the_zones_of_its_pool() {
    let test = Test::with(World::with_pools());
    let topology_of = async |class: &str| {
        test.get(&format!("/apis/storage.k8s.io/v1/storageclasses/{class}")).await["allowedTopologies"].clone()
    };
    for (number, zone) in [(1, "east"), (2, "west")] {
        let patch = Box::new(HostPatch { zone: Some(zone.parse().ok()), ..HostPatch::default() });
        test.apply(Body::UpdateHost { host: host_uid(number), patch, expect: Precondition::default() });
    }
    assert_eq!(topology_of("nfs").await, Value::Null);
    test.apply(StorageCommand::NotePools { host: host_uid(2), pools: Vec::new() }.into());
    let east = json!([{"matchLabelExpressions": [{"key": "topology.kubernetes.io/zone", "values": ["east"]}]}]);
    assert_eq!((topology_of("nfs").await, topology_of("local").await), (east, Value::Null));
}

#[tokio::test(start_paused = true)]
async fn claims_have_names_as_in_kubernetes() {
    let test = Test::new();
    let names = ["a".repeat(253), "b".into(), "debian-13.1".into(), "e".into()];
    for name in &names {
        test.create(DATA_VOLUMES, &blank(name)).await;
    }
    assert_eq!(test.names(CLAIMS).await, names);
    test.refused(422, &format!("POST {DATA_VOLUMES}"), &blank(&"a".repeat(254))).await;
    test.delete(&format!("{DATA_VOLUMES}/debian-13.1")).await;
    test.settle().await;
    assert!(test.volume_named("debian-13.1").is_none());

    let earlier = Test::with(World::with_pools_at(3));
    earlier.refused(422, &format!("POST {DATA_VOLUMES}"), &blank("debian-13.1")).await;
}

#[tokio::test(start_paused = true)]
async fn claim_in_a_shared_pool_is_copied_to_another_namespace() {
    let test = Test::new();
    let mut golden = blank("golden");
    golden["spec"]["storage"]["storageClassName"] = "nfs".into();
    test.create(&DATA_VOLUMES.replace("default", "shop"), &golden).await;
    test.create(DATA_VOLUMES, &data_volume("copy", &json!({"pvc": {"namespace": "shop", "name": "golden"}}))).await;
    test.end_jobs(true).await;
    assert!(test.volume_named("copy").unwrap().storage.provenance.is_some());
    assert_eq!(test.get(&format!("{DATA_VOLUMES}/copy")).await["status"]["phase"], "Succeeded");
}
