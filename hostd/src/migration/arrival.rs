//! The target's side of a migration. It serves only the host that its own order names, and only for that VM.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use berth_host::agent::Input;
use berth_host::backend::BackendError;
use berth_host::migration::MigrationEvent;
use berth_host::step::DomainSpec;
use berth_hostnet::TrackedConnection;
use berth_hoststorage::layers::Piece;
use berth_libvirt::SpareSlots;
use berth_libvirt::killpoint::reached;
use berth_libvirt::migration::{Incoming, MigrationSockets, Offer};
use berth_model::mobility::MigrationOrder;
use berth_model::{Millis, Name, Uid, VmUid};
use berth_pki::{Accepted, Role};
use tokio::net::UnixStream;
use tokio_util::sync::CancellationToken;

use super::thin_target::ThinTargets;
use super::wire::{self, Purpose, Request};
use super::{Migrations, failed, lock, options_of, relay};
use crate::backend::GuestFiles;

/// A guest corrects less than this by itself, without a jump.
const NOTICEABLE_PAUSE: Millis = Millis::seconds(1);

/// A VM that this host expects.
#[derive(Debug)]
pub(super) struct Arrival {
    spec: DomainSpec,
    order: MigrationOrder,
    /// Ends all its connections.
    stop: CancellationToken,
    sockets: OnceLock<MigrationSockets>,
    thin_targets: Option<ThinTargets>,
    /// Locked while libvirt prepares the domain, so that a discard waits for that and leaves nothing.
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
enum Progress {
    #[default]
    Expected,
    Receiving(Incoming),
    /// With the end of the source's Perform, and when it came.
    Received(Incoming, wire::Performed, Instant),
    Ended,
}

impl Arrival {
    const fn vm(&self) -> VmUid {
        self.spec.metadata.vm
    }

    /// Returns the progress before the end. Blocks while another thread holds its lock.
    fn end(&self) -> Progress {
        std::mem::replace(&mut lock(&self.progress), Progress::Ended)
    }

    /// Also closes its connections.
    fn cancel(&self) -> Progress {
        self.stop.cancel();
        self.end()
    }

    /// A discard waits for `work`, so that no file appears after it.
    async fn while_expected<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let arrival = Arc::clone(self);
        tokio::task::spawn_blocking(move || {
            let progress = lock(&arrival.progress);
            ensure!(matches!(*progress, Progress::Expected), "it was offered before, or the migration has ended");
            work(&arrival)
        })
        .await?
    }

    fn check_source(&self, migration: Uid, source: &Name) -> Result<()> {
        ensure!(self.order.migration == migration && self.order.peer.name == *source, not_expected(migration, source));
        Ok(())
    }
}

fn not_expected(migration: Uid, source: &Name) -> anyhow::Error {
    anyhow!("it does not expect migration {migration} from host {source}")
}

impl Migrations {
    pub(super) fn expect_arrival(&self, spec: &DomainSpec, order: &MigrationOrder) -> Result<(), BackendError> {
        self.backend.check_arrival(spec, &order.local_disks)?;
        let arrival = Arrival {
            spec: spec.clone(),
            order: order.clone(),
            stop: CancellationToken::new(),
            sockets: OnceLock::new(),
            thin_targets: ThinTargets::of(spec, &order.local_disks),
            progress: Mutex::default(),
        };
        let earlier = lock(&self.arrivals).insert(arrival.vm(), Arc::new(arrival));
        drop(earlier.as_deref().map(Arrival::cancel));
        Ok(())
    }

    pub(super) fn finish(&self, vm: VmUid, migration: Uid, is_paused: bool) -> Result<(), BackendError> {
        let missing = || failed(format!("continuing VM {vm}"), "this host no longer has its memory");
        let arrival = lock(&self.arrivals).remove(&vm).ok_or_else(missing)?;
        let Progress::Received(incoming, performed, received_at) = arrival.end() else { return Err(missing()) };
        reached("migration: about to finish");
        let finishing_at = Instant::now();
        // The guest does not wait for this second record: the first one is in the ledger.
        let storage = Arc::clone(self.backend.storage());
        self.runtime.spawn_blocking(move || storage.mark_arrival(vm, migration));
        incoming.finish(&performed.cookie, is_paused)?;
        let waited = u64::try_from(received_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        let downtime = Millis(performed.paused_for_ms.saturating_add(waited));
        self.agent.send_blocking(Input::Migration { vm, migration, event: MigrationEvent::Continued { downtime } });
        let (switch, finish) = (finishing_at - received_at, finishing_at.elapsed());
        tracing::info!(vm.id = %vm, downtime_ms = downtime.0, ?switch, ?finish, "the guest continues on this host");
        let was_paused_for_copy = performed.paused_for_ms == 0;
        if !is_paused && (was_paused_for_copy || downtime > NOTICEABLE_PAUSE) {
            self.set_guest_clock(vm);
        }
        // Not an error of the step, which would count as the loss of the guest.
        if let Err(error) = self.backend.storage().note_arrival(&arrival.spec, &arrival.order.local_disks) {
            tracing::warn!(vm.id = %vm, %error, "cannot note that the disks of the VM have arrived");
        }
        Ok(())
    }

    /// The clock of a guest stands still while it is paused. Nothing waits for this, because many guests have no agent.
    pub(crate) fn set_guest_clock(&self, vm: VmUid) {
        let backend = Arc::clone(&self.backend);
        self.runtime.spawn_blocking(move || {
            let nanoseconds = crate::clock::now().wall.as_millis() * 1_000_000;
            let command = serde_json::json!({"execute": "guest-set-time", "arguments": {"time": nanoseconds}});
            if let Err(error) = backend.libvirt().send_agent_command(vm, command.to_string(), wire::SILENCE_LIMIT) {
                tracing::info!(vm.id = %vm, %error, "the clock of the guest stays behind by its pause");
            }
        });
    }

    pub(super) fn discard(&self, vm: VmUid) -> Result<(), BackendError> {
        let arrival = lock(&self.arrivals).remove(&vm);
        // Dropped only afterwards. That would end its QEMU too, but might change the owner of shared disks.
        let _incoming = arrival.as_deref().map(Arrival::cancel);
        self.backend.libvirt().discard_migration(vm)
    }

    pub(super) fn accept(self: &Arc<Self>, link: Accepted) {
        let (migrations, peer) = (Arc::clone(self), link.peer.clone());
        berth_telemetry::tasks::spawn("migration", async move {
            if let Err(error) = Box::pin(migrations.serve_connection(link)).await {
                tracing::info!(%peer, "a connection of a migration has ended: {error:#}");
            }
        });
    }

    async fn serve_connection(&self, mut link: Accepted) -> Result<()> {
        ensure!(link.peer.role() == Role::Host, "only hosts take part in migrations");
        let source: Name = link.peer.name().parse()?;
        let Request::Open(open) = wire::receive(&mut link).await? else { bail!("it did not say what it is for") };
        let (vm, migration, purpose) = (open.vm.parse()?, open.migration.parse()?, Purpose::try_from(open.purpose)?);
        if purpose == Purpose::Promise {
            let is_given = self.agent.ask_for_promise(vm, migration, source).await;
            let promise = is_given.then(Vec::new).context("the target may have continued the guest");
            return wire::reply(&mut link, promise).await;
        }
        let arrival = lock(&self.arrivals).get(&vm).cloned().ok_or_else(|| not_expected(migration, &source));
        let arrival = match arrival.and_then(|arrival| arrival.check_source(migration, &source).map(|()| arrival)) {
            Ok(arrival) => arrival,
            Err(error) => return wire::reply(&mut link, Err(error)).await,
        };
        let served = async {
            if purpose == Purpose::Control {
                self.serve_control(&arrival, link).await
            } else {
                serve_stream(&arrival, purpose, link).await
            }
        };
        arrival.stop.run_until_cancelled(served).await.unwrap_or(Ok(()))
    }

    async fn serve_control(&self, arrival: &Arc<Arrival>, mut link: Accepted) -> Result<()> {
        // If the connection fails, the source reports that, with the cause.
        self.receive_domain(arrival, &mut link).await?;
        let Request::Connections(json) = wire::receive(&mut link).await? else { bail!("the request is out of turn") };
        let (backend, vm) = (Arc::clone(&self.backend), arrival.vm());
        let imported = tokio::task::spawn_blocking(move || {
            backend.networks().import_connections(vm, &serde_json::from_slice::<Vec<TrackedConnection>>(&json)?)?;
            Ok(Vec::new())
        });
        wire::reply(&mut link, imported.await?).await
    }

    async fn receive_domain(&self, arrival: &Arc<Arrival>, link: &mut Accepted) -> Result<()> {
        let offer = self.receive_layers(arrival, link).await?;
        if let Err(error) = wire::reply(link, self.prepare_domain(arrival, offer).await).await {
            self.tell_agent(arrival.vm(), arrival.order.migration, MigrationEvent::Failed(format!("{error:#}"))).await;
            return Err(error);
        }
        let performed = loop {
            match wire::receive(link).await? {
                Request::Ping(()) => wire::reply(link, Ok(Vec::new())).await?,
                Request::Performed(performed) => break performed,
                Request::Open(_) | Request::Offer(_) | Request::Connections(_) | Request::Layer(_) => {
                    bail!("the request is out of turn")
                }
            }
        };
        if let Err(error) = self.accept_guest(arrival, performed).await {
            return wire::reply(link, Err(error)).await;
        }
        reached("migration: received");
        wire::reply(link, Ok(Vec::new())).await
    }

    /// Asks for the snapshots that come with local disks, and stores them. Returns the offer that follows.
    async fn receive_layers(&self, arrival: &Arc<Arrival>, link: &mut Accepted) -> Result<wire::Offer> {
        let storage = Arc::clone(self.backend.storage());
        let mut trees = arrival
            .while_expected(move |arrival| Ok(storage.arriving_trees(&arrival.spec, &arrival.order.local_disks)?))
            .await?;
        wire::reply(link, Ok(serde_json::to_vec(&trees.keys().collect::<Vec<_>>())?)).await?;
        loop {
            let request = wire::receive(link).await?;
            let stored = arrival.while_expected(move |_| match request {
                Request::Layer(wire::LayerPiece { volume, part, offset, data, size }) => {
                    let (receiver, _) =
                        trees.get_mut(&volume.parse()?).context("it expects no layers of that volume")?;
                    receiver.accept(&Piece { part, offset, data, size })?;
                    reached("layer: arriving");
                    Ok(ControlFlow::Continue(trees))
                }
                Request::Offer(offer) => {
                    trees.values().try_for_each(|(receiver, disk)| receiver.finish(disk.backing()))?;
                    Ok(ControlFlow::Break(offer))
                }
                Request::Open(_) | Request::Ping(()) | Request::Performed(_) | Request::Connections(_) => {
                    bail!("the request is out of turn")
                }
            });
            match stored.await {
                Ok(ControlFlow::Continue(rest)) => trees = rest,
                Ok(ControlFlow::Break(offer)) => return Ok(offer),
                Err(error) => return wire::reply(link, Err(error)).await.map(|()| wire::Offer::default()),
            }
            wire::reply(link, Ok(Vec::new())).await?;
        }
    }

    /// The last moment at which a known loss of this host's QEMU or libvirtd leaves the guest unharmed.
    async fn accept_guest(&self, arrival: &Arrival, performed: wire::Performed) -> Result<()> {
        let (vm, received_at) = (arrival.vm(), Instant::now());
        self.call(move |backend| backend.libvirt().live_domain(vm)).await?.context("its QEMU has ended")?;
        let mut progress = lock(&arrival.progress);
        let Progress::Receiving(incoming) = std::mem::replace(&mut *progress, Progress::Ended) else {
            bail!("the migration has ended")
        };
        *progress = Progress::Received(incoming, performed, received_at);
        Ok(())
    }

    /// Starts the QEMU that waits for the guest. Returns libvirt's cookie.
    async fn prepare_domain(&self, arrival: &Arc<Arrival>, offer: wire::Offer) -> Result<Vec<u8>> {
        let arrival = Arc::clone(arrival);
        self.call(move |backend| {
            let mut progress = lock(&arrival.progress);
            if !matches!(*progress, Progress::Expected) {
                return Err(failed(format!("receiving VM {}", arrival.spec.metadata.name), "it was offered before"));
            }
            *progress = Progress::Ended;
            let wire::Offer { xml, cookie, seed, has_bridges, uefi_variables } = offer;
            let spare_slots = if has_bridges { SpareSlots::Bridges } else { SpareSlots::RootPorts };
            let (offer, options) = (Offer { xml, cookie }, options_of(&arrival.order));
            let files = GuestFiles { seed, uefi_variables, spare_slots };
            let (incoming, cookie) = backend.receive(&arrival.spec, &offer, &options, files)?;
            arrival.sockets.get_or_init(|| incoming.sockets().clone());
            *progress = Progress::Receiving(incoming);
            Ok(cookie)
        })
        .await
    }
}

async fn serve_stream(arrival: &Arrival, purpose: Purpose, mut link: Accepted) -> Result<()> {
    let connect = async {
        let sockets = arrival.sockets.get().context("the VM was not offered yet")?;
        let path = if purpose == Purpose::Memory { &sockets.memory } else { &sockets.disks };
        UnixStream::connect(path).await.context("cannot connect to its QEMU")
    };
    match connect.await {
        Ok(qemu) => {
            wire::reply(&mut link, Ok(Vec::new())).await?;
            // QEMU notices a stream that breaks, and libvirt reports it.
            match arrival.thin_targets.as_ref().filter(|_| purpose != Purpose::Memory) {
                Some(targets) => drop(relay::run_into_thin(qemu, link, targets).await),
                None => drop(relay::run(qemu, link, None).await),
            }
            Ok(())
        }
        Err(error) => wire::reply(&mut link, Err(error)).await,
    }
}
