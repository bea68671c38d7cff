//! Checks whether the cluster has converged, and makes the decisions that only operators may make.

use std::collections::{BTreeMap, BTreeSet};

use berth_control::admit::{HostTarget, OrphanTarget, Target, UpdateHost};
use berth_control::status;
use berth_host::agent::Agent;
use berth_host::device::Device;
use berth_model::VolumeUid;
use berth_model::host::Liveness;
use berth_model::mobility::DrainState;
use berth_model::vm::{DeviceKey, DomainState, RunStrategy, StopReason, Vm, VmPhase};
use berth_state::Cluster;

use super::client::{Operation, StorageOperation};
use super::{MEMBER_COUNT, World};
use crate::history::Scope;

/// How long after the last fault an operator waits for a VM to get the host of its boot disk, in milliseconds.
const OPERATOR_TIMEOUT: u64 = 60_000;
/// The same for migrations in the queue and for drains.
const MOVE_TIMEOUT: u64 = 20_000;

/// Counters that must not change in a converged cluster without requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ProgressMark {
    revision: u64,
    commands: u64,
    steps: u64,
}

/// Whether the VM's run strategy allows it to stay stopped. Written independently of the code that decides this.
fn may_stay_stopped(vm: &Vm) -> bool {
    let Some(observed) = &vm.observed else { return false };
    match vm.effective_run_strategy() {
        RunStrategy::Always => false,
        RunStrategy::Halted | RunStrategy::Once => true,
        RunStrategy::RerunOnFailure => observed.state == DomainState::Stopped(StopReason::GuestShutdown),
        RunStrategy::Manual => observed.restart_count >= vm.restart_count,
    }
}

impl World {
    /// The current counters, to compare with later ones.
    pub(crate) fn progress_mark(&self) -> ProgressMark {
        ProgressMark { revision: self.latest_state().revision.0, commands: self.log.commands, steps: self.steps }
    }

    /// The first reason why the cluster has not converged, or `None` if it has.
    pub(crate) fn unconverged_reason(&self) -> Option<String> {
        self.unsettled_reason().or_else(|| self.find_open_work_of_site())
    }

    pub(super) fn unsettled_reason(&self) -> Option<String> {
        if self.clients.pending_requests > 0 {
            return Some(format!("{} requests have no answer", self.clients.pending_requests));
        }
        if self.log.leader.is_none() {
            return Some("there is no leader".into());
        }
        let committed = self.log.committed_index();
        if let Some(late) = (0..MEMBER_COUNT).find(|member| self.members[*member].applied_index != committed) {
            return Some(format!(
                "controller {late} has applied {} of {committed} entries",
                self.members[late].applied_index
            ));
        }
        let state = self.latest_state();
        for (number, host) in self.hosts.iter().enumerate().filter(|(_, host)| !host.is_duplicate) {
            if !host.agent.as_ref().is_some_and(Agent::has_session) {
                return Some(format!("host {number} has no session"));
            }
            let Some(registered) = state.hosts.get(&host.uid) else {
                return Some(format!("host {number} is not registered"));
            };
            let (orphans, evictions) = (registered.orphans.len(), registered.evictions.len());
            if registered.liveness != Liveness::Alive || orphans + evictions > 0 {
                let liveness = registered.liveness;
                return Some(format!("host {number} is {liveness} with {orphans} orphans and {evictions} evictions"));
            }
            if let Some(reason) = &registered.failover.turned_away {
                return Some(format!("host {number} is shown as turned away: {reason}"));
            }
            for (vm, domain) in host.machine.domains() {
                let assignment = state.vms.get(vm).and_then(|vm| vm.assignment.as_ref());
                if assignment.is_none_or(|assignment| {
                    assignment.host != host.uid || assignment.epoch != domain.spec.metadata.stamp.epoch
                }) {
                    let is_older = assignment.is_some_and(|assignment| assignment.host == host.uid);
                    // An adopted guest keeps the stamp with which it was started.
                    if !is_older {
                        return Some(format!(
                            "{vm} has a domain on host {number}, but its assignment is {assignment:?}"
                        ));
                    }
                }
            }
        }
        if let Some(unfinished) = self.find_unfinished_move().or_else(|| self.find_unsettled_keeper()) {
            return Some(unfinished);
        }
        if let Some(wrong) = self.find_wrong_time() {
            return Some(wrong);
        }
        // Disks fill only while their VM runs.
        let runs = |vm| state.vms[&vm].observed.as_ref().is_some_and(|seen| seen.state == DomainState::Running);
        if let Some(job) = state.running_jobs().find(|job| !job.is_stream() || job.vm.is_some_and(runs)) {
            return Some(format!("the job {} to {} is running", job.meta.uid, job.description));
        }
        if let Some(pool) =
            self.find_unsettled_pool().or_else(|| self.find_unsettled_group()).or_else(|| self.find_outdated_copy())
        {
            return Some(pool);
        }
        if let Some(object) = state.network_objects.values().find(|object| !object.is_ready()) {
            return Some(format!("policy {} is not ready: {}", object.meta.name, object.observed.message));
        }
        if let Some(mismatch) = self.find_device_mismatch() {
            return Some(mismatch);
        }
        if let Some(conflict) = self.find_pinning_conflict() {
            return Some(conflict);
        }
        state.vms.values().find_map(|vm| {
            let uid = vm.uid();
            let phase = status::derive_vm_status(state, vm);
            let run = vm.effective_run_strategy();
            let is_expected = match phase.phase {
                VmPhase::Running => run != RunStrategy::Halted && !vm.power.paused,
                VmPhase::Paused => run != RunStrategy::Halted && vm.power.paused,
                VmPhase::Pending => vm.assignment.is_none() && matches!(run, RunStrategy::Halted | RunStrategy::Manual),
                VmPhase::Stopped => may_stay_stopped(vm),
                VmPhase::Assigned
                | VmPhase::Starting
                | VmPhase::Stopping
                | VmPhase::Failing
                | VmPhase::Deleting
                | VmPhase::Unknown => false,
            };
            if !is_expected {
                let (shown_phase, reason) = (phase.phase, phase.message);
                return Some(format!("{uid} is {shown_phase} with strategy {run} ({:?}): {reason}", vm.power));
            }
            let assignment = vm.assignment.as_ref()?;
            let host = self.hosts.iter().find(|host| host.uid == assignment.host)?;
            let domain = host.machine.domains().get(&uid).map(|domain| domain.state);
            let matches_domain = match phase.phase {
                VmPhase::Running => domain == Some(DomainState::Running),
                VmPhase::Paused => domain != Some(DomainState::Running) && domain != Some(DomainState::Panicked),
                _ => !host.machine.is_active(uid),
            };
            (!matches_domain).then(|| format!("{uid} has the status {}, but its domain is {domain:?}", phase.phase))
        })
    }

    /// Checks what is too costly to check every second, in a cluster that has been stable for long.
    pub(crate) fn check_disks_and_directories(&mut self) {
        self.check_all_data();
        self.check_pools_are_complete();
        if let Some(leftover) = self.find_leftover_file() {
            self.checker.record_violation("the cluster converges", format_args!("{leftover}"));
        }
        if self.settings.has_directories()
            && let Some(difference) = self.find_wrong_directory()
        {
            self.checker.record_violation("hosts have the directories of the leader", format_args!("{difference}"));
        }
    }

    /// Finds a running guest with the wrong volumes or NICs or with too few CPUs, a host with the wrong tap devices, or the
    /// file of a deleted volume.
    fn find_device_mismatch(&self) -> Option<String> {
        let state = self.latest_state();
        self.hosts.iter().filter(|host| !host.is_duplicate).find_map(|host| {
            let running = host.machine.domains().iter().filter(|(_, domain)| domain.state == DomainState::Running);
            let wrong =
                running.filter_map(|(vm, domain)| Some((state.vms.get(vm)?, domain))).find_map(|(vm, domain)| {
                    let disks = vm.spec.disks.iter().map(|disk| DeviceKey::Disk(disk.volume));
                    let nics = vm.nics.iter().map(|nic| DeviceKey::Nic(nic.address.mac));
                    let expected: BTreeSet<_> = disks.chain(nics).collect();
                    let has: BTreeSet<_> = domain.spec.devices.iter().map(Device::key).collect();
                    let is_grown = domain.spec.cpus >= vm.spec.cpus && domain.spec.memory >= vm.spec.memory;
                    let is_expected = expected == has && vm.detaching.is_empty() && is_grown;
                    (!is_expected).then(|| {
                        format!(
                            "{} has {has:?} and {} CPUs; expected {expected:?} and {}",
                            vm.uid(),
                            domain.spec.cpus,
                            vm.spec.cpus
                        )
                    })
                });
            let expected = state.vms_on(host.uid).flat_map(|vm| vm.nics.iter().map(|nic| (vm.uid(), nic.index)));
            // A paused guest releases a NIC only after it is resumed.
            let assignment = host.machine.domains().iter().filter(|(_, domain)| domain.state == DomainState::Paused);
            let kept = assignment.flat_map(|(vm, domain)| {
                domain.spec.devices.iter().filter_map(|device| match device {
                    Device::Nic(_, nic, _) => Some((*vm, nic.index)),
                    Device::Disk(_) => None,
                })
            });
            let (expected, taps): (BTreeSet<_>, _) = (expected.chain(kept).collect(), host.machine.taps());
            let wrong_taps =
                (expected != *taps).then(|| format!("host {} has the taps {taps:?}; expected {expected:?}", host.name));
            // After a restore, volumes that were created after the backup are unknown, so their files may remain.
            // The machine knows nothing of tasks, so with jobs, `find_leftover_file` checks this instead.
            let left = host.machine.volumes().iter().find(|volume| !state.volumes.contains_key(*volume));
            wrong.or(wrong_taps).or_else(|| {
                let left = left.filter(|_| self.restored_at == 0 && self.settings.scope == Scope::Vms)?;
                Some(format!("the file of the deleted volume {left} is still on host {}", host.name))
            })
        })
    }

    /// Finds a shared-CPU VM that may run on a thread that is reserved for another VM.
    fn find_pinning_conflict(&self) -> Option<String> {
        self.hosts.iter().filter(|host| !host.is_duplicate).find_map(|host| {
            let running = host.machine.domains().iter().filter(|(vm, _)| host.machine.is_active(**vm));
            let exclusive: BTreeMap<_, _> = running
                .clone()
                .flat_map(|(vm, domain)| domain.spec.resources.exclusive_threads().map(move |thread| (thread, *vm)))
                .collect();
            running.filter_map(|(vm, domain)| Some((vm, domain.spec.affinity.vcpus.as_ref()?))).find_map(
                |(vm, vcpus)| {
                    let shared = vcpus.iter().find_map(|thread| exclusive.get(&thread))?;
                    Some(format!("{vm} may run on the threads {vcpus}, of which some are reserved for {shared}"))
                },
            )
        })
    }

    /// A guest keeps the threads and pages that it got after the backup, while the restored state may give them to another VM.
    fn restart_guests_in_the_way(&mut self, state: &Cluster) {
        for number in 0..self.hosts.len() {
            let host = self.hosts[number].uid;
            if !state.vms_on(host).any(|vm| status::derive_vm_status(state, vm).phase == VmPhase::Failing) {
                continue;
            }
            for vm in state.vms_on(host) {
                if self.hosts[number].machine.is_active(vm.uid()) && self.is_unknown_guest(number, vm.uid()) {
                    let target = Target { name: vm.meta.name.to_string(), ..Target::default() };
                    self.submit(Operation::Restart(target, true));
                }
            }
        }
    }

    /// A guest that has started on an outdated disk after a restore fills no other. Simulated hosts lack the markers of moved disks,
    /// which keep most such guests from starting.
    fn restart_guests_on_outdated_disks(&mut self, state: &Cluster) {
        for stream in state.running_jobs().filter(|job| job.is_stream()) {
            let Some(vm) = stream.vm.and_then(|vm| state.vms.get(&vm)) else { continue };
            let boot_disk = state.boot_disk(vm);
            let open = self.open_file_of(vm.uid(), boot_disk.uid());
            if open.zip(state.volume_file(&boot_disk)).is_some_and(|(open, file)| open != file.id) {
                self.submit(Operation::Restart(Target { name: vm.meta.name.to_string(), ..Target::default() }, true));
            }
        }
    }

    /// A paused guest releases no disk. The operator learns that this matters from a waiting merge, or from the VM that has got
    /// the disk after a restore.
    fn resume_guests_that_hold_disks(&mut self, state: &Cluster) {
        let obstacles: Vec<_> = state.trees_to_merge().filter_map(|tree| state.merge_obstacle(tree)).collect();
        let messages: Vec<_> = state.vms.values().map(|vm| status::derive_vm_status(state, vm).message).collect();
        for vm in state.vms.values().filter(|vm| vm.power.paused) {
            let holds_up_merge = obstacles.contains(&format!("VM {} has not released the volume yet", vm.meta.name));
            let mentions = [
                format!("is still attached to VM {} on this host", vm.uid()),
                format!("is still in use by VM {},", vm.meta.name),
            ];
            let is_awaited = |message: &String| mentions.iter().any(|mention| message.contains(mention));
            if holds_up_merge || messages.iter().chain(&obstacles).any(is_awaited) {
                self.submit(Operation::Resume(Target { name: vm.meta.name.to_string(), ..Target::default() }));
            }
        }
    }

    /// A VM whose disks are still to be filled is deleted with that job, once it is stopped.
    fn give_up_vm(&mut self, state: &Cluster, vm: &Vm) {
        let target = Target { name: vm.meta.name.to_string(), ..Target::default() };
        if let Some(stream) = state.job_of_volume(VolumeUid(vm.meta.uid)).filter(|job| job.is_stream()) {
            self.submit(Operation::Stop(target, true));
            self.submit(Operation::Storage(StorageOperation::CancelJob(stream.meta.uid)));
        } else {
            self.submit(Operation::DeleteVm(target));
        }
    }

    /// Does what only operators may decide: adopts or removes orphans, uncordons hosts, and cancels what waits too long.
    pub(crate) fn act_as_operator(&mut self, faults_ended_at: u64) {
        let state = self.latest_state().clone();
        // The VM was paused when it was adopted; the cluster does not resume it by itself.
        let is_paused_without_request = |vm: &&std::sync::Arc<Vm>| {
            !vm.power.paused
                && self.checker.was_paused(vm.uid())
                && !self.has_undecided_migration(vm)
                && vm.observed.as_ref().is_some_and(|observed| observed.state == DomainState::Paused)
        };
        for vm in state.vms.values().filter(is_paused_without_request).collect::<Vec<_>>() {
            self.submit(Operation::Resume(Target { name: vm.meta.name.to_string(), ..Target::default() }));
        }
        // An unplaced VM may wait for the host of its volumes, which may be full or have another identity now.
        for vm in state.vms.values().filter(|vm| vm.assignment.is_none()) {
            // While disks are to be filled, each detach is refused, and would count as a change of the cluster.
            let is_unfilled = state.running_jobs().any(|job| job.is_stream() && job.vm == Some(vm.uid()));
            for disk in vm.spec.disks.iter().filter(|_| !is_unfilled) {
                let target = Target { name: vm.meta.name.to_string(), ..Target::default() };
                self.submit(Operation::DetachDisk(target, disk.name.to_string()));
            }
            // A boot disk cannot be detached, so the operator gives up a VM that has long waited for the host of its disk.
            let is_bound = state
                .volumes
                .get(&VolumeUid(vm.meta.uid))
                .is_some_and(|boot_disk| boot_disk.host.or(boot_disk.storage.next_host).is_some());
            if is_bound && vm.unplaced.is_some() && self.now > faults_ended_at + OPERATOR_TIMEOUT {
                self.give_up_vm(&state, vm);
            }
        }
        if self.now > faults_ended_at + OPERATOR_TIMEOUT {
            self.restart_guests_in_the_way(&state);
            self.resume_guests_that_hold_disks(&state);
            if self.restored_at > 0 {
                self.restart_guests_on_outdated_disks(&state);
            }
        }
        if self.now > faults_ended_at + MOVE_TIMEOUT {
            self.give_up_waiting_moves(&state);
        }
        for host in state.hosts.values() {
            let is_draining = state.drain_of(host.uid()).is_some_and(|drain| drain.state == DrainState::Running);
            if !is_draining && !self.site_keeps_cordon(host) && (host.spec.cordoned || !host.spec.taints.is_empty()) {
                let target = HostTarget { name: host.meta.name.to_string(), ..HostTarget::default() };
                let remove_taints = host.spec.taints.iter().map(|taint| (taint.key.clone(), None)).collect();
                let open = UpdateHost { cordoned: Some(false), remove_taints, ..UpdateHost::default() };
                self.submit(Operation::UpdateHost(target, Box::new(open)));
            }
            for orphan in &host.orphans {
                let registered = state.vms.get(&orphan.vm);
                let assigned_host = registered.and_then(|vm| vm.assignment.as_ref()).map(|assignment| assignment.host);
                if assigned_host == Some(host.uid()) {
                    continue;
                }
                let taken = state.volume_taken_by_orphan(host.uid(), orphan);
                let held = taken.and_then(|volume| Some((volume, volume.holder?)));
                if let Some((volume, holder)) = state.volume_contested_by_orphan(host, orphan.vm).or(held) {
                    let target = Target { name: state.vms[&holder].meta.name.to_string(), ..Target::default() };
                    self.submit(Operation::DetachDisk(target, volume.meta.name.to_string()));
                }
                let (name, vm) = (host.meta.name.to_string(), orphan.vm.to_string());
                let target = OrphanTarget { host: name, vm_uid: vm, ..OrphanTarget::default() };
                let operation = match (registered, self.rng.within(0..10)) {
                    _ if assigned_host.is_some() => Operation::RemoveOrphan(target),
                    (None, 0..5) | (Some(_), 0..8) => Operation::AdoptOrphan(target),
                    (None, _) => Operation::RemoveOrphan(target),
                    (Some(registered), _) => {
                        self.give_up_vm(&state, registered);
                        continue;
                    }
                };
                self.submit(operation);
            }
        }
    }

    fn find_outdated_copy(&self) -> Option<String> {
        let state = self.latest_state();
        let copy = state.pools().filter(|pool| !pool.is_withheld()).find_map(|pool| pool.backups.copy.as_ref())?;
        (copy.complete_at.is_none() || !copy.failure.is_empty())
            .then(|| format!("a pool does not follow its source: {copy:?}"))
    }
}
