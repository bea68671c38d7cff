//! Tests that readers see the applied state, watchers miss nothing, and only affected hosts are notified.

use std::time::Duration;

use berth_model::host::Liveness;
use berth_model::testing::{MachineShape, host_uid, vm_spec};
use berth_model::{Bytes, VmUid};
use berth_state::Cluster;
use berth_state::testing::{World, delete_vm_command};

use super::{Publisher, StateReaders, Subscription};
use crate::desired::ChangedVms;
use crate::watch_cache::WatchEventKind;

/// A world, and the parts of it that were published.
struct PublishFixture {
    world: World,
    publisher: Publisher,
    readers: StateReaders,
    published_changes: usize,
}

impl PublishFixture {
    fn new() -> Self {
        let (publisher, views) = Publisher::new();
        let mut fixture = Self { world: World::new(), publisher, readers: views, published_changes: 0 };
        for number in [1, 2] {
            fixture.world.add_host(number, MachineShape::with_cores(4).inventory());
        }
        fixture.publish();
        fixture
    }

    fn publish(&mut self) {
        self.publisher.publish(&self.world.cluster, &self.world.changes[self.published_changes..]);
        self.published_changes = self.world.changes.len();
    }

    fn vm(&mut self, number: u32) -> VmUid {
        self.world.add_vm(number, vm_spec(1, Bytes::mib(64)))
    }
}

async fn is_notified(subscription: &Subscription) -> bool {
    tokio::time::timeout(Duration::from_millis(1), subscription.changed()).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn only_affected_hosts_are_notified() {
    let mut published = PublishFixture::new();
    let (one, other) = (
        published.readers.subscriptions.subscribe(host_uid(1)),
        published.readers.subscriptions.subscribe(host_uid(2)),
    );
    let vm = published.vm(1);
    published.publish();
    assert!(!is_notified(&one).await && !is_notified(&other).await, "the VM has no host yet");
    published.world.assign(vm, host_uid(1), [0], 0);
    published.publish();
    assert!(is_notified(&one).await && !is_notified(&other).await);
    published.world.apply_ok(delete_vm_command(vm));
    published.publish();
    assert!(is_notified(&one).await && !is_notified(&other).await);
    published.publisher.publish_snapshot(&published.world.cluster);
    assert!(is_notified(&one).await && is_notified(&other).await, "after a snapshot everybody is notified");
}

#[tokio::test(start_paused = true)]
async fn notifications_are_merged_and_not_lost() {
    let mut published = PublishFixture::new();
    let subscription = published.readers.subscriptions.subscribe(host_uid(1));
    let vms = [1, 2].map(|number| {
        let vm = published.vm(number);
        published.world.assign(vm, host_uid(1), [number], 0);
        published.publish();
        vm
    });
    assert_eq!(subscription.changed().await, ChangedVms::Some(vms.into()));
    assert!(!is_notified(&subscription).await);
}

#[test]
fn list_then_watch_yields_current_state() {
    let mut published = PublishFixture::new();
    let mut lists = Vec::new();
    for number in 1..8 {
        let vm = published.vm(number);
        if number % 2 == 0 {
            published.world.assign(vm, host_uid(1), [number / 2], 0);
        }
        if number % 3 == 0 {
            published.world.apply_ok(delete_vm_command(vm));
        }
        // Several changes are published at once, as they come from the log. The list is taken after each publication.
        if number % 2 == 1 {
            published.publish();
            lists.push(published.readers.cluster.borrow().clone());
        }
    }
    published.world.set_liveness(host_uid(1), Liveness::Lost);
    published.publish();
    let end = published.readers.cluster.borrow().clone();
    for list in lists {
        let mut mirrored = list.vms.clone();
        let (events, now) = published.readers.watch_cache.events_after(list.revision).unwrap();
        for event in events {
            assert!(event.revision > list.revision);
            match event.kind {
                WatchEventKind::Added(vm, _) => {
                    assert!(mirrored.insert(vm.uid(), vm).is_none(), "must be added only once");
                }
                WatchEventKind::Modified(vm, _) => {
                    assert!(mirrored.insert(vm.uid(), vm).is_some(), "must have been added before");
                }
                WatchEventKind::Deleted(vm) => {
                    assert!(mirrored.remove(&vm.uid()).is_some(), "must have been added before");
                }
            }
        }
        assert!(mirrored == end.vms && now == end.revision);
    }
}

#[test]
fn reopened_state_machine_republishes_nothing() {
    let mut published = PublishFixture::new();
    let first = published.vm(1);
    published.publish();
    let (before, changes) = (published.world.cluster.clone(), published.world.changes.clone());
    published.world.apply_ok(delete_vm_command(first));
    published.publish();
    let view = published.readers.cluster.borrow().clone();

    // The state machine starts again and repeats its changes, divided into other batches.
    let again = published.publisher.clone();
    again.publish_snapshot(&Cluster::default());
    again.publish(&before, &changes);
    assert!(*published.readers.cluster.borrow() == view, "readers never see an older state");
    published.vm(2);
    again.publish(&published.world.cluster, &published.world.changes);
    assert!(*published.readers.cluster.borrow() != view);
    let (events, now) = published.readers.watch_cache.events_after(before.revision).unwrap();
    let revisions: Vec<_> = events.iter().map(|event| event.revision).collect();
    assert!(revisions.is_sorted_by(|one, next| one < next), "not once and in order: {revisions:?}");
    assert_eq!((revisions.len(), now), (2, published.world.cluster.revision));
}
