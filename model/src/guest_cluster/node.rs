//! The nodes that the leader has chosen for a guest cluster, and what it has found in the cluster.

use std::fmt;

use ipnet::Ipv4Net;

use super::{NodePool, NodeTemplate, ObservedBackups};
use crate::{Generation, Name, Timestamp, VmUid};

#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct GuestNode {
    /// Of the VM, of the Node in the guest cluster, and of its member of etcd. Never used again.
    pub name: Name,
    pub vm: VmUid,
    pub pool: Name,
    /// What it was made from.
    pub image: Name,
    pub template: NodeTemplate,
    /// None if the cluster has a CNI of its own.
    pub pod_prefix: Option<Ipv4Net>,
    /// Whether it runs `kubeadm init`. All others join.
    pub is_founder: bool,
    /// Whether it must be replaced although image and template are the current ones.
    pub is_outdated: bool,
    pub created_at: Timestamp,
    pub stage: NodeStage,
    /// Why it leaves, as a clause; empty before that.
    pub leaves_because: String,
    /// What the API server said last.
    pub is_ready: bool,
    /// Of its kubelet; empty until it has joined.
    pub version: String,
    /// What it waits for, as a clause; otherwise empty.
    pub waits_for: String,
    /// Whether it has said that it cannot join.
    pub has_failed: bool,
    /// The end of its console while it hangs; otherwise empty.
    pub console: String,
    /// [`KubeadmSettings::digest`](super::KubeadmSettings::digest) when it was made.
    pub settings: u64,
}

impl GuestNode {
    pub const MAX_CONSOLE_BYTES: usize = 2048;

    pub fn is_control_plane(&self) -> bool {
        self.pool.as_str() == NodePool::CONTROL_PLANE
    }
}

/// A node may skip stages, but never returns to an earlier one. Each is stored before the leader acts on it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NodeStage {
    /// Its VM exists, but its token is not valid yet.
    Waiting,
    Joining,
    /// Its kubeadm has ended, and it has been ready.
    Joined,
    /// Its pods are evicted.
    Draining,
    /// Its member of etcd is removed.
    Leaving,
    /// Its VM and its Node are deleted.
    Deleting,
}

impl fmt::Display for NodeStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Waiting => "Waiting",
            Self::Joining => "Joining",
            Self::Joined => "Joined",
            Self::Draining => "Draining",
            Self::Leaving => "Leaving",
            Self::Deleting => "Deleting",
        })
    }
}

/// What the leader found last. Texts are clauses, and empty if there is nothing to say.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObservedGuestCluster {
    /// The generation of the spec that the leader has looked at.
    pub generation: Generation,
    /// UID of the namespace `kube-system`, from the first answer of the API server on. A node that has lost its disk and
    /// founded another cluster answers with another.
    pub identity: String,
    /// From then on it may hold data of its users, and is never founded again.
    pub has_been_ready: bool,
    /// Why the API server does not answer.
    pub api_problem: String,
    /// The image of the control plane, and the way to Berth and its credentials, with which the current add-ons were applied.
    pub addons_applied_with: String,
    pub addons_wait_for: String,
    /// Why the next node cannot be created or removed.
    pub obstacle: String,
    /// Whether no node is to be added, replaced or removed.
    pub is_settled: bool,
    pub backups: ObservedBackups,
    /// The generation of the holders of kubeconfigs that the guest cluster knows.
    pub bound_holders: u32,
}
