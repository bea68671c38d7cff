//! The events that a watch sends, and their revisions.

use berth_control::selector::Selector;
use berth_control::watch_cache::{WatchEvent, WatchEventKind, build_events};
use berth_model::testing::{name, operator_actor, vm, vm_spec};
use berth_model::{Bytes, Revision};
use berth_proto::v1::watch_vms_event::Event;
use berth_state::testing::World;
use berth_state::{Body, Cluster, Precondition};

use super::{Filter, events_to_wire};

fn deleted_event(revision: u64, number: u64) -> WatchEvent {
    let deleted = vm(number, vm_spec(1, Bytes::mib(64)));
    WatchEvent { revision: Revision(revision), kind: WatchEventKind::Deleted(deleted.into()), relabelled_from: None }
}

fn sent_revisions(events: &[(u64, u64)], filter: &Filter) -> Vec<u64> {
    let events = events.iter().map(|(revision, number)| deleted_event(*revision, *number)).collect();
    events_to_wire(events, filter, &Cluster::default()).iter().map(|event| event.revision).collect()
}

fn match_all_filter() -> Filter {
    Filter { actor: operator_actor(), project: None, name: String::new(), selector: Selector::parse("").unwrap() }
}

#[test]
fn shared_revision_is_sent_with_its_last_event() {
    let events = [(5, 1), (7, 1), (7, 2), (7, 3), (9, 1)];
    assert_eq!(sent_revisions(&events, &match_all_filter()), [5, 6, 6, 7, 9]);
}

#[test]
fn filtered_events_do_not_affect_revisions() {
    let only = Filter { project: Some(name("default")), name: "vm-2".into(), ..match_all_filter() };
    assert_eq!(sent_revisions(&[(7, 1), (7, 2), (7, 3), (8, 2)], &only), [7, 8]);
    let elsewhere = Filter { project: Some(name("other")), ..match_all_filter() };
    assert_eq!(sent_revisions(&[(7, 1)], &elsewhere), Vec::<u64>::new());
}

#[test]
fn vm_enters_and_leaves_a_watch_by_its_labels() {
    let mut world = World::new();
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let filter = Filter { selector: Selector::parse("app=web").unwrap(), ..match_all_filter() };
    let mut events_after_label = |key: &str, value: &str| {
        let (from, set) = (world.changes.len(), [(key.to_owned(), value.to_owned())].into());
        world.apply_ok(Body::SetLabels { vm, set, remove: Vec::new(), expect: Precondition::default() });
        let events = events_to_wire(build_events(&world.cluster, &world.changes[from..]), &filter, &world.cluster);
        events.into_iter().filter_map(|event| event.event).collect::<Vec<_>>()
    };
    assert_eq!(events_after_label("app", "db"), []);
    assert!(matches!(events_after_label("app", "web")[..], [Event::Added(_)]));
    assert!(matches!(events_after_label("tier", "front")[..], [Event::Modified(_)]));
    assert!(matches!(events_after_label("app", "db")[..], [Event::Deleted(_)]));
}
