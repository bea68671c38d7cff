//! Single sign-on: validates the ID tokens of the identity provider and reads the account name from them.
//!
//! A separate task reads the provider's keys, and only when somebody logs in. So nothing else is affected while the provider is
//! down.

use berth_oidc::{ClientRegistration, IdTokenError, KeyCache};
use berth_proto::v1;

use crate::config::OidcConfig;

/// The configured identity provider. Cheap enough to clone for each service.
#[derive(Clone, Debug)]
pub(crate) struct OidcLogin {
    client: ClientRegistration,
    account_claim: String,
    keys: KeyCache,
    /// Settings for clients that want to log in. They are sent to anonymous clients, and contain no secrets.
    pub(crate) login_settings: v1::LoginStartResponse,
}

/// Why a login was rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoginError {
    /// The ID token is invalid, or cannot be checked.
    #[error("the ID token was rejected: {0}")]
    TokenRejected(#[from] IdTokenError),
    /// The ID token lacks the claim with the account name.
    #[error(
        "the ID token has no claim {0:?} with an account name: the identity provider must add it, or the setting login.claim \
         of the controllers must name another one"
    )]
    MissingAccountClaim(String),
}

impl OidcLogin {
    /// Starts the task that reads the provider's keys when they are needed. Must be called within a tokio runtime.
    pub(crate) fn start(login: &OidcConfig) -> anyhow::Result<Self> {
        let ca = login.read_ca_file()?;
        let provider = login.provider(&ca)?;
        let (keys, refresh) = berth_oidc::create_key_cache(move || {
            let provider = provider.clone();
            async move {
                provider.fetch_keys().await.inspect_err(|reason| {
                    tracing::warn!("cannot read the keys of the identity provider, so a login failed: {reason}");
                })
            }
        });
        berth_telemetry::tasks::spawn("keys of the identity provider", refresh);
        let OidcConfig { issuer, client_id, claim, scopes, ca: _ } = login.clone();
        let start_response = v1::LoginStartResponse { issuer, client_id, scopes, ca };
        Ok(Self { client: login.client(), account_claim: claim, keys, login_settings: start_response })
    }

    /// Validates an ID token and returns the account name in it.
    pub(crate) async fn authenticate(&self, id_token: &str) -> Result<String, LoginError> {
        let claims = self.keys.verify_token(&self.client, id_token).await?;
        claims
            .claim(&self.account_claim)
            .map(str::to_owned)
            .ok_or_else(|| LoginError::MissingAccountClaim(self.account_claim.clone()))
    }
}
