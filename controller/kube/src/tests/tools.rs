//! What tools read before they write: schemas and definitions; and events in both of their groups.

use super::watches::{events, open, summary};
use super::*;
use crate::json::Json as _;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const EVENTS: &str = "/api/v1/namespaces/default/events";
const MODERN_EVENTS: &str = "/apis/events.k8s.io/v1/namespaces/default/events";

#[tokio::test(start_paused = true)]
async fn openapi_2_defines_every_type_that_it_names() {
    let definitions = Test::new().get("/openapi/v2").await.remove("definitions");
    assert!(definitions["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"]["properties"]["labels"].is_object());
    assert_eq!(definitions["VirtualMachine"]["x-kubernetes-group-version-kind"][0]["group"], "kubevirt.io");
    for rest in definitions.to_string().split("#/definitions/").skip(1) {
        assert!(definitions[rest.split('"').next().unwrap()].is_object(), "{rest}");
    }
}

#[tokio::test(start_paused = true)]
async fn definitions_can_only_be_read() {
    let test = Test::new();
    let names = test.names(DEFINITIONS).await;
    assert!(names.is_sorted() && names.contains(&"datavolumes.cdi.kubevirt.io".to_owned()), "{names:?}");
    let path = format!("{DEFINITIONS}/virtualmachines.kubevirt.io");
    let schema = &test.get(&path).await["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    assert_eq!(schema["properties"]["spec"]["properties"]["runStrategy"]["type"], "string");
    assert!(!schema.to_string().contains("$ref"));
    test.refused(405, &format!("DELETE {path}"), &Value::Null).await;
    test.refused(404, &format!("GET {DEFINITIONS}/secrets"), &Value::Null).await;
}

#[tokio::test(start_paused = true)]
async fn both_groups_have_the_same_events() {
    let test = Test::new();
    let (core_watch, watch) = (open(&test, EVENTS, "").await, open(&test, MODERN_EVENTS, "").await);
    let sent = json!({"metadata": {"name": "web.1"}, "regarding": {"name": "web"}, "note": "first"});
    test.create(MODERN_EVENTS, &sent).await;
    test.merge(&format!("{MODERN_EVENTS}/web.1"), &json!({"note": "second"})).await;
    let core = test.get(&format!("{EVENTS}/web.1")).await;
    assert_eq!((&core["message"], &core["involvedObject"]), (&json!("second"), &sent["regarding"]));
    assert_eq!(test.get(MODERN_EVENTS).await["items"][0]["note"], "second");
    assert_eq!(test.names(&format!("{MODERN_EVENTS}?fieldSelector=regarding.name=web")).await, ["web.1"]);
    let (seen_in_core, seen) = tokio::join!(events(core_watch), events(watch));
    assert_eq!(seen_in_core[0]["object"]["message"], "first");
    assert_eq!((summary(&seen).len(), &seen[0]["object"]["note"]), (2, &json!("first")));
}

#[tokio::test(start_paused = true)]
async fn vm_that_kubevirt_has_exported_is_created_and_deleted() {
    let test = Test::new();
    let mut exported = vm("web");
    let added = json!({
        "metadata": {
            "uid": "0b2f4c6e-8a1d-4e3f-9b5c-7d9e1f3a5b7c", "generation": 3, "creationTimestamp": "2026-01-01T00:00:00Z",
            "finalizers": ["kubevirt.io/virtualMachineControllerFinalize"],
            "annotations": {"kubevirt.io/latest-observed-api-version": "v1"},
        },
        "spec": {"template": {"metadata": {"creationTimestamp": null}, "spec": {"architecture": "amd64", "domain": {
            "firmware": {"uuid": "5d307ca9-b3ef-428c-8861-06e72d69f223", "serial": "e4686d2c"},
            "machine": {"type": "q35"},
            "resources": {},
        }}}},
        "status": {"desiredGeneration": 3, "volumeSnapshotStatuses": [{"enabled": false, "name": "root"}]},
    });
    json_patch::merge(&mut exported, &added);
    test.create(&format!("{VMS}?fieldValidation=Strict"), &exported).await;
    test.delete(&format!("{VMS}/web")).await;
    test.settle().await;
    assert_eq!(test.names(VMS).await, [""; 0]);
}
