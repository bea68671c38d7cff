//! A request is never executed twice (invariant: Idempotent requests).

use berth_model::testing::{NOW, cluster_id, operator_actor, vm_spec};
use berth_model::{Actor, ActorRole, Bytes, Millis, RequestId};

use crate::command::Body;
use crate::outcome::{Outcome, Rejection};
use crate::record;
use crate::requests::IdempotencyCache;
use crate::testing::{World, create_image_command, create_vm_command, delete_vm_command};

fn request_id(random: u128) -> RequestId {
    RequestId::from_parts(NOW, random)
}

const BODY_HASH: [u8; 32] = [7; 32];

#[test]
fn repeated_request_keeps_answer_and_revision() {
    let mut world = World::new();
    let create = create_vm_command(1, vm_spec(1, Bytes::mib(64)));
    let first = world.apply_command(Some((request_id(1), BODY_HASH)), operator_actor(), create.clone());
    assert!(first.result.is_ok());
    let Ok(Outcome::Vm(vm)) = first.result else { panic!("{first:?}") };
    world.apply_ok(delete_vm_command(vm));
    let before = world.cluster.clone();
    let again = world.apply_command(Some((request_id(1), BODY_HASH)), operator_actor(), create);
    assert_eq!(again, first);
    assert!(world.cluster == before, "a repeated request changes nothing, even if the VM was deleted since");
}

#[test]
fn rejection_is_remembered() {
    let mut world = World::new();
    let create = create_image_command("tiny", 2);
    let first = world.apply_command(Some((request_id(1), BODY_HASH)), operator_actor(), create.clone());
    assert!(matches!(first.result, Err(Rejection::NameTaken { .. })));
    world.apply_ok(Body::DeleteImage { name: berth_model::testing::name("tiny") });
    assert_eq!(world.apply_command(Some((request_id(1), BODY_HASH)), operator_actor(), create), first);
}

#[test]
fn reused_request_id_is_rejected() {
    let mut world = World::new();
    world
        .apply_command(Some((request_id(1), BODY_HASH)), operator_actor(), create_image_command("a", 2))
        .result
        .unwrap();
    let before = world.cluster.clone();
    let other_body =
        world.apply_command(Some((request_id(1), [8; 32])), operator_actor(), create_image_command("b", 3));
    assert_eq!(other_body.result, Err(Rejection::RequestReused { id: request_id(1).to_string() }));
    let other_actor = Actor { role: ActorRole::Operator, name: "eve".into() };
    let stolen = world.apply_command(Some((request_id(1), BODY_HASH)), other_actor, create_image_command("a", 2));
    assert_eq!(stolen.result, Err(Rejection::RequestReused { id: request_id(1).to_string() }));
    assert!(world.cluster == before);
}

#[test]
fn request_before_bootstrap_can_be_repeated() {
    let mut world = World::empty();
    let request = Some((request_id(1), BODY_HASH));
    let early = world.apply_command(request, operator_actor(), create_image_command("a", 1));
    assert_eq!(early.result, Err(Rejection::NotBootstrapped));
    world.apply_ok(Body::Bootstrap { cluster: cluster_id(), version: 1 });
    assert!(world.apply_command(request, operator_actor(), create_image_command("a", 1)).result.is_ok());
}

#[test]
fn expired_request_id_is_rejected_after_snapshot() {
    let mut world = World::new();
    let request = Some((request_id(1), BODY_HASH));
    world.apply_command(request, operator_actor(), create_image_command("a", 2)).result.unwrap();
    world.pass_time(Millis(IdempotencyCache::MAX_AGE.0 + 1));
    let late = Some((RequestId::from_parts(world.now, 2), BODY_HASH));
    world.apply_command(late, operator_actor(), create_image_command("b", 3)).result.unwrap();
    let bytes = record::encode_snapshot(&world.cluster).unwrap();
    world.cluster = record::decode_snapshot(&bytes).unwrap();
    world.apply_ok(Body::DeleteImage { name: berth_model::testing::name("a") });
    let refused = world.apply_command(request, operator_actor(), create_image_command("a", 2)).result;
    assert!(matches!(refused, Err(Rejection::RequestExpired { .. })), "{refused:?}");
    assert!(!world.cluster.images.contains_key("a"), "it was not executed a second time");
}
