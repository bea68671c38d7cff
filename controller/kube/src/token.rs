//! Tokens of ServiceAccounts: JSON Web Tokens, signed with a key that only their ServiceAccount has.
//!
//! Nothing is stored for a token. It ends when it expires, when its ServiceAccount is deleted, or with its Secret or VM.

use std::fmt;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use berth_control::Seal;
use berth_model::kube::{KubeKind, KubeObject};
use berth_model::{Actor, Millis, Name, Timestamp, Uid, VmUid};
use berth_state::Cluster;
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::json::{self, Json as _};
use crate::source::Body;
use crate::status::{Result, Status};

/// Type of a Secret that gets a token.
pub(crate) const TOKEN_TYPE: &str = "kubernetes.io/service-account-token";
/// Names the ServiceAccount of such a Secret.
pub(crate) const ACCOUNT_ANNOTATION: &str = "kubernetes.io/service-account.name";
const HEADER: &str = r#"{"alg":"HS256","typ":"JWT"}"#;
const DEFAULT_SECONDS: u64 = 3600;
/// From the minimum of Kubernetes to the maximum of Berth's own tokens.
const SECONDS: std::ops::RangeInclusive<u64> = 600..=366 * 86_400;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Claims {
    namespace: Name,
    name: String,
    /// In seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exp: Option<u64>,
    /// Name and UID of the Secret that holds the token, which is valid only while that exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secret: Option<(String, Uid)>,
    /// Likewise for the VM whose guest has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    vm: Option<Uid>,
}

/// A token as a client presented it; not verified.
#[derive(Clone)]
pub(crate) struct Token {
    claims: Claims,
    signed: String,
    signature: Vec<u8>,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.claims.fmt(f)
    }
}

pub(crate) fn new_key() -> Result<String> {
    let mut key = [0; 32];
    SystemRandom::new().fill(&mut key).map_err(|_| Status::new(500, "the system returned no random bytes"))?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(key))
}

fn key_of(seal: &dyn Seal, account: &KubeObject) -> Result<hmac::Key> {
    match Body::open(seal, account)?.token_key.as_bytes() {
        [] => Err(Status::new(500, "the ServiceAccount has no key; delete it and create it again")),
        key => Ok(hmac::Key::new(hmac::HMAC_SHA256, key)),
    }
}

/// Creates a token that lasts until it expires, or as long as the Secret or VirtualMachine that holds it.
pub(crate) fn issue(
    seal: &dyn Seal,
    account: &KubeObject,
    expires_at: Option<Timestamp>,
    holder: Option<&KubeObject>,
) -> Result<String> {
    let secret = holder.filter(|holder| holder.kind == KubeKind::Secret);
    let claims = Claims {
        namespace: account.meta.project.clone(),
        name: account.name.clone(),
        exp: expires_at.map(|at| at.as_millis() / 1000),
        secret: secret.map(|secret| (secret.name.clone(), secret.meta.uid)),
        vm: holder.filter(|_| secret.is_none()).map(|vm| vm.meta.uid),
    };
    let claims = serde_json::to_vec(&claims).expect("plain values can be encoded");
    let signed = format!("{}.{}", BASE64_URL_SAFE_NO_PAD.encode(HEADER), BASE64_URL_SAFE_NO_PAD.encode(claims));
    let signature = hmac::sign(&key_of(seal, account)?, signed.as_bytes());
    Ok(format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature)))
}

/// The status of a TokenRequest.
pub(crate) fn answer(
    view: &Cluster,
    seal: &dyn Seal,
    account: &KubeObject,
    spec: &Value,
    now: Timestamp,
) -> Result<Value> {
    let seconds = spec.get("expirationSeconds").map_or(Some(DEFAULT_SECONDS), Value::as_u64);
    let seconds = seconds.filter(|seconds| seconds >= SECONDS.start());
    let seconds = seconds
        .ok_or_else(|| Status::invalid("spec.expirationSeconds", "may not specify a duration less than 10 minutes"))?;
    let (bound, expires_at) = (&spec["boundObjectRef"], now.plus(Millis::seconds(seconds.min(*SECONDS.end()))));
    let secret = view
        .kube
        .find(KubeKind::Secret, &account.meta.project, bound["name"].text())
        .filter(|_| bound["kind"] == "Secret")
        .filter(|secret| ["", secret.meta.uid.as_str()].contains(&bound["uid"].text()));
    if secret.is_none() && !bound.is_blank() {
        return Err(Status::invalid("spec.boundObjectRef", "must be an existing Secret"));
    }
    let token = issue(seal, account, Some(expires_at), secret.map(AsRef::as_ref))?;
    Ok(json!({"token": token, "expirationTimestamp": json::time(expires_at)}))
}

impl Token {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (signed, signature) = text.rsplit_once('.')?;
        let claims = serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(signed.split_once('.')?.1).ok()?).ok()?;
        Some(Self { claims, signed: signed.to_owned(), signature: BASE64_URL_SAFE_NO_PAD.decode(signature).ok()? })
    }

    /// Its ServiceAccount, if the token is valid now.
    pub(crate) fn verify(&self, view: &Cluster, seal: &dyn Seal, now: Timestamp) -> Option<Actor> {
        let Claims { namespace, name, exp, secret, vm } = &self.claims;
        let find = |kind, name| view.kube.find(kind, namespace, name).filter(|stored| !stored.meta.is_deleting());
        hmac::verify(
            &key_of(seal, find(KubeKind::ServiceAccount, name)?).ok()?,
            self.signed.as_bytes(),
            &self.signature,
        )
        .ok()?;
        let has_secret = |(name, uid): &(String, Uid)| {
            view.kube
                .find(KubeKind::Secret, namespace, name)
                .is_some_and(|secret| secret.meta.uid == *uid && !secret.meta.is_deleting())
        };
        let is_valid = exp.is_none_or(|exp| now.as_millis() / 1000 < exp)
            && secret.as_ref().is_none_or(has_secret)
            && vm.is_none_or(|vm| view.vms.get(&VmUid(vm)).is_some_and(|vm| !vm.meta.is_deleting()));
        is_valid.then(|| Actor::service_account(namespace, name))
    }
}
