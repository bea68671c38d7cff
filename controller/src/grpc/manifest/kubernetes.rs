//! Finds the objects that clients of the Kubernetes API have written. They belong to the manifests of those clients.

use std::collections::BTreeSet;

use berth_kube::{Api, Client, RequestBody};
use berth_model::{Actor, Name};
use berth_proto::status::to_status;
use http::StatusCode;
use http_body_util::BodyExt as _;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tonic::{Code, Status};

use crate::grpc::error;

/// The kind that a resource stands for, its group, its name, and the fields of metadata that only a written object has.
const RESOURCES: [(&str, &str, &str, &[&str]); 8] = [
    ("VirtualMachine", "apis/kubevirt.io/v1", "virtualmachines", &["managedFields", "ownerReferences"]),
    ("VirtualMachine", "apis/kubevirt.io/v1", "virtualmachineinstances", &["managedFields"]),
    ("Volume", "api/v1", "persistentvolumeclaims", &["managedFields", "ownerReferences"]),
    ("Network", "apis/k8s.cni.cncf.io/v1", "network-attachment-definitions", &["managedFields"]),
    ("MigrationPolicy", "apis/migrations.kubevirt.io/v1alpha1", "migrationpolicies", &["managedFields"]),
    // These do not list Berth's own objects.
    ("Volume", "apis/cdi.kubevirt.io/v1beta1", "datavolumes", &["name"]),
    ("LoadBalancer", "api/v1", "services", &["name"]),
    ("NetworkPolicy", "apis/networking.k8s.io/v1", "networkpolicies", &["name"]),
];

/// Each as `PROJECT/NAME`.
pub(super) async fn written(
    api: &Api,
    actor: &Actor,
    kind: &str,
    project: Option<&Name>,
) -> Result<BTreeSet<String>, Status> {
    let mut found = BTreeSet::new();
    let namespace = project.map_or_default(|name| format!("/namespaces/{name}"));
    for (_, group, resource, marks) in RESOURCES.into_iter().filter(|resource| resource.0 == kind) {
        let first = format!("/{group}{namespace}/{resource}?limit=500");
        let mut path = first.clone();
        loop {
            let page = read_page(api, actor, &path).await?;
            let items = page["items"].as_array().ok_or_else(|| error::internal("a list has no items", &path))?;
            for metadata in items.iter().map(|item| &item["metadata"]) {
                if marks.iter().any(|mark| !metadata[mark].is_null()) {
                    found.insert(
                        ["namespace", "name"].map(|field| metadata[field].as_str().unwrap_or_default()).join("/"),
                    );
                }
            }
            let Some(token) = page["metadata"]["continue"].as_str().filter(|token| !token.is_empty()) else { break };
            path = format!("{first}&continue={}", utf8_percent_encode(token, NON_ALPHANUMERIC));
        }
    }
    Ok(found)
}

async fn read_page(api: &Api, actor: &Actor, path: &str) -> Result<Value, Status> {
    const FAILURE: &str = "cannot list objects of the Kubernetes API";
    let request = http::Request::get(path)
        .header(http::header::ACCEPT, "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1")
        .body(RequestBody::default())
        .map_err(|reason| error::internal(FAILURE, &reason))?;
    let (head, body) = api.handle(Some(Client::account(actor.clone(), String::new())), request).await.into_parts();
    let bytes = body.collect().await.map_err(|reason| error::internal(FAILURE, &reason))?.to_bytes();
    let page: Value = serde_json::from_slice(&bytes).map_err(|reason| error::internal(FAILURE, &reason))?;
    let message = format!("{FAILURE}: {}", page["message"].as_str().unwrap_or_default());
    match head.status {
        StatusCode::OK => Ok(page),
        StatusCode::FORBIDDEN => Err(to_status(Code::PermissionDenied, "BE-4005", message, None)),
        StatusCode::NOT_FOUND => Err(to_status(Code::NotFound, "BE-2002", message, None)),
        _ => Err(to_status(Code::Unavailable, "BE-5001", message, None)),
    }
}
