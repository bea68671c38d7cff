//! Fuzzes the messages between hosts and controllers in a session.
//!
//! The first byte of an input selects the sender. Messages of a host are also processed by a session of a controller,
//! because a compromised host can send anything about itself.

use berth_control::in_memory::TestController;
use berth_control::session::{self, HostSession, SessionAction};
use berth_control::{Leadership, handshake};
use berth_model::Term;
use berth_model::session::{Hello, SUPPORTED_PROTOCOLS, ToController, ToHost};
use berth_model::testing::NOW;
use berth_proto::v1;
use berth_state::HostFacts;
use berth_state::testing::host_facts;
use prost::Message;

use crate::messages;
use crate::test_controller::new_controller;

/// Maximum number of messages in an input.
const MOST: usize = 8;

pub(crate) fn take(bytes: &[u8]) {
    match bytes.split_first() {
        Some((0, words)) => host(words),
        Some((_, word)) => controller(word),
        None => {}
    }
}

/// A controller's message must not change when it is encoded and decoded again.
fn controller(word: &[u8]) {
    let Ok(Ok(word)) = v1::ToHost::decode(word).map(ToHost::try_from) else { return };
    let again = v1::ToHost::from(&word).encode_to_vec();
    assert_eq!(v1::ToHost::decode(&again[..]).map(ToHost::try_from), Ok(Ok(word)));
}

/// Opens a session for a known host, and processes its messages.
fn host(words: &[u8]) {
    let controller = new_controller();
    let mut session = enter(&controller, &hello());
    for word in messages(words).take(MOST) {
        let Ok(Ok(word)) = v1::ToController::decode(word).map(ToController::try_from) else { return };
        let again = v1::ToController::from(&word).encode_to_vec();
        assert_eq!(v1::ToController::decode(&again[..]).map(ToController::try_from), Ok(Ok(word.clone())));
        if let ToController::Hello(hello) = &word {
            session = enter(&controller, hello);
            continue;
        }
        let Some(session) = &mut session else { return };
        let bodies = match session.handle(word) {
            Ok(SessionAction::Propose { report_number: _, bodies }) => bodies,
            Ok(SessionAction::Reply(_)) => continue,
            Err(_) => return,
        };
        let batch = session::build_host_batch(session.name(), bodies, NOW);
        let answers = controller.log.commit(&batch).expect("a batch of a host is small enough");
        if answers.iter().any(|answer| answer.result.is_err()) {
            return;
        }
    }
}

/// The host's session, if its Hello is accepted.
fn enter(controller: &TestController, hello: &Hello) -> Option<HostSession> {
    let (lead, view): (Leadership, _) = (controller.control.leadership(), controller.control.applied_state());
    let proved = host_facts(1).name.to_string();
    let (session, _) = handshake::accept_hello(hello, &proved, &lead, view.info).ok()?.establish(&lead, &view).ok()?;
    Some(session)
}

/// The Hello of a known host.
fn hello() -> Hello {
    let HostFacts { uid, name, address, boot_id: boot } = host_facts(1);
    Hello {
        cluster: None,
        incarnation: berth_model::Incarnation(0),
        term: Term(0),
        protocol: SUPPORTED_PROTOCOLS,
        host: uid,
        name,
        address,
        boot,
        start: 1,
        version: "0.1.0".into(),
        machine_uuid: None,
    }
}
