//! The index of VMs. Each VM has a number; a filter is a set of numbers, and an order a list of them.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::access::Right;
use berth_model::vm::{Vm, VmPhase};
use berth_model::{Name, VmUid};
use berth_state::Cluster;
use imbl::ordmap::DiffItem;

use super::Window;
use super::bits::{Bits, SparseBits};
use super::text::{SearchText, TextIndex, searchable};
use crate::reader::Reader;
use crate::selector::Selector;
use crate::status;

/// Equal VMs are in the order of name and project.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum VmOrder {
    #[default]
    Name,
    Project,
    Phase,
    Host,
    Cpus,
    Memory,
    Created,
}

impl VmOrder {
    pub const ALL: [Self; 7] =
        [Self::Name, Self::Project, Self::Phase, Self::Host, Self::Cpus, Self::Memory, Self::Created];

    fn compare_keys(self, a: &Row, b: &Row) -> Ordering {
        match self {
            Self::Name => Ordering::Equal,
            Self::Project => a.vm.meta.project.cmp(&b.vm.meta.project),
            Self::Phase => a.phase.cmp(&b.phase),
            Self::Host => a.host.cmp(&b.host),
            Self::Cpus => a.vm.spec.cpus.cmp(&b.vm.spec.cpus),
            Self::Memory => a.vm.spec.memory.cmp(&b.vm.spec.memory),
            Self::Created => a.vm.meta.created_at.cmp(&b.vm.meta.created_at),
        }
    }

    /// The UID decides while the index has both a VM and the one that has taken over its name.
    fn compare(self, a: &Row, b: &Row) -> Ordering {
        let (x, y) = (&a.vm.meta, &b.vm.meta);
        self.compare_keys(a, b).then_with(|| (&x.name, &x.project, &x.uid).cmp(&(&y.name, &y.project, &y.uid)))
    }
}

/// A VM must match every field that is set.
#[derive(Clone, Debug, Default)]
pub struct VmQuery {
    pub project: Option<Name>,
    pub text: SearchText,
    pub selector: Option<Selector>,
    /// Any of them; empty means all.
    pub phases: Vec<VmPhase>,
    pub host: Option<Name>,
    pub image: Option<Name>,
    pub network: Option<Name>,
    pub needs_attention: bool,
    pub order: VmOrder,
    pub window: Window,
}

/// In the order of the phases, without those that no VM has.
pub type PhaseCounts = Vec<(VmPhase, usize)>;

#[derive(Clone, PartialEq, Debug)]
pub struct VmWindow {
    pub vms: Vec<Arc<Vm>>,
    /// Number of all VMs that match.
    pub total: usize,
    /// Of the VMs that match everything but the phases.
    pub phases: PhaseCounts,
}

/// Why a VM needs attention.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum VmProblem {
    Failing,
    HostSilent,
    PausedByError,
    NoHostFits,
}

impl VmProblem {
    pub(super) const ALL: [Self; 4] = [Self::Failing, Self::HostSilent, Self::PausedByError, Self::NoHostFits];

    const fn of(vm: &Vm, phase: VmPhase) -> Option<Self> {
        match phase {
            VmPhase::Failing => Some(Self::Failing),
            VmPhase::Unknown => Some(Self::HostSilent),
            VmPhase::Paused if !vm.power.paused => Some(Self::PausedByError),
            VmPhase::Pending if vm.unplaced.is_some() => Some(Self::NoHostFits),
            VmPhase::Pending
            | VmPhase::Assigned
            | VmPhase::Starting
            | VmPhase::Running
            | VmPhase::Paused
            | VmPhase::Stopping
            | VmPhase::Stopped
            | VmPhase::Deleting => None,
        }
    }
}

/// A property that many VMs share.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Facet {
    Phase(VmPhase),
    Problem(VmProblem),
    Project(Name),
    Host(Name),
    Image(Name),
    Network(Name),
}

#[derive(Debug)]
struct Row {
    vm: Arc<Vm>,
    phase: VmPhase,
    host: Option<Name>,
    text: String,
}

impl Row {
    fn of(view: &Cluster, vm: &Arc<Vm>) -> Self {
        let host = vm.assignment.as_ref().and_then(|assignment| view.hosts.get(&assignment.host));
        let host = host.map(|host| host.meta.name.clone());
        let macs = vm.nics.iter().map(|nic| nic.address.mac.to_string());
        let addresses = status::guest_addresses(vm).into_iter().map(|guest| guest.address.to_string());
        let addresses: Vec<String> = macs.chain(addresses).collect();
        let names = [&vm.meta.name, &vm.meta.project, &vm.spec.image.name].into_iter().chain(&host).map(Name::as_str);
        let parts = names.chain([vm.meta.uid.as_str()]).chain(addresses.iter().map(String::as_str));
        let text = searchable(parts, &vm.meta.labels);
        Self { vm: Arc::clone(vm), phase: status::phase_of(view, vm), host, text }
    }

    fn facets(&self) -> Vec<Facet> {
        let vm = &self.vm;
        let mut facets = vec![
            Facet::Phase(self.phase),
            Facet::Project(vm.meta.project.clone()),
            Facet::Image(vm.spec.image.name.clone()),
        ];
        facets.extend(VmProblem::of(vm, self.phase).map(Facet::Problem));
        facets.extend(self.host.clone().map(Facet::Host));
        facets.extend(vm.spec.nics.iter().map(|nic| Facet::Network(nic.network.clone())));
        facets
    }
}

/// Up to this many matches are sorted, which is quicker than looking for them in an order of all VMs.
const MAX_SORTED: usize = 64;

/// The numbers that have lost their places.
type MovedByOrder = [Bits; VmOrder::ALL.len()];

#[derive(Debug, Default)]
pub(super) struct VmIndex {
    /// The row of each VM, at the index that `numbers` has for it.
    rows: Vec<Option<Row>>,
    numbers: BTreeMap<VmUid, usize>,
    free_numbers: Vec<usize>,
    all: Bits,
    facets: BTreeMap<Facet, SparseBits>,
    texts: TextIndex,
    /// One for each [`VmOrder`].
    orders: [Vec<usize>; VmOrder::ALL.len()],
}

impl VmIndex {
    /// `old` is the state that it shows now.
    pub(super) fn advance(&mut self, old: &Cluster, new: &Cluster) {
        let (mut changed, mut moved) = (Bits::default(), MovedByOrder::default());
        for uid in changed_vms(old, new) {
            changed.insert(self.replace(uid, new.vms.get(&uid).map(|vm| Row::of(new, vm)), &mut moved));
        }
        changed.intersect(&self.all);
        let mut by_name: Vec<usize> = changed.numbers().collect();
        by_name.sort_unstable_by(|a, b| VmOrder::Name.compare(self.row(*a), self.row(*b)));
        for (order, moved) in VmOrder::ALL.into_iter().zip(&moved).filter(|(_, moved)| moved.count() > 0) {
            self.reorder(order, moved, &by_name);
        }
    }

    /// Returns the number of the VM.
    fn replace(&mut self, uid: VmUid, new: Option<Row>, moved: &mut MovedByOrder) -> usize {
        let number = self.numbers.get(&uid).copied().or_else(|| self.free_numbers.pop()).unwrap_or_else(|| {
            self.rows.push(None);
            self.rows.len() - 1
        });
        let old = self.rows[number].take();
        for (order, moved) in VmOrder::ALL.into_iter().zip(moved) {
            if old.as_ref().zip(new.as_ref()).is_none_or(|(old, new)| order.compare(old, new).is_ne()) {
                moved.insert(number);
            }
        }
        let [old_text, new_text] = [&old, &new].map(|row| row.as_ref().map_or("", |row| row.text.as_str()));
        if old_text != new_text {
            self.texts.remove(number, old_text);
            self.texts.insert(number, new_text);
        }
        let [old_facets, new_facets] = [&old, &new].map(|row| row.as_ref().map_or_default(Row::facets));
        for facet in old_facets.iter().filter(|facet| !new_facets.contains(facet)) {
            // Two NICs may be in the same network.
            let Some(members) = self.facets.get_mut(facet) else { continue };
            members.remove(number);
            if members.is_empty() {
                self.facets.remove(facet);
            }
        }
        for facet in new_facets.into_iter().filter(|facet| !old_facets.contains(facet)) {
            self.facets.entry(facet).or_default().insert(number);
        }
        if new.is_some() {
            self.numbers.insert(uid, number);
            self.all.insert(number);
        } else {
            self.numbers.remove(&uid);
            self.all.remove(number);
            self.free_numbers.push(number);
        }
        self.rows[number] = new;
        number
    }

    /// Gives the moved numbers their new places in one pass. `by_name` includes those that still have a row.
    fn reorder(&mut self, order: VmOrder, moved: &Bits, by_name: &[usize]) {
        let mut arriving: Vec<usize> = by_name.iter().copied().filter(|number| moved.contains(*number)).collect();
        arriving.sort_by(|a, b| order.compare_keys(self.row(*a), self.row(*b)));
        let mut numbers = std::mem::take(&mut self.orders[order as usize]);
        numbers.retain(|number| !moved.contains(*number));
        let mut end = numbers.len();
        numbers.resize(end + arriving.len(), 0);
        // From the back, so that each number is shifted once.
        for (earlier_arrivals, number) in arriving.into_iter().enumerate().rev() {
            let is_before = |other: &usize| order.compare(self.row(*other), self.row(number)).is_lt();
            // VMs that are created together are often neighbours.
            let place = if numbers[..end].last().is_none_or(is_before) {
                end
            } else {
                numbers[..end].partition_point(is_before)
            };
            numbers.copy_within(place..end, place + earlier_arrivals + 1);
            numbers[place + earlier_arrivals] = number;
            end = place;
        }
        self.orders[order as usize] = numbers;
    }

    fn row(&self, number: usize) -> &Row {
        self.rows[number].as_ref().expect("sets and orders have only the numbers of rows")
    }

    pub(super) fn count_on(&self, host: &Name) -> usize {
        self.facets.get(&Facet::Host(host.clone())).map_or(0, |members| members.count_common(&self.all))
    }

    fn with_any(&self, facets: impl IntoIterator<Item = Facet>) -> Bits {
        let mut union = Bits::default();
        facets.into_iter().filter_map(|facet| self.facets.get(&facet)).for_each(|members| union.unite(members));
        union
    }

    /// The VMs that the caller may read, of one project or of all.
    pub(super) fn readable(&self, reader: &Reader, project: Option<&Name>) -> Bits {
        if project.is_none() && reader.allows(Right::VmRead, None) {
            return self.all.clone();
        }
        let projects = self.facets.keys().filter(|facet| {
            matches!(facet, Facet::Project(name)
                if project.is_none_or(|project| project == name) && reader.allows(Right::VmRead, Some(name)))
        });
        self.with_any(projects.cloned())
    }

    pub(super) fn search(&self, mut matches: Bits, query: &VmQuery) -> VmWindow {
        let VmQuery { project: _, text, selector, phases, host, image, network, needs_attention, order, window } =
            query;
        let named =
            [host.clone().map(Facet::Host), image.clone().map(Facet::Image), network.clone().map(Facet::Network)];
        for facet in named.into_iter().flatten() {
            matches.intersect(&self.with_any([facet]));
        }
        if *needs_attention {
            matches.intersect(&self.with_any(VmProblem::ALL.map(Facet::Problem)));
        }
        if !text.is_empty() {
            self.texts.narrow(&mut matches, text);
            matches.retain(|number| text.matches(&self.row(number).text));
        }
        if let Some(selector) = selector {
            matches.retain(|number| selector.matches(&self.row(number).vm.meta.labels));
        }
        let counts = self.count_phases(&matches);
        if !phases.is_empty() {
            matches.intersect(&self.with_any(phases.iter().copied().map(Facet::Phase)));
        }
        let (vms, total) = self.window(&matches, *order, *window);
        VmWindow { vms, total, phases: counts }
    }

    pub(super) fn count_phases(&self, vms: &Bits) -> PhaseCounts {
        let counts = self.facets.iter().map_while(|(facet, members)| {
            // Phases are the first facets.
            let Facet::Phase(phase) = facet else { return None };
            Some((*phase, members.count_common(vms)))
        });
        counts.filter(|(_, count)| *count > 0).collect()
    }

    /// The first of these VMs that have the problem, and the number of all that have it.
    pub(super) fn with_problem(&self, vms: &Bits, problem: VmProblem, limit: usize) -> (Vec<Arc<Vm>>, usize) {
        let mut matches = self.with_any([Facet::Problem(problem)]);
        matches.intersect(vms);
        self.window(&matches, VmOrder::Name, Window { limit, ..Window::default() })
    }

    fn window(&self, matches: &Bits, order: VmOrder, window: Window) -> (Vec<Arc<Vm>>, usize) {
        let total = matches.count();
        let mut few = Vec::new();
        let sorted = if total <= MAX_SORTED {
            few.extend(matches.numbers());
            few.sort_unstable_by(|a, b| order.compare(self.row(*a), self.row(*b)));
            &few
        } else {
            &self.orders[order as usize]
        };
        let last = sorted.len().saturating_sub(1);
        let numbers = (0..sorted.len()).map(|at| sorted[if window.is_descending { last - at } else { at }]);
        let numbers = numbers.filter(|number| matches.contains(*number)).take(total).skip(window.offset);
        (numbers.take(window.limit).map(|number| Arc::clone(&self.row(number).vm)).collect(), total)
    }
}

/// The VMs whose rows may differ. The maps of two states share what has not changed, and that is not visited.
fn changed_vms(old: &Cluster, new: &Cluster) -> BTreeSet<VmUid> {
    let mut changed = BTreeSet::new();
    for item in old.vms.diff(&new.vms) {
        let (DiffItem::Add(uid, _) | DiffItem::Remove(uid, _) | DiffItem::Update { new: (uid, _), .. }) = item;
        changed.insert(*uid);
    }
    for item in old.hosts.diff(&new.hosts) {
        if let DiffItem::Update { old: (uid, before), new: (_, after) } = item
            && (before.liveness != after.liveness
                || before.scan_failure() != after.scan_failure()
                || before.meta.name != after.meta.name)
        {
            changed.extend(new.vms_on(*uid).map(|vm| vm.uid()));
        }
    }
    changed
}
