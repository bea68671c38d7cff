//! The identity in a certificate: cluster, role and name, as one URI in the subject alternative names.
//!
//! The URI is `berth://CLUSTER/ROLE/NAME`. Parsing is strict, because two spellings of one identity would be two keys
//! in a table of rights: only the form that [`Identity`] prints is accepted, and a certificate with more than one berth
//! URI has no valid identity.

use std::fmt;
use std::str::FromStr;

use rustls_pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

const URI_SCHEME: &str = "berth://";

/// Maximum length of a cluster or peer name in characters: that of a DNS label.
const MAX_NAME_LENGTH: usize = 63;

/// Why a text or a certificate does not contain a valid identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// Not of the form `berth://CLUSTER/ROLE/NAME`.
    #[error("{0:?} is not of the form berth://CLUSTER/ROLE/NAME")]
    InvalidFormat(String),
    /// A role that this version does not know.
    #[error("unknown role {0:?}; the roles are controller, host, operator and scraper")]
    UnknownRole(String),
    /// A cluster or name that is empty, too long or has invalid characters.
    #[error("invalid name {0:?}: use 1 to 63 of a-z, 0-9, '-' and '.', with a letter or digit at both ends")]
    InvalidName(String),
    #[error("the certificate cannot be read: {0}")]
    UnreadableCertificate(String),
    #[error("the certificate has no identity: its subject alternative names contain no berth:// URI")]
    NoIdentity,
    #[error("the certificate has more than one identity: expected a single berth:// URI")]
    MultipleIdentities,
}

/// What the holder of a certificate may act as.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// A controller of the cluster.
    Controller,
    /// The daemon of a host that runs VMs.
    Host,
    /// A person or program that uses the API.
    Operator,
    /// A monitoring system that reads metrics.
    Scraper,
    /// Kubernetes' autoscaler in a guest cluster.
    Autoscaler,
}

impl Role {
    pub const ALL: [Self; 5] = [Self::Controller, Self::Host, Self::Operator, Self::Scraper, Self::Autoscaler];

    /// The role as it is written in the URI.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Controller => "controller",
            Self::Host => "host",
            Self::Operator => "operator",
            Self::Scraper => "scraper",
            Self::Autoscaler => "autoscaler",
        }
    }

    /// Whether holders of this role accept connections, and so need a server certificate too.
    pub fn is_server(self) -> bool {
        match self {
            Self::Controller | Self::Host => true,
            Self::Operator | Self::Scraper | Self::Autoscaler => false,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Role {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        Self::ALL.into_iter().find(|role| role.as_str() == text).ok_or_else(|| IdentityError::UnknownRole(text.into()))
    }
}

/// The identity of a certificate's holder: `berth://CLUSTER/ROLE/NAME`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Identity {
    cluster: String,
    role: Role,
    name: String,
}

impl Identity {
    /// Fails for parts that could not be printed and parsed again.
    pub fn new(cluster: impl Into<String>, role: Role, name: impl Into<String>) -> Result<Self, IdentityError> {
        let (cluster, name) = (cluster.into(), name.into());
        for part in [&cluster, &name] {
            validate_name(part)?;
        }
        Ok(Self { cluster, role, name })
    }

    /// Reads the identity from the only berth URI of a certificate.
    ///
    /// Does not check whether the certificate is trusted; [`crate::Trust`] does.
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Result<Self, IdentityError> {
        let (rest, parsed) = X509Certificate::from_der(certificate)
            .map_err(|error| IdentityError::UnreadableCertificate(error.to_string()))?;
        if !rest.is_empty() {
            return Err(IdentityError::UnreadableCertificate("extra bytes after its end".into()));
        }
        let names = parsed
            .subject_alternative_name()
            .map_err(|error| IdentityError::UnreadableCertificate(error.to_string()))?
            .ok_or(IdentityError::NoIdentity)?;
        let mut uris = names.value.general_names.iter().filter_map(|name| match name {
            // The scheme is compared without case, so that another spelling is rejected below and not ignored.
            GeneralName::URI(uri)
                if uri.split(':').next().is_some_and(|scheme| scheme.eq_ignore_ascii_case("berth")) =>
            {
                Some(*uri)
            }
            _ => None,
        });
        let uri = uris.next().ok_or(IdentityError::NoIdentity)?;
        if uris.next().is_some() {
            return Err(IdentityError::MultipleIdentities);
        }
        uri.parse()
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub fn role(&self) -> Role {
        self.role
    }

    /// The name, unique within cluster and role.
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// Checks that a text can be the cluster or the name of an identity.
pub(crate) fn validate_name(part: &str) -> Result<(), IdentityError> {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bytes = part.as_bytes();
    let good = bytes.len() <= MAX_NAME_LENGTH
        && bytes.first().copied().is_some_and(plain)
        && bytes.last().copied().is_some_and(plain)
        && bytes.iter().all(|&byte| plain(byte) || byte == b'-' || byte == b'.');
    if good { Ok(()) } else { Err(IdentityError::InvalidName(part.into())) }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{URI_SCHEME}{}/{}/{}", self.cluster, self.role, self.name)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Identity {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let form = || IdentityError::InvalidFormat(text.into());
        let mut parts = text.strip_prefix(URI_SCHEME).ok_or_else(form)?.split('/');
        let (Some(cluster), Some(role), Some(name), None) = (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(form());
        };
        Self::new(cluster, role.parse()?, name)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAME_PATTERN: &str = "[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?";

    proptest! {
        #[test]
        fn printed_identity_can_be_parsed(cluster in NAME_PATTERN, name in NAME_PATTERN, role in prop::sample::select(Role::ALL.to_vec())) {
            let identity = Identity::new(cluster, role, name).unwrap();
            prop_assert_eq!(identity.to_string().parse::<Identity>().unwrap(), identity);
        }

        #[test]
        fn parsed_identity_prints_the_same(text in "(berth|BERTH|http)?(:|://)?[a-zA-Z0-9/%?#:@ ._-]{0,40}") {
            if let Ok(identity) = text.parse::<Identity>() {
                prop_assert_eq!(identity.to_string(), text);
            }
        }
    }

    #[test]
    fn invalid_identities_are_rejected() {
        for text in [
            "",
            "berth://",
            "berth://lab/host",
            "berth://lab/host/",
            "berth:///host/h1",
            "berth://lab/host/h1/",
            "berth://lab/host/h1/x",
            "berth://lab//h1",
            "berth://lab/Host/h1",
            "berth://lab/root/h1",
            "BERTH://lab/host/h1",
            "https://lab/host/h1",
            "berth://Lab/host/h1",
            "berth://lab:1/host/h1",
            "berth://a@lab/host/h1",
            "berth://lab/host/h%31",
            "berth://lab/host/h1?x",
            "berth://lab/host/h1#x",
            "berth://lab/host/..",
            "berth://lab/host/-h",
            "berth://lab/host/h\0",
            "berth://lab/host/h1\n",
            " berth://lab/host/h1",
            "berth://lab/host/hé",
        ] {
            assert!(text.parse::<Identity>().is_err(), "{text:?}");
        }
        assert!(Identity::new("lab", Role::Host, "h".repeat(64)).is_err());
        assert!(Identity::new("lab", Role::Host, "h".repeat(63)).is_ok());
    }

    fn certificate_with_uris(uris: &[&str]) -> CertificateDer<'static> {
        let mut params = rcgen::CertificateParams::default();
        params.subject_alt_names = uris.iter().map(|uri| rcgen::SanType::URI((*uri).try_into().unwrap())).collect();
        let key = rcgen::KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().clone()
    }

    #[test]
    fn certificate_must_have_exactly_one_identity() {
        let read = |uris: &[&str]| Identity::from_certificate(&certificate_with_uris(uris));
        let h1 = "berth://lab/host/h1";
        assert_eq!(read(&[h1]).unwrap().to_string(), h1);
        assert_eq!(read(&["https://example.com/", h1]).unwrap().to_string(), h1);
        assert_eq!(read(&[]), Err(IdentityError::NoIdentity));
        assert_eq!(read(&["https://example.com/"]), Err(IdentityError::NoIdentity));
        assert_eq!(read(&[h1, "berth://lab/controller/c1"]), Err(IdentityError::MultipleIdentities));
        assert_eq!(read(&[h1, h1]), Err(IdentityError::MultipleIdentities));
        assert_eq!(read(&[h1, "BERTH://lab/controller/c1"]), Err(IdentityError::MultipleIdentities));
        assert!(matches!(read(&["Berth://lab/host/h1"]), Err(IdentityError::InvalidFormat(_))));
        assert!(matches!(
            Identity::from_certificate(&CertificateDer::from(vec![0x30, 0x03, 1, 2, 3])),
            Err(IdentityError::UnreadableCertificate(_))
        ));
    }
}
