//! API service for failover, and for the BMCs of hosts.

mod power;
mod recall;
mod shutdown;
mod status;

use std::sync::Arc;

use berth_control::admit::{self, SetBmc, Target, UpdateFailover};
use berth_control::failover::hosts::may_be_armed;
use berth_control::{Answer, Error};
use berth_model::Millis;
use berth_model::access::Right;
use berth_model::failover::{Bmc, BmcCheck, CapacityReserve, KeeperStatus};
use berth_model::host::Host;
use berth_proto::ConvertError;
use berth_proto::convert::{failover_mode_from_wire, failover_settings_to_wire};
use berth_proto::v1;
use berth_proto::v1::failover_service_server::FailoverService;
use berth_state::Cluster;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::{ServiceContext, caller, drain, error, host, job, placement};

pub(super) struct Service {
    context: ServiceContext,
    /// Placing all protected VMs keeps a CPU busy, so such queries take turns.
    query_permit: Semaphore,
}

impl Service {
    pub(super) fn new(context: ServiceContext) -> Self {
        Self { context, query_permit: Semaphore::new(1) }
    }
}

fn settings_to_wire(view: &Cluster) -> v1::FailoverSettings {
    failover_settings_to_wire(view.failover_settings(), view.failover_suspended_until())
}

fn settings_answer(view: &Cluster, revision: u64, request_id: String) -> Response<v1::FailoverSettingsAnswer> {
    let names_of = |is_listed: &dyn Fn(&Host) -> bool| {
        let hosts = view.hosts.values().filter(|host| is_listed(host));
        let mut names: Vec<String> = hosts.map(|host| host.meta.name.to_string()).collect();
        names.sort();
        names
    };
    Response::new(v1::FailoverSettingsAnswer {
        settings: Some(settings_to_wire(view)),
        revision,
        request_id,
        meta: view.mobility.settings.as_ref().map(|settings| (&settings.meta).into()),
        armed_hosts: names_of(&|host| may_be_armed(view, host)),
        hosts_without_keeper: names_of(&|host| host.failover.keeper == KeeperStatus::Missing),
        hosts_without_bmc: names_of(&|host| !host.failover.has_verified_bmc()),
    })
}

fn bmc_answer(host: Option<&Arc<Host>>, revision: u64, request_id: String) -> Response<v1::BmcAnswer> {
    let bmc = host.and_then(|host| v1::HostFailover::from(&host.failover).bmc);
    Response::new(v1::BmcAnswer { bmc, revision, request_id })
}

fn update_request(request: &v1::UpdateFailoverSettingsRequest) -> Result<UpdateFailover, ConvertError> {
    let v1::UpdateFailoverSettingsRequest {
        write: _,
        mode,
        lease_ms,
        max_fenced,
        reserve,
        bmc_wait_ms,
        boot_time_ms,
        powers_on,
        pool_wait_ms,
    } = request;
    let reserve = reserve.map(CapacityReserve::try_from).transpose().map_err(|inner| inner.within_field("reserve"))?;
    Ok(UpdateFailover {
        mode: failover_mode_from_wire(*mode)?,
        lease: lease_ms.map(Millis),
        max_fenced: *max_fenced,
        reserve,
        bmc_wait: bmc_wait_ms.map(Millis),
        boot_time: boot_time_ms.map(Millis),
        powers_on: *powers_on,
        pool_wait: pool_wait_ms.map(Millis),
    })
}

fn reject_preconditions(write: Option<&v1::Write>) -> Result<(), Status> {
    if write.is_some_and(|write| write.expected_uid.is_some() || write.expected_revision.is_some()) {
        return Err(error::status(Error::invalid("BE-1007", "write: this request takes no precondition")));
    }
    Ok(())
}

fn check_bmc(bmc: &Bmc) -> Result<(), String> {
    berth_bmc::check_settings(bmc).map_err(|error| error.to_string())
}

impl FailoverService for Service {
    async fn get_failover_settings(
        &self,
        request: Request<v1::GetFailoverSettingsRequest>,
    ) -> Result<Response<v1::FailoverSettingsAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.context, request).await?;
        reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
        let has_settled =
            |view: &Cluster| view.is_failover_active() || !view.hosts.values().any(|host| may_be_armed(view, host));
        let view = job::wait_for_state(&self.context, request.wait_ms, has_settled).await;
        Ok(settings_answer(&view, view.revision.0, String::new()))
    }

    async fn update_failover_settings(
        &self,
        request: Request<v1::UpdateFailoverSettingsRequest>,
    ) -> Result<Response<v1::FailoverSettingsAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateFailoverSettings", request)?;
        let target = caller::target(request.write.as_ref(), "", "");
        let update = update_request(&request).map_err(|invalid| error::malformed(&invalid))?;
        let done = self.context.cluster_handle.update_failover(&caller, &target, update).await;
        let Answer { view, revision, .. } = done.map_err(error::status)?;
        Ok(settings_answer(&view, revision.0, id))
    }

    async fn suspend_failover(
        &self,
        request: Request<v1::SuspendFailoverRequest>,
    ) -> Result<Response<v1::FailoverSettingsAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("SuspendFailover", request)?;
        reject_preconditions(request.write.as_ref())?;
        let done = self.context.cluster_handle.suspend_failover(&caller, Millis(request.duration_ms)).await;
        let Answer { view, revision, .. } = done.map_err(error::status)?;
        Ok(settings_answer(&view, revision.0, id))
    }

    async fn resume_failover(
        &self,
        request: Request<v1::ResumeFailoverRequest>,
    ) -> Result<Response<v1::FailoverSettingsAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("ResumeFailover", request)?;
        reject_preconditions(request.write.as_ref())?;
        let done = self.context.cluster_handle.resume_failover(&caller).await.map_err(error::status)?;
        Ok(settings_answer(&done.view, done.revision.0, id))
    }

    async fn get_failover_status(
        &self,
        request: Request<v1::GetFailoverStatusRequest>,
    ) -> Result<Response<v1::FailoverStatus>, Status> {
        let (reader, _) = caller::parse_read_request(&self.context, request).await?;
        let view = Arc::clone(reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?);
        let voters = drain::voters(&self.context).await;
        let (_turn, now) = (self.query_permit.acquire().await, self.context.cluster_handle.now());
        placement::run_blocking(move || status::status(&view, &voters, now)).await.map(Response::new)
    }

    async fn explain_failover(
        &self,
        request: Request<v1::ExplainFailoverRequest>,
    ) -> Result<Response<v1::FailoverExplanation>, Status> {
        let (reader, request) = caller::parse_read_request(&self.context, request).await?;
        let project = admit::parse_project(&request.project).map_err(error::status)?;
        let view = Arc::clone(reader.authorise_in_project(Right::VmRead, &project).map_err(error::status)?);
        let target = Target::named(&request.project, &request.name);
        let vm = Arc::clone(admit::find_vm(&view, &target).map_err(error::status)?);
        let voters = drain::voters(&self.context).await;
        let (_turn, now) = (self.query_permit.acquire().await, self.context.cluster_handle.now());
        placement::run_blocking(move || status::explanation(&view, &vm, &voters, now)).await.map(Response::new)
    }

    async fn set_bmc(&self, request: Request<v1::SetBmcRequest>) -> Result<Response<v1::BmcAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("SetBmc", request)?;
        let v1::SetBmcRequest { write, host, url, secret, fingerprint } = request;
        let (target, bmc) = (host::target(write.as_ref(), host), SetBmc { url, secret, fingerprint });
        let done =
            self.context.cluster_handle.set_bmc(&caller, &target, &bmc, check_bmc).await.map_err(error::status)?;
        Ok(bmc_answer(done.host(), done.revision.0, id))
    }

    async fn get_bmc(&self, request: Request<v1::GetBmcRequest>) -> Result<Response<v1::BmcAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.context, request).await?;
        let first = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
        let uid = admit::find_host(first, &host::target(None, request.host)).map_err(error::status)?.uid();
        let is_pending = |host: &Arc<Host>| host.failover.bmc.is_some() && host.failover.bmc_check == BmcCheck::Pending;
        let is_checked = |view: &Cluster| !view.hosts.get(&uid).is_some_and(is_pending);
        let view = job::wait_for_state(&self.context, request.wait_ms, is_checked).await;
        Ok(bmc_answer(view.hosts.get(&uid), view.revision.0, String::new()))
    }

    async fn remove_bmc(&self, request: Request<v1::RemoveBmcRequest>) -> Result<Response<v1::BmcAnswer>, Status> {
        let (caller, id, v1::RemoveBmcRequest { write, host }) = caller::parse_write_request("RemoveBmc", request)?;
        let target = host::target(write.as_ref(), host);
        let done = self.context.cluster_handle.remove_bmc(&caller, &target).await.map_err(error::status)?;
        Ok(bmc_answer(done.host(), done.revision.0, id))
    }

    async fn recall_host(
        &self,
        request: Request<v1::RecallHostRequest>,
    ) -> Result<Response<v1::RecallHostAnswer>, Status> {
        recall::run(&self.context, request).await.map(Response::new)
    }

    async fn begin_shutdown(
        &self,
        request: Request<v1::BeginShutdownRequest>,
    ) -> Result<Response<v1::ShutdownAnswer>, Status> {
        shutdown::begin(&self.context, request).await.map(Response::new)
    }

    async fn get_shutdown(
        &self,
        request: Request<v1::GetShutdownRequest>,
    ) -> Result<Response<v1::ShutdownAnswer>, Status> {
        shutdown::get(&self.context, request).await.map(Response::new)
    }

    async fn power_off_cluster(
        &self,
        request: Request<v1::PowerOffClusterRequest>,
    ) -> Result<Response<v1::PowerOffClusterAnswer>, Status> {
        shutdown::power_off(&self.context, request).await.map(Response::new)
    }

    async fn end_shutdown(
        &self,
        request: Request<v1::EndShutdownRequest>,
    ) -> Result<Response<v1::ShutdownAnswer>, Status> {
        shutdown::end(&self.context, request).await.map(Response::new)
    }

    async fn get_power(&self, request: Request<v1::GetPowerRequest>) -> Result<Response<v1::PowerAnswer>, Status> {
        power::read(&self.context, request).await.map(Response::new)
    }

    async fn switch_power(
        &self,
        request: Request<v1::SwitchPowerRequest>,
    ) -> Result<Response<v1::PowerAnswer>, Status> {
        power::switch(&self.context, request).await.map(Response::new)
    }
}
