//! Single sign-on: validates the ID tokens of the identity provider and reads the account name from them.
//!
//! A separate task reads the provider's keys, and only when somebody logs in. So nothing else is affected while the provider is
//! down.

use std::sync::Arc;

use berth_oidc::{BrowserLogin, ClientRegistration, IdToken, IdTokenError, KeyCache, Provider, ProviderError};
use berth_proto::v1;
use tokio::sync::Semaphore;

use crate::config::OidcConfig;

/// Anonymous clients cause requests to the provider, so only this many run at once.
const MAX_PROVIDER_REQUESTS: usize = 4;

/// The configured identity provider. Cheap enough to clone for each service.
#[derive(Clone, Debug)]
pub(crate) struct OidcLogin {
    client: ClientRegistration,
    account_claim: String,
    keys: KeyCache,
    provider: Provider,
    provider_requests: Arc<Semaphore>,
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
    #[error(transparent)]
    Provider(#[from] ProviderError),
    /// The provider did not accept the code of a browser.
    #[error(transparent)]
    CodeRejected(#[from] berth_oidc::LoginError),
    #[error("this login was not begun in this browser tab")]
    OtherAttempt,
}

impl OidcLogin {
    /// Starts the task that reads the provider's keys when they are needed. Must be called within a tokio runtime.
    pub(crate) fn start(login: &OidcConfig) -> anyhow::Result<Self> {
        let ca = login.read_ca_file()?;
        let provider = login.provider(&ca)?;
        let for_keys = provider.clone();
        let (keys, refresh) = berth_oidc::create_key_cache(move || {
            let provider = for_keys.clone();
            async move {
                provider.fetch_keys().await.inspect_err(|reason| {
                    tracing::warn!("cannot read the keys of the identity provider, so a login failed: {reason}");
                })
            }
        });
        berth_telemetry::tasks::spawn("keys of the identity provider", refresh);
        let OidcConfig { issuer, client_id, claim, scopes, ca: _ } = login.clone();
        let start_response = v1::LoginStartResponse { issuer, client_id, scopes, ca };
        Ok(Self {
            client: login.client(),
            account_claim: claim,
            keys,
            provider,
            provider_requests: Arc::new(Semaphore::new(MAX_PROVIDER_REQUESTS)),
            login_settings: start_response,
        })
    }

    /// Validates an ID token and returns the account name in it.
    pub(crate) async fn authenticate(&self, id_token: &str) -> Result<String, LoginError> {
        self.account_in(&self.keys.verify_token(&self.client, id_token).await?)
    }

    /// The address at which a browser logs in.
    pub(crate) async fn login_url(&self, secret: &str, redirect_uri: &str) -> Result<String, LoginError> {
        let login = BrowserLogin { client_id: &self.client.client_id, redirect_uri, secret };
        let _turn = self.provider_requests.acquire().await;
        Ok(self.provider.login_url(&login, &self.login_settings.scopes).await?)
    }

    /// Completes the login of a browser and returns its account name.
    pub(crate) async fn complete(
        &self,
        secret: &str,
        callback: &v1::SingleSignOnCallback,
    ) -> Result<String, LoginError> {
        let login = BrowserLogin { client_id: &self.client.client_id, redirect_uri: &callback.redirect_uri, secret };
        if !login.has_state(&callback.state) {
            return Err(LoginError::OtherAttempt);
        }
        let _turn = self.provider_requests.acquire().await;
        let id_token = self.provider.redeem_code(&login, &callback.code).await??;
        let claims = self.keys.verify_token(&self.client, &id_token).await?;
        if login.has_requested(&claims) { self.account_in(&claims) } else { Err(LoginError::OtherAttempt) }
    }

    fn account_in(&self, claims: &IdToken) -> Result<String, LoginError> {
        claims
            .claim(&self.account_claim)
            .map(str::to_owned)
            .ok_or_else(|| LoginError::MissingAccountClaim(self.account_claim.clone()))
    }
}
