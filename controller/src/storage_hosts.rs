//! Calls to the storage service of hosts.
//!
//! A job calls its host every two seconds, so connections are kept for a while. They are not kept for ever, because most
//! hosts of a large cluster have no job.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use berth_model::ceph::{CephOrder, CephReport};
use berth_model::failover::WitnessCall;
use berth_model::host::Host;
use berth_model::storage::{
    BackupAnswer, BackupCall, BackupCheck, DiskListing, DiskSearch, Peer, PoolOnHost, PoolProbe, Progress, Task,
    TaskStatus,
};
use berth_model::{Name, Uid};
use berth_pki::ticket::{self, Right, Ticket};
use berth_proto::v1::host_storage_service_client::HostStorageServiceClient;
use berth_proto::{ConvertError, v1};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::peers::PeerConnector;

/// Hosts answer most calls within about three seconds.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// For the others, which read a file for every disk in a pool or for every backup of a volume.
const LISTING_TIMEOUT: Duration = Duration::from_secs(300);
/// A host that needs longer for its disks goes on, and reports them in its next answer.
const CEPH_TIMEOUT: Duration = Duration::from_secs(300);
/// Enough for a shared pool with 100,000 disks.
const MAX_LISTING_BYTES: usize = 64 << 20;
/// A reader of a job rather gets no progress than waits for it.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection that was not used for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Connections by name and address of the host, each with its last use.
type Connections = HashMap<(Name, String), (Channel, Instant)>;

#[derive(Clone)]
pub(crate) struct StorageHosts {
    peers: PeerConnector,
    connections: Arc<Mutex<Connections>>,
}

impl StorageHosts {
    pub(crate) fn new(peers: PeerConnector) -> Self {
        Self { peers, connections: Arc::default() }
    }

    fn connections(&self) -> std::sync::MutexGuard<'_, Connections> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn close_idle_connections(&self) {
        self.connections().retain(|_, (_, used)| used.elapsed() < IDLE_TIMEOUT);
    }

    /// Makes one call. After a failure, the next call gets a new connection.
    pub(crate) async fn call<T, F>(
        &self,
        host: &Host,
        call: impl FnOnce(HostStorageServiceClient<Channel>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_within(CALL_TIMEOUT, host, call).await
    }

    async fn call_within<T, F>(
        &self,
        limit: Duration,
        host: &Host,
        call: impl FnOnce(HostStorageServiceClient<Channel>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let key = (host.meta.name.clone(), host.address.clone());
        let existing = self.connections().get(&key).map(|(channel, _)| channel.clone());
        let channel = match existing {
            Some(channel) => channel,
            None => {
                self.close_idle_connections();
                let connected = self.peers.connect_host(&host.address, host.meta.name.as_str()).await;
                connected
                    .map_err(|error| Status::unavailable(format!("cannot connect to {}: {error}", host.address)))?
            }
        };
        self.connections().insert(key.clone(), (channel.clone(), Instant::now()));
        let answer = timeout(limit, call(HostStorageServiceClient::new(channel))).await;
        let answer = answer.unwrap_or_else(|_| Err(Status::unavailable("the host did not respond in time")));
        answer.map(Response::into_inner).inspect_err(|_| drop(self.connections().remove(&key)))
    }

    /// Sends a task. The host answers when it has ended, or after two seconds.
    pub(crate) async fn run_task(&self, host: &Host, task: &Task) -> Result<TaskStatus, Status> {
        let task = v1::HostTask::from(task);
        let status = self.call(host, |mut client| async move { client.run_task(task).await }).await?;
        status.try_into().map_err(|error| invalid_answer(&error))
    }

    pub(crate) async fn progress(&self, host: &Host, task: Uid) -> Option<Progress> {
        let request = v1::HostTaskId { id: task.to_string() };
        let call = self.call(host, |mut client| async move { client.get_task(request).await });
        match timeout(PROGRESS_TIMEOUT, call).await.ok()?.ok()?.try_into().ok()? {
            TaskStatus::Running(progress) => Some(progress),
            TaskStatus::Ended(_) => None,
        }
    }

    /// Returns one state for each probe.
    pub(crate) async fn probe(&self, host: &Host, probes: &[PoolProbe]) -> Result<Vec<PoolOnHost>, Status> {
        let request = v1::HostPoolProbes { probes: probes.iter().map(Into::into).collect() };
        let answer = self.call(host, |mut client| async move { client.probe_pools(request).await }).await?;
        if answer.pools.len() != probes.len() {
            return Err(invalid_answer(&ConvertError::new("pools", "does not match the request")));
        }
        answer.pools.into_iter().map(|pool| pool.try_into().map_err(|error| invalid_answer(&error))).collect()
    }

    /// Returns the value of the counter for each call.
    pub(crate) async fn witness(&self, host: &Host, calls: &[WitnessCall]) -> Result<Vec<u64>, Status> {
        let request = v1::WitnessCalls { calls: calls.iter().map(Into::into).collect() };
        let answer = self.call(host, |mut client| async move { client.witness(request).await }).await?;
        if answer.values.len() != calls.len() {
            return Err(invalid_answer(&ConvertError::new("values", "does not match the request")));
        }
        Ok(answer.values)
    }

    /// Returns the damaged backups, each with the reason.
    pub(crate) async fn check_backups(
        &self,
        host: &Host,
        check: &BackupCheck,
    ) -> Result<BTreeMap<Uid, String>, Status> {
        let request = v1::HostBackupCheck::from(check);
        let call =
            self.call_within(LISTING_TIMEOUT, host, |mut client| async move { client.check_backups(request).await });
        let mut reasons = call.await?.reasons;
        Ok(check.backups.iter().filter_map(|backup| Some((*backup, reasons.remove(backup.as_str())?))).collect())
    }

    pub(crate) async fn call_backup_pool(&self, host: &Host, call: &BackupCall) -> Result<BackupAnswer, Status> {
        let request = v1::HostBackupCall::from(call);
        let call = self.call_within(LISTING_TIMEOUT, host, |client| async move {
            client.max_decoding_message_size(MAX_LISTING_BYTES).call_backup_pool(request).await
        });
        call.await?.try_into().map_err(|error| invalid_answer(&error))
    }

    pub(crate) async fn run_ceph_order(&self, host: &Host, order: &CephOrder) -> Result<CephReport, Status> {
        let request = v1::HostCephOrder::from(order);
        let call =
            self.call_within(CEPH_TIMEOUT, host, |mut client| async move { client.run_ceph_order(request).await });
        call.await?.try_into().map_err(|error| invalid_answer(&error))
    }

    pub(crate) async fn list_disks(&self, host: &Host, search: &DiskSearch) -> Result<DiskListing, Status> {
        let request = v1::HostDiskSearch::from(search);
        let call = self.call_within(LISTING_TIMEOUT, host, |client| async move {
            client.max_decoding_message_size(MAX_LISTING_BYTES).list_disks(request).await
        });
        call.await?.try_into().map_err(|error| invalid_answer(&error))
    }

    /// Permits `reader` to read one image or disk from `owner`, once and within a minute.
    pub(crate) fn peer(&self, reader: &Host, owner: &Host, right: Right, subject: String) -> Option<Peer> {
        let sign = |nonce| {
            let expires_at_ms = crate::environment::now().as_millis() + ticket::MAX_TTL_MS;
            let holder = reader.meta.name.to_string();
            let ticket = Ticket { vm_uid: subject, epoch: 0, incarnation: 0, right, holder, nonce, expires_at_ms };
            ticket::sign(&self.peers.credentials, &ticket)
        };
        let ticket = ticket::fresh_nonce().and_then(sign).inspect_err(|error| tracing::error!("{error}")).ok()?;
        Some(Peer { name: owner.meta.name.clone(), address: owner.address.clone(), ticket })
    }
}

fn invalid_answer(error: &ConvertError) -> Status {
    Status::internal(format!("invalid answer: {error}"))
}
