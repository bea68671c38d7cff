//! Finds the objects that requests for other kinds refer to.
//!
//! A VM names volumes, a volume a snapshot, and a snapshot a VM. The lookups are apart from the admission of each kind, so
//! that those need not import each other.

use std::borrow::Cow;
use std::sync::Arc;

use berth_model::secret::Secret;
use berth_model::storage::{Snapshot, SnapshotDisk};
use berth_model::vm::Vm;
use berth_model::volume::Volume;
use berth_model::{HostUid, Meta, Name, Revision};
use berth_state::{Cluster, Precondition, Rejection};

use super::fields::{parse_name, parse_project, truncated};
use crate::error::{Error, ErrorKind};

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
    /// The object of this name, whatever its UID and revision.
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
        Err(Error::new(ErrorKind::Conflict, "BE-2003", message)
            .hint("it was probably deleted and created again; read it, then repeat the request if it still applies"))
    }

    pub(crate) fn precondition(&self) -> Precondition {
        Precondition { revision: self.expected_revision.map(Revision) }
    }
}

/// Finds a VM by name and checks the UID that the client expects.
pub fn find_vm<'a>(view: &'a Cluster, target: &Target) -> Result<&'a Arc<Vm>, Error> {
    let (project, name) = (parse_project(&target.project)?, parse_name("VM name", &target.name)?);
    let vm = view.vm_by_name(&project, &name).ok_or_else(|| {
        Error::new(ErrorKind::NotFound, "BE-2002", format!("there is no VM {name:?} in project {project:?}"))
            .hint("'berth vm list' shows the existing ones")
    })?;
    target.check_uid("VM", &vm.meta)?;
    Ok(vm)
}

/// Finds a volume by name, or a boot disk by `vm/NAME`, and checks the UID that the client expects.
pub fn find_volume<'a>(view: &'a Cluster, target: &Target) -> Result<Cow<'a, Volume>, Error> {
    let volume = match target.name.strip_prefix("vm/") {
        Some(vm) => view.boot_disk(find_vm(view, &Target::named(&target.project, vm))?),
        None => {
            Cow::Borrowed(&**find_volume_by_name(view, &parse_project(&target.project)?, "volume name", &target.name)?)
        }
    };
    target.check_uid("volume", &volume.meta)?;
    Ok(volume)
}

pub(super) fn find_volume_by_name<'a>(
    view: &'a Cluster,
    project: &Name,
    field: &str,
    text: &str,
) -> Result<&'a Arc<Volume>, Error> {
    let name = super::fields::parse_volume_name(field, text)?;
    view.volume_by_name(project, &name).ok_or_else(|| {
        Error::new(ErrorKind::NotFound, "BE-2002", format!("there is no volume {name:?} in project {project:?}"))
            .hint("'berth volume list' shows the existing ones, 'berth volume create' creates one")
    })
}

/// Finds a snapshot or backup by name, and checks the UID that the client expects.
pub fn find_snapshot(view: &Cluster, target: &Target) -> Result<Arc<Snapshot>, Error> {
    let (project, name) = (parse_project(&target.project)?, parse_name("snapshot name", &target.name)?);
    let snapshot = view.snapshot(&project, &name).ok_or_else(|| {
        let message = format!("there is no snapshot or backup {name:?} in project {project:?}");
        Error::new(ErrorKind::NotFound, "BE-2002", message)
            .hint("'berth snapshot list' and 'berth backup list' show the existing ones")
    })?;
    target.check_uid("snapshot", &snapshot.meta)?;
    Ok(snapshot)
}

/// Finds a disk of a snapshot by its label; an empty text means its only disk.
pub fn find_snapshot_disk<'a>(snapshot: &'a Snapshot, text: &str) -> Result<&'a SnapshotDisk, Error> {
    let is_selected =
        |disk: &&SnapshotDisk| text.is_empty() && snapshot.disks.len() == 1 || snapshot.label_of(disk) == text;
    snapshot.disks.iter().find(is_selected).ok_or_else(|| {
        let labels: Vec<String> = snapshot.disks.iter().map(|disk| snapshot.label_of(disk)).collect();
        let problem =
            if text.is_empty() { "several disks".to_owned() } else { format!("no disk {:?}", truncated(text)) };
        Error::invalid("BE-1007", format!("{:?} has {problem}", snapshot.meta.name))
            .hint(format!("name one of these volumes: {}", labels.join(", ")))
    })
}

/// Finds a secret by name and checks the UID that the client expects.
pub fn find_secret<'a>(view: &'a Cluster, target: &Target) -> Result<&'a Arc<Secret>, Error> {
    let secret =
        find_secret_by_name(view, &parse_project(&target.project)?, &parse_name("secret name", &target.name)?)?;
    if !target.expected_uid.is_empty() && secret.meta.uid.as_str() != target.expected_uid {
        let message = format!("secret {:?} has another uid than requested: found {}", target.name, secret.meta.uid);
        return Err(Error::new(ErrorKind::Conflict, "BE-2003", message)
            .hint("it was probably deleted and created again; read it, then repeat the request if it still applies"));
    }
    Ok(secret)
}

pub(super) fn find_secret_by_name<'a>(
    view: &'a Cluster,
    project: &Name,
    name: &Name,
) -> Result<&'a Arc<Secret>, Error> {
    view.secret(project, name).ok_or_else(|| {
        Error::new(ErrorKind::NotFound, "BE-2002", format!("there is no secret {name:?} in project {project:?}"))
            .hint("'berth secret list' shows the existing ones")
    })
}

/// Finds a class, or a pool that serves as one; none for an empty text.
pub(super) fn find_class(view: &Cluster, text: &str) -> Result<Option<Name>, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    let name = parse_name("storage class", text)?;
    if view.class_spec(&name).is_some() {
        return Ok(Some(name));
    }
    let problem = match view.pool(&name) {
        Some(pool) if pool.spec.kind.is_for_backups() => "is a pool for backups",
        Some(_) => "is a pool that can be used only through its classes",
        None => "does not exist",
    };
    let message = format!("storage class {:?} {problem}", truncated(text));
    Err(Error::invalid("BE-1060", message).hint("'berth storageclass list' shows the existing ones"))
}

/// None for an empty text.
pub(super) fn find_host_uid(view: &Cluster, text: &str) -> Result<Option<HostUid>, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    let host = view.host_by_name(&parse_name("host", text)?);
    Ok(Some(host.ok_or_else(|| Rejection::NotFound { kind: "host".into(), name: text.into() })?.uid()))
}
