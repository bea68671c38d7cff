//! State of a guest cluster as users read it (invariant: Same status everywhere).

use std::fmt;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::NodeStage;
use crate::{Name, Timestamp};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GuestClusterPhase {
    /// It has never been ready.
    Creating,
    /// The API server answers, and all nodes and add-ons are as specified and ready.
    Ready,
    /// Nodes are added, replaced or removed, or add-ons applied.
    Updating,
    /// The API server does not answer, or a node or an add-on is not ready.
    Degraded,
    /// A node has said that it cannot join, and waiting does not help.
    Failed,
    Deleting,
}

impl GuestClusterPhase {
    pub const ALL: [Self; 6] =
        [Self::Creating, Self::Ready, Self::Updating, Self::Degraded, Self::Failed, Self::Deleting];
}

impl fmt::Display for GuestClusterPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Creating => "Creating",
            Self::Ready => "Ready",
            Self::Updating => "Updating",
            Self::Degraded => "Degraded",
            Self::Failed => "Failed",
            Self::Deleting => "Deleting",
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GuestClusterStatus {
    pub phase: GuestClusterPhase,
    /// What it waits for first; empty if it is ready.
    pub message: String,
    /// URL of its API.
    pub endpoint: String,
    /// The version of Kubernetes on its oldest control-plane node; empty before that has joined.
    pub version: String,
    /// `network`, `control plane`, `workers` and `add-ons`, and `kubeconfigs` and `backups` if they wait; while it is deleted,
    /// `nodes` and `volumes and services`.
    pub steps: Vec<GuestStep>,
    /// The control plane first, then by pool and age.
    pub nodes: Vec<NodeStatus>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GuestStep {
    pub name: &'static str,
    pub is_done: bool,
    /// Such as `2 of 3 nodes are ready`, with what the step waits for.
    pub message: String,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeStatus {
    /// Also that of its VM.
    pub name: Name,
    pub pool: Name,
    pub stage: NodeStage,
    pub is_ready: bool,
    pub image: Name,
    pub version: String,
    pub host: Option<Name>,
    pub address: Option<Ipv4Addr>,
    pub pod_prefix: Option<Ipv4Net>,
    pub created_at: Timestamp,
    /// Why it leaves and what it waits for; otherwise empty.
    pub message: String,
    /// The end of its console while it hangs, for callers with the right `vm.console`.
    pub console: String,
}
