//! Gives the Kubernetes API the way to guests that the gRPC API has.

use std::future::ready;

use async_trait::async_trait;
use berth_kube::{Client, GuestEndpoint, GuestFileSystem, GuestInfo, GuestOperation, Guests, Status};
use berth_model::Meta;
use berth_proto::v1;
use berth_proto::v1::attach_input::Input;
use berth_proto::v1::attach_output::Output;
use berth_proto::v1::operation::Operation;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tonic::Code;

use crate::grpc::access::Service;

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

#[async_trait]
impl Guests for Service {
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
        let target = v1::AttachTarget {
            project: vm.project.to_string(),
            name: vm.name.to_string(),
            expected_uid: Some(vm.uid.to_string()),
            door: Some(v1::Door { door: Some(wire_endpoint) }),
        };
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

    async fn operate(&self, client: &Client, vm: &Meta, operation: GuestOperation) -> Result<GuestInfo, Status> {
        let operation = match operation {
            GuestOperation::Info => Operation::Info(v1::GetGuestInfo {}),
            GuestOperation::Reboot => Operation::Reboot(v1::RebootGuest {}),
            GuestOperation::Freeze(limit) => Operation::Freeze(v1::FreezeGuest { thaw_after_ms: limit.0 }),
            GuestOperation::Thaw => Operation::Thaw(v1::ThawGuest {}),
        };
        let request = v1::OperateRequest {
            project: vm.project.to_string(),
            name: vm.name.to_string(),
            expected_uid: Some(vm.uid.to_string()),
            operation: Some(v1::Operation { operation: Some(operation) }),
            within_ms: 0,
        };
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
