//! Guest clusters: Kubernetes clusters in VMs, each as one object that the leader makes true (decision 21).

mod backup;
mod kubeadm;
mod node;
mod request;
mod spec;
mod status;

use std::collections::BTreeMap;

pub use backup::{EtcdBackup, EtcdBackupSpec, ObservedBackups};
pub use kubeadm::{KubeadmSettings, digest_of};
pub use node::{GuestNode, NodeStage, ObservedGuestCluster};
pub use request::{GuestRequest, GuestRequests};
pub use spec::{AddonFile, Addons, GuestClusterSpec, GuestNetworking, NodePool, NodeTaint, NodeTemplate};
pub use spec::{NodeRange, NodeTaintEffect, PodNetwork};
pub use status::{GuestClusterPhase, GuestClusterStatus, GuestStep, NodeStatus};

use crate::kube::{KubeKind, KubeObject};
use crate::meta::OwnerRef;
use crate::{Actor, Meta, Name, VmUid};

/// Cluster API's label with the name of the cluster, on all its objects.
pub const CLUSTER_NAME_LABEL: &str = "cluster.x-k8s.io/cluster-name";
/// Cluster API's label of VMs: `control-plane` or `worker`.
pub const ROLE_LABEL: &str = "cluster.x-k8s.io/role";
pub const POOL_LABEL: &str = "berth.dev/node-pool";
/// The name of a node, so that placement rules can leave out those that are being replaced.
pub const NODE_LABEL: &str = "berth.dev/node";
/// Port of the API servers, and of their load balancer.
pub const API_PORT: u16 = 6443;

/// No stored ServiceAccount can have such a name, because of the colon.
const ACCOUNT_PREFIX: &str = "cluster:";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GuestCluster {
    pub meta: Meta,
    pub spec: GuestClusterSpec,
    /// In the order of their creation.
    pub nodes: Vec<GuestNode>,
    pub observed: ObservedGuestCluster,
    pub requests: GuestRequests,
}

impl GuestCluster {
    pub fn new(meta: Meta, spec: GuestClusterSpec) -> Self {
        let (observed, requests) = (ObservedGuestCluster::default(), GuestRequests::default());
        Self { meta, spec, nodes: Vec::new(), observed, requests }
    }

    pub const fn are_holders_bound(&self) -> bool {
        self.observed.bound_holders == self.requests.holders_generation
    }

    /// The name of a node has those of its cluster and pool, and five more characters.
    pub const MAX_NAME_LENGTH: usize = 32;
    /// What its [account](Self::account) can create.
    pub const ACCOUNT_KINDS: [KubeKind; 5] = [
        KubeKind::Service,
        KubeKind::EndpointSlice,
        KubeKind::DataVolume,
        KubeKind::PersistentVolumeClaim,
        KubeKind::VolumeSnapshot,
    ];

    pub fn network_name(&self) -> Name {
        self.meta.name.clone()
    }

    pub fn policy_name(&self) -> Name {
        self.name_of("cluster-isolation")
    }

    pub fn balancer_name(&self) -> Name {
        self.name_of("api")
    }

    /// The secret with its certificate authorities.
    pub fn keys_name(&self) -> Name {
        self.name_of("keys")
    }

    /// The secret with the token of its [account](Self::account).
    pub fn token_name(&self) -> Name {
        self.name_of("token")
    }

    /// `suffix` has at most 30 characters of a name.
    pub fn name_of(&self, suffix: &str) -> Name {
        format!("{}-{suffix}", self.meta.name).parse().expect("the name of a guest cluster leaves room for a suffix")
    }

    pub fn secret_names(&self) -> impl Iterator<Item = Name> {
        let files = self.spec.files().map(|file| file.secret.clone());
        [self.keys_name(), self.token_name()].into_iter().chain(files)
    }

    /// The labels of all objects that are made for it.
    pub fn part_labels(&self) -> BTreeMap<String, String> {
        [(CLUSTER_NAME_LABEL.to_owned(), self.meta.name.to_string())].into()
    }

    /// The ServiceAccount of its cloud controller manager and CSI driver.
    pub fn account(&self) -> Actor {
        Actor::service_account(&self.meta.project, &format!("{ACCOUNT_PREFIX}{}", self.meta.name))
    }

    /// Project and name of the guest cluster whose [account](Self::account) this is.
    pub fn of_account(actor: &Actor) -> Option<(Name, Name)> {
        let (project, name) = actor.as_service_account()?;
        Some((project.parse().ok()?, name.strip_prefix(ACCOUNT_PREFIX)?.parse().ok()?))
    }

    /// Marks what its account creates. It is outside of the body, so no client can write it.
    pub fn owner_ref(&self) -> OwnerRef {
        OwnerRef { kind: "GuestCluster".into(), name: self.meta.name.clone(), uid: self.meta.uid }
    }

    pub fn owns(&self, object: &KubeObject) -> bool {
        object.meta.owners.iter().any(|owner| owner.uid == self.meta.uid)
    }

    pub fn node_of_vm(&self, vm: VmUid) -> Option<&GuestNode> {
        self.nodes.iter().find(|node| node.vm == vm)
    }
}

/// The numbers of a version such as `v1.34.3` or `v1.34.3+custom`.
pub fn parse_version(version: &str) -> Option<[u32; 3]> {
    let mut numbers = version.strip_prefix('v')?.split(['.', '-', '+']).map(|number| number.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??])
}
