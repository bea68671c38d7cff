//! The bindings in a guest cluster that Berth keeps.

use berth_model::guest_cluster::GuestCluster;
use serde_json::{Value, json};

use super::client::{Client, segment};

const RBAC: &str = "rbac.authorization.k8s.io";

/// The group in the certificates of one holder of kubeconfigs.
pub(super) fn holder_group(id: &str) -> String {
    format!("berth:kubeconfig:{id}")
}

/// Kubernetes cannot revoke a certificate, but one without this binding has no rights.
pub(super) async fn bind_holders(api: &mut Client, cluster: &GuestCluster) -> Result<(), String> {
    let groups = cluster
        .requests
        .holders
        .values()
        .map(|id| json!({"apiGroup": RBAC, "kind": "Group", "name": holder_group(id)}));
    bind(api, "berth:kubeconfigs", "cluster-admin", &groups.collect()).await
}

/// Newer versions of kubeadm give the API server a certificate for kubelets that has no rights of its own, and create this binding
/// only in `init` and `upgrade`. Without it, `kubectl logs` and `exec` fail through a node that has joined.
pub(super) async fn bind_kubelet_client(api: &mut Client) -> Result<(), String> {
    let user = json!([{"apiGroup": RBAC, "kind": "User", "name": "kube-apiserver-kubelet-client"}]);
    bind(api, "kubeadm:apiserver-kubelet-client", "system:kubelet-api-admin", &user).await
}

async fn bind(api: &mut Client, name: &str, role: &str, subjects: &Value) -> Result<(), String> {
    let binding = json!({
        "apiVersion": format!("{RBAC}/v1"),
        "kind": "ClusterRoleBinding",
        "metadata": {"name": name},
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": role},
        "subjects": subjects,
    });
    api.apply(&format!("/apis/{RBAC}/v1/clusterrolebindings/{}", segment(name)), &binding).await?.success().map(drop)
}
