//! Implements the trait `Hosts` of berth-control with gRPC.

use std::collections::BTreeMap;

use async_trait::async_trait;
use berth_control::ports::{CallError, Hosts, Readable};
use berth_model::Uid;
use berth_model::host::Host;
use berth_model::storage::{BackupCheck, DiskListing, DiskSearch, Peer, PoolOnHost, PoolProbe, Task, TaskStatus};
use berth_pki::ticket::Right;
use tonic::{Code, Status};

use crate::directory_hub::DirectoryHub;
use crate::storage_hosts::StorageHosts;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct GrpcHosts {
    pub(crate) storage: StorageHosts,
    pub(crate) directories: DirectoryHub,
}

#[async_trait]
impl Hosts for GrpcHosts {
    async fn run_task(&self, host: &Host, task: &Task) -> Result<TaskStatus, CallError> {
        self.storage.run_task(host, task).await.map_err(|status| to_call_error(&status))
    }

    async fn probe_pools(&self, host: &Host, probes: &[PoolProbe]) -> Result<Vec<PoolOnHost>, CallError> {
        self.storage.probe(host, probes).await.map_err(|status| to_call_error(&status))
    }

    async fn check_backups(&self, host: &Host, check: &BackupCheck) -> Result<BTreeMap<Uid, String>, CallError> {
        self.storage.check_backups(host, check).await.map_err(|status| to_call_error(&status))
    }

    async fn list_disks(&self, host: &Host, search: &DiskSearch) -> Result<DiskListing, CallError> {
        self.storage.list_disks(host, search).await.map_err(|status| to_call_error(&status))
    }

    async fn directory_report(&self) {
        self.directories.next_report().await;
    }

    fn permit(&self, reader: &Host, owner: &Host, subject: Readable<'_>) -> Option<Peer> {
        let (right, subject) = match subject {
            Readable::Image(digest) => (Right::ReadImage, digest.to_string()),
            Readable::Disk(disk) => (Right::ReadDisk, format!("{}/{}", disk.pool.uid, disk.file.id)),
        };
        self.storage.peer(reader, owner, right, subject)
    }

    fn close_idle_connections(&self) {
        self.storage.close_idle_connections();
    }
}

fn to_call_error(status: &Status) -> CallError {
    let message = status.message().to_owned();
    if status.code() == Code::Unimplemented { CallError::Unsupported(message) } else { CallError::Failed(message) }
}
