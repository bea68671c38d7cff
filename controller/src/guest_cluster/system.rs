//! Keeps CoreDNS and kube-proxy at the versions of the control plane. kubeadm installs them only on the first node.

use berth_model::guest_cluster::{GuestCluster, GuestNode, NodeStage, parse_version};
use serde_json::json;

use super::addons::WORKLOADS;
use super::client::Client;

/// `node.sh` lists in it the container images that its kubeadm would install.
const IMAGES_ANNOTATION: &str = "berth.dev/images";
/// Such an image is only on the nodes whose disk brought it.
const LOCAL_PREFIX: &str = "localhost/";

pub(super) struct Update {
    resource: &'static str,
    /// Of the workload and of its container.
    pub(super) name: &'static str,
    pub(super) image: String,
}

pub(super) async fn update(api: &mut Client, cluster: &GuestCluster) -> Result<(), String> {
    for Update { resource, name, image } in outdated(api, cluster).await? {
        let patch = json!({"spec": {"template": {"spec": {"containers": [{"name": name, "image": image}]}}}});
        api.patch(&format!("{WORKLOADS}/{resource}/{name}"), &patch).await?;
    }
    Ok(())
}

pub(super) async fn outdated(api: &mut Client, cluster: &GuestCluster) -> Result<Vec<Update>, String> {
    let is_running =
        |node: &&GuestNode| node.is_control_plane() && (NodeStage::Joined..NodeStage::Deleting).contains(&node.stage);
    let servers: Vec<_> = cluster.nodes.iter().filter(is_running).collect();
    let oldest = servers.iter().filter_map(|node| parse_version(&node.version)).min();
    let (Some(newest), Some(oldest)) = (servers.last(), oldest) else { return Ok(Vec::new()) };
    let pod = api
        .get(&format!("/api/v1/namespaces/kube-system/pods/kube-apiserver-{}", newest.name))
        .await?
        .unwrap_or_default();
    let offered = pod["metadata"]["annotations"][IMAGES_ANNOTATION].as_str().unwrap_or_default();
    let is_complete = servers.iter().all(|node| node.image == newest.image);
    let mut updates = Vec::new();
    for (resource, name) in [("daemonsets", "kube-proxy"), ("deployments", "coredns")] {
        let workload = api.get(&format!("{WORKLOADS}/{resource}/{name}")).await?.unwrap_or_default();
        let container = &workload["spec"]["template"]["spec"]["containers"][0];
        let Some(current) = container["image"].as_str().filter(|_| container["name"] == name) else { continue };
        let offered =
            offered.split(' ').find(|image| image.contains(&format!("/{name}:")) && !image.starts_with(LOCAL_PREFIX));
        let image = if name == "coredns" {
            dns_image(current, offered, is_complete)
        } else {
            proxy_image(current, offered, oldest)
        };
        let is_plain = |image: &String| image.len() <= 255 && image.bytes().all(|byte| byte.is_ascii_graphic());
        updates.extend(image.filter(|image| image != current && is_plain(image)).map(|image| Update {
            resource,
            name,
            image,
        }));
    }
    Ok(updates)
}

/// It must not be newer than any API server. A registry that the owner has chosen stays.
fn proxy_image(current: &str, offered: Option<&str>, [major, minor, patch]: [u32; 3]) -> Option<String> {
    let (repository, tag) =
        offered.filter(|_| current.starts_with(LOCAL_PREFIX)).unwrap_or(current).rsplit_once(':')?;
    parse_version(tag).map(|_| format!("{repository}:v{major}.{minor}.{patch}"))
}

/// It is never downgraded, because an older version may not read its Corefile.
fn dns_image(current: &str, offered: Option<&str>, is_control_plane_complete: bool) -> Option<String> {
    // New nodes could not start it.
    if current.starts_with(LOCAL_PREFIX) {
        return offered.map(str::to_owned);
    }
    let ((repository, own), (_, tag)) = (current.rsplit_once(':')?, offered?.rsplit_once(':')?);
    (is_control_plane_complete && parse_version(tag)? > parse_version(own)?).then(|| format!("{repository}:{tag}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kube_proxy_follows_the_oldest_api_server() {
        let published = Some("registry.example/kube-proxy:v1.35.1");
        for (current, offered, expected) in [
            ("mirror:5000/kube-proxy:v1.33.0", published, Some("mirror:5000/kube-proxy:v1.34.9")),
            ("mirror/kube-proxy:v1.33.0", None, Some("mirror/kube-proxy:v1.34.9")),
            ("localhost/kubernetes/kube-proxy:node", published, Some("registry.example/kube-proxy:v1.34.9")),
            ("localhost/kubernetes/kube-proxy:node", None, None),
            ("mirror/kube-proxy@sha256:1f", published, None),
        ] {
            assert_eq!(proxy_image(current, offered, [1, 34, 9]).as_deref(), expected, "{current}");
        }
    }

    #[test]
    fn coredns_is_raised_when_the_control_plane_is_complete() {
        let published = "registry.example/coredns/coredns:v1.12.1";
        for (current, is_complete, expected) in [
            ("mirror/coredns:v1.11.3", true, Some("mirror/coredns:v1.12.1")),
            ("mirror/coredns:v1.11.3", false, None),
            ("mirror/coredns:v1.13.0", true, None),
            ("localhost/kubernetes/coredns:node", false, Some(published)),
        ] {
            assert_eq!(dns_image(current, Some(published), is_complete).as_deref(), expected, "{current}");
        }
    }
}
