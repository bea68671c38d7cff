//! The parts of sources that are about migrations, drains and failover.

use std::ops::Bound;
use std::sync::Arc;

use berth_control::failover::protection;
use berth_model::kube::{KubeKind, KubeObject};
use berth_model::mobility::{DrainedVm, Evacuation, Migration, MigrationState};
use berth_model::vm::Vm;
use berth_model::{Condition, HostUid, Name, Revision, Uid, VolumeUid};
use berth_state::Cluster;

use super::{Family, Key};

/// A migration with the names of its hosts. A host that was removed has none.
#[derive(Debug)]
pub(crate) struct NamedMigration {
    pub(crate) migration: Arc<Migration>,
    pub(crate) source_host: Option<Name>,
    pub(crate) target_host: Option<Name>,
    pub(crate) requested_host: Option<Name>,
}

/// It has a stored object, a migration, or both with the same UID.
#[derive(Clone, Debug)]
pub(crate) struct MigrationSource {
    pub(crate) stored: Option<Arc<KubeObject>>,
    pub(crate) native: Option<Arc<NamedMigration>>,
}

/// What other objects say about the moves of a VM.
#[derive(Clone, Debug, Default)]
pub(crate) struct Moves {
    pub(crate) last_migration: Option<Arc<NamedMigration>>,
    /// What a drain or an eviction is doing with it.
    pub(crate) evacuation: Option<Evacuation>,
    pub(crate) has_local_disks: bool,
    /// Why it cannot migrate to any host.
    pub(crate) obstacle: Option<String>,
    /// Only if it asks for protection. Boxed, because the journal has this structure for every VM.
    pub(crate) protected: Option<Box<Condition>>,
    /// Of its last migration, of the drain of its host, or of the settings that protect it.
    pub(crate) revision: Revision,
}

impl NamedMigration {
    fn new(view: &Cluster, migration: &Arc<Migration>) -> Arc<Self> {
        let name_of = |host: HostUid| view.hosts.get(&host).map(|host| host.meta.name.clone());
        Arc::new(Self {
            migration: Arc::clone(migration),
            source_host: name_of(migration.source),
            target_host: migration.target.as_ref().and_then(|target| name_of(target.host)),
            requested_host: migration.requested_host.and_then(name_of),
        })
    }
}

impl MigrationSource {
    pub(super) fn find(view: &Cluster, key: &Key) -> Option<Self> {
        let stored = view.kube.find(KubeKind::Migration, &key.project, &key.name).cloned();
        let migration = match &stored {
            Some(stored) => view.mobility.migrations.get(&stored.meta.uid),
            None => {
                let migration = view.mobility.migrations.get(&key.name.parse::<Uid>().ok()?);
                Some(migration.filter(|migration| Key::of_migration(view, migration) == *key)?)
            }
        };
        Some(Self { stored, native: migration.map(|migration| NamedMigration::new(view, migration)) })
    }
}

impl Key {
    /// A migration has the name that a client gave it, or else its UID.
    pub(crate) fn of_migration(view: &Cluster, migration: &Migration) -> Self {
        match view.kube.of_migration(migration.meta.uid) {
            Some(stored) => Self::of_stored(stored),
            None => Self::of(Family::Migration, &migration.meta),
        }
    }
}

/// The next migration that has no stored object, by UID. A list has them after all that have one.
pub(super) fn next_native_key(view: &Cluster, project: Option<&Name>, after: Option<&Key>) -> Option<Key> {
    let start = match after {
        Some(after) => Bound::Excluded(after.name.parse::<Uid>().ok()?),
        None => Bound::Unbounded,
    };
    let mut following = view.mobility.migrations.range((start, Bound::Unbounded)).map(|(_, migration)| migration);
    let next = following.find(|migration| {
        project.is_none_or(|project| migration.meta.project == *project)
            && view.kube.of_migration(migration.meta.uid).is_none()
    })?;
    Some(Key::of(Family::Migration, &next.meta))
}

/// The entry of a VM in the last drain of its host.
pub(crate) fn drained_vm<'a>(view: &'a Cluster, vm: &Vm) -> Option<&'a DrainedVm> {
    let drain = view.drain_of(vm.assignment.as_ref()?.host)?;
    let position = drain.remaining.binary_search_by_key(&vm.uid(), |drained| drained.vm).ok()?;
    drain.remaining.get(position)
}

impl Moves {
    pub(crate) fn of(view: &Cluster, vm: &Vm) -> Self {
        let migration = view.last_migration(vm.uid());
        let drain = vm.assignment.as_ref().and_then(|assignment| view.drain_of(assignment.host));
        let metas = migration.map(|migration| &migration.meta).into_iter().chain(drain.map(|drain| &drain.meta));
        let protected = protection::condition(view, vm).map(Box::new);
        let settings = view.mobility.settings.as_ref().filter(|_| protected.is_some());
        let metas = metas.chain(settings.map(|settings| &settings.meta));
        // A boot disk in the built-in pool may have no volume.
        let is_local = |volume: VolumeUid| {
            view.volumes.get(&volume).is_none_or(|volume| !view.is_shared_pool(volume.storage.pool_name()))
        };
        Self {
            last_migration: migration.map(|migration| NamedMigration::new(view, migration)),
            evacuation: drained_vm(view, vm).and_then(|drained| drained.evacuation),
            has_local_disks: is_local(VolumeUid(vm.meta.uid)) || vm.all_volumes().any(is_local),
            obstacle: view.migration_obstacle(vm),
            protected,
            revision: metas.map(|meta| meta.revision).max().unwrap_or_default(),
        }
    }

    pub(crate) fn migration_state(&self) -> Option<MigrationState> {
        self.last_migration.as_ref().map(|named| named.migration.state)
    }
}
