//! Computes the status that users read, as one pure function of the replicated state, so that all APIs and members
//! show the same at the same revision (invariant: Same status everywhere).

use berth_model::host::{Host, Liveness};
use berth_model::mobility::{Migration, MigrationState};
use berth_model::storage::{CopyMethod, JobAction, PoolKind, Provenance};
use berth_model::vm::{
    Accelerator, AddressSource, Assignment, DetachingDevice, DeviceKey, DomainState, GuestAddress, Hold,
    NotStartedReason, Observed, RunEnd, RunHistory, RunStrategy, SeenAddress, StopReason, Vm, VmPhase, VmStatus,
    should_start,
};
use berth_model::volume::Volume;
use berth_model::{Condition, ConditionStatus, HostUid, Timestamp};
use berth_state::Cluster;

use crate::failover::protection;

pub fn derive_vm_status(view: &Cluster, vm: &Vm) -> VmStatus {
    let host = vm.assignment.as_ref().and_then(|assignment| view.hosts.get(&assignment.host));
    let explained = with_contested_volume(view, vm);
    let mut status = vm_status_on(explained.as_ref().unwrap_or(vm), host.map(AsRef::as_ref));
    if let Some(entry) = view.awaited_cold_move(vm).filter(|_| status.phase == VmPhase::Stopped) {
        let wait = if entry.waits_for.is_empty() { String::new() } else { format!("; {}", entry.waits_for) };
        (status.phase, status.message) =
            (VmPhase::Starting, format!("its host is drained, so it moves to another one first{wait}"));
    }
    let is_held = view.awaited_cold_move(vm).is_some() && berth_state::apply::is_confirmed_down(vm);
    if let Some(host) = host.filter(|host| is_held && host.liveness != Liveness::Alive) {
        status.message = format!("it is stopped, and starts when its drained host {} is on again", host.meta.name);
    }
    status.conditions.extend(view.active_migration(vm.uid()).map(|migration| migrating_condition(view, migration)));
    status.conditions.extend(must_leave_condition(view, vm));
    status.conditions.extend(host.and_then(|host| isolated_condition(vm, host)));
    status.conditions.extend(protection::condition(view, vm));
    status.conditions.sort_by(|a, b| a.kind.cmp(&b.kind));
    status
}

/// The VM with the cause of its wait, if that is a volume. Its host knows only that the leader holds it back.
fn with_contested_volume(view: &Cluster, vm: &Vm) -> Option<Vm> {
    let observed = vm.observed.as_ref().filter(|observed| observed.has_trouble("AwaitsPermission"))?;
    let (volume, user) = view.contested_volume(vm)?;
    let cause = user.describe();
    let trouble =
        Some(("AwaitsPermission".into(), format!("it waits for volume {}, which {cause}", view.volume_label(volume))));
    Some(Vm { observed: Some(Observed { trouble, ..observed.clone() }), ..vm.clone() })
}

/// The status of a VM that is placed on this host, or on none, without the conditions `Isolated`, `Migrating`,
/// `MustLeaveHost` and `Protected`.
pub fn vm_status_on(vm: &Vm, host: Option<&Host>) -> VmStatus {
    let (phase, message) = phase_and_message(vm, host);
    let mut conditions = vec![placed_condition(vm), ready_condition(vm, phase, &message)];
    conditions.extend(accelerated_condition(vm, host));
    conditions.extend(degraded_condition(vm));
    conditions.extend(old_qemu_condition(vm));
    conditions.extend(last_run_condition(vm));
    conditions.sort_by(|a, b| a.kind.cmp(&b.kind));
    VmStatus {
        phase,
        message,
        host: host.map(|host| (host.uid(), host.meta.name.clone())),
        addresses: guest_addresses(vm),
        conditions,
    }
}

/// The assigned addresses of each NIC, in the order of the NICs, followed by others that the guest was seen to use.
pub(crate) fn guest_addresses(vm: &Vm) -> Vec<GuestAddress> {
    let observed = vm.observed.as_ref().map_or(&[][..], |observed| &observed.addresses);
    let mut addresses: Vec<GuestAddress> = Vec::with_capacity(2 * vm.nics.len());
    for (spec, nic) in vm.spec.nics.iter().zip(&vm.nics) {
        for address in nic.address.assigned() {
            let (mac, network) = (nic.address.mac, Some(spec.network.clone()));
            addresses.push(GuestAddress { address, mac, network, sources: vec![AddressSource::Assigned] });
        }
    }
    for SeenAddress { mac, address, source } in observed {
        match addresses.iter_mut().find(|addresses| addresses.mac == *mac && addresses.address == *address) {
            Some(addresses) if addresses.sources.contains(source) => {}
            Some(addresses) => addresses.sources.push(*source),
            None => {
                let network = addresses
                    .iter()
                    .find(|addresses| addresses.mac == *mac)
                    .and_then(|addresses| addresses.network.clone());
                addresses.push(GuestAddress { address: *address, mac: *mac, network, sources: vec![*source] });
            }
        }
    }
    addresses
}

/// The phase of a VM.
pub fn phase_of(view: &Cluster, vm: &Vm) -> VmPhase {
    let host = vm.assignment.as_ref().and_then(|assignment| view.hosts.get(&assignment.host));
    phase_and_message(vm, host.map(AsRef::as_ref)).0
}

/// Like [`phase_of`], but by the last report if the host is alive and only cannot see its VMs.
pub(crate) fn last_known_phase(view: &Cluster, vm: &Vm) -> VmPhase {
    let host = vm.assignment.as_ref().and_then(|assignment| view.hosts.get(&assignment.host));
    phase_and_message(vm, host.map(AsRef::as_ref).filter(|host| host.liveness != Liveness::Alive)).0
}

fn phase_and_message(vm: &Vm, host: Option<&Host>) -> (VmPhase, String) {
    let observed = vm.observed.as_ref();
    let silent = host.filter(|host| host.liveness != Liveness::Alive);
    if vm.meta.is_deleting() {
        let message = silent.map_or_else(String::new, |host| {
            format!("host {} is {}; the VM is removed when the host is alive again", host.meta.name, host.liveness)
        });
        return (VmPhase::Deleting, message);
    }
    let Some(assignment) = &vm.assignment else {
        return (VmPhase::Pending, pending_message(vm));
    };
    if let Some(host) = silent {
        let or_fenced = if vm.spec.mobility.protection.is_on() { "the host is fenced or " } else { "" };
        let message = format!(
            "host {} has been {} since {}; the VM may still run, so it is not started elsewhere until {or_fenced}an \
             operator confirms that the host is dead; changes take effect when the host is alive again",
            host.meta.name, host.liveness, host.liveness_since
        );
        return (VmPhase::Unknown, message);
    }
    if let Some((host, failure)) = host.and_then(|host| Some((&host.meta.name, host.scan_failure()?))) {
        let message = format!("host {host} cannot see its VMs, and starts and stops none until it can: {failure}");
        return (VmPhase::Unknown, with_error_code("Unreachable", &message));
    }
    let Some(observed) = observed.filter(|observed_addresses| observed_addresses.epoch == assignment.epoch) else {
        return (VmPhase::Assigned, String::new());
    };
    let problem = observed.trouble.as_ref().map_or_else(String::new, |(reason, text)| with_error_code(reason, text));
    let is_halted = vm.effective_run_strategy() == RunStrategy::Halted;
    if let Some((phase, message)) = held_phase_and_message(vm, observed).filter(|_| !is_halted) {
        return (phase, message.into());
    }
    match observed.state {
        DomainState::Running if !is_halted && observed.has_trouble(Observed::HUNG_REASON) => {
            (VmPhase::Unknown, problem)
        }
        DomainState::Running if is_halted => (VmPhase::Stopping, problem),
        DomainState::Running if observed.restart_count < vm.restart_count => {
            (VmPhase::Stopping, "a restart was requested".into())
        }
        DomainState::Running => (VmPhase::Running, problem),
        DomainState::Stopping => (VmPhase::Stopping, problem),
        DomainState::Starting => (VmPhase::Starting, problem),
        DomainState::Paused if !vm.power.paused && problem.is_empty() => {
            let cause = "the VM is paused; unless this was requested, QEMU paused it after a disk error, such as a full \
                       disk: remove the cause, then run 'berth vm resume'";
            (VmPhase::Paused, cause.into())
        }
        DomainState::Paused => (VmPhase::Paused, problem),
        DomainState::Stopped(reason) => stopped_phase_and_message(vm, observed, reason, problem),
        DomainState::Panicked => stopped_phase_and_message(vm, observed, StopReason::Panicked, problem),
    }
}

fn held_phase_and_message(vm: &Vm, observed: &Observed) -> Option<(VmPhase, &'static str)> {
    let is_down = matches!(observed.state, DomainState::Stopped(_));
    Some(match vm.hold? {
        Hold::LostPool(_) => {
            (VmPhase::Stopping, "its host has lost one of its pools, and gives it up; it then starts elsewhere")
        }
        Hold::Shutdown { .. } if is_down => (VmPhase::Stopped, "the cluster has shut down; see 'berth cluster start'"),
        Hold::Shutdown { .. } => (VmPhase::Stopping, "the cluster shuts down"),
        Hold::Turn if observed.state.is_active() && observed.state != DomainState::Starting => return None,
        Hold::Turn => (VmPhase::Starting, "it waits for its turn in the start order; 'berth vm start' starts it now"),
    })
}

/// Reasons for which a host delays a start that end without an operator: it requests its start lease, restarts, scans or
/// fetches images, or a job works on the disks.
const NORMAL_WAITS: [&str; 5] = ["AwaitsPermission", "HostShutdown", "ImagesUnknown", "ImageMissing", "StorageJob"];

/// Phase and message of a VM that does not run.
fn stopped_phase_and_message(vm: &Vm, observed: &Observed, reason: StopReason, problem: String) -> (VmPhase, String) {
    match should_start(vm.effective_run_strategy(), vm.restart_count, RunHistory::from_observed(observed)) {
        Err(NotStartedReason::Halted) => (VmPhase::Stopped, problem),
        Err(NotStartedReason::NotRequested) => {
            let message = "it has not been started yet: its run strategy is Manual; start it with 'berth vm start'";
            (VmPhase::Stopped, message.into())
        }
        Err(NotStartedReason::Finished(reason)) => (VmPhase::Stopped, finished_text(vm.spec.run, reason)),
        Ok(()) if vm.power.paused => (VmPhase::Paused, problem),
        Ok(())
            if observed.failures == 0
                && (matches!(reason, StopReason::NeverStarted | StopReason::Asked)
                    || vm.restart_count > observed.restart_count) =>
        {
            match &observed.trouble {
                None => (VmPhase::Starting, problem),
                // That is about the last run.
                Some((reason, _)) if reason == "PoweredOff" => (VmPhase::Starting, String::new()),
                Some((reason, sentence)) if NORMAL_WAITS.contains(&reason.as_str()) => {
                    (VmPhase::Starting, sentence.clone())
                }
                Some(_) => (VmPhase::Failing, problem),
            }
        }
        Ok(()) => (VmPhase::Failing, failing_message(reason, observed.failures, &problem)),
    }
}

/// Why a stopped VM is not started again.
fn finished_text(run: RunStrategy, reason: StopReason) -> String {
    format!("{}; its run strategy {run} does not restart it", stop_reason_text(reason))
}

/// How a run ended.
pub const fn stop_reason_text(reason: StopReason) -> &'static str {
    match reason {
        StopReason::NeverStarted => "it has not started yet",
        StopReason::GuestShutdown => "its guest shut itself down",
        StopReason::Asked => "it was stopped",
        StopReason::Crashed => "its QEMU process ended or was killed",
        StopReason::StartFailed => "it could not be started",
        StopReason::Unknown => "it stopped for an unknown reason, such as a power failure",
        StopReason::Panicked => "its guest's kernel panicked",
    }
}

/// Appends the error code to the last error of a VM; the page of the code says what to do.
fn with_error_code(reason: &str, message: &str) -> String {
    let code = match reason {
        "ImageMissing" => "BE-6001",
        "ImageRefused" => "BE-6002",
        "StartFailed" => "BE-6003",
        "Unreachable" => "BE-6004",
        "NoSpace" => "BE-6006",
        _ => return message.to_owned(),
    };
    format!("{message} [{code}]")
}

fn failing_message(reason: StopReason, failures: u32, problem: &str) -> String {
    let next = match reason {
        StopReason::NeverStarted => "",
        StopReason::GuestShutdown | StopReason::Asked | StopReason::Unknown => "; it is restarted",
        StopReason::Crashed | StopReason::Panicked => "; it is restarted after a delay",
        StopReason::StartFailed => "; the start is retried after a delay",
    };
    let cause = stop_reason_text(reason);
    let times = if failures > 1 { format!(" ({failures} failures in a row)") } else { String::new() };
    if problem.is_empty() { format!("{cause}{next}{times}") } else { format!("{cause}{next}{times}: {problem}") }
}

/// How the previous run ended if it did not end normally. This explains why a VM was restarted.
fn last_run_condition(vm: &Vm) -> Option<Condition> {
    let observed = vm.observed.as_ref()?;
    let RunEnd { reason, at } = observed.last_end?;
    let status = match reason {
        StopReason::GuestShutdown | StopReason::Asked => return None,
        StopReason::NeverStarted
        | StopReason::Crashed
        | StopReason::StartFailed
        | StopReason::Unknown
        | StopReason::Panicked => ConditionStatus::False,
    };
    let reason_text = match reason {
        StopReason::Crashed => "Crashed",
        StopReason::Panicked => "GuestPanicked",
        _ => "Unknown",
    };
    let failures = match observed.failures {
        0 => String::new(),
        count => format!("; failed starts or crashes in a row: {count}"),
    };
    Some(condition("LastRunEndedWell", status, reason_text, format!("{}{failures}", stop_reason_text(reason)), at))
}

pub(crate) fn pending_message(vm: &Vm) -> String {
    match &vm.unplaced {
        None => "waits to be placed".into(),
        Some(unplaced) if unplaced.hosts == 0 => "the cluster has no hosts yet".into(),
        Some(unplaced) => {
            let mut reasons: Vec<_> =
                unplaced.refusals.iter().take(3).map(|(name, reason)| format!("{name} {reason}")).collect();
            let more = unplaced.hosts as usize - reasons.len().min(unplaced.hosts as usize);
            if more > 0 {
                reasons.push(format!("and {more} more"));
            }
            format!("none of {} hosts fits: {}", unplaced.hosts, reasons.join("; "))
        }
    }
}

fn condition(
    kind: &str,
    status: ConditionStatus,
    reason: &str,
    message: impl Into<String>,
    since: Timestamp,
) -> Condition {
    Condition { kind: kind.into(), status, reason: reason.into(), message: message.into(), since }
}

/// Why the VM was placed on this host. Each page of a list repeats it hundreds of times, so it is short;
/// docs/operations/placement.md describes the comparison.
fn placement_reason(assignment: &Assignment) -> String {
    let nodes = match assignment.resources.memory.len() {
        1 => "its memory is on one NUMA node".to_owned(),
        nodes => format!("its memory is on {nodes} NUMA nodes"),
    };
    format!("{nodes}; this host was the best of those that fit")
}

fn placed_condition(vm: &Vm) -> Condition {
    match (&vm.assignment, &vm.unplaced) {
        (Some(assignment), _) => {
            condition("Placed", ConditionStatus::True, "Assigned", placement_reason(assignment), assignment.at)
        }
        (None, None) => condition("Placed", ConditionStatus::False, "Waiting", pending_message(vm), vm.meta.created_at),
        (None, Some(found)) => {
            condition("Placed", ConditionStatus::False, "NoHostFits", pending_message(vm), found.since)
        }
    }
}

/// Ready only after the host has verified it (invariant: Ready means verified).
fn ready_condition(vm: &Vm, phase: VmPhase, message: &str) -> Condition {
    let since = vm.observed.as_ref().map_or(vm.meta.created_at, |observed| observed.since);
    let status = match phase {
        VmPhase::Running => ConditionStatus::True,
        VmPhase::Unknown => ConditionStatus::Unknown,
        VmPhase::Pending
        | VmPhase::Assigned
        | VmPhase::Starting
        | VmPhase::Paused
        | VmPhase::Stopping
        | VmPhase::Stopped
        | VmPhase::Failing
        | VmPhase::Deleting => ConditionStatus::False,
    };
    condition("Ready", status, &phase.to_string(), message, since)
}

/// It has no figures, because every change of it is an event for all who watch the VM.
fn migrating_condition(view: &Cluster, migration: &Migration) -> Condition {
    let is_queued = migration.state == MigrationState::Queued;
    let status = if is_queued { ConditionStatus::False } else { ConditionStatus::True };
    condition("Migrating", status, migration.state.name(), migration_text(view, migration), migration.state_since)
}

/// From where to where a migration leads, and what it waits for or why it is aborted.
pub(crate) fn migration_text(view: &Cluster, migration: &Migration) -> String {
    let route = migration_route(view, migration);
    if migration.message.is_empty() { route } else { format!("{route}: {}", migration.message) }
}

pub(crate) fn migration_route(view: &Cluster, migration: &Migration) -> String {
    let source = host_name(view, migration.source);
    match migration.target.as_ref().map(|target| target.host).or(migration.requested_host) {
        Some(target) => format!("from host {source} to host {}", host_name(view, target)),
        None => format!("from host {source}"),
    }
}

/// The UID of a host that was removed.
pub(crate) fn host_name(view: &Cluster, host: HostUid) -> String {
    view.hosts.get(&host).map_or_else(|| host.to_string(), |host| host.meta.name.to_string())
}

/// Software emulation is always shown, because it is much slower.
fn accelerated_condition(vm: &Vm, host: Option<&Host>) -> Option<Condition> {
    let observed = vm.observed.as_ref()?;
    Some(match observed.accelerator? {
        Accelerator::Kvm => condition("Accelerated", ConditionStatus::True, "Kvm", "", observed.since),
        Accelerator::Tcg => {
            let reason = host
                .and_then(|host| host.inventory.accelerator.failed_step.clone())
                .map_or_else(String::new, |step| format!(": the host's KVM failed the preflight at step {step}"));
            let message = format!("runs under software emulation (TCG), many times slower than KVM{reason}");
            condition("Accelerated", ConditionStatus::False, "Tcg", message, observed.since)
        }
    })
}

/// How a drain tells the owner of a VM with the eviction strategy `External`.
fn must_leave_condition(view: &Cluster, vm: &Vm) -> Option<Condition> {
    let drain = view.drain_of(vm.assignment.as_ref()?.host).filter(|_| view.is_owner_told(vm))?;
    let message = format!("host {} is drained: stop, delete or migrate the VM", drain.meta.name);
    Some(condition("MustLeaveHost", ConditionStatus::True, "Drain", message, drain.meta.created_at))
}

/// What can disturb the dedicated threads of a pinned VM. None if its host does not tell.
fn isolated_condition(vm: &Vm, host: &Host) -> Option<Condition> {
    let assignment = vm.assignment.as_ref().filter(|_| vm.spec.performance.is_pinned())?;
    let of_host = host.condition(Host::ISOLATION_CONDITION)?;
    let siblings = host.inventory.topology.siblings_of(&assignment.resources.exclusive_threads().collect());
    let mut causes = Vec::new();
    if of_host.status != ConditionStatus::True {
        causes.push((of_host.reason.as_str(), of_host.message.clone()));
    }
    if !siblings.is_empty() {
        let message =
            format!("other VMs may use the threads {siblings} of its cores; --smt whole-cores keeps them away");
        causes.push(("SharedCores", message));
    }
    let reason = causes.first().map_or("Alone", |(reason, _)| *reason);
    let messages: Vec<&str> = causes.iter().map(|(_, message)| message.as_str()).collect();
    let (status, since) = (ConditionStatus::from_bool(causes.is_empty()), assignment.at.max(of_host.since));
    Some(condition("Isolated", status, reason, messages.join("; "), since))
}

fn degraded_condition(vm: &Vm) -> Option<Condition> {
    let observed = vm.observed.as_ref()?;
    (!observed.degraded.is_empty()).then(|| {
        condition("Degraded", ConditionStatus::True, "HostLacks", observed.degraded.join("; "), observed.since)
    })
}

fn old_qemu_condition(vm: &Vm) -> Option<Condition> {
    let observed = vm.observed.as_ref().filter(|_| vm.has_old_qemu())?;
    let message = "its host has a new QEMU, which the VM gets by a migration or a restart";
    Some(condition("QemuOutdated", ConditionStatus::True, "Replaced", message, observed.since))
}

/// Relation of a volume to VMs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumePhase {
    /// No VM uses it.
    Free,
    /// It belongs to a VM but is not plugged in: the VM does not run, or the volume is still being attached.
    Held,
    /// It is plugged into a running VM.
    Plugged,
    /// It is being detached from a VM that may still use it.
    Releasing,
}

/// Phase of a volume, and the VM to which it belongs.
pub fn volume_phase<'a>(view: &'a Cluster, volume: &Volume) -> (VolumePhase, Option<&'a Vm>) {
    let Some(vm) = volume.holder.and_then(|holder| view.vms.get(&holder)) else { return (VolumePhase::Free, None) };
    let is_plugged = vm.observed.as_ref().is_some_and(|observed| {
        observed.plugged.contains(&DeviceKey::Disk(volume.uid())) || volume.is_boot_disk() && observed.state.is_active()
    });
    let phase = if vm.detaching.contains(&DetachingDevice::Disk(volume.uid())) {
        VolumePhase::Releasing
    } else if is_plugged {
        VolumePhase::Plugged
    } else {
        VolumePhase::Held
    };
    (phase, Some(vm))
}

/// How a volume got its data, or will get it at its first use. None while a job writes its first data.
pub fn volume_provenance(view: &Cluster, volume: &Volume) -> Option<Provenance> {
    let is_being_filled = view.job_of_volume(volume.uid()).is_some_and(|job| {
        matches!(job.action, JobAction::Fill { .. })
            && job.copies.iter().any(|copy| copy.target_volume == Some(volume.uid()))
    });
    if volume.storage.provenance.is_some() || is_being_filled {
        return volume.storage.provenance.clone();
    }
    let spec = &view.pool(volume.storage.pool_name())?.spec;
    let kind = &spec.kind;
    let (method, reason) = match volume.required_image() {
        None => (CopyMethod::Blank, "it was created empty".into()),
        Some(_) if spec.preallocates => (CopyMethod::FullCopy, "its pool gives each disk space of its own".into()),
        Some(image) if kind.has_overlays() => {
            (CopyMethod::Overlay, format!("it stores only what differs from image {}", image.name))
        }
        Some(image) if matches!(kind, PoolKind::Rbd(_)) => {
            (CopyMethod::Reflink, format!("it is a clone of image {} in Ceph", image.name))
        }
        Some(_) => (CopyMethod::FullCopy, format!("a pool of the kind {} has no overlays", kind.name())),
    };
    Some(Provenance { method, reason })
}

/// Conditions of one host: those that it reported, its liveness, and whether it is overbooked.
pub fn host_conditions(view: &Cluster, host: &Host) -> Vec<Condition> {
    let mut conditions = host.conditions.clone();
    let since = host.liveness_since;
    let alive = match host.liveness {
        Liveness::Alive => ConditionStatus::True,
        Liveness::Suspect | Liveness::Lost => ConditionStatus::Unknown,
    };
    conditions.push(condition("Ready", alive, &host.liveness.to_string(), "", since));
    if let Some(machine) = &host.failover.other_machine {
        let reason = if machine.is_copy { "Copy" } else { "NotAccepted" };
        conditions.push(condition(
            "OtherMachine",
            ConditionStatus::True,
            reason,
            machine.describe(&host.meta.name),
            since,
        ));
    }
    if let Some(reason) = view.bookings(host.uid()).and_then(|assignment| assignment.overbooked_reason(&host.inventory))
    {
        let mut concerned: Vec<_> = view.vms_on(host.uid()).map(|vm| vm.meta.name.to_string()).collect();
        let more = concerned.len().saturating_sub(20);
        concerned.truncate(20);
        if more > 0 {
            concerned.push(format!("and {more} more"));
        }
        let message = format!("{reason}; no new VMs are placed on it; VMs on this host: {}", concerned.join(", "));
        conditions.push(condition("Overbooked", ConditionStatus::True, "ReportedLess", message, since));
    }
    conditions.sort_by(|a, b| a.kind.cmp(&b.kind));
    conditions
}

#[cfg(test)]
mod tests;
