//! Passkeys. They are discoverable, so a login names no account and tells nothing about one.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use webauthn_rs::prelude::{Passkey, PublicKeyCredential, Url, Uuid, Webauthn, WebauthnBuilder};

/// A key of RSA takes less than two.
const MAX_CREDENTIAL_BYTES: usize = 8 << 10;

/// What is needed to check an answer. It is no secret, but nobody may change it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Challenge {
    pub origin: String,
    state: Value,
}

fn site(origin: &str) -> Result<Webauthn, String> {
    let url =
        Url::parse(origin).ok().filter(|url| url.scheme() == "https" && url.origin().ascii_serialization() == origin);
    let url = url.filter(|_| origin.len() <= 300).ok_or("the origin is not of the form https://NAME:PORT")?;
    let name = url.domain().ok_or("passkeys need a DNS name; this page was opened by an IP address")?;
    WebauthnBuilder::new(name, &url).and_then(|site| site.rp_name("Berth").build()).map_err(text)
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn text(error: impl ToString) -> String {
    error.to_string()
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<T, String> {
    serde_json::from_str(json).map_err(text)
}

/// The ID of the passkey that has answered.
pub fn id_in(answer: &str) -> Option<Vec<u8>> {
    Some(parse::<PublicKeyCredential>(answer).ok()?.get_credential_id().to_vec())
}

impl Challenge {
    /// Also returns the options for the browser. `existing` are IDs, which a device would otherwise overwrite.
    pub fn to_create(origin: &str, uid: &str, account: &str, existing: Vec<Vec<u8>>) -> Result<(Self, String), String> {
        let user = Uuid::from_slice(&Sha256::digest(uid)[..16]).map_err(text)?;
        let (request, state) =
            site(origin)?.start_passkey_registration(user, account, account, Some(existing)).map_err(text)?;
        let mut options = json!(request.public_key);
        options["authenticatorSelection"]["residentKey"] = json!("required");
        options["authenticatorSelection"]["requireResidentKey"] = json!(true);
        Ok((Self { origin: origin.into(), state: json!(state) }, options.to_string()))
    }

    /// Returns the ID and the credential to store.
    pub fn check_creation(&self, answer: &str) -> Result<(Vec<u8>, String), String> {
        let state = parse(&self.state.to_string())?;
        let passkey = site(&self.origin)?.finish_passkey_registration(&parse(answer)?, &state).map_err(text)?;
        let credential = Some(json!(passkey).to_string()).filter(|credential| credential.len() <= MAX_CREDENTIAL_BYTES);
        Ok((passkey.cred_id().clone(), credential.ok_or("the passkey is too large")?))
    }

    /// Also returns the options for the browser.
    pub fn to_log_in(origin: &str) -> Result<(Self, String), String> {
        let (request, state) = site(origin)?.start_discoverable_authentication().map_err(text)?;
        Ok((Self { origin: origin.into(), state: json!(state) }, json!(request.public_key).to_string()))
    }

    /// Returns the credential with its new counter.
    pub fn check_login(&self, answer: &str, credential: &str) -> Result<String, String> {
        let (mut passkey, state): (Passkey, _) = (parse(credential)?, parse(&self.state.to_string())?);
        let result = site(&self.origin)?.finish_discoverable_authentication_v2(&parse(answer)?, state, &passkey);
        passkey.update_credential(&result.map_err(text)?);
        Ok(json!(passkey).to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_origin_with_a_name_has_passkeys() {
        assert!(
            Challenge::to_log_in("https://berth.example.com:7440").unwrap().1.contains(r#""rpId":"berth.example.com""#)
        );
        for origin in ["https://10.0.0.1:7440", "http://berth.example.com", "https://berth.example.com/login", ""] {
            assert!(Challenge::to_log_in(origin).is_err(), "{origin}");
        }
    }
}
