//! The user data of a node: files, and a service that runs `node.sh` with them.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use berth_control::guest_cluster::BootFacts;
use berth_model::guest_cluster::{API_PORT, GuestCluster, GuestNode, KubeadmSettings, NodeStage, parse_version};
use ipnet::Ipv4Net;
use serde_json::json;

use super::backups::RESTORE_PORT;
use super::keys::Keys;
use super::kubeadm;

const DIRECTORY: &str = "/etc/berth/node";

/// How long after its creation the first node may found the cluster. A day allows for slow boots and wrong time zones.
const FOUNDING_SECONDS: u64 = 24 * 60 * 60;

/// Earlier versions leave a promoted member a learner in the part of their data that etcd 3.6 believes.
const ETCD_WITH_TRUE_VOTERS: [u32; 3] = [3, 5, 20];

const SERVICE: &str = "[Unit]
Description=Makes this machine a node of its Kubernetes cluster
Wants=network-online.target containerd.service
After=network-online.target containerd.service
StartLimitIntervalSec=0

[Service]
ExecStart=/bin/bash /etc/berth/node/node.sh
Restart=on-failure
RestartSec=15
RestartPreventExitStatus=78

[Install]
WantedBy=multi-user.target
";

/// Needs nothing but a shell, so that even an image that is no node image at all says so.
const CHECK_IMAGE: &str = "PATH=$PATH:/usr/local/bin:/opt/bin; for program in kubeadm kubelet containerd; do \
    command -v $program >/dev/null || { echo berth-node: failed: the image has no $program >/dev/ttyS0; break; }; done";

pub(super) fn render(
    cluster: &GuestCluster,
    keys: &Keys,
    node: &GuestNode,
    facts: &BootFacts,
) -> Result<String, String> {
    let check = json!(["sh", "-c", CHECK_IMAGE]);
    let start = json!(["systemctl", "enable", "--now", "--no-block", "berth-node.service"]);
    // cloud-init runs `bootcmd` long before `runcmd`. The image `tiny` knows only the latter.
    let mut text = format!(
        "#cloud-config\nmanage_etc_hosts: localhost\nbootcmd:\n  - {check}\nruncmd:\n  - {check}\n  - {start}\n"
    );
    if !cluster.spec.ssh_keys.is_empty() {
        let keys: Vec<_> = cluster.spec.ssh_keys.iter().map(|key| quoted(key)).collect();
        let _ = writeln!(text, "ssh_authorized_keys: [{}]", keys.join(", "));
    }
    text += "write_files:\n";
    for (path, content) in files(cluster, keys, node, facts)? {
        let mode = if path.starts_with(DIRECTORY) || path.starts_with(KubeadmSettings::FILES_DIRECTORY) {
            "0600"
        } else {
            "0644"
        };
        let file = json!({"path": path, "permissions": mode, "encoding": "b64", "content": STANDARD.encode(content)});
        let _ = writeln!(text, "  - {file}");
    }
    Ok(text)
}

/// The files that cloud-init writes on a node, each as path and content.
fn files(
    cluster: &GuestCluster,
    keys: &Keys,
    node: &GuestNode,
    facts: &BootFacts,
) -> Result<Vec<(String, String)>, String> {
    let token = keys.join_token(&node.name);
    let mut own = vec![
        ("node.sh".to_owned(), include_str!("node.sh").to_owned()),
        ("settings".to_owned(), settings(cluster, node, &token.id, facts)),
        ("join.yaml".to_owned(), kubeadm::join(cluster, node, &token, &keys.pin()?)),
    ];
    if node.is_control_plane() {
        own.push(("init.yaml.start".to_owned(), kubeadm::init(cluster, node, &token)));
        own.extend(keys.shared_files()?.into_iter().map(|(path, content)| (format!("pki/{path}"), content)));
    }
    for component in KubeadmSettings::COMPONENTS
        .into_iter()
        .filter(|name| node.is_control_plane() || *name == KubeadmSettings::KUBELET)
    {
        let lines: Vec<_> =
            cluster.spec.kubeadm.flags_of(component).map(|(name, value)| format!("--{name}={value}")).collect();
        own.extend((!lines.is_empty()).then(|| (format!("flags/{component}"), lines.join("\n"))));
    }
    let patches = kubeadm::patches(cluster, node).into_iter();
    own.extend(patches.map(|(name, patch)| (format!("patches/{name}"), patch.to_string())));

    let mut files: Vec<_> = own.into_iter().map(|(name, content)| (format!("{DIRECTORY}/{name}"), content)).collect();
    files.push(("/etc/systemd/system/berth-node.service".to_owned(), SERVICE.to_owned()));
    files.extend(facts.files.iter().filter(|_| node.is_control_plane()).map(|(name, text)| {
        (format!("{}/{name}", KubeadmSettings::FILES_DIRECTORY), berth_text::decode_lossy(&text.0))
    }));
    files.extend(node.pod_prefix.map(|prefix| ("/etc/cni/net.d/10-berth.conflist".to_owned(), cni(prefix, facts.mtu))));
    Ok(files)
}

/// Variables for `node.sh`. All are numbers, addresses, DNS labels or fixed words, so none needs quotes.
fn settings(cluster: &GuestCluster, node: &GuestNode, token_id: &str, facts: &BootFacts) -> String {
    let role = match (node.is_founder, node.is_control_plane()) {
        (true, _) => "founder",
        (false, true) => "control-plane",
        (false, false) => "worker",
    };
    let found_until = node.created_at.as_millis() / 1000 + FOUNDING_SECONDS;
    let networking = &cluster.spec.networking;
    let running = cluster.nodes.iter().filter(|other| other.is_control_plane() && other.stage == NodeStage::Joined);
    let restore = cluster.requests.restore.as_ref();
    let oldest =
        running.filter_map(|other| parse_version(&other.version)).min().or_else(|| parse_version(&restore?.version));
    let backup = restore.filter(|_| node.is_founder);
    let variables = [
        ("ROLE", role.to_owned()),
        ("FOUND_UNTIL", found_until.to_string()),
        ("API_ADDRESS", networking.api_address.to_string()),
        ("API_PORT", API_PORT.to_string()),
        ("NODE_NAME", node.name.to_string()),
        ("TOKEN_ID", token_id.to_owned()),
        ("POD_SUBNET", networking.pod_subnet.to_string()),
        ("POD_PREFIX", node.pod_prefix.map_or_default(|prefix| prefix.to_string())),
        ("CLUSTER_MINOR", oldest.map_or_default(|[_, minor, _]| minor.to_string())),
        ("HAS_FALSE_LEARNERS", facts.oldest_etcd.is_some_and(|version| version < ETCD_WITH_TRUE_VOTERS).to_string()),
        ("IS_SLOW", cluster.spec.is_slow.to_string()),
        ("BACKUP_PORT", RESTORE_PORT.to_string()),
        ("BACKUP_BYTES", backup.map_or_default(|backup| backup.size.0.to_string())),
        ("BACKUP_SHA256", backup.map_or_default(|backup| backup.sha256.clone())),
    ];
    variables.map(|(name, value)| format!("{name}={value}\n")).concat()
}

/// Pods send everything to their node, and the node to the gateway, where Berth routes the prefixes of the other nodes.
fn cni(prefix: Ipv4Net, mtu: u16) -> String {
    let addresses =
        json!({"type": "host-local", "dataDir": "/run/cni-addresses", "ranges": [[{"subnet": prefix.to_string()}]]});
    let bridge = json!({"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true, "mtu": mtu, "ipam": addresses});
    let host_ports = json!({"type": "portmap", "capabilities": {"portMappings": true}});
    json!({"cniVersion": "1.0.0", "name": "berth", "plugins": [bridge, host_ports]}).to_string()
}

/// A string of YAML in plain ASCII. cloud-init ignores all user data if it contains a character that YAML forbids.
fn quoted(text: &str) -> String {
    let escape = |mut quoted: String, character: char| {
        if character == ' ' || (character.is_ascii_graphic() && !matches!(character, '"' | '\\')) {
            quoted.push(character);
        } else {
            let _ = write!(quoted, "\\U{:08x}", u32::from(character));
        }
        quoted
    };
    format!("\"{}\"", text.chars().fold(String::new(), escape))
}
