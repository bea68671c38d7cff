//! Tests of the whole API, on a controller in memory. The lab tests it with real clients.

mod access;
mod bad_input;
mod catalog;
mod deferred;
mod drains;
mod earlier_objects;
mod failover;
mod fields;
mod guest_clusters;
mod hardware;
mod instances;
mod isolation;
mod later_rules;
mod migrations;
mod mobility_settings;
mod networks;
mod objects;
mod private_images;
mod probes;
mod snapshots;
mod tools;
mod uploads;
mod vms;
mod volumes;
mod watches;

use std::time::Duration;

use berth_control::in_memory::SilentHosts;
use berth_control::leader::{self, AnyDuty};
use berth_model::Revision;
use berth_state::testing::{World, create_project_command};
use berth_state::{Batch, Body, Cluster, Command};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use crate::testing::TestApi;
use crate::{Client, Reconciliation};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const VMS: &str = "/apis/kubevirt.io/v1/namespaces/default/virtualmachines";
const MERGE: &str = "application/merge-patch+json";

/// A cluster with two hosts, the image `tiny` and the projects `default` and `shop`.
struct Test {
    inner: TestApi,
    client: Client,
}

impl Test {
    fn new() -> Self {
        Self::with(World::with_pools())
    }

    fn with(mut world: World) -> Self {
        world.apply_ok(create_project_command("shop", []));
        let test = Self::without_leader(&world.cluster);
        let inner = &test.inner;
        let (control, journal) = (inner.controller.control.clone(), inner.api.journal.clone());
        let duties = move |_| vec![AnyDuty::new(Reconciliation::new(control.clone(), journal.clone()))];
        tokio::spawn(leader::run(inner.controller.control.clone(), std::sync::Arc::new(SilentHosts), duties));
        test
    }

    /// Only what requests do by themselves is done.
    fn without_leader(cluster: &Cluster) -> Self {
        Self { inner: TestApi::new(cluster), client: TestApi::operator() }
    }

    fn cluster(&self) -> std::sync::Arc<Cluster> {
        self.inner.controller.control.applied_state()
    }

    /// A copy of the state, from which the commands of hosts and of the leader can be built.
    fn world(&self) -> World {
        World { cluster: Cluster::clone(&self.cluster()), ..World::empty() }
    }

    fn revision(&self) -> Revision {
        self.cluster().revision
    }

    /// Executes a command as another API or the leader would.
    fn apply(&self, body: Body) {
        let command = Command { request: None, actor: berth_state::testing::actor_for(&self.cluster(), &body), body };
        let batch = Batch { proposed_at: self.inner.controller.control.now(), commands: vec![command] };
        self.inner.controller.log.commit(&batch).unwrap().remove(0).result.unwrap();
    }

    /// Lets the leader do all that it can. The clock is paused, so this takes no time.
    async fn settle(&self) {
        tokio::time::sleep(Duration::from_secs(10)).await;
    }

    async fn send_bytes(&self, line: &str, body: &[u8]) -> (u16, Value) {
        let response = self.inner.request(Some(self.client.clone()), line, body).await.unwrap();
        let code = response.status().as_u16();
        (code, serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap_or_default())
    }

    async fn send(&self, line: &str, body: &Value) -> (u16, Value) {
        self.send_bytes(line, &if body.is_null() { Vec::new() } else { body.to_string().into_bytes() }).await
    }

    async fn ok(&self, line: &str, body: &Value) -> Value {
        let (code, answer) = self.send(line, body).await;
        assert!((200..300).contains(&code), "{line}: {answer}");
        answer
    }

    /// Checks that a request gets a `Status` with this code, and changes nothing. Returns the status.
    async fn refused_bytes(&self, code: u16, line: &str, body: &[u8]) -> Value {
        let before = self.revision();
        let (actual, status) = self.send_bytes(line, body).await;
        assert_eq!(
            (actual, &status["kind"], &status["code"]),
            (code, &json!("Status"), &json!(code)),
            "{line}: {status}"
        );
        assert_eq!(self.revision(), before, "{line}");
        status
    }

    async fn refused(&self, code: u16, line: &str, body: &Value) -> Value {
        self.refused_bytes(code, line, &if body.is_null() { Vec::new() } else { body.to_string().into_bytes() }).await
    }

    async fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), &Value::Null).await
    }

    async fn create(&self, collection: &str, object: &Value) -> Value {
        self.ok(&format!("POST {collection}"), object).await
    }

    async fn merge(&self, path: &str, change: &Value) -> Value {
        self.ok(&format!("PATCH {path} {MERGE}"), change).await
    }

    async fn delete(&self, path: &str) {
        self.ok(&format!("DELETE {path}"), &Value::Null).await;
    }

    async fn names(&self, collection: &str) -> Vec<String> {
        names_in(&self.get(collection).await)
    }
}

fn names_in(list: &Value) -> Vec<String> {
    list["items"].as_array().unwrap().iter().map(|item| item["metadata"]["name"].as_str().unwrap().to_owned()).collect()
}

fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"count": "0"}})
}

fn owned_by(mut object: Value, owner: &Value) -> Value {
    let (name, uid) = (&owner["metadata"]["name"], &owner["metadata"]["uid"]);
    object["metadata"]["ownerReferences"] = json!([{"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": name, "uid": uid, "blockOwnerDeletion": true}]);
    object
}

/// A halted VM that boots from the image `tiny`.
fn vm(name: &str) -> Value {
    json!({
        "apiVersion": "kubevirt.io/v1",
        "kind": "VirtualMachine",
        "metadata": {"name": name},
        "spec": {"runStrategy": "Halted", "template": {"spec": {
            "domain": {"memory": {"guest": "128Mi"}, "devices": {"disks": [{"name": "root", "disk": {}}]}},
            "volumes": [{"name": "root", "containerDisk": {"image": "berth.dev/images/tiny"}}],
        }}},
    })
}
