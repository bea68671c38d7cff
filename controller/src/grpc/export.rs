//! Exports a disk of a snapshot: a host writes it into one file, which this controller passes on to the client.

use std::sync::Arc;

use berth_control::admit::{self, Target};
use berth_control::storage::{host_for_file, is_marked_damaged};
use berth_model::access::Right;
use berth_model::host::Host;
use berth_model::storage::{JobResult, Task, TaskStatus, Work};
use berth_model::{Name, Uid};
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_state::Rejection;
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status};

use super::{ServiceContext, auth, caller, error};
use crate::access_log::AccessLogEntry;

pub(super) type ExportStream = ReceiverStream<Result<v1::ExportChunk, Status>>;
type ExportSender = mpsc::Sender<Result<v1::ExportChunk, Status>>;

/// Chunks of about a MiB that wait for the client: a slow client slows the host down.
const MAX_QUEUED_CHUNKS: usize = 4;

pub(super) async fn start(
    context: &ServiceContext,
    request: Request<v1::ExportSnapshotRequest>,
) -> Result<ExportStream, Status> {
    let from = auth::client_address(&request);
    let (reader, request) = caller::parse_read_request(context, request).await?;
    let project = admit::parse_project(&request.project).map_err(error::status)?;
    reader.authorise_in_project(Right::VolumeUse, &project).map_err(error::status)?;
    let view = reader.authorise_in_project(Right::VolumeCreate, &project).map_err(error::status)?;
    let snapshot =
        admit::find_snapshot(view, &Target::named(&request.project, &request.name)).map_err(error::status)?;
    let file = &admit::find_snapshot_disk(snapshot, &request.volume).map_err(error::status)?.file;
    let refused = |reason| error::status(Rejection::StorageRefused { reason }.into());
    if !snapshot.is_written() {
        return Err(refused(format!("{} is still being written", snapshot.meta.name)));
    }
    let (host, location) = host_for_file(view, file)
        .zip(view.locate(file))
        .ok_or_else(|| refused(format!("no host that has this disk in pool {} is alive", file.pool)))?;
    // With the file in the hash, no text of a client names another task.
    let hash: [u8; 32] = Sha256::digest(format!("{}/{}", file.id, request.export_id)).into();
    let id = Uid::from_bits(u128::from_le_bytes(hash.as_chunks::<16>().0[0]));
    let secret = context.cluster_handle.secret_of_pool(view, &file.pool).map_err(error::status)?;
    let task = Task { id, work: Work::Export(location), secret, is_cancelled: false };
    context.access_log.record(AccessLogEntry {
        actor: reader.actor().to_string(),
        from,
        method: "SnapshotService/ExportSnapshot".into(),
        about: format!("{project}/{}", snapshot.meta.name),
        outcome: "ok".into(),
        ..AccessLogEntry::default()
    });
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let (context, host) = (context.clone(), Arc::clone(&view.hosts[&host.uid()]));
    tokio::spawn(async move {
        let failure = tokio::select! {
            result = forward(&context, &host, &project, task, request.offset, &sender) => result.err(),
            () = context.shutdown.cancelled() => Some(Status::unavailable("this controller is shutting down")),
            () = sender.closed() => None,
        };
        if let Some(status) = failure {
            drop(sender.send(Err(status)).await);
        }
    });
    Ok(ReceiverStream::new(receiver))
}

async fn forward(
    context: &ServiceContext,
    host: &Host,
    project: &Name,
    task: Task,
    offset: u64,
    sender: &ExportSender,
) -> Result<(), Status> {
    let hosts = &context.storage_hosts;
    let failed =
        |message| to_status(Code::FailedPrecondition, "BE-6040", format!("the export failed: {message}"), None);
    let unavailable = |status: Status| error::host_unavailable(&host.meta.name, &status);
    if let Work::Export(disk) = &task.work
        && let Some(image) = disk.file.image.filter(|image| !host.images.contains_key(image))
    {
        crate::storage::fetch_image(&context.cluster_handle, hosts, host.uid(), image).await.map_err(failed)?;
    }
    let failure = loop {
        match hosts.run_task(host, &task).await.map_err(unavailable)? {
            TaskStatus::Ended(JobResult::Failed { message }) => break Some(message),
            TaskStatus::Ended(_) => break None,
            TaskStatus::Running(progress) => {
                drop(sender.send(Ok(v1::ExportChunk { progress: Some(progress.into()), ..Default::default() })).await);
            }
        }
    };
    let control = &context.cluster_handle;
    if let Work::Export(disk) = &task.work
        && (failure.is_some() || is_marked_damaged(&control.applied_state(), project, &disk.file))
    {
        crate::storage::update_marks(control, hosts, host, project, &disk.file).await;
    }
    if let Some(message) = failure {
        return Err(failed(message));
    }
    let request = v1::HostExportRequest { task: task.id.to_string(), offset };
    let mut chunks =
        hosts.call(host, |mut client| async move { client.read_export(request).await }).await.map_err(unavailable)?;
    while let Some(v1::HostExportChunk { data, size, sha256 }) = chunks.message().await.map_err(unavailable)? {
        if sender.send(Ok(v1::ExportChunk { progress: None, data, size_bytes: size, sha256 })).await.is_err() {
            return Ok(());
        }
    }
    // Removes the file, also if the client disconnects at its last byte.
    let (hosts, host) = (hosts.clone(), host.clone());
    tokio::spawn(async move { hosts.run_task(&host, &Task { is_cancelled: true, ..task }).await });
    Ok(())
}
