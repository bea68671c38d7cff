//! The trust settings: a cluster's CA certificates, and the verifiers that check chain, cluster and role of a peer.
//!
//! Standard TLS clients compare the server's DNS name. Here, names prove nothing: the chain must end at the cluster's
//! CA, and the identity in the certificate must have the expected cluster, role and, where it matters, name. Both
//! verifiers read the trust settings through an `ArcSwap`, so a new CA certificate takes effect at the next handshake
//! without a new configuration.
//!
//! The serial number of a certificate contains the epoch in which it was issued, which is a revision of the cluster's
//! state. The trust settings also contain the revocations: for some identities, the first epoch whose certificates are
//! valid ([`Revocations`]).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::identity::{Identity, IdentityError, Role};

/// The only cryptography provider. It is passed explicitly, so that no program depends on a process-wide default.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but is Berth's only cryptography")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    PROVIDER.get_or_init(|| Arc::new(rustls::crypto::ring::default_provider())).clone()
}

/// Why a peer with a valid certificate chain is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerRefusal {
    /// Its certificate has no valid identity.
    #[error(transparent)]
    NoIdentity(#[from] IdentityError),
    #[error("{presented} belongs to cluster {:?}, but this is cluster {expected:?}", presented.cluster())]
    OtherCluster {
        /// Cluster that the peer must belong to.
        expected: String,
        /// Identity in the peer's certificate.
        presented: Identity,
    },
    #[error("{presented} has the role {}; expected {expected}", presented.role())]
    WrongRole {
        expected: AllowedRoles,
        /// Identity in the peer's certificate.
        presented: Identity,
    },
    /// The role is right, but the name is not.
    #[error("{presented} answered, but {expected:?} was expected")]
    WrongName {
        expected: String,
        /// Identity in the peer's certificate.
        presented: Identity,
    },
    /// Its certificate was revoked: it was removed from the cluster, or has a newer one.
    #[error("the certificate of {presented} was revoked")]
    Revoked {
        /// Identity in the peer's certificate.
        presented: Identity,
    },
}

/// For each identity, the first epoch whose certificates are valid; earlier ones were revoked.
pub type Revocations = BTreeMap<(Role, String), u64>;

/// First byte of a serial number that contains an epoch. The next eight bytes are the epoch, and the others are random.
const EPOCH_SERIAL_PREFIX: u8 = 0x42;
const SERIAL_LENGTH: usize = 17;

/// Serial number of a certificate that is issued in this epoch.
pub(crate) fn serial_number(epoch: u64, random: [u8; 8]) -> Vec<u8> {
    [&[EPOCH_SERIAL_PREFIX][..], &epoch.to_be_bytes(), &random].concat()
}

/// What a certificate contains about its holder and its validity.
#[derive(Debug, Clone)]
pub(crate) struct CertificateInfo {
    pub(crate) identity: Identity,
    /// 0 if the serial number contains none.
    pub(crate) epoch: u64,
    pub(crate) not_before: SystemTime,
    pub(crate) not_after: SystemTime,
}

impl CertificateInfo {
    /// Does not check whether the certificate is trusted; [`Trust`] does.
    pub(crate) fn read(certificate: &CertificateDer<'_>) -> Result<Self, IdentityError> {
        let identity = Identity::from_certificate(certificate)?;
        let (_, parsed) = X509Certificate::from_der(certificate)
            .map_err(|error| IdentityError::UnreadableCertificate(error.to_string()))?;
        let epoch = match parsed.raw_serial() {
            [EPOCH_SERIAL_PREFIX, rest @ ..] if rest.len() + 1 == SERIAL_LENGTH => rest.first_chunk().copied(),
            _ => None,
        };
        let at =
            |seconds: i64| SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or_default());
        let validity = parsed.validity();
        let (not_before, not_after) = (at(validity.not_before.timestamp()), at(validity.not_after.timestamp()));
        Ok(Self { identity, epoch: epoch.map_or_default(u64::from_be_bytes), not_before, not_after })
    }
}

/// Why a certificate or a set of CA certificates is not trusted.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum TrustError {
    /// The cluster ID has invalid characters.
    #[error(transparent)]
    InvalidClusterId(IdentityError),
    /// The text contains no usable CA certificate.
    #[error("no usable CA certificate: {0}")]
    NoCaCertificates(String),
    /// The chain does not end at the cluster's CA, has expired, or does not permit this use.
    #[error("the certificate is not trusted: {}", chain_error_text(.0))]
    InvalidChain(rustls::Error),
    /// The chain is valid, but the peer is not the expected one.
    #[error(transparent)]
    UnexpectedPeer(#[from] PeerRefusal),
}

impl TrustError {
    pub(crate) const fn expired_at(&self) -> Option<UnixTime> {
        match self {
            Self::InvalidChain(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
                not_after,
                ..
            })) => Some(*not_after),
            _ => None,
        }
    }
}

fn chain_error_text(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "it was not issued by this cluster's CA".into()
        }
        other => other.to_string(),
    }
}

/// The roles that a server accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AllowedRoles {
    /// Any role: the server checks the rights in each call.
    AnyRole,
    /// Only these roles; others are rejected in the handshake.
    Only(BTreeSet<Role>),
}

impl AllowedRoles {
    pub fn only(roles: impl IntoIterator<Item = Role>) -> Self {
        Self::Only(roles.into_iter().collect())
    }

    pub fn admits(&self, role: Role) -> bool {
        match self {
            Self::AnyRole => true,
            Self::Only(roles) => roles.contains(&role),
        }
    }
}

impl fmt::Display for AllowedRoles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AnyRole => f.write_str("any role"),
            Self::Only(roles) if roles.is_empty() => f.write_str("no role"),
            Self::Only(roles) => {
                let words: Vec<_> = roles.iter().map(|role| role.as_str()).collect();
                f.write_str(&words.join(" or "))
            }
        }
    }
}

/// The cluster forgets a revocation a year after the longest-lived certificate would have expired.
const MAX_EXPIRED_SECONDS: u64 = 360 * 86_400;

/// The peer that a client expects to connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpectedPeer {
    role: Role,
    name: Option<String>,
    may_have_expired: bool,
}

impl ExpectedPeer {
    /// Any peer with this role.
    pub fn any(role: Role) -> Self {
        Self { role, name: None, may_have_expired: false }
    }

    /// The peer with this role and name.
    pub fn with_name(role: Role, name: impl Into<String>) -> Self {
        Self { role, name: Some(name.into()), may_have_expired: false }
    }

    /// The same peer, also if its certificate has expired recently. It must still be of a trusted authority, and not revoked.
    #[must_use]
    pub fn even_if_expired(self) -> Self {
        Self { may_have_expired: true, ..self }
    }

    /// Checks the identity of a peer.
    pub fn check(&self, presented: &Identity) -> Result<(), PeerRefusal> {
        if presented.role() != self.role {
            return Err(PeerRefusal::WrongRole {
                expected: AllowedRoles::only([self.role]),
                presented: presented.clone(),
            });
        }
        match &self.name {
            Some(expected) if expected != presented.name() => {
                Err(PeerRefusal::WrongName { expected: expected.clone(), presented: presented.clone() })
            }
            _ => Ok(()),
        }
    }
}

/// A cluster's ID, its CA certificates and the revocations.
#[derive(Clone)]
pub struct Trust {
    cluster: String,
    /// Certificate of the CA that currently issues certificates.
    issuer: CertificateDer<'static>,
    roots: Arc<RootCertStore>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    revocations: Arc<Revocations>,
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trust")
            .field("cluster", &self.cluster)
            .field("roots", &self.roots.len())
            .finish_non_exhaustive()
    }
}

impl Trust {
    /// Trusts one or, while the CA is being replaced, several CA certificates. The first must be that of the CA that
    /// currently issues certificates.
    pub fn from_pem(cluster: &str, ca_pem: &[u8]) -> Result<Self, TrustError> {
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(ca_pem).collect();
        Self::from_certificates(cluster, certificates.map_err(|error| TrustError::NoCaCertificates(error.to_string()))?)
    }

    fn from_certificates(
        cluster: &str,
        certificates: impl IntoIterator<Item = CertificateDer<'static>>,
    ) -> Result<Self, TrustError> {
        crate::identity::validate_name(cluster).map_err(TrustError::InvalidClusterId)?;
        let mut certificates = certificates.into_iter().peekable();
        let issuer = certificates
            .peek()
            .cloned()
            .ok_or_else(|| TrustError::NoCaCertificates("the text contains no certificate".into()))?;
        let mut roots = RootCertStore::empty();
        for certificate in certificates {
            roots.add(certificate).map_err(|error| TrustError::NoCaCertificates(error.to_string()))?;
        }
        let roots = Arc::new(roots);
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), crypto_provider())
            .build()
            .map_err(|error| TrustError::NoCaCertificates(error.to_string()))?;
        Ok(Self { cluster: cluster.into(), issuer, roots, client_verifier: clients, revocations: Arc::default() })
    }

    #[must_use]
    pub fn with_revocations(mut self, ended: Arc<Revocations>) -> Self {
        self.revocations = ended;
        self
    }

    pub(crate) fn revocations(&self) -> &Arc<Revocations> {
        &self.revocations
    }

    /// Whether the current CA issued this certificate, and not one that it replaced.
    pub(crate) fn is_from_current_ca(&self, certificate: &CertificateDer<'_>) -> bool {
        has_signed(&self.issuer, certificate)
    }

    fn is_revoked(&self, CertificateInfo { identity, epoch, .. }: &CertificateInfo) -> bool {
        // Most often there are no revocations; then nothing is copied.
        !self.revocations.is_empty()
            && self.revocations.get(&(identity.role(), identity.name().to_owned())).is_some_and(|from| epoch < from)
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the identity of a certificate chain (the holder's certificate first) if it is valid for a client of this
    /// cluster at `now`.
    pub fn verify_client(&self, chain: &[CertificateDer<'_>], now: SystemTime) -> Result<Identity, TrustError> {
        let (first, rest) = split_chain(chain)?;
        self.verify_client_chain(first, rest, unix_time(now))
    }

    /// Returns the identity of a certificate chain (the holder's certificate first) if it is valid for a server of this
    /// cluster at `now`.
    pub fn verify_server(&self, chain: &[CertificateDer<'_>], now: SystemTime) -> Result<Identity, TrustError> {
        let (first, rest) = split_chain(chain)?;
        self.verify_server_chain(first, rest, unix_time(now))
    }

    fn verify_client_chain(
        &self,
        first: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Identity, TrustError> {
        self.client_verifier.verify_client_cert(first, rest, now).map_err(to_trust_error)?;
        self.verify_identity(first)
    }

    fn verify_server_chain(
        &self,
        first: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Identity, TrustError> {
        let parsed = ParsedCertificate::try_from(first).map_err(to_trust_error)?;
        let algorithms = crypto_provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, rest, now, algorithms)
            .map_err(to_trust_error)?;
        self.verify_identity(first)
    }

    /// Checks cluster and revocation of a certificate whose chain is already verified.
    fn verify_identity(&self, certificate: &CertificateDer<'_>) -> Result<Identity, TrustError> {
        let certified = CertificateInfo::read(certificate).map_err(PeerRefusal::NoIdentity)?;
        let is_ended = self.is_revoked(&certified);
        let presented = certified.identity;
        if presented.cluster() != self.cluster {
            return Err(PeerRefusal::OtherCluster { expected: self.cluster.clone(), presented }.into());
        }
        if is_ended {
            return Err(PeerRefusal::Revoked { presented }.into());
        }
        Ok(presented)
    }
}

/// Whether the key of `ca` signed the certificate. The names do not tell, because two CAs of one cluster have the same
/// name.
pub(crate) fn has_signed(ca: &CertificateDer<'_>, certificate: &CertificateDer<'_>) -> bool {
    let read = |der| X509Certificate::from_der(der).map(|(_, read)| read);
    let (Ok(ca), Ok(certificate)) = (read(ca), read(certificate)) else { return false };
    certificate.verify_signature(Some(ca.public_key())).is_ok()
}

fn split_chain<'a, 'der>(
    chain: &'a [CertificateDer<'der>],
) -> Result<(&'a CertificateDer<'der>, &'a [CertificateDer<'der>]), TrustError> {
    chain.split_first().ok_or(TrustError::InvalidChain(rustls::Error::NoCertificatesPresented))
}

fn unix_time(time: SystemTime) -> UnixTime {
    UnixTime::since_unix_epoch(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO))
}

/// Two CAs for the same cluster ID have the same subject. Then the library reports a bad signature, although the reason
/// is that another CA issued the certificate.
fn to_trust_error(error: rustls::Error) -> TrustError {
    TrustError::InvalidChain(match error {
        rustls::Error::InvalidCertificate(CertificateError::BadSignature) => {
            rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)
        }
        other => other,
    })
}

/// The part that all verifiers share: only TLS 1.3, with all signature schemes of the provider.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _certificate: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Err(tls12_error())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            verify_tls13_signature(
                message,
                certificate,
                signature,
                &crypto_provider().signature_verification_algorithms,
            )
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            crypto_provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

/// The current trust settings, shared with the TLS configurations that use them.
pub(crate) type SharedTrust = Arc<ArcSwap<Trust>>;

/// Checks a server's chain, cluster and role, and its name if one is expected.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) trust: SharedTrust,
    pub(crate) expected_peer: ExpectedPeer,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verify_at = |time| self.trust.load().verify_server_chain(end_entity, intermediates, time);
        let mut result = verify_at(now);
        if let Some(end) = result.as_ref().err().and_then(TrustError::expired_at)
            && self.expected_peer.may_have_expired
            && now.as_secs() < end.as_secs() + MAX_EXPIRED_SECONDS
        {
            result = verify_at(end);
        }
        to_rustls_result(result.and_then(|presented| Ok(self.expected_peer.check(&presented)?)))
    }

    verify_signatures!();
}

/// Converts the result for the library.
fn to_rustls_result(result: Result<(), TrustError>) -> Result<ServerCertVerified, rustls::Error> {
    match result {
        Ok(()) => Ok(ServerCertVerified::assertion()),
        Err(TrustError::InvalidChain(error)) => Err(error),
        // Passed on as a whole, because our own user reads it (see `ConnectionProblem`).
        Err(other) => Err(CertificateError::Other(OtherError(Arc::new(other))).into()),
    }
}

/// Verifies a server only by the hash of its CA certificate, and that this CA issued it a controller's certificate. For
/// a machine that joins and knows nothing else about the cluster.
#[derive(Debug)]
pub(crate) struct PinnedVerifier {
    /// SHA-256 of the CA certificate.
    pub(crate) pin: [u8; 32],
}

impl PinnedVerifier {
    fn check(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), TrustError> {
        let is_pinned = |shown: &&CertificateDer<'_>| fingerprint(shown) == self.pin;
        let unknown = || TrustError::InvalidChain(CertificateError::UnknownIssuer.into());
        let ca = chain.iter().find(is_pinned).ok_or_else(unknown)?;
        let (first, rest) = split_chain(chain)?;
        let presented = Identity::from_certificate(first).map_err(PeerRefusal::NoIdentity)?;
        let trust = Trust::from_certificates(presented.cluster(), [ca.clone().into_owned()])?;
        Ok(ExpectedPeer::any(Role::Controller).check(&trust.verify_server_chain(first, rest, now)?)?)
    }
}

/// SHA-256 of the first certificate in this text; the last part of a token, by which its holder verifies the cluster.
pub fn pin_of(ca_pem: &[u8]) -> Result<[u8; 32], TrustError> {
    let first =
        CertificateDer::from_pem_slice(ca_pem).map_err(|error| TrustError::NoCaCertificates(error.to_string()))?;
    Ok(fingerprint(&first))
}

/// Fingerprint of the first certificate in this text (SHA-256 in hexadecimal digits) and its expiry time, to show to
/// people.
pub fn describe_ca(ca_pem: &[u8]) -> Result<(String, SystemTime), TrustError> {
    let invalid = |reason: &dyn fmt::Display| TrustError::NoCaCertificates(reason.to_string());
    let first = CertificateDer::from_pem_slice(ca_pem).map_err(|error| invalid(&error))?;
    let (_, parsed) = X509Certificate::from_der(&first).map_err(|error| invalid(&error))?;
    let until = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or_default();
    Ok((crate::sealing::to_hex(&fingerprint(&first)), SystemTime::UNIX_EPOCH + Duration::from_secs(until)))
}

pub(crate) fn fingerprint(certificate: &CertificateDer<'_>) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let chain: Vec<_> = std::iter::once(end_entity).chain(intermediates).cloned().collect();
        to_rustls_result(self.check(&chain, now))
    }

    verify_signatures!();
}

/// Checks that a client's certificate has a valid chain, this cluster and an allowed role.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) trust: SharedTrust,
    pub(crate) allowed_roles: AllowedRoles,
    /// Whether clients without a certificate are rejected in the handshake. If not, the server must check what they may
    /// do.
    pub(crate) requires_certificate: bool,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Our clients have one certificate and do not choose by hints; anonymous clients need not learn the CA's name.
        &[]
    }

    fn client_auth_mandatory(&self) -> bool {
        self.requires_certificate
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let result = self.trust.load().verify_client_chain(end_entity, intermediates, now).and_then(|presented| {
            if self.allowed_roles.admits(presented.role()) {
                Ok(())
            } else {
                Err(PeerRefusal::WrongRole { expected: self.allowed_roles.clone(), presented }.into())
            }
        });
        let Err(error) = result else { return Ok(ClientCertVerified::assertion()) };
        // The alert is all that the client gets, so each case has its own alert (see `ConnectionProblem`). The full reason is in
        // our log, in the span of the connection.
        tracing::debug!(reason = %error, "client certificate refused");
        Err(match error {
            TrustError::InvalidChain(error) => error,
            TrustError::UnexpectedPeer(PeerRefusal::WrongRole { .. } | PeerRefusal::WrongName { .. }) => {
                CertificateError::ApplicationVerificationFailure.into()
            }
            TrustError::UnexpectedPeer(PeerRefusal::OtherCluster { .. }) => {
                CertificateError::Other(OtherError(Arc::new(error))).into()
            }
            TrustError::UnexpectedPeer(PeerRefusal::Revoked { .. }) => CertificateError::Revoked.into(),
            TrustError::UnexpectedPeer(PeerRefusal::NoIdentity(_))
            | TrustError::InvalidClusterId(_)
            | TrustError::NoCaCertificates(_) => CertificateError::BadEncoding.into(),
        })
    }

    verify_signatures!();
}

fn tls12_error() -> rustls::Error {
    rustls::Error::General("TLS 1.2 is not supported".into())
}
