//! Objects of the Kubernetes API in the replicated state, with their commands and indices (decision 14).

use std::ops::Bound;
use std::sync::Arc;

use berth_model::access::Right;
use berth_model::kube::{KubeAction, KubeKey, KubeKind, KubeObject, KubeProgress};
use berth_model::{Name, Uid};
use imbl::{OrdMap, OrdSet};

use crate::{Change, Cluster, ObjectVersions, Precondition};

/// All need cluster version 2.
#[derive(Clone, PartialEq, Debug)]
pub enum KubeCommand {
    /// Stores an object. A deletion that must wait stores it with its deletion time.
    Put {
        action: KubeAction,
        object: Box<KubeObject>,
        /// Whether there must be none with its key. The first update of a VM of another API stores a new object too.
        is_new: bool,
        expect: Precondition,
    },
    /// A controller has done a part of what the object requests, or found what it waits for.
    NoteProgress {
        key: KubeKey,
        progress: KubeProgress,
        expect: Precondition,
    },
    Remove {
        key: KubeKey,
        expect: Precondition,
    },
}

impl KubeCommand {
    /// Name in logs, metrics and history.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Put { action: KubeAction::Create, .. } => "CreateKubeObject",
            Self::Put { action: KubeAction::Update, .. } => "UpdateKubeObject",
            Self::Put { action: KubeAction::Delete, .. } | Self::Remove { .. } => "DeleteKubeObject",
            Self::NoteProgress { .. } => "NoteKubeProgress",
        }
    }

    /// Rights that it needs, each in a project or in the whole cluster. None: no operator may send it.
    pub(crate) fn required_rights(&self, cluster: &Cluster) -> Option<Vec<(Right, Option<Name>)>> {
        let (key, rights) = match self {
            Self::NoteProgress { .. } => return None,
            Self::Remove { key, .. } => (key.clone(), key.kind.required_rights(KubeAction::Delete)),
            Self::Put { action, object, .. } => {
                let (key, mut rights) = (object.key(), object.kind.required_rights(*action));
                let owners = cluster.kube.get(&key).map_or(&[][..], |stored| &stored.owner_uids);
                // An object whose owner does not exist is deleted.
                if *action == KubeAction::Update && object.owner_uids != owners {
                    rights.extend(object.kind.required_rights(KubeAction::Delete));
                }
                (key, rights)
            }
        };
        let project = key.kind.is_namespaced().then_some(key.project);
        Some(rights.into_iter().map(|right| (right, project.clone())).collect())
    }
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct KubeObjects {
    objects: OrdMap<KubeKey, Arc<KubeObject>>,
    /// Index: objects for which the leader has work.
    unsettled: OrdSet<KubeKey>,
    /// Index: objects by the UIDs of their owners.
    by_owner: OrdMap<String, OrdSet<KubeKey>>,
    /// Index: the objects that stand for migrations, by UID. A migration does not know the name that a client gave it.
    migrations: OrdMap<Uid, KubeKey>,
    /// Index: total size in each project, without its Namespace.
    bytes_by_project: OrdMap<Name, u64>,
}

impl KubeObjects {
    pub fn get(&self, key: &KubeKey) -> Option<&Arc<KubeObject>> {
        self.objects.get(key)
    }

    pub fn find(&self, kind: KubeKind, project: &Name, name: &str) -> Option<&Arc<KubeObject>> {
        // Building a key allocates, which clusters that do not use this API can save.
        if self.objects.is_empty() { None } else { self.get(&KubeKey::new(kind, project, name)) }
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<KubeObject>> {
        self.objects.values()
    }

    /// Objects of this key's kind that follow it, sorted by project and name.
    pub fn after(&self, key: KubeKey) -> impl Iterator<Item = &Arc<KubeObject>> {
        let kind = key.kind;
        let following = self.objects.range((Bound::Excluded(key), Bound::Unbounded)).map(|(_, object)| object);
        following.take_while(move |object| object.kind == kind)
    }

    pub fn in_project<'a>(&'a self, kind: KubeKind, project: &'a Name) -> impl Iterator<Item = &'a Arc<KubeObject>> {
        self.after(KubeKey::new(kind, project, "")).take_while(move |object| object.meta.project == *project)
    }

    pub fn unsettled(&self) -> impl Iterator<Item = &KubeKey> {
        self.unsettled.iter()
    }

    /// Objects in any project that name this owner.
    pub fn dependents(&self, owner_uid: &str) -> impl Iterator<Item = &Arc<KubeObject>> {
        self.by_owner.get(owner_uid).into_iter().flatten().filter_map(|key| self.get(key))
    }

    /// The object that stands for a migration, if a client has written one.
    pub fn of_migration(&self, migration: Uid) -> Option<&Arc<KubeObject>> {
        self.get(self.migrations.get(&migration)?)
    }

    pub fn has_dependents(&self) -> bool {
        !self.by_owner.is_empty()
    }

    /// Total size of the objects in a project, in bytes.
    pub fn size_in(&self, project: &Name) -> u64 {
        self.bytes_by_project.get(project).copied().unwrap_or_default()
    }

    /// Whether an object of these kinds has this name, for another VM or volume than the one with this UID.
    pub(crate) fn reserves(&self, kinds: &[KubeKind], project: &Name, name: &Name, uid: Uid) -> bool {
        let mut objects = kinds.iter().filter_map(|kind| self.find(*kind, project, name.as_str()));
        objects.any(|object| object.meta.uid != uid)
    }

    /// Stores or removes an object, and returns the previous one.
    pub(crate) fn replace(&mut self, key: &KubeKey, after: Option<&Arc<KubeObject>>) -> Option<Arc<KubeObject>> {
        let before = match after {
            Some(after) => self.objects.insert(key.clone(), Arc::clone(after)),
            None => self.objects.remove(key),
        };
        if after.is_some_and(|object| !object.is_settled()) {
            self.unsettled.insert(key.clone());
        } else {
            self.unsettled.remove(key);
        }
        for owner in before.iter().flat_map(|object| &object.owner_uids) {
            let rest = self.by_owner.remove(owner).unwrap_or_default().without(key);
            if !rest.is_empty() {
                self.by_owner.insert(owner.clone(), rest);
            }
        }
        for owner in after.iter().flat_map(|object| &object.owner_uids) {
            self.by_owner.entry(owner.clone()).or_default().insert(key.clone());
        }
        if key.kind == KubeKind::Migration {
            if let Some(before) = &before {
                self.migrations.remove(&before.meta.uid);
            }
            self.migrations.extend(after.map(|after| (after.meta.uid, key.clone())));
        }
        let size = |object: Option<&Arc<KubeObject>>| {
            // A project with a size counts as not empty, and its Namespace must not keep it from being deleted.
            object.filter(|object| object.kind != KubeKind::Namespace).map_or(0, |object| object.size().0)
        };
        match self.size_in(&key.project) - size(before.as_ref()) + size(after) {
            0 => self.bytes_by_project.remove(&key.project),
            total => self.bytes_by_project.insert(key.project.clone(), total),
        };
        before
    }

    /// The same objects, with indices that are computed from scratch.
    pub(crate) fn rebuilt(&self) -> Self {
        let mut rebuilt = Self::default();
        for object in self.all() {
            rebuilt.replace(&object.key(), Some(object));
        }
        rebuilt
    }
}

impl Cluster {
    /// Stores or removes an object at the next revision.
    pub(crate) fn set_kube_object(&mut self, changes: &mut Vec<Change>, key: &KubeKey, object: Option<KubeObject>) {
        let revision = self.next_revision();
        let after = object.map(|mut object| {
            object.meta.revision = revision;
            Arc::new(object)
        });
        let before = self.kube.replace(key, after.as_ref());
        changes.push(Change { revision, object: ObjectVersions::Kube { before, after } });
    }
}
