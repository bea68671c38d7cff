//! Notes in a running domain which migration sends its guest.
//!
//! Libvirt's reason for a pause names no migration, and stays as it is if the guest was paused before. The note ends with the
//! QEMU process, and no older copy of the host's data directory changes it.

use berth_host::backend::BackendError;
use berth_model::{Uid, VmUid};
use roxmltree::Node;
use virt_sys as sys;

use super::source::unless_stopped;
use crate::execute::LibvirtBackend;
use crate::metadata::child;

/// Libvirt keeps one element for each namespace.
const NAMESPACE: &str = "https://berth.dev/departure/1";

impl LibvirtBackend {
    /// Must precede [`Self::begin_migration`], after which the domain cannot be changed. [`Self::cancel_migration`] removes it.
    pub fn note_departure(&self, vm: VmUid, migration: Uid) -> Result<(), BackendError> {
        self.set_departure(vm, Some(migration))
    }

    /// Does nothing if the VM is not running.
    pub fn forget_departure(&self, vm: VmUid) -> Result<(), BackendError> {
        unless_stopped(self.set_departure(vm, None)).map(drop)
    }

    fn set_departure(&self, vm: VmUid, migration: Option<Uid>) -> Result<(), BackendError> {
        let element = migration.map(|migration| format!("<migration>{migration}</migration>"));
        let kind = sys::VIR_DOMAIN_METADATA_ELEMENT.cast_signed();
        self.run_on_disks(vm, "noting the migration of", move |domain| {
            domain.set_metadata(
                kind,
                element.as_deref(),
                Some("departure"),
                Some(NAMESPACE),
                sys::VIR_DOMAIN_AFFECT_LIVE,
            )?;
            Ok(())
        })
    }
}

pub(crate) fn read(domain: Node<'_, '_>) -> Option<Uid> {
    child(domain, "metadata")?.children().find(|node| node.has_tag_name((NAMESPACE, "migration")))?.text()?.parse().ok()
}
