//! The files, taps and domains of a VM that migrates.

use std::fs;

use berth_host::backend::BackendError;
use berth_host::step::{DiskLocations, DomainSpec};
use berth_libvirt::SpareSlots;
use berth_libvirt::migration::{Incoming, MigrationOptions, Offer};
use berth_model::{VmUid, VolumeUid};

use super::{HostBackend, network_error};

impl HostBackend {
    /// Returns what the target needs besides the domain: the guest's seed, and its kind of spare slots.
    pub(crate) fn prepare_departure(
        &self,
        vm: VmUid,
        local_disks: &[VolumeUid],
        locations: &DiskLocations,
    ) -> Result<(Option<Vec<u8>>, SpareSlots), BackendError> {
        let what = || format!("sending VM {vm}");
        let has_seed = self.seeds.exists(vm).map_err(|error| error.into_backend_error(what()))?;
        let seed = has_seed.then(|| fs::read(self.seeds.path(vm))).transpose().map_err(storage_error(what()))?;
        Ok((seed, self.storage.mark_departure(vm, local_disks, locations).map_err(storage_error(what()))?))
    }

    /// Finds what this host lacks before the source begins.
    pub(crate) fn check_arrival(&self, domain: &DomainSpec, local_disks: &[VolumeUid]) -> Result<(), BackendError> {
        let what = || format!("preparing for VM {}", domain.metadata.name);
        self.storage.check_arrival(domain, local_disks).map_err(storage_error(what()))?;
        self.capabilities(domain.accelerator)?;
        self.create_taps(domain).map_err(|error| network_error(what(), &error))
    }

    /// Creates the files of an offered domain, and starts the QEMU that waits for its guest. Returns libvirt's cookie too.
    pub(crate) fn receive(
        &self,
        domain: &DomainSpec,
        offer: &Offer,
        options: &MigrationOptions,
        seed: Option<&[u8]>,
        spare_slots: SpareSlots,
    ) -> Result<(Incoming, Vec<u8>), BackendError> {
        let vm = domain.metadata.vm;
        let what = || format!("receiving VM {}", domain.metadata.name);
        let disks = self.storage.prepare_arrival(domain, &options.local_disks, &offer.disk_sizes()?, spare_slots);
        let mut disks = disks.map_err(storage_error(what()))?;
        self.seeds.write_image(vm, seed).map_err(|error| error.into_backend_error(what()))?;
        let queues = offer.nic_queues()?;
        let taps = domain.nics().filter_map(|(_, nic)| Some((nic.index, *queues.get(&nic.address.mac)?)));
        self.lock_arrived_queues().insert(vm, taps.collect());
        self.create_taps(domain).map_err(|error| network_error(what(), &error))?;
        let boot_disk = (disks.remove(0), spare_slots);
        let (files, capabilities) = self.prepare_run(domain, boot_disk, disks, &what)?;
        self.libvirt.prepare_migration(domain, &files, &capabilities, offer, options)
    }
}

fn storage_error<E: std::fmt::Display>(operation: String) -> impl FnOnce(E) -> BackendError {
    move |error| BackendError::Failed { reason: "StorageFailed", operation, message: error.to_string() }
}
