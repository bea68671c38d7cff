//! API service for hosts.

use berth_control::admit::{HostTarget, OrphanTarget, UpdateHost};
use berth_control::{Answer, admit, status};
use berth_model::VmUid;
use berth_model::access::Right;
use berth_model::host::Host;
use berth_model::placement::Taint;
use berth_proto::ConvertError;
use berth_proto::convert::{host_to_wire, host_use, taint_effect_from_wire};
use berth_proto::v1;
use berth_proto::v1::host_service_server::HostService;
use berth_state::Cluster;
use tonic::{Request, Response, Status};

use super::{ServiceContext, caller, error, page};

pub(super) struct Service(pub(super) ServiceContext);

fn to_wire(view: &Cluster, host: &Host) -> v1::Host {
    let (vms, orphans) = (view.vms_on(host.uid()), view.orphan_placements_on(host.uid()));
    let used = host_use(host, vms.map(AsRef::as_ref), orphans.map(AsRef::as_ref));
    let used = v1::HostUse { volume_bytes_booked: view.booked_volume_bytes(host.uid()).0, ..used };
    let holdings = view.orphan_placements_on(host.uid()).map(|placement| v1::Holding::from(&**placement)).collect();
    let mut wire = v1::Host { holdings, ..host_to_wire(host, &status::host_conditions(view, host), used) };
    for eviction in &mut wire.evictions {
        let vm = eviction.vm.parse().ok().and_then(|uid| view.vms.get(&VmUid(uid)));
        eviction.called = vm.map_or_default(|vm| format!("{}/{}", vm.meta.project, vm.meta.name));
    }
    wire
}

/// The host of a request, with the UID and revision that the client expects.
pub fn target(write: Option<&v1::Write>, name: String) -> HostTarget {
    HostTarget {
        name,
        expected_uid: write.and_then(|write| write.expected_uid.clone()).unwrap_or_default(),
        expected_revision: write.and_then(|write| write.expected_revision),
    }
}

/// Converts a request to update a host.
pub fn update_request(request: v1::UpdateHostRequest) -> Result<(HostTarget, UpdateHost), ConvertError> {
    let v1::UpdateHostRequest {
        write,
        name,
        set_labels,
        remove_labels,
        cordoned,
        zone,
        rack,
        add_groups,
        remove_groups,
        set_taints,
        remove_taints,
        cpu_overcommit_percent,
        memory_overcommit_percent,
    } = request;
    let set = set_taints.into_iter().enumerate().map(|(at, taint)| {
        Taint::try_from(taint).map_err(|inner| inner.within_field(format_args!("set_taints[{at}]")))
    });
    let remove = remove_taints.into_iter().enumerate().map(|(at, v1::TaintKey { key, effect })| {
        Ok((key, taint_effect_from_wire(effect, &format!("remove_taints[{at}].effect"))?))
    });
    let requested = UpdateHost {
        set_labels,
        remove_labels,
        cordoned,
        zone,
        rack,
        add_groups,
        remove_groups,
        set_taints: set.collect::<Result<_, _>>()?,
        remove_taints: remove.collect::<Result<_, ConvertError>>()?,
        cpu_overcommit: cpu_overcommit_percent,
        memory_overcommit: memory_overcommit_percent,
    };
    Ok((target(write.as_ref(), name), requested))
}

/// The orphan of a request, with the UID and revision that the client expects of its host.
pub fn orphan(write: Option<&v1::Write>, host: String, vm: String) -> OrphanTarget {
    OrphanTarget {
        host,
        expected_host_uid: write.and_then(|write| write.expected_uid.clone()).unwrap_or_default(),
        expected_host_revision: write.and_then(|write| write.expected_revision),
        vm_uid: vm,
    }
}

fn orphan_answer(answer: &Answer, request_id: String) -> Response<v1::OrphanAnswer> {
    let vm = answer.vm().map(|(vm, _)| vm);
    let meta = vm.as_ref().map(|vm| &vm.meta);
    Response::new(v1::OrphanAnswer {
        project: meta.map_or_default(|meta| meta.project.to_string()),
        name: meta.map_or_default(|meta| meta.name.to_string()),
        vm: meta.map_or_default(|meta| meta.uid.to_string()),
        revision: answer.revision.0,
        request_id,
    })
}

impl HostService for Service {
    async fn list_hosts(
        &self,
        request: Request<v1::ListHostsRequest>,
    ) -> Result<Response<v1::ListHostsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
        let mut hosts: Vec<_> = view.hosts.values().collect();
        hosts.sort_by(|a, b| a.meta.name.cmp(&b.meta.name));
        let rest = hosts.into_iter().filter(|host| host.meta.name.as_str() > request.page_token.as_str());
        let size = page::size_within(request.page_size, 200);
        let (hosts, next_page_token) =
            page::take(rest, size, |last| last.meta.name.to_string(), |host| to_wire(view, host));
        Ok(Response::new(v1::ListHostsResponse { hosts, next_page_token, revision: view.revision.0 }))
    }

    /// Manages a domain as a VM again that Berth created but the cluster no longer knows, such as after a restore.
    async fn adopt_orphan(
        &self,
        request: Request<v1::AdoptOrphanRequest>,
    ) -> Result<Response<v1::OrphanAnswer>, Status> {
        let (caller, id, v1::AdoptOrphanRequest { write, host, vm }) =
            caller::parse_write_request("AdoptOrphan", request)?;
        let target = orphan(write.as_ref(), host, vm);
        let done = self.0.cluster_handle.adopt_orphan(&caller, &target).await.map_err(error::status)?;
        Ok(orphan_answer(&done, id))
    }

    async fn remove_orphan(
        &self,
        request: Request<v1::RemoveOrphanRequest>,
    ) -> Result<Response<v1::OrphanAnswer>, Status> {
        let (caller, id, v1::RemoveOrphanRequest { write, host, vm }) =
            caller::parse_write_request("RemoveOrphan", request)?;
        let target = orphan(write.as_ref(), host, vm);
        let done = self.0.cluster_handle.remove_orphan(&caller, &target).await.map_err(error::status)?;
        Ok(orphan_answer(&done, id))
    }

    async fn get_host(&self, request: Request<v1::GetHostRequest>) -> Result<Response<v1::HostAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
        let host = admit::find_host(view, &target(None, request.name)).map_err(error::status)?;
        let host = Some(to_wire(view, host));
        Ok(Response::new(v1::HostAnswer { host, revision: view.revision.0, request_id: String::new() }))
    }

    async fn update_host(&self, request: Request<v1::UpdateHostRequest>) -> Result<Response<v1::HostAnswer>, Status> {
        let (caller, request_id, request) = caller::parse_write_request("UpdateHost", request)?;
        let (target, requested) = update_request(request).map_err(|reason| error::malformed(&reason))?;
        let done = self.0.cluster_handle.update_host(&caller, &target, &requested).await.map_err(error::status)?;
        let host = done.host().map(|host| to_wire(&done.view, host));
        Ok(Response::new(v1::HostAnswer { host, revision: done.revision.0, request_id }))
    }

    async fn confirm_dead(
        &self,
        request: Request<v1::ConfirmDeadRequest>,
    ) -> Result<Response<v1::ConfirmDeadAnswer>, Status> {
        let (caller, request_id, request) = caller::parse_write_request("ConfirmDead", request)?;
        let v1::ConfirmDeadRequest { write, name, name_again } = request;
        let target = target(write.as_ref(), name);
        let done = self.0.cluster_handle.confirm_dead(&caller, &target, &name_again).await.map_err(error::status)?;
        let host = done.host().map(|host| to_wire(&done.view, host));
        let evicted =
            done.host().map_or(0, |host| host.evictions.iter().filter(|placement| !placement.is_for_volume()).count());
        let evicted = u32::try_from(evicted).unwrap_or(u32::MAX);
        let with_new_disk = done.host().into_iter().flat_map(|host| done.view.vms_with_disk_left_on(host));
        let vms_with_new_disk = with_new_disk.map(|vm| format!("{}/{}", vm.meta.project, vm.meta.name)).collect();
        Ok(Response::new(v1::ConfirmDeadAnswer {
            host,
            revision: done.revision.0,
            request_id,
            evicted,
            vms_with_new_disk,
        }))
    }

    async fn remove_host(
        &self,
        request: Request<v1::RemoveHostRequest>,
    ) -> Result<Response<v1::RemoveHostAnswer>, Status> {
        let (caller, request_id, request) = caller::parse_write_request("RemoveHost", request)?;
        let v1::RemoveHostRequest { write, name, never_returns } = request;
        let target = target(write.as_ref(), name);
        let (done, lost) =
            self.0.cluster_handle.remove_host(&caller, &target, never_returns).await.map_err(error::status)?;
        Ok(Response::new(v1::RemoveHostAnswer { revision: done.revision.0, request_id, lost }))
    }
}
