//! Requests to the guest of a VM, which the controller passes on to its host.

use std::time::Duration;

use async_trait::async_trait;
use berth_model::host::Host;
use berth_model::{Meta, Millis, Uid};
use bytes::Bytes;
use futures::stream::BoxStream;
use serde_json::{Value, json};

use super::Subject;
use super::power::is_paused;
use crate::json::Json as _;
use crate::status::{Result, Status};
use crate::wire::request::Call;
use crate::wire::response::{self, Response};
use crate::{Api, Client};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GuestEndpoint {
    Console,
    Screen,
    /// A TCP port of the guest.
    Port(u16),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GuestOperation {
    Info,
    Reboot,
    /// The host thaws the file systems after this time; 0: after its default.
    Freeze(Millis),
    Thaw,
}

/// What a probe tries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GuestCheck {
    /// The guest accepts a connection at this TCP port.
    Port(u16),
    /// The guest answers this request with a status from 200 to 399.
    Http {
        port: u16,
        request: String,
    },
    Agent,
}

/// What the agent of a guest reports.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GuestInfo {
    pub agent_version: String,
    pub hostname: String,
    pub os: String,
    pub kernel: String,
    pub is_frozen: bool,
    /// Name, and login time in milliseconds since 1970.
    pub users: Vec<(String, u64)>,
    pub file_systems: Vec<GuestFileSystem>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GuestFileSystem {
    pub device: String,
    pub mount_point: String,
    pub kind: String,
    pub used_bytes: u64,
    pub total_bytes: u64,
}

/// The way to the guests of running VMs, and to the hosts of uploads.
#[async_trait]
pub trait Guests: Send + Sync + 'static {
    /// Gives a host the part of an upload that begins at `offset`, and returns how much it has now. Fails with 503 while
    /// the host cannot be reached or does not know the job yet.
    async fn write_upload(&self, host: &Host, job: Uid, offset: u64, data: Vec<u8>) -> Result<u64>;

    /// Connects to the VM with this metadata, and returns its output. The connection ends when that is dropped.
    async fn attach(
        &self,
        client: &Client,
        vm: &Meta,
        endpoint: GuestEndpoint,
        input: BoxStream<'static, Bytes>,
    ) -> Result<BoxStream<'static, Bytes>>;

    /// Whether the guest passes; none if it could not be asked. `timeout` is for its answer, not for the way to it.
    async fn check(&self, vm: &Meta, check: &GuestCheck, timeout: Duration) -> Option<bool>;

    /// Returns information only for [`GuestOperation::Info`].
    async fn operate(&self, client: &Client, vm: &Meta, operation: GuestOperation) -> Result<GuestInfo>;
}

impl Api {
    pub(super) async fn ask_guest(
        &self,
        call: &Call,
        name: &str,
        subject: &Subject,
        options: &Value,
    ) -> Result<Response> {
        let vm = subject.running()?;
        if is_paused(vm) {
            return Err(subject.target.conflict("VMI is paused"));
        }
        let operation = match name {
            "softreboot" => GuestOperation::Reboot,
            "freeze" => GuestOperation::Freeze(parse_duration(options["unfreezeTimeout"].text())?),
            "unfreeze" => GuestOperation::Thaw,
            _ => GuestOperation::Info,
        };
        let info = self.guests.operate(&call.client, &vm.meta, operation).await?;
        let user = |(name, at): &(String, u64)| json!({"userName": name, "loginTime": at / 1000});
        let file_system = |GuestFileSystem { device, mount_point, kind, used_bytes, total_bytes }: &GuestFileSystem| json!({"diskName": device, "mountPoint": mount_point, "fileSystemType": kind, "usedBytes": used_bytes, "totalBytes": total_bytes});
        let (users, file_systems): (Value, Value) =
            (info.users.iter().map(user).collect(), info.file_systems.iter().map(file_system).collect());
        let answer = match name {
            "guestosinfo" => json!({
                "guestAgentVersion": info.agent_version, "hostname": info.hostname,
                "os": {"prettyName": info.os, "kernelRelease": info.kernel},
                "userList": users, "fsInfo": {"disks": file_systems},
                "fsFreezeStatus": if info.is_frozen { "frozen" } else { "thawed" },
            }),
            "userlist" => json!({"metadata": {}, "items": users}),
            "filesystemlist" => json!({"metadata": {}, "items": file_systems}),
            _ => return Ok(response::empty(200)),
        };
        Ok(response::json(200, &answer))
    }
}

/// A duration as Go writes it, such as `5m0s`.
fn parse_duration(text: &str) -> Result<Millis> {
    let duration = if text.is_empty() { Some(jiff::SignedDuration::ZERO) } else { text.parse().ok() };
    let millis = duration.and_then(|duration| u64::try_from(duration.as_millis()).ok());
    millis.map(Millis).ok_or_else(|| Status::bad_request("unfreezeTimeout must be a duration such as 5m"))
}
