//! Admission of volumes.

use std::collections::BTreeMap;

use berth_model::vm::{Hardware, VmSpec};
use berth_model::volume::{IoLimits, VolumeSource, VolumeSpec};
use berth_model::{Bytes, Name, Uid, VolumeUid};
use berth_state::storage::{BackupCommand, NewObject, StorageCommand, VolumeContent};
use berth_state::{Body, Cluster, Precondition, Rejection};

use super::fields::{check_labels, parse_new_volume_name, parse_project};
use super::find::{Target, find_class, find_host_uid, find_snapshot, find_snapshot_disk, find_volume};
use super::spec;
use super::vm::UpdateVm;
use super::vm_request::CreateVm;
use crate::error::{Error, ErrorKind};

/// Request to create a volume; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CreateVolume {
    /// Name of the project; empty means the default project.
    pub project: String,
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// Free-form data for programs; selectors ignore it.
    pub annotations: BTreeMap<String, String>,
    /// Size in bytes; 0 takes the size of the source.
    pub size: u64,
    /// Name of the image to copy; empty creates a blank volume.
    pub image: String,
    /// The project in which `image` or `from_volume` is looked up instead. Whoever sets it has checked the right `volume.use` there.
    pub source_project: Option<Name>,
    pub limits: IoLimits,
    /// Empty means that of the source, or else the default.
    pub storage_class: String,
    /// The volume to copy; with `from_snapshot`, which of its disks.
    pub from_volume: String,
    pub from_snapshot: String,
}

/// Request to grow a volume or change its limits; unset fields stay as they are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct UpdateVolume {
    /// New size in bytes.
    pub size: Option<u64>,
    /// I/O operations per second; 0 removes the limit.
    pub iops: Option<u64>,
    /// Bytes per second; 0 removes the limit.
    pub bandwidth: Option<u64>,
    /// Whether backups of its VM leave it out.
    pub is_excluded: Option<bool>,
}

pub fn create_volume(view: &Cluster, request: &CreateVolume, random: u128) -> Result<Body, Error> {
    let name = parse_new_volume_name(view, &request.name)?;
    let project = parse_project(&request.project)?;
    check_labels("labels", &request.labels, 63)?;
    check_labels("annotations", &request.annotations, 16 * 1024)?;
    let (content, source, source_size) = find_content(view, request)?;
    let size = match (&source, source_size) {
        (_, None) if request.size == 0 => {
            return Err(Error::invalid("BE-1012", "spec.size_bytes is missing")
                .hint("give a size, such as 20GiB, or an image to create the volume from"));
        }
        (_, Some(size)) if request.size == 0 => Bytes(size.0.next_multiple_of(VolumeSpec::SIZE_ALIGNMENT.0)),
        (VolumeSource::Blank, _) => Bytes(request.size),
        (VolumeSource::Image(image), _) => spec::resolve_disk_size(Some(request.size), image)?,
    };
    let class = find_class(view, &request.storage_class)?;
    let is_default = content == VolumeContent::Spec && class.is_none() && view.default_class().is_none();
    check_size(view, size, is_default)?;
    check_limits(&request.limits)?;
    if view.volume_by_name(&project, &name).is_some() {
        return Err(Rejection::NameTaken { kind: "volume".into(), name: name.to_string() }.into());
    }
    let (uid, labels, annotations) = (Uid::from_bits(random), request.labels.clone(), request.annotations.clone());
    let spec = VolumeSpec { size, source, limits: request.limits };
    if is_default {
        return Ok(Body::CreateVolume { uid: VolumeUid(uid), project, name, labels, annotations, spec });
    }
    let volume = NewObject { uid, project, name, labels, annotations };
    Ok(StorageCommand::CreateVolume { volume, spec, class, content }.into())
}

/// What a new volume is copied from, with the image and the size of that source.
fn find_content(view: &Cluster, request: &CreateVolume) -> Result<(VolumeContent, VolumeSource, Option<Bytes>), Error> {
    let named = |name| Target::named(&request.project, name);
    match (request.image.as_str(), request.from_volume.as_str(), request.from_snapshot.as_str()) {
        ("", "", "") => Ok((VolumeContent::Spec, VolumeSource::Blank, None)),
        (image, "", "") => {
            let own = parse_project(&request.project)?;
            let image = spec::find_image(view, request.source_project.as_ref().unwrap_or(&own), image)?;
            let size = Some(image.virtual_size);
            Ok((VolumeContent::Spec, VolumeSource::Image(image), size))
        }
        ("", volume, "") => {
            let project = request.source_project.as_ref().map_or(request.project.as_str(), Name::as_str);
            let volume = find_volume(view, &Target::named(project, volume))?;
            Ok((VolumeContent::Volume(volume.uid()), volume.spec.source.clone(), Some(volume.spec.size)))
        }
        ("", volume, snapshot) => {
            let snapshot = find_snapshot(view, &named(snapshot))?;
            let disk = find_snapshot_disk(&snapshot, volume)?;
            let content = VolumeContent::Snapshot { name: snapshot.meta.name.clone(), volume: disk.volume };
            Ok((content, disk.spec.source.clone(), Some(disk.spec.size)))
        }
        _ => Err(Error::invalid("BE-1007", "spec.image excludes from_volume and from_snapshot")),
    }
}

/// Validates the size of a volume. For the built-in pool, also that at least one host has a large enough one.
fn check_size(view: &Cluster, size: Bytes, is_in_built_in_pool: bool) -> Result<(), Error> {
    if size < VolumeSpec::MIN_SIZE
        || size > VmSpec::MAX_DISK_SIZE
        || !size.0.is_multiple_of(VolumeSpec::SIZE_ALIGNMENT.0)
    {
        let (min, max, step) = (VolumeSpec::MIN_SIZE, VmSpec::MAX_DISK_SIZE, VolumeSpec::SIZE_ALIGNMENT);
        return Err(Error::invalid(
            "BE-1006",
            format!("spec.size_bytes: {size} is not a multiple of {step} from {min} to {max}"),
        )
        .hint("a number without a unit is in bytes; write 20GiB, for example"));
    }
    let largest = view.hosts.values().max_by_key(|host| host.inventory.pool.capacity);
    match largest {
        Some(host) if is_in_built_in_pool && host.inventory.pool.capacity < size => Err(Error::new(
            ErrorKind::Precondition,
            "BE-3005",
            format!(
                "no host can store a volume of {size}: the largest pool, on host {}, has {}",
                host.meta.name, host.inventory.pool.capacity
            ),
        )
        .hint("request less, or add a larger disk to a host first; 'berth host show' shows its pool")),
        Some(_) | None => Ok(()),
    }
}

/// Checks I/O limits. With lower ones, a guest would take the disk for broken.
pub(super) fn check_limits(limits: &IoLimits) -> Result<(), Error> {
    const MIN_IOPS: u64 = 10;
    const MIN_BANDWIDTH: Bytes = Bytes(64 << 10);
    /// Maximum that libvirt accepts.
    const MAX_LIMIT: u64 = 1_000_000_000_000_000;
    let refuse = |field: &str, given: String, min: String| {
        Err(Error::invalid("BE-1007", format!("{field}: {given} per second is out of range; the minimum is {min}"))
            .hint("0 removes the limit"))
    };
    if let Some(iops) = limits.iops.filter(|iops| !(MIN_IOPS..=MAX_LIMIT).contains(iops)) {
        return refuse("iops_limit", iops.to_string(), MIN_IOPS.to_string());
    }
    if let Some(bandwidth) = limits.bandwidth.filter(|bytes| !(MIN_BANDWIDTH.0..=MAX_LIMIT).contains(&bytes.0)) {
        return refuse("bandwidth_limit_bytes", bandwidth.to_string(), MIN_BANDWIDTH.to_string());
    }
    Ok(())
}

pub fn update_volume(view: &Cluster, target: &Target, request: &UpdateVolume) -> Result<Body, Error> {
    let UpdateVolume { size, iops, bandwidth, is_excluded } = *request;
    if let Some(is_excluded) = is_excluded {
        if size.or(iops).or(bandwidth).is_some() {
            return Err(Error::invalid("BE-1007", "exclude_from_backups needs a request of its own"));
        }
        let (volume, expect) = (find_volume(view, target)?.uid(), target.precondition());
        return Ok(BackupCommand::Exclude { volume, is_excluded, expect }.into());
    }
    if (size, iops, bandwidth) == (None, None, None) {
        return Err(Error::invalid("BE-1012", "the request changes nothing")
            .hint("give size_bytes, iops_limit or bandwidth_limit_bytes"));
    }
    let volume = find_volume(view, target)?;
    let limit = |requested: Option<u64>, volume: Option<u64>| {
        requested.map_or(volume, |requested| Some(requested).filter(|requested| *requested > 0))
    };
    let IoLimits { iops: current_iops, bandwidth: current_bandwidth } = volume.spec.limits;
    let limits = IoLimits {
        iops: limit(iops, current_iops),
        bandwidth: limit(bandwidth, current_bandwidth.map(|bytes| bytes.0)).map(Bytes),
    };
    if let Some(vm) = volume.holder.filter(|_| volume.is_boot_disk()).and_then(|vm| view.vms.get(&vm)) {
        if iops.or(bandwidth).is_some() && !view.has_site_networks() {
            return Err(Error::invalid("BE-1007", "I/O limits of a boot disk need cluster version 4"));
        }
        let hardware = Hardware { boot_limits: limits, ..vm.spec.guest.hardware.clone() };
        let fields = size.map(|_| "disk_size_bytes").into_iter().chain(iops.or(bandwidth).map(|_| "guest.hardware"));
        let new_values = CreateVm { disk_size: size, hardware: Some(hardware), ..CreateVm::default() };
        let request = UpdateVm { fields: fields.map(String::from).collect(), new_values };
        return super::vm::change_spec(view, &Target::named(&target.project, vm.meta.name.as_str()), &request, true);
    }
    let size = size.map(Bytes);
    if let Some(size) = size {
        check_size(view, size, volume.storage.pool.is_none())?;
    }
    check_limits(&limits)?;
    // Both limits are written, so both must still be the ones that were read here.
    let expect = Precondition { revision: Some(target.precondition().revision.unwrap_or(volume.meta.revision)) };
    Ok(Body::UpdateVolume { volume: volume.uid(), size, limits: Some(limits), expect })
}

/// Apply checks whether a VM uses the volume.
pub fn delete_volume(view: &Cluster, target: &Target) -> Result<Body, Error> {
    let volume = find_volume(view, target)?;
    if volume.is_boot_disk() {
        let (name, reason) = (view.volume_label(&volume), "it is a boot disk, which is deleted with its VM".into());
        return Err(Rejection::VolumeOperationRejected { name, action: "deleted".into(), reason }.into());
    }
    Ok(Body::DeleteVolume { volume: volume.uid(), expect: target.precondition() })
}

/// An empty `class` keeps the pool, an empty `host` the host.
pub fn move_volume(view: &Cluster, target: &Target, class: &str, host: &str, random: u128) -> Result<Body, Error> {
    if class.is_empty() && host.is_empty() {
        return Err(Error::invalid("BE-1012", "the request names neither a storage class nor a host"));
    }
    let (volume, class) = (find_volume(view, target)?, find_class(view, class)?);
    if let Some(vm) = volume.holder.and_then(|vm| view.vms.get(&vm))
        && let Some(class) = class.as_ref().and_then(|class| view.class_spec(class))
        && class.pool != *volume.storage.pool_name()
    {
        super::protection::check_volume(view, vm, &volume, &class.pool)?;
    }
    Ok(StorageCommand::MoveVolume {
        job: Uid::from_bits(random),
        volume: volume.uid(),
        class,
        host: find_host_uid(view, host)?,
        expect: target.precondition(),
    }
    .into())
}
