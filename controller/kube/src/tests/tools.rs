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
