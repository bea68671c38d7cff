//! API service for policies, load balancers, further addresses and address pools.

use std::borrow::Cow;
use std::sync::Arc;

use berth_control::Answer;
use berth_control::admit::{self, AllowAddress, NetworkObjectRequest, Target};
use berth_control::network::{self, Serving, TraceStep, TraceTarget};
use berth_control::reader::Reader;
use berth_model::access::Right;
use berth_model::network::{NetworkObject, NetworkObjectKind, NetworkObjectSpec, PortRange, SharedAddressSpec};
use berth_model::{Name, VmUid};
use berth_proto::convert::{network_object_kind_from_wire, parse_field, parse_optional, text_or_empty};
use berth_proto::v1::network_object_service_server::NetworkObjectService;
use berth_proto::v1::network_object_spec::Kind;
use berth_proto::{ConvertError, v1};
use berth_state::Cluster;
use tonic::{Request, Response, Status};

use super::vm_wire::parse_page_token;
use super::{ServiceContext, caller, error, page};

pub(super) struct Service(pub(super) ServiceContext);

/// With objects of the maximum size, a page stays below the 4 MiB that clients accept.
const PAGE_SIZE: u32 = 50;
/// Endpoints of a load balancer beyond this number are not shown.
const MAX_SHOWN_ENDPOINTS: usize = 10_000;

#[expect(clippy::needless_pass_by_value, reason = "it is given to `map_err`")]
pub(super) fn invalid(problem: ConvertError) -> Status {
    error::status(berth_control::Error::invalid("BE-1043", problem.to_string()))
}

fn parse_spec(spec: Option<v1::NetworkObjectSpec>) -> Result<NetworkObjectRequest, ConvertError> {
    Ok(match spec.and_then(|spec| spec.kind).ok_or_else(|| ConvertError::missing("spec"))? {
        Kind::Policy(spec) if spec.provider => NetworkObjectRequest::ProviderPolicy(spec.try_into()?),
        Kind::Policy(spec) => NetworkObjectRequest::Policy(spec.try_into()?),
        Kind::LoadBalancer(spec) => NetworkObjectRequest::LoadBalancer(spec.try_into()?),
        Kind::AddressPool(spec) => NetworkObjectRequest::AddressPool(spec.try_into()?),
        Kind::BgpPeer(spec) => NetworkObjectRequest::BgpPeer(spec.try_into()?),
        Kind::ExternalAddress(v1::ExternalAddressSpec { network, address, vm }) => {
            let (network, address) = (parse_optional(&network, "network")?, address.unwrap_or_default().try_into()?);
            NetworkObjectRequest::ExternalAddress { vm, network, address }
        }
        Kind::SharedAddress(_) => return Err(ConvertError::new("shared_address", "it is changed with AllowAddress")),
    })
}

/// Without the endpoints of a load balancer.
pub(super) fn to_wire(view: &Cluster, object: &NetworkObject) -> v1::NetworkObject {
    let vm_name = |vm: &VmUid| view.vms.get(vm).map_or_else(|| vm.to_string(), |vm| vm.meta.name.to_string());
    let assignment = object.assignment.as_ref();
    let host = assignment.and_then(|assignment| view.hosts.get(&assignment.host?));
    let mut status = v1::NetworkObjectStatus {
        ready: object.is_ready(),
        message: object.observed.message.clone(),
        address: text_or_empty(assignment.map(|assignment| assignment.address)),
        pool: text_or_empty(object.pool()),
        host: text_or_empty(host.map(|host| &host.meta.name)),
        inner_address: text_or_empty(assignment.and_then(|assignment| assignment.inner_address)),
        ..v1::NetworkObjectStatus::default()
    };
    let kind = match &object.spec {
        NetworkObjectSpec::Policy(spec) => {
            let network = spec.network.as_ref().and_then(|name| view.network_by_name(&object.meta.project, name));
            let provider = network.is_some_and(|network| network.spec.provider().is_some());
            Kind::Policy(v1::NetworkPolicySpec { provider, ..spec.into() })
        }
        NetworkObjectSpec::LoadBalancer(spec) => {
            let domain = berth_model::network::LoadBalancerSpec::domain(&object.meta.project);
            status.dns_name = format!("{}.{domain}", object.meta.name);
            Kind::LoadBalancer(spec.into())
        }
        NetworkObjectSpec::ExternalAddress(spec) => Kind::ExternalAddress(v1::ExternalAddressSpec {
            network: spec.network.to_string(),
            address: Some((&spec.address).into()),
            vm: vm_name(&spec.vm),
        }),
        NetworkObjectSpec::SharedAddress(SharedAddressSpec { network, address, nics }) => {
            let holder = nics.iter().find(|(_, mac)| Some(*mac) == object.observed.holder).or_else(|| nics.first());
            status.holder = text_or_empty(holder.map(|(_, mac)| mac));
            let nics = nics.iter().map(|(vm, mac)| v1::SharingNic { vm: vm_name(vm), mac: mac.to_string() }).collect();
            Kind::SharedAddress(v1::SharedAddressSpec {
                network: network.to_string(),
                address: address.to_string(),
                nics,
            })
        }
        NetworkObjectSpec::BgpPeer(spec) => {
            for (host, problem) in network::sessions_of(view, object, spec) {
                status.sessions.push(v1::BgpSessionStatus { host: host.to_string(), problem: problem.to_owned() });
            }
            Kind::BgpPeer(spec.into())
        }
        NetworkObjectSpec::AddressPool(spec) => {
            let used = view.network_objects.values().filter(|user| user.pool() == Some(&object.meta.name)).count();
            status.used_addresses = u32::try_from(used).unwrap_or(u32::MAX);
            let needed = berth_control::network::NeededAddresses::all(view, &[]);
            let found = spec.ranges.iter().find_map(|range| needed.find_in(*range));
            status.message = found.map_or_default(|found| format!("it contains {found}"));
            Kind::AddressPool(spec.into())
        }
    };
    let spec = Some(v1::NetworkObjectSpec { kind: Some(kind) });
    v1::NetworkObject { meta: Some((&object.meta).into()), spec, status: Some(status) }
}

/// Like [`to_wire`], for an object of the present state.
fn with_serving(view: &Cluster, object: &NetworkObject) -> v1::NetworkObject {
    let mut wire = to_wire(view, object);
    let status = wire.status.get_or_insert_default();
    match network::serving(view, object) {
        None => {}
        Some(_) if !status.ready => status.serving = Some(false),
        Some(Serving::Yes) => status.serving = Some(true),
        Some(Serving::Partly(reason)) => (status.serving, status.message) = (Some(true), reason),
        Some(Serving::No(reason)) => (status.serving, status.message) = (Some(false), reason),
    }
    wire
}

fn with_endpoints(view: &Cluster, object: &NetworkObject) -> v1::NetworkObject {
    let preserves_clients = matches!(&object.spec, NetworkObjectSpec::LoadBalancer(spec) if spec.preserves_clients);
    let announcer = object.assignment.as_ref().and_then(|assignment| assignment.host);
    let endpoints = network::endpoints_of(view, object).into_iter().take(MAX_SHOWN_ENDPOINTS).map(|(address, vm)| {
        let state = match vm.and_then(|vm| vm.assignment.as_ref()) {
            Some(assignment) if preserves_clients && Some(assignment.host) != announcer => "unused",
            _ if object.observed.unhealthy_endpoints.contains(&address) => "unhealthy",
            _ => "healthy",
        };
        v1::BalancerEndpoint {
            address: address.to_string(),
            vm: text_or_empty(vm.map(|vm| &vm.meta.name)),
            state: state.into(),
        }
    });
    let mut wire = with_serving(view, object);
    wire.status.get_or_insert_default().endpoints = endpoints.collect();
    wire
}

fn answer(
    done: &Answer,
    kind: NetworkObjectKind,
    target: &Target,
    request_id: String,
) -> Response<v1::NetworkObjectAnswer> {
    let object = admit::find_network_object(&done.view, kind, &Target::named(&target.project, &target.name));
    let object = object.ok().map(|object| with_endpoints(&done.view, object));
    Response::new(v1::NetworkObjectAnswer { object, revision: done.revision.0, request_id })
}

/// An object as the caller may see it; none if that is not at all.
fn visible<'a>(reader: &Reader, object: &'a NetworkObject) -> Option<Cow<'a, NetworkObject>> {
    if object.spec.kind() == NetworkObjectKind::BgpPeer && !reader.allows(Right::HostRead, None) {
        return None;
    }
    let NetworkObjectSpec::AddressPool(pool) = &object.spec else { return Some(Cow::Borrowed(object)) };
    let spec = NetworkObjectSpec::AddressPool(reader.visible_address_pool(pool)?);
    Some(Cow::Owned(NetworkObject { spec, ..object.clone() }))
}

/// Everybody who has a role may see the pools from which they choose.
fn authorise<'a>(
    reader: &'a Reader,
    kind: NetworkObjectKind,
    project: &str,
) -> Result<&'a Arc<Cluster>, berth_control::Error> {
    if kind.is_in_project() {
        reader.authorise_in_project(Right::NetworkRead, &admit::parse_project(project)?)
    } else {
        reader.authorise_any_role()
    }
}

impl NetworkObjectService for Service {
    async fn list_network_objects(
        &self,
        request: Request<v1::ListNetworkObjectsRequest>,
    ) -> Result<Response<v1::ListNetworkObjectsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let kind = network_object_kind_from_wire(request.kind).map_err(invalid)?;
        let project = Some(request.project.as_str()).filter(|project| kind.is_in_project() && !project.is_empty());
        let project: Option<Name> = project.map(admit::parse_project).transpose().map_err(error::status)?;
        let (view, projects) = reader.authorise_list(Right::NetworkRead, project.as_ref()).map_err(error::status)?;
        let after = parse_page_token(&request.page_token)?;
        let found = view.network_objects_of(kind, project.as_ref()).filter(|object| {
            after.as_ref().is_none_or(|(project, name)| (&object.meta.project, &object.meta.name) > (project, name))
                && (!kind.is_in_project() || projects.contains(&object.meta.project))
        });
        let found = found.filter_map(|object| visible(&reader, object));
        let (objects, next_page_token) =
            page::take(found, PAGE_SIZE, |last| page::token_of(&last.meta), |object| with_serving(view, object));
        Ok(Response::new(v1::ListNetworkObjectsResponse { objects, next_page_token, revision: view.revision.0 }))
    }

    async fn get_network_object(
        &self,
        request: Request<v1::GetNetworkObjectRequest>,
    ) -> Result<Response<v1::NetworkObjectAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let kind = network_object_kind_from_wire(request.kind).map_err(invalid)?;
        let view = authorise(&reader, kind, &request.project).map_err(error::status)?;
        let target = Target::named(&request.project, &request.name);
        let object = admit::find_network_object(view, kind, &target).map_err(error::status)?;
        let hidden = || error::status(admit::missing_network_object(kind, &object.meta.project, &object.meta.name));
        let object = visible(&reader, object).ok_or_else(hidden)?;
        let object = Some(with_endpoints(view, &object));
        Ok(Response::new(v1::NetworkObjectAnswer { object, revision: view.revision.0, request_id: String::new() }))
    }

    async fn create_network_object(
        &self,
        request: Request<v1::PutNetworkObjectRequest>,
    ) -> Result<Response<v1::NetworkObjectAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateNetworkObject", request)?;
        let (target, spec) =
            (Target::named(&request.project, &request.name), parse_spec(request.spec).map_err(invalid)?);
        let done = self.0.cluster_handle.create_network_object(&caller, &target, &request.labels, &spec).await;
        Ok(answer(&done.map_err(error::status)?, spec.kind(), &target, id))
    }

    async fn update_network_object(
        &self,
        request: Request<v1::PutNetworkObjectRequest>,
    ) -> Result<Response<v1::NetworkObjectAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateNetworkObject", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let spec = parse_spec(request.spec).map_err(invalid)?;
        let done = self.0.cluster_handle.update_network_object(&caller, &target, &spec).await.map_err(error::status)?;
        Ok(answer(&done, spec.kind(), &target, id))
    }

    async fn delete_network_object(
        &self,
        request: Request<v1::DeleteNetworkObjectRequest>,
    ) -> Result<Response<v1::NetworkObjectAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeleteNetworkObject", request)?;
        let kind = network_object_kind_from_wire(request.kind).map_err(invalid)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.delete_network_object(&caller, kind, &target).await.map_err(error::status)?;
        Ok(Response::new(v1::NetworkObjectAnswer { object: None, revision: done.revision.0, request_id: id }))
    }

    async fn allow_address(
        &self,
        request: Request<v1::AllowAddressRequest>,
    ) -> Result<Response<v1::NetworkObjectAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("AllowAddress", request)?;
        let (mac, address) = (parse_optional(&request.mac, "mac"), parse_field(&request.address, "address"));
        let requested = AllowAddress {
            mac: mac.map_err(invalid)?,
            address: address.map_err(invalid)?,
            is_allowed: request.allowed,
        };
        let vm = caller::target(request.write.as_ref(), &request.project, &request.vm);
        let done = self.0.cluster_handle.allow_address(&caller, &vm, requested).await.map_err(error::status)?;
        let shared = Target::named(&request.project, SharedAddressSpec::name_of(requested.address).as_str());
        Ok(answer(&done, NetworkObjectKind::SharedAddress, &shared, id))
    }

    async fn trace_connection(
        &self,
        request: Request<v1::TraceConnectionRequest>,
    ) -> Result<Response<v1::TraceConnectionResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = admit::parse_project(&request.project).map_err(error::status)?;
        reader.authorise_in_project(Right::NetworkRead, &project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::VmRead, &project).map_err(error::status)?;
        let port = request
            .port
            .map(PortRange::try_from)
            .transpose()
            .map_err(|problem| invalid(problem.within_field("port")))?;
        let find = |name: &str| admit::find_vm(view, &Target::named(&request.project, name)).map_err(error::status);
        let to = match request.to.parse() {
            Ok(address) => TraceTarget::Address(address),
            Err(_) => TraceTarget::Vm { vm: find(&request.to)?, is_ipv6: request.ipv6 },
        };
        let may_read = |project: &Name| {
            [Right::NetworkRead, Right::VmRead].iter().all(|right| reader.allows(*right, Some(project)))
        };
        let port = port.map(|port| (port.protocol, port.first));
        let steps = network::trace(view, find(&request.from)?, to, port, &may_read);
        let steps = steps.into_iter().map(|TraceStep { stage, passes, message }| v1::TraceStep {
            stage: stage.into(),
            passes,
            message,
        });
        Ok(Response::new(v1::TraceConnectionResponse { steps: steps.collect(), revision: view.revision.0 }))
    }
}
