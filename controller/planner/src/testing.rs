//! An independent checker of placements, for tests and benchmarks: slow, simple, and without any code of the planner.
//!
//! It keeps all VMs in simple lists, counts by visiting them, and tries every set of threads and devices to find out
//! whether a host can take a VM.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::host::{Host, Liveness, NodeId, PciAddress, Thread, ThreadId};
use berth_model::image::ImageOnHost;
use berth_model::placement::{Operator, RuleStrength, Selector, TaintEffect, TopologyKey, WhenUnsatisfiable};
use berth_model::vm::{CpuModel, GuestSupport, NumaPolicy, Resources, SmtPolicy, Vm, VmSpec};
use berth_model::{Bytes, HostUid, PageSize, VmUid};
use berth_state::Cluster;

/// All VMs and their resources, by host.
#[derive(Debug, Default)]
pub struct PlacementChecker {
    hosts: BTreeMap<HostUid, Arc<Host>>,
    placed_vms: BTreeMap<HostUid, Vec<PlacedVm>>,
    /// One VM of each kind, with a key for the kind. For the rules of others, VMs of one project with the same labels
    /// and rules are equal, so only a few hundred of 50,000 VMs must be compared.
    vm_kinds: Vec<Arc<Vm>>,
    vm_kind_indexes: BTreeMap<String, usize>,
    /// Resources of orphans and evicted VMs.
    other_bookings: BTreeMap<HostUid, Vec<Resources>>,
    unfenced_vms: BTreeSet<VmUid>,
}

#[derive(Debug)]
struct PlacedVm {
    vm: Arc<Vm>,
    /// Index of the kind of VM.
    vm_kind: usize,
    resources: Resources,
}

fn selects(hosts: &Selector, host: &Host) -> bool {
    let mut labels = host.meta.labels.clone();
    for (key, domain) in [
        ("kubernetes.io/hostname", TopologyKey::Host),
        ("topology.kubernetes.io/zone", TopologyKey::Zone),
        ("berth.dev/host", TopologyKey::Host),
        ("berth.dev/rack", TopologyKey::Rack),
        ("berth.dev/zone", TopologyKey::Zone),
    ] {
        if let (Some(part), false) = (host.topology_domain(&domain), labels.contains_key(key)) {
            labels.insert(key.to_owned(), part.to_owned());
        }
    }
    hosts.0.iter().all(|requirement| match requirement.operator {
        Operator::In if requirement.values.is_empty() => labels.contains_key(&requirement.key),
        Operator::In => labels.get(&requirement.key).is_some_and(|value| requirement.values.contains(value)),
        Operator::NotIn => !labels.get(&requirement.key).is_some_and(|value| requirement.values.contains(value)),
        Operator::Exists => labels.contains_key(&requirement.key),
        Operator::DoesNotExist => !labels.contains_key(&requirement.key),
        Operator::Gt | Operator::Lt => requirement.is_met_by(&labels),
    })
}

/// Whether the host permits the VM by its labels, groups and taints, and is alive and not cordoned.
fn is_eligible(host: &Host, spec: &VmSpec) -> bool {
    let rules = &spec.rules;
    let tolerated = |taint| rules.tolerations.iter().any(|candidate| candidate.tolerates(taint));
    host.liveness == Liveness::Alive
        && !host.spec.cordoned
        && (rules.hosts.is_empty() || rules.hosts.iter().any(|hosts| selects(hosts, host)))
        && rules.host_group.as_ref().is_none_or(|group| host.spec.groups.contains(group))
        && host.spec.taints.iter().all(|taint| taint.effect != TaintEffect::NoSchedule || tolerated(taint))
}

impl PlacementChecker {
    /// Starts with all placed VMs of this view.
    pub fn new(view: &Cluster) -> Self {
        let mut checker =
            Self { hosts: view.hosts.iter().map(|(uid, host)| (*uid, Arc::clone(host))).collect(), ..Self::default() };
        for vm in view.vms.values() {
            if let Some(assignment) = &vm.assignment {
                checker.record_placement(vm, assignment.host, assignment.resources.clone());
            }
        }
        for ((host, _), placement) in &view.orphan_placements {
            checker.other_bookings.entry(*host).or_default().push(placement.resources.clone());
        }
        for host in view.hosts.values() {
            checker.unfenced_vms.extend(host.orphans.iter().map(|orphan| orphan.vm));
            for ended in &host.evictions {
                checker.other_bookings.entry(host.uid()).or_default().push(ended.resources.clone());
                if host.liveness == Liveness::Alive {
                    checker.unfenced_vms.insert(ended.vm);
                }
            }
        }
        checker
    }

    /// Records that the VM has these resources on this host.
    pub fn record_placement(&mut self, vm: &Arc<Vm>, host: HostUid, resources: Resources) {
        let sort = format!("{} {:?} {:?}", vm.meta.project, vm.meta.labels, vm.spec.rules.affinity);
        let sort = *self.vm_kind_indexes.entry(sort).or_insert_with(|| {
            self.vm_kinds.push(Arc::clone(vm));
            self.vm_kinds.len() - 1
        });
        self.placed_vms.entry(host).or_default().push(PlacedVm { vm: Arc::clone(vm), vm_kind: sort, resources });
    }

    pub fn remove_vm(&mut self, vm: VmUid) {
        for placed in self.placed_vms.values_mut() {
            placed.retain(|placed| placed.vm.uid() != vm);
        }
    }

    /// Removes a host with its bookings.
    pub fn remove_host(&mut self, host: HostUid) {
        self.hosts.remove(&host);
        self.placed_vms.remove(&host);
        self.other_bookings.remove(&host);
    }

    fn booked_resources(&self, host: HostUid) -> impl Iterator<Item = &Resources> {
        let placed = self.placed_vms.get(&host).into_iter().flatten().map(|entry| &entry.resources);
        placed.chain(self.other_bookings.get(&host).into_iter().flatten())
    }

    /// Number of VMs of the same project that match the selector, by topology domain.
    fn count_matching_vms(&self, vm: &Vm, domain: &TopologyKey, vms: &Selector) -> BTreeMap<String, u32> {
        let is_selected = |other: &Arc<Vm>| other.meta.project == vm.meta.project && vms.matches(&other.meta.labels);
        let selected: Vec<bool> = self.vm_kinds.iter().map(is_selected).collect();
        let mut counts = BTreeMap::new();
        for (host, placed) in &self.placed_vms {
            let Some(part) = self.hosts.get(host).and_then(|host| host.topology_domain(domain)) else { continue };
            let count = placed.iter().filter(|other| selected[other.vm_kind]).count();
            let count = u32::try_from(count).expect("fewer VMs than 2^32");
            if count > 0 {
                *counts.entry(part.to_owned()).or_default() += count;
            }
        }
        counts
    }

    /// All rules, of this VM and of placed ones, that a placement on the host would violate.
    pub fn broken_rules(&self, vm: &Vm, host: &Host) -> Vec<String> {
        let mut broken = Vec::new();
        if !is_eligible(host, &vm.spec) {
            broken.push("the host does not permit the VM".to_owned());
        }
        for image in vm.spec.images() {
            let verified = Some(&ImageOnHost::Verified { virtual_size: image.virtual_size });
            if host.images.get(&image.sha256) != verified {
                broken.push(format!("the host does not have the image {}", image.name));
            }
        }
        if let Some(what) = host.inventory.guests.first_missing_feature(GuestSupport::required_by(&vm.spec.guest)) {
            broken.push(format!("the host has no {what}"));
        }
        let (machine, offered) = (&vm.spec.machine, &host.inventory.machines);
        if machine.machine_type.iter().any(|name| !offered.machine_types.contains(name)) {
            broken.push("the host does not offer the machine type".to_owned());
        }
        if matches!(&machine.cpu, CpuModel::Named(name) if !offered.cpu_models.contains(name)) {
            broken.push("the host does not offer the CPU model".to_owned());
        }
        if self.unfenced_vms.contains(&vm.uid()) {
            broken.push("the VM may run on another host".to_owned());
        }
        for rule in vm.spec.rules.affinity.iter().filter(|rule| rule.strength == RuleStrength::Required) {
            let counts = self.count_matching_vms(vm, &rule.topology_key, &rule.vms);
            let part = host.topology_domain(&rule.topology_key);
            let near = part.and_then(|part| counts.get(part)).copied().unwrap_or(0);
            let first = counts.is_empty() && rule.vms.matches(&vm.meta.labels);
            if rule.anti && near > 0 {
                broken.push(format!("{near} VMs with {} are near", rule.vms));
            }
            if !rule.anti && (part.is_none() || (near == 0 && !first)) {
                broken.push(format!("no VM with {} is near", rule.vms));
            }
        }
        let anti_affinity_keys = |other: &Arc<Vm>| -> Vec<TopologyKey> {
            let rules =
                other.spec.rules.affinity.iter().filter(|rule| rule.anti && rule.strength == RuleStrength::Required);
            let of_it = rules.filter(|rule| other.meta.project == vm.meta.project && rule.vms.matches(&vm.meta.labels));
            of_it.map(|rule| rule.topology_key.clone()).collect()
        };
        let kept_from: Vec<Vec<TopologyKey>> = self.vm_kinds.iter().map(anti_affinity_keys).collect();
        for (other_host, placed) in &self.placed_vms {
            let Some(other_host) = self.hosts.get(other_host) else { continue };
            for other in placed {
                for domain in &kept_from[other.vm_kind] {
                    if host
                        .topology_domain(domain)
                        .is_some_and(|own_domain| other_host.topology_domain(domain) == Some(own_domain))
                    {
                        broken.push(format!("{} has an anti-affinity to it", other.vm.meta.name));
                    }
                }
            }
        }
        let strict = vm.spec.rules.spread.iter();
        for rule in strict.filter(|rule| rule.when_unsatisfiable == WhenUnsatisfiable::DoNotSchedule) {
            let counts = self.count_matching_vms(vm, &rule.topology_key, &rule.vms);
            let Some(part) = host.topology_domain(&rule.topology_key) else {
                broken.push(format!("the host is in no {}", rule.topology_key));
                continue;
            };
            let others = self.hosts.values().filter(|host| is_eligible(host, &vm.spec));
            let parts = others.filter_map(|host| host.topology_domain(&rule.topology_key));
            let min = parts.map(|part| counts.get(part).copied().unwrap_or(0)).min().unwrap_or(0);
            let now = counts.get(part).copied().unwrap_or(0) + u32::from(rule.vms.matches(&vm.meta.labels));
            if now > min + rule.max_skew {
                broken.push(format!("{now} VMs with {} in {part}, {min} in the emptiest", rule.vms));
            }
        }
        broken
    }

    fn free_pages(&self, host: &Host, node: NodeId, page: PageSize) -> i128 {
        let inventory = &host.inventory;
        let total: u64 = match page {
            PageSize::Small => {
                let parts = inventory.memory.iter().filter(|part| part.node == node);
                parts.map(|part| part.ordinary.0).sum::<u64>() / 4096
            }
            PageSize::Huge2M | PageSize::Huge1G => {
                let pools = inventory.hugepages.iter().filter(|pool| pool.node == node && pool.page == page);
                pools.map(|pool| pool.total).sum()
            }
        };
        let parts = self.booked_resources(host.uid()).flat_map(|resources| &resources.memory);
        let booked: u64 = parts.filter(|part| part.node == node && part.page == page).map(|part| part.count).sum();
        i128::from(total) - i128::from(booked)
    }

    fn free_ordinary_memory(&self, host: &Host) -> i128 {
        let total: u64 = host.inventory.memory.iter().map(|part| part.ordinary.0).sum();
        i128::from(total) - self.booked_resources(host.uid()).map(ordinary_memory).sum::<i128>()
    }

    fn booked_threads(&self, host: &Host) -> BTreeSet<ThreadId> {
        let of_one = |resources: &Resources| -> Vec<ThreadId> {
            resources.vcpus.iter().copied().chain(resources.dedicated.iter()).chain(resources.idle.iter()).collect()
        };
        self.booked_resources(host.uid()).flat_map(of_one).collect()
    }

    /// Free shared CPU in thousandths of a thread.
    fn free_shared_cpu(&self, host: &Host) -> i128 {
        let threads = host.inventory.topology.threads.iter();
        let usable = threads.filter(|thread| !host.inventory.reserve.contains(thread.id)).count();
        let promised: u64 = self.booked_resources(host.uid()).map(|resources| resources.shared_cpu).sum();
        usable as i128 * 1000 - self.booked_threads(host).len() as i128 * 1000 - i128::from(promised)
    }

    /// Whether the host has less than is booked on it.
    fn is_overbooked(&self, host: &Host) -> bool {
        let inventory = &host.inventory;
        let usable = |id: &ThreadId| inventory.topology.thread(*id).is_some() && !inventory.reserve.contains(*id);
        let mut parts = self.booked_resources(host.uid()).flat_map(|resources| &resources.memory);
        let devices = |address: &PciAddress| inventory.devices.iter().any(|device| device.address == *address);
        !self.booked_threads(host).iter().all(usable)
            || parts.any(|part| self.free_pages(host, part.node, part.page) < 0)
            || self.free_ordinary_memory(host) < 0
            || self.free_shared_cpu(host) < 0
            || !self.booked_resources(host.uid()).flat_map(|resources| &resources.devices).all(devices)
    }

    fn is_device_free(&self, host: &Host, address: PciAddress) -> bool {
        let Some(device) = host.inventory.devices.iter().find(|device| device.address == address) else { return false };
        let Some(group) = device.iommu_group else { return false };
        let taken: BTreeSet<PciAddress> =
            self.booked_resources(host.uid()).flat_map(|resources| resources.devices.clone()).collect();
        !host.inventory.devices.iter().any(|other| {
            let tied = other.address == address
                || other.iommu_group == Some(group)
                || other.physical == Some(address)
                || device.physical == Some(other.address);
            tied && taken.contains(&other.address)
        })
    }

    /// All errors in a planned placement with these resources.
    pub fn placement_errors(&self, vm: &Vm, host: HostUid, given: &Resources) -> Vec<String> {
        let Some(host) = self.hosts.get(&host) else { return vec!["there is no such host".into()] };
        let mut faults = self.broken_rules(vm, host);
        faults.extend(self.find_capacity_errors(vm, host, given));
        faults
    }

    fn find_capacity_errors(&self, vm: &Vm, host: &Host, given: &Resources) -> Vec<String> {
        let (spec, inventory) = (&vm.spec, &host.inventory);
        let mut faults = Vec::new();
        let mut hold = |holds: bool, what: &str| {
            if !holds {
                faults.push(what.to_owned());
            }
        };
        hold(!self.is_overbooked(host), "the host is overbooked");
        let taken = self.booked_threads(host);
        let exclusive: Vec<ThreadId> =
            given.vcpus.iter().copied().chain(given.dedicated.iter()).chain(given.idle.iter()).collect();
        let set: BTreeSet<ThreadId> = exclusive.iter().copied().collect();
        hold(set.len() == exclusive.len(), "a thread is given twice");
        hold(set.is_disjoint(&taken), "a thread is booked by another VM");
        let is_for_vms = |id: &ThreadId| inventory.topology.thread(*id).is_some() && !inventory.reserve.contains(*id);
        hold(set.iter().all(is_for_vms), "a thread is reserved for the host");
        let shared = set.len() as i128 * 1000 + i128::from(given.shared_cpu);
        hold(self.free_shared_cpu(host) >= shared, "too little free shared CPU");
        let pinned = spec.performance.is_pinned();
        let vcpus = if pinned { spec.cpus as usize } else { 0 };
        hold(given.vcpus.len() == vcpus, "wrong number of threads for virtual CPUs");
        let used: Vec<&Thread> = given
            .vcpus
            .iter()
            .copied()
            .chain(given.dedicated.iter())
            .filter_map(|id| inventory.topology.thread(id))
            .collect();
        if pinned {
            hold(
                satisfies_smt_policy(spec, inventory.topology.threads.as_slice(), &used, given),
                "the threads violate the SMT policy",
            );
            hold(
                given.dedicated.len() == spec.tuning.dedicated_thread_count() as usize,
                "wrong number of dedicated threads",
            );
        } else {
            hold(given.dedicated.is_empty() && given.idle.is_empty(), "exclusive threads for a shared-CPU VM");
        }
        hold(given.shared_cpu == spec.booked_shared_cpu(host.spec.overcommit), "wrong amount of shared CPU");
        let page = spec.page_size();
        hold(given.memory.iter().all(|part| part.page == page), "wrong page size");
        let pages: u64 = given.memory.iter().map(|part| part.count).sum();
        hold(pages == page.pages_for(spec.booked_memory(host.spec.overcommit)), "wrong amount of memory");
        let nodes: BTreeSet<NodeId> = given.memory.iter().map(|part| part.node).collect();
        hold(nodes.len() == given.memory.len(), "a node is named twice");
        let enough =
            |part: &berth_model::vm::NodePages| self.free_pages(host, part.node, part.page) >= i128::from(part.count);
        hold(given.memory.iter().all(enough), "too few pages");
        hold(self.free_ordinary_memory(host) >= ordinary_memory(given), "too little ordinary memory");
        hold((spec.memory_overhead()..=spec.memory_overhead_with_tables()).contains(&given.overhead), "wrong overhead");
        let all_nodes: BTreeSet<NodeId> = used.iter().map(|thread| thread.node).chain(nodes).collect();
        let single = pinned && spec.tuning.numa == NumaPolicy::Single;
        hold(!single || all_nodes.len() == 1, "more than one NUMA node");
        let mut kinds: BTreeMap<_, u32> = BTreeMap::new();
        for demand in &spec.devices {
            *kinds.entry(demand.kind).or_default() += demand.count;
        }
        for address in &given.devices {
            hold(self.is_device_free(host, *address), "a device is not free");
            let device = inventory.devices.iter().find(|device| device.address == *address);
            if let Some(device) = device {
                let near = device.node.is_none_or(|node| all_nodes.contains(&node));
                hold(!single || near, "a device of another node");
                *kinds.entry(device.kind).or_default() = kinds.get(&device.kind).copied().unwrap_or(0).wrapping_sub(1);
                let nic = given.devices.iter().any(|other| device.physical == Some(*other));
                hold(!nic, "a card and one of its virtual functions");
            }
        }
        hold(kinds.values().all(|count| *count == 0), "not the requested devices");
        let own: BTreeSet<PciAddress> = given.devices.iter().copied().collect();
        hold(own.len() == given.devices.len(), "a device is given twice");
        faults
    }

    /// Whether the host has enough capacity. Tries every set of threads and devices, so it is only for small
    /// machines.
    pub fn has_capacity(&self, spec: &VmSpec, host: &Host) -> bool {
        if self.is_overbooked(host) {
            return false;
        }
        let inventory = &host.inventory;
        let page = spec.page_size();
        let pages = i128::from(page.pages_for(spec.booked_memory(host.spec.overcommit)));
        let nodes: BTreeSet<NodeId> = inventory
            .memory
            .iter()
            .map(|part| part.node)
            .chain(inventory.hugepages.iter().map(|pool| pool.node))
            .chain(inventory.topology.threads.iter().map(|thread| thread.node))
            .collect();
        let guest = if page == PageSize::Small { pages * 4096 } else { 0 };
        if self.free_ordinary_memory(host) < guest + i128::from(spec.memory_overhead().0) {
            return false;
        }
        let free_on_node = |node: &NodeId| self.free_pages(host, *node, page).max(0);
        if nodes.iter().map(free_on_node).sum::<i128>() < pages {
            return false;
        }
        let shared = self.free_shared_cpu(host);
        if !spec.performance.is_pinned() {
            return shared >= i128::from(spec.booked_shared_cpu(host.spec.overcommit))
                && self.has_devices(spec, host, None);
        }
        let taken = self.booked_threads(host);
        let all = &inventory.topology.threads;
        let free: Vec<&Thread> =
            all.iter().filter(|thread| !inventory.reserve.contains(thread.id) && !taken.contains(&thread.id)).collect();
        let requested = (spec.cpus + spec.tuning.dedicated_thread_count()) as usize;
        if free.len() < requested {
            return false;
        }
        assert!(free.len() <= 20, "tries every set of threads, so only for small machines");
        (0_u32..1 << free.len()).filter(|set| set.count_ones() as usize == requested).any(|set| {
            let used: Vec<&Thread> =
                free.iter().enumerate().filter(|(at, _)| set & (1 << at) != 0).map(|(_, thread)| *thread).collect();
            let Some(idle) = idle_siblings(spec, all, &used, |id| free.iter().any(|thread| thread.id == id)) else {
                return false;
            };
            if shared < (requested + idle.len()) as i128 * 1000 {
                return false;
            }
            if spec.tuning.numa == NumaPolicy::Fewest {
                return self.has_devices(spec, host, None);
            }
            let on: BTreeSet<NodeId> = used.iter().map(|thread| thread.node).collect();
            let [node] = on.iter().copied().collect::<Vec<_>>()[..] else { return false };
            free_on_node(&node) >= pages && self.has_devices(spec, host, Some(node))
        })
    }

    fn has_devices(&self, spec: &VmSpec, host: &Host, node: Option<NodeId>) -> bool {
        let devices = &host.inventory.devices;
        let mut requested: BTreeMap<_, u32> = BTreeMap::new();
        for demand in &spec.devices {
            *requested.entry(demand.kind).or_default() += demand.count;
        }
        requested.retain(|_, count| *count > 0);
        (0_u32..1 << devices.len()).any(|set| {
            let chosen: Vec<_> =
                devices.iter().enumerate().filter(|(at, _)| set & (1 << at) != 0).map(|(_, device)| device).collect();
            let mut kinds: BTreeMap<_, u32> = BTreeMap::new();
            for device in &chosen {
                *kinds.entry(device.kind).or_default() += 1;
            }
            kinds == requested
                && chosen.iter().all(|device| {
                    self.is_device_free(host, device.address)
                        && node.is_none_or(|node| device.node.is_none_or(|placed| placed == node))
                        && !chosen.iter().any(|other| other.physical == Some(device.address))
                })
        })
    }

    /// Whether the VM could be placed on this host now.
    pub fn could_take(&self, vm: &Vm, host: &Host) -> bool {
        self.broken_rules(vm, host).is_empty() && self.has_capacity(&vm.spec, host)
    }
}

fn ordinary_memory(resources: &Resources) -> i128 {
    let small = resources.memory.iter().filter(|part| part.page == PageSize::Small);
    let guest = small.map(|part| i128::from(part.count) * i128::from(PageSize::Small.bytes().0)).sum::<i128>();
    guest + i128::from(Bytes(resources.overhead.0).0)
}

/// The siblings that must stay idle beside these threads; none if the policy cannot be satisfied.
fn idle_siblings(
    spec: &VmSpec,
    all: &[Thread],
    used: &[&Thread],
    is_free: impl Fn(ThreadId) -> bool,
) -> Option<Vec<ThreadId>> {
    if spec.tuning.smt == SmtPolicy::Siblings {
        return Some(Vec::new());
    }
    let mut idle = Vec::new();
    for thread in all.iter().filter(|thread| used.iter().any(|candidate| candidate.core == thread.core)) {
        if used.iter().any(|candidate| candidate.id == thread.id) {
            continue;
        }
        if !is_free(thread.id) {
            return None;
        }
        idle.push(thread.id);
    }
    let cores: BTreeSet<_> = used.iter().map(|thread| thread.core).collect();
    (spec.tuning.smt == SmtPolicy::WholeCores || cores.len() == used.len()).then_some(idle)
}

fn satisfies_smt_policy(spec: &VmSpec, all: &[Thread], used: &[&Thread], given: &Resources) -> bool {
    let idle: BTreeSet<ThreadId> = given.idle.iter().collect();
    idle_siblings(spec, all, used, |id| idle.contains(&id))
        .is_some_and(|needed| needed.into_iter().collect::<BTreeSet<_>>() == idle)
}
