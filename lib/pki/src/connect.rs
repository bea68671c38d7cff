//! Connecting to a server of the cluster, with errors that say what to do.
//!
//! With TLS 1.3, a client's handshake ends before the server has checked the client's certificate; a rejection would
//! appear only at the first read, deep inside an RPC. So [`connect`] also waits for the session ticket that our servers
//! send after they have accepted the client (see `tls.rs`). When it returns, both sides have accepted each other. This
//! costs one round trip.

use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::ClientConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::problem::ConnectionProblem;
use crate::tls::Credentials;
use crate::trust::{ExpectedPeer, Trust, TrustError, has_signed};

/// A failed attempt to connect.
#[derive(Debug, thiserror::Error)]
#[error("cannot connect to {address}: {problem}")]
pub struct ConnectError {
    pub address: String,
    pub problem: ConnectionProblem,
}

impl From<ConnectError> for io::Error {
    fn from(error: ConnectError) -> Self {
        let kind = match error.problem {
            ConnectionProblem::Refused => io::ErrorKind::ConnectionRefused,
            ConnectionProblem::TimedOut => io::ErrorKind::TimedOut,
            _ => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

/// Opens a TLS connection to `address` (`host:port`) and waits until both sides have accepted each other.
///
/// Resolves names and tries each address in turn, within one `timeout`. The server must use
/// [`crate::Credentials::acceptor_config`]: any other server does not send the session ticket that signals acceptance,
/// so this would time out.
pub async fn connect(
    address: &str,
    config: Arc<ClientConfig>,
    timeout: Duration,
) -> Result<TlsStream<TcpStream>, ConnectError> {
    connect_patiently(address, config, timeout, timeout).await
}

/// Like [`connect`], with a shorter limit for TCP alone: the kernel of a busy server still answers at once.
pub async fn connect_patiently(
    address: &str,
    config: Arc<ClientConfig>,
    tcp_timeout: Duration,
    timeout: Duration,
) -> Result<TlsStream<TcpStream>, ConnectError> {
    let failed = |problem| ConnectError { address: address.into(), problem };
    let opening = async {
        let tcp = tokio::time::timeout(tcp_timeout, open_tcp_stream(address)).await??;
        start_tls(tcp, config).await
    };
    match tokio::time::timeout(timeout, opening).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => Err(failed(ConnectionProblem::from_io(&error))),
        Err(_) => Err(failed(ConnectionProblem::TimedOut)),
    }
}

/// The certificate that the server of a connection presented. It is checked again later, because it may lose its trust
/// during a long session.
#[derive(Debug)]
pub struct ServerCertificate {
    chain: Vec<CertificateDer<'static>>,
    credentials: Credentials,
    /// The trust settings at the last check.
    last_checked_trust: Option<Arc<Trust>>,
}

impl ServerCertificate {
    /// Takes the certificate of a connection that was opened with these credentials.
    pub fn from_stream(stream: &TlsStream<TcpStream>, credentials: &Credentials) -> Self {
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let chain = chain.iter().map(|shown| shown.clone().into_owned()).collect();
        // Nothing is marked as checked, so changes since the handshake are noticed at the first check.
        Self { chain, credentials: credentials.clone(), last_checked_trust: None }
    }

    /// Checks that the server's certificate is still trusted. Cheap as long as the trust settings have not changed.
    pub fn check(&mut self) -> Result<(), TrustError> {
        let trust = self.credentials.trust();
        if self.last_checked_trust.as_ref().is_none_or(|last_seen| !Arc::ptr_eq(&trust, last_seen)) {
            trust.verify_server(&self.chain, SystemTime::now())?;
            self.last_checked_trust = Some(trust);
        }
        Ok(())
    }
}

/// Whether the server at `address` presents a certificate that was issued directly by the CA with this certificate
/// (PEM).
pub async fn server_certificate_issued_by(
    issuer: &str,
    address: &str,
    credentials: &Credentials,
    expect: ExpectedPeer,
    timeout: Duration,
) -> Result<bool, ConnectError> {
    let stream = connect(address, credentials.client_config(expect), timeout).await?;
    let shown = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let issuer = CertificateDer::from_pem_slice(issuer.as_bytes()).ok();
    Ok(issuer.zip(shown).is_some_and(|(issuer, shown)| has_signed(&issuer, shown)))
}

async fn open_tcp_stream(address: &str) -> io::Result<TcpStream> {
    // Resolved separately, because errors of the resolver have no `ErrorKind` of their own.
    let addresses: Vec<_> = tokio::net::lookup_host(address)
        .await
        .map_err(|error| io::Error::new(io::ErrorKind::NotFound, error.to_string()))?
        .collect();
    let tcp = TcpStream::connect(addresses.as_slice()).await?;
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

async fn start_tls(tcp: TcpStream, config: Arc<ClientConfig>) -> io::Result<TlsStream<TcpStream>> {
    // Required by the library but not used: our verifier checks the identity instead.
    let name = ServerName::from(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let mut stream = TlsConnector::from(config).connect(name, tcp).await?;
    wait_for_acceptance(&mut stream).await?;
    Ok(stream)
}

/// Waits until the server has accepted our certificate, or returns the alert with which it rejected it.
///
/// The connection keeps application data that arrives meanwhile for the first read.
async fn wait_for_acceptance(stream: &mut TlsStream<TcpStream>) -> io::Result<()> {
    let (tcp, tls) = stream.get_mut();
    while tls.tls13_tickets_received() == 0 {
        tcp.readable().await?;
        match tls.read_tls(&mut AvailableBytes(tcp)) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => {
                tls.process_new_packets().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// The bytes that the socket has now, as the synchronous reader that rustls needs.
struct AvailableBytes<'a>(&'a TcpStream);

impl Read for AvailableBytes<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}
