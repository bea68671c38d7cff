//! Layouts of guest clusters, and of the commands about them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use berth_model::guest_cluster as model;
use berth_model::{Bytes, Generation, Millis, Name, Timestamp, Uid, VmUid};
use berth_stored::layout::vm::Performance;
use berth_stored::{stored_enum, stored_struct};
use ipnet::Ipv4Net;

use super::Tags;
use super::meta::{Meta, Precondition};
use super::placement::Rules;

stored_enum! {
    NodeTaintEffect = model::NodeTaintEffect { NoSchedule, PreferNoSchedule, NoExecute }
    PodNetwork = model::PodNetwork { Routed, Own }
    NodeStage = model::NodeStage { Waiting, Joining, Joined, Draining, Leaving, Deleting }
    GuestClusterCommand = crate::guest_clusters::GuestClusterCommand {
        Create { uid: Uid, project: Name, name: Name, labels: BTreeMap<String, String>, spec: GuestClusterSpec },
        Update {
            project: Name, name: Name, labels: BTreeMap<String, String>, spec: GuestClusterSpec, expect: Precondition,
        },
        Delete { project: Name, name: Name, expect: Precondition },
        Note { project: Name, name: Name, nodes: Vec<GuestNode>, observed: ObservedGuestCluster, expect: Precondition },
        Remove { project: Name, name: Name, expect: Precondition },
    }
}

stored_struct! {
    NodeTaint = model::NodeTaint { key: String, value: String, effect: NodeTaintEffect }
    NodeTemplate = model::NodeTemplate {
        instance_type: Option<Name>,
        cpus: u32,
        memory: Bytes,
        performance: Performance,
        disk_size: Bytes,
        storage_class: Option<Name>,
        rules: Rules,
        labels: BTreeMap<String, String>,
        taints: Vec<NodeTaint>,
    }
    NodePool = model::NodePool { name: Name, count: u32, template: NodeTemplate }
    GuestNetworking = model::GuestNetworking {
        node_subnet: Ipv4Net,
        pod_subnet: Ipv4Net,
        service_subnet: Ipv4Net,
        pod_network: PodNetwork,
        dns_servers: Vec<IpAddr>,
        api_address: Ipv4Addr,
    }
    AddonFile = model::AddonFile { name: Name, secret: Name }
    Addons = model::Addons {
        has_cloud_controller: bool,
        storage_classes: Vec<Name>,
        has_node_exporter: bool,
        images: BTreeMap<String, String>,
        files: Vec<AddonFile>,
    }
    GuestClusterSpec = model::GuestClusterSpec {
        image: Name,
        control_plane: NodePool,
        workers: Vec<NodePool>,
        networking: GuestNetworking,
        addons: Addons,
        ssh_keys: Vec<String>,
        is_slow: bool,
        replace_after: Millis,
        drain_timeout: Millis,
    }
    GuestNode = model::GuestNode {
        name: Name,
        vm: VmUid,
        pool: Name,
        image: Name,
        template: NodeTemplate,
        pod_prefix: Option<Ipv4Net>,
        is_founder: bool,
        is_outdated: bool,
        created_at: Timestamp,
        stage: NodeStage,
        leaves_because: String,
        is_ready: bool,
        version: String,
        waits_for: String,
        has_failed: bool,
        console: String,
    }
    ObservedGuestCluster = model::ObservedGuestCluster {
        generation: Generation,
        identity: String,
        has_been_ready: bool,
        api_problem: String,
        addons_applied_with: String,
        addons_wait_for: String,
        obstacle: String,
        is_settled: bool,
    }
    GuestCluster = model::GuestCluster {
        meta: Meta, spec: GuestClusterSpec, nodes: Vec<GuestNode>, observed: ObservedGuestCluster,
    }
}
