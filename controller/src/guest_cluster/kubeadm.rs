//! The configuration of kubeadm for one node.
//!
//! It names neither a version nor container images: the node adds those of its own image.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use berth_model::guest_cluster::{API_PORT, GuestCluster, GuestNode, KubeadmSettings, NodeTaint, PodNetwork};
use serde_json::{Value, json};

use super::PROVIDER_PREFIX;
use super::keys::JoinToken;

/// Kubernetes 1.31 and later read it.
const API_VERSION: &str = "kubeadm.k8s.io/v1beta4";
/// Where the control plane may write, such as the audit log.
const LOG_DIRECTORY: &str = "/var/log/kubernetes";
/// The label and the taint of control-plane nodes.
pub(super) const CONTROL_PLANE_ROLE: &str = "node-role.kubernetes.io/control-plane";

/// The documents for `kubeadm init` and its phases. The last is the ClusterConfiguration, so that lines can be appended to it.
pub(super) fn init(cluster: &GuestCluster, node: &GuestNode, token: &JoinToken) -> String {
    let mut init = node_configuration("InitConfiguration", cluster, node);
    // Without one, kubeadm would make a token that nobody ends.
    init["bootstrapTokens"] = json!([{"token": format!("{}.{}", token.id, token.secret), "ttl": "1m"}]);
    [init, kubelet_configuration(cluster), cluster_configuration(cluster)]
        .map(|document| to_yaml(&document))
        .join("---\n")
}

pub(super) fn join(cluster: &GuestCluster, node: &GuestNode, token: &JoinToken, pin: &str) -> String {
    let mut join = node_configuration("JoinConfiguration", cluster, node);
    join["discovery"] = json!({"bootstrapToken": {
        "apiServerEndpoint": endpoint(cluster),
        "token": format!("{}.{}", token.id, token.secret),
        "caCertHashes": [pin],
    }});
    // The node waits here until it is admitted.
    join["timeouts"]["discovery"] = json!("1h");
    if node.is_control_plane() {
        join["controlPlane"] = json!({});
    }
    to_yaml(&join)
}

/// Files for kubeadm's directory of patches.
pub(super) fn patches(cluster: &GuestCluster, node: &GuestNode) -> Vec<(String, Value)> {
    if !node.is_control_plane() {
        return Vec::new();
    }
    let mut patches = if cluster.spec.is_slow { slow_patches(node) } else { Vec::new() };
    // The field `etcd` of the configuration belongs to the image. Of two flags with one name, the last counts.
    let slow =
        [("heartbeat-interval", "1000"), ("election-timeout", "10000")].into_iter().filter(|_| cluster.spec.is_slow);
    let append = |(name, value)| {
        let flag = format!("--{name}={value}");
        json!({"op": "add", "path": "/spec/containers/0/command/-", "value": flag})
    };
    let flags: Vec<_> = slow.chain(cluster.spec.kubeadm.flags_of("etcd")).map(append).collect();
    patches.extend((!flags.is_empty()).then(|| ("etcd1+json.json".to_owned(), flags.into())));
    patches
}

/// On emulated nodes, probes would kill programs that are only slow.
fn slow_patches(node: &GuestNode) -> Vec<(String, Value)> {
    let pod = |name: &str| {
        let container = json!({"name": name, "livenessProbe": null, "readinessProbe": null, "startupProbe": null, "env": [
            // Collecting garbage less often saves much of the time of a start.
            {"name": "GOGC", "value": "300"},
            {"name": "GOMEMLIMIT", "value": (node.template.memory.0 / 3).to_string()},
        ]});
        json!({"spec": {"containers": [container]}})
    };
    let programs = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];
    let mut patches: Vec<_> = programs.map(|name| (format!("{name}0+strategic.json"), pod(name))).into();
    patches.push((
        "corednsdeployment+strategic.json".into(),
        json!({"spec": {"replicas": 1, "template": pod("coredns")}}),
    ));
    patches
}

/// Without workers, the control plane runs the pods.
pub(super) fn is_control_plane_reserved(cluster: &GuestCluster) -> bool {
    cluster.spec.workers.iter().any(|pool| pool.count > 0)
}

pub(super) fn control_plane_taint() -> Value {
    json!({"key": CONTROL_PLANE_ROLE, "effect": "NoSchedule"})
}

pub(super) fn taint(taint: &NodeTaint) -> Value {
    json!({"key": taint.key, "value": taint.value, "effect": taint.effect.name()})
}

/// A Node that is ready without them makes the autoscaler add a further one. The leader sets those that a kubelet may not.
fn labels_at_registration(node: &GuestNode) -> String {
    let is_reserved = |key: &str| {
        let domain = key.split_once('/').map_or("", |(domain, _)| domain);
        domain != "node.kubernetes.io" && (domain.ends_with("kubernetes.io") || domain.ends_with("k8s.io"))
    };
    let own = super::node_labels(&node.pool, &node.template).into_iter().filter(|(key, _)| !is_reserved(key));
    own.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

fn node_configuration(kind: &str, cluster: &GuestCluster, node: &GuestNode) -> Value {
    let mut taints: Vec<_> = node.template.taints.iter().map(taint).collect();
    if node.is_control_plane() && is_control_plane_reserved(cluster) {
        taints.retain(|taint| taint["key"] != CONTROL_PLANE_ROLE);
        taints.push(control_plane_taint());
    }
    // KubeVirt's CSI driver finds the VM by it. A kubelet that left this to the cloud controller manager would run no pods
    // while that is missing.
    let provider = format!("{PROVIDER_PREFIX}{}", node.name);
    let labels = labels_at_registration(node);
    let mut kubelet = vec![("provider-id", provider.as_str()), ("node-labels", &labels)];
    let mut timeouts = json!({});
    if cluster.spec.is_slow {
        kubelet.push(("housekeeping-interval", "1m"));
        for step in [
            "controlPlaneComponentHealthCheck",
            "etcdAPICall",
            "kubeletHealthCheck",
            "kubernetesAPICall",
            "tlsBootstrap",
        ] {
            timeouts[step] = json!("40m");
        }
    }
    json!({
        "apiVersion": API_VERSION,
        "kind": kind,
        "nodeRegistration": {
            "name": node.name.as_str(),
            "taints": taints,
            "kubeletExtraArgs": flags(cluster, KubeadmSettings::KUBELET, &kubelet),
            // Admission has its own minimum.
            "ignorePreflightErrors": ["NumCPU", "Mem"],
        },
        "patches": {"directory": "/etc/berth/node/patches"},
        "timeouts": timeouts,
    })
}

fn cluster_configuration(cluster: &GuestCluster) -> Value {
    let networking = &cluster.spec.networking;
    let mut controller_manager = match networking.pod_network {
        PodNetwork::Routed => vec![("allocate-node-cidrs", "false")],
        PodNetwork::Own => Vec::new(),
    };
    let mut configuration = json!({
        "apiVersion": API_VERSION,
        "kind": "ClusterConfiguration",
        "clusterName": cluster.meta.name.as_str(),
        "controlPlaneEndpoint": endpoint(cluster),
        "encryptionAlgorithm": "ECDSA-P256",
        "networking": {"podSubnet": networking.pod_subnet.to_string(), "serviceSubnet": networking.service_subnet.to_string()},
    });
    let (mut api_server, mut scheduler, settings) = (Vec::new(), Vec::new(), &cluster.spec.kubeadm);
    if cluster.spec.is_slow {
        scheduler = vec![
            // A program that cannot renew its lease in time exits, and its successor waits for the whole lease.
            ("leader-elect-lease-duration", "200s"),
            ("leader-elect-renew-deadline", "170s"),
            ("leader-elect-retry-period", "15s"),
            // Without a certificate, they make RSA keys at every start.
            ("tls-cert-file", "/etc/kubernetes/pki/apiserver.crt"),
            ("tls-private-key-file", "/etc/kubernetes/pki/apiserver.key"),
        ];
        controller_manager.extend(&scheduler);
        controller_manager.push(("node-monitor-grace-period", "4m"));
        api_server =
            vec![("request-timeout", "5m"), ("etcd-healthcheck-timeout", "1m"), ("etcd-readycheck-timeout", "1m")];
    }
    for (field, component, own) in [
        ("apiServer", "kube-apiserver", api_server),
        ("controllerManager", "kube-controller-manager", controller_manager),
        ("scheduler", "kube-scheduler", scheduler),
    ] {
        // The image may set a field that is left out.
        if !own.is_empty() || settings.flags_of(component).next().is_some() {
            configuration[field] =
                json!({"extraArgs": flags(cluster, component, &own), "extraVolumes": volumes(cluster, component)});
        }
    }
    if !settings.api_names.is_empty() {
        configuration["apiServer"]["certSANs"] = json!(settings.api_names);
    }
    configuration
}

/// The directories of the node that the flags of a component name.
fn volumes(cluster: &GuestCluster, component: &str) -> Vec<Value> {
    let is_named = |path: &str| cluster.spec.kubeadm.flags_of(component).any(|(_, value)| value.starts_with(path));
    let all = [
        ("pki", "/etc/kubernetes/pki", cluster.spec.is_slow && component == "kube-scheduler"),
        ("files", KubeadmSettings::FILES_DIRECTORY, is_named(KubeadmSettings::FILES_DIRECTORY)),
        ("logs", LOG_DIRECTORY, is_named(LOG_DIRECTORY)),
    ];
    let volume = |(name, path, _)| {
        json!({
            "name": name,
            "hostPath": path,
            "mountPath": path,
            "readOnly": path != LOG_DIRECTORY,
            "pathType": "DirectoryOrCreate",
        })
    };
    all.into_iter().filter(|(.., is_needed)| *is_needed).map(volume).collect()
}

fn kubelet_configuration(cluster: &GuestCluster) -> Value {
    let mut configuration = json!({"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration"});
    if cluster.spec.is_slow {
        configuration["runtimeRequestTimeout"] = json!("15m");
        configuration["nodeStatusUpdateFrequency"] = json!("20s");
        configuration["nodeLeaseDurationSeconds"] = json!(120);
    }
    configuration
}

fn endpoint(cluster: &GuestCluster) -> String {
    format!("{}:{API_PORT}", cluster.spec.networking.api_address)
}

/// Those of the owner replace Berth's own.
fn flags(cluster: &GuestCluster, component: &str, own: &[(&str, &str)]) -> Value {
    let all: BTreeMap<_, _> = own.iter().copied().chain(cluster.spec.kubeadm.flags_of(component)).collect();
    all.iter().map(|(name, value)| json!({"name": name, "value": value})).collect()
}

/// One line for each field. Its value is JSON, which YAML reads, and in which all text is quoted.
fn to_yaml(document: &Value) -> String {
    document.as_object().into_iter().flatten().fold(String::new(), |mut text, (key, value)| {
        let _ = writeln!(text, "{key}: {value}");
        text
    })
}
