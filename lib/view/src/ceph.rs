//! Ceph on Berth's hosts.

use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, MetaView, enum_name};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CephView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: CephSpecView,
    pub status: CephStatusView,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CephSpecView {
    pub pool: String,
    pub failure_domain: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub network: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub replication_network: String,
    pub disk_memory_bytes: u64,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CephStatusView {
    pub stage: String,
    pub health: String,
    pub findings: Vec<String>,
    pub capacity_bytes: u64,
    pub used_bytes: u64,
    /// Number of further failure domains that need a disk.
    pub missing_domains: u32,
    pub hosts: Vec<CephHostView>,
    pub disks: Vec<CephDiskView>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CephHostView {
    pub name: String,
    pub domain: String,
    pub address: String,
    /// `Up` or `Down`; none if the host has no monitor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub monitor: Option<&'static str>,
    pub memory_bytes: u64,
    pub threads: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub problem: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CephDiskView {
    pub uid: String,
    pub host: String,
    pub device: String,
    /// Such as `osd.3`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    pub state: String,
    pub size_bytes: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
}

impl From<v1::CephDisk> for CephDiskView {
    fn from(v1::CephDisk { uid, host, device, state, osd, size_bytes, message }: v1::CephDisk) -> Self {
        let name = osd.map_or_default(|osd| format!("osd.{osd}"));
        Self { uid, host, device, name, state: enum_name::<v1::CephDiskState>(state), size_bytes, message }
    }
}

impl From<v1::Ceph> for CephView {
    fn from(v1::Ceph { meta, spec, stage, health, members, disks, missing_domains }: v1::Ceph) -> Self {
        let v1::CephSpec { pool, failure_domain, network, replication_network, disk_memory_bytes } =
            spec.unwrap_or_default();
        let v1::CephHealth { level, findings, quorum, osds_up: _, capacity_bytes, used_bytes } =
            health.unwrap_or_default();
        let to_host = |v1::CephMember { host, domain, monitor, address, memory_bytes, threads, problem }| {
            let monitor = monitor.then(|| if quorum.contains(&host) { "Up" } else { "Down" });
            CephHostView { name: host, domain, address, monitor, memory_bytes, threads, problem }
        };
        Self {
            api_version: API_VERSION,
            kind: "Ceph",
            metadata: meta.into(),
            spec: CephSpecView {
                pool,
                failure_domain,
                network,
                replication_network,
                disk_memory_bytes: disk_memory_bytes.unwrap_or_default(),
            },
            status: CephStatusView {
                stage: enum_name::<v1::CephStage>(stage),
                health: enum_name::<v1::CephHealthLevel>(level),
                findings,
                capacity_bytes,
                used_bytes,
                missing_domains,
                hosts: members.into_iter().map(to_host).collect(),
                disks: disks.into_iter().map(Into::into).collect(),
            },
        }
    }
}
