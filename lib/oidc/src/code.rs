//! Login in a browser: the authorization code grant with PKCE (RFC 7636).
//!
//! State, nonce and verifier are derived from one secret that only the browser keeps. So any controller can complete a
//! login that another has begun, and a code is useless in any other browser.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::{digest, hmac};
use zeroize::Zeroizing;

use crate::device::{LoginError, read_token_response};
use crate::{IdToken, Provider, ProviderError, endpoint};

/// One attempt to log in.
pub struct BrowserLogin<'a> {
    pub client_id: &'a str,
    /// Where the provider sends the browser afterwards.
    pub redirect_uri: &'a str,
    /// At least 128 random bits.
    pub secret: &'a str,
}

impl std::fmt::Debug for BrowserLogin<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BrowserLogin({:?})", self.redirect_uri)
    }
}

impl BrowserLogin<'_> {
    fn derive(&self, purpose: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes());
        URL_SAFE_NO_PAD.encode(hmac::sign(&key, purpose.as_bytes()))
    }

    /// Whether the provider's redirect belongs to this attempt.
    pub fn has_state(&self, state: &str) -> bool {
        self.derive("state") == state
    }

    /// Whether the token was issued for this attempt.
    pub fn has_requested(&self, token: &IdToken) -> bool {
        token.claim("nonce") == Some(self.derive("nonce").as_str())
    }

    fn url(&self, authorization_endpoint: &str, scopes: &[String]) -> Result<String, ProviderError> {
        let mut url = endpoint::parse_address(authorization_endpoint)?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", self.client_id),
            ("redirect_uri", self.redirect_uri),
            ("scope", scopes.join(" ").as_str()),
            ("state", self.derive("state").as_str()),
            ("nonce", self.derive("nonce").as_str()),
            ("code_challenge", challenge(&self.derive("verifier")).as_str()),
            ("code_challenge_method", "S256"),
        ]);
        Ok(url.into())
    }
}

pub(crate) fn challenge(verifier: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, verifier.as_bytes()))
}

impl Provider {
    /// The address at which the user logs in.
    pub async fn login_url(&self, login: &BrowserLogin<'_>, scopes: &[String]) -> Result<String, ProviderError> {
        let metadata = self.fetch_metadata().await?;
        let endpoint = metadata.authorization_endpoint.ok_or_else(|| ProviderError::UnexpectedAnswer {
            address: metadata.issuer,
            reason: "it does not support login from a browser (authorization code grant)".to_owned(),
        })?;
        login.url(&endpoint, scopes)
    }

    /// Exchanges the code for an ID token, which is not verified yet. The inner error is the provider's refusal.
    pub async fn redeem_code(
        &self,
        login: &BrowserLogin<'_>,
        client_secret: &str,
        code: &str,
    ) -> Result<Result<Zeroizing<String>, LoginError>, ProviderError> {
        let (metadata, verifier) = (self.fetch_metadata().await?, login.derive("verifier"));
        let client = metadata.credentials(login.client_id, client_secret, true);
        let fields = [
            ("grant_type", "authorization_code"),
            ("redirect_uri", login.redirect_uri),
            ("code", code),
            ("code_verifier", verifier.as_str()),
        ];
        let (status, body) = endpoint::post(&self.http_client, &metadata.token_endpoint, &client, &fields).await?;
        Ok(read_token_response(status, &body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOGIN: BrowserLogin<'_> =
        BrowserLogin { client_id: "berth", redirect_uri: "https://c1:7440/login/callback", secret: "one" };

    #[test]
    fn url_binds_the_attempt_without_its_verifier() {
        let url = LOGIN.url("https://login.example.com/auth?tenant=a", &["openid".into(), "a&b".into()]).unwrap();
        let parsed = url::Url::parse(&url).unwrap();
        let value = |name: &str| parsed.query_pairs().find(|(key, _)| key == name).unwrap().1.into_owned();
        assert_eq!([value("tenant"), value("scope")], ["a", "openid a&b"]);
        assert!(LOGIN.has_state(&value("state")));
        assert!(!BrowserLogin { secret: "other", ..LOGIN }.has_state(&value("state")));
        assert_eq!(value("code_challenge"), challenge(&LOGIN.derive("verifier")));
        assert!(!url.contains(&LOGIN.derive("verifier")));
    }

    #[test]
    fn browser_is_sent_only_to_https() {
        assert!(LOGIN.url("javascript://example.com/alert", &[]).is_err());
    }
}
