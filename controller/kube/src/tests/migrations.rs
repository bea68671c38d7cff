//! VirtualMachineInstanceMigrations. The tests take the parts of the planner and of the hosts.

use berth_model::mobility::{MigrationCause, MigrationMethod, MigrationStage, MigrationState};
use berth_model::session::{Report, VmReport};
use berth_model::testing::{host_uid, vm_spec};
use berth_model::{Bytes, Uid};
use berth_state::mobility::MigrationCommand;
use berth_state::testing::migration::{request_migration, stage_report};
use berth_state::testing::report_host_command;

use super::watches::{events, open, summary};
use super::*;

const MIGRATIONS: &str = "/apis/kubevirt.io/v1/namespaces/default/virtualmachineinstancemigrations";
const MIGRATE: &str = "PUT /apis/subresources.kubevirt.io/v1/namespaces/default/virtualmachines/vm-1/migrate";
pub(super) const INSTANCE: &str = "/apis/kubevirt.io/v1/namespaces/default/virtualmachineinstances/vm-1";

impl Test {
    /// `vm-1` runs on `h1`, and can migrate to `h2` and `h3`.
    pub(super) fn with_running_vm() -> Self {
        let mut world = World::with_migrating_hosts();
        world.add_running_vm(1, vm_spec(1, Bytes::mib(128)), 1);
        Self::with(world)
    }

    fn migration_state(&self) -> MigrationState {
        self.world().migration(self.only_vm().uid()).state
    }

    fn report_stage(&self, host: u32, stage: MigrationStage) {
        self.apply(stage_report(host, self.world().migration(self.only_vm().uid()), stage));
    }

    /// Leads the migration from `h1` to `h2` on to a state.
    pub(super) fn migrate_until(&self, state: MigrationState) {
        while self.migration_state() != state {
            match self.migration_state() {
                MigrationState::Queued => self.apply(self.world().book_command(self.only_vm().uid(), 2)),
                MigrationState::Booked => self.report_stage(2, MigrationStage::Ready),
                MigrationState::Prepared => self.report_stage(1, MigrationStage::Sending),
                MigrationState::Copying => self.report_stage(1, MigrationStage::Sent),
                MigrationState::Switched => self.report_stage(2, MigrationStage::Arrived),
                other => panic!("{state} does not follow {other}"),
            }
        }
    }

    fn remove_old_domains(&self, host: u32) {
        let cluster = self.cluster();
        let evictions = &cluster.hosts[&host_uid(host.into())].evictions;
        let vms = evictions.iter().map(|eviction| (eviction.vm, VmReport::Gone(eviction.stamp))).collect();
        self.apply(report_host_command(host, Report { number: 2, vms, ..Report::default() }));
    }
}

fn migration(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"vmiName": "vm-1"}})
}

fn live_migratable(instance: &Value) -> (&Value, &Value) {
    let conditions = instance["status"]["conditions"].as_array().unwrap();
    let condition = conditions.iter().find(|condition| condition["type"] == "LiveMigratable").unwrap();
    (&condition["status"], &condition["reason"])
}

#[tokio::test(start_paused = true)]
async fn migration_shows_its_phases_and_its_result() {
    let test = Test::with_running_vm();
    let before = test.get(INSTANCE).await;
    assert_eq!(live_migratable(&before).0, "True");
    assert_eq!(before["status"]["migrationMethod"], "BlockMigration");
    let (migrations, instances) = (open(&test, MIGRATIONS, "").await, open(&test, INSTANCE, "").await);
    let sent = json!({"metadata": {"generateName": "web-"}, "spec": {"vmiName": "vm-1"}});
    let created = test.create(MIGRATIONS, &sent).await;
    assert!(created["metadata"]["name"].as_str().unwrap().starts_with("web-"));
    test.migrate_until(MigrationState::Copying);
    let status = &test.get(&format!("{VMS}/vm-1")).await["status"];
    assert_eq!((&status["printableStatus"], &status["ready"]), (&json!("Migrating"), &json!(true)));
    test.migrate_until(MigrationState::Done);

    let (migrations, instances) = tokio::join!(events(migrations), events(instances));
    let mut phases: Vec<_> = migrations.iter().map(|event| event["object"]["status"]["phase"].clone()).collect();
    phases.dedup();
    assert_eq!(phases, ["Pending", "PreparingTarget", "TargetReady", "Running", "Succeeded"]);
    let after = test.get(INSTANCE).await;
    assert_eq!((&after["metadata"]["uid"], &after["status"]["nodeName"]), (&before["metadata"]["uid"], &json!("h2")));
    let state = &after["status"]["migrationState"];
    assert_eq!([&state["sourceNode"], &state["targetNode"]], ["h1", "h2"]);
    assert_eq!((&state["completed"], &state["migrationUid"]), (&json!(true), &created["metadata"]["uid"]));
    assert_eq!(instances.last().unwrap()["object"]["status"], after["status"]);
}

#[tokio::test(start_paused = true)]
async fn figures_wake_no_watcher_and_cause_no_conflict() {
    let test = Test::with_running_vm();
    test.create(MIGRATIONS, &migration("move")).await;
    test.migrate_until(MigrationState::Copying);
    let (path, revision) = (format!("{MIGRATIONS}/move"), test.revision());
    let mut shown = test.get(&path).await;
    let mut report = stage_report(1, test.world().migration(test.only_vm().uid()), MigrationStage::Sending);
    let Body::ReportHost { report: inner, .. } = &mut report else { unreachable!() };
    inner.migrations[0].figures.memory_sent = Bytes::mib(64);
    test.apply(report);
    assert!(test.revision() > revision);
    for collection in [MIGRATIONS, VMS, INSTANCE, "/api/v1/pods"] {
        let events = events(open(&test, collection, &format!("resourceVersion={revision}")).await).await;
        assert_eq!(summary(&events), [""; 0], "{collection}");
    }
    shown["metadata"]["labels"]["ticket"] = "7".into();
    test.ok(&format!("PUT {path}"), &shown).await;
}

#[tokio::test(start_paused = true)]
async fn virtctl_starts_and_cancels_a_migration() {
    let test = Test::with_running_vm();
    test.ok(MIGRATE, &json!({"dryRun": ["All"]})).await;
    assert!(test.cluster().mobility.migrations.is_empty());
    let options = json!({"addedNodeSelector": {"kubernetes.io/hostname": "h2"}});
    assert_eq!(test.send(MIGRATE, &options).await.0, 202);
    assert_eq!(test.world().migration(test.only_vm().uid()).requested_host, Some(host_uid(2)));
    test.refused(409, MIGRATE, &Value::Null).await;
    test.migrate_until(MigrationState::Copying);

    let names = test.names(&format!("{MIGRATIONS}?labelSelector=kubevirt.io/vmi-name%3D%3Dvm-1")).await;
    assert!(names.len() == 1 && names[0].starts_with("kubevirt-migrate-vm-"), "{names:?}");
    let path = format!("{MIGRATIONS}/{}", names[0]);
    test.delete(&path).await;
    test.settle().await;
    assert_eq!(test.get(&path).await["status"]["migrationState"]["abortRequested"], true);
    test.report_stage(1, MigrationStage::Stayed { reason: "it was cancelled".into() });
    test.settle().await;
    assert_eq!(test.get(&path).await["status"]["phase"], "Failed", "the target still has a domain");
    test.remove_old_domains(2);
    test.settle().await;
    assert_eq!(test.names(MIGRATIONS).await, [""; 0]);
    assert_eq!(test.get(INSTANCE).await["status"]["nodeName"], "h1");
}

#[tokio::test(start_paused = true)]
async fn deletion_after_the_switch_waits_for_the_end() {
    let test = Test::with_running_vm();
    test.create(MIGRATIONS, &migration("move")).await;
    test.migrate_until(MigrationState::Switched);
    test.delete(&format!("{MIGRATIONS}/move")).await;
    test.settle().await;
    test.migrate_until(MigrationState::Done);
    test.remove_old_domains(1);
    test.settle().await;
    assert_eq!(test.names(MIGRATIONS).await, [""; 0]);
    assert_eq!(test.get(INSTANCE).await["status"]["nodeName"], "h2");
}

#[tokio::test(start_paused = true)]
async fn migrations_of_berth_are_listed_and_can_be_deleted() {
    let test = Test::with_running_vm();
    let abort = |migration| test.apply(MigrationCommand::Abort { migration, reason: "no reason".into() }.into());
    let stored = test.create(MIGRATIONS, &migration("z")).await;
    abort(stored["metadata"]["uid"].as_str().unwrap().parse().unwrap());
    let [first, second] = [1, 2].map(Uid::from_bits);
    test.apply(request_migration(first, test.only_vm().uid()));
    abort(first);
    test.apply(request_migration(second, test.only_vm().uid()));

    let (mut names, mut token) = (Vec::new(), Some(String::new()));
    while let Some(next) = token {
        let page = test.get(&format!("{MIGRATIONS}?limit=1&continue={next}")).await;
        names.extend(names_in(&page));
        token = page["metadata"]["continue"].as_str().map(str::to_owned);
    }
    assert_eq!(names, ["z", first.as_str(), second.as_str()]);
    assert_eq!(test.names(&MIGRATIONS.replace("default", "shop")).await, [""; 0]);
    test.refused(404, &format!("GET {}/{first}", MIGRATIONS.replace("default", "shop")), &Value::Null).await;
    test.refused(409, &format!("POST {MIGRATIONS}"), &migration(first.as_str())).await;

    let watch = open(&test, MIGRATIONS, &format!("resourceVersion={}", test.revision())).await;
    test.delete(&format!("{MIGRATIONS}/{second}")).await;
    assert!(test.cluster().active_migration(test.only_vm().uid()).is_none());
    test.apply(
        MigrationCommand::Forget { migrations: test.cluster().mobility.migrations.keys().copied().collect() }.into(),
    );
    test.settle().await;
    assert_eq!((test.names(MIGRATIONS).await.len(), test.cluster().kube.all().count()), (0, 0));
    let mut deleted = summary(&events(watch).await);
    deleted.retain(|line| line != "MODIFIED z");
    deleted.sort();
    assert_eq!(deleted, [format!("DELETED {first}"), format!("DELETED {second}"), "DELETED z".into()]);
}

#[tokio::test(start_paused = true)]
async fn migration_that_cannot_work_is_refused() {
    let test = Test::with_running_vm();
    for (code, spec, reason) in [
        (422, json!({}), "spec.vmiName: Required"),
        (422, json!({"vmiName": "other"}), "does not exist"),
        (422, json!({"vmiName": "vm-1", "addedNodeSelector": {"ssd": "true"}}), "is not supported"),
        (422, json!({"vmiName": "vm-1", "addedNodeSelector": {"kubernetes.io/hostname": "h9"}}), "no host"),
        (409, json!({"vmiName": "vm-1", "addedNodeSelector": {"kubernetes.io/hostname": "h1"}}), "already runs"),
        (422, json!({"vmiName": "vm-1", "sendTo": {"migrationID": "a"}}), "another namespace"),
    ] {
        let sent = json!({"metadata": {"name": "move"}, "spec": spec});
        let status = test.refused(code, &format!("POST {MIGRATIONS}"), &sent).await;
        assert!(status["message"].as_str().unwrap().contains(reason), "{status}");
    }
    test.create(MIGRATIONS, &migration("move")).await;
    test.refused(422, &format!("PATCH {MIGRATIONS}/move {MERGE}"), &json!({"spec": {"vmiName": "other"}})).await;
}

#[tokio::test(start_paused = true)]
async fn vm_on_a_host_of_an_earlier_release_is_not_migratable() {
    let mut world = World::with_pools();
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(128)));
    world.assign(vm, host_uid(1), world.free_threads(vm, host_uid(1)), 0);
    world.report_vm_state(1, vm, berth_model::vm::DomainState::Running);
    let test = Test::with(world);
    assert_eq!(live_migratable(&test.get(INSTANCE).await), (&json!("False"), &json!("NotSupported")));
    test.refused(409, MIGRATE, &Value::Null).await;
    let status = test.refused(429, &test.eviction_line().await, &test.eviction().await).await;
    assert!(status["message"].as_str().unwrap().contains("is not live-migratable"), "{status}");
}

#[tokio::test(start_paused = true)]
async fn owner_migrates_but_leaves_hosts_and_drains_alone() {
    let mut test = Test::with_running_vm();
    let token = test.robot_token(json!([{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}])).await;
    test.client = test.client_of(&token).await.unwrap();
    for host in ["h2", "h9"] {
        test.refused(403, MIGRATE, &json!({"addedNodeSelector": {"kubernetes.io/hostname": host}})).await;
    }
    test.refused(403, &test.eviction_line().await, &test.eviction().await).await;
    test.refused(403, &format!("PATCH /api/v1/nodes/h1 {MERGE}"), &json!({"spec": {"unschedulable": true}})).await;
    let policy = json!({"metadata": {"name": "all"}, "spec": {"selectors": {}}});
    test.refused(403, "POST /apis/migrations.kubevirt.io/v1alpha1/migrationpolicies", &policy).await;
    test.create(MIGRATIONS, &migration("own")).await;
    test.delete(&format!("{MIGRATIONS}/own")).await;

    let (uid, vm, method) = (Uid::from_bits(1), test.only_vm().uid(), MigrationMethod::Live);
    test.apply(
        MigrationCommand::Request { uid, vm, to: None, method, cause: MigrationCause::Drain, priority: None }.into(),
    );
    test.refused(403, &format!("DELETE {MIGRATIONS}/{uid}"), &Value::Null).await;
    test.refused(403, &format!("DELETE {MIGRATIONS}"), &Value::Null).await;
    let gone = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "gone", "uid": "gone"}});
    test.refused(403, &format!("PATCH {MIGRATIONS}/{uid} {MERGE}"), &owned_by(json!({}), &gone)).await;
}
