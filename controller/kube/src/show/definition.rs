//! CustomResourceDefinitions of the kinds that are extensions in Kubernetes. Tools read their schemas, and operators
//! look for them to learn whether KubeVirt is installed.

use berth_model::Timestamp;
use serde_json::{Value, json};

use super::{condition, derived_uid};
use crate::json::{self, Json as _};
use crate::resource::Resource;
use crate::wire::openapi;

pub(crate) fn defined() -> impl Iterator<Item = Resource> {
    Resource::ALL.iter().copied().filter(|resource| !resource.is_built_in() && resource.verbs().contains(&"get"))
}

pub(super) fn definition(resource: Resource, created_at: Timestamp) -> Value {
    let (name, kind) = (resource.full_name(), resource.kind());
    let mut names = json!({
        "plural": resource.plural(), "singular": kind.to_ascii_lowercase(), "kind": kind, "listKind": format!("{kind}List"),
    });
    names.set("shortNames", resource.short_names());
    names.set("categories", resource.is_in_category_all().then(|| vec!["all"]));
    let schema = json!({"openAPIV3Schema": openapi::inline_schema(resource)});
    let conditions = [("NamesAccepted", "NoConflicts"), ("Established", "InitialNamesAccepted")];
    json!({
        "metadata": {
            "name": name, "uid": derived_uid(&format!("definition {name}")).as_str(), "generation": 1,
            "creationTimestamp": json::time(created_at),
        },
        "spec": {
            "group": resource.group(), "names": names,
            "scope": if resource.is_namespaced() { "Namespaced" } else { "Cluster" },
            "versions": [{"name": resource.version(), "served": true, "storage": true, "schema": schema}],
        },
        "status": {
            "acceptedNames": names, "storedVersions": [resource.version()],
            "conditions": conditions.map(|(kind, reason)| condition(kind, true, reason, "", created_at)),
        },
    })
}
