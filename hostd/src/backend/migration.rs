//! The files, taps and domains of a VM that migrates.

use std::fs;

use berth_host::backend::BackendError;
use berth_host::step::{DiskLocations, DomainSpec};
use berth_hoststorage::overlay::nvram_name;
use berth_libvirt::SpareSlots;
use berth_libvirt::migration::{Incoming, MigrationOptions, Offer};
use berth_model::{VmUid, VolumeUid};

use super::{HostBackend, network_error};

/// What the target needs besides the domain and its disks.
#[derive(Debug)]
pub(crate) struct GuestFiles {
    pub(crate) seed: Option<Vec<u8>>,
    /// They arrive in the guest's memory too, but QEMU stores them only when the guest runs. A paused one may be stopped first.
    pub(crate) uefi_variables: Option<Vec<u8>>,
    pub(crate) spare_slots: SpareSlots,
}

impl HostBackend {
    pub(crate) fn prepare_departure(
        &self,
        vm: VmUid,
        local_disks: &[VolumeUid],
        locations: &DiskLocations,
    ) -> Result<GuestFiles, BackendError> {
        let what = || format!("sending VM {vm}");
        let has_seed = self.seeds.exists(vm).map_err(|error| error.into_backend_error(what()))?;
        let seed = has_seed.then(|| fs::read(self.seeds.path(vm))).transpose().map_err(storage_error(what()))?;
        let uefi_variables =
            self.storage.pools.local().directory().read(&nvram_name(vm)).map_err(storage_error(what()))?;
        let spare_slots = self.storage.mark_departure(vm, local_disks, locations).map_err(storage_error(what()))?;
        Ok(GuestFiles { seed, uefi_variables, spare_slots })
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
        GuestFiles { seed, uefi_variables, spare_slots }: GuestFiles,
    ) -> Result<(Incoming, Vec<u8>), BackendError> {
        let vm = domain.metadata.vm;
        let what = || format!("receiving VM {}", domain.metadata.name);
        let disks = self.storage.prepare_arrival(domain, &options.local_disks, &offer.disk_sizes()?, spare_slots);
        let mut disks = disks.map_err(storage_error(what()))?;
        self.seeds.write_image(vm, seed.as_deref()).map_err(|error| error.into_backend_error(what()))?;
        if let Some(variables) = uefi_variables {
            self.storage.pools.local().directory().write(&nvram_name(vm), &variables).map_err(storage_error(what()))?;
        }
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
