//! API service for guest clusters.

use std::time::Duration;

use berth_control::admit::{self, GuestClusterRequest, NodePoolRequest, Target};
use berth_control::backups::guest_cluster_warning;
use berth_control::{Answer, Caller, Consistency, Error, guest_cluster};
use berth_model::Actor;
use berth_model::access::Right;
use berth_model::guest_cluster::GuestCluster;
use berth_model::placement::Rules;
use berth_model::session::UserData;
use berth_proto::convert::{guest_cluster_to_wire, parse_field, parse_optional, performance_from_wire};
use berth_proto::v1::guest_cluster_service_server::GuestClusterService;
use berth_proto::{ConvertError, v1};
use berth_state::Cluster;
use tonic::{Request, Response, Status};

use super::vm_wire::parse_page_token;
use super::{ServiceContext, auth, caller, error};
use crate::access_log::AccessLogEntry;

pub(super) struct Service(pub(super) ServiceContext);

/// Default and maximum number of clusters in one page. The status of each is computed from up to 250 VMs.
const MAX_PAGE_SIZE: usize = 100;

/// Kubernetes cannot revoke a certificate, so none lives long unless somebody asks for it.
const DEFAULT_KUBECONFIG_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
const KUBECONFIG_LIFETIMES: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(60)..=Duration::from_secs(366 * 86_400);

fn to_wire(view: &Cluster, actor: &Actor, cluster: &GuestCluster) -> v1::GuestCluster {
    let shows_consoles = view.is_allowed(actor, Right::VmConsole, Some(&cluster.meta.project));
    guest_cluster_to_wire(cluster, Some(guest_cluster::status(view, cluster, shows_consoles)))
}

fn answer(
    done: Result<Answer, Error>,
    caller: &Caller,
    target: &Target,
    request_id: String,
) -> Result<Response<v1::GuestClusterAnswer>, Status> {
    let Answer { view, revision, .. } = done.map_err(error::status)?;
    let cluster = admit::find_guest_cluster(&view, target).ok().map(|stored| to_wire(&view, &caller.actor, stored));
    Ok(Response::new(v1::GuestClusterAnswer { cluster, revision: revision.0, request_id, warnings: Vec::new() }))
}

fn put_request(request: v1::PutGuestClusterRequest) -> Result<(Target, GuestClusterRequest), Status> {
    let v1::PutGuestClusterRequest { write, project, name, labels, spec } = request;
    let requested =
        spec_request(spec.ok_or_else(|| error::missing("spec"))?).map_err(|wrong| error::malformed(&wrong))?;
    Ok((caller::target(write.as_ref(), &project, &name), GuestClusterRequest { labels, ..requested }))
}

fn spec_request(spec: v1::GuestClusterSpec) -> Result<GuestClusterRequest, ConvertError> {
    let v1::GuestClusterSpec {
        image,
        control_plane,
        workers,
        node_subnet,
        pod_subnet,
        service_subnet,
        dns_servers,
        address_pool,
        api_address,
        cloud_controller,
        storage_classes,
        node_exporter,
        images,
        addons,
        ssh_keys,
        slow,
        replace_after_ms,
        drain_timeout_ms,
    } = spec;
    let workers = workers.into_iter().enumerate().map(|(at, pool)| pool_request(pool, &format!("workers[{at}]")));
    Ok(GuestClusterRequest {
        labels: std::collections::BTreeMap::new(),
        image,
        control_plane: pool_request(control_plane.unwrap_or_default(), "control_plane")?,
        workers: workers.collect::<Result<_, _>>()?,
        node_subnet,
        pod_subnet,
        service_subnet,
        dns_servers: dns_servers.iter().map(|server| parse_field(server, "dns_servers")).collect::<Result<_, _>>()?,
        address_pool,
        api_address: parse_optional(&api_address, "api_address")?,
        has_cloud_controller: cloud_controller,
        storage_classes,
        has_node_exporter: node_exporter,
        images,
        addons: addons.into_iter().map(|v1::Addon { name, manifests }| (name, UserData(manifests))).collect(),
        ssh_keys,
        is_slow: slow,
        replace_after_ms,
        drain_timeout_ms,
    })
}

fn pool_request(pool: v1::NodePool, field: &str) -> Result<NodePoolRequest, ConvertError> {
    let v1::NodePool {
        name,
        count,
        instance_type,
        cpus,
        memory_bytes,
        performance,
        disk_size_bytes,
        storage_class,
        rules,
        labels,
        taints,
    } = pool;
    let rules = Rules::try_from(rules.unwrap_or_default());
    Ok(NodePoolRequest {
        name,
        count,
        instance_type: Some(instance_type).filter(|name| !name.is_empty()),
        cpus,
        memory: memory_bytes,
        performance: performance_from_wire(performance, &format!("{field}.performance"))?,
        disk_size: disk_size_bytes,
        storage_class,
        rules: rules.map_err(|wrong| ConvertError::new(format!("{field}.rules"), wrong))?,
        labels,
        taints: taints.iter().map(|taint| parse_field(taint, &format!("{field}.taints"))).collect::<Result<_, _>>()?,
    })
}

impl GuestClusterService for Service {
    async fn get_guest_cluster(
        &self,
        request: Request<v1::GetGuestClusterRequest>,
    ) -> Result<Response<v1::GuestClusterAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = admit::parse_project(&request.project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::VmRead, &project).map_err(error::status)?;
        let found = admit::find_guest_cluster(view, &Target::named(&request.project, &request.name));
        let cluster = Some(to_wire(view, reader.actor(), found.map_err(error::status)?));
        Ok(Response::new(v1::GuestClusterAnswer {
            cluster,
            revision: view.revision.0,
            request_id: String::new(),
            warnings: Vec::new(),
        }))
    }

    async fn list_guest_clusters(
        &self,
        request: Request<v1::ListGuestClustersRequest>,
    ) -> Result<Response<v1::ListGuestClustersResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = match request.project.as_str() {
            "" => None,
            project => Some(admit::parse_project(project).map_err(error::status)?),
        };
        let (view, projects) = reader.authorise_list(Right::VmRead, project.as_ref()).map_err(error::status)?;
        let after = parse_page_token(&request.page_token)?;
        let size = match request.page_size as usize {
            0 => MAX_PAGE_SIZE,
            size => size.min(MAX_PAGE_SIZE),
        };
        let mut found = view.guest_clusters.iter().filter(|(key, _)| {
            after.as_ref().is_none_or(|after| *key > after)
                && project.as_ref().is_none_or(|project| key.0 == *project)
                && projects.contains(&key.0)
        });
        let page: Vec<_> = found.by_ref().take(size).collect();
        let next_page_token = match (page.last(), found.next()) {
            (Some(((project, name), _)), Some(_)) => format!("{project}/{name}"),
            _ => String::new(),
        };
        let mut clusters: Vec<_> = page.iter().map(|(_, cluster)| to_wire(view, reader.actor(), cluster)).collect();
        for status in clusters.iter_mut().filter_map(|cluster| cluster.status.as_mut()) {
            status.nodes.clear();
        }
        Ok(Response::new(v1::ListGuestClustersResponse { clusters, next_page_token, revision: view.revision.0 }))
    }

    async fn create_guest_cluster(
        &self,
        request: Request<v1::PutGuestClusterRequest>,
    ) -> Result<Response<v1::GuestClusterAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateGuestCluster", request)?;
        let (target, requested) = put_request(request)?;
        let done = Box::pin(self.0.cluster_handle.create_guest_cluster(&caller, &target, &requested)).await;
        let warning =
            |done: &Answer| guest_cluster_warning(&done.view, admit::find_guest_cluster(&done.view, &target).ok()?);
        let warnings = done.as_ref().ok().and_then(warning).into_iter().collect();
        Ok(answer(done, &caller, &target, id)?.map(|answer| v1::GuestClusterAnswer { warnings, ..answer }))
    }

    async fn update_guest_cluster(
        &self,
        request: Request<v1::PutGuestClusterRequest>,
    ) -> Result<Response<v1::GuestClusterAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateGuestCluster", request)?;
        let (target, requested) = put_request(request)?;
        let done = Box::pin(self.0.cluster_handle.update_guest_cluster(&caller, &target, &requested)).await;
        answer(done, &caller, &target, id)
    }

    async fn scale_guest_cluster(
        &self,
        request: Request<v1::ScaleGuestClusterRequest>,
    ) -> Result<Response<v1::GuestClusterAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("ScaleGuestCluster", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done =
            Box::pin(self.0.cluster_handle.scale_guest_cluster(&caller, &target, &request.pool, request.count)).await;
        answer(done, &caller, &target, id)
    }

    async fn upgrade_guest_cluster(
        &self,
        request: Request<v1::UpgradeGuestClusterRequest>,
    ) -> Result<Response<v1::GuestClusterAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpgradeGuestCluster", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = Box::pin(self.0.cluster_handle.upgrade_guest_cluster(&caller, &target, &request.image)).await;
        answer(done, &caller, &target, id)
    }

    async fn delete_guest_cluster(
        &self,
        request: Request<v1::DeleteGuestClusterRequest>,
    ) -> Result<Response<v1::GuestClusterAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeleteGuestCluster", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.delete_guest_cluster(&caller, &target).await;
        answer(done, &caller, &target, id)
    }

    async fn get_kubeconfig(
        &self,
        request: Request<v1::GetKubeconfigRequest>,
    ) -> Result<Response<v1::GetKubeconfigResponse>, Status> {
        let (actor, from, control) = (caller::actor(&request)?, auth::client_address(&request), &self.0.cluster_handle);
        let v1::GetKubeconfigRequest { project, name, valid_for_ms } = request.into_inner();
        // A right that was just taken away must not give a certificate which outlives it.
        let reader = control.reader(actor, Consistency::Linearizable).await.map_err(error::status)?;
        let parsed = admit::parse_project(&project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::SecretReveal, &parsed).map_err(error::status)?;
        let lifetime = valid_for_ms.map_or(DEFAULT_KUBECONFIG_LIFETIME, Duration::from_millis);
        if !KUBECONFIG_LIFETIMES.contains(&lifetime) {
            return Err(error::malformed(&ConvertError::new("valid_for", "must be from a minute to a year")));
        }
        let access = control
            .guest_cluster_access(view, reader.actor(), &Target::named(&project, &name))
            .map_err(error::status)?;
        let now = crate::environment::now();
        let kubeconfig = crate::guest_cluster::kubeconfig(&access, &reader.actor().name, lifetime, now)
            .map_err(|reason| error::internal("cannot make the kubeconfig", &reason))?;
        self.0.access_log.record(AccessLogEntry {
            actor: reader.actor().to_string(),
            from,
            method: "GuestClusterService/GetKubeconfig".into(),
            about: format!("{parsed}/{}", access.cluster.meta.name),
            outcome: "ok".into(),
            ..AccessLogEntry::default()
        });
        let expires_at_ms = now.as_millis() + lifetime.as_secs() * 1000;
        Ok(Response::new(v1::GetKubeconfigResponse { kubeconfig, expires_at_ms }))
    }
}
