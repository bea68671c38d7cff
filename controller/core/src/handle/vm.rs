//! Changes to VMs.

use std::time::Duration;

use berth_model::VmUid;
use berth_model::access::Right;
use berth_model::vm::{NicSpec, Vm};
use berth_state::apply::{is_confirmed_down, stays_down};
use berth_state::{Body, Cluster};
use tokio::time::timeout;

use super::vm_plan::may_use_secret;
use super::{Answer, Caller, Control, RequiredRight};
use crate::admit::{self, CreateVm, Target, UpdateLabels, UpdateVm};
use crate::error::Error;

/// How long a change waits until the host has confirmed that the VM is stopped. Hosts report changes at once.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

impl Control {
    pub async fn create_vm(&self, caller: &Caller, request: &CreateVm) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, RequiredRight::InProject(Right::VmCreate, &request.project), |view| {
            may_use_secret(view, &caller.actor, request)?;
            admit::check_device_classes(view, &request.devices, &[])?;
            admit::create_vm(view, request, random, &*self.seal)
        })
        .await
    }

    /// What the guest will ignore of the request from which this VM was created or planned, and what a schedule will expose.
    pub fn seed_warnings(&self, request: &CreateVm, vm: &Vm) -> Vec<String> {
        let view = self.applied_state();
        let mut warnings = admit::seed_warnings(&view, request, vm, &*self.seal);
        warnings.extend(crate::backups::vm_warning(&view, vm));
        warnings.extend(admit::drivers_warning(&vm.spec.guest));
        warnings
    }

    /// Changes the spec of a VM: any field while it is not placed, afterwards only some.
    pub async fn update_vm(&self, caller: &Caller, target: &Target, request: &UpdateVm) -> Result<Answer, Error> {
        self.change_stopped_vm(caller, target, |view| {
            let command = admit::update_vm(view, target, request)?;
            admit::check_device_classes(
                view,
                &request.new_values.devices,
                &admit::find_vm(view, target)?.spec.devices,
            )?;
            Ok(command)
        })
        .await
    }

    pub async fn rename_vm(&self, caller: &Caller, target: &Target, new_name: &str) -> Result<Answer, Error> {
        self.change_stopped_vm(caller, target, |view| admit::rename_vm(view, target, new_name)).await
    }

    /// Proposes a change for which the VM may have to be stopped. If it was stopped just before, its host is given a
    /// moment to confirm this.
    pub(super) async fn change_stopped_vm(
        &self,
        caller: &Caller,
        target: &Target,
        admit: impl Fn(&Cluster) -> Result<Body, Error>,
    ) -> Result<Answer, Error> {
        let needs = RequiredRight::InProject(Right::VmUpdate, &target.project);
        let refusal = match self.propose_update(caller, target, needs, &admit).await {
            Err(refusal) if refusal.code == "BE-2015" => refusal,
            answer => return answer,
        };
        let awaits_confirmation =
            |view: &Cluster| admit::find_vm(view, target).is_ok_and(|vm| stays_down(vm) && !is_confirmed_down(vm));
        let mut states = self.state_readers.cluster.clone();
        let confirmation = timeout(CONFIRMATION_TIMEOUT, states.wait_for(|view| !awaits_confirmation(view)));
        let is_confirmed = matches!(confirmation.await, Ok(Ok(_)));
        if is_confirmed { self.propose_update(caller, target, needs, &admit).await } else { Err(refusal) }
    }

    pub async fn start_vm(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.change_vm(caller, Right::VmPower, target, |vm, expect| Body::StartVm { vm, expect }).await
    }

    /// Stops a VM; `force` gives its guest no time to shut down.
    pub async fn stop_vm(&self, caller: &Caller, target: &Target, force: bool) -> Result<Answer, Error> {
        self.change_vm(caller, Right::VmPower, target, |vm, expect| Body::StopVm { vm, force, expect }).await
    }

    /// Restarts a VM; `force` gives its guest no time to shut down.
    pub async fn restart_vm(&self, caller: &Caller, target: &Target, force: bool) -> Result<Answer, Error> {
        self.change_vm(caller, Right::VmPower, target, |vm, expect| Body::RestartVm { vm, force, expect }).await
    }

    /// Resets a running VM.
    pub async fn reset_vm(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.change_vm(caller, Right::VmPower, target, |vm, expect| Body::ResetVm { vm, expect }).await
    }

    pub async fn pause_vm(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.change_vm(caller, Right::VmPower, target, |vm, expect| Body::PauseVm { vm, expect }).await
    }

    /// Resumes a paused VM.
    pub async fn resume_vm(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.change_vm(caller, Right::VmPower, target, |vm, expect| Body::ResumeVm { vm, expect }).await
    }

    pub async fn set_notes(&self, caller: &Caller, target: &Target, notes: &str) -> Result<Answer, Error> {
        const MAX_BYTES: usize = 4096;
        self.propose_change(caller, RequiredRight::InProject(Right::VmUpdate, &target.project), |view| {
            if notes.len() > MAX_BYTES {
                return Err(Error::invalid("BE-1170", format!("the notes are longer than {MAX_BYTES} bytes")));
            }
            let vm = admit::find_vm(view, target)?.uid();
            Ok(berth_state::Body::SetNotes { vm, notes: notes.into(), expect: target.precondition() })
        })
        .await
    }

    pub async fn update_labels(
        &self,
        caller: &Caller,
        target: &Target,
        request: &UpdateLabels,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::InProject(Right::VmUpdate, &target.project), |view| {
            admit::update_labels(view, target, request)
        })
        .await
    }

    /// Deletes a VM. It exists until its host reports it gone.
    pub async fn delete_vm(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::InProject(Right::VmDelete, &target.project), |view| {
            admit::delete_vm(view, target)
        })
        .await
    }

    pub async fn attach_disk(
        &self,
        caller: &Caller,
        target: &Target,
        disk: &admit::DiskRequest,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::InProject(Right::VmUpdate, &target.project), |view| {
            admit::attach_disk(view, target, disk)
        })
        .await
    }

    pub async fn detach_disk(&self, caller: &Caller, target: &Target, volume: &str) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::InProject(Right::VmUpdate, &target.project), |view| {
            admit::detach_disk(view, target, volume)
        })
        .await
    }

    pub async fn attach_nic(&self, caller: &Caller, target: &Target, disk: &NicSpec) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::InProject(Right::VmUpdate, &target.project), |view| {
            admit::attach_nic(view, target, disk)
        })
        .await
    }

    pub async fn detach_nic(&self, caller: &Caller, target: &Target, mac: &str) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::InProject(Right::VmUpdate, &target.project), |view| {
            admit::detach_nic(view, target, mac)
        })
        .await
    }

    async fn change_vm(
        &self,
        caller: &Caller,
        right: Right,
        target: &Target,
        body: impl Fn(VmUid, berth_state::Precondition) -> Body,
    ) -> Result<Answer, Error> {
        let admit = |view: &Cluster| Ok(body(admit::find_vm(view, target)?.uid(), target.precondition()));
        self.propose_change(caller, RequiredRight::InProject(right, &target.project), admit).await
    }
}
