//! A provider's public keys, and the verification of signatures with them.
//!
//! The type of a key decides which algorithms are accepted, not the token. So a token cannot request that the public
//! key is used as a shared secret, or that no signature is checked.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde::Deserialize;

/// Accepted signature algorithms: those that providers use, without the ones that need a shared secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
pub(crate) enum Algorithm {
    /// RSA with SHA-256: the one that every provider supports.
    #[serde(rename = "RS256")]
    Rs256,
    #[serde(rename = "PS256")]
    Ps256,
    #[serde(rename = "ES256")]
    Es256,
    #[serde(rename = "ES384")]
    Es384,
    #[serde(rename = "EdDSA")]
    EdDsa,
}

/// A key in a JSON Web Key Set (RFC 7517).
#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

#[derive(Clone, Debug)]
enum KeyMaterial {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    P256(Vec<u8>),
    P384(Vec<u8>),
    Ed25519(Vec<u8>),
}

#[derive(Clone, Debug)]
struct Key {
    key_id: Option<String>,
    material: KeyMaterial,
}

/// The keys that verify a provider's ID tokens.
#[derive(Clone, Debug, Default)]
pub struct KeySet(Vec<Key>);

impl KeySet {
    /// Parses a JSON Web Key Set. Ignores keys of other types and for other purposes.
    ///
    /// # Errors
    /// When the text is not a key set.
    pub fn from_json(text: &[u8]) -> Result<Self, serde_json::Error> {
        #[derive(Deserialize)]
        struct JwkSet {
            keys: Vec<serde_json::Value>,
        }
        let JwkSet { keys } = serde_json::from_slice(text)?;
        Ok(Self(keys.into_iter().filter_map(|key| Key::from_jwk(serde_json::from_value(key).ok()?)).collect()))
    }

    /// Whether a key of the set made this signature. `None` if the set has no key of this name, or if no name is given
    /// and no key matches: then the provider may have a new key.
    pub(crate) fn verify_signature(
        &self,
        name: Option<&str>,
        algorithm: Algorithm,
        message: &[u8],
        signature: &[u8],
    ) -> Option<bool> {
        let mut fitting = self.0.iter().filter(|key| name.is_none() || key.key_id.as_deref() == name).peekable();
        fitting.peek()?;
        let is_signed = fitting.any(|key| key.material.verify(algorithm, message, signature));
        (is_signed || name.is_some()).then_some(is_signed)
    }
}

impl Key {
    fn from_jwk(written: Jwk) -> Option<Self> {
        let Jwk { kty, kid: name, purpose, crv, n, e, x, y } = written;
        if purpose.is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let number = |text: Option<String>| URL_SAFE_NO_PAD.decode(text?).ok();
        let point = |length| {
            Some([vec![4], pad_with_zeros(&number(x.clone())?, length)?, pad_with_zeros(&number(y)?, length)?].concat())
        };
        let numbers = match (kty.as_str(), crv.as_deref()) {
            ("RSA", _) => {
                let (n, e) = (without_leading_zeros(&number(n)?).to_vec(), without_leading_zeros(&number(e)?).to_vec());
                KeyMaterial::Rsa(RsaPublicKeyComponents { n, e })
            }
            ("EC", Some("P-256")) => KeyMaterial::P256(point(32)?),
            ("EC", Some("P-384")) => KeyMaterial::P384(point(48)?),
            ("OKP", Some("Ed25519")) => KeyMaterial::Ed25519(number(x)?),
            _ => return None,
        };
        Some(Self { key_id: name, material: numbers })
    }
}

impl KeyMaterial {
    fn verify(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        let plain = |by: &'static dyn VerificationAlgorithm, key: &[u8]| {
            UnparsedPublicKey::new(by, key).verify(message, signature).is_ok()
        };
        match (self, algorithm) {
            (Self::Rsa(key), Algorithm::Rs256) => {
                key.verify(&signature::RSA_PKCS1_2048_8192_SHA256, message, signature).is_ok()
            }
            (Self::Rsa(key), Algorithm::Ps256) => {
                key.verify(&signature::RSA_PSS_2048_8192_SHA256, message, signature).is_ok()
            }
            (Self::P256(key), Algorithm::Es256) => plain(&signature::ECDSA_P256_SHA256_FIXED, key),
            (Self::P384(key), Algorithm::Es384) => plain(&signature::ECDSA_P384_SHA384_FIXED, key),
            (Self::Ed25519(key), Algorithm::EdDsa) => plain(&signature::ED25519, key),
            (Self::Rsa(_) | Self::P256(_) | Self::P384(_) | Self::Ed25519(_), _) => false,
        }
    }
}

/// Removes leading zeros, which some providers write.
fn without_leading_zeros(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    &number[zeros..]
}

/// Pads the number with leading zeros to this length; `None` if it is longer.
fn pad_with_zeros(number: &[u8], length: usize) -> Option<Vec<u8>> {
    let number = without_leading_zeros(number);
    let zeros = length.checked_sub(number.len())?;
    Some([&vec![0; zeros][..], number].concat())
}
