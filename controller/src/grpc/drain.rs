//! API service for drains and disruption budgets.

use std::sync::Arc;

use berth_control::admit::{self, BudgetRequest, Target};
use berth_control::drain::{self, Voter};
use berth_control::network::ip_of;
use berth_model::Millis;
use berth_model::access::Right;
use berth_model::mobility::{DisruptionBudget, Drain, DrainState};
use berth_model::vm::Vm;
use berth_proto::convert::{budget_spec_from_wire, budget_to_wire, drain_plan_to_wire, drain_to_wire};
use berth_proto::v1;
use berth_proto::v1::drain_service_server::DrainService;
use berth_state::Cluster;
use berth_state::budgets::{BudgetStatus, BudgetTally};
use tonic::{Request, Response, Status};

use super::{ServiceContext, caller, cluster, error, host, job, page, placement};

pub(super) struct Service(pub(super) ServiceContext);

pub(super) fn to_wire(view: &Cluster, drain: &Drain) -> v1::Drain {
    let mut wire = drain_to_wire(drain, |vm| view.vms.get(&vm).map(|vm| &vm.meta));
    if view.drain_holding(drain.host).is_some_and(|holding| holding.meta.uid == drain.meta.uid) {
        let staying =
            view.stopped_vms_of(drain).filter(|(vm, _)| !drain.is_partial && view.awaited_cold_move(vm).is_none());
        let to_wire = |(vm, reason): (&Arc<Vm>, Option<String>)| {
            let (project, name) = (vm.meta.project.to_string(), vm.meta.name.to_string());
            let waits_for =
                reason.or_else(|| (drain.state == DrainState::Done).then(|| "it could not move then".into()))?;
            Some(v1::DrainedVm { project, name, waits_for, ..v1::DrainedVm::default() })
        };
        if let Some(obstacle) = view.drain_obstacle(drain.host).filter(|_| view.is_drained(drain.host)) {
            wire.waits_for = obstacle;
        }
        wire.staying = staying.filter_map(to_wire).collect();
        wire.owners = view.hosts[&drain.host].spec.cordoned_by.iter().map(|owner| owner.name().into()).collect();
    }
    wire
}

fn drain_answer(view: &Cluster, host_name: &str, revision: u64, request_id: String) -> Response<v1::DrainAnswer> {
    let host = host_name.parse().ok().and_then(|name| view.host_by_name(&name));
    let drain = host.and_then(|host| view.drain_of(host.uid())).map(|drain| to_wire(view, drain));
    Response::new(v1::DrainAnswer { drain, revision, request_id })
}

fn with_status(tally: &mut BudgetTally<'_>, budget: &DisruptionBudget) -> v1::DisruptionBudget {
    let BudgetStatus { selected, available, disruptions_allowed } = tally.status(budget);
    budget_to_wire(budget, Some(v1::DisruptionBudgetStatus { selected, available, disruptions_allowed }))
}

fn budget_answer(
    view: &Cluster,
    target: &Target,
    revision: u64,
    request_id: String,
) -> Response<v1::DisruptionBudgetAnswer> {
    let budget = admit::find_budget(view, &Target::named(&target.project, &target.name)).ok();
    let budget = budget.map(|budget| with_status(&mut BudgetTally::new(view), budget));
    Response::new(v1::DisruptionBudgetAnswer { budget, revision, request_id })
}

fn budget_request(request: v1::PutDisruptionBudgetRequest) -> Result<(Target, BudgetRequest), Status> {
    let v1::PutDisruptionBudgetRequest { write, project, name, spec } = request;
    let (vms, limit) = budget_spec_from_wire(spec).map_err(|invalid| error::malformed(&invalid))?;
    Ok((caller::target(write.as_ref(), &project, &name), BudgetRequest { vms, limit }))
}

pub(super) async fn voters(context: &ServiceContext) -> Vec<Voter> {
    let (members, _) = cluster::query_members(context, &context.raft_handle.status()).await;
    members.into_iter().filter(|member| member.voter).map(to_voter).collect()
}

pub(super) fn to_voter(member: v1::Member) -> Voter {
    Voter {
        ips: [&member.api_address, &member.raft_address].into_iter().filter_map(|address| ip_of(address)).collect(),
        is_reachable: member.reachable,
        name: member.name,
    }
}

impl DrainService for Service {
    async fn plan_drain(
        &self,
        request: Request<v1::PlanDrainRequest>,
    ) -> Result<Response<v1::PlanDrainResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let view = Arc::clone(reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?);
        let host = Arc::clone(admit::find_host(&view, &host::target(None, request.host)).map_err(error::status)?);
        let (voters, revision) = (voters(&self.0).await, view.revision.0);
        let endangers_majority = drain::majority_warning(&view, &host, &voters).is_some();
        let plan = placement::run_blocking(move || drain::plan(&view, &host, &voters)).await?;
        Ok(Response::new(v1::PlanDrainResponse { plan: Some(drain_plan_to_wire(plan, endangers_majority)), revision }))
    }

    async fn start_drain(&self, request: Request<v1::StartDrainRequest>) -> Result<Response<v1::DrainAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("StartDrain", request)?;
        let v1::StartDrainRequest { write, host, deadline_ms } = request;
        let (target, deadline) = (host::target(write.as_ref(), host), deadline_ms.map(Millis));
        let done = self.0.cluster_handle.start_drain(&caller, &target, deadline).await.map_err(error::status)?;
        Ok(drain_answer(&done.view, &target.name, done.revision.0, id))
    }

    async fn get_drain(&self, request: Request<v1::GetDrainRequest>) -> Result<Response<v1::DrainAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let first = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
        let target = host::target(None, request.host);
        let host = admit::find_host(first, &target).map_err(error::status)?.uid();
        let has_ended = |view: &Cluster| view.drain_of(host).is_none_or(|drain| drain.state != DrainState::Running);
        let view = job::wait_for_state(&self.0, request.wait_ms, has_ended).await;
        Ok(drain_answer(&view, &target.name, view.revision.0, String::new()))
    }

    async fn list_drains(
        &self,
        request: Request<v1::ListDrainsRequest>,
    ) -> Result<Response<v1::ListDrainsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let page = page::OptionalPage::parse(request.page_size, &request.page_token, &request.text)?;
        let view = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
        let mut drains: Vec<&Arc<Drain>> = view.drains.values().collect();
        drains.retain(|drain| (!request.running || drain.state == DrainState::Running) && page.wants(&drain.meta, &[]));
        drains.sort_by_key(|drain| &drain.meta.name);
        let (drains, next_page_token) = page.take(drains.into_iter().map(|drain| (&drain.meta, to_wire(view, drain))));
        Ok(Response::new(v1::ListDrainsResponse { drains, next_page_token, revision: view.revision.0 }))
    }

    async fn cancel_drain(
        &self,
        request: Request<v1::CancelDrainRequest>,
    ) -> Result<Response<v1::DrainAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CancelDrain", request)?;
        let target = host::target(request.write.as_ref(), request.host);
        let done = self.0.cluster_handle.cancel_drain(&caller, &target).await.map_err(error::status)?;
        Ok(drain_answer(&done.view, &target.name, done.revision.0, id))
    }

    async fn create_disruption_budget(
        &self,
        request: Request<v1::PutDisruptionBudgetRequest>,
    ) -> Result<Response<v1::DisruptionBudgetAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateDisruptionBudget", request)?;
        let (target, spec) = budget_request(request)?;
        let done = self.0.cluster_handle.create_budget(&caller, &target, &spec).await.map_err(error::status)?;
        Ok(budget_answer(&done.view, &target, done.revision.0, id))
    }

    async fn get_disruption_budget(
        &self,
        request: Request<v1::GetDisruptionBudgetRequest>,
    ) -> Result<Response<v1::DisruptionBudgetAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = admit::parse_project(&request.project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::VmRead, &project).map_err(error::status)?;
        let target = Target::named(&request.project, &request.name);
        admit::find_budget(view, &target).map_err(error::status)?;
        Ok(budget_answer(view, &target, view.revision.0, String::new()))
    }

    async fn list_disruption_budgets(
        &self,
        request: Request<v1::ListDisruptionBudgetsRequest>,
    ) -> Result<Response<v1::ListDisruptionBudgetsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let page = page::OptionalPage::parse(request.page_size, &request.page_token, &request.text)?;
        let project = page::parse_project(&request.project)?;
        let (view, projects) = reader.authorise_list(Right::VmRead, project.as_ref()).map_err(error::status)?;
        let visible = view.budgets_in(project.as_ref()).filter(|budget| projects.contains(&budget.meta.project));
        let (visible, view): (Vec<_>, _) = (visible.cloned().collect(), Arc::clone(view));
        // Each status visits all VMs of its budget.
        let list = move || {
            let mut tally = BudgetTally::new(&view);
            let wanted = visible.iter().filter(|budget| page.wants(&budget.meta, &[]));
            let (budgets, next_page_token) =
                page.take(wanted.map(|budget| (&budget.meta, with_status(&mut tally, budget))));
            v1::ListDisruptionBudgetsResponse { budgets, next_page_token, revision: view.revision.0 }
        };
        Ok(Response::new(placement::run_blocking(list).await?))
    }

    async fn update_disruption_budget(
        &self,
        request: Request<v1::PutDisruptionBudgetRequest>,
    ) -> Result<Response<v1::DisruptionBudgetAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateDisruptionBudget", request)?;
        let (target, spec) = budget_request(request)?;
        let done = self.0.cluster_handle.update_budget(&caller, &target, &spec).await.map_err(error::status)?;
        Ok(budget_answer(&done.view, &target, done.revision.0, id))
    }

    async fn delete_disruption_budget(
        &self,
        request: Request<v1::DeleteDisruptionBudgetRequest>,
    ) -> Result<Response<v1::DisruptionBudgetAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeleteDisruptionBudget", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.delete_budget(&caller, &target).await.map_err(error::status)?;
        Ok(budget_answer(&done.view, &target, done.revision.0, id))
    }
}
