//! Creates volumes and VMs in a storage class, or as copies.

use std::collections::BTreeMap;

use berth_model::storage::{DiskFile, Job, JobAction, Pool, VolumeRole};
use berth_model::vm::{Vm, VmSpec};
use berth_model::volume::{Disk, IoLimits, Volume, VolumeSource, VolumeSpec};
use berth_model::{Meta, Name, VmUid, VolumeUid};

use super::copy::{self, CopyRequest};
use super::{derive_uid, find_volume, job, not_found, pool, refused, snapshot};
use crate::apply::vm::{self as vm_commands, NewVm};
use crate::claims::{self, Operation};
use crate::storage::{BootContent, BootDisk, NewObject, VolumeContent};
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

pub(super) fn volume(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    new: &NewObject,
    spec: &VolumeSpec,
    class: Option<&Name>,
    content: &VolumeContent,
) -> Result<Outcome, Rejection> {
    if cluster.volume(VolumeUid(new.uid)).is_some() {
        return Err(Rejection::NameTaken { kind: "volume uid".into(), name: new.uid.to_string() });
    }
    let description = format!("create volume {}", new.name);
    let job = job::new(cluster, new.uid, &new.project, JobAction::Fill { new_vm: None }, description);
    let volume = Volume::new(new.to_meta(cluster.last_entry_time), spec.clone());
    fill(cluster, changes, job, class, vec![(volume, content.clone())])?;
    Ok(Outcome::Volume(VolumeUid(new.uid)))
}

pub(super) fn vm(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    new: &NewObject,
    spec: &VmSpec,
    boot: &BootDisk,
) -> Result<Outcome, Rejection> {
    let (uid, at) = (VmUid(new.uid), cluster.last_entry_time);
    let NewObject { uid: _, project, name, labels, annotations } = new;
    vm_commands::create(cluster, changes, at, &NewVm { uid, project, name, labels, annotations, spec })?;
    let mut vm = Vm::clone(&cluster.vms[&uid]);
    let mut boot_disk = Volume::boot_disk_of(&vm);
    boot_disk.storage.is_retained = boot.is_retained;
    let (original, disks) = match &boot.content {
        BootContent::Volume(volume) => {
            return take_over(cluster, changes, boot_disk, *volume).map(|()| Outcome::Vm(uid));
        }
        BootContent::Image => (uid, Vec::new()),
        BootContent::Vm(original) => {
            (*original, vm_commands::find_undeleted_vm(cluster, *original, Precondition::default())?.spec.disks.clone())
        }
        BootContent::Snapshot(snapshot) => {
            let found = &snapshot::find_ready(cluster, project, snapshot, Precondition::default())?;
            let original =
                found.vm.as_ref().ok_or_else(|| refused(format!("snapshot {snapshot} is not of a whole VM")))?;
            (original.uid, original.spec.disks.clone())
        }
    };
    let content_of = |volume| match &boot.content {
        BootContent::Image | BootContent::Volume(_) => VolumeContent::Spec,
        BootContent::Vm(_) => VolumeContent::Volume(volume),
        BootContent::Snapshot(name) => VolumeContent::Snapshot { name: name.clone(), volume },
    };
    let mut volumes = vec![(boot_disk, content_of(VolumeUid(original.0)))];
    for (number, disk) in disks.iter().enumerate() {
        let copy_name = format!("{name}-{}", disk.name);
        let parsed = if cluster.has_volumes_like_claims() { Name::subdomain(&copy_name) } else { copy_name.parse() };
        let copy_name = parsed.map_err(|_| {
            refused(format!("the copy of volume {} would be named {copy_name}, which is too long", disk.name))
        })?;
        let meta = Meta::new(project.clone(), copy_name.clone(), derive_uid(new.uid, "volume", number), at);
        let volume = Volume { holder: Some(uid), ..Volume::new(meta, disk.spec.clone()) };
        vm.spec.disks.push(Disk { volume: volume.uid(), name: copy_name, ..disk.clone() });
        volumes.push((volume, content_of(disk.volume)));
    }
    let action = JobAction::Fill { new_vm: Some(uid) };
    let job = job::new(cluster, new.uid, project, action, format!("create the disks of VM {name}"));
    fill(cluster, changes, job, boot.class.as_ref(), volumes)?;
    // The class may have given the copies its limits, and the VM carries the specs of its disks.
    if !disks.is_empty() {
        for disk in &mut vm.spec.disks {
            disk.spec = find_volume(cluster, disk.volume, Precondition::default())?.spec;
        }
        cluster.put_vm(changes, |_| vm);
    }
    Ok(Outcome::Vm(uid))
}

/// Makes a free volume the boot disk of a new VM. It keeps its name and its file, and gets the UID of the VM.
fn take_over(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    boot_disk: Volume,
    uid: VolumeUid,
) -> Result<(), Rejection> {
    let mut volume = find_volume(cluster, uid, Precondition::default())?;
    let name = cluster.volume_label(&volume);
    if volume.meta.project != boot_disk.meta.project {
        return Err(not_found("volume", name));
    }
    claims::check(cluster.claim_on_volume(uid), Operation::Job)?;
    if volume.holder.is_some() || cluster.stale_writer_of(&volume, None).is_some() {
        return Err(refused(format!("volume {name} cannot become a boot disk: a VM may be using it")));
    }
    check_has_no_former_vm(cluster, &volume)?;
    check_matches(&boot_disk.spec, &volume.spec)?;
    copy::check_growth(cluster, &volume, boot_disk.spec.size)?;
    cluster.remove_volume(changes, uid);
    // A file is named after the UID of its volume by default, and that UID is about to change.
    volume.storage.file = volume.storage.file.or(Some(uid.0));
    volume.storage.is_retained = boot_disk.storage.is_retained || volume.is_delete_protected();
    volume.meta.uid = boot_disk.meta.uid;
    if volume.storage.role != VolumeRole::UnusedCopy {
        volume.storage.role = VolumeRole::Plain;
    }
    let new_uid = volume.uid();
    cluster.put_volume(changes, Volume { spec: boot_disk.spec, holder: boot_disk.holder, ..volume });
    super::grow_in_group(cluster, changes, new_uid);
    Ok(())
}

/// Hosts remove the file with the UID of a VM when that VM leaves them, unless it has the UID of its former boot disk.
pub(in crate::apply) fn check_has_no_former_vm(cluster: &Cluster, volume: &Volume) -> Result<(), Rejection> {
    let former_vm = volume.storage.file.filter(|file| Cluster::former_boot_disk_uid(*file) == volume.uid()).map(VmUid);
    if former_vm.is_some_and(|vm| cluster.vms.contains_key(&vm) || cluster.unfenced_hosts.contains_key(&vm)) {
        let name = cluster.volume_label(volume);
        return Err(refused(format!("volume {name} cannot become a boot disk while its former VM exists; copy it")));
    }
    Ok(())
}

/// Checks that admission has taken the image from the original, and that the data fits.
fn check_matches(new: &VolumeSpec, original: &VolumeSpec) -> Result<(), Rejection> {
    if new.size < original.size {
        return Err(refused(format!("a disk of {} cannot hold the {} of its source", new.size, original.size)));
    }
    if new.source == original.source { Ok(()) } else { Err(refused("the source has changed; try again")) }
}

/// What a new volume is copied from.
#[derive(Default)]
struct Original {
    /// None if there is no data yet.
    file: Option<DiskFile>,
    volume: Option<VolumeUid>,
    /// Where the copy is stored unless a class is requested.
    pool: Option<Name>,
    class: Option<Name>,
}

fn find_original(
    cluster: &Cluster,
    job: &mut Job,
    spec: &VolumeSpec,
    content: &VolumeContent,
) -> Result<Original, Rejection> {
    match content {
        VolumeContent::Spec => Ok(Original::default()),
        VolumeContent::Volume(uid) => {
            let volume = find_volume(cluster, *uid, Precondition::default())?;
            // Its rights were checked in the project of the original.
            let is_open = cluster.has_volumes_like_claims() && job.action == JobAction::Fill { new_vm: None };
            let claim = if is_open { copy::claim_in_any_project } else { copy::claim };
            let file = claim(cluster, job, &volume)?;
            check_matches(spec, &volume.spec)?;
            let pool = Some(volume.storage.pool_name().clone());
            let class = volume.storage.class.filter(|class| cluster.class_spec(class).is_some());
            Ok(Original { file, volume: Some(*uid), pool, class })
        }
        VolumeContent::Snapshot { name, volume } => {
            let snapshot = &snapshot::find_ready(cluster, &job.meta.project, name, Precondition::default())?;
            let disk = snapshot.disks.iter().find(|disk| disk.volume == *volume);
            let disk = disk.ok_or_else(|| not_found("disk of that snapshot", volume))?;
            check_matches(spec, &disk.spec)?;
            job.snapshot = Some(name.clone());
            let pool = (!snapshot.is_backup()).then(|| disk.file.pool.clone());
            Ok(Original { file: Some(disk.file.clone()), volume: None, pool, class: None })
        }
    }
}

/// Stores new volumes, and starts the job if any of them has data to be written.
fn fill(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    mut job: Job,
    class: Option<&Name>,
    volumes: Vec<(Volume, VolumeContent)>,
) -> Result<(), Rejection> {
    let (mut requests, mut copied) = (Vec::new(), Vec::new());
    for (mut volume, content) in volumes {
        if cluster.is_volume_name_taken(&volume.meta.project, &volume.meta.name, volume.uid()) {
            return Err(Rejection::NameTaken { kind: "volume".into(), name: volume.meta.name.to_string() });
        }
        let original = find_original(cluster, &mut job, &volume.spec, &content)?;
        // A copy stays in the pool of its original, where it can share data with it, unless a class is requested.
        let default = cluster.default_class().filter(|_| original.pool.is_none());
        volume.storage.class = class.or(original.class.as_ref()).or(default).cloned();
        let mut name = original.pool.unwrap_or_else(Pool::local_name);
        if let Some(class) = &volume.storage.class {
            let class = pool::class_for(cluster, class, volume.spec.size)?;
            name = class.pool;
            if volume.spec.limits == IoLimits::default() && !volume.is_boot_disk() {
                volume.spec.limits = class.limits;
            }
        }
        volume.storage.set_pool(&name);
        let kind = &pool::find(cluster, &name)?.spec.kind;
        // A host cannot tell a new LUN from one with data, so it never fills one by itself.
        if original.file.is_some() || !kind.luns().is_empty() {
            let image = if let VolumeSource::Image(image) = &volume.spec.source { Some(image.sha256) } else { None };
            requests.push(CopyRequest {
                source_volume: original.volume.filter(|_| original.file.is_some()),
                source: original.file,
                target_volume: Some(volume.uid()),
                pool: name,
                size: volume.spec.size,
                image,
            });
            copied.push(volume);
        } else {
            if kind.is_shared() {
                copy::choose_host(cluster, None, &BTreeMap::from([(&name, volume.spec.size)]))?;
            }
            cluster.put_volume(changes, volume);
        }
    }
    if requests.is_empty() {
        return Ok(());
    }
    copy::plan(cluster, &mut job, requests)?;
    for (volume, copy) in copied.into_iter().zip(&job.copies) {
        let mut volume = job::with_file(cluster, volume, &copy.target);
        if cluster.remembers_evictions() && volume.holder.is_none() && volume.host.is_some() {
            volume.storage.role = VolumeRole::UnusedCopy;
        }
        cluster.put_volume(changes, volume);
    }
    job::start(cluster, changes, job).map(drop)
}
