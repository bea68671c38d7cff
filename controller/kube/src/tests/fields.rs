//! Walks the schemas, and proves for each field that it takes effect, causes a warning or is refused.
//!
//! The proof is a pair of requests that differ only in that field, and after which Berth's own objects, the status, the
//! warnings or the refusal differ. It is made for a new object, and for a change of a stored one. `fields.yaml` has the
//! objects that are varied, and the fields for which no such proof can exist.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::slice::from_ref;
use std::sync::Arc;

use berth_model::Bytes;
use berth_model::network::NetworkObjectSpec;
use berth_model::testing::vm_spec;
use berth_state::testing::network::{create_object, pool};

use super::*;
use crate::json::Json as _;
use crate::resource::Resource;
use crate::schema::{Schema, Type, definition};

/// In a path, every item of a list.
const ITEM: &str = "[]";

/// A field without fields of its own.
struct Leaf {
    path: Vec<&'static str>,
    kind: &'static Type,
    description: &'static str,
}

/// `whole` are the ends of paths that count as leaves.
fn add_leaves(leaves: &mut Vec<Leaf>, whole: &Value, leaf: Leaf) {
    let below = |name| [&leaf.path[..], &[name]].concat();
    match leaf.kind {
        _ if whole.texts().any(|end| leaf.path.ends_with(&end.split('.').collect::<Vec<_>>())) => leaves.push(leaf),
        Type::Object(name) if !definition(name).fields.is_empty() => {
            // What all kinds share has tests of its own.
            let is_shared = |name| leaf.path.is_empty() && ["apiVersion", "kind", "metadata", "status"].contains(&name);
            for field in definition(name).fields.iter().filter(|field| !is_shared(field.name)) {
                add_leaves(
                    leaves,
                    whole,
                    Leaf { path: below(field.name), kind: &field.kind, description: field.description },
                );
            }
        }
        Type::List(item) if item.object_name().is_some() => {
            add_leaves(leaves, whole, Leaf { path: below(ITEM), kind: item, ..leaf });
        }
        _ => leaves.push(leaf),
    }
}

/// Values to try. The words of a description are among them, because it names the valid ones.
fn values(kind: &Type, description: &str) -> Vec<Value> {
    match kind {
        Type::Boolean => vec![true.into(), false.into()],
        Type::Integer | Type::IntOrString => vec![2.into(), 3.into(), 30_080.into()],
        Type::Quantity => vec!["2Gi".into(), "1Mi".into()],
        Type::Bytes => vec!["eA==".into()],
        Type::Time | Type::MicroTime => vec!["2026-01-01T00:00:00Z".into()],
        Type::String => {
            let words = description.split([' ', ',', '.', ':', ';']).filter(|word| !word.is_empty()).take(8);
            ["other"].into_iter().chain(words).map(Value::from).collect()
        }
        Type::List(item) => values(item, description).into_iter().map(|value| json!([value])).collect(),
        Type::Map(item) => {
            let with_keys = |value: Value| ["other", "cpu", "memory", "storage"].map(|key| json!({key: value}));
            values(item, "").into_iter().flat_map(with_keys).collect()
        }
        Type::Object(name) if let Some(field) = definition(name).fields.first() => {
            values(&field.kind, "").into_iter().map(|value| json!({field.name: value})).collect()
        }
        Type::Object(_) | Type::Any | Type::Fields => vec![json!({})],
    }
}

/// The places in an object where a path could be, as the steps to them, each with how many of those exist.
fn places(object: &Value, path: &[&'static str]) -> Vec<(Vec<String>, usize)> {
    let Some((first, rest)) = path.split_first() else { return vec![(Vec::new(), 0)] };
    let children: Vec<(String, &Value)> = match object.items() {
        _ if *first != ITEM => vec![((*first).to_owned(), &object[first])],
        [] => vec![("0".to_owned(), &Value::Null)],
        items => items.iter().enumerate().map(|(index, item)| (index.to_string(), item)).collect(),
    };
    let through = |(step, child): (String, &Value)| {
        let exists = usize::from(!child.is_null());
        let longer = move |(steps, depth)| ([vec![step.clone()], steps].concat(), depth + exists);
        places(child, rest).into_iter().map(longer).collect::<Vec<_>>()
    };
    children.into_iter().flat_map(through).collect()
}

/// Null leaves the field absent, but still adds its parents.
fn with_value(object: &Value, steps: &[String], value: Value) -> Value {
    let mut changed = object.clone();
    let place = steps.iter().fold(&mut changed, |at, step| match step.parse::<usize>() {
        Ok(index) => {
            if at.is_blank() {
                *at = json!([{}]);
            }
            &mut at[index]
        }
        Err(_) => &mut at[step],
    });
    *place = value;
    let (name, parents) = steps.split_last().unwrap();
    let parent = changed.pointer_mut(&parents.iter().map(|step| ["/", step].concat()).collect::<String>()).unwrap();
    if parent.get(name) == Some(&Value::Null) {
        parent.remove(name);
    }
    changed
}

fn resource_of(object: &Value) -> Resource {
    Resource::ALL.iter().copied().find(|resource| object["kind"] == resource.kind()).unwrap()
}

fn collection(object: &Value) -> String {
    let resource = resource_of(object);
    let root = if resource.group().is_empty() { "api" } else { "apis" };
    let namespace = if resource.is_namespaced() { "namespaces/default/" } else { "" };
    format!("/{root}/{}/{namespace}{}", resource.api_version(), resource.plural())
}

/// All that a client can notice, apart from getting back what it has sent.
#[derive(PartialEq, Default)]
struct Outcome {
    refusals: Vec<String>,
    warnings: Vec<String>,
    statuses: Vec<Value>,
    native: String,
}

/// Sends the objects with `POST` or `PUT`. Returns the state after that too.
async fn write(cluster: &Cluster, method: &str, objects: &[Value]) -> (Outcome, Arc<Cluster>) {
    let (test, mut outcome) = (Test::without_leader(cluster), Outcome::default());
    // Random numbers are counted from the start in each test, and the UIDs in this state must not be drawn again.
    let draft = test.inner.controller.control.draft(&test.cluster());
    (0..cluster.revision.0 * 8).for_each(|_| _ = draft.random());
    for mut object in objects.iter().cloned() {
        let mut line = format!("{method} {}", collection(&object));
        if method == "PUT" {
            object["metadata"]["resourceVersion"] = cluster.revision.to_string().into();
            line = format!("{line}/{}", object["metadata"]["name"].text());
        }
        let (line, body) = (line + "?fieldValidation=Strict", object.to_string());
        let (head, body) =
            test.inner.request(Some(test.client.clone()), &line, body.as_bytes()).await.unwrap().into_parts();
        let mut answer: Value = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap();
        outcome.warnings.extend(head.headers.get_all("warning").iter().map(|text| format!("{text:?}")));
        outcome.refusals.extend((!head.status.is_success()).then(|| answer["message"].to_string()));
        answer["status"].remove("observedGeneration");
        outcome.statuses.push(answer.remove("status"));
    }
    let after = test.cluster();
    let Cluster { vms, volumes, storage, images, networks, network_objects, projects, mobility, .. } = &*after;
    outcome.native = format!("{:?}", (vms, volumes, storage, images, networks, network_objects, projects, mobility));
    (outcome, after)
}

/// An object of an example.
struct Subject<'a> {
    /// The state with the objects before it.
    before: Arc<Cluster>,
    /// Itself, and those after it.
    objects: &'a [Value],
}

/// What variations of an object are compared with.
struct Reference {
    created: Outcome,
    stored: Arc<Cluster>,
    /// Of writing it again.
    unchanged: Outcome,
}

impl Subject<'_> {
    async fn create(&self, object: &Value) -> (Outcome, Arc<Cluster>) {
        write(&self.before, "POST", &[from_ref(object), &self.objects[1..]].concat()).await
    }

    async fn reference(&self, object: &Value) -> Reference {
        let (created, stored) = self.create(object).await;
        // If the parents that were added are refused, a change starts from the example itself.
        let (object, stored) = if created.refusals.is_empty() {
            (object, stored)
        } else {
            (&self.objects[0], self.create(&self.objects[0]).await.1)
        };
        Reference { created, unchanged: write(&stored, "PUT", from_ref(object)).await.0, stored }
    }
}

/// What is not proved about a field; none if all is. Many fields share their references.
async fn doubt(
    subjects: &[&Subject<'_>],
    references: &mut BTreeMap<(usize, String), Reference>,
    leaf: &Leaf,
) -> Option<&'static str> {
    let mut candidates = Vec::new();
    for (index, subject) in subjects.iter().enumerate() {
        candidates
            .extend(places(&subject.objects[0], &leaf.path).into_iter().map(|(steps, depth)| (depth, index, steps)));
    }
    let deepest = candidates.iter().map(|(depth, ..)| *depth).max();
    let mut doubt = if deepest.is_some() { "it is accepted without effect" } else { "its kind has no example" };
    for (_, index, steps) in candidates.into_iter().filter(|(depth, ..)| Some(*depth) == deepest) {
        let (subject, example) = (subjects[index], &subjects[index].objects[0]);
        let own = example.pointer(&format!("/{}", steps.join("/"))).cloned();
        let base = with_value(example, &steps, own.clone().unwrap_or_default());
        let reference = match references.entry((index, base.to_string())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) => free.insert(subject.reference(&base).await),
        };
        for value in own.map(|_| Value::Null).into_iter().chain(values(leaf.kind, leaf.description)) {
            let varied = with_value(example, &steps, value);
            if subject.create(&varied).await.0 != reference.created {
                let mut is_noticed = write(&reference.stored, "PUT", from_ref(&varied)).await.0 != reference.unchanged;
                // A change to the only value that Berth has needs no warning, but the way back does.
                if !is_noticed {
                    let back = subject.reference(&varied).await;
                    is_noticed = write(&back.stored, "PUT", from_ref(&base)).await.0 != back.unchanged;
                }
                if is_noticed {
                    return None;
                }
                doubt = "a change of it is accepted without effect";
            }
        }
    }
    Some(doubt)
}

#[tokio::test(start_paused = true)]
async fn every_field_takes_effect_warns_or_is_refused() {
    let text = std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/fields.yaml")).unwrap();
    let file = crate::wire::body::decode_yaml(&text).unwrap().value;
    let mut world = World::with_migrating_hosts();
    world.apply_ok(create_object("outside", NetworkObjectSpec::AddressPool(pool("192.0.2.10-192.0.2.12"))));
    world.add_running_vm(1, vm_spec(1, Bytes::mib(256)), 1);
    let (start, mut subjects) = (Arc::new(world.cluster), Vec::new());
    for objects in file["examples"].items().iter().map(Value::items) {
        let mut before = Arc::clone(&start);
        for index in 0..objects.len() {
            let (outcome, after) = write(&before, "POST", &objects[index..=index]).await;
            assert_eq!(outcome.refusals, [""; 0], "an example is refused");
            assert!(outcome == write(&before, "POST", &objects[index..=index]).await.0, "outcomes must be repeatable");
            subjects.push(Subject { before: std::mem::replace(&mut before, after), objects: &objects[index..] });
        }
    }
    subjects.sort_by_cached_key(|subject| json!(subject.objects).to_string().len());
    let mut unused: BTreeSet<_> = file["exempt"].entries().flat_map(|(_, parts)| parts.texts()).collect();
    let (exempt, mut doubts, mut seen) = (unused.clone(), Vec::new(), BTreeSet::new());
    for resource in Resource::ALL.iter().copied().filter(|resource| resource.stored_kind().is_some()) {
        // Kinds for one namespace and for all have the same spec.
        if resource.schema().member("spec").kind.object_name().is_some_and(|spec| !seen.insert(spec)) {
            continue;
        }
        let subjects: Vec<_> = subjects.iter().filter(|subject| resource_of(&subject.objects[0]) == resource).collect();
        let (mut leaves, mut references) = (Vec::new(), BTreeMap::new());
        add_leaves(
            &mut leaves,
            &file["whole"],
            Leaf { path: Vec::new(), kind: resource.schema().kind, description: "" },
        );
        for leaf in leaves {
            let name = format!(".{}.{}.", resource.kind(), leaf.path.join(".").replace(".[]", ""));
            if let Some(part) = exempt.iter().find(|part| name.contains(&format!(".{part}."))) {
                unused.remove(part);
            } else if let Some(doubt) = doubt(&subjects, &mut references, &leaf).await {
                doubts.push(format!("{}: {doubt}", name.trim_matches('.')));
            }
        }
    }
    assert!(doubts.is_empty() && unused.is_empty(), "{}\nexempt, but in no schema: {unused:?}", doubts.join("\n"));
}

/// Code, warnings and body of the answer to a request that stores no object, without the spec that it repeats.
async fn answer_to(cluster: &Cluster, line: &str, request: &Value) -> (u16, usize, Value) {
    let test = Test::without_leader(cluster);
    let answer = test.inner.request(Some(test.client.clone()), line, request.to_string().as_bytes()).await;
    let (head, body) = answer.unwrap().into_parts();
    let mut body: Value = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap();
    body.remove("spec");
    (head.status.as_u16(), head.headers.get_all("warning").iter().count(), body)
}

/// The other kinds that clients send are instances, whose spec is that of a VM, and questions that change nothing.
#[tokio::test(start_paused = true)]
async fn every_field_of_a_request_changes_its_answer() {
    const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
    let (test, robot) = (Test::with_running_vm(), json!({"metadata": {"name": "robot"}}));
    test.create(ACCOUNTS, &robot).await;
    test.create(SECRETS, &robot).await;
    let bound = json!({"spec": {"boundObjectRef": {"kind": "Secret", "name": "robot"}}});
    let requests = [
        ("TokenRequest", format!("POST {ACCOUNTS}/robot/token"), bound),
        ("Eviction", test.eviction_line().await, test.eviction().await),
        ("Node", format!("PATCH /api/v1/nodes/h1 {MERGE}"), json!({})),
    ];
    let (cluster, mut without_effect) = (test.cluster(), Vec::new());
    for (kind, line, request) in requests {
        let reference = answer_to(&cluster, &line, &request).await;
        assert_eq!(reference, answer_to(&cluster, &line, &request).await, "answers must be repeatable");
        let mut leaves = Vec::new();
        add_leaves(
            &mut leaves,
            &Value::Null,
            Leaf { path: Vec::new(), kind: Schema::named(kind).kind, description: "" },
        );
        for leaf in leaves {
            let (steps, _) = places(&request, &leaf.path).remove(0);
            let mut is_noticed = false;
            for value in values(leaf.kind, leaf.description) {
                is_noticed |= answer_to(&cluster, &line, &with_value(&request, &steps, value)).await != reference;
            }
            without_effect.extend((!is_noticed).then(|| leaf.path.join(".")));
        }
    }
    let only_name_a_type = ["spec.boundObjectRef.apiVersion", "deleteOptions.apiVersion", "deleteOptions.kind"];
    assert_eq!(without_effect, only_name_a_type);
}
