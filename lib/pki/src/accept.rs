//! Accepts connections: many handshakes run at once, each with a deadline, and none can block the others.
//!
//! The stream yields only connections whose peer is authenticated; [`accept_any`] also yields anonymous clients, which
//! presented no certificate. A failed handshake is logged at debug level, and a TLS alert tells the client the reason;
//! it never ends or blocks the stream. One address can use at most half of the slots, however many connections it
//! opens. Dropping the stream closes the listener and aborts running handshakes, but keeps the connections that it
//! already yielded: a [`TlsConnection`] ends together with its peer's certificate.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::coop::unconstrained;
use tokio::task::{AbortHandle, JoinSet};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{StartHandshake, TlsAcceptor};
use tokio_stream::Stream;
use tracing::Instrument;

use crate::browser::{BrowserCertificate, BrowserConfig, read_hello};
use crate::connection::{AnonymousHandle, AnonymousLimits, ClientCertificate, PeerCertificate, TlsConnection};
use crate::identity::Identity;
use crate::slots::{ConnectionSlots, SlotPermit};
use crate::trust::SharedTrust;
use crate::turns::{HandshakeTurns, is_closed_by_client};
use crate::validity::Validity;

/// TLS configuration of a server: the certificate that it presents and the clients that it accepts. Created by
/// [`crate::Credentials::acceptor_config`].
#[derive(Clone, Debug)]
pub struct AcceptorConfig {
    pub(crate) server_config: Arc<ServerConfig>,
    pub(crate) trust: SharedTrust,
    pub(crate) browsers: Option<BrowserConfig>,
}

impl AcceptorConfig {
    /// Also accepts HTTP/1.1, which monitoring systems use; client and server choose the version in the handshake.
    #[must_use]
    pub fn with_http1(mut self) -> Self {
        Arc::make_mut(&mut self.server_config).alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        self
    }

    /// Asks browsers for no certificate, and shows them `own` for the names that it has. They are anonymous clients with
    /// limits of their own, so only [`accept_any`] yields them.
    #[must_use]
    pub fn with_browsers(mut self, own: Option<BrowserCertificate>) -> Self {
        self.browsers = Some(BrowserConfig::new(Arc::clone(&self.server_config.cert_resolver), own));
        self
    }

    /// Also accepts a protocol that is not HTTP. [`TlsConnection::uses_protocol`] tells whether a client has chosen it.
    #[must_use]
    pub fn with_protocol(mut self, name: &str) -> Self {
        Arc::make_mut(&mut self.server_config).alpn_protocols.push(name.into());
        self
    }
}

/// Limits for peers that are not authenticated yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcceptLimits {
    /// Maximum duration of a handshake.
    pub handshake_timeout: Duration,
    /// Maximum number of concurrent handshakes; a multiple of this number of connections can wait for theirs. One
    /// address can use at most half of each, so that a machine which opens connections and sends nothing does not block
    /// others.
    pub max_handshakes: usize,
    /// Maximum number of anonymous clients that are not authorised yet, a quarter of them from one address. Further
    /// ones wait for as long as a handshake may take.
    pub max_anonymous: usize,
    /// How long an anonymous client may stay without being authorised.
    pub anonymous_timeout: Duration,
}

impl Default for AcceptLimits {
    /// A handshake may take 5 seconds, enough for a loaded machine and three round trips around the world. There can be
    /// 256 at once, so that all hosts of a cluster may reconnect in the same second while the memory for
    /// unauthenticated peers stays below a few megabytes. 16 anonymous clients may stay for 5 seconds each, enough to
    /// join a cluster.
    fn default() -> Self {
        let timeout = Duration::from_secs(5);
        Self { handshake_timeout: timeout, max_handshakes: 256, max_anonymous: 16, anonymous_timeout: timeout }
    }
}

/// Maximum number of connections for each handshake slot: those in a handshake and those that wait for one. Further
/// ones are closed. By default, all hosts of the largest cluster can wait.
const MAX_CONNECTIONS_PER_SLOT: usize = 32;

/// For each handshake slot, so many connections are accepted before other tasks run. With the runtime's own limit, a
/// busy server would leave them in the kernel's queue for seconds, and then take them for new ones.
const ACCEPTS_PER_SLOT: usize = 4;

/// Bytes that an anonymous client may send; a certificate request takes about one kilobyte.
const MAX_ANONYMOUS_BYTES: usize = 64 << 10;

/// Browsers that are not authorised yet have slots of their own, so that they keep no host from joining. One loads a
/// page over a slow link before it shows a token, and may send a whole part of an upload along with it.
const MAX_BROWSERS: usize = 128;
const BROWSER_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_BROWSER_BYTES: usize = 2 << 20;

/// How many accepted connections can wait for the server, which takes them at once unless it is overloaded.
const ACCEPTED_QUEUE_LENGTH: usize = 16;

/// How long, and for how many bytes, the server still reads from a rejected client, so that the client can read the
/// alert: closing a socket with unread data would reset the connection and discard the alert.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
const LINGER_BYTES: u64 = 64 * 1024;

/// Pause after the system could not accept a connection, for example without free file descriptors, so that the loop
/// does not spin.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A connection whose peer is authenticated. Reads and writes go through TLS.
///
/// For a server library that requires its own trait on connections, wrap this in a newtype that forwards the polling
/// methods and gives the library the `peer`.
#[derive(Debug)]
pub struct Accepted {
    pub io: TlsConnection,
    /// Identity in the peer's certificate.
    pub peer: Identity,
    pub validity: Validity,
    pub peer_addr: SocketAddr,
}

impl AsyncRead for Accepted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// A connection whose peer may have presented no certificate.
#[derive(Debug)]
pub struct AcceptedAny {
    pub io: TlsConnection,
    /// Identity in the peer's certificate, or the handle of an anonymous client.
    pub peer: Result<Identity, AnonymousHandle>,
    /// None for an anonymous client.
    pub certificate: Option<ClientCertificate>,
    pub peer_addr: SocketAddr,
}

/// The stream of connections from [`accept`] and [`accept_any`]. It never ends and yields no errors; the item is a
/// `Result` because servers expect a stream of results.
#[derive(Debug)]
pub struct Incoming<T = Accepted> {
    connections: mpsc::Receiver<T>,
    accept_task: AbortHandle,
}

impl<T> Stream for Incoming<T> {
    type Item = io::Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.connections.poll_recv(cx).map(|accepted| accepted.map(Ok))
    }
}

impl<T> Drop for Incoming<T> {
    fn drop(&mut self) {
        self.accept_task.abort();
    }
}

/// Accepts connections from `listener`, and rejects clients without a certificate in the handshake.
///
/// Must be called within a tokio runtime: it spawns a task, so that handshakes continue while the server is busy.
pub fn accept(listener: TcpListener, acceptor: AcceptorConfig, limits: AcceptLimits) -> Incoming {
    spawn_acceptor(listener, acceptor, limits, |AcceptedAny { io, peer, peer_addr, certificate }| {
        let (peer, certificate) = peer.ok().zip(certificate).ok_or_else(|| "no client certificate".to_owned())?;
        Ok(Accepted { io, peer, validity: certificate.validity, peer_addr })
    })
}

/// Like [`accept`], but with [`crate::Credentials::acceptor_config_with_anonymous`] it also yields clients without a
/// certificate. Their time and data are limited until the server authorises them (see [`AnonymousHandle`]). Clients
/// with an invalid certificate are still rejected.
pub fn accept_any(listener: TcpListener, acceptor: AcceptorConfig, limits: AcceptLimits) -> Incoming<AcceptedAny> {
    spawn_acceptor(listener, acceptor, limits, Ok)
}

/// Converts a connection to the item of the stream, or returns the reason to reject it.
type Convert<T> = fn(AcceptedAny) -> Result<T, String>;

fn spawn_acceptor<T: Send + 'static>(
    listener: TcpListener,
    acceptor: AcceptorConfig,
    limits: AcceptLimits,
    shape: Convert<T>,
) -> Incoming<T> {
    let (sender, ready) = mpsc::channel(ACCEPTED_QUEUE_LENGTH);
    let acceptor = tokio::spawn(accept_connections(listener, acceptor, limits, shape, sender)).abort_handle();
    Incoming { connections: ready, accept_task: acceptor }
}

async fn accept_connections<T: Send + 'static>(
    listener: TcpListener,
    acceptor: AcceptorConfig,
    limits: AcceptLimits,
    shape: Convert<T>,
    ready: mpsc::Sender<T>,
) {
    let turns = Arc::new(HandshakeTurns::new(limits.max_handshakes));
    let queue = ConnectionSlots::new(
        limits.max_handshakes * MAX_CONNECTIONS_PER_SLOT,
        limits.max_handshakes * MAX_CONNECTIONS_PER_SLOT / 2,
    );
    let anonymous_slots = Arc::new(AnonymousSlots::new(limits));
    let mut handshakes = JoinSet::new();
    for number in (0..limits.max_handshakes.max(1) * ACCEPTS_PER_SLOT).cycle() {
        if number == 0 {
            tokio::task::yield_now().await;
        }
        let (tcp, peer_addr) = match unconstrained(listener.accept()).await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let Some(queued) = queue.try_acquire(peer_addr.ip()) else {
            tracing::debug!(peer.addr = %peer_addr, "connection closed: too many connections are waiting for their handshakes");
            continue;
        };
        // Removes finished tasks from the set; they stay there until the next connection.
        while let Some(ended) = handshakes.try_join_next() {
            if let Err(error) = ended {
                tracing::error!(%error, "handshake task failed");
            }
        }
        let (acceptor, turns, anonymous_slots, ready) =
            (acceptor.clone(), turns.clone(), anonymous_slots.clone(), ready.clone());
        // The span also covers what the verifier of client certificates logs.
        let span = tracing::debug_span!("handshake", peer.addr = %peer_addr);
        let handshake = async move {
            let Some(slot) = turns.wait(peer_addr.ip(), || is_closed_by_client(&tcp)).await else {
                tracing::debug!("the client left before its handshake");
                return;
            };
            // Boxed, so that a waiting connection takes little memory.
            match Box::pin(handshake(tcp, peer_addr, acceptor, anonymous_slots, limits)).await {
                Ok(anonymous) => match shape(anonymous) {
                    // The slot is held until the server takes the connection, so an overloaded server accepts no more.
                    Ok(accepted) => drop(ready.send(accepted).await),
                    Err(reason) => tracing::debug!(reason, "handshake failed"),
                },
                Err(failure) => {
                    tracing::debug!(reason = %failure.reason, "handshake failed");
                    if let Some(tcp) = failure.tcp {
                        let _ = tokio::time::timeout(LINGER_TIMEOUT, linger(tcp)).await;
                    }
                }
            }
            drop((slot, queued));
        };
        handshakes.spawn(handshake.instrument(span));
    }
}

/// Slots for anonymous clients.
struct AnonymousSlots {
    connected: ConnectionSlots,
    browsers: ConnectionSlots,
    /// A waiting client also holds a handshake slot, so only a quarter of those may be used for waiting.
    waiting: Semaphore,
}

impl AnonymousSlots {
    fn new(limits: AcceptLimits) -> Self {
        Self {
            connected: ConnectionSlots::new(limits.max_anonymous, limits.max_anonymous / 4),
            browsers: ConnectionSlots::new(MAX_BROWSERS, MAX_BROWSERS / 4),
            waiting: Semaphore::new(limits.max_handshakes / 4),
        }
    }

    async fn acquire(&self, address: IpAddr, timeout: Duration) -> Option<SlotPermit> {
        if let Some(place) = self.connected.try_acquire(address) {
            return Some(place);
        }
        let _waiting = self.waiting.try_acquire().ok()?;
        tokio::time::timeout(timeout, self.connected.acquire(address)).await.ok()
    }
}

struct HandshakeFailure {
    reason: String,
    /// The connection, if the client can still read the alert.
    tcp: Option<TcpStream>,
}

impl From<String> for HandshakeFailure {
    fn from(reason: String) -> Self {
        Self { reason, tcp: None }
    }
}

async fn handshake(
    tcp: TcpStream,
    peer_addr: SocketAddr,
    acceptor: AcceptorConfig,
    anonymous_slots: Arc<AnonymousSlots>,
    limits: AcceptLimits,
) -> Result<AcceptedAny, HandshakeFailure> {
    let deadline = limits.handshake_timeout;
    tcp.set_nodelay(true).map_err(|error| error.to_string())?;
    let late = || format!("not finished within {} s", deadline.as_secs_f32());
    let (tls, is_browser) = tokio::time::timeout(deadline, start_tls(tcp, &acceptor)).await.map_err(|_| late())??;
    match tls.get_ref().1.peer_certificates().and_then(|chain| Some((chain.first()?, chain))) {
        Some((first, chain)) => {
            let (peer, proof) =
                PeerCertificate::from_chain(first, chain, acceptor.trust).map_err(|error| error.to_string())?;
            Ok(AcceptedAny {
                certificate: proof.to_client_certificate(),
                io: TlsConnection::authenticated(tls, proof),
                peer: Ok(peer),
                peer_addr,
            })
        }
        None => {
            let (place, stay, bytes) = if is_browser {
                (anonymous_slots.browsers.try_acquire(peer_addr.ip()), BROWSER_TIMEOUT, MAX_BROWSER_BYTES)
            } else {
                (anonymous_slots.acquire(peer_addr.ip(), deadline).await, limits.anonymous_timeout, MAX_ANONYMOUS_BYTES)
            };
            let place = place.ok_or_else(|| "too many anonymous clients are connected".to_owned())?;
            let (guest, anonymous_handle) = AnonymousLimits::new(place, stay, bytes);
            let io = TlsConnection::anonymous(tls, guest);
            Ok(AcceptedAny { io, peer: Err(anonymous_handle), certificate: None, peer_addr })
        }
    }
}

/// Returns the encrypted connection, and whether the client is a browser.
async fn start_tls(
    mut tcp: TcpStream,
    acceptor: &AcceptorConfig,
) -> Result<(TlsStream<TcpStream>, bool), HandshakeFailure> {
    let failed = |(error, tcp): (io::Error, _)| HandshakeFailure { reason: error.to_string(), tcp: Some(tcp) };
    let usual = Arc::clone(&acceptor.server_config);
    let Some(browsers) = &acceptor.browsers else {
        return Ok((TlsAcceptor::from(usual).accept(tcp).into_fallible().await.map_err(failed)?, false));
    };
    let local = tcp.local_addr().map_err(|error| error.to_string())?.ip();
    let (started, is_browser) = match read_hello(&mut tcp).await {
        Ok((hello, is_browser)) => {
            let config = if is_browser { browsers.choose(hello.client_hello().server_name(), local) } else { usual };
            (StartHandshake::from_parts(hello, tcp).into_stream(config), is_browser)
        }
        Err(error) => return Err(failed((error, tcp))),
    };
    Ok((started.into_fallible().await.map_err(failed)?, is_browser))
}

/// Gives a rejected client time to read the alert and to close the connection first.
async fn linger(mut tcp: TcpStream) -> io::Result<()> {
    tcp.shutdown().await?;
    tokio::io::copy(&mut (&mut tcp).take(LINGER_BYTES), &mut tokio::io::sink()).await?;
    Ok(())
}
