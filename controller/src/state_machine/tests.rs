//! Entries are applied, and their results published.

use berth_control::{Publisher, StateReaders};
use berth_model::host::Liveness;
use berth_model::testing::{NOW, cluster_id, host_uid, vm_uid};
use berth_model::{Actor, ActorRole};
use berth_raft::{Entry, StateMachine};
use berth_state::testing::create_image_command;
use berth_state::{Batch, Body, Command, Precondition, Rejection, record};
use bytes::Bytes;

use super::{ClusterStateMachine, MAX_QUICK_COMMANDS, take_while_quick};

fn new_state_machine() -> (ClusterStateMachine, StateReaders) {
    let (publisher, views) = Publisher::new();
    (ClusterStateMachine::new(publisher, crate::divergence::Halt::new()), views)
}

fn entry(index: u64, body: Body) -> Entry {
    let actor = Actor { role: ActorRole::Controller, name: "leader".into() };
    let commands = vec![Command { request: None, actor, body }];
    let payload = record::encode_batch(&Batch { proposed_at: NOW, commands }).unwrap();
    Entry { index, term: 1, payload: Bytes::from(payload) }
}

fn bootstrap() -> Body {
    Body::Bootstrap { cluster: cluster_id(), version: 1 }
}

#[test]
fn entries_are_answered_in_order_and_published() {
    let (mut machine, views) = new_state_machine();
    let answers = machine.apply(&[
        entry(1, bootstrap()),
        entry(2, create_image_command("a", 1)),
        entry(4, create_image_command("a", 1)),
    ]);
    let answers: Vec<_> =
        answers.iter().map(|answer| record::decode_command_answers(answer).unwrap().remove(0).result).collect();
    assert!(answers[0].is_ok() && answers[1].is_ok());
    assert_eq!(answers[2], Err(Rejection::NameTaken { kind: "image".into(), name: "a".into() }));
    let view = views.cluster.borrow().clone();
    assert!(view.images.contains_key("a"));
    assert_eq!(*views.watch_cache.newest_revision().borrow(), view.revision);
}

#[test]
fn restore_copies_state_and_compacts_watches() {
    let (mut first, views) = new_state_machine();
    first.apply(&[entry(1, bootstrap()), entry(2, create_image_command("a", 1))]);
    let mut bytes = Vec::new();
    ClusterStateMachine::write(&first.snapshot(), &mut bytes).unwrap();
    let (mut second, restored) = new_state_machine();
    second.restore(&mut bytes.as_slice()).unwrap();
    assert!(*views.cluster.borrow() == *restored.cluster.borrow());
    let revision = restored.cluster.borrow().revision;
    assert!(restored.watch_cache.events_after(berth_model::Revision(revision.0 - 1)).is_err());
    assert!(restored.watch_cache.events_after(revision).is_ok());
    assert!(second.restore(&mut b"not a snapshot".as_slice()).is_err());
}

#[test]
#[should_panic(expected = "entry 7 cannot be read")]
fn unreadable_entry_halts_member() {
    let (mut machine, _views) = new_state_machine();
    machine.apply(&[Entry { index: 7, term: 1, payload: Bytes::from_static(b"from the future") }]);
}

#[test]
fn consensus_goes_on_while_the_loss_of_a_host_is_applied() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let (mut machine, views) = new_state_machine();
    let (heartbeat, heard) = std::sync::mpsc::channel();
    // Publishing waits for this reader.
    let reader = views.cluster.borrow();
    runtime.spawn(async move {
        let _sending = berth_telemetry::tasks::spawn("heartbeat", async move { heartbeat.send(()).unwrap() });
        machine.apply(&[entry(1, Body::SetLiveness { host: host_uid(1), liveness: Liveness::Lost })]);
    });
    let result = heard.recv_timeout(std::time::Duration::from_secs(30));
    drop(reader);
    assert_eq!(result, Ok(()));
}

#[test]
fn entries_after_a_slow_one_are_not_decoded_ahead() {
    let entries = [entry(1, bootstrap()), entry(2, create_image_command("a", 1))];
    let mut batches = entries.iter().map(|entry| record::decode_batch(&entry.payload).unwrap());
    let (taken, is_quick) = take_while_quick(&mut batches);
    assert_eq!((taken.len(), is_quick, batches.len()), (1, false, 1));
}

#[test]
fn transaction_is_as_quick_as_its_steps() {
    let command = |body| Command { request: None, actor: Actor::leader(), body };
    let is_quick = |steps| {
        let batch = Batch { proposed_at: NOW, commands: vec![command(Body::Transaction { steps })] };
        take_while_quick(&mut std::iter::once(batch)).1
    };
    let label =
        command(Body::SetLabels { vm: vm_uid(1), set: [].into(), remove: Vec::new(), expect: Precondition::default() });
    assert!(is_quick(vec![label.clone(); MAX_QUICK_COMMANDS]));
    assert!(!is_quick(vec![label.clone(); MAX_QUICK_COMMANDS + 1]));
    assert!(!is_quick(vec![label, command(bootstrap())]));
}
