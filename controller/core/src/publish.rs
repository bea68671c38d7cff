//! Publishes applied changes on this member: to readers, to the watch cache and to the affected host sessions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use berth_model::HostUid;
use berth_state::{Change, Cluster};
use tokio::sync::{Notify, watch};

use crate::browse::ChangeLog;
use crate::desired::{ChangedVms, affected_hosts};
use crate::watch_cache::{self, WatchCache};

/// Notifies a host session when the desired set of its host may have changed.
#[derive(Debug, Default)]
pub struct Subscription {
    notifier: Notify,
    changed_vms: Mutex<ChangedVms>,
}

impl Subscription {
    /// Waits for a notification and returns what may have changed since the last call. A view taken afterwards
    /// includes it.
    pub async fn changed(&self) -> ChangedVms {
        self.notifier.notified().await;
        std::mem::take(&mut self.changed_vms.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn notify(&self, changed_vms: ChangedVms) {
        self.changed_vms.lock().unwrap_or_else(PoisonError::into_inner).merge(changed_vms);
        self.notifier.notify_one();
    }
}

/// The host sessions that wait for changes, by host.
#[derive(Clone, Debug, Default)]
pub struct Subscriptions(Arc<Mutex<BTreeMap<HostUid, Vec<Arc<Subscription>>>>>);

impl Subscriptions {
    /// Subscribes to changes of one host. Dropping the result ends the subscription.
    pub fn subscribe(&self, host: HostUid) -> Arc<Subscription> {
        let subscription = Arc::new(Subscription::default());
        let mut subscriptions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let waiting = subscriptions.entry(host).or_default();
        waiting.retain(|existing| Arc::strong_count(existing) > 1);
        waiting.push(Arc::clone(&subscription));
        subscription
    }

    fn notify(&self, concerns: &BTreeMap<HostUid, ChangedVms>) {
        let subscriptions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (host, changed_vms) in concerns {
            subscriptions
                .get(host)
                .into_iter()
                .flatten()
                .for_each(|subscription| subscription.notify(changed_vms.clone()));
        }
    }

    fn notify_all(&self) {
        let subscriptions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for subscription in subscriptions.values().flatten() {
            subscription.notify(ChangedVms::All);
        }
    }
}

/// The receiving side for readers on this member.
#[derive(Clone, Debug)]
pub struct StateReaders {
    pub cluster: watch::Receiver<Arc<Cluster>>,
    /// Recent events, for watches.
    pub watch_cache: WatchCache,
    /// Notifications for host sessions.
    pub subscriptions: Subscriptions,
    /// Which kinds of objects have changed, for the watch of all kinds.
    pub change_log: watch::Receiver<ChangeLog>,
}

/// The sending side, used by the replicated state machine. If the log fails and a new state machine takes over, that
/// one gets a clone. It repeats changes that were already published; readers do not see them again.
#[derive(Clone, Debug)]
pub struct Publisher {
    cluster: Arc<watch::Sender<Arc<Cluster>>>,
    watch_cache: WatchCache,
    subscriptions: Subscriptions,
    change_log: watch::Sender<ChangeLog>,
}

impl Publisher {
    /// Creates a publisher with an empty state, and the receiving side.
    pub fn new() -> (Self, StateReaders) {
        let (cluster, receiver) = watch::channel(Arc::new(Cluster::default()));
        let watch_cache = WatchCache::new(berth_model::Revision::default());
        let subscriptions = Subscriptions::default();
        let change_log = watch::Sender::new(ChangeLog::default());
        let views = StateReaders {
            cluster: receiver,
            watch_cache: watch_cache.clone(),
            subscriptions: subscriptions.clone(),
            change_log: change_log.subscribe(),
        };
        (Self { cluster: Arc::new(cluster), watch_cache, subscriptions, change_log }, views)
    }

    /// Publishes the state after some log entries, with their changes.
    pub fn publish(&self, cluster: &Cluster, changes: &[Change]) {
        let published = self.cluster.borrow().revision;
        if cluster.revision < published {
            // Reopened, and not yet as far as before: readers keep the newer state, which has the same history.
            return;
        }
        let new = changes.partition_point(|change| change.revision <= published);
        let changes = &changes[new..];
        let events = watch_cache::build_events(cluster, changes);
        let before = self.cluster.send_replace(Arc::new(cluster.clone()));
        let pools_changed = !before.storage.pools_on_hosts.ptr_eq(&cluster.storage.pools_on_hosts);
        self.change_log.send_if_modified(|log| log.record(changes, &events, pools_changed));
        self.watch_cache.push(cluster.revision, events);
        let mut concerns: BTreeMap<HostUid, ChangedVms> = BTreeMap::new();
        for (host, changed_vms) in changes.iter().flat_map(|change| affected_hosts(cluster, change)) {
            concerns.entry(host).or_default().merge(changed_vms);
        }
        self.subscriptions.notify(&concerns);
    }

    /// Publishes a state that was replaced by a snapshot.
    pub fn publish_snapshot(&self, cluster: &Cluster) {
        if cluster.revision < self.cluster.borrow().revision {
            return;
        }
        self.cluster.send_replace(Arc::new(cluster.clone()));
        self.watch_cache.reset(cluster.revision);
        self.change_log.send_modify(ChangeLog::reset);
        self.subscriptions.notify_all();
    }
}

#[cfg(test)]
mod tests;
