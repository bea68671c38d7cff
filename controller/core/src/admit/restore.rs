//! Admission of restores from backups: into the original disks, or as new objects.
//!
//! A VM whose original is gone gets its UID again. So cloud-init sees the same instance, and keeps the host keys and does not
//! repeat the user data; disks have their serial numbers; and the next backup continues the same series.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::host::Liveness;
use berth_model::storage::{Snapshot, SnapshotDisk, SnapshotVm};
use berth_model::vm::{Guest, RunStrategy, VmSpec, derived_uuid};
use berth_model::{HostUid, Name, Uid, VmUid, VolumeUid};
use berth_state::apply::apply;
use berth_state::storage::{BackupCommand, BackupRef, NewObject, Recreation, SavedVm, SavedVolume};
use berth_state::{Body, Cluster, Rejection};

use super::fields::{check_labels, parse_name, parse_new_volume_name, truncated};
use super::find::{Target, find_class, find_snapshot, find_snapshot_disk};
use super::{vm, vm_copy};
use crate::backups::Original;
use crate::error::{Error, ErrorKind};
use crate::failover::reserve;
use crate::ports::Seal;
use crate::reconcile;

/// Not validated. An empty text means as in the backup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RestoreOptions {
    /// The only disk to restore.
    pub volume: String,
    pub name: String,
    pub project: String,
    /// By the names of the networks in the backup.
    pub networks: BTreeMap<String, String>,
    pub storage_class: String,
    /// Whether volumes that still exist are attached as they are.
    pub keeps_volumes: bool,
    pub is_halted: bool,
    /// Whether the VM starts before its disks are filled.
    pub is_instant: bool,
}

pub(crate) fn find_backup(view: &Cluster, target: &Target) -> Result<(Arc<Snapshot>, BackupRef), Error> {
    let backup = find_snapshot(view, target)?;
    if !backup.is_backup() {
        return Err(Error::invalid("BE-1007", format!("{:?} is a snapshot, and no backup", backup.meta.name)));
    }
    let reference = BackupRef { expect: target.precondition(), ..BackupRef::of(&backup) };
    Ok((backup, reference))
}

/// A request to restore a backup that exists.
#[derive(Debug)]
pub struct Restore<'a> {
    view: &'a Cluster,
    options: &'a RestoreOptions,
    pub(crate) backup: Arc<Snapshot>,
    reference: BackupRef,
    /// The only disk to restore, or the boot disk.
    first_disk: SnapshotDisk,
    /// None for a single disk.
    vm: Option<SnapshotVm>,
    /// Of the new objects.
    project: Name,
}

impl<'a> Restore<'a> {
    pub fn new(view: &'a Cluster, target: &Target, options: &'a RestoreOptions) -> Result<Self, Error> {
        let (backup, reference) = find_backup(view, target)?;
        let vm = backup.vm.clone().filter(|_| options.volume.is_empty());
        let first_disk =
            if vm.is_some() { &backup.disks[0] } else { find_snapshot_disk(&backup, &options.volume)? }.clone();
        if vm.is_none() && (options.keeps_volumes || options.is_halted || !options.networks.is_empty()) {
            return Err(Error::invalid("BE-1007", "networks, keep_volumes and halted apply only to a whole VM"));
        }
        if options.is_instant && (vm.is_none() || options.is_halted) {
            return Err(Error::invalid("BE-1007", "instant applies only to a whole VM that is started"));
        }
        let project = name_or("project", &options.project, &backup.meta.project)?;
        Ok(Self { view, options, backup, reference, first_disk, vm, project })
    }

    /// Whether it replaces the data of the originals.
    pub(crate) fn is_in_place(&self) -> bool {
        let exists = match &self.vm {
            Some(vm) => self.view.vms.contains_key(&vm.uid),
            None => self.view.volume(self.first_disk.volume).is_some(),
        };
        exists && *self.options == RestoreOptions { volume: self.options.volume.clone(), ..RestoreOptions::default() }
    }

    pub(crate) fn replace_disks(&self, job: Uid) -> Result<Body, Error> {
        let (view, volume) = (self.view, self.vm.is_none().then_some(self.first_disk.volume));
        let holder = view.volume(self.first_disk.volume).and_then(|volume| view.vms.get(&volume.holder?));
        let host = holder.and_then(|vm| view.hosts.get(&vm.assignment.as_ref()?.host));
        if let Some(name) = host.filter(|host| host.liveness == Liveness::Lost).map(|host| &host.meta.name) {
            return Err(refused(format!("host {name} sends no heartbeats, and may still run the VM"))
                .hint(format!("if the host is off, run 'berth host confirm-dead {name}' and then this restore")));
        }
        let command = |host| BackupCommand::RestoreDisks { job, backup: self.reference.clone(), volume, host }.into();
        let host =
            holder.filter(|vm| vm.assignment.is_none()).and_then(|vm| vm_copy::best_host_for_new_disks(view, vm));
        Ok(on_host_if_possible(view, host, command))
    }

    /// Returns the command, and what will not be as it was.
    pub fn recreate(
        &self,
        original: &Original,
        seal: &dyn Seal,
        fresh_uid: &dyn Fn() -> Uid,
    ) -> Result<(Body, Vec<String>), Error> {
        let mut new = Recreation {
            job: fresh_uid(),
            backup: self.reference.clone(),
            project: self.project.clone(),
            vm: None,
            volumes: Vec::new(),
            host: None,
            is_instant: self.options.is_instant,
        };
        let command =
            |new: &Recreation, host| BackupCommand::Recreate(Box::new(Recreation { host, ..new.clone() })).into();
        let Some(vm) = &self.vm else {
            new.volumes.push(self.single_volume(original, fresh_uid)?);
            return Ok((command(&new, None), Vec::new()));
        };
        let saved = self.saved_vm(vm, original, self.uid_for(vm.uid.0, fresh_uid))?;
        let uid = VmUid(saved.object.uid);
        let mut spec = self.spec(vm, &saved, original, seal)?;
        new.volumes = self.volumes(&saved.object, &mut spec, original, fresh_uid)?;
        new.vm = Some((saved, spec));
        // Only `apply` knows which pools and addresses the VM gets.
        let mut after = try_out(self.view, command(&new, None))?;
        let warnings = self.warnings(vm, original, &after, uid);
        // Local disks tie the VM to the host that writes them. The planner places no VM that has a job.
        after.storage.jobs.remove(&new.job);
        let host = vm_copy::best_host_for_new_disks(&after, &after.vms[&uid]);
        Ok((on_host_if_possible(self.view, host, |host| command(&new, host)), warnings))
    }

    fn uid_for(&self, original: Uid, fresh_uid: &dyn Fn() -> Uid) -> Uid {
        let is_free = self.project == self.backup.meta.project && self.view.volume(VolumeUid(original)).is_none();
        if is_free { original } else { fresh_uid() }
    }

    fn saved_vm(&self, vm: &SnapshotVm, original: &Original, uid: Uid) -> Result<SavedVm, Error> {
        let (project, name) = (self.project.clone(), name_or("VM name", &self.options.name, &vm.name)?);
        if self.view.vm_by_name(&project, &name).is_some() {
            return Err(Error::from(Rejection::NameTaken { kind: "VM".into(), name: name.to_string() }).hint(
                if self.options.is_instant {
                    "delete it first, or choose another name with --name"
                } else {
                    "choose another name with --name"
                },
            ));
        }
        let mut saved = original.vm.clone().unwrap_or_else(|| SavedVm {
            object: NewObject::new(uid, project.clone(), name.clone()),
            nics: vm.spec.nics.iter().map(|nic| (nic.clone(), None)).collect(),
            networks: Vec::new(),
        });
        saved.object = NewObject { uid, project, name, ..saved.object };
        check_labels("labels", &saved.object.labels, 63)?;
        let others = &self.options.networks;
        if let Some(unknown) =
            others.keys().find(|name| saved.nics.iter().all(|(nic, _)| nic.network.as_str() != *name))
        {
            return Err(Error::invalid(
                "BE-1007",
                format!("networks: the VM had no NIC in network {:?}", truncated(unknown)),
            ));
        }
        for (nic, _) in &mut saved.nics {
            if let Some(other) = others.get(nic.network.as_str()) {
                nic.network = parse_name("network", other)?;
            }
            // Only one NIC can have the route to a prefix.
            if uid != vm.uid.0 {
                nic.prefixes.clear();
                nic.options.remove_grants();
            }
        }
        saved.networks.retain(|network| {
            saved.nics.iter().any(|(nic, _)| nic.network == network.name)
                && self.view.network_by_name(&self.project, &network.name).is_none()
        });
        Ok(saved)
    }

    /// Rules that no host meets are no error: the VM waits until its owner changes them.
    fn spec(&self, vm: &SnapshotVm, saved: &SavedVm, original: &Original, seal: &dyn Seal) -> Result<VmSpec, Error> {
        let sealed = original.seed.as_ref().map(|seed| seal.seal(&seed.0, saved.object.uid.as_str().as_bytes()));
        let user_data = sealed
            .transpose()
            .map_err(|_| Error::new(ErrorKind::Internal, "BE-9001", "the user data could not be encrypted"))?;
        let run = match vm.spec.run {
            _ if self.options.is_halted => RunStrategy::Halted,
            // Its disks fill only while it runs.
            RunStrategy::Halted | RunStrategy::Manual if self.options.is_instant => RunStrategy::Always,
            run => run,
        };
        let nics = saved.nics.iter().map(|(nic, _)| nic.clone()).collect();
        let mut spec = VmSpec { nics, run, user_data: user_data.map(Box::new), ..vm.spec.clone() };
        if spec.user_data.is_none() {
            spec.guest.remove_file_disks();
        }
        if saved.object.uid != vm.uid.0 {
            spec.guest.hardware.boot_serial.get_or_insert_with(|| vm.uid.to_string());
        }
        self.restore_identity(vm, VmUid(saved.object.uid), &mut spec.guest);
        super::devices::set_virtual_functions(self.view, &self.project, &mut spec);
        vm::validate_parts(self.view, &spec)?;
        reserve::check(self.view, &saved.object.name, None, &spec)?;
        Ok(spec)
    }

    /// Beside its original, the VM is a copy.
    fn restore_identity(&self, original: &SnapshotVm, new: VmUid, guest: &mut Guest) {
        let cluster = self.view.info.filter(|_| self.view.has_machine_details()).map(|info| info.id);
        match cluster.filter(|_| !self.view.vms.contains_key(&original.uid)) {
            Some(cluster) => {
                let uuid = guest.identity.machine_uuid(cluster, original.uid);
                guest.identity.uuid = (uuid != derived_uuid(cluster, new)).then_some(uuid);
                guest.renew_generation();
            }
            None => guest.renew_identity(),
        }
    }

    /// The volumes to create. Changes the disks in `spec` to them.
    fn volumes(
        &self,
        vm: &NewObject,
        spec: &mut VmSpec,
        original: &Original,
        fresh_uid: &dyn Fn() -> Uid,
    ) -> Result<Vec<SavedVolume>, Error> {
        let is_taken = |name: &Name| self.view.volume_by_name(&self.project, name).is_some();
        let mut boot_name = self.first_disk.name.clone();
        if vm.uid != self.first_disk.volume.0 || is_taken(&boot_name) {
            boot_name = parse_name("volume name", &format!("boot-{}", vm.uid))?;
        }
        let mut volumes = vec![self.volume(self.first_disk.volume, vm.uid, boot_name, original)?];
        for disk in &mut spec.disks {
            if self.options.keeps_volumes && self.view.volumes.contains_key(&disk.volume) {
                continue;
            }
            if is_taken(&disk.name) {
                if self.options.name.is_empty() {
                    return Err(refused(format!(
                        "volume {} still exists, and may have newer data than the backup",
                        disk.name
                    ))
                    .hint("attach it as it is with --keep-volumes, or delete it; with --name, the VM gets a copy"));
                }
                disk.name = parse_new_volume_name(self.view, &format!("{}-{}", vm.name, disk.name))?;
            }
            let (source, uid) = (disk.volume, self.uid_for(disk.volume.0, fresh_uid));
            if uid != source.0 {
                disk.serial.get_or_insert_with(|| source.to_string());
            }
            disk.volume = VolumeUid(uid);
            volumes.push(self.volume(source, uid, disk.name.clone(), original)?);
        }
        Ok(volumes)
    }

    /// A boot disk leaves its UID to its VM.
    fn single_volume(&self, original: &Original, fresh_uid: &dyn Fn() -> Uid) -> Result<SavedVolume, Error> {
        let (disk, given) = (&self.first_disk, &self.options.name);
        let (uid, name) = match self.backup.vm.as_ref().filter(|vm| vm.uid.0 == disk.volume.0) {
            Some(vm) => (fresh_uid(), format!("{:.58}-boot", vm.name.as_str())),
            None => (self.uid_for(disk.volume.0, fresh_uid), disk.name.to_string()),
        };
        let name = parse_new_volume_name(self.view, if given.is_empty() { &name } else { given })?;
        self.volume(disk.volume, uid, name, original)
    }

    fn volume(&self, source: VolumeUid, uid: Uid, name: Name, original: &Original) -> Result<SavedVolume, Error> {
        let class = find_class(self.view, &self.options.storage_class)?;
        let object = NewObject::new(uid, self.project.clone(), name);
        let Some(saved) = original.volumes.iter().find(|volume| volume.source == source).cloned() else {
            return Ok(SavedVolume { source, object, class, is_retained: false });
        };
        check_labels("labels", &saved.object.labels, 63)?;
        Ok(SavedVolume {
            source,
            object: NewObject { labels: saved.object.labels, annotations: saved.object.annotations, ..object },
            class: class.or_else(|| saved.class.filter(|class| self.view.class_spec(class).is_some())),
            is_retained: saved.is_retained,
        })
    }

    /// `after` has the new VM.
    fn warnings(&self, before: &SnapshotVm, original: &Original, after: &Cluster, uid: VmUid) -> Vec<String> {
        let (vm, mut warnings) = (&after.vms[&uid], Vec::new());
        if original.vm.is_none() {
            warnings.push(
                "the pool has no readable description of the VM, so it lacks its labels, addresses and user data"
                    .into(),
            );
        }
        if uid != before.uid {
            warnings.push("the VM has another UID than its original, so cloud-init treats it as a new instance".into());
        }
        for ((_, old), nic) in original.vm.iter().flat_map(|saved| &saved.nics).zip(&vm.nics) {
            let new = nic.address;
            if let Some(old) = old.filter(|old| (old.mac, old.v4) != (new.mac, new.v4)) {
                warnings.push(format!(
                    "a NIC has {} and {} instead of {} and {}, because an address is taken or outside its network",
                    new.mac, new.v4, old.mac, old.v4
                ));
            }
        }
        for volume in &self.backup.facts.excluded {
            warnings.push(format!("the backup leaves out volume {volume}; attach it, or a new one"));
        }
        for cd in &vm.spec.guest.media {
            if self.view.images.values().all(|image| image.spec.sha256 != cd.sha256) {
                warnings.push(format!("the VM needs the image {} as a CD; import it, or eject it", cd.name));
            }
        }
        if let Err(error) = super::rules::check_against_hosts(self.view, &vm.spec.rules) {
            warnings.push(format!("the VM waits for a host: {}", error.message));
        }
        if let Some(obstacle) = after.disk_obstacle_to_recovery(vm).filter(|_| vm.spec.mobility.protection.is_on()) {
            warnings.push(format!("the VM cannot fail over: {obstacle}"));
        }
        warnings
    }
}

fn name_or(field: &str, text: &str, default: &Name) -> Result<Name, Error> {
    if text.is_empty() { Ok(default.clone()) } else { parse_name(field, text) }
}

fn refused(reason: String) -> Error {
    Rejection::StorageRefused { reason }.into()
}

/// The state after a command.
pub(crate) fn try_out(view: &Cluster, command: Body) -> Result<Cluster, Error> {
    let mut trial = view.clone();
    for answer in apply(&mut trial, &reconcile::build_leader_batch(vec![command], view.last_entry_time)).0 {
        answer.result?;
    }
    Ok(trial)
}

/// The best host for a VM may lack the backup pool.
fn on_host_if_possible(view: &Cluster, host: Option<HostUid>, command: impl Fn(Option<HostUid>) -> Body) -> Body {
    command(host.filter(|_| try_out(view, command(host)).is_ok()))
}
