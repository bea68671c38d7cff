//! What a running VM gets of a host that has too little for all: its CPU weight, and the size of its balloon.
//!
//! Neither is part of the definition. Libvirt does not start a domain with a weight on a host without cgroups, and a new run
//! begins with all its memory.

use berth_host::backend::BackendError;
use berth_model::{Bytes, VmUid};
use virt::domain::SchedulerInfo;
use virt::error::ErrorNumber;
use virt_sys as sys;

use crate::execute::LibvirtBackend;

impl LibvirtBackend {
    /// Returns false if libvirt does not control the CPU time of VMs. Fails if the VM is not running.
    pub fn set_cpu_weight(&self, vm: VmUid, weight: u64) -> Result<bool, BackendError> {
        self.run_on_disks(vm, "setting the CPU weight of", move |domain| {
            let parameters = SchedulerInfo { cpu_shares: Some(weight), ..SchedulerInfo::default() };
            match domain.set_scheduler_parameters_flags(&parameters, sys::VIR_DOMAIN_AFFECT_LIVE) {
                Ok(_) => Ok(true),
                // The other reason for this code.
                Err(error) if error.code() == ErrorNumber::OperationInvalid && domain.is_active()? => Ok(false),
                Err(error) => Err(error.into()),
            }
        })
    }

    /// Asks the guest to make do with this much memory, and does not wait for it. Fails if the VM is not running.
    pub fn set_memory_limit(&self, vm: VmUid, limit: Bytes) -> Result<(), BackendError> {
        self.run_on_disks(vm, "moving the balloon of", move |domain| {
            domain.set_memory_flags(limit.0.div_ceil(1024), sys::VIR_DOMAIN_AFFECT_LIVE)?;
            Ok(())
        })
    }
}
