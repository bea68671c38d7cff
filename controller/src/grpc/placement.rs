//! API service for placement: why a VM is on its host, how many more VMs fit, and what the loss of a host would mean.

use std::sync::Arc;

use berth_control::admit::CreateVm;
use berth_control::capacity::{
    self, Candidate, Explanation, HostCapacity, HostDetail, NumaNodeCapacity, ThreadRole, ThreadUse,
};
use berth_control::{Consistency, Control, Error, PlannedVm, admit};
use berth_model::access::Right;
use berth_model::host::Host;
use berth_model::vm::Vm;
use berth_model::{Actor, Bytes, Name};
use berth_proto::convert::vm_to_wire;
use berth_proto::v1;
use berth_proto::v1::placement_service_server::PlacementService;
use berth_state::Cluster;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::{ServiceContext, caller, error, host, vm_wire};

/// Each query keeps a CPU busy, so they are answered one after the other.
#[derive(Clone)]
pub(super) struct Service {
    context: ServiceContext,
    query_permit: Arc<Semaphore>,
}

impl Service {
    pub(super) fn new(shared: ServiceContext) -> Self {
        Self { context: shared, query_permit: Arc::new(Semaphore::new(1)) }
    }

    /// Runs a query on another thread, so that it does not delay other requests.
    async fn run_query<T: Send + 'static>(
        &self,
        view: Arc<Cluster>,
        query: impl FnOnce(&Arc<Cluster>) -> Result<T, Error> + Send + 'static,
    ) -> Result<(T, u64), Status> {
        let revision = view.revision.0;
        let turn = self.query_permit.acquire().await;
        let answer = run_blocking(move || query(&view)).await?;
        drop(turn);
        Ok((answer.map_err(error::status)?, revision))
    }
}

pub(super) async fn run_blocking<T: Send + 'static>(query: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    let joined = tokio::task::spawn_blocking(query).await;
    joined.map_err(|failed| error::internal("cannot calculate capacity or placement", &failed))
}

/// For each host, why the VM fits there or not.
pub(super) async fn explain_placement(view: Arc<Cluster>, vm: Vm) -> Result<v1::Explanation, Status> {
    let found = run_blocking(move || capacity::explain_placement(&view, &vm)).await?;
    Ok(explanation_to_wire(found, MAX_EXPLAINED_HOSTS))
}

/// The VM that a request would create, with its explanation. Creates nothing.
pub(super) async fn dry_run_create(
    shared: &ServiceContext,
    actor: Actor,
    joined: CreateVm,
) -> Result<v1::VmAnswer, Status> {
    let view = shared.cluster_handle.view(Consistency::Linearizable).await.map_err(error::status)?;
    let (control, revision) = (shared.cluster_handle.clone(), view.revision.0);
    let planned = run_blocking(move || {
        let planned = control.plan_vms(&view, &actor, std::slice::from_ref(&joined))?.remove(0)?;
        let warnings = control.seed_warnings(&joined, &planned.vm);
        Ok((planned, warnings))
    });
    let (PlannedVm { vm, status, explanation, protection_warning }, mut warnings) =
        planned.await?.map_err(error::status)?;
    warnings.extend(protection_warning);
    Ok(v1::VmAnswer {
        vm: Some(vm_to_wire(&vm, status)),
        revision,
        request_id: String::new(),
        explanation: Some(explanation_to_wire(explanation, MAX_EXPLAINED_HOSTS)),
        warnings,
    })
}

/// Maximum number of hosts in one explanation.
const MAX_EXPLAINED_HOSTS: usize = 1000;
/// Maximum number of VMs in one plan.
const MOST_PLANNED: usize = 1000;
/// Maximum length of lists that only show examples.
const MAX_EXAMPLES: usize = 16;

fn explanation_to_wire(found: Explanation, max_hosts: usize) -> v1::Explanation {
    let considered = to_u32(found.hosts.len());
    let chosen = found.best_candidate().map_or_default(|best| best.name.to_string());
    let smallest_change = found.smallest_change.iter().flatten().map(|change| v1::FieldChange {
        field: capacity::changed_field(change).to_owned(),
        advice: change.to_string(),
    });
    let smallest_change = smallest_change.collect();
    let (mut fit, mut not) = (Vec::new(), Vec::new());
    for (name, result) in found.hosts {
        match result {
            Ok(candidate) => fit.push(candidate),
            Err(refusal) => not.push(v1::HostVerdict {
                host: name.to_string(),
                rule: refusal.api_name().to_owned(),
                why: refusal.to_string(),
                ..v1::HostVerdict::default()
            }),
        }
    }
    fit.sort();
    let any_fetches = fit.iter().any(|candidate| candidate.must_fetch_image);
    let fit = fit.into_iter().map(|candidate| v1::HostVerdict {
        host: candidate.name.to_string(),
        fits: true,
        score: score_to_wire(&candidate, any_fetches),
        ..v1::HostVerdict::default()
    });
    v1::Explanation { looked_at: considered, hosts: fit.chain(not).take(max_hosts).collect(), chosen, smallest_change }
}

/// The fields of a score, in the order in which they decide. `any_fetches`: some host would have to fetch an image.
fn score_to_wire(candidate: &Candidate, any_fetches: bool) -> Vec<v1::ScoreField> {
    let Candidate {
        untolerated_taints: taints,
        skew,
        unmet_preferences: unmet,
        node_count: nodes,
        cache_count: caches,
        vms_on_host,
        must_fetch_image,
        leftover_cpu: leftover,
        name: _,
    } = candidate;
    let small = [
        ("taints", taints),
        ("skew", skew),
        ("unmet", unmet),
        ("nodes", nodes),
        ("caches", caches),
        ("vms_on_host", vms_on_host),
    ];
    let small = small.map(|(name, value)| v1::ScoreField { name: name.into(), value: i64::from(*value) });
    let leftover = v1::ScoreField { name: "leftover".into(), value: i64::try_from(*leftover).unwrap_or(i64::MAX) };
    let fetch = any_fetches.then(|| v1::ScoreField { name: "image_fetch".into(), value: (*must_fetch_image).into() });
    small.into_iter().chain(fetch).chain([leftover]).collect()
}

pub(super) fn to_u32(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

impl PlacementService for Service {
    async fn get_capacity(
        &self,
        request: Request<v1::GetCapacityRequest>,
    ) -> Result<Response<v1::GetCapacityResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.context, request).await?;
        let v1::GetCapacityRequest { consistency: _, spec, project, labels } = request;
        let scope = admit::parse_project(&project).map_err(error::status)?;
        let view = Arc::clone(reader.authorise_in_project(Right::VmCreate, &scope).map_err(error::status)?);
        let joined = vm_wire::spec_request(spec.ok_or_else(|| error::missing("spec"))?)?;
        let joined = admit::CreateVm { project, labels, ..joined };
        let ((found, reason), revision) =
            self.run_query(view, move |view| capacity::count_capacity(view, &joined)).await?;
        let refusals = reason.into_iter().flat_map(|reason| reason.hosts).filter_map(|(host, result)| {
            Some(v1::HostRefusal { host: host.to_string(), why: result.err()?.to_string() })
        });
        let hosts = found.count_by_host.into_iter().filter(|(_, count)| *count > 0);
        Ok(Response::new(v1::GetCapacityResponse {
            count: found.total,
            hosts: hosts.map(|(host, count)| v1::HostRoom { host: host.to_string(), count }).collect(),
            refusals: refusals.take(MAX_EXAMPLES).collect(),
            at_least: found.is_truncated,
            revision,
        }))
    }

    async fn get_host_capacity(
        &self,
        request: Request<v1::GetHostCapacityRequest>,
    ) -> Result<Response<v1::GetHostCapacityResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.context, request).await?;
        let view = Arc::clone(reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?);
        let name = request.name;
        let detail = !name.is_empty();
        let query = move |view: &Arc<Cluster>| {
            let mut hosts: Vec<&Arc<Host>> = if name.is_empty() {
                view.hosts.values().collect()
            } else {
                vec![admit::find_host(view, &host::target(None, name))?]
            };
            hosts.sort_by(|a, b| a.meta.name.cmp(&b.meta.name));
            Ok(capacity::host_details(view, hosts))
        };
        let (details, revision) = self.run_query(view, query).await?;
        let hosts = details.into_iter().map(|capacity| capacity_to_wire(capacity, detail)).collect();
        Ok(Response::new(v1::GetHostCapacityResponse { hosts, revision }))
    }

    async fn get_survival(
        &self,
        request: Request<v1::GetSurvivalRequest>,
    ) -> Result<Response<v1::GetSurvivalResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.context, request).await?;
        let view = Arc::clone(reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?);
        let host = request.host;
        let query = move |view: &Arc<Cluster>| {
            if !host.is_empty() {
                admit::find_host(view, &host::target(None, host.clone()))?;
            }
            let mut hosts: Vec<v1::HostLoss> = capacity::simulate_host_losses(view)
                .into_iter()
                .filter(|loss| host.is_empty() || loss.name.as_str() == host)
                .map(|loss| {
                    let first =
                        loss.unschedulable.iter().take(MAX_EXAMPLES).filter_map(|vm| view.vms.get(vm)).map(|vm| {
                            v1::Stranded { project: vm.meta.project.to_string(), name: vm.meta.name.to_string() }
                        });
                    v1::HostLoss {
                        host: loss.name.to_string(),
                        vms: to_u32(loss.vm_count),
                        stranded: to_u32(loss.unschedulable.len()),
                        first: first.collect(),
                    }
                })
                .collect();
            hosts.sort_by_key(|loss| (loss.stranded == 0, loss.host.clone()));
            Ok(hosts)
        };
        let (hosts, revision) = self.run_query(view, query).await?;
        let survives = hosts.iter().all(|loss| loss.stranded == 0);
        Ok(Response::new(v1::GetSurvivalResponse { survives, hosts, revision }))
    }

    async fn list_proposals(
        &self,
        request: Request<v1::ListProposalsRequest>,
    ) -> Result<Response<v1::ListProposalsResponse>, Status> {
        let (reader, _) = caller::parse_read_request(&self.context, request).await?;
        let view = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
        let named = |host| view.hosts.get(&host).map_or_default(|host| host.meta.name.to_string());
        let proposals = berth_control::rebalance::open_proposals(view).filter_map(|booking| {
            let vm = view.vms.get(&booking.vm)?;
            Some(v1::Proposal {
                vm: booking.vm.to_string(),
                project: vm.meta.project.to_string(),
                name: vm.meta.name.to_string(),
                from: named(booking.from),
                to: named(booking.to),
                why: booking.reason.clone(),
                since_ms: booking.since.as_millis(),
            })
        });
        let proposals = proposals.collect();
        Ok(Response::new(v1::ListProposalsResponse { proposals, revision: view.revision.0 }))
    }

    async fn plan_vms(&self, request: Request<v1::PlanVmsRequest>) -> Result<Response<v1::PlanVmsResponse>, Status> {
        let (actor, request) = (caller::actor(&request)?, request.into_inner());
        let count = request.vms.len();
        if count > MOST_PLANNED {
            let message = format!("vms: {count} given, at most {MOST_PLANNED} can be planned together");
            return Err(error::status(Error::invalid("BE-1009", message).hint("plan them in several requests")));
        }
        let requests = request.vms.into_iter().map(vm_wire::create_request).collect::<Result<Vec<_>, _>>()?;
        let control = self.context.cluster_handle.clone();
        let view = control.view(Consistency::Linearizable).await.map_err(error::status)?;
        let query = move |view: &Arc<Cluster>| {
            let planned = control.plan_vms(view, &actor, &requests)?;
            Ok(requests
                .iter()
                .zip(planned)
                .map(|(request, planned)| plan_to_wire(&control, request, planned))
                .collect())
        };
        let (vms, revision) = self.run_query(view, query).await?;
        Ok(Response::new(v1::PlanVmsResponse { vms, revision }))
    }
}

pub(super) fn plan_to_wire(control: &Control, request: &CreateVm, planned: Result<PlannedVm, Error>) -> v1::VmPlan {
    match planned {
        Ok(PlannedVm { vm, status: _, explanation, protection_warning }) => v1::VmPlan {
            explanation: Some(explanation_to_wire(explanation, MAX_EXAMPLES)),
            error: None,
            warnings: control.seed_warnings(request, &vm).into_iter().chain(protection_warning).collect(),
        },
        Err(Error { kind: _, code, message, hint, context: _ }) => {
            let error = v1::PlanError { code: code.to_owned(), message, hint: hint.unwrap_or_default() };
            v1::VmPlan { error: Some(error), ..v1::VmPlan::default() }
        }
    }
}

fn capacity_to_wire(capacity: HostDetail, detail: bool) -> v1::HostRoomInDetail {
    let HostDetail { capacity, closed_reason, threads: parts } = capacity;
    let HostCapacity {
        host,
        vm_count: vms,
        nodes,
        threads: _,
        shared_cpu: (shared_booked, shared_free),
        ordinary_memory: (Bytes(ordinary), Bytes(ordinary_free)),
        devices: (devices, devices_free),
        fragmented_percent: scattered_percent,
        overbooked_reason: _,
    } = capacity;
    let thread = |thread: &berth_model::host::Thread, used: ThreadUse| {
        let (role, label) = match (used, parts.get(&thread.id)) {
            (ThreadUse::Reserved, _) => (v1::ThreadRole::Reserved, String::new()),
            (ThreadUse::Free, _) => (v1::ThreadRole::Unspecified, String::new()),
            (ThreadUse::Exclusive(_), Some((role_of_thread, label))) => {
                (thread_role_to_wire(*role_of_thread), label.clone())
            }
            (ThreadUse::Exclusive(vm), None) => (v1::ThreadRole::Held, vm.to_string()),
        };
        v1::ThreadRoom {
            thread: thread.id.0,
            core: thread.core.0,
            cache: thread.cache,
            node: thread.node.0,
            socket: thread.socket,
            role: role.into(),
            called: label,
        }
    };
    let mut threads: Vec<_> = if detail {
        nodes
            .iter()
            .flat_map(|node| &node.threads)
            .map(|(hardware_thread, used)| thread(hardware_thread, *used))
            .collect()
    } else {
        Vec::new()
    };
    threads.sort_by_key(|thread| thread.thread);
    v1::HostRoomInDetail {
        host: Name::to_string(&host),
        takes: closed_reason.is_none(),
        why_not: closed_reason.unwrap_or_default(),
        vms: to_u32(vms),
        nodes: nodes.iter().map(node_to_wire).collect(),
        threads,
        shared_cpu_booked: shared_booked,
        shared_cpu_total: shared_booked.saturating_add(shared_free),
        ordinary_bytes_total: ordinary,
        ordinary_bytes_booked: ordinary.saturating_sub(ordinary_free),
        devices_total: to_u32(devices),
        devices_booked: to_u32(devices.saturating_sub(devices_free)),
        scattered_percent,
    }
}

const fn thread_role_to_wire(role_of_thread: ThreadRole) -> v1::ThreadRole {
    match role_of_thread {
        ThreadRole::Vcpu => v1::ThreadRole::Vcpu,
        ThreadRole::Dedicated => v1::ThreadRole::Dedicated,
        ThreadRole::Idle => v1::ThreadRole::Idle,
        ThreadRole::Held => v1::ThreadRole::Held,
    }
}

fn node_to_wire(node: &NumaNodeCapacity) -> v1::NodeRoom {
    let NumaNodeCapacity { node, threads, free_threads: _, free_on_whole_cores, pages } = node;
    let count = |matches: fn(&ThreadUse) -> bool| to_u32(threads.iter().filter(|(_, used)| matches(used)).count());
    v1::NodeRoom {
        node: node.0,
        threads_total: to_u32(threads.len()),
        threads_reserved: count(|used| matches!(used, ThreadUse::Reserved)),
        threads_booked: count(|used| matches!(used, ThreadUse::Exclusive(_))),
        threads_on_free_cores: *free_on_whole_cores,
        pages: pages
            .iter()
            .map(|(page, total, free)| v1::PageRoom {
                page: v1::PageSize::from(*page).into(),
                total: *total,
                booked: total.saturating_sub(*free),
            })
            .collect(),
    }
}

#[cfg(test)]
mod tests;
