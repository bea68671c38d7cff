//! The parts of the state from which objects are computed.
//!
//! One source gives several objects: a VM also gives its instance and its events. A source holds only pointers, so it
//! is cheap to keep, and JSON is built only when a client asks for it.

mod mobility;
mod network;
mod topology;

use std::sync::Arc;

use berth_control::Seal;
use berth_control::sealing::kube_context;
use berth_model::host::Host;
use berth_model::instancetype::{InstanceType, Preference};
use berth_model::kube::{KubeKey, KubeKind, KubeObject};
use berth_model::mobility::{DisruptionBudget, MigrationPolicy};
use berth_model::network::Network;
use berth_model::project::Project;
use berth_model::storage::{Pool, PoolKind, Snapshot};
use berth_model::vm::Vm;
use berth_model::volume::Volume;
use berth_model::{Meta, Name, Revision, Timestamp};
use berth_state::Cluster;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(crate) use mobility::{MigrationSource, Moves, NamedMigration, drained_vm};
pub(crate) use network::{NetworkObjectSource, network_object_of};

use crate::reconcile::later_rules::LaterRules;
use crate::resource::Resource;
use crate::show::{definition, pod};
use crate::status::{Result, Status};
use crate::wire::request::Target;

/// A kind of source.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Family {
    Vm,
    Volume,
    Project,
    Host,
    Class,
    Migration,
    MigrationPolicy,
    Budget,
    Definition,
    /// Objects that stand for no other. Instance types and preferences of the cluster may be Berth's own instead.
    Stored(KubeKind),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Key {
    pub(crate) family: Family,
    /// As in a [`KubeKey`].
    pub(crate) project: Name,
    pub(crate) name: String,
}

#[derive(Clone, Debug)]
pub(crate) enum Source {
    Vm(VmSource),
    Volume(VolumeSource),
    Project { stored: Option<Arc<KubeObject>>, project: Arc<Project> },
    Host(Arc<Host>),
    Class { meta: Arc<Meta>, pool: Name, is_default: bool, is_shared: bool, holds_snapshots: bool, zones: Vec<Name> },
    Snapshot { stored: Arc<KubeObject>, snapshot: Option<Arc<Snapshot>> },
    Migration(MigrationSource),
    MigrationPolicy { stored: Option<Arc<KubeObject>>, policy: Option<Arc<MigrationPolicy>> },
    Budget(Arc<DisruptionBudget>),
    Definition { resource: Resource, created_at: Timestamp },
    NetworkObject(NetworkObjectSource),
    Network { stored: Option<Arc<KubeObject>>, network: Option<Arc<Network>> },
    InstanceType(Arc<InstanceType>),
    Preference(Arc<Preference>),
    Stored(Arc<KubeObject>),
}

/// It has a stored object, a VM, or both.
#[derive(Clone, Debug)]
pub(crate) struct VmSource {
    pub(crate) stored: Option<Arc<KubeObject>>,
    pub(crate) vm: Option<Arc<Vm>>,
    pub(crate) host: Option<Arc<Host>>,
    pub(crate) moves: Moves,
    /// The volumes that its guest has not released yet.
    pub(crate) detaching_volumes: Vec<Name>,
}

/// It has at least one of the three.
#[derive(Clone, Debug)]
pub(crate) struct VolumeSource {
    pub(crate) data_volume: Option<Arc<KubeObject>>,
    pub(crate) claim: Option<Arc<KubeObject>>,
    pub(crate) volume: Option<Arc<Volume>>,
    /// Where the volume is stored, in a pool that is not shared.
    pub(crate) host: Option<Name>,
}

/// The sealed part of a stored object. This layout is a stored format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Body {
    /// What the client sent, without status and without the metadata that the state has.
    pub(crate) object: Value,
    /// For a ServiceAccount, the key that signs its tokens. No client gets it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) token_key: String,
    /// For a snapshot or restore of a VM: UID, labels, annotations and spec of the VirtualMachine. No client gets it.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(crate) saved_vm: Value,
    /// For a VirtualMachine from cluster version 3 on: by the field that names them, the `matcher` and the `spec` of the
    /// instance type and the preference that its VM got.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(crate) copies: Value,
    #[serde(default, skip_serializing_if = "LaterRules::is_empty")]
    pub(crate) later_rules: LaterRules,
}

impl Body {
    /// Fails after a restore without the sealing key.
    pub(crate) fn open(seal: &dyn Seal, stored: &KubeObject) -> Result<Self> {
        serde_json::from_slice(&Self::decrypt(seal, stored)?).map_err(|error| unreadable(stored, &error.to_string()))
    }

    /// The body as JSON.
    pub(crate) fn decrypt(seal: &dyn Seal, stored: &KubeObject) -> Result<Vec<u8>> {
        Ok(seal.open(&stored.body, &kube_context(stored.meta.uid)).map_err(|reason| unreadable(stored, &reason))?.0)
    }
}

/// The snapshot of a VolumeSnapshot or VirtualMachineSnapshot. One of `berth` may have its name instead.
pub(crate) fn snapshot_of(view: &Cluster, stored: &KubeObject) -> Option<Arc<Snapshot>> {
    view.snapshot(&stored.meta.project, &stored.name.parse().ok()?)
        .filter(|snapshot| snapshot.meta.uid == stored.meta.uid)
}

fn unreadable(stored: &KubeObject, reason: &str) -> Status {
    Status::new(500, format!("{} cannot be decrypted: {reason}", stored.key()))
}

impl Family {
    /// The families whose sources give objects of this resource.
    pub(crate) fn giving(resource: Resource) -> Vec<Self> {
        match (resource, resource.stored_kind()) {
            (Resource::Event | Resource::ModernEvent, _) => vec![Self::Stored(KubeKind::Event), Self::Vm],
            (_, Some(kind)) => vec![Self::of(kind)],
            (Resource::Instance | Resource::Pod, _) => vec![Self::Vm],
            (Resource::DisruptionBudget, _) => vec![Self::Budget],
            (Resource::Definition, _) => vec![Self::Definition],
            (Resource::PersistentVolume, _) => vec![Self::Volume],
            (Resource::Node, _) => vec![Self::Host],
            (Resource::StorageClass | Resource::StorageProfile | Resource::SnapshotClass, _) => vec![Self::Class],
            (_, None) => Vec::new(),
        }
    }

    pub(crate) const fn of(kind: KubeKind) -> Self {
        match kind {
            KubeKind::VirtualMachine => Self::Vm,
            KubeKind::DataVolume | KubeKind::PersistentVolumeClaim => Self::Volume,
            KubeKind::Namespace => Self::Project,
            KubeKind::Migration => Self::Migration,
            KubeKind::MigrationPolicy => Self::MigrationPolicy,
            kind => Self::Stored(kind),
        }
    }

    /// The first key of this family after the given one, in one project or in all. Keys are sorted by project and name,
    /// except those of migrations.
    pub(crate) fn next_key(self, view: &Cluster, project: Option<&Name>, after: Option<&Key>) -> Option<Key> {
        let key = |project: &Name, name: &str| Key { family: self, project: project.clone(), name: name.to_owned() };
        let of_meta = |meta: &Meta| key(&meta.project, meta.name.as_str());
        let stored = |kind| {
            let start = match (after, project) {
                (Some(after), _) => KubeKey::new(kind, &after.project, &after.name),
                (None, Some(project)) => KubeKey::new(kind, project, ""),
                (None, None) => KubeKey::new(kind, &"0".parse().expect("the lowest name is valid"), ""),
            };
            let next = view.kube.after(start).next();
            next.filter(|next| project.is_none_or(|project| next.meta.project == *project))
                .map(|next| key(&next.meta.project, &next.name))
        };
        let first_name = |names: &mut dyn Iterator<Item = &Name>| {
            let next = names.filter(|name| after.is_none_or(|after| name.as_str() > after.name.as_str())).min()?;
            Some(key(&if self == Self::Project { next.clone() } else { Name::default_project() }, next.as_str()))
        };
        let native_after = after.and_then(|after| Some((after.project.clone(), Name::subdomain(&after.name).ok()?)));
        let candidates = match self {
            Self::Vm => {
                let native = view.vms_by_name(project, native_after.as_ref()).next();
                [stored(KubeKind::VirtualMachine), native.map(|vm| of_meta(&vm.meta)), None]
            }
            Self::Volume => {
                let native =
                    view.volumes_by_name(project, native_after.as_ref()).next().map(|volume| of_meta(&volume.meta));
                [stored(KubeKind::DataVolume), stored(KubeKind::PersistentVolumeClaim), native]
            }
            Self::Project => [first_name(&mut view.projects.keys()), None, None],
            Self::Host => [first_name(&mut view.hosts.values().map(|host| &host.meta.name)), None, None],
            Self::Class => {
                let pools = view.pools().map(|pool| &pool.meta.name).filter(|name| view.class_spec(name).is_some());
                [first_name(&mut view.storage.classes.keys().chain(pools)), None, None]
            }
            Self::Migration => {
                let is_stored = |key: &Key| view.kube.find(KubeKind::Migration, &key.project, &key.name).is_some();
                if after.is_some_and(|after| !is_stored(after)) {
                    return mobility::next_native_key(view, project, after);
                }
                return stored(KubeKind::Migration).or_else(|| mobility::next_native_key(view, project, None));
            }
            Self::MigrationPolicy => {
                [stored(KubeKind::MigrationPolicy), first_name(&mut view.mobility.policies.keys()), None]
            }
            Self::Definition => {
                let names = definition::defined().map(Resource::full_name);
                let next = names.filter(|name| after.is_none_or(|after| *name > after.name)).min();
                return next.map(|name| key(&Name::default_project(), &name));
            }
            Self::Budget => {
                let next = view.next_budget(project, native_after.as_ref());
                [next.map(|budget| of_meta(&budget.meta)), None, None]
            }
            Self::Stored(kind @ KubeKind::ClusterInstancetype) => {
                [stored(kind), first_name(&mut view.instance_types.keys()), None]
            }
            Self::Stored(kind @ KubeKind::ClusterPreference) => {
                [stored(kind), first_name(&mut view.preferences.keys()), None]
            }
            Self::Stored(kind @ KubeKind::AttachmentDefinition) => {
                let native = view.networks_by_name(project, native_after.as_ref()).next();
                [stored(kind), native.map(|network| of_meta(&network.meta)), None]
            }
            Self::Stored(kind) => [stored(kind), None, None],
        };
        candidates.into_iter().flatten().min()
    }

    pub(crate) fn keys<'a>(self, view: &'a Cluster, project: Option<&'a Name>) -> impl Iterator<Item = Key> + 'a {
        std::iter::successors(self.next_key(view, project, None), move |key| self.next_key(view, project, Some(key)))
    }
}

impl Key {
    pub(crate) fn of(family: Family, meta: &Meta) -> Self {
        Self { family, project: meta.project.clone(), name: meta.name.to_string() }
    }

    pub(crate) fn of_stored(stored: &KubeObject) -> Self {
        Self { family: Family::of(stored.kind), project: stored.meta.project.clone(), name: stored.name.clone() }
    }

    /// The key in this family whose source would give the target; none if no source can have such a name.
    pub(crate) fn locate(family: Family, target: &Target) -> Option<Self> {
        let namespace = || target.namespace.clone().unwrap_or_else(Name::default_project);
        let (project, name) = match (target.resource, family) {
            (Resource::Namespace, _) => (target.name.parse().ok()?, target.name.as_str()),
            (Resource::Event | Resource::ModernEvent, Family::Vm) => (namespace(), target.name.split_once('.')?.0),
            (Resource::Pod, _) => (namespace(), pod::vm_name(&target.name)?),
            (Resource::PersistentVolume, _) => {
                let (project, name) = target.name.split_once('.')?;
                (project.parse().ok()?, name)
            }
            _ => (namespace(), target.name.as_str()),
        };
        Some(Self { family, project, name: name.to_owned() })
    }

    pub(crate) fn source(&self, view: &Cluster) -> Option<Source> {
        let stored = |kind| view.kube.find(kind, &self.project, &self.name).cloned();
        let name = || self.name.parse::<Name>().ok();
        match self.family {
            Family::Vm => {
                let (stored, vm) = (stored(KubeKind::VirtualMachine), view.vm_by_name(&self.project, &name()?));
                // An orphan that was adopted may have the name of a VM that waits.
                let vm = vm.filter(|vm| stored.as_ref().is_none_or(|stored| stored.meta.uid == vm.meta.uid)).cloned();
                let host = vm.as_ref().and_then(|vm| view.hosts.get(&vm.assignment.as_ref()?.host)).cloned();
                let moves = vm.as_ref().map_or_default(|vm| Moves::of(view, vm));
                let detaching = vm.iter().flat_map(|vm| &vm.detaching).filter_map(|device| device.key().volume());
                let detaching_volumes =
                    detaching.filter_map(|uid| Some(view.volumes.get(&uid)?.meta.name.clone())).collect();
                (stored.is_some() || vm.is_some()).then_some(Source::Vm(VmSource {
                    stored,
                    vm,
                    host,
                    moves,
                    detaching_volumes,
                }))
            }
            Family::Volume => {
                let (data_volume, claim) = (stored(KubeKind::DataVolume), stored(KubeKind::PersistentVolumeClaim));
                let volume = view.volume_by_name(&self.project, &Name::subdomain(&self.name).ok()?).cloned();
                let exists = data_volume.is_some() || claim.is_some() || volume.is_some();
                let host = volume.as_ref().and_then(|volume| Some(view.hosts.get(&volume.host?)?.meta.name.clone()));
                exists.then_some(Source::Volume(VolumeSource { data_volume, claim, volume, host }))
            }
            Family::Project => Some(Source::Project {
                project: view.projects.get(&self.project)?.clone(),
                stored: stored(KubeKind::Namespace),
            }),
            Family::Host => view.host_by_name(&name()?).cloned().map(Source::Host),
            Family::Class => {
                let name = name()?;
                let spec = view.class_spec(&name)?;
                let meta = view
                    .storage
                    .classes
                    .get(&name)
                    .map(|class| &class.meta)
                    .or_else(|| Some(&view.pool(&name)?.meta))?;
                // The built-in pool has no record until it is changed.
                let created_at = meta.created_at.max(view.info?.created_at);
                let is_default = spec.is_default || view.default_class().is_none() && name == Pool::local_name();
                let (meta, is_shared) =
                    (Arc::new(Meta { created_at, ..meta.clone() }), view.is_shared_pool(&spec.pool));
                let holds_snapshots = !matches!(view.pool(&spec.pool)?.spec.kind, PoolKind::Block { .. });
                let zones = topology::zones_of_pool(view, view.pool(&spec.pool)?);
                Some(Source::Class { meta, pool: spec.pool, is_default, is_shared, holds_snapshots, zones })
            }
            Family::Migration => MigrationSource::find(view, self).map(Source::Migration),
            Family::MigrationPolicy => {
                let (stored, policy) = (stored(KubeKind::MigrationPolicy), view.mobility.policies.get(&name()?));
                // It may have been deleted and created again with `berth`.
                let policy = policy
                    .filter(|policy| stored.as_ref().is_none_or(|stored| stored.meta.uid == policy.meta.uid))
                    .cloned();
                (stored.is_some() || policy.is_some()).then_some(Source::MigrationPolicy { stored, policy })
            }
            Family::Definition => Some(Source::Definition {
                resource: definition::defined().find(|resource| resource.full_name() == self.name)?,
                created_at: view.info?.created_at,
            }),
            Family::Budget => view.budget(&self.project, &name()?).cloned().map(Source::Budget),
            Family::Stored(kind @ (KubeKind::Service | KubeKind::NetworkPolicy)) => {
                Some(Source::NetworkObject(NetworkObjectSource::of(view, stored(kind)?)))
            }
            Family::Stored(kind @ KubeKind::AttachmentDefinition) => {
                let (stored, network) = (stored(kind), view.network_by_name(&self.project, &name()?));
                let network = network
                    .filter(|network| stored.as_ref().is_none_or(|stored| stored.meta.uid == network.meta.uid))
                    .cloned();
                (stored.is_some() || network.is_some()).then_some(Source::Network { stored, network })
            }
            Family::Stored(kind @ (KubeKind::VolumeSnapshot | KubeKind::VmSnapshot)) => {
                stored(kind).map(|stored| Source::Snapshot { snapshot: snapshot_of(view, &stored), stored })
            }
            Family::Stored(kind) => stored(kind).map(Source::Stored).or_else(|| match kind {
                KubeKind::ClusterInstancetype => {
                    view.instance_types.get(self.name.as_str()).cloned().map(Source::InstanceType)
                }
                KubeKind::ClusterPreference => {
                    view.preferences.get(self.name.as_str()).cloned().map(Source::Preference)
                }
                _ => None,
            }),
        }
    }
}

impl Source {
    /// The stored objects among its parts.
    pub(crate) fn stored_objects(&self) -> impl Iterator<Item = &Arc<KubeObject>> {
        let (first, second) = match self {
            Self::Vm(VmSource { stored, .. })
            | Self::Project { stored, .. }
            | Self::Network { stored, .. }
            | Self::Migration(MigrationSource { stored, .. })
            | Self::MigrationPolicy { stored, .. } => (stored.as_ref(), None),
            Self::Volume(VolumeSource { data_volume, claim, .. }) => (data_volume.as_ref(), claim.as_ref()),
            Self::Stored(stored)
            | Self::Snapshot { stored, .. }
            | Self::NetworkObject(NetworkObjectSource { stored, .. }) => (Some(stored), None),
            Self::Host(_)
            | Self::Class { .. }
            | Self::Budget(_)
            | Self::Definition { .. }
            | Self::InstanceType(_)
            | Self::Preference(_) => (None, None),
        };
        first.into_iter().chain(second)
    }

    pub(crate) fn stored(&self, resource: Resource) -> Option<&Arc<KubeObject>> {
        self.stored_objects().find(|stored| Some(stored.kind) == resource.stored_kind())
    }

    /// Metadata of Berth's own object.
    pub(crate) fn native_meta(&self) -> Option<&Meta> {
        match self {
            Self::Vm(source) => source.vm.as_ref().map(|vm| &vm.meta),
            Self::Volume(source) => source.volume.as_ref().map(|volume| &volume.meta),
            Self::Project { project, .. } => Some(&project.meta),
            Self::Host(host) => Some(&host.meta),
            Self::Class { meta, .. } => Some(meta),
            Self::Snapshot { snapshot, .. } => snapshot.as_ref().map(|snapshot| &snapshot.meta),
            Self::Migration(source) => source.native.as_ref().map(|named| &named.migration.meta),
            Self::MigrationPolicy { policy, .. } => policy.as_ref().map(|policy| &policy.meta),
            Self::Budget(budget) => Some(&budget.meta),
            Self::NetworkObject(source) => source.native.as_ref().map(|native| &native.meta),
            Self::Network { network, .. } => network.as_ref().map(|network| &network.meta),
            Self::InstanceType(instance_type) => Some(&instance_type.meta),
            Self::Preference(preference) => Some(&preference.meta),
            Self::Stored(_) | Self::Definition { .. } => None,
        }
    }

    fn metas(&self) -> impl Iterator<Item = &Meta> {
        self.stored_objects().map(|stored| &stored.meta).chain(self.native_meta())
    }

    /// When the newest of its parts was created.
    pub(crate) fn created_at(&self) -> Timestamp {
        self.metas().map(|meta| meta.created_at).max().unwrap_or_default()
    }

    /// A moment at which all its parts existed.
    pub(crate) fn moment(&self) -> berth_model::Moment {
        let revision = self.metas().map(|meta| meta.revision).max().unwrap_or_default();
        berth_model::Moment { time: self.created_at(), revision }
    }

    /// Revision of the last change of anything that a client can write. A client that has seen it loses no update.
    pub(crate) fn write_revision(&self) -> Revision {
        match self {
            // Only hosts and the leader change a migration, and watchers do not hear of its figures.
            Self::Migration(source) => source.stored.as_ref().map_or_default(|stored| stored.meta.revision),
            // What hosts report about a load balancer or a policy is in no field that a client writes.
            Self::NetworkObject(source) => source.stored.meta.revision,
            _ => self.metas().map(|meta| meta.revision).max().unwrap_or_default(),
        }
    }

    /// The `resourceVersion` of its objects, which is never 0. The status of a VM also depends on its host and its
    /// moves.
    pub(crate) fn revision(&self) -> Revision {
        let status = match self {
            Self::Vm(source) => source.host.as_ref().map(|host| host.meta.revision).max(Some(source.moves.revision)),
            _ => self.native_meta().map(|meta| meta.revision),
        };
        self.write_revision().max(status.unwrap_or_default()).max(Revision(1))
    }

    /// Size of its sealed data, which is all that can be large.
    pub(crate) fn sealed_bytes(&self) -> usize {
        let user_data =
            if let Self::Vm(VmSource { vm: Some(vm), .. }) = self { vm.spec.user_data.as_deref() } else { None };
        self.stored_objects().map(|stored| &stored.body).chain(user_data).map(|sealed| sealed.ciphertext.len()).sum()
    }
}
