//! The Ceph cluster that Berth sets up on its own hosts (decision 27).

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::host::ThreadSet;
use crate::session::UserData;
use crate::{BootId, Bytes, HostUid, Meta, Name, Uid};

/// What no two copies of the same data share.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureDomain {
    Host,
    Rack,
    Zone,
}

impl FailureDomain {
    pub const ALL: [Self; 3] = [Self::Host, Self::Rack, Self::Zone];

    /// The same in Berth and in Ceph.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Rack => "rack",
            Self::Zone => "zone",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CephSpec {
    /// Name of Berth's pool.
    pub pool: Name,
    pub failure_domain: FailureDomain,
    /// None: Ceph uses the addresses of the host daemons.
    pub network: Option<IpNet>,
    /// Booked for the daemon of each disk.
    pub disk_memory: Bytes,
    /// For the copies between disks. None: they use `network`.
    pub replication_network: Option<IpNet>,
}

/// How far the setup is. It never goes back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CephStage {
    /// No host has been changed yet, so the spec can still be replaced.
    Checking,
    /// The first monitors have not had a quorum yet.
    Forming,
    NeedsDisks,
    /// The pool was created.
    Complete,
}

/// A host with a monitor or with disks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CephMember {
    pub host: HostUid,
    pub name: Name,
    /// Its failure domain when it became a member.
    pub domain: Name,
    pub is_monitor: bool,
    /// Where its daemons listen; none until it has passed its checks.
    pub address: Option<IpAddr>,
    /// Added to the reserve of the host.
    pub threads: ThreadSet,
    /// Why it could not execute its last order; otherwise empty.
    pub problem: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CephDiskState {
    Adding,
    Added,
    Removing,
    /// Its host has left it untouched.
    Refused,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CephDisk {
    /// The UUID of its partition and of its OSD is made from it.
    pub uid: Uid,
    /// While the disk is being removed, this host may no longer exist.
    pub host: HostUid,
    /// As the operator has named it. Once it is added, as its host finds it; empty if it is missing.
    pub device: String,
    /// The boot in which the operator has named it. In another one, the name may mean another disk.
    pub boot: BootId,
    pub may_erase: bool,
    pub state: CephDiskState,
    /// Its number in Ceph.
    pub osd: Option<u32>,
    pub size: Bytes,
    /// What it waits for, or why it was refused; otherwise empty.
    pub message: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum HealthLevel {
    /// Ceph does not answer.
    #[default]
    Unknown,
    Ok,
    Warning,
    Error,
}

/// What Ceph says about itself.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CephHealth {
    pub level: HealthLevel,
    pub findings: Vec<String>,
    /// Names of the monitors that work together.
    pub quorum: Vec<String>,
    pub osds_up: Vec<u32>,
    /// Of all disks together.
    pub capacity: Bytes,
    /// By all copies, in steps of 1 % of the capacity.
    pub used: Bytes,
}

/// A cluster has at most one. Ceph's `fsid` is made from its UID.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ceph {
    pub meta: Meta,
    pub spec: CephSpec,
    pub stage: CephStage,
    pub members: Vec<CephMember>,
    pub disks: Vec<CephDisk>,
    /// Monitors of removed hosts, until Ceph has forgotten them.
    pub retired_monitors: Vec<Name>,
    pub health: CephHealth,
}

impl Ceph {
    pub const COPIES: usize = 3;
    pub const MAX_MONITORS: usize = 5;
    /// Each change stores the whole object.
    pub const MAX_DISKS: usize = 256;
    /// Name of the pool, of its rule and of its user within Ceph.
    pub const NAME_IN_CEPH: &str = "berth";
    /// The secret in the default project with the keys of the monitors and of the administrator, one in each line.
    pub const ADMIN_SECRET: &str = "berth-ceph-admin";
    /// The secret in the default project with the key of the pool's user.
    pub const POOL_SECRET: &str = "berth-ceph-pool";
    /// For a monitor and a manager together.
    pub const MONITOR_MEMORY: Bytes = Bytes::gib(2);

    pub fn member(&self, host: HostUid) -> Option<&CephMember> {
        self.members.iter().find(|member| member.host == host)
    }

    pub fn monitors(&self) -> impl Iterator<Item = &CephMember> {
        self.members.iter().filter(|member| member.is_monitor)
    }

    /// Without those that were refused.
    pub fn disks_of(&self, host: HostUid) -> impl Iterator<Item = &CephDisk> {
        self.disks.iter().filter(move |disk| disk.host == host && disk.state != CephDiskState::Refused)
    }

    /// Whether a host has a monitor or a disk.
    pub fn runs_on(&self, host: HostUid) -> bool {
        self.member(host).is_some_and(|member| member.is_monitor) || self.disks_of(host).next().is_some()
    }

    /// Number of failure domains with a disk that stays.
    pub fn domain_count(&self) -> usize {
        let added = self.disks.iter().filter(|disk| disk.state == CephDiskState::Added);
        added.filter_map(|disk| Some(&self.member(disk.host)?.domain)).collect::<BTreeSet<_>>().len()
    }

    /// The memory that is booked on a host.
    pub fn memory_of(&self, member: &CephMember) -> Bytes {
        let of_disks = Bytes(self.spec.disk_memory.0.saturating_mul(self.disks_of(member.host).count() as u64));
        if member.is_monitor { of_disks.saturating_add(Self::MONITOR_MEMORY) } else { of_disks }
    }
}

/// Keys in Ceph's text form.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CephKeys {
    pub monitor: UserData,
    pub admin: UserData,
    pub pool: UserData,
}

/// All that a member must have. It can be executed any number of times.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CephOrder {
    pub fsid: Uid,
    pub spec: CephSpec,
    pub stage: CephStage,
    pub keys: CephKeys,
    pub monitors: Vec<(Name, IpAddr)>,
    pub member: CephMember,
    /// `address:port` of its host daemon.
    pub host_address: String,
    pub memory: Bytes,
    /// Where Ceph's daemons may run.
    pub allowed_threads: ThreadSet,
    pub disks: Vec<CephDisk>,
    /// The LUNs of Berth's pools, which are never taken.
    pub luns: Vec<String>,
    /// Only for one member at a time.
    pub cluster_work: Option<ClusterWork>,
}

/// What concerns no single host. The member that does it also reports the health.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterWork {
    pub creates_pool: bool,
    pub retired_monitors: Vec<Name>,
    /// The drains that wait for Ceph, each with the name of its host.
    pub drains: Vec<(Uid, Name)>,
    /// Whether Ceph is to wait for disks that are away, and not to copy their data elsewhere.
    pub waits_for_disks: bool,
}

/// The answer to a [`CephOrder`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CephReport {
    /// None if the host has not passed its checks.
    pub address: Option<IpAddr>,
    pub problem: String,
    /// Whether the host has nothing of Ceph any more.
    pub has_left: bool,
    pub disks: Vec<(Uid, DiskProgress)>,
    pub health: Option<CephHealth>,
    pub has_created_pool: bool,
    pub forgotten_monitors: Vec<Name>,
    /// For each drain: why Ceph needs its host, or none if it can spare it.
    pub objections: Vec<(Uid, Option<String>)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiskProgress {
    Waits(String),
    Refused(String),
    Added { osd: u32, device: String, size: Bytes },
    Removed,
}
