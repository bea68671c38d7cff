//! Computes what one host must run or remove, from the replicated state.

use std::collections::BTreeSet;

use berth_model::host::Eviction;
use berth_model::session::{Absent, DesiredEntry, DesiredNic, DesiredVm, PlacedVm, Present, SeedData};
use berth_model::vm::{Nic, Vm, VmSpec};
use berth_model::{HostUid, Incarnation, Stamp, VmUid};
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

/// The VMs that were sent to one host: all that the cluster placed on it or removed from it. Only changed VMs are
/// checked, and only their UIDs are stored, because a host has hundreds of VMs.
#[derive(Debug, Default)]
pub(crate) struct SentSet {
    incarnation: Incarnation,
    vms: BTreeSet<VmUid>,
    /// VMs that were left out because their user data cannot be decrypted. That can change without any change in the
    /// state.
    unreadable: BTreeSet<VmUid>,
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
        let incarnation = view.info.map(|info| info.incarnation).unwrap_or_default();
        let is_known = incarnation == self.incarnation;
        self.incarnation = incarnation;
        let evictions = view.hosts.get(&host).map_or(&[][..], |host| &host.evictions);
        let evicted = || evictions.iter().map(|ended| ended.vm).chain(view.vms_on(host).map(|vm| vm.uid()));
        let unopened = std::mem::take(&mut self.unreadable);
        let vms: BTreeSet<VmUid> = match changed_vms {
            ChangedVms::Some(vms) if is_known => vms.iter().copied().chain(unopened).collect(),
            ChangedVms::Some(_) | ChangedVms::All => evicted().chain(self.vms.iter().copied()).collect(),
        };
        let mut delta = DesiredSetDelta::default();
        for vm in vms {
            // No VM is placed on a host that may still run it because of an eviction.
            let placed = view.vms.get(&vm).filter(|vm| assigned_host(vm) == Some(host));
            let entry = match (placed, evictions.iter().find(|ended| ended.vm == vm)) {
                (Some(vm), _) => build_entry(view, vm, incarnation, seal).map(Some),
                (None, Some(Eviction { vm, stamp, resources: _, volumes: _, with_disk })) => {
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
    let mut vms = BTreeSet::new();
    let hosts = match &change.object {
        ObjectVersions::Vm { before, after } => match (before.as_deref(), after.as_deref()) {
            (Some(before), Some(after)) if host_relevant_fields(before) == host_relevant_fields(after) => [None, None],
            (before, after) => {
                let (left, entered) = (before.and_then(assigned_host), after.and_then(assigned_host));
                vms.extend(before.or(after).map(Vm::uid));
                [left, entered.filter(|_| entered != left)]
            }
        },
        // Evicted VMs are sent as absent until the host reports them gone, and the start lease of the host depends on
        // its liveness.
        ObjectVersions::Host { before, after: Some(after) } => {
            let (old, new) = (before.as_deref().map_or(&[][..], |host| &host.evictions), &after.evictions[..]);
            let ended = new.iter().filter(|ended| !old.contains(ended));
            vms.extend(ended.chain(old.iter().filter(|ended| !new.contains(ended))).map(|ended| ended.vm));
            let has_same_liveness = before.as_deref().is_some_and(|host| host.liveness == after.liveness);
            [(!vms.is_empty() || !has_same_liveness).then(|| after.uid()), None]
        }
        // A job holds its VM, and its end changes where the disks are. Their adoption changes the VM itself.
        ObjectVersions::Job { after: Some(job), .. } => {
            vms.extend(job.vm);
            [job.vm_host, None]
        }
        // Each NIC carries the settings of its network, and no network is deleted while a VM has a NIC in it.
        ObjectVersions::Network { before: Some(before), after: Some(after) } if before.spec != after.spec => {
            let in_project = view.vms_by_name(Some(&after.meta.project), None);
            let connected = in_project.filter(|vm| vm.nics.iter().any(|nic| nic.network == after.uid()));
            return connected
                .filter_map(|vm| Some((assigned_host(vm)?, ChangedVms::Some([vm.uid()].into()))))
                .collect();
        }
        _ => [None, None],
    };
    hosts.into_iter().flatten().map(|host| (host, ChangedVms::Some(vms.clone()))).collect()
}

/// The parts of a VM that are sent to its host. What the host reported changes most often and is not one of them.
fn host_relevant_fields(vm: &Vm) -> impl PartialEq {
    let Vm { meta, spec, restart_count, power, nics, plug_count, detaching: _, assignment, unplaced: _, observed: _ } =
        vm;
    let counters = (*restart_count, *power, *plug_count);
    (&meta.project, &meta.name, meta.is_deleting(), spec, counters, nics, assignment)
}

fn assigned_host(vm: &Vm) -> Option<HostUid> {
    vm.assignment.as_ref().map(|current| current.host)
}

fn build_entry(view: &Cluster, vm: &Vm, incarnation: Incarnation, seal: &dyn Seal) -> Result<DesiredEntry, String> {
    let assignment = vm.assignment.as_ref().expect("a VM in a host's bookings has an assignment");
    let stamp = Stamp { incarnation, epoch: assignment.epoch };
    if vm.meta.is_deleting() {
        let with_disk = !view.keeps_boot_disk(vm.uid(), assignment.host);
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
        disks: disks.clone(),
        run: *run,
        resources: assignment.resources.clone(),
        restart_count: vm.restart_count,
        nics: build_nics(view, vm),
        dns: dns.clone(),
        machine: machine.clone(),
    };
    let desired =
        DesiredVm { placed, stamp, grace: *grace, power: vm.power, plug_count: vm.plug_count, migration: None };
    Ok(DesiredEntry::Present(Box::new(Present {
        host: assignment.host,
        desired,
        seed_data,
        storage: view.vm_storage(vm),
    })))
}

/// The NICs of a VM, each with the network settings that the host needs.
fn build_nics(view: &Cluster, vm: &Vm) -> Vec<DesiredNic> {
    let desired_nic = |nic: &Nic| {
        let network = view.networks.get(&nic.network)?.to_host_network();
        Some(DesiredNic { index: nic.index, address: nic.address, network })
    };
    vm.nics.iter().filter_map(desired_nic).collect()
}

#[cfg(test)]
mod tests;
