//! Whose rights count for what the leader does later.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::access::Grant;
use berth_model::testing::name;
use berth_model::{Actor, ActorRole};
use berth_state::Precondition;

use super::*;

const WEB: &str = "/apis/kubevirt.io/v1/namespaces/default/virtualmachines/web";
const ACTIONS: &str = "/apis/subresources.kubevirt.io/v1/namespaces/default/virtualmachines/web";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const INSTANCETYPES: &str = "/apis/instancetype.kubevirt.io/v1beta1/namespaces/default/virtualmachineinstancetypes";

fn operator_in(project: &str) -> BTreeSet<Grant> {
    [Grant { role: name("operator"), project: Some(name(project)) }].into()
}

impl Test {
    /// `ada` has all rights, and `bo`, who is the client, is an operator in `default`. `shop` has the volume `golden`.
    async fn with_accounts() -> Self {
        let mut test = Self::new();
        let golden = json!({"source": {"registry": {"url": "docker://berth.dev/images/tiny"}}, "storage": {}});
        let data_volumes = "/apis/cdi.kubevirt.io/v1beta1/namespaces/shop/datavolumes";
        test.create(data_volumes, &json!({"metadata": {"name": "golden"}, "spec": golden})).await;
        let admin = [Grant { role: name("cluster-admin"), project: None }].into();
        for (account, grants) in [("ada", admin), ("bo", operator_in("default"))] {
            let uid = account.parse().unwrap();
            test.apply(Body::CreateAccount { uid, name: name(account), labels: BTreeMap::new(), grants });
        }
        test.act_as("bo");
        test
    }

    fn act_as(&mut self, account: &str) {
        self.client = Client::account(Actor { role: ActorRole::Operator, name: account.into() }, String::new());
    }

    fn let_bo_use_shop(&self, is_allowed: bool) {
        let (shop, nothing) = (operator_in("shop"), BTreeSet::new());
        let (add_grants, remove_grants) = if is_allowed { (shop, nothing) } else { (nothing, shop) };
        self.apply(Body::UpdateAccount {
            name: name("bo"),
            add_grants,
            remove_grants,
            expect: Precondition::default(),
        });
    }

    fn has_copy(&self) -> bool {
        self.cluster().volume_by_name(&name("default"), &name("copy")).is_some()
    }
}

fn copy_template(class: &str) -> Value {
    let spec =
        json!({"source": {"pvc": {"namespace": "shop", "name": "golden"}}, "storage": {"storageClassName": class}});
    json!({"spec": {"dataVolumeTemplates": [{"metadata": {"name": "copy"}, "spec": spec}]}})
}

fn attach_copy() -> Value {
    json!({"name": "copy", "disk": {"disk": {"bus": "scsi"}}, "volumeSource": {"dataVolume": {"name": "copy"}}})
}

fn waiting_vm() -> Value {
    let mut object = vm("web");
    let seed = json!({"name": "seed", "cloudInitNoCloud": {"secretRef": {"name": "seed"}}});
    object["spec"]["template"]["spec"]["volumes"].as_array_mut().unwrap().push(seed);
    object
}

fn gpus() -> Value {
    json!([{"name": "gpu", "deviceName": "10de:20b0"}])
}

fn copying_claim() -> Value {
    let source = json!({"kind": "PersistentVolumeClaim", "namespace": "shop", "name": "golden"});
    json!({"metadata": {"name": "copy"}, "spec": {"storageClassName": "later", "dataSourceRef": source}})
}

#[tokio::test(start_paused = true)]
async fn copy_from_another_project_is_refused_at_once() {
    let test = Test::with_accounts().await;
    let mut new_vm = vm("web");
    new_vm["spec"]["dataVolumeTemplates"] = copy_template("later")["spec"]["dataVolumeTemplates"].clone();
    test.refused(403, &format!("POST {VMS}"), &new_vm).await;
    test.refused(403, &format!("POST {CLAIMS}"), &copying_claim()).await;
    test.create(VMS, &vm("web")).await;
    let status = test.refused(403, &format!("PATCH {WEB} {MERGE}"), &copy_template("")).await;
    assert!(status["message"].as_str().unwrap().contains("cannot copy the volume shop/golden"), "{status}");

    // The template would be used when this claim is deleted.
    let blank = json!({"metadata": {"name": "copy"}, "spec": {"resources": {"requests": {"storage": "1Gi"}}}});
    test.create(CLAIMS, &blank).await;
    test.refused(403, &format!("PATCH {WEB} {MERGE}"), &copy_template("")).await;
}

#[tokio::test(start_paused = true)]
async fn template_is_copied_with_the_rights_of_its_writer() {
    let mut test = Test::with_accounts().await;
    test.create(VMS, &vm("web")).await;
    test.let_bo_use_shop(true);
    test.merge(WEB, &copy_template("")).await;
    test.let_bo_use_shop(false);
    test.act_as("ada");
    test.merge(WEB, &json!({"spec": {"runStrategy": "Manual"}})).await;
    test.refused(403, &format!("PUT {ACTIONS}/addvolume"), &attach_copy()).await;
    let device = json!({"spec": {"template": {"spec": {"domain": {"devices": {"gpus": gpus()}}}}}});
    test.refused(403, &format!("PATCH {WEB} {MERGE}"), &device).await;
    test.settle().await;
    assert!(!test.has_copy());

    test.let_bo_use_shop(true);
    test.ok(&format!("PUT {ACTIONS}/addvolume"), &attach_copy()).await;
    assert!(test.has_copy());
}

#[tokio::test(start_paused = true)]
async fn later_writer_lends_no_rights_to_a_claim() {
    let mut test = Test::with_accounts().await;
    test.let_bo_use_shop(true);
    test.create(CLAIMS, &copying_claim()).await;
    test.let_bo_use_shop(false);
    test.act_as("ada");
    let change = json!({"spec": {"storageClassName": null, "resources": {"requests": {"storage": "10Gi"}}}});
    test.refused(403, &format!("PATCH {CLAIMS}/copy {MERGE}"), &change).await;
    test.settle().await;
    assert!(!test.has_copy());
}

#[tokio::test(start_paused = true)]
async fn start_by_another_client_keeps_the_author() {
    let mut test = Test::with_accounts().await;
    test.create(VMS, &waiting_vm()).await;
    test.act_as("ada");
    test.ok(&format!("PUT {ACTIONS}/start"), &Value::Null).await;
    test.apply(Body::DeleteAccount { name: name("bo"), expect: Precondition::default() });
    test.create(SECRETS, &json!({"metadata": {"name": "seed"}, "stringData": {"userdata": "#cloud-config"}})).await;
    test.settle().await;
    assert_eq!(test.cluster().vms.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn waiting_vm_gets_no_device_from_an_operator() {
    let mut test = Test::with_accounts().await;
    let size = json!({"cpu": {"guest": 1, "dedicatedCPUPlacement": true}, "memory": {"guest": "128Mi"}});
    test.create(INSTANCETYPES, &json!({"metadata": {"name": "small"}, "spec": size})).await;
    let mut object = waiting_vm();
    object["spec"]["instancetype"] = json!({"kind": "VirtualMachineInstancetype", "name": "small"});
    object["spec"]["template"]["spec"]["domain"].as_object_mut().unwrap().remove("memory");
    test.act_as("ada");
    test.create(VMS, &object).await;
    test.act_as("bo");
    let device = json!({"spec": {"template": {"spec": {"domain": {"devices": {"gpus": gpus()}}}}}});
    test.refused(403, &format!("PATCH {WEB} {MERGE}"), &device).await;
    test.refused(403, &format!("PATCH {INSTANCETYPES}/small {MERGE}"), &json!({"spec": {"gpus": gpus()}})).await;
}

#[tokio::test(start_paused = true)]
async fn missing_instance_type_hides_no_device() {
    let mut test = Test::with_accounts().await;
    let mut object = vm("web");
    object["spec"]["instancetype"] = json!({"kind": "VirtualMachineInstancetype", "name": "small"});
    object["spec"]["template"]["spec"]["domain"].as_object_mut().unwrap().remove("memory");
    test.act_as("ada");
    test.create(VMS, &object).await;
    test.act_as("bo");
    let device = json!({"spec": {"template": {"spec": {"domain": {"devices": {"gpus": gpus()}}}}}});
    test.refused(403, &format!("PATCH {WEB} {MERGE}"), &device).await;
    let size = json!({"cpu": {"guest": 1}, "memory": {"guest": "128Mi"}, "gpus": gpus()});
    test.refused(403, &format!("POST {INSTANCETYPES}"), &json!({"metadata": {"name": "small"}, "spec": size})).await;
}

#[tokio::test(start_paused = true)]
async fn service_gets_its_address_by_its_author() {
    let mut test = Test::with_accounts().await;
    test.create(networks::SERVICES, &networks::service("LoadBalancer")).await;
    test.act_as("ada");
    test.merge(networks::WEB, &json!({"spec": {"selector": {"app": "db"}}})).await;
    test.apply(Body::DeleteAccount { name: name("bo"), expect: Precondition::default() });
    test.add_address_pool();
    test.settle().await;
    let change = json!({"spec": {"selector": {"app": "web"}}});
    test.refused(403, &format!("PATCH {} {MERGE}", networks::WEB), &change).await;
    assert!(test.balancer_spec().is_internal);
}

#[tokio::test(start_paused = true)]
async fn operator_changes_no_policy_and_no_network() {
    let mut test = Test::with_accounts().await;
    for collection in [networks::POLICIES, networks::DEFINITIONS] {
        let object = json!({"metadata": {"name": "closed"}, "spec": {}});
        test.refused(403, &format!("POST {collection}"), &object).await;
        test.act_as("ada");
        test.create(collection, &object).await;
        test.act_as("bo");
        test.refused(403, &format!("DELETE {collection}/closed"), &Value::Null).await;
        let owned =
            owned_by(object, &json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a", "uid": "a"}}));
        test.refused(403, &format!("PUT {collection}/closed"), &owned).await;
    }
}
