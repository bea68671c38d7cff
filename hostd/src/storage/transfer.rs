//! Sends images and disks to other hosts, and receives them: the stored bytes without zeros, and then their checksum.
//!
//! The receiver connects to the host with the source and shows a ticket from the leader, so the data never passes a
//! controller. The checksum comes last because it is computed while sending, which saves reading the file twice.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant};

use berth_hoststorage::layers::{Piece, Selection, TreeReceiver};
use berth_hoststorage::moved::mark_moved;
use berth_hoststorage::sidecar::Sidecar;
use berth_hoststorage::sparse::{self, BlockHasher, Blocks};
use berth_libvirt::killpoint::reached;
use berth_model::image::Sha256Digest;
use berth_model::storage::{DiskLocation, Peer};
use berth_model::{Bytes, VmUid};
use berth_pki::{Credentials, ExpectedPeer, Role};
use berth_proto::v1;
use berth_proto::v1::host_read_request::Subject;
use berth_proto::v1::host_transfer_service_client::HostTransferServiceClient;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::outcome::{Result, Wait, failure, require};
use super::tasks::{Entry, Tasks};
use super::{lock, record};
use crate::connection;

/// Chunks of 64 KiB between disk and network: enough to keep both busy.
pub(crate) const QUEUE_LENGTH: usize = 32;
/// A peer that sends nothing for this time counts as unreachable.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// While a device has only zeros, an empty chunk after this many bytes shows the progress.
const EMPTY_CHUNK_DISTANCE: u64 = 16 << 20;
/// A sender may catch up on this much time, because a thread sleeps longer than it asks for.
const BURST: Duration = Duration::from_millis(20);

pub(crate) type ChunkSender = mpsc::Sender<Result<v1::HostReadChunk, Status>>;

/// Takes a disk that comes as several layers. Its own file then stays empty.
pub(super) struct Layers {
    pub(super) receiver: TreeReceiver,
    pub(super) with_snapshots: bool,
}

impl Tasks {
    /// Blocks until the whole file is sent.
    pub(crate) fn send_image(&self, digest: Sha256Digest, chunks: &ChunkSender) -> Result<()> {
        let (size, checksum) = self.send_blocks(&File::open(self.storage.image(digest)?.path)?, chunks)?;
        send_end(chunks, size, checksum, None)
    }

    /// A disk that waits for its first use is sent as an empty file. `layers` is none for a reader that knows none. Blocks.
    pub(crate) fn send_disk(
        &self,
        location: &DiskLocation,
        layers: Option<Selection>,
        chunks: &ChunkSender,
    ) -> Result<()> {
        // The reader describes the pool. Its marker ties that to the ticket, and a LUN has none.
        require!(location.file.device.is_none(), "a LUN is not read through another host");
        let disk = self.storage.disk(location)?;
        // A boot disk has the UID of its VM.
        if self.storage.is_new(VmUid(location.file.id), &disk)? {
            return send_end(chunks, 0, BlockHasher::default().finish(0), None);
        }
        let (size, checksum) = if disk.lower.is_empty() && layers.is_none_or(|layers| !layers.with_snapshots) {
            let (size, checksum) = self.send_blocks(&disk.lock()?, chunks)?;
            require!(size > 0, "the file {} is empty", disk.path.display());
            record::verify(&disk, || Ok(checksum))?;
            (size, checksum)
        } else {
            let selection =
                layers.ok_or_else(|| failure!("the disk has layers; upgrade berth-hostd on the host that reads it"))?;
            disk.tree().pieces(location.file.id, selection)?.send(|Piece { part, offset, data, size }| {
                self.limit_bandwidth(data.len() as u64);
                send(chunks, v1::HostReadChunk { offset, data, size, part, ..Default::default() })
            })?;
            (0, BlockHasher::default().finish(0))
        };
        if location.file.is_created_on_use {
            mark_moved(disk.pool.notes(), location.file.id, None);
        }
        send_end(chunks, size, checksum, disk.read_sidecar(Sidecar::Firmware)?)
    }

    fn send_blocks(&self, file: &File, chunks: &ChunkSender) -> Result<(u64, Sha256Digest)> {
        let (size, mut hasher) = (sparse::length_of(file)?, BlockHasher::default());
        for block in Blocks::new(file, size) {
            let (offset, data) = block?;
            if !data.is_empty() || offset.is_multiple_of(EMPTY_CHUNK_DISTANCE) {
                hasher.update(offset, &data);
                self.limit_bandwidth(data.len() as u64);
                send(chunks, v1::HostReadChunk { offset, data, size, ..Default::default() })?;
            }
        }
        Ok((size, hasher.finish(size)))
    }

    fn limit_bandwidth(&self, bytes: u64) {
        let (now, mut next) = (Instant::now(), lock(&self.next_transfer));
        *next = now.max(*next) + Duration::from_nanos(bytes * 1_000_000_000 / self.config.images.transfer_bandwidth.0);
        let pause = (*next - now).saturating_sub(BURST);
        drop(next);
        std::thread::sleep(pause);
    }

    /// Fills an empty file with at most `max_size` bytes, and returns the last chunk.
    pub(super) fn receive(
        &self,
        entry: &Entry,
        peer: &Peer,
        subject: Subject,
        file: &File,
        max_size: u64,
        mut layers: Option<&mut Layers>,
    ) -> Result<v1::HostReadChunk> {
        let crash_point = if matches!(subject, Subject::Image(_)) { "fetch: receiving" } else { "copy: receiving" };
        let (sender, mut chunks) = mpsc::channel(QUEUE_LENGTH);
        let request = v1::HostReadRequest {
            ticket: peer.ticket.clone(),
            subject: Some(subject),
            takes_parts: layers.is_some(),
            with_snapshots: layers.as_ref().is_some_and(|layers| layers.with_snapshots),
        };
        let reading = Box::pin(read_from(peer.clone(), request, self.credentials.clone(), sender.clone()));
        tokio::spawn(entry.cancelled.clone().run_until_cancelled_owned(async move {
            if let Err(status) = reading.await {
                let _ = sender.send(Err(status)).await;
            }
        }));
        let (host, mut hasher) = (&peer.name, BlockHasher::default());
        let phase = format!("receiving from host {host}");
        loop {
            let chunk = chunks.blocking_recv().unwrap_or_else(|| Err(Status::unavailable("the transfer ended early")));
            entry.monitor.check()?;
            let chunk = match chunk {
                Ok(chunk) => chunk,
                Err(status)
                    if matches!(
                        status.code(),
                        Code::FailedPrecondition | Code::InvalidArgument | Code::Unimplemented
                    ) =>
                {
                    return Err(failure!("host {host}: {}", status.message()));
                }
                // That includes a used or expired ticket, because the leader sends new ones.
                Err(status) => return Err(Wait::Peer { host: host.clone(), message: status.message().into() }.into()),
            };
            if let Some(layers) = layers.as_mut().filter(|_| !chunk.part.is_empty()) {
                let v1::HostReadChunk { part, offset, data, size, .. } = chunk;
                layers.receiver.accept(&Piece { part, offset, data, size })?;
                reached(crash_point);
                entry.monitor.report(&phase, offset, Some(size));
                continue;
            }
            require!(
                chunk.size <= max_size,
                "the file of host {host} has {}, but there is space for only {}",
                Bytes(chunk.size),
                Bytes(max_size)
            );
            require!(
                chunk.offset.saturating_add(chunk.data.len() as u64) <= chunk.size,
                "host {host} sent data beyond the end of its file"
            );
            file.write_all_at(&chunk.data, chunk.offset)
                .map_err(|error| failure!("cannot store the data of host {host}: {error}"))?;
            hasher.update(chunk.offset, &chunk.data);
            reached(crash_point);
            entry.monitor.report(&phase, chunk.offset, Some(chunk.size));
            if let Some(checksum) = &chunk.checksum {
                require!(
                    *checksum == hasher.finish(chunk.size).to_string(),
                    "the data of host {host} arrived with a wrong checksum; try again"
                );
                file.set_len(chunk.size)?;
                file.sync_all()?;
                return Ok(chunk);
            }
        }
    }
}

fn send_end(chunks: &ChunkSender, size: u64, checksum: Sha256Digest, firmware: Option<Vec<u8>>) -> Result<()> {
    send(
        chunks,
        v1::HostReadChunk {
            offset: size,
            data: Vec::new(),
            size,
            checksum: Some(checksum.to_string()),
            firmware,
            part: String::new(),
        },
    )
}

fn send(chunks: &ChunkSender, chunk: v1::HostReadChunk) -> Result<()> {
    chunks.blocking_send(Ok(chunk)).map_err(|_| failure!("the other host has stopped reading"))
}

async fn read_from(
    peer: Peer,
    request: v1::HostReadRequest,
    credentials: Credentials,
    chunks: ChunkSender,
) -> Result<(), Status> {
    let stalled = |_| Status::unavailable(format!("it sent nothing for {} s", STALL_TIMEOUT.as_secs()));
    let expected = ExpectedPeer::with_name(Role::Host, peer.name.as_str());
    let (channel, _) = connection::connect(&peer.address, &credentials, expected).await.map_err(Status::unavailable)?;
    let mut client = HostTransferServiceClient::new(channel);
    let mut stream = timeout(STALL_TIMEOUT, client.read(request)).await.map_err(stalled)??.into_inner();
    while let Some(chunk) = timeout(STALL_TIMEOUT, stream.message()).await.map_err(stalled)?? {
        if chunks.send(Ok(chunk)).await.is_err() {
            break;
        }
    }
    Ok(())
}
