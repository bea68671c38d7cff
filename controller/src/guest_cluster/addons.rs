//! The add-ons of a guest cluster: KubeVirt's cloud controller manager and CSI driver, node-exporter, and the files of users.
//!
//! The built-in ones are templates in `addons/`. A string that is `$NAME` is replaced after parsing, so values need no escaping.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use berth_model::Name;
use berth_model::guest_cluster::{CLUSTER_NAME_LABEL, GuestCluster};
use berth_model::session::UserData;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::apply::{Applier, parse};
use super::client::{Client, items, segment, text};
use super::keys::hex;
use super::kubeadm::CONTROL_PLANE_ROLE;
use super::user_data::parse_version;
use super::{CONTROLLERS_NAME, Call, nodes};

/// For the components of `Addons::COMPONENTS`.
pub(super) const DEFAULT_IMAGES: [(&str, &str); 8] = [
    ("cloud-controller", "quay.io/kubevirt/kubevirt-cloud-controller-manager:v0.6.0"),
    // It has no releases.
    ("csi-driver", "quay.io/kubevirt/kubevirt-csi-driver:latest"),
    ("csi-provisioner", "registry.k8s.io/sig-storage/csi-provisioner:v5.3.0"),
    ("csi-attacher", "registry.k8s.io/sig-storage/csi-attacher:v4.10.0"),
    ("csi-resizer", "registry.k8s.io/sig-storage/csi-resizer:v1.14.0"),
    ("csi-snapshotter", "registry.k8s.io/sig-storage/csi-snapshotter:v8.3.0"),
    ("csi-registrar", "registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.15.0"),
    ("node-exporter", "quay.io/prometheus/node-exporter:v1.9.1"),
];

const WORKLOADS: &str = "/apis/apps/v1/namespaces/kube-system";

pub(super) async fn apply(
    call: &Call<'_>,
    api: &mut Client,
    files: &[(Name, UserData)],
    token: &UserData,
) -> Result<(), String> {
    update_kube_proxy(api).await?;
    let mut applier = Applier::start(api).await?;
    for (name, file) in files {
        match parse(&file.0) {
            Ok(objects) => applier.apply(name.as_str(), &objects).await?,
            Err(problem) => applier.note_problem(name.as_str(), &problem),
        }
    }
    // The kinds of snapshots and their controller are no part of Kubernetes. One of the files may have brought them.
    let has_snapshots = applier.path_of(&snapshot_class()).await?.is_some();
    for (name, objects) in built_in(call, token, has_snapshots)? {
        applier.apply(name, &objects).await?;
    }
    applier.finish().await
}

/// The workloads that the cluster should have and that do not run, each as a clause.
pub(super) async fn unready(api: &mut Client, cluster: &GuestCluster) -> Result<Vec<String>, String> {
    let (addons, mut unready) = (&cluster.spec.addons, Vec::new());
    let has_volumes = !addons.storage_classes.is_empty();
    // Users may replace the first two, as some CNIs do.
    let is_new = !cluster.observed.has_been_ready;
    let workloads = [
        ("deployments", "coredns", is_new),
        ("daemonsets", "kube-proxy", is_new && addons.files.is_empty()),
        ("deployments", "kubevirt-cloud-controller", addons.has_cloud_controller),
        ("deployments", "kubevirt-csi-controller", has_volumes),
        ("daemonsets", "kubevirt-csi-node", has_volumes),
        ("daemonsets", "node-exporter", addons.has_node_exporter),
    ];
    for (resource, name, _) in workloads.into_iter().filter(|(.., is_expected)| *is_expected) {
        let Some(workload) = api.get(&format!("{WORKLOADS}/{resource}/{name}")).await? else {
            unready.push(format!("{name} is not installed yet"));
            continue;
        };
        let count = |field: &str| workload["status"][field].as_u64().unwrap_or_default();
        let (ready, desired) = (count("numberReady") + count("readyReplicas"), count("desiredNumberScheduled").max(1));
        if ready < desired {
            unready.push(format!("{name} is not ready{}", reason_to_wait(api, &workload).await?.unwrap_or_default()));
        }
    }
    Ok(unready)
}

/// Names the first container of a workload that cannot start.
async fn reason_to_wait(api: &mut Client, workload: &Value) -> Result<Option<String>, String> {
    let labels = workload["spec"]["selector"]["matchLabels"].as_object().into_iter().flatten();
    let selector: Vec<_> = labels.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())).collect();
    let reason = |pod: &Value| {
        items(&pod["status"]["containerStatuses"]).iter().find_map(|container| {
            match container["state"]["waiting"]["reason"].as_str()? {
                "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" => {
                    Some(format!(": the container image {} cannot be pulled", text(&container["image"])))
                }
                "CrashLoopBackOff" => {
                    Some(format!(": its container {} fails again and again", text(&container["name"])))
                }
                _ => None,
            }
        })
    };
    let query = format!("labelSelector={}&", segment(&selector.join(",")));
    Ok(api.list("/api/v1/namespaces/kube-system/pods", &query, reason).await?.into_iter().next())
}

/// Gives kube-proxy the version of the oldest control-plane node, unless its tag is no version.
async fn update_kube_proxy(api: &mut Client) -> Result<(), String> {
    let path = format!("{WORKLOADS}/daemonsets/kube-proxy");
    let set = api.get(&path).await?.unwrap_or_default();
    let image = set["spec"]["template"]["spec"]["containers"][0]["image"].as_str().unwrap_or_default();
    let Some((repository, current)) = image.rsplit_once(':').and_then(|(name, tag)| Some((name, parse_version(tag)?)))
    else {
        return Ok(());
    };
    let version = |node: &Value| parse_version(node["status"]["nodeInfo"]["kubeletVersion"].as_str()?);
    let versions = api.list(nodes::NODES, &format!("labelSelector={}&", segment(CONTROL_PLANE_ROLE)), version).await?;
    if let Some([major, minor, patch]) = versions.into_iter().min().filter(|oldest| *oldest != current) {
        let container = json!({"name": "kube-proxy", "image": format!("{repository}:v{major}.{minor}.{patch}")});
        api.patch(&path, &json!({"spec": {"template": {"spec": {"containers": [container]}}}})).await?;
    }
    Ok(())
}

/// The objects of each built-in add-on that the cluster has.
pub(super) fn built_in(
    call: &Call<'_>,
    token: &UserData,
    has_snapshots: bool,
) -> Result<Vec<(&'static str, Vec<Value>)>, String> {
    let (addons, mut all) = (&call.cluster.spec.addons, Vec::new());
    let image =
        |(name, default): (&'static str, &str)| (name, json!(addons.images.get(name).map_or(default, String::as_str)));
    let mut values = BTreeMap::from(DEFAULT_IMAGES.map(image));
    if addons.needs_account() {
        values.extend(account_values(call, token)?);
        all.push(("account", fill(include_str!("addons/account.yaml"), &values)?));
    }
    if addons.has_cloud_controller {
        all.push(("cloud-controller", fill(include_str!("addons/cloud-controller.yaml"), &values)?));
    }
    if !addons.storage_classes.is_empty() {
        let mut objects = fill(include_str!("addons/csi.yaml"), &values)?;
        objects.extend(addons.storage_classes.iter().enumerate().map(|(at, name)| storage_class(name, at == 0)));
        if has_snapshots {
            objects.push(snapshot_class());
        } else {
            for containers in objects
                .iter_mut()
                .filter_map(|object| object.pointer_mut("/spec/template/spec/containers")?.as_array_mut())
            {
                containers.retain(|container| container["name"] != "snapshotter");
            }
        }
        all.push(("csi-driver", objects));
    }
    if addons.has_node_exporter {
        all.push(("node-exporter", fill(include_str!("addons/node-exporter.yaml"), &values)?));
    }
    Ok(all)
}

/// How the add-ons reach Berth's Kubernetes API, and what they may do there.
fn account_values(call: &Call<'_>, token: &UserData) -> Result<Vec<(&'static str, Value)>, String> {
    let (cluster, project) = (call.cluster, call.cluster.meta.project.as_str());
    let endpoints = call.infrastructure.controller_endpoints();
    let port = endpoints.first().ok_or("the address of no controller is known")?.port();
    let authorities =
        call.infrastructure.controller_authorities().ok_or("the controllers store no certificate authority")?;
    // Go's clients try all addresses of a name.
    let aliases = endpoints.iter().filter(|endpoint| endpoint.port() == port);
    let aliases = aliases.map(|endpoint| json!({"ip": endpoint.ip(), "hostnames": [CONTROLLERS_NAME]}));
    let server = json!({"server": format!("https://{CONTROLLERS_NAME}:{port}"), "certificate-authority-data": STANDARD.encode(authorities)});
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "berth",
        "contexts": [{"name": "berth", "context": {"cluster": "berth", "user": "berth", "namespace": project}}],
        "clusters": [{"name": "berth", "cluster": server}],
        "users": [{"name": "berth", "user": {"token": String::from_utf8_lossy(&token.0)}}],
    })
    .to_string();
    let cloud = json!({"kubeconfig": "/etc/berth/kubeconfig", "namespace": project, "instancesV2": {"enabled": false}});
    let classes: Vec<_> = cluster.spec.addons.storage_classes.iter().map(Name::as_str).collect();
    let classes = json!({"allowList": classes, "allowAll": false, "allowDefault": false});
    Ok(vec![
        // The programs read their credentials only at their start, and a changed annotation restarts them.
        ("credentials-hash", json!(hex(&digest(&SHA256, kubeconfig.as_bytes()).as_ref()[..8]))),
        ("kubeconfig", json!(STANDARD.encode(kubeconfig))),
        ("cloud-config", json!(STANDARD.encode(cloud.to_string()))),
        ("controllers", aliases.collect()),
        ("storage-classes", json!(classes.to_string())),
        ("cluster-name-flag", json!(format!("--cluster-name={}", cluster.meta.name))),
        ("namespace-flag", json!(format!("--infra-cluster-namespace={project}"))),
        ("labels-flag", json!(format!("--infra-cluster-labels={CLUSTER_NAME_LABEL}={}", cluster.meta.name))),
        // The old pod ends before the new one starts, except when its node is lost. A slow node would lose the lease.
        ("election-flag", json!(format!("--leader-elect={}", !cluster.spec.is_slow))),
        ("sidecar-election-flag", json!(format!("--leader-election={}", !cluster.spec.is_slow))),
    ])
}

fn storage_class(name: &Name, is_default: bool) -> Value {
    let annotations = json!({"storageclass.kubernetes.io/is-default-class": is_default.to_string()});
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": name.as_str(), "annotations": annotations},
        "provisioner": "csi.kubevirt.io",
        "allowVolumeExpansion": true,
        "parameters": {"infraStorageClassName": name.as_str(), "bus": "scsi"},
    })
}

fn snapshot_class() -> Value {
    json!({
        "apiVersion": "snapshot.storage.k8s.io/v1",
        "kind": "VolumeSnapshotClass",
        "metadata": {"name": "berth"},
        "driver": "csi.kubevirt.io",
        "deletionPolicy": "Delete",
    })
}

fn fill(template: &str, values: &BTreeMap<&str, Value>) -> Result<Vec<Value>, String> {
    fn replace(value: &mut Value, values: &BTreeMap<&str, Value>) {
        match value {
            Value::Array(list) => list.iter_mut().for_each(|item| replace(item, values)),
            Value::Object(fields) => fields.values_mut().for_each(|field| replace(field, values)),
            _ => {
                if let Some(given) = value.as_str().and_then(|text| values.get(text.strip_prefix('$')?)) {
                    *value = given.clone();
                }
            }
        }
    }
    let mut objects = parse(template.as_bytes())?;
    for object in &mut objects {
        replace(object, values);
    }
    Ok(objects)
}
