//! Runs the daemon on this machine: starts all parts, reports what the host has, and stops in order.
//!
//! Nothing here stops a VM: neither a regular stop nor a failure or a kill. The next start adopts the running VMs. Only if
//! the whole machine is shutting down are its VMs shut down first.

use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use berth_host::agent::Input;
use berth_libvirt::{Capabilities, EventSubscription, LibvirtBackend};
use berth_model::Millis;
use berth_model::condition::{Condition, ConditionStatus};
use berth_model::host::StoragePool;
use berth_model::vm::Accelerator;
use berth_pki::Credentials;
use berth_telemetry::supervisor;
use berth_telemetry::tasks::Tasks;
use ipnet::{IpNet, Ipv4Net};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::backend::HostBackend;
use crate::ceph::booking::Booking;
use crate::clock::now;
use crate::config::Config;
use crate::confinement::{Confinement, qemu_confined_condition};
use crate::console::{self, Consoles};
use crate::daemon::Daemon;
use crate::directories::{self, DirectorySync};
use crate::driver::Handle;
use crate::known_controllers::ControllersFile;
use crate::ledger_writers::LedgerWriters;
use crate::metrics::DaemonMetrics;
use crate::migration::{self, Migrations};
use crate::paths::Paths;
use crate::start_error::{StartError, create_dir, directory_error};
use crate::{facts, guarantees, images, keeper_link, needed_addresses, neighbours, renewal, storage, watchdog};

/// How often a failed query to libvirt or to the hardware is repeated.
const QUERY_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// From this range, clusters take the subnets of networks without configured ones. Guests of other networks cannot reach
/// it.
const GUEST_SUBNET_RANGE: Ipv4Net = Ipv4Net::new_assert(std::net::Ipv4Addr::new(10, 128, 0, 0), 9);
/// How long the first inventory waits for the version of libvirt, which is only informational.
const VERSION_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the free disk space is checked.
const POOL_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long a stopping daemon waits for a pool to take the last changes of UEFI variables and TPM state.
const FIRMWARE_SAVE_TIMEOUT: Duration = Duration::from_secs(3);
/// How much more time systemd is asked for at once while VMs shut down.
const STOP_TIMEOUT_EXTENSION: Duration = Duration::from_secs(30);

/// Runs the daemon until `shutdown`.
pub async fn run(config: Config, shutdown: CancellationToken) -> Result<(), StartError> {
    let uri = &config.libvirt_uri;
    let stop = CancellationToken::new();
    let mut network_service = None;
    let networks_dir = config.run_dir.join("networks");
    let directories_file = networks_dir.join("directories");
    let sync = DirectorySync::load(&directories_file);
    let mut daemon = Daemon::start(&config, LedgerWriters::new(1), sync.clone(), stop.clone(), |cluster| {
        let dirs = create_dirs(&config)?;
        let blocked = config.management.iter().copied().chain([IpNet::V4(GUEST_SUBNET_RANGE)]).collect();
        create_dir(&networks_dir, 0o700)?;
        let learned = ControllersFile::in_dir(&config.data_dir).load().controllers;
        let options = berth_hostnet::Options {
            controllers: [&config.controllers[..], &learned].concat(),
            blocked,
            expects_directories: true,
            wireguard_key_file: networks_dir.join("wireguard.key"),
            nic_options_file: Some(networks_dir.join("nic-options")),
            interfaces: config.interfaces.clone(),
            max_nic_rate: config.max_nic_rate,
            max_nic_connections: config.max_nic_connections.map(Into::into),
            ..berth_hostnet::Options::new(cluster, config.name.clone())
        };
        let (net, service) = berth_hostnet::open(options, sync.directories())?;
        network_service = Some(service);
        let consoles = console::Options {
            sockets_dir: config.run_dir.join("console"),
            logs_dir: config.console_log_dir.clone(),
            log_size: config.console_log_size.0,
        };
        let consoles = Consoles::open(consoles).map_err(directory_error(&config.console_log_dir))?;
        let libvirt = LibvirtBackend::new(berth_libvirt::Options { uri: uri.clone(), cluster });
        let confinement = Confinement { root: "/".into(), user_per_vm: config.user_per_vm };
        let backend = HostBackend::open(&dirs, libvirt, consoles, net, confinement)?
            .with_secure_boot_certificates(config.secure_boot_certificates.clone());
        let storage = Arc::clone(backend.storage());
        Ok((backend, Some(storage)))
    })
    .await?;
    let (backend, handle) = (Arc::clone(&daemon.backend), daemon.handle.clone());
    let migrations = Migrations::new(Arc::clone(&backend), handle.clone(), daemon.credentials.clone());
    backend.set_migrations(&migrations);
    let mut tasks = Tasks::until(&stop);
    let migration_address = config.migration_address.map(|address| SocketAddr::new(address, daemon.bound.port()));
    if let Some(address) = migration_address.filter(|address| !migration::is_served_by(*address, daemon.bound)) {
        tasks.spawn_endless("network for migrations", Arc::clone(&migrations).listen(address)?);
    }
    if let Some(links) = daemon.migration_links.take() {
        tasks.spawn("migrations", Arc::clone(&migrations).serve(links));
    }
    let drain_limit = Millis::seconds(config.shutdown_drain_seconds.into());
    tasks.spawn("shutdown", stop_after_vms(shutdown, handle.clone(), drain_limit, stop.clone()));
    tasks.spawn("keeper", keeper_link::run(berth_keeper::protocol::socket_path(&config.keeper_dir()), handle.clone()));
    let firmware = storage::firmware::follower::run(Arc::clone(backend.storage()), handle.firmware_vms(), stop.clone());
    let firmware = berth_telemetry::tasks::spawn_until(&stop, "firmware state", firmware);
    let domain_events = Arc::new(Notify::new());
    let watch = watch_libvirt(uri, &backend, &handle, Arc::clone(&domain_events));
    guarantees::spawn(&mut tasks, &config, &backend, &handle, daemon.metrics.clone(), domain_events);
    let (watchdog, watchdog_condition) =
        config.watchdog.as_ref().map(|config| watchdog::arm(config, handle.loop_monitor(), now().wall)).unzip();
    let facts = report_facts(
        config.clone(),
        migration_address,
        watchdog_condition,
        Arc::clone(&backend),
        handle.clone(),
        daemon.metrics.clone(),
    );
    tasks.spawn_endless("facts", facts);
    if let Some(service) = network_service {
        let program = directories::program::run(sync, backend.networks().clone(), service.findings(), directories_file);
        tasks.spawn_endless("networks", program);
        tasks.spawn_endless("services for guests", service.run(stop));
    }
    tasks.spawn_endless("system disks", crate::system_disks::watch_mirror(handle.clone()));
    tasks.spawn_endless("neighbours", neighbours::watch_neighbours(Arc::clone(&backend), handle.clone()));
    tasks.spawn("clients of Ceph", storage::ceph::note_remaining_clients(Arc::clone(backend.storage())));
    tasks.spawn("disk faults", storage::disk_faults::watch(Arc::clone(backend.storage()), handle.clone()));
    tasks.spawn_endless(
        "returning pools",
        storage::report_returning_pools(Arc::clone(backend.storage()), handle.clone()),
    );
    tasks.spawn_endless("lost pools", storage::report_lost_pools(Arc::clone(backend.storage()), handle.clone()));
    let needed = needed_addresses::watch(backend.networks().clone(), handle.clone(), config.controllers.clone());
    tasks.spawn("needed addresses", needed);
    tasks.spawn_endless("images", images::watch_images(Arc::clone(&backend), handle));
    tasks.spawn_endless("reloading of certificates", reload_credentials_on_sighup(daemon.credentials.clone()));
    let (address, handle) = (config.advertised_address(config.listen), daemon.handle.clone());
    let renewal =
        renewal::maintain_certificates(daemon.credentials.clone(), address, handle, config.controllers.clone());
    tasks.spawn_endless("certificate", renewal);
    supervisor::notify_ready(vec![("agent", daemon.handle.loop_monitor())]);
    let served = daemon.wait_until_stopped().await;
    supervisor::notify_stopping();
    if let Some(watchdog) = watchdog.flatten() {
        watchdog.disarm().await;
    }
    drop((watch, tasks));
    backend.storage().stop().await;
    berth_telemetry::drain("firmware state", FIRMWARE_SAVE_TIMEOUT, async { drop(firmware.await) }).await;
    daemon.shut_down().await;
    served
}

/// Stops the daemon when it is asked to. If the machine is shutting down, its VMs are shut down before that.
async fn stop_after_vms(shutdown: CancellationToken, handle: Handle, drain_limit: Millis, stop: CancellationToken) {
    shutdown.cancelled().await;
    if spawn_blocking(supervisor::is_machine_shutting_down).await.unwrap_or_default() {
        tracing::info!("this machine is shutting down, so its VMs migrate or are shut down first");
        let mut shutting_down = pin!(handle.shut_down_vms(drain_limit));
        loop {
            supervisor::extend_stop_timeout(STOP_TIMEOUT_EXTENSION);
            if timeout(STOP_TIMEOUT_EXTENSION / 3, &mut shutting_down).await.is_ok() {
                break;
            }
        }
    }
    stop.cancel();
}

/// The versions of libvirt and QEMU. Repeats the query until it succeeds.
async fn query_versions(backend: Arc<HostBackend>) -> Vec<String> {
    loop {
        let task_backend = Arc::clone(&backend);
        if let Ok(Ok(versions)) = spawn_blocking(move || task_backend.libvirt().versions()).await {
            return versions;
        }
        tokio::time::sleep(QUERY_RETRY_INTERVAL).await;
    }
}

/// The capabilities of libvirt and QEMU. Repeats the query until it succeeds.
async fn query_capabilities(backend: Arc<HostBackend>, accelerator: Accelerator) -> Arc<Capabilities> {
    loop {
        let task_backend = Arc::clone(&backend);
        match spawn_blocking(move || task_backend.capabilities(accelerator)).await {
            Ok(Ok(capabilities)) => return capabilities,
            Ok(Err(error)) => tracing::warn!(%error, "cannot read the capabilities of libvirt; retrying"),
            Err(error) => tracing::error!(%error, "BE-9001: reading the capabilities of libvirt panicked"),
        }
        tokio::time::sleep(QUERY_RETRY_INTERVAL).await;
    }
}

/// Socket of the system's libvirtd.
const LIBVIRT_SOCKET: &str = "/run/libvirt/libvirt-sock";

/// Reloads the certificates at each SIGHUP, so that they can be replaced without a restart.
async fn reload_credentials_on_sighup(credentials: Credentials) {
    let mut hangups = signal(SignalKind::hangup()).expect("the runtime listens for other signals already");
    while hangups.recv().await.is_some() {
        match credentials.reload() {
            Ok(changed) => tracing::info!(changed, "reloaded the certificates"),
            Err(error) => tracing::error!(%error, "cannot reload the certificates; keeping the old ones"),
        }
    }
}

/// Creates the daemon's directories. Other users cannot list the runtime directory, because it contains user data and
/// sockets.
fn create_dirs(config: &Config) -> Result<Paths, StartError> {
    let dirs = Paths {
        images: config.images_dir.clone(),
        image_scan_cache: config.data_dir.join("images.json"),
        volumes: config.volumes_dir.clone(),
        seeds: config.run_dir.join("seeds"),
        vnc: config.run_dir.join("vnc"),
        frozen_guests_dir: config.run_dir.join("frozen"),
        jobs_dir: config.run_dir.join("jobs"),
        ceph_dir: config.ceph_dir(),
        groups_dir: config.run_dir.join("groups"),
    };
    create_dir(&config.data_dir, 0o700)?;
    create_dir(&config.images_dir, 0o755)?;
    create_dir(&config.volumes_dir, 0o711)?;
    // QEMU processes may enter these directories but not list them. Each file or subdirectory is accessible to one VM
    // only.
    for dir in [&config.run_dir, &dirs.seeds, &dirs.vnc] {
        create_dir(dir, 0o711)?;
        std::fs::set_permissions(dir, Permissions::from_mode(0o711)).map_err(directory_error(dir))?;
    }
    create_dir(&dirs.jobs_dir, 0o700)?;
    Ok(dirs)
}

fn watch_libvirt(uri: &str, backend: &Arc<HostBackend>, handle: &Handle, events: Arc<Notify>) -> EventSubscription {
    let (backend, handle) = (Arc::clone(backend), handle.clone());
    EventSubscription::start(uri, move |event| {
        if event == berth_libvirt::LibvirtEvent::Connected {
            backend.forget_capabilities();
        }
        handle.notify_domain_event();
        events.notify_one();
    })
}

/// Reports the inventory and conditions of this host, and repeats queries that fail.
async fn report_facts(
    config: Config,
    migration_address: Option<SocketAddr>,
    watchdog: Option<Condition>,
    backend: Arc<HostBackend>,
    handle: Handle,
    metrics: DaemonMetrics,
) {
    let preflight = spawn_blocking(|| berth_hostsys::kvm::preflight(berth_hostsys::kvm::PREFLIGHT_TIMEOUT)).await;
    let Ok(preflight) = preflight else {
        tracing::error!("BE-9001: the KVM preflight panicked");
        return;
    };
    let mut facts = loop {
        let (config, preflight) = (config.clone(), preflight.clone());
        match spawn_blocking(move || facts::gather(&config, &preflight, now().wall)).await {
            Ok(Ok(facts)) => break facts,
            Ok(Err(error)) => {
                tracing::error!(
                    %error,
                    "cannot read or configure this host's hardware; retrying, and this host starts no VMs until this \
                     succeeds"
                );
            }
            Err(_) => {
                tracing::error!("BE-9001: reading this host's hardware panicked");
                return;
            }
        }
        tokio::time::sleep(QUERY_RETRY_INTERVAL).await;
    };
    facts.inventory.migration_address = migration_address.map(|address| address.to_string());
    facts.conditions.extend(watchdog);
    for condition in &facts.conditions {
        if condition.status == ConditionStatus::False {
            tracing::warn!(condition = condition.kind, status = %condition.status, "{}", condition.message);
        } else {
            tracing::info!(condition = condition.kind, status = %condition.status, "{}", condition.message);
        }
    }
    let mut ceph = load_ceph_booking(&config).await;
    metrics.record_thread_counts(&ceph.subtract_from(&facts.inventory));
    handle.send(Input::Conditions(facts.conditions.clone())).await;
    facts.inventory.pool = query_pool(&backend).await;
    let mut versions_task = tokio::spawn(query_versions(Arc::clone(&backend)));
    let versions = match timeout(VERSION_QUERY_TIMEOUT, &mut versions_task).await {
        Ok(versions) => versions,
        Err(_) => {
            handle.send(Input::Inventory(Box::new(ceph.subtract_from(&facts.inventory)))).await;
            versions_task.await
        }
    };
    let versions = versions.unwrap_or_default();
    let supported = facts::versions_supported_condition(&versions, now().wall);
    if supported.status == ConditionStatus::False {
        tracing::warn!(condition = supported.kind, status = %supported.status, "{}", supported.message);
    }
    facts.conditions.push(supported);
    facts.inventory.versions.splice(0..0, versions);
    let accelerator = facts.inventory.accelerator.accelerator;
    handle.send(Input::Inventory(Box::new(ceph.subtract_from(&facts.inventory)))).await;
    // libvirt takes seconds to probe a new QEMU. Do it now, so that the first VM does not have to wait.
    let capabilities = query_capabilities(Arc::clone(&backend), accelerator).await;
    let since = now().wall;
    let users = backend.confinement().users(capabilities.qemu_user);
    facts.conditions.push(qemu_confined_condition(capabilities.sandbox, &users, since));
    facts.conditions.extend(facts::libvirt_closed_condition(Path::new(LIBVIRT_SOCKET), since));
    handle.send(Input::Conditions(facts.conditions)).await;
    facts.inventory.guests = capabilities.guest_support;
    facts.inventory.machines = capabilities.machines.clone();
    handle.send(Input::Inventory(Box::new(ceph.subtract_from(&facts.inventory)))).await;
    loop {
        tokio::select! {
            () = tokio::time::sleep(POOL_CHECK_INTERVAL) => {}
            () = backend.storage().ceph_booking_changed.notified() => {}
        }
        let (pool, booking) = (query_pool(&backend).await, load_ceph_booking(&config).await);
        if pool != facts.inventory.pool || booking != ceph {
            (facts.inventory.pool, ceph) = (pool, booking);
            metrics.record_thread_counts(&ceph.subtract_from(&facts.inventory));
            handle.send(Input::Inventory(Box::new(ceph.subtract_from(&facts.inventory)))).await;
        }
    }
}

async fn load_ceph_booking(config: &Config) -> Booking {
    let data_dir = config.data_dir.clone();
    spawn_blocking(move || Booking::load(&data_dir)).await.unwrap_or_default()
}

/// Total and free space for disks; zero if it cannot be read, so that the host gets no new volumes.
async fn query_pool(backend: &Arc<HostBackend>) -> StoragePool {
    let task_backend = Arc::clone(backend);
    match spawn_blocking(move || task_backend.pool()).await {
        Ok(Ok(pool)) => pool,
        Ok(Err(error)) => {
            tracing::warn!(%error, "cannot read the size of the volumes directory; this host accepts no new volumes");
            StoragePool::default()
        }
        Err(_) => StoragePool::default(),
    }
}
