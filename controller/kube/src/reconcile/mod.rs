//! Does what stored objects ask for: creates their VMs and volumes as soon as that is possible, and removes what was
//! deleted or has lost its owners.
//!
//! [`advance`] is a function of the state. A request calls it for the object that it writes, and the leader whenever
//! something has changed. So nothing must be remembered, and a new leader just goes on.

mod adoption;
mod data_source;
pub(crate) mod deletion;
mod disks;
mod image;
pub(crate) mod later_rules;
pub(crate) mod leader;
mod restore;
mod secret;
mod service;
pub(crate) mod snapshot;
pub(crate) mod upload;
mod vm;
mod volume;

use berth_control::failover::reserve;
use berth_control::{Draft, Error, ErrorKind};
use berth_model::Actor;
use berth_model::kube::{KubeKey, KubeKind, KubeObject, KubeProgress};
use berth_state::Rejection;
use berth_state::kube::KubeCommand;
use serde_json::Value;

use crate::show::vm::{PROVISIONING, UNSCHEDULABLE};
use crate::show::volume::FAILED;
use crate::source::Body;
use crate::status::{Result, Status};
use crate::store::record::precondition;
use crate::store::{Change, Stored};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    /// A client waits, and is told if its object can never work.
    Request,
    /// That becomes a part of the object's status.
    Background,
}

/// Why an object cannot get further now.
#[derive(Debug)]
enum Blocked {
    /// A reason in UpperCamelCase, and a sentence.
    Waiting(&'static str, String),
    Refused(Status),
}

type Step<T = ()> = Result<T, Blocked>;

impl From<Status> for Blocked {
    fn from(status: Status) -> Self {
        Self::Refused(status)
    }
}

impl From<Error> for Blocked {
    fn from(error: Error) -> Self {
        // These depend on the state, which may change. Any other error is in the object itself, so waiting would not
        // help.
        match error.kind {
            _ if ["BE-3001", reserve::REFUSAL_CODE].contains(&error.code) => {
                Self::Waiting(UNSCHEDULABLE, error.message)
            }
            ErrorKind::Precondition | ErrorKind::NotFound | ErrorKind::Conflict | ErrorKind::Unavailable => {
                Self::Waiting(PROVISIONING, error.message)
            }
            _ => Self::Refused(error.into()),
        }
    }
}

impl From<Rejection> for Blocked {
    fn from(rejection: Rejection) -> Self {
        Error::from(rejection).into()
    }
}

/// Stores an object, and brings it as far as it can get in the same transaction. Returns warnings.
pub(crate) fn store_and_advance(draft: &mut Draft, change: Change<'_>, object: &mut Value) -> Result<Vec<String>> {
    let Some(Stored { key, is_spec_changed, mut warnings }) = change.store(draft, object)? else {
        return Ok(Vec::new());
    };
    // A write of metadata alone, such as the removal of a finalizer, must succeed even if the spec can never work.
    advance(draft, &key, if is_spec_changed { Mode::Request } else { Mode::Background })?;
    if is_spec_changed && key.kind == KubeKind::VirtualMachine {
        let vm = key.name.parse().ok().and_then(|name| draft.view().vm_by_name(&key.project, &name));
        warnings.extend(vm.and_then(|vm| berth_control::backups::vm_warning(draft.view(), vm)));
    }
    Ok(warnings)
}

/// Adds the commands that bring an object as far as it can get now.
fn advance(draft: &mut Draft, key: &KubeKey, mode: Mode) -> Result<()> {
    let Some(stored) = draft.view().kube.get(key).cloned() else { return Ok(()) };
    let stored = later_rules::catch_up(draft, stored);
    if !stored.meta.is_deleting() && deletion::is_garbage(draft, &stored) {
        return deletion::begin(draft, &Actor::leader(), KubeObject::clone(&stored));
    }
    let stored = vm::catch_up_with_eviction(draft, stored)?;
    // The record of a Service does not tell whether its EndpointSlices have changed.
    // A DataSource can lose its source again.
    if key.kind != KubeKind::DataSource
        && stored.is_settled()
        && stored.progress.obstacle.is_none()
        && stored.kind != KubeKind::Service
    {
        return Ok(());
    }
    let mut progress = stored.progress.clone();
    let result = if stored.meta.is_deleting() {
        deletion::finish(draft, &stored, &mut progress)
    } else {
        provision(draft, &stored, &mut progress)
    };
    progress.obstacle = match result {
        Ok(()) => None,
        Err(Blocked::Waiting(reason, message)) => Some((reason.to_owned(), message)),
        Err(Blocked::Refused(status)) if mode == Mode::Request => return Err(status),
        Err(Blocked::Refused(status)) => Some((FAILED.to_owned(), status.message)),
    };
    note_progress(draft, key, progress)
}

pub(crate) fn note_progress(draft: &mut Draft, key: &KubeKey, progress: KubeProgress) -> Result<()> {
    let Some(expect) =
        draft.view().kube.get(key).filter(|stored| stored.progress != progress).map(|stored| precondition(stored))
    else {
        return Ok(());
    };
    Ok(draft.push(&Actor::leader(), KubeCommand::NoteProgress { key: key.clone(), progress, expect })?)
}

fn provision(draft: &mut Draft, stored: &KubeObject, progress: &mut KubeProgress) -> Step {
    let object = Body::open(draft.seal(), stored)?.object;
    match stored.kind {
        KubeKind::VirtualMachine if progress.is_created => return vm::update(draft, stored, &object, progress),
        KubeKind::VirtualMachine => {
            progress.applied_size = Some(vm::create(draft, stored, &object)?);
            progress.is_eviction_applied = draft.view().has_migrations();
        }
        KubeKind::DataVolume | KubeKind::PersistentVolumeClaim if !progress.is_created => {
            volume::create(draft, stored, &object)?;
        }
        KubeKind::Service => service::update(draft, stored, &object, progress)?,
        KubeKind::VolumeSnapshot | KubeKind::VmSnapshot | KubeKind::VmRestore | KubeKind::VmClone
            if !progress.is_created =>
        {
            snapshot::advance(draft, stored, &object["spec"])?;
        }
        KubeKind::DataSource => {
            progress.is_created = false;
            data_source::check(draft.view(), &stored.meta.project, &object["spec"])?;
        }
        KubeKind::Secret if !progress.is_created => secret::add_token(draft, stored, object)?,
        _ => {}
    }
    progress.is_created = true;
    Ok(())
}
