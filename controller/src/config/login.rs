//! Section `[login]` of the configuration: single sign-on with an identity provider.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use berth_model::login::SingleSignOn;
use serde::Deserialize;

/// Identity provider for single sign-on; the same on every controller. Without it, people need a token for their first
/// certificate.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcConfig {
    /// URL of the provider, exactly as in its ID tokens, such as `https://login.example.com/realms/staff`.
    pub issuer: String,
    /// Client ID of the cluster at the provider. The client must be public and may use the device authorization grant.
    pub client_id: String,
    /// Claim of the ID token that contains the account name. Users must not be able to change it themselves, or they could log
    /// in as anybody. Default `preferred_username`.
    #[serde(default = "default_username_claim")]
    pub claim: String,
    /// Scopes that are requested from the provider; `openid` is required. Default `openid` and `profile`.
    #[serde(default = "default_scopes")]
    pub scopes: Vec<String>,
    /// File with the CA certificates to trust for the provider, if its certificate is not from a public CA.
    pub ca: Option<PathBuf>,
}

fn default_username_claim() -> String {
    "preferred_username".to_owned()
}

fn default_scopes() -> Vec<String> {
    vec!["openid".to_owned(), "profile".to_owned()]
}

impl OidcConfig {
    pub(super) fn check(&self) -> anyhow::Result<()> {
        for (field, text) in [("client_id", &self.client_id), ("claim", &self.claim)] {
            ensure!(!text.is_empty(), "login.{field} is empty");
        }
        ensure!(
            self.scopes.iter().any(|scope| scope == "openid"),
            "login.scopes lacks \"openid\", without which the provider issues no ID token"
        );
        crate::oidc_login::provider_of(&self.to_settings()?).map(drop).context("login.issuer or login.ca is invalid")
    }

    /// Contents of the file `ca`; empty without one.
    fn read_ca_file(&self) -> anyhow::Result<String> {
        let Some(path) = &self.ca else { return Ok(String::new()) };
        Ok(String::from_utf8(berth_pki::read_certificates(path).context("cannot read login.ca")?)?)
    }

    pub(crate) fn to_settings(&self) -> anyhow::Result<SingleSignOn> {
        let (Self { issuer, client_id, claim, scopes, ca: _ }, ca) = (self.clone(), self.read_ca_file()?);
        Ok(SingleSignOn {
            issuer,
            client_id,
            scopes,
            claim,
            ca,
            uses_existing_accounts: true,
            ..SingleSignOn::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(text: &str) -> String {
        toml::from_str::<OidcConfig>(text).map_or_else(
            |error| error.to_string(),
            |login| login.check().map_or_else(|error| format!("{error:#}"), |()| String::new()),
        )
    }

    #[test]
    fn invalid_login_settings_are_rejected() {
        let good = "issuer = \"https://login.example.com\"\nclient_id = \"berth\"\n";
        let dir = tempfile::tempdir().unwrap();
        let (empty, ca) = (dir.path().join("empty.pem"), dir.path().join("ca.pem"));
        std::fs::write(&empty, "nothing\n").unwrap();
        let day = berth_pki::Validity::for_days(std::time::SystemTime::now(), 1);
        std::fs::write(&ca, berth_pki::Authority::generate("lab", day).unwrap().cert_pem()).unwrap();
        let with = |line: &str| problem(&format!("{good}{line}"));
        assert_eq!(with(&format!("ca = {ca:?}")), "");
        assert!(with("ca = \"/nonexistent\"").contains("/nonexistent"));
        assert!(with(&format!("ca = {empty:?}")).contains("cannot read login.ca"));
        assert!(with("scopes = [\"profile\"]").contains("openid"));
        assert!(with("claim = \"\"").contains("login.claim is empty"));
        assert!(with("client_secret = \"x\"").contains("client_secret"));
        assert!(problem(&good.replace("https", "http")).contains("login.issuer"));
        assert!(problem("client_id = \"berth\"").contains("issuer"));
    }
}
