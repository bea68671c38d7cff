//! Layouts of the objects of the Kubernetes API, and of the commands about them.

use berth_model as model;
use berth_model::{Bytes, Name, Uid};
use berth_stored::{stored_enum, stored_struct};

use super::Tags;
use super::meta::{Actor, Meta, Precondition, Sealed};

stored_enum! {
    KubeKind = model::kube::KubeKind {
        VirtualMachine, DataVolume, PersistentVolumeClaim, Secret, ConfigMap, Event, ServiceAccount, Role, RoleBinding,
        Instancetype, Preference, ClusterInstancetype, ClusterPreference, Namespace,
        #[since(3)] Migration,
        #[since(3)] MigrationPolicy,
        #[since(3)] Service,
        #[since(3)] EndpointSlice,
        #[since(3)] NetworkPolicy,
        #[since(3)] AttachmentDefinition,
        #[since(3)] VolumeSnapshot,
        #[since(3)] VmSnapshot,
        #[since(3)] VmRestore,
        #[since(3)] VmClone,
        #[since(3)] DataSource,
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
        #[tag(1091, since = 3)] instance_uid: Option<Uid>,
        #[tag(1092, since = 3)] ready_instance: Option<Uid>,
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
