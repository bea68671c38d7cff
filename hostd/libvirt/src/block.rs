//! The disks of a running guest, and mirrors of them.
//!
//! A mirror copies a disk and then repeats every write in its target. If the target fails, only the mirror ends. libvirt
//! starts it, so that QEMU gets access to the target under every security driver.

use std::path::PathBuf;
use std::time::Duration;

use berth_host::backend::{BackendError, NOT_RUNNING};
use berth_host::history::DiskFaultCause;
use berth_model::{Bytes, VmUid, VolumeUid};
use roxmltree::{Document, Node};
use serde_json::{Value, json};
use virt::domain::Domain;
use virt_sys as sys;

use crate::ceph::CephSource;
use crate::execute::{LibvirtBackend, find_domain, is_running};
use crate::ffi::block as ffi;
use crate::inspect::{DomainAccessError, Qmp, array_items};
use crate::live_xml;
use crate::metadata::child;
use crate::xml::disk::{self, DiskKind, VolumeFile};

/// Pausing a guest and ending a mirror both wait for the disks.
const CALL_TIMEOUT: Duration = Duration::from_secs(90);

/// A disk or CD of a running domain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LiveDisk {
    /// Name in the domain, such as `vda`.
    pub name: String,
    /// The volume that the disk's serial number names.
    pub volume: Option<VolumeUid>,
    pub path: PathBuf,
    pub kind: DiskKind,
    /// Its other layers from the top down, and then its image.
    pub lower: Vec<PathBuf>,
    /// Whether it still reads from the server of a backup.
    pub is_served: bool,
    pub is_read_only: bool,
    /// The target of its mirror, if it has one.
    pub mirror: Option<PathBuf>,
    /// Whether that mirror has copied everything once.
    pub is_mirror_ready: bool,
    /// Size of the cache for its tables; 0 for QEMU's default.
    pub(crate) table_cache: Bytes,
    /// Name of its device in QEMU; may be empty while the domain receives a migration.
    alias: String,
}

/// A domain whose QEMU exists.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LiveDomain {
    pub is_paused: bool,
    pub disks: Vec<LiveDisk>,
}

impl LibvirtBackend {
    /// `None` if the VM is not running.
    pub fn live_domain(&self, vm: VmUid) -> Result<Option<LiveDomain>, BackendError> {
        let result = self.run_on_disks(vm, "listing the disks of", |domain| {
            let disks = read_disks(domain)?;
            // Read last, because a domain that has stopped shows the disks of its definition.
            let (state, _) = domain.get_state()?;
            Ok((state != sys::VIR_DOMAIN_SHUTOFF)
                .then_some(LiveDomain { is_paused: state != sys::VIR_DOMAIN_RUNNING, disks }))
        });
        match result {
            Err(BackendError::Failed { reason: NOT_RUNNING, .. }) => Ok(None),
            other => other,
        }
    }

    /// The disks of the VM's present or last run on this host.
    pub fn last_disks(&self, vm: VmUid) -> Result<Vec<LiveDisk>, BackendError> {
        let (link, cluster) = (self.block_connection.clone(), self.options().cluster);
        let operation = format!("listing the disks of VM {vm}");
        self.block_connection.call(CALL_TIMEOUT, move |connection| {
            let Some(found) = find_domain(connection, &link, cluster, vm, &operation)? else { return Ok(Vec::new()) };
            read_disks(&found.domain).map_err(|error| error.into_backend_error(&link, &operation))
        })
    }

    /// Whether a failed request has paused the guest. Needs no answer of its QEMU.
    pub fn is_paused_by_disk(&self, vm: VmUid) -> Result<bool, BackendError> {
        self.run_on_disks(vm, "reading the state of", is_paused_by_disk)
    }

    /// The disk whose failed request has paused the guest.
    pub fn failed_disk(&self, vm: VmUid) -> Result<Option<(LiveDisk, DiskFaultCause)>, BackendError> {
        self.run_on_disks(vm, "reading the disk errors of", |domain| {
            if !is_paused_by_disk(domain)? {
                return Ok(None);
            }
            for disk in read_disks(domain)? {
                match query_device(domain, &disk)?["io-status"].as_str() {
                    Some("nospace") => return Ok(Some((disk, DiskFaultCause::NoSpace))),
                    Some("failed") => return Ok(Some((disk, DiskFaultCause::IoError))),
                    _ => {}
                }
            }
            Ok(None)
        })
    }

    /// The size that the guest sees.
    pub fn disk_size(&self, vm: VmUid, disk: &LiveDisk) -> Result<Bytes, BackendError> {
        let name = disk.name.clone();
        self.run_on_disks(vm, "reading the size of a disk of", move |domain| {
            Ok(Bytes(domain.get_block_info(&name, 0)?.capacity))
        })
    }

    /// Pauses the guest, which also completes and flushes its writes, or resumes it. Fails if it is not running.
    pub fn set_paused(&self, vm: VmUid, is_paused: bool) -> Result<(), BackendError> {
        let change = move |domain: &Domain| {
            match (domain.get_state()?.0, is_paused) {
                (sys::VIR_DOMAIN_RUNNING, true) => drop(domain.suspend()?),
                (sys::VIR_DOMAIN_PAUSED, false) => drop(domain.resume()?),
                _ => {}
            }
            Ok(())
        };
        if is_paused {
            self.run_on_disks(vm, "pausing", change)
        } else {
            self.continue_guest(vm, || self.run_on_disks(vm, "resuming", change))
        }
    }

    /// With `is_shallow`, only the top file of the disk is copied, because the target already reads as what is below it.
    pub fn start_mirror(
        &self,
        vm: VmUid,
        disk: &LiveDisk,
        target: VolumeFile,
        target_size: Bytes,
        is_shallow: bool,
    ) -> Result<(), BackendError> {
        let (name, tables) = (disk.name.clone(), disk.table_cache);
        self.run_on_disks(vm, "copying a disk of", move |domain| {
            let size = domain.get_block_info(&name, 0)?.capacity;
            let xml =
                disk::mirror_target(&target, (size < target_size.0).then_some(size), tables).map_err(unexpected)?;
            // With synchronous writes, a mirror catches up with any guest. But libvirt opens a shallow target without what
            // lies below it, so QEMU would fill the rest of a cluster that the guest writes in part with zeros.
            let mode = if is_shallow {
                sys::VIR_DOMAIN_BLOCK_COPY_SHALLOW
            } else {
                sys::VIR_DOMAIN_BLOCK_COPY_SYNCHRONOUS_WRITES
            };
            let flags = sys::VIR_DOMAIN_BLOCK_COPY_REUSE_EXT | sys::VIR_DOMAIN_BLOCK_COPY_TRANSIENT_JOB | mode;
            Ok(ffi::start_copy(domain, &name, &xml, flags)?)
        })
    }

    /// Copied and total bytes of a mirror; `None` if it has ended.
    pub fn mirror_progress(&self, vm: VmUid, disk: &LiveDisk) -> Result<Option<(u64, u64)>, BackendError> {
        let name = disk.name.clone();
        self.run_on_disks(vm, "copying a disk of", move |domain| Ok(ffi::job_progress(domain, &name)?))
    }

    /// Ends a mirror. With `switch`, the guest uses the target from then on.
    pub fn end_mirror(&self, vm: VmUid, disk: &LiveDisk, switch: bool) -> Result<(), BackendError> {
        let (name, flags) = (disk.name.clone(), if switch { sys::VIR_DOMAIN_BLOCK_JOB_ABORT_PIVOT } else { 0 });
        self.run_on_disks(vm, "ending the copy of a disk of", move |domain| Ok(ffi::end_job(domain, &name, flags)?))
    }

    /// Fails with the reason `NotRunning` if the VM is not running, or stops in the meantime.
    pub(crate) fn run_on_disks<T: Send + 'static>(
        &self,
        vm: VmUid,
        verb: &str,
        work: impl FnOnce(&Domain) -> Result<T, DomainAccessError> + Send + 'static,
    ) -> Result<T, BackendError> {
        self.run_on_disks_within(CALL_TIMEOUT, vm, verb, work)
    }

    pub(crate) fn run_on_disks_within<T: Send + 'static>(
        &self,
        limit: Duration,
        vm: VmUid,
        verb: &str,
        work: impl FnOnce(&Domain) -> Result<T, DomainAccessError> + Send + 'static,
    ) -> Result<T, BackendError> {
        let (link, cluster, operation) =
            (self.block_connection.clone(), self.options().cluster, format!("{verb} VM {vm}"));
        self.block_connection.call(limit, move |connection| {
            let not_running = || BackendError::Failed {
                reason: NOT_RUNNING,
                operation: operation.clone(),
                message: "it is not running".into(),
            };
            let domain = find_domain(connection, &link, cluster, vm, &operation)?.ok_or_else(not_running)?.domain;
            let has_stopped = || matches!(is_running(&domain), Ok(false));
            if has_stopped() {
                return Err(not_running());
            }
            work(&domain).map_err(|error| {
                if has_stopped() { not_running() } else { error.into_backend_error(&link, &operation) }
            })
        })
    }
}

pub(crate) fn is_paused_by_disk(domain: &Domain) -> Result<bool, DomainAccessError> {
    Ok(domain.get_state()? == (sys::VIR_DOMAIN_PAUSED, sys::VIR_DOMAIN_PAUSED_IOERROR.cast_signed()))
}

pub(crate) fn unexpected(error: impl std::fmt::Display) -> DomainAccessError {
    DomainAccessError::Unexpected(error.to_string())
}

pub(crate) fn read_disks(domain: &Domain) -> Result<Vec<LiveDisk>, DomainAccessError> {
    let xml = live_xml::read(domain)?;
    let document = Document::parse(&xml).map_err(unexpected)?;
    let devices = child(document.root_element(), "devices").into_iter().flat_map(|devices| devices.children());
    Ok(devices.filter(|device| device.has_tag_name("disk")).filter_map(parse_disk).collect())
}

fn parse_disk(disk: Node<'_, '_>) -> Option<LiveDisk> {
    let path_of = |node: Node<'_, '_>| disk::source_path(node).map(PathBuf::from);
    let kind = match disk.attribute("type") {
        Some("block") if child(disk, "driver")?.attribute("type") == Some("qcow2") => DiskKind::Qcow2Device,
        Some("block") => DiskKind::RawDevice,
        Some("network") => DiskKind::Rbd(Box::new(CephSource::of_disk(disk)?)),
        _ => DiskKind::Qcow2File,
    };
    let mirror = child(disk, "mirror");
    let cache = child(disk, "driver").and_then(|driver| child(child(driver, disk::TABLE_CACHE)?, "max_size"));
    let alias = child(disk, "alias").and_then(|alias| alias.attribute("name"));
    let serial = child(disk, "serial").and_then(|serial| serial.text());
    Some(LiveDisk {
        name: child(disk, "target")?.attribute("dev")?.into(),
        volume: crate::xml::disk::uid_of(alias, serial).and_then(|uid| uid.parse().ok()),
        path: path_of(disk)?,
        kind,
        is_served: child(disk, "backingStore").is_some_and(|below| below.attribute("type") == Some("network")),
        lower: disk::lower_paths(disk).map(PathBuf::from).collect(),
        is_read_only: child(disk, "readonly").is_some(),
        mirror: mirror.and_then(path_of),
        is_mirror_ready: mirror.is_some_and(|mirror| mirror.attribute("ready") == Some("yes")),
        table_cache: Bytes(cache.and_then(|size| size.text()?.parse().ok()).unwrap_or(0)),
        alias: alias.unwrap_or_default().into(),
    })
}

pub(crate) fn find_disk(domain: &Domain, name: &str) -> Result<LiveDisk, DomainAccessError> {
    read_disks(domain)?
        .into_iter()
        .find(|disk| disk.name == name)
        .ok_or_else(|| unexpected(format!("it has no disk {name}")))
}

pub(crate) fn monitor(domain: &Domain, command: &str, arguments: &Value) -> Result<Value, DomainAccessError> {
    Qmp { domain }.execute(command, arguments).map_err(DomainAccessError::Unexpected)
}

/// What QEMU's `query-block` says about a disk.
pub(crate) fn query_device(domain: &Domain, disk: &LiveDisk) -> Result<Value, DomainAccessError> {
    let devices = monitor(domain, "query-block", &json!({}))?;
    let is_disk =
        |device: &&Value| device["qdev"].as_str().is_some_and(|path| path.split('/').any(|part| part == disk.alias));
    array_items(&devices).find(is_disk).cloned().ok_or_else(|| unexpected(format!("QEMU has no disk {}", disk.name)))
}
