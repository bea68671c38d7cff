//! Passes orders about networks and system disks to `berth-appliance`, because the daemons may not change the system.

use std::io;

use berth_proto::status::to_status;
use berth_proto::v1;
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tonic::{Code, Response, Status};

/// Exists on a machine with a mirrored system, and says why that lacks a disk.
pub const MIRROR_PROBLEM_FILE: &str = "/run/berth-mirror";
const SOCKET: &str = "/run/berth-appliance.sock";

/// The error for all that a machine does not do.
pub fn refusal(reason: impl Into<String>) -> Status {
    to_status(Code::FailedPrecondition, "BE-6031", reason.into(), None)
}

/// Returns the state of this machine after the order.
pub async fn relay(order: &v1::ApplianceOrder) -> Result<Response<v1::Appliance>, Status> {
    crate::install::running_version().map_err(|error| refusal(error.to_string()))?;
    let outcome = exchange(order).await.map_err(|error| {
        let reason = format!("berth-appliance.socket gives no answer: {error}");
        to_status(Code::Unavailable, "BE-6032", reason, None)
    })?;
    outcome.appliance.map(Response::new).ok_or_else(|| refusal(outcome.refusal))
}

async fn exchange(order: &v1::ApplianceOrder) -> io::Result<v1::ApplianceOutcome> {
    let mut stream = UnixStream::connect(SOCKET).await?;
    stream.write_all(&order.encode_length_delimited_to_vec()).await?;
    stream.shutdown().await?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await?;
    Ok(v1::ApplianceOutcome::decode_length_delimited(answer.as_slice())?)
}
