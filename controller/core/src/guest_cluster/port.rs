//! What the duty for guest clusters needs from outside: keys, user data, the API of the guest, and consoles.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use berth_model::guest_cluster::{EtcdBackup, GuestCluster, GuestNode};
use berth_model::session::UserData;
use berth_model::storage::Retention;
use berth_model::vm::Vm;
use berth_model::{Name, Timestamp};

/// Decides nothing. Every call has a timeout and may be repeated, also by another leader. Errors are clauses that users read:
/// the same for the same cause, and without keys or tokens.
#[async_trait]
pub trait GuestPort: Send + Sync + 'static {
    /// Makes the certificate authorities and whatever else the cluster needs for its whole life. Only the port reads the result.
    fn make_keys(&self, cluster: &GuestCluster, now: Timestamp) -> Result<Vec<u8>, String>;

    /// The founder runs `kubeadm init`, unless an API server answers at the cluster's address. Any other node tries to join until
    /// it is [admitted](GuestAction::Admit).
    fn user_data(&self, access: &GuestAccess, node: &GuestNode, facts: &BootFacts) -> Result<Vec<u8>, String>;

    /// The addresses of the controllers' API, in ascending order.
    fn controller_endpoints(&self) -> Vec<SocketAddr>;

    /// Asks the API server and the member of etcd in the VM `server`. Fails if etcd has no majority.
    async fn survey(&self, access: &GuestAccess, server: &Vm) -> Result<Survey, String>;

    /// Succeeds when the action is complete. The error says what it waits for.
    async fn act(&self, access: &GuestAccess, server: &Vm, action: &GuestAction) -> Result<(), String>;

    async fn read_console(&self, vm: &Vm) -> Result<NodeConsole, String>;

    /// Stores a snapshot of the member of etcd in the VM `server`, and then removes what retention does not keep.
    async fn back_up(&self, access: &GuestAccess, server: &Vm, order: &BackupOrder) -> Result<EtcdBackup, String>;

    /// Gives a backup to a founder that waits for it.
    async fn deliver(&self, access: &GuestAccess, founder: &Vm, backup: &EtcdBackup) -> Result<(), String>;
}

/// What the user data of a node needs beside the stored cluster.
#[derive(Clone, Debug, Default)]
pub struct BootFacts {
    /// Of the cluster's network.
    pub mtu: u16,
    /// The files of the control plane.
    pub files: Vec<(Name, UserData)>,
    /// See [`Survey::oldest_etcd`].
    pub oldest_etcd: Option<[u32; 3]>,
}

#[derive(Clone, Debug)]
pub struct BackupOrder {
    pub pool: Name,
    pub saved_at: Timestamp,
    /// Of Kubernetes on the oldest control-plane node.
    pub version: String,
    pub is_before_upgrade: bool,
    /// None while the time is not settled (invariant: A wrong clock deletes nothing).
    pub retention: Option<Retention>,
}

/// How add-ons reach Berth, and prove who they are.
#[derive(Clone, Debug)]
pub struct AddonAccess {
    /// In ascending order.
    pub endpoints: Vec<SocketAddr>,
    /// Bearer token of the cluster's account at Berth's Kubernetes API.
    pub token: UserData,
    /// For the certificate of the autoscaler.
    pub autoscaler_name: String,
}

/// A guest cluster with its keys.
#[derive(Clone, Debug)]
pub struct GuestAccess {
    pub cluster: Arc<GuestCluster>,
    /// The result of [`GuestPort::make_keys`].
    pub keys: UserData,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Survey {
    /// UID of the namespace `kube-system`.
    pub identity: String,
    pub nodes: Vec<SurveyedNode>,
    pub members: Vec<EtcdMember>,
    /// The built-in add-ons that do not work yet, each as a clause.
    pub unready_addons: Vec<String>,
    /// Whether one of them was deleted, or CoreDNS or kube-proxy are behind the control plane.
    pub are_addons_outdated: bool,
    /// The lowest version among the members that have answered.
    pub oldest_etcd: Option<[u32; 3]>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SurveyedNode {
    pub name: String,
    pub is_ready: bool,
    /// Why it is not ready.
    pub message: String,
    /// The version of Kubernetes that its kubelet reports.
    pub version: String,
    /// The first of the static pods of a control plane that it lacks, or that is not ready. A worker has none of them.
    pub unready_static_pod: Option<&'static str>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdMember {
    pub id: u64,
    /// Empty until it has started.
    pub name: String,
    /// From its peer URL.
    pub address: Option<IpAddr>,
    pub is_learner: bool,
    /// Whether it has answered itself, and knows a leader.
    pub is_healthy: bool,
}

#[derive(Clone, Debug)]
pub enum GuestAction {
    /// Make the token of a node valid for an hour or more. Repeated while the node joins. Control-plane nodes are admitted one at
    /// a time.
    Admit(Box<GuestNode>),
    /// A node is ready and its kubeadm has ended: give its Node the labels and taints of its template, and end its token.
    Welcome(Box<GuestNode>),
    /// Cordon a node and evict its pods. Complete when only those of DaemonSets and static ones are left and the volumes of
    /// the others are detached, or there is no such Node.
    Drain(Name),
    /// Remove a member from etcd, if it is one. If it leads, it hands that over first.
    RemoveMember(u64),
    /// The VM of a node is deleted: delete its Node and its token, if they exist.
    Forget(Name),
    /// Apply the built-in add-ons of the spec and these files. Occurs as soon as the API server answers, after a change of the
    /// add-ons or of their access, when all control-plane nodes have a new image, and when a survey finds them outdated.
    ApplyAddons { files: Vec<(Name, UserData)>, access: AddonAccess },
    /// Make exactly the holders of kubeconfigs administrators. Occurs when they change, and after a restore.
    BindHolders,
}

/// What a node that has not joined says on its console.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeConsole {
    /// The last step that its user data has announced, such as `kubeadm init`; empty before the first.
    pub step: String,
    /// Why it can never join, such as `the image has no kubeadm`.
    pub failure: Option<String>,
    /// The last lines, without tokens, keys and control characters.
    pub tail: String,
}

impl NodeConsole {
    /// The steps that a node announces once the success of kubeadm is on its disk, and again at each boot. Nodes that release
    /// 0.3 has created use the same words.
    pub const STEPS_AFTER_KUBEADM: [&str; 2] =
        ["installing CoreDNS and kube-proxy", "waiting for the kubelet to be ready"];

    /// What a founder announces when it takes the backup from which it is restored.
    pub const STEP_BEFORE_RESTORE: &str = "waiting for the backup of etcd";

    pub fn has_kubeadm_ended(&self) -> bool {
        // The kernel may write into the same line.
        Self::STEPS_AFTER_KUBEADM.iter().any(|step| self.step.starts_with(step))
    }
}
