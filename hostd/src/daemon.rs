//! Parts of the daemon that do not depend on the machine: identity, ledger, session and server, with an ordered start and
//! stop.
//!
//! [`crate::service`] runs it on this machine with libvirt, `fleet` on simulated machines.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use berth_host::agent::{Agent, Identity};
use berth_host::backend::Backend;
use berth_host::session;
use berth_model::ClusterId;
use berth_pki::{Accepted, Credentials, Role};
use berth_telemetry::DrainResult;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::access;
use crate::clock::now;
use crate::config::Config;
use crate::directories::DirectorySync;
use crate::driver::{Driver, DriverDependencies, Handle};
use crate::guests::GuestAccess;
use crate::keeper_link::read_machine_uuid;
use crate::known_controllers::ControllersFile;
use crate::ledger_store::LedgerStore;
use crate::ledger_writers::LedgerWriters;
use crate::metrics::{self, DaemonMetrics, VmStatsSource};
use crate::random::{new_host_uid, random};
use crate::start_error::StartError;
use crate::storage::{HostStorage, tasks};
use crate::usage::UsageMonitor;

/// How long running steps may take to finish when the daemon stops. Operations in libvirt continue without the daemon.
const STEP_DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long open consoles may take to receive the message that the daemon is stopping.
const CONSOLE_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the last usage figures may take to be stored.
const USAGE_STORE_TIMEOUT: Duration = Duration::from_secs(3);

/// Connections of migrations that wait for their task, which takes them at once.
const MIGRATION_QUEUE_LENGTH: usize = 256;

/// A started daemon of one host.
pub(crate) struct Daemon<B> {
    pub(crate) backend: Arc<B>,
    /// Sends inputs to the agent.
    pub(crate) handle: Handle,
    pub(crate) metrics: DaemonMetrics,
    pub(crate) credentials: Credentials,
    /// Address of the host port.
    pub(crate) bound: SocketAddr,
    /// The connections of migrations that the host port has accepted.
    pub(crate) migration_links: Option<mpsc::Receiver<Accepted>>,
    driver_task: JoinHandle<()>,
    server_task: JoinHandle<Result<(), tonic::transport::Error>>,
    usage_task: Option<JoinHandle<()>>,
    stop: CancellationToken,
}

impl<B: Backend + GuestAccess + VmStatsSource> Daemon<B> {
    /// Starts the daemon; every reason not to start is an error here. `open` creates the backend for a host of the given
    /// cluster, and its storage unless it is simulated.
    /// Does not report an inventory yet. Must be called within a tokio runtime.
    pub(crate) async fn start(
        config: &Config,
        writers: LedgerWriters,
        directories: DirectorySync,
        stop: CancellationToken,
        open: impl FnOnce(ClusterId) -> Result<(B, Option<Arc<HostStorage>>), StartError> + Send,
    ) -> Result<Self, StartError> {
        let credentials = Credentials::load_even_if_expired(&config.tls.ca, &config.tls.cert, &config.tls.key)?;
        let found = credentials.identity();
        if found.role() != Role::Host || found.name() != config.name.as_str() {
            return Err(StartError::IdentityMismatch { found: found.clone(), name: config.name.to_string() });
        }
        let (backend, storage) = open(found.cluster().parse()?)?;
        let backend = Arc::new(backend);
        let (store, mut ledger) = LedgerStore::open(&config.data_dir, new_host_uid)?;
        ledger.recall_arrivals(|vm| storage.as_ref()?.last_arrival(vm));
        let refused = |source| StartError::Listen { address: config.listen, source };
        let listener = TcpListener::bind(config.listen).await.map_err(refused)?;
        let bound = listener.local_addr().map_err(refused)?;
        let (migrations, migration_links) = mpsc::channel(MIGRATION_QUEUE_LENGTH);

        let machine_uuid = config.machine_uuid.or_else(|| read_machine_uuid(&config.sysfs_root));
        let me = Identity {
            name: config.name.clone(),
            address: config.advertised_address(bound),
            boot_id: berth_hostsys::boot_id(Path::new("/"))?,
            start_id: random(),
            version: berth_telemetry::BUILD_INFO.version.to_owned(),
            machine_uuid: machine_uuid.map(|uuid| uuid.to_string()),
        };
        let vms = ledger.entries().len();
        tracing::info!(host = %config.name, host.id = %ledger.host(), vms, "starting the host daemon");
        let entropy = random();
        let file = ControllersFile::in_dir(&config.data_dir);
        let learned = file.load();
        credentials.add_revocations(&learned.revocations());
        let session_options = session::Options {
            learned_controllers: learned.controllers,
            ..session::Options::new(config.controllers.clone())
        };
        let agent = Agent::new(me, ledger, session_options, now(), entropy);
        let metrics = DaemonMetrics::default();
        let (driver, handle) = Driver::new(DriverDependencies {
            agent,
            store,
            writers,
            controllers_file: file,
            backend: Arc::clone(&backend),
            credentials: credentials.clone(),
            rng_seed: entropy,
            metrics: metrics.clone(),
            directories,
        });
        let (placements, all_placements) = (handle.clone(), handle.clone());
        let (usage, usage_task) = (config.usage_days > 0)
            .then(|| UsageMonitor::start(config, Arc::clone(&backend) as Arc<dyn VmStatsSource>, handle.clone(), &stop))
            .unzip();
        let options = access::Options {
            host: config.name.to_string(),
            credentials: credentials.clone(),
            placement_of: Arc::new(move |vm| placements.placement(vm)),
            metrics_page: metrics::create_metrics_page(
                &metrics,
                config,
                credentials.clone(),
                Arc::clone(&backend) as Arc<dyn VmStatsSource>,
                move || all_placements.placements(),
            ),
            guests: Arc::clone(&backend) as Arc<dyn GuestAccess>,
            usage,
            storage: storage.map(|storage| tasks::Dependencies {
                storage,
                config: config.clone(),
                jobs: handle.storage_jobs(),
            }),
            updates_dir: config.data_dir.join("updates"),
            agent: Some(handle.clone()),
            migrations,
        };
        let serving = berth_telemetry::tasks::spawn("server", access::serve(listener, options, stop.clone()));
        let driving = berth_telemetry::tasks::spawn_until(&stop, "agent", driver.run(stop.clone()));
        Ok(Self {
            backend,
            handle,
            metrics,
            credentials,
            bound,
            migration_links: Some(migration_links),
            driver_task: driving,
            server_task: serving,
            usage_task,
            stop,
        })
    }

    /// Waits for the stop signal, or until the server fails. In both cases, all other parts are then stopped.
    pub(crate) async fn wait_until_stopped(&mut self) -> Result<(), StartError> {
        let served = tokio::select! {
            () = self.stop.cancelled() => Ok(()),
            served = &mut self.server_task => served.unwrap_or(Ok(())),
        };
        self.stop.cancel();
        Ok(served?)
    }

    /// Stops all parts in order. Call it after [`Self::until_stopped`].
    pub(crate) async fn shut_down(self) {
        // The driver stops by itself, but a step that hangs must not keep the daemon running.
        let ended = async { drop(self.driver_task.await) };
        if berth_telemetry::drain("running steps", STEP_DRAIN_TIMEOUT, ended).await == DrainResult::Abandoned {
            tracing::warn!("a step did not finish; the daemon checks its result at the next start");
        }
        if !self.server_task.is_finished() {
            berth_telemetry::drain("open consoles", CONSOLE_CLOSE_TIMEOUT, async { drop(self.server_task.await) })
                .await;
        }
        if let Some(usage_task) = self.usage_task {
            berth_telemetry::drain("usage figures", USAGE_STORE_TIMEOUT, async { drop(usage_task.await) }).await;
        }
        tracing::info!("host daemon stopped; its VMs keep running");
    }
}
