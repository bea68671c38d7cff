//! What to do next on this host: a pure function of desired set, observed state and history.
//!
//! The plan is computed again after every event and has no state of its own, so it cannot become outdated, and a daemon
//! that died halfway simply plans again. Each VM is planned separately, one step at a time:
//!
//! ```text
//!  no entry             nothing: a running domain is an orphan and keeps running
//!  Absent               running ──ForceOff──> defined ──Remove──> no domain ──check──> nothing left: gone
//!  should be stopped    running ──Shutdown──(grace period)──ForceOff──> stopped
//!  should run           stopped ──(backoff, image, storage job, start lease)──Prepare──Start──> running
//!  shared CPUs changed  running ──Repin──> running on other threads
//!  device is missing    running ──Plug──> running with the device
//!  device is extra      running ──Unplug──(the guest releases it)──> running without the device
//!  other CD             running ──ChangeCd──> running with that CD
//!  too small            running ──Grow──> running with all CPUs and memory
//!  start not verified   running ──ReadBack──> running, differences are known
//!  restart requested    running ──(start lease)──Shutdown──(grace period)──ForceOff──> stopped
//!  should be paused     running ──Pause──> paused ──(resume requested, start lease)──Resume──> running
//!  pool was full        paused ──(free space, start lease)──Resume──> running
//!  reset requested      running ──(start lease)──Reset──> running
//!  guest panicked       panicked ──ForceOff──> stopped
//!  host shuts down      running ──Shutdown──(grace period)──ForceOff──> stopped, until the host is back
//! ```
//!
//! [`should_start`] decides whether a stopped VM should run: by its run strategy, the requested runs, and how the last
//! run ended.
//!
//! Invariants that this module keeps:
//!
//! - No start without a lease: starting a VM, or stopping it for a restart, needs a valid start lease.
//! - Absence is not a command: only an entry stops or removes a VM.
//! - Unknown is not absent: a VM whose state is not certain gets no steps.
//! - One host per VM: a domain with a newer stamp than its entry gets no steps. Nor does a VM that migrates, which
//!   is planned by [`crate::migration`].

mod migration;
mod storage;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use berth_model::host::{Inventory, ThreadSet};
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::session::{DesiredVm, SeedData};
use berth_model::storage::VmStorage;
use berth_model::vm::{DeviceKey, DomainState, RunStrategy, budget, should_start};
use berth_model::{ClusterId, Millis, VmUid};

use crate::backend::{ObservedDomain, QemuState};
use crate::clock::{BootTime, Now};
use crate::device::{Device, devices_of};
use crate::guest_cores::GuestCores;
use crate::history::{History, VmProgress};
use crate::hotplug::{self, NextStep};
use crate::journal::VmJournal;
use crate::ledger::LedgerEntry;
use crate::migration::Hold;
use crate::shared_cpus::SharedCpus;
use crate::step::{DiskLocations, DomainMetadata, DomainSpec, Step, VirtualFunction};

pub(crate) use migration::{arrival, departure};

/// Interval of shutdown requests within the grace period: a guest that was still booting missed the first one.
const SHUTDOWN_RETRY_INTERVAL: Millis = Millis::seconds(10);

/// Lease that allows this host to start VMs (invariant: No start without a lease).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StartLease {
    /// Expiry by the boot clock; `None` outside a session.
    pub expires_at: Option<BootTime>,
    /// Whether the complete desired set of this session was received and is on disk.
    pub desired_set_confirmed: bool,
}

impl StartLease {
    /// Expiry of the lease if it is valid now.
    pub fn expiry_if_valid(self, now: BootTime) -> Option<BootTime> {
        self.expires_at.filter(|until| self.desired_set_confirmed && now < *until)
    }
}

/// What should be on this host.
#[derive(Clone, Copy, Debug)]
pub struct HostDesired<'a> {
    /// The cluster of this host. Domains of other clusters are ignored.
    pub cluster: Option<ClusterId>,
    /// The accepted entries, all of them on disk.
    pub entries: &'a BTreeMap<VmUid, LedgerEntry>,
    /// VMs that left the desired set without an `Absent` entry and whose domains may still be here.
    pub orphaned: &'a BTreeMap<VmUid, DesiredVm>,
    /// User data of the VMs, from this session.
    pub seed_data: &'a BTreeMap<VmUid, SeedData>,
    /// Where the disks of the VMs are, as far as a leader has sent it since the daemon started.
    pub storage: &'a BTreeMap<VmUid, VmStorage>,
    pub start_lease: StartLease,
    /// Whether the machine is shutting down or rebooting: all VMs are shut down, and none starts.
    pub host_shuts_down: bool,
}

/// Result of a scan of all domains.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scan {
    /// Scans are numbered in the order in which they began.
    pub number: u64,
    /// The cluster whose domains the scan contains; `None` before the host's first session.
    pub cluster: Option<ClusterId>,
    pub domains: BTreeMap<VmUid, ObservedDomain>,
}

impl Scan {
    /// Keeps only the domains of this cluster (invariant: Foreign domains are untouched).
    pub fn new(number: u64, cluster: Option<ClusterId>, observed: Vec<ObservedDomain>) -> Self {
        let mut scan = Self { number, cluster, domains: BTreeMap::new() };
        scan.update(number, cluster, observed);
        scan
    }

    /// Turns this scan into a newer one. Returns the VMs whose domains have changed, each with its earlier domain.
    pub(crate) fn update(
        &mut self,
        number: u64,
        cluster: Option<ClusterId>,
        observed: Vec<ObservedDomain>,
    ) -> BTreeMap<VmUid, Option<ObservedDomain>> {
        (self.number, self.cluster) = (number, cluster);
        let (mut changed, mut found) = (BTreeMap::new(), Vec::with_capacity(observed.len()));
        for domain in observed.into_iter().filter(|domain| Some(domain.metadata.cluster) == cluster) {
            let vm = domain.metadata.vm;
            found.push(vm);
            if self.domains.get(&vm) != Some(&domain) {
                let earlier = self.domains.insert(vm, domain);
                changed.entry(vm).or_insert(earlier);
            }
        }
        found.sort_unstable();
        found.dedup();
        if found.len() < self.domains.len() {
            let removed_vms: Vec<_> =
                self.domains.keys().copied().filter(|vm| found.binary_search(vm).is_err()).collect();
            changed.extend(removed_vms.into_iter().map(|vm| (vm, self.domains.remove(&vm))));
        }
        changed
    }

    /// Threads on which the virtual CPUs of pinned VMs run.
    fn threads_in_use(&self) -> ThreadSet {
        let running = self.domains.values().filter(|domain| domain.state.is_active());
        running.flat_map(|domain| domain.pinned_threads.iter()).collect()
    }
}

/// What was observed on this host.
#[derive(Clone, Copy, Debug)]
pub struct HostObserved<'a> {
    /// The latest scan; `None` if it failed.
    pub scan: Option<&'a Scan>,
    /// Image files; `None` before the first scan of the image directory.
    pub images: Option<&'a BTreeMap<Sha256Digest, ImageOnHost>>,
    /// `None` until the hardware was read.
    pub inventory: Option<&'a Inventory>,
}

/// Why a VM is not in the desired state, for its status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VmNote {
    pub vm: VmUid,
    /// One UpperCamelCase word for programs.
    pub reason: &'static str,
    /// One sentence for people.
    pub message: String,
}

/// What to do next.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostPlan {
    /// Steps to execute now, at most one for each VM, ordered by UID.
    pub steps: Vec<Step>,
    /// VMs to check for leftovers on the host.
    pub leftover_checks: Vec<VmUid>,
    /// VMs that were removed as requested, without leftovers.
    pub removed_vms: Vec<VmUid>,
    /// VMs that run at most once and are about to start. This must be stored before the start.
    pub single_run_starts: Vec<VmUid>,
    /// When to plan again even if nothing happens.
    pub wake_at: Option<BootTime>,
    /// Ordered by VM UID.
    pub notes: Vec<VmNote>,
}

impl HostPlan {
    fn schedule_wake(&mut self, at: BootTime) {
        self.wake_at = Some(self.wake_at.map_or(at, |current| current.min(at)));
    }

    fn add_note(&mut self, vm: VmUid, reason: &'static str, message: String) {
        self.notes.push(VmNote { vm, reason, message });
    }

    fn note_host_shutdown(&mut self, vm: VmUid) {
        let message =
            "its host is shutting down; its run strategy decides whether it starts again when the host is back";
        self.add_note(vm, "HostShutdown", message.into());
    }

    fn merge(&mut self, other: Self) {
        let Self { steps, leftover_checks, removed_vms, single_run_starts, wake_at, notes } = other;
        self.steps.extend(steps);
        self.leftover_checks.extend(leftover_checks);
        self.removed_vms.extend(removed_vms);
        self.single_run_starts.extend(single_run_starts);
        self.notes.extend(notes);
        if let Some(wake_at) = wake_at {
            self.schedule_wake(wake_at);
        }
    }
}

/// Plans the next steps for all VMs.
pub fn plan(desired: &HostDesired<'_>, observed: &HostObserved<'_>, history: &History<'_>, now: Now) -> HostPlan {
    plan_for(desired.entries, &OnceCell::new(), desired, observed, history, now).0
}

/// Plans the next steps for these VMs. Also returns those that are settled: they need nothing, no matter how much time
/// passes, until something changes that affects them. `shared` is computed if it is empty.
pub(crate) fn plan_for<'a>(
    entries: impl IntoIterator<Item = (&'a VmUid, &'a LedgerEntry)>,
    shared: &OnceCell<SharedCpus>,
    desired: &HostDesired<'_>,
    observed: &HostObserved<'_>,
    history: &History<'_>,
    now: Now,
) -> (HostPlan, Vec<VmUid>) {
    let (mut all, mut rest) = (HostPlan::default(), Vec::new());
    let Some(scan) = observed.scan else { return (all, rest) };
    let (no_journal, no_progress) = (VmJournal::default(), VmProgress::default());
    for (vm, entry) in entries {
        let mut plan = HostPlan::default();
        let case = VmContext {
            desired,
            observed,
            observed_domain: scan.domains.get(vm),
            journal: history.journals.get(vm).unwrap_or(&no_journal),
            progress: history.progress.get(vm).unwrap_or(&no_progress),
            history,
            shared_cpus: shared,
            now: now.boot,
        };
        if !case.is_state_certain(scan) {
            continue;
        }
        let hold = Hold::of(entry, history.migrations.values().filter(|journal| journal.vm == *vm));
        let is_held = match hold {
            Hold::None => false,
            Hold::NoStart => !case.is_active(),
            Hold::OnlyHostShutdown => !(case.is_active() && desired.host_shuts_down),
            Hold::Complete => true,
        };
        if is_held {
            continue;
        }
        if let Some(next_try) = case.progress.next_try.filter(|next_try| *next_try > now.boot) {
            // A resume that has failed must not hide why the guest is paused.
            if let (LedgerEntry::Present(desired_vm), Some(fault)) = (entry, case.progress.disk_fault) {
                let (reason, message) = case.describe_disk_fault(desired_vm, fault);
                all.add_note(*vm, reason, message);
            }
            all.schedule_wake(next_try);
            continue;
        }
        if let Some(observed) = case.observed_domain
            && observed.metadata.stamp > entry.stamp()
        {
            let (newer, ours) = (observed.metadata.stamp, entry.stamp());
            all.add_note(
                *vm,
                "NewerDomain",
                format!(
                    "its domain belongs to placement {newer}, but the controllers know only the older placement \
                     {ours}, so this host does not change it; check whether the controllers run with an old copy of \
                     their data (see BE-5007)"
                ),
            );
            continue;
        }
        match entry {
            LedgerEntry::Absent(absent) => case.plan_removal(*vm, *absent, &mut plan),
            LedgerEntry::Present(desired_vm) => {
                match case.observed_domain.filter(|observed| observed.state.is_active()) {
                    Some(observed) => case.plan_active_vm(desired_vm, observed, &mut plan),
                    None => case.plan_start(desired_vm, &mut plan),
                }
            }
        }
        case.drop_steps_that_would_hang(&mut plan);
        if plan == HostPlan::default() {
            rest.push(*vm);
        } else {
            all.merge(plan);
        }
    }
    (all, rest)
}

/// The CPUs for shared-CPU VMs. Those reserved for stopped VMs are excluded too, because such a VM may start at any time.
pub(crate) fn compute_shared_cpus(desired: &HostDesired<'_>, scan: Option<&Scan>, inventory: &Inventory) -> SharedCpus {
    let present = desired.entries.values().filter_map(|entry| match entry {
        LedgerEntry::Present(desired_vm) => Some(&desired_vm.placed.resources),
        LedgerEntry::Absent(_) => None,
    });
    let orphaned = desired.orphaned.values().map(|desired_vm| &desired_vm.placed.resources);
    SharedCpus::new(inventory, present.chain(orphaned), &scan.map_or_default(Scan::threads_in_use))
}

/// One VM with everything that affects its plan.
struct VmContext<'a> {
    desired: &'a HostDesired<'a>,
    observed: &'a HostObserved<'a>,
    observed_domain: Option<&'a ObservedDomain>,
    journal: &'a VmJournal,
    progress: &'a VmProgress,
    /// History of all VMs.
    history: &'a History<'a>,
    /// CPUs for shared-CPU VMs; computed when first needed.
    shared_cpus: &'a OnceCell<SharedCpus>,
    now: BootTime,
}

impl VmContext<'_> {
    fn is_active(&self) -> bool {
        self.observed_domain.is_some_and(|observed| observed.state.is_active())
    }

    fn is_state_certain(&self, scan: &Scan) -> bool {
        let progress = self.progress;
        progress.step_in_progress.is_none() && !progress.checking_leftovers && scan.number > progress.last_stale_scan
    }

    fn may_start(&self, plan: &mut HostPlan) -> bool {
        let until = self.desired.start_lease.expiry_if_valid(self.now);
        if let Some(until) = until {
            // Plan again when the lease expires, so that a waiting VM reports it at once.
            plan.schedule_wake(until);
        }
        until.is_some()
    }

    fn plan_removal(&self, vm: VmUid, absent: berth_model::session::Absent, plan: &mut HostPlan) {
        // A restored cluster may not know that the file has become the boot disk of another VM.
        let has_taken_disk = |domain: &ObservedDomain| domain.metadata.boot_file == Some(vm.0);
        let is_disk_taken = || self.observed.scan.is_some_and(|scan| scan.domains.values().any(has_taken_disk));
        let remove = Step::Remove { vm, with_disk: absent.with_disk && !is_disk_taken() };
        if self.observed_domain.is_none() && self.journal.gone_stamp == Some(absent.stamp) {
            // It was found gone before, perhaps by an earlier run of the daemon.
        } else if self.is_active() {
            plan.steps.push(Step::ForceOff(vm));
        } else if self.observed_domain.is_some() || self.progress.removed_stamp != Some(absent.stamp) {
            plan.steps.push(remove);
        } else if absent.with_disk {
            match self.progress.has_leftovers {
                None => plan.leftover_checks.push(vm),
                Some(true) => plan.steps.push(remove),
                Some(false) => plan.removed_vms.push(vm),
            }
        } else {
            // The disk is kept on purpose, so a check would find it. The scan and the result of the step are sufficient.
            plan.removed_vms.push(vm);
        }
    }

    /// Plans steps for a VM with an active domain.
    fn plan_active_vm(&self, desired_vm: &DesiredVm, observed: &ObservedDomain, plan: &mut HostPlan) {
        let vm = desired_vm.placed.vm;
        if observed.state == DomainState::Panicked || matches!(observed.qemu, QemuState::Abandoned { .. }) {
            plan.steps.push(Step::ForceOff(vm));
        } else if self.desired.host_shuts_down {
            plan.note_host_shutdown(vm);
            self.plan_shutdown(desired_vm, observed, plan);
        } else if desired_vm.should_shut_down(observed.metadata.restart_count) {
            if desired_vm.effective_run_strategy() == RunStrategy::Halted {
                self.plan_shutdown(desired_vm, observed, plan);
            } else if !self.may_start(plan) {
                // Without a start lease, the VM would stay stopped after the shutdown.
                plan.add_note(vm, "AwaitsPermission", awaiting_lease_text("it will be restarted"));
            } else if let Err((reason, message)) = self.disk_locations(vm, "it will be restarted") {
                plan.add_note(vm, reason, message);
            } else {
                self.plan_shutdown(desired_vm, observed, plan);
            }
        } else if desired_vm.power.paused {
            if observed.state == DomainState::Running {
                plan.steps.push(Step::Pause(vm));
            } else {
                self.plan_updates(desired_vm, observed, plan);
            }
        } else if let Some((step, what)) = self.pending_power_step(desired_vm, observed) {
            if self.may_start(plan) {
                plan.steps.push(step);
            } else {
                plan.add_note(vm, "AwaitsPermission", awaiting_lease_text(what));
            }
        } else if let Some(fault) = self.progress.disk_fault.filter(|_| observed.state == DomainState::Paused) {
            let (reason, message) = self.describe_disk_fault(desired_vm, fault);
            plan.add_note(vm, reason, message);
            if fault.may_retry && !observed.awaits_migration() && self.may_start(plan) {
                plan.steps.push(Step::Resume { vm, resume_count: desired_vm.power.resume_count });
            } else {
                self.plan_updates(desired_vm, observed, plan);
            }
        } else {
            self.plan_updates(desired_vm, observed, plan);
        }
    }

    /// A requested resume or reset that was not executed yet.
    fn pending_power_step(&self, desired_vm: &DesiredVm, observed: &ObservedDomain) -> Option<(Step, &'static str)> {
        let (vm, power) = (desired_vm.placed.vm, desired_vm.power);
        match observed.state {
            // Its migration is forgotten, so the guest may run elsewhere.
            DomainState::Paused if observed.awaits_migration() => None,
            DomainState::Paused if self.journal.last_resume_count < power.resume_count => {
                Some((Step::Resume { vm, resume_count: power.resume_count }, "it will be resumed"))
            }
            DomainState::Running if self.journal.last_reset_count < power.reset_count => {
                Some((Step::Reset { vm, reset_count: power.reset_count }, "it will be reset"))
            }
            DomainState::Starting
            | DomainState::Running
            | DomainState::Paused
            | DomainState::Stopping
            | DomainState::Stopped(_)
            | DomainState::Panicked => None,
        }
    }

    fn plan_shutdown(&self, desired_vm: &DesiredVm, observed: &ObservedDomain, plan: &mut HostPlan) {
        let vm = desired_vm.placed.vm;
        if desired_vm.power.forced {
            plan.steps.push(Step::ForceOff(vm));
            return;
        }
        let Some(request) = self.progress.shutdown_request else {
            // A paused guest cannot receive the request. If it may not be resumed, it is forced off after its grace period.
            let can_receive = observed.state == DomainState::Paused && self.progress.failed_steps == 0;
            let continues = can_receive && self.may_start(plan);
            let resume = self.pending_power_step(desired_vm, observed).filter(|_| continues).map(|(step, _)| step);
            plan.steps.push(resume.unwrap_or(Step::Shutdown(vm)));
            return;
        };
        let (retry_at, end) = (request.last.plus(SHUTDOWN_RETRY_INTERVAL), request.first.plus(desired_vm.grace));
        if self.now >= end {
            plan.steps.push(Step::ForceOff(vm));
        } else if self.now >= retry_at {
            plan.steps.push(Step::Shutdown(vm));
        } else {
            plan.schedule_wake(retry_at.min(end));
        }
    }

    /// Starts a stopped VM if it should run.
    fn plan_start(&self, desired_vm: &DesiredVm, plan: &mut HostPlan) {
        let history = self.progress.run_history(self.journal);
        if should_start(desired_vm.effective_run_strategy(), desired_vm.placed.restart_count, history).is_err() {
            return;
        }
        if self.desired.host_shuts_down {
            plan.note_host_shutdown(desired_vm.placed.vm);
            return;
        }
        if desired_vm.power.paused {
            plan.add_note(
                desired_vm.placed.vm,
                "Paused",
                "it stopped while it was paused; it will be started when it is resumed".into(),
            );
            return;
        }
        if let Some(next_try) = self.journal.next_try.filter(|next_try| *next_try > self.now) {
            plan.schedule_wake(next_try);
            return;
        }
        if !self.may_start(plan) {
            plan.add_note(desired_vm.placed.vm, "AwaitsPermission", awaiting_lease_text("it will be started"));
            return;
        }
        let Some(domain) = self.domain_spec(desired_vm, plan) else { return };
        if self.progress.prepared_domain.as_ref() != Some(&domain) {
            plan.steps.push(Step::Prepare(domain));
        } else if desired_vm.placed.run == RunStrategy::Once && !self.journal.may_have_run {
            plan.single_run_starts.push(desired_vm.placed.vm);
        } else {
            plan.steps.push(Step::Start(domain));
        }
    }

    /// The domain for a VM, or a note about what it waits for.
    fn domain_spec(&self, desired_vm: &DesiredVm, plan: &mut HostPlan) -> Option<Box<DomainSpec>> {
        let (Some(cluster), Some(inventory)) = (self.desired.cluster, self.observed.inventory) else { return None };
        let locations = match self.disk_locations(desired_vm.placed.vm, "it will be started") {
            Ok(locations) => locations,
            Err((reason, message)) => {
                plan.add_note(desired_vm.placed.vm, reason, message);
                return None;
            }
        };
        if let Some((reason, message)) = self.find_image_error(desired_vm, locations) {
            plan.add_note(desired_vm.placed.vm, reason, message);
            return None;
        }
        let current = devices_of(&desired_vm.placed)
            .iter()
            .find_map(|device| self.device_in_use_reason(desired_vm.placed.vm, device.key()));
        if let Some(message) = current {
            plan.add_note(desired_vm.placed.vm, "DeviceInUse", message);
            return None;
        }
        let Some(functions) = VirtualFunction::of(&desired_vm.placed, inventory) else {
            let message =
                "its SR-IOV NICs do not match its devices; check virtual_functions in this host's configuration";
            plan.add_note(desired_vm.placed.vm, "NoVirtualFunction", message.into());
            return None;
        };
        let default_file = desired_vm.placed.vm.0;
        let boot_disk = locations.get(&berth_model::VolumeUid(default_file));
        let boot_file = boot_disk.map(|location| location.file.id).filter(|file| *file != default_file);
        Some(Box::new(DomainSpec {
            metadata: DomainMetadata {
                cluster,
                vm: desired_vm.placed.vm,
                project: desired_vm.placed.project.clone(),
                name: desired_vm.placed.name.clone(),
                stamp: desired_vm.stamp,
                restart_count: desired_vm.placed.restart_count,
                boot_file,
            },
            cpus: desired_vm.placed.cpus,
            memory: desired_vm.placed.memory,
            max_cpus: desired_vm.placed.cpus.max(desired_vm.placed.tuning.max_cpus),
            max_memory: desired_vm.placed.memory.max(desired_vm.placed.tuning.max_memory),
            page_size: desired_vm.placed.tuning.pages,
            performance: desired_vm.placed.performance,
            queues: desired_vm.placed.virtio_queue_count(),
            pcie_ports: budget::pcie_port_count(desired_vm.placed.memory, desired_vm.placed.device_count()),
            dedicated_iothreads: desired_vm.placed.tuning.dedicated_iothreads,
            cpu_shape: desired_vm.placed.tuning.cpu_shape,
            guest: desired_vm.placed.guest.clone(),
            resources: desired_vm.placed.resources.clone(),
            affinity: self.shared_cpus(inventory).affinity_for(&desired_vm.placed.resources),
            cores: GuestCores::of(
                desired_vm.placed.tuning.cpu_shape,
                &desired_vm.placed.resources,
                &inventory.topology,
            ),
            table_cache: desired_vm.placed.table_cache(),
            dns: desired_vm.placed.dns.clone(),
            image: desired_vm.placed.image,
            disk_size: desired_vm.placed.disk_size,
            locations: locations.clone(),
            devices: devices_of(&desired_vm.placed),
            accelerator: inventory.accelerator.accelerator,
            seed_data: self.desired.seed_data.get(&desired_vm.placed.vm).cloned().unwrap_or_default(),
            machine: desired_vm.placed.machine.clone(),
            functions,
        }))
    }

    /// Why a VM cannot get a device yet: another domain on this host has it or is getting it.
    ///
    /// The controller gives a volume to one VM at a time. But after a restore of older data it may choose another VM than
    /// the one that has the volume now, and only this host sees that.
    fn device_in_use_reason(&self, vm: VmUid, device: DeviceKey) -> Option<String> {
        let has = |observed: &ObservedDomain| {
            observed.state.is_active() && observed.devices.iter().any(|candidate| candidate.key() == device)
        };
        // VMs do not share NICs.
        device.volume()?;
        let observed = self.observed.scan.into_iter().flat_map(|scan| &scan.domains);
        let observed = observed.filter(|(_, observed)| has(observed)).map(|(other, _)| *other);
        let given = self.history.progress.iter().filter(|(_, progress)| progress.hotplug.may_have(device));
        let other = observed.chain(given.map(|(other, _)| *other)).find(|other| *other != vm)?;
        Some(format!(
            "{device} is still attached to VM {other} on this host; this VM gets it after it is detached there"
        ))
    }

    fn shared_cpus(&self, inventory: &Inventory) -> &SharedCpus {
        self.shared_cpus.get_or_init(|| compute_shared_cpus(self.desired, self.observed.scan, inventory))
    }

    /// Plans steps for a running VM in this order: move it off the threads of other VMs, detach and attach devices, add
    /// CPUs and memory, and check how far the VM runs as requested.
    fn plan_updates(&self, desired_vm: &DesiredVm, observed: &ObservedDomain, plan: &mut HostPlan) {
        let desired = self
            .observed
            .inventory
            .map(|inventory| self.shared_cpus(inventory).affinity_for(&desired_vm.placed.resources));
        let misplaced =
            desired.filter(|desired| observed.affinity.as_ref().is_some_and(|current| desired.differs_from(current)));
        if let Some(affinity) = misplaced {
            plan.steps.push(Step::Repin { vm: desired_vm.placed.vm, affinity });
            return;
        }
        let mut desired = devices_of(&desired_vm.placed);
        if self.desired.start_lease.desired_set_confirmed {
            // It is attached again once the guest has released it.
            desired.retain(|device| !observed.has_on_other_tap(device));
        }
        if observed.state == DomainState::Paused
            && let Some(device) = hotplug::device_to_detach(&desired, &observed.devices)
        {
            // A paused guest cannot release the device, so a request now would only become overdue.
            plan.add_note(
                desired_vm.placed.vm,
                "NotLetGo",
                format!("{device} cannot be detached while the VM is paused; it will be detached after a resume"),
            );
            return;
        }
        let is_present = |device: &Device| observed.devices.iter().any(|found| found.key() == device.key());
        if !self.desired.start_lease.desired_set_confirmed && !desired.iter().all(is_present) {
            // If the ledger comes from an older copy, another VM may have this device or its addresses by now.
            let message = "its new devices will be attached once a controller has confirmed them".to_owned();
            plan.add_note(desired_vm.placed.vm, "AwaitsPermission", message);
            desired.retain(is_present);
        }
        let mut current = None;
        desired.retain(|device| {
            let is_present = is_present(device);
            let in_use = if is_present { None } else { self.device_in_use_reason(desired_vm.placed.vm, device.key()) };
            let is_free = in_use.is_none();
            current = current.take().or(in_use);
            is_free
        });
        let mut attached = observed.devices.clone();
        let no_locations = DiskLocations::new();
        let locations = self.postpone_disk_changes(desired_vm.placed.vm, &mut desired, &mut attached, plan);
        let NextStep { step, wake_at, overdue_device } = hotplug::next_step(
            desired_vm.placed.vm,
            &desired,
            &attached,
            &self.progress.hotplug,
            locations.unwrap_or(&no_locations),
            desired_vm.placed.table_cache(),
            self.now,
        );
        if let Some(device) = overdue_device {
            let message = format!(
                "the guest has not released {device} yet; this host repeats the request; to detach it at once, stop \
                 the VM; to keep it, attach it to the VM again"
            );
            plan.add_note(desired_vm.placed.vm, "NotLetGo", message);
        }
        if let Some(message) = current {
            plan.add_note(desired_vm.placed.vm, "DeviceInUse", message);
        }
        if let Some(wake_at) = wake_at {
            plan.schedule_wake(wake_at);
        }
        let is_smaller = observed.cpus < desired_vm.placed.cpus || observed.memory < desired_vm.placed.memory;
        match step
            .or_else(|| self.next_cd_change(desired_vm, observed, plan))
            .or_else(|| crate::hotplug::next_tuning(&desired_vm.placed, observed))
            .or_else(|| crate::hotplug::next_growth(desired_vm, &self.progress.hotplug, locations?))
        {
            Some(step) => plan.steps.push(step),
            None if is_smaller => {
                plan.steps.push(Step::Grow {
                    vm: desired_vm.placed.vm,
                    cpus: desired_vm.placed.cpus,
                    memory: desired_vm.placed.memory,
                });
            }
            None if !observed.is_verified => plan.steps.push(Step::ReadBack(desired_vm.placed.vm)),
            None => {}
        }
    }
}

fn awaiting_lease_text(what: &str) -> String {
    format!("{what} once a controller allows this host to start VMs")
}

/// Domains of this cluster without an entry.
pub fn find_orphans(desired: &HostDesired<'_>, scan: &Scan) -> BTreeSet<VmUid> {
    scan.domains.keys().copied().filter(|vm| !desired.entries.contains_key(vm)).collect()
}

#[cfg(test)]
mod tests;
