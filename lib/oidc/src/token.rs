//! Verification of ID tokens (OpenID Connect Core 3.1.3.7).
//!
//! Time and keys are parameters, so nothing here needs a network. The signature is verified with ring, like those of
//! certificates; the usual libraries for such tokens would add a second cryptography provider.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use crate::key::{Algorithm, KeySet};

/// How long after its issue a token is accepted: the user has just logged in. A token that is found later, in a log or
/// on a disk, is useless. Entra ID dates its tokens back by five minutes.
const MAX_TOKEN_AGE: Duration = Duration::from_mins(10);
/// Accepted difference between the provider's clock and this one.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);

/// Why an ID token is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdTokenError {
    /// It is something else, perhaps an access token.
    #[error("it is not an ID token")]
    InvalidFormat,
    /// It is not signed, or with an algorithm that is not accepted.
    #[error("it is not signed with RS256, PS256, ES256, ES384 or EdDSA")]
    UnsupportedAlgorithm,
    /// The provider has no key of this name, or none of its keys made the signature.
    #[error("it was not signed with a current key of the identity provider")]
    UnknownKey,
    /// It was modified, or another party created it.
    #[error("its signature is invalid")]
    InvalidSignature,
    #[error("another identity provider issued it")]
    WrongIssuer,
    /// It was issued to another client.
    #[error("it was issued to another client, not to this cluster")]
    WrongAudience,
    /// It has expired, or was issued too long ago.
    #[error("it has expired: an ID token is accepted only for a few minutes after the login")]
    Expired,
    /// The issue time is in the future.
    #[error("it was issued in the future: check the clocks of the controller and the identity provider")]
    NotYetValid,
    #[error("it cannot be checked: {0}")]
    NoKeys(String),
}

/// The accepted issuer, and the client ID of this cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientRegistration {
    /// Issuer of the provider, as it appears in its tokens.
    pub issuer: String,
    /// ID under which this cluster is registered with the provider.
    pub client_id: String,
}

/// The claims of a verified token.
#[derive(Clone, PartialEq, Debug)]
pub struct IdToken(Map<String, Value>);

impl IdToken {
    /// The value of this claim, if it is a string.
    pub fn claim(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }

    /// The strings in this claim. Some providers send a single one without a list.
    pub fn list(&self, name: &str) -> Vec<String> {
        let listed = self.0.get(name).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
        listed.chain(self.claim(name)).map(String::from).collect()
    }

    /// Whether the provider says that the user has last shown a credential more than some minutes ago.
    pub fn is_from_earlier_login(&self) -> bool {
        let [issued, shown] = ["iat", "auth_time"].map(|name| self.0.get(name).and_then(Value::as_f64));
        issued.zip(shown).is_some_and(|(issued, shown)| issued - shown > MAX_TOKEN_AGE.as_secs_f64())
    }

    pub fn is_true(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|value| *value == true || *value == "true")
    }
}

#[derive(Deserialize)]
struct Header {
    alg: Value,
    kid: Option<String>,
    typ: Option<String>,
    /// Extensions that must be understood: none is defined for ID tokens.
    crit: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Several(Vec<String>),
}

/// The claims that every ID token must have. Times are numbers that may have a fraction.
#[derive(Deserialize)]
struct Claims {
    iss: String,
    aud: Audience,
    azp: Option<String>,
    exp: f64,
    iat: f64,
}

impl ClientRegistration {
    /// Verifies a token that the provider issued to this client within the last minutes.
    pub(crate) fn verify_token(&self, token: &str, keys: &KeySet, now: SystemTime) -> Result<IdToken, IdTokenError> {
        let (message, signature) = token.rsplit_once('.').ok_or(IdTokenError::InvalidFormat)?;
        let (header, claims) = message.split_once('.').ok_or(IdTokenError::InvalidFormat)?;
        let decoded = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| IdTokenError::InvalidFormat);
        let Header { alg, kid, typ, crit } =
            serde_json::from_slice(&decoded(header)?).map_err(|_| IdTokenError::InvalidFormat)?;
        // Access tokens of the same provider have another type.
        if crit.is_some() || typ.is_some_and(|typ| !typ.eq_ignore_ascii_case("JWT")) {
            return Err(IdTokenError::InvalidFormat);
        }
        let algorithm = Algorithm::deserialize(alg).map_err(|_| IdTokenError::UnsupportedAlgorithm)?;
        match keys.verify_signature(kid.as_deref(), algorithm, message.as_bytes(), &decoded(signature)?) {
            None => return Err(IdTokenError::UnknownKey),
            Some(false) => return Err(IdTokenError::InvalidSignature),
            Some(true) => {}
        }
        let claims = decoded(claims)?;
        self.check_claims(&serde_json::from_slice(&claims).map_err(|_| IdTokenError::InvalidFormat)?, now)?;
        Ok(IdToken(serde_json::from_slice(&claims).map_err(|_| IdTokenError::InvalidFormat)?))
    }

    fn check_claims(&self, Claims { iss, aud, azp, exp, iat }: &Claims, now: SystemTime) -> Result<(), IdTokenError> {
        if *iss != self.issuer {
            return Err(IdTokenError::WrongIssuer);
        }
        let (is_for_us, is_for_others) = match aud {
            Audience::One(one) => (*one == self.client_id, false),
            Audience::Several(all) => (all.contains(&self.client_id), all.iter().any(|one| *one != self.client_id)),
        };
        let is_for_this_client = azp.as_ref().map_or(!is_for_others, |party| *party == self.client_id);
        if !is_for_us || !is_for_this_client {
            return Err(IdTokenError::WrongAudience);
        }
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        let apart = MAX_CLOCK_SKEW.as_secs_f64();
        if *iat > now + apart {
            return Err(IdTokenError::NotYetValid);
        }
        // A NaN fails this comparison.
        let is_fresh = now < *exp + apart && now < *iat + MAX_TOKEN_AGE.as_secs_f64() + apart;
        if is_fresh { Ok(()) } else { Err(IdTokenError::Expired) }
    }
}

#[cfg(test)]
pub(crate) mod tests;
