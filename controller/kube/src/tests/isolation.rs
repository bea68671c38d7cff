//! The credentials of one project see and change nothing of another's. The requests are generated from the tables of
//! resources and subresources, so a new kind is covered without a change here.

use berth_model::access::Grant;
use berth_model::kube::{KubeAction, KubeKey, KubeKind, KubeObject, KubeProgress};
use berth_model::mobility::{BudgetLimit, VmShare};
use berth_model::testing::{name, operator_actor};
use berth_model::{Actor, ActorRole, Meta, Name, Uid};
use berth_state::testing::drain::create_budget;

use super::watches::events;
use super::*;
use crate::json::Json as _;
use crate::resource::{Resource, SUBRESOURCES, SUBRESOURCES_GROUP};
use crate::source::Body as SealedBody;
use crate::store::record::{put, seal};

/// It has the objects. The clients belong to `shop`.
const OTHER: &str = "default";
const APPLY: &str = "application/apply-patch+yaml";

fn collection(resource: Resource, namespace: Option<&str>) -> String {
    let prefix = if resource.group().is_empty() { "api" } else { "apis" };
    let namespace = namespace.filter(|_| resource.is_namespaced()).map(|name| format!("namespaces/{name}/"));
    format!("/{prefix}/{}/{}{}", resource.api_version(), namespace.unwrap_or_default(), resource.plural())
}

fn resources() -> impl Iterator<Item = Resource> {
    Resource::ALL.iter().copied().filter(|resource| !resource.is_review())
}

fn has_list(resource: Resource) -> bool {
    resource.verbs().contains(&"list")
}

fn belongs_to_projects(resource: Resource) -> bool {
    resource.is_namespaced() || matches!(resource, Resource::Namespace | Resource::PersistentVolume)
}

/// Every verb of the resource and of its subresources, for the object with this name.
fn requests(resource: Resource, namespace: &str, object: &str) -> Vec<String> {
    let all = collection(resource, Some(namespace));
    let one = format!("{all}/{object}");
    let by_verb = |verb: &&str| match *verb {
        "get" => vec![format!("GET {one}"), format!("GET {one}/status")],
        "list" | "watch" if !resource.is_namespaced() => Vec::new(),
        "list" => vec![format!("GET {all}")],
        "watch" => vec![format!("GET {all}?watch=true"), format!("GET {one}?watch=true")],
        "create" => vec![format!("POST {all}"), format!("POST {all}?dryRun=All")],
        "update" => vec![format!("PUT {one}")],
        "patch" => vec![format!("PATCH {one} {MERGE}"), format!("PATCH {one}?fieldManager=test {APPLY}")],
        "delete" => vec![format!("DELETE {one}")],
        "deletecollection" => vec![format!("DELETE {all}")],
        other => panic!("there is no request for the verb {other}"),
    };
    let mut lines: Vec<_> = resource.verbs().iter().flat_map(by_verb).collect();
    for subresource in SUBRESOURCES.iter().filter(|subresource| subresource.of == resource) {
        let (method, plural) = (if subresource.verb == "get" { "GET" } else { "PUT" }, resource.plural());
        let parent = format!("/apis/{SUBRESOURCES_GROUP}/v1/namespaces/{namespace}/{plural}/{object}");
        let port = if subresource.name == "portforward" { "/22" } else { "" };
        lines.push(format!("{method} {parent}/{}{port}", subresource.name));
    }
    lines.extend((resource == Resource::ServiceAccount).then(|| format!("POST {one}/token")));
    lines.extend((resource == Resource::Pod).then(|| format!("POST {one}/eviction")));
    lines
}

impl Test {
    /// The other project has objects of every kind. Returns the clients of `shop` too, from a viewer to an admin.
    async fn with_two_projects() -> (Self, Vec<Client>) {
        let mut test = Self::with_running_vm();
        test.apply(create_budget("all", BudgetLimit::MinAvailable(VmShare::Percent(100))));
        let migration = json!({"metadata": {"name": "move"}, "spec": {"vmiName": "vm-1"}});
        test.create(&collection(Resource::Migration, Some(OTHER)), &migration).await;
        test.create(networks::SERVICES, &networks::service("ClusterIP")).await;
        let claim = json!({"metadata": {"name": "data"}, "spec": {"resources": {"requests": {"storage": "1Gi"}}}});
        test.create(&collection(Resource::Claim, Some(OTHER)), &claim).await;
        let kinds = Resource::ALL.iter().filter_map(|resource| resource.stored_kind());
        kinds.filter(|kind| kind.is_namespaced()).for_each(|kind| test.store_empty_object(kind));

        let in_shop = |resource| collection(resource, Some("shop"));
        let (metadata, all) = (json!({"name": "robot"}), json!(["*"]));
        let rules = json!([{"apiGroups": all, "resources": all, "verbs": all}]);
        let (role, subjects) =
            (json!({"kind": "Role", "name": "robot"}), json!([{"kind": "ServiceAccount", "name": "robot"}]));
        test.create(&in_shop(Resource::ServiceAccount), &json!({"metadata": metadata})).await;
        test.create(&in_shop(Resource::Role), &json!({"metadata": metadata, "rules": rules})).await;
        let binding = json!({"metadata": metadata, "roleRef": role, "subjects": subjects});
        test.create(&in_shop(Resource::RoleBinding), &binding).await;
        let answer =
            test.create(&format!("{}/robot/token", in_shop(Resource::ServiceAccount)), &json!({"spec": {}})).await;
        let mut clients = vec![test.client_of(answer["status"]["token"].text()).await.unwrap()];

        test.client = test.add_account("ada", "cluster-admin", None);
        clients.extend(["viewer", "operator", "admin"].map(|role| test.add_account(role, role, Some(name("shop")))));
        test.settle().await;
        (test, clients)
    }

    /// Needs no valid spec of the kind. The leader may find that it stands for nothing, so a finalizer keeps it.
    fn store_empty_object(&self, kind: KubeKind) {
        let key = KubeKey::new(kind, &name(OTHER), &format!("empty-{}", kind.name()));
        let mut draft = self.inner.controller.control.draft(&self.cluster());
        let uid = Uid::from_bits(draft.random());
        let body = SealedBody { object: json!({"metadata": {}}), ..SealedBody::default() };
        let meta = Meta::new(key.project.clone(), key.history_name(), uid, draft.now());
        let stored = KubeObject {
            meta: Meta { finalizers: vec!["example.com/kept".into()], ..meta },
            kind,
            name: key.name,
            owner_uids: Vec::new(),
            author: operator_actor(),
            progress: KubeProgress::default(),
            body: seal(&draft, uid, &body).unwrap(),
        };
        if self.cluster().kube.get(&stored.key()).is_none() {
            put(&mut draft, &operator_actor(), KubeAction::Create, stored).unwrap();
            self.apply(draft.take_transaction());
        }
    }

    fn add_account(&self, account: &str, role: &str, project: Option<Name>) -> Client {
        let (uid, grants) = (account.parse().unwrap(), [Grant { role: name(role), project }].into());
        self.apply(Body::CreateAccount { uid, name: name(account), labels: [].into(), grants });
        Client::account(Actor { role: ActorRole::Operator, name: account.into() }, String::new())
    }

    /// The metadata of the other project's objects, as the administrator of the cluster sees it.
    async fn objects_of_other(&self, resource: Resource) -> Vec<Value> {
        let list = self.get(&collection(resource, Some(OTHER))).await;
        let all = list["items"].items().iter().map(|object| object["metadata"].clone());
        let objects: Vec<_> = all.filter(|metadata| metadata["name"] != "shop").collect();
        assert!(!objects.is_empty(), "create a {} in with_two_projects", resource.kind());
        objects
    }
}

#[tokio::test(start_paused = true)]
async fn every_request_to_another_project_is_forbidden() {
    let (mut test, clients) = Test::with_two_projects().await;
    let mut table = Vec::new();
    for resource in resources().filter(|resource| belongs_to_projects(*resource)) {
        // The answer must not tell what exists either.
        let absent = if resource == Resource::PersistentVolume { "default.absent" } else { "absent" };
        let existing = if has_list(resource) { test.objects_of_other(resource).await } else { Vec::new() };
        let targets = existing.iter().map(|metadata| (OTHER, metadata["name"].text()));
        for (namespace, object) in targets.chain([(OTHER, absent), ("absent", absent)]) {
            let body = json!({"metadata": {"name": object}});
            table.extend(requests(resource, namespace, object).into_iter().map(|line| (line, body.clone())));
        }
    }
    assert!(table.len() > 1000, "{}", table.len());
    for client in clients {
        test.client = client;
        for (line, body) in &table {
            test.refused(403, line, body).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lists_of_all_projects_leave_out_the_others() {
    let (mut test, clients) = Test::with_two_projects().await;
    let (administrator, mut shown) = (test.client.clone(), 0);
    for resource in resources().filter(|resource| belongs_to_projects(*resource) && has_list(*resource)) {
        test.client = administrator.clone();
        let (foreign, path) = (test.objects_of_other(resource).await, collection(resource, None));
        for client in &clients {
            test.client = client.clone();
            let (code, list) = test.send(&format!("GET {path}"), &Value::Null).await;
            assert!([200, 403].contains(&code), "{path}: {list}");
            shown += list["items"].items().len();
            let line = format!("GET {path}?watch=true&timeoutSeconds=1");
            let watch = test.inner.request(Some(client.clone()), &line, b"").await.unwrap();
            let answers = format!("{list} {}", Value::from(events(watch).await));
            let leaked = foreign.iter().find(|metadata| answers.contains(metadata["uid"].text()));
            assert_eq!(leaked, None, "{path} for {}", client.actor.name);
        }
    }
    assert!(shown > 0, "the clients see not even their own objects");
}

#[tokio::test(start_paused = true)]
async fn project_changes_nothing_of_the_cluster() {
    let (mut test, clients) = Test::with_two_projects().await;
    for client in clients {
        test.client = client;
        for resource in resources().filter(|resource| !belongs_to_projects(*resource)) {
            for line in requests(resource, OTHER, "h1").iter().filter(|line| !line.starts_with("GET")) {
                test.refused(403, line, &json!({"metadata": {"name": "h1"}})).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn body_cannot_name_another_project() {
    let (mut test, clients) = Test::with_two_projects().await;
    test.client = clients.last().unwrap().clone();
    let is_writable = |resource: &Resource| resource.is_namespaced() && resource.stored_kind().is_some();
    for resource in resources().filter(is_writable) {
        let body = json!({"metadata": {"name": "new", "namespace": OTHER}});
        test.refused(400, &format!("POST {}", collection(resource, Some("shop"))), &body).await;
    }
}
