//! The gRPC API: converts requests, passes them to [`berth_control::Control`], and converts the results. Nothing is decided
//! here.
//!
//! Every connection uses TLS. The caller is identified by its certificate or by a token in the call, and its role is checked on
//! every call. Anonymous clients can use only the services that issue certificates and sessions, and the health check.
//!
//! The Kubernetes API and the web console share the port, the authentication and the limits; see the modules `kube` and `web`.

mod access;
mod account;
mod agent;
mod appliance;
mod auth;
mod autoscaler;
mod backup;
mod browse;
mod caller;
mod ceph;
mod certificate;
mod cluster;
mod credential;
mod directory;
mod drain;
mod dry_run;
mod error;
mod export;
mod failover;
mod guest_cluster;
mod guest_infrastructure;
mod history;
mod host;
mod host_stream;
mod image;
mod instancetype;
mod job;
mod kube;
mod limits;
mod manifest;
mod migration;
mod network;
mod network_object;
mod page;
mod peer;
mod placement;
mod pool;
mod preference;
mod problem;
mod project;
mod secret;
mod session;
mod settings;
mod snapshot;
mod system;
mod update;
mod update_port;
mod usage;
mod vm;
mod vm_wire;
mod volume;
mod watch;
mod web;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use berth_control::Control;
use berth_pki::{AcceptedAny, Credentials, Role};
use berth_proto::autoscaler::cloud_provider_server::CloudProviderServer;
use berth_proto::v1::access_service_server::AccessServiceServer;
use berth_proto::v1::account_service_server::AccountServiceServer;
use berth_proto::v1::appliance_service_server::ApplianceServiceServer;
use berth_proto::v1::backup_service_server::BackupServiceServer;
use berth_proto::v1::browse_service_server::BrowseServiceServer;
use berth_proto::v1::ceph_service_server::CephServiceServer;
use berth_proto::v1::certificate_service_server::CertificateServiceServer;
use berth_proto::v1::cluster_service_server::ClusterServiceServer;
use berth_proto::v1::credential_service_server::CredentialServiceServer;
use berth_proto::v1::drain_service_server::DrainServiceServer;
use berth_proto::v1::dry_run_service_server::DryRunServiceServer;
use berth_proto::v1::failover_service_server::FailoverServiceServer;
use berth_proto::v1::guest_cluster_service_server::GuestClusterServiceServer;
use berth_proto::v1::history_service_server::HistoryServiceServer;
use berth_proto::v1::host_service_server::HostServiceServer;
use berth_proto::v1::image_service_server::ImageServiceServer;
use berth_proto::v1::instance_type_service_server::InstanceTypeServiceServer;
use berth_proto::v1::job_service_server::JobServiceServer;
use berth_proto::v1::login_service_server::LoginServiceServer;
use berth_proto::v1::manifest_service_server::ManifestServiceServer;
use berth_proto::v1::migration_service_server::MigrationServiceServer;
use berth_proto::v1::network_object_service_server::NetworkObjectServiceServer;
use berth_proto::v1::network_service_server::NetworkServiceServer;
use berth_proto::v1::peer_service_server::PeerServiceServer;
use berth_proto::v1::placement_service_server::PlacementServiceServer;
use berth_proto::v1::pool_service_server::PoolServiceServer;
use berth_proto::v1::preference_service_server::PreferenceServiceServer;
use berth_proto::v1::problem_service_server::ProblemServiceServer;
use berth_proto::v1::project_service_server::ProjectServiceServer;
use berth_proto::v1::secret_service_server::SecretServiceServer;
use berth_proto::v1::session_service_server::SessionServiceServer;
use berth_proto::v1::settings_service_server::SettingsServiceServer;
use berth_proto::v1::snapshot_service_server::SnapshotServiceServer;
use berth_proto::v1::system_service_server::SystemServiceServer;
use berth_proto::v1::update_service_server::UpdateServiceServer;
use berth_proto::v1::usage_service_server::UsageServiceServer;
use berth_proto::v1::vm_service_server::VmServiceServer;
use berth_proto::v1::volume_service_server::VolumeServiceServer;
use berth_raft::{Handle, Member};
use berth_telemetry::tasks;
use futures::Stream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tower::ServiceBuilder;
use tower::util::BoxCloneSyncService;

pub(crate) use self::guest_infrastructure::GuestInfrastructure;
pub(crate) use self::problem::Problems;
pub(crate) use self::update_port::GrpcUpdatePort;
use crate::access_log::AccessLog;
use crate::config::WebConfig;
use crate::expiry::MemberCertificates;
use crate::health::HealthReceiver;
use crate::hosts::GrpcHosts;
use crate::metrics::RequestMetricsLayer;
use crate::oidc_login::IdentityProviders;
use crate::peers::PeerConnector;
use crate::sealing::SealingKeyFile;
use auth::{AuthenticatedCaller, RoleInterceptor, TokenConnections};

/// Converts operators' requests to what the services pass on to [`Control`].
pub mod requests {
    pub use super::caller::{WriteRequest, parse_write_request_as, target};
    pub use super::host::{orphan, target as host, update_request as update_host};
    pub use super::network::{create_request as create_network, update_request as update_network};
    pub use super::preference::create_request as create_preference;
    pub use super::vm_wire::{
        create_request as create_vm, disk_request as disk, parse_page_token, protection_request,
        spec_request as vm_spec,
    };
    pub use super::volume::create_request as create_volume;
}

/// What all services have access to.
#[derive(Clone)]
pub(crate) struct ServiceContext {
    pub(crate) cluster_handle: Control,
    pub(crate) raft_handle: Handle,
    pub(crate) peers: PeerConnector,
    pub(crate) hosts: GrpcHosts,
    /// This member as configured. Its current addresses are in the membership.
    pub(crate) own_member: Member,
    /// Addresses that lead to any controller, as `host:port`.
    pub(crate) shared_addresses: Vec<String>,
    pub(crate) request_counter: RequestMetricsLayer,
    /// Key that decrypts the cluster's secrets. Controllers that join receive it.
    pub(crate) sealing_key: SealingKeyFile,
    pub(crate) credentials: Credentials,
    pub(crate) ca_file: PathBuf,
    pub(crate) certificates: MemberCertificates,
    pub(crate) access_log: AccessLog,
    pub(crate) identity_providers: IdentityProviders,
    pub(crate) passwords: Arc<session::Passwords>,
    pub(crate) problems: Arc<problem::Cache>,
    pub(crate) web: WebConfig,
    /// Where updates of this machine's system are stored.
    pub(crate) updates_dir: PathBuf,
    /// Maximum size of the log's store in bytes.
    pub(crate) store_limit: u64,
    /// Why this member does not take part in the cluster; `None` while it does.
    pub(crate) health: HealthReceiver,
    pub(crate) shutdown: CancellationToken,
}

impl ServiceContext {
    /// The last part of a token.
    fn authority_pin(&self) -> anyhow::Result<[u8; 32]> {
        Ok(berth_pki::pin_of(&berth_pki::read_certificates(&self.ca_file)?)?)
    }
}

/// Maximum size of an operator's request: user data of 1 MiB, labels and annotations, and some reserve.
const MAX_OPERATOR_REQUEST_BYTES: usize = 2 << 20;
/// Maximum size of a request of an anonymous client: a token and a key. ID tokens have some kilobytes.
const MAX_JOIN_REQUEST_BYTES: usize = 16 << 10;

/// Role for the services for operators. What a caller may do there depends on its account.
const OPERATOR_ROLES: &[Role] = &[Role::Operator];

/// Roles that may request the status of the controllers: a follower passes the request on to the leader.
const STATUS_ROLES: &[Role] = &[Role::Operator, Role::Controller];

/// Serves both APIs until the program stops.
pub(crate) async fn serve(
    context: ServiceContext,
    journal: berth_kube::Journal,
    incoming: impl Stream<Item = io::Result<AcceptedAny>> + Send + 'static,
) -> Result<(), tonic::transport::Error> {
    let shutdown = context.shutdown.clone();
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<VmServiceServer<vm::Service>>().await;
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(berth_proto::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .expect("the descriptors were compiled together with this program");
    tasks::spawn("health service", report_health(health, context.health.clone(), shutdown.clone()));

    let by_token = TokenConnections::default();
    tasks::spawn(
        "revoked connections",
        by_token.clone().close_revoked_connections(context.cluster_handle.clone(), shutdown.clone()),
    );
    let guard = |roles| RoleInterceptor {
        cluster_handle: context.cluster_handle.clone(),
        token_connections: by_token.clone(),
        roles,
    };
    macro_rules! guarded {
        ($server:ident, $service:expr, $roles:expr, $limit:expr) => {
            InterceptedService::new($server::new($service).max_decoding_message_size($limit), guard($roles))
        };
    }
    let (limit, rate_limits) =
        (MAX_OPERATOR_REQUEST_BYTES, limits::RateLimitLayer::with_access_log(context.access_log.clone()));
    let browse = browse::Service::new(context.clone());
    let _index = AbortOnDropHandle::new(tasks::spawn("search index", browse.clone().follow_state()));
    let guests = Arc::new(access::Service(context.clone()));
    let kube_api = berth_kube::Api::new(context.cluster_handle.clone(), journal, guests, shutdown.clone());
    let manifests = manifest::Service::new(context.clone(), kube_api.clone());
    let routes = Routes::default()
        .add_service(guarded!(BrowseServiceServer, browse, OPERATOR_ROLES, limit))
        .add_service(guarded!(VmServiceServer, vm::Service::new(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(VolumeServiceServer, volume::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(PoolServiceServer, pool::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(SnapshotServiceServer, snapshot::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(JobServiceServer, job::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(MigrationServiceServer, migration::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(HostServiceServer, host::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(ImageServiceServer, image::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(InstanceTypeServiceServer, instancetype::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(NetworkServiceServer, network::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(
            NetworkObjectServiceServer,
            network_object::Service(context.clone()),
            OPERATOR_ROLES,
            limit
        ))
        .add_service(guarded!(PlacementServiceServer, placement::Service::new(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(
            DryRunServiceServer,
            dry_run::Service::new(context.clone()),
            OPERATOR_ROLES,
            berth_proto::MAX_DRY_RUN_BYTES
        ))
        .add_service(guarded!(PreferenceServiceServer, preference::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(CephServiceServer, ceph::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(DrainServiceServer, drain::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(FailoverServiceServer, failover::Service::new(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(
            GuestClusterServiceServer,
            guest_cluster::Service(context.clone()),
            OPERATOR_ROLES,
            limit
        ))
        .add_service(guarded!(ProblemServiceServer, Problems(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(SettingsServiceServer, settings::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(ManifestServiceServer, manifests, OPERATOR_ROLES, limit))
        .add_service(guarded!(SecretServiceServer, secret::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(ProjectServiceServer, project::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(AccountServiceServer, account::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(SessionServiceServer, session::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(
            LoginServiceServer::new(session::Service(context.clone()))
                .max_decoding_message_size(MAX_JOIN_REQUEST_BYTES),
        )
        .add_service(guarded!(CredentialServiceServer, credential::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(
            CertificateServiceServer::new(certificate::Service(context.clone()))
                .max_decoding_message_size(MAX_JOIN_REQUEST_BYTES),
        )
        .add_service(guarded!(ClusterServiceServer, cluster::Service(context.clone()), STATUS_ROLES, limit))
        .add_service(guarded!(HistoryServiceServer, history::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(UsageServiceServer, usage::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(ApplianceServiceServer, appliance::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(SystemServiceServer, system::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(UpdateServiceServer, update::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(BackupServiceServer, backup::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(AccessServiceServer, access::Service(context.clone()), OPERATOR_ROLES, limit))
        .add_service(guarded!(PeerServiceServer, peer::Service(context.clone()), &[Role::Controller], limit))
        .add_service(InterceptedService::new(
            host_stream::Server::new(agent::Service(context.clone())),
            guard(&[Role::Host]),
        ))
        .add_service(InterceptedService::new(
            host_stream::Server::new(directory::Service(context.clone())),
            guard(&[Role::Host]),
        ))
        .add_service(guarded!(
            CloudProviderServer,
            autoscaler::Service(context.cluster_handle.clone()),
            &[Role::Autoscaler],
            limit
        ))
        .add_service(health_service)
        .add_service(InterceptedService::new(reflection, guard(&Role::ALL)))
        .prepare();
    let grpc = BoxCloneSyncService::new(
        ServiceBuilder::new()
            .layer(context.request_counter.clone())
            .layer(rate_limits.clone())
            .map_response(error::add_size_limit_code)
            .service(routes),
    );
    let web = web::Web::new(context.clone(), grpc.clone(), by_token.clone(), rate_limits.clone());
    let kube = kube::Server::new(context.clone(), kube_api.clone(), by_token.clone(), rate_limits, web);
    let _page_expiry = AbortOnDropHandle::new(tasks::spawn("expiry of pages", kube_api.clone().drop_expired_pages()));
    let _probes = AbortOnDropHandle::new(tasks::spawn("probes", kube_api.run_probes()));
    Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .http2_keepalive_timeout(Some(Duration::from_secs(10)))
        .max_concurrent_streams(Some(256))
        .http2_max_header_list_size(2 * limits::MAX_HEADER_BYTES)
        .layer(kube.clone())
        .serve_with_incoming_shutdown(grpc, kube.take_http1(incoming), shutdown.cancelled_owned())
        .await
}

/// Reports the health of the log: a member whose store has failed does not serve.
async fn report_health(
    health: tonic_health::server::HealthReporter,
    mut log_health: HealthReceiver,
    shutdown: CancellationToken,
) {
    loop {
        let status = match &*log_health.borrow_and_update() {
            None => tonic_health::ServingStatus::Serving,
            Some(_) => tonic_health::ServingStatus::NotServing,
        };
        for service in ["", berth_proto::v1::vm_service_server::SERVICE_NAME] {
            health.set_service_status(service, status).await;
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            changed = log_health.changed() => if changed.is_err() { return },
        }
    }
}
