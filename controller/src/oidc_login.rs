//! Single sign-on: validates the ID tokens of the identity provider and reads the user from them.
//!
//! A separate task reads the provider's keys, and only when somebody logs in. So nothing else is affected while the provider is
//! down.

use std::sync::{Arc, Mutex, PoisonError};

use berth_control::Control;
use berth_control::single_sign_on::User;
use berth_model::login::SingleSignOn;
use berth_model::storage::SecretRef;
use berth_oidc::{BrowserLogin, ClientRegistration, IdToken, IdTokenError, KeyCache, Provider, ProviderError};
use berth_proto::v1;
use tokio::sync::Semaphore;

/// Anonymous clients cause requests to the provider, so only this many run at once.
const MAX_PROVIDER_REQUESTS: usize = 4;

/// Finds the identity provider: that of the cluster, or else that of the configuration. Cheap to clone.
#[derive(Clone)]
pub(crate) struct IdentityProviders {
    control: Control,
    configured: Option<Arc<SingleSignOn>>,
    /// With its keys.
    last_used: Arc<Mutex<Option<Arc<OidcLogin>>>>,
}

pub(crate) struct OidcLogin {
    pub(crate) settings: SingleSignOn,
    control: Control,
    keys: KeyCache,
    provider: Provider,
    provider_requests: Semaphore,
}

/// Why a login was rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoginError {
    /// The ID token is invalid, or cannot be checked.
    #[error("the ID token was rejected: {0}")]
    TokenRejected(#[from] IdTokenError),
    /// The ID token lacks the claim with the account name.
    #[error(
        "the ID token has no claim {0:?} with an account name: the identity provider must add it, or the setting claim \
         of the cluster must name another one"
    )]
    MissingAccountClaim(String),
    #[error(transparent)]
    Provider(#[from] ProviderError),
    /// The provider did not accept the code of a browser.
    #[error(transparent)]
    CodeRejected(#[from] berth_oidc::LoginError),
    #[error("this login was not begun in this browser tab")]
    OtherAttempt,
    #[error("the identity provider has not verified your address")]
    UnverifiedAddress,
    #[error("the identity provider has not asked for your credential again; log out there first")]
    EarlierLogin,
}

pub(crate) fn provider_of(settings: &SingleSignOn) -> Result<Provider, ProviderError> {
    Provider::new(&settings.issuer, (!settings.ca.is_empty()).then_some(settings.ca.as_bytes()))
}

impl IdentityProviders {
    pub(crate) fn new(control: Control, configured: Option<SingleSignOn>) -> Self {
        Self { control, configured: configured.map(Arc::new), last_used: Arc::default() }
    }

    pub(crate) fn has_one(&self) -> bool {
        self.configured.is_some() || self.control.applied_state().single_sign_on().is_some()
    }

    pub(crate) fn current(&self) -> Result<Option<Arc<OidcLogin>>, LoginError> {
        let view = self.control.applied_state();
        let Some(settings) = view.single_sign_on().or(self.configured.as_deref()) else { return Ok(None) };
        let mut last_used = self.last_used.lock().unwrap_or_else(PoisonError::into_inner);
        if last_used.as_ref().is_none_or(|login| login.settings != *settings) {
            *last_used = Some(Arc::new(OidcLogin::start(settings.clone(), self.control.clone())?));
        }
        Ok(last_used.clone())
    }
}

impl OidcLogin {
    /// Starts the task that reads the provider's keys when they are needed.
    fn start(settings: SingleSignOn, control: Control) -> Result<Self, ProviderError> {
        let provider = provider_of(&settings)?;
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
        Ok(Self { settings, control, keys, provider, provider_requests: Semaphore::new(MAX_PROVIDER_REQUESTS) })
    }

    /// Empty if it cannot be read; the provider then names the client as the cause.
    fn secret(&self, name: Option<&SecretRef>) -> String {
        let secret = self.control.secret_of_setting(&self.control.applied_state(), name);
        let secret = secret.inspect_err(|error| tracing::warn!(%error, "cannot read the secret for single sign-on"));
        secret.ok().flatten().map_or_default(|secret| berth_text::decode_lossy(&secret.0).trim().to_owned())
    }

    fn device_client_id(&self) -> &str {
        let SingleSignOn { client_id, device_client_id, .. } = &self.settings;
        if device_client_id.is_empty() { client_id } else { device_client_id }
    }

    /// Anonymous clients get them.
    pub(crate) fn settings_for_command_line(&self) -> v1::LoginStartResponse {
        let SingleSignOn { issuer, scopes, ca, device_client_secret, .. } = self.settings.clone();
        let (client_id, client_secret) =
            (self.device_client_id().to_owned(), self.secret(device_client_secret.as_ref()));
        v1::LoginStartResponse { issuer, client_id, scopes, ca, client_secret }
    }

    async fn verify(&self, client_id: &str, id_token: &str) -> Result<IdToken, IdTokenError> {
        let client = ClientRegistration { issuer: self.settings.issuer.clone(), client_id: client_id.to_owned() };
        self.keys.verify_token(&client, id_token).await
    }

    /// Validates the ID token of a command line.
    pub(crate) async fn authenticate(&self, id_token: &str) -> Result<User, LoginError> {
        self.user_in(&self.verify(self.device_client_id(), id_token).await?)
    }

    /// The address at which a browser logs in.
    pub(crate) async fn login_url(&self, secret: &str, redirect_uri: &str) -> Result<String, LoginError> {
        let login = BrowserLogin { client_id: &self.settings.client_id, redirect_uri, secret };
        let _turn = self.provider_requests.acquire().await;
        Ok(self.provider.login_url(&login, &self.settings.scopes).await?)
    }

    /// Completes the login of a browser.
    pub(crate) async fn complete(
        &self,
        secret: &str,
        callback: &v1::SingleSignOnCallback,
        confirms: bool,
    ) -> Result<User, LoginError> {
        let login = BrowserLogin { client_id: &self.settings.client_id, redirect_uri: &callback.redirect_uri, secret };
        if !login.has_state(&callback.state) {
            return Err(LoginError::OtherAttempt);
        }
        let _turn = self.provider_requests.acquire().await;
        let client_secret = self.secret(self.settings.client_secret.as_ref());
        let id_token = self.provider.redeem_code(&login, &client_secret, &callback.code).await??;
        let claims = self.verify(login.client_id, &id_token).await?;
        if confirms && claims.is_from_earlier_login() {
            return Err(LoginError::EarlierLogin);
        }
        if login.has_requested(&claims) { self.user_in(&claims) } else { Err(LoginError::OtherAttempt) }
    }

    fn user_in(&self, claims: &IdToken) -> Result<User, LoginError> {
        let SingleSignOn { issuer, claim, groups_claim, roles, .. } = &self.settings;
        let missing = |name: &str| LoginError::MissingAccountClaim(name.to_owned());
        let name = claims.claim(claim).ok_or_else(|| missing(claim))?.to_owned();
        if claim == "email" && name.contains('@') && !claims.is_true("email_verified") {
            return Err(LoginError::UnverifiedAddress);
        }
        let subject = claims.claim("sub").unwrap_or_default();
        if subject.is_empty() && !roles.is_empty() {
            return Err(missing("sub"));
        }
        Ok(User { subject: format!("{issuer} {subject}"), name, groups: claims.list(groups_claim) })
    }
}
