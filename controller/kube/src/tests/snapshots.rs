//! Snapshots of volumes and VMs, restores and clones.

use berth_model::access::{Grant, Right};
use berth_model::kube::{KubeAction, KubeKind, KubeObject};
use berth_model::storage::JobAction;
use berth_model::vm::RunStrategy;
use berth_model::{Actor, ActorRole, Millis, Name, Timestamp, VmUid};
use berth_state::Precondition;
use berth_state::kube::KubeCommand;
use berth_state::storage::StorageCommand;

use super::volumes::{CLAIMS, DATA_VOLUMES, blank, data_volume};
use super::*;

const SNAPSHOTS: &str = "/apis/snapshot.storage.k8s.io/v1/namespaces/default/volumesnapshots";
const VM_SNAPSHOTS: &str = "/apis/snapshot.kubevirt.io/v1beta1/namespaces/default/virtualmachinesnapshots";
const RESTORES: &str = "/apis/snapshot.kubevirt.io/v1beta1/namespaces/default/virtualmachinerestores";
const CLONES: &str = "/apis/clone.kubevirt.io/v1beta1/namespaces/default/virtualmachineclones";

fn named(name: &str, spec: &Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

fn snapshot(name: &str) -> Value {
    named(name, &json!({"source": {"persistentVolumeClaimName": "data"}}))
}

fn reference(name: &str) -> Value {
    json!({"apiGroup": "kubevirt.io", "kind": "VirtualMachine", "name": name})
}

fn restore(name: &str, target: &str, policy: &str) -> Value {
    let spec =
        json!({"target": reference(target), "virtualMachineSnapshotName": "before", "targetReadinessPolicy": policy});
    named(name, &spec)
}

async fn status(test: &Test, collection: &str, name: &str) -> Value {
    test.get(&format!("{collection}/{name}")).await["status"].clone()
}

/// Makes an object older, because the clock of the controller stands still.
async fn add_age(test: &Test, kind: KubeKind, name: &str, age: Millis) {
    let mut object =
        Box::new(KubeObject::clone(test.cluster().kube.find(kind, &Name::default_project(), name).unwrap()));
    object.meta.created_at = Timestamp::from_millis(object.meta.created_at.as_millis() - age.0);
    test.apply(
        KubeCommand::Put { action: KubeAction::Update, object, is_new: false, expect: Precondition::default() }.into(),
    );
    test.settle().await;
}

/// The stopped VM `web` with labels, and its snapshot `before`.
async fn with_vm_snapshot() -> (Test, VmUid) {
    let (test, mut web) = (Test::new(), vm("web"));
    web["metadata"]["labels"] = json!({"app": "web", "team/name": "a"});
    web["metadata"]["annotations"] = json!({"note": "x"});
    let uid = test.create_on_host(&web, 1).await;
    test.report_done(1, uid);
    test.create(VM_SNAPSHOTS, &named("before", &json!({"source": reference("web")}))).await;
    test.end_jobs(true).await;
    (test, uid)
}

#[tokio::test(start_paused = true)]
async fn snapshot_of_unused_volume_fills_new_volumes() {
    let test = Test::new();
    test.create(SNAPSHOTS, &snapshot("s")).await;
    test.create(DATA_VOLUMES, &data_volume("copy", &json!({"snapshot": {"name": "s", "namespace": "default"}}))).await;
    test.create(DATA_VOLUMES, &blank("data")).await;
    test.settle().await;
    assert_eq!((&status(&test, SNAPSHOTS, "s").await["readyToUse"], test.volume_named("copy")), (&json!(false), None));
    test.end_jobs(true).await;
    let ready = status(&test, SNAPSHOTS, "s").await;
    assert_eq!((&ready["readyToUse"], &ready["restoreSize"]), (&json!(true), &json!("1Gi")));

    // The copy still reads it.
    test.delete(&format!("{SNAPSHOTS}/s")).await;
    assert_eq!(status(&test, DATA_VOLUMES, "copy").await["phase"], "CloneInProgress");
    assert_eq!(test.cluster().storage.snapshots.len(), 1);
    test.end_jobs(true).await;
    assert_eq!(status(&test, DATA_VOLUMES, "copy").await["phase"], "Succeeded");
    assert!(test.names(SNAPSHOTS).await.is_empty() && test.cluster().storage.snapshots.is_empty());
}

#[tokio::test(start_paused = true)]
async fn snapshot_class_chooses_the_pool() {
    let test = Test::new();
    assert_eq!(test.names("/apis/snapshot.storage.k8s.io/v1/volumesnapshotclasses").await, ["fast", "local", "nfs"]);
    test.create(DATA_VOLUMES, &blank("data")).await;
    let mut shared = snapshot("s");
    shared["spec"]["volumeSnapshotClassName"] = "nfs".into();
    test.create(SNAPSHOTS, &shared).await;
    test.end_jobs(true).await;
    let source = json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"});
    test.create(CLAIMS, &named("copy", &json!({"dataSource": source, "accessModes": ["ReadWriteMany"]}))).await;
    assert_eq!(test.volume_named("copy").unwrap().storage.pool_name().as_str(), "nfs");
    let foreign = data_volume("copy", &json!({"snapshot": {"name": "s", "namespace": "default"}}));
    test.refused(422, &format!("POST {}", DATA_VOLUMES.replace("default", "shop")), &foreign).await;

    test.end_jobs(true).await;
    let (project, name) = (Name::default_project(), "s".parse().unwrap());
    test.apply(StorageCommand::DeleteSnapshot { project, name, expect: Precondition::default() }.into());
    test.settle().await;
    assert!(test.names(SNAPSHOTS).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn failed_or_late_snapshot_is_never_taken() {
    let test = Test::new();
    test.create(DATA_VOLUMES, &blank("data")).await;
    test.create(SNAPSHOTS, &snapshot("s")).await;
    test.end_jobs(false).await;
    assert!(status(&test, SNAPSHOTS, "s").await["error"]["message"].is_string());
    test.create(VM_SNAPSHOTS, &named("late", &json!({"source": reference("web"), "failureDeadline": "1s"}))).await;
    add_age(&test, KubeKind::VmSnapshot, "late", Millis::seconds(2)).await;
    test.create_on_host(&vm("web"), 1).await;
    test.settle().await;
    assert_eq!(status(&test, VM_SNAPSHOTS, "late").await["phase"], "Failed");
    assert!(test.cluster().storage.snapshots.is_empty());
}

#[tokio::test(start_paused = true)]
async fn restore_brings_back_data_and_spec() {
    let (test, uid) = with_vm_snapshot().await;
    test.merge(&format!("{VM_SNAPSHOTS}/before"), &json!({"metadata": {"labels": {"keep": "yes"}}})).await;
    let larger = json!({"spec": {"template": {"spec": {"domain": {"memory": {"guest": "256Mi"}}}}}});
    test.merge(&format!("{VMS}/web"), &larger).await;
    assert_eq!(test.cluster().vms[&uid].spec.memory.0, 256 << 20);
    test.create(RESTORES, &restore("r", "web", "")).await;
    assert!(test.cluster().running_jobs().any(|job| job.action == JobAction::Restore));
    test.delete(&format!("{VM_SNAPSHOTS}/before")).await;
    assert_eq!(status(&test, RESTORES, "r").await["complete"], false);
    test.end_jobs(true).await;
    assert_eq!(status(&test, RESTORES, "r").await["complete"], true);
    assert_eq!(test.cluster().vms[&uid].spec.memory.0, 128 << 20);
}

#[tokio::test(start_paused = true)]
async fn restore_with_forbidden_spec_replaces_no_data() {
    let (mut test, _) = with_vm_snapshot().await;
    let with_probe = |probe: Value| json!({"spec": {"template": {"spec": {"livenessProbe": probe}}}});
    test.merge(&format!("{VMS}/web"), &with_probe(json!({"tcpSocket": {"port": 22}}))).await;
    test.create(VM_SNAPSHOTS, &named("probed", &json!({"source": reference("web")}))).await;
    test.end_jobs(true).await;
    test.merge(&format!("{VMS}/web"), &with_probe(Value::Null)).await;
    let rights = [Right::VmRead, Right::VmUpdate, Right::VolumeUse, Right::VolumeUpdate, Right::VolumeDelete].into();
    let name = |text: &str| text.parse::<Name>().unwrap();
    test.apply(Body::CreateRole { uid: "ab".parse().unwrap(), name: name("restorer"), rights });
    for (account, role, project) in [("ada", "cluster-admin", None), ("bo", "restorer", Some(name("default")))] {
        let grants = [Grant { role: name(role), project }].into();
        test.apply(Body::CreateAccount {
            uid: account.parse().unwrap(),
            name: name(account),
            labels: [].into(),
            grants,
        });
    }
    test.client = Client::account(Actor { role: ActorRole::Operator, name: "bo".into() }, String::new());
    let request = named("r", &json!({"target": reference("web"), "virtualMachineSnapshotName": "probed"}));
    let refusal = test.refused(403, &format!("POST {RESTORES}"), &request).await;
    assert!(refusal["message"].as_str().unwrap().contains("probe the guest"), "{refusal}");
    assert_eq!(test.cluster().running_jobs().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn restore_of_running_vm_follows_its_policy() {
    let (test, uid) = with_vm_snapshot().await;
    test.merge(&format!("{VMS}/web"), &json!({"spec": {"runStrategy": "Always"}})).await;
    test.create(RESTORES, &restore("at-once", "web", "FailImmediate")).await;
    test.create(RESTORES, &restore("patient", "web", "")).await;
    add_age(&test, KubeKind::VmRestore, "patient", Millis::seconds(301)).await;
    assert_eq!(test.cluster().running_jobs().count(), 0);
    test.create(RESTORES, &restore("stopping", "web", "StopTarget")).await;
    assert_eq!(test.cluster().vms[&uid].spec.run, RunStrategy::Halted);
    test.report_done(1, uid);
    test.settle().await;
    test.end_jobs(true).await;
    for (name, is_complete) in [("at-once", false), ("patient", false), ("stopping", true)] {
        assert_eq!(status(&test, RESTORES, name).await["complete"], is_complete, "{name}");
    }
    assert!(test.cluster().running_jobs().all(|job| job.action != JobAction::Restore));
}

#[tokio::test(start_paused = true)]
async fn restore_creates_a_missing_vm_and_spares_others() {
    let (test, _) = with_vm_snapshot().await;
    test.create(VMS, &vm("other")).await;
    test.refused(422, &format!("POST {RESTORES}"), &restore("r", "other", "")).await;
    test.create(RESTORES, &restore("r", "again", "")).await;
    test.end_jobs(true).await;
    assert_eq!(status(&test, RESTORES, "r").await["complete"], true);
    test.delete(&format!("{RESTORES}/r")).await;
    test.settle().await;
    let again = test.get(&format!("{VMS}/again")).await;
    assert_eq!((&again["metadata"]["labels"]["app"], &again["spec"]["runStrategy"]), (&json!("web"), &json!("Halted")));
}

#[tokio::test(start_paused = true)]
async fn clone_gets_the_metadata_that_its_filters_select() {
    let (test, _) = with_vm_snapshot().await;
    let clone = |target: &str| {
        named(
            target,
            &json!({"source": reference("web"), "target": reference(target), "labelFilters": ["*", "!team/*"]}),
        )
    };
    test.refused(409, &format!("POST {CLONES}"), &clone("web")).await;
    test.create(CLONES, &clone("lost")).await;
    test.end_jobs(false).await;
    assert_eq!(status(&test, CLONES, "lost").await["phase"], "Failed");
    test.create(CLONES, &clone("twin")).await;
    test.end_jobs(true).await;
    assert_eq!(status(&test, CLONES, "twin").await["phase"], "Succeeded");
    assert_eq!(test.names(VMS).await, ["twin", "web"]);
    let metadata = &test.get(&format!("{VMS}/twin")).await["metadata"];
    assert_eq!((&metadata["labels"], &metadata["annotations"]), (&json!({"app": "web"}), &json!({"note": "x"})));
}

#[tokio::test(start_paused = true)]
async fn retained_snapshot_outlives_its_object() {
    let test = Test::new();
    test.create_on_host(&vm("web"), 1).await;
    test.create(VM_SNAPSHOTS, &named("s", &json!({"source": reference("web"), "deletionPolicy": "Retain"}))).await;
    test.end_jobs(true).await;
    test.delete(&format!("{VM_SNAPSHOTS}/s")).await;
    assert!(test.names(VM_SNAPSHOTS).await.is_empty() && test.cluster().storage.snapshots.len() == 1);
    test.refused(409, &format!("POST {VM_SNAPSHOTS}"), &named("s", &json!({"source": reference("web")}))).await;
}
