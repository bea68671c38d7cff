//! The storage services: tasks for controllers, and images and disks for hosts with a ticket.

use std::collections::HashMap;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use berth_hoststorage::layers::Selection;
use berth_model::Name;
use berth_model::failover::WitnessCall;
use berth_model::image::Sha256Digest;
use berth_model::storage::{BackupCall, BackupCheck, DiskLocation, DiskSearch, PoolKind, PoolProbe};
use berth_pki::ticket::{Right, TicketVerifier};
use berth_proto::convert::parse_field;
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::host_read_request::Subject;
use berth_proto::v1::host_storage_service_server::HostStorageService;
use berth_proto::v1::host_transfer_service_server::HostTransferService;
use tokio::sync::{Mutex as AsyncMutex, Semaphore, mpsc};
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use super::{client_identity, missing_field_error, ticket_rejected_error};
use crate::ceph::booking::Booking;
use crate::clock::now;
use crate::storage::tasks::Tasks;
use crate::storage::transfer::QUEUE_LENGTH;

/// Files that are sent at the same time. Each takes a thread and a queue of up to 8 MiB.
const MAX_STREAMS: usize = 32;
/// The leader asks again every second, also other hosts.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_UPLOAD_CHUNK_BYTES: usize = 2 << 20;
const EXPORT_CHUNK_BYTES: u64 = 256 << 10;

type Stream<T> = ReceiverStream<Result<T, Status>>;

#[derive(Clone)]
pub(super) struct Service {
    tasks: Arc<Tasks>,
    tickets: Arc<Mutex<TicketVerifier>>,
    stream_slots: Arc<Semaphore>,
    /// By pool, so that one that hangs blocks only one thread.
    witness_turns: Arc<AsyncMutex<HashMap<Name, Arc<AsyncMutex<()>>>>>,
}

impl Service {
    pub(super) fn new(tasks: Arc<Tasks>, tickets: Arc<Mutex<TicketVerifier>>) -> Self {
        Self { tasks, tickets, stream_slots: Arc::new(Semaphore::new(MAX_STREAMS)), witness_turns: Arc::default() }
    }

    /// Answers with what a blocking function sends.
    fn stream<T: Send + 'static>(
        &self,
        send: impl FnOnce(&Tasks, &mpsc::Sender<Result<T, Status>>) -> anyhow::Result<()> + Send + 'static,
    ) -> Result<Response<Stream<T>>, Status> {
        let slot = Arc::clone(&self.stream_slots).try_acquire_owned();
        let slot =
            slot.map_err(|_| Status::resource_exhausted(format!("the host is already sending {MAX_STREAMS} files")))?;
        let (tasks, (sender, receiver)) = (Arc::clone(&self.tasks), mpsc::channel(QUEUE_LENGTH));
        spawn_blocking(move || {
            if let Err(error) = send(&tasks, &sender) {
                let _ = sender.blocking_send(Err(failed(error))); // the reader may be gone
            }
            drop(slot);
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

impl HostStorageService for Service {
    type ReadExportStream = Stream<v1::HostExportChunk>;

    async fn run_task(&self, request: Request<v1::HostTask>) -> Result<Response<v1::HostTaskStatus>, Status> {
        let status = self.tasks.run(request.into_inner().try_into().map_err(invalid)?).await;
        Ok(Response::new((&status).into()))
    }

    async fn get_task(&self, request: Request<v1::HostTaskId>) -> Result<Response<v1::HostTaskStatus>, Status> {
        let status = self.tasks.status(parse_field(&request.get_ref().id, "id").map_err(invalid)?);
        Ok(Response::new((&status.ok_or_else(unknown_task)?).into()))
    }

    async fn probe_pools(&self, request: Request<v1::HostPoolProbes>) -> Result<Response<v1::HostPoolStates>, Status> {
        let probes: Result<Vec<_>, _> = request.into_inner().probes.into_iter().map(PoolProbe::try_from).collect();
        let probes = probes.map_err(invalid)?;
        // Only a request about all pools names the built-in one.
        if probes.iter().any(|probe| probe.pool.kind == PoolKind::Local) {
            let (tasks, pools): (_, Vec<_>) =
                (Arc::clone(&self.tasks), probes.iter().map(|probe| probe.pool.uid).collect());
            spawn_blocking(move || tasks.ceph_connections().retain(&pools));
        }
        let running: Vec<_> =
            probes.into_iter().map(|probe| tokio::spawn(Arc::clone(&self.tasks).probe_pool(probe))).collect();
        let mut pools = Vec::new();
        for probe in running {
            pools.push((&probe.await.map_err(panicked)?).into());
        }
        Ok(Response::new(v1::HostPoolStates { pools }))
    }

    async fn witness(&self, request: Request<v1::WitnessCalls>) -> Result<Response<v1::WitnessCounters>, Status> {
        let calls: Result<Vec<_>, _> = request.into_inner().calls.into_iter().map(WitnessCall::try_from).collect();
        let calls = calls.map_err(invalid)?;
        let Some(first) = calls.first() else { return Ok(Response::new(v1::WitnessCounters::default())) };
        let mut pools = self.witness_turns.lock().await;
        let turn = Arc::clone(pools.entry(first.slot.pool.clone()).or_default());
        drop(pools);
        let tasks = Arc::clone(&self.tasks);
        let values = timeout(WITNESS_TIMEOUT, async {
            let turn = turn.lock_owned().await;
            spawn_blocking(move || {
                let _turn = turn;
                calls
                    .iter()
                    .map(|call| berth_keeper::slots::witness(call, tasks.ceph_connections()))
                    .collect::<Result<Vec<_>, _>>()
            })
            .await
        });
        let values = values.await.map_err(|_| Status::unavailable("the pool does not answer"))?.map_err(panicked)?;
        Ok(Response::new(v1::WitnessCounters { values: values.map_err(failed)? }))
    }

    async fn check_backups(
        &self,
        request: Request<v1::HostBackupCheck>,
    ) -> Result<Response<v1::HostBackupDamage>, Status> {
        let (tasks, check) = (Arc::clone(&self.tasks), BackupCheck::try_from(request.into_inner()).map_err(invalid)?);
        let damaged = spawn_blocking(move || tasks.check_backups(&check)).await.map_err(panicked)?.map_err(failed)?;
        let reasons = damaged.into_iter().map(|(backup, reason)| (backup.to_string(), reason)).collect();
        Ok(Response::new(v1::HostBackupDamage { reasons }))
    }

    async fn call_backup_pool(
        &self,
        request: Request<v1::HostBackupCall>,
    ) -> Result<Response<v1::HostBackupAnswer>, Status> {
        let (tasks, call) = (Arc::clone(&self.tasks), BackupCall::try_from(request.into_inner()).map_err(invalid)?);
        let answer = spawn_blocking(move || tasks.call_backup_pool(&call)).await.map_err(panicked)?.map_err(failed)?;
        Ok(Response::new((&answer).into()))
    }

    async fn run_ceph_order(
        &self,
        request: Request<v1::HostCephOrder>,
    ) -> Result<Response<v1::HostCephReport>, Status> {
        let (tasks, order) = (Arc::clone(&self.tasks), request.get_ref().clone());
        if spawn_blocking(move || Booking::store(&tasks.config.data_dir, &order))
            .await
            .map_err(panicked)?
            .map_err(failed)?
        {
            self.tasks.storage.ceph_booking_changed.notify_one();
        }
        let report = crate::ceph::relay(&self.tasks.config, request.get_ref()).await;
        report.map(Response::new).map_err(|error| failed(format!("{error:#}")))
    }

    async fn list_disks(&self, request: Request<v1::HostDiskSearch>) -> Result<Response<v1::HostDiskListing>, Status> {
        let (tasks, search) = (Arc::clone(&self.tasks), DiskSearch::try_from(request.into_inner()).map_err(invalid)?);
        let listing = spawn_blocking(move || tasks.list_disks(&search)).await.map_err(panicked)?.map_err(failed)?;
        Ok(Response::new((&listing).into()))
    }

    async fn write_upload(
        &self,
        request: Request<v1::HostUploadChunk>,
    ) -> Result<Response<v1::HostUploadState>, Status> {
        let v1::HostUploadChunk { task, offset, data } = request.into_inner();
        if data.len() > MAX_UPLOAD_CHUNK_BYTES {
            return Err(invalid("data: a chunk has at most 2 MiB"));
        }
        let (tasks, task) = (Arc::clone(&self.tasks), parse_field(&task, "task").map_err(invalid)?);
        let written = spawn_blocking(move || tasks.write_upload(task, offset, &data)).await.map_err(panicked)?;
        let received = written.map_err(failed)?.ok_or_else(unknown_task)?;
        Ok(Response::new(v1::HostUploadState { received }))
    }

    async fn read_export(
        &self,
        request: Request<v1::HostExportRequest>,
    ) -> Result<Response<Self::ReadExportStream>, Status> {
        let v1::HostExportRequest { task, mut offset } = request.into_inner();
        let (tasks, task) = (Arc::clone(&self.tasks), parse_field(&task, "task").map_err(invalid)?);
        let (file, digest) =
            spawn_blocking(move || tasks.open_export(task)).await.map_err(panicked)?.ok_or_else(unknown_task)?;
        self.stream(move |_, chunks| {
            let size = file.metadata()?.len();
            anyhow::ensure!(offset <= size, "the export has only {size} bytes");
            loop {
                let mut data = vec![0; usize::try_from((size - offset).min(EXPORT_CHUNK_BYTES))?];
                file.read_exact_at(&mut data, offset)?;
                offset += data.len() as u64;
                chunks.blocking_send(Ok(v1::HostExportChunk { data, size, sha256: digest.to_string() }))?;
                if offset == size {
                    return Ok(());
                }
            }
        })
    }
}

impl HostTransferService for Service {
    type ReadStream = Stream<v1::HostReadChunk>;

    async fn read(&self, request: Request<v1::HostReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let bearer = client_identity(&request)?;
        let v1::HostReadRequest { ticket, subject, takes_parts, with_snapshots } = request.into_inner();
        let ticket = self.tickets.lock().unwrap_or_else(PoisonError::into_inner).redeem(
            &ticket,
            &bearer,
            now().wall.as_millis(),
        );
        let ticket = ticket.map_err(|error| ticket_rejected_error(&error))?;
        let require = |right: Right, name: String| {
            if ticket.right == right && ticket.vm_uid == name {
                Ok(())
            } else {
                Err(ticket_rejected_error(&format!("it is not for {right} {name}")))
            }
        };
        match subject.ok_or_else(|| missing_field_error("subject"))? {
            Subject::Image(digest) => {
                let digest: Sha256Digest = parse_field(&digest, "image").map_err(invalid)?;
                require(Right::ReadImage, digest.to_string())?;
                self.stream(move |tasks, chunks| Ok(tasks.send_image(digest, chunks)?))
            }
            Subject::Disk(disk) => {
                let disk = DiskLocation::try_from(disk).map_err(invalid)?;
                require(Right::ReadDisk, format!("{}/{}", disk.pool.uid, disk.file.id))?;
                let layers = takes_parts.then_some(Selection { with_top: true, with_snapshots });
                self.stream(move |tasks, chunks| Ok(tasks.send_disk(&disk, layers, chunks)?))
            }
        }
    }
}

fn invalid(error: impl std::fmt::Display) -> Status {
    to_status(Code::InvalidArgument, "BE-1012", error.to_string(), None)
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::failed_precondition(error.to_string())
}

fn unknown_task() -> Status {
    Status::not_found("the host has no such task")
}

fn panicked(_: JoinError) -> Status {
    to_status(Code::Internal, "BE-9001", "the request panicked", None)
}
