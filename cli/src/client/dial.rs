//! Connections to controllers: our own TLS, with a certificate or a token, and HTTP/2 by tonic.

use std::sync::Arc;
use std::time::Duration;

use berth_pki::{ConnectionProblem, Credentials, ExpectedPeer, Role, Token, pinned_client_config};
use hyper_util::rt::TokioIo;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tonic::{Request, Status};

/// Interval and timeout of probes on idle connections. They detect a dead controller while a watch or a console waits.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to a controller that adds the token to each call, if there is one.
pub(crate) type Channel = InterceptedService<tonic::transport::Channel, TokenInterceptor>;

/// Adds the token to each call, if there is one.
#[derive(Clone)]
pub(crate) struct TokenInterceptor(Option<MetadataValue<Ascii>>);

impl Interceptor for TokenInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(shown) = &self.0 {
            request.metadata_mut().insert("authorization", shown.clone());
        }
        Ok(request)
    }
}

/// How this client authenticates.
#[derive(Clone)]
pub(crate) enum Authentication {
    Certificate(Box<Credentials>),
    /// A token, which also contains the hash of the trusted authority.
    Token(Token),
}

#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) authentication: Authentication,
}

impl Dialer {
    pub(super) const fn new(proof: Authentication) -> Self {
        Self { authentication: proof }
    }

    /// Connects to a controller; fails after `at_most`.
    pub(super) async fn dial(&self, address: &str, timeout: Duration) -> Result<Channel, ConnectionProblem> {
        let (config, shown) = match &self.authentication {
            Authentication::Certificate(credentials) => {
                (credentials.client_config(ExpectedPeer::any(Role::Controller)), None)
            }
            Authentication::Token(token) => {
                let mut shown: MetadataValue<Ascii> =
                    format!("Bearer {}", *token.reveal()).parse().expect("a token is of plain characters");
                shown.set_sensitive(true);
                (pinned_client_config(token.pin), Some(shown))
            }
        };
        // The scheme has no effect: the connector below adds TLS.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| ConnectionProblem::Unreachable(format!("{address:?} is not a valid address: {error}")))?
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        let target = address.to_owned();
        let connector = tower::service_fn(move |_: tonic::codegen::http::Uri| {
            let (target, config) = (target.clone(), Arc::clone(&config));
            async move { berth_pki::connect(&target, config, timeout).await.map(TokioIo::new) }
        });
        let channel = endpoint.connect_with_connector(connector).await;
        channel.map(|channel| InterceptedService::new(channel, TokenInterceptor(shown))).map_err(|error| {
            berth_pki::find_connection_problem(&error).unwrap_or_else(|| ConnectionProblem::Io(error.to_string()))
        })
    }
}
