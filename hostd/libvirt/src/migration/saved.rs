//! Saves the memory of a guest into a file, and continues from it. That is a migration whose target comes later.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use berth_host::backend::BackendError;
use berth_host::step::DomainSpec;
use berth_model::vm::Machine;
use berth_model::{Bytes, VmUid, VolumeUid};
use virt::domain::Domain;
use virt_sys as sys;

use super::patch::{self, Booking};
use super::{failed, rejected};
use crate::block::unexpected;
use crate::capabilities::Capabilities;
use crate::connection::Connection;
use crate::execute::{LibvirtBackend, find_domain};
use crate::layers::create_snapshot;
use crate::xml::{self, VmFiles};

/// Enough for a terabyte on slow storage.
const TIMEOUT: Duration = Duration::from_hours(4);

impl LibvirtBackend {
    /// The guest must be paused. QEMU lets go of its disks, so nothing may be done with them until it is resumed.
    pub fn save_memory(&self, vm: VmUid, path: PathBuf, free_space: Bytes) -> Result<(), BackendError> {
        self.run_on_disks_within(TIMEOUT, vm, "saving the memory of", move |domain| {
            let size = Bytes(domain.get_max_memory()? * 1024);
            if size > free_space {
                return Err(unexpected(format!("it has {size}, which is more than is free in the pool")));
            }
            create_snapshot(domain, &[], Some(&path), 0)
        })
    }

    /// Like [`Self::start`] for a VM that is not running, with the hardware and the memory in this file.
    pub fn start_from_memory(
        &self,
        spec: &DomainSpec,
        files: &VmFiles,
        capabilities: &Capabilities,
        memory: &Path,
    ) -> Result<(), BackendError> {
        let (vm, cluster, link) = (spec.metadata.vm, self.options().cluster, self.block_connection.clone());
        // The guest keeps its machine, whatever the VM is to get at its next boot.
        let spec = DomainSpec { machine: Machine::default(), ..spec.clone() };
        let (files, capabilities, memory) = (files.clone(), capabilities.clone(), memory.display().to_string());
        let restore = move |connection: &Arc<Connection>| {
            let what = format!("loading the memory of VM {}", spec.metadata.name);
            let refused = |error| link.backend_error("StartFailed", &what, &error);
            // Invariant: Foreign domains are untouched.
            find_domain(connection, &link, cluster, vm, &what)?;
            let (own, _) =
                xml::domain(&spec, &files, &capabilities).map_err(|error| failed(&what, error.to_string()))?;
            // No other QEMU has any of them.
            let disks: Vec<_> = spec.disks().map(|disk| disk.volume).chain([VolumeUid(vm.0)]).collect();
            let booking = Booking {
                spec: &spec,
                domain: &own,
                capabilities: &capabilities,
                local_disks: &disks,
                slices: BTreeMap::new(),
            };
            let saved = Domain::save_image_get_xml_desc(connection, &memory, 0).map_err(refused)?;
            let patched = patch::patch(&super::source::without_settings_of_host(&saved), &booking)
                .map_err(|error| rejected(&what, &error))?;
            let definition = patched.domain.render().map_err(|error| failed(&what, error.to_string()))?;
            Domain::define_xml(connection, &definition).map_err(refused)?;
            Domain::domain_restore_flags(connection, &memory, Some(&definition), sys::VIR_DOMAIN_SAVE_RUNNING)
                .map_err(refused)
        };
        self.continue_guest(vm, || self.block_connection.call(TIMEOUT, restore))
    }
}
