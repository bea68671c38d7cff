//! Commands about the key that seals secrets.
//!
//! The state never contains the key in plain text. A new key is stored sealed with the previous one, so that each
//! controller gets it through the log. Then the leader seals all values again. After that, the previous key opens
//! nothing in the state.

use std::sync::Arc;

use berth_model::access::Account;
use berth_model::credential::{Authority, ResealedValue, SealedOwner, SealingKey};
use berth_model::kube::KubeObject;
use berth_model::secret::Secret;
use berth_model::vm::Vm;
use berth_model::{Sealed, Timestamp};

use super::credential::change_authority;
use crate::cluster::Cluster;
use crate::command::Body;
use crate::kube::KubeCommand;
use crate::outcome::{Change, Outcome, Rejection};

fn unchanged_error(reason: &str) -> Rejection {
    Rejection::AuthorityUnchanged { reason: reason.into() }
}

/// Rejects a value that was sealed with a key that is no longer in use: nobody could open it. Its sender used a
/// slightly older state.
pub(super) fn check_sealing_key(cluster: &Cluster, body: &Body) -> Result<(), Rejection> {
    let sealing = cluster.authority.as_deref().and_then(|authority| authority.sealing.as_ref());
    let is_former = |authority: &Sealed| sealing.is_some_and(|key| key.wrapped.is_none() && key.id != authority.key_id);
    let sealed = match body {
        Body::CreateVm { spec, .. } | Body::SetSpec { spec, .. } | Body::ResizeVm { spec, .. } => {
            spec.user_data.as_deref()
        }
        Body::Storage(command) => match &**command {
            crate::storage::StorageCommand::CreateVm { spec, .. } => spec.user_data.as_deref(),
            crate::storage::StorageCommand::Backup(command) => {
                command.new_spec().and_then(|spec| spec.user_data.as_deref())
            }
            _ => None,
        },
        Body::Kube(command) => match &**command {
            KubeCommand::Put { object, .. } => Some(&object.body),
            KubeCommand::NoteProgress { .. } | KubeCommand::Remove { .. } => None,
        },
        Body::Login(command) => match &command.change {
            crate::logins::LoginChange::SetPassword { secrets, .. } => Some(secrets),
            _ => None,
        },
        Body::CreateSecret { data, .. } | Body::UpdateSecret { data, .. } => Some(data),
        Body::KeepAuthority { issuer } | Body::ReplaceAuthority { issuer, .. } => Some(&issuer.key),
        Body::ReplaceSealingKey { wrapped_key, .. } => Some(wrapped_key),
        _ => None,
    };
    if sealed.is_some_and(is_former) { Err(Rejection::SealedWithOldKey) } else { Ok(()) }
}

/// Introduces a new sealing key.
pub(super) fn replace_sealing_key(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    id: &str,
    wrapped_key: &Sealed,
) -> Result<Outcome, Rejection> {
    if cluster.wrapped_sealing_key().is_some() {
        return Err(unchanged_error(
            "the last replacement is not complete: some secrets still need the former key, or a controller has not stored the new \
             one",
        ));
    }
    let sealing = SealingKey { id: id.to_owned(), wrapped: Some(wrapped_key.clone()) };
    change_authority(cluster, changes, at, |authority| authority.sealing = Some(sealing));
    Ok(Outcome::Done)
}

/// Stores values that were sealed again. Values that changed in the meantime are already sealed with the new key.
pub(super) fn store_resealed_values(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    values: &[ResealedValue],
) -> Outcome {
    for ResealedValue { of, before, data } in values {
        let is_same = |sealed: &Sealed| sealed.nonce == *before;
        match of {
            SealedOwner::Vm { vm } => {
                let sealed = cluster.vms.get(vm).filter(|vm| vm.spec.user_data.as_deref().is_some_and(is_same));
                if let Some(mut vm) = sealed.map(|sealed| Vm::clone(sealed)) {
                    vm.spec.user_data = Some(Box::new(data.clone()));
                    cluster.put_vm(changes, |_| vm);
                }
            }
            SealedOwner::Secret { project, name } => {
                if let Some(sealed) =
                    cluster.secret(project, name).filter(|sealed| is_same(&sealed.data)).map(Arc::clone)
                {
                    cluster.put_secret(changes, Secret { data: data.clone(), ..Secret::clone(&sealed) });
                }
            }
            SealedOwner::Kube(key) => {
                if let Some(object) = cluster.kube.get(key).filter(|object| is_same(&object.body)) {
                    let object = KubeObject { body: data.clone(), ..KubeObject::clone(object) };
                    cluster.set_kube_object(changes, key, Some(object));
                }
            }
            SealedOwner::Account(name) => {
                if let Some(mut account) = cluster.accounts.get(name).map(|account| Account::clone(account))
                    && let Some(password) = account.logins.password.as_mut().filter(|own| is_same(&own.secrets))
                {
                    password.secrets = data.clone();
                    cluster.put_account(changes, account);
                }
            }
            SealedOwner::Authority => {
                let issuer = cluster.authority.as_ref().and_then(|sealed| sealed.issuer.as_ref());
                if issuer.is_some_and(|issuer| is_same(&issuer.key)) {
                    change_authority(cluster, changes, at, |authority| {
                        if let Some(issuer) = &mut authority.issuer {
                            issuer.key = data.clone();
                        }
                    });
                }
            }
        }
    }
    Outcome::Done
}

/// Drops the stored copy of the new key, so that the previous key no longer reveals it.
pub(super) fn clear_wrapped_key(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
) -> Result<Outcome, Rejection> {
    let (id, wrapped_key) =
        cluster.wrapped_sealing_key().ok_or_else(|| unchanged_error("no sealing key is being replaced"))?;
    let id = id.to_owned();
    if cluster.sealed_values().any(|(_, sealed)| sealed.key_id == wrapped_key.key_id) {
        return Err(unchanged_error("some values are still sealed with the previous sealing key"));
    }
    change_authority(cluster, changes, at, |authority| {
        authority.sealing = Some(SealingKey { id, wrapped: None });
    });
    Ok(Outcome::Done)
}

impl Cluster {
    /// ID of the sealing key that is being introduced, and the key itself, sealed with the previous one.
    pub fn wrapped_sealing_key(&self) -> Option<(&str, &Sealed)> {
        let sealing = self.authority.as_deref().and_then(|Authority { sealing, .. }| sealing.as_ref())?;
        sealing.wrapped.as_ref().map(|wrapped_key| (sealing.id.as_str(), wrapped_key))
    }

    /// All sealed values with their owners.
    pub fn sealed_values(&self) -> impl Iterator<Item = (SealedOwner, &Sealed)> {
        let of_vm = |vm: &'_ Arc<Vm>| SealedOwner::Vm { vm: vm.uid() };
        let vms = self.vms.values().filter_map(move |vm| Some((of_vm(vm), vm.spec.user_data.as_deref()?)));
        let of_secret =
            |meta: &berth_model::Meta| SealedOwner::Secret { project: meta.project.clone(), name: meta.name.clone() };
        let secrets = self.secrets.values().map(move |secret| (of_secret(&secret.meta), &secret.data));
        let issuer = self.authority.iter().filter_map(|secret| secret.issuer.as_ref());
        let objects = self.kube.all().map(|object| (SealedOwner::Kube(object.key()), &object.body));
        let passwords = self.accounts.iter().filter_map(|(name, account)| {
            Some((SealedOwner::Account(name.clone()), &account.logins.password.as_ref()?.secrets))
        });
        vms.chain(secrets)
            .chain(objects)
            .chain(passwords)
            .chain(issuer.map(|issuer| (SealedOwner::Authority, &issuer.key)))
    }
}
