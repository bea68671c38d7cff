//! Replacement of the sealing key.

use std::collections::BTreeMap;

use berth_model::credential::{ResealedValue, SealedOwner};
use berth_model::testing::{name, operator_actor, vm_uid};
use berth_model::{Actor, ActorRole, Bytes, Name, Sealed};

use crate::command::{Body, Precondition};
use crate::outcome::Rejection;
use crate::testing::World;

fn sealed_with_key(key: &str, byte: u8) -> Sealed {
    Sealed { key_id: key.into(), nonce: vec![byte; 12], ciphertext: vec![byte; 20] }
}

fn create_secret(object_name: &str, data: Sealed) -> Body {
    let (uid, project, name) = (vm_uid(7).0, Name::default_project(), name(object_name));
    Body::CreateSecret { uid, project, name, labels: BTreeMap::new(), size: Bytes(4), data }
}

#[test]
fn sealing_key_is_dropped_after_reseal() {
    let mut world = World::new();
    let leader = Actor { role: ActorRole::Controller, name: "leader".into() };
    world.apply_ok(create_secret("seed", sealed_with_key("k1", 1)));
    let replace = |id: &str| Body::ReplaceSealingKey { id: id.into(), wrapped_key: sealed_with_key("k1", 9) };
    let apply_as_leader = |world: &mut World, body| world.apply_command(None, leader.clone(), body).result;
    let stays = |result| assert!(matches!(result, Err(Rejection::AuthorityUnchanged { .. })), "{result:?}");
    stays(apply_as_leader(&mut world, Body::ForgetSealingKey));
    world.apply_ok(replace("k2"));
    assert_eq!(world.cluster.wrapped_sealing_key().unwrap().0, "k2");
    assert!(
        matches!(world.apply_rejected(replace("k3")), Rejection::AuthorityUnchanged { .. }),
        "only one replacement at a time"
    );
    stays(apply_as_leader(&mut world, Body::ForgetSealingKey));

    // Values that were replaced in the meantime are left unchanged.
    let of = SealedOwner::Secret { project: Name::default_project(), name: name("seed") };
    let reseal = |before: u8, after: u8| Body::Reseal {
        values: vec![ResealedValue { of: of.clone(), before: vec![before; 12], data: sealed_with_key("k2", after) }],
    };
    apply_as_leader(&mut world, reseal(5, 6)).unwrap();
    let stored = |world: &World| world.cluster.secret(&Name::default_project(), &name("seed")).unwrap().data.clone();
    assert_eq!(stored(&world), sealed_with_key("k1", 1));
    apply_as_leader(&mut world, reseal(1, 2)).unwrap();
    assert_eq!(stored(&world), sealed_with_key("k2", 2));

    apply_as_leader(&mut world, Body::ForgetSealingKey).unwrap();
    assert!(world.cluster.wrapped_sealing_key().is_none());
    let late = create_secret("late", sealed_with_key("k1", 3));
    assert_eq!(world.apply_rejected(late), Rejection::SealedWithOldKey, "no controller could open it");
    world.apply_ok(create_secret("new", sealed_with_key("k2", 3)));
    let by_operator = world.apply_command(None, operator_actor(), Body::Reseal { values: Vec::new() }).result;
    assert!(matches!(by_operator, Err(Rejection::InternalCommand { .. })), "{by_operator:?}");
    let expect = Precondition::default();
    world.apply_ok(Body::DeleteSecret { project: Name::default_project(), name: name("new"), expect });
}
