//! Tokens of a provider that is simulated by these tests.

use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::json;

use super::*;

/// Time of all tests, in seconds since 1970.
pub(crate) const NOW: u64 = 1_800_000_000;

pub(crate) fn client() -> ClientRegistration {
    ClientRegistration { issuer: "https://login.example.com".into(), client_id: "berth".into() }
}

fn unix_seconds_to_time(seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}

/// A provider with one key.
pub(crate) struct Signer {
    key: EcdsaKeyPair,
    key_id: &'static str,
}

impl Signer {
    pub(crate) fn new(name: &'static str) -> Self {
        let (random, by) = (SystemRandom::new(), &ECDSA_P256_SHA256_FIXED_SIGNING);
        let bytes = EcdsaKeyPair::generate_pkcs8(by, &random).unwrap();
        Self { key: EcdsaKeyPair::from_pkcs8(by, bytes.as_ref(), &random).unwrap(), key_id: name }
    }

    pub(crate) fn keys(&self) -> KeySet {
        let (x, y) = self.key.public_key().as_ref()[1..].split_at(32);
        let [x, y] = [x, y].map(|number| URL_SAFE_NO_PAD.encode(number));
        let own = json!({ "kty": "EC", "crv": "P-256", "kid": self.key_id, "x": x, "y": y });
        let of_another_kind = json!({ "kty": "oct", "k": "AAAA", "kid": self.key_id });
        KeySet::from_json(json!({ "keys": [of_another_kind, own] }).to_string().as_bytes()).unwrap()
    }

    fn sign_token(&self, header: &Value, claims: &Value) -> String {
        let [header, claims] = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let message = format!("{header}.{claims}");
        let signature = self.key.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    /// A valid token that is issued now; `other` adds or replaces claims.
    pub(crate) fn token(&self, now: u64, other: &Value) -> String {
        let mut claims = json!({
            "iss": "https://login.example.com", "aud": "berth", "sub": "17", "iat": now, "exp": now + 600,
            "preferred_username": "bo",
        });
        for (name, value) in other.as_object().unwrap() {
            claims[name] = value.clone();
        }
        self.sign_token(&json!({ "alg": "ES256", "kid": self.key_id, "typ": "JWT" }), &claims)
    }
}

#[test]
fn claims_are_read_from_a_valid_token() {
    let signer = Signer::new("k1");
    let read = client()
        .verify_token(&signer.token(NOW, &json!({ "email": 7 })), &signer.keys(), unix_seconds_to_time(NOW))
        .unwrap();
    assert_eq!((read.claim("preferred_username"), read.claim("sub")), (Some("bo"), Some("17")));
    assert_eq!((read.claim("email"), read.claim("nickname")), (None, None), "a number, and a missing claim");
}

#[test]
fn issuer_audience_and_times_are_checked() {
    let signer = Signer::new("k1");
    let keys = signer.keys();
    for (other, expected) in [
        (json!({}), None),
        (json!({ "aud": ["berth"] }), None),
        (json!({ "aud": ["berth", "wiki"], "azp": "berth" }), None),
        (json!({ "iat": format!("{}.5", NOW - 1).parse::<f64>().unwrap() }), None),
        (json!({ "iat": NOW + 30 }), None),
        (json!({ "iat": NOW - 360 }), None),
        (json!({ "iss": "https://login.example.com/" }), Some(IdTokenError::WrongIssuer)),
        (json!({ "aud": "wiki" }), Some(IdTokenError::WrongAudience)),
        (json!({ "aud": [] }), Some(IdTokenError::WrongAudience)),
        (json!({ "aud": ["berth", "wiki"] }), Some(IdTokenError::WrongAudience)),
        (json!({ "azp": "wiki" }), Some(IdTokenError::WrongAudience)),
        (json!({ "iat": NOW - 900, "exp": NOW - 300 }), Some(IdTokenError::Expired)),
        (json!({ "iat": NOW - 900, "exp": NOW + 86_400 }), Some(IdTokenError::Expired)),
        (json!({ "iat": NOW + 300, "exp": NOW + 900 }), Some(IdTokenError::NotYetValid)),
        (json!({ "exp": null }), Some(IdTokenError::InvalidFormat)),
        (json!({ "iat": "now" }), Some(IdTokenError::InvalidFormat)),
    ] {
        let read = client().verify_token(&signer.token(NOW, &other), &keys, unix_seconds_to_time(NOW));
        assert_eq!(read.err(), expected, "{other}");
    }
}

#[test]
fn only_provider_signatures_are_accepted() {
    let (signer, other) = (Signer::new("k1"), Signer::new("k1"));
    let keys = signer.keys();
    let read = |token: &str| client().verify_token(token, &keys, unix_seconds_to_time(NOW)).err();
    let good = signer.token(NOW, &json!({}));
    assert_eq!(read(&good), None);
    assert_eq!(read(&other.token(NOW, &json!({}))), Some(IdTokenError::InvalidSignature));
    assert_eq!(read(&Signer::new("k2").token(NOW, &json!({}))), Some(IdTokenError::UnknownKey));

    let (message, signature) = good.rsplit_once('.').unwrap();
    let (header, claims) = message.split_once('.').unwrap();
    let altered = URL_SAFE_NO_PAD
        .encode(String::from_utf8(URL_SAFE_NO_PAD.decode(claims).unwrap()).unwrap().replace("\"bo\"", "\"ada\""));
    assert_eq!(read(&format!("{header}.{altered}.{signature}")), Some(IdTokenError::InvalidSignature));

    // Not signed at all, and signed with the public key as a shared secret.
    let unsigned = |header: Value| format!("{}.{claims}", URL_SAFE_NO_PAD.encode(header.to_string()));
    for alg in ["none", "None", "HS256", "RS1"] {
        let message = unsigned(json!({ "alg": alg, "kid": "k1" }));
        let secret = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, signer.key.public_key().as_ref());
        let tag = URL_SAFE_NO_PAD.encode(ring::hmac::sign(&secret, message.as_bytes()));
        assert_eq!(read(&format!("{message}.{tag}")), Some(IdTokenError::UnsupportedAlgorithm), "{alg}");
        assert_eq!(read(&format!("{message}.")), Some(IdTokenError::UnsupportedAlgorithm), "{alg}");
    }
    // An algorithm for another type of key.
    let message = unsigned(json!({ "alg": "RS256", "kid": "k1" }));
    assert_eq!(read(&format!("{message}.{signature}")), Some(IdTokenError::InvalidSignature));
}

#[test]
fn other_signed_tokens_are_rejected() {
    let signer = Signer::new("k1");
    let claims = json!({ "iss": "https://login.example.com", "aud": "berth", "iat": NOW, "exp": NOW + 600 });
    let read = |header: Value| {
        client().verify_token(&signer.sign_token(&header, &claims), &signer.keys(), unix_seconds_to_time(NOW)).err()
    };
    assert_eq!(read(json!({ "alg": "ES256" })), None, "the key need not be named");
    assert_eq!(read(json!({ "alg": "ES256", "typ": "at+jwt" })), Some(IdTokenError::InvalidFormat), "an access token");
    assert_eq!(read(json!({ "alg": "ES256", "crit": ["exp"], "exp": 1 })), Some(IdTokenError::InvalidFormat));
    for malformed in ["", "a.b", "a.b.c", "....", "é.é.é"] {
        assert_eq!(
            client().verify_token(malformed, &signer.keys(), unix_seconds_to_time(NOW)).err(),
            Some(IdTokenError::InvalidFormat),
            "{malformed:?}"
        );
    }
}

#[test]
fn token_without_key_id_reports_unknown_key() {
    let (old, new) = (Signer::new("k1"), Signer::new("k2"));
    let claims = json!({ "iss": "https://login.example.com", "aud": "berth", "iat": NOW, "exp": NOW + 600 });
    let token = new.sign_token(&json!({ "alg": "ES256" }), &claims);
    assert_eq!(
        client().verify_token(&token, &old.keys(), unix_seconds_to_time(NOW)).err(),
        Some(IdTokenError::UnknownKey)
    );
}

#[test]
fn rsa_tokens_made_with_openssl_are_accepted() {
    // Made with OpenSSL; the modulus has a leading zero, as some providers write it.
    #[derive(Deserialize)]
    struct Made {
        tokens: Vec<String>,
    }
    let text = include_bytes!("testdata/rsa.json");
    let (keys, Made { tokens }) = (KeySet::from_json(text).unwrap(), serde_json::from_slice(text).unwrap());
    for token in &tokens {
        assert_eq!(
            client().verify_token(token, &keys, unix_seconds_to_time(NOW)).unwrap().claim("preferred_username"),
            Some("bo")
        );
        let altered = token.replacen('.', ".e", 1);
        assert_eq!(
            client().verify_token(&altered, &keys, unix_seconds_to_time(NOW)).err(),
            Some(IdTokenError::InvalidSignature)
        );
    }
}
