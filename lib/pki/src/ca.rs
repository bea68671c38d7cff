//! The cluster's certificate authority (CA): one P-256 key that issues the certificates of all members of the cluster.
//!
//! It issues leaf certificates directly, with key usage and extended key usage that fit the role. So an operator's
//! certificate cannot be used as that of a controller, even where only a standard TLS library checks it.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKey, PublicKeyData,
    SanType, SerialNumber,
};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer};
use x509_parser::prelude::{FromDer, X509Certificate};
use zeroize::Zeroizing;

use crate::files::{FileError, read_certificates, read_key, write_private, write_public};
use crate::identity::{Identity, IdentityError, validate_name};
use crate::tls::{Credentials, CredentialsError};
use crate::trust::{CertificateInfo, fingerprint, has_signed, serial_number};
use crate::validity::Validity;

/// File names within a directory of credentials.
pub(crate) const CA_FILE: &str = "ca.pem";
pub(crate) const CERTIFICATE_FILE: &str = "cert.pem";
pub(crate) const KEY_FILE: &str = "key.pem";
const CA_KEY_FILE: &str = "ca-key.pem";

/// Why a CA could not be created or loaded, or did not issue a certificate.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The cluster ID or an identity has invalid characters.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The identity belongs to another cluster than this CA.
    #[error("this CA issues certificates for cluster {ca_cluster:?}, not for {requested_cluster:?}")]
    OtherCluster {
        /// Cluster of the CA.
        ca_cluster: String,
        /// Cluster of the requested identity.
        requested_cluster: String,
    },
    /// The certificate is not that of a cluster CA.
    #[error("the CA certificate cannot be used: {0}")]
    NotAnAuthority(String),
    #[error("the CA's key does not belong to its certificate")]
    KeyMismatch,
    /// The request is invalid, its key is not an ECDSA P-256 key, or the certificate to renew was not issued by this
    /// CA.
    #[error("invalid certificate request: {0}")]
    InvalidRequest(String),
    #[error("the system returned no random bytes")]
    NoRandomBytes,
    /// A key could not be read or created, or signing failed.
    #[error("{}", key_or_signing_error_text(.0))]
    KeyOrSigningFailed(#[from] rcgen::Error),
    #[error(transparent)]
    File(#[from] FileError),
}

fn key_or_signing_error_text(error: &rcgen::Error) -> String {
    use rcgen::Error::{CouldNotParseKeyPair, PemError, RingKeyRejected};
    if matches!(error, CouldNotParseKeyPair | PemError(_) | RingKeyRejected(_)) {
        format!("cannot read the private key: {error}")
    } else {
        format!("cannot create the key, request or certificate: {error}")
    }
}

/// An additional name in a certificate, for clients that check names; those of Berth check only the identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum San {
    Dns(String),
    Ip(IpAddr),
}

impl San {
    /// The names of a controller or host that clients reach at `address:port`.
    pub fn for_server(name: &str, address: &str) -> Vec<Self> {
        vec![Self::Dns(name.to_owned()), Self::from_address(address)]
    }

    /// The IP address or DNS name in `address:port`.
    pub fn from_address(address: &str) -> Self {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        host.parse().map_or_else(|_| Self::Dns(host.to_owned()), Self::Ip)
    }
}

/// Certificate and key of a CA as text, to be stored.
#[derive(Clone)]
pub struct AuthorityPem {
    pub cert_pem: String,
    /// The private key in PEM: a secret.
    pub key_pem: Zeroizing<String>,
}

impl fmt::Debug for AuthorityPem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthorityPem").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}

/// A newly issued certificate with its key.
#[derive(Clone)]
pub struct IssuedCertificate {
    pub identity: Identity,
    /// The certificates of the trusted CAs.
    pub ca_pem: String,
    pub cert_pem: String,
    /// The private key in PEM: a secret.
    pub key_pem: Zeroizing<String>,
}

impl IssuedCertificate {
    /// Writes `ca.pem`, `cert.pem` and `key.pem` (mode 0600) into the existing directory `dir`.
    ///
    /// The key is written first: a program that reads the files in between finds a key that does not match, rejects it,
    /// and keeps its old credentials.
    pub fn save(&self, dir: &Path) -> Result<(), FileError> {
        self.save_as(&dir.join(CA_FILE), &dir.join(CERTIFICATE_FILE), &dir.join(KEY_FILE))
    }

    /// Like [`Self::save`], with other file names.
    pub fn save_as(&self, ca: &Path, certificate: &Path, key: &Path) -> Result<(), FileError> {
        write_private(key, self.key_pem.as_bytes())?;
        write_public(certificate, self.cert_pem.as_bytes())?;
        write_public(ca, self.ca_pem.as_bytes())
    }
}

impl fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssuedCertificate").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// A new key and the certificate request for it. The key never leaves the machine that generated it.
pub struct CertificateRequest {
    key_pem: Zeroizing<String>,
    der: Vec<u8>,
}

impl fmt::Debug for CertificateRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyRequest")
    }
}

impl CertificateRequest {
    /// Generates a P-256 key and its request.
    pub fn generate() -> Result<Self, AuthorityError> {
        Self::from_key(&KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
    }

    /// Reads the key from this file, or generates one and stores it there first. So a program that was interrupted
    /// repeats its request with the same key.
    pub fn load_or_generate(path: &Path) -> Result<Self, AuthorityError> {
        if path.exists() {
            let text = Zeroizing::new(read_key(path)?);
            let text = std::str::from_utf8(&text).map_err(|error| AuthorityError::InvalidRequest(error.to_string()))?;
            return Self::from_key(&KeyPair::from_pem(text)?);
        }
        let request = Self::generate()?;
        write_private(path, request.key_pem.as_bytes())?;
        Ok(request)
    }

    fn from_key(key: &KeyPair) -> Result<Self, AuthorityError> {
        let der = CertificateParams::default().serialize_request(key)?.der().to_vec();
        Ok(Self { key_pem: Zeroizing::new(key.serialize_pem()), der })
    }

    /// The request in DER. It is signed, so that nobody can request a certificate for another's key.
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// Combines the key with the certificate that was issued for it. Fails if they do not match, or if the certificate
    /// is not valid now.
    pub fn into_issued(self, ca_pem: String, cert_pem: String) -> Result<IssuedCertificate, CredentialsError> {
        let given = Credentials::from_pem(ca_pem.as_bytes(), cert_pem.as_bytes(), self.key_pem.as_bytes())?;
        Ok(IssuedCertificate { identity: given.identity().clone(), ca_pem, cert_pem, key_pem: self.key_pem })
    }
}

/// The public key in a certificate request.
fn public_key_of(request: &[u8]) -> Result<PublicKey, AuthorityError> {
    let invalid = |reason: &dyn fmt::Display| AuthorityError::InvalidRequest(reason.to_string());
    let request = CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(request))
        .map_err(|error| invalid(&error))?;
    if *request.public_key.algorithm() != PKCS_ECDSA_P256_SHA256 {
        return Err(invalid(&"its key is not an ECDSA P-256 key"));
    }
    Ok(request.public_key)
}

/// SHA-256 of the public key in a certificate request: the same for each request with that key.
pub fn public_key_hash(request: &[u8]) -> Result<[u8; 32], AuthorityError> {
    let key = public_key_of(request)?;
    Ok(digest(&SHA256, key.der_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

pub struct Authority {
    cluster: String,
    cert_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates a CA with a new key for this cluster.
    pub fn generate(cluster: &str, validity: Validity) -> Result<Self, AuthorityError> {
        validate_name(cluster)?;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        // Path length 1: a CA certificate below it is only that of its successor.
        let params = ca_certificate_params(cluster, validity, 1);
        let cert_pem = params.self_signed(&key)?.pem();
        Ok(Self { cluster: cluster.into(), cert_pem, issuer: Issuer::new(params, key) })
    }

    /// Creates a new CA for the same cluster, and its certificate signed by this CA, in PEM. Through that certificate,
    /// peers that trust only this CA also trust what the new one issues.
    pub fn create_successor(&self, validity: Validity) -> Result<(Self, String), AuthorityError> {
        let next = Self::generate(&self.cluster, validity)?;
        let between =
            ca_certificate_params(&self.cluster, validity, 0).signed_by(next.issuer.key(), &self.issuer)?.pem();
        Ok((next, between))
    }

    /// Reads a CA from the text of its certificate and key.
    pub fn from_pem(cert_pem: &str, key_pem: &str) -> Result<Self, AuthorityError> {
        let invalid = |what: &dyn fmt::Display| AuthorityError::NotAnAuthority(what.to_string());
        let der = CertificateDer::from_pem_slice(cert_pem.as_bytes()).map_err(|error| invalid(&error))?;
        let (_, parsed) = X509Certificate::from_der(&der).map_err(|error| invalid(&error))?;
        if !parsed.is_ca() {
            return Err(invalid(&"it is not a CA certificate"));
        }
        let cluster = parsed
            .subject()
            .iter_organization()
            .next()
            .and_then(|organization| organization.as_str().ok())
            .ok_or_else(|| invalid(&"its subject does not name a cluster"))?
            .to_owned();
        validate_name(&cluster)?;
        let key = KeyPair::from_pem(key_pem)?;
        if parsed.public_key().subject_public_key.data.as_ref() != key.public_key_raw() {
            return Err(AuthorityError::KeyMismatch);
        }
        let issuer = Issuer::from_ca_cert_der(&der, key)?;
        Ok(Self { cluster, cert_pem: cert_pem.into(), issuer })
    }

    pub fn to_pem(&self) -> AuthorityPem {
        AuthorityPem { cert_pem: self.cert_pem.clone(), key_pem: Zeroizing::new(self.issuer.key().serialize_pem()) }
    }

    /// Writes `ca.pem` and `ca-key.pem` (mode 0600) into the existing directory `dir`.
    pub fn save(&self, dir: &Path) -> Result<(), AuthorityError> {
        write_private(&dir.join(CA_KEY_FILE), self.to_pem().key_pem.as_bytes())?;
        Ok(write_public(&dir.join(CA_FILE), self.cert_pem.as_bytes())?)
    }

    /// Reads the files that [`Self::save`] wrote.
    pub fn load(dir: &Path) -> Result<Self, AuthorityError> {
        let cert = read_certificates(&dir.join(CA_FILE))?;
        let key = Zeroizing::new(read_key(&dir.join(CA_KEY_FILE))?);
        let text =
            |bytes| std::str::from_utf8(bytes).map_err(|error| AuthorityError::NotAnAuthority(error.to_string()));
        Self::from_pem(text(&cert)?, text(&key)?)
    }

    /// ID of the cluster that it issues certificates for.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// SHA-256 of its certificate. A machine that joins knows the cluster only by this hash.
    pub fn fingerprint(&self) -> [u8; 32] {
        let der = CertificateDer::from_pem_slice(self.cert_pem.as_bytes())
            .expect("the certificate was created or parsed by this type");
        fingerprint(&der)
    }

    /// Issues a certificate with a new P-256 key for `identity`, which must belong to this cluster.
    pub fn issue(
        &self,
        identity: &Identity,
        sans: &[San],
        validity: Validity,
    ) -> Result<IssuedCertificate, AuthorityError> {
        self.issue_with_epoch(identity, sans, validity, 0)
    }

    /// Like [`Self::issue`], with an epoch: the certificate is valid although earlier ones of the identity were
    /// revoked.
    pub fn issue_with_epoch(
        &self,
        identity: &Identity,
        sans: &[San],
        validity: Validity,
        epoch: u64,
    ) -> Result<IssuedCertificate, AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let cert_pem = self.sign(&key, identity, sans, validity, epoch)?;
        let (ca_pem, key_pem) = (self.cert_pem.clone(), Zeroizing::new(key.serialize_pem()));
        Ok(IssuedCertificate { identity: identity.clone(), ca_pem, cert_pem, key_pem })
    }

    /// Issues a certificate with a new key for the holder of this one, which may have expired. It keeps the epoch, so
    /// it is revoked if the old one was.
    pub fn reissue(
        &self,
        cert_pem: &[u8],
        sans: &[San],
        validity: Validity,
    ) -> Result<IssuedCertificate, AuthorityError> {
        let invalid = |reason: &dyn fmt::Display| AuthorityError::InvalidRequest(reason.to_string());
        let old = CertificateDer::from_pem_slice(cert_pem).map_err(|error| invalid(&error))?;
        let own = CertificateDer::from_pem_slice(self.cert_pem.as_bytes()).map_err(|error| invalid(&error))?;
        if !has_signed(&own, &old) {
            return Err(invalid(&"this CA did not issue the certificate that is to be renewed"));
        }
        let CertificateInfo { identity, epoch, .. } = CertificateInfo::read(&old)?;
        self.issue_with_epoch(&identity, sans, validity, epoch)
    }

    /// Issues a certificate of this epoch for the key of a [`CertificateRequest`]. Only the key is taken from the request; the
    /// caller decides on the identity.
    pub fn issue_for_request(
        &self,
        request: &[u8],
        identity: &Identity,
        sans: &[San],
        validity: Validity,
        epoch: u64,
    ) -> Result<String, AuthorityError> {
        self.sign(&public_key_of(request)?, identity, sans, validity, epoch)
    }

    fn sign(
        &self,
        key: &impl PublicKeyData,
        identity: &Identity,
        sans: &[San],
        validity: Validity,
        epoch: u64,
    ) -> Result<String, AuthorityError> {
        if identity.cluster() != self.cluster {
            return Err(AuthorityError::OtherCluster {
                ca_cluster: self.cluster.clone(),
                requested_cluster: identity.cluster().into(),
            });
        }
        let mut random = [0; 8];
        SystemRandom::new().fill(&mut random).map_err(|_| AuthorityError::NoRandomBytes)?;
        let mut params = CertificateParams::default();
        params.serial_number = Some(SerialNumber::from(serial_number(epoch, random)));
        params.not_before = validity.not_before.into();
        params.not_after = validity.not_after.into();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, self.cluster.as_str());
        params.distinguished_name.push(DnType::OrganizationalUnitName, identity.role().as_str());
        params.distinguished_name.push(DnType::CommonName, identity.name());
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if identity.role().is_server() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.subject_alt_names.push(SanType::URI(identity.to_string().try_into()?));
        for san in sans {
            params.subject_alt_names.push(match san {
                San::Dns(name) => SanType::DnsName(name.as_str().try_into()?),
                San::Ip(address) => SanType::IpAddress(*address),
            });
        }
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

/// Parameters of a CA certificate. `beneath` is the maximum number of CA certificates between it and a leaf.
fn ca_certificate_params(cluster: &str, validity: Validity, beneath: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = validity.not_before.into();
    params.not_after = validity.not_after.into();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, cluster);
    params.distinguished_name.push(DnType::CommonName, "Berth cluster CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(beneath));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    fn authority(cluster: &str) -> Authority {
        Authority::generate(cluster, Validity::for_days(SystemTime::now(), 2)).unwrap()
    }

    fn issue(authority: &Authority, role: Role) -> IssuedCertificate {
        let identity = Identity::new(authority.cluster(), role, "n1").unwrap();
        authority.issue(&identity, &[San::Dns("n1.example".into())], Validity::for_days(SystemTime::now(), 1)).unwrap()
    }

    use crate::identity::Role;

    #[test]
    fn certificate_has_identity_and_key_usages_of_its_role() {
        let authority = authority("lab");
        for role in Role::ALL {
            let issued = issue(&authority, role);
            let der = CertificateDer::from_pem_slice(issued.cert_pem.as_bytes()).unwrap();
            assert_eq!(Identity::from_certificate(&der).unwrap(), issued.identity);
            let (_, parsed) = X509Certificate::from_der(&der).unwrap();
            let usage = parsed.extended_key_usage().unwrap().unwrap().value;
            assert!(usage.client_auth && !usage.any);
            assert_eq!(usage.server_auth, role.is_server(), "{role}");
            assert!(!parsed.is_ca());
            let usage = parsed.key_usage().unwrap().unwrap().value;
            assert!(usage.digital_signature() && !usage.key_cert_sign());
        }
    }

    #[test]
    fn saved_authority_can_be_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let first = authority("lab");
        first.save(dir.path()).unwrap();
        let second = Authority::load(dir.path()).unwrap();
        assert_eq!(second.cluster(), "lab");
        assert_eq!(second.cert_pem(), first.cert_pem());
        let issued = issue(&second, Role::Host);
        crate::Trust::from_pem("lab", first.cert_pem().as_bytes())
            .unwrap()
            .verify_client(&[CertificateDer::from_pem_slice(issued.cert_pem.as_bytes()).unwrap()], SystemTime::now())
            .unwrap();
    }

    #[test]
    fn authority_rejects_other_clusters_and_foreign_keys() {
        let (lab, other) = (authority("lab"), authority("other"));
        let outsider = Identity::new("other", Role::Host, "n1").unwrap();
        let refused = lab.issue(&outsider, &[], Validity::for_days(SystemTime::now(), 1)).unwrap_err();
        assert!(matches!(refused, AuthorityError::OtherCluster { .. }));
        let refused = Authority::from_pem(lab.cert_pem(), &other.to_pem().key_pem).unwrap_err();
        assert!(matches!(refused, AuthorityError::KeyMismatch));
        let leaf = issue(&lab, Role::Controller);
        let refused = Authority::from_pem(&leaf.cert_pem, &leaf.key_pem).unwrap_err();
        assert!(matches!(refused, AuthorityError::NotAnAuthority(_)));
        assert!(Authority::generate("Not A Cluster", Validity::for_days(SystemTime::now(), 1)).is_err());
    }

    #[test]
    fn certify_takes_only_the_key_from_the_request() {
        let authority = authority("lab");
        let identity = Identity::new("lab", Role::Host, "h1").unwrap();
        let validity = Validity::for_days(SystemTime::now(), 1);
        let request = CertificateRequest::generate().unwrap();
        let cert_pem = authority.issue_for_request(request.der(), &identity, &[], validity, 7).unwrap();
        let der = CertificateDer::from_pem_slice(cert_pem.as_bytes()).unwrap();
        assert_eq!(crate::trust::CertificateInfo::read(&der).unwrap().epoch, 7);
        // An expired certificate is exchanged for a new one of the same epoch.
        let old = authority
            .issue_with_epoch(
                &identity,
                &[],
                Validity::for_duration(SystemTime::UNIX_EPOCH, Duration::from_hours(24)),
                9,
            )
            .unwrap();
        let new = authority.reissue(old.cert_pem.as_bytes(), &[], validity).unwrap();
        let der = CertificateDer::from_pem_slice(new.cert_pem.as_bytes()).unwrap();
        assert_eq!((new.identity, crate::trust::CertificateInfo::read(&der).unwrap().epoch), (identity.clone(), 9));
        assert!(
            super::Authority::generate("lab", validity)
                .unwrap()
                .reissue(old.cert_pem.as_bytes(), &[], validity)
                .is_err()
        );
        // After an interruption, it repeats the request with the same key.
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key.pem.next");
        let hashes =
            [(); 2].map(|()| public_key_hash(CertificateRequest::load_or_generate(&path).unwrap().der()).unwrap());
        assert!(hashes[0] == hashes[1] && hashes[0] != public_key_hash(request.der()).unwrap());

        let mut altered = request.der().to_vec();
        *altered.last_mut().unwrap() ^= 1;
        for wrong in [&altered[..], b"", b"request"] {
            let refused = authority.issue_for_request(wrong, &identity, &[], validity, 7).unwrap_err();
            assert!(matches!(refused, AuthorityError::InvalidRequest(_)), "{refused}");
        }
        let other = CertificateRequest::generate().unwrap();
        assert!(matches!(
            other.into_issued(authority.cert_pem().into(), cert_pem.clone()),
            Err(CredentialsError::KeyMismatch(_))
        ));
        assert_eq!(request.into_issued(authority.cert_pem().into(), cert_pem).unwrap().identity, identity);
    }

    #[test]
    fn debug_output_shows_no_key() {
        let authority = authority("lab");
        let issued = issue(&authority, Role::Host);
        let shown = format!("{authority:?} {:?} {issued:?}", authority.to_pem());
        assert!(!shown.contains("PRIVATE"), "{shown}");
    }
}
