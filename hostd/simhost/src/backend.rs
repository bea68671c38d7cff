//! A simulated machine as [`Backend`] of a host daemon.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use berth_host::backend::{Backend, BackendError, ObservedDomain};
use berth_host::expected_nics::NicChanges;
use berth_host::step::Step;
use berth_model::VmUid;

use crate::machine::SimMachine;

/// A backend with simulated domains. Starting a domain takes some time, as with QEMU; all other steps are immediate.
#[derive(Debug)]
pub struct SimBackend {
    machine: Mutex<SimMachine>,
    boot_time: Duration,
}

impl SimBackend {
    /// `boot_time` is how long a start blocks its caller.
    pub fn new(machine: SimMachine, boot_time: Duration) -> Self {
        Self { machine: Mutex::new(machine), boot_time }
    }

    /// The machine, to inspect it or to inject events.
    pub fn machine(&self) -> MutexGuard<'_, SimMachine> {
        // A panic in the middle of a step leaves the machine in its current state, like a killed QEMU.
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Backend for SimBackend {
    fn scan(&self) -> Result<Vec<ObservedDomain>, BackendError> {
        self.machine().scan()
    }

    fn execute(&self, step: &Step) -> Result<(), BackendError> {
        if matches!(step, Step::Start(_)) {
            std::thread::sleep(self.boot_time);
        }
        let mut machine = self.machine();
        machine.execute(step, None)?;
        // Guests obey at once, because nothing here simulates the passing of time.
        if let Step::Shutdown(vm) = step {
            machine.guest_ends(*vm, berth_model::vm::StopReason::GuestShutdown, None);
        }
        if let Step::Unplug { vm, .. } = step {
            machine.finish_detach(*vm);
        }
        Ok(())
    }

    fn update_expected_nics(&self, changes: NicChanges) {
        self.machine().update_expected_nics(changes);
    }

    fn sync_taps(&self) -> Result<(), BackendError> {
        self.machine().sync_taps();
        Ok(())
    }

    fn has_leftovers(&self, vm: VmUid) -> Result<bool, BackendError> {
        self.machine().has_leftovers(vm)
    }
}
