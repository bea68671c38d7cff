//! Decides whether the certificate of a BMC is trusted, and remembers why not.
//!
//! A pinned certificate may be anything that BMCs are delivered with: self-signed, expired, for another name, or of X.509
//! version 1. rustls cannot parse the last kind, so the key for the signature of the handshake is extracted here.

use std::fmt;
use std::sync::{Arc, OnceLock};

use ring::digest::{SHA256, digest};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::error::Error;

/// SHA-256 of a certificate, in lower-case hexadecimal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Fingerprint(String);

impl Fingerprint {
    /// Also as browsers and openssl show it: in upper case, with colons or spaces.
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let text = text.to_ascii_lowercase();
        let digits = text.strip_prefix("sha256:").unwrap_or(&text).replace([':', ' '], "");
        let is_valid = digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        if is_valid { Ok(Self(digits)) } else { Err(Error::Fingerprint) }
    }

    pub(crate) fn of(certificate: &[u8]) -> Self {
        let bytes: Vec<_> = digest(&SHA256, certificate).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        Self(bytes.concat())
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Debug)]
enum Trust {
    Pinned(Fingerprint),
    /// None on a system without authorities.
    Authorities(Option<Arc<WebPkiServerVerifier>>),
}

#[derive(Debug)]
pub(crate) struct Verifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
    rejection: OnceLock<Error>,
}

impl Verifier {
    pub(crate) fn pinned(fingerprint: Fingerprint) -> Self {
        Self::new(Trust::Pinned(fingerprint))
    }

    pub(crate) fn trusting(authorities: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities);
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), berth_http::crypto_provider()).build();
        Self::new(Trust::Authorities(verifier.ok()))
    }

    fn new(trust: Trust) -> Self {
        Self {
            trust,
            algorithms: berth_http::crypto_provider().signature_verification_algorithms,
            rejection: OnceLock::new(),
        }
    }

    /// Why a handshake has failed, if this verifier has ended it.
    pub(crate) fn rejection(&self) -> Option<Error> {
        self.rejection.get().cloned()
    }

    fn reject(&self, reason: Error) -> rustls::Error {
        self.rejection.get_or_init(|| reason);
        CertificateError::ApplicationVerificationFailure.into()
    }

    fn verify_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let (_, parsed) =
            x509_parser::parse_x509_certificate(certificate).map_err(|_| self.reject(Error::UnusableKey))?;
        let key = &parsed.public_key().subject_public_key.data;
        let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        for algorithm in of_scheme.flat_map(|(_, algorithms)| *algorithms) {
            if algorithm.verify_signature(key, message, signed.signature()).is_ok() {
                return Ok(HandshakeSignatureValid::assertion());
            }
        }
        Err(self.reject(Error::UnusableKey))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let seen = Fingerprint::of(certificate);
        match &self.trust {
            Trust::Pinned(pinned) if *pinned == seen => Ok(ServerCertVerified::assertion()),
            Trust::Pinned(_) => Err(self.reject(Error::OtherCertificate(seen.to_string()))),
            Trust::Authorities(authorities) => {
                let verified = authorities.as_ref().and_then(|authorities| {
                    authorities.verify_server_cert(certificate, intermediates, name, ocsp_response, now).ok()
                });
                verified.ok_or_else(|| self.reject(Error::UntrustedCertificate(seen.to_string())))
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verify_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verify_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_is_read_as_tools_show_it() {
        let plain = Fingerprint("ab".repeat(32));
        for text in [plain.to_string(), ["AB"; 32].join(":"), ["AB"; 32].join(" "), format!("SHA256:{plain}")] {
            assert_eq!(Fingerprint::parse(&text).unwrap(), plain);
        }
        for text in [String::new(), "ab".repeat(20), "xy".repeat(32)] {
            assert_eq!(Fingerprint::parse(&text), Err(Error::Fingerprint));
        }
    }

    #[test]
    fn authority_vouches_only_for_the_names_in_a_certificate() {
        let certificate = rcgen::generate_simple_self_signed(["bmc-1".to_owned()]).unwrap().cert.der().clone();
        let accepts = |authorities, name: &'static str| {
            let (verifier, name) = (Verifier::trusting(authorities), name.try_into().unwrap());
            verifier.verify_server_cert(&certificate, &[], &name, &[], UnixTime::now()).is_ok()
        };
        assert!(accepts(vec![certificate.clone()], "bmc-1"));
        assert!(!accepts(vec![certificate.clone()], "bmc-2"));
        assert!(!accepts(Vec::new(), "bmc-1"));
    }
}
