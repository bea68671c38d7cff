//! The disks and volumes of a VM: which one it boots from, which are attached, and which are CDs or its seed.
//!
//! KubeVirt has one list of disks, while a VM of Berth has one boot disk, attached volumes, CDs and a seed, each with
//! its own rules. So each volume first gets a role; the boot disk is the one with the lowest `bootOrder`, or else the
//! first.

use std::collections::BTreeSet;

use berth_control::admit::DiskRequest;
use berth_model::Name;
use berth_model::vm::SeedFormat;
use berth_model::volume::DiskBus;
use serde_json::Value;

use super::volume::ImageSource;
use super::{TEMPLATE, unsupported};
use crate::json::{Json as _, shortened};
use crate::status::{Result, Status};

/// Beginning of the reference of a container disk that stands for an image of the cluster.
pub(crate) const CLUSTER_IMAGES: &str = "berth.dev/images/";
/// More than a VM can have; it limits the time for comparing the lists.
const MAX_VOLUMES: usize = 512;
const SOURCES: [&str; 5] =
    ["dataVolume", "persistentVolumeClaim", "containerDisk", "cloudInitNoCloud", "cloudInitConfigDrive"];

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum DiskSource {
    /// The name of a volume in the project.
    Volume(String),
    Image(ImageSource),
}

#[derive(Debug)]
pub(crate) struct Disks {
    pub(crate) boot: DiskSource,
    pub(crate) attached: Vec<DiskRequest>,
    pub(crate) media: Vec<DiskSource>,
    /// The format, and the source of the volume.
    pub(crate) cloud_init: Option<(SeedFormat, Value)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Boot,
    Attached,
    Cd,
    Seed,
}

/// Each volume with its disk, which may be null, and with what it is for.
fn roles(spec: &Value) -> Vec<(&Value, &Value, Role)> {
    let disks = spec["domain"]["devices"]["disks"].items();
    let position = |volume: &Value| disks.iter().position(|disk| disk["name"] == volume["name"]);
    let mut roles = Vec::new();
    for volume in spec["volumes"].items() {
        let disk = position(volume).map_or(&Value::Null, |position| &disks[position]);
        let is_seed = !volume["cloudInitNoCloud"].is_null() || !volume["cloudInitConfigDrive"].is_null();
        let role = if disk["cdrom"].is_null() { Role::Attached } else { Role::Cd };
        roles.push((volume, disk, if is_seed { Role::Seed } else { role }));
    }
    let candidates = roles.iter_mut().filter(|(_, _, role)| *role == Role::Attached);
    let order =
        |volume, disk: &Value| (disk["bootOrder"].as_u64().unwrap_or(u64::MAX), position(volume).unwrap_or(usize::MAX));
    if let Some((_, _, role)) = candidates.min_by_key(|(volume, disk, _)| order(volume, disk)) {
        *role = Role::Boot;
    }
    roles
}

/// The name of the DataVolume or claim; empty for other sources.
pub(crate) fn claim_of(volume: &Value) -> &str {
    volume["dataVolume"]["name"].as_str().unwrap_or_else(|| volume["persistentVolumeClaim"]["claimName"].text())
}

pub(crate) fn is_hotpluggable(volume: &Value) -> bool {
    volume["dataVolume"]["hotpluggable"].is_true() || volume["persistentVolumeClaim"]["hotpluggable"].is_true()
}

/// The volumes besides the boot disk: their names in the VM, and those of their claims.
pub(crate) fn attached(spec: &Value) -> Vec<(String, String)> {
    let attached = roles(spec).into_iter().filter(|(_, _, role)| *role == Role::Attached);
    attached.map(|(volume, _, _)| (volume["name"].text().to_owned(), claim_of(volume).to_owned())).collect()
}

/// Removes a volume and its disk.
pub(crate) fn remove(spec: &mut Value, name: &str) {
    for list in ["/volumes", "/domain/devices/disks"] {
        if let Some(Value::Array(items)) = spec.pointer_mut(list) {
            items.retain(|item| item["name"] != name);
        }
    }
}

fn check_names(spec: &Value) -> Result<()> {
    let (volumes, disks) = (spec["volumes"].items(), spec["domain"]["devices"]["disks"].items());
    if volumes.len().max(disks.len()) > MAX_VOLUMES {
        return Err(Status::invalid(&format!("{TEMPLATE}.volumes"), format!("there can be at most {MAX_VOLUMES}")));
    }
    let (mut names, mut claims) = (BTreeSet::new(), BTreeSet::new());
    for (index, volume) in volumes.iter().enumerate() {
        let (field, name, claim) = (format!("{TEMPLATE}.volumes[{index}]"), volume["name"].text(), claim_of(volume));
        if name.is_empty() || !names.insert(name) {
            return Err(Status::invalid(&format!("{field}.name"), "each volume needs a name of its own"));
        }
        if SOURCES.iter().filter(|source| !volume[source].is_null()).count() != 1 {
            return Err(Status::invalid(&field, format!("it must have exactly one of {}", SOURCES.join(", "))));
        }
        if !volume["dataVolume"].is_null() || !volume["persistentVolumeClaim"].is_null() {
            claim.parse::<Name>().map_err(|error| Status::invalid(&field, error))?;
            if !claims.insert(claim) {
                return Err(Status::invalid(&field, format!("{claim:?} is used twice")));
            }
        }
    }
    match disks.iter().position(|disk| !names.remove(disk["name"].text())) {
        Some(index) => {
            let reason =
                format!("{:?} needs a volume with this name, for itself", shortened(disks[index]["name"].text()));
            Err(Status::invalid(&format!("{TEMPLATE}.domain.devices.disks[{index}].name"), reason))
        }
        None => Ok(()),
    }
}

pub(super) fn disks(spec: &Value, warnings: &mut Vec<String>) -> Result<Disks> {
    check_names(spec)?;
    let (mut boot, mut attached, mut media, mut cloud_init) = (None, Vec::new(), Vec::new(), None);
    for (index, (volume, disk, role)) in roles(spec).into_iter().enumerate() {
        let (field, name) = (format!("{TEMPLATE}.volumes[{index}]"), volume["name"].text());
        let source = || match &volume["containerDisk"] {
            Value::Null => Ok(DiskSource::Volume(claim_of(volume).to_owned())),
            container => ImageSource::registry(container["image"].text(), container["imagePullSecret"].text(), &field)
                .map(DiskSource::Image),
        };
        let bus = || match disk["disk"]["bus"].text() {
            "" | "virtio" => Ok(DiskBus::Virtio),
            "scsi" => Ok(DiskBus::Scsi),
            _ => Err(unsupported(
                &format!("{TEMPLATE}.domain.devices.disks"),
                &disk["disk"]["bus"],
                "the bus virtio or scsi",
            )),
        };
        let read_only = disk["disk"]["readonly"].is_true() || volume["persistentVolumeClaim"]["readOnly"].is_true();
        match role {
            Role::Seed if cloud_init.is_some() => {
                return Err(Status::invalid(&field, "a VM can have only one cloud-init volume"));
            }
            Role::Seed if volume["cloudInitNoCloud"].is_null() => {
                cloud_init = Some((SeedFormat::ConfigDrive, volume["cloudInitConfigDrive"].clone()));
            }
            Role::Seed => cloud_init = Some((SeedFormat::NoCloud, volume["cloudInitNoCloud"].clone())),
            Role::Cd => media.push(source()?),
            Role::Boot if read_only => return Err(Status::invalid(&field, "the boot disk cannot be read-only")),
            Role::Boot => {
                if bus()? != DiskBus::Virtio {
                    warnings.push(format!("the boot disk {name:?} is attached with the bus virtio"));
                }
                boot = Some(source()?);
            }
            Role::Attached => match source()? {
                DiskSource::Volume(volume_name) => attached.push(DiskRequest { volume_name, bus: bus()?, read_only }),
                DiskSource::Image(_) => {
                    return Err(Status::invalid(
                        &field,
                        "only the boot disk and CDs can be container disks; use a DataVolume",
                    ));
                }
            },
        }
    }
    let boot = boot.ok_or_else(|| Status::invalid(&format!("{TEMPLATE}.volumes"), "a VM needs a disk to boot from"))?;
    Ok(Disks { boot, attached, media, cloud_init })
}
