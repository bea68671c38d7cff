//! Links and sessions of the web console.

use berth_model::credential::{LoginProof, NewSession, TokenPurpose};
use berth_model::testing::name;
use berth_model::{Millis, Timestamp};

use super::accounts::{grant, operator_bo, rejection_for_bo, world_with_accounts};
use crate::apply::web_session::MAX_SESSIONS_PER_ACCOUNT;
use crate::command::{Body, Precondition};
use crate::outcome::Rejection;
use crate::testing::World;

fn world() -> World {
    world_with_accounts([grant("viewer", Some("shop"))])
}

fn create(token: &str, purpose: TokenPurpose, expires_at: Timestamp) -> Body {
    Body::CreateToken { uid: token.parse().unwrap(), name: name(token), secret_hash: [1; 32], expires_at, purpose }
}

fn link(world: &World, api_token: Option<&str>) -> Body {
    let purpose = TokenPurpose::LoginLink { account: name("bo"), api_token: api_token.map(name) };
    create("link", purpose, world.now.plus(Millis::seconds(300)))
}

/// Logs in with this token, or else by single sign-on.
fn open(world: &World, session: &str, token: Option<&str>) -> Body {
    let session = NewSession {
        uid: session.parse().unwrap(),
        name: name(session),
        secret_hash: [1; 32],
        expires_at: world.now.plus(Millis::seconds(3600)),
        proof: token
            .map_or(LoginProof::SingleSignOn, |token| LoginProof::Token { name: name(token), secret_hash: [1; 32] }),
        address: "192.0.2.1".into(),
        browser: String::new(),
        confirmation: None,
    };
    Body::OpenSession { session: Box::new(session) }
}

fn log_in(world: &mut World, session: &str, token: Option<&str>) {
    world.apply_command(None, operator_bo(), open(world, session, token)).result.unwrap();
}

fn is_refused(world: &mut World, token: &str) -> bool {
    let body = open(world, "refused", Some(token));
    matches!(rejection_for_bo(world, body), Rejection::TokenRefused { .. })
}

fn token_names(world: &World) -> Vec<&str> {
    world.cluster.tokens.keys().map(berth_model::Name::as_str).collect()
}

#[test]
fn link_opens_one_session_of_its_account() {
    let mut world = world();
    world.apply_ok(link(&world, None));
    let by_another = world.apply_rejected(open(&world, "stolen", Some("link")));
    assert!(matches!(by_another, Rejection::TokenRefused { .. }));
    log_in(&mut world, "one", Some("link"));
    // Its answer was lost.
    log_in(&mut world, "one", Some("link"));
    assert_eq!(token_names(&world), ["one"]);
    assert!(is_refused(&mut world, "link"));
    assert!(is_refused(&mut world, "one"), "a session opens no other");
}

#[test]
fn expired_link_opens_no_session() {
    let mut world = world();
    world.apply_ok(link(&world, None));
    world.pass_time(Millis::seconds(300));
    assert!(is_refused(&mut world, "link"));
}

#[test]
fn session_cannot_be_created_without_a_login() {
    let mut world = world();
    log_in(&mut world, "one", None);
    let body = create("two", world.cluster.tokens["one"].purpose.clone(), world.now.plus(Millis::seconds(1 << 30)));
    assert!(matches!(rejection_for_bo(&mut world, body), Rejection::TokenRefused { .. }));
}

#[test]
fn sessions_do_not_outlive_their_api_token() {
    let mut world = world();
    let expires_at = world.now.plus(Millis::seconds(60));
    world.apply_ok(create("ci", TokenPurpose::Account { account: name("bo") }, expires_at));
    world.apply_ok(link(&world, Some("ci")));
    log_in(&mut world, "by-link", Some("link"));
    log_in(&mut world, "by-token", Some("ci"));
    world.apply_ok(link(&world, Some("ci")));
    assert!(world.cluster.tokens.values().all(|token| token.expires_at == expires_at));
    log_in(&mut world, "other", None);
    world.apply_ok(Body::DeleteToken { name: name("ci"), expect: Precondition::default() });
    assert_eq!(token_names(&world), ["other"]);
}

#[test]
fn revocation_ends_sessions_and_links() {
    let deletion = Body::DeleteAccount { name: name("bo"), expect: Precondition::default() };
    for revocation in [Body::EndCertificates { subject: operator_bo() }, deletion] {
        let mut world = world();
        log_in(&mut world, "one", None);
        world.apply_ok(link(&world, None));
        world.apply_ok(open(&world, "admin", None));
        world.apply_ok(revocation);
        assert_eq!(token_names(&world), ["admin"]);
    }
}

#[test]
fn only_administrators_end_sessions_of_others() {
    let mut world = world();
    world.apply_ok(open(&world, "admin", None));
    log_in(&mut world, "own", None);
    let end = |session| Body::DeleteToken { name: name(session), expect: Precondition::default() };
    assert!(matches!(rejection_for_bo(&mut world, end("admin")), Rejection::PermissionDenied { .. }));
    world.apply_command(None, operator_bo(), end("own")).result.unwrap();
}

#[test]
fn login_beyond_the_limit_ends_the_oldest_session() {
    let mut world = world();
    world.apply_ok(open(&world, "admin", None));
    for number in (0..=MAX_SESSIONS_PER_ACCOUNT).rev() {
        log_in(&mut world, &format!("s{number}"), None);
    }
    let names = token_names(&world);
    assert_eq!(names.len(), MAX_SESSIONS_PER_ACCOUNT + 1);
    assert!(names.contains(&"admin") && !names.contains(&format!("s{MAX_SESSIONS_PER_ACCOUNT}").as_str()));
}
