//! API service for guest clusters.

use std::sync::Arc;
use std::time::Duration;

use berth_control::admit::{self, EtcdBackupRequest, GuestClusterRequest, KubeadmRequest, NodePoolRequest, Target};
use berth_control::backups::{etcd_backup_warning, guest_cluster_warning};
use berth_control::{Answer, Caller, Consistency, Control, Error, ErrorKind, guest_cluster};
use berth_model::Actor;
use berth_model::access::Right;
use berth_model::guest_cluster::{EtcdBackup, GuestCluster, NodeRange};
use berth_model::placement::Rules;
use berth_model::session::UserData;
use berth_proto::convert::{guest_cluster_to_wire, parse_field, parse_optional, performance_from_wire};
use berth_proto::v1::guest_cluster_service_server::GuestClusterService;
use berth_proto::{ConvertError, v1};
use berth_state::Cluster;
use tonic::{Request, Response, Status};

use super::page;
use super::vm_wire::parse_page_token;
use super::{GuestInfrastructure, ServiceContext, auth, caller, error};
use crate::access_log::AccessLogEntry;
use crate::guest_cluster::{list_backups, verify_backup};

pub(super) struct Service(pub(super) ServiceContext);

/// Default and maximum number of clusters in one page. The status of each is computed from up to 250 VMs.
const MAX_PAGE_SIZE: u32 = 100;

/// How long the first kubeconfig of an account waits until the guest cluster knows its holder. Less than clients wait.
const BINDING_TIMEOUT: Duration = Duration::from_secs(20);
const BINDING_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Nobody revokes a kubeconfig that was forgotten, so none lives long unless somebody asks for it.
const DEFAULT_KUBECONFIG_LIFETIME: Duration = Duration::from_hours(30 * 24);
const KUBECONFIG_LIFETIMES: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(60)..=Duration::from_hours(366 * 24);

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
        kubeadm,
        etcd_backups,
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
        kubeadm: kubeadm.map(|v1::KubeadmSettings { api_names, flags, files }| {
            let files = files.into_iter().map(|v1::ControlPlaneFile { name, text }| (name, UserData(text))).collect();
            KubeadmRequest { api_names, flags, files }
        }),
        etcd_backups: etcd_backups.map(|v1::EtcdBackupSpec { pool, every_ms, retention }| EtcdBackupRequest {
            pool,
            every_ms,
            retention: retention.unwrap_or_default().into(),
        }),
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
        range,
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
        range: range.map(|v1::NodeRange { min, max }| NodeRange { min, max }),
        taints: taints.iter().map(|taint| parse_field(taint, &format!("{field}.taints"))).collect::<Result<_, _>>()?,
    })
}

type Warning = fn(&Cluster, &GuestCluster) -> Option<String>;

fn warnings(done: &Result<Answer, Error>, target: &Target, kinds: &[Warning]) -> Vec<String> {
    let Ok(Answer { view, .. }) = done else { return Vec::new() };
    kinds.iter().filter_map(|warning| warning(view, admit::find_guest_cluster(view, target).ok()?)).collect()
}

fn unreadable_backup(reason: &str) -> Status {
    let message = format!("the backups of etcd cannot be read: {reason}");
    let error = Error::new(ErrorKind::Precondition, "BE-2090", message);
    error::status(error.hint("nothing was changed; check the pool with 'berth pool show', or choose another backup"))
}

/// Makes the caller a holder, and waits until the guest cluster knows that, unless it cannot learn it now.
async fn add_holder(control: &Control, actor: &Actor, target: &Target) -> Result<Arc<Cluster>, Error> {
    let view = control.add_kubeconfig_holder(&Caller { actor: actor.clone(), request: None }, target).await?.view;
    let is_pending = || {
        admit::find_guest_cluster(&control.applied_state(), target).is_ok_and(|cluster| {
            !cluster.are_holders_bound()
                && cluster.observed.api_problem.is_empty()
                && !cluster.observed.identity.is_empty()
        })
    };
    let deadline = tokio::time::Instant::now() + BINDING_TIMEOUT;
    while is_pending() && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(BINDING_POLL_INTERVAL).await;
    }
    Ok(view)
}

impl Service {
    async fn backups(&self, view: &Cluster, cluster: &GuestCluster, pool: &str) -> Result<Vec<EtcdBackup>, Status> {
        let pool = Control::etcd_backup_pool(view, cluster, pool).map_err(error::status)?;
        let found = list_backups(&GuestInfrastructure::new(self.0.clone()), &pool, cluster.meta.uid).await;
        found.map_err(|reason| unreadable_backup(&reason))
    }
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
        let found = view.guest_clusters.iter().filter(|(key, _)| {
            after.as_ref().is_none_or(|after| *key > after)
                && project.as_ref().is_none_or(|project| key.0 == *project)
                && projects.contains(&key.0)
        });
        let size = page::size_within(request.page_size, MAX_PAGE_SIZE);
        let (clusters, next_page_token) = page::take(
            found,
            size,
            |(_, last)| page::token_of(&last.meta),
            |(_, cluster)| {
                let mut cluster = to_wire(view, reader.actor(), cluster);
                if let Some(status) = &mut cluster.status {
                    status.nodes.clear();
                }
                cluster
            },
        );
        Ok(Response::new(v1::ListGuestClustersResponse { clusters, next_page_token, revision: view.revision.0 }))
    }

    async fn create_guest_cluster(
        &self,
        request: Request<v1::PutGuestClusterRequest>,
    ) -> Result<Response<v1::GuestClusterAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateGuestCluster", request)?;
        let (target, requested) = put_request(request)?;
        let done = Box::pin(self.0.cluster_handle.create_guest_cluster(&caller, &target, &requested)).await;
        let warnings = warnings(&done, &target, &[guest_cluster_warning, etcd_backup_warning]);
        Ok(answer(done, &caller, &target, id)?.map(|answer| v1::GuestClusterAnswer { warnings, ..answer }))
    }

    async fn update_guest_cluster(
        &self,
        request: Request<v1::PutGuestClusterRequest>,
    ) -> Result<Response<v1::GuestClusterAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateGuestCluster", request)?;
        let (target, requested) = put_request(request)?;
        let done = Box::pin(self.0.cluster_handle.update_guest_cluster(&caller, &target, &requested)).await;
        let warnings = warnings(&done, &target, &[etcd_backup_warning]);
        Ok(answer(done, &caller, &target, id)?.map(|answer| v1::GuestClusterAnswer { warnings, ..answer }))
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

    async fn revoke_guest_credentials(
        &self,
        request: Request<v1::RevokeGuestCredentialsRequest>,
    ) -> Result<Response<v1::GuestClusterAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("RevokeGuestCredentials", request)?;
        let v1::RevokeGuestCredentialsRequest { write, project, name, holders, all_holders, addon_token } = request;
        if holders.is_empty() && !all_holders && !addon_token {
            return Err(error::missing("holders"));
        }
        let (target, holders) =
            (caller::target(write.as_ref(), &project, &name), (!all_holders).then_some(&holders[..]));
        let done =
            Box::pin(self.0.cluster_handle.revoke_guest_credentials(&caller, &target, holders, addon_token)).await;
        answer(done, &caller, &target, id)
    }

    async fn back_up_guest_cluster(
        &self,
        request: Request<v1::BackUpGuestClusterRequest>,
    ) -> Result<Response<v1::GuestClusterAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("BackUpGuestCluster", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = Box::pin(self.0.cluster_handle.back_up_guest_cluster(&caller, &target)).await;
        answer(done, &caller, &target, id)
    }

    async fn list_etcd_backups(
        &self,
        request: Request<v1::ListEtcdBackupsRequest>,
    ) -> Result<Response<v1::ListEtcdBackupsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = admit::parse_project(&request.project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::VmRead, &project).map_err(error::status)?;
        let cluster =
            admit::find_guest_cluster(view, &Target::named(&request.project, &request.name)).map_err(error::status)?;
        let backups = self.backups(view, cluster, &request.pool).await?.iter().map(Into::into).collect();
        Ok(Response::new(v1::ListEtcdBackupsResponse { backups, revision: view.revision.0 }))
    }

    async fn restore_guest_cluster(
        &self,
        request: Request<v1::RestoreGuestClusterRequest>,
    ) -> Result<Response<v1::GuestClusterAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("RestoreGuestCluster", request)?;
        let (control, target) =
            (&self.0.cluster_handle, caller::target(request.write.as_ref(), &request.project, &request.name));
        let reader = control.reader(caller.actor.clone(), Consistency::Linearizable).await.map_err(error::status)?;
        let project = admit::parse_project(&request.project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::VmDelete, &project).map_err(error::status)?;
        let cluster = admit::find_guest_cluster(view, &target).map_err(error::status)?;
        let backups = self.backups(view, cluster, &request.pool).await?;
        let backup =
            backups.iter().find(|backup| request.saved_at_ms.is_none_or(|at| at == backup.saved_at.as_millis()));
        let backup = backup.ok_or_else(|| {
            let error = Error::new(ErrorKind::NotFound, "BE-2002", "the pool has no such backup of the guest cluster");
            error::status(error.hint("'berth kube backups' shows the existing ones"))
        })?;
        // Invariant: A restore reads its backup first.
        let verified = verify_backup(&GuestInfrastructure::new(self.0.clone()), cluster.meta.uid, backup).await;
        verified.map_err(|reason| unreadable_backup(&reason))?;
        let done = Box::pin(control.restore_guest_cluster(&caller, &target, cluster.meta.uid, backup)).await;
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
        let target = Target::named(&project, &name);
        let mut access = control.guest_cluster_access(view, reader.actor(), &target).map_err(error::status)?;
        if view.info.is_some_and(|info| info.version >= 4)
            && !access.cluster.requests.holders.contains_key(&reader.actor().name)
        {
            let view = Box::pin(add_holder(control, reader.actor(), &target)).await.map_err(error::status)?;
            access = control.guest_cluster_access(&view, reader.actor(), &target).map_err(error::status)?;
            // Otherwise its certificate would be one that cannot be revoked.
            if !access.cluster.requests.holders.contains_key(&reader.actor().name) {
                return Err(error::internal("cannot make the kubeconfig", &"it was revoked at the same moment"));
            }
        }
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
