//! The checks of the agent's steps and reports against the state of its environment.

use berth_model::session::DesiredVm;
use berth_model::vm::{DomainState, RunStrategy};
use berth_model::{Stamp, VmUid};

use super::World;
use crate::device::{Device, ObservedDevice, devices_of};
use crate::ledger::{Ledger, LedgerEntry};
use crate::shared_cpus::CpuAffinity;
use crate::step::Step;

impl World {
    /// Checks the invariants for one step.
    pub(super) fn check_step(&self, step: &Step, before: Option<u64>) {
        let vm = step.vm();
        assert!(!self.is_writing(), "{step:?} while a write of the ledger is in progress");
        assert!(!self.busy_vms.contains(&vm), "{step:?} while another step of the VM is in progress");
        if self.check_migration_step(step, before) {
            return;
        }
        let scan = self.last_successful_scan.expect("a step although the last scan failed or there was none");
        assert!(
            self.last_stale_scan.get(&vm).is_none_or(|started| scan > *started),
            "Unknown is not absent: {step:?} based on a scan that began before the last step ended"
        );
        let durable = Ledger::replay(self.stored_records.iter().cloned()).expect("a ledger is on disk before any step");
        let entry =
            durable.entries().get(&vm).unwrap_or_else(|| panic!("Absence is not a command: {step:?} without an entry"));
        if let Some(domain) = self.domains.get(&vm) {
            assert!(
                domain.metadata.stamp <= entry.stamp(),
                "One host per VM: {step:?} although the domain belongs to a newer placement"
            );
        }
        match (step, entry) {
            (Step::Prepare(domain) | Step::Start(domain), LedgerEntry::Present(desired_vm)) => {
                assert!(!self.host_shuts_down, "{step:?} while the machine is shutting down");
                assert_ne!(desired_vm.effective_run_strategy(), RunStrategy::Halted, "{step:?} of a halted VM");
                assert!(!desired_vm.power.paused, "{step:?} of a VM that is paused");
                let starts = self.starts_by_placement.get(&(vm, desired_vm.stamp)).copied().unwrap_or(0);
                assert!(desired_vm.placed.run != RunStrategy::Once || starts == 0, "{step:?} of a VM that ran once");
                assert_eq!(
                    domain.metadata.stamp, desired_vm.stamp,
                    "{step:?} for another placement than the accepted one"
                );
                assert!(domain.seed_data.user_data.is_some(), "{step:?} without the user data from the leader");
                domain.devices.iter().for_each(|device| self.check_tap_exists(vm, device));
                self.check_start_lease(step, before);
            }
            (Step::Shutdown(_), LedgerEntry::Present(desired_vm)) => self.check_stop(step, desired_vm),
            // The guest panicked or has stopped since the last scan, so the step stops nothing that runs.
            (Step::ForceOff(_), LedgerEntry::Present(_))
                if self
                    .domains
                    .get(&vm)
                    .is_some_and(|domain| domain.state == DomainState::Panicked || !domain.state.is_active()) => {}
            (Step::ForceOff(_), LedgerEntry::Present(desired_vm)) if desired_vm.power.forced => {
                self.check_stop(step, desired_vm);
            }
            (Step::Pause(_), LedgerEntry::Present(desired_vm)) => {
                assert!(desired_vm.power.paused, "{step:?} was not requested");
            }
            (Step::Resume { .. } | Step::Reset { .. }, LedgerEntry::Present(desired_vm)) => {
                assert!(!desired_vm.power.paused, "{step:?} of a VM that is paused");
                self.check_start_lease(step, before);
            }
            (Step::ForceOff(_), LedgerEntry::Present(desired_vm)) => {
                self.check_stop(step, desired_vm);
                let requested =
                    self.shutdown_requested_at.get(&vm).copied().expect("forced off without a shutdown request");
                assert!(self.now_millis >= requested + desired_vm.grace.0, "forced off within its grace period");
            }
            (Step::ForceOff(_), LedgerEntry::Absent(_)) => {}
            (Step::ReadBack(_), LedgerEntry::Present(desired_vm)) => {
                assert_ne!(desired_vm.effective_run_strategy(), RunStrategy::Halted);
            }
            (Step::Plug { device, .. }, LedgerEntry::Present(desired_vm)) => {
                assert!(devices_of(&desired_vm.placed).contains(device), "{step:?} of a device that is not desired");
                self.check_tap_exists(vm, device);
            }
            (Step::Adjust { devices, .. }, LedgerEntry::Present(desired_vm)) => {
                assert!(
                    devices.iter().all(|device| devices_of(&desired_vm.placed).contains(device)),
                    "{step:?} with settings that were not requested"
                );
            }
            (Step::Grow { cpus, memory, .. }, LedgerEntry::Present(desired_vm)) => {
                assert_eq!(
                    (*cpus, *memory),
                    (desired_vm.placed.cpus, desired_vm.placed.memory),
                    "{step:?} was not requested"
                );
            }
            (Step::Unplug { device, .. }, LedgerEntry::Present(desired_vm)) => {
                let observed = self.domains.get(&vm).into_iter().flat_map(|domain| &domain.devices);
                let is_as_requested = |device_found: &ObservedDevice| {
                    devices_of(&desired_vm.placed).iter().any(|device| device.as_observed() == *device_found)
                };
                let mut others =
                    observed.filter(|device_found| device_found.key() == *device && is_as_requested(device_found));
                assert_eq!(others.next(), None, "Absence is not a command: {step:?} of a desired device");
            }
            (Step::Repin { affinity, .. }, LedgerEntry::Present(desired_vm)) => {
                assert_ne!(desired_vm.effective_run_strategy(), RunStrategy::Halted, "{step:?} of a halted VM");
                assert_eq!(affinity.vcpus.is_some(), desired_vm.placed.resources.vcpus.is_empty(), "{step:?}");
                self.check_affinity(affinity);
            }
            (Step::Remove { with_disk, .. }, LedgerEntry::Absent(absent)) => assert_eq!(*with_disk, absent.with_disk),
            (step, entry) => panic!("Absence is not a command: {step:?} for {entry:?}"),
        }
    }

    /// A VM is moved to no thread that the stored ledger reserves.
    fn check_affinity(&self, affinity: &CpuAffinity) {
        let durable = Ledger::replay(self.stored_records.iter().cloned()).expect("a ledger is on disk before any step");
        for entry in durable.entries().values() {
            let LedgerEntry::Present(desired_vm) = entry else { continue };
            let mut sets = affinity.vcpus.iter().chain(&affinity.iothreads).chain([&affinity.emulator]);
            let reserved = desired_vm.placed.resources.exclusive_threads().collect();
            let shared = sets.find(|set| set.overlaps(&reserved));
            assert_eq!(shared, None, "{affinity:?} although a thread is reserved for {}", desired_vm.placed.vm);
        }
    }

    /// A NIC that is about to be attached has its tap.
    fn check_tap_exists(&self, vm: VmUid, device: &Device) {
        let is_known = device.key().mac().is_none() || self.taps.contains(&(vm, device.key()));
        assert!(is_known, "{vm} is about to get {}, which has no tap", device.key());
    }

    pub(super) fn check_start_lease(&self, step: &Step, before: Option<u64>) {
        assert!(
            self.connection.is_some() && self.leader.welcome_sent,
            "No start without a lease: {step:?} outside a session"
        );
        assert!(self.leader.desired_set_sent, "No start without a lease: {step:?} before this session's desired set");
        assert!(
            self.now_millis < self.leader.lease_expires_at,
            "No start without a lease: {step:?} after the lease expired"
        );
        if let Some(before) = before {
            assert!(
                before <= self.leader.lease_expires_at,
                "No start without a lease: {step:?} may begin after the lease expires"
            );
        }
    }

    fn check_stop(&self, step: &Step, desired_vm: &DesiredVm) {
        if !self.host_shuts_down && desired_vm.effective_run_strategy() != RunStrategy::Halted {
            let metadata = &self.domains[&desired_vm.placed.vm].metadata;
            assert!(
                metadata.restart_count < desired_vm.placed.restart_count,
                "Absence is not a command: {step:?} of a VM that should run"
            );
            self.check_start_lease(step, None);
        }
    }

    pub(super) fn check_gone_report(&self, vm: VmUid, stamp: Stamp) {
        assert!(!self.domains.contains_key(&vm), "reported as gone although the domain exists");
        let durable = Ledger::replay(self.stored_records.iter().cloned()).unwrap();
        let Some(LedgerEntry::Absent(absent)) = durable.entries().get(&vm) else {
            panic!("reported as gone without an Absent entry")
        };
        assert_eq!(absent.stamp, stamp);
        assert!(!absent.with_disk || !self.overlays.contains(&vm), "reported as gone although the disk exists");
    }
}
