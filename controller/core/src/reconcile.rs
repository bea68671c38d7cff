//! The leader's decisions about placement and liveness: takes the state and the heartbeats, and returns commands to propose.
//!
//! [`crate::leader`] decides when it runs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use berth_model::host::Host;
use berth_model::{Actor, ClusterId, HostUid, Millis, Revision, Timestamp};
use berth_planner::{Budget, PlannerIndex, QueuePosition};
use berth_state::table::Table;
use berth_state::{Batch, Body, Cluster, Command, PlanningBasis};
use ipnet::IpNet;

use crate::liveness::{HeartbeatTable, TimeScale};
use crate::network::NeededAddresses;

type Hosts = Table<HostUid, Arc<Host>>;

/// How often the leader checks heartbeats, and plans even if nothing has changed.
pub const RECONCILE_INTERVAL: Millis = Millis(1000);

/// Maximum number of commands in one proposal. The largest commands carry the reasons of 16 hosts, in the worst case
/// some kilobytes each. This many always fit into a log entry; a plan that did not fit would be repeated for ever.
pub const MAX_COMMANDS_PER_PROPOSAL: usize = 50;

/// Input of a heartbeat check.
#[derive(Clone, Debug)]
pub struct HeartbeatCheck {
    /// Hosts that were heard since the last check, with the time, by the same clock as `now`.
    pub last_heartbeats: BTreeMap<HostUid, Millis>,
    /// Time of the check, by [`crate::Environment::uptime`].
    pub now: Millis,
}

/// Placement and liveness under one leader, from its first linearizable read in its term.
#[derive(Debug)]
pub struct Reconciler {
    cluster: ClusterId,
    management_subnets: Vec<IpNet>,
    controllers: Vec<IpAddr>,
    /// With the hosts from which they were computed; none if the controllers have changed since.
    reserved_subnets: Option<(Hosts, BTreeSet<IpNet>)>,
    heartbeats: HeartbeatTable,
    planning: PlacementRound,
}

impl Reconciler {
    /// Starts at `now`, by [`crate::Environment::uptime`]. A cluster without an ID gets `cluster`. Guest networks
    /// must not overlap `management_subnets`, the subnets in which controllers and hosts reach each other.
    pub fn new(cluster: ClusterId, management: Vec<IpNet>, now: Millis) -> Self {
        Self {
            cluster,
            management_subnets: management,
            controllers: Vec::new(),
            reserved_subnets: None,
            heartbeats: HeartbeatTable::new(now),
            planning: PlacementRound::default(),
        }
    }

    /// The IP addresses of the controllers, which subnets that apply chooses must not contain.
    pub fn set_controllers(&mut self, controllers: Vec<IpAddr>) {
        self.reserved_subnets.take_if(|_| self.controllers != controllers);
        self.controllers = controllers;
    }

    pub fn set_time_scale(&mut self, scale: TimeScale) {
        self.heartbeats.scale = scale;
    }

    /// Whether some pending VMs have not been planned for yet, so that the next step should follow at once.
    pub fn has_unplanned_vms(&self) -> bool {
        self.planning.is_in_progress()
    }

    /// Returns commands to propose for this state; empty if there is nothing to do. `look` is given once per
    /// [`RECONCILE_INTERVAL`].
    pub fn reconcile(&mut self, view: &Cluster, check: Option<HeartbeatCheck>) -> Vec<Body> {
        if view.info.is_none() {
            return vec![Body::Bootstrap { cluster: self.cluster, version: Cluster::NEWEST_VERSION }];
        }
        let is_tick = check.is_some();
        let mut bodies = Vec::new();
        if let Some(HeartbeatCheck { last_heartbeats, now }) = check {
            for (host, last_heartbeats) in last_heartbeats {
                self.heartbeats.record(host, last_heartbeats);
            }
            bodies.extend(self.heartbeats.liveness_changes(view, now));
            let reserved = self.subnets_to_reserve(view);
            if !view.reserved_subnets.iter().eq(&reserved) {
                bodies.push(Body::ReserveSubnets { subnets: reserved.into_iter().collect() });
            }
        }
        bodies.extend(self.planning.plan(view, is_tick));
        bodies
    }

    fn subnets_to_reserve(&mut self, view: &Cluster) -> BTreeSet<IpNet> {
        let subnets = match self.reserved_subnets.take() {
            Some((seen, subnets)) if !view.hosts.differs_in(&seen, |host| (&host.address, &host.conditions)) => subnets,
            _ => {
                let needed = NeededAddresses::all(view, &self.controllers);
                self.management_subnets.iter().copied().chain(needed.among_automatic_subnets()).collect()
            }
        };
        self.reserved_subnets = Some((view.hosts.clone(), subnets.clone()));
        subnets
    }

    /// Some commands of the last step may not have been committed: everything is decided again at the next check.
    pub fn retry_all(&mut self) {
        self.planning.restart();
    }
}

/// Removes the next proposal from the commands of a step; none when nothing is left.
pub fn next_proposal(bodies: &mut Vec<Body>) -> Option<Vec<Body>> {
    let rest = bodies.split_off(bodies.len().min(MAX_COMMANDS_PER_PROPOSAL));
    let next = std::mem::replace(bodies, rest);
    (!next.is_empty()).then_some(next)
}

/// Turns commands of the leader into a log entry.
pub fn build_leader_batch(bodies: Vec<Body>, at: Timestamp) -> Batch {
    let commands = bodies.into_iter().map(|body| Command { request: None, actor: Actor::leader(), body }).collect();
    Batch { proposed_at: at, commands }
}

/// Tracks which pending VMs are planned for next. A round visits each once.
///
/// A round starts at once when hosts, bookings or pending VMs have changed, and at the next tick when anything else
/// has: most changes do not affect placement, and thousands of VMs may be pending.
#[derive(Debug, Default)]
struct PlacementRound {
    /// State at the start of the last complete round.
    last_completed: Option<RoundStart>,
    /// State at the start of the round in progress, and where to resume it.
    in_progress: Option<(RoundStart, QueuePosition)>,
    /// Cache of the planner.
    index: PlannerIndex,
}

/// The state at the start of a round.
#[derive(Debug, Clone)]
struct RoundStart {
    revision: Revision,
    basis: PlanningBasis,
}

impl PlacementRound {
    /// Starts over with all pending VMs.
    fn restart(&mut self) {
        (self.last_completed, self.in_progress) = (None, None);
    }

    fn is_in_progress(&self) -> bool {
        self.in_progress.is_some()
    }

    fn plan(&mut self, view: &Cluster, is_tick: bool) -> Vec<Body> {
        let is_planned_for =
            |start: &RoundStart| start.basis.matches(view) && (!is_tick || start.revision == view.revision);
        if self.in_progress.is_none() && self.last_completed.as_ref().is_some_and(is_planned_for) {
            return Vec::new();
        }
        let (started, after) = self.in_progress.take().map_or_else(
            || (RoundStart { revision: view.revision, basis: view.planning_basis() }, None),
            |(started, position)| (started, Some(position)),
        );
        let plan = berth_planner::plan(view, &mut self.index, after, Budget::default());
        match plan.next {
            Some(position) => self.in_progress = Some((started, position)),
            None => self.last_completed = Some(started),
        }
        plan.commands
    }
}

#[cfg(test)]
mod tests {
    use berth_model::Bytes;
    use berth_model::testing::{MachineShape, cluster_id, host_uid, vm_spec, vm_uid};
    use berth_state::Precondition;
    use berth_state::testing::{World, create_vm_command};

    use super::*;

    #[test]
    fn placement_round_starts_when_its_inputs_change() {
        let mut world = World::new();
        world.apply_ok(create_vm_command(1, vm_spec(2, Bytes::mib(128))));
        world.apply_ok(create_vm_command(2, vm_spec(2, Bytes::mib(128))));
        let mut planning = PlacementRound::default();
        let mut starts_round = |world: &World, is_tick| {
            let before = planning.last_completed.as_ref().map(|start| start.revision);
            planning.plan(&world.cluster, is_tick);
            planning.last_completed.as_ref().map(|start| start.revision) != before
        };
        assert!(starts_round(&world, false), "the first round");
        assert!(!starts_round(&world, true), "nothing has changed");
        let set = BTreeMap::from([("colour".to_owned(), "red".to_owned())]);
        world.apply_ok(Body::SetLabels { vm: vm_uid(1), set, remove: Vec::new(), expect: Precondition::default() });
        assert!(!starts_round(&world, false), "the pending VMs are the same");
        assert!(starts_round(&world, true), "specs of VMs may have changed");
        world.apply_ok(create_vm_command(3, vm_spec(2, Bytes::mib(128))));
        assert!(starts_round(&world, false), "another VM is pending");
        world.add_host(1, MachineShape::with_cores(8).inventory());
        assert!(starts_round(&world, false), "a host was added");
    }

    #[test]
    fn failed_proposals_are_retried() {
        let mut world = World::new();
        world.add_host(1, MachineShape::with_cores(8).inventory());
        world.apply_ok(create_vm_command(1, vm_spec(2, Bytes::mib(128))));
        let mut reconciler = Reconciler::new(cluster_id(), Vec::new(), Millis(0));
        let check =
            || Some(HeartbeatCheck { last_heartbeats: BTreeMap::from([(host_uid(1), Millis(0))]), now: Millis(0) });
        let first = reconciler.reconcile(&world.cluster, check());
        assert_eq!(first.len(), 1);
        assert!(reconciler.reconcile(&world.cluster, check()).is_empty(), "already proposed");
        reconciler.retry_all();
        assert_eq!(reconciler.reconcile(&world.cluster, check()), first);
    }

    #[test]
    fn management_subnets_and_controllers_are_reserved() {
        let mut world = World::new();
        let management: Vec<IpNet> = vec!["10.128.0.0/19".parse().unwrap(), "10.9.0.0/16".parse().unwrap()];
        let mut reconciler = Reconciler::new(cluster_id(), management, Millis(0));
        reconciler.set_controllers(vec![IpAddr::from([10, 128, 40, 7])]);
        let check = || Some(HeartbeatCheck { last_heartbeats: BTreeMap::new(), now: Millis(0) });
        let bodies = reconciler.reconcile(&world.cluster, check());
        let [body @ Body::ReserveSubnets { .. }] = &bodies[..] else { panic!("{bodies:?}") };
        world.apply_ok(body.clone());
        assert!(reconciler.reconcile(&world.cluster, check()).is_empty(), "the subnets are reserved already");
        let nics = vec![berth_model::vm::NicSpec::in_default_network()];
        world.apply_ok(create_vm_command(1, berth_model::vm::VmSpec { nics, ..vm_spec(1, Bytes::mib(128)) }));
        let network = world.cluster.networks.values().next().unwrap();
        assert_eq!(network.spec.v4.to_string(), "10.128.48.0/20", "the first /20 after the subnet and the controller");
    }

    #[test]
    fn commands_are_split_into_proposals() {
        let body = Body::DeleteImage { name: "tiny".parse().unwrap() };
        let mut bodies = vec![body; 2 * MAX_COMMANDS_PER_PROPOSAL + 1];
        let sizes: Vec<_> = std::iter::from_fn(|| next_proposal(&mut bodies)).map(|proposal| proposal.len()).collect();
        assert_eq!(sizes, [MAX_COMMANDS_PER_PROPOSAL, MAX_COMMANDS_PER_PROPOSAL, 1]);
    }
}
