//! Tells clients which resources there are, in the aggregated form and in the older one with a request for each group.

use serde_json::{Value, json};

use super::request::Call;
use super::response::{self, Response};
use crate::json::{Json as _, to_bytes};
use crate::resource::{Resource, SUBRESOURCES, SUBRESOURCES_GROUP, group_version};
use crate::status::{Result, Status};

/// The releases whose APIs are followed. Clients warn if theirs is far away.
const KUBERNETES_MINOR: &str = "35";
const KUBEVIRT_MINOR: &str = "9";

const AGGREGATED: [(&str, &str); 2] = [
    ("v2", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"),
    ("v2beta1", "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList"),
];

/// Each group with its only version, beginning with the core group.
pub(crate) fn groups() -> Vec<(&'static str, &'static str)> {
    let mut groups: Vec<_> = Resource::ALL.iter().map(|resource| (resource.group(), resource.version())).collect();
    groups.dedup();
    groups.push((SUBRESOURCES_GROUP, "v1"));
    groups
}

pub(crate) fn resources_in(group: &str) -> impl Iterator<Item = Resource> {
    Resource::ALL.iter().copied().filter(move |resource| resource.group() == group)
}

pub(crate) fn kubernetes_version() -> Value {
    version(KUBERNETES_MINOR)
}

pub(crate) fn kubevirt_version() -> Value {
    version(KUBEVIRT_MINOR)
}

fn version(minor: &str) -> Value {
    json!({
        "major": "1", "minor": minor, "gitVersion": format!("v1.{minor}.0+berth.{}", env!("CARGO_PKG_VERSION")),
        "gitCommit": "", "gitTreeState": "", "buildDate": "", "goVersion": "", "compiler": "rustc", "platform": "linux/amd64",
    })
}

/// `/api` for the core group, or `/apis` for all others.
pub(crate) fn root(call: &Call, is_core: bool) -> Result<Response> {
    let groups = groups().into_iter().filter(|(group, _)| group.is_empty() == is_core);
    // A client that gets another version of this form than it asked for finds no resources.
    let aggregated = call.accepted()?.into_iter().find_map(|parameters| {
        let version = parameters.get("v").filter(|_| parameters.get("as") == Some(&"APIGroupDiscoveryList"))?;
        AGGREGATED.into_iter().find(|(candidate, _)| candidate == version)
    });
    Ok(match aggregated {
        Some((version, media_type)) => {
            let list = json!({
                "kind": "APIGroupDiscoveryList", "apiVersion": format!("apidiscovery.k8s.io/{version}"), "metadata": {},
                "items": groups.map(aggregated_group).collect::<Value>(),
            });
            response::bytes(200, media_type, to_bytes(&list))
        }
        None if is_core => {
            response::json(200, &json!({"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": []}))
        }
        None => {
            let groups: Value = groups.map(legacy_group).collect();
            response::json(200, &json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups}))
        }
    })
}

pub(crate) fn group(name: &str) -> Result<Value> {
    let found = groups().into_iter().find(|(group, _)| *group == name);
    let mut group = legacy_group(found.ok_or_else(Status::no_such_path)?);
    group["kind"] = "APIGroup".into();
    group["apiVersion"] = "v1".into();
    Ok(group)
}

fn legacy_group((group, version): (&str, &str)) -> Value {
    let version = json!({"groupVersion": group_version(group, version), "version": version});
    json!({"name": group, "versions": [version], "preferredVersion": version})
}

/// The resources of one group, in the older form.
pub(crate) fn resource_list(group: &str, version: &str) -> Value {
    let mut resources: Vec<_> = resources_in(group)
        .map(|resource| {
            let (name, is_namespaced, kind) = (resource.plural(), resource.is_namespaced(), resource.kind());
            let singular = kind.to_ascii_lowercase();
            with_names(
                resource,
                json!({"name": name, "singularName": singular, "namespaced": is_namespaced, "kind": kind}),
            )
        })
        .collect();
    if group.is_empty() {
        resources.push(json!({
            "name": "serviceaccounts/token", "singularName": "", "namespaced": true, "verbs": ["create"],
            "group": "authentication.k8s.io", "version": "v1", "kind": "TokenRequest",
        }));
        // Without this, `kubectl drain` tries to delete Pods.
        resources.push(json!({
            "name": "pods/eviction", "singularName": "", "namespaced": true, "verbs": ["create"],
            "group": "policy", "version": "v1", "kind": "Eviction",
        }));
    } else if group == SUBRESOURCES_GROUP {
        resources.extend(SUBRESOURCES.map(|subresource| {
            let name = format!("{}/{}", subresource.of.plural(), subresource.name);
            json!({"name": name, "singularName": "", "namespaced": true, "kind": "", "verbs": []})
        }));
    }
    json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": group_version(group, version), "resources": resources})
}

fn aggregated_group((group, version): (&str, &str)) -> Value {
    let resource = |resource: Resource| {
        let mut entry = json!({
            "resource": resource.plural(),
            "singularResource": resource.kind().to_ascii_lowercase(),
            "scope": if resource.is_namespaced() { "Namespaced" } else { "Cluster" },
            "responseKind": {"group": group, "version": version, "kind": resource.kind()},
        });
        // A client that caches discovery derives the older form from this one.
        if resource == Resource::Pod {
            let kind = json!({"group": "policy", "version": "v1", "kind": "Eviction"});
            entry["subresources"] = json!([{"subresource": "eviction", "responseKind": kind, "verbs": ["create"]}]);
        }
        with_names(resource, entry)
    };
    let mut resources: Value = resources_in(group).map(resource).collect();
    // client-go takes a group without resources for a failure, so the subresources are listed under their parents.
    if group == SUBRESOURCES_GROUP {
        for parent in [Resource::VirtualMachine, Resource::Instance] {
            let own = SUBRESOURCES.iter().filter(|subresource| subresource.of == parent);
            let kind = json!({"group": parent.group(), "version": parent.version(), "kind": parent.kind()});
            let subresources: Value =
                own.map(|own| json!({"subresource": own.name, "responseKind": kind, "verbs": [own.verb]})).collect();
            resources.push(json!({
                "resource": parent.plural(), "singularResource": "", "scope": "Namespaced", "verbs": [], "subresources": subresources,
            }));
        }
    }
    json!({"metadata": {"name": group}, "versions": [{"version": version, "freshness": "Current", "resources": resources}]})
}

fn with_names(resource: Resource, mut entry: Value) -> Value {
    entry.set("verbs", resource.verbs());
    entry.set("shortNames", resource.short_names());
    if resource.is_in_category_all() {
        entry.set("categories", vec!["all"]);
    }
    entry
}
