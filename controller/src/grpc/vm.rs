//! API service for VMs.

mod encoded;

use std::sync::Arc;

use berth_control::admit::{self, UpdateLabels, UpdateVm};
use berth_control::backups::vm_warning;
use berth_control::selector::Selector;
use berth_control::status::derive_vm_status;
use berth_control::{Answer, capacity};
use berth_model::access::Right;
use berth_model::vm::{NicSpec, Vm, VmPhase};
use berth_proto::convert::vm_to_wire;
use berth_proto::v1;
use berth_proto::v1::vm_service_server::VmService;
use berth_state::Cluster;
use prost::bytes::Bytes;
use tonic::{Request, Response, Status};

use self::encoded::EncodeCache;
use super::vm_wire::{create_request, disk_request, parse_page_token, spec_request, to_wire};
use super::{ServiceContext, caller, error, page, placement, watch};

pub(super) struct Service(ServiceContext, EncodeCache);

impl Service {
    pub(super) fn new(shared: ServiceContext) -> Self {
        Self(shared, EncodeCache::default())
    }
}

/// Number of VMs that one thread encodes while others encode the rest of the page: a few milliseconds.
const VMS_PER_ENCODING_TASK: usize = 125;

/// Encodes the VMs of a page on other threads, so that this does not delay other requests.
async fn encode_page(encoded: &EncodeCache, view: &Arc<Cluster>, page: &[Arc<Vm>]) -> Result<Vec<Bytes>, Status> {
    let start_encoding = |share: &[Arc<Vm>]| {
        let (encoded, view, share) = (encoded.clone(), Arc::clone(view), share.to_vec());
        tokio::task::spawn_blocking(move || encoded.encode_all(&view, &share))
    };
    let shares: Vec<_> = page.chunks(VMS_PER_ENCODING_TASK).map(start_encoding).collect();
    let mut encoded_vms = Vec::with_capacity(page.len());
    for share in shares {
        encoded_vms.extend(share.await.map_err(|failed| error::internal("cannot list the VMs", &failed))?);
    }
    Ok(encoded_vms)
}

fn answer(answer: &Answer, request_id: String) -> Response<v1::VmAnswer> {
    let vm = answer.vm().map(|(vm, status)| vm_to_wire(&vm, status));
    Response::new(v1::VmAnswer { vm, revision: answer.revision.0, request_id, explanation: None, warnings: Vec::new() })
}

impl VmService for Service {
    type WatchVmsStream = watch::VmEventStream;

    async fn create_vm(&self, request: Request<v1::CreateVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateVm", request)?;
        let dry_run = request.dry_run;
        let requested = create_request(request)?;
        if dry_run {
            return placement::dry_run_create(&self.0, caller.actor, requested).await.map(Response::new);
        }
        let done = self.0.cluster_handle.create_vm(&caller, &requested).await.map_err(error::status)?;
        let mut answer = answer(&done, id);
        if let Some((vm, _)) = done.vm() {
            let warnings = &mut answer.get_mut().warnings;
            warnings.extend(self.0.cluster_handle.seed_warnings(&requested, &vm));
            warnings.extend(admit::default_protection_warning(&done.view, &requested, &vm));
        }
        Ok(answer)
    }

    async fn get_vm(&self, request: Request<v1::GetVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = admit::parse_project(&request.project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::VmRead, &project).map_err(error::status)?;
        let target = caller::target(None, &request.project, &request.name);
        let vm = admit::find_vm(view, &target).map_err(error::status)?;
        let mut wire = to_wire(view, vm);
        if let Some((status, info)) = wire.status.as_mut().zip(view.info) {
            status.machine_uuid = vm.spec.guest.identity.machine_uuid(info.id, vm.uid());
        }
        let (vm, revision, request_id) = (Some(wire), view.revision.0, String::new());
        Ok(Response::new(v1::VmAnswer { vm, revision, request_id, ..v1::VmAnswer::default() }))
    }

    async fn list_vms(&self, request: Request<v1::ListVmsRequest>) -> Result<Response<v1::ListVmsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = match request.project.as_str() {
            "" => None,
            project => Some(admit::parse_project(project).map_err(error::status)?),
        };
        let (view, projects) = reader.authorise_list(Right::VmRead, project.as_ref()).map_err(error::status)?;
        let selector = Selector::parse(&request.label_selector).map_err(error::status)?;
        let after = parse_page_token(&request.page_token)?;
        let is_visible = |vm: &&Arc<Vm>| projects.contains(&vm.meta.project) && selector.matches(&vm.meta.labels);
        let found = view.vms_by_name(project.as_ref(), after.as_ref()).filter(is_visible).cloned();
        // Nothing else makes a VM so large that it should not be encoded in vain.
        let annotation_bytes = |vm: &Arc<Vm>| vm.meta.annotations.values().map(String::len).sum();
        let (vms, after_all) =
            page::take_weighed(found, request.page_size, |vm| page::token_of(&vm.meta), annotation_bytes);
        let encoded = encode_page(&self.1, view, &vms).await?.into_iter().zip(&vms);
        let (fitting, after_fitting) = page::take_weighed(
            encoded,
            request.page_size,
            |(_, vm)| page::token_of(&vm.meta),
            |(bytes, _)| bytes.len(),
        );
        let next_page_token = if after_fitting.is_empty() { after_all } else { after_fitting };
        let encoded_vms = fitting.into_iter().map(|(bytes, _)| bytes).collect();
        Ok(Response::new(v1::ListVmsResponse { encoded_vms, next_page_token, revision: view.revision.0 }))
    }

    async fn watch_vms(&self, request: Request<v1::WatchVmsRequest>) -> Result<Response<Self::WatchVmsStream>, Status> {
        watch::watch_vms(&self.0, request).await.map(Response::new)
    }

    async fn start_vm(&self, request: Request<v1::StartVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("StartVm", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.start_vm(&caller, &target).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn stop_vm(&self, request: Request<v1::StopVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("StopVm", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.stop_vm(&caller, &target, request.force).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn restart_vm(&self, request: Request<v1::RestartVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("RestartVm", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.restart_vm(&caller, &target, request.force).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn reset_vm(&self, request: Request<v1::ResetVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("ResetVm", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.reset_vm(&caller, &target).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn pause_vm(&self, request: Request<v1::PauseVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("PauseVm", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.pause_vm(&caller, &target).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn resume_vm(&self, request: Request<v1::ResumeVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("ResumeVm", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.resume_vm(&caller, &target).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn delete_vm(&self, request: Request<v1::DeleteVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeleteVm", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.delete_vm(&caller, &target).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn set_notes(&self, request: Request<v1::SetNotesRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("SetNotes", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.set_notes(&caller, &target, &request.notes).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn update_labels(&self, request: Request<v1::UpdateLabelsRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateLabels", request)?;
        let v1::UpdateLabelsRequest { write, project, name, set, remove } = request;
        let target = caller::target(write.as_ref(), &project, &name);
        let requested = UpdateLabels { set, remove };
        let done = self.0.cluster_handle.update_labels(&caller, &target, &requested).await.map_err(error::status)?;
        let warnings = done.vm().and_then(|(vm, _)| vm_warning(&done.view, &vm)).into_iter().collect();
        Ok(answer(&done, id).map(|answer| v1::VmAnswer { warnings, ..answer }))
    }

    async fn update_vm(&self, request: Request<v1::UpdateVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateVm", request)?;
        let v1::UpdateVmRequest { write, project, name, spec, fields } = request;
        let target = caller::target(write.as_ref(), &project, &name);
        let to = spec_request(spec.ok_or_else(|| error::missing("spec"))?)?;
        let requested = UpdateVm { fields, new_values: to };
        let done = self.0.cluster_handle.update_vm(&caller, &target, &requested).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn rename_vm(&self, request: Request<v1::RenameVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("RenameVm", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.rename_vm(&caller, &target, &request.new_name).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn clone_vm(&self, request: Request<v1::CloneVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CloneVm", request)?;
        let v1::CloneVmRequest {
            write: _,
            project,
            name,
            labels,
            from_vm,
            from_snapshot,
            storage_class,
            run_strategy,
            user_data,
        } = request;
        let run_strategy = berth_proto::convert::run_strategy_from_wire(run_strategy, "run_strategy")
            .map_err(|reason| error::malformed(&reason))?;
        let request = admit::CloneVm {
            project,
            name,
            labels,
            from_vm,
            from_snapshot,
            storage_class,
            run_strategy,
            user_data: user_data.map(berth_model::session::UserData),
        };
        let done = self.0.cluster_handle.clone_vm(&caller, &request).await.map_err(error::status)?;
        let mut answer = answer(&done, id);
        let warning = done.vm().and_then(|(vm, _)| admit::clone_protection_warning(&done.view, &request, &vm));
        answer.get_mut().warnings.extend(warning);
        Ok(answer)
    }

    async fn move_vm(&self, request: Request<v1::MoveVmRequest>) -> Result<Response<v1::JobAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("MoveVm", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.move_vm(&caller, &target, &request.host).await.map_err(error::status)?;
        Ok(super::job::answer(&done, id))
    }

    async fn attach_disk(&self, request: Request<v1::AttachDiskRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("AttachDisk", request)?;
        let v1::AttachDiskRequest { write, project, name, disk } = request;
        let target = caller::target(write.as_ref(), &project, &name);
        let requested = disk_request(disk.ok_or_else(|| error::missing("disk"))?, "disk")?;
        let done = self.0.cluster_handle.attach_disk(&caller, &target, &requested).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn detach_disk(&self, request: Request<v1::DetachDiskRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DetachDisk", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.detach_disk(&caller, &target, &request.volume).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn attach_nic(&self, request: Request<v1::AttachNicRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("AttachNic", request)?;
        let v1::AttachNicRequest { write, project, name, nic } = request;
        let target = caller::target(write.as_ref(), &project, &name);
        let requested = NicSpec::try_from(nic.unwrap_or_default())
            .map_err(|reason| error::malformed(&reason.within_field("nic")))?;
        let done = self.0.cluster_handle.attach_nic(&caller, &target, &requested).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn detach_nic(&self, request: Request<v1::DetachNicRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DetachNic", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.detach_nic(&caller, &target, &request.mac).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn explain_vm(
        &self,
        request: Request<v1::ExplainVmRequest>,
    ) -> Result<Response<v1::ExplainVmResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = admit::parse_project(&request.project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::VmRead, &project).map_err(error::status)?;
        let target = caller::target(None, &request.project, &request.name);
        let vm = Vm::clone(admit::find_vm(view, &target).map_err(error::status)?);
        let (wire, revision) = (Some(to_wire(view, &vm)), view.revision.0);
        let migration = if matches!(derive_vm_status(view, &vm).phase, VmPhase::Running | VmPhase::Paused) {
            let (view, vm) = (Arc::clone(view), vm.clone());
            Some(placement::run_blocking(move || capacity::forecast_migration(&view, &vm, None)).await?.into())
        } else {
            None
        };
        let explanation = Some(placement::explain_placement(Arc::clone(view), vm).await?);
        Ok(Response::new(v1::ExplainVmResponse { vm: wire, explanation, revision, migration }))
    }
}
