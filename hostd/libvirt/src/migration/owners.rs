//! Keeps shared disks with the user of their VM while one of its two domains ends.
//!
//! Libvirt leaves them alone on the shared file systems that it knows, such as NFS. On others it gives them back to root, and
//! the remaining QEMU, which opens its disks again when it continues, would fail. After a failover it does so on NFS too,
//! whenever the former host reaches its pool again, and the guest on the new host is then paused with an I/O error.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::PathBuf;

use berth_host::backend::BackendError;
use berth_model::VmUid;
use roxmltree::Document;
use virt::domain::Domain;

use super::source::unless_stopped;
use crate::block::{LiveDisk, is_paused_by_disk, read_disks, unexpected};
use crate::inspect::DomainAccessError;
use crate::live_xml;
use crate::metadata::child;
use crate::user::QemuUser;
use crate::xml::disk::DiskKind;

/// The owner that each volume file of a domain must have.
#[derive(Debug)]
pub(super) struct DiskOwners(Vec<(PathBuf, QemuUser)>);

impl DiskOwners {
    /// The owners that the files have now.
    pub(super) fn present(disks: Vec<LiveDisk>) -> Self {
        let with_owner = |path| {
            let file = fs::metadata(&path).ok()?;
            Some((path, QemuUser { uid: file.uid(), gid: file.gid() }))
        };
        Self(volume_files(disks).filter_map(with_owner).collect())
    }

    /// The user of a running domain.
    pub(super) fn required_by(domain: &Domain) -> Result<Self, DomainAccessError> {
        let xml = live_xml::read(domain)?;
        let document = Document::parse(&xml).map_err(unexpected)?;
        let label = document.root_element().children().find(|node| node.attribute("model") == Some("dac"));
        let user = label.and_then(|label| QemuUser::parse(child(label, "label")?.text()?));
        Ok(Self(volume_files(read_disks(domain)?).filter_map(|path| Some((path, user?))).collect()))
    }

    /// A failure is only logged: where root cannot change an owner, libvirt has not changed it either.
    pub(super) fn restore(self) {
        for (path, QemuUser { uid, gid }) in self.0 {
            if fs::metadata(&path).is_ok_and(|file| file.uid() != uid)
                && let Err(error) = chown(&path, Some(uid), Some(gid))
            {
                tracing::warn!(path = %path.display(), %error, "cannot give a disk back to the user of its VM");
            }
        }
    }
}

impl crate::LibvirtBackend {
    /// If a disk has paused a VM, gives it those that root has taken. One with any other owner may belong to another VM by now.
    pub fn reclaim_disks(&self, vm: VmUid) -> Result<(), BackendError> {
        let read = |domain: &Domain| is_paused_by_disk(domain)?.then(|| DiskOwners::required_by(domain)).transpose();
        let owners = self.run_on_disks(vm, "reading the disks of", read);
        if let Some(DiskOwners(mut files)) = unless_stopped(owners)?.flatten() {
            files.retain(|(path, _)| fs::metadata(path).is_ok_and(|file| file.uid() == 0));
            DiskOwners(files).restore();
        }
        Ok(())
    }

    /// Forces off a domain whose disks another host may use by now. `kill` ends its process.
    pub fn force_off_keeping_owners(
        &self,
        vm: VmUid,
        disks: Vec<LiveDisk>,
        kill: impl FnOnce(),
    ) -> Result<(), BackendError> {
        let owners = DiskOwners::present(disks);
        kill();
        let result = self.force_off(vm);
        owners.restore();
        result
    }
}

/// Each host has its own node for a shared device.
fn volume_files(disks: Vec<LiveDisk>) -> impl Iterator<Item = PathBuf> {
    disks.into_iter().filter(|disk| disk.kind == DiskKind::Qcow2File && disk.volume.is_some()).map(|disk| disk.path)
}
