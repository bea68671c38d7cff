//! Admission: turns a request into a command with all defaults filled in, or rejects it with a hint.
//!
//! Admission may read an older state, so apply checks everything again that matters for safety (invariant: Apply
//! rechecks admission).

mod account;
mod catalog;
mod host;
mod import;
mod needed_addresses;
mod network;
mod network_config;
mod network_object;
mod orphan;
mod pool;
mod project;
mod resize;
mod rules;
mod secret;
mod seed_data;
mod snapshot;
mod spec;
mod user_data;
mod vm;
mod vm_copy;
mod volume;

use std::collections::BTreeMap;

use berth_model::image::{ImageSpec, Sha256Digest};
use berth_model::{Bytes, ImageUid, Meta, Name, Revision, Uid};
use berth_state::{Body, Cluster, Precondition};

pub use account::{
    CreateAccount, GrantRequest, UpdateAccount, create_account, create_role, delete_account, delete_role, find_account,
    parse_right, update_account, update_role,
};
pub use catalog::{create_instance_type, create_preference, delete_instance_type, delete_preference};
pub use host::{HostTarget, UpdateHost, confirm_dead, find_host, remove_host, update_host};
pub use import::{ImportImage, import_image};
pub use needed_addresses::{check_controller_address, keep_needed_addresses};
pub use network::{
    CreateNetwork, FixedSettings, UpdateNetwork, attach_nic, create_network, delete_network, detach_nic, find_network,
    update_network,
};
pub use network_object::{
    AllowAddress, NetworkObjectRequest, allow_address, create_network_object, delete_network_object,
    find_network_object, update_network_object,
};
pub use orphan::{OrphanTarget, resolve_orphan_target};
pub use pool::{CreatePool, CreateStorageClass, create_pool, create_storage_class, update_pool};
pub use project::{CreateProject, UpdateProject, create_project, delete_project, find_project, update_project};
pub(crate) use secret::decrypt_secret;
pub use secret::{CreateSecret, create_secret, delete_secret, find_secret, update_secret};
pub(crate) use seed_data::seed_warnings;
pub use snapshot::{CreateSnapshot, create_snapshot, find_snapshot, find_snapshot_disk};
pub(crate) use vm::preview_spec;
pub use vm::{BootDiskRequest, CreateVm, UpdateVm, check_vm, create_vm, delete_vm, rename_vm, update_vm};
pub use vm_copy::{CloneVm, clone_vm, move_vm};
pub use volume::{
    CreateVolume, DiskRequest, UpdateVolume, attach_disk, create_volume, delete_volume, detach_disk, find_volume,
    move_volume, update_volume,
};

use crate::error::Error;

/// How a client addresses an object.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Target {
    /// Name of the project; empty means the default project.
    pub project: String,
    pub name: String,
    /// Expected UID; empty accepts any.
    pub expected_uid: String,
    /// Expected revision; none accepts any.
    pub expected_revision: Option<u64>,
}

impl Target {
    /// Without preconditions.
    pub fn named(project: &str, name: &str) -> Self {
        Self { project: project.into(), name: name.into(), ..Self::default() }
    }

    /// Checks that the object which has the name now is the one that the client means.
    pub(crate) fn check_uid(&self, kind: &str, meta: &Meta) -> Result<(), Error> {
        let (name, expected, found) = (&meta.name, &self.expected_uid, meta.uid);
        if expected.is_empty() || found.as_str() == expected {
            return Ok(());
        }
        let message = format!("{kind} {name:?} has another uid than requested: expected {expected}, found {found}");
        Err(Error::new(crate::ErrorKind::Conflict, "BE-2003", message)
            .hint("it was probably deleted and created again; read it, then repeat the request if it still applies"))
    }

    pub(crate) fn precondition(&self) -> Precondition {
        Precondition { revision: self.expected_revision.map(Revision) }
    }
}

pub fn parse_name(field: &str, text: &str) -> Result<Name, Error> {
    text.parse().map_err(|why| {
        let shown: String = text.chars().take(80).collect();
        Error::invalid("BE-1001", format!("{field} {shown:?} is not a valid name: {why}"))
            .hint("use 1 to 63 characters of a-z, 0-9 and '-', with a letter or digit at both ends, such as web-1")
    })
}

/// Parses the name of a project; empty means the default project.
pub fn parse_project(text: &str) -> Result<Name, Error> {
    if text.is_empty() { Ok(Name::default_project()) } else { parse_name("project", text) }
}

/// Finds a VM by name and checks the UID that the client expects.
pub fn find_vm<'a>(view: &'a Cluster, target: &Target) -> Result<&'a std::sync::Arc<berth_model::vm::Vm>, Error> {
    let (project, name) = (parse_project(&target.project)?, parse_name("VM name", &target.name)?);
    let vm = view.vm_by_name(&project, &name).ok_or_else(|| {
        Error::new(crate::ErrorKind::NotFound, "BE-2002", format!("there is no VM {name:?} in project {project:?}"))
            .hint("'berth vm list' shows the existing ones")
    })?;
    target.check_uid("VM", &vm.meta)?;
    Ok(vm)
}

/// Checks labels or annotations: the rules of Kubernetes, and a maximum number that keeps an object small in the log.
pub(crate) fn check_labels(field: &str, map: &BTreeMap<String, String>, value_limit: usize) -> Result<(), Error> {
    let refuse = |why: String, hint: &str| Err(Error::invalid("BE-1013", format!("{field}: {why}")).hint(hint));
    if map.len() > Meta::MAX_LABELS {
        let why = format!("{} are given, at most {} are allowed", map.len(), Meta::MAX_LABELS);
        return refuse(why, "remove those that are not needed");
    }
    for (key, value) in map {
        let shown = truncated(key);
        if !is_label_key(key) {
            return refuse(
                format!("{shown:?} is not a valid key"),
                "keys are [prefix/]name with at most 63 letters, digits, '-', '_' and '.' in the name, and a letter or \
                 digit at both ends",
            );
        }
        if value.len() > value_limit {
            let why = format!("the value of {shown:?} has {} bytes, at most {value_limit} are allowed", value.len());
            return refuse(why, "shorten the value");
        }
        if field == "labels" && !(value.is_empty() || is_label_word(value, value_limit)) {
            return refuse(
                format!("the value of {shown:?} is not a valid label value"),
                "values have only letters, digits, '-', '_' and '.', with a letter or digit at both ends",
            );
        }
    }
    Ok(())
}

/// Shortens user input for error messages.
fn truncated(text: &str) -> String {
    text.chars().take(80).collect()
}

/// Whether the text is a valid label value: letters and digits, with `-`, `_` and `.` between them.
pub fn is_label_word(text: &str, limit: usize) -> bool {
    !text.is_empty()
        && text.len() <= limit
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.ends_with(|c: char| c.is_ascii_alphanumeric())
}

/// Whether the text is a valid key: `[prefix/]name`.
pub fn is_label_key(key: &str) -> bool {
    let (prefix, base) = key.split_once('/').map_or((None, key), |(prefix, base)| (Some(prefix), base));
    is_label_word(base, 63) && prefix.is_none_or(|prefix| is_label_word(prefix, 253))
}

/// Validates labels to set and keys to remove. `command` is the one of the command line that shows the object.
fn check_label_changes(command: &str, set: &BTreeMap<String, String>, remove: &[String]) -> Result<(), Error> {
    check_labels("labels", set, 63)?;
    if remove.len() > Meta::MAX_LABELS {
        let message = format!("labels: {} keys to remove, at most {} are allowed", remove.len(), Meta::MAX_LABELS);
        return Err(Error::invalid("BE-1013", message).hint("remove them in several requests"));
    }
    if let Some(key) = remove.iter().find(|key| !is_label_key(key)) {
        return Err(Error::invalid("BE-1013", format!("labels: {:?} is not a valid key", truncated(key)))
            .hint(format!("'berth {command} show' shows the current labels")));
    }
    if let Some(key) = remove.iter().find(|key| set.contains_key(*key)) {
        return Err(Error::invalid("BE-1013", format!("labels: {key:?} is both set and removed"))
            .hint("request only one of the two"));
    }
    Ok(())
}

/// Request to change the labels of a VM; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UpdateLabels {
    pub set: BTreeMap<String, String>,
    /// Keys of labels to remove.
    pub remove: Vec<String>,
}

pub fn update_labels(view: &Cluster, target: &Target, request: &UpdateLabels) -> Result<Body, Error> {
    let UpdateLabels { set, remove } = request;
    if set.is_empty() && remove.is_empty() {
        return Err(Error::invalid("BE-1012", "the request neither sets nor removes a label")
            .hint("give labels as KEY=VALUE to set them and as KEY- to remove them"));
    }
    check_label_changes("vm", set, remove)?;
    let vm = find_vm(view, target)?.uid();
    Ok(Body::SetLabels { vm, set: set.clone(), remove: remove.clone(), expect: target.precondition() })
}

/// Request to create an image; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CreateImage {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// SHA-256 digest of the file: 64 hexadecimal digits.
    pub sha256: String,
    /// Size of the disk that the guest sees, in bytes.
    pub virtual_size: u64,
}

pub fn create_image(view: &Cluster, request: &CreateImage, random: u128) -> Result<Body, Error> {
    let name = parse_name("image name", &request.name)?;
    check_labels("labels", &request.labels, 63)?;
    let sha256: Sha256Digest = request
        .sha256
        .parse()
        .map_err(|why| Error::invalid("BE-1011", format!("sha256: {why}")).hint("'sha256sum FILE' prints it"))?;
    let virtual_size = Bytes(request.virtual_size);
    if virtual_size.0 == 0
        || !virtual_size.0.is_multiple_of(512)
        || virtual_size > berth_model::vm::VmSpec::MAX_DISK_SIZE
    {
        return Err(Error::invalid(
            "BE-1006",
            format!("virtual_size {} is not a whole number of 512-byte sectors up to 64TiB", virtual_size.0),
        )
        .hint("'qemu-img info FILE' prints it"));
    }
    if view.images.contains_key(&name) {
        return Err(berth_state::Rejection::NameTaken { kind: "image".into(), name: name.to_string() }.into());
    }
    let uid = ImageUid(Uid::from_bits(random));
    Ok(Body::CreateImage { uid, name, labels: request.labels.clone(), spec: ImageSpec { sha256, virtual_size } })
}

#[cfg(test)]
mod tests;
