//! The server's end of a TLS connection, which ends when the peer's certificate is no longer valid.
//!
//! A handshake proves the peer's identity only at that moment, but the session of a host then lasts for months. So the
//! connection checks the certificate again whenever data is read or written: if it was revoked or has expired, the
//! connection ends, and the protocol above needs no code for that. An anonymous client, which presented no certificate,
//! may stay for a few seconds and send some kilobytes, unless the server authorises it, for example after it has
//! presented a valid token.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::io::{AsyncBufRead as _, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;
use tokio_rustls::server::TlsStream;

use crate::identity::{Identity, IdentityError};
use crate::slots::SlotPermit;
use crate::trust::{CertificateInfo, SharedTrust, Trust, has_signed};
use crate::validity::Validity;

/// The certificate with which a client has connected. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClientCertificate {
    pub validity: Validity,
    der: Arc<CertificateDer<'static>>,
}

impl ClientCertificate {
    /// Whether the CA with this certificate has issued it.
    pub fn is_issued_by(&self, ca_pem: &str) -> bool {
        CertificateDer::from_pem_slice(ca_pem.as_bytes()).is_ok_and(|ca| has_signed(&ca, &self.der))
    }
}

/// The peer's certificate, and whether it is still valid.
pub(crate) struct PeerCertificate {
    info: CertificateInfo,
    chain: Vec<CertificateDer<'static>>,
    trust: SharedTrust,
    /// The trust settings at the last check.
    last_checked_trust: Option<Arc<Trust>>,
}

impl PeerCertificate {
    /// Takes a certificate chain that the handshake has accepted.
    pub(crate) fn from_chain(
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        trust: SharedTrust,
    ) -> Result<(Identity, Self), IdentityError> {
        let certified = CertificateInfo::read(certificate)?;
        let chain = chain.iter().map(|shown| shown.clone().into_owned()).collect();
        // Nothing is marked as checked, so a revocation since the handshake is noticed at the first read or write.
        Ok((certified.identity.clone(), Self { info: certified, chain, trust, last_checked_trust: None }))
    }

    pub(crate) fn to_client_certificate(&self) -> Option<ClientCertificate> {
        let validity = Validity { not_before: self.info.not_before, not_after: self.info.not_after };
        Some(ClientCertificate { validity, der: Arc::new(self.chain.first()?.clone()) })
    }

    fn check(&mut self) -> io::Result<()> {
        let refused = |reason: String| Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        let now = SystemTime::now();
        if now > self.info.not_after {
            return refused(format!("the certificate of {} has expired", self.info.identity));
        }
        let trust = self.trust.load();
        if self.last_checked_trust.as_ref().is_none_or(|last_seen| !Arc::ptr_eq(&trust, last_seen)) {
            if let Err(reason) = trust.verify_client(&self.chain, now) {
                return refused(format!("the certificate of {} is no longer trusted: {reason}", self.info.identity));
            }
            self.last_checked_trust = Some(Arc::clone(&trust));
        }
        Ok(())
    }
}

/// With this, a server authorises or disconnects a client that presented no certificate.
#[derive(Clone)]
pub struct AnonymousHandle(Arc<AtomicU8>);

const UNAUTHORISED: u8 = 0;
const AUTHORISED: u8 = 1;
const CLOSED: u8 = 2;

impl AnonymousHandle {
    /// Lifts the limits of an anonymous client: its connection may last as long as any other.
    pub fn authorise(&self) {
        // A client that was disconnected stays so.
        let _ = self.0.compare_exchange(UNAUTHORISED, AUTHORISED, Ordering::AcqRel, Ordering::Acquire);
    }

    /// Ends the connection and everything on it, even if the client was authorised before.
    pub fn close(&self) {
        self.0.store(CLOSED, Ordering::Release);
    }

    /// Whether the connection has ended, provided that nobody else keeps a clone of this handle.
    pub fn is_last_handle(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    /// Distinguishes the handles of different connections.
    pub fn id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }
}

impl fmt::Debug for AnonymousHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AnonymousHandle")
    }
}

/// Limits of a client that presented no certificate.
pub(crate) struct AnonymousLimits {
    deadline: Pin<Box<Sleep>>,
    remaining_bytes: usize,
    handle: AnonymousHandle,
    /// Released when the connection ends or the client is authorised.
    _slot: SlotPermit,
}

impl AnonymousLimits {
    pub(crate) fn new(place: SlotPermit, stay: Duration, bytes: usize) -> (Self, AnonymousHandle) {
        let anonymous_handle = AnonymousHandle(Arc::new(AtomicU8::new(UNAUTHORISED)));
        let until = Box::pin(tokio::time::sleep(stay));
        (
            Self { deadline: until, remaining_bytes: bytes, handle: anonymous_handle.clone(), _slot: place },
            anonymous_handle,
        )
    }
}

/// The peer, as far as it has proved its identity.
enum Peer {
    Certificate(PeerCertificate),
    Anonymous(AnonymousLimits),
    Authorised(AnonymousHandle),
}

/// The server's end of an encrypted connection.
pub struct TlsConnection {
    tls: TlsStream<TcpStream>,
    peer: Peer,
}

impl TlsConnection {
    pub(crate) fn authenticated(tls: TlsStream<TcpStream>, proof: PeerCertificate) -> Self {
        Self { tls, peer: Peer::Certificate(proof) }
    }

    pub(crate) fn anonymous(tls: TlsStream<TcpStream>, guest: AnonymousLimits) -> Self {
        Self { tls, peer: Peer::Anonymous(guest) }
    }

    /// Whether the client has chosen this protocol in the handshake.
    pub fn uses_protocol(&self, name: &str) -> bool {
        self.tls.get_ref().1.alpn_protocol() == Some(name.as_bytes())
    }

    /// Whether the client uses HTTP/2. If it named no protocol in the handshake, this waits for its first bytes, which
    /// can still be read afterwards.
    pub async fn uses_http2(&mut self) -> io::Result<bool> {
        if let Some(protocol) = self.tls.get_ref().1.alpn_protocol() {
            return Ok(protocol == b"h2");
        }
        std::future::poll_fn(|cx| {
            self.check_peer(cx)?;
            Pin::new(&mut self.tls).poll_fill_buf(cx).map_ok(|first| first.starts_with(b"PRI "))
        })
        .await
    }

    /// Fails if the peer must be disconnected.
    fn check_peer(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        match &mut self.peer {
            Peer::Certificate(proof) => proof.check(),
            Peer::Anonymous(guest) if guest.handle.0.load(Ordering::Acquire) != UNAUTHORISED => {
                self.peer = Peer::Authorised(guest.handle.clone());
                self.check_peer(cx)
            }
            Peer::Anonymous(guest) => match guest.deadline.as_mut().poll(cx) {
                Poll::Ready(()) => {
                    Err(io::Error::new(io::ErrorKind::TimedOut, "the anonymous client exceeded its time limit"))
                }
                Poll::Pending if guest.remaining_bytes == 0 => {
                    Err(io::Error::new(io::ErrorKind::QuotaExceeded, "the anonymous client exceeded its data limit"))
                }
                Poll::Pending => Ok(()),
            },
            Peer::Authorised(anonymous_handle) if anonymous_handle.0.load(Ordering::Acquire) == CLOSED => {
                Err(io::Error::new(io::ErrorKind::PermissionDenied, "the client's authorization was withdrawn"))
            }
            Peer::Authorised(_) => Ok(()),
        }
    }
}

impl fmt::Debug for TlsConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peer = match &self.peer {
            Peer::Certificate(proof) => proof.info.identity.to_string(),
            Peer::Anonymous(_) => "anonymous client".to_owned(),
            Peer::Authorised(_) => "authorised anonymous client".to_owned(),
        };
        f.debug_struct("TlsConnection").field("peer", &peer).finish_non_exhaustive()
    }
}

impl AsyncRead for TlsConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check_peer(cx)?;
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.tls).poll_read(cx, buffer))?;
        if let Peer::Anonymous(guest) = &mut self.peer {
            guest.remaining_bytes = guest.remaining_bytes.saturating_sub(buffer.filled().len() - before);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TlsConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_peer(cx)?;
        Pin::new(&mut self.tls).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_peer(cx)?;
        Pin::new(&mut self.tls).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.tls.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}
