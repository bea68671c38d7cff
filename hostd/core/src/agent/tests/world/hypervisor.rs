//! What steps and guests do to the domains of the simulated hypervisor.

use berth_model::VmUid;
use berth_model::vm::{Accelerator, DomainState, StopReason};

use super::{WorkResult, World};
use crate::agent::{Input, StepResult};
use crate::backend::{BackendError, ObservedDomain};
use crate::device::Device;
use crate::step::Step;

impl World {
    /// Applies a step to the hypervisor and returns its result.
    pub(super) fn apply_step(&mut self, step: &Step, ending: WorkResult) -> StepResult {
        match ending {
            WorkResult::Failed => return StepResult::Failed(failed_error("StartFailed")),
            WorkResult::Unreachable => return StepResult::Failed(unreachable_error()),
            WorkResult::Success | WorkResult::AnswerLost | WorkResult::GuestIgnores => {}
        }
        match step {
            Step::Prepare(domain) => {
                self.overlays.insert(domain.metadata.vm);
            }
            Step::Start(domain) => {
                let running = self.domains.get(&domain.metadata.vm).is_some_and(|observed| observed.state.is_active());
                assert!(!running, "started although it is running");
                self.start_count += 1;
                *self.starts_by_placement.entry((domain.metadata.vm, domain.metadata.stamp)).or_default() += 1;
                self.shutdown_requested_at.remove(&domain.metadata.vm);
                self.domains.insert(
                    domain.metadata.vm,
                    ObservedDomain {
                        metadata: domain.metadata.clone(),
                        state: DomainState::Running,
                        accelerator: Accelerator::Tcg,
                        state_since: None,
                        cpus: domain.cpus,
                        memory: domain.memory,
                        affinity: Some(domain.affinity.clone()),
                        pinned_threads: domain.resources.vcpus.iter().copied().collect(),
                        cds: Vec::new(),
                        devices: domain.devices.iter().map(Device::as_observed).collect(),
                        is_verified: ending == WorkResult::Success,
                        is_held_by_migration: false,
                        tap_indexes: [].into(),
                        departure: None,
                        cancelled_migrations: Vec::new(),
                        degraded: vec![],
                        machine: None,
                        has_old_qemu: false,
                        qemu: crate::backend::QemuState::Answers,
                        live_settings: crate::device::LiveSettings::default(),
                    },
                );
            }
            Step::Shutdown(vm) => {
                let is_listening = self.domains.get(vm).is_some_and(|domain| domain.state == DomainState::Running);
                if ending != WorkResult::GuestIgnores && is_listening {
                    self.stop_domain(*vm, StopReason::GuestShutdown);
                }
            }
            Step::ForceOff(vm) => self.stop_domain(*vm, StopReason::Unknown),
            Step::ReadBack(vm) => {
                if let Some(domain) = self.domains.get_mut(vm) {
                    domain.is_verified = true;
                }
            }
            Step::Repin { vm, affinity } => {
                if let Some(domain) = self.domains.get_mut(vm) {
                    domain.affinity = Some(affinity.clone());
                }
            }
            Step::Plug { vm, device, .. } => {
                if let Some(domain) = self.domains.get_mut(vm).filter(|domain| domain.state.is_active()) {
                    assert!(domain.devices.iter().all(|candidate| candidate.key() != device.key()), "plugged twice");
                    domain.devices.push(device.as_observed());
                }
            }
            Step::Unplug { vm, device } => {
                if let Some(domain) = self.domains.get_mut(vm).filter(|_| ending != WorkResult::GuestIgnores) {
                    domain.devices.retain(|candidate| candidate.key() != *device);
                }
            }
            Step::Grow { vm, cpus, memory } => {
                if let Some(domain) = self.domains.get_mut(vm) {
                    (domain.cpus, domain.memory) = (*cpus, *memory);
                }
            }
            Step::Pause(vm) => self.change_state(*vm, DomainState::Running, DomainState::Paused),
            Step::Resume { vm, .. } => self.change_state(*vm, DomainState::Paused, DomainState::Running),
            Step::Adjust { .. } | Step::ChangeCd { .. } | Step::Tune { .. } | Step::Reset { .. } => {}
            Step::Migration { vm, migration, action } => {
                if !self.apply_migration_action(*vm, *migration, action) {
                    return StepResult::Failed(failed_error("MigrationFailed"));
                }
            }
            Step::Remove { vm, with_disk } => {
                assert!(
                    self.domains.get(vm).is_none_or(|observed| !observed.state.is_active()),
                    "removed while it is running"
                );
                self.domains.remove(vm);
                // With `GuestIgnores`, the disk is left behind although the step succeeds.
                if *with_disk && ending != WorkResult::GuestIgnores {
                    self.overlays.remove(vm);
                }
            }
        }
        if ending == WorkResult::AnswerLost { StepResult::Failed(unreachable_error()) } else { StepResult::Done }
    }

    pub(super) fn stop_domain(&mut self, vm: VmUid, reason: StopReason) {
        if let Some(domain) = self.domains.get_mut(&vm)
            && domain.state.is_active()
        {
            domain.state = DomainState::Stopped(reason);
        }
    }

    pub(super) fn change_state(&mut self, vm: VmUid, from: DomainState, to: DomainState) {
        if let Some(domain) = self.domains.get_mut(&vm).filter(|domain| domain.state == from) {
            domain.state = to;
        }
    }

    /// The guest's kernel panics.
    pub(in crate::agent::tests) fn guest_panics(&mut self, vm: VmUid) {
        self.change_state(vm, DomainState::Running, DomainState::Panicked);
        self.send_input(Input::DomainEvent);
    }

    /// The guest shuts down, or its QEMU is killed.
    pub(in crate::agent::tests) fn guest_stops(&mut self, vm: VmUid, crashed: bool) {
        self.stop_domain(vm, if crashed { StopReason::Crashed } else { StopReason::GuestShutdown });
        self.send_input(Input::DomainEvent);
    }
}

fn failed_error(reason: &'static str) -> BackendError {
    BackendError::Failed { reason, operation: "the step".into(), message: "simulated error".into() }
}

pub(super) fn unreachable_error() -> BackendError {
    BackendError::Unreachable { target: "libvirt".into(), message: "simulated error".into() }
}
