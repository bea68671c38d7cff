//! Replacement of the sealing key, and encryption of all sealed values with the new one.

use berth_model::Uid;
use berth_model::credential::{ResealedValue, SealedOwner};
use berth_state::{Body, Cluster};

use crate::credentials::AUTHORITY_CONTEXT;
use crate::error::{Error, ErrorKind};
use crate::handle::{Answer, Caller, Control, RequiredRight};

/// Encryption context of a new sealing key on its way to the other controllers.
pub const WRAPPED_KEY_CONTEXT: &[u8] = b"sealing key";

/// Maximum size of the values that one command encrypts again, unless a single value is larger. It leaves enough free
/// space in a log entry.
const MAX_RESEAL_BYTES: usize = 1 << 20;
/// Size of the data stored with each value, in bytes, at most.
const MAX_VALUE_OVERHEAD_BYTES: usize = 512;

fn wrap_key_error(reason: String) -> Error {
    let message = "the new sealing key cannot be encrypted for the other controllers; the sealing key was not replaced";
    let mut error = Error::new(ErrorKind::Internal, "BE-9001", message);
    error.context = Some(reason);
    error
}

/// This error is only logged, so its message contains the reason.
fn reseal_error(owner: &SealedOwner, reason: &str) -> Error {
    let description = match owner {
        SealedOwner::Vm { vm } => format!("the user data of VM {vm}"),
        SealedOwner::Secret { project, name } => format!("secret {project}/{name}"),
        SealedOwner::Kube(key) => format!("the Kubernetes object {key}"),
        SealedOwner::Account(name) => format!("the password of account {name}"),
        SealedOwner::Authority => "the private key of the certificate authority".to_owned(),
    };
    let message = format!(
        "{description} cannot be encrypted with the new sealing key, so the former key is kept until a retry succeeds: {reason}"
    );
    Error::new(ErrorKind::Internal, "BE-9001", message)
}

/// Encryption context of the body of a Kubernetes object. It differs from that of the user data of a VM with this UID.
pub fn kube_context(uid: Uid) -> Vec<u8> {
    format!("kube {uid}").into_bytes()
}

/// Encryption context of a sealed value.
fn encryption_context(view: &Cluster, owner: &SealedOwner) -> Option<Vec<u8>> {
    Some(match owner {
        SealedOwner::Vm { vm } => vm.0.as_str().as_bytes().to_vec(),
        SealedOwner::Secret { project, name } => view.secret(project, name)?.meta.uid.as_str().as_bytes().to_vec(),
        SealedOwner::Kube(key) => kube_context(view.kube.get(key)?.meta.uid),
        SealedOwner::Account(name) => crate::logins::password_context(view.accounts.get(name)?),
        SealedOwner::Authority => AUTHORITY_CONTEXT.to_vec(),
    })
}

impl Control {
    /// Replaces the sealing key with `key`, which has this ID.
    pub async fn replace_sealing_key(&self, caller: &Caller, id: &str, key: &[u8]) -> Result<Answer, Error> {
        let wrapped_key = self.seal.seal(key, WRAPPED_KEY_CONTEXT).map_err(wrap_key_error)?;
        let body = Body::ReplaceSealingKey { id: id.to_owned(), wrapped_key };
        self.propose_change(caller, RequiredRight::AnyRole, |_| Ok(body.clone())).await
    }

    /// Encrypts some of the values again that still use the former key. Returns whether none is left.
    pub async fn reseal_next_batch(&self) -> Result<bool, Error> {
        let view = self.applied_state();
        let Some((id, wrapped_key)) = view.wrapped_sealing_key() else { return Ok(true) };
        let (mut values, mut bytes) = (Vec::new(), 0);
        // Values with an even older key were lost in a restore: nobody can decrypt them.
        for (owner, sealed) in view.sealed_values().filter(|(_, sealed)| sealed.key_id == wrapped_key.key_id) {
            bytes += sealed.ciphertext.len() + MAX_VALUE_OVERHEAD_BYTES;
            if bytes > MAX_RESEAL_BYTES && !values.is_empty() {
                break;
            }
            let context =
                encryption_context(&view, &owner).ok_or_else(|| reseal_error(&owner, "it no longer exists"))?;
            let plaintext = self.seal.open(sealed, &context).map_err(|reason| reseal_error(&owner, &reason))?;
            let data = self.seal.seal(&plaintext.0, &context).map_err(|reason| reseal_error(&owner, &reason))?;
            if data.key_id != id {
                return Err(reseal_error(&owner, &format!("this controller does not have the key {id}")));
            }
            values.push(ResealedValue { of: owner, before: sealed.nonce.clone(), data });
        }
        if values.is_empty() {
            return Ok(true);
        }
        self.propose_internal(Body::Reseal { values }).await?;
        Ok(false)
    }

    /// Removes the former key. Rejected while anything still needs it.
    pub async fn remove_former_sealing_key(&self) -> Result<(), Error> {
        self.propose_internal(Body::ForgetSealingKey).await
    }
}
