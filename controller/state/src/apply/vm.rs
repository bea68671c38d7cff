//! Commands about VMs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::host::{DeviceKind, Host, Inventory, Liveness, Overcommit, PciAddress, ThreadId, ThreadSet};
use berth_model::kube::KubeKind;
use berth_model::mobility::MigrationState;
use berth_model::vm::{Assignment, NodePages, NumaPolicy, Resources, SmtPolicy, Unplaced, Vm, VmSpec};
use berth_model::{Epoch, Generation, HostUid, Meta, Name, Revision, Timestamp, VmUid, VolumeUid};

use super::{check_revision, hardware, migration, network, storage, volume};
use crate::claims::{self, Operation};
use crate::cluster::{Cluster, UnfencedReason};
use crate::command::Precondition;
use crate::ledger::HostBookings;
use crate::outcome::{Change, Outcome, Rejection};

pub(super) const UNCONFIRMED_EVICTION_REASON: &str =
    "it may still run this VM: it has not confirmed the end of an evicted placement";

pub(super) struct NewVm<'a> {
    pub(super) uid: VmUid,
    pub(super) project: &'a Name,
    pub(super) name: &'a Name,
    pub(super) labels: &'a BTreeMap<String, String>,
    pub(super) annotations: &'a BTreeMap<String, String>,
    pub(super) spec: &'a VmSpec,
}

pub(super) fn create(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    new: &NewVm<'_>,
) -> Result<Outcome, Rejection> {
    if is_name_taken(cluster, new.project, new.name, new.uid) {
        return Err(Rejection::NameTaken { kind: "VM".into(), name: new.name.to_string() });
    }
    if cluster.vms.contains_key(&new.uid) || cluster.volumes.contains_key(&VolumeUid(new.uid.0)) {
        return Err(Rejection::NameTaken { kind: "VM uid".into(), name: new.uid.to_string() });
    }
    let meta = Meta {
        labels: new.labels.clone(),
        annotations: new.annotations.clone(),
        ..Meta::new(new.project.clone(), new.name.clone(), new.uid.0, at)
    };
    let disks = volume::disks_of_new_vm(cluster, new.uid, new.project, &new.spec.disks)?;
    let mut vm = Vm::new(meta, VmSpec { disks, ..new.spec.clone() });
    let nic_plan = network::plan_nics(cluster, at, &vm, &vm.spec.nics, Vec::new())?;
    vm.spec.nics = network::without_addresses(&vm.spec.nics);
    for disk in &vm.spec.disks {
        volume::set_owner(cluster, changes, disk.volume, Some(new.uid), None);
    }
    vm.nics = nic_plan.commit(cluster, changes);
    cluster.put_vm(changes, |_| vm);
    Ok(Outcome::Vm(new.uid))
}

/// A VM of the Kubernetes API has its name while it waits for its disks.
fn is_name_taken(cluster: &Cluster, project: &Name, name: &Name, uid: VmUid) -> bool {
    cluster.vm_by_name(project, name).is_some()
        || cluster.kube.reserves(&[KubeKind::VirtualMachine], project, name, uid.0)
}

/// Renames a VM that is stopped or waits for a host: a running guest and its domain keep the old name.
pub(super) fn rename(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    name: &Name,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut vm = Vm::clone(&*find_undeleted_vm(cluster, uid, expect)?);
    if vm.meta.name == *name {
        return Ok(Outcome::Vm(uid));
    }
    if is_name_taken(cluster, &vm.meta.project, name, uid) {
        return Err(Rejection::NameTaken { kind: "VM".into(), name: name.to_string() });
    }
    if cluster.kube.find(KubeKind::VirtualMachine, &vm.meta.project, vm.meta.name.as_str()).is_some() {
        let reason = "it is managed through the Kubernetes API, where names never change".into();
        return Err(Rejection::InvalidVmState { name: vm.meta.name.to_string(), action: "renamed".into(), reason });
    }
    claims::check(cluster.claims_on_vm(uid), Operation::Change)?;
    super::power::check_confirmed_down(&vm, "renamed")?;
    vm.meta.name = name.clone();
    vm.meta.generation = vm.meta.generation.next();
    cluster.put_vm(changes, |_| vm);
    Ok(Outcome::Vm(uid))
}

/// Returns the VM if it exists, is not being deleted and has the expected revision.
pub(super) fn find_undeleted_vm(cluster: &Cluster, uid: VmUid, expect: Precondition) -> Result<Arc<Vm>, Rejection> {
    let vm = find_vm(cluster, uid)?;
    if vm.meta.is_deleting() {
        return Err(Rejection::VmBeingDeleted { name: vm.meta.name.to_string() });
    }
    check_revision("VM", &vm.meta.name, vm.meta.revision, expect)?;
    Ok(vm)
}

fn find_vm(cluster: &Cluster, uid: VmUid) -> Result<Arc<Vm>, Rejection> {
    cluster.vms.get(&uid).cloned().ok_or_else(|| Rejection::NotFound { kind: "VM".into(), name: uid.to_string() })
}

/// Changes the spec of a VM. Before placement, everything can change. Afterwards only these can: the rules, which count
/// for the next placement, run strategy, grace period and mobility, the machine of its next start, the prefixes of its
/// NICs, the CDs in its drives, and CPUs and memory, which can grow within the limits that the VM was started with. Volumes have commands of their own.
pub(super) fn set_spec(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    uid: VmUid,
    spec: &VmSpec,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let before = find_undeleted_vm(cluster, uid, expect)?;
    let mut vm = Vm::clone(&before);
    let has_nics = network::has_exactly_nics(&vm, &spec.nics);
    let requested = &spec.nics;
    let nics = network::without_addresses(requested);
    let spec = &VmSpec { disks: vm.spec.disks.clone(), nics, ..spec.clone() };
    if vm.spec == *spec && has_nics {
        return Ok(Outcome::Vm(uid));
    }
    let VmSpec { rules, run, grace, instance_type, cpus, memory, machine, mobility, .. } = vm.spec.clone();
    if (VmSpec { run, grace, mobility, ..spec.clone() }) != vm.spec || !has_nics {
        claims::check(cluster.claims_on_vm(uid), Operation::Change)?;
    }
    if let Some(assignment) = &vm.assignment {
        let may_change_cds = cluster.has_hardware_options() && spec.guest.can_change_live_to(&vm.spec.guest);
        let guest = if may_change_cds { vm.spec.guest.clone() } else { spec.guest.clone() };
        // `has_nics` compares all of them that cannot change.
        let nics = vm.spec.nics.clone();
        let grows = spec.disk_size > vm.spec.disk_size && cluster.can_grow_boot_disk(&vm);
        let disk_size = if grows { vm.spec.disk_size } else { spec.disk_size };
        let is_same_otherwise = VmSpec {
            rules,
            run,
            grace,
            instance_type,
            cpus,
            memory,
            machine,
            mobility,
            guest,
            nics,
            disk_size,
            ..spec.clone()
        } == vm.spec;
        let is_resized = (spec.cpus, spec.memory) != (cpus, memory);
        // The threads and pages of a pinned VM were chosen together.
        if !is_same_otherwise || !has_nics || is_resized && spec.performance.is_pinned() {
            return Err(Rejection::NotChangeableWhilePlaced { name: vm.meta.name.to_string() });
        }
        if is_resized {
            let resources = resized_resources(cluster, &vm, assignment, spec)?;
            vm.assignment = Some(Assignment { resources, ..assignment.clone() });
        }
    }
    hardware::check_change(cluster, &before, spec)?;
    storage::check_spec_change(cluster, &before, spec)?;
    if has_nics {
        super::nic_options::check(cluster, &vm, requested)?;
        super::prefix::check_prefixes(cluster, &vm, requested, None)?;
        // Whoever cuts a guest off must know that its host has heard of it.
        if vm.assignment.is_some() && vm.spec.nics.iter().zip(&spec.nics).any(|(old, new)| old.options != new.options) {
            super::hotplug::bump_plug_count(&mut vm);
        }
    } else {
        let nic_plan = network::plan_nics(cluster, at, &vm, requested, network::current_nics(cluster, &vm))?;
        vm.nics = nic_plan.commit(cluster, changes);
    }
    vm.power = super::power::power_under_strategy(spec.run, vm.power);
    vm.spec = spec.clone();
    vm.meta.generation = vm.meta.generation.next();
    if vm.assignment.is_some() && spec.disk_size > before.spec.disk_size {
        super::hotplug::bump_plug_count(&mut vm);
        super::table_cache::book(cluster, &mut vm);
    }
    super::power::request_confirmation(cluster, &before, &mut vm);
    storage::follow_size(cluster, changes, &vm);
    super::power::put_vm_that_may_stop(cluster, changes, vm);
    Ok(Outcome::Vm(uid))
}

/// Resources of a placed VM after it has grown to this size. They are booked before the host receives the new size, so
/// that they are available there.
fn resized_resources(cluster: &Cluster, vm: &Vm, current: &Assignment, to: &VmSpec) -> Result<Resources, Rejection> {
    let (name, from) = (vm.meta.name.to_string(), &vm.spec);
    let refused =
        |reason: String| Err(Rejection::InvalidVmState { name: name.clone(), action: "resized".into(), reason });
    if to.cpus < from.cpus || to.memory < from.memory {
        return refused("while it runs, its CPUs and memory can only be increased".into());
    }
    if to.cpus > from.max_cpus() || to.memory > from.max_memory() {
        let (cpus, memory) = (from.max_cpus(), from.max_memory());
        return refused(format!("its maximum is {cpus} CPUs and {memory} of memory"));
    }
    if !to.memory.saturating_sub(from.memory).0.is_multiple_of(VmSpec::MEMORY_STEP.0) {
        return refused(format!("its memory grows in steps of {}", VmSpec::MEMORY_STEP));
    }
    let Some(host) = cluster.hosts.get(&current.host) else { return Ok(current.resources.clone()) };
    let mut others = HostBookings::clone(&cluster.occupied_resources(current.host));
    others.release(vm.uid(), &current.resources);
    let (inventory, ratios, page) = (&host.inventory, host.spec.overcommit, to.page_size());
    let for_tables = if cluster.has_enforced_templates() {
        current.resources.overhead.saturating_sub(from.memory_overhead())
    } else {
        berth_model::Bytes(0)
    };
    // Over-subscription ratios that changed since the placement do not reduce what is booked.
    let mut resources = Resources {
        shared_cpu: current.resources.shared_cpu.max(to.booked_shared_cpu(ratios)),
        overhead: current.resources.overhead.max(to.memory_overhead().saturating_add(for_tables)),
        ..current.resources.clone()
    };
    let has = resources.memory.iter().fold(0_u64, |sum, part| sum.saturating_add(part.count));
    let mut missing = page.pages_for(to.booked_memory(ratios)).saturating_sub(has);
    for node in inventory.memory.iter().map(|part| part.node) {
        let at = resources.memory.iter().position(|part| part.node == node);
        let count = at.map_or(0, |at| resources.memory[at].count);
        let more = missing.min(others.free_pages(inventory, node, page).saturating_sub(count));
        missing -= more;
        match at {
            Some(at) => resources.memory[at].count += more,
            None if more > 0 => resources.memory.push(NodePages { node, page, count: more }),
            None => {}
        }
    }
    if let Some(part) = resources.memory.first_mut() {
        // More than is free: the ledger then reports the shortage.
        part.count = part.count.saturating_add(missing);
    }
    resources.memory.sort_by_key(|part| part.node);
    match others.shortage(inventory, &resources) {
        Some(shortage) => Err(Rejection::DoesNotFit(shortage)),
        None => Ok(resources),
    }
}

pub(super) fn set_notes(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    notes: &str,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let current = find_undeleted_vm(cluster, uid, expect)?;
    let mut vm = Vm::clone(&current);
    vm.meta.annotations.remove(Meta::NOTES_ANNOTATION);
    if !notes.is_empty() {
        vm.meta.annotations.insert(Meta::NOTES_ANNOTATION.into(), notes.into());
    }
    if vm.meta.annotations != current.meta.annotations {
        cluster.put_vm(changes, |_| vm);
    }
    Ok(Outcome::Vm(uid))
}

/// Labels are not part of the spec: the generation does not change, and the running VM is not affected.
pub(super) fn set_labels(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    set: &BTreeMap<String, String>,
    remove: &[String],
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let current = find_undeleted_vm(cluster, uid, expect)?;
    let labels = super::labels::changed("VM", &current.meta, set, remove)?;
    if labels == current.meta.labels {
        return Ok(Outcome::Vm(uid));
    }
    let mut vm = Vm::clone(&current);
    vm.meta.labels = labels;
    cluster.put_vm(changes, |_| vm);
    Ok(Outcome::Vm(uid))
}

/// A placed VM is only marked as deleted. Its record and bookings are removed when its host reports it gone (invariant:
/// Absence is not a command). A VM without placement is removed at once.
pub(super) fn delete(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    uid: VmUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let vm = find_vm(cluster, uid)?;
    if vm.meta.is_deleting() {
        return Ok(Outcome::Vm(uid));
    }
    check_revision("VM", &vm.meta.name, vm.meta.revision, expect)?;
    claims::check(cluster.claims_on_vm(uid), Operation::Deletion)?;
    storage::note_whether_vm_is_deleted(cluster, changes, vm.uid(), true);
    begin_deletion(cluster, changes, at, &vm);
    Ok(Outcome::Vm(uid))
}

pub(super) fn begin_deletion(cluster: &mut Cluster, changes: &mut Vec<Change>, at: Timestamp, vm: &Vm) {
    let uid = vm.uid();
    migration::delete_kept_files(cluster, changes, uid, &[MigrationState::Aborting]);
    migration::end_for_vm(cluster, changes, uid, "the VM was deleted");
    storage::delete_former_boot_disks(cluster, changes, vm);
    super::host_admin::delete_disks_after_eviction(cluster, changes, uid);
    if vm.assignment.is_none() {
        super::storage::remove_vm(cluster, changes, uid);
    } else {
        let mut vm = vm.clone();
        vm.meta.deleted_at = Some(at);
        cluster.put_vm(changes, |_| vm);
    }
}

pub(super) fn assign(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    uid: VmUid,
    generation: Generation,
    host: HostUid,
    resources: &Resources,
) -> Result<Outcome, Rejection> {
    let vm = find_undeleted_vm(cluster, uid, Precondition::default())?;
    if vm.assignment.is_some() || vm.meta.generation != generation {
        return Err(Rejection::PlanOutdated);
    }
    let target =
        cluster.hosts.get(&host).ok_or_else(|| Rejection::NotFound { kind: "host".into(), name: host.to_string() })?;
    if let Some(unfenced) = cluster.unfenced_reason(uid) {
        let (elsewhere, reason) = match unfenced {
            UnfencedReason::Orphan(host) => (host, "it already has a domain of this VM, as an orphan"),
            UnfencedReason::Evicted(host) => (host, UNCONFIRMED_EVICTION_REASON),
            UnfencedReason::AwaitingReport(host) => (host, "it has not reported its VMs since a backup was restored"),
        };
        return Err(Rejection::PlacementBlockedByHost { name: elsewhere.meta.name.to_string(), reason: reason.into() });
    }
    check_host_takes(cluster, &vm, target, resources)?;
    if let Some(obstacle) = cluster.volume_obstacle(&vm, target) {
        let (name, reason) = (target.meta.name.to_string(), format!("it {obstacle}"));
        return Err(Rejection::PlacementBlockedByHost { name, reason });
    }
    storage::bring_along(cluster, changes, &vm, host)?;
    let mut vm = Vm::clone(&*vm);
    vm.unplaced = None;
    vm.observed = None;
    // The host learns of the protection before it learns of the VM.
    vm.protected_since = Revision::default();
    volume::set_owner(cluster, changes, VolumeUid(uid.0), Some(uid), Some(host));
    for disk in &vm.spec.disks {
        volume::set_owner(cluster, changes, disk.volume, Some(uid), Some(host));
    }
    let resources = resources.clone();
    cluster.put_vm(changes, |revision| {
        vm.assignment = Some(Assignment { host, epoch: Epoch(revision.0), resources, at });
        vm
    });
    Ok(Outcome::Vm(uid))
}

/// Checks that a host takes new VMs, and that these resources are right for this one and free there.
pub(super) fn check_host_takes(
    cluster: &Cluster,
    vm: &Vm,
    target: &Host,
    resources: &Resources,
) -> Result<(), Rejection> {
    let host = target.uid();
    check_resources_match_spec(&vm.spec, target, Some(target.spec.overcommit), resources)?;
    hardware::check_host(target, &vm.spec)?;
    let booked = cluster.bookings.get(&host).cloned().unwrap_or_default();
    let blocked =
        |reason: &str| Rejection::PlacementBlockedByHost { name: target.meta.name.to_string(), reason: reason.into() };
    if vm.nics.iter().any(|nic| cluster.is_too_old_for(target, nic.network)) {
        return Err(blocked("its release does not support a network of the VM; upgrade berth-hostd there"));
    }
    if target.spec.cordoned {
        return Err(blocked("it is cordoned"));
    }
    if target.liveness != Liveness::Alive {
        return Err(blocked("it sends no heartbeats"));
    }
    if cluster.has_unconfirmed_eviction(host, vm.uid()) {
        return Err(blocked(UNCONFIRMED_EVICTION_REASON));
    }
    if let Some(reason) = booked.overbooked_reason(&target.inventory) {
        return Err(blocked(&format!("it is overbooked: {reason}")));
    }
    if let Some(shortage) = cluster.occupied_resources(host).shortage(&target.inventory, resources) {
        return Err(Rejection::DoesNotFit(shortage));
    }
    Ok(())
}

/// Checks that the resources match the spec exactly: own CPU threads or a share of the common ones, pages for all
/// memory, devices and overhead. QEMU's own threads must run on dedicated threads or on those that the host keeps for
/// itself. `ratios` are the over-subscription ratios of the host; none accepts any.
pub(super) fn check_resources_match_spec(
    spec: &VmSpec,
    host: &Host,
    ratios: Option<Overcommit>,
    resources: &Resources,
) -> Result<(), Rejection> {
    let page = spec.page_size();
    let pages = resources.memory.iter().fold(0_u64, |sum, part| sum.saturating_add(part.count));
    let (min, max) = match ratios {
        Some(ratios) => (ratios, ratios),
        None => (Overcommit::MAX, Overcommit::NONE),
    };
    let booked = |ratios| page.pages_for(spec.booked_memory(ratios));
    let fits = resources.memory.iter().all(|part| part.page == page)
        && (booked(min)..=booked(max)).contains(&pages)
        && (spec.booked_shared_cpu(min)..=spec.booked_shared_cpu(max)).contains(&resources.shared_cpu)
        && resources.overhead >= spec.memory_overhead()
        && has_required_threads(spec, host, resources)
        && has_required_devices(spec, &host.inventory, &resources.devices);
    if fits { Ok(()) } else { Err(Rejection::PlanOutdated) }
}

fn has_required_threads(spec: &VmSpec, host: &Host, resources: &Resources) -> bool {
    let (topology, housekeeping) = (&host.inventory.topology, host.inventory.housekeeping_threads());
    let is_subset = |threads: &ThreadSet, allowed: &ThreadSet| {
        !threads.is_empty() && threads.iter().all(|thread| allowed.contains(thread))
    };
    if !spec.performance.is_pinned() {
        let has_no_exclusive_cpu = resources.exclusive_threads().next().is_none();
        return has_no_exclusive_cpu
            && is_subset(&resources.emulator, &housekeeping)
            && is_subset(&resources.iothread, &housekeeping);
    }
    let allowed = |dedicated: bool| if dedicated { &resources.dedicated } else { &housekeeping };
    let counted = resources.vcpus.len() == spec.cpus as usize
        && resources.dedicated.len() == spec.tuning.dedicated_thread_count() as usize
        && is_subset(&resources.emulator, allowed(spec.tuning.dedicated_emulator))
        && is_subset(&resources.iothread, allowed(spec.tuning.dedicated_iothreads > 0));
    let used: Vec<ThreadId> = resources.vcpus.iter().copied().chain(resources.dedicated.iter()).collect();
    let alone = match spec.tuning.smt {
        SmtPolicy::Siblings => resources.idle.is_empty(),
        SmtPolicy::WholeCores | SmtPolicy::Isolate => {
            let own: BTreeSet<ThreadId> = resources.exclusive_threads().collect();
            let cores: BTreeSet<_> =
                used.iter().filter_map(|id| topology.thread(*id)).map(|thread| thread.core).collect();
            let whole_cores = topology
                .threads
                .iter()
                .filter(|thread| cores.contains(&thread.core))
                .all(|thread| own.contains(&thread.id));
            whole_cores && (spec.tuning.smt == SmtPolicy::WholeCores || cores.len() == used.len())
        }
    };
    let one_node = || {
        let threads = used.iter().filter_map(|id| topology.thread(*id)).map(|thread| thread.node);
        let nodes: BTreeSet<_> = threads.chain(resources.memory.iter().map(|part| part.node)).collect();
        nodes.len() <= 1
    };
    counted && alone && (spec.tuning.numa == NumaPolicy::Fewest || one_node())
}

fn has_required_devices(spec: &VmSpec, inventory: &Inventory, devices: &[PciAddress]) -> bool {
    let mut requested: BTreeMap<DeviceKind, u64> = BTreeMap::new();
    for demand in &spec.devices {
        *requested.entry(demand.kind).or_default() += u64::from(demand.count);
    }
    let mut given: BTreeMap<DeviceKind, u64> = BTreeMap::new();
    for device in devices.iter().filter_map(|address| inventory.device(*address)) {
        *given.entry(device.kind).or_default() += 1;
    }
    requested.retain(|_, count| *count > 0);
    given == requested && devices.len() as u64 == requested.values().sum::<u64>()
}

pub(super) fn store_unplaced_reasons(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    uid: VmUid,
    hosts: u32,
    refusals: &[(Name, String)],
) -> Result<Outcome, Rejection> {
    let vm = find_undeleted_vm(cluster, uid, Precondition::default())?;
    if vm.assignment.is_some() {
        return Err(Rejection::PlanOutdated);
    }
    let refusals: Vec<_> = refusals.iter().take(Unplaced::MAX_LISTED_REFUSALS).cloned().collect();
    let same = vm.unplaced.as_ref().is_some_and(|stored| stored.hosts == hosts && stored.refusals == refusals);
    if !same {
        let since = vm.unplaced.as_ref().map_or(at, |stored| stored.since);
        let mut vm = Vm::clone(&*vm);
        vm.unplaced = Some(Unplaced { since, hosts, refusals });
        cluster.put_vm(changes, |_| vm);
    }
    Ok(Outcome::Vm(uid))
}
