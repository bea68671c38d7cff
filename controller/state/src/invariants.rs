//! Checks of the invariants of the replicated state, for tests and simulations.

mod guest_clusters;
mod migrations;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::network::{AddressAssignment, Network, NicAddress};
use berth_model::storage::VolumeRole;
use berth_model::vm::{Resources, Vm};
use berth_model::{HostUid, VmUid, VolumeUid};

use crate::cluster::{self, Cluster};
use crate::ipam::Ipam;
use crate::ledger::HostBookings;
use crate::mobility::{second_booking, spare_files};
use crate::policy_use::{PolicyUse, policy_of};

/// Returns a sentence for each violated invariant; empty if all hold.
///
/// It walks the whole state, so call it after every event only in small clusters.
pub fn check_invariants(cluster: &Cluster) -> Vec<String> {
    let mut broken = Vec::new();
    let mut bookings: BTreeMap<_, HostBookings> = BTreeMap::new();
    for (uid, vm) in &cluster.vms {
        if vm.uid() != *uid {
            broken.push(format!("VM {uid} is stored under another UID than its own, {}", vm.uid()));
        }
        if vm.meta.revision > cluster.revision {
            broken.push(format!(
                "VM {uid} has revision {}, but the state has revision {}",
                vm.meta.revision, cluster.revision
            ));
        }
        if cluster.vm_by_name(&vm.meta.project, &vm.meta.name).map(|indexed| indexed.uid()) != Some(*uid) {
            broken.push(format!("VM {uid} is missing in the index of names: {}", vm.meta.name));
        }
        let waits = vm.assignment.is_none() && !vm.meta.is_deleting();
        if waits != cluster.waiting_vms.contains_key(uid) {
            broken.push(if waits {
                format!("VM {uid} waits for a host, but is missing in the index of waiting VMs")
            } else {
                format!("VM {uid} does not wait for a host, but is in the index of waiting VMs")
            });
        }
        let Some(assignment) = &vm.assignment else {
            if vm.meta.is_deleting() {
                broken.push(format!("VM {uid} is being deleted and has no placement; it should be gone"));
            }
            continue;
        };
        if assignment.epoch.0 > vm.meta.revision.0 {
            broken.push(format!("VM {uid} has an epoch later than its revision"));
        }
        add_booking(&mut bookings, *uid, (assignment.host, &assignment.resources), &mut broken);
    }
    for migration in cluster.mobility.migrations.values() {
        if let Some(booking) = second_booking(migration) {
            add_booking(&mut bookings, migration.vm, booking, &mut broken);
        }
    }
    if cluster.vm_uids_by_name.len() != cluster.vms.len() {
        broken.push(format!(
            "the index of VM names has {} entries for {} VMs",
            cluster.vm_uids_by_name.len(),
            cluster.vms.len()
        ));
    }
    if let Some(uid) = cluster.waiting_vms.keys().find(|uid| !cluster.vms.contains_key(*uid)) {
        broken.push(format!("VM {uid} is in the index of waiting VMs, but does not exist"));
    }
    if !cluster.held_vms.iter().copied().eq(cluster.vms.values().filter(|vm| vm.hold.is_some()).map(|vm| vm.uid())) {
        broken.push("the index of held VMs differs from their holds".into());
    }
    check_other_users_of_volumes(cluster, &mut broken);
    check_groupings(cluster, &mut broken);
    check_hosts(cluster, &mut broken);
    check_networks(cluster, &mut broken);
    check_volumes(cluster, &mut broken);
    check_storage(cluster, &mut broken);
    migrations::check(cluster, &mut broken);
    guest_clusters::check(cluster, &mut broken);
    check_rollout(cluster, &mut broken);
    check_requests(cluster, &mut broken);
    check_versions(cluster, &mut broken);
    let mut grants = cluster.accounts.values().flat_map(|account| &account.grants);
    if !cluster.accounts.is_empty() && !grants.any(Cluster::is_admin_grant) {
        broken.push("there are accounts, but none of them is an administrator".into());
    }
    let recomputed: imbl::OrdMap<_, _> =
        bookings.into_iter().map(|(host, indexed)| (host, Arc::new(indexed))).collect();
    if cluster.recompute_digest() != cluster.digest_sum
        || cluster.idempotency_cache.recompute_digests() != cluster.idempotency_cache.digests
    {
        broken.push("the stored digest differs from the digest of the state".into());
    }
    if cluster.recount_usage() != cluster.usage {
        broken.push("the usage of projects differs from the sum of their objects".into());
    }
    if cluster.kube.rebuilt() != cluster.kube {
        broken.push("the indices of Kubernetes objects differ from the objects".into());
    }
    if recomputed != cluster.bookings {
        broken.push("the ledger differs from the sum of the assignments".into());
    }
    broken
}

fn check_groupings(cluster: &Cluster, broken: &mut Vec<String>) {
    let selected = cluster.budgets.values().map(|budget| (budget.meta.uid, cluster.search_vms_of_budget(budget)));
    if cluster.vms_by_budget != selected.filter(|(_, vms)| !vms.is_empty()).collect() {
        broken.push("the index of budgets differs from the labels of the VMs".into());
    }
    let mut kinds = crate::host_kinds::HostsByKind::default();
    cluster.hosts.values().for_each(|host| kinds.update(None, Some(host)));
    if kinds != cluster.hosts_by_kind {
        broken.push("the index of kinds differs from the hosts".into());
    }
}

fn add_booking(
    bookings: &mut BTreeMap<HostUid, HostBookings>,
    vm: VmUid,
    (host, resources): (HostUid, &Resources),
    broken: &mut Vec<String>,
) {
    let indexed = bookings.entry(host).or_default();
    for thread in resources.exclusive_threads() {
        if let Some(other) = indexed.thread_owner(thread) {
            broken.push(format!("thread {thread} of host {host} is booked by {other} and {vm}"));
        }
    }
    for device in &resources.devices {
        if let Some(other) = indexed.device_owner(*device) {
            broken.push(format!("device {device} of host {host} is booked by {other} and {vm}"));
        }
    }
    indexed.book(vm, resources);
}

/// Members of an earlier release would halt at a snapshot with such an object (invariant: Cluster version decides formats).
fn check_versions(cluster: &Cluster, broken: &mut Vec<String>) {
    let Some(info) = cluster.info else { return };
    for object in cluster.objects() {
        let object = object.to_ref();
        let (kind, name, required) = (object.kind().name(), &object.meta().name, object.required_cluster_version());
        if required > info.version.max(berth_stored::FIRST_CLUSTER_VERSION) {
            broken.push(format!("{kind} {name} has a field of cluster version {required} at version {}", info.version));
        }
    }
}

fn check_other_users_of_volumes(cluster: &Cluster, broken: &mut Vec<String>) {
    let mut rebuilt = Cluster::default();
    for vm in cluster.vms.values() {
        rebuilt.index_stray_volumes(None, Some(vm));
    }
    for ((host, _), placement) in &cluster.orphan_placements {
        rebuilt.index_orphan(*host, placement);
    }
    for host in cluster.hosts.values() {
        rebuilt.index_disks_of_orphans(None, Some(host));
    }
    if rebuilt.stray_users != cluster.stray_users
        || rebuilt.orphans_by_volume != cluster.orphans_by_volume
        || rebuilt.orphans_by_disk != cluster.orphans_by_disk
    {
        broken.push("the indices of other users of volumes differ from what hosts have reported".into());
    }
}

fn check_hosts(cluster: &Cluster, broken: &mut Vec<String>) {
    for (uid, host) in &cluster.hosts {
        if host.uid() != *uid {
            broken.push(format!("host {uid} is stored under another UID than its own, {}", host.uid()));
        }
        if host.meta.revision > cluster.revision {
            broken.push(format!(
                "host {uid} has revision {}, but the state has revision {}",
                host.meta.revision, cluster.revision
            ));
        }
        if host.evictions.iter().any(|eviction| cluster.vms.get(&eviction.vm).is_some_and(|vm| is_on_host(vm, *uid))) {
            broken.push(format!("host {uid} has a placement and an eviction of the same VM"));
        }
        if cluster.host_by_name(&host.meta.name).map(|eviction| eviction.uid()) != Some(*uid) {
            broken.push(format!("host {uid} is missing in the index of names: {}", host.meta.name));
        }
    }
    let mut unfenced: imbl::OrdMap<VmUid, imbl::OrdSet<HostUid>> = imbl::OrdMap::new();
    for (uid, host) in &cluster.hosts {
        for vm in cluster::unfenced_vms(host) {
            unfenced.entry(vm).or_default().insert(*uid);
        }
    }
    if unfenced != cluster.unfenced_hosts {
        broken.push("the index of unfenced VMs differs from what the hosts list".into());
    }
    let awaiting_report: imbl::OrdSet<_> =
        cluster.hosts.values().filter(|host| host.awaiting_report_since.is_some()).map(|host| host.uid()).collect();
    if awaiting_report != cluster.hosts_awaiting_report {
        broken.push("the index of hosts that have yet to report differs from the hosts".into());
    }
    if cluster.host_uids_by_name.len() != cluster.hosts.len() {
        broken.push(format!(
            "the index of host names has {} entries for {} hosts",
            cluster.host_uids_by_name.len(),
            cluster.hosts.len()
        ));
    }
    if let Some(host) = cluster.bookings.keys().find(|host| !cluster.hosts.contains_key(*host)) {
        broken.push(format!("host {host} has bookings, but does not exist"));
    }
}

fn check_networks(cluster: &Cluster, broken: &mut Vec<String>) {
    let (mut addresses, mut numbers) = (Ipam::default(), BTreeSet::new());
    for (uid, network) in &cluster.networks {
        let spec = &network.spec;
        if network.uid() != *uid {
            broken.push(format!("network {uid} is stored under another UID than its own, {}", network.uid()));
        }
        if addresses.overlapping_network(&spec.v4).is_some() || addresses.overlapping_network_v6(&spec.v6).is_some() {
            broken.push(format!("network {uid} overlaps another one: {} or {}", spec.v4, spec.v6));
        }
        if !numbers.insert(network.number) || network.number >= cluster.next_network_number {
            broken.push(format!("number {} of network {uid} is used twice, or will be assigned again", network.number));
        }
        if cluster.network_by_name(&network.meta.project, &network.meta.name).map(|indexed| indexed.uid()) != Some(*uid)
        {
            broken.push(format!("network {uid} is missing in the index of names: {}", network.meta.name));
        }
        addresses.add_network(network);
    }
    if cluster.network_uids_by_name.len() != cluster.networks.len() {
        broken.push(format!(
            "the index of network names has {} entries for {} networks",
            cluster.network_uids_by_name.len(),
            cluster.networks.len()
        ));
    }
    if let Some(uid) = cluster.next_addresses.keys().find(|uid| !cluster.networks.contains_key(*uid)) {
        broken.push(format!("the next address of network {uid} is stored, but the network does not exist"));
    }
    for (uid, vm) in &cluster.vms {
        if vm.nics.len() != vm.spec.nics.len() {
            broken.push(format!("VM {uid} requests {} NICs and has {}", vm.spec.nics.len(), vm.nics.len()));
        }
        for (spec, nic) in vm.spec.nics.iter().zip(&vm.nics) {
            let NicAddress { mac, v4, v6 } = nic.address;
            let Some(network) = cluster.networks.get(&nic.network) else {
                broken.push(format!("VM {uid} has a NIC in network {}, which does not exist", nic.network));
                continue;
            };
            if network.meta.project != vm.meta.project || network.meta.name != spec.network {
                broken.push(format!("VM {uid} has a NIC in another network than requested"));
            }
            if spec.mac.is_some_and(|spec| spec != mac) || network.spec.v6_address_for(v4) != v6 {
                broken.push(format!("VM {uid} has a NIC with wrong addresses: {mac}, {v4}, {v6}"));
            }
        }
        for nic in vm.all_nics() {
            let NicAddress { mac, v4, .. } = nic.address;
            let is_free =
                |network: &Arc<Network>| !network.spec.assigns_addresses() || addresses.is_free(&network.spec, v4);
            if !cluster.networks.get(&nic.network).is_some_and(is_free)
                || addresses.mac_owner(nic.network, mac).is_some()
            {
                broken.push(format!("{v4} or {mac} of VM {uid} is assigned twice, or is not available for NICs"));
            }
            if vm.all_nics().filter(|other| other.index == nic.index || other.address.mac == mac).count() != 1 {
                broken.push(format!("VM {uid} has two NICs with index {} or address {mac}", nic.index));
            }
            addresses.update_nics(*uid, &[], &[nic]);
        }
    }
    let mut policy_use = imbl::OrdMap::<_, PolicyUse>::new();
    for (key, policy) in cluster.network_objects.iter().filter_map(|(key, object)| Some((key, policy_of(object)?))) {
        policy_use.entry(key.project.clone()).or_default().replace(None, Some(policy));
    }
    if crate::token_index::TokenIndex::of(cluster.tokens.values().map(AsRef::as_ref)) != cluster.token_index {
        broken.push("the index of tokens differs from the tokens".into());
    }
    let assigned = cluster.network_objects.values().filter_map(|object| Some(object.assignment.as_ref()?.address));
    if assigned.collect::<BTreeSet<_>>().iter().ne(cluster.assigned_addresses.keys()) {
        broken.push("the index of assigned addresses differs from the network objects".into());
    }
    if policy_use != cluster.policy_use {
        broken.push("the index of policies differs from the policies".into());
    }
    let mut external = BTreeSet::new();
    for (key, object) in &cluster.network_objects {
        let reserved = cluster.reserved_address(object);
        let network = object.spec.network().and_then(|name| cluster.network_by_name(&key.project, name));
        if reserved.is_some_and(|v4| network.is_none_or(|network| !addresses.is_free(&network.spec, v4))) {
            broken.push(format!("the address of {key:?} in its network is assigned twice"));
        }
        addresses.replace_address(None, reserved);
        if let Some((AddressAssignment { address, .. }, pool)) = object.assignment.as_ref().zip(object.pool())
            && !(external.insert(*address) && cluster.address_pool(pool).is_some_and(|pool| pool.contains(*address)))
        {
            broken.push(format!("{address} of {key:?} is assigned twice, or is not in its pool"));
        }
    }
    if addresses != cluster.ipam {
        broken.push("the index of addresses differs from the addresses of the NICs".into());
    }
}
/// Every file has one owner and is not being removed, and a volume has one job at most.
fn check_storage(cluster: &Cluster, broken: &mut Vec<String>) {
    if cluster.storage.index != cluster.rebuild_storage_index() {
        broken.push("the indices of pools and jobs differ from the objects".into());
    }
    let volumes = cluster.volumes.values().filter_map(|volume| cluster.volume_file(volume));
    let snapshots = cluster.storage.snapshots.values().flat_map(|snapshot| snapshot.files());
    let removed = cluster.running_jobs().filter_map(|job| job.deleted_file());
    let mut unique = std::collections::BTreeSet::new();
    let spare = cluster.migrations_under_way().flat_map(|migration| spare_files(migration));
    for file in volumes.chain(snapshots).chain(removed.chain(spare).cloned()) {
        if let Some(tree) = file.tree() {
            let is_elsewhere =
                |other: &berth_model::storage::DiskFile| (&other.pool, other.host) != (&file.pool, file.host);
            if cluster.volumes_in_tree(tree).count() > 1
                || cluster.snapshots_in_tree(tree).any(|(_, disk)| is_elsewhere(&disk.file))
            {
                broken.push(format!("the tree of layers {tree} has two volumes, or is in two places"));
            }
        }
        // A cluster may have a backup pool and a copy of it.
        let key = (file.series.map(|_| file.pool.clone()), file.device.unwrap_or_else(|| file.id.to_string()));
        if cluster.pool(&file.pool).is_none() || !unique.insert(key) {
            broken.push(format!("disk {} has no pool, has two owners, or is removed while it is in use", file.id));
        }
    }
    for job in cluster.running_jobs() {
        if job
            .locked_volumes()
            .any(|volume| cluster.job_of_volume(volume) != Some(job) || cluster.volume(volume).is_none())
        {
            broken.push(format!("job {} works on a volume that is gone or has another job", job.meta.uid));
        }
    }
}

/// Each volume belongs to one VM at most, and is stored on the host of that VM.
fn check_volumes(cluster: &Cluster, broken: &mut Vec<String>) {
    let mut holders: BTreeMap<VolumeUid, VmUid> = BTreeMap::new();
    for vm in cluster.vms.values() {
        let boot_disk = cluster.volumes.get(&VolumeUid(vm.meta.uid));
        if boot_disk.is_some_and(|volume| volume.spec.size != vm.spec.disk_size) {
            broken.push(format!("the boot disk of VM {} has another size than its spec", vm.uid()));
        }
        for volume in vm.all_volumes().chain(boot_disk.map(|volume| volume.uid())) {
            if let Some(other) = holders.insert(volume, vm.uid()) {
                broken.push(format!("volume {volume} belongs to two VMs: {other} and {}", vm.uid()));
            }
            let host = vm.assignment.as_ref().map(|assignment| assignment.host);
            let is_reachable = cluster.volumes.get(&volume).is_some_and(|volume| {
                if cluster.is_shared_pool(volume.storage.pool_name()) {
                    volume.host.is_none()
                } else {
                    let is_arriving = cluster.job_of_volume(volume.uid()).is_some_and(|job| job.host == host);
                    host.is_none()
                        || volume.host == host
                        || is_arriving && volume.storage.role == VolumeRole::UnusedCopy
                }
            });
            if !is_reachable {
                broken.push(format!("volume {volume} of VM {} is not stored on the host of the VM", vm.uid()));
            }
        }
        for disk in &vm.spec.disks {
            if cluster.volumes.get(&disk.volume).is_none_or(|volume| volume.spec != disk.spec) {
                broken.push(format!("the disk of VM {} differs from its volume {}", vm.uid(), disk.volume));
            }
        }
    }
    let mut indices = Cluster::default();
    for (uid, volume) in &cluster.volumes {
        if volume.uid() != *uid || volume.meta.revision > cluster.revision {
            broken.push(format!("volume {uid} is stored under another UID, or has a later revision than the state"));
        }
        if volume.holder != holders.get(uid).copied() {
            broken.push(format!(
                "the stored owner of volume {uid} is {:?}, but the VM that has it is {:?}",
                volume.holder,
                holders.get(uid)
            ));
        }
        indices.index_volume(None, Some(volume));
    }
    if indices.volume_uids_by_name != cluster.volume_uids_by_name
        || indices.volume_bytes_by_host != cluster.volume_bytes_by_host
    {
        broken.push("the indices of volumes differ from the volumes".into());
    }
}

fn is_on_host(vm: &Vm, host: HostUid) -> bool {
    vm.assignment.as_ref().is_some_and(|assignment| assignment.host == host)
}

fn check_rollout(cluster: &Cluster, broken: &mut Vec<String>) {
    let due = cluster.updates.current_batch();
    for machine in cluster.updates.machines.values() {
        if cluster.updates.rollout.is_none() || machine.stage.is_under_way() && !due.contains(&machine) {
            broken.push(format!("machine {} is {} out of turn", machine.meta.name, machine.stage.name()));
        }
    }
}

fn check_requests(cluster: &Cluster, broken: &mut Vec<String>) {
    let requests = &cluster.idempotency_cache;
    if requests.by_id.len() != requests.by_sequence.len() || requests.iter().count() != requests.by_id.len() {
        broken.push("the indices of remembered requests by ID and by sequence number differ".into());
    }
    if requests.by_sequence.get_max().is_some_and(|(last, _)| *last >= requests.next_sequence) {
        broken.push("a remembered request has a sequence number that is not assigned yet".into());
    }
}
