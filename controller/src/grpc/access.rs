//! API service for consoles, screens, ports and guest operations: connects a client to the host of its VM, with a ticket.
//!
//! Any controller can do this, and it stores nothing: if it fails, the client reconnects through another one.

use std::future::ready;
use std::pin::{Pin, pin};
use std::time::Duration;

use berth_control::{Consistency, Control, admit};
use berth_model::access::Right;
use berth_model::{Actor, VmUid};
use berth_proto::status::{CODE_KEY, to_status};
use berth_proto::v1;
use berth_proto::v1::access_service_server::AccessService;
use berth_proto::v1::host_access_service_client::HostAccessServiceClient;
use berth_state::Cluster;
use futures::{Stream, StreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{ServiceContext, auth, caller, error, peer};
use crate::access_log::AccessLogEntry;

pub(super) struct Service(pub(super) ServiceContext);

type Output = Pin<Box<dyn Stream<Item = Result<v1::AttachOutput, Status>> + Send>>;

/// Pieces of input that may wait for the host, each of at most 64 KiB: a slow host slows the client down.
const MAX_QUEUED_INPUTS: usize = 8;

/// Timeout for the first message of a client, which names the VM.
const FIRST_INPUT_TIMEOUT: Duration = Duration::from_secs(10);

/// Default and maximum timeout of an operation, as on the host.
const OPERATION_TIMEOUTS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));

/// Additional time for the host to report that an operation timed out.
const RESPONSE_MARGIN: Duration = Duration::from_secs(15);

/// Maximum size of a host's response: a screenshot of a large screen that shows noise.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

impl AccessService for Service {
    type AttachStream = Output;

    async fn attach(
        &self,
        request: Request<Streaming<v1::AttachInput>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let (caller, from) = (caller::actor(&request)?, auth::client_address(&request));
        let mut typed = request.into_inner();
        let first = tokio::time::timeout(FIRST_INPUT_TIMEOUT, typed.message()).await;
        let first = first.map_err(|_| error::missing("the first message, which is required within 10 seconds,"))??;
        let first = first.and_then(|first| first.input);
        let Some(v1::attach_input::Input::Target(target)) = first else {
            return Err(error::missing("the target in the first message"));
        };
        let typed = typed
            .take_while(|piece| ready(piece.is_ok()))
            .filter_map(|piece| ready(piece.ok().and_then(|piece| piece.input)));
        self.open(caller, from, target, typed).await.map(Response::new)
    }

    async fn operate(&self, request: Request<v1::OperateRequest>) -> Result<Response<v1::OperateResponse>, Status> {
        self.execute(caller::actor(&request)?, auth::client_address(&request), request.into_inner()).await
    }
}

impl Service {
    /// Connects a client at the address `from` to an endpoint of a VM.
    pub(super) async fn open(
        &self,
        caller: Actor,
        from: String,
        target: v1::AttachTarget,
        typed: impl Stream<Item = v1::attach_input::Input> + Send + 'static,
    ) -> Result<Output, Status> {
        let (actor, v1::AttachTarget { project, name, expected_uid, door: endpoint }) = (caller.to_string(), target);
        let right = match endpoint.as_ref().and_then(|endpoint| endpoint.door.as_ref()) {
            Some(v1::door::Door::Console(endpoint)) if endpoint.read_only || endpoint.log => {
                v1::TicketRight::ConsoleRead
            }
            Some(v1::door::Door::Console(_)) => v1::TicketRight::Console,
            Some(v1::door::Door::Vnc(_)) => v1::TicketRight::Vnc,
            Some(v1::door::Door::Port(_)) => v1::TicketRight::Port,
            None => return Err(error::missing("target.door")),
        };
        let ticket_request =
            v1::IssueTicketRequest { project, name, expected_uid, right: right.into(), actor: actor.clone() };
        let revoked = until_revoked(
            self.0.cluster_handle.clone(),
            caller.clone(),
            required_right(right),
            ticket_request.project.clone(),
        );
        let description = describe_target(&ticket_request);
        let (mut host, ticket) = self.connect_to_host(caller.clone(), ticket_request).await?;
        self.record_access(&caller, from, "AccessService/Attach", description);
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_INPUTS);
        let open = v1::host_attach_input::Input::Open(v1::HostAttachOpen { ticket, door: endpoint, actor });
        let open = v1::HostAttachInput { input: Some(open) };
        sender.try_send(open).expect("the channel is new and empty");
        tokio::spawn(forward_input(typed, sender));
        let output = host.attach(ReceiverStream::new(receiver)).await?.into_inner();
        let going_down = self.0.shutdown.clone();
        let output = output.take_until(async move {
            tokio::select! {
                () = going_down.cancelled() => {}
                () = revoked => {}
            }
        });
        Ok(Box::pin(report_moves(self.0.cluster_handle.clone(), output)))
    }

    pub(super) async fn execute(
        &self,
        caller: Actor,
        from: String,
        request: v1::OperateRequest,
    ) -> Result<Response<v1::OperateResponse>, Status> {
        let (actor, v1::OperateRequest { project, name, expected_uid, operation, within_ms }) =
            (caller.to_string(), request);
        let requested_timeout = operation.as_ref().and_then(|operation| operation.operation.as_ref());
        let right = ticket_right_for(requested_timeout.ok_or_else(|| error::missing("operation"))?);
        let ticket_request =
            v1::IssueTicketRequest { project, name, expected_uid, right: right.into(), actor: actor.clone() };
        let description = describe_target(&ticket_request);
        let (mut host, ticket) = self.connect_to_host(caller.clone(), ticket_request).await?;
        self.record_access(&caller, from, "AccessService/Operate", description);
        let timeout = if within_ms == 0 {
            OPERATION_TIMEOUTS.0
        } else {
            Duration::from_millis(within_ms).min(OPERATION_TIMEOUTS.1)
        };
        let within_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let call = host.operate(v1::HostOperateRequest { ticket, operation, actor, within_ms });
        match tokio::time::timeout(timeout + RESPONSE_MARGIN, call).await {
            Ok(Ok(done)) => Ok(done),
            // An error without our code is not from the host: the operation may have started, so its outcome is unknown.
            Ok(Err(status)) if status.metadata().contains_key(CODE_KEY) => Err(status),
            Ok(Err(status)) => {
                Err(outcome_unknown_status(&format!("the response of the host was lost: {}", status.message())))
            }
            Err(_) => Err(outcome_unknown_status("the host did not respond in time")),
        }
    }

    /// Records in the access log that a client got access to a VM.
    fn record_access(&self, caller: &Actor, from: String, method: &str, description: String) {
        // The leader's probes would fill the log.
        if *caller == Actor::leader() {
            return;
        }
        let (actor, method, outcome) = (caller.to_string(), method.to_owned(), "ok".to_owned());
        self.0.access_log.record(AccessLogEntry {
            actor,
            from,
            method,
            about: description,
            outcome,
            ..AccessLogEntry::default()
        });
    }

    /// Connects to the host of a VM, and gets a ticket for it.
    async fn connect_to_host(
        &self,
        caller: Actor,
        ticket_request: v1::IssueTicketRequest,
    ) -> Result<(HostAccessServiceClient<Channel>, Vec<u8>), Status> {
        let reader = self.0.cluster_handle.reader(caller, Consistency::Linearizable).await.map_err(error::status)?;
        let project = admit::parse_project(&ticket_request.project).map_err(error::status)?;
        reader.authorise_in_project(required_right(ticket_request.right()), &project).map_err(error::status)?;
        let issued = peer::obtain_ticket(&self.0, ticket_request).await?;
        let channel = self.0.peers.connect_host(&issued.host_address, &issued.host_name).await.map_err(|failure| {
            let problem = berth_pki::find_connection_problem(&failure).map(|problem| problem.to_string());
            let problem = problem.unwrap_or_else(|| failure.to_string());
            let message = format!("cannot connect to host {} at {}: {problem}", issued.host_name, issued.host_address);
            to_status(
                Code::Unavailable,
                "BE-6005",
                message,
                Some("try again; 'berth host show' shows the state of the host"),
            )
        })?;
        Ok((HostAccessServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES), issued.ticket))
    }
}

/// VM and right for the access log, such as `default/web by vm.console`.
fn describe_target(ticket_request: &v1::IssueTicketRequest) -> String {
    let project = if ticket_request.project.is_empty() { "default" } else { &ticket_request.project };
    format!("{project}/{} by {}", ticket_request.name, required_right(ticket_request.right()))
}

/// The host that a VM has left sees its QEMU end, and says that the VM has stopped. This tells the client instead that it
/// can connect again.
fn report_moves(
    control: Control,
    output: impl Stream<Item = Result<v1::AttachOutput, Status>>,
) -> impl Stream<Item = Result<v1::AttachOutput, Status>> {
    use v1::attach_output::Output as Message;
    let mut opened = None;
    output.then(move |message| {
        let mut stopped = None;
        match message.as_ref().ok().and_then(|message| message.output.as_ref()) {
            Some(Message::Opened(first)) => opened = Some(first.clone()),
            Some(Message::End(end)) if end.reason() == v1::AttachEndReason::VmStopped => {
                stopped = opened.take().map(|opened| (control.clone(), opened));
            }
            _ => {}
        }
        async move {
            let Some((control, opened)) = stopped else { return message };
            // The host may have learned of the move before this member has applied it.
            let view = control.view(Consistency::Linearizable).await.unwrap_or_else(|_| control.applied_state());
            match end_by_move(&view, &opened) {
                Some(end) => Ok(v1::AttachOutput { output: Some(Message::End(end)) }),
                None => message,
            }
        }
    })
}

/// The end of a stream whose VM is on another host by now.
fn end_by_move(view: &Cluster, opened: &v1::AttachOpened) -> Option<v1::AttachEnd> {
    let assignment = view.vms.get(&opened.vm.parse::<VmUid>().ok()?)?.assignment.as_ref()?;
    let host = &view.hosts.get(&assignment.host)?.meta.name;
    (host.as_str() != opened.host).then(|| v1::AttachEnd {
        reason: v1::AttachEndReason::GoingAway.into(),
        message: format!("the VM has moved to host {host}"),
    })
}

/// Returns when the caller no longer has this right.
async fn until_revoked(control: Control, caller: Actor, right: Right, project: String) {
    let Ok(project) = admit::parse_project(&project) else { return };
    control.wait_while(|view| view.is_allowed(&caller, right, Some(&project))).await;
    tracing::info!(%caller, "closed a connection to a VM: the caller lost the right {right} in project {project}");
}

/// Right that an account needs for such a ticket.
const fn required_right(ticket: v1::TicketRight) -> Right {
    match ticket {
        v1::TicketRight::Console | v1::TicketRight::ConsoleRead => Right::VmConsole,
        v1::TicketRight::Vnc | v1::TicketRight::Screenshot => Right::VmScreen,
        v1::TicketRight::Port => Right::VmPort,
        v1::TicketRight::Agent => Right::VmAgent,
        // An unspecified right requires the strongest one.
        v1::TicketRight::Exec | v1::TicketRight::Unspecified => Right::VmExec,
    }
}

fn ticket_right_for(operation: &v1::operation::Operation) -> v1::TicketRight {
    use v1::operation::Operation;
    match operation {
        Operation::Info(_)
        | Operation::Freeze(_)
        | Operation::Thaw(_)
        | Operation::Reboot(_)
        | Operation::SetTime(_) => v1::TicketRight::Agent,
        Operation::Exec(_) => v1::TicketRight::Exec,
        Operation::Screenshot(_) => v1::TicketRight::Screenshot,
    }
}

fn outcome_unknown_status(message: &str) -> Status {
    let message = format!("{message}; the operation may have been executed");
    to_status(Code::Unknown, "BE-6023", message, Some("check the guest before you try again"))
}

/// Forwards the client's input until either side closes. The host then sees the end of the input.
async fn forward_input(typed: impl Stream<Item = v1::attach_input::Input>, sender: mpsc::Sender<v1::HostAttachInput>) {
    use v1::attach_input::Input as Typed;
    use v1::host_attach_input::Input;
    let mut typed = pin!(typed);
    while let Some(piece) = typed.next().await {
        let input = match piece {
            Typed::Data(data) => Input::Data(data),
            Typed::Finished(finished) => Input::Finished(finished),
            Typed::Target(_) => continue,
        };
        if sender.send(v1::HostAttachInput { input: Some(input) }).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use berth_model::Bytes;
    use berth_model::mobility::MigrationState;
    use berth_model::testing::{host_uid, vm_spec};
    use berth_state::testing::World;

    use super::*;

    #[test]
    fn client_of_a_migrated_vm_may_connect_again() {
        let mut world = World::with_migrating_hosts();
        let vm = world.add_running_vm(1, vm_spec(1, Bytes::mib(256)), 1);
        let host = world.cluster.hosts[&host_uid(1)].meta.name.to_string();
        let opened = v1::AttachOpened { vm: vm.to_string(), host, position: None };
        assert_eq!(end_by_move(&world.cluster, &opened), None, "it has stopped");
        world.migrate(vm, (1, 2), MigrationState::Done);
        assert_eq!(end_by_move(&world.cluster, &opened).unwrap().reason(), v1::AttachEndReason::GoingAway);
    }
}
