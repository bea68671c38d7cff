//! Computes what one host must run or remove, from the replicated state.

mod migration;
mod restored;

use std::collections::BTreeSet;

use berth_model::host::{Eviction, Host};
use berth_model::session::{Absent, DesiredEntry, DesiredNic, DesiredVm, PlacedVm, Present, SeedData};
use berth_model::storage::VmStorage;
use berth_model::vm::{Nic, NicSpec, Resources, Vm, VmSpec};
use berth_model::volume::Disk;
use berth_model::{Epoch, HostUid, Incarnation, Stamp, VmUid};
use berth_state::contested_volumes::OtherUser;
use berth_state::record::decode_seed_data;
use berth_state::{Change, Cluster, ObjectVersions};

use crate::ports::Seal;

/// VMs whose entries in a host's desired set may have changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ChangedVms {
    Some(BTreeSet<VmUid>),
    All,
}

impl Default for ChangedVms {
    fn default() -> Self {
        Self::Some(BTreeSet::new())
    }
}

impl ChangedVms {
    pub fn merge(&mut self, other: Self) {
        match (&mut *self, other) {
            (Self::Some(current), Self::Some(vms)) => current.extend(vms),
            (Self::Some(_), Self::All) => *self = Self::All,
            (Self::All, _) => {}
        }
    }
}

/// What a VM has on one host.
struct Placement<'a> {
    host: HostUid,
    epoch: Epoch,
    resources: &'a Resources,
    storage: VmStorage,
}

/// The VMs that were sent to one host: all that the cluster placed on it or removed from it. Only changed VMs are
/// checked, and only their UIDs are stored, because a host has hundreds of VMs.
#[derive(Debug, Default)]
pub(crate) struct SentSet {
    incarnation: Incarnation,
    vms: BTreeSet<VmUid>,
    /// VMs that were left out because their user data cannot be decrypted. That can change without any change in the
    /// state.
    unreadable: BTreeSet<VmUid>,
    /// Whether the state does not know the present boot of the host yet, and so lacks the holds that follow from it.
    pub(crate) is_boot_unknown: bool,
    /// VMs that were sent with such a hold in advance.
    held_in_advance: BTreeSet<VmUid>,
    /// VMs that wait for an orphan with one of their volumes. No change names them when that orphan is gone.
    held_for_orphans: BTreeSet<VmUid>,
}

/// Difference to what was sent before.
#[derive(Debug, Default)]
pub(crate) struct DesiredSetDelta {
    /// New and changed entries.
    pub(crate) entries: Vec<DesiredEntry>,
    /// VMs that are no longer in the set.
    pub(crate) removed: Vec<VmUid>,
    /// VMs that were left out because their user data cannot be decrypted, with the reason. Such a VM keeps running,
    /// but is not started without the data that it needs.
    pub(crate) unreadable: Vec<(VmUid, String)>,
}

impl SentSet {
    /// Updates the set to this view and returns the difference. Checks only the VMs in `concern` and may repeat
    /// unchanged entries. Other changes that the view already shows are notified soon.
    pub(crate) fn update(
        &mut self,
        view: &Cluster,
        host: HostUid,
        changed_vms: &ChangedVms,
        seal: &dyn Seal,
    ) -> DesiredSetDelta {
        let incarnation = view.info.map_or_default(|info| info.incarnation);
        let is_known = incarnation == self.incarnation;
        self.incarnation = incarnation;
        let evictions = view.hosts.get(&host).map_or(&[][..], |host| &host.evictions);
        let all = || {
            let migrating = view.migrations_under_way_on(host).map(|migration| migration.vm);
            evictions.iter().map(|ended| ended.vm).chain(view.vms_on(host).map(|vm| vm.uid())).chain(migrating)
        };
        let mut unopened = std::mem::take(&mut self.unreadable);
        unopened.append(&mut self.held_for_orphans);
        if !self.is_boot_unknown {
            unopened.append(&mut self.held_in_advance);
        }
        let vms: BTreeSet<VmUid> = match changed_vms {
            ChangedVms::Some(vms) if is_known => vms.iter().copied().chain(unopened).collect(),
            ChangedVms::Some(_) | ChangedVms::All => all().chain(self.vms.iter().copied()).collect(),
        };
        let mut delta = DesiredSetDelta::default();
        for vm in vms {
            // No VM is placed on a host that may still run it because of an eviction.
            let placed = view.vms.get(&vm).and_then(|vm| Some((vm, placement_on(view, vm, host)?)));
            let entry = match (placed, evictions.iter().find(|ended| ended.vm == vm)) {
                (Some((vm, mut placement)), _) => {
                    if placement.storage.job.is_some()
                        && let Some((_, OtherUser::Orphan(..))) = view.contested_volume(vm)
                    {
                        self.held_for_orphans.insert(vm.uid());
                    }
                    if self.is_boot_unknown && view.takes_turn(vm) {
                        placement.storage.job.get_or_insert(vm.meta.uid);
                        self.held_in_advance.insert(vm.uid());
                    }
                    build_entry(view, vm, placement, incarnation, seal).map(Some)
                }
                (None, Some(Eviction { vm, stamp, resources: _, volumes: _, with_disk, has_ended: _ })) => {
                    let with_disk = *with_disk && !view.keeps_boot_disk(*vm, host);
                    Ok(Some(DesiredEntry::Absent(Absent { vm: *vm, stamp: *stamp, with_disk })))
                }
                (None, None) => Ok(None),
            };
            match entry {
                Ok(Some(entry)) => {
                    self.vms.insert(vm);
                    delta.entries.push(entry);
                }
                Ok(None) => delta.removed.extend(self.vms.take(&vm)),
                Err(reason) => {
                    delta.removed.extend(self.vms.take(&vm));
                    delta.unreadable.push((vm, reason));
                    self.unreadable.insert(vm);
                }
            }
        }
        delta
    }
}

/// The hosts whose desired sets this change may affect, each with the affected VMs. `view` shows the change.
pub fn affected_hosts(view: &Cluster, change: &Change) -> Vec<(HostUid, ChangedVms)> {
    let (mut vms, mut migrations) = (BTreeSet::new(), Vec::new());
    let hosts = match &change.object {
        ObjectVersions::Vm { before, after } => match (before.as_deref(), after.as_deref()) {
            (Some(before), Some(after)) if host_relevant_fields(before) == host_relevant_fields(after) => [None, None],
            (before, after) => {
                let (left, entered) = (before.and_then(assigned_host), after.and_then(assigned_host));
                vms.extend(before.or(after).map(Vm::uid));
                migrations.extend(vms.iter().filter_map(|vm| view.active_migration(*vm)));
                [left, entered.filter(|_| entered != left)]
            }
        },
        // Evicted VMs are sent as absent until the host reports them gone, and the start lease of the host depends on
        // its liveness.
        ObjectVersions::Host { before, after: Some(after) } => {
            let (old, new) = (before.as_deref().map_or(&[][..], |host| &host.evictions), &after.evictions[..]);
            let ended = new.iter().filter(|ended| !old.contains(ended));
            vms.extend(ended.chain(old.iter().filter(|ended| !new.contains(ended))).map(|ended| ended.vm));
            if before.as_deref().is_some_and(|before| peer_relevant_fields(before) != peer_relevant_fields(after)) {
                migrations.extend(view.migrations_under_way_on(after.uid()));
            }
            let has_same_leases =
                before.as_deref().is_some_and(|before| lease_relevant_fields(before) == lease_relevant_fields(after));
            [(!vms.is_empty() || !has_same_leases).then(|| after.uid()), None]
        }
        ObjectVersions::Migration { before, after }
            if migration::concerns_hosts(before.as_deref(), after.as_deref()) =>
        {
            migrations.extend(after.as_ref().or(before.as_ref()));
            [None, None]
        }
        // A job holds its VM, and its end changes where the disks are. Their adoption changes the VM itself.
        // A merge ends by its removal.
        ObjectVersions::Job { before, after }
            if let Some(job) = after.as_ref().or_else(|| before.as_ref().filter(|job| job.is_running())) =>
        {
            vms.extend(job.vm);
            // One that brings disks to the host of their VM reads nothing from there.
            let placed = job.vm.and_then(|vm| assigned_host(view.vms.get(&vm)?));
            [job.vm_host.or(placed), None]
        }
        // Each NIC carries the settings of its network, and no network is deleted while a VM has a NIC in it.
        ObjectVersions::Network { before: Some(before), after: Some(after) } if before.spec != after.spec => {
            let in_project = view.vms_by_name(Some(&after.meta.project), None);
            let connected = in_project.filter(|vm| vm.nics.iter().any(|nic| nic.network == after.uid()));
            let mut hosts = Vec::new();
            for vm in connected {
                hosts.extend(assigned_host(vm).map(|host| (host, ChangedVms::Some([vm.uid()].into()))));
                hosts
                    .extend(view.active_migration(vm.uid()).into_iter().flat_map(|found| migration::both_hosts(found)));
            }
            return hosts;
        }
        _ => [None, None],
    };
    let hosts = hosts.into_iter().flatten().map(|host| (host, ChangedVms::Some(vms.clone())));
    let of_migrations = migrations.into_iter().flat_map(|found| migration::both_hosts(found));
    let held = restored::hosts_with_changed_holds(view, change);
    hosts.chain(of_migrations).chain(held).chain(restored::hosts_with_contested_volumes(view, change)).collect()
}

/// The parts of a host that decide its start lease and the order for its keeper.
fn lease_relevant_fields(host: &Host) -> impl PartialEq {
    (host.liveness, &host.boot, &host.failover.guard, host.failover.fence)
}

/// The parts of a host that the other host of a migration is told.
fn peer_relevant_fields(host: &Host) -> impl PartialEq {
    (&host.meta.name, &host.address, &host.inventory.migration_address)
}

/// The parts of a VM that are sent to its host. What the host reported changes most often and is not one of them.
fn host_relevant_fields(vm: &Vm) -> impl PartialEq {
    let Vm {
        meta,
        spec,
        restart_count,
        power,
        nics,
        plug_count,
        detaching: _,
        assignment,
        unplaced: _,
        observed: _,
        protected_since: _,
        evicted_run: _,
        hold,
    } = vm;
    let counters = (*restart_count, *power, *plug_count, *hold);
    (&meta.project, &meta.name, meta.is_deleting(), spec, counters, nics, assignment)
}

fn assigned_host(vm: &Vm) -> Option<HostUid> {
    vm.assignment.as_ref().map(|current| current.host)
}

fn placement_on<'a>(view: &'a Cluster, vm: &'a Vm, host: HostUid) -> Option<Placement<'a>> {
    let Some(assignment) = vm.assignment.as_ref().filter(|assignment| assignment.host == host) else {
        return migration::second_placement(view, vm, host);
    };
    Some(Placement { host, epoch: assignment.epoch, resources: &assignment.resources, storage: view.vm_storage(vm) })
}

fn build_entry(
    view: &Cluster,
    vm: &Vm,
    Placement { host, epoch, resources, storage }: Placement<'_>,
    incarnation: Incarnation,
    seal: &dyn Seal,
) -> Result<DesiredEntry, String> {
    let stamp = Stamp { incarnation, epoch };
    // A switched migration must end first: only its hosts know which of them has the guest and the disks.
    if vm.meta.is_deleting() && view.active_migration(vm.uid()).is_none() {
        let with_disk = !view.keeps_boot_disk(vm.uid(), host);
        return Ok(DesiredEntry::Absent(Absent { vm: vm.uid(), stamp, with_disk }));
    }
    let seed_data = match &vm.spec.user_data {
        None => SeedData::default(),
        Some(sealed) => decode_seed_data(seal.open(sealed, vm.meta.uid.as_str().as_bytes())?),
    };
    let VmSpec {
        instance_type: _,
        cpus,
        memory,
        preference: _,
        performance,
        tuning,
        guest,
        devices,
        nics: _,
        dns,
        rules: _,
        image,
        disk_size,
        disks,
        run,
        grace,
        user_data: _,
        machine,
        mobility: _,
    } = &vm.spec;
    let placed = PlacedVm {
        vm: vm.uid(),
        project: vm.meta.project.clone(),
        name: vm.meta.name.clone(),
        cpus: *cpus,
        memory: *memory,
        performance: *performance,
        tuning: *tuning,
        guest: guest.clone(),
        devices: devices.clone(),
        image_name: image.name.clone(),
        image: image.sha256,
        disk_size: *disk_size,
        // Hosts of release 0.3 accept no other names.
        disks: disks.iter().map(|disk| Disk { name: disk.name.as_label(disk.volume.0), ..disk.clone() }).collect(),
        run: *run,
        resources: resources.clone(),
        restart_count: vm.restart_count,
        nics: build_nics(view, vm),
        dns: dns.clone(),
        machine: machine.clone(),
    };
    let migration = migration::build_order(view, vm, host);
    let desired =
        DesiredVm { placed, stamp, grace: *grace, power: vm.ordered_power(), plug_count: vm.plug_count, migration };
    Ok(DesiredEntry::Present(Box::new(Present { host, desired, seed_data, storage })))
}

/// The NICs of a VM, each with the network settings that the host needs.
fn build_nics(view: &Cluster, vm: &Vm) -> Vec<DesiredNic> {
    let desired_nic = |(nic, spec): (&Nic, &NicSpec)| {
        let network = view.networks.get(&nic.network)?.to_host_network();
        Some(DesiredNic { index: nic.index, address: nic.address, network, options: spec.options.clone() })
    };
    vm.nics.iter().zip(&vm.spec.nics).filter_map(desired_nic).collect()
}

#[cfg(test)]
mod migration_tests;
#[cfg(test)]
mod tests;
