//! Cache of recent events, from which every member serves watches.
//!
//! Each event has the revision of its change, so an interrupted watch can resume, also through another member. A
//! watch that needs events which are no longer stored gets an error and must list again.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use berth_model::host::Host;
use berth_model::mobility::{Drain, Evacuation};
use berth_model::vm::{Vm, VmStatus};
use berth_model::{Revision, Sealed, VmUid};
use berth_state::{Change, Cluster, ObjectVersions};
use tokio::sync::watch;

use crate::failover::protection;
use crate::status;

#[derive(Clone, PartialEq, Debug)]
pub enum WatchEventKind {
    Added(Arc<Vm>, Arc<VmStatus>),
    /// The VM or its derived status changed.
    Modified(Arc<Vm>, Arc<VmStatus>),
    /// The VM was removed; this is its last state.
    Deleted(Arc<Vm>),
}

/// An event and its revision. Several events can share one: when a host falls silent, the status of all its VMs
/// changes.
#[derive(Clone, PartialEq, Debug)]
pub struct WatchEvent {
    /// Revision of the change that caused it.
    pub revision: Revision,
    pub kind: WatchEventKind,
    /// The VM before a change of its name or labels, by which it may have entered or left a watch.
    pub relabelled_from: Option<Arc<Vm>>,
}

/// The events for these changes, with statuses from the state after all of them.
pub fn build_events(view: &Cluster, changes: &[Change]) -> Vec<WatchEvent> {
    let mut events = Vec::new();
    for change in changes {
        let revision = change.revision;
        match &change.object {
            ObjectVersions::Vm { before, after } => {
                let kind = match (before, after) {
                    (None, Some(vm)) => {
                        WatchEventKind::Added(strip_user_data(vm), Arc::new(status::derive_vm_status(view, vm)))
                    }
                    (Some(_), Some(vm)) => {
                        WatchEventKind::Modified(strip_user_data(vm), Arc::new(status::derive_vm_status(view, vm)))
                    }
                    (Some(vm), None) => WatchEventKind::Deleted(strip_user_data(vm)),
                    (None, None) => continue,
                };
                let is_relabelled = |before: &&Arc<Vm>| {
                    after
                        .as_ref()
                        .is_some_and(|vm| vm.meta.name != before.meta.name || vm.meta.labels != before.meta.labels)
                };
                let relabelled_from = before.as_ref().filter(is_relabelled).map(strip_user_data);
                events.push(WatchEvent { revision, kind, relabelled_from });
            }
            ObjectVersions::Host { before: Some(before), after: Some(after) } if affects_vm_status(before, after) => {
                // A VM that changes later in this list has its own event there, which may be its first.
                for vm in view.vms_on(after.uid()).filter(|vm| vm.meta.revision < revision) {
                    events.push(status_event(view, vm, revision));
                }
            }
            ObjectVersions::Migration { before, after: Some(after) }
                if before.as_ref().is_none_or(|old| old.state != after.state || old.message != after.message) =>
            {
                let vm = view.vms.get(&after.vm).filter(|vm| vm.meta.revision < revision);
                events.extend(vm.map(|vm| status_event(view, vm, revision)));
            }
            ObjectVersions::Drain { before, after } => {
                let [old, new] = [before, after].map(|drain| vms_with_told_owners(drain.as_deref()));
                let vms = old.symmetric_difference(&new).filter_map(|vm| view.vms.get(vm));
                events.extend(vms.filter(|vm| vm.meta.revision < revision).map(|vm| status_event(view, vm, revision)));
            }
            other => {
                let vms = protection::affected_vms(view, other).into_iter().filter(|vm| vm.meta.revision < revision);
                events.extend(vms.map(|vm| status_event(view, vm, revision)));
            }
        }
    }
    events
}

fn vms_with_told_owners(drain: Option<&Drain>) -> BTreeSet<VmUid> {
    let entries = drain.into_iter().flat_map(|drain| &drain.remaining);
    entries.filter(|entry| entry.evacuation == Some(Evacuation::TellOwner)).map(|entry| entry.vm).collect()
}

/// The event of a VM whose status has changed with another object.
fn status_event(view: &Cluster, vm: &Arc<Vm>, revision: Revision) -> WatchEvent {
    let status = Arc::new(status::derive_vm_status(view, vm));
    WatchEvent { revision, kind: WatchEventKind::Modified(strip_user_data(vm), status), relabelled_from: None }
}

/// A VM without its user data. Watchers learn only that there is some: the encrypted data can have a megabyte, and a
/// copy in each event would make the cache grow to gigabytes.
fn strip_user_data(vm: &Arc<Vm>) -> Arc<Vm> {
    let Some(sealed) = &vm.spec.user_data else { return Arc::clone(vm) };
    let emptied = Sealed { key_id: sealed.key_id.clone(), nonce: Vec::new(), ciphertext: Vec::new() };
    let mut stripped = Vm::clone(vm);
    stripped.spec.user_data = Some(Box::new(emptied));
    Arc::new(stripped)
}

/// Whether a change of a host affects the status of its VMs.
fn affects_vm_status(before: &Host, after: &Host) -> bool {
    before.liveness != after.liveness
        || before.scan_failure() != after.scan_failure()
        || before.condition(Host::ISOLATION_CONDITION) != after.condition(Host::ISOLATION_CONDITION)
        || before.meta.name != after.meta.name
        || before.inventory.accelerator != after.inventory.accelerator
}

/// A watch requested events that are no longer stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("events after revision {requested} are no longer stored; the oldest available revision is {oldest}")]
pub struct CompactedError {
    /// The revision that the watch requested.
    pub requested: Revision,
    /// The oldest revision that is still available.
    pub oldest: Revision,
}

#[derive(Debug)]
struct Buffer {
    events: VecDeque<WatchEvent>,
    /// All events after this revision are in the buffer.
    complete_after: Revision,
}

/// The cache. Clones share their events.
#[derive(Clone, Debug)]
pub struct WatchCache {
    buffer: Arc<Mutex<Buffer>>,
    newest_revision: watch::Sender<Revision>,
}

impl WatchCache {
    /// Maximum number of events: some minutes of a busy cluster, about 20 MB.
    pub const CAPACITY: usize = 20_000;

    /// An empty cache that starts at the revision of a restored or empty state.
    pub fn new(start: Revision) -> Self {
        Self {
            buffer: Arc::new(Mutex::new(Buffer { events: VecDeque::new(), complete_after: start })),
            newest_revision: watch::Sender::new(start),
        }
    }

    fn buffer(&self) -> std::sync::MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds events; `revision` is that of the state after them.
    pub fn push(&self, revision: Revision, events: Vec<WatchEvent>) {
        {
            let mut buffer = self.buffer();
            buffer.events.extend(events);
            while buffer.events.len() > Self::CAPACITY {
                if let Some(evicted) = buffer.events.pop_front() {
                    buffer.complete_after = evicted.revision;
                }
            }
        }
        self.newest_revision.send_replace(revision);
    }

    /// Clears the cache after a snapshot was installed, because the changes in between are unknown.
    pub fn reset(&self, start: Revision) {
        {
            let mut buffer = self.buffer();
            buffer.events.clear();
            buffer.complete_after = start;
        }
        self.newest_revision.send_replace(start);
    }

    /// The events after `after`, in order, and the revision up to which they are complete.
    pub fn events_after(&self, after: Revision) -> Result<(Vec<WatchEvent>, Revision), CompactedError> {
        let newest = *self.newest_revision.borrow();
        let buffer = self.buffer();
        if after < buffer.complete_after {
            return Err(CompactedError { requested: after, oldest: buffer.complete_after });
        }
        let first = buffer.events.partition_point(|event| event.revision <= after);
        let events: Vec<_> =
            buffer.events.range(first..).take_while(|event| event.revision <= newest).cloned().collect();
        Ok((events, newest.max(after)))
    }

    /// Notifies when the state has a new revision.
    pub fn newest_revision(&self) -> watch::Receiver<Revision> {
        self.newest_revision.subscribe()
    }
}

#[cfg(test)]
mod tests;
