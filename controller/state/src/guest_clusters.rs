//! Guest clusters in the replicated state, with their commands (decision 21).

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::access::Right;
use berth_model::guest_cluster::{GuestCluster, GuestClusterSpec, GuestNode, GuestRequest, ObservedGuestCluster};
use berth_model::kube::KubeObject;
use berth_model::{Name, Uid};

use crate::cluster::iter_by_name;
use crate::{Body, Change, Cluster, ObjectVersions, Precondition};

/// All need cluster version 3, and `Request` needs 4.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GuestClusterCommand {
    /// The last step of a transaction that creates its network, load balancer and policy, and the secrets of its add-ons.
    Create {
        uid: Uid,
        project: Name,
        name: Name,
        labels: BTreeMap<String, String>,
        spec: GuestClusterSpec,
    },
    Update {
        project: Name,
        name: Name,
        labels: BTreeMap<String, String>,
        spec: GuestClusterSpec,
        expect: Precondition,
    },
    /// An operator asks the leader to delete it with all its parts.
    Delete {
        project: Name,
        name: Name,
        expect: Precondition,
    },
    /// The leader has chosen or found something. In one transaction with the creation and deletion of VMs.
    Note {
        project: Name,
        name: Name,
        nodes: Vec<GuestNode>,
        observed: ObservedGuestCluster,
        expect: Precondition,
    },
    /// Its nodes are gone. The first step of a transaction that deletes its other parts.
    Remove {
        project: Name,
        name: Name,
        expect: Precondition,
    },
    Request {
        project: Name,
        name: Name,
        uid: Uid,
        request: GuestRequest,
        expect: Precondition,
    },
}

impl From<GuestClusterCommand> for Body {
    fn from(command: GuestClusterCommand) -> Self {
        Self::GuestCluster(Box::new(command))
    }
}

/// What the leader and the cluster's account do for whoever decides the spec. That person can also get at its keys, by an SSH key.
const RIGHTS_TO_CHANGE: [Right; 10] = [
    Right::VmCreate,
    Right::VmUpdate,
    Right::VmDelete,
    Right::NetworkUse,
    Right::VolumeCreate,
    Right::VolumeUpdate,
    Right::VolumeDelete,
    Right::VolumeUse,
    Right::SecretUse,
    Right::SecretReveal,
];
const RIGHTS_TO_DELETE: [Right; 4] = [Right::VmDelete, Right::VolumeDelete, Right::NetworkDelete, Right::SecretUpdate];

impl GuestClusterCommand {
    /// Name in logs, metrics and history.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Create { .. } => "CreateGuestCluster",
            Self::Update { .. } => "UpdateGuestCluster",
            Self::Delete { .. } => "DeleteGuestCluster",
            Self::Note { .. } => "NoteGuestCluster",
            Self::Remove { .. } => "RemoveGuestCluster",
            Self::Request { request: GuestRequest::AddHolder { .. }, .. } => "AddKubeconfigHolder",
            Self::Request { request: GuestRequest::Revoke { .. }, .. } => "RevokeGuestCredentials",
            Self::Request { request: GuestRequest::BackUp, .. } => "BackUpGuestCluster",
            Self::Request { request: GuestRequest::Restore(_), .. } => "RestoreGuestCluster",
        }
    }

    /// None: no operator may send it.
    pub(crate) fn required_rights(&self) -> Option<Vec<(Right, Option<Name>)>> {
        let (project, rights) = match self {
            Self::Create { project, .. } => (project, [&RIGHTS_TO_CHANGE[..], &[Right::NetworkCreate]].concat()),
            Self::Request { project, request: GuestRequest::AddHolder { .. }, .. } => {
                (project, vec![Right::SecretReveal])
            }
            Self::Update { project, .. } | Self::Request { project, .. } => (project, RIGHTS_TO_CHANGE.to_vec()),
            Self::Delete { project, .. } => (project, RIGHTS_TO_DELETE.to_vec()),
            Self::Note { .. } | Self::Remove { .. } => return None,
        };
        Some(rights.into_iter().map(|right| (right, Some(project.clone()))).collect())
    }
}

impl Cluster {
    pub fn guest_cluster(&self, project: &Name, name: &Name) -> Option<&Arc<GuestCluster>> {
        self.guest_clusters.get(&(project.clone(), name.clone()))
    }

    /// Those in one project or in all that follow `after`, sorted by project and name.
    pub fn guest_clusters_by_name<'a>(
        &'a self,
        project: Option<&'a Name>,
        after: Option<&'a (Name, Name)>,
    ) -> impl Iterator<Item = &'a Arc<GuestCluster>> {
        iter_by_name(&self.guest_clusters, project, after)
    }

    /// What the account of a guest cluster has created through the Kubernetes API.
    pub fn kube_objects_of<'a>(&'a self, owner: &'a GuestCluster) -> impl Iterator<Item = &'a Arc<KubeObject>> {
        let in_project =
            GuestCluster::ACCOUNT_KINDS.into_iter().flat_map(|kind| self.kube.in_project(kind, &owner.meta.project));
        in_project.filter(|object| owner.owns(object))
    }

    /// Stores or removes a guest cluster at the next revision.
    pub(crate) fn set_guest_cluster(
        &mut self,
        changes: &mut Vec<Change>,
        key: (Name, Name),
        object: Option<GuestCluster>,
    ) {
        let revision = self.next_revision();
        let after = object.map(|mut object| {
            object.meta.revision = revision;
            Arc::new(object)
        });
        let before = match &after {
            Some(after) => self.guest_clusters.insert(key, Arc::clone(after)),
            None => self.guest_clusters.remove(&key),
        };
        changes.push(Change { revision, object: ObjectVersions::GuestCluster { before, after } });
    }
}
