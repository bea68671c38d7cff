//! Gives the Kubernetes API the way to guests that the gRPC API has.

use std::future::ready;
use std::time::Duration;

use async_trait::async_trait;
use berth_kube::{Client, GuestCheck, GuestEndpoint, GuestFileSystem, GuestInfo, GuestOperation, Guests, Status};
use berth_model::host::Host;
use berth_model::{Actor, Meta, Uid};
use berth_proto::status::CODE_KEY;
use berth_proto::v1;
use berth_proto::v1::attach_input::Input;
use berth_proto::v1::attach_output::Output;
use berth_proto::v1::operation::Operation;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tonic::Code;

use crate::grpc::access::Service;

/// The errors by which a host says that a port or the agent of a guest does not answer.
const GUEST_FAILURES: [&str; 2] = ["BE-6021", "BE-6024"];
/// Time for a ticket, a connection to the host, and the host's attempt to connect to the guest.
const WAY_TO_GUEST: Duration = Duration::from_secs(15);

fn convert_status(status: &tonic::Status) -> Status {
    let code = match status.code() {
        Code::InvalidArgument => 400,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        Code::Unavailable => 503,
        Code::Unknown | Code::DeadlineExceeded => 504,
        Code::Internal => 500,
        _ => 409,
    };
    Status::new(code, status.message())
}

fn attach_target(vm: &Meta, endpoint: v1::door::Door) -> v1::AttachTarget {
    v1::AttachTarget {
        project: vm.project.to_string(),
        name: vm.name.to_string(),
        expected_uid: Some(vm.uid.to_string()),
        door: Some(v1::Door { door: Some(endpoint) }),
    }
}

fn operate_request(vm: &Meta, operation: Operation) -> v1::OperateRequest {
    v1::OperateRequest {
        project: vm.project.to_string(),
        name: vm.name.to_string(),
        expected_uid: Some(vm.uid.to_string()),
        operation: Some(v1::Operation { operation: Some(operation) }),
        within_ms: 0,
    }
}

impl Service {
    /// Connects to a port, and with a request also waits for the status of the response.
    async fn check_port(&self, vm: &Meta, port: u16, request: Option<&str>, timeout: Duration) -> tonic::Result<bool> {
        const STATUS_AT: usize = "HTTP/1.1 ".len();
        // Servers take the end of the input for a cancellation, so it stays open until this returns.
        let (_keep_open, closed) = futures::channel::oneshot::channel::<()>();
        let input = stream::iter(request.map(|request| Input::Data(request.into()))).chain(stream::pending());
        let target = attach_target(vm, v1::door::Door::Port(v1::PortDoor { port: port.into() }));
        let mut output = self.open(Actor::leader(), String::new(), target, input.take_until(closed)).await?;
        output.next().await.ok_or_else(|| tonic::Status::unavailable("the host has closed the stream"))??;
        let (deadline, mut response) = (tokio::time::Instant::now() + timeout, Vec::new());
        while request.is_some() && response.len() <= STATUS_AT {
            let message = tokio::time::timeout_at(deadline, output.next()).await.ok().flatten().transpose()?;
            let Some(Output::Data(data)) = message.and_then(|message| message.output) else { return Ok(false) };
            response.extend(data);
        }
        Ok(request.is_none() || response.starts_with(b"HTTP/1.") && matches!(response[STATUS_AT], b'2' | b'3'))
    }
}

#[async_trait]
impl Guests for Service {
    async fn write_upload(&self, host: &Host, job: Uid, offset: u64, data: Vec<u8>) -> Result<u64, Status> {
        let chunk = v1::HostUploadChunk { task: job.to_string(), offset, data };
        let written = self.0.hosts.storage.call(host, |mut client| async move { client.write_upload(chunk).await });
        written.await.map(|state| state.received).map_err(|status| {
            let code =
                if matches!(status.code(), Code::FailedPrecondition | Code::InvalidArgument) { 400 } else { 503 };
            Status::new(code, format!("host {} cannot store the upload: {}", host.meta.name, status.message()))
        })
    }

    async fn attach(
        &self,
        client: &Client,
        vm: &Meta,
        endpoint: GuestEndpoint,
        input: BoxStream<'static, Bytes>,
    ) -> Result<BoxStream<'static, Bytes>, Status> {
        let wire_endpoint = match endpoint {
            // As in KubeVirt, a new client takes the console from the previous one.
            GuestEndpoint::Console => v1::door::Door::Console(v1::ConsoleDoor {
                start: v1::ConsoleStart::Now.into(),
                take_over: true,
                session: uuid::Uuid::new_v4().as_bytes().to_vec(),
                ..v1::ConsoleDoor::default()
            }),
            GuestEndpoint::Screen => v1::door::Door::Vnc(v1::VncDoor {}),
            GuestEndpoint::Port(port) => v1::door::Door::Port(v1::PortDoor { port: port.into() }),
        };
        let target = attach_target(vm, wire_endpoint);
        let input =
            input.map(|bytes| Input::Data(bytes.into())).chain(stream::iter([Input::Finished(v1::AttachFinished {})]));
        let opened = self.open(client.actor.clone(), client.address.clone(), target, input).await;
        let mut output = opened.map_err(|status| convert_status(&status))?;
        // The first message says that the endpoint was reached.
        if let Some(Err(status)) = output.next().await {
            return Err(convert_status(&status));
        }
        // A websocket cannot be half closed, so the end of the guest's data ends it.
        let output = output.map(|message| message.ok().and_then(|message| message.output));
        let output = output.take_while(|output| ready(matches!(output, Some(Output::Data(_) | Output::Lost(_)))));
        Ok(output
            .filter_map(|output| ready(if let Some(Output::Data(data)) = output { Some(data.into()) } else { None }))
            .boxed())
    }

    async fn check(&self, vm: &Meta, check: &GuestCheck, timeout: Duration) -> Option<bool> {
        let checked = async {
            match check {
                GuestCheck::Port(port) => self.check_port(vm, *port, None, timeout).await,
                GuestCheck::Http { port, request } => self.check_port(vm, *port, Some(request), timeout).await,
                GuestCheck::Agent => {
                    let within_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
                    let request =
                        v1::OperateRequest { within_ms, ..operate_request(vm, Operation::Info(v1::GetGuestInfo {})) };
                    self.execute(Actor::leader(), String::new(), request).await.map(|_| true)
                }
            }
        };
        match tokio::time::timeout(timeout + WAY_TO_GUEST, checked).await.ok()? {
            Ok(has_passed) => Some(has_passed),
            Err(status) => GUEST_FAILURES.contains(&status.metadata().get(CODE_KEY)?.to_str().ok()?).then_some(false),
        }
    }

    async fn operate(&self, client: &Client, vm: &Meta, operation: GuestOperation) -> Result<GuestInfo, Status> {
        let operation = match operation {
            GuestOperation::Info => Operation::Info(v1::GetGuestInfo {}),
            GuestOperation::Reboot => Operation::Reboot(v1::RebootGuest {}),
            GuestOperation::Freeze(limit) => Operation::Freeze(v1::FreezeGuest { thaw_after_ms: limit.0 }),
            GuestOperation::Thaw => Operation::Thaw(v1::ThawGuest {}),
        };
        let request = operate_request(vm, operation);
        let done = self
            .execute(client.actor.clone(), client.address.clone(), request)
            .await
            .map_err(|status| convert_status(&status))?;
        let Some(v1::operate_response::Result::Info(info)) = done.into_inner().result else {
            return Ok(GuestInfo::default());
        };
        let file_system = |v1::GuestFilesystem { mountpoint, device, r#type, total_bytes, used_bytes }| {
            GuestFileSystem { device, mount_point: mountpoint, kind: r#type, used_bytes, total_bytes }
        };
        Ok(GuestInfo {
            agent_version: info.agent_version,
            hostname: info.hostname,
            os: info.os,
            kernel: info.kernel,
            is_frozen: info.frozen,
            users: info.users.into_iter().map(|user| (user.name, user.login_at_ms)).collect(),
            file_systems: info.filesystems.into_iter().map(file_system).collect(),
        })
    }
}
