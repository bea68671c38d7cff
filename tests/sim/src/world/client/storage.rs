//! Requests about pools, copies of disks, and network policies.

use std::cell::Cell;
use std::collections::BTreeMap;

use berth_control::admit::{
    self, CloneVm, CreatePool, CreateSnapshot, CreateVolume, DiskRequest, NetworkObjectRequest, Restore,
    RestoreOptions, Target,
};
use berth_control::backups::Original;
use berth_control::error::Error;
use berth_model::network::{NetworkObjectKind, PolicySpec};
use berth_model::placement::Selector;
use berth_model::vm::Vm;
use berth_model::{Bytes, Name, Uid};
use berth_rng::Rng;
use berth_state::storage::{RestoredParts, StorageCommand};
use berth_state::{Body, Cluster, Precondition};

use super::Operation;
use crate::world::specs::{BACKUP_POOL, POOLS};

/// The pools for disks. Each serves as its own class.
const CLASSES: [&str; 4] = ["local", "fast", "nfs", "nfs"];

#[derive(Clone, Debug)]
pub(crate) enum StorageOperation {
    CreatePool(CreatePool),
    MoveVolume {
        volume: String,
        class: String,
        host: String,
    },
    MoveVm {
        vm: String,
        host: String,
    },
    CloneVm(CloneVm),
    CreateSnapshot(CreateSnapshot),
    RestoreSnapshot(Name),
    StartFromBackup(Name, RestoreOptions),
    DeleteSnapshot(Name),
    CancelJob(Uid),
    /// Creates or updates the policy with this name.
    SetPolicy(String, PolicySpec),
    DeletePolicy(String),
}

impl StorageOperation {
    pub(super) fn admit(&self, view: &Cluster, random: u128) -> Result<Body, Error> {
        let (project, expect) = (Name::default_project(), Precondition::default());
        Ok(match self {
            Self::CreatePool(request) => admit::create_pool(view, request, random)?,
            Self::MoveVolume { volume, class, host } => admit::move_volume(view, &named(volume), class, host, random)?,
            Self::MoveVm { vm, host } => admit::move_vm(view, &named(vm), host, random)?,
            Self::CloneVm(request) => {
                admit::clone_vm(view, request, random, &super::MemberSealingKey { is_present: true })?
            }
            Self::CreateSnapshot(request) => admit::create_snapshot(view, request, random)?,
            Self::RestoreSnapshot(name) => {
                let job = Uid::from_bits(random);
                StorageCommand::RestoreSnapshot {
                    job,
                    project,
                    name: name.clone(),
                    expect,
                    parts: RestoredParts::Disks,
                }
                .into()
            }
            Self::StartFromBackup(name, options) => {
                let (count, seal) = (Cell::new(0), super::MemberSealingKey { is_present: true });
                let fresh_uid = || Uid::from_bits(random.rotate_left(count.replace(count.get() + 1)));
                Restore::new(view, &named(name.as_str()), options)?.recreate(&Original::default(), &seal, &fresh_uid)?.0
            }
            Self::DeleteSnapshot(name) => StorageCommand::DeleteSnapshot { project, name: name.clone(), expect }.into(),
            Self::CancelJob(job) => StorageCommand::CancelJob { job: *job }.into(),
            Self::SetPolicy(name, spec) => {
                let (target, request) = (named(name), NetworkObjectRequest::Policy(spec.clone()));
                admit::update_network_object(view, &target, &request)
                    .or_else(|_| admit::create_network_object(view, &target, &BTreeMap::new(), &request, random))?
            }
            Self::DeletePolicy(name) => admit::delete_network_object(view, NetworkObjectKind::Policy, &named(name))?,
        })
    }
}

fn named(name: &str) -> Target {
    Target { name: name.to_owned(), ..Target::default() }
}

/// None if the state has nothing that the drawn kind of request could refer to. Clones are created only while there are
/// fewer than `max_vms`.
pub(super) fn random_operation(rng: &mut Rng, view: &Cluster, max_vms: usize) -> Option<Operation> {
    let missing_pool = POOLS.iter().find(|(name, _)| view.pools().all(|pool| pool.meta.name.as_str() != *name));
    if let Some(pool) = missing_pool.filter(|_| rng.chance(70)) {
        return Some(create_pool(*pool));
    }
    let vms: Vec<&Vm> = view.vms.values().map(AsRef::as_ref).filter(|vm| !vm.meta.is_deleting()).collect();
    let stopped: Vec<&Vm> = vms.iter().copied().filter(|vm| berth_state::apply::is_confirmed_down(vm)).collect();
    let hosts: Vec<_> = view.hosts.values().map(|host| host.meta.name.to_string()).collect();
    let snapshots: Vec<_> = view.storage.snapshots.keys().map(|(_, name)| name.clone()).collect();
    // The names that the other requests attach and detach.
    let volume = format!("data-{}", rng.within(0..6));
    let class = (*rng.pick(&CLASSES)).to_owned();
    let operation = match rng.within(0..100) {
        0..12 => return Some(create_volume(rng, view, class, &snapshots)),
        12..20 => {
            let disk = DiskRequest { volume_name: volume, ..DiskRequest::default() };
            return Some(Operation::AttachDisk(named(rng.try_pick(&vms)?.meta.name.as_str()), disk));
        }
        20..28 => {
            let attached: Vec<_> = vms.iter().flat_map(|vm| vm.spec.disks.iter().map(move |disk| (vm, disk))).collect();
            let (vm, disk) = rng.try_pick(&attached)?;
            return Some(Operation::DetachDisk(named(vm.meta.name.as_str()), disk.name.to_string()));
        }
        28..38 => StorageOperation::MoveVolume { volume, class, host: String::new() },
        38..42 => StorageOperation::MoveVolume { volume, class: "fast".into(), host: rng.try_pick(&hosts)?.clone() },
        42..50 => {
            let volume = format!("vm/{}", rng.try_pick(&vms)?.meta.name);
            StorageOperation::MoveVolume { volume, class, host: String::new() }
        }
        50..55 => {
            let vm = rng.try_pick(&stopped)?.meta.name.to_string();
            StorageOperation::MoveVm { vm, host: rng.try_pick(&hosts)?.clone() }
        }
        55..58 if vms.len() < max_vms => {
            let (name, from_vm) = (format!("clone-{}", rng.within(0..3)), rng.try_pick(&vms)?.meta.name.to_string());
            StorageOperation::CloneVm(CloneVm { name, from_vm, storage_class: class, ..CloneVm::default() })
        }
        55..72 => {
            let mut request =
                CreateSnapshot { name: format!("copy-{}", rng.within(0..8)), ..CreateSnapshot::default() };
            match rng.within(0..3) {
                0 => request.vm = rng.try_pick(&vms)?.meta.name.to_string(),
                1 => request.vm = rng.try_pick(&stopped)?.meta.name.to_string(),
                _ => request.volume = volume,
            }
            if rng.chance(50) {
                (request.pool, request.is_backup) = (BACKUP_POOL.into(), true);
            }
            StorageOperation::CreateSnapshot(request)
        }
        number @ 72..81 => {
            let snapshot = view.snapshot(&Name::default_project(), rng.try_pick(&snapshots)?)?;
            let has_original = snapshot.vm.as_ref().is_some_and(|vm| view.vms.contains_key(&vm.uid));
            if snapshot.is_backup() && has_original && number < 77 && vms.len() < max_vms {
                let name = format!("clone-{}", number % 3);
                let options =
                    RestoreOptions { name, storage_class: class, is_instant: true, ..RestoreOptions::default() };
                StorageOperation::StartFromBackup(snapshot.meta.name.clone(), options)
            } else {
                StorageOperation::RestoreSnapshot(snapshot.meta.name.clone())
            }
        }
        81..85 => StorageOperation::DeleteSnapshot(rng.try_pick(&snapshots)?.clone()),
        85..89 => {
            let jobs: Vec<_> = view.running_jobs().filter(|job| !job.copies.is_empty() || job.is_stream()).collect();
            StorageOperation::CancelJob(rng.try_pick(&jobs)?.meta.uid)
        }
        89..97 => StorageOperation::SetPolicy(format!("policy-{}", rng.within(0..3)), random_policy(rng)),
        _ => StorageOperation::DeletePolicy(format!("policy-{}", rng.within(0..3))),
    };
    Some(Operation::Storage(operation))
}

pub(in crate::world) fn create_pool((name, kind): (&str, &str)) -> Operation {
    let (location, devices) =
        if kind == "shared-lvm" { (String::new(), vec!["lun".into()]) } else { (format!("/mnt/{name}"), Vec::new()) };
    let (name, kind) = (name.to_owned(), kind.to_owned());
    Operation::Storage(StorageOperation::CreatePool(CreatePool {
        name,
        kind,
        location,
        devices,
        ..CreatePool::default()
    }))
}

/// Creates a volume that is empty or a copy, or deletes one to free its name.
fn create_volume(rng: &mut Rng, view: &Cluster, storage_class: String, snapshots: &[Name]) -> Operation {
    let name = format!("data-{}", rng.within(0..6));
    if view.volumes.values().any(|volume| volume.meta.name.as_str() == name) {
        return Operation::DeleteVolume(named(&name));
    }
    let mut request = CreateVolume { name, storage_class, ..CreateVolume::default() };
    match (rng.within(0..3), rng.try_pick(snapshots)) {
        (0, Some(snapshot)) => request.from_snapshot = snapshot.to_string(),
        (1, _) => request.from_volume = format!("data-{}", rng.within(0..6)),
        _ => request.size = Bytes::mib(4).0,
    }
    Operation::CreateVolume(request)
}

/// Closes all VMs or one pair, in one network or in all. It selects by a label that never changes.
fn random_policy(rng: &mut Rng) -> PolicySpec {
    let pair = BTreeMap::from([("pair".to_owned(), format!("p{}", rng.within(0..12)))]);
    let vms = if rng.chance(60) { Selector::default() } else { Selector::from_labels(&pair) };
    let network = rng.chance(30).then(|| "lan".parse().expect("the name is valid"));
    PolicySpec { network, vms, ingress: Some(Vec::new()), egress: rng.chance(50).then(Vec::new) }
}
