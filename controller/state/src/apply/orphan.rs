//! Commands about orphans: domains of Berth that the state does not know, for example after a restore from a backup.
//!
//! An orphan is left alone until an operator decides (invariant: Orphans keep their resources). If it is adopted, it
//! becomes a VM that is placed where it runs. If it is removed, it becomes a VM that is being deleted, so that its host
//! gets an explicit `Absent` entry, as for every deletion.

use std::collections::BTreeSet;
use std::sync::Arc;

use berth_model::host::{Eviction, Host, Liveness, Orphan};
use berth_model::image::{ImageRef, Sha256Digest};
use berth_model::mobility::VmMobility;
use berth_model::placement::Rules;
use berth_model::session::PlacedVm;
use berth_model::vm::{
    Assignment, DetachingDevice, Guest, GuestDns, Machine, Performance, Resources, RunStrategy, Tuning, Vm, VmSpec,
};
use berth_model::{Bytes, Epoch, HostUid, Meta, Name, Stamp, Timestamp, VmUid, VolumeUid};

use super::{check_revision, drain, hotplug, network, stays_down, storage, vm, volume};
use crate::claims::{self, Operation};
use crate::cluster::Cluster;
use crate::command::Precondition;
use crate::outcome::{Change, Outcome, Rejection};

/// Drops what a host remembered of VMs that are no longer its orphans.
pub(super) fn prune_orphan_placements(cluster: &mut Cluster, host: HostUid, orphans: &[Orphan]) {
    let named: BTreeSet<VmUid> = orphans.iter().map(|orphan| orphan.vm).collect();
    let gone: Vec<VmUid> =
        cluster.orphan_placements_on(host).map(|placement| placement.vm).filter(|vm| !named.contains(vm)).collect();
    for vm in gone {
        cluster.remove_orphan_placement(host, vm);
    }
}

/// Stores orphan placements only for VMs that the host lists as orphans and that are not placed there. Until cluster
/// version 3, they must not be placed anywhere. Since then, such a VM may follow its disks to this host.
pub(super) fn store_orphan_placements(
    cluster: &mut Cluster,
    host: HostUid,
    orphan_placements: &[PlacedVm],
) -> Result<Outcome, Rejection> {
    let Some(current_host) = cluster.hosts.get(&host).cloned() else {
        return Err(Rejection::NotFound { kind: "host".into(), name: host.to_string() });
    };
    let listed: BTreeSet<VmUid> = current_host.orphans.iter().map(|orphan| orphan.vm).collect();
    for placement in orphan_placements {
        let assignment = cluster.vms.get(&placement.vm).and_then(|vm| vm.assignment.as_ref());
        let placed = assignment.is_some_and(|assignment| assignment.host == host || !cluster.has_storage_recovery());
        let existing =
            cluster.orphan_placements.get(&(host, placement.vm)).is_some_and(|existing| **existing == *placement);
        if listed.contains(&placement.vm) && !placed && !existing {
            cluster.put_orphan_placement(host, placement.clone());
        }
    }
    Ok(Outcome::Host(host))
}

/// Returns the host and its orphan, if the host lists it and has the expected revision.
fn find_orphan(
    cluster: &Cluster,
    host: HostUid,
    vm: VmUid,
    expect: Precondition,
) -> Result<(Arc<Host>, Orphan), Rejection> {
    let Some(current_host) = cluster.hosts.get(&host).cloned() else {
        return Err(Rejection::NotFound { kind: "host".into(), name: host.to_string() });
    };
    check_revision("host", &current_host.meta.name, current_host.meta.revision, expect)?;
    match current_host.orphans.iter().find(|orphan| orphan.vm == vm).cloned() {
        Some(orphan) => Ok((current_host, orphan)),
        None => Err(Rejection::OrphanNotFound { host: current_host.meta.name.to_string(), vm }),
    }
}

/// Adopts an orphan. A VM that has migrated to it since the backup first leaves the host that the backup knew.
pub(super) fn adopt(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    host: HostUid,
    uid: VmUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    with_own_boot_disk(cluster, changes, (host, uid), expect, |cluster, changes| {
        if cluster.has_migrated_since_backup(uid, host) {
            storage::leave_host(cluster, changes, uid, None, false);
        }
        adopt_unplaced(cluster, changes, at, host, uid, expect)
    })
}

/// Gives an orphan the volume that it has made its boot disk since the backup, and runs `decide`. A rejection changes nothing.
fn with_own_boot_disk(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    (host, uid): (HostUid, VmUid),
    expect: Precondition,
    decide: impl FnOnce(&mut Cluster, &mut Vec<Change>) -> Result<Outcome, Rejection>,
) -> Result<Outcome, Rejection> {
    let (_, orphan) = find_orphan(cluster, host, uid, expect)?;
    let (before, first_change) = (cluster.clone(), changes.len());
    if let Some(taken) = before.volume_taken_by_orphan(host, &orphan) {
        volume::give_to_orphan(cluster, changes, taken, (host, uid))?;
    }
    decide(cluster, changes).inspect_err(|_| {
        *cluster = before;
        changes.truncate(first_change);
    })
}

/// Checks that no other host that is alive may still start or run a VM that has left it.
fn check_former_hosts(cluster: &Cluster, host: HostUid, uid: VmUid) -> Result<(), Rejection> {
    let listed = cluster.unfenced_hosts.get(&uid).into_iter().flatten().filter(|other| **other != host);
    for former in listed.filter_map(|other| cluster.hosts.get(other)) {
        let may_run = |eviction: &Eviction| eviction.vm == uid && !cluster.is_inert_eviction(former.uid(), eviction);
        if former.liveness == Liveness::Alive && former.evictions.iter().any(may_run) {
            let (name, reason) = (former.meta.name.to_string(), vm::UNCONFIRMED_EVICTION_REASON.into());
            return Err(Rejection::PlacementBlockedByHost { name, reason });
        }
    }
    Ok(())
}

/// An adopted VM may start at once, and the update may reboot its host at any moment.
fn check_not_being_updated(cluster: &Cluster, host: &Host) -> Result<(), Rejection> {
    if cluster.has_claims() && cluster.claims_on_host(host).any(|claim| claim.operation == Operation::Rollout) {
        let (name, reason) = (host.meta.name.to_string(), "it is being updated; try again afterwards".into());
        return Err(Rejection::PlacementBlockedByHost { name, reason });
    }
    Ok(())
}

fn adopt_unplaced(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    host: HostUid,
    uid: VmUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let (target, orphan) = find_orphan(cluster, host, uid, expect)?;
    let existing = cluster.vms.get(&uid).cloned();
    if let Some(existing) = &existing
        && let Some(assignment) = &existing.assignment
    {
        // The host has not reported yet that the VM is no longer an orphan.
        let done = assignment.host == host && !existing.meta.is_deleting();
        let name = existing.meta.name.to_string();
        return if done { Ok(Outcome::Vm(uid)) } else { Err(Rejection::OrphanVmExists { vm: uid, name }) };
    }
    check_not_being_updated(cluster, &target)?;
    // Only an orphan that runs has kept the former host of its VM from beginning a start.
    if !orphan.running && cluster.remembers_evictions() {
        check_former_hosts(cluster, host, uid)?;
    }
    let unknown_resources = || Rejection::OrphanResourcesUnknown { host: target.meta.name.to_string(), vm: uid };
    let placement = cluster.orphan_placements.get(&(host, uid)).cloned().ok_or_else(unknown_resources)?;
    let is_known = existing.is_some();
    let adopted = match existing {
        Some(existing) => {
            let restart_count = super::latest_request_count(existing.restart_count, placement.restart_count);
            Vm { restart_count, unplaced: None, observed: None, ..Vm::clone(&existing) }
        }
        None => {
            if cluster.vm_by_name(&placement.project, &placement.name).is_some() {
                return Err(Rejection::NameTaken { kind: "VM".into(), name: placement.name.to_string() });
            }
            volume::check_not_being_removed(cluster, VolumeUid(uid.0), &placement.name)?;
            let mut vm = vm_from_orphan(cluster, &placement, at);
            volume::fit_to_kept_boot_disk(cluster, &mut vm)?;
            vm
        }
    };
    let mut adopted = adopted;
    // The host has forgotten which requests it executed and how runs ended. So a running VM continues, and a stopped
    // one that need not run stays off until it is started.
    (adopted.power.resume_count, adopted.power.reset_count) = (0, 0);
    if !matches!(adopted.spec.run, RunStrategy::Always | RunStrategy::Halted) {
        adopted.power.off = !orphan.running;
    }
    // The over-subscription ratios at its placement are no longer known, so its resources are accepted as they are.
    vm::check_resources_match_spec(&adopted.spec, &target, None, &placement.resources)
        .map_err(|_| unknown_resources())?;
    let others = cluster.occupied_except(host, Some(uid));
    if let Some(shortage) = others.shortage(&target.inventory, &placement.resources) {
        return Err(Rejection::DoesNotFit(shortage));
    }
    volume::check_readopt(cluster, uid, host, &adopted.meta.project, &placement.disks)?;
    // Only a placement brings volumes along. This guest has other files, and would lose them at its next start.
    let elsewhere = cluster.stored_volumes_of(&adopted).find_map(|volume| {
        let other = volume.host.filter(|other| *other != host && cluster.remembers_evictions())?;
        let other = cluster.hosts.get(&other).map(|other| other.meta.name.clone());
        Some(crate::VolumeObstacle::OnOtherHost { volume: cluster.volume_label(volume), host: other })
    });
    if let Some(obstacle) = cluster.volume_obstacle(&adopted, &target).or(elsewhere) {
        let (name, reason) = (target.meta.name.to_string(), format!("it {obstacle}"));
        return Err(Rejection::PlacementBlockedByHost { name, reason });
    }
    // NICs come after everything else that can be rejected, because storing them changes networks.
    let (nic_specs, kept_nics) = network::nics_of_orphan(cluster, &adopted.meta.project, &placement.nics);
    if is_known {
        // The VM stays as the cluster knows it. Other NICs of its domain are detached.
        for (_, nic) in kept_nics {
            if adopted.all_nics().all(|own| own.index != nic.index && own.address.mac != nic.address.mac) {
                hotplug::mark_detaching(&mut adopted, DetachingDevice::Nic(nic));
            }
        }
    } else {
        let nic_plan = network::plan_nics(cluster, at, &adopted, &nic_specs, kept_nics)?;
        (adopted.spec.nics, adopted.nics) = (nic_specs, nic_plan.commit(cluster, changes));
    }
    cluster.remove_orphan_placement(host, uid);
    volume::readopt_volumes(cluster, changes, at, host, &mut adopted, &placement.disks);
    let runs_there = orphan.running || !stays_down(&adopted);
    place_vm(cluster, changes, at, host, adopted, placement.resources.clone());
    if runs_there {
        drain::note_start_in_place(cluster, changes, host);
    }
    Ok(Outcome::Vm(uid))
}

pub(super) fn remove(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    host: HostUid,
    uid: VmUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let (_, orphan) = find_orphan(cluster, host, uid, expect)?;
    // The disk stays with its holder, unless that would open it while this guest shuts down.
    let holder = cluster.volume_taken_by_orphan(host, &orphan).and_then(|taken| cluster.vms.get(&taken.holder?));
    if holder.is_some_and(|holder| !orphan.running || runs_from(cluster, holder, &orphan)) {
        return remove_with_known_disks(cluster, changes, at, host, uid, expect);
    }
    with_own_boot_disk(cluster, changes, (host, uid), expect, |cluster, changes| {
        remove_with_known_disks(cluster, changes, at, host, uid, expect)
    })
}

/// Whether a VM runs already from the boot disk of an orphan.
fn runs_from(cluster: &Cluster, vm: &Vm, orphan: &Orphan) -> bool {
    let boot_file = cluster.volume_file(&cluster.boot_disk(vm)).map(|file| file.id);
    boot_file == orphan.boot_file && vm.observed.as_ref().is_some_and(|observed| observed.state.is_active())
}

fn remove_with_known_disks(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    host: HostUid,
    uid: VmUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let (target, orphan) = find_orphan(cluster, host, uid, expect)?;
    // The state would forget that the orphan has the volume, and its holder would open it while that guest shuts down.
    if cluster.remembers_evictions()
        && let Some((contested, holder)) = cluster.volume_contested_by_orphan(&target, uid)
    {
        return Err(volume::volume_in_use_error(cluster, contested, holder));
    }
    if cluster
        .vms
        .get(&uid)
        .and_then(|existing| existing.assignment.as_ref())
        .is_some_and(|assignment| assignment.host != host)
    {
        claims::check(cluster.claims_on_vm(uid), Operation::Change)?;
        evict_duplicate(cluster, changes, &target, uid);
        return Ok(Outcome::Vm(uid));
    }
    if let Some(existing) = cluster.vms.get(&uid) {
        let here = existing.assignment.as_ref().is_some_and(|assignment| assignment.host == host);
        let name = existing.meta.name.to_string();
        let done = here && existing.meta.is_deleting();
        return if done { Ok(Outcome::Vm(uid)) } else { Err(Rejection::OrphanVmExists { vm: uid, name }) };
    }
    let placement = cluster.orphan_placements.get(&(host, uid)).cloned();
    let mut vm = match &placement {
        Some(placement) => vm_from_orphan(cluster, placement, at),
        None => placeholder_vm(uid, &orphan.name, at),
    };
    volume::fit_to_kept_boot_disk(cluster, &mut vm)?;
    if cluster.vm_by_name(&vm.meta.project, &vm.meta.name).is_some() {
        // While it is being removed, the VM is shown under its UID, a name that hardly any other VM has.
        vm.meta.name = uid.to_string().parse().unwrap_or(vm.meta.name);
        if cluster.vm_by_name(&vm.meta.project, &vm.meta.name).is_some() {
            return Err(Rejection::NameTaken { kind: "VM".into(), name: vm.meta.name.to_string() });
        }
    }
    vm.meta.deleted_at = Some(at);
    // Its resources stay booked until it is gone, unless other VMs have booked them already.
    let others = cluster.occupied_except(host, Some(uid));
    let assignment = placement.map(|placement| placement.resources.clone());
    let resources = assignment.filter(|assignment| others.shortage(&target.inventory, assignment).is_none());
    cluster.remove_orphan_placement(host, uid);
    // Its volumes are kept, and are free once it is gone. Volumes that other VMs have by now, or that are stored
    // elsewhere, are not its own.
    for disk in std::mem::take(&mut vm.spec.disks) {
        if volume::check_readopt(cluster, uid, host, &vm.meta.project, std::slice::from_ref(&disk)).is_ok() {
            volume::readopt_volumes(cluster, changes, at, host, &mut vm, &[disk]);
        }
    }
    place_vm(cluster, changes, at, host, vm, resources.unwrap_or_default());
    Ok(Outcome::Vm(uid))
}

/// Removes an orphan of a VM that is placed on another host. It is evicted with a stamp that is later than all that its
/// host has accepted.
fn evict_duplicate(cluster: &mut Cluster, changes: &mut Vec<Change>, target: &Host, uid: VmUid) {
    let existing_eviction = target.evictions.iter().find(|existing_eviction| existing_eviction.vm == uid);
    if existing_eviction.is_some_and(|existing_eviction| existing_eviction.with_disk) {
        return;
    }
    let others = cluster.occupied_except(target.uid(), Some(uid));
    let placement = cluster.orphan_placements.get(&(target.uid(), uid)).cloned();
    let placed = placement.iter().flat_map(|placement| &placement.disks);
    let mut volumes: Vec<_> = placed.map(|disk| disk.volume).collect();
    for attached in target.orphans.iter().filter(|orphan| orphan.vm == uid).flat_map(|orphan| &orphan.volumes) {
        if !volumes.contains(attached) {
            volumes.push(*attached);
        }
    }
    let existing_eviction = placement.map(|placement| placement.resources.clone());
    let resources = existing_eviction
        .filter(|existing_eviction| others.shortage(&target.inventory, existing_eviction).is_none())
        .unwrap_or_default();
    let incarnation = cluster.info.map_or_default(|info| info.incarnation);
    cluster.remove_orphan_placement(target.uid(), uid);
    let mut host = target.clone();
    host.evictions.retain(|existing_eviction| existing_eviction.vm != uid);
    let stamp = Stamp { incarnation, epoch: Epoch(cluster.revision.next().0) };
    host.evictions.push(Eviction { vm: uid, stamp, resources, volumes, with_disk: true, has_ended: false });
    host.evictions.sort_by_key(|existing_eviction| existing_eviction.vm);
    cluster.put_host(changes, host);
}

/// Places the VM on the host, with a higher epoch than the placement that created its domain.
fn place_vm(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    host: HostUid,
    mut vm: Vm,
    resources: Resources,
) {
    for disk in &vm.spec.disks {
        volume::set_owner(cluster, changes, disk.volume, Some(vm.uid()), Some(host));
    }
    volume::set_owner(cluster, changes, VolumeUid(vm.meta.uid), Some(vm.uid()), Some(host));
    // The domain may be what an eviction left there. From now on the new placement controls it.
    let listing =
        cluster.hosts.get(&host).filter(|host| host.evictions.iter().any(|eviction| eviction.vm == vm.uid())).cloned();
    if let Some(listing) = listing {
        let mut listing = Host::clone(&listing);
        listing.evictions.retain(|eviction| eviction.vm != vm.uid());
        cluster.put_host(changes, listing);
    }
    cluster.put_vm(changes, |revision| {
        vm.assignment = Some(Assignment { host, epoch: Epoch(revision.0), resources, at });
        if vm.spec.mobility.protection.is_on() {
            vm.protected_since = revision;
        }
        vm
    });
}

/// The VM that a host remembers, without its NICs. Labels, annotations and user data are lost; its disk and seed are on
/// the host.
fn vm_from_orphan(cluster: &Cluster, placement: &PlacedVm, at: Timestamp) -> Vm {
    let PlacedVm {
        vm,
        project,
        name,
        cpus,
        memory,
        performance,
        tuning,
        guest,
        devices,
        image_name,
        image,
        disk_size,
        disks,
        run,
        resources: _,
        restart_count,
        nics: _,
        dns,
        machine,
    } = placement;
    let same = cluster.images.values().find(|existing| existing.spec.sha256 == *image);
    let virtual_size = same.map_or(*disk_size, |existing| existing.spec.virtual_size);
    let spec = VmSpec {
        instance_type: None,
        preference: None,
        cpus: *cpus,
        memory: *memory,
        performance: *performance,
        tuning: *tuning,
        guest: guest.clone(),
        devices: devices.clone(),
        nics: Vec::new(),
        dns: dns.clone(),
        rules: Rules::default(),
        image: ImageRef { name: image_name.clone(), sha256: *image, virtual_size },
        disk_size: *disk_size,
        disks: disks.clone(),
        run: *run,
        grace: VmSpec::DEFAULT_GRACE_PERIOD,
        user_data: None,
        machine: machine.clone(),
        mobility: VmMobility::default(),
    };
    Vm { restart_count: *restart_count, ..Vm::new(Meta::new(project.clone(), name.clone(), vm.0, at), spec) }
}

/// A VM of which only UID and name are known. It exists only to be deleted.
fn placeholder_vm(uid: VmUid, domain_name: &str, at: Timestamp) -> Vm {
    let parsed =
        domain_name.split_once('/').and_then(|(project, name)| Some((project.parse().ok()?, name.parse().ok()?)));
    let word = |text: &str| text.parse::<Name>().expect("a lower-case word is a DNS label");
    let (project, name) = parsed.unwrap_or_else(|| (Name::default_project(), word("orphan")));
    let spec = VmSpec {
        instance_type: None,
        preference: None,
        cpus: 1,
        memory: VmSpec::MIN_MEMORY,
        performance: Performance::High,
        tuning: Tuning::of(Performance::High),
        guest: Guest::defaults(),
        devices: Vec::new(),
        nics: Vec::new(),
        dns: GuestDns::default(),
        rules: Rules::default(),
        image: ImageRef { name: word("unknown"), sha256: Sha256Digest([0; 32]), virtual_size: Bytes(0) },
        disk_size: Bytes(0),
        disks: Vec::new(),
        run: RunStrategy::Halted,
        grace: VmSpec::DEFAULT_GRACE_PERIOD,
        user_data: None,
        machine: Machine::default(),
        mobility: VmMobility::default(),
    };
    Vm::new(Meta::new(project, name, uid.0, at), spec)
}
