//! Conversion of VMs to the API.

use berth_model::vm::{Unplaced, Vm, VmStatus};

use super::each_to_wire;
use crate::v1;

/// Converts a VM. The caller computes its status from the state at the revision of the response.
pub fn vm_to_wire(vm: &Vm, status: VmStatus) -> v1::Vm {
    v1::Vm { status: Some(vm_status_to_wire(vm, status)), ..partial_vm_to_wire(vm) }
}

/// Converts a VM without its status, which also depends on other objects.
pub fn partial_vm_to_wire(vm: &Vm) -> v1::Vm {
    let Vm {
        meta,
        spec,
        restart_count,
        power,
        nics,
        plug_count,
        detaching: _,
        assignment,
        unplaced,
        observed,
        protected_since: _,
        evicted_run: _,
        hold: _,
    } = vm;
    v1::Vm {
        meta: Some(meta.into()),
        spec: Some(spec.into()),
        restart_count: *restart_count,
        power: Some(power.into()),
        nics: each_to_wire(nics),
        plug_count: *plug_count,
        assignment: assignment.as_ref().map(Into::into),
        unplaced: unplaced.as_ref().map(Into::into),
        observed: observed.as_ref().map(Into::into),
        status: None,
    }
}

/// Converts the status of this VM.
pub fn vm_status_to_wire(vm: &Vm, status: VmStatus) -> v1::VmStatus {
    let VmStatus { phase, message, host, addresses, conditions } = status;
    let (host, host_name) = host.map_or_default(|(uid, name)| (uid.to_string(), name.to_string()));
    let accelerator = vm.observed.as_ref().and_then(|observed| observed.accelerator);
    v1::VmStatus {
        phase: v1::VmPhase::from(phase).into(),
        message,
        host,
        host_name,
        addresses: each_to_wire(&addresses),
        conditions: conditions.into_iter().map(Into::into).collect(),
        accelerator: accelerator.map(|accelerator| v1::Accelerator::from(accelerator).into()),
        machine_uuid: String::new(),
    }
}

impl From<&Unplaced> for v1::Unplaced {
    fn from(unplaced: &Unplaced) -> Self {
        let Unplaced { since, hosts, refusals } = unplaced;
        Self {
            since_ms: since.as_millis(),
            hosts: *hosts,
            refusals: refusals
                .iter()
                .map(|(host, reason)| v1::HostRefusal { host: host.to_string(), why: reason.clone() })
                .collect(),
        }
    }
}
