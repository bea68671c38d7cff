//! API service for backups: streams the state at one revision as a file.

use std::io::{self, Write};
use std::sync::Arc;

use berth_model::access::Right;
use berth_proto::v1;
use berth_proto::v1::backup_service_server::BackupService;
use berth_state::backup;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use super::{ServiceContext, caller};

pub(super) struct Service(pub(super) ServiceContext);

/// Pieces that may wait for the client. A slow client delays only the writing of its backup.
const MAX_QUEUED_PIECES: usize = 4;
/// Bytes in one message of the stream.
const PIECE_BYTES: usize = 256 << 10;

impl BackupService for Service {
    type BackupStream = BoxStream<'static, Result<v1::BackupPiece, Status>>;

    async fn backup(&self, request: Request<v1::BackupRequest>) -> Result<Response<Self::BackupStream>, Status> {
        // The backup contains every change that was acknowledged before the request, and none made after the view was taken.
        let actor = caller::authorise_cluster_wide(&self.0, &request, Right::ClusterBackup).await?;
        let view = self.0.cluster_handle.applied_state();
        tracing::info!(%actor, revision = view.revision.0, "creating a backup");
        let (pieces, receiver) = mpsc::channel::<io::Result<Bytes>>(MAX_QUEUED_PIECES);
        let head = backup::header(&view, &self.0.own_member.name, crate::environment::now());
        tokio::task::spawn_blocking(move || {
            let out = PieceWriter { pieces: pieces.clone(), buffer: Vec::with_capacity(PIECE_BYTES) };
            if let Err(failure) = write(out, &head, &view) {
                // If this fails, the client has disconnected and needs no error.
                let _ = pieces.blocking_send(Err(failure));
            }
        });
        let stream = ReceiverStream::new(receiver).map_ok(|bytes| v1::BackupPiece { bytes: bytes.to_vec() }).map_err(
            |failure| {
                let message = format!("this controller cannot create the backup: {failure}");
                berth_proto::status::to_status(Code::Internal, "BE-9001", message, None)
            },
        );
        Ok(Response::new(stream.boxed()))
    }
}

fn write(out: PieceWriter, head: &berth_frame::backup::Header, view: &Arc<berth_state::Cluster>) -> io::Result<()> {
    backup::write(out, head, view).map(drop)
}

/// Sends written data to the stream, in pieces.
struct PieceWriter {
    pieces: mpsc::Sender<io::Result<Bytes>>,
    buffer: Vec<u8>,
}

impl Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PIECE_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        if self.buffer.len() == PIECE_BYTES {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let piece = std::mem::replace(&mut self.buffer, Vec::with_capacity(PIECE_BYTES));
        let disconnected = || io::Error::new(io::ErrorKind::BrokenPipe, "the client disconnected");
        self.pieces.blocking_send(Ok(Bytes::from(piece))).map_err(|_| disconnected())
    }
}
