//! The disks of a VM that migrates: marks on the source, and new or shared files on the target.

use std::collections::BTreeMap;

use berth_host::step::{DiskLocations, DomainSpec};
use berth_hoststorage::disk::Disk;
use berth_hoststorage::layers::{Pieces, Selection, TreeReceiver};
use berth_hoststorage::moved;
use berth_libvirt::{SpareSlots, VolumeFile};
use berth_model::storage::{DiskLocation, DiskOwner, SnapshotConsistency};
use berth_model::volume::VolumeSource;
use berth_model::{Bytes, Revision, Uid, VmUid, VolumeUid};

use super::copy::full_copy;
use super::outcome::{Result, failure, require};
use super::record::Record;
use super::{HostStorage, firmware, locate, search};
use crate::random::random;

/// LVM rounds a volume up to whole extents, which are far smaller than this.
const MAX_ROUNDING: Bytes = Bytes::gib(1);

impl HostStorage {
    /// Marks the local disks as leaving, so that controllers from a backup never get them created anew. Returns the
    /// guest's kind of spare slots.
    pub(crate) fn mark_departure(
        &self,
        vm: VmUid,
        local_disks: &[VolumeUid],
        locations: &DiskLocations,
    ) -> Result<SpareSlots> {
        moved::mark_vm_leaving(self.pools.local().directory(), vm);
        for volume in local_disks {
            let disk = self.disk(&locate(*volume, None, Bytes(0), locations))?;
            if disk.location.file.is_created_on_use {
                moved::mark_moved(disk.pool.notes(), disk.location.file.id, None);
            }
        }
        Ok(firmware::spare_slots(&self.disk(&locate(VolumeUid(vm.0), None, Bytes(0), locations))?)?)
    }

    /// Checks that this host has the pools, images and shared disks of a VM. Changes no disk.
    pub(crate) fn check_arrival(&self, domain: &DomainSpec, local_disks: &[VolumeUid]) -> Result<()> {
        for (volume, location) in disks_of(domain) {
            let disk = self.disk_with_image(&location)?;
            require!(local_disks.contains(&volume) || !disk.is_uncreated()?, "{} is missing", disk.path.display());
        }
        Ok(())
    }

    /// The snapshots of a local disk, and all else that lies below its top.
    pub(crate) fn departing_layers(&self, volume: VolumeUid, locations: &DiskLocations) -> Result<Pieces> {
        let disk = self.disk(&locate(volume, None, Bytes(0), locations))?;
        Ok(disk.tree().pieces(disk.location.file.id, Selection { with_top: false, with_snapshots: true })?)
    }

    /// The local disks that are to get those.
    pub(crate) fn arriving_trees(
        &self,
        domain: &DomainSpec,
        local_disks: &[VolumeUid],
    ) -> Result<BTreeMap<VolumeUid, (TreeReceiver, Disk)>> {
        let mut trees = BTreeMap::new();
        for (volume, location) in
            disks_of(domain).filter(|(volume, at)| local_disks.contains(volume) && at.file.layers.is_some())
        {
            let disk = self.disk_with_image(&location)?;
            trees.insert(volume, (TreeReceiver::new(disk.tree()), disk));
        }
        Ok(trees)
    }

    /// Creates empty local disks in the sizes that the source has. Shared disks are only opened, because the guest is
    /// writing to them. Returns all disks, the boot disk first.
    pub(crate) fn prepare_arrival(
        &self,
        domain: &DomainSpec,
        local_disks: &[VolumeUid],
        sizes: &BTreeMap<VolumeUid, Bytes>,
        spare_slots: SpareSlots,
    ) -> Result<Vec<VolumeFile>> {
        let (vm, stamp) = (domain.metadata.vm, domain.metadata.stamp);
        let mut files = Vec::new();
        for (volume, location) in disks_of(domain) {
            let mut disk = self.disk_with_image(&location)?;
            super::layers::find_shared_tree(&mut disk)?;
            if local_disks.contains(&volume) {
                let size = *sizes.get(&volume).ok_or_else(|| failure!("the source does not offer disk {volume}"))?;
                let booked = location.file.size;
                require!(
                    size <= booked.saturating_add(MAX_ROUNDING),
                    "the source offers disk {volume} with {size}, but {booked} are booked"
                );
                let owner = DiskOwner { volume, incarnation: stamp.incarnation, revision: Revision(stamp.epoch.0) };
                search::write_owner(&disk, owner)?;
                disk.create_empty(size, &self.daemon)?;
                if volume.0 == vm.0 {
                    firmware::save_spare_slots(&disk, spare_slots)?;
                }
            } else if volume.0 == vm.0 {
                self.outdate_saved_firmware(vm, &disk)?;
            }
            files.push(self.volume_file(&disk)?);
        }
        Ok(files)
    }

    /// Notes beside the disks that this migration lets the guest continue here.
    pub(crate) fn mark_arrival(&self, vm: VmUid, migration: Uid) {
        moved::mark_arrival(self.pools.local().directory(), vm, migration);
    }

    /// The migration that last brought the VM to this host.
    pub(crate) fn last_arrival(&self, vm: VmUid) -> Option<Uid> {
        moved::read_arrival(self.pools.local().directory(), vm).unwrap_or_else(|error| {
            tracing::warn!(vm.id = %vm, %error, "cannot read whether the VM has arrived, so the ledger alone decides");
            None
        })
    }

    /// Notes that the guest runs on these disks, so that controllers from a backup can find them.
    pub(crate) fn note_arrival(&self, domain: &DomainSpec, local_disks: &[VolumeUid]) -> Result<()> {
        self.note_ceph_clients(domain.metadata.vm, domain.metadata.stamp);
        let markers = self.pools.local().directory();
        moved::unmark_vm_leaving(markers, domain.metadata.vm)?;
        let consistency = SnapshotConsistency::Crash { reason: "the guest kept running".into() };
        let record = Record::new(random(), full_copy("its VM has migrated".into()), consistency);
        for (volume, location) in disks_of(domain) {
            if local_disks.contains(&volume) {
                record.write(&self.disk(&location)?)?;
            }
            moved::mark_moved(markers, volume.0, Some(&location.file));
        }
        Ok(())
    }
}

/// The boot disk, and then the volumes.
pub(super) fn disks_of(domain: &DomainSpec) -> impl Iterator<Item = (VolumeUid, DiskLocation)> {
    let volumes = domain.disks().map(|disk| {
        let image = match &disk.spec.source {
            VolumeSource::Blank => None,
            VolumeSource::Image(image) => Some(image.sha256),
        };
        (disk.volume, image, disk.spec.size)
    });
    let boot_disk = (VolumeUid(domain.metadata.vm.0), domain.boot_image(), domain.disk_size);
    let all = std::iter::once(boot_disk).chain(volumes);
    all.map(|(volume, image, size)| (volume, locate(volume, image, size, &domain.locations)))
}
