//! API service for networks.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_control::Answer;
use berth_control::admit::{self, CreateNetwork, FixedSettings, Target, UpdateNetwork};
use berth_control::network::NeededAddresses;
use berth_model::access::Right;
use berth_model::host::{Host, Liveness};
use berth_model::network::{DnsConfig, Network, NetworkObjectKind, Provider};
use berth_model::{Condition, ConditionStatus, HostUid};
use berth_proto::convert::{network_to_wire, transport_from_wire};
use berth_proto::v1;
use berth_proto::v1::network_service_server::NetworkService;
use berth_state::{Cluster, LabelChanges};
use tonic::{Request, Response, Status};

use super::vm_wire::parse_page_token;
use super::{ServiceContext, caller, error, page};

pub(super) struct Service(pub(super) ServiceContext);

fn to_wire(view: &Cluster, network: &Network) -> v1::Network {
    network_to_wire(network, view.ipam.nic_count(network.uid()))
}

/// The hosts with a NIC in the network, or with one of its load balancers.
fn hosts_of(view: &Cluster, network: &Network) -> Vec<v1::NetworkHost> {
    let (project, mut hosts) = (&network.meta.project, BTreeMap::<HostUid, v1::NetworkHost>::new());
    for vm in view.vms_by_name(Some(project), None) {
        for host in vm.all_nics().filter(|nic| nic.network == network.uid()).filter_map(|_| vm.assignment.as_ref()) {
            hosts.entry(host.host).or_default().nics += 1;
        }
    }
    let balancers = view.network_objects_of(NetworkObjectKind::LoadBalancer, Some(project));
    for balancer in balancers.filter(|balancer| balancer.spec.network() == Some(&network.meta.name)) {
        if let Some(host) = balancer.assignment.as_ref().and_then(|assignment| assignment.host) {
            hosts.entry(host).or_default().load_balancers.push(balancer.meta.name.to_string());
        }
    }
    let named = hosts.into_iter().filter_map(|(uid, wire)| {
        let host = view.hosts.get(&uid)?;
        let is_failing = |found: &Condition| found.kind == "NetworksReady" && found.status == ConditionStatus::False;
        let problem = match host.liveness {
            Liveness::Alive if !host.inventory.supports_tunnels() => "it needs a newer release".into(),
            Liveness::Alive if host.conditions.iter().any(is_failing) => "its condition NetworksReady is False".into(),
            Liveness::Alive => uplink_problem(host, network).unwrap_or_default().to_owned(),
            silent @ (Liveness::Suspect | Liveness::Lost) => format!("it is {silent}"),
        };
        Some(v1::NetworkHost { name: host.meta.name.to_string(), problem, ..wire })
    });
    let mut hosts: Vec<_> = named.collect();
    hosts.sort_by(|a, b| a.name.cmp(&b.name));
    hosts
}

/// The condition has one sentence for each network, after the name of its bridge.
fn uplink_problem<'a>(host: &'a Host, network: &Network) -> Option<&'a str> {
    let (_, rest) = host.condition(Provider::CONDITION)?.message.split_once(&format!("berth{}: ", network.number))?;
    rest.split(". ").next()
}

fn answer(answer: &Answer, target: &Target, request_id: String) -> Response<v1::NetworkAnswer> {
    let network = admit::find_network(&answer.view, target).ok().map(|stored| to_wire(&answer.view, stored));
    Response::new(v1::NetworkAnswer { network, revision: answer.revision.0, request_id })
}

fn parse_spec(spec: v1::NetworkSpec) -> Result<(Option<DnsConfig>, FixedSettings), Status> {
    let v1::NetworkSpec { v4, v6, dns, mtu, encrypted, provider, routed } = spec;
    let transport = transport_from_wire(encrypted, routed, provider).map_err(super::network_object::invalid)?;
    let dns = dns.map(DnsConfig::try_from).transpose();
    let dns = dns.map_err(|problem| error::malformed(&problem.within_field("spec.dns")))?;
    Ok((dns, FixedSettings { ipv4_subnet: v4, ipv6_subnet: v6, mtu, transport }))
}

/// Converts a request to create a network.
pub fn create_request(request: v1::CreateNetworkRequest) -> Result<CreateNetwork, Status> {
    let v1::CreateNetworkRequest { write: _, project, name, spec, labels } = request;
    let (dns, FixedSettings { ipv4_subnet, ipv6_subnet, mtu, transport }) = parse_spec(spec.unwrap_or_default())?;
    let DnsConfig { upstreams, search } = dns.unwrap_or_default();
    Ok(CreateNetwork {
        project,
        name,
        labels,
        ipv4_subnet,
        ipv6_subnet,
        dns_upstreams: upstreams,
        search_domains: search,
        mtu,
        transport,
    })
}

/// Converts a request to change a network.
pub fn update_request(request: v1::UpdateNetworkRequest) -> Result<(Target, UpdateNetwork), Status> {
    let v1::UpdateNetworkRequest { write, project, name, set_labels, remove_labels, spec } = request;
    let (dns, fixed) = spec.map(parse_spec).transpose()?.unzip();
    let labels = LabelChanges { set: set_labels, remove: remove_labels };
    Ok((caller::target(write.as_ref(), &project, &name), UpdateNetwork { labels, dns: dns.flatten(), fixed }))
}

impl NetworkService for Service {
    async fn list_networks(
        &self,
        request: Request<v1::ListNetworksRequest>,
    ) -> Result<Response<v1::ListNetworksResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = match request.project.as_str() {
            "" => None,
            project => Some(admit::parse_project(project).map_err(error::status)?),
        };
        let (view, projects) = reader.authorise_list(Right::NetworkRead, project.as_ref()).map_err(error::status)?;
        let after = parse_page_token(&request.page_token)?;
        let is_visible = |network: &&Arc<Network>| projects.contains(&network.meta.project);
        let found = view.networks_by_name(project.as_ref(), after.as_ref()).filter(is_visible);
        let (networks, next_page_token) =
            page::take(found, request.page_size, |last| page::token_of(&last.meta), |network| to_wire(view, network));
        Ok(Response::new(v1::ListNetworksResponse { networks, next_page_token, revision: view.revision.0 }))
    }

    async fn get_network(
        &self,
        request: Request<v1::GetNetworkRequest>,
    ) -> Result<Response<v1::NetworkAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = admit::parse_project(&request.project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::NetworkRead, &project).map_err(error::status)?;
        let target = caller::target(None, &request.project, &request.name);
        let network = admit::find_network(view, &target).map_err(error::status)?;
        let found = NeededAddresses::all(view, &self.0.cluster_handle.controller_ips()).find_in_network(&network.spec);
        let problem = found.map_or_default(|found| format!("it contains {found}"));
        let network = Some(v1::Network { hosts: hosts_of(view, network), problem, ..to_wire(view, network) });
        Ok(Response::new(v1::NetworkAnswer { network, revision: view.revision.0, request_id: String::new() }))
    }

    async fn create_network(
        &self,
        request: Request<v1::CreateNetworkRequest>,
    ) -> Result<Response<v1::NetworkAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateNetwork", request)?;
        let requested = create_request(request)?;
        let target = caller::target(None, &requested.project, &requested.name);
        let done = self.0.cluster_handle.create_network(&caller, &requested).await.map_err(error::status)?;
        Ok(answer(&done, &target, id))
    }

    async fn update_network(
        &self,
        request: Request<v1::UpdateNetworkRequest>,
    ) -> Result<Response<v1::NetworkAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateNetwork", request)?;
        let (target, update) = update_request(request)?;
        let done = self.0.cluster_handle.update_network(&caller, &target, &update).await.map_err(error::status)?;
        Ok(answer(&done, &target, id))
    }

    async fn delete_network(
        &self,
        request: Request<v1::DeleteNetworkRequest>,
    ) -> Result<Response<v1::NetworkAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeleteNetwork", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.delete_network(&caller, &target).await.map_err(error::status)?;
        Ok(answer(&done, &target, id))
    }
}
