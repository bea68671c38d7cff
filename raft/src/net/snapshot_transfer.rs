//! Transfers snapshots between members: the sender offers one, continues where an earlier attempt stopped, and each
//! chunk is verified.
//!
//! Snapshots use a separate connection and are written in small portions, so that they delay no heartbeat and no
//! barrier.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::transport::Channel;

use super::convert::{self, id_from_wire, id_to_wire};
use super::peers::Peers;
use super::proto;
use super::proto::raft_client::RaftClient;
use crate::local::LocalMember;
use crate::snapshot::{Snapshot, SnapshotFile, SnapshotIdentity};
use crate::status::TransferProgress;
use crate::store::log::run_blocking_io;
use crate::types::Vote;

/// Size of a snapshot chunk in bytes.
const CHUNK_BYTES: usize = 512 * 1024;

/// Number of chunks that are read ahead, and of responses that may be queued.
const MAX_QUEUED_CHUNKS: usize = 2;

/// Loading a large state takes minutes. Without a sign of life meanwhile, the sender would begin again.
const LOADING_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A snapshot transfer to another member.
pub(super) struct SnapshotSender {
    pub(super) peers: Arc<Peers>,
    pub(super) target: u64,
    pub(super) belief: proto::Belief,
    pub(super) vote: Vote,
    pub(super) snapshot: Snapshot,
    /// Maximum time without progress.
    pub(super) stall_timeout: Duration,
    /// Whether the receiver has installed the snapshot, or does not need it.
    pub(super) is_delivered: bool,
}

impl Drop for SnapshotSender {
    fn drop(&mut self) {
        self.peers.end_snapshot_transfer(self.target, self.is_delivered);
    }
}

impl SnapshotSender {
    /// Sends the snapshot, and returns the receiver's vote after it has installed it.
    pub(super) async fn send(mut self, mut client: RaftClient<Channel>) -> Result<Vote, Status> {
        let storing = |error: io::Error| Status::internal(format!("the snapshot cannot be read: {error}"));
        let file = self.snapshot.snapshot.clone();
        let reader = file.clone();
        let last = self.snapshot.meta.last_log_id;
        let SnapshotIdentity { last_log_id: last, length, digest } =
            run_blocking_io(move || reader.identity(last)).await.map_err(storing)?;
        let offer = proto::SnapshotOffer {
            ballot: Some(convert::ballot_to_wire(self.vote)),
            belief: Some(self.belief),
            last: last.map(id_to_wire),
            length,
            digest,
        };
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let first = proto::SnapshotChunk { offer: Some(offer), ..proto::SnapshotChunk::default() };
        sender.send(first).await.expect("the receiver still exists");
        let late = || Status::deadline_exceeded("the receiver of a snapshot made no progress");
        let call = timeout(self.stall_timeout, client.install_snapshot(ReceiverStream::new(receiver)));
        let mut answers = call.await.map_err(|_| late())??.into_inner();
        let mut sender = Some(sender);
        let mut _reading = None;
        loop {
            let answer = timeout(self.stall_timeout, answers.message()).await.map_err(|_| late())??;
            let Some(proto::SnapshotProgress { received, installed }) = answer else {
                return Err(Status::data_loss("the receiver of a snapshot closed the stream without a result"));
            };
            if installed.is_some() {
                self.is_delivered = true;
                return convert::require_ballot(installed);
            }
            self.peers.set_snapshot_progress(self.target, TransferProgress { bytes: received, total_bytes: length });
            if let Some(sender) = sender.take() {
                // The first response contains the offset to start from.
                _reading = Some(AbortOnDropHandle::new(tokio::spawn(read_chunks(file.clone(), received, sender))));
            }
        }
    }
}

/// Reads the snapshot file and queues its chunks.
async fn read_chunks(file: SnapshotFile, from: u64, sender: mpsc::Sender<proto::SnapshotChunk>) {
    let mut offset = from;
    loop {
        let reader = file.clone();
        let data = match run_blocking_io(move || reader.read_at(offset, CHUNK_BYTES)).await {
            Ok(data) => Bytes::from(data),
            Err(error) => {
                // The receiver notices that the end is missing, and fails this attempt.
                tracing::error!(%error, "could not read a snapshot to send it");
                return;
            }
        };
        if data.is_empty() {
            return;
        }
        let length = u64::try_from(data.len()).expect("a message's length fits into 64 bits");
        let crc32 = berth_frame::crc32(&data);
        if sender.send(proto::SnapshotChunk { offer: None, offset, data, crc32 }).await.is_err() {
            return;
        }
        offset += length;
    }
}

/// The stream of received chunks.
pub(super) type ChunkStream = BoxStream<'static, Result<proto::SnapshotChunk, Status>>;

/// Receives and installs a snapshot; the returned stream reports the progress.
pub(super) fn receive_snapshot(
    local: Arc<LocalMember>,
    offer: proto::SnapshotOffer,
    vote: Vote,
    chunks: ChunkStream,
) -> BoxStream<'static, Result<proto::SnapshotProgress, Status>> {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    tokio::spawn(async move {
        let last = match receive_and_install(&local, offer, vote, chunks, &sender).await {
            Ok(vote) => {
                Ok(proto::SnapshotProgress { received: offer.length, installed: Some(convert::ballot_to_wire(vote)) })
            }
            Err(status) => Err(status),
        };
        // Ignored if the sender has disconnected.
        let _ = sender.send(last).await;
    });
    ReceiverStream::new(receiver).boxed()
}

async fn receive_and_install(
    local: &LocalMember,
    offer: proto::SnapshotOffer,
    vote: Vote,
    mut chunks: ChunkStream,
    answers: &mpsc::Sender<Result<proto::SnapshotProgress, Status>>,
) -> Result<Vote, Status> {
    let storing = |error: io::Error| match error.kind() {
        io::ErrorKind::InvalidData => Status::data_loss(error.to_string()),
        _ => Status::internal(format!("the snapshot cannot be stored: {error}")),
    };
    let own = local.metrics().vote;
    if own > vote {
        // The sender is no longer the leader; the higher vote tells it so.
        return Ok(own);
    }
    let proto::SnapshotOffer { last, length, digest, .. } = offer;
    let identity = SnapshotIdentity { last_log_id: last.map(id_from_wire), length, digest };
    let snapshots = Arc::clone(&local.snapshots);
    let mut incoming = run_blocking_io(move || snapshots.start_receiving(identity)).await.map_err(storing)?;
    loop {
        let received = incoming.received();
        if answers.send(Ok(proto::SnapshotProgress { received, installed: None })).await.is_err() {
            return Err(Status::cancelled("the sender has disconnected"));
        }
        if received == length {
            break;
        }
        let Some(chunk) = chunks.next().await else {
            return Err(Status::data_loss(format!("the snapshot ended after {received} of {length} bytes")));
        };
        local.record_leader_contact();
        let proto::SnapshotChunk { offer: _, offset, data, crc32 } = chunk?;
        // The data before a damaged chunk is kept, because `incoming` stores it when it is dropped.
        incoming =
            run_blocking_io(move || incoming.push(offset, &data, crc32).map(|()| incoming)).await.map_err(storing)?;
    }
    let snapshot = run_blocking_io(move || incoming.finish()).await.map_err(storing)?;
    let response = with_signs_of_life(local.raft.install_full_snapshot(vote, snapshot.clone()), length, answers).await;
    let response = response.map_err(|fatal| Status::unavailable(format!("the called member has stopped: {fatal}")))?;
    // If the snapshot was not needed any more, the received file still exists.
    snapshot.snapshot.discard_incoming();
    Ok(response.vote)
}

async fn with_signs_of_life<T>(
    work: impl Future<Output = T>,
    received: u64,
    answers: &mpsc::Sender<Result<proto::SnapshotProgress, Status>>,
) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        match timeout(LOADING_REPORT_INTERVAL, &mut work).await {
            Ok(result) => return result,
            // The work goes on without a sender too.
            Err(_) => drop(answers.try_send(Ok(proto::SnapshotProgress { received, installed: None }))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_loading_does_not_look_stalled() {
        let (answers, mut heard) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let limit = crate::Timing::default().snapshot_stall_timeout / 2;
        tokio::spawn(async move { with_signs_of_life(tokio::time::sleep(limit * 10), 7, &answers).await });
        while let Some(answer) = timeout(limit, heard.recv()).await.unwrap() {
            assert_eq!(answer.unwrap().received, 7);
        }
    }
}
