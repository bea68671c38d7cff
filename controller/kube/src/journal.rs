//! Recent changes of sources, from which this controller serves watches.
//!
//! Changes are recorded for each log entry, so all controllers have the same events at the same revisions, and a watch
//! can continue on another one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use berth_control::failover::protection;
use berth_model::kube::KubeKind;
use berth_model::mobility::{Migration, MigrationState};
use berth_model::network::NetworkObjectKind;
use berth_model::{HostUid, Meta, Revision, VmUid};
use berth_state::{Change, Cluster, ObjectVersions};
use bytes::Bytes;
use tokio::sync::watch;

use crate::source::{Family, Key, Moves, Source};
use crate::status::{Result, Status};
use crate::wire::filter::Attributes;

/// Some minutes of a busy cluster.
const MAX_ENTRIES: usize = 10_000;
const MAX_SEALED_BYTES: usize = 64 << 20;
/// A reader gets about this many entries at a time, so that a slow one holds little memory.
const BATCH_LENGTH: usize = 16;

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) revision: Revision,
    pub(crate) key: Key,
    pub(crate) before: Option<Source>,
    pub(crate) after: Option<Source>,
    /// Its events for each resource that a source can give. The first watch that needs them builds them for all.
    pub(crate) transitions: [OnceLock<Vec<Transition>>; 5],
}

/// One object before and after a change.
#[derive(Debug)]
pub(crate) struct Transition {
    pub(crate) before: Option<Attributes>,
    pub(crate) after: Option<Attributes>,
    /// The object after the change, or its last state.
    pub(crate) json: Bytes,
}

impl Entry {
    fn sealed_bytes(&self) -> usize {
        self.before.iter().chain(&self.after).map(Source::sealed_bytes).sum()
    }
}

#[derive(Debug, Default)]
struct Log {
    /// In the order of their revisions.
    entries: VecDeque<Arc<Entry>>,
    sealed_bytes: usize,
    /// The oldest revision from which a watch can start.
    oldest: Revision,
    newest: Revision,
}

/// Clones share their entries.
#[derive(Clone, Debug, Default)]
pub struct Journal {
    log: Arc<Mutex<Log>>,
    /// All sources at the newest revision. Keeping earlier states instead would make `apply` copy its maps all the time.
    sources: Arc<Mutex<BTreeMap<Key, Source>>>,
    changed: watch::Sender<()>,
}

impl Journal {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the changes of one log entry. `view` is the state after it.
    pub fn record(&self, view: &Cluster, changes: &[Change]) {
        // A log that was reopened applies entries again.
        if view.revision <= self.newest() {
            return;
        }
        let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        // With the revision of their last change; none if only the pointers must be renewed.
        let mut keys: BTreeMap<Key, Option<Revision>> = BTreeMap::new();
        for change in changes {
            affected_keys(view, &sources, &change.object, |key, is_visible| {
                let revision = keys.entry(key).or_default();
                *revision = is_visible.then_some(change.revision).or(*revision);
            });
        }
        let mut entries = Vec::with_capacity(keys.len());
        for (key, revision) in keys {
            let after = key.source(view);
            let before = match &after {
                Some(after) => sources.insert(key.clone(), after.clone()),
                None => sources.remove(&key),
            };
            if let Some(revision) = revision.filter(|_| before.is_some() || after.is_some()) {
                let revision = revision.max(after.as_ref().map_or_default(Source::revision));
                entries.push(Arc::new(Entry { revision, key, before, after, transitions: Default::default() }));
            }
        }
        entries.sort_by_key(|entry| entry.revision);
        self.append(entries, view.revision);
    }

    fn append(&self, entries: Vec<Arc<Entry>>, newest: Revision) {
        let is_changed = !entries.is_empty();
        let mut log = self.log();
        log.newest = newest;
        log.sealed_bytes += entries.iter().map(|entry| entry.sealed_bytes()).sum::<usize>();
        log.entries.extend(entries);
        while (log.entries.len() > MAX_ENTRIES || log.sealed_bytes > MAX_SEALED_BYTES)
            && log.entries.front().is_some_and(|first| first.revision < newest)
            && let Some(dropped) = log.entries.pop_front()
        {
            log.sealed_bytes -= dropped.sealed_bytes();
            // A watch from its revision might have to repeat it.
            log.oldest = dropped.revision.next();
        }
        drop(log);
        if is_changed {
            self.changed.send_replace(());
        }
    }

    /// Starts again from a snapshot, because the changes that led to it are unknown.
    pub fn reset(&self, view: &Cluster) {
        if view.revision <= self.newest() {
            return;
        }
        let native = [
            Family::Vm,
            Family::Volume,
            Family::Project,
            Family::Host,
            Family::Class,
            Family::Migration,
            Family::MigrationPolicy,
            Family::Budget,
        ];
        let mixed = [KubeKind::ClusterInstancetype, KubeKind::ClusterPreference, KubeKind::AttachmentDefinition]
            .map(Family::Stored);
        let keys = native.into_iter().chain(mixed).flat_map(|family| family.keys(view, None));
        let keys = keys.chain(view.kube.all().map(|stored| Key::of_stored(stored)));
        let sources = keys.filter_map(|key| key.source(view).map(|source| (key, source))).collect();
        *self.sources.lock().unwrap_or_else(PoisonError::into_inner) = sources;
        *self.log() = Log { oldest: view.revision, newest: view.revision, ..Log::default() };
        self.changed.send_replace(());
    }

    pub(crate) fn newest(&self) -> Revision {
        self.log().newest
    }

    /// Notifies when there are new entries.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// The next entries after a revision that are wanted, and the revision up to which there are no others.
    pub(crate) fn after(
        &self,
        revision: Revision,
        is_wanted: impl Fn(&Key) -> bool,
    ) -> Result<(Vec<Arc<Entry>>, Revision)> {
        let log = self.log();
        log.check(revision)?;
        let mut found: Vec<Arc<Entry>> = Vec::new();
        for entry in log.entries.range(log.entries.partition_point(|entry| entry.revision <= revision)..) {
            if let Some(last) = found
                .last()
                .map(|last| last.revision)
                .filter(|last| found.len() >= BATCH_LENGTH && *last < entry.revision)
            {
                return Ok((found, last));
            }
            if is_wanted(&entry.key) {
                found.push(Arc::clone(entry));
            }
        }
        Ok((found, log.newest.max(revision)))
    }

    /// The entries with exactly this revision.
    pub(crate) fn at(&self, revision: Revision) -> Vec<Arc<Entry>> {
        let log = self.log();
        let from = log.entries.range(log.entries.partition_point(|entry| entry.revision < revision)..);
        from.take_while(|entry| entry.revision == revision).cloned().collect()
    }
}

impl Log {
    fn check(&self, revision: Revision) -> Result<()> {
        if revision < self.oldest {
            return Err(Status::new(410, format!("too old resource version: {revision} ({})", self.oldest)));
        }
        Ok(())
    }
}

/// Reports the keys whose sources a change concerns, and whether clients can see a difference.
fn affected_keys(
    view: &Cluster,
    sources: &BTreeMap<Key, Source>,
    object: &ObjectVersions,
    mut report: impl FnMut(Key, bool),
) {
    let mut both = |family, metas: [Option<&Meta>; 2]| {
        metas.into_iter().flatten().for_each(|meta| report(Key::of(family, meta), true));
    };
    macro_rules! metas {
        ($before:ident, $after:ident) => {
            [$before, $after].map(|object| object.as_ref().map(|object| &object.meta))
        };
    }
    match object {
        ObjectVersions::Vm { before, after } => both(Family::Vm, metas!(before, after)),
        ObjectVersions::Volume { before, after } => {
            both(Family::Volume, metas!(before, after));
            if let Some(holder) = after.as_ref().and_then(|volume| volume.holder) {
                report_changed_moves(view, sources, holder, &mut report);
            }
        }
        ObjectVersions::Snapshot { before, after } => {
            for meta in metas!(before, after).into_iter().flatten() {
                for kind in [KubeKind::VolumeSnapshot, KubeKind::VmSnapshot] {
                    report(Key::of(Family::Stored(kind), meta), true);
                }
            }
        }
        ObjectVersions::Migration { before, after } => {
            let is_visible = before.as_deref().map(visible_progress) != after.as_deref().map(visible_progress);
            if let Some(migration) = after.as_ref().or(before.as_ref()) {
                report_migration(view, migration, is_visible, &mut report);
            }
        }
        ObjectVersions::MigrationPolicy { before, after } => both(Family::MigrationPolicy, metas!(before, after)),
        ObjectVersions::DisruptionBudget { before, after } => both(Family::Budget, metas!(before, after)),
        ObjectVersions::Network { before, after } => {
            both(Family::Stored(KubeKind::AttachmentDefinition), metas!(before, after));
        }
        ObjectVersions::NetworkObject { before, after } => {
            match after.as_ref().or(before.as_ref()).map(|object| object.spec.kind()) {
                Some(NetworkObjectKind::LoadBalancer) => both(Family::Stored(KubeKind::Service), metas!(before, after)),
                Some(NetworkObjectKind::Policy) => both(Family::Stored(KubeKind::NetworkPolicy), metas!(before, after)),
                _ => {}
            }
        }
        ObjectVersions::Drain { before, after } => {
            for drained in before.iter().chain(after).flat_map(|drain| &drain.remaining) {
                report_changed_moves(view, sources, drained.vm, &mut report);
            }
        }
        ObjectVersions::InstanceType { before, after } => {
            both(Family::Stored(KubeKind::ClusterInstancetype), metas!(before, after));
        }
        ObjectVersions::Preference { before, after } => {
            both(Family::Stored(KubeKind::ClusterPreference), metas!(before, after));
        }
        ObjectVersions::Host { before, after } => {
            both(Family::Host, metas!(before, after));
            if let (Some(before), Some(after)) = (before, after) {
                let is_visible = before.liveness != after.liveness
                    || before.scan_failure() != after.scan_failure()
                    || before.meta.name != after.meta.name
                    || before.inventory.machines.can_migrate() != after.inventory.machines.can_migrate();
                view.vms_on(after.uid()).for_each(|vm| report(Key::of(Family::Vm, &vm.meta), is_visible));
            }
            if let Some(before) = before
                && after.as_ref().is_none_or(|after| after.meta.name != before.meta.name)
            {
                for volume in view.volumes.values().filter(|volume| volume.host == Some(before.uid())) {
                    report(Key::of(Family::Volume, &volume.meta), true);
                }
                for migration in
                    view.mobility.migrations.values().filter(|migration| names_host(migration, before.uid()))
                {
                    report_migration(view, migration, true, &mut report);
                }
            }
        }
        ObjectVersions::Project { before, after } => {
            for meta in metas!(before, after).into_iter().flatten() {
                report(Key { project: meta.name.clone(), ..Key::of(Family::Project, meta) }, true);
            }
        }
        ObjectVersions::Kube { before, after } => {
            before.iter().chain(after).for_each(|stored| report(Key::of_stored(stored), true));
        }
        // A class hides the pool that it names, and the default one changes which other is the default.
        ObjectVersions::Pool { .. } | ObjectVersions::StorageClass { .. } => {
            let existing = sources.keys().filter(|key| key.family == Family::Class).cloned();
            existing.chain(Family::Class.keys(view, None)).for_each(|key| report(key, true));
        }
        // This API shows no other objects.
        _ => {}
    }
    for vm in protection::affected_vms(view, object) {
        report(Key::of(Family::Vm, &vm.meta), true);
    }
    // The built-in pool exists without a change, from the bootstrap on.
    if sources.is_empty() {
        Family::Class.keys(view, None).for_each(|key| report(key, true));
    }
}

/// What clients see of the progress of a migration. Most of its changes are only new figures.
fn visible_progress(migration: &Migration) -> (MigrationState, &str) {
    (migration.state, &migration.message)
}

fn names_host(migration: &Migration, host: HostUid) -> bool {
    let target = migration.target.as_ref().map(|target| target.host);
    [Some(migration.source), target, migration.requested_host].contains(&Some(host))
}

fn report_migration(view: &Cluster, migration: &Migration, is_visible: bool, report: &mut impl FnMut(Key, bool)) {
    report(Key::of_migration(view, migration), is_visible);
    if let Some(vm) = view.vms.get(&migration.vm) {
        report(Key::of(Family::Vm, &vm.meta), is_visible);
    }
}

/// Reports a VM if a change of a drain or a volume shows in its objects, which most do not.
fn report_changed_moves(
    view: &Cluster,
    sources: &BTreeMap<Key, Source>,
    vm: VmUid,
    report: &mut impl FnMut(Key, bool),
) {
    let Some(vm) = view.vms.get(&vm) else { return };
    let (key, now) = (Key::of(Family::Vm, &vm.meta), Moves::of(view, vm));
    if let Some(Source::Vm(known)) = sources.get(&key)
        && (known.moves.evacuation, known.moves.has_local_disks, &known.moves.obstacle)
            != (now.evacuation, now.has_local_disks, &now.obstacle)
    {
        report(key, true);
    }
}
