//! Authentication of callers: by the certificate of the connection, or by a token in the call.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use berth_control::Control;
use berth_control::credentials::TokenHolder;
use berth_pki::{AcceptedAny, AnonymousHandle, ClientCertificate, Identity, Role, Token};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;
use tonic::transport::server::Connected;
use tonic::{Request, Status};

use super::error;

/// A connection with the identity of its client, which is available to every call on it.
pub(super) struct Connection(pub(super) AcceptedAny);

/// The client of a call's connection: an identity, as proved by its certificate, or an anonymous client.
#[derive(Clone, Debug)]
pub(super) struct ConnectionInfo {
    pub(super) peer: Result<Identity, AnonymousHandle>,
    pub(super) certificate: Option<ClientCertificate>,
    pub(super) client_address: SocketAddr,
}

impl Connected for Connection {
    type ConnectInfo = ConnectionInfo;
    fn connect_info(&self) -> ConnectionInfo {
        ConnectionInfo {
            peer: self.0.peer.clone(),
            certificate: self.0.certificate.clone(),
            client_address: self.0.peer_addr,
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.io).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0.io).poll_write(cx, bytes)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.io).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.io).poll_shutdown(cx)
    }
}

/// Address and port from which a call comes.
pub(super) fn client_address<T>(request: &Request<T>) -> String {
    request.extensions().get::<ConnectionInfo>().map_or_default(|connection| connection.client_address.to_string())
}

/// The caller, for the services behind a [`RoleInterceptor`].
#[derive(Clone, Debug)]
pub(crate) struct AuthenticatedCaller {
    pub(crate) identity: Identity,
}

/// Identity to which the token of a call belongs, for layers outside of the [`RoleInterceptor`], which see only the response.
#[derive(Clone, Debug, Default)]
pub(super) struct TokenIdentity(pub(super) Arc<OnceLock<Identity>>);

/// The token in the headers of a call, if there is one.
pub(super) fn token_of(headers: &HeaderMap) -> Option<Token> {
    headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")?.parse().ok()
}

/// Marks a call whose response ends by itself when its token becomes invalid.
#[derive(Clone, Copy, Debug)]
pub(super) struct EndsWithToken;

/// Connections that were authorised by a token, by their IDs: they are closed when the token becomes invalid.
#[derive(Clone, Default)]
pub(super) struct TokenConnections(Arc<Mutex<HashMap<usize, TokenConnection>>>);

struct TokenConnection {
    handle: AnonymousHandle,
    /// By the hash of the secret.
    tokens: HashMap<[u8; 32], TokenUse>,
}

struct TokenUse {
    name: String,
    /// Whether all its calls end by themselves. Then the connection stays for other tokens: a browser keeps it for its next
    /// session, and a proxy shares it among users.
    ends_its_calls: bool,
}

/// How often tokens are checked for whether they are still valid.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(2);

impl TokenConnections {
    pub(super) fn record_token_use(&self, anonymous: &AnonymousHandle, token: &Token, call: Option<EndsWithToken>) {
        let mut connections = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let connection = connections
            .entry(anonymous.id())
            .or_insert_with(|| TokenConnection { handle: anonymous.clone(), tokens: HashMap::new() });
        let used = connection.tokens.entry(token.secret_hash());
        used.or_insert_with(|| TokenUse { name: token.name.clone(), ends_its_calls: true }).ends_its_calls &=
            call.is_some();
    }

    /// Closes connections whose token is no longer valid, until the program stops.
    pub(super) async fn close_revoked_connections(self, control: Control, shutdown: CancellationToken) {
        let mut interval = tokio::time::interval(TOKEN_CHECK_INTERVAL);
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                _ = interval.tick() => {}
            }
            let mut connections = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            connections.retain(|_, TokenConnection { handle, tokens }| {
                let mut must_close = false;
                tokens.retain(|hash, used| {
                    let is_good = control.token_holder(&used.name, hash).is_ok();
                    must_close |= !is_good && !used.ends_its_calls;
                    is_good
                });
                if must_close || tokens.is_empty() {
                    handle.close();
                    return false;
                }
                !handle.is_last_handle()
            });
        }
    }
}

/// Allows only callers with these roles to use a service; checked on every call.
#[derive(Clone)]
pub(super) struct RoleInterceptor {
    pub(super) cluster_handle: Control,
    pub(super) token_connections: TokenConnections,
    pub(super) roles: &'static [Role],
}

impl Interceptor for RoleInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let connection = request.extensions().get::<ConnectionInfo>().ok_or_else(error::no_certificate)?;
        let peer = match &connection.peer {
            Ok(identity) => AuthenticatedCaller { identity: identity.clone() },
            Err(anonymous) => {
                let (identity, token, holder) = authenticate_token(&self.cluster_handle, request.metadata())?;
                anonymous.authorise();
                self.token_connections.record_token_use(anonymous, &token, request.extensions().get().copied());
                if let Some(TokenIdentity(token_identity)) = request.extensions().get() {
                    let _ = token_identity.set(identity.clone());
                }
                request.extensions_mut().insert(holder);
                AuthenticatedCaller { identity }
            }
        };
        if !self.roles.contains(&peer.identity.role()) {
            return Err(error::role_not_allowed(&peer.identity, self.roles));
        }
        request.extensions_mut().insert(peer);
        Ok(request)
    }
}

/// The account to which the call's token belongs at present.
fn authenticate_token(control: &Control, metadata: &MetadataMap) -> Result<(Identity, Token, TokenHolder), Status> {
    let presented = metadata.get("authorization").ok_or_else(error::no_certificate)?;
    let text = presented.to_str().ok().and_then(|text| text.strip_prefix("Bearer "));
    let token: Token =
        text.ok_or_else(error::no_certificate)?.parse().map_err(|reason| error::invalid_token(&reason))?;
    let holder = control.token_holder(&token.name, &token.secret_hash()).map_err(error::status)?;
    let cluster = control.applied_state().info.map_or_default(|info| info.id.to_string());
    let identity =
        Identity::new(cluster, Role::Operator, holder.account.to_string()).map_err(|_| error::no_certificate())?;
    Ok((identity, token, holder))
}
