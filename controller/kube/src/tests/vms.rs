//! VirtualMachines and volumes, and Berth's own objects behind them.

use berth_model::Bytes;
use berth_model::project::QuotaResource;
use berth_model::testing::vm_spec;
use berth_model::vm::{RunStrategy, Vm};
use berth_state::testing::create_vm_command;

use super::*;

const SUBRESOURCES: &str = "/apis/subresources.kubevirt.io/v1/namespaces/default/virtualmachines";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";

impl Test {
    pub(super) fn only_vm(&self) -> Vm {
        let cluster = self.cluster();
        assert_eq!(cluster.vms.len(), 1);
        Vm::clone(cluster.vms.values().next().unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn spec_comes_back_as_it_was_sent() {
    let test = Test::new();
    let mut sent = vm("web");
    sent["spec"]["template"]["spec"]["domain"]["cpu"] = json!({"cores": 2});
    sent["spec"]["template"]["spec"]["domain"]["memory"] = json!({"guest": "0.25Gi"});
    test.create(VMS, &sent).await;
    let shown = test.get(&format!("{VMS}/web")).await;
    assert_eq!((&shown["spec"], &shown["status"]["printableStatus"]), (&sent["spec"], &json!("Stopped")));
    let native = test.only_vm().spec;
    assert_eq!((native.cpus, native.memory), (2, Bytes::mib(256)));
}

#[tokio::test(start_paused = true)]
async fn vm_waits_for_a_secret_that_it_owns() {
    let test = Test::new();
    let mut sent = vm("web");
    let seed = json!({"name": "seed", "cloudInitNoCloud": {"secretRef": {"name": "seed"}}});
    sent["spec"]["template"]["spec"]["volumes"].as_array_mut().unwrap().push(seed);
    let created = test.create(VMS, &sent).await;
    test.settle().await;
    assert_eq!(test.cluster().vms.len(), 0);
    test.create(
        SECRETS,
        &owned_by(json!({"metadata": {"name": "seed"}, "stringData": {"userdata": "#cloud-config"}}), &created),
    )
    .await;
    test.settle().await;
    assert_eq!(test.only_vm().meta.uid.as_str(), created["metadata"]["uid"]);
    test.delete(&format!("{VMS}/web")).await;
    test.settle().await;
    assert_eq!((test.cluster().vms.len(), test.cluster().kube.all().count()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn vm_of_the_other_api_can_be_changed_and_deleted() {
    let test = Test::new();
    test.apply(create_vm_command(1, vm_spec(1, Bytes::mib(128))));
    let before = test.only_vm();
    let path = format!("{VMS}/{}", before.meta.name);
    let mut shown = test.get(&path).await;
    shown["metadata"]["labels"] = json!({"tier": "front"});
    test.ok(&format!("PUT {path}?fieldValidation=Strict"), &shown).await;
    test.settle().await;
    let after = test.only_vm();
    assert_eq!((&after.spec, after.meta.labels["tier"].as_str()), (&before.spec, "front"));
    test.delete(&path).await;
    test.settle().await;
    test.refused(404, &format!("GET {path}"), &Value::Null).await;
}

#[tokio::test(start_paused = true)]
async fn power_calls_follow_the_rules_of_kubevirt() {
    let test = Test::new();
    test.create(VMS, &vm("web")).await;
    let call = |name: &str| format!("PUT {SUBRESOURCES}/web/{name}");
    for name in ["stop", "restart", "migrate"] {
        test.refused(409, &call(name), &Value::Null).await;
    }
    test.ok(&call("start"), &Value::Null).await;
    assert_eq!(test.only_vm().spec.run, RunStrategy::Always);
    assert_eq!(test.get(&format!("{VMS}/web")).await["spec"]["runStrategy"], "Always");
    test.refused(409, &call("start"), &Value::Null).await;
    test.ok(&call("stop"), &Value::Null).await;
    assert_eq!(test.only_vm().spec.run, RunStrategy::Halted);
}

#[tokio::test(start_paused = true)]
async fn claim_stays_while_a_vm_uses_it() {
    let test = Test::new();
    test.create(VMS, &vm("web")).await;
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    test.create(CLAIMS, &json!({"metadata": {"name": "data"}, "spec": spec})).await;
    let source = json!({"persistentVolumeClaim": {"claimName": "data", "hotpluggable": true}});
    let options = json!({"name": "data", "disk": {"disk": {"bus": "scsi"}}, "volumeSource": source});
    test.ok(&format!("PUT {SUBRESOURCES}/web/addvolume"), &options).await;
    test.delete(&format!("{CLAIMS}/data")).await;
    test.settle().await;
    assert_eq!((test.only_vm().spec.disks.len(), test.cluster().volumes.len()), (1, 1));
    test.ok(&format!("PUT {SUBRESOURCES}/web/removevolume"), &json!({"name": "data"})).await;
    test.settle().await;
    assert_eq!((test.only_vm().spec.disks.len(), test.cluster().volumes.len()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn quota_refuses_the_whole_object() {
    let test = Test::new();
    test.apply(create_project_command("small", [(QuotaResource::Vms, 1)]));
    let vms = VMS.replace("default", "small");
    test.create(&vms, &vm("a")).await;
    test.refused(403, &format!("POST {vms}"), &vm("b")).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_setting_is_named() {
    let test = Test::new();
    for (field, value) in [("architecture", json!("arm64")), ("volumes", json!([])), ("dnsPolicy", json!("Other"))] {
        let mut sent = vm("web");
        sent["spec"]["template"]["spec"][field] = value;
        let status = test.refused(422, &format!("POST {VMS}"), &sent).await;
        assert!(
            status["details"]["causes"][0]["field"].as_str().unwrap().starts_with("spec.template.spec."),
            "{status}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn claim_that_a_client_keeps_outlives_its_data_volume() {
    let data_volumes = "/apis/cdi.kubevirt.io/v1beta1/namespaces/default/datavolumes";
    let spec = json!({"source": {"blank": {}}, "storage": {"resources": {"requests": {"storage": "1Gi"}}}});
    for (metadata, volume_count) in [
        (json!({"labels": {"tier": "front"}}), 0),
        (json!({"ownerReferences": null}), 1),
        (json!({"finalizers": ["example.com/keep"]}), 1),
    ] {
        let test = Test::new();
        test.create(data_volumes, &json!({"metadata": {"name": "data"}, "spec": spec})).await;
        test.merge(&format!("{CLAIMS}/data"), &json!({"metadata": metadata})).await;
        test.delete(&format!("{data_volumes}/data")).await;
        test.settle().await;
        assert_eq!(test.cluster().volumes.len(), volume_count, "{metadata}");
    }
}

#[tokio::test(start_paused = true)]
async fn label_of_a_claim_protects_its_volume() {
    let test = Test::new();
    let spec = json!({"resources": {"requests": {"storage": "1Gi"}}});
    test.create(CLAIMS, &json!({"metadata": {"name": "data"}, "spec": spec})).await;
    for value in [json!("true"), Value::Null] {
        let labels = json!({berth_model::volume::Volume::DELETE_PROTECTION_LABEL: value});
        test.merge(&format!("{CLAIMS}/data"), &json!({"metadata": {"labels": labels}})).await;
        assert_eq!(test.cluster().volumes.values().next().unwrap().is_delete_protected(), !value.is_null());
    }
}
