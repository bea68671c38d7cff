//! Layouts of the objects of the Kubernetes API, and of the commands about them.

use berth_model as model;
use berth_model::{Bytes, Name};
use berth_stored::{stored_enum, stored_struct};

use super::Tags;
use super::meta::{Actor, Meta, Precondition, Sealed};

stored_enum! {
    KubeKind = model::kube::KubeKind {
        VirtualMachine, DataVolume, PersistentVolumeClaim, Secret, ConfigMap, Event, ServiceAccount, Role, RoleBinding,
        Instancetype, Preference, ClusterInstancetype, ClusterPreference, Namespace,
        #[since(3)] Migration,
        #[since(3)] MigrationPolicy,
    }
    KubeAction = model::kube::KubeAction { Create, Update, Delete }
    KubeCommand = crate::kube::KubeCommand {
        Put { action: KubeAction, object: Box<KubeObject>, is_new: bool, expect: Precondition },
        NoteProgress { key: KubeKey, progress: KubeProgress, expect: Precondition },
        Remove { key: KubeKey, expect: Precondition },
    }
}

stored_struct! {
    KubeKey = model::kube::KubeKey { kind: KubeKind, project: Name, name: String }
    KubeProgress = model::kube::KubeProgress {
        is_created: bool,
        pending_fields: Vec<String>,
        is_restarting: bool,
        applied_size: Option<(u32, Bytes)>,
        obstacle: Option<(String, String)>;
        #[tag(1090, since = 3)] is_eviction_applied: bool,
    }
    KubeObject = model::kube::KubeObject {
        meta: Meta,
        kind: KubeKind,
        name: String,
        owner_uids: Vec<String>,
        author: Actor,
        progress: KubeProgress,
        body: Sealed,
    }
}
