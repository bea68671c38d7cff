//! Starts the parts of the controller and stops them in order.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use berth_control::guest_cluster::{GuestClusters, GuestPort};
use berth_control::leader::{self, AnyDuty};
use berth_control::{Control, Publisher};
use berth_model::Millis;
use berth_pki::{AcceptLimits, AllowedRoles, Credentials, Role};
use berth_telemetry::Metrics;
use berth_telemetry::supervisor::{self, LoopMonitor};
use berth_telemetry::tasks::{self, Tasks};
use nix::sys::socket::{Backlog, listen};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::access_log::AccessLog;
use crate::authority;
use crate::browser_certificate;
use crate::clocks::Clocks;
use crate::config::{Config, OidcConfig};
use crate::connector::{TlsConnector, incoming};
use crate::consensus::RaftConsensus;
use crate::directory_hub::DirectoryHub;
use crate::divergence::{self, Halt};
use crate::environment::SystemEnvironment;
use crate::expiry::MemberCertificates;
use crate::grpc;
use crate::guest_cluster;
use crate::health;
use crate::hosts::GrpcHosts;
use crate::metrics::{self, ApiMetrics, RequestMetricsLayer};
use crate::oidc_login::IdentityProviders;
use crate::original;
use crate::packaged_images;
use crate::peers::PeerConnector;
use crate::sealing::{self, SealingKeyFile};
use crate::state_machine::ClusterStateMachine;
use crate::storage_hosts::StorageHosts;

/// Time that calls in flight have to finish at a shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of a log entry. Every request that the API accepts fits, even after its secrets are sealed.
const MAX_LOG_ENTRY_BYTES: usize = 3 << 20;

/// Maximum number of concurrent handshakes with other members. They run on the thread of the consensus, so many of them can
/// delay it by a few milliseconds at a time, which is far less than a heartbeat may take.
const MAX_PEER_HANDSHAKES: usize = 32;

/// Runs a controller until it is stopped.
///
/// The log and the calls of its members have the threads of `consensus` to themselves. When a leader fails, all its hosts
/// connect to the other controllers at once, and if votes had to wait for a thousand handshakes, no leader would be elected.
pub async fn run(config: Config, consensus: &Handle) -> anyhow::Result<()> {
    let credentials = load_credentials(&config)?;
    let shutdown = berth_telemetry::shutdown_signal().context("cannot listen for signals")?;
    let api = bind(&config.api_listen).await?;
    original::check_is_not_running(&config.own_member(), &credentials).await?;
    let metrics_at = match &config.metrics_listen {
        Some(address) => Some(bind(address).await?),
        None => None,
    };
    let metrics = Metrics::new("berth-controller");

    let (publisher, views) = Publisher::new();
    let key = SealingKeyFile::load(config.sealing_key.clone(), views.cluster.clone())
        .with_context(|| format!("cannot load the sealing key {}", config.sealing_key.display()))?;
    let (halt, journal) = (Halt::new(), berth_kube::Journal::default());
    let links = Arc::new(TlsConnector(credentials.clone()));
    let mut options = berth_raft::Options::new(config.id(), &config.data_dir, config.bootstrap_members(), links);
    options.max_payload_bytes = MAX_LOG_ENTRY_BYTES;
    let store_limit = options.max_store_bytes;
    let raft_stop = CancellationToken::new();
    let start_log = {
        let (address, acceptor) =
            (config.raft_listen.clone(), credentials.acceptor_config(AllowedRoles::only([Role::Controller])));
        let (halt, commands) = (halt.clone(), metrics.register(metrics::register_applied_commands));
        let (stop, journal) = (raft_stop.clone(), journal.clone());
        async move {
            let listener = bind(&address).await?;
            // The process survives a failure of its disk: it reports the error, and takes part again when there is space.
            let machine = move || {
                ClusterStateMachine::new(publisher.clone(), halt.clone())
                    .with_journal(journal.clone())
                    .with_command_counter(commands.clone())
            };
            let (log, service) = berth_raft::open_supervised(options, machine).await?;
            let limits = AcceptLimits { max_handshakes: MAX_PEER_HANDSHAKES, ..AcceptLimits::default() };
            let members = berth_pki::accept(listener, acceptor, limits);
            let serve = service.run(incoming(members), stop.clone().cancelled_owned());
            anyhow::Ok((log, tasks::spawn_until(&stop, "server for members", serve)))
        }
    };
    let (log, raft_served) = consensus.spawn(start_log).await??;

    let seal = Arc::new(key.clone());
    let consensus = RaftConsensus::new(log.clone(), halt.clone(), views.cluster.clone());
    let control = Control::new(Arc::new(consensus), Arc::new(SystemEnvironment), seal, views);
    let peers = PeerConnector::new(credentials.clone());
    let hosts = GrpcHosts {
        peers: peers.clone(),
        storage: StorageHosts::new(peers.clone()),
        directories: DirectoryHub::default(),
    };
    let mut tasks = Tasks::until(&shutdown);

    // Those that follow the state end when this member has halted for good; it then stays up to say why.
    tasks.spawn("revocations", authority::follow_revocations(control.clone(), credentials.clone()));
    tasks.spawn_endless("removed members", authority::revoke_removed_members(control.clone(), log.clone()));
    if let Some(dir) = config.authority.clone() {
        tasks.spawn("import of the authority", authority::import_authority(control.clone(), dir));
    }
    let first = config.bootstrap.as_ref().and_then(|bootstrap| bootstrap.members.first());
    if first.is_some_and(|member| member.id == config.id()) {
        tasks.spawn("packaged images", packaged_images::register(control.clone()));
    }
    let addresses = (config.api_address().to_owned(), config.shared_addresses());
    tasks.spawn("certificate", authority::maintain_own_certificate(control.clone(), credentials.clone(), addresses));

    tasks.spawn(
        "sealing key",
        sealing::follow_key_replacements(key.clone(), control.clone(), log.clone(), peers.clone()),
    );
    let clocks =
        Clocks { control: control.clone(), log: log.clone(), peers: peers.clone(), own_name: config.name.to_string() };
    tasks.spawn_endless("comparison of clocks", clocks.compare_periodically());
    tasks.spawn("comparison of digests", divergence::compare_periodically(control.clone(), log.clone(), peers, halt));

    metrics::register(&metrics, &log, &control, &credentials);
    let own = if config.web.enabled { config.web.load_certificate()? } else { None };
    let certificates = MemberCertificates::new(credentials.clone(), own.clone());
    metrics::register_identities(&metrics, &control, certificates.clone());
    if let Some(listener) = metrics_at {
        let readers = credentials.acceptor_config(AllowedRoles::only([Role::Scraper, Role::Operator])).with_http1();
        let readers = berth_pki::accept(listener, readers, AcceptLimits::default());
        tasks.spawn_endless(
            "metrics",
            metrics::serve(metrics.clone().into(), readers, certificates.clone(), shutdown.clone()),
        );
    }

    let accesses = AccessLog::start(
        &config.data_dir.join(berth_raft::EXTRA_DIR).join("accesses"),
        control.clone(),
        config.name.to_string(),
    )
    .context("cannot start the thread that writes the access log")?;
    let logins =
        IdentityProviders::new(control.clone(), config.login.as_ref().map(OidcConfig::to_settings).transpose()?);
    let log_monitor = LoopMonitor::default();
    let mut acceptor = credentials.acceptor_config_with_anonymous().with_http1();
    if config.web.enabled {
        metrics::register_web(&metrics, &control, own.clone());
        if let Some(own) = own.clone() {
            let addresses = config.addresses_for_browsers();
            tasks.spawn_endless("certificate for browsers", browser_certificate::follow(own, addresses));
        }
        acceptor = acceptor.with_browsers(own);
    }
    let clients = berth_pki::accept_any(api, acceptor, AcceptLimits::default());
    let shared = grpc::ServiceContext {
        hosts,
        cluster_handle: control,
        raft_handle: log.clone(),
        peers: PeerConnector::new(credentials.clone()),
        sealing_key: key,
        access_log: accesses,
        identity_providers: logins,
        passwords: Arc::default(),
        problems: Arc::default(),
        web: config.web.clone(),
        credentials,
        certificates,
        ca_file: config.tls.ca.clone(),
        updates_dir: config.data_dir.join(berth_raft::EXTRA_DIR).join("updates"),
        own_member: config.own_member(),
        shared_addresses: config.shared_addresses(),
        store_limit,
        health: health::watch_log_health(log.clone(), shutdown.clone(), log_monitor.clone()),
        request_counter: RequestMetricsLayer(metrics.register(ApiMetrics::new)),
        shutdown: shutdown.clone(),
    };
    let problems = grpc::Problems(shared.clone());
    metrics::register_problems(&metrics, move || problems.for_metrics());
    let infrastructure = grpc::GuestInfrastructure::new(shared.clone());
    tasks.spawn_endless("names of controllers", infrastructure.clone().resolve_controllers());
    let duties = leader_duties(&config, &shared, journal.clone(), Arc::new(guest_cluster::Port(infrastructure)));
    tasks.spawn_endless("leader", leader::run(shared.cluster_handle.clone(), Arc::new(shared.hosts.clone()), duties));
    tracing::info!(name = %config.name, api = config.api_listen, raft = config.raft_listen, "controller is up");
    supervisor::notify_ready(vec![("log", log_monitor)]);
    let serving = grpc::serve(shared, journal, clients);
    tokio::pin!(serving);
    let outcome = tokio::select! {
        ended = &mut serving => ended.context("the API stopped"),
        () = shutdown.cancelled() => {
            tracing::info!("shutting down");
            supervisor::notify_stopping();
            // Another member takes over before this one stops, so that writes pause only briefly. If no other member responds,
            // there is nothing to wait for.
            if log.leadership().borrow().is_leader
                && has_live_peer(&log.status())
                && let Err(reason) = log.transfer_leadership(None, DRAIN_TIMEOUT).await
            {
                tracing::info!("leadership was not transferred: {reason}");
            }
            match tokio::time::timeout(DRAIN_TIMEOUT, &mut serving).await {
                Ok(ended) => ended.context("the API stopped"),
                Err(_) => {
                    tracing::info!("aborting calls that did not finish in time");
                    Ok(())
                }
            }
        }
    };
    drop(tasks);
    raft_stop.cancel();
    log.shutdown().await;
    if let Ok(Err(error)) = raft_served.await {
        tracing::warn!("{error}");
    }
    outcome
}

/// Returns the function that creates the duties of a term.
fn leader_duties(
    config: &Config,
    context: &grpc::ServiceContext,
    journal: berth_kube::Journal,
    guests: Arc<dyn GuestPort>,
) -> impl FnMut(Millis) -> Vec<AnyDuty> + use<> {
    let (cluster, management) = (config.cluster(), config.management.clone());
    let (control, directories) = (context.cluster_handle.clone(), context.hosts.directories.clone());
    let updates = Arc::new(grpc::GrpcUpdatePort::new(context.clone()));
    let problems = Arc::new(grpc::Problems(context.clone()));
    move |now| {
        let mut duties = leader::duties(cluster, management.clone(), directories.clone(), now);
        duties.push(AnyDuty::new(berth_kube::Reconciliation::new(control.clone(), journal.clone())));
        duties.push(AnyDuty::new(GuestClusters::new(Arc::clone(&guests))));
        duties.extend(leader::update_duties(updates.clone()));
        duties.push(AnyDuty::new(leader::Notifier::new(problems.clone())));
        duties
    }
}

/// Whether another member responded recently: within several heartbeats, and before it counts as lost.
fn has_live_peer(status: &berth_raft::Status) -> bool {
    const RECENT_RESPONSE_MS: u64 = 2000;
    let others = status.members.iter().filter(|member| member.member.id != status.id);
    others.into_iter().any(|member| member.silent_ms.is_some_and(|silent| silent < RECENT_RESPONSE_MS))
}

fn load_credentials(config: &Config) -> anyhow::Result<Credentials> {
    let credentials = Credentials::load_files(&config.tls.ca, &config.tls.cert, &config.tls.key)
        .context("cannot load this controller's certificate; if it has expired, run 'berth-controller renew'")?;
    let identity = credentials.identity();
    anyhow::ensure!(
        identity.role() == Role::Controller && identity.name() == config.name.as_str(),
        "the certificate belongs to {} {:?}, but this is controller {:?}; use the certificate that was issued for it",
        identity.role().as_str(),
        identity.name(),
        config.name
    );
    anyhow::ensure!(
        identity.cluster() == config.cluster().to_string(),
        "the certificate belongs to cluster {:?}, but the configuration is for cluster {:?}",
        identity.cluster(),
        config.cluster()
    );
    Ok(credentials)
}

async fn bind(address: &str) -> anyhow::Result<TcpListener> {
    let listener = TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
    // With the default of 128, the kernel would drop most hosts that connect after an election.
    listen(&listener, Backlog::MAXCONN).with_context(|| format!("cannot lengthen the queue of {address}"))?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use berth_raft::{Member, MemberStatus, Status};

    use super::has_live_peer;

    fn leader_status(silences: &[Option<u64>]) -> Status {
        let member = |id, silent_ms| MemberStatus {
            member: Member { id, ..Member::default() },
            is_leader: id == 1,
            silent_ms,
            ..MemberStatus::default()
        };
        let others = silences.iter().zip(2..).map(|(silent, id)| member(id, *silent));
        Status {
            id: 1,
            term: 1,
            members: std::iter::once(member(1, Some(0))).chain(others).collect(),
            ..Status::default()
        }
    }

    #[test]
    fn leadership_transfer_needs_responsive_member() {
        assert!(has_live_peer(&leader_status(&[None, Some(100)])));
        for alone in [&[][..], &[None, None], &[Some(60_000), None]] {
            assert!(!has_live_peer(&leader_status(alone)), "{alone:?}");
        }
    }
}
