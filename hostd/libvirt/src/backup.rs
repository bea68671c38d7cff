//! Serves the disks of a running guest over NBD as they were at one moment, with the blocks that changed since a backup.
//!
//! The dirty bitmaps are managed through QEMU's monitor. libvirt's checkpoints belong to a domain, whereas these bitmaps
//! belong to a volume, and follow it to another VM or host.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use berth_host::backend::BackendError;
use berth_model::VmUid;
use serde_json::{Value, json};
use virt::domain::Domain;
use virt::error::ErrorNumber;

use crate::block::{LiveDisk, monitor, query_device, unexpected};
use crate::element::Element;
use crate::execute::LibvirtBackend;
use crate::ffi::block as ffi;
use crate::inspect::{DomainAccessError, array_items};

/// Bitmaps with other names belong to other programs.
pub const BITMAP_PREFIX: &str = "berth-";
/// Name of the bitmap in an export.
const EXPORTED_BITMAP: &str = "changes";

/// A disk to back up.
#[derive(Clone, Debug)]
pub struct BackupDisk {
    pub disk: LiveDisk,
    /// A new file for the old data of the blocks that the guest overwrites in the meantime. libvirt removes it.
    pub scratch_file: PathBuf,
    /// Name of the bitmap that records the changes from now on.
    pub bitmap: String,
    /// Name of the bitmap of the previous backup.
    pub parent_bitmap: Option<String>,
    /// Names of further bitmaps that stay, for backups into other pools.
    pub other_bitmaps: Vec<String>,
}

/// Where a disk can be read.
#[derive(Clone, Debug)]
pub struct BackupExport {
    pub socket: PathBuf,
    pub name: String,
    /// The bitmap of changed blocks; `None` if that of the previous backup is missing or incomplete.
    pub bitmap: Option<String>,
    /// Set if QEMU crashes when a client disconnects: the name to give [`LibvirtBackend::keep_connection`].
    pub kept_as: Option<String>,
}

/// Earlier versions close a client's connection in the IOThread of its disk. With the fix for CVE-2024-7409, as in Debian 12,
/// that fails an assertion and ends the VM. Decision 53 has their other crashes.
pub(crate) const FIRST_QEMU_WITH_SAFE_EXPORTS: u32 = 8_002_003;

impl LibvirtBackend {
    /// Returns one export for each disk. They exist until [`Self::end_backup`], which is also needed after an error.
    pub fn begin_backup(&self, vm: VmUid, disks: Vec<BackupDisk>) -> Result<Vec<BackupExport>, BackendError> {
        self.run_on_disks(vm, "starting a backup of", move |domain| {
            let (socket, is_fragile) = (export_socket(domain)?, has_unsafe_exports(domain)?);
            // A new bitmap starts before the moment of the backup and the old one is read after it, so neither misses a write.
            let mut parents = Vec::new();
            for BackupDisk { disk, bitmap, parent_bitmap, other_bitmaps, .. } in &disks {
                let is_needed = |name: &str| parent_bitmap.iter().chain(other_bitmaps).any(|needed| needed == name);
                let (node, kept) = remove_bitmaps(domain, disk, is_needed)?;
                let is_persistent = disk.kind.is_qcow2();
                monitor(
                    domain,
                    "block-dirty-bitmap-add",
                    &json!({ "node": node, "name": bitmap, "persistent": is_persistent }),
                )?;
                let parent = parent_bitmap.as_ref().filter(|name| kept.contains(name));
                parents.push(parent.map(|name| json!({ "node": node, "name": name })));
            }
            start_exports(domain, &socket, disks.iter().map(|backup| (&backup.disk, &*backup.scratch_file)))?;
            let export = |(BackupDisk { disk, scratch_file, .. }, parent): (&BackupDisk, Option<Value>)| {
                let name = match &parent {
                    Some(parent) => export_with_bitmap(domain, scratch_file, parent)?,
                    None => disk.name.clone(),
                };
                let (bitmap, kept_as) =
                    (parent.map(|_| EXPORTED_BITMAP.into()), is_fragile.then(|| connection_name(disk)));
                Ok(BackupExport { socket: socket.clone(), name, bitmap, kept_as })
            };
            disks.iter().zip(parents).map(export).collect()
        })
    }

    /// Like [`Self::begin_backup`], but leaves the bitmaps alone. Each disk comes with its scratch file.
    pub fn export_disks(&self, vm: VmUid, disks: Vec<(LiveDisk, PathBuf)>) -> Result<Vec<BackupExport>, BackendError> {
        self.run_on_disks(vm, "reading the disks of", move |domain| {
            let (socket, is_fragile) = (export_socket(domain)?, has_unsafe_exports(domain)?);
            start_exports(domain, &socket, disks.iter().map(|(disk, scratch_file)| (disk, &**scratch_file)))?;
            let export = |(disk, _): (LiveDisk, _)| {
                let kept_as = is_fragile.then(|| connection_name(&disk));
                BackupExport { socket: socket.clone(), name: disk.name, bitmap: None, kept_as }
            };
            Ok(disks.into_iter().map(export).collect())
        })
    }

    /// Gives QEMU a copy of the client's end of a connection to an export. The connection then stays open until the backup ends,
    /// whatever becomes of this process. QEMU closes the copy that it had under this name, so each export takes one connection.
    pub fn keep_connection(&self, vm: VmUid, name: &str, connection: OwnedFd) -> Result<(), BackendError> {
        let command = json!({ "execute": "getfd", "arguments": { "fdname": name } }).to_string();
        self.run_on_disks(vm, "connecting to a disk of", move |domain| {
            let answer = ffi::monitor_command_with_file(domain, &command, connection.as_fd())?;
            let is_done = serde_json::from_str::<Value>(&answer).is_ok_and(|answer| answer.get("return").is_some());
            if is_done { Ok(()) } else { Err(unexpected(format!("QEMU rejected getfd: {answer}"))) }
        })
    }

    /// Asks for the end of a backup. Returns whether the domain has none any more.
    pub fn end_backup(&self, vm: VmUid) -> Result<bool, BackendError> {
        self.run_on_disks(vm, "ending the backup of", |domain| {
            if !ffi::has_backup(domain)? {
                return Ok(true);
            }
            if has_unsafe_exports(domain)? && !remove_next_export(domain)? {
                return Ok(false);
            }
            match ffi::abort_domain_job(domain) {
                // An earlier request has ended it just now.
                Err(error) if error.code() == ErrorNumber::OperationInvalid => Ok(false),
                other => Ok(other.map(|()| false)?),
            }
        })
    }
}

/// Asks the VM's own process, which may be older than the installed QEMU.
pub(crate) fn has_unsafe_exports(domain: &Domain) -> Result<bool, DomainAccessError> {
    let answer = monitor(domain, "query-version", &json!({}))?;
    let part = |name: &str| answer["qemu"][name].as_u64().unwrap_or_default();
    let version = [part("major"), part("minor"), part("micro")]
        .into_iter()
        .fold(0_u64, |version, part| version.saturating_mul(1000).saturating_add(part));
    Ok(version < FIRST_QEMU_WITH_SAFE_EXPORTS.into())
}

/// Returns whether none is left. libvirt would remove all at once. Each removal waits for the clients of its disk, and an
/// old QEMU corrupts its memory if one of them is being disconnected just then (decision 53).
fn remove_next_export(domain: &Domain) -> Result<bool, DomainAccessError> {
    let exports = monitor(domain, "query-block-exports", &json!({}))?;
    let Some(next) = array_items(&exports).next() else { return Ok(true) };
    if !array_items(&exports).any(|export| export["shutting-down"] == true) {
        monitor(domain, "block-export-del", &json!({ "id": next["id"], "mode": "hard" }))?;
    }
    Ok(false)
}

fn connection_name(disk: &LiveDisk) -> String {
    format!("berth-export-{}", disk.name)
}

/// Removes our bitmaps of a disk, except complete ones that `keep` accepts. Returns QEMU's node and the kept bitmaps.
pub(crate) fn remove_bitmaps(
    domain: &Domain,
    disk: &LiveDisk,
    keep: impl Fn(&str) -> bool,
) -> Result<(Value, Vec<String>), DomainAccessError> {
    let device = query_device(domain, disk)?;
    let (node, mut kept) = (&device["inserted"]["node-name"], Vec::new());
    for bitmap in array_items(&device["inserted"]["dirty-bitmaps"]) {
        let Some(name) = bitmap["name"].as_str().filter(|name| name.starts_with(BITMAP_PREFIX)) else { continue };
        if keep(name) && bitmap["inconsistent"] != true && bitmap["recording"] == true {
            kept.push(name.to_owned());
        } else {
            monitor(domain, "block-dirty-bitmap-remove", &json!({ "node": node, "name": name }))?;
        }
    }
    Ok((node.clone(), kept))
}

/// Adds a second export of a disk, with a copy of the bitmap `parent`. Both end with the backup. Returns its name.
fn export_with_bitmap(domain: &Domain, scratch_file: &Path, parent: &Value) -> Result<String, DomainAccessError> {
    let file_name = scratch_file.file_name().unwrap_or_default().to_string_lossy();
    let exports = monitor(domain, "query-block-exports", &json!({}))?;
    let nodes = monitor(domain, "query-named-block-nodes", &json!({ "flat": true }))?;
    let scratch =
        array_items(&nodes).filter(|node| node["file"].as_str().is_some_and(|file| file.contains(&*file_name)));
    let node = scratch
        .map(|node| &node["node-name"])
        .find(|node| array_items(&exports).any(|export| export["node-name"] == **node));
    let node = node.ok_or_else(|| unexpected(format!("QEMU does not export {file_name}")))?;
    monitor(domain, "block-dirty-bitmap-add", &json!({ "node": node, "name": EXPORTED_BITMAP, "disabled": true }))?;
    monitor(
        domain,
        "block-dirty-bitmap-merge",
        &json!({ "node": node, "target": EXPORTED_BITMAP, "bitmaps": [parent] }),
    )?;
    let name = format!("berth-{}", node.as_str().unwrap_or_default());
    let export = json!({ "type": "nbd", "id": name, "name": name, "node-name": node, "bitmaps": [EXPORTED_BITMAP] });
    monitor(domain, "block-export-add", &export)?;
    Ok(name)
}

/// Each disk comes with its scratch file.
fn start_exports<'a>(
    domain: &Domain,
    socket: &Path,
    disks: impl Iterator<Item = (&'a LiveDisk, &'a Path)>,
) -> Result<(), DomainAccessError> {
    let disks = disks.map(|(disk, scratch_file)| {
        let scratch = Element::new("scratch").attr("file", scratch_file.display());
        Element::new("disk").attr("name", &disk.name).attr("backup", "yes").attr("type", "file").child(scratch)
    });
    let backup = Element::new("domainbackup")
        .attr("mode", "pull")
        .child(Element::new("server").attr("transport", "unix").attr("socket", socket.display()))
        .child(Element::new("disks").children(disks));
    Ok(ffi::begin_backup(domain, &backup.render().map_err(unexpected)?)?)
}

/// The socket of the exports, in the domain's own directory, where libvirt has stored the key for its secrets. AppArmor lets
/// QEMU create sockets nowhere else once libvirt has written its profile again.
fn export_socket(domain: &Domain) -> Result<PathBuf, DomainAccessError> {
    let key = monitor(domain, "qom-get", &json!({ "path": "/objects/masterKey0", "property": "file" }))?;
    let key = key.as_str().ok_or_else(|| unexpected("it has no directory for sockets; stop the VM for its backup"))?;
    Ok(Path::new(key).with_file_name("backup"))
}
