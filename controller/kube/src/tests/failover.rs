//! The protection of a VirtualMachine, and its objects during a failover.

use berth_model::failover::{CapacityReserve, FailoverReport, FailoverSettings, FenceProof, KeeperStatus, Protection};
use berth_model::mobility::VmMobility;
use berth_model::session::{Report, VmReport};
use berth_model::testing::{host_uid, name};
use berth_model::{Millis, VmUid};
use berth_state::Precondition;
use berth_state::failover::FailoverCommand;
use berth_state::testing::failover::configure_failover;
use berth_state::testing::migration::running;
use berth_state::testing::report_host_command;

use super::migrations::INSTANCE;
use super::watches::{events, open, summary};
use super::*;

const PODS: &str = "/api/v1/namespaces/default/pods";

fn annotated(protection: &Value) -> Value {
    json!({"spec": {"template": {"metadata": {"annotations": {"berth.dev/protection": protection}}}}})
}

fn vm_with(protection: &str) -> Value {
    let mut object = vm("web");
    json_patch::merge(&mut object, &annotated(&protection.into()));
    object
}

fn annotation(object: &Value) -> &Value {
    &object["spec"]["template"]["metadata"]["annotations"]["berth.dev/protection"]
}

/// Its status and its reason.
fn condition(object: &Value, kind: &str) -> String {
    let conditions = object["status"]["conditions"].as_array().unwrap();
    let found = conditions.iter().find(|condition| condition["type"] == kind);
    found.map_or_default(|found| format!("{} {}", found["status"], found["reason"]).replace('"', ""))
}

impl Test {
    /// `vm-1` runs on `h1`, whose keeper guards it.
    fn with_protected_vm() -> (Self, VmUid) {
        let mut world = World::with_failover();
        let vm = world.add_protected_vm(1, Protection::On, "nfs", 1);
        world.arm(1);
        (Self::with(world), vm)
    }

    fn protection(&self) -> Protection {
        self.only_vm().spec.mobility.protection
    }
}

#[tokio::test(start_paused = true)]
async fn annotation_sets_a_protection_that_can_work() {
    let test = Test::new();
    for (protection, reason) in [("yes", "off, on or disposable"), ("on", "is in the local pool local")] {
        let status = test.refused(422, &format!("POST {VMS}"), &vm_with(protection)).await;
        assert!(status["message"].as_str().unwrap().contains(reason), "{status}");
    }
    let created = test.create(VMS, &vm_with("disposable")).await;
    assert_eq!(
        (test.protection(), condition(&created, "Protected")),
        (Protection::Disposable, "False FailoverOff".into())
    );
    let path = format!("{VMS}/web");
    test.refused(422, &format!("PATCH {path} {MERGE}"), &annotated(&"on".into())).await;
    let changed = test.merge(&path, &annotated(&"off".into())).await;
    assert_eq!((test.protection(), condition(&changed, "Protected")), (Protection::Off, String::new()));
    Test::with(World::with_version(2)).refused(422, &format!("POST {VMS}"), &vm_with("disposable")).await;
}

#[tokio::test(start_paused = true)]
async fn default_of_the_project_applies_and_shows() {
    for (default, expected, shown) in [
        (Protection::Disposable, Protection::Disposable, json!("disposable")),
        (Protection::On, Protection::Off, Value::Null),
    ] {
        let (test, expect) = (Test::new(), Precondition::default());
        test.apply(FailoverCommand::SetProjectDefault { project: name("default"), protection: default, expect }.into());
        let created = test.create(VMS, &vm("web")).await;
        assert_eq!((test.protection(), annotation(&created)), (expected, &shown));
    }
}

#[tokio::test(start_paused = true)]
async fn writes_keep_a_protection_of_another_api() {
    let test = Test::new();
    test.create(VMS, &vm_with("off")).await;
    let (path, native) = (format!("{VMS}/web"), test.only_vm());
    let mobility = VmMobility { protection: Protection::Disposable, ..native.spec.mobility };
    test.apply(Body::SetVmMobility {
        vm: native.uid(),
        mobility,
        machine: native.spec.machine,
        expect: Precondition::default(),
    });
    let other = json!({"evictionStrategy": "None", "domain": {"memory": {"guest": "64Mi"}}});
    let shown = test.merge(&path, &json!({"spec": {"template": {"spec": other}}})).await;
    assert_eq!(annotation(&shown), "disposable");
    let removal = annotated(&Value::Null).to_string();
    let line = format!("PATCH {path} {MERGE}");
    let response = test.inner.request(Some(test.client.clone()), &line, removal.as_bytes()).await.unwrap();
    assert!(response.headers()["Warning"].to_str().unwrap().contains("stays protected"));
    test.settle().await;
    assert_eq!((test.protection(), annotation(&test.get(&path).await)), (Protection::Disposable, &json!("disposable")));
}

#[tokio::test(start_paused = true)]
async fn watch_sees_the_condition_change() {
    let (test, _) = Test::with_protected_vm();
    let watch = open(&test, VMS, "").await;
    test.apply(FailoverCommand::Suspend { duration: Some(Millis::seconds(60)) }.into());
    test.apply(FailoverCommand::Suspend { duration: None }.into());
    let failover = Some(FailoverReport { keeper: Some(KeeperStatus::Missing), machine_uuid: None });
    test.apply(report_host_command(1, Report { number: 2, failover, ..Report::default() }));
    let conditions: Vec<_> = events(watch).await.iter().map(|event| condition(&event["object"], "Protected")).collect();
    assert_eq!(conditions, ["True Lease", "False Suspended", "True Lease", "False NoKeeper"]);
}

#[tokio::test(start_paused = true)]
async fn instance_pod_and_node_follow_a_failover() {
    let (test, vm) = Test::with_protected_vm();
    let state = async || {
        let (instance, node, pods) =
            (test.get(INSTANCE).await, test.get("/api/v1/nodes/h1").await, test.get(PODS).await);
        let pods = pods["items"].as_array().unwrap().iter();
        let pods: Vec<_> = pods.map(|pod| json!([pod["spec"]["nodeName"], pod["status"]["phase"]])).collect();
        json!([condition(&node, "Ready"), instance["status"]["phase"], instance["status"]["nodeName"], pods])
    };
    let (watch, old_pod) = (open(&test, PODS, "").await, test.names(PODS).await.remove(0));
    assert_eq!(state().await, json!(["True Alive", "Running", "h1", [["h1", "Running"]]]));
    let complete = test.world().begin_fence(1, FenceProof::Lease);
    test.apply(FailoverCommand::Fence { host: host_uid(1) }.into());
    assert_eq!(state().await, json!(["Unknown Suspect", "Unknown", "h1", [["h1", "Unknown"]]]));
    test.apply(complete);
    assert_eq!(state().await, json!(["Unknown Lost", "Scheduling", null, []]));
    let world = test.world();
    test.apply(world.assign_command(vm, host_uid(2), world.resources_on_host(vm, host_uid(2), [0], 0)));
    let vms = vec![(vm, VmReport::Seen(running(&test.only_vm())))];
    test.apply(report_host_command(2, Report { number: 2, vms, ..Report::default() }));
    assert_eq!(state().await, json!(["Unknown Lost", "Running", "h2", [["h2", "Running"]]]));
    let new_pod = test.names(PODS).await.remove(0);
    let mut seen = summary(&events(watch).await);
    seen.retain(|line| !line.starts_with("MODIFIED"));
    assert_eq!(seen, [format!("ADDED {old_pod}"), format!("DELETED {old_pod}"), format!("ADDED {new_pod}")]);
}

#[tokio::test(start_paused = true)]
async fn virtual_machine_waits_for_room_beside_the_reserve() {
    let test = Test::with(World::with_failover());
    let reserve = |reserve| configure_failover(FailoverSettings { reserve, ..test.cluster().failover_settings() });
    test.apply(reserve(CapacityReserve::Hosts(3)));
    assert_eq!(test.create(VMS, &vm("web")).await["status"]["printableStatus"], "ErrorUnschedulable");
    test.apply(reserve(CapacityReserve::Hosts(1)));
    test.settle().await;
    assert_eq!(test.only_vm().meta.name.as_str(), "web");
}
