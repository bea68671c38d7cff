//! One machine's side of migrations. Whoever has both machines carries the transfer, and tells the agents about it.

use std::collections::BTreeSet;

use berth_host::backend::BackendError;
use berth_host::migration::MigrationAction;
use berth_host::step::DomainSpec;
use berth_model::vm::{DomainState, Machine, StopReason};
use berth_model::{Timestamp, Uid, VmUid};

use super::{Domain, SimMachine};

/// How far the transfer of a VM has come on this machine.
#[derive(Clone, Debug)]
pub(super) enum Transfer {
    Sending(Uid),
    Sent,
    Expected(Uid, Box<DomainSpec>),
    Receiving,
    Received,
}

impl SimMachine {
    /// The migration whose transfer of this VM has begun and not ended.
    pub fn sending(&self, vm: VmUid) -> Option<Uid> {
        match self.transfers.get(&vm) {
            Some(Transfer::Sending(migration)) => Some(*migration),
            _ => None,
        }
    }

    /// Whether the VM has a QEMU process here whose guest has not continued yet.
    pub fn is_arriving(&self, vm: VmUid) -> bool {
        matches!(self.transfers.get(&vm), Some(Transfer::Receiving | Transfer::Received)) && self.is_active(vm)
    }

    pub(super) fn is_held_by_migration(&self, vm: VmUid) -> bool {
        self.is_arriving(vm) || matches!(self.transfers.get(&vm), Some(Transfer::Sent)) && self.is_active(vm)
    }

    /// The exact hardware of a domain; none on a machine that cannot migrate.
    pub(super) fn machine_of(&self, spec: &DomainSpec) -> Option<Machine> {
        let newest = self.inventory.machines.machine_types.first()?;
        let machine_type = spec.machine.machine_type.as_ref().unwrap_or(newest).clone();
        Some(Machine {
            machine_type: Some(machine_type),
            cpu: spec.machine.cpu.clone(),
            features: spec.machine.guest_features(),
            ..Machine::default()
        })
    }

    /// The source has connected: the paused domain is created.
    pub fn begin_receiving(&mut self, vm: VmUid, migration: Uid) -> Result<(), BackendError> {
        self.check_reachable()?;
        let spec = match self.transfers.get(&vm) {
            Some(Transfer::Expected(expected, spec)) if *expected == migration => DomainSpec::clone(spec),
            _ => return Err(failure(vm, "the target does not expect it".into())),
        };
        if let Some(obstacle) = self.obstacle(&spec) {
            return Err(failure(vm, obstacle.to_string()));
        }
        let domain = Domain {
            spec,
            detaching: BTreeSet::new(),
            state: DomainState::Paused,
            since: None,
            is_verified: false,
            has_old_qemu: false,
            departure: None,
            cancelled_migrations: Vec::new(),
        };
        self.domains.insert(vm, domain);
        self.transfers.insert(vm, Transfer::Receiving);
        Ok(())
    }

    /// Everything is sent, and the guest is paused. Returns false if its QEMU or the transfer has ended before.
    pub fn finish_sending(&mut self, vm: VmUid) -> bool {
        if self.sending(vm).is_none() || !self.is_active(vm) {
            return false;
        }
        self.change_state(vm, DomainState::Running, DomainState::Paused, None);
        self.transfers.insert(vm, Transfer::Sent);
        true
    }

    /// Everything has arrived. Returns false if the domain has ended before.
    pub fn finish_receiving(&mut self, vm: VmUid) -> bool {
        let is_arriving = self.is_arriving(vm);
        if is_arriving {
            self.transfers.insert(vm, Transfer::Received);
        }
        is_arriving
    }

    /// The host daemon ends. As with libvirt, domains that have not arrived end too, and those that were sent stay paused.
    pub fn lose_daemon(&mut self) {
        let arriving: Vec<_> = self.transfers.keys().copied().filter(|vm| self.is_arriving(*vm)).collect();
        for vm in arriving {
            self.domains.remove(&vm);
        }
        self.transfers.retain(|_, transfer| matches!(transfer, Transfer::Sent));
    }

    pub(super) fn execute_migration(
        &mut self,
        vm: VmUid,
        migration: Uid,
        action: &MigrationAction,
        now: Option<Timestamp>,
    ) -> Result<(), BackendError> {
        match action {
            MigrationAction::Prepare { spec, .. } => {
                self.disks.insert(vm);
                self.create_volumes_and_taps(&spec.devices);
                self.transfers.insert(vm, Transfer::Expected(migration, spec.clone()));
            }
            MigrationAction::Finish { paused } => {
                if !(self.is_active(vm) && matches!(self.transfers.get(&vm), Some(Transfer::Received))) {
                    return Err(failure(vm, "it has not arrived".into()));
                }
                self.transfers.remove(&vm);
                if !paused {
                    self.change_state(vm, DomainState::Paused, DomainState::Running, now);
                }
            }
            MigrationAction::Discard => {
                if self.is_arriving(vm) {
                    self.domains.remove(&vm);
                }
                self.guest_ends(vm, StopReason::Unknown, now);
                self.transfers.remove(&vm);
            }
            MigrationAction::Send { .. } => {
                let domain = self.domains.get_mut(&vm).filter(|domain| domain.state.is_active());
                domain.ok_or_else(|| failure(vm, "it does not run".into()))?.departure = Some(migration);
                self.transfers.insert(vm, Transfer::Sending(migration));
            }
            MigrationAction::Pause => self.change_state(vm, DomainState::Running, DomainState::Paused, now),
            MigrationAction::Stay { resume } => {
                self.transfers.remove(&vm);
                if let Some(domain) = self.domains.get_mut(&vm) {
                    domain.departure = None;
                    domain.cancelled_migrations.push(migration);
                }
                if *resume {
                    self.change_state(vm, DomainState::Paused, DomainState::Running, now);
                }
            }
            MigrationAction::Release => {
                self.transfers.remove(&vm);
                self.domains.remove(&vm);
            }
            // The request does not concern the hypervisor.
            MigrationAction::AskForPromise { .. } => {}
        }
        Ok(())
    }
}

fn failure(vm: VmUid, message: String) -> BackendError {
    BackendError::Failed { reason: "MigrationFailed", operation: format!("migrating VM {vm}"), message }
}
