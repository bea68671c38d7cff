//! Keeps the directory of each network up to date, with work in proportion to what has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use berth_model::host::Host;
use berth_model::mobility::{Migration, MigrationState};
use berth_model::network::{
    Directory, DirectoryChange, Member, Network, NetworkObject, NetworkObjectKind, NetworkObjectSpec, PartDigests,
    TunnelEnd,
};
use berth_model::{Name, NetworkUid, Revision, VmUid};
use berth_state::Cluster;
use berth_state::table::Subset;
use imbl::ordmap::DiffItem;

use super::compile::{Groups, compile, generations_digest, hash_of, is_lost};
use super::{HostReports, parts};

#[derive(Debug, Default)]
pub struct Directories {
    /// The state that they show.
    pub(super) view: Arc<Cluster>,
    networks: BTreeMap<NetworkUid, NetworkDirectory>,
    /// Index: the networks of each carrier.
    by_host: BTreeMap<Name, BTreeSet<NetworkUid>>,
    /// The carriers that the last update has taken from their networks.
    left: Vec<(Name, NetworkUid)>,
    /// Their keys change without a change of the state.
    encrypted: Subset<NetworkUid, Arc<Network>>,
}

#[derive(Debug)]
pub struct NetworkDirectory {
    pub directory: Directory,
    /// The hosts with a member, an announcement or a part in the migration of a member, also those that cannot use a directory.
    pub carriers: BTreeSet<Name>,
    /// Equal on all leaders for equal directories, so a host that has the right one is not sent it again.
    pub digest: u64,
    pub rules_digest: u64,
    /// Part of `rules_digest`, so that an old report never confirms a change back to the rules that it is about.
    generations_digest: u64,
    /// That of a block is the sum over its members.
    pub(super) parts: PartDigests,
    members_by_host: BTreeMap<Name, u32>,
    /// Sources and targets. Either may run the guest next, and must have its policies and be known to its peers by then.
    migrating_hosts: BTreeSet<Name>,
    groups: Groups,
}

/// Members that may have changed, by network.
type Candidates = BTreeMap<NetworkUid, BTreeMap<Ipv4Addr, Option<Member>>>;

impl Directories {
    pub fn get(&self, network: NetworkUid) -> Option<&NetworkDirectory> {
        self.networks.get(&network)
    }

    /// Of the state that they show.
    pub fn revision(&self) -> Revision {
        self.view.revision
    }

    /// The networks that concern a host.
    pub fn carried_by<'a>(&'a self, host: &'a Name) -> impl Iterator<Item = (NetworkUid, &'a NetworkDirectory)> {
        self.by_host.get(host).into_iter().flatten().map(|uid| (*uid, &self.networks[uid]))
    }

    /// The hosts that the last update has taken from a network, each with that.
    pub fn former_carriers(&self) -> &[(Name, NetworkUid)] {
        &self.left
    }

    /// Whether a newer state has a change that must not wait for others, because running guests lose packets until the
    /// hosts have it, or soon would: a migration has got or changed its hosts, or an outside address has moved.
    pub fn lack_urgent_change(&self, view: &Cluster) -> bool {
        let route = |migration: &Migration| {
            let has_switched = matches!(migration.state, MigrationState::Switched | MigrationState::Done);
            (migration.target.is_some(), has_switched)
        };
        let is_new_route = |item: DiffItem<'_, '_, _, Arc<Migration>>| match item {
            DiffItem::Add(_, new) => new.target.is_some(),
            DiffItem::Update { old: (_, old), new: (_, new) } => route(old) != route(new),
            DiffItem::Remove(..) => false,
        };
        let announcer = |object: &NetworkObject| object.assignment.as_ref()?.host;
        let is_moved = |item: DiffItem<'_, '_, _, Arc<NetworkObject>>| match item {
            DiffItem::Update { old: (_, old), new: (_, new) } => {
                announcer(old).zip(announcer(new)).is_some_and(|(old, new)| old != new)
            }
            DiffItem::Add(..) | DiffItem::Remove(..) => false,
        };
        self.view.mobility.migrations.diff(&view.mobility.migrations).any(is_new_route)
            || self.view.network_objects.diff(&view.network_objects).any(is_moved)
    }

    /// Brings them up to a newer state, and returns the changes. `reports` have the keys of the hosts.
    pub fn update(&mut self, view: &Arc<Cluster>, reports: &HostReports) -> BTreeMap<NetworkUid, DirectoryChange> {
        let before = std::mem::replace(&mut self.view, Arc::clone(view));
        let (mut vms, have_hosts_changed) = changed_vms(&before, view);
        let (mut joined, mut left) = (Vec::new(), Vec::new());
        for (uid, ..) in view.networks.changes_since(&before.networks).filter(|(_, _, network)| network.is_none()) {
            left.extend(self.networks.remove(uid).into_iter().flat_map(|gone| gone.carriers).map(|host| (host, *uid)));
        }
        let mut affected = affected_networks(&before, view, &vms);
        affected.extend(self.encrypted.update(&view.networks, |network| network.spec.is_encrypted()).keys());
        let affected = affected.iter().filter_map(|uid| view.networks.get(uid));
        let mut changes = BTreeMap::new();
        for network in affected.filter(|network| network.spec.virtual_functions().is_none()) {
            let entry = self.networks.entry(network.uid()).or_insert_with(|| NetworkDirectory::new(network));
            let (rules, groups) = compile(view, network);
            if groups != entry.groups {
                vms.extend(view.vms_by_name(Some(&network.meta.project), None).map(|vm| vm.uid()));
                entry.groups = groups;
            }
            let generations = generations_digest(view, network);
            let is_new_generation = std::mem::replace(&mut entry.generations_digest, generations) != generations;
            let rules = (is_new_generation || rules != entry.directory.rules).then_some(rules);
            changes.insert(network.uid(), DirectoryChange { rules, ..DirectoryChange::default() });
        }
        let mut candidates = self.candidates(&before, &vms);
        let mut migrating_hosts = migrating_hosts(view);
        changes.retain(|uid, change| {
            let entry = self.networks.get_mut(uid).expect("it was inserted above");
            let members = candidates.remove(uid).unwrap_or_default().into_iter();
            change.members =
                members.filter(|(address, new)| entry.directory.members.get(address) != new.as_ref()).collect();
            let is_encrypted = entry.directory.rules.network.spec.is_encrypted();
            let migrating = migrating_hosts.remove(uid).unwrap_or_default();
            let have_hosts_changed = have_hosts_changed || migrating != entry.migrating_hosts;
            entry.migrating_hosts = migrating;
            if *change != DirectoryChange::default() || have_hosts_changed || is_encrypted {
                let [came, went] = entry.apply(change);
                if have_hosts_changed || is_encrypted || change.rules.is_some() || !came.is_empty() || !went.is_empty()
                {
                    change.hosts = entry.update_hosts(view, is_encrypted.then_some(reports));
                }
                entry.digest = entry.parts.sum();
                joined.extend(came.into_iter().map(|host| (host, *uid)));
                left.extend(went.into_iter().map(|host| (host, *uid)));
            }
            *change != DirectoryChange::default()
        });
        self.index_carriers(joined, left);
        changes
    }

    fn index_carriers(&mut self, joined: Vec<(Name, NetworkUid)>, left: Vec<(Name, NetworkUid)>) {
        for (host, uid) in joined {
            self.by_host.entry(host).or_default().insert(uid);
        }
        for (host, uid) in &left {
            let mut networks = self.by_host.remove(host).unwrap_or_default();
            networks.remove(uid);
            self.by_host.extend((!networks.is_empty()).then(|| (host.clone(), networks)));
        }
        self.left = left;
    }

    /// An address may have gone from one VM to another, so all old members are removed before the new ones are added.
    fn candidates(&self, before: &Cluster, vms: &BTreeSet<VmUid>) -> Candidates {
        let mut candidates = Candidates::new();
        for nic in vms.iter().filter_map(|vm| before.vms.get(vm)).flat_map(|vm| vm.all_nics()) {
            candidates.entry(nic.network).or_default().insert(nic.address.directory_key(), None);
        }
        for vm in vms.iter().filter_map(|vm| self.view.vms.get(vm)) {
            let Some(host) = vm.assignment.as_ref().and_then(|assignment| self.view.hosts.get(&assignment.host)) else {
                continue;
            };
            for nic in vm.all_nics() {
                let Some(network) = self.networks.get(&nic.network) else { continue };
                let (name, host) = (vm.meta.name.clone(), host.meta.name.clone());
                let groups = network.groups.of(&self.view, vm);
                let prefixes = vm.prefixes_of(nic).to_vec();
                let member = Member { mac: nic.address.mac, vm: Some(vm.uid()), name, host, groups, prefixes };
                candidates.entry(nic.network).or_default().insert(nic.address.directory_key(), Some(member));
            }
        }
        candidates
    }
}

/// What rules and tunnels depend on.
pub(super) fn facts_of(host: &Host) -> impl PartialEq {
    let abilities =
        (host.inventory.supports_tunnels(), host.inventory.has_release_0_3(), host.inventory.has_release_0_4());
    (&host.address, host.liveness, is_lost(host), &host.meta.labels, abilities)
}

/// The networks whose directories may differ between two states. Objects and external addresses can affect those of all projects.
fn affected_networks(before: &Cluster, view: &Cluster, vms: &BTreeSet<VmUid>) -> BTreeSet<NetworkUid> {
    let migrating = view.mobility.migrations.versions_since(&before.mobility.migrations).map(|migration| &migration.vm);
    let versions: Vec<_> =
        vms.iter().chain(migrating).flat_map(|vm| [before, view].map(|state| state.vms.get(vm))).flatten().collect();
    let projects: BTreeSet<_> = versions.iter().map(|vm| &vm.meta.project).collect();
    let mut addresses = projects
        .into_iter()
        .flat_map(|project| view.network_objects_of(NetworkObjectKind::ExternalAddress, Some(project)));
    if !view.network_objects.ptr_eq(&before.network_objects)
        || !view.projects.ptr_eq(&before.projects)
        || !view.guest_clusters.ptr_eq(&before.guest_clusters)
        || view.hosts.differs_in(&before.hosts, |host| facts_of(host))
        || addresses
            .any(|object| matches!(&object.spec, NetworkObjectSpec::ExternalAddress(spec) if vms.contains(&spec.vm)))
    {
        return view.networks.keys().copied().collect();
    }
    let of_vms = versions.iter().flat_map(|vm| vm.all_nics()).map(|nic| nic.network);
    view.networks.changes_since(&before.networks).map(|(uid, ..)| *uid).chain(of_vms).collect()
}

/// Both hosts of each migration that is under way, by the networks of its VM.
fn migrating_hosts(view: &Cluster) -> BTreeMap<NetworkUid, BTreeSet<Name>> {
    let mut by_network: BTreeMap<NetworkUid, BTreeSet<Name>> = BTreeMap::new();
    for migration in view.migrations_under_way() {
        let hosts = migration.target.iter().map(|target| target.host).chain([migration.source]);
        let names = hosts.filter_map(|host| view.hosts.get(&host)).map(|host| host.meta.name.clone());
        for nic in view.vms.get(&migration.vm).into_iter().flat_map(|vm| vm.all_nics()) {
            by_network.entry(nic.network).or_default().extend(names.clone());
        }
    }
    by_network
}

/// The VMs whose members may have changed, and whether a host has changed in a way that matters.
fn changed_vms(before: &Cluster, after: &Cluster) -> (BTreeSet<VmUid>, bool) {
    let mut vms: BTreeSet<VmUid> = after.vms.changes_since(&before.vms).map(|(uid, ..)| *uid).collect();
    let facts = |host: &Host| (host.address.clone(), is_lost(host), host.inventory.supports_tunnels());
    let mut have_hosts_changed = false;
    for item in before.hosts.diff(&after.hosts) {
        if let DiffItem::Update { old: (_, old), new: (uid, new) } = item
            && facts(old) != facts(new)
        {
            vms.extend(after.vms_on(*uid).map(|vm| vm.uid()));
            have_hosts_changed = true;
        }
    }
    (vms, have_hosts_changed)
}

impl NetworkDirectory {
    fn new(network: &Network) -> Self {
        Self {
            directory: Directory::new(network.to_host_network()),
            carriers: BTreeSet::new(),
            digest: 0,
            rules_digest: 0,
            generations_digest: 0,
            parts: PartDigests::default(),
            members_by_host: BTreeMap::new(),
            migrating_hosts: BTreeSet::new(),
            groups: Groups::default(),
        }
    }

    /// Applies a change of rules and members. Returns the hosts that have become carriers, and those that no longer are.
    fn apply(&mut self, change: &DirectoryChange) -> [Vec<Name>; 2] {
        for (address, new) in &change.members {
            let block = parts::block_of(*address);
            let mut digest = self.parts.get(block);
            if let Some(old) = self.directory.members.get(address) {
                digest = digest.wrapping_sub(hash_of((address, old)));
                self.members_by_host.entry(old.host.clone()).and_modify(|count| *count -= 1);
            }
            if let Some(new) = new {
                digest = digest.wrapping_add(hash_of((address, new)));
                *self.members_by_host.entry(new.host.clone()).or_default() += 1;
            }
            self.parts.update([(block, digest)]);
        }
        self.members_by_host.retain(|_, count| *count > 0);
        self.directory.apply(change.clone());
        let announcers = self.directory.rules.announcements.iter().map(|announcement| &announcement.host);
        let carriers = self.members_by_host.keys().chain(announcers).chain(&self.migrating_hosts).cloned().collect();
        let earlier = std::mem::replace(&mut self.carriers, carriers);
        self.rules_digest = hash_of((&self.directory.rules, self.generations_digest));
        self.parts.update([(parts::RULES, self.rules_digest)]);
        [self.carriers.difference(&earlier), earlier.difference(&self.carriers)].map(|hosts| hosts.cloned().collect())
    }

    /// Returns the ends of the tunnels if they have changed. `reports` have the keys for an encrypted network.
    fn update_hosts(&mut self, view: &Cluster, reports: Option<&HostReports>) -> Option<BTreeMap<Name, TunnelEnd>> {
        let key_of = |host: &Host| Some(reports?.get(&host.meta.name)?.public_key.clone());

        // A host of release 0.1 would let its guests send into the tunnels of others.
        let capable = self.carriers.iter().filter_map(|name| view.host_by_name(name));
        let hosts: BTreeMap<Name, TunnelEnd> = capable
            .filter(|host| host.inventory.supports_tunnels() && self.directory.rules.network.spec.is_overlay())
            .map(|host| {
                (
                    host.meta.name.clone(),
                    TunnelEnd { address: without_port(&host.address), public_key: key_of(host).unwrap_or_default() },
                )
            })
            .collect();
        self.parts.update([(parts::HOSTS, hash_of(&hosts))]);
        let earlier = std::mem::replace(&mut self.directory.hosts, hosts);
        (earlier != self.directory.hosts).then(|| self.directory.hosts.clone())
    }
}

fn without_port(address: &str) -> String {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']).to_owned()
}
