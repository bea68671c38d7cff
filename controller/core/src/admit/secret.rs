//! Admission of secrets, and decryption of those that VMs use as user data.

use std::collections::BTreeMap;
use std::fmt;

use berth_model::access::Right;
use berth_model::secret::Secret;
use berth_model::session::UserData;
use berth_model::{Actor, Bytes, Name, Sealed, Uid};
use berth_state::{Body, Cluster, Rejection};

use super::fields::{check_labels, parse_name, parse_project};
use super::find::{Target, find_secret, find_secret_by_name};
use crate::error::{Error, ErrorKind};
use crate::ports::Seal;

/// Request to create a secret; not validated.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct CreateSecret {
    /// Name of the project; empty means the default project.
    pub project: String,
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// The secret in plain text.
    pub data: Vec<u8>,
}

impl fmt::Debug for CreateSecret {
    /// Omits the secret itself.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CreateSecret").field("project", &self.project).field("name", &self.name).finish_non_exhaustive()
    }
}

fn seal_secret(plain: &[u8], uid: Uid, seal: &dyn Seal) -> Result<(Bytes, Sealed), Error> {
    let size = Bytes(plain.len() as u64);
    if plain.is_empty() || size > Secret::MAX_SIZE {
        let message = format!("a secret must have 1 byte to {}, this one has {} bytes", Secret::MAX_SIZE, size.0);
        let hint = if plain.is_empty() {
            "check the file or the input from which the secret was read"
        } else {
            "store larger data elsewhere and let the guest download it"
        };
        return Err(Error::invalid("BE-1057", message).hint(hint));
    }
    let data = seal
        .seal(plain, uid.as_str().as_bytes())
        .map_err(|reason| sealing_error("the secret could not be encrypted", reason))?;
    Ok((size, data))
}

fn sealing_error(message: &str, reason: String) -> Error {
    let mut error = Error::new(ErrorKind::Internal, "BE-9001", message);
    error.context = Some(reason);
    error
}

pub fn create_secret(view: &Cluster, request: &CreateSecret, random: u128, seal: &dyn Seal) -> Result<Body, Error> {
    let CreateSecret { project: project_text, name: name_text, labels, data } = request;
    let (project, name) = (parse_project(project_text)?, parse_name("secret name", name_text)?);
    check_labels("labels", labels, 63)?;
    if view.secret(&project, &name).is_some() {
        return Err(Rejection::NameTaken { kind: "secret".into(), name: name.to_string() }.into());
    }
    let uid = Uid::from_bits(random);
    let (size, data) = seal_secret(data, uid, seal)?;
    Ok(Body::CreateSecret { uid, project, name, labels: labels.clone(), size, data })
}

pub fn update_secret(view: &Cluster, target: &Target, data: &[u8], seal: &dyn Seal) -> Result<Body, Error> {
    let meta = &find_secret(view, target)?.meta;
    let (size, data) = seal_secret(data, meta.uid, seal)?;
    let (project, name) = (meta.project.clone(), meta.name.clone());
    Ok(Body::UpdateSecret { uid: meta.uid, project, name, size, data, expect: target.precondition() })
}

/// Whether the secret is the expected one and has this data. It is false for an actor who could not read the secret
/// through a VM anyway, and who could otherwise try guesses.
pub(crate) fn is_secret_unchanged(
    view: &Cluster,
    actor: &Actor,
    target: &Target,
    data: &[u8],
    seal: &dyn Seal,
) -> bool {
    let Ok(meta) = find_secret(view, target).map(|secret| &secret.meta) else { return false };
    target.expected_revision.is_none_or(|expected| expected == meta.revision.0)
        && view.authorise(actor, Right::SecretUse, Some(&meta.project)).is_ok()
        && use_secret(view, &meta.project, meta.name.as_str(), seal).is_ok_and(|stored| stored.0 == data)
}

pub fn delete_secret(view: &Cluster, target: &Target) -> Result<Body, Error> {
    let meta = &find_secret(view, target)?.meta;
    Ok(Body::DeleteSecret { project: meta.project.clone(), name: meta.name.clone(), expect: target.precondition() })
}

/// Decrypts a secret that a user has named. Those of guest clusters and Ceph need more than the right to use a secret.
pub(crate) fn use_secret(view: &Cluster, project: &Name, name: &str, seal: &dyn Seal) -> Result<UserData, Error> {
    if view.is_secret_of_ceph(project, name) {
        return Err(
            Rejection::CephRefused { reason: format!("only Ceph and its pool can use the secret {name:?}") }.into()
        );
    }
    let mut clusters = view.guest_clusters_by_name(Some(project), None);
    if let Some(owner) = clusters.find(|cluster| cluster.secret_names().any(|own| own.as_str() == name)) {
        let reason = format!("only guest cluster {:?} can use the secret {name:?}", owner.meta.name);
        return Err(Rejection::GuestClusterRefused { reason }.into());
    }
    decrypt_secret(view, project, name, seal)
}

pub(crate) fn decrypt_secret(view: &Cluster, project: &Name, name: &str, seal: &dyn Seal) -> Result<UserData, Error> {
    let secret = find_secret_by_name(view, project, &parse_name("secret name", name)?)?;
    let opened = seal.open(&secret.data, secret.meta.uid.as_str().as_bytes());
    opened.map_err(|reason| sealing_error("the secret could not be decrypted", reason))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use berth_state::testing::World;

    use super::*;
    use crate::admit::{CreateVm, create_vm};
    use crate::testing::{ReversingSeal, create_vm_request};

    fn create_request(data: &[u8]) -> CreateSecret {
        CreateSecret { name: "seed".into(), data: data.to_vec(), ..CreateSecret::default() }
    }

    #[test]
    fn secret_is_resealed_for_the_vm_that_uses_it() {
        let mut world = World::new();
        world.add_host(1, berth_model::testing::MachineShape::with_cores(8).inventory());
        let secret = create_request(b"password: hunter2");
        assert!(!format!("{secret:?}").contains("hunter2"));
        let body = create_secret(&world.cluster, &secret, 7, &ReversingSeal).unwrap();
        assert!(!format!("{body:?}").contains("hunter2"));
        world.apply_ok(body);
        let target = Target { name: "seed".into(), ..Target::default() };
        let secret = Arc::clone(find_secret(&world.cluster, &target).unwrap());
        assert_eq!(secret.size, Bytes(17));

        let vm = CreateVm { user_data_secret: "seed".into(), ..create_vm_request("web") };
        let Ok(Body::CreateVm { uid, spec, .. }) = create_vm(&world.cluster, &vm, 8, &ReversingSeal) else { panic!() };
        let given = spec.user_data.unwrap();
        assert_eq!(ReversingSeal.open(&given, uid.0.as_str().as_bytes()).unwrap().0, b"password: hunter2");
        assert!(
            ReversingSeal.open(&given, secret.meta.uid.as_str().as_bytes()).is_err(),
            "the secret's uid must not decrypt the user data of the VM"
        );

        let both = CreateVm { user_data: Some(b"x".to_vec()), ..vm.clone() };
        assert_eq!(create_vm(&world.cluster, &both, 8, &ReversingSeal).unwrap_err().code, "BE-1007");
        let other = CreateVm { user_data_secret: "none".into(), ..vm };
        assert_eq!(create_vm(&world.cluster, &other, 8, &ReversingSeal).unwrap_err().code, "BE-2002");
    }

    #[test]
    fn empty_and_oversized_secrets_are_rejected() {
        let mut world = World::new();
        let long = vec![0; (1 << 20) + 1];
        world.apply_ok(create_secret(&world.cluster, &create_request(b"a"), 7, &ReversingSeal).unwrap());
        let target = Target { name: "seed".into(), ..Target::default() };
        for invalid in [&[][..], &long] {
            let other = CreateSecret { name: "other".into(), ..create_request(invalid) };
            assert_eq!(create_secret(&world.cluster, &other, 8, &ReversingSeal).unwrap_err().code, "BE-1057");
            assert_eq!(update_secret(&world.cluster, &target, invalid, &ReversingSeal).unwrap_err().code, "BE-1057");
        }
        assert_eq!(
            create_secret(&world.cluster, &create_request(b"b"), 8, &ReversingSeal).unwrap_err().code,
            "BE-2001"
        );
    }
}
