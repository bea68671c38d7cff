//! Executes the steps of migrations, and carries their data between two hosts (decision 19).
//!
//! The agent decides; this module moves bytes. The source opens all connections, to the target's host port: one for
//! libvirt's descriptions and cookies, and one for each stream of QEMU. They are plain TLS, because HTTP/2 would cost CPU
//! time and add a second flow control to gigabytes of memory.

mod arrival;
mod departure;
mod relay;
mod thin_target;
mod wire;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use berth_host::agent::Input;
use berth_host::backend::BackendError;
use berth_host::migration::{MigrationAction, MigrationEvent};
use berth_libvirt::migration::MigrationOptions;
use berth_model::mobility::MigrationOrder;
use berth_model::{Uid, VmUid};
use berth_pki::{AcceptLimits, Accepted, AllowedRoles, Credentials, Role};
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;

use crate::backend::HostBackend;
use crate::driver::Handle;
use crate::start_error::StartError;
use arrival::Arrival;
use departure::Departure;

/// Name of the protocol in the TLS handshake.
pub(crate) const PROTOCOL: &str = "berth-migration/1";

/// The migrations that this run of the daemon takes part in.
#[derive(Debug)]
pub(crate) struct Migrations {
    backend: Arc<HostBackend>,
    agent: Handle,
    credentials: Credentials,
    runtime: runtime::Handle,
    arrivals: Mutex<HashMap<VmUid, Arc<Arrival>>>,
    departures: Mutex<HashMap<VmUid, Departure>>,
}

impl Migrations {
    /// Must be called within a tokio runtime.
    pub(crate) fn new(backend: Arc<HostBackend>, agent: Handle, credentials: Credentials) -> Arc<Self> {
        let runtime = runtime::Handle::current();
        Arc::new(Self {
            backend,
            agent,
            credentials,
            runtime,
            arrivals: Mutex::default(),
            departures: Mutex::default(),
        })
    }

    /// Executes this host's next action in a migration. Blocks the calling thread.
    pub(crate) fn execute(
        self: &Arc<Self>,
        vm: VmUid,
        migration: Uid,
        action: &MigrationAction,
    ) -> Result<(), BackendError> {
        match action {
            MigrationAction::Prepare { spec, order } => self.expect_arrival(spec, order),
            MigrationAction::Finish { paused } => self.finish(vm, migration, *paused),
            MigrationAction::Discard => self.discard(vm),
            MigrationAction::Send { order, locations } => self.start_sending(vm, order, locations),
            MigrationAction::Pause => self.backend.libvirt().pause(vm),
            MigrationAction::Stay { resume } => {
                self.stay(vm, migration, *resume)?;
                if *resume {
                    self.set_guest_clock(vm);
                }
                Ok(())
            }
            MigrationAction::Release => self.release(vm),
            MigrationAction::AskForPromise { peer } => {
                self.runtime.spawn(Arc::clone(self).ask_for_promise(vm, migration, peer.clone()));
                Ok(())
            }
        }
    }

    /// Serves the connections of migrations that the host port has accepted.
    pub(crate) async fn serve(self: Arc<Self>, mut links: mpsc::Receiver<Accepted>) {
        while let Some(link) = links.recv().await {
            self.accept(link);
        }
    }

    /// Returns the task that serves migrations, and nothing else, on a further address.
    pub(crate) fn listen(self: Arc<Self>, address: SocketAddr) -> Result<impl Future<Output = ()>, StartError> {
        let listener = bind(address).map_err(|source| StartError::Listen { address, source })?;
        let acceptor = self.credentials.acceptor_config(AllowedRoles::only([Role::Host])).with_protocol(PROTOCOL);
        let mut links = berth_pki::accept(listener, acceptor, AcceptLimits::default());
        Ok(async move {
            while let Some(Ok(link)) = links.next().await {
                self.accept(link);
            }
        })
    }

    async fn tell_agent(&self, vm: VmUid, migration: Uid, event: MigrationEvent) {
        self.agent.send(Input::Migration { vm, migration, event }).await;
    }

    /// Makes a blocking call on another thread. It is completed also if the future is dropped.
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&HostBackend) -> Result<T, BackendError> + Send + 'static,
    ) -> anyhow::Result<T> {
        let backend = Arc::clone(&self.backend);
        Ok(self.runtime.spawn_blocking(move || call(&backend)).await??)
    }
}

/// Whether a listener on `bound` gets the connections to `address`. Linux gives one on `::` those of IPv4 too.
pub(crate) fn is_served_by(address: SocketAddr, bound: SocketAddr) -> bool {
    address == bound || (bound.ip().is_unspecified() && (bound.is_ipv6() || address.is_ipv4()))
}

fn options_of(order: &MigrationOrder) -> MigrationOptions {
    MigrationOptions { settings: order.settings, local_disks: order.local_disks.clone() }
}

fn failed(operation: String, message: impl Into<String>) -> BackendError {
    BackendError::Failed { reason: "MigrationFailed", operation, message: message.into() }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn bind(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    // An appliance whose card has failed lacks the address, and can get new settings only through this daemon.
    let is_appliance = berth_update::install::running_version().is_ok();
    nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::IpFreebind, &is_appliance)?;
    socket.bind(address)?;
    socket.listen(nix::libc::SOMAXCONN.unsigned_abs())
}
