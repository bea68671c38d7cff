//! The keys of a guest cluster, and the tokens and certificates that follow from them.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use berth_control::guest_cluster::GuestAccess;
use berth_model::guest_cluster::API_PORT;
use berth_model::{Name, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _,
};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{digest, hmac};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use serde::{Deserialize, Serialize};
use serde_json::json;
use zeroize::Zeroizing;

use super::rights::holder_group;

const HOUR: Duration = Duration::from_secs(3600);
/// Kubernetes cannot replace its authorities without an outage, so they outlive the cluster.
const AUTHORITY_LIFETIME: Duration = Duration::from_hours(30 * 365 * 24);
/// How far the clock of a guest may differ from that of a controller.
const CLOCK_SKEW: Duration = HOUR;

/// Stored as JSON in a sealed secret, so later releases must be able to read it.
#[derive(Serialize, Deserialize)]
pub(super) struct Keys {
    kubernetes: Certified,
    front_proxy: Certified,
    etcd: Certified,
    /// Signs the tokens of ServiceAccounts; in PEM.
    service_accounts: Zeroizing<String>,
    /// The tokens of all nodes follow from it.
    token_seed: Zeroizing<String>,
}

/// A certificate with its key, in PEM.
#[derive(Serialize, Deserialize)]
struct Certified {
    certificate: String,
    key: Zeroizing<String>,
}

/// A bootstrap token of Kubernetes.
pub(super) struct JoinToken {
    /// Six characters; no secret.
    pub(super) id: String,
    /// The secret part of the token, sixteen characters as kubeadm demands.
    pub(super) secret: String,
}

impl Keys {
    pub(super) fn generate(now: Timestamp) -> Result<Self, String> {
        let mut seed = Zeroizing::new([0; 32]);
        SystemRandom::new().fill(&mut *seed).map_err(|_| "the controller's system returns no random bytes")?;
        Ok(Self {
            kubernetes: Certified::authority("kubernetes", now).map_err(unusable)?,
            front_proxy: Certified::authority("front-proxy-ca", now).map_err(unusable)?,
            etcd: Certified::authority("etcd-ca", now).map_err(unusable)?,
            service_accounts: KeyPair::generate().map_err(unusable)?.serialize_pem().into(),
            token_seed: hex(&*seed).into(),
        })
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        // The parser's message could quote a key.
        serde_json::from_slice(bytes).map_err(|_| "the secret with the keys of the cluster is damaged".into())
    }

    pub(super) fn to_bytes(&self) -> Result<Vec<u8>, String> {
        serde_json::to_vec(self).map_err(unusable)
    }

    /// The files that all control-plane nodes share, by their paths in kubeadm's directory of certificates.
    pub(super) fn shared_files(&self) -> Result<Vec<(String, String)>, String> {
        let public = KeyPair::from_pem(&self.service_accounts).map_err(unusable)?.public_key_pem();
        let mut files = vec![("sa.key".into(), self.service_accounts.to_string()), ("sa.pub".into(), public)];
        for (name, authority) in
            [("ca", &self.kubernetes), ("front-proxy-ca", &self.front_proxy), ("etcd/ca", &self.etcd)]
        {
            files.push((format!("{name}.crt"), authority.certificate.clone()));
            files.push((format!("{name}.key"), authority.key.to_string()));
        }
        Ok(files)
    }

    /// The hash by which a joining node recognises the cluster.
    pub(super) fn pin(&self) -> Result<String, String> {
        let public = KeyPair::from_pem(&self.kubernetes.key).map_err(unusable)?.subject_public_key_info();
        Ok(format!("sha256:{}", hex(digest::digest(&digest::SHA256, &public).as_ref())))
    }

    /// Always the same for a node, and valid only while the guest cluster has a Secret with it.
    pub(super) fn join_token(&self, node: &Name) -> JoinToken {
        const DIGITS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.token_seed.as_bytes()), node.as_str().as_bytes());
        let text = |bytes: &[u8]| bytes.iter().map(|byte| char::from(DIGITS[usize::from(byte % 32)])).collect();
        JoinToken { id: text(&tag.as_ref()[..6]), secret: text(&tag.as_ref()[6..22]) }
    }

    /// No change of roles in the guest cluster can lock out this client.
    pub(super) fn api_client(&self, now: Timestamp) -> Result<Arc<ClientConfig>, String> {
        self.kubernetes.client_config(now)
    }

    pub(super) fn etcd_client(&self, now: Timestamp) -> Result<Arc<ClientConfig>, String> {
        self.etcd.client_config(now)
    }
}

impl Certified {
    fn authority(name: &str, now: Timestamp) -> Result<Self, rcgen::Error> {
        let mut params = certificate_params(name, now, AUTHORITY_LIFETIME);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages.push(KeyUsagePurpose::KeyCertSign);
        let key = KeyPair::generate()?;
        Ok(Self { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem().into() })
    }

    fn issue_client(&self, user: &str, group: &str, now: Timestamp, lifetime: Duration) -> Result<Self, rcgen::Error> {
        let mut params = certificate_params(user, now, lifetime);
        params.distinguished_name.push(DnType::OrganizationName, group);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_ca_cert_pem(&self.certificate, KeyPair::from_pem(&self.key)?)?;
        let key = KeyPair::generate()?;
        Ok(Self { certificate: params.signed_by(&key, &issuer)?.pem(), key: key.serialize_pem().into() })
    }

    /// Trusts only this authority, and shows a certificate of it.
    fn client_config(&self, now: Timestamp) -> Result<Arc<ClientConfig>, String> {
        let own = self.issue_client("berth", "system:masters", now, CLOCK_SKEW + HOUR).map_err(unusable)?;
        let certificate = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).map_err(unusable);
        let mut roots = RootCertStore::empty();
        roots.add(certificate(&self.certificate)?).map_err(unusable)?;
        let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes()).map_err(unusable)?;
        let config = ClientConfig::builder_with_provider(berth_pki::crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate(&own.certificate)?], key);
        config.map(Arc::new).map_err(unusable)
    }
}

/// A kubeconfig with a new certificate for an administrator. Unless `user` is a holder, it has kubeadm's group, which
/// nodes need too, and cannot be revoked.
pub(crate) fn kubeconfig(
    access: &GuestAccess,
    user: &str,
    lifetime: Duration,
    now: Timestamp,
) -> Result<String, String> {
    let authority = Keys::parse(&access.keys.0)?.kubernetes;
    let lifetime = lifetime.min(AUTHORITY_LIFETIME);
    let group = access
        .cluster
        .requests
        .holders
        .get(user)
        .map_or_else(|| "kubeadm:cluster-admins".to_owned(), |id| holder_group(id));
    let own = authority.issue_client(user, &group, now, lifetime).map_err(unusable)?;
    let (name, address) = (&access.cluster.meta.name, access.cluster.spec.networking.api_address);
    // In quotes, because YAML takes names such as `no` and `1e3` for something else.
    let (name, account) = (json!(name.as_str()), json!(format!("{user}@{name}")));
    let [authority, certificate, key] =
        [authority.certificate.as_str(), own.certificate.as_str(), own.key.as_str()].map(|pem| STANDARD.encode(pem));
    Ok(format!(
        "apiVersion: v1
kind: Config
current-context: {name}
contexts:
  - name: {name}
    context:
      cluster: {name}
      user: {account}
clusters:
  - name: {name}
    cluster:
      server: https://{address}:{API_PORT}
      certificate-authority-data: {authority}
users:
  - name: {account}
    user:
      client-certificate-data: {certificate}
      client-key-data: {key}
"
    ))
}

fn certificate_params(name: &str, now: Timestamp, lifetime: Duration) -> CertificateParams {
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(now.as_millis());
    let mut params = CertificateParams::default();
    (params.not_before, params.not_after) = (now - CLOCK_SKEW, now + lifetime);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn unusable(error: impl std::fmt::Display) -> String {
    format!("a key of the cluster cannot be made or used: {error}")
}
