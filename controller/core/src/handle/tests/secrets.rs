//! Replacing a secret by the data that it has.

use std::collections::BTreeMap;

use berth_model::access::{Grant, Right};
use berth_model::testing::name;
use berth_model::{Actor, ActorRole};
use berth_state::Body;
use berth_state::testing::World;

use crate::Caller;
use crate::admit::{self, CreateSecret, Target};
use crate::testing::{Member, ReversingSeal, caller_with_request_id, target};

/// The secret `key` has the data `a`. `ada` has all rights, and the other accounts have one each.
fn cluster() -> Member {
    let mut world = World::new();
    let secret = CreateSecret { name: "key".into(), data: b"a".to_vec(), ..CreateSecret::default() };
    world.apply_ok(admit::create_secret(&world.cluster, &secret, 7, &ReversingSeal).unwrap());
    let grants = [Grant { role: name("cluster-admin"), project: None }].into();
    world.apply_ok(Body::CreateAccount {
        uid: "ada".parse().unwrap(),
        name: name("ada"),
        labels: BTreeMap::new(),
        grants,
    });
    for (account, right) in [("replacer", Right::SecretUpdate), ("consumer", Right::SecretUse)] {
        let (uid, grants) = (account.parse().unwrap(), [Grant { role: name(account), project: None }].into());
        world.apply_ok(Body::CreateRole { uid, name: name(account), rights: [right].into() });
        world.apply_ok(Body::CreateAccount { uid, name: name(account), labels: BTreeMap::new(), grants });
    }
    Member::of(world)
}

fn caller(account: &str) -> Caller {
    Caller { actor: Actor { role: ActorRole::Operator, name: account.into() }, request: None }
}

async fn is_unchanged(member: &Member, caller: &Caller, target: &Target, data: &[u8]) -> Result<bool, &'static str> {
    let updated = member.cluster_handle.update_secret(caller, target, data).await;
    updated.map(|(_, is_unchanged)| is_unchanged).map_err(|error| error.code)
}

#[tokio::test(start_paused = true)]
async fn same_data_is_not_proposed() {
    let (member, ada) = (cluster(), caller("ada"));
    assert_eq!(is_unchanged(&member, &ada, &target("key"), b"a").await, Ok(true));
    assert!(member.proposed_command_names().is_empty());
    let outdated = Target { expected_revision: Some(9999), ..target("key") };
    is_unchanged(&member, &ada, &outdated, b"a").await.unwrap_err();
    let repeated = Caller { actor: ada.actor, ..caller_with_request_id(1, 1) };
    for _ in 0..2 {
        assert_eq!(is_unchanged(&member, &repeated, &target("key"), b"b").await, Ok(false));
    }
}

#[tokio::test(start_paused = true)]
async fn right_guess_shows_only_with_both_rights() {
    let member = cluster();
    assert_eq!(is_unchanged(&member, &caller("replacer"), &target("key"), b"a").await, Ok(false));
    assert_eq!(member.proposed_command_names(), ["UpdateSecret"]);
    is_unchanged(&member, &caller("consumer"), &target("key"), b"a").await.unwrap_err();
}
