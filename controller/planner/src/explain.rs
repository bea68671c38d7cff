//! Explains why a VM is on its host or still pending, and which change of its spec would help.

use berth_model::Name;
use berth_model::vm::Vm;
use berth_state::Cluster;

use crate::choose::{Candidate, PreparedVm, evaluate_host};
use crate::index::PlannerIndex;
use crate::refusal::Refusal;
use crate::spec_change::{SpecChange, find_smallest_change};

/// Evaluation of all hosts for a VM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Explanation {
    /// Hosts in the order of their names, each with its rating or the first reason why it does not fit. The host with
    /// the least [`Candidate`] is chosen.
    pub hosts: Vec<(Name, Result<Candidate, Refusal>)>,
    /// If no host fits: the smallest change of the spec with which one would. None if no change helps.
    pub smallest_change: Option<Vec<SpecChange>>,
}

impl Explanation {
    /// Rating of the host that is chosen.
    pub fn best_candidate(&self) -> Option<&Candidate> {
        self.hosts.iter().filter_map(|(_, word)| word.as_ref().ok()).min()
    }
}

/// Evaluates every host for a VM. The VM may be pending, not created yet, or placed; a placed one is treated as if it
/// were not.
pub fn explain(view: &Cluster, index: &mut PlannerIndex, vm: &Vm) -> Explanation {
    index.sync_to(view);
    if let Some(unfenced) = view.unfenced_reason(vm.uid()) {
        let (host, refusal) = Refusal::of_unfenced(unfenced);
        let hosts = vec![(host, Err(refusal))];
        return Explanation { hosts, smallest_change: None };
    }
    let savepoint = index.savepoint();
    let placed = vm
        .assignment
        .as_ref()
        .and_then(|assignment| Some((view.vms.get(&vm.uid())?, index.row(assignment.host)?, assignment)));
    if let Some((vm, row, assignment)) = placed {
        index.try_removing(vm, row, &assignment.resources);
    }
    let prepared = PreparedVm::of(index, vm);
    let hosts: Vec<_> = index
        .rows_by_name
        .iter()
        .map(|row| {
            let word = evaluate_host(index, vm, &prepared, *row).map(|(_, candidate)| candidate);
            (index.rows[*row].host.meta.name.clone(), word)
        })
        .collect();
    let smallest_change =
        if hosts.iter().any(|(_, word)| word.is_ok()) { None } else { find_smallest_change(index, vm) };
    index.rollback_to(savepoint);
    Explanation { hosts, smallest_change }
}
