//! Objects that clients sent to the Kubernetes API (decision 14).
//!
//! The state knows only what it needs for rights, names and clean-up. Everything else is in the sealed body, because
//! any object may contain a password: in user data, in a URL, or in the annotation that `kubectl apply` adds.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::access::{Right, operator_rights};
use crate::{Actor, Bytes, Meta, Name, Sealed, Uid};

/// Kinds that are stored. All others are computed from Berth's own objects.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum KubeKind {
    VirtualMachine,
    DataVolume,
    PersistentVolumeClaim,
    Secret,
    ConfigMap,
    Event,
    ServiceAccount,
    Role,
    RoleBinding,
    Instancetype,
    Preference,
    ClusterInstancetype,
    ClusterPreference,
    Namespace,
    Migration,
    MigrationPolicy,
    Service,
    EndpointSlice,
    NetworkPolicy,
    AttachmentDefinition,
    VolumeSnapshot,
    VmSnapshot,
    VmRestore,
    VmClone,
    DataSource,
}

/// What a client does to an object, which decides the rights that it needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KubeAction {
    Create,
    Update,
    Delete,
}

impl KubeKind {
    /// Whether its objects are in a namespace.
    pub const fn is_namespaced(self) -> bool {
        !matches!(self, Self::ClusterInstancetype | Self::ClusterPreference | Self::Namespace | Self::MigrationPolicy)
    }

    /// Rights for an action: in the object's project, or in the whole cluster for kinds without a namespace.
    pub fn required_rights(self, action: KubeAction) -> Vec<Right> {
        let by_action = |create, update, delete| match action {
            KubeAction::Create => vec![create],
            KubeAction::Update => vec![update],
            KubeAction::Delete => vec![delete],
        };
        match self {
            Self::VirtualMachine => by_action(Right::VmCreate, Right::VmUpdate, Right::VmDelete),
            // It decides what DataVolumes copy.
            Self::DataSource if action != KubeAction::Delete => vec![Right::VolumeCreate, Right::VolumeUse],
            Self::DataVolume
            | Self::PersistentVolumeClaim
            | Self::VolumeSnapshot
            | Self::VmSnapshot
            | Self::DataSource => by_action(Right::VolumeCreate, Right::VolumeUpdate, Right::VolumeDelete),
            // The response to an update contains the data.
            Self::Secret if action == KubeAction::Update => vec![Right::SecretUpdate, Right::SecretReveal],
            Self::Secret => vec![Right::SecretUpdate],
            Self::ConfigMap | Self::Event | Self::Instancetype | Self::Preference => vec![Right::ConfigUpdate],
            // Callers can pass on only rights that they have.
            Self::ServiceAccount | Self::Role | Self::RoleBinding => {
                [Right::MemberUpdate].into_iter().chain(operator_rights()).collect()
            }
            Self::ClusterInstancetype | Self::ClusterPreference => vec![Right::CatalogUpdate],
            // Everything in the namespace is deleted with it.
            Self::Namespace if action == KubeAction::Delete => {
                vec![Right::ProjectDelete, Right::VmDelete, Right::VolumeDelete, Right::SecretUpdate]
            }
            Self::Namespace => by_action(Right::ProjectCreate, Right::ProjectUpdate, Right::ProjectDelete),
            Self::Migration | Self::VmRestore | Self::VmClone => vec![Right::VmUpdate],
            Self::MigrationPolicy => vec![Right::HostUpdate],
            // They decide who can reach a VM.
            Self::Service | Self::EndpointSlice => vec![Right::NetworkUse, Right::VmUpdate],
            Self::NetworkPolicy => vec![Right::NetworkCreate],
            Self::AttachmentDefinition => by_action(Right::NetworkCreate, Right::NetworkCreate, Right::NetworkDelete),
        }
    }

    /// Short name in the history.
    pub const fn name(self) -> &'static str {
        match self {
            Self::VirtualMachine => "vm",
            Self::DataVolume => "dv",
            Self::PersistentVolumeClaim => "pvc",
            Self::Secret => "secret",
            Self::ConfigMap => "configmap",
            Self::Event => "event",
            Self::ServiceAccount => "serviceaccount",
            Self::Role => "role",
            Self::RoleBinding => "rolebinding",
            Self::Instancetype => "instancetype",
            Self::Preference => "preference",
            Self::ClusterInstancetype => "clusterinstancetype",
            Self::ClusterPreference => "clusterpreference",
            Self::Namespace => "namespace",
            Self::Migration => "vmim",
            Self::VolumeSnapshot => "volumesnapshot",
            Self::VmSnapshot => "vmsnapshot",
            Self::VmRestore => "vmrestore",
            Self::VmClone => "vmclone",
            Self::DataSource => "datasource",
            Self::MigrationPolicy => "migrationpolicy",
            Self::Service => "service",
            Self::EndpointSlice => "endpointslice",
            Self::NetworkPolicy => "networkpolicy",
            Self::AttachmentDefinition => "net-attach-def",
        }
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct KubeKey {
    pub kind: KubeKind,
    /// For a Namespace its own project; for other kinds without a namespace the default one.
    pub project: Name,
    /// Up to 253 characters, by the rules of its kind.
    pub name: String,
}

impl KubeKey {
    pub fn new(kind: KubeKind, project: &Name, name: &str) -> Self {
        Self { kind, project: project.clone(), name: name.to_owned() }
    }

    /// Kind and name as one [`Name`], such as `secret-web-1`. Long names are cut, so two objects may have the same.
    pub fn history_name(&self) -> Name {
        let plain = |letter: char| if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '-' };
        let text: String = format!("{}-{}", self.kind.name(), self.name).chars().map(plain).take(63).collect();
        text.trim_end_matches('-').parse().expect("it begins with a letter and has only valid characters")
    }
}

impl fmt::Display for KubeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}/{}", self.kind.name(), self.project, self.name)
    }
}

/// How far Berth's own object has followed what the client sent.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KubeProgress {
    /// Whether the VM, volume or token was created. Always true for kinds that stand for nothing else.
    pub is_created: bool,
    /// Changed settings that the VM does not have yet.
    pub pending_fields: BTreeSet<String>,
    /// The VM was stopped to get them, and must be started again.
    pub is_restarting: bool,
    /// CPUs and memory that the VM got last. If it has others, it was resized through another API.
    pub applied_size: Option<(u32, Bytes)>,
    /// What it waits for: a reason in UpperCamelCase, and a sentence.
    pub obstacle: Option<(String, String)>,
    /// Whether the VM has got the eviction strategy of its object. Below cluster version 3, that is only stored.
    pub is_eviction_applied: bool,
    /// Set if clients see no VirtualMachine, but only one instance, which has this UID.
    pub instance_uid: Option<Uid>,
    /// The instance that passes its readiness probe. A later run has another UID, and so is not ready by this.
    pub ready_instance: Option<Uid>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KubeObject {
    /// Its name is [`KubeKey::history_name`]. Labels, annotations and owners are in the body.
    pub meta: Meta,
    pub kind: KubeKind,
    pub name: String,
    /// UIDs in its owner references, which may be any text.
    pub owner_uids: Vec<String>,
    /// Who asked for what is still to be done, which is done with this actor's rights. Usually its spec's last writer.
    pub author: Actor,
    pub progress: KubeProgress,
    /// JSON, sealed for its UID.
    pub body: Sealed,
}

impl KubeObject {
    /// Maximum size of a body, as in Kubernetes.
    pub const MAX_SIZE: Bytes = Bytes(3 << 19);
    /// Maximum size of all objects in a project, because every controller has them in memory.
    pub const MAX_IN_PROJECT: Bytes = Bytes::mib(256);
    /// What an object takes besides its body.
    const OVERHEAD: Bytes = Bytes(1024);

    pub fn key(&self) -> KubeKey {
        KubeKey::new(self.kind, &self.meta.project, &self.name)
    }

    /// Size that counts towards [`KubeObject::MAX_IN_PROJECT`].
    pub fn size(&self) -> Bytes {
        let names: usize = self.owner_uids.iter().chain(&self.meta.finalizers).map(String::len).sum();
        Self::OVERHEAD.saturating_add(Bytes((self.body.ciphertext.len() + names) as u64))
    }

    /// Whether the leader has nothing left to do for it.
    pub fn is_settled(&self) -> bool {
        let KubeProgress { is_created, pending_fields, is_restarting, .. } = &self.progress;
        *is_created && pending_fields.is_empty() && !is_restarting && !self.meta.is_deleting()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_has_a_history_name() {
        let name = |name: &str| KubeKey::new(KubeKind::Role, &Name::default_project(), name).history_name().to_string();
        assert_eq!(name("system:Csi.ü"), "role-system-csi");
        assert_eq!(name(&"a".repeat(253)).len(), 63);
    }
}
