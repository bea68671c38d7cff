//! The add-ons of a guest cluster: KubeVirt's cloud controller manager and CSI driver, node-exporter, the autoscaler, and the files of users.
//!
//! The built-in ones are templates in `addons/`. A string that is `$NAME` is replaced after parsing, so values need no escaping.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use berth_control::guest_cluster::AddonAccess;
use berth_model::Name;
use berth_model::guest_cluster::{Addons, CLUSTER_NAME_LABEL, GuestCluster, NodeStage, parse_version};
use berth_model::session::UserData;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::apply::{Applier, parse};
use super::client::{Client, items, segment, text};
use super::keys::hex;

use super::{CONTROLLERS_NAME, Call, nodes, system};

/// For the components of `Addons::COMPONENTS`, except the autoscaler.
pub(super) const DEFAULT_IMAGES: [(&str, &str); 8] = [
    ("cloud-controller", "quay.io/kubevirt/kubevirt-cloud-controller-manager:v0.6.0"),
    // KubeVirt publishes only `latest`; this is Kubermatic's build of a numbered state.
    ("csi-driver", "quay.io/kubermatic/kubevirt-csi-driver:v0.4.5"),
    ("csi-provisioner", "registry.k8s.io/sig-storage/csi-provisioner:v5.3.0"),
    ("csi-attacher", "registry.k8s.io/sig-storage/csi-attacher:v4.10.0"),
    ("csi-resizer", "registry.k8s.io/sig-storage/csi-resizer:v1.14.0"),
    ("csi-snapshotter", "registry.k8s.io/sig-storage/csi-snapshotter:v8.3.0"),
    ("csi-registrar", "registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.15.0"),
    ("node-exporter", "quay.io/prometheus/node-exporter:v1.9.1"),
];

/// The default of release 0.3. Clusters that run it keep it, because their node images or mirrors may have no other.
const EARLIER_CSI_DRIVER: &str = "quay.io/kubevirt/kubevirt-csi-driver:latest";
/// The autoscaler has the minor version of Kubernetes. It is known to exist in these.
const AUTOSCALER_MINORS: std::ops::RangeInclusive<u32> = 31..=36;

pub(super) const WORKLOADS: &str = "/apis/apps/v1/namespaces/kube-system";

pub(super) async fn apply(
    call: &Call<'_>,
    api: &mut Client,
    files: &[(Name, UserData)],
    access: &AddonAccess,
) -> Result<(), String> {
    system::update(api, call.cluster).await?;
    let driver = api.get(&format!("{WORKLOADS}/daemonsets/kubevirt-csi-node")).await?.unwrap_or_default();
    let has_earlier_driver = driver["spec"]["template"]["spec"]["containers"][0]["image"] == EARLIER_CSI_DRIVER;
    let mut applier = Applier::start(api).await?;
    for (name, file) in files {
        match parse(&file.0) {
            Ok(objects) => applier.apply(name.as_str(), &objects).await?,
            Err(problem) => applier.note_problem(name.as_str(), &problem),
        }
    }
    // The kinds of snapshots and their controller are no part of Kubernetes. One of the files may have brought them.
    let has_snapshots = applier.path_of(&snapshot_class()).await?.is_some();
    for (name, objects) in built_in(call, access, Found { has_snapshots, has_earlier_driver })? {
        applier.apply(name, &objects).await?;
    }
    applier.finish().await
}

/// The workloads that the cluster should have and that do not run, each as a clause; and whether applying them brings one back.
pub(super) async fn unready(api: &mut Client, cluster: &GuestCluster) -> Result<(Vec<String>, bool), String> {
    let (addons, mut unready, mut is_one_missing) = (&cluster.spec.addons, Vec::new(), false);
    let has_volumes = !addons.storage_classes.is_empty();
    // Users may delete those of kubeadm and install others, as some CNIs do.
    let is_new = !cluster.observed.has_been_ready;
    let of_kubeadm =
        [("deployments", "coredns", is_new), ("daemonsets", "kube-proxy", is_new && addons.files.is_empty())];
    let own = [
        ("deployments", "kubevirt-cloud-controller", addons.has_cloud_controller),
        ("deployments", "kubevirt-csi-controller", has_volumes),
        ("daemonsets", "kubevirt-csi-node", has_volumes),
        ("daemonsets", "node-exporter", addons.has_node_exporter),
        ("deployments", "cluster-autoscaler", cluster.spec.has_autoscaler()),
    ];
    for (resource, name, is_needed) in
        of_kubeadm.into_iter().chain(own.into_iter().filter(|(.., is_needed)| *is_needed))
    {
        match api.get(&format!("{WORKLOADS}/{resource}/{name}")).await? {
            Some(workload) if is_working(&workload) => {}
            Some(workload) => {
                unready
                    .push(format!("{name} is not ready{}", reason_to_wait(api, &workload).await?.unwrap_or_default()));
            }
            None if is_needed => {
                unready.push(format!("{name} is not installed yet"));
                is_one_missing |= own.iter().any(|(_, own, _)| *own == name);
            }
            None => {}
        }
    }
    Ok((unready, is_one_missing))
}

/// Whether a Deployment or DaemonSet runs with its current template. A Deployment needs only one pod.
fn is_working(workload: &Value) -> bool {
    let count = |field: &str| workload["status"][field].as_u64().unwrap_or_default();
    let is_seen = count("observedGeneration") >= workload["metadata"]["generation"].as_u64().unwrap_or_default();
    let is_daemon_set = !workload["status"]["desiredNumberScheduled"].is_null();
    is_seen
        && if is_daemon_set {
            count("numberReady").min(count("updatedNumberScheduled")) >= count("desiredNumberScheduled")
        } else {
            workload["spec"]["replicas"] == 0
                || count("readyReplicas") > 0 && count("updatedReplicas") == count("replicas")
        }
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
    Ok(api.list(nodes::SYSTEM_PODS, &query, reason).await?.into_iter().next())
}

/// What the guest cluster has already.
#[derive(Clone, Copy, Default)]
pub(super) struct Found {
    pub(super) has_snapshots: bool,
    pub(super) has_earlier_driver: bool,
}

/// The objects of each built-in add-on that the cluster has.
pub(super) fn built_in(
    call: &Call<'_>,
    access: &AddonAccess,
    found: Found,
) -> Result<Vec<(&'static str, Vec<Value>)>, String> {
    let (spec, addons, mut all) = (&call.cluster.spec, &call.cluster.spec.addons, Vec::new());
    let mut values = BTreeMap::from(DEFAULT_IMAGES.map(|(name, image)| (name, json!(image))));
    values.insert("autoscaler", json!(autoscaler_image(call.cluster)));
    if found.has_earlier_driver {
        values.insert("csi-driver", json!(EARLIER_CSI_DRIVER));
    }
    values.extend(Addons::COMPONENTS.into_iter().filter_map(|name| Some((name, json!(addons.images.get(name)?)))));
    if spec.calls_berth() {
        values.extend(account_values(call, access)?);
    }
    if addons.needs_account() {
        all.push(("account", fill(include_str!("addons/account.yaml"), &values)?));
    }
    if spec.has_autoscaler() {
        values.extend(autoscaler_values(call, access)?);
        all.push(("autoscaler", fill(include_str!("addons/autoscaler.yaml"), &values)?));
    }
    if addons.has_cloud_controller {
        all.push(("cloud-controller", fill(include_str!("addons/cloud-controller.yaml"), &values)?));
    }
    if !addons.storage_classes.is_empty() {
        let mut objects = fill(include_str!("addons/csi.yaml"), &values)?;
        objects.extend(addons.storage_classes.iter().enumerate().map(|(at, name)| storage_class(name, at == 0)));
        if found.has_snapshots {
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

fn autoscaler_image(cluster: &GuestCluster) -> String {
    let members = cluster.nodes.iter().filter(|node| node.is_control_plane() && node.stage < NodeStage::Deleting);
    let minor = members.filter_map(|node| parse_version(&node.version)).min().map(|[_, minor, _]| minor);
    let minor = minor.unwrap_or_default().clamp(*AUTOSCALER_MINORS.start(), *AUTOSCALER_MINORS.end());
    format!("registry.k8s.io/autoscaling/cluster-autoscaler:v1.{minor}.0")
}

/// Its provider `externalgrpc` can only show a certificate.
fn autoscaler_values(call: &Call<'_>, access: &AddonAccess) -> Result<Vec<(&'static str, Value)>, String> {
    let issued = call.infrastructure.autoscaler_certificate(&access.autoscaler_name)?;
    let config = json!({
        "address": format!("{CONTROLLERS_NAME}:{}", port_of(access)?),
        "cacert": "/etc/berth/ca.pem",
        "cert": "/etc/berth/cert.pem",
        "key": "/etc/berth/key.pem",
        "grpc_timeout": "30s",
    });
    // The leader replaces a node that has not joined before that.
    let minutes = if call.cluster.spec.is_slow { 100 } else { 25 };
    Ok(vec![
        ("autoscaler-config", json!(STANDARD.encode(config.to_string()))),
        ("authorities", json!(STANDARD.encode(&issued.ca_pem))),
        ("certificate", json!(STANDARD.encode(&issued.cert_pem))),
        ("key", json!(STANDARD.encode(&*issued.key_pem))),
        ("provision-flag", json!(format!("--max-node-provision-time={minutes}m"))),
    ])
}

fn port_of(access: &AddonAccess) -> Result<u16, String> {
    Ok(access.endpoints.first().ok_or("the address of no controller is known")?.port())
}

/// How the add-ons reach Berth's Kubernetes API, and what they may do there.
fn account_values(call: &Call<'_>, access: &AddonAccess) -> Result<Vec<(&'static str, Value)>, String> {
    let (cluster, project) = (call.cluster, call.cluster.meta.project.as_str());
    let (AddonAccess { endpoints, token, .. }, port) = (access, port_of(access)?);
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
