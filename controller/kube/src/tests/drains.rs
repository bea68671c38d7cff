//! What `kubectl cordon` and `kubectl drain` send. The tests take the part of the leader's duty for drains.

use berth_model::Uid;
use berth_model::mobility::{BudgetLimit, DrainState, Evacuation, MigrationState, VmShare};
use berth_model::session::{Report, VmReport};
use berth_model::testing::host_uid;
use berth_model::vm::{DomainState, Observed, StopReason};
use berth_state::drains::DrainCommand;
use berth_state::testing::drain::create_budget;
use berth_state::testing::migration::running;
use berth_state::testing::report_host_command;

use super::migrations::INSTANCE;
use super::watches::{events, open, summary};
use super::*;

const PODS: &str = "/api/v1/namespaces/default/pods";
const PATCH_NODE: &str = "PATCH /api/v1/nodes/h1 application/strategic-merge-patch+json";

fn pods_on(host: &str) -> String {
    format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{host}")
}

fn message(status: &Value) -> &str {
    status["message"].as_str().unwrap()
}

impl Test {
    /// For the first Pod.
    pub(super) async fn eviction(&self) -> Value {
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": self.names(PODS).await[0]}})
    }

    pub(super) async fn eviction_line(&self) -> String {
        format!("POST {PODS}/{}/eviction", self.names(PODS).await[0])
    }

    async fn set_eviction_strategy(&self, strategy: &str) {
        self.merge(&format!("{VMS}/vm-1"), &json!({"spec": {"template": {"spec": {"evictionStrategy": strategy}}}}))
            .await;
    }

    fn evacuate(&self, evacuation: Evacuation) {
        let (host, vm, migration) = (host_uid(1), self.only_vm().uid(), Uid::from_bits(1));
        self.apply(DrainCommand::Evacuate { host, vm, evacuation, migration }.into());
    }
}

#[tokio::test(start_paused = true)]
async fn node_can_only_be_cordoned_and_uncordoned() {
    let test = Test::new();
    let is_cordoned = || test.cluster().hosts[&host_uid(1)].spec.cordoned;
    let cordon = json!({"spec": {"unschedulable": true}});
    test.ok(&PATCH_NODE.replace("h1", "h1?dryRun=All"), &cordon).await;
    assert!(!is_cordoned());
    assert_eq!(test.ok(PATCH_NODE, &cordon).await["spec"]["unschedulable"], true);
    assert!(is_cordoned());
    for (code, patch) in [
        (422, json!({"metadata": {"labels": {"ssd": "true"}}})),
        (422, json!({"spec": {"unschedulable": null, "taints": [{"key": "a", "effect": "NoSchedule"}]}})),
        (400, json!({"spec": {"unschedulable": "no"}})),
        (409, json!({"metadata": {"resourceVersion": "1"}, "spec": {"unschedulable": null}})),
    ] {
        test.refused(code, PATCH_NODE, &patch).await;
    }
    test.ok(PATCH_NODE, &json!({"spec": {"unschedulable": null}})).await;
    assert!(!is_cordoned());
}

#[tokio::test(start_paused = true)]
async fn eviction_is_refused_until_the_vm_has_migrated() {
    let test = Test::with_running_vm();
    let resources = test.get("/api/v1").await;
    let is_eviction = |resource: &Value| resource["name"] == "pods/eviction" && resource["group"] == "policy";
    assert!(resources["resources"].as_array().unwrap().iter().any(is_eviction));
    let pod = test.get(&pods_on("h1")).await["items"][0].clone();
    assert_eq!(pod["metadata"]["ownerReferences"][0]["uid"], test.get(INSTANCE).await["metadata"]["uid"]);
    let watch = open(&test, PODS, "fieldSelector=spec.nodeName%3Dh1").await;
    let (line, eviction) = (test.eviction_line().await, test.eviction().await);

    let mut dry_run = eviction.clone();
    dry_run["deleteOptions"] = json!({"dryRun": ["All"]});
    test.refused(429, &line, &dry_run).await;
    let (code, status) = test.send(&line, &eviction).await;
    assert_eq!((code, message(&status)), (429, "Eviction triggered evacuation of VMI \"default/vm-1\""));
    assert!(status["details"].is_null(), "client-go must not repeat it by itself");
    assert!(message(&test.refused(429, &line, &eviction).await).starts_with("Evacuation in progress: "));
    test.evacuate(Evacuation::LiveMigration);
    assert_eq!(test.get(INSTANCE).await["status"]["evacuationNodeName"], "h1");

    // Neither host may be switched off, and the VM is not evicted from its target.
    for state in [MigrationState::Booked, MigrationState::Switched] {
        test.migrate_until(state);
        assert_eq!((test.names(&pods_on("h1")).await.len(), test.names(&pods_on("h2")).await.len()), (1, 1));
        test.refused(429, &line, &eviction).await;
    }
    let arriving = test.get(&pods_on("h2")).await["items"][0].clone();
    test.migrate_until(MigrationState::Done);
    test.refused(404, &line, &eviction).await;
    let moved = test.get(PODS).await["items"][0].clone();
    assert_eq!((&moved["spec"]["nodeName"], &moved["metadata"]["uid"]), (&json!("h2"), &arriving["metadata"]["uid"]));
    assert_ne!(moved["metadata"]["uid"], pod["metadata"]["uid"]);
    assert!(test.get(INSTANCE).await["status"]["evacuationNodeName"].is_null());
    let mut seen = summary(&events(watch).await);
    seen.retain(|line| !line.starts_with("MODIFIED"));
    let name = pod["metadata"]["name"].as_str().unwrap();
    assert_eq!(seen, [format!("ADDED {name}"), format!("DELETED {name}")]);
}

#[tokio::test(start_paused = true)]
async fn owner_of_an_external_vm_is_told_until_uncordon() {
    let test = Test::with_running_vm();
    test.set_eviction_strategy("External").await;
    let watch = open(&test, INSTANCE, "").await;
    test.ok(PATCH_NODE, &json!({"spec": {"unschedulable": true}})).await;
    assert_eq!(test.send(&test.eviction_line().await, &test.eviction().await).await.0, 429);
    test.evacuate(Evacuation::TellOwner);
    test.ok(PATCH_NODE, &json!({"spec": {"unschedulable": null}})).await;
    assert_eq!(test.world().drain(1).state, DrainState::Cancelled);
    let told: Vec<_> =
        events(watch).await.iter().map(|event| event["object"]["status"]["evacuationNodeName"].clone()).collect();
    assert_eq!(told, [Value::Null, json!("h1"), Value::Null]);
}

#[tokio::test(start_paused = true)]
async fn pod_of_a_cold_move_stays_while_its_disks_are_there() {
    let test = Test::with_running_vm();
    test.set_eviction_strategy("None").await;
    let uid = test.get(PODS).await["items"][0]["metadata"]["uid"].clone();
    assert_eq!(test.send(&test.eviction_line().await, &test.eviction().await).await.0, 201);
    test.evacuate(Evacuation::ColdMove);
    let vm = test.only_vm();
    let stopped = Observed { state: DomainState::Stopped(StopReason::Asked), machine: None, ..running(&vm) };
    let vms = vec![(vm.uid(), VmReport::Seen(stopped))];
    test.apply(report_host_command(1, Report { number: 2, vms, ..Report::default() }));
    test.refused(404, &format!("GET {INSTANCE}"), &Value::Null).await;
    assert_eq!(test.get(PODS).await["items"][0]["metadata"]["uid"], uid);
}

#[tokio::test(start_paused = true)]
async fn budget_is_shown_and_refuses_an_eviction() {
    let test = Test::with_running_vm();
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let watch = open(&test, budgets, "").await;
    test.apply(create_budget("all", BudgetLimit::MinAvailable(VmShare::Percent(100))));
    test.apply(create_budget("one", BudgetLimit::MaxUnavailable(VmShare::Count(1))));
    assert_eq!(test.names(budgets).await, ["all", "one"]);
    assert_eq!(test.get(&format!("{budgets}/all")).await["spec"], json!({"minAvailable": "100%", "selector": {}}));
    let status = test.refused(429, &test.eviction_line().await, &test.eviction().await).await;
    assert!(message(&status).contains("disruption budget"), "{status}");
    assert_eq!(summary(&events(watch).await), ["ADDED all", "ADDED one"]);
}

#[tokio::test(start_paused = true)]
async fn pod_cannot_be_deleted_or_evicted_by_mistake() {
    let test = Test::with_running_vm();
    let (line, eviction) = (test.eviction_line().await, test.eviction().await);
    let path = format!("{PODS}/{}", test.names(PODS).await[0]);
    assert_eq!(test.get(&path).await["status"]["phase"], "Running");
    for path in [&path, PODS] {
        test.refused(405, &format!("DELETE {path}"), &Value::Null).await;
    }
    test.refused(400, &line, &json!({"metadata": {"name": "other"}})).await;
    let mut outdated = eviction;
    outdated["deleteOptions"] = json!({"preconditions": {"uid": "earlier"}});
    test.refused(409, &line, &outdated).await;
    for name in ["vm-1", "virt-launcher-", "virt-launcher-vm-1-other"] {
        test.refused(404, &format!("POST {PODS}/{name}/eviction"), &json!({"metadata": {"name": name}})).await;
    }
}
