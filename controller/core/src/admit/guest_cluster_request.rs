//! The request to create a guest cluster, or to replace its spec.

use std::collections::BTreeMap;
use std::net::IpAddr;

use berth_model::guest_cluster::{NodeRange, NodeTaint};
use berth_model::placement::Rules;
use berth_model::session::UserData;
use berth_model::storage::Retention;
use berth_model::vm::Performance;

/// Not validated. Where a setting never changes, an update may leave it empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GuestClusterRequest {
    pub labels: BTreeMap<String, String>,
    pub image: String,
    /// Its name is ignored, and a count of 0 means 1.
    pub control_plane: NodePoolRequest,
    pub workers: Vec<NodePoolRequest>,
    /// Empty takes a free one, like the next two.
    pub node_subnet: String,
    pub pod_subnet: String,
    pub service_subnet: String,
    pub dns_servers: Vec<IpAddr>,
    /// For the address of the API; empty: the first that the project may use.
    pub address_pool: String,
    /// None: the first free one.
    pub api_address: Option<IpAddr>,
    /// If it is missing, the cluster gets a cloud controller manager.
    pub has_cloud_controller: Option<bool>,
    pub storage_classes: Vec<String>,
    pub has_node_exporter: bool,
    /// Container images by component.
    pub images: BTreeMap<String, String>,
    /// Names and manifests. One with the name `cni` replaces the routing of pod prefixes. In an update, an empty text keeps the
    /// current one.
    pub addons: Vec<(String, UserData)>,
    pub ssh_keys: Vec<String>,
    /// None: true for a new cluster if no host has KVM.
    pub is_slow: Option<bool>,
    /// None: five minutes, or twenty for slow nodes.
    pub replace_after_ms: Option<u64>,
    /// If it is missing, the timeout is ten minutes.
    pub drain_timeout_ms: Option<u64>,
    /// None keeps the current settings, like the next: clients of release 0.3 know neither.
    pub kubeadm: Option<KubeadmRequest>,
    pub etcd_backups: Option<EtcdBackupRequest>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KubeadmRequest {
    pub api_names: Vec<String>,
    /// By `COMPONENT/NAME`.
    pub flags: BTreeMap<String, String>,
    /// Names and texts. In an update, an empty text keeps the current one.
    pub files: Vec<(String, UserData)>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EtcdBackupRequest {
    /// Empty ends the backups.
    pub pool: String,
    /// None: every hour.
    pub every_ms: Option<u64>,
    /// Without any rule, the last 24 stay, and those of 7 days.
    pub retention: Retention,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodePoolRequest {
    /// An empty name stands for the pool `workers`.
    pub name: String,
    pub count: u32,
    /// Without it, the defaults of the next two are 2 CPUs and 4 GiB.
    pub instance_type: Option<String>,
    pub cpus: Option<u32>,
    pub memory: Option<u64>,
    /// The default is `standard`.
    pub performance: Option<Performance>,
    /// The default is 20 GiB.
    pub disk_size: Option<u64>,
    /// Empty means the default.
    pub storage_class: String,
    pub rules: Rules,
    pub labels: BTreeMap<String, String>,
    pub taints: Vec<NodeTaint>,
    /// None keeps the current range, and a maximum of 0 ends it.
    pub range: Option<NodeRange>,
}
