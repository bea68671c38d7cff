//! Decides which nodes a guest cluster gets, admits and loses next.
//!
//! A working node leaves only after its successor has joined, and one at a time. A node that may have joined is given up only
//! while the API server answers: otherwise the fault may be anywhere, and replacing nodes could destroy what is left. If most
//! workers fail together, each stays until a successor has shown that a new node does better.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use berth_model::guest_cluster::{GuestCluster, GuestNode, NodePool, NodeStage, ObservedGuestCluster};
use berth_model::host::Liveness;
use berth_model::vm::{Vm, VmPhase};
use berth_model::{HostUid, Millis, Name, Timestamp};
use berth_planner::PlannerIndex;
use berth_state::Cluster;

use super::findings::{Findings, NodeFindings, Pace, Task, elapsed, is_running, vm_of};
use super::port::Survey;
use crate::status::phase_of;

/// kubeadm's certificates last a year. The rest is time for an operator, if a replacement finds no room.
const CERTIFICATE_RENEWAL_AGE: Millis = Millis::seconds(270 * 86_400);
/// A cluster that is older may be in use although it has never been ready, and is not founded again.
const FOUNDING_PERIOD: Millis = Millis::seconds(2 * 3600);

#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) view: &'a Cluster,
    pub(super) cluster: &'a GuestCluster,
    pub(super) findings: &'a Findings,
    pub(super) now: Millis,
    pub(super) wall_clock: Timestamp,
}

pub(super) struct Plan<'a> {
    pub(super) facts: Facts<'a>,
    pub(super) nodes: Vec<GuestNode>,
    pub(super) observed: ObservedGuestCluster,
    /// The nodes that work but must be replaced, each with the reason.
    pub(super) outdated: BTreeMap<Name, String>,
    pub(super) new_nodes: Vec<NewNode<'a>>,
}

pub(super) struct NewNode<'a> {
    pub(super) pool: &'a NodePool,
    pub(super) image: &'a Name,
    pub(super) is_founder: bool,
}

impl<'a> Facts<'a> {
    pub(super) fn of(self, node: &GuestNode) -> &'a NodeFindings {
        self.findings.nodes.get(&node.name).expect("the findings have followed the nodes")
    }

    /// The image of new workers. A kubelet must not be newer than any API server.
    pub(super) fn control_plane_image(self) -> &'a Name {
        let wanted = &self.cluster.spec.image;
        let serving = |node: &&GuestNode| {
            node.is_control_plane() && (NodeStage::Joined..NodeStage::Deleting).contains(&node.stage)
        };
        self.cluster
            .nodes
            .iter()
            .filter(serving)
            .map(|node| &node.image)
            .find(|image| *image != wanted)
            .unwrap_or(wanted)
    }

    fn host_of(self, node: &GuestNode) -> Option<HostUid> {
        Some(self.view.vms.get(&node.vm)?.assignment.as_ref()?.host)
    }

    fn has_lasted(self, since: Millis, time: Millis) -> bool {
        elapsed(since, self.now) >= time
    }

    /// Why its VM is given up, by the state alone.
    fn loss(self, node: &GuestNode) -> Option<&'static str> {
        let is_down = |(runs, since): (bool, Millis)| !runs && self.has_lasted(since, self.cluster.spec.replace_after);
        let has_started =
            |vm: &Vm| !matches!(phase_of(self.view, vm), VmPhase::Pending | VmPhase::Assigned | VmPhase::Starting);
        match vm_of(self.view, node) {
            None => Some("its VM was deleted"),
            Some(_) if self.findings.strangers.contains(&node.name) => Some("it has lost its disk"),
            // The copy of a large image may take any time.
            Some(vm) if has_started(vm) && self.of(node).runs_since.is_some_and(is_down) => Some("its VM does not run"),
            Some(_) => None,
        }
    }

    fn has_join_expired(self, node: &GuestNode) -> bool {
        let own = self.of(node);
        let limit = Pace::of(self.cluster).join.max(self.cluster.spec.replace_after);
        // Its successor would fail in the same way.
        node.stage == NodeStage::Joining
            && !node.has_failed
            && own.runs_since.is_some_and(|(runs, since)| runs && self.has_lasted(since.max(own.stage_since), limit))
    }

    /// Why a node differs from the spec.
    fn difference(self, node: &GuestNode) -> Option<String> {
        let spec = &self.cluster.spec;
        let pool = spec.pool(&node.pool)?;
        let is_held_back = !node.is_control_plane() && self.control_plane_image() != &spec.image;
        if node.image != spec.image && !(is_held_back && node.image == *self.control_plane_image()) {
            Some(format!("the cluster has the image {} now", spec.image))
        } else if node.template != pool.template {
            Some("its pool has other settings now".into())
        } else if node.settings != spec.kubeadm.digest(node.is_control_plane()) {
            Some("the cluster has other settings for kubeadm now".into())
        } else if node.is_outdated && vm_of(self.view, node).is_some_and(|vm| vm.spec.user_data.is_none()) {
            Some("it was adopted after a restore".into())
        } else {
            node.is_outdated.then(|| "the cluster has other SSH keys now".into())
        }
    }

    fn reason_to_replace(self, node: &GuestNode, do_most_fail: bool, index: &mut PlannerIndex) -> Option<String> {
        if let Some(difference) = self.difference(node) {
            return Some(difference);
        }
        if node.is_control_plane() && self.wall_clock.since(node.created_at) >= CERTIFICATE_RENEWAL_AGE {
            return Some("its certificates must be renewed".into());
        }
        // Otherwise it has been given up, or is the next.
        if (node.is_control_plane() || do_most_fail) && self.is_long_unready(node) {
            return Some("it is not ready".into());
        }
        let reason = crate::drain::reason_to_stay(self.view, index, vm_of(self.view, node)?)?;
        Some(format!("its host is drained, and {reason}"))
    }

    /// Then the cause is probably one for all, such as the network, the load balancer or the CNI.
    fn do_most_workers_fail(self) -> bool {
        let workers =
            self.cluster.nodes.iter().filter(|node| !node.is_control_plane() && node.stage == NodeStage::Joined);
        let failing = workers.clone().filter(|node| !node.is_ready).count();
        failing > 1 && 2 * failing > workers.count()
    }

    fn is_long_unready(self, node: &GuestNode) -> bool {
        self.of(node).unready_since.is_some_and(|since| self.has_lasted(since, self.cluster.spec.replace_after))
    }
}

impl<'a> Plan<'a> {
    pub(super) fn new(facts: Facts<'a>, index: &mut PlannerIndex) -> Self {
        let cluster = facts.cluster;
        let mut plan = Self {
            facts,
            nodes: cluster.nodes.clone(),
            observed: ObservedGuestCluster { generation: cluster.meta.generation, ..cluster.observed.clone() },
            outdated: BTreeMap::new(),
            new_nodes: Vec::new(),
        };
        if cluster.meta.is_deleting() {
            plan.nodes.retain(|node| facts.view.vms.contains_key(&node.vm));
            plan.nodes.iter_mut().for_each(|node| leave(node, NodeStage::Deleting, "the cluster is deleted"));
            return plan;
        }
        plan.record_survey();
        plan.record_backup();
        plan.found_again();
        plan.give_up_restoring_founder();
        let do_most_fail = facts.do_most_workers_fail();
        plan.give_up_nodes(do_most_fail);
        plan.continue_departures();
        for node in plan.nodes.iter().filter(|node| node.stage <= NodeStage::Joined) {
            plan.outdated
                .extend(facts.reason_to_replace(node, do_most_fail, index).map(|reason| (node.name.clone(), reason)));
        }
        plan.remove_surplus();
        plan.admit_nodes();
        plan.add_nodes();
        plan.observed.is_settled = plan.new_nodes.is_empty()
            && plan.is_settled()
            && !facts.findings.survey().is_some_and(|survey| survey.are_addons_outdated);
        plan
    }

    fn survey(&self) -> Option<&'a Survey> {
        self.facts.findings.survey()
    }

    fn staying(&self, pool: &Name) -> impl Iterator<Item = &GuestNode> {
        self.nodes.iter().filter(move |node| node.pool == *pool && node.stage <= NodeStage::Joined)
    }

    fn wanted_count(&self, pool: &Name) -> usize {
        self.facts.cluster.spec.pool(pool).map_or(0, |pool| pool.count as usize)
    }

    fn record_survey(&mut self) {
        let Facts { view, findings, .. } = self.facts;
        let Some(survey) = self.survey() else { return };
        if self.observed.identity.is_empty() {
            self.observed.identity.clone_from(&survey.identity);
        }
        let generation = self.facts.cluster.requests.holders_generation;
        if findings.has_succeeded(&Task::BindHolders(generation)) {
            self.observed.bound_holders = generation;
        }
        for node in self.nodes.iter_mut().filter(|node| node.stage < NodeStage::Deleting) {
            if node.stage == NodeStage::Joining && findings.has_succeeded(&Task::Welcome(node.name.clone())) {
                node.stage = NodeStage::Joined;
            }
            node.is_ready =
                node.stage >= NodeStage::Joined && survey.is_ready(view, node) && super::status::may_run(view, node);
            if let Some(found) = survey.node(node) {
                node.version = super::progress::clause(&found.version);
            }
        }
    }

    /// Gives up all that has been admitted, if the first control plane cannot be completed.
    fn found_again(&mut self) {
        let Facts { view, cluster, wall_clock, .. } = self.facts;
        let is_young = wall_clock.since(cluster.meta.created_at) < FOUNDING_PERIOD;
        let joined = self.nodes.iter().filter(|node| node.stage == NodeStage::Joined);
        let is_complete =
            joined.clone().filter(|node| node.is_control_plane()).count() >= cluster.spec.control_plane.count as usize;
        if self.observed.has_been_ready || is_complete || !is_young && joined.count() > 0 {
            return;
        }
        let is_admitted = |node: &GuestNode| (NodeStage::Joining..NodeStage::Deleting).contains(&node.stage);
        let members: Vec<_> = self.nodes.iter().filter(|node| node.is_control_plane() && is_admitted(node)).collect();
        let lost = members.iter().filter(|node| self.facts.loss(node).is_some()).count();
        // A restored backup may show as unfinished what has been in use since.
        let may_be_in_use = |node: &&GuestNode| {
            let host = self.facts.host_of(node).and_then(|host| view.hosts.get(&host));
            vm_of(view, node).is_some()
                && (wall_clock.since(node.created_at) >= FOUNDING_PERIOD
                    || host.is_some_and(|host| host.awaiting_report_since.is_some()))
        };
        let is_silent =
            self.survey().is_none() && !self.observed.api_problem.is_empty() && !members.iter().any(may_be_in_use);
        let is_long_silent =
            self.facts.findings.silent_since.is_some_and(|since| self.facts.has_lasted(since, Pace::of(cluster).join));
        let reason = match members.iter().find(|node| node.is_founder && node.stage == NodeStage::Joining) {
            Some(founder) if let Some(difference) = self.facts.difference(founder) => difference,
            Some(founder) if is_silent && self.facts.has_join_expired(founder) => {
                "the control plane has not come up".into()
            }
            _ if is_silent && (lost > 0 && 2 * lost >= members.len() || is_long_silent) => {
                "the control plane was lost before it was complete".into()
            }
            _ => return,
        };
        self.nodes
            .iter_mut()
            .filter(|node| is_admitted(node))
            .for_each(|node| leave(node, NodeStage::Deleting, &reason));
        self.observed.identity.clear();
        self.observed.bound_holders = 0;
        self.observed.addons_applied_with.clear();
    }

    /// It has nothing but the backup, so its successor loses nothing. Once it answers, clients may have written more.
    fn give_up_restoring_founder(&mut self) {
        let facts = self.facts;
        let is_founding = |node: &&mut GuestNode| node.is_founder && node.stage == NodeStage::Joining;
        let Some(founder) =
            self.nodes.iter_mut().find(is_founding).filter(|_| facts.cluster.requests.restore.is_some())
        else {
            return;
        };
        let is_silent = facts.findings.survey().is_none() && !facts.cluster.observed.api_problem.is_empty();
        let late = || facts.has_join_expired(founder).then(|| "the restored control plane has not come up".to_owned());
        let reason = facts.loss(founder).map(str::to_owned).or_else(|| facts.difference(founder)).or_else(late);
        if let Some(reason) = reason.filter(|_| is_silent) {
            leave(founder, NodeStage::Deleting, &reason);
        }
        // It or its successor may begin with the backup again, which has the holders and the add-ons of its time.
        if is_silent {
            self.observed.bound_holders = 0;
            self.observed.addons_applied_with.clear();
        }
    }

    /// Nodes that do not work leave without a drain, and before they have a successor.
    fn give_up_nodes(&mut self, do_most_fail: bool) {
        for position in 0..self.nodes.len() {
            let node = &self.nodes[position];
            if let Some(reason) = self.reason_to_give_up(node, do_most_fail) {
                let stage = stage_after_drain(node);
                leave(&mut self.nodes[position], stage, &reason);
            }
        }
    }

    fn reason_to_give_up(&self, node: &GuestNode, do_most_fail: bool) -> Option<String> {
        let (facts, is_control_plane) = (self.facts, node.is_control_plane());
        let loss = facts.loss(node).map(str::to_owned);
        if node.stage == NodeStage::Waiting {
            return loss.or_else(|| facts.difference(node));
        }
        let survey = self.survey().filter(|_| node.stage <= NodeStage::Joined)?;
        let has_peer =
            || self.staying(&node.pool).any(|other| other.name != node.name && other.stage == NodeStage::Joined);
        if is_control_plane && (!has_peer() || survey.may_misjudge(facts.view, facts.cluster, node)) {
            return None;
        }
        if node.stage == NodeStage::Joining {
            // A control-plane node may be about to become a member.
            let difference = facts
                .difference(node)
                .filter(|_| !is_control_plane || node.has_failed || survey.votes(facts.view, node))
                .filter(|_| !self.may_run_pods(node));
            return loss
                .or(difference)
                .or_else(|| facts.has_join_expired(node).then(|| "it has not joined in time".into()));
        }
        // A host that reaches no controller may still serve its guests.
        if node.is_ready && !facts.findings.strangers.contains(&node.name) {
            return None;
        }
        if is_control_plane && survey.member(facts.view, node).is_some_and(|member| member.is_healthy) {
            return None;
        }
        // A worker whose VM runs waits until the last one has a successor that works.
        let is_next = is_control_plane
            || !self.nodes.iter().any(|other| {
                other.pool == node.pool
                    && (other.stage < NodeStage::Joined
                        || other.stage == NodeStage::Deleting && vm_of(facts.view, other).is_some())
            }) && self.staying(&node.pool).count() >= self.wanted_count(&node.pool);
        let is_certain = vm_of(facts.view, node).is_none() || facts.findings.strangers.contains(&node.name);
        let is_overdue = facts.is_long_unready(node) && (is_control_plane || !do_most_fail);
        loss.filter(|_| is_certain || is_overdue)
            .or_else(|| (is_overdue && is_next).then(|| "it was not ready for too long".into()))
    }

    /// Kubernetes uses a worker as soon as it is ready, before it counts as joined. It then joins first, and gets a drain.
    fn may_run_pods(&self, joining: &GuestNode) -> bool {
        !joining.is_control_plane()
            && !joining.has_failed
            && self.survey().is_none_or(|survey| survey.is_ready(self.facts.view, joining))
    }

    fn continue_departures(&mut self) {
        let facts @ Facts { view, cluster, findings, .. } = self.facts;
        // Only stages that are stored: what this plan has decided has not been acted on.
        for (node, stored) in
            self.nodes.iter_mut().zip(&cluster.nodes).filter(|(node, stored)| node.stage == stored.stage)
        {
            let since = facts.of(stored).stage_since;
            let Some(survey) = findings.survey_after(since) else { continue };
            if node.stage == NodeStage::Draining
                && (findings.has_succeeded(&Task::Drain(node.name.clone()))
                    // On a host that only reaches no controller, its pods still run.
                    || facts.loss(node).is_some() && survey.node(node).is_none_or(|found| !found.is_ready)
                    || facts.has_lasted(since, cluster.spec.drain_timeout))
            {
                node.stage = stage_after_drain(node);
            } else if node.stage == NodeStage::Leaving && survey.member(view, node).is_none() {
                (node.stage, node.is_ready) = (NodeStage::Deleting, false);
            }
        }
        // Until its VM is gone, a kubelet may register again.
        let is_forgotten = |node: &GuestNode| {
            cluster.observed.identity.is_empty()
                || findings.has_succeeded(&Task::Forget(node.name.clone()))
                    && (facts.of(node).gone_since.and_then(|since| findings.survey_after(since)))
                        .is_some_and(|survey| survey.node(node).is_none())
        };
        self.nodes
            .retain(|node| node.stage < NodeStage::Deleting || view.vms.contains_key(&node.vm) || !is_forgotten(node));
    }

    /// Whether a working node is on its way out.
    fn has_departure(&self) -> bool {
        self.nodes.iter().any(|node| matches!(node.stage, NodeStage::Draining | NodeStage::Leaving))
    }

    fn remove_surplus(&mut self) {
        let mut pools: Vec<Name> = self.nodes.iter().map(|node| node.pool.clone()).collect();
        pools.sort_by_key(|pool| (pool.as_str() != NodePool::CONTROL_PLANE, pool.clone()));
        pools.dedup();
        for pool in &pools {
            while let Some((name, stage)) = self.surplus_node(pool) {
                let reason =
                    self.outdated.remove(&name).unwrap_or_else(|| "its pool has more nodes than it should".into());
                self.nodes.iter_mut().filter(|node| node.name == name).for_each(|node| leave(node, stage, &reason));
            }
        }
    }

    /// The next node that leaves a pool, and its next stage.
    fn surplus_node(&self, pool: &Name) -> Option<(Name, NodeStage)> {
        let (wanted, staying): (_, Vec<_>) = (self.wanted_count(pool), self.staying(pool).collect());
        let is_current = |node: &GuestNode| !self.outdated.contains_key(&node.name);
        let is_unused = |node: &&&GuestNode| {
            node.stage == NodeStage::Waiting
                || node.stage == NodeStage::Joining && !node.is_control_plane() && !self.may_run_pods(node)
        };
        // An outdated node has one successor at a time.
        if (staying.iter().filter(|node| is_current(node)).count() > wanted || staying.len() > wanted + 1)
            && let Some(node) = staying.iter().rfind(is_unused)
        {
            return Some((node.name.clone(), NodeStage::Deleting));
        }
        let survey = self.survey().filter(|_| !self.has_departure())?;
        let joined: Vec<_> = staying.iter().filter(|node| node.stage == NodeStage::Joined).collect();
        if joined.len() <= wanted {
            return None;
        }
        let neighbours = |node: &GuestNode| {
            joined.iter().filter(|other| self.facts.host_of(other) == self.facts.host_of(node)).count()
        };
        let next = joined.iter().min_by_key(|node| (is_current(node), node.is_ready, Reverse(neighbours(node))))?;
        let is_control_plane_calm =
            survey.is_etcd_whole() && staying.iter().all(|node| node.stage != NodeStage::Joining);
        let are_successors_ready = joined.iter().all(|node| node.is_ready || !is_current(node));
        ((!next.is_control_plane() || is_control_plane_calm) && (!next.is_ready || are_successors_ready))
            .then(|| (next.name.clone(), NodeStage::Draining))
    }

    /// A member is added to etcd only while all others work, because it raises the majority.
    fn admit_nodes(&mut self) {
        let Some(survey) = self.survey().filter(|_| !self.observed.identity.is_empty()) else { return };
        let view = self.facts.view;
        // The survey must know all that have joined.
        let mut takes_member = survey.is_etcd_whole()
            && self.nodes.iter().filter(|node| node.is_control_plane()).all(|node| match node.stage {
                NodeStage::Joining => false,
                NodeStage::Leaving => survey.member(view, node).is_some(),
                NodeStage::Waiting | NodeStage::Joined | NodeStage::Draining | NodeStage::Deleting => true,
            });
        for node in &mut self.nodes {
            if node.stage == NodeStage::Waiting
                && !node.has_failed
                && is_running(view, node)
                && (!node.is_control_plane() || std::mem::take(&mut takes_member))
            {
                node.stage = NodeStage::Joining;
            }
        }
    }

    fn add_nodes(&mut self) {
        let facts @ Facts { view, cluster, .. } = self.facts;
        let new_node = |pool: &'a NodePool| {
            let image = if pool.is_control_plane() { &cluster.spec.image } else { facts.control_plane_image() };
            NewNode { pool, image, is_founder: false }
        };
        let is_new = self.observed.identity.is_empty() && !self.observed.has_been_ready;
        let mut needs_founder = (is_new || cluster.requests.restore.is_some())
            && self.nodes.iter().all(|node| !node.is_founder || node.stage == NodeStage::Deleting);
        // The load balancer must not lead to two clusters.
        if needs_founder
            && self.nodes.iter().any(|node| node.stage == NodeStage::Deleting && vm_of(view, node).is_some())
        {
            return;
        }
        for pool in cluster.spec.pools() {
            let missing = (pool.count as usize).saturating_sub(self.staying(&pool.name).count());
            for _ in 0..missing.max(needs_founder.into()) {
                self.new_nodes.push(NewNode { is_founder: std::mem::take(&mut needs_founder), ..new_node(pool) });
            }
        }
        let has_surplus =
            self.nodes.iter().any(|node| self.staying(&node.pool).nth(self.wanted_count(&node.pool)).is_some());
        // The VM of the last one must have made room.
        let is_freeing = self.nodes.iter().any(|node| node.stage == NodeStage::Deleting && !self.waits_for_host(node));
        if !self.new_nodes.is_empty() || self.survey().is_none() || has_surplus || self.has_departure() || is_freeing {
            return;
        }
        let next = cluster
            .spec
            .pools()
            .find(|pool| self.staying(&pool.name).any(|node| self.outdated.contains_key(&node.name)));
        let next = next.filter(|pool| self.staying(&pool.name).all(|node| node.stage == NodeStage::Joined));
        self.new_nodes.extend(next.filter(|_| !facts.does_upgrade_wait()).map(new_node));
    }

    /// Whether it is deleted but for its VM, whose host is away.
    fn waits_for_host(&self, node: &GuestNode) -> bool {
        let host = self.facts.host_of(node).and_then(|host| self.facts.view.hosts.get(&host));
        node.stage == NodeStage::Deleting && host.is_some_and(|host| host.liveness != Liveness::Alive)
    }

    fn is_settled(&self) -> bool {
        let spec = &self.facts.cluster.spec;
        self.outdated.is_empty()
            && self.nodes.iter().all(|node| {
                node.stage == NodeStage::Joined && node.image == spec.image && spec.pool(&node.pool).is_some()
                    || self.waits_for_host(node)
                        && self.survey().map_or(self.observed.is_settled, |survey| survey.node(node).is_none())
            })
            && spec.pools().all(|pool| self.staying(&pool.name).count() == pool.count as usize)
    }
}

fn stage_after_drain(node: &GuestNode) -> NodeStage {
    if node.is_control_plane() && node.stage > NodeStage::Waiting { NodeStage::Leaving } else { NodeStage::Deleting }
}

fn leave(node: &mut GuestNode, stage: NodeStage, reason: &str) {
    if node.stage <= NodeStage::Joined {
        reason.clone_into(&mut node.leaves_because);
    }
    node.stage = stage;
    node.is_ready &= stage < NodeStage::Deleting;
    node.has_failed = false;
    node.console.clear();
}
