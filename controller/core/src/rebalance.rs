//! Turns proposed moves into requests for migrations, for an operator and for the leader alike.

use std::sync::Arc;

use berth_model::mobility::{MigrationCause, MigrationMethod};
use berth_model::placement::Proposal;
use berth_model::vm::Vm;
use berth_model::{HostUid, Uid};
use berth_state::budgets::BudgetTally;
use berth_state::claims::Operation;
use berth_state::mobility::MigrationCommand;
use berth_state::{Body, Cluster};

/// The proposals whose VMs are still on the hosts that they should leave. The others stay stored until the next search.
pub fn open_proposals(view: &Cluster) -> impl Iterator<Item = &Arc<Proposal>> {
    view.move_proposals.iter().filter(|proposal| {
        let assignment = view.vms.get(&proposal.vm).and_then(|vm| vm.assignment.as_ref());
        assignment.is_some_and(|assignment| assignment.host == proposal.from)
    })
}

/// Admits proposals in turn. Each counts against the disruption budgets of the later ones.
pub(crate) struct ProposalAdmission<'a> {
    view: &'a Cluster,
    budgets: BudgetTally<'a>,
}

impl<'a> ProposalAdmission<'a> {
    pub(crate) fn new(view: &'a Cluster) -> Self {
        Self { view, budgets: BudgetTally::new(view) }
    }

    /// The request for a migration with this UID, or why the VM stays.
    pub(crate) fn admit(&mut self, proposal: &Proposal, uid: Uid) -> Result<Body, String> {
        let vm = self.view.vms.get(&proposal.vm).ok_or("it no longer exists")?;
        self.check(vm)?;
        Ok(self.request(vm, uid, Some(proposal.to), MigrationCause::Rebalance))
    }

    /// Fails with the reason why the VM stays.
    pub(crate) fn check(&mut self, vm: &Vm) -> Result<(), String> {
        let claim = self.view.claim_against(vm.uid(), Operation::Rebalancing).map(|claim| claim.reason());
        let obstacle = berth_planner::migration::obstacle(self.view, vm).or(claim);
        obstacle.or_else(|| self.budgets.objection(vm)).map_or(Ok(()), Err)
    }

    /// The request for a VM that has passed [`Self::check`].
    pub(crate) fn request(&mut self, vm: &Vm, uid: Uid, to: Option<HostUid>, cause: MigrationCause) -> Body {
        self.budgets.disturb(vm);
        MigrationCommand::Request { uid, vm: vm.uid(), to, method: MigrationMethod::Live, cause, priority: None }.into()
    }
}
