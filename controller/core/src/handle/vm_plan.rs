//! Dry runs of new VMs.

use berth_model::Actor;
use berth_model::access::Right;
use berth_model::vm::{Vm, VmStatus};
use berth_planner::{Explanation, PlannerIndex};
use berth_state::apply::apply;
use berth_state::{Batch, Body, Cluster, Command, Outcome};

use super::{Control, RequiredRight, check_allowed};
use crate::admit::{self, CreateVm};
use crate::error::{Error, ErrorKind};
use crate::{reconcile, status};

/// A VM that would be created.
#[derive(Clone, Debug)]
pub struct PlannedVm {
    pub vm: Vm,
    /// Its status before it has a host.
    pub status: VmStatus,
    /// Which host it would get, and why not the others.
    pub explanation: Explanation,
    /// Why it would not get the default protection of its project.
    pub protection_warning: Option<String>,
}

impl Control {
    /// Returns what would become of these VMs if they were created one after the other, each beside those before it.
    /// Changes nothing. On a large cluster this takes seconds, so callers run it on a thread of its own.
    ///
    /// # Errors
    ///
    /// The caller may not create all of them. Other rejections are results of single VMs.
    pub fn plan_vms(
        &self,
        view: &Cluster,
        actor: &Actor,
        requests: &[CreateVm],
    ) -> Result<Vec<Result<PlannedVm, Error>>, Error> {
        for request in requests {
            RequiredRight::InProject(Right::VmCreate, &request.project).check(view, actor)?;
            may_use_secret(view, actor, request)?;
        }
        let (mut view, mut index) = (view.clone(), PlannerIndex::default());
        Ok(requests.iter().map(|request| self.plan_vm(&mut view, &mut index, actor, request)).collect())
    }

    /// Creates and places the VM in this copy of the state.
    pub(super) fn plan_vm(
        &self,
        view: &mut Cluster,
        index: &mut PlannerIndex,
        actor: &Actor,
        request: &CreateVm,
    ) -> Result<PlannedVm, Error> {
        admit::check_device_classes(view, &request.devices, &[])?;
        let body = admit::create_vm(view, request, self.environment.random(), &*self.seal);
        let body = check_allowed(view, actor, body)?;
        let at = self.environment.now();
        let command = Command { request: None, actor: actor.clone(), body };
        // Some rejections, such as an exceeded quota, come only from apply.
        let created = apply_all(view, &Batch { proposed_at: at, commands: vec![command] })?;
        let vm = match created {
            Some(Outcome::Vm(uid)) => view.vms.get(&uid).map(|vm| Vm::clone(vm)),
            _ => None,
        };
        let vm = vm.ok_or_else(|| Error::new(ErrorKind::Internal, "BE-9001", "the dry run created no VM"))?;
        let status = status::derive_vm_status(view, &vm);
        let protection_warning = admit::default_protection_warning(view, request, &vm);
        let explanation = berth_planner::explain(view, index, &vm);
        let host = explanation.best_candidate().and_then(|best| view.host_by_name(&best.name)).cloned();
        if let Some(host) = host
            && let Ok(resources) = berth_planner::allocate_on_host(view, &host, &vm, &vm.spec)
        {
            let (vm, generation, host) = (vm.uid(), vm.meta.generation, host.uid());
            apply_all(
                view,
                &reconcile::build_leader_batch(vec![Body::Assign { vm, generation, host, resources }], at),
            )?;
        }
        Ok(PlannedVm { vm, status, explanation, protection_warning })
    }
}

/// Returns the outcome of the last command.
fn apply_all(view: &mut Cluster, batch: &Batch) -> Result<Option<Outcome>, Error> {
    let mut outcome = None;
    for applied in apply(view, batch).0 {
        outcome = Some(applied.result?);
    }
    Ok(outcome)
}

/// Rejects callers without the right to use the secret. Apply cannot check this, because user data does not show
/// where it came from.
pub(super) fn may_use_secret(view: &Cluster, actor: &Actor, request: &CreateVm) -> Result<(), Error> {
    if !request.user_data_secret.is_empty() {
        view.authorise(actor, Right::SecretUse, Some(&admit::parse_project(&request.project)?))?;
    }
    Ok(())
}
