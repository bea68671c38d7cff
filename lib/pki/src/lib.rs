//! Certificates that carry cluster, role and name, and the rustls configurations made from them.
//!
//! Every connection inside a cluster uses TLS 1.3 with a certificate on both sides, issued by the cluster's own CA. A
//! certificate contains the identity of its holder as one URI, `berth://CLUSTER/ROLE/NAME` ([`Identity`]). DNS names
//! and IP addresses are not checked, so hosts may be renumbered and several may share one address. The same identities
//! sign the short-lived tickets with which a controller opens a console stream on a host ([`ticket`]).
//!
//! | Task | Use |
//! |---|---|
//! | create a cluster's CA, issue certificates | [`Authority`] |
//! | load `ca.pem`, `cert.pem`, `key.pem`; replace them at run time | [`Credentials`] |
//! | accept connections | [`Credentials::acceptor_config`], [`accept()`] |
//! | accept also clients without a certificate | [`Credentials::acceptor_config_with_anonymous`], [`accept_any()`] |
//! | accept also browsers | [`AcceptorConfig::with_browsers`], [`BrowserCertificate`] |
//! | connect | [`Credentials::client_config`], [`connect()`], [`find_connection_problem`] |
//! | sign and verify one-minute tickets | [`ticket::sign`], [`ticket::TicketVerifier`] |
//! | encrypt secrets | [`SealingKey`] |
//! | carry configuration and keys to a controller's machine | [`Bundle`] |
//! | get a certificate from a cluster, and renew it | [`CertificateRequest`], [`Token`], [`Credentials::renew`] |
//! | revoke certificates | [`Credentials::add_revocations`] |
//! | replace the CA | [`Authority::create_successor`], [`Credentials::set_trusted_cas`], [`server_certificate_issued_by`] |

mod accept;
mod browser;
pub mod bundle;
mod ca;
mod connect;
mod connection;
mod files;
mod identity;
mod problem;
mod sealing;
mod slots;
pub mod ticket;
mod tls;
mod token;
mod trust;
mod turns;
mod validity;

pub use accept::{AcceptLimits, Accepted, AcceptedAny, AcceptorConfig, Incoming, accept, accept_any};
pub use browser::BrowserCertificate;
pub use bundle::{Bundle, BundleError, MemberConfig};
pub use ca::{Authority, AuthorityError, AuthorityPem, CertificateRequest, IssuedCertificate, San, public_key_hash};
pub use connect::{ConnectError, ServerCertificate, connect, connect_patiently, server_certificate_issued_by};
pub use connection::{AnonymousHandle, ClientCertificate, TlsConnection};
pub use files::{FileError, read_certificates, read_key, read_private, remove_if_exists, write_private, write_public};
pub use identity::{Identity, IdentityError, Role};
pub use problem::{ConnectionProblem, find_connection_problem};
/// TLS configuration of a client, for [`connect()`].
pub use rustls::ClientConfig;
pub use sealing::{NONCE_LENGTH, Plaintext, SealError, SealedBytes, SealingKey, fresh_nonce};
pub use tls::{Credentials, CredentialsError, anonymous_client_config, pinned_client_config};
pub use token::{Token, TokenError, pin_from_text, pin_to_text};
pub use trust::{
    AllowedRoles, ExpectedPeer, PeerRefusal, Revocations, Trust, TrustError, crypto_provider, describe_ca, pin_of,
};
pub use validity::{Validity, expiry_warning};
