//! The capacity that new VMs may not use, so that those of lost hosts find room.
//!
//! The VMs of some hosts fit on the others if the free capacity of the cluster is at least the whole capacity of those
//! hosts. Each resource is summed on its own. Sums ignore placement rules and how the free capacity is scattered, but need
//! no plan: a question visits each host and each pending VM once.

use std::collections::BTreeMap;
use std::{array, fmt};

use berth_model::failover::{CapacityReserve, FailoverMode};
use berth_model::host::{Host, Inventory, Liveness, Overcommit};
use berth_model::vm::{SmtPolicy, VmSpec};
use berth_model::{Bytes, Name, PageSize};
use berth_state::{Cluster, HostBookings, MilliCpus};

use crate::error::{Error, ErrorKind};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Amounts {
    /// Threads, whether pinned or shared.
    pub cpus: MilliCpus,
    /// Memory in ordinary pages; hugepages are counted separately.
    pub memory: Bytes,
    pub hugepages_2m: Bytes,
    pub hugepages_1g: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReserveFigures {
    pub reserved: Amounts,
    /// What new VMs may still use, after the pending ones.
    pub free_beyond: Amounts,
    /// What the reserve lacks, such as after the loss of a host.
    pub missing: Amounts,
}

/// The error code of a VM that would use the reserve.
pub const REFUSAL_CODE: &str = "BE-2082";

/// None if no capacity is reserved, or failover is off.
pub fn figures(view: &Cluster) -> Option<ReserveFigures> {
    let Balance { reserved, free, .. } = Balance::of(view)?;
    Some(ReserveFigures {
        reserved: reserved.into(),
        free_beyond: free.minus(reserved).into(),
        missing: reserved.minus(free).into(),
    })
}

/// Refuses a VM that would get this spec by using the reserve. `before` is the spec of one that exists.
pub(crate) fn check(view: &Cluster, name: &Name, before: Option<&VmSpec>, spec: &VmSpec) -> Result<(), Error> {
    let Some(Balance { reserved, free, sizing }) = Balance::of(view) else { return Ok(()) };
    let needed = sizing.demand(spec).minus(before.map_or_default(|before| sizing.demand(before)));
    let beyond = free.minus(reserved);
    let is_short = |resource: &Resource| reserved.get(*resource) > 0 && needed.get(*resource) > beyond.get(*resource);
    let Some(resource) = Resource::ALL.into_iter().find(is_short) else { return Ok(()) };
    let [needed, free, reserved] = [needed, free, reserved].map(|sums| resource.format(sums.get(resource)));
    let loss = match view.failover_settings().reserve {
        CapacityReserve::Rack => "the largest rack".into(),
        CapacityReserve::Hosts(count) if count > 1 => format!("the {count} largest hosts"),
        CapacityReserve::Hosts(_) | CapacityReserve::None => "the largest host".to_owned(),
    };
    let more = if before.is_some() { " more" } else { "" };
    let message = format!(
        "VM {name:?} would use capacity that is reserved for failover: it needs {needed}{more} of {resource}, the \
         cluster has {free} free, and the loss of {loss} needs {reserved}"
    );
    Err(Error::new(ErrorKind::Precondition, REFUSAL_CODE, message).hint(
        "request less, delete VMs or add hosts; an operator changes the reserve with 'berth ha settings --reserve'",
    ))
}

#[derive(Clone, Copy)]
enum Resource {
    Cpus,
    Memory,
    Hugepages2M,
    Hugepages1G,
}

impl Resource {
    const ALL: [Self; 4] = [Self::Cpus, Self::Memory, Self::Hugepages2M, Self::Hugepages1G];

    const fn of_pages(page: PageSize) -> Self {
        match page {
            PageSize::Small => Self::Memory,
            PageSize::Huge2M => Self::Hugepages2M,
            PageSize::Huge1G => Self::Hugepages1G,
        }
    }

    fn format(self, amount: u64) -> String {
        match self {
            Self::Cpus => MilliCpus(amount).to_string(),
            Self::Memory | Self::Hugepages2M | Self::Hugepages1G => Bytes(amount).to_string(),
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cpus => "the CPU threads",
            Self::Memory => "the memory without hugepages",
            Self::Hugepages2M => "the 2MiB hugepages",
            Self::Hugepages1G => "the 1GiB hugepages",
        })
    }
}

/// An amount of each resource: thousandths of a thread, or bytes.
#[derive(Clone, Copy, Default)]
struct Sums([u64; 4]);

impl Sums {
    const fn get(self, resource: Resource) -> u64 {
        self.0[resource as usize]
    }

    const fn add(&mut self, resource: Resource, amount: u64) {
        self.0[resource as usize] = self.get(resource).saturating_add(amount);
    }

    fn plus(self, other: Self) -> Self {
        Self(array::from_fn(|at| self.0[at].saturating_add(other.0[at])))
    }

    /// No amount becomes negative.
    fn minus(self, other: Self) -> Self {
        Self(array::from_fn(|at| self.0[at].saturating_sub(other.0[at])))
    }

    fn free_on(inventory: &Inventory, bookings: &HostBookings) -> Self {
        let mut free = Self::default();
        free.add(Resource::Cpus, bookings.free_shared_cpu(inventory));
        free.add(Resource::Memory, bookings.free_ordinary_memory(inventory).0);
        for pool in &inventory.hugepages {
            let pages = bookings.free_pages(inventory, pool.node, pool.page);
            free.add(Resource::of_pages(pool.page), pages.saturating_mul(pool.page.bytes().0));
        }
        free
    }

    /// For each resource, the sum of its `count` largest amounts.
    fn of_largest(all: &[Self], count: usize) -> Self {
        let mut sums = Self::default();
        for resource in Resource::ALL {
            let mut amounts: Vec<u64> = all.iter().map(|one| one.get(resource)).collect();
            if count < amounts.len() {
                amounts.select_nth_unstable_by(count, |a, b| b.cmp(a));
            }
            amounts.into_iter().take(count).for_each(|amount| sums.add(resource, amount));
        }
        sums
    }
}

impl From<Sums> for Amounts {
    fn from(sums: Sums) -> Self {
        Self {
            cpus: MilliCpus(sums.get(Resource::Cpus)),
            memory: Bytes(sums.get(Resource::Memory)),
            hugepages_2m: Bytes(sums.get(Resource::Hugepages2M)),
            hugepages_1g: Bytes(sums.get(Resource::Hugepages1G)),
        }
    }
}

/// What a VM books depends on its host, which is not known yet. These are the least favourable values of all hosts.
struct Sizing {
    overcommit: Overcommit,
    threads_per_core: u64,
}

impl Sizing {
    fn include(&mut self, host: &Host) {
        let (ratios, topology) = (host.spec.overcommit, &host.inventory.topology);
        self.overcommit.cpu_percent = self.overcommit.cpu_percent.min(ratios.cpu_percent);
        self.overcommit.memory_percent = self.overcommit.memory_percent.min(ratios.memory_percent);
        let siblings = topology.threads.first().map_or(1, |first| topology.threads_of_core(first.core).count());
        self.threads_per_core = self.threads_per_core.max(siblings as u64);
    }

    fn demand(&self, spec: &VmSpec) -> Sums {
        let mut demand = Sums::default();
        if spec.performance.is_pinned() {
            let used = u64::from(spec.cpus) + u64::from(spec.tuning.dedicated_thread_count());
            let threads = match spec.tuning.smt {
                SmtPolicy::Siblings => used,
                SmtPolicy::WholeCores => used.next_multiple_of(self.threads_per_core),
                SmtPolicy::Isolate => used * self.threads_per_core,
            };
            demand.add(Resource::Cpus, threads * 1000);
        }
        demand.add(Resource::Cpus, spec.booked_shared_cpu(self.overcommit));
        demand.add(Resource::of_pages(spec.page_size()), spec.booked_memory(self.overcommit).0);
        demand.add(Resource::Memory, spec.memory_overhead_with_tables().0);
        demand
    }
}

struct Balance {
    reserved: Sums,
    /// On the hosts that take VMs, less what pending VMs need.
    free: Sums,
    sizing: Sizing,
}

impl Balance {
    fn of(view: &Cluster) -> Option<Self> {
        let settings = view.failover_settings();
        let (count, by_rack) = match settings.reserve {
            _ if settings.mode == FailoverMode::Off => return None,
            CapacityReserve::None => return None,
            CapacityReserve::Hosts(count) => (count as usize, false),
            CapacityReserve::Rack => (1, true),
        };
        let mut sizing = Sizing { overcommit: Overcommit::MAX, threads_per_core: 1 };
        let (mut free, mut losses, mut racks) = (Sums::default(), Vec::new(), BTreeMap::<&Name, Sums>::new());
        for host in view.hosts.values() {
            sizing.include(host);
            let capacity = Sums::free_on(&host.inventory, &HostBookings::default());
            let unused = Sums::free_on(&host.inventory, &view.occupied_resources(host.uid()));
            // A host that takes no VMs offers nothing, so its loss costs only the room for what it has.
            let loss = if host.liveness == Liveness::Alive && !host.spec.cordoned {
                free = free.plus(unused);
                capacity
            } else {
                let booked = view.bookings(host.uid());
                capacity.minus(booked.map_or(capacity, |booked| Sums::free_on(&host.inventory, booked)))
            };
            match host.spec.rack.as_ref().filter(|_| by_rack) {
                Some(rack) => {
                    let sum = racks.entry(rack).or_default();
                    *sum = sum.plus(loss);
                }
                None => losses.push(loss),
            }
        }
        losses.extend(racks.into_values());
        let free = view.waiting_vms().fold(free, |free, vm| free.minus(sizing.demand(&vm.spec)));
        Some(Self { reserved: Sums::of_largest(&losses, count), free, sizing })
    }
}

#[cfg(test)]
mod tests;
