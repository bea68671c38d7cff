//! Instances without a VirtualMachine, orphans and their adoption.

use berth_model::vm::RunStrategy;

use super::watches::{events, open, summary};
use super::*;
use crate::json::Json as _;

const INSTANCES: &str = "/apis/kubevirt.io/v1/namespaces/default/virtualmachineinstances";
const DATA_VOLUMES: &str = "/apis/cdi.kubevirt.io/v1beta1/namespaces/default/datavolumes";
const APPLY: &str = "application/apply-patch+yaml";

fn instance(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": name}}, "spec": vm(name)["spec"]["template"]["spec"]})
}

fn running_vm(name: &str) -> Value {
    let mut object = vm(name);
    object["spec"]["runStrategy"] = "Always".into();
    object
}

fn with_data_volume(mut object: Value) -> Value {
    let spec = json!({"source": {"blank": {}}, "storage": {"resources": {"requests": {"storage": "1Gi"}}}});
    object["spec"]["dataVolumeTemplates"] = json!([{"metadata": {"name": "data"}, "spec": spec}]);
    object["spec"]["template"]["spec"]["volumes"].push(json!({"name": "data", "dataVolume": {"name": "data"}}));
    object
}

#[tokio::test(start_paused = true)]
async fn instance_runs_once_and_has_no_virtual_machine() {
    let test = Test::new();
    let path = format!("{INSTANCES}/web");
    let created = test.create(INSTANCES, &instance("web")).await;
    assert_eq!(
        (&created["status"]["phase"], &created["metadata"]["ownerReferences"]),
        (&"Scheduling".into(), &Value::Null)
    );
    assert_eq!((test.only_vm().spec.run, test.names(VMS).await), (RunStrategy::Once, vec![]));
    test.refused(409, &format!("POST {INSTANCES}"), &instance("web")).await;
    test.merge(&path, &json!({"metadata": {"labels": {"tier": "front"}, "annotations": {"note": "a"}}})).await;
    assert_eq!(test.only_vm().meta.labels["tier"], "front");
    test.refused(422, &format!("PATCH {path} {MERGE}"), &json!({"spec": {"hostname": "other"}})).await;
    test.create(CONFIG_MAPS, &owned_by(config_map("settings"), &created)).await;
    test.settle().await;
    assert_eq!(test.names(CONFIG_MAPS).await, ["settings"]);
    test.delete(&format!("{path}?propagationPolicy=Foreground")).await;
    test.settle().await;
    assert_eq!((test.cluster().vms.len(), test.cluster().kube.all().count()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn instance_waits_for_its_secret() {
    let test = Test::new();
    let mut sent = instance("web");
    sent["spec"]["volumes"].push(json!({"name": "seed", "cloudInitNoCloud": {"secretRef": {"name": "seed"}}}));
    let created = test.create(INSTANCES, &sent).await;
    assert_eq!(created["status"]["phase"], "Pending");
    test.create(SECRETS, &json!({"metadata": {"name": "seed"}, "stringData": {"userdata": "#cloud-config"}})).await;
    test.settle().await;
    let shown = test.get(&format!("{INSTANCES}/web")).await;
    assert_eq!(
        (&shown["metadata"]["uid"], &shown["status"]["phase"]),
        (&created["metadata"]["uid"], &"Scheduling".into())
    );
}

#[tokio::test(start_paused = true)]
async fn refusals_of_instances_name_their_own_fields() {
    let test = Test::new();
    let mut sent = instance("web");
    sent["spec"]["architecture"] = "arm64".into();
    let status = test.refused(422, &format!("POST {INSTANCES}"), &sent).await;
    assert_eq!(status["details"]["causes"][0]["field"], "spec.architecture");
    test.create(VMS, &running_vm("web")).await;
    test.refused(409, &format!("POST {INSTANCES}"), &instance("web")).await;
    test.refused(405, &format!("PATCH {INSTANCES}/web {MERGE}"), &json!({"metadata": {"labels": {"a": "b"}}})).await;
    Test::with(World::with_version(2)).refused(409, &format!("POST {INSTANCES}"), &instance("web")).await;
}

#[tokio::test(start_paused = true)]
async fn orphaned_instance_runs_on_and_is_adopted() {
    let test = Test::new();
    test.create(VMS, &running_vm("web")).await;
    let (path, native) = (format!("{INSTANCES}/web"), test.only_vm().meta.uid);
    let uid = test.get(&path).await["metadata"]["uid"].clone();
    let watch = open(&test, VMS, &format!("resourceVersion={}", test.revision())).await;
    test.delete(&format!("{VMS}/web?propagationPolicy=Orphan")).await;
    test.settle().await;
    assert_eq!(summary(&events(watch).await).last().unwrap(), "DELETED web");
    let orphan = test.get(&path).await;
    assert_eq!((&orphan["metadata"]["uid"], &orphan["metadata"]["ownerReferences"]), (&uid, &Value::Null));
    assert_eq!(test.only_vm().spec.run, RunStrategy::Once);
    assert_eq!(test.send(&format!("POST {VMS}"), &running_vm("web")).await.0, 201);
    let adopted = test.get(&path).await["metadata"].clone();
    assert_eq!((&adopted["uid"], &adopted["ownerReferences"][0]["kind"]), (&uid, &"VirtualMachine".into()));
    assert_eq!((test.only_vm().meta.uid, test.only_vm().spec.run), (native, RunStrategy::Always));
}

#[tokio::test(start_paused = true)]
async fn new_vm_adopts_orphaned_data_volumes() {
    let test = Test::new();
    test.create(VMS, &with_data_volume(vm("web"))).await;
    test.delete(&format!("{VMS}/web?propagationPolicy=Orphan")).await;
    test.settle().await;
    assert_eq!((test.cluster().vms.len(), test.names(DATA_VOLUMES).await.len()), (0, 1));
    test.create(VMS, &with_data_volume(vm("web"))).await;
    test.delete(&format!("{VMS}/web")).await;
    test.settle().await;
    assert_eq!((test.cluster().volumes.len(), test.cluster().kube.all().count()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn stop_takes_over_the_run_strategy() {
    let test = Test::new();
    let apply = format!("PATCH {VMS}/web?fieldManager=git {APPLY}");
    test.ok(&apply, &running_vm("web")).await;
    test.ok("PUT /apis/subresources.kubevirt.io/v1/namespaces/default/virtualmachines/web/stop", &Value::Null).await;
    let status = test.refused(409, &apply, &running_vm("web")).await;
    assert_eq!(status["details"]["causes"][0]["field"], ".spec.runStrategy");
    test.ok(&apply.replace("git", "git&force=true"), &running_vm("web")).await;
    assert_eq!(test.only_vm().spec.run, RunStrategy::Always);
}
