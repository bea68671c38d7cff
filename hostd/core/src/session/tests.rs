use berth_model::Revision;
use berth_model::session::ProtocolRange;
use berth_model::{BootId, Incarnation, Term};

use super::*;
use crate::testing::{host, welcome};

fn boot_millis(millis: u64) -> BootTime {
    BootTime::from_millis(millis)
}

fn hello() -> Hello {
    Hello {
        cluster: None,
        incarnation: Incarnation(0),
        term: Term(0),
        protocol: ProtocolRange { oldest: 1, newest: 1 },
        host: host(),
        name: "h1".parse().unwrap(),
        address: "10.0.0.1:7443".into(),
        boot: BootId("b".into()),
        start: 1,
        version: "0.1.0".into(),
        machine_uuid: None,
    }
}

fn session() -> Session {
    Session::new(Options::new(vec!["c1".into(), "c2".into(), "c3".into()]), 0)
}

/// The address to which a connection is opened, if there is one.
fn connect_target(effects: &[Effect]) -> Option<(ConnectionId, &str)> {
    effects.iter().find_map(|effect| match effect {
        Effect::Connect { connection, address } => Some((*connection, address.as_str())),
        Effect::Send { .. } | Effect::Close { .. } | Effect::SessionFailed { .. } => None,
    })
}

fn tick(session: &mut Session, at: u64) -> Vec<Effect> {
    let mut effects = vec![];
    session.tick(boot_millis(at), 0, &mut effects);
    effects
}

fn receive_message(
    session: &mut Session,
    connection: ConnectionId,
    message: ToHost,
    at: u64,
) -> (Option<SessionEvent>, Vec<Effect>) {
    let mut effects = vec![];
    let event = session.handle_message(connection, message, boot_millis(at), 0, &mut effects);
    (event, effects)
}

/// A session that is open since `at`.
fn open_session(at: u64) -> (Session, ConnectionId) {
    let mut session = session();
    let connection = connect_target(&tick(&mut session, at)).map(|(connection, _)| connection).unwrap();
    session.handle_connected(connection, hello(), boot_millis(at), &mut vec![]);
    receive_message(&mut session, connection, ToHost::Welcome(welcome(1)), at);
    assert!(session.is_open());
    (session, connection)
}

fn heartbeat_ack(number: u64, may_start_for: u64) -> ToHost {
    ToHost::HeartbeatAck { number, may_start_for: Millis(may_start_for) }
}

#[test]
fn all_controllers_are_tried_before_backoff() {
    let mut session = session();
    let mut at = 0;
    for pause in [200, 400, 800] {
        let mut effects = tick(&mut session, at);
        for address in ["c1", "c2", "c3"] {
            let (connection, dialled_address) = connect_target(&effects).unwrap();
            assert_eq!(dialled_address, address);
            effects = vec![];
            session.handle_disconnected(connection, "refused", boot_millis(at), u64::MAX, &mut effects);
        }
        assert_eq!(connect_target(&effects), None);
        let until = session.next_tick_at().unwrap().as_millis();
        assert!((at + pause / 2..=at + pause).contains(&until), "{until} after {at}");
        at = until;
    }
}

#[test]
fn leader_gets_more_time_only_after_a_timeout() {
    let mut session = session();
    let answer = |session: &mut Session, message, at| {
        let connection = session.connection().unwrap();
        session.handle_connected(connection, hello(), boot_millis(at), &mut vec![]);
        let hello_deadline = session.next_tick_at().unwrap().as_millis();
        receive_message(session, connection, message, at);
        (hello_deadline, session.next_tick_at().unwrap().as_millis())
    };
    let redirect = || ToHost::Redirect { leader: Some("c9".into()) };
    tick(&mut session, 0);
    assert_eq!(answer(&mut session, redirect(), 0), (5000, 3000));
    tick(&mut session, 3000);
    assert_eq!(answer(&mut session, redirect(), 3000), (8000, 23_000));
    assert_eq!(tick(&mut session, 22_000), []);
    assert_eq!(answer(&mut session, ToHost::Welcome(welcome(1)), 22_000).0, 42_000);

    tick(&mut session, 22_000);
    let connection = session.connection().unwrap();
    receive_message(&mut session, connection, heartbeat_ack(1, 1000), 22_000);
    session.handle_disconnected(connection, "reset", boot_millis(22_000), 0, &mut vec![]);
    tick(&mut session, 30_000);
    assert_eq!(answer(&mut session, redirect(), 30_000), (35_000, 33_000));
}

#[test]
fn long_wait_after_two_slow_controllers_ends_when_the_leader_calls() {
    let mut session = session();
    for (at, deadline) in [(0, 3000), (3000, 6000), (6000, 26_000)] {
        tick(&mut session, at);
        assert_eq!(session.next_tick_at(), Some(boot_millis(deadline)));
    }
    let (hanging, mut effects) = (session.connection().unwrap(), vec![]);
    session.turn_to("c9:7440".into(), boot_millis(7000), &mut effects);
    assert!(effects.contains(&Effect::Close { connection: hanging }));
    assert_eq!(connect_target(&effects).unwrap().1, "c9:7440");
}

#[test]
fn redirects_are_limited() {
    let mut session = session();
    let mut effects = tick(&mut session, 0);
    for _ in 0..3 {
        let (connection, _) = connect_target(&effects).unwrap();
        session.handle_connected(connection, hello(), boot_millis(0), &mut vec![]);
        effects = receive_message(&mut session, connection, ToHost::Redirect { leader: Some("c9".into()) }, 0).1;
        assert_eq!(connect_target(&effects).map(|(_, address)| address), Some("c9"));
    }
    let (connection, _) = connect_target(&effects).unwrap();
    session.handle_connected(connection, hello(), boot_millis(0), &mut vec![]);
    let effects = receive_message(&mut session, connection, ToHost::Redirect { leader: Some("c9".into()) }, 0).1;
    assert_eq!(connect_target(&effects).map(|(_, address)| address), Some("c2"), "the next configured controller");
}

#[test]
fn lease_starts_when_heartbeat_was_sent() {
    let (mut session, connection) = open_session(1000);
    tick(&mut session, 1000);
    receive_message(&mut session, connection, heartbeat_ack(1, 500), 1400);
    assert_eq!(session.start_lease().expires_at, Some(boot_millis(1500)), "not 1900");
    assert_eq!(session.start_lease().expiry_if_valid(boot_millis(1499)), None, "the set was not received");
    session.confirm_desired_set();
    assert_eq!(session.start_lease().expiry_if_valid(boot_millis(1499)), Some(boot_millis(1500)));
    assert_eq!(session.start_lease().expiry_if_valid(boot_millis(1500)), None);
}

#[test]
fn stale_or_unknown_ack_does_not_extend_lease() {
    let (mut session, connection) = open_session(0);
    tick(&mut session, 0);
    tick(&mut session, 1000);
    receive_message(&mut session, connection, heartbeat_ack(2, 300), 1001);
    receive_message(&mut session, connection, heartbeat_ack(1, 9000), 1002);
    receive_message(&mut session, connection, heartbeat_ack(7, 9000), 1003);
    assert_eq!(session.start_lease().expires_at, Some(boot_millis(1300)));
}

#[test]
fn session_ends_after_three_missed_heartbeats() {
    let (mut session, connection) = open_session(0);
    for at in [0, 1000, 2000] {
        tick(&mut session, at);
        receive_message(&mut session, connection, heartbeat_ack(at / 1000 + 1, 5000), at);
    }
    for at in [3000, 4000, 4999] {
        tick(&mut session, at);
        assert!(session.is_open());
    }
    let effects = tick(&mut session, 5000);
    assert!(effects.contains(&Effect::Close { connection }));
    assert_eq!(session.start_lease(), StartLease::default(), "without a session there is no lease");
}

#[test]
fn closed_session_revokes_lease() {
    let (mut session, connection) = open_session(0);
    tick(&mut session, 0);
    receive_message(&mut session, connection, heartbeat_ack(1, 9000), 1);
    session.confirm_desired_set();
    session.handle_disconnected(connection, "reset", boot_millis(2), 0, &mut vec![]);
    assert_eq!(session.start_lease(), StartLease::default());
}

#[test]
fn unexpected_message_ends_session() {
    let delta = ToHost::DesiredDelta { revision: Revision(1), entries: vec![], forgotten: vec![] };
    for word in [delta, ToHost::Welcome(welcome(2))] {
        let (mut session, connection) = open_session(0);
        let (event, effects) = receive_message(&mut session, connection, word, 1);
        assert_eq!(event, None);
        assert!(effects.contains(&Effect::Close { connection }));
    }
    let mut session = session();
    let connection = connect_target(&tick(&mut session, 0)).map(|(connection, _)| connection).unwrap();
    session.handle_connected(connection, hello(), boot_millis(0), &mut vec![]);
    let set = ToHost::DesiredSet { revision: Revision(1), entries: vec![] };
    assert_eq!(receive_message(&mut session, connection, set, 1).0, None, "a desired set before the Welcome");
}

#[test]
fn message_of_earlier_connection_is_ignored() {
    let (mut session, earlier) = open_session(0);
    session.handle_disconnected(earlier, "reset", boot_millis(1), 0, &mut vec![]);
    let set = ToHost::DesiredSet { revision: Revision(1), entries: vec![] };
    assert_eq!(receive_message(&mut session, earlier, set, 2), (None, vec![]));
}

#[test]
fn rejected_session_backs_off() {
    let (mut session, connection) = open_session(0);
    let refuse = ToHost::Refuse { code: "BE-5007".into(), message: "another cluster".into() };
    let (_, effects) = receive_message(&mut session, connection, refuse, 0);
    assert_eq!(connect_target(&effects), None);
    assert!(session.next_tick_at().unwrap() >= boot_millis(5000));
}

#[test]
fn session_without_heartbeat_ack_increases_backoff() {
    let mut session = session();
    let mut at = 0;
    let mut round = |heartbeats: u64| {
        let (connection, _) = connect_target(&tick(&mut session, at)).unwrap();
        session.handle_connected(connection, hello(), boot_millis(at), &mut vec![]);
        receive_message(&mut session, connection, ToHost::Welcome(welcome(1)), at);
        for number in 1..=heartbeats {
            tick(&mut session, at);
            receive_message(&mut session, connection, heartbeat_ack(number, 1000), at);
        }
        let mut effects = vec![];
        session.handle_disconnected(connection, "reset", boot_millis(at), 0, &mut effects);
        assert_eq!(connect_target(&effects), None);
        let pause = session.next_tick_at().unwrap().as_millis() - at;
        at += pause;
        pause
    };
    let pauses: Vec<_> = (0..7).map(|_| round(0)).collect();
    assert_eq!(pauses, [600, 700, 900, 1300, 2100, 3000, 3000]);
    assert_eq!((round(1), round(0)), (500, 600), "an acknowledged heartbeat resets the backoff");
}

#[test]
fn reconnects_are_spread_over_two_seconds() {
    let reconnect_time = |entropy| {
        let (mut session, connection) = open_session(0);
        tick(&mut session, 0);
        receive_message(&mut session, connection, heartbeat_ack(1, 1000), 0);
        let mut effects = vec![];
        session.handle_disconnected(connection, "reset", boot_millis(1000), entropy, &mut effects);
        assert_eq!(connect_target(&effects), None);
        let at = session.next_tick_at().unwrap();
        assert!(connect_target(&tick(&mut session, at.as_millis())).is_some());
        at
    };
    let hosts: Vec<_> = (0..=2000).step_by(100).map(reconnect_time).collect();
    assert!(hosts.is_sorted_by(|one, next| next.since(*one) == Millis(100)), "{hosts:?}");
    assert_eq!((hosts[0], hosts[20]), (boot_millis(1500), boot_millis(3500)));
}

/// The addresses that are tried until the next delay if every connection fails.
fn tried_addresses(session: &mut Session, mut effects: Vec<Effect>, at: u64) -> Vec<String> {
    let mut addresses = vec![];
    while let Some((connection, address)) = connect_target(&effects) {
        addresses.push(address.to_owned());
        effects = vec![];
        session.handle_disconnected(connection, "refused", boot_millis(at), 0, &mut effects);
    }
    addresses
}

fn controllers_message(addresses: &[&str]) -> ToHost {
    ToHost::Controllers { addresses: addresses.iter().map(|address| (*address).to_owned()).collect() }
}

#[test]
fn learned_controllers_are_tried_before_configured_ones() {
    let (mut session, connection) = open_session(0);
    let event = receive_message(&mut session, connection, controllers_message(&["c3:1", "c4:1"]), 1).0;
    assert_eq!(event, Some(SessionEvent::Controllers(vec!["c3:1".into(), "c4:1".into()])));
    assert_eq!(
        receive_message(&mut session, connection, controllers_message(&["c3:1", "c4:1"]), 2).0,
        None,
        "the list has not changed"
    );
    assert!(session.is_open());
    receive_message(&mut session, connection, heartbeat_ack(1, 1), 2);
    session.handle_disconnected(connection, "reset", boot_millis(3), 0, &mut vec![]);
    let at = session.next_tick_at().unwrap().as_millis();
    let effects = tick(&mut session, at);
    let mut tried = tried_addresses(&mut session, effects, at);
    tried[..2].sort();
    assert_eq!(tried, ["c3:1", "c4:1", "c1", "c2", "c3"]);
    // After a restart, the daemon still knows them, and the random start selects which of them is first.
    let options = Options {
        learned_controllers: vec!["c3:1".into(), "c1".into()],
        ..Options::new(vec!["c1".into(), "c2".into()])
    };
    for (entropy, desired) in [(0, ["c3:1", "c1", "c2"]), (1, ["c1", "c3:1", "c2"])] {
        let mut session = Session::new(options.clone(), entropy);
        let effects = tick(&mut session, 0);
        assert_eq!(tried_addresses(&mut session, effects, 0), desired);
    }
}

#[test]
fn invalid_controller_addresses_are_ignored() {
    let (mut session, connection) = open_session(0);
    for nothing in [controllers_message(&[]), controllers_message(&["", "c1", ":1", "c1:0", "c1:70000"])] {
        assert_eq!(receive_message(&mut session, connection, nothing, 1).0, None);
    }
    let event = receive_message(&mut session, connection, controllers_message(&["c1", "[::1]:7440"]), 1).0;
    assert_eq!(event, Some(SessionEvent::Controllers(vec!["[::1]:7440".into()])));
    let many: Vec<String> = (1..100).map(|number| format!("c{number}:1")).collect();
    let Some(SessionEvent::Controllers(kept)) =
        receive_message(&mut session, connection, ToHost::Controllers { addresses: many }, 1).0
    else {
        panic!("a list")
    };
    assert_eq!(kept.len(), MAX_CONTROLLERS);
}

#[test]
fn controller_list_before_welcome_is_rejected() {
    let mut session = session();
    let connection = connect_target(&tick(&mut session, 0)).map(|(connection, _)| connection).unwrap();
    session.handle_connected(connection, hello(), boot_millis(0), &mut vec![]);
    let (event, effects) = receive_message(&mut session, connection, controllers_message(&["c9:1"]), 1);
    assert_eq!(event, None);
    assert!(!tried_addresses(&mut session, effects, 1).contains(&"c9:1".to_owned()));
}

#[test]
fn next_controller_is_tried_after_rejection() {
    let options = Options { learned_controllers: vec!["old:1".into()], ..Options::new(vec!["c1".into(), "c2".into()]) };
    let mut session = Session::new(options, 0);
    let mut tried = vec![];
    let mut at = 0;
    for _ in 0..4 {
        let (connection, address) =
            connect_target(&tick(&mut session, at)).map(|(id, to)| (id, to.to_owned())).unwrap();
        tried.push(address);
        session.handle_connected(connection, hello(), boot_millis(at), &mut vec![]);
        let refusal = ToHost::Refuse { code: "BE-5007".into(), message: "an older copy".into() };
        receive_message(&mut session, connection, refusal, at);
        at = session.next_tick_at().unwrap().as_millis();
    }
    assert_eq!(tried, ["old:1", "c1", "c2", "old:1"]);
}
