//! Fuzzes the API for operators: decodes each request as its service does, admits, commits and applies it.
//!
//! An input contains several requests; the first byte of each selects the method.

use berth_control::admit::{self, CreateImage, CreateProject, CreateVolume, UpdateLabels, UpdateProject, UpdateVm};
use berth_control::credentials::{CreateToken, PurposeRequest};
use berth_control::in_memory::TestController;
use berth_control::selector::Selector;
use berth_control::{Answer, Caller, capacity, status};
use berth_controller::requests::{self, WriteRequest};
use berth_model::instancetype::InstanceTypeSpec;
use berth_model::testing::operator_actor;
use berth_model::vm::NicSpec;
use berth_proto::convert::{identity_from_wire, vm_to_wire};
use berth_proto::v1;
use berth_proto::v1::create_token_request::Purpose;
use prost::Message;

use crate::messages;
use crate::test_controller::{new_controller, run};

/// The methods, by the number in an input. Add new ones at the end, otherwise inputs in the corpus change their
/// meaning.
const METHODS: [&str; 49] = [
    "CreateVm",
    "UpdateVm",
    "UpdateLabels",
    "StartVm",
    "StopVm",
    "RestartVm",
    "ResetVm",
    "PauseVm",
    "ResumeVm",
    "DeleteVm",
    "AttachDisk",
    "DetachDisk",
    "AttachNic",
    "DetachNic",
    "CreateVolume",
    "UpdateVolume",
    "DeleteVolume",
    "CreateImage",
    "DeleteImage",
    "UpdateHost",
    "ConfirmDead",
    "RemoveHost",
    "AdoptOrphan",
    "RemoveOrphan",
    "CreateInstanceType",
    "DeleteInstanceType",
    "CreatePreference",
    "DeletePreference",
    "CreateNetwork",
    "DeleteNetwork",
    "CreateProject",
    "UpdateProject",
    "DeleteProject",
    "CreateAccount",
    "UpdateAccount",
    "DeleteAccount",
    "CreateRole",
    "UpdateRole",
    "DeleteRole",
    "CreateToken",
    "DeleteToken",
    "EndCertificates",
    "CreateSecret",
    "UpdateSecret",
    "DeleteSecret",
    "ListVms",
    "GetCapacity",
    "GetHostCapacity",
    "UpdateNetwork",
];

/// Maximum number of requests in an input. More would only take longer.
const MOST: usize = 8;

pub(crate) fn take(bytes: &[u8]) {
    let controller = new_controller();
    for message in messages(bytes).take(MOST) {
        let Some((method, request)) = message.split_first() else { continue };
        let method = METHODS[usize::from(*method) % METHODS.len()];
        // Requests may be rejected.
        if let Ok(Some(Answer { view, outcome: _, revision: _ })) = run(ask(&controller, method, request)) {
            // The status of every VM must be computable.
            view.vms.values().for_each(|vm| drop(vm_to_wire(vm, status::derive_vm_status(&view, vm))));
        }
    }
}

/// Decodes a change that an operator requests.
fn change<R: WriteRequest + Default>(method: &str, request: &[u8]) -> anyhow::Result<(Caller, R)> {
    let mut request = R::decode(request)?;
    let is_named = request.write_mut().as_ref().is_some_and(|write| !write.request_id.is_empty());
    let (caller, _, request) = requests::parse_write_request_as(method, operator_actor(), request)?;
    // Drop a generated request ID: its time differs from the fixed time of the cluster.
    Ok((if is_named { caller } else { Caller { request: None, ..caller } }, request))
}

/// Does what the service of this method does. Returns none for reads.
async fn ask(controller: &TestController, method: &str, request: &[u8]) -> anyhow::Result<Option<Answer>> {
    let control = &controller.control;
    /// A change of one object with the method `$change` of `Control`, and further fields of the request.
    macro_rules! on {
        ($request:ident, $change:ident $(, $field:ident)*) => {{
            let (caller, request) = change::<v1::$request>(method, request)?;
            let target = requests::target(request.write.as_ref(), &request.project, &request.name);
            control.$change(&caller, &target $(, &request.$field)*).await?
        }};
    }
    /// The same for objects without a project.
    macro_rules! on_shared {
        ($request:ident, $change:ident $(, $field:ident)*) => {{
            let (caller, request) = change::<v1::$request>(method, request)?;
            let target = requests::target(request.write.as_ref(), "", &request.name);
            control.$change(&caller, &target $(, &request.$field)*).await?
        }};
    }
    /// The same for objects that are selected only by name.
    macro_rules! named {
        ($request:ident, $change:ident) => {{
            let (caller, request) = change::<v1::$request>(method, request)?;
            control.$change(&caller, &request.name).await?
        }};
    }
    let grants = |grants: Vec<v1::Grant>| {
        let one = |v1::Grant { role, project }| admit::GrantRequest { role, project };
        grants.into_iter().map(one).collect::<Vec<_>>()
    };
    Ok(Some(match method {
        "CreateVm" => {
            let (caller, request) = change::<v1::CreateVmRequest>(method, request)?;
            let is_dry = request.dry_run;
            let requested = requests::create_vm(request)?;
            if is_dry {
                control.plan_vms(&control.applied_state(), &caller.actor, &[requested])?.remove(0)?;
                return Ok(None);
            }
            control.create_vm(&caller, &requested).await?
        }
        "UpdateVm" => {
            let (caller, request) = change(method, request)?;
            let v1::UpdateVmRequest { write, project, name, spec, fields } = request;
            let target = requests::target(write.as_ref(), &project, &name);
            let to = requests::vm_spec(spec.unwrap_or_default())?;
            control.update_vm(&caller, &target, &UpdateVm { fields, new_values: to }).await?
        }
        "UpdateLabels" => {
            let (caller, request) = change(method, request)?;
            let v1::UpdateLabelsRequest { write, project, name, set, remove } = request;
            let target = requests::target(write.as_ref(), &project, &name);
            control.update_labels(&caller, &target, &UpdateLabels { set, remove }).await?
        }
        "StartVm" => on!(StartVmRequest, start_vm),
        "StopVm" => {
            let (caller, request) = change::<v1::StopVmRequest>(method, request)?;
            let target = requests::target(request.write.as_ref(), &request.project, &request.name);
            control.stop_vm(&caller, &target, request.force).await?
        }
        "RestartVm" => {
            let (caller, request) = change::<v1::RestartVmRequest>(method, request)?;
            let target = requests::target(request.write.as_ref(), &request.project, &request.name);
            control.restart_vm(&caller, &target, request.force).await?
        }
        "ResetVm" => on!(ResetVmRequest, reset_vm),
        "PauseVm" => on!(PauseVmRequest, pause_vm),
        "ResumeVm" => on!(ResumeVmRequest, resume_vm),
        "DeleteVm" => on!(DeleteVmRequest, delete_vm),
        "AttachDisk" => {
            let (caller, request) = change(method, request)?;
            let v1::AttachDiskRequest { write, project, name, disk } = request;
            let target = requests::target(write.as_ref(), &project, &name);
            let requested = requests::disk(disk.unwrap_or_default(), "disk")?;
            control.attach_disk(&caller, &target, &requested).await?
        }
        "DetachDisk" => on!(DetachDiskRequest, detach_disk, volume),
        "AttachNic" => {
            let (caller, request) = change(method, request)?;
            let v1::AttachNicRequest { write, project, name, nic } = request;
            let target = requests::target(write.as_ref(), &project, &name);
            control.attach_nic(&caller, &target, &NicSpec::try_from(nic.unwrap_or_default())?).await?
        }
        "DetachNic" => on!(DetachNicRequest, detach_nic, mac),
        "CreateVolume" => {
            let (caller, request) = change(method, request)?;
            let requested: CreateVolume = requests::create_volume(request)?;
            control.create_volume(&caller, &requested).await?
        }
        "UpdateVolume" => {
            let (caller, request) = change(method, request)?;
            let v1::UpdateVolumeRequest {
                write,
                project,
                name,
                size_bytes,
                iops_limit,
                bandwidth_limit_bytes,
                exclude_from_backups,
            } = request;
            let target = requests::target(write.as_ref(), &project, &name);
            let requested = admit::UpdateVolume {
                size: size_bytes,
                iops: iops_limit,
                bandwidth: bandwidth_limit_bytes,
                is_excluded: exclude_from_backups,
            };
            control.update_volume(&caller, &target, &requested).await?
        }
        "DeleteVolume" => on!(DeleteVolumeRequest, delete_volume),
        "CreateImage" => {
            let (caller, request) = change(method, request)?;
            let v1::CreateImageRequest { write: _, name, labels, annotations: _, spec } = request;
            let v1::ImageSpec { sha256, virtual_size_bytes: virtual_size } = spec.unwrap_or_default();
            control.create_image(&caller, &CreateImage { name, labels, sha256, virtual_size }).await?
        }
        "DeleteImage" => named!(DeleteImageRequest, delete_image),
        "UpdateHost" => {
            let (caller, request) = change(method, request)?;
            let (target, requested) = requests::update_host(request)?;
            control.update_host(&caller, &target, &requested).await?
        }
        "ConfirmDead" => {
            let (caller, request) = change(method, request)?;
            let v1::ConfirmDeadRequest { write, name, name_again } = request;
            control.confirm_dead(&caller, &requests::host(write.as_ref(), name), &name_again).await?
        }
        "RemoveHost" => {
            let (caller, request) = change(method, request)?;
            let v1::RemoveHostRequest { write, name, never_returns } = request;
            control.remove_host(&caller, &requests::host(write.as_ref(), name), never_returns).await?.0
        }
        "AdoptOrphan" => {
            let (caller, v1::AdoptOrphanRequest { write, host, vm }) = change(method, request)?;
            control.adopt_orphan(&caller, &requests::orphan(write.as_ref(), host, vm)).await?
        }
        "RemoveOrphan" => {
            let (caller, v1::RemoveOrphanRequest { write, host, vm }) = change(method, request)?;
            control.remove_orphan(&caller, &requests::orphan(write.as_ref(), host, vm)).await?
        }
        "CreateInstanceType" => {
            let (caller, request) = change(method, request)?;
            let v1::CreateInstanceTypeRequest { write: _, name, cpus, memory_bytes, device } = request;
            let device = device.map(TryInto::try_into).transpose()?;
            let spec = InstanceTypeSpec { cpus, memory: berth_model::Bytes(memory_bytes), device };
            control.create_instance_type(&caller, &name, spec).await?
        }
        "DeleteInstanceType" => named!(DeleteInstanceTypeRequest, delete_instance_type),
        "CreatePreference" => {
            let (caller, request) = change(method, request)?;
            let (name, overrides) = requests::create_preference(request)?;
            control.create_preference(&caller, &name, overrides).await?
        }
        "DeletePreference" => named!(DeletePreferenceRequest, delete_preference),
        "CreateNetwork" => {
            let (caller, request) = change(method, request)?;
            control.create_network(&caller, &requests::create_network(request)?).await?
        }
        "UpdateNetwork" => {
            let (caller, request) = change(method, request)?;
            let (target, update) = requests::update_network(request)?;
            control.update_network(&caller, &target, &update).await?
        }
        "DeleteNetwork" => on!(DeleteNetworkRequest, delete_network),
        "CreateProject" => {
            let (caller, v1::CreateProjectRequest { write: _, name, labels, quota, default_protection }) =
                change(method, request)?;
            let protection = requests::protection_request(default_protection, "default_protection")?;
            control
                .create_project(&caller, &CreateProject { name, labels, quota }, protection.unwrap_or_default())
                .await?
        }
        "UpdateProject" => {
            let (caller, request) = change(method, request)?;
            let v1::UpdateProjectRequest {
                write,
                name,
                set_quota,
                remove_quota,
                set_labels,
                remove_labels,
                default_protection,
            } = request;
            let protection = requests::protection_request(default_protection, "default_protection")?;
            let labels = berth_state::LabelChanges { set: set_labels, remove: remove_labels };
            let target = requests::target(write.as_ref(), "", &name);
            control
                .update_project(&caller, &target, &UpdateProject { set_quota, remove_quota, labels }, protection)
                .await?
        }
        "DeleteProject" => on_shared!(DeleteProjectRequest, delete_project),
        "CreateAccount" => {
            let (caller, request) = change(method, request)?;
            let v1::CreateAccountRequest { write: _, name, labels, grants: given } = request;
            let requested = admit::CreateAccount { name, labels, grants: grants(given) };
            control.create_account(&caller, &requested).await?
        }
        "UpdateAccount" => {
            let (caller, v1::UpdateAccountRequest { write, name, give, take }) = change(method, request)?;
            let target = requests::target(write.as_ref(), "", &name);
            let requested = admit::UpdateAccount { add_grants: grants(give), remove_grants: grants(take) };
            control.update_account(&caller, &target, &requested).await?
        }
        "DeleteAccount" => on_shared!(DeleteAccountRequest, delete_account),
        "CreateRole" => {
            let (caller, v1::CreateRoleRequest { write: _, name, rights }) = change(method, request)?;
            control.create_role(&caller, &name, &rights).await?
        }
        "UpdateRole" => on_shared!(UpdateRoleRequest, update_role, rights),
        "DeleteRole" => on_shared!(DeleteRoleRequest, delete_role),
        "CreateToken" => {
            let (caller, request) = change(method, request)?;
            let v1::CreateTokenRequest { write: _, name, hash, lasting_seconds, purpose, hosts, confirmation: _ } =
                request;
            let purpose = match purpose {
                Some(Purpose::Account(account)) => PurposeRequest::Account(account),
                Some(Purpose::Join(_)) if hosts > 1 => PurposeRequest::JoinHosts(hosts),
                Some(Purpose::Join(who)) => PurposeRequest::Join(identity_from_wire(who, "join")?),
                None => return Ok(None),
            };
            control
                .create_token(
                    &caller,
                    &CreateToken { name, secret_hash: hash, lifetime_secs: lasting_seconds, purpose },
                )
                .await?
        }
        "DeleteToken" => on_shared!(DeleteTokenRequest, delete_token),
        "EndCertificates" => {
            let (caller, v1::EndCertificatesRequest { write: _, who }) = change(method, request)?;
            control.revoke_certificates(&caller, &identity_from_wire(who.unwrap_or_default(), "who")?).await?
        }
        "CreateSecret" => {
            let (caller, request) = change(method, request)?;
            let v1::CreateSecretRequest { write: _, project, name, labels, data } = request;
            control.create_secret(&caller, &admit::CreateSecret { project, name, labels, data }).await?
        }
        "UpdateSecret" => on!(UpdateSecretRequest, update_secret, data).0,
        "DeleteSecret" => on!(DeleteSecretRequest, delete_secret),
        "ListVms" => {
            let request = v1::ListVmsRequest::decode(request)?;
            let (after, view) = (requests::parse_page_token(&request.page_token)?, control.applied_state());
            let selector = Selector::parse(&request.label_selector)?;
            let _ = view.vms_by_name(None, after.as_ref()).filter(|vm| selector.matches(&vm.meta.labels)).count();
            return Ok(None);
        }
        "GetCapacity" => {
            let request = v1::GetCapacityRequest::decode(request)?;
            let v1::GetCapacityRequest { consistency: _, spec, project, labels } = request;
            let requested = requests::vm_spec(spec.unwrap_or_default())?;
            capacity::count_capacity(&control.applied_state(), &admit::CreateVm { project, labels, ..requested })?;
            return Ok(None);
        }
        "GetHostCapacity" => {
            let request = v1::GetHostCapacityRequest::decode(request)?;
            let view = control.applied_state();
            let host = admit::find_host(&view, &requests::host(None, request.name))?;
            let _ = (capacity::host_details(&view, [host]), capacity::simulate_host_losses(&view));
            return Ok(None);
        }
        other => unreachable!("{other} is in METHODS, but not implemented"),
    }))
}
