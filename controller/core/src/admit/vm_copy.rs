//! Admission of clones of VMs, and of moves to another host.

use std::collections::BTreeMap;

use berth_model::session::UserData;
use berth_model::storage::{Job, JobAction};
use berth_model::vm::{RunStrategy, Vm, VmSpec};
use berth_model::volume::Volume;
use berth_model::{Bytes, HostUid, Uid, VmUid, VolumeUid};
use berth_planner::PlannerIndex;
use berth_state::storage::{BootContent, BootDisk, NewObject, StorageCommand};
use berth_state::{Body, Cluster};

use super::fields::{check_labels, parse_name, parse_project};
use super::find::{Target, find_class, find_host_uid, find_snapshot, find_vm};
use super::{CreateVm, devices, protection, resize, seed_data};
use crate::error::{Error, ErrorKind};
use crate::failover::reserve;
use crate::ports::Seal;

/// Request to copy either a VM or a snapshot of one; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CloneVm {
    /// Name of the project; empty means the default project.
    pub project: String,
    /// Name of the new VM.
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub from_vm: String,
    pub from_snapshot: String,
    pub storage_class: String,
    /// None means that of the source.
    pub run_strategy: Option<RunStrategy>,
    pub user_data: Option<UserData>,
}

pub fn clone_vm(view: &Cluster, request: &CloneVm, random: u128, seal: &dyn Seal) -> Result<Body, Error> {
    let CloneVm { project, name, labels, from_vm: _, from_snapshot: _, storage_class, run_strategy, user_data } =
        request;
    check_labels("labels", labels, 63)?;
    let vm = NewObject::new(Uid::from_bits(random), parse_project(project)?, parse_name("VM name", name)?);
    let (original, content) = find_original(view, request)?;
    // The disks have the effects of the user data, and cloud-init would run it again in a new instance.
    let run = run_strategy.unwrap_or(original.run);
    let mut spec = VmSpec { run, user_data: None, disks: Vec::new(), ..original };
    spec.guest.remove_file_disks();
    spec.guest.renew_identity();
    devices::set_virtual_functions(view, &vm.project, &mut spec);
    let seed = CreateVm { user_data: user_data.as_ref().map(|data| data.0.clone()), ..CreateVm::default() };
    if let Some(plain) = seed_data::admit(view, &vm.project, &seed, spec.guest.seed, seal)? {
        spec.user_data =
            Some(Box::new(seal.seal(&plain, vm.uid.as_str().as_bytes()).map_err(seed_data::sealing_error)?));
    }
    for nic in &mut spec.nics {
        nic.mac = None;
        nic.prefixes.clear();
        nic.options.remove_grants();
    }
    let boot = BootDisk { content, class: find_class(view, storage_class)?, is_retained: false };
    let vm = NewObject { labels: labels.clone(), ..vm };
    reserve::check(view, &vm.name, None, &spec)?;
    let choice = protection::Choice::inherited(original.mobility.protection);
    protection::create(view, VmUid(vm.uid), spec, &choice, |spec| {
        StorageCommand::CreateVm { vm: vm.clone(), spec: Box::new(spec), boot: boot.clone() }.into()
    })
}

fn find_original(view: &Cluster, request: &CloneVm) -> Result<(VmSpec, BootContent), Error> {
    let CloneVm { project, from_vm, from_snapshot, .. } = request;
    Ok(match (from_vm.is_empty(), from_snapshot.is_empty()) {
        (false, true) => {
            let original = find_vm(view, &Target::named(project, from_vm))?;
            (original.spec.clone(), BootContent::Vm(original.uid()))
        }
        (true, false) => {
            let snapshot = find_snapshot(view, &Target::named(project, from_snapshot))?;
            let original = snapshot.vm.as_ref().ok_or_else(|| {
                Error::invalid("BE-1007", format!("{:?} is of one volume, and not of a VM", snapshot.meta.name))
                    .hint("'berth volume create --from-snapshot' makes a volume from it")
            })?;
            (original.spec.clone(), BootContent::Snapshot(snapshot.meta.name.clone()))
        }
        _ => return Err(Error::invalid("BE-1012", "name either a VM or a snapshot to copy")),
    })
}

/// Says that a clone lacks the protection of its original. It is not refused, because a backup must be restorable into
/// any pool. `view` must contain the clone.
pub fn clone_protection_warning(view: &Cluster, request: &CloneVm, clone: &Vm) -> Option<String> {
    let (original, _) = find_original(view, request).ok()?;
    protection::missed_protection(view, clone, original.mobility.protection, "although its original is")
}

/// An empty `host` means the best other one.
pub fn move_vm(view: &Cluster, target: &Target, host: &str, random: u128) -> Result<Body, Error> {
    let vm = find_vm(view, target)?;
    resize::check_stop_confirmed(view, vm)?;
    let host = choose_host(view, vm, find_host_uid(view, host)?)?;
    Ok(StorageCommand::MoveVm { job: Uid::from_bits(random), vm: vm.uid(), host, expect: target.precondition() }.into())
}

/// The best host for a VM whose disks are still to be written. Other VMs that wait for their disks have booked nothing
/// yet, so hosts with fewer of them come first.
pub(super) fn best_host_for_new_disks(view: &Cluster, vm: &Vm) -> Option<HostUid> {
    let mut unbound = view.clone();
    for volume in view.stored_volumes_of(vm) {
        unbound.volumes.insert(volume.uid(), Volume { host: None, ..volume.clone() }.into());
    }
    let explanation = berth_planner::explain(&unbound, &mut PlannerIndex::default(), vm);
    let is_restore = |job: &Job| matches!(job.action, JobAction::Fill { .. } | JobAction::Restore);
    let restoring: Vec<_> = view.running_jobs().filter(|job| is_restore(job)).filter_map(|job| job.host).collect();
    let ranked = explanation.hosts.iter().filter_map(|(name, result)| {
        let host = view.host_by_name(name)?.uid();
        Some((restoring.iter().filter(|other| **other == host).count(), result.as_ref().ok()?, host))
    });
    ranked.min().map(|(_, _, host)| host)
}

/// Asks the planner where the VM could run if its disks were not stored anywhere yet.
pub(crate) fn choose_host(view: &Cluster, vm: &Vm, requested: Option<HostUid>) -> Result<HostUid, Error> {
    let mut unbound = view.clone();
    for volume in view.stored_volumes_of(vm) {
        let mut volume = volume.clone();
        if volume.host.is_some() && volume.host == requested {
            volume.spec.size = Bytes(0);
        }
        (volume.host, volume.storage.next_host) = (None, None);
        unbound.volumes.insert(volume.uid(), volume.into());
    }
    let current = vm.assignment.as_ref().map(|assignment| assignment.host);
    let current = current.or_else(|| view.volumes.get(&VolumeUid(vm.meta.uid))?.host);
    let explanation = berth_planner::explain(&unbound, &mut PlannerIndex::default(), vm);
    let hosts = explanation.hosts.iter().filter_map(|(name, result)| Some((view.host_by_name(name)?, result)));
    let hosts: Vec<_> = hosts
        .filter(|(host, _)| requested.map_or_else(|| Some(host.uid()) != current, |uid| host.uid() == uid))
        .collect();
    let best = hosts.iter().filter_map(|(host, result)| Some((result.as_ref().ok()?, host.uid()))).min();
    best.map(|(_, host)| host).ok_or_else(|| {
        let refusal =
            hosts.iter().find_map(|(host, result)| Some(format!("host {} {}", host.meta.name, result.as_ref().err()?)));
        let reason = refusal.unwrap_or_else(|| "no other host can take it now".into());
        Error::new(ErrorKind::Precondition, "BE-2032", format!("VM {:?} cannot be moved: {reason}", vm.meta.name))
    })
}
