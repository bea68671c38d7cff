//! Executes the steps of a host. Each takes time and may fail, and the invariants are checked before it changes anything.

use berth_host::agent::{Input, StepResult};
use berth_host::backend::BackendError;
use berth_host::clock::BootTime;
use berth_host::device::Device;
use berth_host::journal::RunState;
use berth_host::migration::MigrationAction;
use berth_host::step::{self, DomainSpec, Step};
use berth_model::network::{HostNic, NicAddress};
use berth_model::vm::{DomainState, StopReason};
use berth_model::{NetworkUid, VmUid};
use berth_simhost::{Obstacle, SimMachine};

use super::{HostEvent, MAX_CONCURRENT_STEPS, PendingStep};
use crate::tally::{self, EventGroup};
use crate::world::ledger::read_ledger;
use crate::world::{Event, World};

impl World {
    pub(super) fn start_or_queue_step(&mut self, number: usize, step: Step, start_deadline: Option<BootTime>) {
        self.check_start_lease(number, &step, start_deadline);
        let lease_sent_at = self.latest_start_lease(number).map_or(0, |(_, lease_sent_at)| lease_sent_at);
        let task = PendingStep { step, start_deadline, lease_sent_at };
        let host = &mut self.hosts[number];
        // A paused guest waits for the step of a migration, so that skips the queue.
        let has_slot = host.running_steps.len() < MAX_CONCURRENT_STEPS || matches!(task.step, Step::Migration { .. });
        if has_slot && !host.running_steps.contains_key(&task.step.vm()) {
            self.start_step(number, task);
        } else {
            host.waiting_steps.push_back(task);
        }
    }

    /// Checks a step against the start leases that were sent to the host (invariant: No start without a lease).
    fn check_start_lease(&mut self, number: usize, step: &Step, start_deadline: Option<BootTime>) {
        if !matches!(step, Step::Prepare(_) | Step::Start(_)) && !is_finish(step) {
            return;
        }
        let lease_end = self.latest_start_lease(number).map_or(0, |(until, _)| until);
        let latest =
            start_deadline.map_or(u64::MAX, |start_deadline| self.hosts[number].booted_at + start_deadline.as_millis());
        if self.now >= lease_end || latest > lease_end {
            let name = step.name();
            self.checker.record_violation(
                "no start without a lease",
                format_args!(
                    "host {number} allows itself to {name} {} until {latest}, but its lease ends at {lease_end}",
                    step.vm()
                ),
            );
        }
    }

    fn start_step(&mut self, number: usize, task: PendingStep) {
        let (step, vm, now) = (&task.step, task.step.vm(), self.clocks(number).boot);
        let daemon_start = self.hosts[number].daemon_start_count;
        if step::has_lease_expired(task.start_deadline, now) {
            self.checker.count_event(EventGroup::Other, "step expired");
            return self.feed_agent_if_current(number, daemon_start, Input::Executed(vm, StepResult::Expired));
        }
        self.steps += 1;
        self.checker.count_event(EventGroup::Step, tally::step_name(step));
        self.checker.record_event(format_args!("host {number} starts step {} of {vm}", step.name()));
        let mut pause = match step {
            Step::Prepare(_) => self.rng.within(5..200),
            Step::Start(_) => self.rng.within(50..1500),
            Step::Shutdown(_)
            | Step::ForceOff(_)
            | Step::Repin { .. }
            | Step::ReadBack(_)
            | Step::Plug { .. }
            | Step::Unplug { .. }
            | Step::Adjust { .. }
            | Step::ChangeCd { .. }
            | Step::Tune { .. }
            | Step::Grow { .. }
            | Step::Pause(_)
            | Step::Resume { .. }
            | Step::Reset { .. }
            | Step::Remove { .. }
            | Step::Migration { .. } => self.rng.within(5..300),
        };
        if self.hosts[number].slow_disk_faults > 0 {
            pause *= 8;
        }
        self.hosts[number].running_steps.insert(vm, task);
        self.schedule_after(pause, Event::Host { host: number, daemon_start, event: HostEvent::StepEnds(vm) });
    }

    pub(super) fn step_ends(&mut self, number: usize, vm: VmUid) {
        let daemon_start = self.hosts[number].daemon_start_count;
        let Some(task) = self.hosts[number].running_steps.remove(&vm) else { return };
        let fails = self.hosts[number].failing_step_faults > 0 && self.rng.chance(40);
        let outcome = if fails { self.fail_step(number, &task) } else { self.execute_step(number, &task) };
        if is_finish(&task.step) {
            // The daemon drops the streams of a migration even if it cannot finish it.
            self.hosts[number].migrations.forget_arrival(vm);
        }
        self.feed_agent_if_current(number, daemon_start, Input::Executed(vm, outcome));
        while self.hosts[number].running_steps.len() < MAX_CONCURRENT_STEPS {
            let host = &mut self.hosts[number];
            let next = host.waiting_steps.iter().position(|task| !host.running_steps.contains_key(&task.step.vm()));
            let Some(task) = next.and_then(|at| host.waiting_steps.remove(at)) else { return };
            self.start_step(number, task);
        }
    }

    fn fail_step(&mut self, number: usize, task: &PendingStep) -> StepResult {
        let message = "injected by the simulation".to_owned();
        let operation = format!("the step {}", task.step.name());
        if self.rng.chance(50) {
            self.checker.count_event(EventGroup::Other, "step failed");
            return StepResult::Failed(BackendError::Failed { reason: "StartFailed", operation, message });
        }
        if self.rng.chance(50) {
            self.execute_step_without_result(number, task);
        }
        self.checker.count_event(EventGroup::Other, "step without result");
        StepResult::Failed(BackendError::Unreachable { target: operation, message })
    }

    /// Executes a step whose result the daemon does not receive.
    pub(super) fn execute_step_without_result(&mut self, number: usize, task: &PendingStep) {
        let _ = self.execute_step(number, task);
        if let Step::Start(spec) = &task.step {
            self.hosts[number].machine.mark_unverified(spec.metadata.vm);
        }
    }

    fn execute_step(&mut self, number: usize, task: &PendingStep) -> StepResult {
        let step = &task.step;
        if let Step::Migration { migration, action, .. } = step {
            let result = self.execute_migration_step(number, step, *migration, action);
            return result.map_or_else(StepResult::Failed, |()| StepResult::Done);
        }
        let (vm, wall, uid) = (step.vm(), self.wall_clock_time(), self.hosts[number].uid);
        let machine = &self.hosts[number].machine;
        if machine.is_reachable() {
            let restarts = machine.domains().get(&vm).map(|domain| domain.spec.metadata.restart_count);
            match (step, restarts) {
                (Step::Start(spec), _) => {
                    self.check_vm_start(number, spec, task.lease_sent_at);
                    self.check_nic_addresses(vm, &spec.devices);
                }
                (Step::Shutdown(_) | Step::ForceOff(_), _) if self.site.leaving_hosts.contains(&number) => {}
                // The domain of a guest whose kernel panicked may always be forced off.
                (Step::ForceOff(_), _)
                    if machine.domains().get(&vm).is_some_and(|domain| domain.state == DomainState::Panicked) => {}
                (Step::Shutdown(_) | Step::ForceOff(_), Some(restarts)) if machine.is_active(vm) => {
                    self.checker.check_stop(uid, vm, restarts, false);
                }
                (Step::Remove { .. }, restarts) => {
                    if machine.is_active(vm) {
                        self.checker
                            .record_violation("unknown is not absent", format_args!("{vm} is removed while it runs"));
                    }
                    if restarts.is_some() || machine.has_disk(vm) {
                        self.checker.check_stop(uid, vm, restarts.unwrap_or(0), true);
                    }
                }
                (Step::Pause(_), _) if machine.is_active(vm) => self.check_pause(number, vm),
                (Step::Plug { device, .. }, _) => {
                    self.check_volume_attachment(number, vm, device);
                    self.check_nic_addresses(vm, std::slice::from_ref(device));
                }
                (
                    Step::Prepare(_)
                    | Step::Shutdown(_)
                    | Step::ForceOff(_)
                    | Step::Repin { .. }
                    | Step::ReadBack(_)
                    | Step::Unplug { .. }
                    | Step::Adjust { .. }
                    | Step::ChangeCd { .. }
                    | Step::Tune { .. }
                    | Step::Grow { .. }
                    | Step::Pause(_)
                    | Step::Resume { .. }
                    | Step::Reset { .. }
                    | Step::Migration { .. },
                    _,
                ) => {}
            }
        }
        if matches!(step, Step::ForceOff(_)) && self.is_qemu_hung(number, vm) {
            let (operation, message) = ("forcing off".into(), "one of its disks does not answer".into());
            return StepResult::Failed(BackendError::Failed { reason: "ForceOffFailed", operation, message });
        }
        let result = self.change_domain(number, vm, |machine| machine.execute(step, Some(wall)));
        if let (Step::Start(spec), true) = (step, result.is_ok()) {
            self.checker.check_start(number, vm, spec.metadata.stamp, spec.metadata.restart_count);
        }
        if result.is_ok() && self.settings.has_files() {
            self.apply_step_to_files(number, step);
        }
        if result.is_ok() && matches!(step, Step::Shutdown(_)) {
            self.request_guest_shutdown(number, vm);
        }
        if result.is_ok() && matches!(step, Step::Unplug { .. }) && self.hosts[number].ignored_shutdown_faults == 0 {
            let pause = self.rng.within(20..4000);
            self.schedule_after(pause, Event::GuestDetaches { host: number, vm });
        }
        match result {
            Ok(()) => StepResult::Done,
            Err(error) => StepResult::Failed(error),
        }
    }

    /// A guest receives a shutdown request. It shuts down after a while, unless a fault makes it ignore the request.
    fn request_guest_shutdown(&mut self, number: usize, vm: VmUid) {
        let host = &mut self.hosts[number];
        if !host.machine.is_active(vm) || host.ignored_shutdown_faults > 0 || !host.shutting_down.insert(vm) {
            return;
        }
        let run = host.start_counts.get(&vm).copied().unwrap_or(0);
        let pause = self.rng.within(200..6000);
        self.schedule_after(pause, Event::GuestShutsDown { host: number, vm, run });
    }

    pub(in crate::world) fn guest_detaches(&mut self, number: usize, vm: VmUid) {
        // libvirt removes no device while it sends a guest, and goes on copying a disk that the guest has released.
        if self.hosts[number].migrations.is_sending(vm) {
            return self.schedule_after(1000, Event::GuestDetaches { host: number, vm });
        }
        let has_detached = self.hosts[number].machine.finish_detach(vm);
        self.close_released_disks(number, vm);
        if has_detached {
            self.send_domain_event(number);
        }
    }

    /// libvirt tells the daemon that a domain has changed, unless a fault prevents it.
    pub(in crate::world) fn send_domain_event(&mut self, number: usize) {
        let host = &self.hosts[number];
        if host.lost_event_faults == 0 && host.machine.is_reachable() {
            let pause = self.rng.within(1..40);
            self.schedule_on_host(number, pause, HostEvent::DomainEvent);
        }
    }

    /// Checks that a volume is attached only to its one writer, against the committed state and the VMs that run on the machine.
    fn check_volume_attachment(&mut self, number: usize, vm: VmUid, device: &Device) {
        let existing = self.hosts[number].machine.volume_conflict(vm, std::slice::from_ref(device));
        if let Some(Obstacle::VolumeInUse { volume, used_by }) = existing
            && !self.is_unknown_guest(number, used_by)
        {
            self.checker.record_violation(
                "one writer per volume",
                format_args!("{volume} is attached to {vm} on host {number}, where {used_by} uses it"),
            );
        }
    }

    /// Checks that no other running guest has the addresses of a VM's new NICs. After a restore, the older state may assign
    /// addresses again that were assigned after the backup.
    pub(in crate::world) fn check_nic_addresses(&mut self, vm: VmUid, devices: &[Device]) {
        if !self.settings.is_thorough || self.restored_at > 0 {
            return;
        }
        let new = |device: &Device| match device {
            Device::Disk(_) => None,
            Device::Nic(_, nic, _) => Some((nic.network, nic.address)),
        };
        let running =
            self.hosts.iter().flat_map(|host| host.machine.domains().iter().map(move |existing| (host, existing)));
        // The paused copy of a migration sends nothing. It is checked when it continues.
        let others = running.filter(|(host, (other, _))| {
            **other != vm && host.machine.is_active(**other) && !host.migrations.copies.contains(other)
        });
        let existing: Vec<_> =
            others.flat_map(|(_, (other, domain))| domain.spec.nics().map(move |(_, nic)| (*other, nic))).collect();
        let is_same = |(network, address): (NetworkUid, NicAddress), nic: &HostNic| {
            nic.network == network && (nic.address.v4 == address.v4 || nic.address.mac == address.mac)
        };
        let conflict =
            devices.iter().filter_map(new).find_map(|new| existing.iter().find(|(_, nic)| is_same(new, nic)));
        if let Some((other, nic)) = conflict {
            let (other, address) = (*other, nic.address);
            self.checker.record_violation(
                "NIC addresses are unique",
                format_args!("{vm} gets {address:?}, which {other} already has"),
            );
        }
    }

    pub(in crate::world) fn guest_shuts_down(&mut self, number: usize, vm: VmUid, run: u64) {
        let wall = self.wall_clock_time();
        let host = &mut self.hosts[number];
        let is_running = host.machine.domains().get(&vm).is_some_and(|domain| domain.state == DomainState::Running);
        if host.shutting_down.remove(&vm) && is_running && host.start_counts.get(&vm).copied().unwrap_or(0) == run {
            self.change_domain(number, vm, |machine| machine.guest_ends(vm, StopReason::GuestShutdown, Some(wall)));
        }
    }

    /// Changes one domain and records whether its guest started or stopped.
    pub(in crate::world) fn change_domain<T>(
        &mut self,
        number: usize,
        vm: VmUid,
        change: impl FnOnce(&mut SimMachine) -> T,
    ) -> T {
        let host = &mut self.hosts[number];
        let was_active = host.machine.is_active(vm);
        let result = change(&mut host.machine);
        let is_active = host.machine.is_active(vm);
        if is_active && !was_active {
            *host.start_counts.entry(vm).or_default() += 1;
        } else if was_active && !is_active {
            host.shutting_down.remove(&vm);
        }
        self.track_guest(number, vm);
        if was_active != is_active {
            self.close_released_disks(number, vm);
            self.send_domain_event(number);
        }
        result
    }

    /// Finds out whether a host has got or lost the guest of a VM, and checks that (invariant: One host per VM).
    pub(in crate::world) fn track_guest(&mut self, number: usize, vm: VmUid) {
        let host = &mut self.hosts[number];
        let state = host.machine.domains().get(&vm).map(|domain| domain.state).filter(|state| state.is_active());
        if matches!(state, None | Some(DomainState::Running)) {
            host.migrations.copies.remove(&vm);
        }
        let is_copy = host.migrations.copies.contains(&vm);
        let was_outdated = !is_copy && host.migrations.outdated.remove(&vm);
        if state.is_some() && !is_copy {
            if host.guests.insert(vm) {
                self.checker.guest_started(number, vm);
                self.note_guest_change(vm, true);
                self.check_guests_are_guarded(number);
            }
            if was_outdated {
                let details = format_args!("{vm} continues on host {number}, although it has run on another since");
                self.checker.record_violation("a guest that has left never runs again", details);
            }
        } else if host.guests.remove(&vm) {
            self.checker.guest_stopped(number, vm);
            self.note_guest_change(vm, false);
        }
        if is_copy { self.release_disks(number, vm) } else { self.take_back_disks(number, vm) }
    }

    /// Whether the host's ledger records that this VM runs, so that the daemon knows it after a crash.
    pub(in crate::world) fn has_recorded_run(&self, number: usize, vm: VmUid) -> bool {
        let ledger = read_ledger(&self.hosts[number].ledger);
        ledger.is_some_and(|ledger| matches!(ledger.journal(vm).run_state, RunState::Running { .. }))
    }

    /// Checks that a pause was requested.
    fn check_pause(&mut self, number: usize, vm: VmUid) {
        if !self.checker.was_paused(vm) {
            self.checker.record_violation(
                "absence is not a command",
                format_args!("{vm} is paused on host {number} without a request"),
            );
        }
    }

    /// Checks a start against the committed state, and that the machine has the resources that were assigned.
    fn check_vm_start(&mut self, number: usize, spec: &DomainSpec, lease_sent_at: u64) {
        let (vm, uid, metadata) = (spec.metadata.vm, self.hosts[number].uid, &spec.metadata);
        let state = self.latest_state();
        let incarnation = state.info.map_or_default(|info| info.incarnation);
        let existing = state.vms.get(&vm).and_then(|vm| vm.assignment.clone());
        let is_placed =
            existing.as_ref().is_some_and(|existing| existing.host == uid && existing.epoch == metadata.stamp.epoch);
        // A lease from before a restore remains valid until it expires.
        let is_from_before_restore = metadata.stamp.incarnation < incarnation && lease_sent_at <= self.restored_at;
        // A placement may end during a start. The VM then gets no other before this host has removed it.
        let is_awaited = |host: &std::sync::Arc<berth_model::host::Host>| {
            host.liveness == berth_model::host::Liveness::Alive
                && host.evictions.iter().any(|eviction| (eviction.vm, eviction.stamp) == (vm, metadata.stamp))
        };
        let is_placed = is_placed || existing.is_none() && state.hosts.get(&uid).is_some_and(is_awaited);
        if !is_from_before_restore && (!is_placed || metadata.stamp.incarnation != incarnation) {
            self.checker.record_violation(
                "one host per VM",
                format_args!(
                    "{vm} is started on host {number} with {}, but its assignment is {existing:?}",
                    metadata.stamp
                ),
            );
        }
        let Some(obstacle) = self.hosts[number].machine.obstacle(spec) else { return };
        let is_explained = match &obstacle {
            Obstacle::AlreadyRunning => false,
            // The disk was deleted by a removal whose result was lost, or together with a machine's data: it is prepared again.
            Obstacle::NoDisk | Obstacle::NoTap(_) => true,
            Obstacle::NoThread(_) | Obstacle::NoDevice(_) => self.hosts[number].has_reduced_capacity,
            Obstacle::NotEnoughPages { .. }
            | Obstacle::NotEnoughMemory { .. }
            | Obstacle::NotEnoughSharedCpu { .. } => {
                self.hosts[number].has_reduced_capacity || self.has_unknown_guests(number)
            }
            Obstacle::ThreadInUse { used_by, .. }
            | Obstacle::DeviceInUse { used_by, .. }
            | Obstacle::VolumeInUse { used_by, .. } => self.is_unknown_guest(number, *used_by),
        };
        if is_explained {
            self.checker.count_event(EventGroup::Other, "start blocked");
        } else {
            let invariant =
                if obstacle == Obstacle::AlreadyRunning { "unknown is not absent" } else { "an assigned VM can start" };
            self.checker.record_violation(invariant, format_args!("{vm} on host {number}: {obstacle}"));
        }
    }

    /// Whether a guest runs with a placement that the controllers do not know. After a restore, it may use resources that the
    /// restored state assigns to another VM.
    pub(in crate::world) fn is_unknown_guest(&self, number: usize, vm: VmUid) -> bool {
        let (state, host) = (self.latest_state(), &self.hosts[number]);
        let placed =
            state.vms.get(&vm).and_then(|vm| vm.assignment.as_ref()).filter(|existing| existing.host == host.uid);
        let runs_on = host.machine.domains().get(&vm).map(|domain| &domain.spec.resources);
        self.restored_at > 0 && placed.map(|existing| &existing.resources) != runs_on
    }

    fn has_unknown_guests(&self, number: usize) -> bool {
        let machine = &self.hosts[number].machine;
        machine.domains().keys().any(|vm| machine.is_active(*vm) && self.is_unknown_guest(number, *vm))
    }
}

fn is_finish(step: &Step) -> bool {
    matches!(step, Step::Migration { action, .. } if matches!(**action, MigrationAction::Finish { .. }))
}
