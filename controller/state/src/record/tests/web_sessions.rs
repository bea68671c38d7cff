//! Bytes of links and sessions of the web console.

use berth_model::credential::{LoginProof, NewSession, TokenPurpose};
use berth_model::testing::{NOW, name, operator_actor};
use berth_model::{Millis, Uid};

use super::assert_golden;
use crate::history::StoredObject;
use crate::record::{decode_batch, encode_batch, read_snapshot, write_snapshot};
use crate::testing::World;
use crate::{Batch, Body, Command};

const GOLDEN: &str = include_str!("../golden/cluster-3-web-sessions.hex");

#[test]
fn web_session_golden_bytes() {
    let (uid, expires_at) = (Uid::from_bits(7), NOW.plus(Millis::seconds(300)));
    let purpose = TokenPurpose::LoginLink { account: name(&operator_actor().name), api_token: None };
    let open = |proof| {
        let (address, browser) = ("192.0.2.1".into(), "Firefox on Linux".into());
        let session = NewSession {
            uid,
            name: name("web"),
            secret_hash: [2; 32],
            expires_at,
            proof,
            address,
            browser,
            confirmation: None,
        };
        Body::OpenSession { session: Box::new(session) }
    };
    let (mut world, mut written) = (World::new(), Vec::new());
    for body in [
        Body::CreateToken { uid, name: name("link"), secret_hash: [1; 32], expires_at, purpose },
        open(LoginProof::Token { name: name("link"), secret_hash: [1; 32] }),
        open(LoginProof::SingleSignOn),
    ] {
        let label = body.name().to_owned();
        assert_eq!(body.required_cluster_version(), 3, "{label}");
        world.apply_ok(body.clone());
        let commands = vec![Command { request: None, actor: operator_actor(), body }];
        let batch = Batch { proposed_at: NOW, commands };
        let bytes = encode_batch(&batch).unwrap();
        assert_eq!(decode_batch(&bytes).unwrap(), batch);
        written.push((label, bytes));
    }
    let session = StoredObject::Token(Box::new(world.cluster.tokens["web"].as_ref().clone()));
    written.push(("session".to_owned(), session.encode()));
    assert_golden("cluster-3-web-sessions.hex", GOLDEN, &written);
    let mut snapshot = Vec::new();
    write_snapshot(&world.cluster, &mut snapshot).unwrap();
    assert_eq!(read_snapshot(&mut &snapshot[..]).unwrap(), world.cluster);
}
