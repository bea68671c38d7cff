//! Exports a disk of a snapshot, or a part of its file systems: a host writes one file, which this controller passes on.

use berth_control::admit::{self, Target};
use berth_control::storage::{Export, ExportError};
use berth_model::Uid;
use berth_model::access::Right;
use berth_model::storage::Progress;
use berth_proto::status::to_status;
use berth_proto::v1;
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status};

use super::{ServiceContext, auth, caller, error};
use crate::access_log::AccessLogEntry;

pub(super) type ExportStream = ReceiverStream<Result<v1::ExportChunk, Status>>;
pub(super) type ListingStream = ReceiverStream<Result<v1::BackupListing, Status>>;
type ExportSender = mpsc::Sender<Result<v1::ExportChunk, Status>>;

/// Chunks of about a MiB that wait for the client: a slow client slows the host down.
const MAX_QUEUED_CHUNKS: usize = 4;

pub(super) async fn start(
    context: &ServiceContext,
    request: Request<v1::ExportSnapshotRequest>,
) -> Result<ExportStream, Status> {
    open(context, request, false).await
}

pub(super) async fn list_files(
    context: &ServiceContext,
    request: Request<v1::ListBackupFilesRequest>,
) -> Result<ListingStream, Status> {
    /// Above the longest listing that a host writes.
    const MAX_BYTES: usize = 8 << 20;
    let request = request.map(|v1::ListBackupFilesRequest { consistency, project, name, path }| {
        let export_id = uuid::Uuid::now_v7().to_string();
        v1::ExportSnapshotRequest { consistency, project, name, path, export_id, ..Default::default() }
    });
    let mut chunks = open(context, request, true).await?.into_inner();
    Ok(spawn_stream(context, |_, sender| async move {
        let mut encoded = Vec::new();
        while let Some(chunk) = chunks.recv().await.transpose()?.filter(|_| encoded.len() < MAX_BYTES) {
            encoded.extend_from_slice(&chunk.data);
            if chunk.progress.is_some() {
                drop(sender.send(Ok(v1::BackupListing::default())).await);
            }
        }
        let listing =
            v1::BackupListing::decode(&*encoded).map_err(|_| Status::internal("the host has sent an invalid listing"));
        drop(sender.send(listing).await);
        Ok(())
    }))
}

async fn open(
    context: &ServiceContext,
    request: Request<v1::ExportSnapshotRequest>,
    is_listing: bool,
) -> Result<ExportStream, Status> {
    let from = auth::client_address(&request);
    let (reader, request) = caller::parse_read_request(context, request).await?;
    let project = admit::parse_project(&request.project).map_err(error::status)?;
    reader.authorise_in_project(Right::VolumeUse, &project).map_err(error::status)?;
    let view = reader.authorise_in_project(Right::VolumeCreate, &project).map_err(error::status)?;
    let snapshot =
        &admit::find_snapshot(view, &Target::named(&request.project, &request.name)).map_err(error::status)?;
    let (seal, path) = (context.cluster_handle.seal(), request.path.escape_ascii().to_string());
    let export = match (is_listing || !path.is_empty(), request.volume.as_str()) {
        (false, volume) => Export::plan(view, seal, snapshot, volume),
        (true, "") => Export::plan_files(view, seal, snapshot, &request.path, is_listing),
        (true, _) => {
            return Err(to_status(Code::InvalidArgument, "BE-1007", "name either a volume or a path".to_owned(), None));
        }
    };
    let export = export.map_err(error::status)?;
    // With the file in the hash, no text of a client names another task.
    let hash: [u8; 32] = Sha256::digest(format!("{}/{}{path}", export.disk.file.id, request.export_id)).into();
    let id = Uid::from_bits(u128::from_le_bytes(hash.as_chunks::<16>().0[0]));
    context.access_log.record(AccessLogEntry {
        actor: reader.actor().to_string(),
        from,
        method: format!("SnapshotService/{}", if is_listing { "ListBackupFiles" } else { "ExportSnapshot" }),
        about: format!("{project}/{} {path}", snapshot.meta.name).trim_end().into(),
        outcome: "ok".into(),
        ..AccessLogEntry::default()
    });
    Ok(spawn_stream(
        context,
        |context, sender| async move { forward(&context, export, id, request.offset, &sender).await },
    ))
}

/// Runs `work` until it ends, its client goes, or this controller stops.
pub(super) fn spawn_stream<T: Send + 'static, F: Future<Output = Result<(), Status>> + Send + 'static>(
    context: &ServiceContext,
    work: impl FnOnce(ServiceContext, mpsc::Sender<Result<T, Status>>) -> F,
) -> ReceiverStream<Result<T, Status>> {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let (work, context) = (work(context.clone(), sender.clone()), context.clone());
    tokio::spawn(async move {
        let failure = tokio::select! {
            result = work => result.err(),
            () = context.shutdown.cancelled() => Some(Status::unavailable("this controller is shutting down")),
            () = sender.closed() => None,
        };
        if let Some(status) = failure {
            drop(sender.send(Err(status)).await);
        }
    });
    ReceiverStream::new(receiver)
}

async fn forward(
    context: &ServiceContext,
    export: Export,
    task: Uid,
    offset: u64,
    sender: &ExportSender,
) -> Result<(), Status> {
    let (hosts, host) = (&context.hosts.storage, &export.host);
    let unavailable = |status: Status| error::host_unavailable(&host.meta.name, &status);
    let report = |progress: Progress| async move {
        drop(sender.send(Ok(v1::ExportChunk { progress: Some(progress.into()), ..Default::default() })).await);
    };
    context.cluster_handle.write_export(&context.hosts, &export, task, report).await.map_err(|error| match error {
        ExportError::NoAnswer(error) => unavailable(Status::unavailable(error.to_string())),
        ExportError::Failed(message) => {
            to_status(Code::FailedPrecondition, "BE-6040", format!("the export failed: {message}"), None)
        }
    })?;
    let request = v1::HostExportRequest { task: task.to_string(), offset };
    let mut chunks =
        hosts.call(host, |mut client| async move { client.read_export(request).await }).await.map_err(unavailable)?;
    while let Some(v1::HostExportChunk { data, size, sha256 }) = chunks.message().await.map_err(unavailable)? {
        if sender.send(Ok(v1::ExportChunk { progress: None, data, size_bytes: size, sha256 })).await.is_err() {
            return Ok(());
        }
    }
    // Removes the file, also if the client disconnects at its last byte.
    let hosts = hosts.clone();
    tokio::spawn(async move { hosts.run_task(&export.host, &export.task(task, true)).await });
    Ok(())
}
