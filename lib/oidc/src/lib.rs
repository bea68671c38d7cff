//! Authentication with an OpenID Connect identity provider.
//!
//! Two programs connect to a provider, independently of each other: the command line lets a user log in there and gets
//! an ID token ([`Provider::start_login`]), and a controller verifies the token with the provider's keys
//! ([`KeyCache`]).
//!
//! ```text
//!  berth ── device grant (RFC 8628) ──► provider ◄── reads keys now and then ── controller
//!    └───────────────────────────── ID token ─────────────────────────────────────▲
//! ```
//!
//! For the web console, the controller gets the ID token itself, for a code that the browser brings ([`BrowserLogin`]).
//!
//! All answers of a provider have a timeout and a maximum size, and plain HTTP is accepted only for a provider on this
//! machine.

mod code;
mod device;
mod endpoint;
mod key;
mod keys;
mod token;

use berth_http::Client;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde::Deserialize;

pub use code::BrowserLogin;
pub use device::{DeviceLogin, LoginError};
pub use key::KeySet;
pub use keys::{KeyCache, create_key_cache};
pub use token::{ClientRegistration, IdToken, IdTokenError};

/// Why a request to a provider failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProviderError {
    /// The address is invalid, or uses plain HTTP for another machine.
    #[error(
        "invalid address of an identity provider: {0:?}; use https://…, or http://… for a provider on this machine"
    )]
    InvalidAddress(String),
    /// There is no CA certificate to verify the provider with.
    #[error("no CA certificate to verify the identity provider with: {0}")]
    NoCaCertificates(String),
    #[error("the identity provider does not answer at {address}: {reason}")]
    NoAnswer { address: String, reason: String },
    /// The answer cannot be used.
    #[error("unexpected answer from the identity provider at {address}: {reason}")]
    UnexpectedAnswer { address: String, reason: String },
}

#[derive(Clone, Debug)]
pub struct Provider {
    issuer: String,
    http_client: Client,
}

/// The fields of the provider's metadata that are needed here (OpenID Connect Discovery).
#[derive(Deserialize, Debug)]
struct ProviderMetadata {
    issuer: String,
    token_endpoint: String,
    jwks_uri: String,
    authorization_endpoint: Option<String>,
    device_authorization_endpoint: Option<String>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

impl ProviderMetadata {
    /// The header is the default, but not all providers look at it for the command line.
    fn credentials(&self, id: &str, secret: &str, prefers_header: bool) -> endpoint::ClientCredentials {
        let supports = |method| self.token_endpoint_auth_methods_supported.iter().any(|own| own == method);
        let uses_header = !supports("client_secret_post") || prefers_header && supports("client_secret_basic");
        endpoint::ClientCredentials { id: id.into(), secret: secret.to_owned().into(), uses_header }
    }
}

impl Provider {
    /// A provider with this issuer, verified with these CA certificates (PEM) or else with those of this machine.
    pub fn new(issuer: &str, authorities: Option<&[u8]>) -> Result<Self, ProviderError> {
        endpoint::parse_address(issuer)?;
        if issuer.contains(['?', '#']) {
            return Err(ProviderError::InvalidAddress(issuer.to_owned()));
        }
        let certificates = match authorities {
            Some(pem) => CertificateDer::pem_slice_iter(pem)
                .collect::<Result<Vec<_>, _>>()
                .map_err(|error| ProviderError::NoCaCertificates(error.to_string()))?,
            None => berth_http::system_authorities(),
        };
        let Some(http_client) = Client::trusting(certificates, "the CA that is configured for the provider") else {
            let reason =
                "none was found; correct the CA that is configured for the provider, or install ca-certificates";
            return Err(ProviderError::NoCaCertificates(reason.to_owned()));
        };
        Ok(Self { issuer: issuer.to_owned(), http_client })
    }

    /// Starts a login. The result contains the web address for the user, and returns the ID token when the login is
    /// complete.
    pub async fn start_login(
        &self,
        client_id: &str,
        client_secret: &str,
        scopes: &[String],
    ) -> Result<DeviceLogin, ProviderError> {
        let metadata = self.fetch_metadata().await?;
        let client = metadata.credentials(client_id, client_secret, false);
        let ProviderMetadata { issuer, token_endpoint, device_authorization_endpoint, .. } = metadata;
        let endpoint = device_authorization_endpoint.ok_or_else(|| ProviderError::UnexpectedAnswer {
            address: issuer,
            reason: "it does not support login from a command line (device authorization grant)".to_owned(),
        })?;
        DeviceLogin::start(self.http_client.clone(), &endpoint, token_endpoint, client, scopes).await
    }

    /// The keys that currently sign the provider's ID tokens.
    pub async fn fetch_keys(&self) -> Result<KeySet, ProviderError> {
        let address = self.fetch_metadata().await?.jwks_uri;
        let keys = KeySet::from_json(&endpoint::get(&self.http_client, &address).await?);
        keys.map_err(|error| ProviderError::UnexpectedAnswer { address, reason: error.to_string() })
    }

    async fn fetch_metadata(&self) -> Result<ProviderMetadata, ProviderError> {
        let address = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let unexpected = |reason: String| ProviderError::UnexpectedAnswer { address: address.clone(), reason };
        let text = endpoint::get(&self.http_client, &address).await?;
        let metadata: ProviderMetadata =
            serde_json::from_slice(&text).map_err(|error| unexpected(error.to_string()))?;
        // Otherwise the keys of another issuer would be accepted for tokens of this one.
        if metadata.issuer != self.issuer {
            return Err(unexpected(format!(
                "it reports the issuer {:?}, but {:?} is configured",
                metadata.issuer, self.issuer
            )));
        }
        Ok(metadata)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_accepted_only_on_loopback() {
        let none = Some(&b""[..]);
        for good in ["http://127.0.0.1:4593/api/oidc", "http://localhost/x", "http://[::1]:8080"] {
            assert!(!matches!(Provider::new(good, none), Err(ProviderError::InvalidAddress(_))), "{good}");
        }
        for bad in
            ["", "login.example.com", "http://login.example.com", "http://10.0.0.1", "ftp://127.0.0.1", "https://a/?b"]
        {
            assert!(matches!(Provider::new(bad, none), Err(ProviderError::InvalidAddress(_))), "{bad}");
        }
    }
}
