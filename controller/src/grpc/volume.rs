//! API service for volumes.

use berth_control::admit::{self, CreateVolume, UpdateVolume};
use berth_control::browse::SearchText;
use berth_control::status::{self, VolumePhase};
use berth_control::{Answer, Error, ErrorKind};
use berth_model::access::Right;
use berth_model::volume::{IoLimits, Volume};
use berth_model::{Bytes, VmUid, VolumeUid};
use berth_proto::convert::volume_to_wire;
use berth_proto::v1;
use berth_proto::v1::volume_service_server::VolumeService;
use berth_state::{Cluster, Outcome};
use tonic::{Request, Response, Status};

use super::{ServiceContext, caller, error, job, page, vm_wire};

pub(super) struct Service(pub(super) ServiceContext);

pub(super) fn to_wire(view: &Cluster, volume: &Volume) -> v1::Volume {
    let (phase, vm) = status::volume_phase(view, volume);
    let phase = match phase {
        VolumePhase::Free => v1::VolumePhase::Free,
        VolumePhase::Held => v1::VolumePhase::Held,
        VolumePhase::Plugged => v1::VolumePhase::Plugged,
        VolumePhase::Releasing => v1::VolumePhase::Releasing,
    };
    let host = volume.host.and_then(|host| view.hosts.get(&host));
    v1::Volume {
        shared: view.is_shared_pool(volume.storage.pool_name()),
        provenance: status::volume_provenance(view, volume).as_ref().map(Into::into),
        job: view.job_of_volume(volume.uid()).map(|job| job::to_wire(view, job)),
        ..volume_to_wire(volume, host.map(|host| &host.meta.name), vm.map(|vm| &vm.meta.name), phase)
    }
}

/// A limit of 0 is none.
pub(super) fn io_limits(iops: Option<u64>, bandwidth: Option<u64>) -> IoLimits {
    IoLimits { iops: iops.filter(|limit| *limit > 0), bandwidth: bandwidth.filter(|limit| *limit > 0).map(Bytes) }
}

fn answer(answer: &Answer, request_id: String) -> Response<v1::VolumeAnswer> {
    let volume = match answer.outcome {
        // A boot disk grows by a change of its VM.
        Outcome::Volume(VolumeUid(uid)) | Outcome::Vm(VmUid(uid)) => answer.view.volume(VolumeUid(uid)),
        Outcome::Done | Outcome::Host(_) | Outcome::Image(_) | Outcome::Job(_) | Outcome::Migration(_) => None,
    };
    let volume = volume.map(|volume| to_wire(&answer.view, &volume));
    Response::new(v1::VolumeAnswer { volume, revision: answer.revision.0, request_id })
}

/// Converts a request to create a volume. Read-only fields are rejected.
pub fn create_request(request: v1::CreateVolumeRequest) -> Result<CreateVolume, Status> {
    let v1::CreateVolumeRequest {
        write: _,
        project,
        name,
        labels,
        annotations,
        spec,
        storage_class,
        from_volume,
        from_snapshot,
    } = request;
    let v1::VolumeSpec { size_bytes, image, image_sha256, image_virtual_size_bytes, iops_limit, bandwidth_limit_bytes } =
        spec.ok_or_else(|| error::missing("spec"))?;
    if !image_sha256.is_empty() || image_virtual_size_bytes != 0 {
        let read_only_text = "spec.image_sha256 and spec.image_virtual_size_bytes are read-only";
        return Err(error::status(Error::new(ErrorKind::Invalid, "BE-1007", read_only_text).hint("omit them")));
    }
    let limits = io_limits(iops_limit, bandwidth_limit_bytes);
    Ok(CreateVolume {
        project,
        name,
        labels,
        annotations,
        size: size_bytes,
        image,
        source_project: None,
        limits,
        storage_class,
        from_volume,
        from_snapshot,
    })
}

impl VolumeService for Service {
    async fn create_volume(
        &self,
        request: Request<v1::CreateVolumeRequest>,
    ) -> Result<Response<v1::VolumeAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateVolume", request)?;
        let requested = create_request(request)?;
        let done = self.0.cluster_handle.create_volume(&caller, &requested).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn get_volume(&self, request: Request<v1::GetVolumeRequest>) -> Result<Response<v1::VolumeAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = admit::parse_project(&request.project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::VolumeRead, &project).map_err(error::status)?;
        let target = caller::target(None, &request.project, &request.name);
        let volume = admit::find_volume(view, &target).map_err(error::status)?;
        let mut wire = to_wire(view, &volume);
        if let Some(job) = view.job_of_volume(volume.uid()) {
            wire.job = Some(job::with_progress(&self.0, view, job).await);
        }
        let volume = Some(wire);
        Ok(Response::new(v1::VolumeAnswer { volume, revision: view.revision.0, request_id: String::new() }))
    }

    async fn list_volumes(
        &self,
        request: Request<v1::ListVolumesRequest>,
    ) -> Result<Response<v1::ListVolumesResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = page::parse_project(&request.project)?;
        let (view, projects) = reader.authorise_list(Right::VolumeRead, project.as_ref()).map_err(error::status)?;
        let after = vm_wire::parse_page_token(&request.page_token)?;
        let text = SearchText::parse(&request.text).map_err(error::status)?;
        let if_found = |volume: &Volume| {
            let vm = volume.holder.and_then(|vm| view.vms.get(&vm)).map(|vm| &vm.meta.name);
            let host = volume.host.and_then(|host| view.hosts.get(&host)).map(|host| &host.meta.name);
            let more = vm.into_iter().chain(host).chain([volume.storage.pool_name()]);
            text.finds(&volume.meta.project, &volume.meta.name, &volume.meta.labels, more)
                .then(|| to_wire(view, volume))
        };
        let (volumes, next_page_token) = if request.boot_disks {
            let vms =
                view.vms_by_name(project.as_ref(), after.as_ref()).filter(|vm| projects.contains(&vm.meta.project));
            page::search(vms, request.page_size, |vm| page::token_of(&vm.meta), |vm| if_found(&view.boot_disk(vm)))
        } else {
            let volumes = view.volumes_by_name(project.as_ref(), after.as_ref());
            let volumes = volumes.filter(|volume| projects.contains(&volume.meta.project) && !volume.is_boot_disk());
            page::search(volumes, request.page_size, |volume| page::token_of(&volume.meta), |volume| if_found(volume))
        };
        Ok(Response::new(v1::ListVolumesResponse { volumes, next_page_token, revision: view.revision.0 }))
    }

    async fn update_volume(
        &self,
        request: Request<v1::UpdateVolumeRequest>,
    ) -> Result<Response<v1::VolumeAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateVolume", request)?;
        let v1::UpdateVolumeRequest {
            write,
            project,
            name,
            size_bytes,
            iops_limit,
            bandwidth_limit_bytes,
            exclude_from_backups,
        } = request;
        let target = caller::target(write.as_ref(), &project, &name);
        let requested = UpdateVolume {
            size: size_bytes,
            iops: iops_limit,
            bandwidth: bandwidth_limit_bytes,
            is_excluded: exclude_from_backups,
        };
        let done = self.0.cluster_handle.update_volume(&caller, &target, &requested).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn move_volume(&self, request: Request<v1::MoveVolumeRequest>) -> Result<Response<v1::JobAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("MoveVolume", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self
            .0
            .cluster_handle
            .move_volume(&caller, &target, &request.storage_class, &request.host)
            .await
            .map_err(error::status)?;
        Ok(job::answer(&done, id))
    }

    async fn protect_volume(
        &self,
        request: Request<v1::ProtectVolumeRequest>,
    ) -> Result<Response<v1::VolumeAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("ProtectVolume", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self
            .0
            .cluster_handle
            .protect_volume(&caller, &target, request.delete_protected)
            .await
            .map_err(error::status)?;
        Ok(answer(&done, id))
    }

    async fn delete_volume(
        &self,
        request: Request<v1::DeleteVolumeRequest>,
    ) -> Result<Response<v1::VolumeAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeleteVolume", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.delete_volume(&caller, &target).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }
}
