//! Chooses the protection of a VM, and refuses disks with which a protected VM could not fail over.
//!
//! These checks keep an owner from relying on a protection that cannot work. They are not needed for safety, so `apply` does
//! not repeat them: a fence looks at the disks itself, and the condition `Protected` shows what has slipped through.

use std::collections::BTreeSet;

use berth_model::failover::Protection;
use berth_model::storage::PoolKind;
use berth_model::vm::{Vm, VmSpec};
use berth_model::volume::Volume;
use berth_model::{Name, VmUid};
use berth_state::apply::apply;
use berth_state::failover::RecoveryObstacle;
use berth_state::{Body, Cluster};

use super::vm_request::CreateVm;
use crate::error::Error;
use crate::failover::protection::NotProtected;
use crate::reconcile;

/// The name of the protection among the fields of an update.
pub(super) const FIELD: &str = "mobility.protection";

/// A protection, and who has chosen it.
pub(super) struct Choice {
    protection: Protection,
    origin: Origin,
}

enum Origin {
    Request,
    Preference(Name),
    /// The default of the project, or the original of a clone. It applies only if the disks allow it.
    Inherited,
}

impl Choice {
    /// The request decides, else the preference, else the project.
    pub(super) fn new(view: &Cluster, project: &Name, preference: Option<&Name>, request: Option<Protection>) -> Self {
        if let Some(protection) = request {
            return Self { protection, origin: Origin::Request };
        }
        let default = || view.projects.get(project).map_or_default(|project| project.default_protection);
        Self::of_preference(view, preference).unwrap_or_else(|| Self::inherited(default()))
    }

    pub(super) const fn inherited(protection: Protection) -> Self {
        Self { protection, origin: Origin::Inherited }
    }

    fn of_preference(view: &Cluster, name: Option<&Name>) -> Option<Self> {
        let preference = view.preferences.get(name?)?;
        let origin = Origin::Preference(preference.meta.name.clone());
        Some(Self { protection: preference.spec.protection?, origin })
    }

    /// The protection that a VM gets if this stands in the way of the chosen one.
    fn despite(&self, vm: &Name, obstacle: Option<RecoveryObstacle>) -> Result<Protection, Error> {
        let Some(obstacle) = obstacle else { return Ok(self.protection) };
        match &self.origin {
            Origin::Request => Err(refusal(&format!("VM {vm:?} cannot be protected"), obstacle)),
            Origin::Preference(name) => {
                Err(refusal(&format!("VM {vm:?} cannot be protected, as preference {name} demands"), obstacle))
            }
            Origin::Inherited => Ok(Protection::Off),
        }
    }
}

fn refusal(what: &str, obstacle: RecoveryObstacle) -> Error {
    let cause = NotProtected::Storage(obstacle);
    Error::invalid("BE-1085", format!("{what}: {cause}")).hint(cause.remedy())
}

/// The command that creates a VM with the protection that it can have. `command` builds one for a spec.
pub(super) fn create(
    view: &Cluster,
    uid: VmUid,
    mut spec: VmSpec,
    choice: &Choice,
    command: impl Fn(VmSpec) -> Body,
) -> Result<Body, Error> {
    spec.mobility.protection = choice.protection;
    if choice.protection.is_on() {
        // Only `apply` knows which pools the disks get, so it runs on a copy of the state.
        let mut trial = view.clone();
        let batch = reconcile::build_leader_batch(vec![command(spec.clone())], view.last_entry_time);
        for answer in apply(&mut trial, &batch).0 {
            answer.result?;
        }
        if let Some(vm) = trial.vms.get(&uid) {
            spec.mobility.protection = choice.despite(&vm.meta.name, trial.disk_obstacle_to_recovery(vm))?;
        }
    }
    Ok(command(spec))
}

/// Gives the new spec of a VM its protection. That stays unless the request names it, or another preference that has one.
pub(super) fn update(
    view: &Cluster,
    vm: &Vm,
    requested_fields: &BTreeSet<&str>,
    request: Option<Protection>,
    spec: &mut VmSpec,
) -> Result<(), Error> {
    let current = vm.spec.mobility.protection;
    let choice = if requested_fields.contains(FIELD) {
        Some(Choice::new(view, &vm.meta.project, spec.preference.as_ref(), request))
    } else {
        Choice::of_preference(view, spec.preference.as_ref().filter(|_| spec.preference != vm.spec.preference))
    };
    let choice = choice
        .filter(|choice| choice.protection != current)
        .unwrap_or(Choice { protection: current, origin: Origin::Request });
    spec.mobility.protection = choice.protection;
    // A VM that has an obstacle already must still take other changes.
    if choice.protection.is_on() && (choice.protection != current || spec.guest != vm.spec.guest) {
        let changed = Vm { spec: spec.clone(), ..vm.clone() };
        spec.mobility.protection = choice.despite(&vm.meta.name, view.disk_obstacle_to_recovery(&changed))?;
    }
    Ok(())
}

/// Refuses a protected VM a volume in this pool, whether it is attached or moved. Its other disks do not matter, so that
/// they can be mended one by one.
pub(super) fn check_volume(view: &Cluster, vm: &Vm, volume: &Volume, pool: &Name) -> Result<(), Error> {
    if !vm.spec.mobility.protection.is_on() {
        return Ok(());
    }
    let obstacle = if volume.is_boot_disk() {
        let mut moved = volume.clone();
        moved.storage.set_pool(pool);
        // Any LUN of the pool stands for the one that the disk would get.
        moved.storage.device = match view.pool(pool).map(|pool| &pool.spec.kind) {
            Some(PoolKind::Block { devices }) => devices.first().cloned(),
            _ => None,
        };
        let (mut trial, mut alone) = (view.clone(), vm.clone());
        trial.volumes.insert(moved.uid(), moved.into());
        alone.spec.disks.clear();
        trial.disk_obstacle_to_recovery(&alone)
    } else {
        let is_local = !view.is_shared_pool(pool);
        is_local.then(|| RecoveryObstacle::LocalDisk { volume: view.volume_label(volume), pool: pool.clone() })
    };
    let Some(obstacle) = obstacle else { return Ok(()) };
    let name = &vm.meta.name;
    let message = format!("VM {name:?} is protected, and could no longer fail over if {obstacle}");
    Err(Error::invalid("BE-1085", message)
        .hint(format!("use a shared pool, or end the protection first: 'berth vm update {name} --protection off'")))
}

/// Says that a new VM did not get the default protection of its project. `view` must contain the VM.
pub fn default_protection_warning(view: &Cluster, request: &CreateVm, vm: &Vm) -> Option<String> {
    let choice = Choice::new(view, &vm.meta.project, vm.spec.preference.as_ref(), request.protection);
    missed_protection(
        view,
        vm,
        choice.protection,
        &format!("although that is the default of project {}", vm.meta.project),
    )
}

/// Says that a VM lacks a protection which it would have inherited.
pub(super) fn missed_protection(view: &Cluster, vm: &Vm, inherited: Protection, although: &str) -> Option<String> {
    if !inherited.is_on() || vm.spec.mobility.protection.is_on() {
        return None;
    }
    let mut protected = vm.clone();
    protected.spec.mobility.protection = inherited;
    let obstacle = view.disk_obstacle_to_recovery(&protected)?;
    Some(format!("VM {} is not protected, {although}: {obstacle}", vm.meta.name))
}

#[cfg(test)]
mod tests;
