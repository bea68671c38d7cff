//! Starts, stops and pauses VMs, with the refusals that KubeVirt's clients know.

use berth_control::Draft;
use berth_model::Actor;
use berth_model::kube::{KubeAction, KubeObject, KubeProgress};
use berth_model::vm::{DomainState, RunStrategy, Vm};
use berth_state::apply::stays_down;
use berth_state::{Body, Precondition};
use serde_json::Value;

use super::Subject;
use crate::json::Json as _;
use crate::patch::apply::Writer;
use crate::reconcile::{note_progress, store_and_advance};
use crate::show::instance::is_active;
use crate::source::{self, VmSource};
use crate::status::{Result, Status};
use crate::store::Change;
use crate::store::record::{put, seal};
use crate::translate::vm::{run_strategy, set_run_strategy};

const ANY: Precondition = Precondition { revision: None };

impl Subject {
    fn refuse<T>(&self, reason: &str) -> Result<T> {
        Err(self.target.conflict(reason))
    }

    /// For a VM that waits for its disks or Secrets, only the object can change.
    fn store_run_strategy(&self, draft: &mut Draft, actor: &Actor, run: RunStrategy) -> Result<()> {
        let mut object = self.found.object.clone();
        set_run_strategy(&mut object["spec"], run);
        let change = Change { actor, manager: Some("berth"), target: &self.target, current: Some(&self.found) };
        store_and_advance(draft, change, &mut object).map(drop)
    }

    /// Records who has changed the run strategy, so that a server-side apply of the previous one gets a conflict.
    ///
    /// The leader writes the record, because the client needs no right to change the object.
    fn own_run_strategy(&self, draft: &mut Draft, run: RunStrategy) {
        let Some(mut stored) = current_record(draft, &self.source) else { return };
        let Ok(mut body) = source::Body::open(draft.seal(), &stored) else { return };
        let old = body.object.clone();
        set_run_strategy(&mut body.object["spec"], run);
        Writer { resource: self.target.resource, manager: "berth", now: draft.now() }
            .record_update(&old, &mut body.object);
        stored.meta.generation = stored.meta.generation.next();
        // A project that has no space for the longer record must still be able to stop its VMs.
        let sealed = seal(draft, stored.meta.uid, &body);
        drop(sealed.and_then(|body| put(draft, &Actor::leader(), KubeAction::Update, KubeObject { body, ..stored })));
    }

    /// The VM, if its guest runs or is paused.
    pub(super) fn running(&self) -> Result<&Vm> {
        let has_guest = |vm: &&Vm| {
            vm.observed
                .as_ref()
                .is_some_and(|observed| matches!(observed.state, DomainState::Running | DomainState::Paused))
        };
        self.source.vm.as_deref().filter(has_guest).map_or_else(|| self.refuse("VMI is not running"), Ok)
    }
}

pub(super) fn is_paused(vm: &Vm) -> bool {
    vm.power.paused || vm.observed.as_ref().is_some_and(|observed| observed.state == DomainState::Paused)
}

pub(super) fn start(draft: &mut Draft, actor: &Actor, subject: &Subject, options: &Value) -> Result<()> {
    if options["paused"].is_true() {
        return Err(Status::bad_request("Berth cannot start a VM paused"));
    }
    match (run_strategy(&subject.found.object["spec"])?, subject.source.vm.as_deref()) {
        (_, Some(vm)) if is_active(vm) => subject.refuse("VM is already running"),
        (run @ (RunStrategy::Always | RunStrategy::Once), _) => {
            subject.refuse(&format!("{run} does not support manual start requests"))
        }
        (run, Some(vm)) => {
            draft.push(actor, Body::StartVm { vm: vm.uid(), expect: ANY })?;
            if run == RunStrategy::Halted {
                subject.own_run_strategy(draft, RunStrategy::Always);
            }
            Ok(())
        }
        (RunStrategy::Halted, None) => subject.store_run_strategy(draft, actor, RunStrategy::Always),
        (_, None) => subject.refuse("the VM is still being provisioned; start it when it is Stopped"),
    }
}

pub(super) fn stop(draft: &mut Draft, actor: &Actor, subject: &Subject, options: &Value) -> Result<()> {
    let (run, force) = (run_strategy(&subject.found.object["spec"])?, options["gracePeriod"] == 0);
    let halts = matches!(run, RunStrategy::Always | RunStrategy::Once);
    let has_instance = subject.found.object["status"]["created"].is_true();
    match subject.source.vm.as_deref() {
        None if halts => subject.store_run_strategy(draft, actor, RunStrategy::Halted),
        Some(vm) if halts || has_instance => {
            set_restarting(draft, &subject.source, false)?;
            if halts {
                draft.push(actor, Body::SetRun { vm: vm.uid(), run: RunStrategy::Halted, expect: ANY })?;
                subject.own_run_strategy(draft, RunStrategy::Halted);
            }
            Ok(draft.push(actor, Body::StopVm { vm: vm.uid(), force, expect: ANY })?)
        }
        _ => subject.refuse("VM is not running"),
    }
}

fn current_record(draft: &Draft, source: &VmSource) -> Option<KubeObject> {
    draft.view().kube.get(&source.stored.as_ref()?.key()).map(|stored| KubeObject::clone(stored))
}

fn set_restarting(draft: &mut Draft, source: &VmSource, is_restarting: bool) -> Result<()> {
    current_record(draft, source).map_or(Ok(()), |stored| {
        note_progress(draft, &stored.key(), KubeProgress { is_restarting, ..stored.progress.clone() })
    })
}

pub(super) fn restart(draft: &mut Draft, actor: &Actor, subject: &Subject, options: &Value) -> Result<()> {
    let grace = &options["gracePeriodSeconds"];
    if !grace.is_null() && grace != 0 {
        return Err(Status::bad_request("only a grace period of 0 can be requested for a restart"));
    }
    match (run_strategy(&subject.found.object["spec"])?, subject.source.vm.as_deref()) {
        (run @ (RunStrategy::Halted | RunStrategy::Once), _) => {
            subject.refuse(&format!("{run} does not support manual restart requests"))
        }
        (_, Some(vm)) if is_active(vm) => restart_vm(draft, actor, &subject.source, vm, grace == 0),
        _ => subject.refuse("VM is not running: Halted"),
    }
}

/// A VM with changes that it cannot take while it runs is stopped, and the leader starts it when it has them.
fn restart_vm(draft: &mut Draft, actor: &Actor, source: &VmSource, vm: &Vm, force: bool) -> Result<()> {
    if source.stored.as_ref().is_none_or(|stored| stored.is_settled()) {
        return Ok(draft.push(actor, Body::RestartVm { vm: vm.uid(), force, expect: ANY })?);
    }
    draft.push(actor, Body::StopVm { vm: vm.uid(), force, expect: ANY })?;
    set_restarting(draft, source, true)
}

/// What deleting an instance does: the run ends, and the run strategy decides whether another follows.
pub(crate) fn end_run(draft: &mut Draft, actor: &Actor, source: &VmSource, force: bool) -> Result<()> {
    match source.vm.as_deref().filter(|vm| !vm.meta.is_deleting()) {
        Some(vm)
            if matches!(vm.effective_run_strategy(), RunStrategy::Always | RunStrategy::RerunOnFailure)
                && !stays_down(vm) =>
        {
            restart_vm(draft, actor, source, vm, force)
        }
        Some(vm) => Ok(draft.push(actor, Body::StopVm { vm: vm.uid(), force, expect: ANY })?),
        None => Ok(()),
    }
}

pub(super) fn pause(draft: &mut Draft, actor: &Actor, subject: &Subject, _: &Value) -> Result<()> {
    match subject.running()? {
        vm if is_paused(vm) => subject.refuse("VMI is already paused"),
        vm => Ok(draft.push(actor, Body::PauseVm { vm: vm.uid(), expect: ANY })?),
    }
}

pub(super) fn unpause(draft: &mut Draft, actor: &Actor, subject: &Subject, _: &Value) -> Result<()> {
    match subject.running()? {
        vm if is_paused(vm) => Ok(draft.push(actor, Body::ResumeVm { vm: vm.uid(), expect: ANY })?),
        _ => subject.refuse("VMI is not paused"),
    }
}

pub(super) fn reset(draft: &mut Draft, actor: &Actor, subject: &Subject, _: &Value) -> Result<()> {
    Ok(draft.push(actor, Body::ResetVm { vm: subject.running()?.uid(), expect: ANY })?)
}
