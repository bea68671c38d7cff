//! The source's side of a migration.

use std::convert::Infallible;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use berth_host::backend::BackendError;
use berth_host::migration::MigrationEvent;
use berth_host::step::DiskLocations;
use berth_hostnet::TrackedConnection;
use berth_hoststorage::layers::Piece;
use berth_libvirt::SpareSlots;
use berth_libvirt::killpoint::reached;
use berth_libvirt::migration::Performed;
use berth_model::mobility::{MigrationFigures, MigrationOrder, MigrationPeer};
use berth_model::{Bytes, Uid, VmUid, VolumeUid};
use berth_pki::{ExpectedPeer, Role};
use tokio::net::UnixListener;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio_util::sync::CancellationToken;

use super::relay::{self, RateLimit};
use super::wire::{self, Link, Purpose, Request, SILENCE_LIMIT};
use super::{Migrations, PROTOCOL, lock, options_of};
use crate::backend::GuestFiles;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the target may take to start its QEMU, which clears all hugepages of the VM first.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// QEMU counts what waits in a socket as sent, so that would lengthen the pause. Linux lets 4 MiB wait in each.
const MAX_UNSENT_BYTES: u32 = 256 << 10;

/// A transfer in the background.
#[derive(Debug)]
pub(super) struct Departure {
    stop: CancellationToken,
    /// Closed when the transfer has closed its connections.
    ended: oneshot::Receiver<()>,
}

/// What the tasks of one transfer share.
struct Transfer {
    migrations: Arc<Migrations>,
    vm: VmUid,
    order: MigrationOrder,
    limit: RateLimit,
    locations: DiskLocations,
}

impl Migrations {
    pub(super) fn start_sending(
        self: &Arc<Self>,
        vm: VmUid,
        order: &MigrationOrder,
        locations: &DiskLocations,
    ) -> Result<(), BackendError> {
        self.end_departure(vm);
        self.backend.storage().check_has_locks(vm)?;
        let GuestFiles { seed, uefi_variables, spare_slots } =
            self.backend.prepare_departure(vm, &order.local_disks, locations)?;
        // Not in the background, where it could follow the cancellation.
        self.backend.libvirt().note_departure(vm, order.migration)?;
        let has_bridges = spare_slots == SpareSlots::Bridges;
        let offer = wire::Offer { seed, has_bridges, uefi_variables, ..wire::Offer::default() };
        let limit = RateLimit::new(order.settings.bandwidth);
        let transfer = Arc::new(Transfer {
            migrations: Arc::clone(self),
            vm,
            order: order.clone(),
            limit,
            locations: locations.clone(),
        });
        let (stop, _runtime) = (CancellationToken::new(), self.runtime.enter());
        let (running, ended) = oneshot::channel();
        lock(&self.departures).insert(vm, Departure { stop: stop.clone(), ended });
        berth_telemetry::tasks::spawn("migration", async move {
            transfer.run(offer, stop).await;
            drop(running);
        });
        Ok(())
    }

    pub(super) fn stay(&self, vm: VmUid, migration: Uid, resume: bool) -> Result<(), BackendError> {
        self.end_departure(vm);
        self.backend.libvirt().cancel_migration(vm, migration, resume && !self.backend.storage().lacks_locks(vm))
    }

    pub(super) fn release(&self, vm: VmUid) -> Result<(), BackendError> {
        self.end_departure(vm);
        self.backend.libvirt().confirm_migration(vm)
    }

    /// Closes all connections of the transfer, if there is one. Blocks.
    fn end_departure(&self, vm: VmUid) {
        let Some(Departure { stop, ended }) = lock(&self.departures).remove(&vm) else { return };
        stop.cancel();
        let _ = ended.blocking_recv();
    }

    pub(super) async fn ask_for_promise(self: Arc<Self>, vm: VmUid, migration: Uid, peer: MigrationPeer) {
        match self.open(vm, migration, &peer, Purpose::Promise).await {
            Ok(_) => self.tell_agent(vm, migration, MigrationEvent::Promised).await,
            Err(error) => tracing::warn!(vm.id = %vm, %migration, "the guest stays paused: {error:#}"),
        }
    }

    async fn open(
        &self,
        vm: VmUid,
        migration: Uid,
        peer: &MigrationPeer,
        purpose: Purpose,
    ) -> Result<(impl Link + use<>, Vec<u8>)> {
        let expected = ExpectedPeer::with_name(Role::Host, peer.name.as_str());
        let config = self.credentials.client_config_for_protocol(expected, PROTOCOL);
        let mut link = berth_pki::connect(&peer.address, config, CONNECT_TIMEOUT).await?;
        socket2::SockRef::from(link.get_ref().0).set_tcp_notsent_lowat(MAX_UNSENT_BYTES)?;
        let open = wire::Open { migration: migration.to_string(), vm: vm.to_string(), purpose: purpose.into() };
        let answer = wire::call(&mut link, Request::Open(open), SILENCE_LIMIT).await?;
        Ok((link, answer))
    }
}

impl Transfer {
    async fn run(self: Arc<Self>, offer: wire::Offer, stop: CancellationToken) {
        let mut streams = JoinSet::new();
        match stop.run_until_cancelled(Box::pin(self.send(offer, &mut streams))).await {
            // The target's QEMU may still be reading.
            Some(Ok(())) => stop.cancelled().await,
            Some(Err(error)) => self.tell_agent(MigrationEvent::Failed(format!("{error:#}"))).await,
            None => {}
        }
        streams.shutdown().await;
    }

    async fn send(self: &Arc<Self>, offer: wire::Offer, streams: &mut JoinSet<Result<Infallible>>) -> Result<()> {
        let (vm, options) = (self.vm, options_of(&self.order));
        let on_target = || format!("host {}", self.order.peer.name);
        let (outgoing, domain) =
            self.migrations.call(move |backend| backend.libvirt().begin_migration(vm, &options)).await?;
        reached("migration: begun");
        let (mut control, wanted) = self.open(Purpose::Control).await.with_context(on_target)?;
        // A host of release 0.3 lists nothing.
        for volume in serde_json::from_slice::<Vec<VolumeUid>>(&wanted).unwrap_or_default() {
            self.send_layers(&mut control, volume).await.context("cannot copy the snapshots")?;
        }
        let offer = Request::Offer(wire::Offer { xml: domain.xml, cookie: domain.cookie, ..offer });
        let cookie = wire::call(&mut control, offer, PREPARE_TIMEOUT).await.with_context(on_target)?;
        let sockets = outgoing.sockets();
        for (path, purpose) in [(&sockets.memory, Purpose::Memory), (&sockets.disks, Purpose::Disks)] {
            streams.spawn(Arc::clone(self).carry_streams(listen(path)?, purpose));
        }
        let mut perform = pin!(self.migrations.call(move |_| outgoing.perform(&cookie)));
        let (mut ticks, mut measuring) = (tokio::time::interval(PROGRESS_INTERVAL), JoinSet::new());
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        ticks.reset();
        let Performed { cookie, figures, paused_for } = loop {
            tokio::select! {
                biased;
                performed = &mut perform => break performed?,
                Some(ended) = streams.join_next() => match ended?.with_context(on_target)? {},
                _ = ticks.tick() => {
                    // Beside this loop, because QEMU does not answer while it sends the last pages.
                    if measuring.is_empty() || measuring.try_join_next().is_some() {
                        measuring.spawn(Arc::clone(self).report_progress());
                    }
                    wire::call(&mut control, Request::Ping(()), SILENCE_LIMIT).await.with_context(on_target)?;
                }
            }
        };
        reached("migration: performed");
        // Begins at once, because this host forgets the connections after the switch.
        let backend = Arc::clone(&self.migrations.backend);
        let tracked = spawn_blocking(move || backend.networks().export_connections(vm));
        let performed = wire::Performed { cookie, paused_for_ms: paused_for.0 };
        wire::call(&mut control, Request::Performed(performed), SILENCE_LIMIT).await.with_context(on_target)?;
        self.tell_agent(MigrationEvent::Sent(figures)).await;
        tracing::info!(vm.id = %vm, paused_for_ms = paused_for.0, "the target has the VM");
        // After the event, because the guest need not wait for this: its peers repeat what is dropped meanwhile.
        if let Err(error) = send_connections(&mut control, tracked).await {
            tracing::warn!(vm.id = %vm, "the open connections of the guest may end: {error:#}");
        }
        Ok(())
    }

    async fn send_layers(self: &Arc<Self>, control: &mut impl Link, volume: VolumeUid) -> Result<()> {
        anyhow::ensure!(self.order.local_disks.contains(&volume), "volume {volume} is no local disk of the VM");
        let transfer = Arc::clone(self);
        let pieces =
            spawn_blocking(move || transfer.migrations.backend.storage().departing_layers(volume, &transfer.locations))
                .await??;
        let mut figures = MigrationFigures {
            disk_total: pieces.size(),
            disk_remaining: pieces.size(),
            ..MigrationFigures::default()
        };
        // The next piece is read while the target stores one.
        let (sender, mut queue) = tokio::sync::mpsc::channel(1);
        let reading =
            spawn_blocking(move || pieces.send(|piece| sender.blocking_send(piece).context("the migration has ended")));
        let mut reported_at = Instant::now();
        while let Some(Piece { part, offset, data, size }) = queue.recv().await {
            self.limit.wait_for(data.len()).await;
            figures.disk_remaining = figures.disk_remaining.saturating_sub(Bytes(data.len() as u64));
            let piece = wire::LayerPiece { volume: volume.to_string(), part, offset, data, size };
            // At the end of a file, the target waits for its disk.
            wire::call(control, Request::Layer(piece), PREPARE_TIMEOUT).await?;
            if reported_at.elapsed() > PROGRESS_INTERVAL {
                reported_at = Instant::now();
                self.tell_agent(MigrationEvent::Progress(figures)).await;
            }
        }
        reading.await?
    }

    async fn report_progress(self: Arc<Self>) {
        let (vm, limit) = (self.vm, self.order.settings.max_downtime);
        if let Ok(Some(figures)) = self.migrations.call(move |backend| backend.libvirt().migration_figures(vm)).await {
            self.tell_agent(MigrationEvent::Progress(figures)).await;
            // After a failure, the next figures bring another attempt.
            drop(self.migrations.call(move |backend| backend.libvirt().limit_last_pass(vm, limit, &figures)).await);
        }
    }

    /// Gives each connection of QEMU one to the target. One after the other, because QEMU tells them apart by their order.
    async fn carry_streams(self: Arc<Self>, listener: UnixListener, purpose: Purpose) -> Result<Infallible> {
        let mut relays = JoinSet::new();
        loop {
            let (qemu, _) = listener.accept().await?;
            let ((link, _), transfer) = (self.open(purpose).await?, Arc::clone(&self));
            // QEMU notices a stream that breaks, and libvirt reports it.
            relays.spawn(async move { drop(relay::run(qemu, link, Some(&transfer.limit)).await) });
        }
    }

    async fn open(&self, purpose: Purpose) -> Result<(impl Link + use<>, Vec<u8>)> {
        self.migrations.open(self.vm, self.order.migration, &self.order.peer, purpose).await
    }

    async fn tell_agent(&self, event: MigrationEvent) {
        self.migrations.tell_agent(self.vm, self.order.migration, event).await;
    }
}

async fn send_connections(
    control: &mut impl Link,
    tracked: JoinHandle<Result<Vec<TrackedConnection>, berth_hostnet::Error>>,
) -> Result<()> {
    wire::call(control, Request::Connections(serde_json::to_vec(&tracked.await??)?), SILENCE_LIMIT).await.map(drop)
}

fn listen(path: &Path) -> Result<UnixListener> {
    // An earlier attempt may have left its socket. Any other failure shows when the new one is bound.
    let _ = std::fs::remove_file(path);
    UnixListener::bind(path).with_context(|| format!("cannot listen on {}", path.display()))
}
