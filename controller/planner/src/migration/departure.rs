//! What the target of a move must offer beyond the host of a new VM.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use berth_model::host::Host;
use berth_model::vm::Vm;
use berth_model::{Bytes, ConditionStatus, HostUid, Name};
use berth_state::mobility::HardwareMismatch;
use berth_state::{Cluster, VolumeObstacle};

use super::shape::GuestShape;

/// Why a host cannot be the target of a move, as a clause with the host as its subject.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TargetRefusal {
    IsSource,
    Hardware(Box<HardwareMismatch>),
    /// The host may still have a domain of the VM from an earlier placement or migration.
    EarlierDomain,
    /// The host has not reported its VMs since a restore.
    Awaited,
    /// The host fails to program its networks, with its message.
    Networks(String),
    /// The free threads and pages are on other NUMA nodes than the guest needs. For each node of the guest: its vCPUs
    /// and its memory.
    Shape(Vec<(usize, Bytes)>),
    /// The host would fit, but gets no further VM at present.
    Busy,
}

impl fmt::Display for TargetRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::IsSource => write!(f, "is the VM's own host"),
            Self::Hardware(mismatch) => mismatch.fmt(f),
            Self::EarlierDomain => write!(f, "has not yet confirmed the end of an earlier placement of this VM"),
            Self::Awaited => write!(f, "has not reported since the cluster was restored"),
            Self::Networks(message) => write!(f, "has a problem with its networks: {message}"),
            Self::Shape(cells) => {
                let cells: Vec<_> = cells.iter().map(|(cpus, memory)| format!("{cpus} CPUs with {memory}")).collect();
                write!(f, "has no free NUMA node for each node of the guest: {}", cells.join(", "))
            }
            Self::Busy => write!(f, "receives as many migrations as its limit allows"),
        }
    }
}

/// Space that earlier moves of the same plan take in the pools of their targets.
#[derive(Debug, Default)]
pub(crate) struct PlannedDisks(BTreeMap<(HostUid, Name), Bytes>);

impl PlannedDisks {
    pub(crate) fn add(&mut self, view: &Cluster, vm: &Vm, target: HostUid) {
        for (_, file) in view.disk_files_of(vm).filter(|(_, file)| file.host.is_some()) {
            let sum = self.0.entry((target, file.pool)).or_default();
            *sum = sum.saturating_add(file.size);
        }
    }
}

/// A VM that leaves its host, with its disks.
#[derive(Debug)]
pub(crate) struct Departure<'a> {
    source: HostUid,
    /// Otherwise the VM is restarted on the target.
    is_live: bool,
    /// What the running guest sees of NUMA nodes, and must see on the target too.
    pub(crate) shape: Option<GuestShape>,
    planned_disks: &'a PlannedDisks,
    /// Hosts that get no further VM at present.
    pub(crate) busy_hosts: BTreeSet<HostUid>,
}

impl<'a> Departure<'a> {
    /// None if the VM is not placed.
    pub(crate) fn cold(vm: &Vm, planned_disks: &'a PlannedDisks) -> Option<Self> {
        let source = vm.assignment.as_ref()?.host;
        Some(Self { source, is_live: false, shape: None, planned_disks, busy_hosts: BTreeSet::new() })
    }

    /// None if the VM is not placed.
    pub(crate) fn live(view: &Cluster, vm: &Vm, planned_disks: &'a PlannedDisks) -> Option<Self> {
        let assignment = vm.assignment.as_ref()?;
        let shape = GuestShape::of(&assignment.resources, &view.hosts.get(&assignment.host)?.inventory.topology);
        Some(Self { is_live: true, shape, ..Self::cold(vm, planned_disks)? })
    }

    /// Lasting reasons come first.
    pub(crate) fn check_target(&self, view: &Cluster, vm: &Vm, target: &Host) -> Result<(), TargetRefusal> {
        if target.uid() == self.source {
            return Err(TargetRefusal::IsSource);
        }
        if !self.is_live {
            return Ok(());
        }
        if let Some(mismatch) = view.hardware_mismatch(vm, target) {
            return Err(TargetRefusal::Hardware(Box::new(mismatch)));
        }
        if view.has_unconfirmed_eviction(target.uid(), vm.uid()) {
            return Err(TargetRefusal::EarlierDomain);
        }
        if target.awaiting_report_since.is_some() {
            return Err(TargetRefusal::Awaited);
        }
        let networks = target.conditions.iter().find(|condition| condition.kind == "NetworksReady");
        match networks {
            Some(networks) if networks.status == ConditionStatus::False && !vm.nics.is_empty() => {
                Err(TargetRefusal::Networks(networks.message.clone()))
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn disk_obstacle(&self, view: &Cluster, vm: &Vm, target: &Host) -> Option<VolumeObstacle> {
        let planned =
            |pool: &Name| self.planned_disks.0.get(&(target.uid(), pool.clone())).copied().unwrap_or_default();
        view.arriving_disks_obstacle(vm, target, planned)
    }
}
