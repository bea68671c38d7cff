//! Implements the trait `Hosts` of berth-control with gRPC.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use berth_control::ports::{BmcAccess, CallError, CpuUse, Handover, Hosts, Readable};
use berth_model::Uid;
use berth_model::ceph::{CephOrder, CephReport};
use berth_model::failover::{BmcReading, PowerAction, WitnessCall};
use berth_model::host::Host;
use berth_model::session::Invitation;
use berth_model::storage::{
    BackupAnswer, BackupCall, BackupCheck, DiskListing, DiskSearch, Peer, PoolOnHost, PoolProbe, Task, TaskStatus, Work,
};
use berth_pki::ticket::Right;
use berth_proto::v1;
use berth_proto::v1::host_usage_service_client::HostUsageServiceClient;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::directory_hub::DirectoryHub;
use crate::host_control::{self, Failure};
use crate::peers::PeerConnector;
use crate::storage_hosts::StorageHosts;

/// A host has its latest usage in memory.
const USAGE_TIMEOUT: Duration = Duration::from_secs(4);

/// Calls hosts over gRPC; its clones share their connections.
#[derive(Clone)]
pub(crate) struct GrpcHosts {
    pub(crate) peers: PeerConnector,
    pub(crate) storage: StorageHosts,
    pub(crate) directories: DirectoryHub,
}

#[async_trait]
impl Hosts for GrpcHosts {
    async fn run_task(&self, host: &Host, task: &Task) -> Result<TaskStatus, CallError> {
        self.storage.run_task(host, task).await.map_err(|status| match task.work {
            // A daemon of release 0.3 skips the field that it does not know, and then misses the work.
            Work::PoolImages { .. } if status.code() == Code::InvalidArgument => {
                CallError::Unsupported(status.message().into())
            }
            _ => to_call_error(&status),
        })
    }

    async fn probe_pools(&self, host: &Host, probes: &[PoolProbe]) -> Result<Vec<PoolOnHost>, CallError> {
        self.storage.probe(host, probes).await.map_err(|status| to_call_error(&status))
    }

    async fn check_backups(&self, host: &Host, check: &BackupCheck) -> Result<BTreeMap<Uid, String>, CallError> {
        self.storage.check_backups(host, check).await.map_err(|status| to_call_error(&status))
    }

    async fn call_backup_pool(&self, host: &Host, call: &BackupCall) -> Result<BackupAnswer, CallError> {
        self.storage.call_backup_pool(host, call).await.map_err(|status| to_call_error(&status))
    }

    async fn run_ceph_order(&self, host: &Host, order: &CephOrder) -> Result<CephReport, CallError> {
        self.storage.run_ceph_order(host, order).await.map_err(|status| to_call_error(&status))
    }

    async fn list_disks(&self, host: &Host, search: &DiskSearch) -> Result<DiskListing, CallError> {
        self.storage.list_disks(host, search).await.map_err(|status| to_call_error(&status))
    }

    async fn read_cpu_use(&self, host: &Host) -> Result<CpuUse, CallError> {
        let reading = async {
            let channel = self.peers.connect_host(&host.address, host.meta.name.as_str()).await;
            let channel = channel.map_err(|error| CallError::Failed(format!("cannot connect: {error}")))?;
            let answer = HostUsageServiceClient::new(channel).read_current_usage(v1::ReadCurrentUsageRequest {}).await;
            let usage = answer.map_err(|status| to_call_error(&status))?.into_inner();
            to_cpu_use(usage).ok_or_else(|| CallError::Failed("the host has not measured yet".into()))
        };
        let answer = timeout(USAGE_TIMEOUT, reading).await;
        answer.unwrap_or_else(|_| Err(CallError::Failed("the host did not respond in time".into())))
    }

    async fn witness(&self, host: &Host, calls: &[WitnessCall]) -> Result<Vec<u64>, CallError> {
        self.storage.witness(host, calls).await.map_err(|status| to_call_error(&status))
    }

    async fn read_bmc(&self, access: &BmcAccess) -> Result<BmcReading, String> {
        berth_bmc::read(&access.bmc, &access.credentials.0).await.map_err(|error| error.to_string())
    }

    async fn switch_power(&self, access: &BmcAccess, action: PowerAction) -> Result<(), String> {
        berth_bmc::switch(&access.bmc, &access.credentials.0, action)
            .await
            .map_err(|error| error.describe_for_switch(action))
    }

    async fn check_bmc(&self, access: &BmcAccess) -> Result<BmcReading, String> {
        berth_bmc::check(&access.bmc, &access.credentials.0).await.map_err(|error| error.to_string())
    }

    async fn invite(&self, host: &Host, invitation: &Invitation) -> Result<Option<String>, CallError> {
        match host_control::invite(&self.peers, host, invitation.clone(), String::new()).await {
            Err(refusal @ (Failure::Expired | Failure::Untrusted(_))) => Ok(Some(refusal.to_string())),
            answer => Ok(answer?),
        }
    }

    async fn copy_connections(&self, to: &Host, handover: &Handover) -> Result<(), CallError> {
        Ok(host_control::copy_connections(&self.peers, to, handover).await?)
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

fn to_cpu_use(usage: v1::ReadCurrentUsageResponse) -> Option<CpuUse> {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the conversion saturates")]
    let thousandths = |figures: Option<v1::UsageFigures>| Some((figures?.cpus? * 1000.0) as u64);
    let by_vm = usage.vms.into_iter().filter_map(|vm| Some((vm.vm.parse().ok()?, thousandths(vm.usage)?))).collect();
    Some(CpuUse { capacity: u64::from(usage.cpus) * 1000, total: thousandths(usage.host)?, by_vm })
}

#[cfg(test)]
mod tests {
    use berth_model::testing::vm_uid;

    use super::*;

    #[test]
    fn cpu_use_is_read_from_the_current_usage() {
        let figures = |cpus| Some(v1::UsageFigures { cpus, ..v1::UsageFigures::default() });
        let vm = |number, cpus| v1::CurrentVmUsage { vm: vm_uid(number).to_string(), usage: figures(cpus) };
        let (host, vms) = (figures(Some(6.5)), vec![vm(1, Some(2.25)), vm(2, None)]);
        let usage = v1::ReadCurrentUsageResponse { at_ms: Some(1), host, vms, cpus: 8, memory_bytes: 0 };
        assert_eq!(to_cpu_use(usage), Some(CpuUse { capacity: 8000, total: 6500, by_vm: [(vm_uid(1), 2250)].into() }));
        assert_eq!(to_cpu_use(v1::ReadCurrentUsageResponse::default()), None);
    }
}
