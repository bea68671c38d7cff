//! The daemon's server: streams to VMs and operations on guests for controllers with a ticket, usage figures and
//! storage tasks for all controllers, images and disks for hosts with a ticket, migrations, and metrics for scrapers and operators.
//!
//! The role in the client's certificate decides which of these a connection can use.
//!
//! A ticket allows one stream or one operation, of one kind, on one placement of one VM, within a minute; the host
//! accepts nothing else. Data passes through bounded queues in both directions, so a slow side slows down the other and
//! does not fill the memory. Consoles are the exception: a guest never waits for their readers.

mod console;
mod control;
mod copy;
pub mod guest;
mod operate;
mod port;
mod storage;
mod system;
mod thaw;
mod usage;

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use berth_model::{Actor, Epoch, Incarnation, Stamp, VmUid};
use berth_pki::ticket::{Right, Ticket, TicketVerifier};
use berth_pki::{Accepted, Credentials, Identity, Role};
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::attach_output::Output;
use berth_proto::v1::door::Door;
use berth_proto::v1::host_access_service_server::{HostAccessService, HostAccessServiceServer};
use berth_proto::v1::host_attach_input::Input;
use berth_proto::v1::host_control_service_server::HostControlServiceServer;
use berth_proto::v1::host_storage_service_server::HostStorageServiceServer;
use berth_proto::v1::host_system_service_server::HostSystemServiceServer;
use berth_proto::v1::host_transfer_service_server::HostTransferServiceServer;
use berth_proto::v1::host_usage_service_server::HostUsageServiceServer;
use berth_telemetry::MetricsPage;
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::clock::now;
use crate::guests::GuestAccess;
use crate::migration;
use crate::placements::Placement;
use crate::storage::tasks::{self, Tasks};
use crate::usage::UsageMonitor;
use crate::vnc;
pub use operate::screenshot_to_png;
use thaw::ThawTimers;

/// How long a client may take to send its ticket.
const TICKET_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of output messages that are queued for a client, each of at most [`MAX_OUTPUT_BYTES`] bytes.
const OUTPUT_QUEUE_LENGTH: usize = 8;
/// Maximum size of an output message, in bytes.
const MAX_OUTPUT_BYTES: usize = 16 << 10;
/// Maximum size of an input message, in bytes.
const MAX_INPUT_BYTES: usize = 64 << 10;
/// Maximum number of open streams over all VMs. With full queues in both directions, they use less than 100 MiB.
const MAX_STREAMS: usize = 256;
/// Maximum number of running operations. Some hold a picture or an answer of many megabytes.
const MAX_OPERATIONS: usize = 8;

/// Returns the current placement of a VM on this host.
pub type PlacementOf = Arc<dyn Fn(VmUid) -> Option<Placement> + Send + Sync>;

/// What the server needs.
pub struct Options {
    /// Name of the host, for messages.
    pub host: String,
    /// Certificates of the host; also used to verify tickets.
    pub credentials: Credentials,
    /// Tickets must name the placement that this returns.
    pub placement_of: PlacementOf,
    pub guests: Arc<dyn GuestAccess>,
    pub metrics_page: MetricsPage,
    /// `None` if the host does not measure its usage.
    pub usage: Option<UsageMonitor>,
    /// `None` on a simulated machine.
    pub storage: Option<tasks::Dependencies>,
    /// Where updates of the system are stored.
    pub updates_dir: PathBuf,
    /// None in tests of the other services.
    pub agent: Option<crate::driver::Handle>,
    /// Gets the connections that have chosen the protocol of migrations.
    pub migrations: mpsc::Sender<Accepted>,
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options").field("host", &self.host).finish_non_exhaustive()
    }
}

/// Serves on `listener` until `stop`. Open streams are then ended with the reason `GoingAway`.
pub async fn serve(
    listener: TcpListener,
    mut options: Options,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let allow = berth_pki::AllowedRoles::only([Role::Controller, Role::Host, Role::Scraper]);
    let acceptor = options.credentials.acceptor_config(allow).with_http1().with_protocol(migration::PROTOCOL);
    let incoming = berth_pki::accept(listener, acceptor, berth_pki::AcceptLimits::default());
    let (page, ending) = (options.metrics_page.clone(), stop.clone());
    let migrations = options.migrations.clone();
    let incoming = incoming.filter_map(move |accepted| match accepted {
        Ok(link) if link.io.uses_protocol(migration::PROTOCOL) => {
            // A full queue closes the connection, which fails only that migration.
            let _ = migrations.try_send(link);
            None
        }
        Ok(reader) if !matches!(reader.peer.role(), Role::Controller | Role::Host) => {
            tokio::spawn(page.clone().serve(reader, ending.clone()));
            None
        }
        other => Some(other.map(ClientConnection)),
    });
    let usage = usage::Service { host: options.host.clone(), monitor: options.usage.clone() };
    let control = options.agent.take().map(|agent| {
        let server =
            HostControlServiceServer::new(control::Service { agent, credentials: options.credentials.clone() });
        InterceptedService::new(server.max_decoding_message_size(control::MAX_REQUEST_BYTES), require_controller)
    });
    let system = system::Service { updates_dir: options.updates_dir.clone() };
    let thaws = ThawTimers::open(&options.guests);
    let ticket_verifier = Arc::new(Mutex::new(TicketVerifier::new(options.credentials.clone())));
    let storage = options.storage.take().map(|dependencies| {
        let (thaws, guests) = (Arc::clone(&thaws), Arc::clone(&options.guests));
        let schedule_thaw = Box::new(move |vm, limit| match limit {
            Some(limit) => thaws.schedule_thaw(vm, limit, &guests),
            None => {
                thaws.cancel_thaw(vm);
                Ok(())
            }
        });
        storage::Service::new(
            Tasks::start(dependencies, options.credentials.clone(), schedule_thaw),
            Arc::clone(&ticket_verifier),
        )
    });
    let service = Service {
        thaw_timers: thaws,
        ticket_verifier,
        options,
        stream_slots: Arc::new(Semaphore::new(MAX_STREAMS)),
        operation_slots: Arc::new(Semaphore::new(MAX_OPERATIONS)),
        stop: stop.clone(),
    };
    tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .add_service(HostAccessServiceServer::with_interceptor(service, require_controller))
        .add_service(HostUsageServiceServer::with_interceptor(usage, require_controller))
        .add_service(HostSystemServiceServer::with_interceptor(system, require_controller))
        .add_optional_service(control)
        .add_optional_service(
            storage.clone().map(|storage| HostStorageServiceServer::with_interceptor(storage, require_controller)),
        )
        .add_optional_service(storage.map(HostTransferServiceServer::new))
        .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
        .await
}

struct Service {
    options: Options,
    thaw_timers: Arc<ThawTimers>,
    ticket_verifier: Arc<Mutex<TicketVerifier>>,
    stream_slots: Arc<Semaphore>,
    operation_slots: Arc<Semaphore>,
    stop: CancellationToken,
}

/// Queue of the messages to a client.
type OutputSender = mpsc::Sender<Result<v1::AttachOutput, Status>>;

/// A stream whose ticket was accepted.
struct OpenStream {
    vm: VmUid,
    host: String,
    actor: String,
    client_input: Streaming<v1::HostAttachInput>,
    stop: CancellationToken,
    _slot: OwnedSemaphorePermit,
}

impl HostAccessService for Service {
    type AttachStream = ReceiverStream<Result<v1::AttachOutput, Status>>;

    async fn attach(
        &self,
        request: Request<Streaming<v1::HostAttachInput>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let bearer = client_identity(&request)?;
        let mut client_input = request.into_inner();
        let v1::HostAttachOpen { ticket, door, actor } = receive_open_request(&mut client_input).await?;
        let door = door.and_then(|door| door.door).ok_or_else(|| missing_field_error("door"))?;
        let (vm, placement) = self.verify_ticket(&ticket, &bearer, required_ticket_right(&door))?;
        let slot = take_slot(&self.stream_slots, MAX_STREAMS, "open connections to VMs", &self.options.host)?;
        let (host, actor, stop) = (self.options.host.clone(), sanitised_actor(&actor), self.stop.clone());
        let opened = OpenStream { vm, host, actor, client_input, stop, _slot: slot };
        let (sender, receiver) = mpsc::channel(OUTPUT_QUEUE_LENGTH);
        match door {
            Door::Console(door) => {
                let consoles = self.options.guests.consoles();
                let console = consoles.and_then(|consoles| consoles.of(vm)).ok_or_else(|| {
                    let host = &self.options.host;
                    console_unavailable_error(format!("VM {vm} has not run on host {host} since the host booted"))
                })?;
                console::start_session(opened, console, door, sender)?;
            }
            Door::Vnc(v1::VncDoor {}) => {
                let socket = self.options.guests.vnc_socket(vm);
                let socket =
                    socket.ok_or_else(|| console_unavailable_error(format!("VM {vm} has no graphical console")))?;
                let stream = vnc::connect(&socket).await.map_err(|error| {
                    console_unavailable_error(format!("cannot connect to the graphical console of VM {vm}: {error}"))
                })?;
                tokio::spawn(copy::run(opened, stream, "the graphical console", std::future::pending(), sender));
            }
            Door::Port(v1::PortDoor { port }) => {
                let guest = port::connect(vm, &placement.addresses, port).await?;
                let console = self.options.guests.consoles().and_then(|consoles| consoles.of(vm));
                let console = console.map(|console| console.watch());
                tokio::spawn(port::forward(opened, guest, port, console, sender));
            }
        }
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn operate(&self, request: Request<v1::HostOperateRequest>) -> Result<Response<v1::OperateResponse>, Status> {
        let bearer = client_identity(&request)?;
        let v1::HostOperateRequest { ticket, operation, actor, within_ms } = request.into_inner();
        let operation =
            operation.and_then(|operation| operation.operation).ok_or_else(|| missing_field_error("operation"))?;
        let _slot = take_slot(&self.operation_slots, MAX_OPERATIONS, "running guest operations", &self.options.host)?;
        let (vm, _) = self.verify_ticket(&ticket, &bearer, operate::required_ticket_right(&operation))?;
        let guest = operate::OperationExecutor::new(
            &self.options.guests,
            &self.thaw_timers,
            vm,
            Duration::from_millis(within_ms),
        );
        let what = operate::name(&operation);
        if is_logged(&actor) {
            tracing::info!(vm.id = %vm, actor = sanitised_actor(&actor), "{what}");
        }
        // Runs in its own task, so that a started operation completes even if the client disconnects.
        let operation_task = tokio::spawn(async move { guest.operate(operation).await });
        let done =
            operation_task.await.map_err(|_| to_status(Code::Internal, "BE-9001", format!("{what} panicked"), None))?;
        done.map(Response::new)
    }
}

impl Service {
    /// Verifies that the ticket allows this client to do what it `desired` with the VM's current placement. Returns the VM
    /// and the placement.
    fn verify_ticket(&self, ticket: &[u8], bearer: &Identity, desired: Right) -> Result<(VmUid, Placement), Status> {
        let now = now().wall.as_millis();
        let admitted = self.ticket_verifier.lock().unwrap_or_else(PoisonError::into_inner).redeem(ticket, bearer, now);
        let Ticket { vm_uid, epoch, incarnation, right, .. } =
            admitted.map_err(|error| ticket_rejected_error(&error))?;
        if right != desired {
            return Err(ticket_rejected_error(&format!("it is for {right} and not for {desired}")));
        }
        let stamp = Stamp { incarnation: Incarnation(incarnation), epoch: Epoch(epoch) };
        let vm: VmUid = vm_uid.parse().map_err(|error| ticket_rejected_error(&error))?;
        let placement = match (self.options.placement_of)(vm) {
            Some(placement) if placement.stamp == stamp => return Ok((vm, placement)),
            placement => placement.map_or_else(|| "none".to_owned(), |placement| placement.stamp.to_string()),
        };
        let host = &self.options.host;
        let message =
            format!("the ticket is for placement {stamp} of VM {vm}; the placement on host {host} is {placement}");
        Err(to_status(
            Code::FailedPrecondition,
            "BE-4004",
            message,
            Some("try again: the placement of the VM has changed or is about to change"),
        ))
    }
}

fn required_ticket_right(endpoint: &Door) -> Right {
    match endpoint {
        Door::Console(endpoint) if endpoint.read_only || endpoint.log => Right::ConsoleRead,
        Door::Console(_) => Right::Console,
        Door::Vnc(_) => Right::Vnc,
        Door::Port(_) => Right::Port,
    }
}

/// Receives the first message, which must contain the ticket.
async fn receive_open_request(client_input: &mut Streaming<v1::HostAttachInput>) -> Result<v1::HostAttachOpen, Status> {
    let no_ticket =
        || to_status(Code::Unauthenticated, "BE-4004", "the first message of a stream must contain a ticket", None);
    let word = timeout(TICKET_TIMEOUT, client_input.message()).await.map_err(|_| {
        let message = format!("the client sent no ticket within {} s", TICKET_TIMEOUT.as_secs());
        to_status(Code::Unauthenticated, "BE-4004", message, None)
    })??;
    match word.and_then(|word| word.input) {
        Some(Input::Open(open)) => Ok(open),
        Some(Input::Data(_) | Input::Finished(_)) | None => Err(no_ticket()),
    }
}

fn client_identity<T>(request: &Request<T>) -> Result<Identity, Status> {
    let identity = request.extensions().get::<Identity>().cloned();
    identity.ok_or_else(|| to_status(Code::Unauthenticated, "BE-4001", "the client's identity is unknown", None))
}

fn require_controller(request: Request<()>) -> Result<Request<()>, Status> {
    if client_identity(&request)?.role() != Role::Controller {
        return Err(to_status(
            Code::PermissionDenied,
            "BE-4003",
            "only controllers may use this service of a host",
            None,
        ));
    }
    Ok(request)
}

fn take_slot(slots: &Arc<Semaphore>, max: usize, what: &str, host: &str) -> Result<OwnedSemaphorePermit, Status> {
    Arc::clone(slots).try_acquire_owned().map_err(|_| {
        let message = format!("host {host} has reached its limit of {max} {what}");
        to_status(Code::ResourceExhausted, "BE-6005", message, Some("try again when one of them has ended"))
    })
}

fn missing_field_error(field: &str) -> Status {
    to_status(Code::InvalidArgument, "BE-1012", format!("{field} is missing"), None)
}

fn ticket_rejected_error(error: &impl fmt::Display) -> Status {
    to_status(Code::PermissionDenied, "BE-4004", format!("ticket rejected: {error}"), None)
}

fn console_unavailable_error(message: String) -> Status {
    to_status(Code::Unavailable, "BE-6005", message, Some("check the state of the VM with 'berth vm show'"))
}

/// Limits the length of an actor's name, which is only used in logs and messages.
fn sanitised_actor(actor: &str) -> String {
    actor.chars().filter(|letter| !letter.is_control()).take(100).collect()
}

/// The leader looks at guests every few seconds, for probes and guest clusters. That would fill the log.
fn is_logged(actor: &str) -> bool {
    actor != Actor::leader().to_string()
}

fn output_message(shown: Output) -> v1::AttachOutput {
    v1::AttachOutput { output: Some(shown) }
}

/// Sends the last message of a stream. Does not wait longer than a second for a client that no longer reads.
async fn send_end(shown: &OutputSender, reason: v1::AttachEndReason, message: impl Into<String>) {
    let last = v1::AttachEnd { reason: reason.into(), message: message.into() };
    let _ = timeout(Duration::from_secs(1), shown.send(Ok(output_message(Output::End(last))))).await;
}

/// Connection that passes the client's identity to the gRPC service.
struct ClientConnection(Accepted);

impl tonic::transport::server::Connected for ClientConnection {
    type ConnectInfo = Identity;
    fn connect_info(&self) -> Identity {
        self.0.peer.clone()
    }
}

impl tokio::io::AsyncRead for ClientConnection {
    fn poll_read(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        buffer: &mut tokio::io::ReadBuf<'_>,
    ) -> std::task::Poll<std::io::Result<()>> {
        std::pin::Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl tokio::io::AsyncWrite for ClientConnection {
    fn poll_write(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        bytes: &[u8],
    ) -> std::task::Poll<std::io::Result<usize>> {
        std::pin::Pin::new(&mut self.0).poll_write(cx, bytes)
    }
    fn poll_flush(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<std::io::Result<()>> {
        std::pin::Pin::new(&mut self.0).poll_flush(cx)
    }
    fn poll_shutdown(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<std::io::Result<()>> {
        std::pin::Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
