//! Certificates and tokens.

use berth_model::access::Right;
use berth_model::credential::{FormerIssuer, Issuer, Sha256Hash, TokenPurpose};
use berth_model::host::Liveness;
use berth_model::testing::{MachineShape, name, operator_actor};
use berth_model::{Actor, ActorRole, Millis, Revision, Sealed};

use super::accounts::{create_account, grant, is_missing_right, operator_bo, rejection_for_bo, world_with_accounts};
use crate::cluster::Cluster;
use crate::command::{Body, Precondition};
use crate::outcome::{Outcome, Rejection};
use crate::testing::World;

const ANY_REVISION: Precondition = Precondition { revision: None };
const SECRET_HASH: Sha256Hash = [1; 32];

fn host_actor(object_name: &str) -> Actor {
    Actor { role: ActorRole::Host, name: object_name.into() }
}

fn create_token(world: &World, object_name: &str, purpose: TokenPurpose) -> Body {
    let (uid, expires_at) = (object_name.parse().unwrap(), world.now.plus(Millis::seconds(900)));
    Body::CreateToken { uid, name: name(object_name), secret_hash: SECRET_HASH, expires_at, purpose }
}

fn join_purpose(role: ActorRole, object_name: Option<&str>) -> TokenPurpose {
    TokenPurpose::Join { role, name: object_name.map(name), used_by: None }
}

/// Requests a certificate for this key.
fn request_certificate(world: &mut World, subject: &Actor, hash: Sha256Hash, key: u8) -> Result<Revision, String> {
    let body = Body::Join { token: name("t"), secret_hash: hash, public_key_hash: [key; 32] };
    let answer = world.apply_command(None, subject.clone(), body);
    match answer.result {
        Ok(_) => Ok(answer.revision),
        Err(Rejection::TokenRefused { reason }) => Err(reason),
        Err(other) => panic!("{other}"),
    }
}

/// Epoch from which on certificates of an identity are valid.
fn valid_from_epoch(cluster: &Cluster, subject: &Actor) -> Option<Revision> {
    let ended = &cluster.authority.as_ref()?.revoked;
    ended.iter().find(|ended| ended.who == *subject).map(|ended| ended.from)
}

#[test]
fn join_token_works_once_for_its_identity() {
    let mut world = World::new();
    let created = create_token(&world, "t", join_purpose(ActorRole::Host, Some("h1")));
    world.apply_ok(created.clone());
    assert!(matches!(world.apply_rejected(created), Rejection::NameTaken { .. }));
    let refused = |world: &mut World, subject: &Actor, hash, expected: &str| {
        let before = world.cluster.revision;
        let reason = request_certificate(world, subject, hash, 1).unwrap_err();
        assert!(reason.contains(expected), "{reason}");
        assert_eq!(world.cluster.revision, before, "{reason}");
    };
    refused(&mut world, &host_actor("h1"), [2; 32], "no token with this name and secret");
    refused(&mut world, &host_actor("h2"), SECRET_HASH, "created for \"h1\"");
    refused(&mut world, &Actor { role: ActorRole::Operator, ..host_actor("h1") }, SECRET_HASH, "created for \"h1\"");

    request_certificate(&mut world, &host_actor("h1"), SECRET_HASH, 1).unwrap();
    let epoch = |world: &World| world.cluster.tokens[&name("t")].meta.revision;
    let first = epoch(&world);
    world.apply_ok(create_token(&world, "other", join_purpose(ActorRole::Host, Some("h8"))));
    request_certificate(&mut world, &host_actor("h1"), SECRET_HASH, 1).unwrap();
    assert_eq!(epoch(&world), first, "a repeated request keeps the epoch");
    let reason = request_certificate(&mut world, &host_actor("h1"), SECRET_HASH, 2).unwrap_err();
    assert!(reason.contains("already used"), "{reason}");

    world.apply_ok(Body::DeleteToken { name: name("t"), expect: ANY_REVISION });
    refused(&mut world, &host_actor("h1"), SECRET_HASH, "no token with this name");
    world.apply_ok(create_token(&world, "t", join_purpose(ActorRole::Host, Some("h1"))));
    world.pass_time(Millis::seconds(900));
    refused(&mut world, &host_actor("h1"), SECRET_HASH, "is expired");
    // An expired token releases its name, and does not count for the limit.
    world.apply_ok(create_token(&world, "t", join_purpose(ActorRole::Host, None)));
    assert_eq!(world.cluster.tokens.len(), 1);
    // After its access was withdrawn, an identity cannot join again with an old token.
    request_certificate(&mut world, &host_actor("h1"), SECRET_HASH, 1).unwrap();
    world.apply_ok(Body::EndCertificates { subject: host_actor("h1") });
    refused(&mut world, &host_actor("h1"), SECRET_HASH, "no token with this name");
}

#[test]
fn token_for_several_hosts_works_once_for_each() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(2).inventory());
    let several = |count| TokenPurpose::JoinHosts { count, used_by: vec![[9; 32]] };
    for count in [0, 1001] {
        let refused = create_token(&world, "t", several(count));
        assert!(matches!(world.apply_rejected(refused), Rejection::LimitExceeded { .. }));
    }
    world.apply_ok(create_token(&world, "t", several(2)));
    let check = |world: &World, subject: &Actor| world.cluster.check_join(world.now, subject, &name("t"), &SECRET_HASH);
    check(&world, &host_actor("h2")).unwrap();
    let duplicate = request_certificate(&mut world, &host_actor("h1"), SECRET_HASH, 1).unwrap_err();
    assert!(duplicate.contains("there is already a host named \"h1\""), "{duplicate}");
    assert!(request_certificate(&mut world, &operator_bo(), SECRET_HASH, 1).is_err());
    for _ in 0..2 {
        request_certificate(&mut world, &host_actor("h2"), SECRET_HASH, 2).unwrap();
    }
    check(&world, &host_actor("h3")).unwrap();
    request_certificate(&mut world, &host_actor("h3"), SECRET_HASH, 3).unwrap();
    check(&world, &host_actor("h4")).unwrap_err();
    let full = request_certificate(&mut world, &host_actor("h4"), SECRET_HASH, 4).unwrap_err();
    assert!(full.contains("all 2 hosts for which it was created have joined"), "{full}");
    world.apply_ok(Body::EndCertificates { subject: host_actor("h2") });
    assert!(world.cluster.tokens.is_empty(), "a revoked host does not come back with it");
}

#[test]
fn named_join_token_revokes_older_certificates() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(2).inventory());
    world.apply_ok(create_token(&world, "t", join_purpose(ActorRole::Host, None)));
    let reason = request_certificate(&mut world, &host_actor("h1"), SECRET_HASH, 1).unwrap_err();
    assert!(reason.contains("there is already a host named \"h1\""), "{reason}");
    request_certificate(&mut world, &host_actor("h2"), SECRET_HASH, 1).unwrap();
    assert_eq!(
        (valid_from_epoch(&world.cluster, &host_actor("h1")), valid_from_epoch(&world.cluster, &host_actor("h2"))),
        (None, None)
    );

    world.apply_ok(Body::DeleteToken { name: name("t"), expect: ANY_REVISION });
    world.apply_ok(create_token(&world, "t", join_purpose(ActorRole::Host, Some("h1"))));
    let before = world.cluster.revision;
    let epoch = request_certificate(&mut world, &host_actor("h1"), SECRET_HASH, 1).unwrap();
    let from = valid_from_epoch(&world.cluster, &host_actor("h1")).unwrap();
    assert!(
        before < from && from <= epoch,
        "old certificates are revoked and the new one is valid: {before} {from} {epoch}"
    );
}

#[test]
fn removed_identity_loses_its_certificates() {
    let mut world = world_with_accounts([]);
    let uid = world.add_host(1, MachineShape::with_cores(2).inventory());
    world.set_liveness(uid, Liveness::Lost);
    world.apply_ok(Body::RemoveHost { host: uid, never_returns: true, expect: ANY_REVISION });
    assert!(valid_from_epoch(&world.cluster, &host_actor("h1")).is_some());

    let account_token = create_token(&world, "ci", TokenPurpose::Account { account: name("bo") });
    world.apply_ok(account_token);
    world.apply_ok(create_token(&world, "t", join_purpose(ActorRole::Operator, Some("bo"))));
    world.apply_ok(Body::DeleteAccount { name: name("bo"), expect: ANY_REVISION });
    assert!(valid_from_epoch(&world.cluster, &operator_bo()).is_some() && world.cluster.tokens.is_empty());
    let no_account = create_token(&world, "ci", TokenPurpose::Account { account: name("bo") });
    assert!(matches!(world.apply_rejected(no_account), Rejection::NotFound { .. }));

    let last = Rejection::LastAdmin { name: operator_actor().name };
    assert_eq!(
        world.apply_rejected(Body::EndCertificates { subject: operator_actor() }),
        last,
        "nobody could restore the access"
    );
    // The last revocation counts. Revocations that are older than any valid certificate are dropped.
    let end = |object_name: &str| Body::EndCertificates { subject: host_actor(object_name) };
    let first = valid_from_epoch(&world.cluster, &host_actor("h1"));
    world.apply_ok(end("h1"));
    assert!(valid_from_epoch(&world.cluster, &host_actor("h1")) > first);
    world.pass_time(Millis::seconds(5 * 366 * 24 * 3600));
    world.apply_ok(end("h2"));
    let authority = world.cluster.authority.clone().unwrap();
    assert_eq!(authority.revoked.len(), 1, "{authority:?}");
}

#[test]
fn token_for_stronger_account_is_denied() {
    let mut world = world_with_accounts([grant("viewer", Some("shop"))]);
    world.apply_ok(create_account("cy", [grant("admin", Some("shop"))]));
    let for_account = |object_name: &str| TokenPurpose::Account { account: name(object_name) };
    for (purpose, right) in [
        (for_account("cy"), Right::AccountUpdate),
        (join_purpose(ActorRole::Operator, Some("cy")), Right::AccountUpdate),
        (join_purpose(ActorRole::Operator, None), Right::AccountUpdate),
        (join_purpose(ActorRole::Host, None), Right::HostAdd),
        (join_purpose(ActorRole::Controller, Some("c4")), Right::ALL[0]),
    ] {
        let body = create_token(&world, "x", purpose);
        let refused = rejection_for_bo(&mut world, body);
        assert!(is_missing_right(&refused, right), "{refused}");
    }
    let of_any_name = create_token(&world, "x", join_purpose(ActorRole::Operator, None));
    assert!(matches!(world.apply_rejected(of_any_name), Rejection::TokenRefused { .. }));
    let own = create_token(&world, "own", for_account("bo"));
    world.apply_command(None, operator_bo(), own).result.unwrap();
    world.apply_command(None, operator_bo(), Body::EndCertificates { subject: operator_bo() }).result.unwrap();
    for subject in [host_actor("h1"), operator_actor(), Actor { role: ActorRole::Controller, ..host_actor("c1") }] {
        assert!(matches!(
            rejection_for_bo(&mut world, Body::EndCertificates { subject }),
            Rejection::PermissionDenied { .. }
        ));
    }
    // The right to create accounts permits tokens only for identities without further rights.
    world.apply_ok(Body::CreateRole {
        uid: "clerk".parse().unwrap(),
        name: name("clerk"),
        rights: [Right::AccountUpdate, Right::HostAdd, Right::ClusterUpdate].into(),
    });
    world.apply_ok(Body::UpdateAccount {
        name: name("bo"),
        add_grants: [grant("clerk", None)].into(),
        remove_grants: std::collections::BTreeSet::new(),
        expect: ANY_REVISION,
    });
    world.add_host(1, MachineShape::with_cores(2).inventory());
    for purpose in
        [for_account("cy"), join_purpose(ActorRole::Host, Some("h1")), join_purpose(ActorRole::Controller, Some("c4"))]
    {
        let body = create_token(&world, "x", purpose);
        assert!(matches!(rejection_for_bo(&mut world, body), Rejection::PermissionDenied { .. }));
    }
    assert!(matches!(
        rejection_for_bo(&mut world, Body::EndCertificates { subject: operator_actor() }),
        Rejection::PermissionDenied { .. }
    ));
    let later = create_token(&world, "x", join_purpose(ActorRole::Operator, Some("later")));
    assert!(
        matches!(rejection_for_bo(&mut world, later), Rejection::NotFound { .. }),
        "the token would be valid for a later account"
    );
    world.apply_ok(create_token(&world, "kept", for_account("cy")));
    world
        .apply_command(None, operator_bo(), Body::DeleteToken { name: name("kept"), expect: ANY_REVISION })
        .result
        .unwrap();
}

#[test]
fn first_authority_is_kept() {
    let mut world = World::new();
    let issuer = |text: &str| {
        let key = Sealed { key_id: "k1".into(), nonce: vec![1; 12], ciphertext: text.as_bytes().to_vec() };
        Body::KeepAuthority { issuer: Issuer { certificate: text.into(), key } }
    };
    let leader = Actor { role: ActorRole::Controller, name: "leader".into() };
    assert_eq!(world.apply_command(None, leader.clone(), issuer("first")).result, Ok(Outcome::Done));
    let revision = world.cluster.revision;
    world.apply_command(None, leader, issuer("second")).result.unwrap();
    assert_eq!(world.cluster.revision, revision);
    assert_eq!(world.cluster.authority.as_ref().unwrap().issuer.as_ref().unwrap().certificate, "first");
    world.apply_ok(Body::EndCertificates { subject: host_actor("h1") });
    let (project, object_name) = (name("default"), name("authority"));
    let key = crate::history::ObjectKey {
        kind: crate::history::ObjectKind::Authority,
        project: &project,
        name: &object_name,
    };
    let then = crate::history::object_at(&world.cluster, &key, revision).unwrap().unwrap();
    let crate::history::StoredObject::Authority(then) = then.object else { panic!("an authority") };
    assert!(then.revoked.is_empty() && then.issuer.unwrap().key.ciphertext.is_empty());
}

#[test]
fn authority_is_replaced_and_then_retired() {
    let mut world = World::new();
    let issuer = |text: &str| {
        let key = Sealed { key_id: "k1".into(), nonce: vec![1; 12], ciphertext: text.as_bytes().to_vec() };
        Issuer { certificate: text.into(), key }
    };
    let after = |before: &str, text: &str| {
        let former = FormerIssuer { certificate: before.into(), successor: "between ".into(), is_trusted: false };
        Body::ReplaceAuthority { issuer: issuer(text), former }
    };
    let stays = |rejection| assert!(matches!(rejection, Rejection::AuthorityUnchanged { .. }), "{rejection}");
    stays(world.apply_rejected(after("first ", "second ")));
    let leader = Actor { role: ActorRole::Controller, name: "leader".into() };
    world.apply_command(None, leader, Body::KeepAuthority { issuer: issuer("first ") }).result.unwrap();
    stays(world.apply_rejected(Body::RetireAuthority));
    let trusted = |world: &World| world.cluster.authority.as_ref().unwrap().trusted_certificates().unwrap();
    stays(world.apply_rejected(after("other ", "second ")));
    world.apply_ok(after("first ", "second "));
    assert_eq!(trusted(&world), "second first ");
    stays(world.apply_rejected(after("second ", "third ")));
    world.apply_ok(Body::RetireAuthority);
    assert_eq!(trusted(&world), "second ");
    assert_eq!(
        world.cluster.authority.as_ref().unwrap().cross_signed_chain(),
        "between first ",
        "old tokens contain only the first CA"
    );
    stays(world.apply_rejected(Body::RetireAuthority));
    world.apply_ok(after("second ", "third "));
    assert_eq!(trusted(&world), "third second ");
}
