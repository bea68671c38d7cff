//! What failover would do if a host died now, with the room on other hosts and the majority of the controllers.
//!
//! It places every protected VM once, so callers ask on a separate thread.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use berth_model::failover::{FenceDelay, Protection};
use berth_model::host::{Host, Liveness};
use berth_model::vm::{Vm, VmPhase};
use berth_model::volume::Volume;
use berth_model::{HostUid, Name, Timestamp, VmUid, VolumeUid};
use berth_planner::{PlannerIndex, Refusal};
use berth_state::Cluster;
use berth_state::failover::FenceObstacle;

use super::protection::{self, NotProtected, should_come_back};
use crate::drain::{Voter, majority_warning};
use crate::leader::RETURN_TIME;
use crate::status::{derive_vm_status, pending_message, phase_of};

/// Why a VM would not come back.
#[derive(Clone, Debug)]
pub enum Stranding {
    NotProtected(NotProtected),
    NotFenced(FenceObstacle),
    NoMajority,
    /// With the reasons of the first hosts.
    NoHost(Vec<(Name, Refusal)>),
    /// It does not work now, for this reason.
    Down(String),
    /// It may still run.
    WithoutPool(String),
}

impl fmt::Display for Stranding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotProtected(cause) => cause.fmt(f),
            Self::NotFenced(obstacle) => obstacle.fmt(f),
            Self::Down(reason) => write!(f, "it is down now: {reason}"),
            Self::WithoutPool(outlook) => f.write_str(outlook),
            Self::NoMajority => {
                f.write_str("the machine of its host is a controller, without which the others have no majority")
            }
            Self::NoHost(_) => {
                f.write_str("no other host has enough free capacity, reaches its pools and meets its rules")
            }
        }
    }
}

/// Why a host that has no fence yet would get none.
pub fn obstacle_to_fence(view: &Cluster, host: &Host, now: Timestamp) -> Option<FenceObstacle> {
    view.fence_obstacle(host, now).filter(|_| host.failover.fence.is_none())
}

/// The VMs that should come back and would not, by project and name. Each host is assumed to die alone.
pub fn stranded_vms(view: &Cluster, voters: &[Voter], now: Timestamp) -> Vec<(Arc<Vm>, Stranding)> {
    let mut forecast = Forecast::new(view, voters, now);
    let mut stranded = Vec::new();
    for vm in view.vms.values() {
        stranded.extend(outage_of(view, vm).or_else(|| trouble_of(view, vm)).map(|outage| (Arc::clone(vm), outage)));
    }
    for host in view.hosts.values() {
        for (vm, outcome) in forecast.of_host(host) {
            let vm = view.vms.get(&vm).filter(|vm| should_come_back(view, vm));
            stranded.extend(vm.cloned().zip(outcome.err()));
        }
    }
    stranded.sort_by(|(a, _), (b, _)| (&a.meta.project, &a.meta.name).cmp(&(&b.meta.project, &b.meta.name)));
    stranded.dedup_by_key(|(vm, _)| vm.uid());
    stranded
}

/// The host that would take a VM.
pub fn next_host(view: &Cluster, vm: &Vm, voters: &[Voter], now: Timestamp) -> Result<HostUid, Stranding> {
    if let Some(outage) = outage_of(view, vm) {
        return Err(outage);
    }
    protection::outlook(view, vm).map_err(Stranding::NotProtected)?;
    let host = vm.assignment.as_ref().and_then(|assignment| view.hosts.get(&assignment.host));
    let outcome = host.and_then(|host| Forecast::new(view, voters, now).of_host(host).remove(&vm.uid()));
    outcome.unwrap_or(Err(Stranding::NotProtected(NotProtected::NotPlaced)))
}

/// What is wrong already, so that a forecast would mislead.
fn outage_of(view: &Cluster, vm: &Vm) -> Option<Stranding> {
    if !should_come_back(view, vm) {
        return None;
    }
    if view.shutdown().is_some() && vm.hold.is_some() {
        return Some(Stranding::Down("the cluster has shut down; 'berth cluster start' ends that".into()));
    }
    let Some(assignment) = &vm.assignment else { return Some(Stranding::Down(pending_message(vm))) };
    let host = view.hosts.get(&assignment.host)?;
    if host.liveness == Liveness::Alive {
        return loss_of_pool(view, vm, host);
    }
    let name = &host.meta.name;
    matches!(protection::outlook(view, vm), Err(NotProtected::Unconfirmed { .. })).then(|| {
        Stranding::Down(format!(
            "host {name} fell silent before its keeper guarded it; if the machine is off, run 'berth host confirm-dead {name}'"
        ))
    })
}

fn loss_of_pool(view: &Cluster, vm: &Vm, host: &Host) -> Option<Stranding> {
    let (pool, _) = view.lost_pool_of(vm)?;
    let is_elsewhere =
        view.hosts.values().any(|other| other.liveness == Liveness::Alive && view.pool_space(pool, other).is_ok());
    let can_leave = view.handles_outages() && view.can_give_up(vm);
    let outlook = match crate::leader::wait_for_pool(view, vm) {
        _ if !is_elsewhere => "nor can any other host".into(),
        _ if !can_leave && view.active_migration(vm.uid()).is_some() => {
            "its migration may still save the guest, and ends first; see 'berth migration list'".into()
        }
        _ if !can_leave => "it cannot leave by itself now".into(),
        Ok(wait) if wait < RETURN_TIME && vm.observed.as_ref().is_some_and(|observed| observed.state.is_active()) => {
            let (usual, longer) = (wait.0 / 1000, RETURN_TIME.0 / 1000);
            format!("it leaves after {usual} s ({longer} s after a wider outage), if it fits on another host")
        }
        Ok(wait) => format!("it leaves after {} s, if it fits on another host", wait.0 / 1000),
        Err(reason) => reason.into(),
    };
    Some(Stranding::WithoutPool(format!("host {} cannot use pool {}; {outlook}", host.meta.name, pool.meta.name)))
}

/// What keeps a VM that has a host from working.
fn trouble_of(view: &Cluster, vm: &Vm) -> Option<Stranding> {
    let host = view.hosts.get(&vm.assignment.as_ref().filter(|_| should_come_back(view, vm))?.host)?;
    let name = &host.meta.name;
    if host.liveness != Liveness::Alive {
        let has_lease = host.failover.is_stopped_by_keeper(vm.protected_since);
        let wait = match host.failover.delay {
            _ if host.failover.fence.is_some() && view.open_fence(host).is_none() => "its fence could not take this VM",
            Some(FenceDelay::NoWitness) => "no other host can reach its counter",
            Some(FenceDelay::MayBeBooting) if !has_lease => "keeps its power while it may be booting",
            Some(FenceDelay::MayBeBooting | FenceDelay::NoPlace | FenceDelay::StillCounting) | None => return None,
        };
        return Some(Stranding::Down(format!("host {name} is silent, and {wait}")));
    }
    let is_troubled =
        matches!(phase_of(view, vm), VmPhase::Failing | VmPhase::Paused | VmPhase::Unknown | VmPhase::Starting);
    let message = is_troubled.then(|| derive_vm_status(view, vm).message)?;
    (!message.is_empty()).then_some(Stranding::Down(message))
}

/// Those of these VMs of a host that could start on other hosts, all together.
pub(crate) fn vms_with_place(
    view: &Cluster,
    index: &mut PlannerIndex,
    host: HostUid,
    leaves: impl Fn(&Vm) -> bool,
) -> Vec<VmUid> {
    let leaving =
        view.vms_on(host).filter(|vm| leaves(vm) && protection::pool_that_keeps_locks(view, vm, host).is_none());
    let leaving: BTreeSet<VmUid> = leaving.map(|vm| vm.uid()).collect();
    if leaving.is_empty() {
        return Vec::new();
    }
    let state = after_disposal(view, view.vms_on(host));
    let impact = berth_planner::simulate_failover(&state, index, &[host].into(), |vm| leaving.contains(&vm.uid()));
    impact.moved.into_iter().map(|(vm, _)| vm).collect()
}

/// The state in which the disposable boot disks of these VMs are on no host, as after a fence.
fn after_disposal<'a>(view: &Cluster, vms: impl Iterator<Item = &'a Arc<Vm>>) -> Cluster {
    let mut state = view.clone();
    for vm in vms.filter(|vm| vm.spec.mobility.protection == Protection::Disposable) {
        let uid = VolumeUid(vm.meta.uid);
        if let Some(boot_disk) = view.volumes.get(&uid).filter(|volume| volume.host.is_some()) {
            state.volumes.insert(uid, Arc::new(Volume { host: None, ..Volume::clone(boot_disk) }));
        }
    }
    state
}

struct Forecast<'a> {
    view: &'a Cluster,
    after_disposal: Cluster,
    index: PlannerIndex,
    voters: &'a [Voter],
    now: Timestamp,
}

impl<'a> Forecast<'a> {
    fn new(view: &'a Cluster, voters: &'a [Voter], now: Timestamp) -> Self {
        let after_disposal = after_disposal(view, view.vms.values());
        Self { view, after_disposal, index: PlannerIndex::default(), voters, now }
    }

    /// The next host of each protected VM of a host.
    fn of_host(&mut self, host: &Host) -> BTreeMap<VmUid, Result<HostUid, Stranding>> {
        let (view, mut outcomes, mut leaving) = (self.view, BTreeMap::new(), BTreeSet::new());
        let vms: Vec<_> = view.vms_on(host.uid()).filter(|vm| vm.spec.mobility.protection.is_on()).collect();
        if vms.is_empty() {
            return outcomes;
        }
        let of_host = obstacle_to_fence(view, host, self.now)
            .map(Stranding::NotFenced)
            .or_else(|| majority_warning(view, host, self.voters).map(|_| Stranding::NoMajority));
        for vm in vms {
            let cause = protection::outlook(view, vm).err();
            // One that stays stopped is placed too, and takes room.
            if of_host.is_none()
                && matches!(
                    cause,
                    None | Some(
                        NotProtected::Stopped | NotProtected::NotRestarted(_) | NotProtected::ImageNotInPool { .. }
                    )
                )
            {
                leaving.insert(vm.uid());
            }
            let stranding = cause.map(Stranding::NotProtected).or_else(|| of_host.clone());
            outcomes.extend(stranding.map(|stranding| (vm.uid(), Err(stranding))));
        }
        if !leaving.is_empty() {
            let (hosts, leaves) = (BTreeSet::from([host.uid()]), |vm: &Vm| leaving.contains(&vm.uid()));
            let impact = berth_planner::simulate_failover(&self.after_disposal, &mut self.index, &hosts, leaves);
            for (vm, target) in impact.moved {
                outcomes.entry(vm).or_insert(Ok(target));
            }
            for (vm, refusals) in impact.unschedulable {
                outcomes.entry(vm).or_insert(Err(Stranding::NoHost(refusals)));
            }
        }
        outcomes
    }
}
