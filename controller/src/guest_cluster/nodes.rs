//! The Nodes of a guest cluster: their tokens, labels and taints, and their drain.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use berth_control::guest_cluster::SurveyedNode;
use berth_model::guest_cluster::{GuestNode, NodeStage, NodeTemplate, POOL_LABEL};
use berth_model::{Millis, Name};
use http::StatusCode;
use serde_json::{Value, json};

use super::client::{Client, items, segment, text};
use super::kubeadm::{CONTROL_PLANE_ROLE, control_plane_taint, is_control_plane_reserved, taint};
use super::{Call, rights};
use crate::environment::now;

const NODES: &str = "/api/v1/nodes";
pub(super) const SYSTEM_PODS: &str = "/api/v1/namespaces/kube-system/pods";
const CONTROL_PLANE_PODS: &str = "labelSelector=tier%3Dcontrol-plane&";
/// An hour, and another in case the clock of the guest is ahead.
const TOKEN_LIFETIME: Millis = Millis(2 * 3600 * 1000);
/// The static pods that kubeadm gives a control-plane node.
const STATIC_PODS: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

pub(super) async fn survey(api: &mut Client) -> Result<Vec<SurveyedNode>, String> {
    let ready_pods: BTreeSet<_> =
        api.list(SYSTEM_PODS, CONTROL_PLANE_PODS, ready_static_pod).await?.into_iter().collect();
    let surveyed = |node: &Value| {
        let is_ready = is_ready(node);
        // Not cleaned, which could change it: it is only compared.
        let name: String = node["metadata"]["name"].as_str()?.chars().take(253).collect();
        Some(SurveyedNode {
            unready_static_pod: STATIC_PODS.into_iter().find(|pod| !ready_pods.contains(&(name.clone(), *pod))),
            name,
            is_ready,
            message: if is_ready { String::new() } else { text(&ready_condition(node)["message"]) },
            version: text(&node["status"]["nodeInfo"]["kubeletVersion"]).chars().take(40).collect(),
        })
    };
    api.list(NODES, "", surveyed).await
}

/// Its node, and which one it is.
pub(super) fn ready_static_pod(pod: &Value) -> Option<(String, &'static str)> {
    let metadata = &pod["metadata"];
    let is_static = !metadata["annotations"]["kubernetes.io/config.mirror"].is_null();
    let component = STATIC_PODS.into_iter().find(|name| metadata["labels"]["component"] == *name)?;
    let node = pod["spec"]["nodeName"].as_str()?.chars().take(253).collect();
    (is_static && is_ready(pod)).then_some((node, component))
}

pub(super) async fn admit(call: &Call<'_>, api: &mut Client, node: &GuestNode) -> Result<(), String> {
    if node.is_control_plane() {
        rights::bind_kubelet_client(api).await?;
    }
    let name = &node.name;
    let token = call.keys.join_token(name);
    let fields = [
        ("description", format!("Lets node {name} join")),
        ("expiration", now().plus(TOKEN_LIFETIME).to_string()),
        ("usage-bootstrap-authentication", "true".into()),
        ("usage-bootstrap-signing", "true".into()),
        ("auth-extra-groups", "system:bootstrappers:kubeadm:default-node-token".into()),
        ("token-id", token.id.clone()),
        ("token-secret", token.secret),
    ];
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": format!("bootstrap-token-{}", token.id)},
        "data": fields.into_iter().map(|(key, value)| (key, STANDARD.encode(value))).collect::<Value>(),
    });
    api.apply(&token_path(call, name), &secret).await?.success().map(drop)
}

/// What every Node of a pool gets.
pub(crate) fn labels(pool: &Name, template: &NodeTemplate) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::from([(POOL_LABEL.to_owned(), pool.to_string())]);
    labels.extend(
        template.instance_type.as_ref().map(|name| ("node.kubernetes.io/instance-type".into(), name.to_string())),
    );
    labels.extend(template.labels.clone());
    labels
}

pub(super) async fn welcome(call: &Call<'_>, api: &mut Client, node: &GuestNode) -> Result<(), String> {
    let mut labels = labels(&node.pool, &node.template);
    if let Some(zone) = call.infrastructure.zone_of(node.vm) {
        labels.entry("topology.kubernetes.io/zone".into()).or_insert_with(|| zone.to_string());
    }
    // KubeVirt's CSI driver looks for the VM in this namespace.
    let annotations = json!({"cluster.x-k8s.io/cluster-namespace": call.cluster.meta.project.as_str()});
    let patch = json!({"metadata": {"labels": labels, "annotations": annotations}});
    let found = api.patch(&format!("{NODES}/{}", node.name), &patch).await?.ok_or("its Node does not exist")?;
    set_taints(api, &found, &node.template.taints.iter().map(taint).collect::<Vec<_>>(), true).await?;
    api.delete(&token_path(call, &node.name)).await?;
    if node.is_founder && call.cluster.requests.restore.is_some() {
        forget_nodes_of_backup(call, api).await?;
    }
    reserve_control_plane(call, api).await
}

/// Deletes the Nodes that have gone since the backup. Their static pods go at once, because `kubeadm join` finds etcd by them.
async fn forget_nodes_of_backup(call: &Call<'_>, api: &mut Client) -> Result<(), String> {
    let exists = |name: &str| {
        call.cluster.nodes.iter().any(|node| node.name.as_str() == name && node.stage < NodeStage::Deleting)
    };
    let gone = |name: &Value| name.as_str().filter(|name| !exists(name)).map(segment);
    let query = format!("labelSelector={}&", segment(POOL_LABEL));
    for name in api.list(NODES, &query, |node| gone(&node["metadata"]["name"])).await? {
        api.delete(&format!("{NODES}/{name}")).await?;
    }
    let of_gone_node =
        |pod: &Value| gone(&pod["spec"]["nodeName"]).and_then(|_| pod["metadata"]["name"].as_str().map(segment));
    for name in api.list(SYSTEM_PODS, CONTROL_PLANE_PODS, of_gone_node).await? {
        api.delete(&format!("{SYSTEM_PODS}/{name}?gracePeriodSeconds=0")).await?;
    }
    release_leases(api, |holder| !exists(holder)).await
}

/// Until the leases of a node that is gone have expired, no pod would be replaced and no node could join.
async fn release_leases(api: &mut Client, is_gone: impl Fn(&str) -> bool) -> Result<(), String> {
    for component in ["kube-controller-manager", "kube-scheduler"] {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{component}");
        let lease = api.get(&path).await?.unwrap_or_default();
        let holder = lease["spec"]["holderIdentity"].as_str().and_then(|identity| identity.split_once('_'));
        if holder.is_some_and(|(node, _)| is_gone(node)) {
            // It must fail if another node has taken the lease meanwhile.
            let metadata = json!({"resourceVersion": lease["metadata"]["resourceVersion"]});
            api.patch(&path, &json!({"metadata": metadata, "spec": {"holderIdentity": ""}})).await?;
        }
    }
    Ok(())
}

pub(super) async fn drain(call: &Call<'_>, api: &mut Client, name: &Name) -> Result<(), String> {
    // The pods of the last worker go there.
    reserve_control_plane(call, api).await?;
    let Some(node) = api.patch(&format!("{NODES}/{name}"), &json!({"spec": {"unschedulable": true}})).await? else {
        return Ok(());
    };
    let is_alive = is_ready(&node);
    let mut staying_claims = 0;
    let must_leave = |pod: &Value| {
        let (metadata, is_ending) = (&pod["metadata"], !pod["metadata"]["deletionTimestamp"].is_null());
        let is_of_daemon = items(&metadata["ownerReferences"]).iter().any(|owner| owner["kind"] == "DaemonSet");
        if is_of_daemon {
            let is_claim =
                |volume: &&Value| !volume["persistentVolumeClaim"].is_null() || !volume["ephemeral"].is_null();
            staying_claims += items(&pod["spec"]["volumes"]).iter().filter(is_claim).count();
        }
        let stays = is_of_daemon
            || !metadata["annotations"]["kubernetes.io/config.mirror"].is_null()
            || matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
            // Only its kubelet could confirm the end.
            || (is_ending && !is_alive);
        let path = format!("{}/pods/{}", segment(metadata["namespace"].as_str()?), segment(metadata["name"].as_str()?));
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": metadata["name"]}});
        let title = format!("{}/{}", text(&metadata["namespace"]), text(&metadata["name"]));
        (!stays).then_some((title, path, eviction, is_ending))
    };
    let pods = api.list("/api/v1/pods", &format!("fieldSelector=spec.nodeName%3D{name}&"), must_leave).await?;
    let mut refusal = None;
    for (title, path, eviction, _) in pods.iter().filter(|(.., is_ending)| !is_ending) {
        let answer = api.post(&format!("/api/v1/namespaces/{path}/eviction"), eviction).await?;
        let reason = if answer.status == StatusCode::TOO_MANY_REQUESTS {
            let cause = &answer.body["details"]["causes"][0]["message"];
            Some(text(if cause.is_null() { &answer.body["message"] } else { cause }))
        } else {
            answer.found().err()
        };
        refusal = refusal.or_else(|| Some(format!("pod {title} cannot be evicted yet: {}", reason?)));
    }
    match (refusal, pods.as_slice()) {
        (Some(refusal), _) => Err(refusal),
        // Its successor could not attach them for minutes, and their file systems would not be unmounted.
        (None, []) if is_alive && items(&node["status"]["volumesAttached"]).len() > staying_claims => {
            Err("the volumes of its pods are being detached".into())
        }
        (None, []) => Ok(()),
        (None, [(title, ..)]) => Err(format!("pod {title} is ending")),
        (None, [(title, ..), others @ ..]) => Err(format!("pod {title} and {} more are ending", others.len())),
    }
}

pub(super) async fn forget(call: &Call<'_>, api: &mut Client, name: &Name) -> Result<(), String> {
    api.delete(&token_path(call, name)).await?;
    release_leases(api, |holder| holder == name.as_str()).await?;
    api.delete(&format!("{NODES}/{name}")).await?;
    reserve_control_plane(call, api).await
}

/// Keeps ordinary pods off the control plane exactly while the cluster has workers.
async fn reserve_control_plane(call: &Call<'_>, api: &mut Client) -> Result<(), String> {
    let is_requested =
        call.cluster.spec.control_plane.template.taints.iter().any(|taint| taint.key == CONTROL_PLANE_ROLE);
    let is_reserved = is_requested || is_control_plane_reserved(call.cluster);
    let query = format!("labelSelector={}&", segment(CONTROL_PLANE_ROLE));
    for node in
        api.list(NODES, &query, |node| Some(json!({"metadata": node["metadata"], "spec": node["spec"]}))).await?
    {
        set_taints(api, &node, &[control_plane_taint()], is_reserved).await?;
    }
    Ok(())
}

/// Adds or removes these taints, and keeps all others.
async fn set_taints(api: &mut Client, node: &Value, taints: &[Value], are_wanted: bool) -> Result<(), String> {
    let is_in = |list: &[Value], taint: &Value| {
        list.iter().any(|other| other["key"] == taint["key"] && other["effect"] == taint["effect"])
    };
    let present = items(&node["spec"]["taints"]);
    if taints.iter().all(|taint| is_in(present, taint) == are_wanted) {
        return Ok(());
    }
    let kept = present.iter().filter(|taint| !is_in(taints, taint));
    let all: Vec<_> = kept.chain(taints.iter().filter(|_| are_wanted)).collect();
    // The list is replaced as a whole, so the patch must fail if Kubernetes has changed it meanwhile.
    let patch = json!({"metadata": {"resourceVersion": node["metadata"]["resourceVersion"]}, "spec": {"taints": all}});
    let name = segment(node["metadata"]["name"].as_str().unwrap_or_default());
    api.patch(&format!("{NODES}/{name}"), &patch).await.map(drop)
}

fn token_path(call: &Call<'_>, node: &Name) -> String {
    format!("/api/v1/namespaces/kube-system/secrets/bootstrap-token-{}", call.keys.join_token(node).id)
}

/// Of a Node or a pod.
fn ready_condition(object: &Value) -> &Value {
    items(&object["status"]["conditions"]).iter().find(|condition| condition["type"] == "Ready").unwrap_or(&Value::Null)
}

fn is_ready(object: &Value) -> bool {
    ready_condition(object)["status"] == "True"
}
