//! Whether a VM on an old QEMU can be migrated now. The duty and the status share this, so the reason shown is the real one.

use berth_model::Timestamp;
use berth_model::host::Host;
use berth_model::mobility::{Evacuation, MigrationCause, MigrationState};
use berth_model::update::{UpdateSpec, compare_versions};
use berth_model::vm::Vm;
use berth_planner::migration::obstacle;
use berth_state::Cluster;
use berth_state::budgets::BudgetTally;
use berth_state::claims::Operation;
use berth_state::drains::permitted_evacuations;

#[derive(Debug)]
pub struct RenewalCheck<'a> {
    view: &'a Cluster,
    /// What keeps all VMs where they are.
    pub(crate) hold: Option<String>,
    pub(crate) budgets: BudgetTally<'a>,
}

impl<'a> RenewalCheck<'a> {
    pub fn new(view: &'a Cluster, now: Timestamp) -> Self {
        let UpdateSpec { renews_vms, window, .. } = view.updates.spec();
        let hold = if !renews_vms {
            Some("the renewal of VMs is switched off".into())
        } else if view.updates.is_active() {
            Some("a rollout goes first".into())
        } else {
            window.and_then(|window| window.objection(now))
        };
        Self { view, hold, budgets: BudgetTally::new(view) }
    }

    pub(crate) fn obstacle(&mut self, vm: &Vm) -> Option<String> {
        if let Some(claim) = self.view.claim_against(vm.uid(), Operation::Rebalancing) {
            return Some(claim.reason());
        }
        if !permitted_evacuations(vm).contains(&Evacuation::LiveMigration) {
            return Some("its eviction strategy allows no migration; restart it".into());
        }
        let reason = obstacle(self.view, vm).or_else(|| self.hold.clone()).or_else(|| self.budgets.objection(vm));
        reason.or_else(|| self.targets(vm).next().is_none().then(|| "no other host has so new a QEMU".into()))
    }

    /// Why the VM has not been renewed yet.
    pub fn reason(&mut self, vm: &Vm) -> String {
        let last = self.view.last_migration(vm.uid());
        let failed = last.filter(|last| last.cause == MigrationCause::Renewal && last.state == MigrationState::Aborted);
        self.obstacle(vm).unwrap_or_else(|| match failed {
            Some(failed) => format!("its migration has failed, and will be tried again: {}", failed.message),
            None => "it waits for its turn".into(),
        })
    }

    /// The other hosts whose QEMU is at least that of the VM's host.
    pub(crate) fn targets(&self, vm: &Vm) -> impl Iterator<Item = &'a Host> + use<'a> {
        let qemu = |host: &'a Host| host.inventory.version_after("QEMU ").unwrap_or_default();
        let source = vm.assignment.as_ref().and_then(|assignment| self.view.hosts.get(&assignment.host));
        self.view.hosts.values().map(AsRef::as_ref).filter(move |host: &&'a Host| {
            source
                .is_some_and(|source| source.uid() != host.uid() && compare_versions(qemu(host), qemu(source)).is_ge())
        })
    }
}
