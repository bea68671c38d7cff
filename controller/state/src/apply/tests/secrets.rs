//! Secrets of projects.

use std::collections::BTreeMap;

use berth_model::project::QuotaResource;
use berth_model::secret::Secret;
use berth_model::testing::{name, vm_uid};
use berth_model::{Bytes, Name, Sealed, Uid};

use crate::command::{Body, Precondition};
use crate::history;
use crate::outcome::Rejection;
use crate::testing::World;

const ANY_REVISION: Precondition = Precondition { revision: None };

fn secret_uid(number: u128) -> Uid {
    vm_uid(number).0
}

fn sealed_data(byte: u8) -> Sealed {
    Sealed { key_id: "k1".into(), nonce: vec![byte; 12], ciphertext: vec![byte; 20] }
}

pub(super) fn create_secret(number: u128, size: Bytes) -> Body {
    let (project, name) = (Name::default_project(), name(&format!("s{number}")));
    Body::CreateSecret { uid: secret_uid(number), project, name, labels: BTreeMap::new(), size, data: sealed_data(1) }
}

pub(super) fn update_secret(number: u128, sealed_for: u128, size: Bytes) -> Body {
    let (project, name) = (Name::default_project(), name(&format!("s{number}")));
    Body::UpdateSecret { uid: secret_uid(sealed_for), project, name, size, data: sealed_data(2), expect: ANY_REVISION }
}

#[test]
fn secret_update_must_match_its_uid() {
    let mut world = World::new();
    let project = Name::default_project();
    world.apply_ok(create_secret(1, Bytes(4)));
    let created = world.cluster.revision;
    assert!(matches!(world.apply_rejected(create_secret(1, Bytes(4))), Rejection::NameTaken { .. }));
    assert!(matches!(world.apply_rejected(update_secret(1, 9, Bytes(5))), Rejection::NotFound { .. }));
    world.apply_ok(update_secret(1, 1, Bytes(5)));
    assert_eq!(world.cluster.secret(&project, &name("s1")).unwrap().data, sealed_data(2));

    let key = history::ObjectKey { kind: history::ObjectKind::Secret, project: &project, name: &name("s1") };
    let Some(history::PastObject { object: history::StoredObject::Secret(then), .. }) =
        history::object_at(&world.cluster, &key, created).unwrap()
    else {
        panic!("the secret is not in the history")
    };
    assert_eq!((then.size, then.data.ciphertext.len(), then.data.nonce.len()), (Bytes(4), 0, 0));
    world.apply_ok(Body::DeleteSecret { project: project.clone(), name: name("s1"), expect: ANY_REVISION });
    assert!(matches!(world.apply_rejected(update_secret(1, 1, Bytes(5))), Rejection::NotFound { .. }));
    assert_eq!(world.cluster.usage(&project).amount_of(QuotaResource::Secrets), 0);
}

#[test]
fn total_secret_size_per_project_is_limited() {
    let mut world = World::new();
    let count = u128::from(Secret::MAX_IN_PROJECT.0 / Secret::MAX_SIZE.0);
    for number in 1..=count {
        world.apply_ok(create_secret(number, Secret::MAX_SIZE));
    }
    let refusal = world.apply_rejected(create_secret(99, Bytes(1)));
    assert!(matches!(refusal, Rejection::LimitExceeded { .. }), "{refusal}");
    assert_eq!(
        refusal.to_string(),
        "\"default\" would have 16778240 bytes of secrets, at most 16777216 are allowed",
        "small secrets count with their minimum size"
    );
    world.apply_ok(update_secret(1, 1, Secret::MAX_SIZE));
    world.apply_ok(update_secret(1, 1, Bytes(1)));
    world.apply_ok(create_secret(99, Bytes(1)));
}
