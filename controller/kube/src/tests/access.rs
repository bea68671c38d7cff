//! What a ServiceAccount may do.

use berth_model::testing::{host_uid, name, vm_spec, vm_uid};
use berth_state::testing::create_vm_command;
use berth_state::{HostPatch, Precondition};

use super::*;

const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

impl Test {
    /// Creates the ServiceAccount `robot` with a Role that has these rules, and returns a token.
    pub(super) async fn robot_token(&self, rules: Value) -> String {
        let metadata = json!({"name": "robot"});
        self.create(ACCOUNTS, &json!({"metadata": metadata})).await;
        self.create(ROLES, &json!({"metadata": metadata, "rules": rules})).await;
        let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "robot"});
        let subjects = json!([{"kind": "ServiceAccount", "name": "robot", "namespace": "default"}]);
        self.create(BINDINGS, &json!({"metadata": metadata, "roleRef": role, "subjects": subjects})).await;
        let answer = self.create(&format!("{ACCOUNTS}/robot/token"), &json!({"spec": {}})).await;
        answer["status"]["token"].as_str().unwrap().to_owned()
    }

    pub(super) async fn client_of(&self, token: &str) -> Option<Client> {
        self.inner.api.service_account(token, String::new()).await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn role_permits_only_what_it_lists() {
    let mut test = Test::new();
    test.create(CONFIG_MAPS, &config_map("a")).await;
    let token = test
        .robot_token(
            json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get"], "resourceNames": ["a"]}]),
        )
        .await;
    test.client = test.client_of(&token).await.unwrap();
    test.get(&format!("{CONFIG_MAPS}/a")).await;
    for line in [
        format!("GET {CONFIG_MAPS}/b"),
        format!("GET {CONFIG_MAPS}"),
        format!("DELETE {CONFIG_MAPS}/a"),
        format!("GET {SECRETS}/a"),
    ] {
        test.refused(403, &line, &Value::Null).await;
    }
}

#[tokio::test(start_paused = true)]
async fn widest_role_ends_at_its_project() {
    let mut test = Test::new();
    let token = test.robot_token(json!([{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}])).await;
    test.client = test.client_of(&token).await.unwrap();
    test.create(VMS, &vm("web")).await;
    assert_eq!(test.names("/api/v1/namespaces").await, ["default"]);
    for line in [
        "GET /api/v1/namespaces/shop",
        "GET /api/v1/namespaces/shop/secrets",
        "GET /api/v1/namespaces/shop/configmaps?watch=true",
        "POST /api/v1/namespaces/shop/configmaps",
        "GET /api/v1/secrets",
        "POST /api/v1/namespaces",
        "PUT /apis/subresources.kubevirt.io/v1/namespaces/shop/virtualmachines/web/start",
        "POST /api/v1/namespaces/default/serviceaccounts/robot/token",
        "POST /apis/rbac.authorization.k8s.io/v1/namespaces/default/roles",
    ] {
        test.refused(403, line, &json!({"metadata": {"name": "a"}})).await;
    }
}

#[tokio::test(start_paused = true)]
async fn role_for_nodes_shows_only_the_zones_of_its_own_vms() {
    let mut world = World::with_address_pool();
    world.run_app(1, "web", 1);
    world.apply_ok(create_project_command("shop", []));
    let mut create = create_vm_command(2, vm_spec(1, berth_model::Bytes::mib(64)));
    let Body::CreateVm { project, .. } = &mut create else { panic!("not a new VM") };
    *project = name("shop");
    world.apply_ok(create);
    world.assign(vm_uid(2), host_uid(2), [2], 0);
    let patch = Box::new(HostPatch { zone: Some(Some(name("east"))), ..HostPatch::default() });
    world.apply_ok(Body::UpdateHost { host: host_uid(1), patch, expect: Precondition::default() });
    let mut test = Test::without_leader(&world.cluster);
    let token = test.robot_token(json!([{"apiGroups": [""], "resources": ["nodes"], "verbs": ["*"]}])).await;
    let operator = test.client.clone();
    test.client = test.client_of(&token).await.unwrap();
    let metadata = json!({"name": "h1", "labels": {"topology.kubernetes.io/zone": "east"}});
    assert_eq!(test.get("/api/v1/nodes/h1").await, json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}));
    for path in ["/h2", "/h3", "/h9", "", "/h1?watch=true"] {
        test.refused(403, &format!("GET /api/v1/nodes{path}"), &Value::Null).await;
    }
    let robot = std::mem::replace(&mut test.client, operator);
    let rules = json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]);
    test.merge(&format!("{ROLES}/robot"), &json!({"rules": rules})).await;
    test.client = robot;
    test.refused(403, "GET /api/v1/nodes/h1", &Value::Null).await;
}

#[tokio::test(start_paused = true)]
async fn token_ends_with_its_account() {
    let test = Test::new();
    let token = test.robot_token(json!([])).await;
    let middle = token.len() - 10;
    let altered = format!(
        "{}{}{}",
        &token[..middle],
        if &token[middle..=middle] == "A" { "B" } else { "A" },
        &token[middle + 1..]
    );
    assert!(test.client_of(&token).await.is_some() && test.client_of(&altered).await.is_none());
    test.delete(&format!("{ACCOUNTS}/robot")).await;
    test.create(ACCOUNTS, &json!({"metadata": {"name": "robot"}})).await;
    assert!(test.client_of(&token).await.is_none());
    assert_eq!(test.inner.request(None, &format!("GET {CONFIG_MAPS}"), b"").await.unwrap().status(), 401);
}

#[tokio::test(start_paused = true)]
async fn one_verb_does_not_give_another() {
    let mut test = Test::new();
    let secret = test.create(SECRETS, &json!({"metadata": {"name": "a"}, "stringData": {"key": "x"}})).await;
    test.create(CONFIG_MAPS, &config_map("a")).await;
    let rule = |resource: &str, verb: &str| json!({"apiGroups": [""], "resources": [resource], "verbs": [verb]});
    let token = test.robot_token(json!([rule("secrets", "deletecollection"), rule("configmaps", "patch")])).await;
    test.client = test.client_of(&token).await.unwrap();
    test.refused(403, &format!("PATCH {CONFIG_MAPS}/a {MERGE}"), &owned_by(config_map("a"), &secret)).await;
    assert_eq!(test.ok(&format!("DELETE {SECRETS}"), &Value::Null).await["items"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn roles_of_a_namespace_have_a_size_limit() {
    let test = Test::new();
    let role = |name: &str| {
        let names: Vec<String> = (0..6000).map(|number| format!("{number:0100}")).collect();
        let rule = json!({"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"], "resourceNames": names});
        json!({"metadata": {"name": name}, "rules": [rule]})
    };
    test.create(ROLES, &role("a")).await;
    test.refused(403, &format!("POST {ROLES}"), &role("b")).await;
}

#[tokio::test(start_paused = true)]
async fn account_without_a_binding_reads_nothing() {
    let mut test = Test::new();
    let token = test.robot_token(json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get"]}])).await;
    let (operator, robot) = (test.client.clone(), test.client_of(&token).await.unwrap());
    test.client = robot.clone();
    test.get("/apis/storage.k8s.io/v1/storageclasses").await;
    test.refused(403, "GET /api/v1/persistentvolumes", &Value::Null).await;
    test.client = operator;
    test.delete(&format!("{BINDINGS}/robot")).await;
    test.client = robot;
    for resource in crate::resource::Resource::ALL.iter().filter(|resource| resource.verbs().contains(&"list")) {
        let prefix = if resource.group().is_empty() { "api" } else { "apis" };
        let namespace = if resource.is_namespaced() { "namespaces/default/" } else { "" };
        let path = format!("/{prefix}/{}/{namespace}{}", resource.api_version(), resource.plural());
        for rest in ["", "?watch=true", "/default"] {
            test.refused(403, &format!("GET {path}{rest}"), &Value::Null).await;
        }
    }
}
