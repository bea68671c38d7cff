//! The whole replicated state.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use berth_model::access::{Account, Role};
use berth_model::ceph::Ceph;
use berth_model::credential::{AccessLogHead, Authority, Token};
use berth_model::guest_cluster::GuestCluster;
use berth_model::host::{Eviction, Host, Liveness};
use berth_model::image::Image;
use berth_model::instancetype::{InstanceType, Preference};
use berth_model::mobility::{DisruptionBudget, Drain};
use berth_model::network::{Network, NetworkObject, NetworkObjectKey};
use berth_model::placement::Proposal;
use berth_model::project::{Project, Usage};
use berth_model::secret::Secret;
use berth_model::session::PlacedVm;
use berth_model::vm::{Resources, Vm};
use berth_model::volume::Volume;
use berth_model::{Bytes, ClusterId, HostUid, Incarnation, Name, NetworkUid, Revision, Timestamp, VmUid, VolumeUid};
use imbl::{OrdMap, OrdSet, Vector};
use ipnet::IpNet;

use crate::digest::{Checkpoint, Digest, DigestTag};
use crate::history::History;
use crate::ipam::Ipam;
use crate::kinds::ObjectVersions;
use crate::kube::KubeObjects;
use crate::ledger::HostBookings;
use crate::mobility::Mobility;
use crate::outcome::Change;
use crate::record;
use crate::requests::IdempotencyCache;
use crate::storage::Storage;
use crate::table::Table;

/// Facts about the cluster as a whole, from its bootstrap on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterInfo {
    pub id: ClusterId,
    /// How often the cluster was restored from a backup.
    pub incarnation: Incarnation,
    /// Cluster version, which decides formats and rules. Only a command raises it (invariant: Cluster version decides
    /// formats).
    pub version: u32,
    /// Entry time of the bootstrap.
    pub created_at: Timestamp,
}

/// The replicated state at one revision. Cloning is cheap, because all maps share their structure.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Cluster {
    /// None before the bootstrap.
    pub info: Option<ClusterInfo>,
    /// Revision of the last change.
    pub revision: Revision,
    /// Latest entry time. Only the command `CheckTime` sets it back.
    pub last_entry_time: Timestamp,
    pub time: crate::time::TimeRecord,
    pub vms: Table<VmUid, Arc<Vm>>,
    pub hosts: Table<HostUid, Arc<Host>>,
    pub images: OrdMap<Name, Arc<Image>>,
    pub instance_types: OrdMap<Name, Arc<InstanceType>>,
    pub preferences: OrdMap<Name, Arc<Preference>>,
    pub networks: Table<NetworkUid, Arc<Network>>,
    pub network_objects: Table<NetworkObjectKey, Arc<NetworkObject>>,
    /// Next address that each network assigns: the one after its last.
    pub(crate) next_addresses: OrdMap<NetworkUid, Ipv4Addr>,
    /// Number of the next network.
    pub(crate) next_network_number: u32,
    /// Subnets in which controllers and hosts reach each other. No network may overlap them.
    pub reserved_subnets: Vector<IpNet>,
    pub projects: OrdMap<Name, Arc<Project>>,
    /// While there are none, every operator certificate permits everything.
    pub accounts: OrdMap<Name, Arc<Account>>,
    /// Roles that operators created, without the built-in ones.
    pub roles: OrdMap<Name, Arc<Role>>,
    /// Certificate authority and revoked certificates.
    pub authority: Option<Arc<Authority>>,
    /// Tokens that replace a certificate, or with which one can be requested.
    pub tokens: OrdMap<Name, Arc<Token>>,
    /// Heads of the controllers' access logs, by member.
    pub access_log_heads: OrdMap<String, AccessLogHead>,
    /// By project and name.
    pub secrets: OrdMap<(Name, Name), Arc<Secret>>,
    /// The last drain of each host that had one.
    pub drains: Table<HostUid, Arc<Drain>>,
    /// By project and name.
    pub budgets: OrdMap<(Name, Name), Arc<DisruptionBudget>>,
    /// By project and name.
    pub guest_clusters: OrdMap<(Name, Name), Arc<GuestCluster>>,
    pub updates: crate::updates::Updates,
    pub ceph: Option<Arc<Ceph>>,
    pub settings: Option<Arc<berth_model::settings::Settings>>,
    pub notifications: Option<Arc<berth_model::problem::Notifications>>,
    pub volumes: Table<VolumeUid, Arc<Volume>>,
    pub storage: Storage,
    pub kube: KubeObjects,
    pub mobility: Mobility,
    /// What hosts remember of their orphans, by host and VM.
    pub orphan_placements: OrdMap<(HostUid, VmUid), Arc<PlacedVm>>,
    /// Moves that would improve the cluster, in the planner's order.
    pub move_proposals: Vector<Arc<Proposal>>,
    /// Answers to recent requests (invariant: Idempotent requests).
    pub idempotency_cache: IdempotencyCache,
    pub history: History,
    /// What accounts have changed before the history begins.
    pub audit: History,
    /// Recent digests, which members compare (invariant: Diverged members stop).
    pub checkpoints: Vector<Checkpoint>,
    /// Sum of the digests of all objects.
    pub(crate) digest_sum: Digest,
    /// Index: VM by project and name.
    pub(crate) vm_uids_by_name: OrdMap<(Name, Name), VmUid>,
    /// Index: network by project and name.
    pub(crate) network_uids_by_name: OrdMap<(Name, Name), NetworkUid>,
    /// Index: used subnets and addresses.
    pub ipam: Ipam,
    /// Index: usage of each project.
    pub(crate) usage: OrdMap<Name, Usage>,
    /// Index: by project, for those with a policy.
    pub(crate) policy_use: OrdMap<Name, crate::policy_use::PolicyUse>,
    pub(crate) token_index: crate::token_index::TokenIndex,
    /// Index: how many network objects have each address assigned.
    pub(crate) assigned_addresses: OrdMap<std::net::IpAddr, u32>,
    /// Index: volume by project and name.
    pub(crate) volume_uids_by_name: OrdMap<(Name, Name), VolumeUid>,
    /// Index: total size of the volumes in the built-in pool of each host, without boot disks.
    pub(crate) volume_bytes_by_host: OrdMap<HostUid, Bytes>,
    /// Index: host by name.
    pub(crate) host_uids_by_name: OrdMap<Name, HostUid>,
    /// Index: sum of the assignments on each host, and of the second bookings of migrations (invariant: No double booking).
    pub(crate) bookings: OrdMap<HostUid, Arc<HostBookings>>,
    /// Index: VMs that wait for a placement.
    pub(crate) waiting_vms: OrdMap<VmUid, ()>,
    /// Index: the VMs that each disruption budget selects, by its UID.
    pub(crate) vms_by_budget: OrdMap<berth_model::Uid, OrdSet<VmUid>>,
    pub(crate) hosts_by_kind: crate::host_kinds::HostsByKind,
    /// Index: VMs with a hold.
    pub(crate) held_vms: OrdSet<VmUid>,
    /// Index: VMs whose guests have a volume that does not belong to them.
    pub(crate) stray_users: OrdMap<VolumeUid, OrdSet<VmUid>>,
    /// Index: the orphan placements that have each volume.
    pub(crate) orphans_by_volume: OrdMap<VolumeUid, OrdSet<(HostUid, VmUid)>>,
    /// Index: the orphans that have each volume or boot file, according to their domains.
    pub(crate) orphans_by_disk: OrdMap<berth_model::Uid, OrdSet<(HostUid, VmUid)>>,
    /// Index: VMs that hosts list as orphans, or that were evicted from them.
    pub(crate) unfenced_hosts: OrdMap<VmUid, OrdSet<HostUid>>,
    /// Index: hosts that have not reported their VMs since a restore from a backup.
    pub(crate) hosts_awaiting_report: OrdSet<HostUid>,
}

/// Why a VM must not be placed, or not on this host: one of its domains may run on another host than the cluster chose.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UnfencedReason {
    /// The host lists the VM as an orphan, for example after a restore from a backup.
    Orphan(Arc<Host>),
    /// The VM was evicted from the host, which is alive again and has not reported the domain gone.
    Evicted(Arc<Host>),
    /// A backup that contains the VM was restored, and the host has not reported its VMs since.
    AwaitingReport(Arc<Host>),
}

/// Hosts, bookings, waiting VMs and volumes that a plan is based on. Cheap to create and to compare, because only
/// pointers are compared.
#[derive(Clone, Debug)]
pub struct PlanningBasis {
    hosts: Table<HostUid, Arc<Host>>,
    bookings: OrdMap<HostUid, Arc<HostBookings>>,
    waiting_vms: OrdMap<VmUid, ()>,
    volumes: Table<VolumeUid, Arc<Volume>>,
    storage: Storage,
}

impl PlanningBasis {
    /// Whether none of these has changed in `cluster`. The specs of waiting VMs may have changed.
    pub fn matches(&self, cluster: &Cluster) -> bool {
        self.hosts.ptr_eq(&cluster.hosts)
            && self.bookings.ptr_eq(&cluster.bookings)
            && self.waiting_vms.ptr_eq(&cluster.waiting_vms)
            && self.volumes.ptr_eq(&cluster.volumes)
            && self.storage.pools_on_hosts.ptr_eq(&cluster.storage.pools_on_hosts)
            && self.storage.jobs.ptr_eq(&cluster.storage.jobs)
    }
}

impl Cluster {
    /// Newest cluster version that this program supports. `docs/formats.md` lists what each version adds.
    pub const NEWEST_VERSION: u32 = 4;

    pub fn vm_by_name(&self, project: &Name, name: &Name) -> Option<&Arc<Vm>> {
        self.vm_uids_by_name.get(&(project.clone(), name.clone())).and_then(|uid| self.vms.get(uid))
    }

    /// VMs of one project or of all, sorted by project and name, after the given key.
    pub fn vms_by_name<'a>(
        &'a self,
        project: Option<&'a Name>,
        after: Option<&'a (Name, Name)>,
    ) -> impl Iterator<Item = &'a Arc<Vm>> + 'a {
        iter_by_name(&self.vm_uids_by_name, project, after).filter_map(|uid| self.vms.get(uid))
    }

    pub fn network_by_name(&self, project: &Name, name: &Name) -> Option<&Arc<Network>> {
        self.network_uids_by_name.get(&(project.clone(), name.clone())).and_then(|uid| self.networks.get(uid))
    }

    /// Networks of one project or of all, sorted by project and name, after the given key.
    pub fn networks_by_name<'a>(
        &'a self,
        project: Option<&'a Name>,
        after: Option<&'a (Name, Name)>,
    ) -> impl Iterator<Item = &'a Arc<Network>> + 'a {
        iter_by_name(&self.network_uids_by_name, project, after).filter_map(|uid| self.networks.get(uid))
    }

    pub fn host_by_name(&self, name: &Name) -> Option<&Arc<Host>> {
        self.host_uids_by_name.get(name).and_then(|uid| self.hosts.get(uid))
    }

    pub fn bookings(&self, host: HostUid) -> Option<&Arc<HostBookings>> {
        self.bookings.get(&host)
    }

    /// What a host remembers of its orphans, in ascending order of UID.
    pub fn orphan_placements_on(&self, host: HostUid) -> impl Iterator<Item = &Arc<PlacedVm>> {
        // A host has few orphans, and few hosts have any.
        self.orphan_placements.iter().filter(move |((on_host, _), _)| *on_host == host).map(|(_, placement)| placement)
    }

    /// Everything on a host that new VMs cannot use: its bookings, and the resources of its orphans and evicted VMs.
    pub fn occupied_resources(&self, host: HostUid) -> Arc<HostBookings> {
        self.occupied_except(host, None)
    }

    /// Like [`Cluster::occupied_resources`], but without the orphan and the eviction of the VM `except`.
    pub(crate) fn occupied_except(&self, host: HostUid, except: Option<VmUid>) -> Arc<HostBookings> {
        let mut occupied = self.bookings.get(&host).cloned().unwrap_or_default();
        for placement in self.orphan_placements_on(host).filter(|placement| Some(placement.vm) != except) {
            Arc::make_mut(&mut occupied).book(placement.vm, &placement.resources);
        }
        let evictions = self.hosts.get(&host).into_iter().flat_map(|stored| &stored.evictions);
        for eviction in evictions.filter(|eviction| Some(eviction.vm) != except) {
            Arc::make_mut(&mut occupied).book(eviction.vm, &eviction.resources);
        }
        occupied
    }

    /// Stores what a host remembers of one of its orphans.
    pub(crate) fn put_orphan_placement(&mut self, host: HostUid, placement: PlacedVm) {
        self.remove_orphan_placement(host, placement.vm);
        self.digest_sum.add(DigestTag::ORPHAN_PLACEMENT, &[&record::encode_orphan_placement(host, &placement)]);
        self.index_orphan(host, &placement);
        self.orphan_placements.insert((host, placement.vm), Arc::new(placement));
    }

    pub(crate) fn remove_orphan_placement(&mut self, host: HostUid, vm: VmUid) {
        if let Some(placement) = self.orphan_placements.remove(&(host, vm)) {
            self.unindex_orphan(host, &placement);
            self.digest_sum.remove(DigestTag::ORPHAN_PLACEMENT, &[&record::encode_orphan_placement(host, &placement)]);
        }
    }

    /// Why this VM cannot be placed on any host: it might run twice (invariant: One host per VM).
    ///
    /// A host without heartbeats from which the VM was evicted is no reason: it was fenced, or an operator has confirmed
    /// that it is dead. Nor is the host that has lost a migration of the VM.
    pub fn unfenced_reason(&self, vm: VmUid) -> Option<UnfencedReason> {
        let hosts = |uids: Option<&OrdSet<HostUid>>| {
            uids.into_iter().flatten().filter_map(|host| self.hosts.get(host)).cloned().collect::<Vec<_>>()
        };
        let listed = hosts(self.unfenced_hosts.get(&vm)).into_iter().find_map(|host| {
            if host.orphans.iter().any(|orphan| orphan.vm == vm) {
                return Some(UnfencedReason::Orphan(host));
            }
            let may_run = |eviction: &Eviction| eviction.vm == vm && !self.is_inert_eviction(host.uid(), eviction);
            (host.liveness == Liveness::Alive && host.evictions.iter().any(may_run))
                .then_some(UnfencedReason::Evicted(host))
        });
        listed.or_else(|| {
            let created = self.vms.get(&vm)?.meta.created_at;
            let is_from_backup = |host: &Arc<Host>| host.awaiting_report_since.is_some_and(|until| created <= until);
            hosts(Some(&self.hosts_awaiting_report))
                .into_iter()
                .find(is_from_backup)
                .map(UnfencedReason::AwaitingReport)
        })
    }

    /// Whether a host has not reported since a restore.
    pub fn awaits_reports(&self) -> bool {
        !self.hosts_awaiting_report.is_empty()
    }

    /// Whether the VM was evicted from the host, which has not confirmed its end. It can be placed on every other host.
    pub fn has_unconfirmed_eviction(&self, host: HostUid, vm: VmUid) -> bool {
        self.unfenced_hosts.get(&vm).is_some_and(|listing| listing.contains(&host))
            && self.hosts.get(&host).is_some_and(|host| host.evictions.iter().any(|eviction| eviction.vm == vm))
    }

    /// Updates the indices after a host changed.
    pub(crate) fn index_host<'a>(&mut self, before: Option<&'a Host>, after: Option<&'a Host>) {
        self.hosts_by_kind.update(before, after);
        self.index_disks_of_orphans(before, after);
        if before.map(|host| &host.images) != after.map(|host| &host.images) {
            self.storage.index.update_images(before, after);
        }
        let (old, new) = (before.map_or_default(unfenced_vms), after.map_or_default(unfenced_vms));
        if let Some(host) = before.or(after).map(Host::uid) {
            if after.is_some_and(|host| host.awaiting_report_since.is_some()) {
                self.hosts_awaiting_report.insert(host);
            } else {
                self.hosts_awaiting_report.remove(&host);
            }
            for gone in old.difference(&new) {
                let mut listing = self.unfenced_hosts.remove(gone).unwrap_or_default();
                listing.remove(&host);
                if !listing.is_empty() {
                    self.unfenced_hosts.insert(*gone, listing);
                }
            }
            for added in new.difference(&old) {
                self.unfenced_hosts.entry(*added).or_default().insert(host);
            }
        }
        let name = |host: &'a Host| &host.meta.name;
        if before.map(name) != after.map(name) {
            if let Some(host) = before {
                self.host_uids_by_name.remove(&host.meta.name);
            }
            if let Some(host) = after {
                self.host_uids_by_name.insert(host.meta.name.clone(), host.uid());
            }
        }
    }

    /// VMs that are assigned to a host, in ascending order of UID.
    pub fn vms_on(&self, host: HostUid) -> impl Iterator<Item = &Arc<Vm>> {
        let booked = self.bookings.get(&host).into_iter().flat_map(|bookings| bookings.vms());
        // A migrating VM is booked on two hosts.
        let is_assigned = move |vm: &&Arc<Vm>| vm.assignment.as_ref().is_some_and(|assignment| assignment.host == host);
        booked.filter_map(|uid| self.vms.get(&uid)).filter(is_assigned)
    }

    /// VMs that wait for a placement, in ascending order of UID.
    pub fn waiting_vms(&self) -> impl Iterator<Item = &Arc<Vm>> {
        self.waiting_vms.keys().filter_map(|uid| self.vms.get(uid))
    }

    /// The parts of this state that placement depends on, to detect later changes.
    pub fn planning_basis(&self) -> PlanningBasis {
        let Self { hosts, bookings, waiting_vms, volumes, .. } = self;
        PlanningBasis {
            hosts: hosts.clone(),
            bookings: bookings.clone(),
            waiting_vms: waiting_vms.clone(),
            volumes: volumes.clone(),
            storage: self.storage.clone(),
        }
    }

    pub(crate) fn put_move_proposals(&mut self, proposals: Vector<Arc<Proposal>>) {
        for proposal in &self.move_proposals {
            self.digest_sum.remove(DigestTag::PROPOSAL, &[&record::encode_proposal(proposal)]);
        }
        for proposal in &proposals {
            self.digest_sum.add(DigestTag::PROPOSAL, &[&record::encode_proposal(proposal)]);
        }
        self.move_proposals = proposals;
    }

    pub(crate) fn next_revision(&mut self) -> Revision {
        self.revision = self.revision.next();
        self.revision
    }

    /// Stores a VM at the next revision, which is passed to `build`, and updates the indices.
    pub(crate) fn put_vm(&mut self, changes: &mut Vec<Change>, build: impl FnOnce(Revision) -> Vm) -> Revision {
        let revision = self.next_revision();
        let mut vm = build(revision);
        vm.meta.revision = revision;
        let uid = vm.uid();
        let is_unprotected = |before: &Arc<Vm>| !before.spec.mobility.protection.is_on();
        if vm.spec.mobility.protection.is_on() && self.vms.get(&uid).is_some_and(is_unprotected) {
            vm.protected_since = revision;
        }
        let after = Arc::new(vm);
        let before = self.vms.insert(uid, Arc::clone(&after));
        self.index_vm(before.as_deref(), Some(&after));
        changes.push(Change { revision, object: ObjectVersions::Vm { before, after: Some(after) } });
        revision
    }

    /// Removes a VM at the next revision, releases its bookings, and returns it. Its volumes still name it as their holder.
    pub(crate) fn remove_vm(&mut self, changes: &mut Vec<Change>, uid: VmUid) -> Option<Arc<Vm>> {
        let before = self.vms.remove(&uid)?;
        let revision = self.next_revision();
        self.index_vm(Some(&before), None);
        changes
            .push(Change { revision, object: ObjectVersions::Vm { before: Some(Arc::clone(&before)), after: None } });
        Some(before)
    }

    /// Stores a host at the next revision.
    pub(crate) fn put_host(&mut self, changes: &mut Vec<Change>, mut host: Host) -> Revision {
        let revision = self.next_revision();
        host.meta.revision = revision;
        let uid = host.uid();
        let after = Arc::new(host);
        let before = self.hosts.insert(uid, Arc::clone(&after));
        self.index_host(before.as_deref(), Some(&after));
        changes.push(Change { revision, object: ObjectVersions::Host { before, after: Some(after) } });
        revision
    }

    /// Removes a host at the next revision.
    pub(crate) fn remove_host(&mut self, changes: &mut Vec<Change>, uid: HostUid) {
        if let Some(before) = self.hosts.remove(&uid) {
            let revision = self.next_revision();
            self.index_host(Some(&before), None);
            changes.push(Change { revision, object: ObjectVersions::Host { before: Some(before), after: None } });
        }
    }

    /// Stores an image at the next revision.
    pub(crate) fn put_image(&mut self, changes: &mut Vec<Change>, mut image: Image) -> Revision {
        let revision = self.next_revision();
        image.meta.revision = revision;
        let after = Arc::new(image);
        let before = self.images.insert(after.meta.name.clone(), Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::Image { before, after: Some(after) } });
        revision
    }

    /// Removes an image at the next revision.
    pub(crate) fn remove_image(&mut self, changes: &mut Vec<Change>, name: &Name) {
        if let Some(before) = self.images.remove(name) {
            let revision = self.next_revision();
            changes.push(Change { revision, object: ObjectVersions::Image { before: Some(before), after: None } });
        }
    }

    /// Stores an instance type at the next revision.
    pub(crate) fn put_instance_type(&mut self, changes: &mut Vec<Change>, mut instance_type: InstanceType) {
        let revision = self.next_revision();
        instance_type.meta.revision = revision;
        let after = Arc::new(instance_type);
        let before = self.instance_types.insert(after.meta.name.clone(), Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::InstanceType { before, after: Some(after) } });
    }

    /// Removes an instance type at the next revision.
    pub(crate) fn remove_instance_type(&mut self, changes: &mut Vec<Change>, name: &Name) {
        if let Some(before) = self.instance_types.remove(name) {
            let revision = self.next_revision();
            changes
                .push(Change { revision, object: ObjectVersions::InstanceType { before: Some(before), after: None } });
        }
    }

    /// Stores a preference at the next revision.
    pub(crate) fn put_preference(&mut self, changes: &mut Vec<Change>, mut preference: Preference) {
        let revision = self.next_revision();
        preference.meta.revision = revision;
        let after = Arc::new(preference);
        let before = self.preferences.insert(after.meta.name.clone(), Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::Preference { before, after: Some(after) } });
    }

    /// Removes a preference at the next revision.
    pub(crate) fn remove_preference(&mut self, changes: &mut Vec<Change>, name: &Name) {
        if let Some(before) = self.preferences.remove(name) {
            let revision = self.next_revision();
            changes.push(Change { revision, object: ObjectVersions::Preference { before: Some(before), after: None } });
        }
    }

    /// Stores a network at the next revision. Its number is never used again.
    pub(crate) fn put_network(&mut self, changes: &mut Vec<Change>, mut network: Network) {
        let revision = self.next_revision();
        network.meta.revision = revision;
        self.next_network_number = self.next_network_number.max(network.number.saturating_add(1));
        let after = Arc::new(network);
        let before = self.networks.insert(after.uid(), Arc::clone(&after));
        if before.is_none() {
            self.index_network(&after);
        }
        changes.push(Change { revision, object: ObjectVersions::Network { before, after: Some(after) } });
    }

    /// Removes a network without NICs, at the next revision.
    pub(crate) fn remove_network(&mut self, changes: &mut Vec<Change>, uid: NetworkUid) {
        if let Some(before) = self.networks.remove(&uid) {
            let revision = self.next_revision();
            self.network_uids_by_name.remove(&(before.meta.project.clone(), before.meta.name.clone()));
            self.ipam.remove_network(&before);
            if let Some(next) = self.next_addresses.remove(&uid) {
                self.digest_sum.remove(DigestTag::NEXT_ADDRESS, &[uid.0.as_str().as_bytes(), &next.octets()]);
            }
            changes.push(Change { revision, object: ObjectVersions::Network { before: Some(before), after: None } });
        }
    }

    /// For new networks only: subnet and name never change.
    pub(crate) fn index_network(&mut self, network: &Network) {
        self.network_uids_by_name.insert((network.meta.project.clone(), network.meta.name.clone()), network.uid());
        self.ipam.add_network(network);
    }

    /// Stores the next address that a network assigns.
    pub(crate) fn put_next_address(&mut self, network: NetworkUid, next: Ipv4Addr) {
        let key = network.0;
        if let Some(before) = self.next_addresses.insert(network, next) {
            self.digest_sum.remove(DigestTag::NEXT_ADDRESS, &[key.as_str().as_bytes(), &before.octets()]);
        }
        self.digest_sum.add(DigestTag::NEXT_ADDRESS, &[key.as_str().as_bytes(), &next.octets()]);
    }

    pub(crate) fn book_on_host(&mut self, host: HostUid, vm: VmUid, resources: &Resources) {
        Arc::make_mut(self.bookings.entry(host).or_default()).book(vm, resources);
    }

    pub(crate) fn release_on_host(&mut self, host: HostUid, vm: VmUid, resources: &Resources) {
        let bookings = self.bookings.entry(host).or_default();
        Arc::make_mut(bookings).release(vm, resources);
        if bookings.is_empty() {
            self.bookings.remove(&host);
        }
    }

    /// Updates the indices after a VM changed.
    pub(crate) fn index_vm<'a>(&mut self, before: Option<&'a Vm>, after: Option<&'a Vm>) {
        self.index_budgets_of_vm(before, after);
        self.index_stray_volumes(before, after);
        let nics = |vm: Option<&'a Vm>| vm.into_iter().flat_map(Vm::all_nics);
        if !nics(before).eq(nics(after))
            && let Some(vm) = after.or(before)
        {
            let (before, after): (Vec<_>, Vec<_>) = (nics(before).collect(), nics(after).collect());
            self.ipam.update_nics(vm.uid(), &before, &after);
        }
        let boot_disk = |vm: &'a Vm| vm.assignment.as_ref().map(|assignment| (assignment.host, vm.spec.disk_size));
        if before.and_then(boot_disk) != after.and_then(boot_disk)
            && after.or(before).is_some_and(|vm| !self.volumes.contains_key(&VolumeUid(vm.meta.uid)))
        {
            if let Some(vm) = before {
                self.storage.index.book_boot_disk(vm, u64::wrapping_sub);
            }
            if let Some(vm) = after {
                self.storage.index.book_boot_disk(vm, u64::wrapping_add);
            }
        }
        let assignment = |vm: &'a Vm| vm.assignment.as_ref().map(|placement| (vm.uid(), placement));
        let (old, new) = (before.and_then(assignment), after.and_then(assignment));
        if old != new {
            if let Some((uid, placement)) = old {
                self.release_on_host(placement.host, uid, &placement.resources);
            }
            if let Some((uid, placement)) = new {
                self.book_on_host(placement.host, uid, &placement.resources);
            }
        }
        // Changed only when a name is added or removed: views share this index, and each change copies a part of it.
        let name = |vm: &'a Vm| (&vm.meta.project, &vm.meta.name);
        if before.map(name) != after.map(name) {
            if let Some(vm) = before {
                self.vm_uids_by_name.remove(&(vm.meta.project.clone(), vm.meta.name.clone()));
            }
            if let Some(vm) = after {
                self.vm_uids_by_name.insert((vm.meta.project.clone(), vm.meta.name.clone()), vm.uid());
            }
        }
        match (before, after) {
            (_, Some(vm)) => {
                // Changed only when the set changes, because the planner compares it by pointer.
                let waits = vm.assignment.is_none() && !vm.meta.is_deleting();
                match (waits, self.waiting_vms.contains_key(&vm.uid())) {
                    (true, false) => drop(self.waiting_vms.insert(vm.uid(), ())),
                    (false, true) => drop(self.waiting_vms.remove(&vm.uid())),
                    _ => {}
                }
            }
            (Some(vm), None) => drop(self.waiting_vms.remove(&vm.uid())),
            (None, None) => {}
        }
        if let Some(vm) = before.filter(|vm| vm.hold.is_some()) {
            self.held_vms.remove(&vm.uid());
        }
        self.held_vms.extend(after.filter(|vm| vm.hold.is_some()).map(Vm::uid));
    }
}

/// Values of one project or of all, sorted by project and name, after the given key.
pub(crate) fn iter_by_name<'a, T>(
    names: &'a OrdMap<(Name, Name), T>,
    project: Option<&'a Name>,
    after: Option<&'a (Name, Name)>,
) -> impl Iterator<Item = &'a T> + 'a {
    use std::ops::Bound;
    let first = match (after, project) {
        (Some(key), _) => Bound::Excluded(key.clone()),
        (None, Some(project)) => {
            let lowest = "0".parse::<Name>().expect("a digit is a valid name");
            Bound::Included((project.clone(), lowest))
        }
        (None, None) => Bound::Unbounded,
    };
    names
        .range((first, Bound::Unbounded))
        .take_while(move |((owner, _), _)| project.is_none_or(|selected| owner == selected))
        .map(|(_, owner)| owner)
}

/// VMs that a host lists as orphans, or that were evicted from it.
pub(crate) fn unfenced_vms(host: &Host) -> BTreeSet<VmUid> {
    let orphans = host.orphans.iter().map(|orphan| orphan.vm);
    orphans.chain(host.evictions.iter().map(|eviction| eviction.vm)).collect()
}
