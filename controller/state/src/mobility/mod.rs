//! Migrations and their settings in the replicated state, with their indices (decision 19).

mod command;
mod hardware;
mod obstacles;
mod restored;
mod storage;

use std::sync::Arc;

use berth_model::host::Eviction;
use berth_model::mobility::{
    ClusterMobility, ClusterMobilitySpec, Migration, MigrationPolicy, MigrationSettings, MigrationState,
};
use berth_model::vm::{Resources, Vm};
use berth_model::{Epoch, HostUid, Millis, Name, Revision, Timestamp, Uid, VmUid};
use imbl::{OrdMap, OrdSet};

pub use command::MigrationCommand;
pub use hardware::HardwareMismatch;
pub(crate) use storage::spare_files;

use crate::cluster::Cluster;
use crate::kinds::ObjectVersions;
use crate::outcome::Change;

/// How long an ended migration is kept, so that its figures can still be read after a weekend.
const KEEP_ENDED_FOR: Millis = Millis(7 * 24 * 60 * 60 * 1000);
/// Beyond this number, the oldest ended migrations are forgotten earlier. It is enough for the drain of a rack.
const MAX_ENDED_MIGRATIONS: usize = 5000;

/// The part of the state that is about moving running VMs.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Mobility {
    /// Those that have not ended, and the latest that have.
    pub migrations: crate::table::Table<Uid, Arc<Migration>>,
    pub policies: OrdMap<Name, Arc<MigrationPolicy>>,
    /// None until an operator has changed a setting.
    pub settings: Option<Arc<ClusterMobility>>,
    pub(crate) index: MigrationIndex,
}

#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct MigrationIndex {
    /// In the order of their last changes, which is also the order in which they were requested.
    by_vm: OrdMap<VmUid, OrdMap<Revision, Uid>>,
    /// Those that have not ended.
    active: OrdSet<Uid>,
    /// Those of `active` that are booked on two hosts. The limits keep this set small.
    under_way: OrdSet<Uid>,
    /// In the order in which they ended.
    ended: OrdSet<(Revision, Uid)>,
}

impl MigrationIndex {
    pub(crate) fn add(&mut self, migration: &Migration) {
        let (uid, revision) = (migration.meta.uid, migration.meta.revision);
        self.by_vm.entry(migration.vm).or_default().insert(revision, uid);
        if migration.state.has_ended() {
            self.ended.insert((revision, uid));
        } else {
            self.active.insert(uid);
        }
        if migration.state.is_under_way() {
            self.under_way.insert(uid);
        }
    }

    fn remove(&mut self, migration: &Migration) {
        let (uid, revision) = (migration.meta.uid, migration.meta.revision);
        let others = self.by_vm.remove(&migration.vm).unwrap_or_default().without(&revision);
        if !others.is_empty() {
            self.by_vm.insert(migration.vm, others);
        }
        self.ended.remove(&(revision, uid));
        self.active.remove(&uid);
        self.under_way.remove(&uid);
    }
}

/// What a migration books beside the assignment of its VM: the target before the switch, and the source after it.
pub fn second_booking(migration: &Migration) -> Option<(HostUid, &Resources)> {
    match migration.state {
        MigrationState::Booked | MigrationState::Prepared | MigrationState::Copying => {
            migration.target.as_ref().map(|target| (target.host, &target.resources))
        }
        MigrationState::Switched => Some((migration.source, &migration.source_resources)),
        MigrationState::Queued | MigrationState::Done | MigrationState::Aborting | MigrationState::Aborted => None,
    }
}

/// The placement that the outcome of a migration has ended; none while the outcome is open.
fn ended_placement(migration: &Migration) -> Option<(HostUid, Epoch)> {
    match migration.state {
        MigrationState::Done => Some((migration.source, migration.source_epoch)),
        MigrationState::Aborting | MigrationState::Aborted => {
            migration.target.as_ref().map(|target| (target.host, target.epoch))
        }
        MigrationState::Queued
        | MigrationState::Booked
        | MigrationState::Prepared
        | MigrationState::Copying
        | MigrationState::Switched => None,
    }
}

/// Whether a host is the source or the booked target of a migration.
pub(crate) fn involves(migration: &Migration, host: HostUid) -> bool {
    migration.source == host || migration.target.as_ref().is_some_and(|target| target.host == host)
}

impl Cluster {
    /// Whether the cluster version has migrations.
    pub fn has_migrations(&self) -> bool {
        self.info.is_some_and(|info| info.version >= 3)
    }

    /// The migrations of a VM that are still kept, the oldest first.
    pub fn migrations_of(&self, vm: VmUid) -> impl DoubleEndedIterator<Item = &Arc<Migration>> {
        let uids = self.mobility.index.by_vm.get(&vm).into_iter().flat_map(OrdMap::values);
        uids.filter_map(|uid| self.mobility.migrations.get(uid))
    }

    /// The latest migration of a VM, whether or not it has ended.
    pub fn last_migration(&self, vm: VmUid) -> Option<&Arc<Migration>> {
        self.migrations_of(vm).next_back()
    }

    /// The migration of a VM that has not ended.
    pub fn active_migration(&self, vm: VmUid) -> Option<&Arc<Migration>> {
        self.last_migration(vm).filter(|migration| !migration.state.has_ended())
    }

    /// All migrations that have not ended, in ascending order of UID.
    pub fn active_migrations(&self) -> impl Iterator<Item = &Arc<Migration>> {
        self.mobility.index.active.iter().filter_map(|uid| self.mobility.migrations.get(uid))
    }

    /// The migrations whose VMs are booked on two hosts.
    pub fn migrations_under_way(&self) -> impl Iterator<Item = &Arc<Migration>> {
        self.mobility.index.under_way.iter().filter_map(|uid| self.mobility.migrations.get(uid))
    }

    /// Those of [`Cluster::migrations_under_way`] that leave this host or arrive on it.
    pub fn migrations_under_way_on(&self, host: HostUid) -> impl Iterator<Item = &Arc<Migration>> {
        self.migrations_under_way().filter(move |migration| involves(migration, host))
    }

    pub fn mobility_spec(&self) -> ClusterMobilitySpec {
        self.mobility.settings.as_ref().map_or_default(|settings| settings.spec)
    }

    /// Of the policies that select a VM, the one with the most requirements, and then the first by name.
    pub fn migration_policy_of(&self, vm: &Vm) -> Option<&Arc<MigrationPolicy>> {
        let mut project_labels = self.projects.get(&vm.meta.project)?.meta.labels.clone();
        // Every Namespace shows this label, so clients of the Kubernetes API select by it.
        project_labels.insert("kubernetes.io/metadata.name".into(), vm.meta.project.to_string());
        let selects = |policy: &&Arc<MigrationPolicy>| {
            policy.projects.matches(&project_labels) && policy.vms.matches(&vm.meta.labels)
        };
        let selecting = self.mobility.policies.values().filter(selects);
        selecting.min_by_key(|policy| std::cmp::Reverse(policy.projects.0.len() + policy.vms.0.len()))
    }

    /// The settings with which a migration of this VM would be booked now.
    pub fn migration_settings(&self, vm: &Vm) -> MigrationSettings {
        let of_cluster = self.mobility_spec().defaults.applied_to(MigrationSettings::default());
        let of_policy = self.migration_policy_of(vm).map_or_default(|policy| policy.settings);
        vm.spec.mobility.migration.applied_to(of_policy.applied_to(of_cluster))
    }

    /// The migration by whose outcome a host got this eviction.
    pub(crate) fn migration_behind(&self, host: HostUid, eviction: &Eviction) -> Option<&Arc<Migration>> {
        self.migrations_of(eviction.vm)
            .find(|migration| ended_placement(migration) == Some((host, eviction.stamp.epoch)))
    }

    /// Whether an eviction only removes a guest that never runs again: it was given up, or has lost a migration.
    pub fn is_inert_eviction(&self, host: HostUid, eviction: &Eviction) -> bool {
        eviction.has_ended
            || self.migration_behind(host, eviction).is_some_and(|migration| !migration.is_source_outdated)
    }

    /// Whether a migration has ended, and the host that lost the VM has removed its domain.
    pub fn is_migration_cleaned_up(&self, migration: &Migration) -> bool {
        let is_evicting = |(host, epoch): (HostUid, Epoch)| {
            let mut evictions = self.hosts.get(&host).into_iter().flat_map(|host| &host.evictions);
            evictions.any(|eviction| eviction.vm == migration.vm && eviction.stamp.epoch == epoch)
        };
        migration.state.has_ended() && !ended_placement(migration).is_some_and(is_evicting)
    }

    /// The ended migrations that are too old or too many at this time, the oldest first.
    pub fn forgettable_migrations(&self, now: Timestamp) -> Vec<Uid> {
        let ended = &self.mobility.index.ended;
        let excess = ended.len().saturating_sub(MAX_ENDED_MIGRATIONS);
        let oldest_first = ended.iter().filter_map(|(_, uid)| self.mobility.migrations.get(uid)).enumerate();
        oldest_first
            .take_while(|(position, migration)| *position < excess || now.since(migration.state_since) > KEEP_ENDED_FOR)
            .filter(|(_, migration)| self.is_migration_cleaned_up(migration))
            .map(|(_, migration)| migration.meta.uid)
            .collect()
    }

    /// Stores a migration at the next revision.
    pub(crate) fn put_migration(&mut self, changes: &mut Vec<Change>, migration: Migration) {
        self.put_migration_after(changes, migration, |_, _| {});
    }

    /// Like [`Cluster::put_migration`], after `change_vm` has run without the migration's bookings. So the VM can swap
    /// hosts with its second booking: the ledger of a host holds each VM only once.
    pub(crate) fn put_migration_after(
        &mut self,
        changes: &mut Vec<Change>,
        mut migration: Migration,
        change_vm: impl FnOnce(&mut Self, &mut Vec<Change>),
    ) {
        let before = self.take_migration(migration.meta.uid);
        change_vm(self, changes);
        let revision = self.next_revision();
        migration.meta.revision = revision;
        let after = Arc::new(migration);
        self.insert_migration(Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::Migration { before, after: Some(after) } });
    }

    /// Removes a migration at the next revision.
    pub(crate) fn remove_migration(&mut self, changes: &mut Vec<Change>, uid: Uid) {
        if let Some(before) = self.take_migration(uid) {
            let revision = self.next_revision();
            changes.push(Change { revision, object: ObjectVersions::Migration { before: Some(before), after: None } });
        }
    }

    /// Adds a migration to the map, the indices and the bookings. Its revision does not change.
    pub(crate) fn insert_migration(&mut self, migration: Arc<Migration>) {
        self.mobility.index.add(&migration);
        self.storage.index.book_migration(&migration, u64::wrapping_add);
        if let Some((host, resources)) = second_booking(&migration) {
            self.book_on_host(host, migration.vm, resources);
        }
        self.mobility.migrations.insert(migration.meta.uid, migration);
    }

    /// The reverse of [`Cluster::insert_migration`].
    pub(crate) fn take_migration(&mut self, uid: Uid) -> Option<Arc<Migration>> {
        let migration = self.mobility.migrations.remove(&uid)?;
        self.mobility.index.remove(&migration);
        self.storage.index.book_migration(&migration, u64::wrapping_sub);
        if let Some((host, resources)) = second_booking(&migration) {
            self.release_on_host(host, migration.vm, resources);
        }
        Some(migration)
    }

    /// Stores a policy at the next revision.
    pub(crate) fn put_migration_policy(&mut self, changes: &mut Vec<Change>, mut policy: MigrationPolicy) {
        let revision = self.next_revision();
        policy.meta.revision = revision;
        let after = Arc::new(policy);
        let before = self.mobility.policies.insert(after.meta.name.clone(), Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::MigrationPolicy { before, after: Some(after) } });
    }

    /// Removes a policy at the next revision.
    pub(crate) fn remove_migration_policy(&mut self, changes: &mut Vec<Change>, name: &Name) {
        if let Some(before) = self.mobility.policies.remove(name) {
            let revision = self.next_revision();
            let object = ObjectVersions::MigrationPolicy { before: Some(before), after: None };
            changes.push(Change { revision, object });
        }
    }

    /// Stores the settings of the cluster at the next revision.
    pub(crate) fn put_cluster_mobility(&mut self, changes: &mut Vec<Change>, mut settings: ClusterMobility) {
        let revision = self.next_revision();
        settings.meta.revision = revision;
        let after = Arc::new(settings);
        let before = self.mobility.settings.replace(Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::ClusterMobility { before, after: Some(after) } });
    }
}
