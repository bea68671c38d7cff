//! Tests of the commands that could take the access of the last administrator.

use berth_model::Uid;
use berth_model::access::Grant;
use berth_model::testing::{NOW, name};
use berth_state::Precondition;
use berth_state::testing::{World, create_project_command};

use super::*;

fn operator(name: &str) -> Actor {
    Actor { role: ActorRole::Operator, name: name.into() }
}

fn admin_grant() -> Grant {
    Grant { role: name("cluster-admin"), project: None }
}

fn run(world: &mut World, actor: &str, body: Body) {
    world.apply_command(None, operator(actor), body).result.unwrap();
}

/// `ada` has created these administrators, herself first.
fn world_with(admins: &[&str]) -> World {
    world_at(1, admins)
}

fn world_at(version: u32, admins: &[&str]) -> World {
    let mut world = World::with_version(version);
    for (number, account) in (1..).zip(admins) {
        let (uid, grants) = (Uid::from_bits(number), [admin_grant()].into());
        run(&mut world, "ada", Body::CreateAccount { uid, name: name(account), labels: [].into(), grants });
    }
    world
}

fn revoke(account: &str) -> Body {
    Body::EndCertificates { subject: operator(account) }
}

/// Whether `caller` may revoke, delete and demote `ada`; the answer must be the same for all three.
fn may_remove_ada(world: &World, caller: &str, now: Timestamp) -> bool {
    let (name, expect, remove_grants) = (name("ada"), Precondition::default(), [admin_grant()].into());
    let demote = Body::UpdateAccount { name: name.clone(), add_grants: [].into(), remove_grants, expect };
    let codes = [revoke("ada"), Body::DeleteAccount { name, expect }, demote]
        .map(|body| check(&world.cluster, &operator(caller), body, now).err().map(|error| error.code));
    assert!(codes == [None; 3] || codes == [Some("BE-2056"); 3], "{codes:?}");
    codes[0].is_none()
}

#[test]
fn admin_leaves_only_if_another_has_shown_access() {
    let mut world = world_with(&["ada", "bo"]);
    assert!(!may_remove_ada(&world, "ada", NOW), "bo has never logged in");
    assert!(may_remove_ada(&world, "bo", NOW));
    run(&mut world, "bo", create_project_command("shop", []));
    let now = world.cluster.last_entry_time;
    assert!(may_remove_ada(&world, "ada", now));
    assert!(!may_remove_ada(&world, "ada", now.plus(RECENT)));
    run(&mut world, "bo", revoke("bo"));
    assert!(!may_remove_ada(&world, "ada", now), "bo was revoked since");
}

#[test]
fn operator_without_accounts_revokes_only_others() {
    let is_allowed = |account| check(&world_with(&[]).cluster, &operator("ada"), revoke(account), NOW).is_ok();
    assert_eq!(["ada", "bo"].map(is_allowed), [false, true]);
}

#[test]
fn only_admin_keeps_the_token_in_use() {
    let holder = TokenHolder { account: name("ada"), name: name("ci"), is_session: false };
    let is_allowed = |admins, token| check_token_deletion(&world_with(admins).cluster, &holder, token, NOW).is_ok();
    assert!(!is_allowed(&["ada"], "ci"));
    assert!(is_allowed(&["ada"], "other") && is_allowed(&["ada", "bo"], "ci"));
}

#[test]
fn root_invites_only_administrators() {
    for (admins, requested, expected) in [
        (&[][..], "", Some("admin")),
        (&[], "cy", Some("cy")),
        (&["ada"], "", Some("ada")),
        (&["ada"], "cy", None),
        (&["ada", "bo"], "", None),
        (&["ada", "bo"], "bo", Some("bo")),
    ] {
        assert_eq!(admin_to_invite(&world_with(admins).cluster, requested).ok().as_deref(), expected);
    }
}

#[test]
fn admins_cannot_lock_each_other_out_at_once() {
    let delete = Body::DeleteAccount { name: name("ada"), expect: Precondition::default() };
    for second in [revoke("ada"), delete] {
        let mut world = world_at(4, &["ada", "bo"]);
        run(&mut world, "ada", revoke("bo"));
        let answer = world.apply_command(None, operator("bo"), second.clone());
        assert_eq!(answer.result, Err(berth_state::Rejection::LastAdmin { name: "ada".into() }));
        // Only with a new certificate can bo change anything.
        run(&mut world, "bo", create_project_command("shop", []));
        run(&mut world, "bo", second);
    }
}
