//! VMs that may have migrated after the backup from which the cluster was restored (invariant: One host per VM).
//!
//! The restored state assigns such a VM to a host that it has left, which would start it a second time.

use berth_model::host::{Eviction, Host, Liveness};
use berth_model::vm::{DomainState, Observed, StopReason, Vm};
use berth_model::{HostUid, VmUid};

use crate::cluster::Cluster;

impl Cluster {
    /// Whether the host of a VM must not start it, because it runs as an orphan on another host, or may do so on one that
    /// has not reported yet. A guest that runs is left alone.
    pub fn may_have_migrated_since_backup(&self, vm: &Vm) -> bool {
        let Some(assignment) = &vm.assignment else { return false };
        let is_possible_target = |host: &&Host| host.uid() != assignment.host && host.inventory.machines.can_migrate();
        let listing = self.unfenced_hosts.get(&vm.uid()).into_iter().flatten();
        let mut listing = listing.filter_map(|host| self.hosts.get(host)).map(AsRef::as_ref).filter(is_possible_target);
        // An orphan that an operator removes leaves the list of orphans before its guest has ended.
        let removes_orphan = |host: &Host| {
            let is_of_orphan = |eviction: &Eviction| {
                eviction.vm == vm.uid()
                    && eviction.stamp.epoch > assignment.epoch
                    && !self.is_inert_eviction(host.uid(), eviction)
            };
            host.liveness != Liveness::Lost && host.evictions.iter().any(is_of_orphan)
        };
        if listing.any(|host| host.has_running_orphan(vm.uid()) || removes_orphan(host)) {
            return true;
        }
        let silent = self.hosts_awaiting_report.iter().filter_map(|host| self.hosts.get(host)).map(AsRef::as_ref);
        let had_the_vm = |host: &Host| host.awaiting_report_since.is_some_and(|until| vm.meta.created_at <= until);
        !self.is_reported_running(vm) && silent.filter(is_possible_target).any(had_the_vm)
    }

    /// Whether a VM runs as an orphan on this host with the disks that the state knows, and not on its assigned host.
    /// Local disks are new files there, which the leader must find first.
    pub fn has_migrated_since_backup(&self, vm: VmUid, host: HostUid) -> bool {
        let Some(vm) = self.vms.get(&vm).filter(|vm| !vm.meta.is_deleting()) else { return false };
        let Some(assigned) = vm.assignment.as_ref().map(|assignment| assignment.host) else { return false };
        let is_down = vm.observed.as_ref().is_some_and(|observed| !observed.state.is_active());
        self.has_migrations()
            && assigned != host
            && is_down
            && !self.hosts_awaiting_report.contains(&assigned)
            && self.hosts.get(&host).is_some_and(|host| host.has_running_orphan(vm.uid()))
            && self.may_have_migrated_since_backup(vm)
            && self.disk_files_of(vm).all(|(_, file)| file.host.is_none())
            && self.job_of_volume(self.boot_disk(vm).uid()).is_none()
            && self.active_migration(vm.uid()).is_none()
    }

    /// Whether its host has reported since the restore that the guest runs there. A run that has ended proves nothing: a
    /// host that has not finished removing a VM that left it still remembers one.
    pub fn is_reported_running(&self, vm: &Vm) -> bool {
        // While libvirt does not answer, a host of release 0.3 repeats that a guest runs which it has sent away since.
        let runs = |observed: &Observed| {
            observed.state == DomainState::Running && !observed.has_trouble(Observed::UNDECIDED_REASON)
        };
        self.is_known_to_its_host(vm) && vm.observed.as_ref().is_some_and(runs)
    }

    /// Whether its host has reported a run of the VM since the restore. A host forgets the runs of a VM that has left it.
    pub fn is_known_to_its_host(&self, vm: &Vm) -> bool {
        let has_reported = vm.assignment.as_ref().is_some_and(|at| !self.hosts_awaiting_report.contains(&at.host));
        let never_started = DomainState::Stopped(StopReason::NeverStarted);
        has_reported && vm.observed.as_ref().is_some_and(|observed| observed.state != never_started)
    }
}
