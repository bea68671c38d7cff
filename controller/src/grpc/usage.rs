//! API service for the usage of VMs and hosts. The hosts have the figures; a controller asks them and combines the answers.

mod merge;
mod order;
mod range;

use std::sync::Arc;
use std::time::Duration;

use berth_control::admit;
use berth_model::access::Right;
use berth_model::host::{Host, Liveness};
use berth_model::vm::Vm;
use berth_model::{HostUid, Timestamp, VmUid};
use berth_proto::v1;
use berth_proto::v1::host_usage_service_client::HostUsageServiceClient;
use berth_proto::v1::usage_service_server::UsageService;
use berth_state::Cluster;
use berth_state::history;
use futures::{StreamExt, stream};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::history::run_query;
use super::{ServiceContext, caller, error, host};
use crate::environment::now;
use merge::HistoryBuilder;
use range::{Range, SUMMARY_STEP_MS};

pub(super) struct Service(pub(super) ServiceContext);

/// How many hosts are asked at the same time.
const CONCURRENT_HOSTS: usize = 64;
/// How long a host may take to return its latest figures, which it has in memory.
const CURRENT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a host may take to read its history.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(15);
/// Changes of a VM that are searched for its earlier hosts.
const MAX_SEARCHED_CHANGES: usize = 10_000;
/// Default and maximum number of VMs in a list.
const LIST_LIMITS: (usize, usize) = (100, 1000);

impl UsageService for Service {
    async fn get_vm_usage(
        &self,
        request: Request<v1::GetVmUsageRequest>,
    ) -> Result<Response<v1::UsageHistory>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let v1::GetVmUsageRequest { project, name, expected_uid, range, consistency: _ } = request;
        let range = Range::parse(range.unwrap_or_default(), now())?;
        let parsed = admit::parse_project(&project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::VmRead, &parsed).map_err(error::status)?;
        let target =
            admit::Target { expected_uid: expected_uid.unwrap_or_default(), ..caller::target(None, &project, &name) };
        let vm = Arc::clone(admit::find_vm(view, &target).map_err(error::status)?);
        let hosts = hosts_of_vm(view, &vm, range.from).await?;
        let mut history = self.read_history(view, &hosts, Some(vm.uid().to_string()), range).await;
        (history.cpus, history.memory_bytes) = (vm.spec.cpus, vm.spec.memory.0);
        Ok(Response::new(history))
    }

    async fn get_host_usage(
        &self,
        request: Request<v1::GetHostUsageRequest>,
    ) -> Result<Response<v1::UsageHistory>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let range = Range::parse(request.range.unwrap_or_default(), now())?;
        let view = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
        let target = host::target(None, request.name);
        let host = admit::find_host(view, &target).map_err(error::status)?.uid();
        Ok(Response::new(self.read_history(view, &[host], None, range).await))
    }

    async fn list_usage(
        &self,
        request: Request<v1::ListUsageRequest>,
    ) -> Result<Response<v1::ListUsageResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = match request.project.as_str() {
            "" => None,
            project => Some(admit::parse_project(project).map_err(error::status)?),
        };
        let (view, projects) = reader.authorise_list(Right::VmRead, project.as_ref()).map_err(error::status)?;
        let is_visible = |vm: &Vm| {
            project.as_ref().is_none_or(|project| vm.meta.project == *project) && projects.contains(&vm.meta.project)
        };
        let only = match request.host.as_str() {
            "" => None,
            name => Some(admit::find_host(view, &host::target(None, name.to_owned())).map_err(error::status)?.uid()),
        };
        let may_read_hosts = reader.allows(Right::HostRead, None);
        let is_selected = |host: &&Arc<Host>| {
            only.is_none_or(|only| host.uid() == only)
                && (may_read_hosts && project.is_none() || view.vms_on(host.uid()).any(|vm| is_visible(vm)))
        };
        let hosts: Vec<_> = view.hosts.values().filter(is_selected).cloned().collect();
        let answers = stream::iter(hosts).map(async |host| {
            let answer = self.read_current(&host).await;
            (host, answer)
        });
        let answers: Vec<_> = answers.buffer_unordered(CONCURRENT_HOSTS).collect().await;
        let mut response = v1::ListUsageResponse::default();
        for (host, answer) in answers {
            let name = host.meta.name.to_string();
            let current = match answer {
                Ok(current) => current,
                Err(reason) => {
                    response.silent_hosts.push(v1::SilentHost { name, reason });
                    continue;
                }
            };
            let Some(at_ms) = current.at_ms else { continue };
            let of_vm = |found: v1::CurrentVmUsage| {
                let vm = view.vms.get(&found.vm.parse::<VmUid>().ok()?).filter(|vm| is_visible(vm))?;
                // A host measures a VM that has just left it for some more seconds.
                vm.assignment.as_ref().filter(|assignment| assignment.host == host.uid())?;
                Some(v1::VmUsage {
                    project: vm.meta.project.to_string(),
                    name: vm.meta.name.to_string(),
                    uid: found.vm,
                    host: name.clone(),
                    cpus: vm.spec.cpus,
                    memory_bytes: vm.spec.memory.0,
                    at_ms,
                    usage: found.usage,
                })
            };
            response.vms.extend(current.vms.into_iter().filter_map(of_vm));
            let (cpus, memory_bytes, usage) = (current.cpus, current.memory_bytes, current.host);
            response.hosts.push(v1::HostUsage { name, cpus, memory_bytes, at_ms, usage });
        }
        response.hosts.sort_by(|a, b| a.name.cmp(&b.name));
        response.silent_hosts.sort_by(|a, b| a.name.cmp(&b.name));
        let order = order::resolve(request.order(), &response.hosts);
        response.order = order.into();
        response.vm_count = u32::try_from(response.vms.len()).unwrap_or(u32::MAX);
        order::sort(&mut response.vms, order);
        let limit = if request.limit == 0 { LIST_LIMITS.0 } else { (request.limit as usize).min(LIST_LIMITS.1) };
        response.vms.truncate(limit);
        if !may_read_hosts {
            response.hosts.clear();
        }
        Ok(Response::new(response))
    }
}

impl Service {
    /// The usage of a VM, or of the host itself, from all these hosts.
    async fn read_history(
        &self,
        view: &Cluster,
        hosts: &[HostUid],
        vm: Option<String>,
        mut range: Range,
    ) -> v1::UsageHistory {
        loop {
            let targets = hosts.iter().map(|host| (host.to_string(), view.hosts.get(host).cloned()));
            let answers = stream::iter(targets.collect::<Vec<_>>()).map(async |(uid, host)| {
                let read_request = v1::ReadUsageRequest {
                    vm: vm.clone(),
                    from_ms: range.from.as_millis(),
                    until_ms: range.until.as_millis(),
                    step_ms: range.step_ms,
                };
                match host {
                    Some(host) => (host.meta.name.to_string(), self.read_usage(&host, read_request).await),
                    None => (uid, Err("it was removed from the cluster".to_owned())),
                }
            });
            let answers: Vec<_> = answers.buffered(CONCURRENT_HOSTS).collect().await;
            // Older figures are only stored for longer steps.
            let is_summarised = |answer: &v1::ReadUsageResponse| answer.detailed_from_ms > range.from.as_millis();
            let has_summary = answers.iter().any(|(_, answer)| answer.as_ref().is_ok_and(is_summarised));
            if has_summary && !range.step_ms.is_multiple_of(SUMMARY_STEP_MS) {
                range = range.with_summary_steps();
                continue;
            }
            let mut history = HistoryBuilder::new(range);
            for (name, answer) in answers {
                match answer {
                    Ok(answer) => history.add(answer),
                    Err(reason) => history.add_silent(name, reason),
                }
            }
            return history.finish();
        }
    }

    async fn read_usage(
        &self,
        host: &Host,
        read_request: v1::ReadUsageRequest,
    ) -> Result<v1::ReadUsageResponse, String> {
        let reading = async {
            let answer = self.connect(host).await?.read_usage(read_request).await;
            answer.map(Response::into_inner).map_err(|status| describe(&status))
        };
        timeout(HISTORY_TIMEOUT, reading).await.unwrap_or_else(|_| Err("it did not respond in time".to_owned()))
    }

    async fn read_current(&self, host: &Host) -> Result<v1::ReadCurrentUsageResponse, String> {
        let reading = async {
            let answer = self.connect(host).await?.read_current_usage(v1::ReadCurrentUsageRequest {}).await;
            answer.map(Response::into_inner).map_err(|status| describe(&status))
        };
        timeout(CURRENT_TIMEOUT, reading).await.unwrap_or_else(|_| Err("it did not respond in time".to_owned()))
    }

    async fn connect(&self, host: &Host) -> Result<HostUsageServiceClient<Channel>, String> {
        if host.liveness != Liveness::Alive {
            return Err(format!("it has been {} since {}", host.liveness, host.liveness_since));
        }
        let channel = self.0.peers.connect_host(&host.address, host.meta.name.as_str()).await.map_err(|failure| {
            let problem = berth_pki::find_connection_problem(&failure).map(|problem| problem.to_string());
            format!("cannot connect to {}: {}", host.address, problem.unwrap_or_else(|| failure.to_string()))
        })?;
        Ok(HostUsageServiceClient::new(channel))
    }
}

fn describe(status: &Status) -> String {
    if status.code() == tonic::Code::Unimplemented {
        return "its berth-hostd is older and does not measure its usage; upgrade it".to_owned();
    }
    status.message().to_owned()
}

/// Hosts on which a VM was placed at any time since `from`, the present one first.
async fn hosts_of_vm(view: &Arc<Cluster>, vm: &Arc<Vm>, from: Timestamp) -> Result<Vec<HostUid>, Status> {
    let mut hosts: Vec<HostUid> = vm.assignment.iter().map(|assignment| assignment.host).collect();
    if vm.assignment.as_ref().is_some_and(|assignment| assignment.at <= from) {
        return Ok(hosts);
    }
    let (project, name) = (vm.meta.project.clone(), vm.meta.name.clone());
    let (changes, _) =
        run_query(view, move |view| history::vm_changes(view, &project, &name, MAX_SEARCHED_CHANGES)).await?;
    for change in changes {
        if change.record.changed_at <= from {
            break;
        }
        let assignment = change.before.as_ref().and_then(|vm| vm.assignment.as_ref());
        if let Some(assignment) = assignment.filter(|assignment| !hosts.contains(&assignment.host)) {
            hosts.push(assignment.host);
        }
    }
    Ok(hosts)
}
