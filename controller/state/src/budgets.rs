//! Disruption budgets: how many of the VMs that a budget selects are available, and whether one more may be disturbed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::host::Liveness;
use berth_model::mobility::{BudgetLimit, DisruptionBudget, EvictionStrategy, VmShare};
use berth_model::vm::{DomainState, RunStrategy, Vm};
use berth_model::{Name, Uid, VmUid};
use imbl::OrdSet;

use crate::apply::stays_down;
use crate::cluster::iter_by_name;
use crate::table::update_sets;
use crate::{Change, Cluster, ObjectVersions};

/// Each is compared with every new VM of its project.
pub const MAX_BUDGETS_PER_PROJECT: usize = 100;

/// How much of a budget is left.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BudgetStatus {
    /// Number of VMs that it counts: those that it selects, except those that their owners have stopped.
    pub selected: u32,
    /// Number of those that run undisturbed.
    pub available: u32,
    /// Number of further VMs that may be disturbed.
    pub disruptions_allowed: u32,
}

/// The budgets of one state, for choosing several VMs in turn. Each budget is counted once, when it is first needed.
#[derive(Debug)]
pub struct BudgetTally<'a> {
    view: &'a Cluster,
    /// VMs that a drain has begun to evacuate, or that were chosen here.
    disturbed: BTreeSet<VmUid>,
    statuses: BTreeMap<Uid, BudgetStatus>,
}

impl<'a> BudgetTally<'a> {
    pub fn new(view: &'a Cluster) -> Self {
        let entries = view.drains.values().flat_map(|drain| &drain.remaining);
        let disturbed = entries.filter(|entry| entry.evacuation.is_some()).map(|entry| entry.vm).collect();
        Self { view, disturbed, statuses: BTreeMap::new() }
    }

    pub fn status(&mut self, budget: &DisruptionBudget) -> BudgetStatus {
        if let Some(status) = self.statuses.get(&budget.meta.uid) {
            return *status;
        }
        let (mut selected, mut available) = (0, 0);
        for vm in self.view.vms_of_budget(budget).iter().filter_map(|vm| self.view.vms.get(vm)) {
            if self.is_counted(vm) {
                selected += 1;
                available += u32::from(self.is_available(vm));
            }
        }
        let required = match budget.limit {
            BudgetLimit::MinAvailable(share) => vm_count(share, selected),
            BudgetLimit::MaxUnavailable(share) => selected.saturating_sub(vm_count(share, selected)),
        };
        let status = BudgetStatus { selected, available, disruptions_allowed: available.saturating_sub(required) };
        self.statuses.insert(budget.meta.uid, status);
        status
    }

    /// Why this VM must not be disturbed now. One that is unavailable anyway uses up no budget.
    pub fn objection(&mut self, vm: &Vm) -> Option<String> {
        if !self.is_available(vm) {
            return None;
        }
        let view = self.view;
        let used_up = view.budgets_of(vm).find(|budget| self.status(budget).disruptions_allowed == 0)?;
        let (project, name) = (&used_up.meta.project, &used_up.meta.name);
        Some(format!("disruption budget {project}/{name} allows no further VM to be unavailable"))
    }

    /// Counts a VM as disturbed from now on.
    pub fn disturb(&mut self, vm: &Vm) {
        if self.is_available(vm) {
            for budget in self.view.budgets_of(vm) {
                if let Some(status) = self.statuses.get_mut(&budget.meta.uid) {
                    status.available = status.available.saturating_sub(1);
                    status.disruptions_allowed = status.disruptions_allowed.saturating_sub(1);
                }
            }
        }
        self.disturbed.insert(vm.uid());
    }

    /// A VM that was stopped for a drain still counts. Otherwise a drain could stop a whole group, one after the other.
    fn is_counted(&self, vm: &Vm) -> bool {
        if vm.meta.is_deleting() {
            return false;
        }
        let host = vm.assignment.as_ref().and_then(|assignment| self.view.hosts.get(&assignment.host));
        let stops_for_drains = matches!(vm.spec.mobility.eviction, EvictionStrategy::Stop | EvictionStrategy::External);
        let is_stopped_for_drain = stops_for_drains && host.is_some_and(|host| host.spec.cordoned);
        !stays_down(vm) || is_stopped_for_drain || self.disturbed.contains(&vm.uid())
    }

    fn is_available(&self, vm: &Vm) -> bool {
        let (Some(assignment), Some(observed)) = (&vm.assignment, &vm.observed) else { return false };
        let is_running = observed.epoch == assignment.epoch && observed.state == DomainState::Running;
        let is_ending = vm.meta.is_deleting()
            || vm.effective_run_strategy() == RunStrategy::Halted
            || observed.restart_count < vm.restart_count;
        is_running
            && !is_ending
            && !self.disturbed.contains(&vm.uid())
            && self.view.active_migration(vm.uid()).is_none()
            && self.view.hosts.get(&assignment.host).is_some_and(|host| host.liveness == Liveness::Alive)
    }
}

fn vm_count(share: VmShare, selected: u32) -> u32 {
    match share {
        VmShare::Count(count) => count,
        VmShare::Percent(percent) => selected.saturating_mul(percent).div_ceil(100),
    }
}

impl Cluster {
    pub fn budget(&self, project: &Name, name: &Name) -> Option<&Arc<DisruptionBudget>> {
        self.budgets.get(&(project.clone(), name.clone()))
    }

    /// Budgets of one project or of all, sorted by project and name.
    pub fn budgets_in<'a>(&'a self, project: Option<&'a Name>) -> impl Iterator<Item = &'a Arc<DisruptionBudget>> {
        iter_by_name(&self.budgets, project, None)
    }

    /// The first of [`Cluster::budgets_in`] after the given key.
    pub fn next_budget<'a>(
        &'a self,
        project: Option<&'a Name>,
        after: Option<&'a (Name, Name)>,
    ) -> Option<&'a Arc<DisruptionBudget>> {
        iter_by_name(&self.budgets, project, after).next()
    }

    /// The budgets that select a VM.
    pub fn budgets_of<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a Arc<DisruptionBudget>> {
        self.budgets_in(Some(&vm.meta.project)).filter(|budget| budget.vms.matches(&vm.meta.labels))
    }

    /// Why no drain and no rebalancing may disturb this VM now. For several VMs, [`BudgetTally`] is faster.
    pub fn budget_objection(&self, vm: &Vm) -> Option<String> {
        self.budgets_of(vm).next()?;
        BudgetTally::new(self).objection(vm)
    }

    /// The budget need not be in this state.
    fn vms_of_budget(&self, budget: &DisruptionBudget) -> OrdSet<VmUid> {
        match self.budget(&budget.meta.project, &budget.meta.name).filter(|stored| stored.vms == budget.vms) {
            Some(stored) => self.vms_by_budget.get(&stored.meta.uid).cloned().unwrap_or_default(),
            None => self.search_vms_of_budget(budget),
        }
    }

    pub(crate) fn search_vms_of_budget(&self, budget: &DisruptionBudget) -> OrdSet<VmUid> {
        let vms = self.vms_by_name(Some(&budget.meta.project), None);
        vms.filter(|vm| budget.vms.matches(&vm.meta.labels)).map(|vm| vm.uid()).collect()
    }

    pub(crate) fn index_budgets_of_vm(&mut self, before: Option<&Vm>, after: Option<&Vm>) {
        if self.budgets.is_empty() || before.map(|vm| &vm.meta.labels) == after.map(|vm| &vm.meta.labels) {
            return;
        }
        let entries = |vm: &Vm| self.budgets_of(vm).map(|budget| (budget.meta.uid, vm.uid())).collect::<Vec<_>>();
        let [before, after] = [before, after].map(|vm| vm.map_or_default(entries));
        update_sets(&mut self.vms_by_budget, before, after);
    }

    pub(crate) fn replace_budget(
        &mut self,
        key: (Name, Name),
        after: Option<Arc<DisruptionBudget>>,
    ) -> Option<Arc<DisruptionBudget>> {
        let before = self.budgets.remove(&key);
        if let Some(before) = &before {
            self.vms_by_budget.remove(&before.meta.uid);
        }
        if let Some(after) = after {
            let vms = self.search_vms_of_budget(&after);
            self.vms_by_budget.extend((!vms.is_empty()).then_some((after.meta.uid, vms)));
            self.budgets.insert(key, after);
        }
        before
    }

    /// Stores or removes a budget at the next revision.
    pub(crate) fn set_budget(
        &mut self,
        changes: &mut Vec<Change>,
        key: (Name, Name),
        budget: Option<DisruptionBudget>,
    ) {
        let revision = self.next_revision();
        let after = budget.map(|mut budget| {
            budget.meta.revision = revision;
            Arc::new(budget)
        });
        let before = self.replace_budget(key, after.clone());
        changes.push(Change { revision, object: ObjectVersions::DisruptionBudget { before, after } });
    }
}
