//! Puts layers on the disks of a running guest, and merges them.
//!
//! libvirt does both, so that QEMU gets access to the files under every security driver. It keeps no record of them.

use std::path::{Path, PathBuf};

use berth_host::backend::BackendError;
use berth_model::VmUid;
use serde_json::{Value, json};
use virt::domain::Domain;
use virt::domain_snapshot::DomainSnapshot;
use virt::error::ErrorNumber;
use virt_sys as sys;

use crate::backup::{BITMAP_PREFIX, remove_bitmaps};
use crate::block::{LiveDisk, find_disk, monitor, query_device, read_disks, unexpected};
use crate::element::Element;
use crate::execute::LibvirtBackend;
use crate::ffi::block as ffi;
use crate::inspect::DomainAccessError;
use crate::xml::disk::DiskKind;

/// Dirty bitmaps that go on recording in the memory of QEMU, under other names.
///
/// libvirt would give a new layer empty bitmaps with the old names, and a backup would then miss writes. This way a crash
/// leaves none, and the next backup reads everything.
#[derive(Clone, Debug)]
pub struct BitmapsAside {
    node: Value,
    names: Vec<String>,
}

/// An existing, empty file that is to be the top of a disk.
#[derive(Clone, Debug)]
pub struct NewLayer {
    pub disk: LiveDisk,
    pub path: PathBuf,
    pub bitmaps: BitmapsAside,
}

impl LibvirtBackend {
    pub fn set_bitmaps_aside(&self, vm: VmUid, disk: &LiveDisk) -> Result<BitmapsAside, BackendError> {
        let disk = disk.clone();
        self.run_on_disks(vm, "preparing a snapshot of", move |domain| {
            let (node, names) = remove_bitmaps(domain, &disk, |name| !name.starts_with(&aside_name("")))?;
            for name in &names {
                move_bitmap(domain, (&node, name), (&node, &aside_name(name)), false)?;
            }
            Ok(BitmapsAside { node, names })
        })
    }

    /// Switches all disks or none. The guest must be paused, or the bitmaps would miss its writes.
    pub fn add_layers(&self, vm: VmUid, layers: Vec<NewLayer>) -> Result<(), BackendError> {
        self.run_on_disks(vm, "taking a snapshot of", move |domain| {
            let files: Vec<_> = layers.iter().map(|layer| (&*layer.disk.name, &*layer.path)).collect();
            let flags = sys::VIR_DOMAIN_SNAPSHOT_CREATE_DISK_ONLY
                | sys::VIR_DOMAIN_SNAPSHOT_CREATE_REUSE_EXT
                | sys::VIR_DOMAIN_SNAPSHOT_CREATE_ATOMIC;
            create_snapshot(domain, &files, None, flags)?;
            for NewLayer { disk, bitmaps, .. } in layers.iter().filter(|layer| !layer.bitmaps.names.is_empty()) {
                let top = &query_device(domain, disk)?["inserted"]["node-name"];
                for name in &bitmaps.names {
                    move_bitmap(domain, (&bitmaps.node, &aside_name(name)), (top, name), true)?;
                }
            }
            Ok(())
        })
    }

    /// Creates a temporary qcow2 file at `path`, which the paused guest then uses in place of `disk`.
    ///
    /// libvirt switches a guest to another disk only at the end of a mirror. A mirror of an empty overlay copies nothing, so
    /// it switches to a disk that already has the data.
    pub fn add_overlay(&self, vm: VmUid, disk: &LiveDisk, path: PathBuf) -> Result<(), BackendError> {
        let name = disk.name.clone();
        self.run_on_disks(vm, "switching a disk of", move |domain| {
            create_snapshot(domain, &[(&name, &path)], None, sys::VIR_DOMAIN_SNAPSHOT_CREATE_DISK_ONLY)
        })
    }

    /// Takes the next step back from such an overlay. Call it until the disk has its own path again.
    pub fn merge_overlay(&self, vm: VmUid, overlay: &LiveDisk) -> Result<(), BackendError> {
        if overlay.mirror.is_some() {
            return if overlay.is_mirror_ready { self.end_mirror(vm, overlay, true) } else { Ok(()) };
        }
        self.start_merge(vm, overlay, &overlay.path)
    }

    /// Starts to write a layer into the one below it. For the top this is a mirror; any other ends by itself.
    pub fn start_merge(&self, vm: VmUid, disk: &LiveDisk, upper: &Path) -> Result<(), BackendError> {
        let chain: Vec<PathBuf> = [std::slice::from_ref(&disk.path), &disk.lower].concat();
        let position = chain.iter().position(|layer| layer == upper);
        let (name, upper) = (disk.name.clone(), (upper != disk.path).then(|| upper.display().to_string()));
        self.run_on_disks(vm, "merging a layer of", move |domain| {
            // The one below gets the data, and the one above another path in its header.
            let neighbours = position.into_iter().flat_map(|at| [at.checked_sub(1), Some(at + 1)]).flatten();
            let written: Vec<_> = neighbours.filter_map(|at| chain.get(at)).collect();
            crate::apparmor::remove_denials(&domain.get_uuid_string()?, &written)
                .map_err(|error| unexpected(format!("its profile for AppArmor cannot be changed: {error}")))?;
            Ok(ffi::start_commit(domain, &name, upper.as_deref())?)
        })
    }

    /// Starts to copy all that is below a disk into it. That ends by itself.
    pub fn start_stream(&self, vm: VmUid, disk: &LiveDisk) -> Result<(), BackendError> {
        let name = disk.name.clone();
        self.run_on_disks(vm, "filling a disk of", move |domain| Ok(ffi::start_pull(domain, &name)?))
    }

    /// Returns whether the disk needs no server any more, and has everything in its file.
    pub fn flush_if_whole(&self, vm: VmUid, path: &Path) -> Result<bool, BackendError> {
        let path = path.to_owned();
        self.run_on_disks(vm, "flushing a disk of", move |domain| {
            let find_whole =
                || read_disks(domain).map(|disks| disks.into_iter().find(|disk| disk.path == path && !disk.is_served));
            let Some(disk) = find_whole()? else { return Ok(false) };
            let device = query_device(domain, &disk)?;
            let node = device["inserted"]["node-name"].as_str().unwrap_or_default();
            // Only the monitor for people has this command.
            let answer =
                monitor(domain, "human-monitor-command", &json!({ "command-line": format!("qemu-io {node} flush") }))?;
            if answer != "" {
                return Err(unexpected(answer));
            }
            // Another QEMU would have the server again.
            Ok(find_whole()?.is_some())
        })
    }

    /// Ends whatever may still change the layers of a disk. Returns it, and how many files QEMU itself has below its top.
    pub fn settle_layers(&self, vm: VmUid, disk: &str) -> Result<(LiveDisk, usize), BackendError> {
        let name = disk.to_owned();
        self.run_on_disks(vm, "reading the layers of", move |domain| {
            // Also without a job, because libvirt first completes a snapshot that an earlier daemon has asked for.
            match ffi::end_job(domain, &name, 0) {
                Err(error) if error.code() == ErrorNumber::InvalidArg => {}
                other => other?,
            }
            let disk = find_disk(domain, &name)?;
            let depth = query_device(domain, &disk)?["inserted"]["backing_file_depth"].as_u64();
            let depth = depth.and_then(|depth| depth.try_into().ok()).filter(|_| disk.mirror.is_none());
            Ok((disk, depth.ok_or_else(|| unexpected("its job has not ended yet"))?))
        })
    }
}

/// `files` are the new tops, by the names of their disks.
pub(crate) fn create_snapshot(
    domain: &Domain,
    files: &[(&str, &Path)],
    memory: Option<&Path>,
    flags: u32,
) -> Result<(), DomainAccessError> {
    // libvirt would give an overlay to each disk that is not listed.
    let disks = read_disks(domain)?.into_iter().map(|disk| {
        let element = Element::new("disk").attr("name", &disk.name);
        let Some((_, path)) = files.iter().find(|(name, _)| *name == disk.name) else {
            return element.attr("snapshot", "no");
        };
        let kind = DiskKind::of_qcow2(path);
        element
            .attr("snapshot", "external")
            .attr("type", kind.source_type())
            .child(Element::new("driver").attr("type", "qcow2").children(kind.table_cache(disk.table_cache)))
            .child(
                Element::new("source").attr(if kind == DiskKind::Qcow2File { "file" } else { "dev" }, path.display()),
            )
    });
    let memory = memory.map(|path| Element::new("memory").attr("snapshot", "external").attr("file", path.display()));
    let xml = Element::new("domainsnapshot").children(memory).child(Element::new("disks").children(disks)).render();
    DomainSnapshot::create_xml(domain, &xml.map_err(unexpected)?, flags | sys::VIR_DOMAIN_SNAPSHOT_CREATE_NO_METADATA)?;
    Ok(())
}

/// Each bitmap is given by its node and its name. The new one is complete from its first moment.
fn move_bitmap(
    domain: &Domain,
    from: (&Value, &str),
    (node, name): (&Value, &str),
    is_persistent: bool,
) -> Result<(), DomainAccessError> {
    let source = json!({ "node": from.0, "name": from.1 });
    let actions = json!([
        { "type": "block-dirty-bitmap-add", "data": { "node": node, "name": name, "persistent": is_persistent } },
        { "type": "block-dirty-bitmap-merge", "data": { "node": node, "target": name, "bitmaps": [source] } },
    ]);
    monitor(domain, "transaction", &json!({ "actions": actions }))?;
    monitor(domain, "block-dirty-bitmap-remove", &source).map(drop)
}

fn aside_name(name: &str) -> String {
    format!("{BITMAP_PREFIX}aside-{name}")
}
