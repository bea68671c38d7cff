//! Fuzzes what clients send to join or authenticate: tokens, certificate requests, certificates and tickets. The first
//! byte of an input selects one of them.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use berth_model::testing::NOW;
use berth_pki::{Authority, Identity, Role, Token, Trust, Validity, public_key_hash, ticket};
use berth_proto::convert::identity_from_wire;
use berth_proto::v1;
use prost::Message;

static AUTHORITY: LazyLock<(Authority, Trust)> = LazyLock::new(|| {
    let authority = Authority::generate("lab", validity()).expect("the system provides random bytes");
    let trust = Trust::from_pem("lab", authority.cert_pem().as_bytes()).expect("the CA's own certificate is valid");
    (authority, trust)
});

/// Fixed time of the tests.
fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(NOW.as_millis())
}

fn validity() -> Validity {
    Validity::for_days(now(), 1)
}

pub(crate) fn take(bytes: &[u8]) {
    let Some((kind, shown)) = bytes.split_first() else { return };
    match kind {
        0 => token(&String::from_utf8_lossy(shown)),
        1 => certify(shown),
        2 => certificate(shown),
        3 => _ = ticket::verify(shown, &AUTHORITY.1, NOW.as_millis()),
        _ => {
            let Ok(v1::JoinRequest { token: text, who, request, .. }) = v1::JoinRequest::decode(shown) else { return };
            token(&text);
            if let Ok(who) = identity_from_wire(who.unwrap_or_default(), "who") {
                let _ = Identity::new("lab", Role::Host, who.name);
            }
            certify(&request);
        }
    }
}

fn token(text: &str) {
    if let Ok(token) = text.parse::<Token>() {
        let again: Token = token.reveal().parse().expect("a displayed token can be parsed");
        assert!(again.secret_hash() == token.secret_hash() && again.pin == token.pin && again.name == token.name);
    }
}

/// Certificates are issued exactly for requests whose key can be hashed.
fn certify(request: &[u8]) {
    let is_valid = public_key_hash(request).is_ok();
    let identity = Identity::new("lab", Role::Host, "h1").expect("the names are valid");
    let issued = AUTHORITY.0.issue_for_request(request, &identity, &[], validity(), 1);
    assert_eq!(issued.is_ok(), is_valid);
}

fn certificate(der: &[u8]) {
    let shown = der.to_vec().into();
    let _ = Identity::from_certificate(&shown);
    assert!(AUTHORITY.1.verify_client(&[shown], now()).is_err(), "only certificates of the CA are valid");
}
