//! A temporary overlay on a disk of a paused guest.
//!
//! libvirt switches a guest to another disk only at the end of a mirror. A mirror of an empty overlay copies nothing, so
//! it switches to a disk that already has the data.

use std::path::PathBuf;

use berth_host::backend::BackendError;
use berth_model::VmUid;
use virt::domain_snapshot::DomainSnapshot;
use virt_sys as sys;

use crate::block::{LiveDisk, read_disks, unexpected};
use crate::element::Element;
use crate::execute::LibvirtBackend;
use crate::ffi::block as ffi;

impl LibvirtBackend {
    /// Creates a qcow2 file at `path`, which the guest then uses in place of `disk`.
    pub fn add_overlay(&self, vm: VmUid, disk: &LiveDisk, path: PathBuf) -> Result<(), BackendError> {
        let name = disk.name.clone();
        self.run_on_disks(vm, "switching a disk of", move |domain| {
            // libvirt would give an overlay to each disk that is not listed.
            let disks = read_disks(domain)?.into_iter().map(|disk| {
                let element = Element::new("disk").attr("name", &disk.name);
                if disk.name != name {
                    return element.attr("snapshot", "no");
                }
                element
                    .attr("snapshot", "external")
                    .child(Element::new("driver").attr("type", "qcow2"))
                    .child(Element::new("source").attr("file", path.display()))
            });
            let xml = Element::new("domainsnapshot").child(Element::new("disks").children(disks)).render();
            let flags = sys::VIR_DOMAIN_SNAPSHOT_CREATE_DISK_ONLY | sys::VIR_DOMAIN_SNAPSHOT_CREATE_NO_METADATA;
            DomainSnapshot::create_xml(domain, &xml.map_err(unexpected)?, flags)?;
            Ok(())
        })
    }

    /// Takes the next step back from an overlay to the disk below it. Call it until the disk has its own path again.
    pub fn merge_overlay(&self, vm: VmUid, overlay: &LiveDisk) -> Result<(), BackendError> {
        if overlay.mirror.is_some() {
            return if overlay.is_mirror_ready { self.end_mirror(vm, overlay, true) } else { Ok(()) };
        }
        let name = overlay.name.clone();
        self.run_on_disks(vm, "switching back a disk of", move |domain| Ok(ffi::start_commit(domain, &name)?))
    }
}
