//! Metadata of all objects.
//!
//! It has every field that a Kubernetes API needs, because fields cannot be added to stored objects later: project (the
//! namespace), name, UID, labels, annotations, finalizers, owners, generation, creation and deletion time, and the
//! revision of the last change (`resourceVersion`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Generation, Name, Revision, Timestamp, Uid};

/// A reference to the object that owns another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OwnerRef {
    /// Kind of the owner, such as `VirtualMachine`.
    pub kind: String,
    /// In the same project.
    pub name: Name,
    /// Identifies the object, even if another one gets its name later.
    pub uid: Uid,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Meta {
    /// Objects of the cluster, such as hosts, have the default project.
    pub project: Name,
    /// Unique for its kind within the project.
    #[serde(deserialize_with = "Name::deserialize_with_dots")]
    pub name: Name,
    pub uid: Uid,
    pub labels: BTreeMap<String, String>,
    /// For notes and programs; selectors do not use them.
    pub annotations: BTreeMap<String, String>,
    /// Programs that must act before the object can be removed.
    pub finalizers: Vec<String>,
    /// Objects that this one belongs to.
    pub owners: Vec<OwnerRef>,
    /// Number of changes of the spec, from 1.
    pub generation: Generation,
    /// Entry time of the command that created it.
    pub created_at: Timestamp,
    /// When its deletion was requested.
    pub deleted_at: Option<Timestamp>,
    /// Revision of the last change.
    pub revision: Revision,
}

impl Meta {
    /// What people have written down about a VM.
    pub const NOTES_ANNOTATION: &str = "berth.dev/notes";

    /// Its time of creation, and a revision at which it existed.
    pub const fn moment(&self) -> crate::Moment {
        crate::Moment { time: self.created_at, revision: self.revision }
    }

    /// Maximum number of labels of an object, so that it stays small in the log.
    pub const MAX_LABELS: usize = 64;
    /// Label that protects a VM against deletion, unless its value is `false`. KubeVirt uses the same.
    pub const DELETE_PROTECTION_LABEL: &str = "kubevirt.io/vm-delete-protection";
    /// Marks pools and jobs that a restore of the cluster has brought back. Users cannot annotate either. It is no field, because
    /// a restore keeps the cluster version of its backup.
    pub const RESTORED_ANNOTATION: &str = "berth.dev/restored";

    pub fn is_restored(&self) -> bool {
        self.annotations.contains_key(Self::RESTORED_ANNOTATION)
    }

    pub fn is_delete_protected(&self) -> bool {
        self.labels.get(Self::DELETE_PROTECTION_LABEL).is_some_and(|value| !value.eq_ignore_ascii_case("false"))
    }

    /// Metadata of a new object.
    pub fn new(project: Name, name: Name, uid: Uid, created_at: Timestamp) -> Self {
        Self {
            project,
            name,
            uid,
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            finalizers: Vec::new(),
            owners: Vec::new(),
            generation: Generation(1),
            created_at,
            deleted_at: None,
            revision: Revision::default(),
        }
    }

    pub const fn is_deleting(&self) -> bool {
        self.deleted_at.is_some()
    }
}
