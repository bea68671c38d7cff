//! Why a connection failed, with a message that says what to do.
//!
//! The reason appears in different places on the two sides. If we reject the server's certificate, it is the error of
//! our own verifier. If the server rejects ours, it is a TLS alert, and with TLS 1.3 that arrives only after our side
//! of the handshake has finished: [`crate::connect()`] waits for it, but a caller with another transport sees it at its
//! first read. [`find_connection_problem`] finds either of them inside the errors that higher layers wrapped around it.

use std::error::Error;
use std::fmt;
use std::io;

use rustls::{AlertDescription, CertificateError};

use crate::connect::ConnectError;
use crate::trust::{PeerRefusal, TrustError};

/// Why a connection could not be established, or was lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionProblem {
    /// Nothing listens at the address.
    Refused,
    /// No answer in time.
    TimedOut,
    /// The address cannot be reached or resolved.
    Unreachable(String),
    /// The other side closed the connection without giving a reason.
    Closed,
    /// The server does not speak TLS.
    NotTls,
    /// The server's certificate was issued by another CA.
    ServerCaUnknown,
    /// The server's certificate has expired, is not valid yet, or is not a server certificate.
    ServerCertificateInvalid(String),
    /// The server's certificate has another cluster, role or name than expected.
    UnexpectedServer(PeerRefusal),
    /// The server requires a client certificate and we have none.
    NoCertificate,
    /// The server does not trust the CA that issued our certificate.
    CertificateCaUnknown,
    /// Our certificate belongs to another cluster.
    CertificateWrongCluster,
    /// The server does not accept the role in our certificate.
    RoleRefused,
    /// Our certificate has expired or is not valid yet.
    CertificateExpired,
    /// Our certificate was revoked: we were removed from the cluster, or have a newer certificate.
    CertificateRevoked,
    /// The server rejected our certificate for another reason.
    CertificateInvalid(String),
    /// A TLS error that has no variant of its own.
    Tls(String),
    /// Another I/O error.
    Io(String),
}

impl fmt::Display for ConnectionProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused => f.write_str("connection refused; check the address and that the server runs"),
            Self::TimedOut => f.write_str("no answer in time; check the address, the network and the server's load"),
            Self::Unreachable(reason) => write!(f, "the address cannot be reached: {reason}"),
            Self::Closed => f.write_str("the server closed the connection; see its log"),
            Self::NotTls => f.write_str("the server does not speak TLS; check the port"),
            Self::ServerCaUnknown => f.write_str(
                "the server's certificate was issued by another CA; check the address, and that ca.pem, the token or the CA's hash belongs to this cluster",
            ),
            Self::ServerCertificateInvalid(reason) => write!(f, "the server's certificate is invalid: {reason}"),
            Self::UnexpectedServer(refusal) => write!(f, "the wrong server answered: {refusal}"),
            Self::NoCertificate => {
                f.write_str("the server requires a client certificate, and none was sent; configure one with its key")
            }
            Self::CertificateCaUnknown => f.write_str(
                "the server does not trust the CA that issued our certificate; use a certificate of this cluster, or \
                 get a new one if its CA was replaced",
            ),
            Self::CertificateWrongCluster => {
                f.write_str("our certificate belongs to another cluster; use a certificate of the server's cluster")
            }
            Self::RoleRefused => {
                f.write_str("the server does not accept the role in our certificate; use a certificate with another role")
            }
            Self::CertificateExpired => f.write_str(
                "our certificate has expired or is not valid yet; check the clocks; if it has expired, join or log in \
                 again, or run 'berth-controller renew' on a controller",
            ),
            Self::CertificateRevoked => f.write_str(
                "our certificate was revoked: its holder was removed, has joined again, or lost access by \
                 'berth auth revoke'; join again with a new token",
            ),
            Self::CertificateInvalid(reason) => {
                write!(f, "the server cannot use our certificate ({reason}); join again with a new token")
            }
            Self::Tls(reason) => write!(f, "TLS failed: {reason}"),
            Self::Io(reason) => write!(f, "the connection failed: {reason}"),
        }
    }
}

impl ConnectionProblem {
    /// Whether our own credentials are the cause, so that a retry or another controller of the cluster cannot help.
    pub fn is_credentials_problem(&self) -> bool {
        match self {
            Self::NoCertificate
            | Self::CertificateCaUnknown
            | Self::CertificateWrongCluster
            | Self::RoleRefused
            | Self::CertificateExpired
            | Self::CertificateRevoked
            | Self::CertificateInvalid(_) => true,
            Self::Refused
            | Self::TimedOut
            | Self::Unreachable(_)
            | Self::Closed
            | Self::NotTls
            | Self::ServerCaUnknown
            | Self::ServerCertificateInvalid(_)
            | Self::UnexpectedServer(_)
            | Self::Tls(_)
            | Self::Io(_) => false,
        }
    }

    pub(crate) fn from_tls(error: &rustls::Error) -> Self {
        use rustls::Error as E;
        match error {
            E::AlertReceived(alert) => Self::from_alert(*alert),
            E::InvalidCertificate(CertificateError::UnknownIssuer) => Self::ServerCaUnknown,
            E::InvalidCertificate(CertificateError::Other(other)) => match other.0.downcast_ref::<TrustError>() {
                Some(TrustError::UnexpectedPeer(refusal)) => Self::UnexpectedServer(refusal.clone()),
                _ => Self::ServerCertificateInvalid(other.0.to_string()),
            },
            E::InvalidCertificate(other) => Self::ServerCertificateInvalid(other.to_string()),
            E::InvalidMessage(_) => Self::NotTls,
            other => Self::Tls(other.to_string()),
        }
    }

    /// Maps the alerts that the verifier of our own servers chooses.
    fn from_alert(alert: AlertDescription) -> Self {
        use AlertDescription as A;
        match alert {
            A::CertificateRequired | A::NoCertificate => Self::NoCertificate,
            A::UnknownCA => Self::CertificateCaUnknown,
            A::CertificateUnknown => Self::CertificateWrongCluster,
            A::AccessDenied => Self::RoleRefused,
            A::CertificateExpired => Self::CertificateExpired,
            A::CertificateRevoked => Self::CertificateRevoked,
            A::BadCertificate | A::UnsupportedCertificate | A::DecryptError => {
                Self::CertificateInvalid(format!("{alert:?}"))
            }
            other => Self::Tls(format!("the server answered with the alert {other:?}")),
        }
    }

    pub(crate) fn from_io(error: &io::Error) -> Self {
        if let Some(inner) = error.get_ref()
            && let Some(found) = find_connection_problem(inner)
        {
            return found;
        }
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::Refused,
            io::ErrorKind::TimedOut => Self::TimedOut,
            io::ErrorKind::UnexpectedEof
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::BrokenPipe => Self::Closed,
            io::ErrorKind::HostUnreachable
            | io::ErrorKind::NetworkUnreachable
            | io::ErrorKind::AddrNotAvailable
            | io::ErrorKind::NotFound
            | io::ErrorKind::InvalidInput => Self::Unreachable(error.to_string()),
            _ => Self::Io(error.to_string()),
        }
    }
}

/// Finds the reason for a failed connection in this error or in one of its causes.
///
/// Looks through `source()` and inside `io::Error`, whose `source()` hides the error that it wraps; so it also works on
/// the errors of HTTP and gRPC libraries. Returns the first reason that says more than "closed".
pub fn find_connection_problem(error: &(dyn Error + 'static)) -> Option<ConnectionProblem> {
    let mut closed = None;
    let mut next = Some(error);
    while let Some(error) = next {
        let found = if let Some(connect) = error.downcast_ref::<ConnectError>() {
            Some(connect.problem.clone())
        } else if let Some(tls) = error.downcast_ref::<rustls::Error>() {
            Some(ConnectionProblem::from_tls(tls))
        } else {
            error.downcast_ref::<io::Error>().map(ConnectionProblem::from_io)
        };
        match found {
            Some(found @ (ConnectionProblem::Closed | ConnectionProblem::Io(_))) => closed = Some(found),
            Some(found) => return Some(found),
            None => {}
        }
        next = error.source();
    }
    closed
}
