//! Notes in a running domain which migration sends its guest, and after which ones the guest has stayed.
//!
//! Libvirt's reason for a pause names no migration, and stays as it is if the guest was paused before. The notes end with the
//! QEMU process, and no older copy of the host's data directory changes them.

use berth_host::backend::BackendError;
use berth_model::{Uid, VmUid};
use roxmltree::{Document, Node};
use virt::domain::Domain;
use virt_sys as sys;

use super::source::unless_stopped;
use crate::block::unexpected;
use crate::execute::LibvirtBackend;
use crate::inspect::DomainAccessError;
use crate::metadata::child;

/// A drain can try a migration again for days, and every scan reads the note.
const MAX_CANCELLED: usize = 32;

/// An element of the metadata whose text is a list of migrations. Libvirt keeps one element for each namespace.
struct Note {
    namespace: &'static str,
    prefix: &'static str,
    element: &'static str,
}

const DEPARTURE: Note = Note { namespace: "https://berth.dev/departure/1", prefix: "departure", element: "migration" };
const CANCELLED: Note = Note { namespace: "https://berth.dev/cancelled/1", prefix: "cancelled", element: "migrations" };

impl Note {
    fn read(&self, domain: Node<'_, '_>) -> Vec<Uid> {
        let is_this = |node: &Node<'_, '_>| node.has_tag_name((self.namespace, self.element));
        let text = child(domain, "metadata").and_then(|metadata| metadata.children().find(is_this)?.text());
        text.unwrap_or_default().split_whitespace().filter_map(|word| word.parse().ok()).collect()
    }

    /// Removes the element if the list is empty.
    fn write(&self, domain: &Domain, migrations: &[Uid]) -> Result<(), DomainAccessError> {
        let words: Vec<_> = migrations.iter().map(Uid::as_str).collect();
        let element = (!words.is_empty()).then(|| format!("<{0}>{1}</{0}>", self.element, words.join(" ")));
        domain.set_metadata(
            sys::VIR_DOMAIN_METADATA_ELEMENT.cast_signed(),
            element.as_deref(),
            Some(self.prefix),
            Some(self.namespace),
            sys::VIR_DOMAIN_AFFECT_LIVE,
        )?;
        Ok(())
    }
}

impl LibvirtBackend {
    /// Must precede [`Self::begin_migration`], after which the domain cannot be changed. [`Self::cancel_migration`] removes it.
    pub fn note_departure(&self, vm: VmUid, migration: Uid) -> Result<(), BackendError> {
        self.run_on_disks(vm, "noting the migration of", move |domain| DEPARTURE.write(domain, &[migration]))
    }

    /// Does nothing if the VM is not running.
    pub fn forget_departure(&self, vm: VmUid) -> Result<(), BackendError> {
        let forget = |domain: &Domain| DEPARTURE.write(domain, &[]);
        unless_stopped(self.run_on_disks(vm, "noting the migration of", forget)).map(drop)
    }

    /// Does nothing if the VM is not running.
    pub(super) fn note_cancellation(&self, vm: VmUid, migration: Uid) -> Result<(), BackendError> {
        let note = move |domain: &Domain| {
            let xml = domain.get_xml_desc(0)?;
            let document = Document::parse(&xml).map_err(unexpected)?;
            CANCELLED.write(domain, &with_newest(read_cancelled(document.root_element()), migration))
        };
        unless_stopped(self.run_on_disks(vm, "noting the cancelled migration of", note)).map(drop)
    }
}

pub(crate) fn read(domain: Node<'_, '_>) -> Option<Uid> {
    DEPARTURE.read(domain).first().copied()
}

pub(crate) fn read_cancelled(domain: Node<'_, '_>) -> Vec<Uid> {
    CANCELLED.read(domain)
}

fn with_newest(mut cancelled: Vec<Uid>, migration: Uid) -> Vec<Uid> {
    cancelled.retain(|earlier| *earlier != migration);
    cancelled.insert(0, migration);
    cancelled.truncate(MAX_CANCELLED);
    cancelled
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_cancellations_are_kept() {
        let migrations: Vec<Uid> = (0..40).map(|number| format!("move{number}").parse().unwrap()).collect();
        let kept = migrations.iter().copied().fold(Vec::new(), with_newest);
        assert_eq!((kept.len(), kept[0], kept[31]), (32, migrations[39], migrations[8]));
        assert_eq!(with_newest(kept.clone(), migrations[39]), kept);
    }
}
