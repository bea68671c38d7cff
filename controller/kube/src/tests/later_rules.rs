//! Rules that came after release 0.2, and the objects that it and release 0.3 have stored.

use std::collections::BTreeMap;

use berth_model::access::{Grant, Right};
use berth_model::kube::{KubeAction, KubeKind, KubeObject};
use berth_model::testing::{name, vm_spec};
use berth_model::{Actor, ActorRole, Bytes, Name, Timestamp};

use super::volumes::{DATA_VOLUMES, blank};
use super::*;
use crate::json::Json as _;
use crate::reconcile::later_rules::LaterRules;
use crate::source;
use crate::store::record::{owner_uids, put, seal};

const WEB: &str = "/apis/kubevirt.io/v1/namespaces/default/virtualmachines/web";
const DATA_SOURCES: &str = "/apis/cdi.kubevirt.io/v1beta1/namespaces/default/datasources";

impl Test {
    /// Stores a record again as an earlier release would have: without notes, and past all checks.
    async fn store_as_earlier(&self, kind: KubeKind, name: &str, change: impl Fn(&mut KubeObject, &mut Value) + Sync) {
        let rewritten = self.inner.api.transact(false, |draft| {
            let mut stored = KubeObject::clone(draft.view().kube.find(kind, &Name::default_project(), name).unwrap());
            let mut body =
                source::Body { later_rules: LaterRules::default(), ..source::Body::open(draft.seal(), &stored)? };
            change(&mut stored, &mut body.object);
            (stored.owner_uids, stored.body) = (owner_uids(&body.object), seal(draft, stored.meta.uid, &body)?);
            put(draft, &Actor::leader(), KubeAction::Update, stored)
        });
        rewritten.await.unwrap();
    }

    /// Whether the volume `data` is left after the VM `web` was deleted.
    async fn keeps_data(&self) -> bool {
        self.settle().await;
        self.delete(WEB).await;
        self.settle().await;
        assert!(self.cluster().vms.is_empty());
        self.volume_named("data").is_some()
    }
}

fn with_template(mut object: Value) -> Value {
    object["spec"]["dataVolumeTemplates"] = json!([blank("data")]);
    object["spec"]["template"]["spec"]["volumes"].push(json!({"name": "data", "dataVolume": {"name": "data"}}));
    object
}

/// The clock of the tests stands still.
fn make_older(stored: &mut KubeObject) {
    stored.meta.created_at = Timestamp::from_millis(stored.meta.created_at.as_millis() - 60_000);
}

#[tokio::test(start_paused = true)]
async fn vm_of_release_0_2_adopts_nothing() {
    let test = Test::new();
    for volume in ["data", "more"] {
        test.create(DATA_VOLUMES, &blank(volume)).await;
    }
    let mut web = with_template(vm("web"));
    let templates = web["spec"].remove("dataVolumeTemplates");
    test.create(VMS, &web).await;
    test.store_as_earlier(KubeKind::VirtualMachine, "web", |_, vm| {
        vm["spec"]["dataVolumeTemplates"] = templates.clone();
    })
    .await;
    test.plug("addvolume", "web", "more").await;
    assert_eq!(test.only_vm().spec.disks.len(), 2);
    assert!(test.keeps_data().await);
}

#[tokio::test(start_paused = true)]
async fn new_template_adopts_unless_the_vm_may_be_of_0_2() {
    for (world, is_earlier, is_kept) in [
        (World::with_pools(), true, true),
        (World::with_pools(), false, false),
        (World::with_migrating_hosts(), true, false),
    ] {
        let test = Test::with(world);
        test.create(DATA_VOLUMES, &blank("data")).await;
        test.create(VMS, &vm("web")).await;
        if is_earlier {
            test.store_as_earlier(KubeKind::VirtualMachine, "web", |_, _| {}).await;
        }
        test.merge(WEB, &with_template(vm("web"))).await;
        assert_eq!(test.keeps_data().await, is_kept, "{is_earlier}");
    }
}

#[tokio::test(start_paused = true)]
async fn adoption_by_0_3_counts_only_if_the_vm_was_new() {
    for was_vm_new in [true, false] {
        let test = Test::new();
        test.create(DATA_VOLUMES, &blank("data")).await;
        test.create(VMS, &with_template(vm("web"))).await;
        let age = |stored: &mut KubeObject, _: &mut Value| {
            if !was_vm_new {
                make_older(stored);
            }
        };
        test.store_as_earlier(KubeKind::VirtualMachine, "web", age).await;
        test.store_as_earlier(KubeKind::DataVolume, "data", |stored, _| make_older(stored)).await;
        assert_eq!(test.keeps_data().await, !was_vm_new);
    }
}

#[tokio::test(start_paused = true)]
async fn volume_that_an_earlier_vm_has_created_goes_with_it() {
    let test = Test::new();
    test.create(VMS, &with_template(vm("web"))).await;
    test.store_as_earlier(KubeKind::VirtualMachine, "web", |stored, _| make_older(stored)).await;
    test.store_as_earlier(KubeKind::DataVolume, "data", |_, _| {}).await;
    assert!(!test.keeps_data().await);
}

#[tokio::test(start_paused = true)]
async fn owner_of_a_later_kind_counts_if_it_has_existed_here() {
    let test = Test::new();
    let spec = json!({"source": {"pvc": {"name": "golden", "namespace": "default"}}});
    let real = test.create(DATA_SOURCES, &json!({"metadata": {"name": "os"}, "spec": spec})).await;
    let elsewhere = |kind| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "shop", "uid": "1234"}});
    for (name, owner) in [("of-0-2", &elsewhere("Service")), ("of-0-3", &real), ("known-kind", &elsewhere("Secret"))] {
        test.create(CONFIG_MAPS, &config_map(name)).await;
        test.store_as_earlier(KubeKind::ConfigMap, name, |_, object| *object = owned_by(object.take(), owner)).await;
    }
    test.create(CONFIG_MAPS, &owned_by(config_map("of-today"), &elsewhere("Service"))).await;
    test.settle().await;
    assert_eq!(test.names(CONFIG_MAPS).await, ["of-0-2", "of-0-3"]);
    for name in ["of-0-2", "of-0-3"] {
        test.merge(&format!("{CONFIG_MAPS}/{name}"), &json!({"data": {"count": "1"}})).await;
    }
    test.delete(&format!("{DATA_SOURCES}/os")).await;
    test.settle().await;
    assert_eq!(test.names(CONFIG_MAPS).await, ["of-0-2"]);
}

#[tokio::test(start_paused = true)]
async fn earlier_probe_runs_only_with_the_rights_of_its_writer() {
    let path = WEB.replace("web", "vm-1");
    for (writer, runs) in [("ada", true), ("bo", false)] {
        let mut world = World::with_migrating_hosts();
        let vm = world.add_running_vm(1, vm_spec(1, Bytes::mib(256)), 1);
        let (uid, rights) = ("editor".parse().unwrap(), [Right::VmRead, Right::VmUpdate].into());
        world.apply_ok(Body::CreateRole { uid, name: name("editor"), rights });
        for (account, role) in [("ada", "cluster-admin"), ("bo", "editor")] {
            let (uid, grants) = (account.parse().unwrap(), [Grant { role: name(role), project: None }].into());
            world.apply_ok(Body::CreateAccount { uid, name: name(account), labels: BTreeMap::new(), grants });
        }
        let test = Test::with(world);
        tokio::spawn(test.inner.api.clone().run_probes());
        test.inner.check_result.send_replace(Some(false));
        test.merge(&path, &json!({"metadata": {"annotations": {"a": "b"}}})).await;
        test.store_as_earlier(KubeKind::VirtualMachine, "vm-1", |stored, object| {
            stored.author = Actor { role: ActorRole::Operator, name: writer.into() };
            for probe in ["readinessProbe", "livenessProbe"] {
                object["spec"]["template"]["spec"][probe] = json!({"tcpSocket": {"port": 80}});
            }
        })
        .await;
        // A later writer lends its rights to no probe.
        test.merge(&path, &json!({"spec": {"template": {"metadata": {"labels": {"app": "web"}}}}})).await;
        let status = test.get(&path).await["status"].take();
        assert_eq!(status["ready"].is_true(), !runs, "{status}");
        assert_eq!(status["conditions"].items().iter().any(|one| one["type"] == "ProbesAllowed"), !runs);
        let restarts = async || {
            tokio::time::sleep(Duration::from_secs(60)).await;
            test.cluster().vms[&vm].restart_count
        };
        assert_eq!(restarts().await, u64::from(runs));
        let other_port = json!({"livenessProbe": {"tcpSocket": {"port": 81}}});
        test.merge(&path, &json!({"spec": {"template": {"spec": other_port}}})).await;
        assert_eq!(restarts().await, 1);
    }
}
