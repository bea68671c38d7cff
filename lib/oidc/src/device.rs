//! Login from a command line: the device authorization grant (RFC 8628).
//!
//! The user opens a web address in any browser and authenticates there; meanwhile the provider is polled until it
//! issues an ID token. [`next`] decides on each answer without waiting, so that it can be tested.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use berth_http::Client;
use http::{StatusCode, Uri};
use serde::Deserialize;
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::ProviderError;
use crate::endpoint::{ClientCredentials, post};

/// Interval between two polls if the provider specifies none, and the increase each time that it asks for slower
/// polling.
const DEFAULT_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time to wait for the user, whatever the provider specifies.
const MAX_LOGIN_DURATION: Duration = Duration::from_hours(1);

/// Why a login failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The user or the provider denied the login.
    #[error("the login was denied at the identity provider")]
    Denied,
    /// The user did not complete the login in time.
    #[error("the login was not completed in time")]
    Expired,
    /// The provider reported another error.
    #[error("the identity provider issued no ID token: {0}")]
    Rejected(String),
}

/// A login that waits for the user.
#[derive(Debug)]
pub struct DeviceLogin {
    http_client: Client,
    token_endpoint: String,
    client: ClientCredentials,
    /// For PKCE, if the provider demands it.
    verifier: Option<String>,
    device_code: Zeroizing<String>,
    /// Web address where the user logs in.
    pub login_url: String,
    /// Code that the user enters or compares there.
    pub user_code: String,
    poll_interval: Duration,
    expires_at: Instant,
}

/// The provider's answer to a login request (RFC 8628, 3.2).
#[derive(Deserialize)]
struct DeviceAuthorization {
    device_code: String,
    user_code: String,
    verification_uri: Option<String>,
    /// The name that Google uses. Some providers send both.
    verification_url: Option<String>,
    /// Contains the code, so that the user need not type it.
    verification_uri_complete: Option<String>,
    expires_in: u64,
    interval: Option<u64>,
}

impl DeviceLogin {
    pub(crate) async fn start(
        http_client: Client,
        authorization_endpoint: &str,
        token_endpoint: String,
        client: ClientCredentials,
        scopes: &[String],
    ) -> Result<Self, ProviderError> {
        let unexpected =
            |reason: String| ProviderError::UnexpectedAnswer { address: authorization_endpoint.to_owned(), reason };
        let (scopes, mut verifier) = (scopes.join(" "), None);
        let (mut status, mut body) = post(&http_client, authorization_endpoint, &client, &[("scope", &scopes)]).await?;
        // RFC 8628 has no PKCE, so only a provider that refuses to begin without it gets it.
        if status == StatusCode::BAD_REQUEST
            && let Ok(random) = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new())
        {
            let challenge = crate::code::challenge(verifier.insert(URL_SAFE_NO_PAD.encode(random.expose())));
            let fields =
                [("scope", scopes.as_str()), ("code_challenge", &challenge), ("code_challenge_method", "S256")];
            (status, body) = post(&http_client, authorization_endpoint, &client, &fields).await?;
        }
        if status != StatusCode::OK {
            return Err(unexpected(error_text(status, &body)));
        }
        let started: DeviceAuthorization =
            serde_json::from_slice(&body).map_err(|error| unexpected(error.to_string()))?;
        let address = started
            .verification_uri_complete
            .or(started.verification_uri)
            .or(started.verification_url)
            .unwrap_or_default();
        // Both are shown on a terminal, which would interpret control characters.
        if address.parse::<Uri>().is_err() || started.user_code.contains(char::is_control) {
            return Err(unexpected("its login address or its code is invalid".to_owned()));
        }
        Ok(Self {
            http_client,
            token_endpoint,
            client,
            verifier,
            device_code: Zeroizing::new(started.device_code),
            login_url: address,
            user_code: started.user_code,
            poll_interval: started.interval.map_or(DEFAULT_POLL_INTERVAL, Duration::from_secs),
            expires_at: Instant::now() + Duration::from_secs(started.expires_in).min(MAX_LOGIN_DURATION),
        })
    }

    /// Polls the provider until the user has logged in, and returns the ID token.
    pub async fn wait_for_id_token(mut self) -> Result<Zeroizing<String>, LoginError> {
        let mut fields = vec![
            ("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
            ("device_code", self.device_code.as_str()),
        ];
        fields.extend(self.verifier.as_deref().map(|verifier| ("code_verifier", verifier)));
        while Instant::now() + self.poll_interval < self.expires_at {
            tokio::time::sleep(self.poll_interval).await;
            // If the provider is unreachable for a moment, it is polled again, less often.
            let Ok((status, body)) = post(&self.http_client, &self.token_endpoint, &self.client, &fields).await else {
                self.poll_interval *= 2;
                continue;
            };
            match parse_poll_response(status, &body)? {
                PollResult::Done(token) => return Ok(token),
                PollResult::Wait => {}
                PollResult::WaitLonger => self.poll_interval += DEFAULT_POLL_INTERVAL,
            }
        }
        Err(LoginError::Expired)
    }
}

/// What to do after an answer.
#[derive(PartialEq, Eq, Debug)]
enum PollResult {
    /// The login is complete.
    Done(Zeroizing<String>),
    Wait,
    /// The provider asks for slower polling, or has an internal error.
    WaitLonger,
}

/// The ID token in a final answer of the token endpoint.
pub(crate) fn read_token_response(status: StatusCode, body: &[u8]) -> Result<Zeroizing<String>, LoginError> {
    #[derive(Deserialize)]
    struct TokenResponse {
        id_token: Option<String>,
    }
    if status != StatusCode::OK {
        return Err(LoginError::Rejected(error_text(status, body)));
    }
    let given = serde_json::from_slice::<TokenResponse>(body).ok().and_then(|given| given.id_token);
    given.map(Zeroizing::new).ok_or_else(|| {
        LoginError::Rejected("its answer contains none; check that this client may request the scope openid".into())
    })
}

fn parse_poll_response(status: StatusCode, body: &[u8]) -> Result<PollResult, LoginError> {
    if status == StatusCode::OK {
        return read_token_response(status, body).map(PollResult::Done);
    }
    match parse_error_response(body).as_ref().map(|refusal| refusal.error.as_str()) {
        Some("authorization_pending") => Ok(PollResult::Wait),
        Some("slow_down") => Ok(PollResult::WaitLonger),
        Some("access_denied") => Err(LoginError::Denied),
        Some("expired_token") => Err(LoginError::Expired),
        _ if status.is_server_error() => Ok(PollResult::WaitLonger),
        _ => Err(LoginError::Rejected(error_text(status, body))),
    }
}

/// Error response of a provider (RFC 6749, 5.2).
#[derive(Deserialize)]
struct ErrorResponse {
    error: String,
    error_description: Option<String>,
}

fn parse_error_response(body: &[u8]) -> Option<ErrorResponse> {
    serde_json::from_slice(body).ok()
}

/// The error as a text for the user.
fn error_text(status: StatusCode, body: &[u8]) -> String {
    let text = match parse_error_response(body) {
        Some(ErrorResponse { error, error_description: Some(reason) }) => format!("{status}, {error}: {reason}"),
        Some(ErrorResponse { error, error_description: None }) => format!("{status}, {error}"),
        None => status.to_string(),
    };
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll_result(status: u16, body: &str) -> Result<PollResult, LoginError> {
        parse_poll_response(StatusCode::from_u16(status).unwrap(), body.as_bytes())
    }

    #[test]
    fn polling_continues_until_a_final_answer() {
        let error = |word: &str| poll_result(400, &format!("{{\"error\":{word:?}}}"));
        assert_eq!(error("authorization_pending"), Ok(PollResult::Wait));
        assert_eq!(error("slow_down"), Ok(PollResult::WaitLonger));
        assert_eq!(poll_result(503, "<html>"), Ok(PollResult::WaitLonger));
        assert_eq!(error("access_denied"), Err(LoginError::Denied));
        assert_eq!(error("expired_token"), Err(LoginError::Expired));
        assert_eq!(
            poll_result(200, r#"{"id_token":"a.b.c","x":1}"#),
            Ok(PollResult::Done(Zeroizing::new("a.b.c".into())))
        );
    }

    #[test]
    fn provider_error_is_shown_without_control_characters() {
        let body = r#"{"error":"invalid_client","error_description":"no \u001b[2J"}"#;
        assert_eq!(
            poll_result(401, body),
            Err(LoginError::Rejected("401 Unauthorized, invalid_client: no  [2J".into()))
        );
        assert!(matches!(poll_result(403, "no"), Err(LoginError::Rejected(_))));
        assert!(matches!(poll_result(200, "{}"), Err(LoginError::Rejected(reason)) if reason.contains("openid")));
    }

    /// Keycloak may demand PKCE. Google needs a secret, and has its own name for the address.
    #[tokio::test]
    async fn provider_gets_what_it_demands() {
        use berth_http::testing::{Server, respond};
        let server = Server::start(|request, stream| match String::from_utf8_lossy(&request.body) {
            form if form.contains("code_verifier") => respond(stream, 200, &[], br#"{"id_token": "t"}"#),
            form if form.contains("code_challenge_method=S256") => {
                let started = br#"{"device_code": "d", "user_code": "u", "verification_url": "https://a/b", "expires_in": 900, "interval": 0}"#;
                respond(stream, 200, &[], started);
            }
            _ => respond(stream, 400, &[], br#"{"error": "invalid_request"}"#),
        });
        let client = ClientCredentials { id: "berth".into(), secret: "s".to_owned().into(), uses_header: false };
        let login =
            DeviceLogin::start(Client::through(None, ""), &server.url, server.url.clone(), client, &[]).await.unwrap();
        assert_eq!(login.login_url, "https://a/b");
        assert_eq!(*login.wait_for_id_token().await.unwrap(), "t");
        let requests = server.requests();
        let field = |number: usize, name| {
            form_urlencoded::parse(&requests[number].body).find(|(key, _)| key == name).unwrap().1
        };
        assert_eq!(crate::code::challenge(&field(2, "code_verifier")), field(1, "code_challenge"));
        assert_eq!(field(2, "client_secret"), "s");
    }
}
