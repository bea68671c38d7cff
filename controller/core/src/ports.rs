//! Traits for the services that this crate needs: consensus, hosts, clocks and random numbers, and the sealing key.

use std::collections::BTreeMap;
use std::net::IpAddr;

use async_trait::async_trait;
use berth_model::ceph::{CephOrder, CephReport};
use berth_model::failover::{Bmc, BmcReading, PowerAction, WitnessCall};
use berth_model::host::Host;
use berth_model::image::Sha256Digest;
use berth_model::session::Invitation;
use berth_model::session::UserData;
use berth_model::storage::{
    BackupAnswer, BackupCall, BackupCheck, DiskListing, DiskLocation, DiskSearch, Peer, PoolOnHost, PoolProbe, Task,
    TaskStatus,
};
use berth_model::{Millis, Sealed, Term, Timestamp, Uid};
pub use berth_planner::CpuUse;
use berth_state::{Batch, Cluster, CommandAnswer};
use tokio::sync::watch;

/// Why consensus returned no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConsensusError {
    /// There is no leader; nothing was proposed.
    #[error("the cluster has no leader at present")]
    NoLeader,
    /// The batch may or may not have been committed.
    #[error("the outcome is not known: {0}")]
    OutcomeUnknown(String),
    /// This member's state differs from that of the others.
    #[error("this member's state differs from that of the others: {0}")]
    Diverged(String),
    /// This member has not applied what the answer needs.
    #[error("this member has not caught up: {0}")]
    Behind(String),
    #[error("this member cannot serve: {0}")]
    Stopped(String),
    /// The store is full; nothing was proposed.
    #[error("the store is full: {0}")]
    Full(String),
    /// Some members may not be able to read the command; nothing was proposed.
    #[error("{0}")]
    UnsupportedByMembers(String),
    /// The batch is too large for the log.
    #[error("the batch has {bytes} bytes, the log takes at most {limit}")]
    TooLarge {
        /// Size of the batch.
        bytes: usize,
        /// Maximum size in the log.
        limit: usize,
    },
}

/// The current leader, as far as this member knows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Leadership {
    /// The latest term that this member knows.
    pub term: Term,
    pub is_leader: bool,
    /// `address:port` of the leader's API.
    pub leader_api: Option<String>,
}

/// The replicated log. A follower forwards proposals to the leader.
#[async_trait]
pub trait Consensus: Send + Sync + 'static {
    /// Commits a batch and returns the answers to its commands.
    async fn propose(&self, batch: &Batch) -> Result<Vec<CommandAnswer>, ConsensusError>;

    /// Commits a batch if this member is the leader, and never forwards it. For commands that only a leader may
    /// decide: forwarded to a new leader, an old leader's information about a host would overwrite newer information.
    async fn propose_as_leader(&self, batch: &Batch) -> Result<Vec<CommandAnswer>, ConsensusError>;

    /// After this returns, this member's view includes everything that was committed before the call.
    async fn read_barrier(&self) -> Result<(), ConsensusError>;

    /// Why this member must not answer anything, not even from its applied state; none if it may.
    fn halt_reason(&self) -> Option<String> {
        None
    }

    /// Like [`Self::read_barrier`], but confirmed by the leader's lease where that is supported.
    async fn lease_barrier(&self) -> Result<(), ConsensusError> {
        self.read_barrier().await
    }

    /// `address:port` of the APIs of all members, by the membership that this member knows.
    fn controller_addresses(&self) -> Vec<String>;

    /// The IP addresses at which members are reached, by clients or by each other. Names are not looked up.
    fn controller_ips(&self) -> Vec<IpAddr> {
        self.controller_addresses().iter().filter_map(|address| crate::network::ip_of(address)).collect()
    }

    fn leadership(&self) -> watch::Receiver<Leadership>;
}

/// Why a host gave no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CallError {
    /// Its daemon is of a release without this call.
    #[error("{0}")]
    Unsupported(String),
    /// It may or may not have received the call.
    #[error("{0}")]
    Failed(String),
}

/// What one host may read from another.
#[derive(Clone, Copy, Debug)]
pub enum Readable<'a> {
    Image(Sha256Digest),
    Disk(&'a DiskLocation),
}

/// A BMC with the content of its secret.
#[derive(Clone, Debug)]
pub struct BmcAccess {
    pub bmc: Bmc,
    pub credentials: UserData,
}

impl BmcAccess {
    pub fn open(view: &Cluster, bmc: &Bmc, seal: &dyn Seal) -> Result<Self, String> {
        let credentials = crate::admit::use_secret(view, &bmc.secret.project, bmc.secret.name.as_str(), seal);
        Ok(Self { bmc: bmc.clone(), credentials: credentials.map_err(|error| error.message)? })
    }
}

/// A load balancer that leaves a living host.
#[derive(Clone, Debug)]
pub struct Handover {
    pub from: std::sync::Arc<Host>,
    pub address: IpAddr,
    /// That of its endpoints.
    pub subnet: ipnet::IpNet,
}

/// The hosts, apart from their sessions. Every call to a host has a timeout.
#[async_trait]
pub trait Hosts: Send + Sync + 'static {
    /// Sends a task. The host answers when it has ended, or after two seconds.
    async fn run_task(&self, host: &Host, task: &Task) -> Result<TaskStatus, CallError>;

    /// Returns one state for each probe.
    async fn probe_pools(&self, host: &Host, probes: &[PoolProbe]) -> Result<Vec<PoolOnHost>, CallError>;

    /// Returns the damaged backups, each with the reason.
    async fn check_backups(&self, host: &Host, check: &BackupCheck) -> Result<BTreeMap<Uid, String>, CallError>;

    async fn call_backup_pool(&self, host: &Host, call: &BackupCall) -> Result<BackupAnswer, CallError>;

    async fn run_ceph_order(&self, host: &Host, order: &CephOrder) -> Result<CephReport, CallError>;

    async fn list_disks(&self, host: &Host, search: &DiskSearch) -> Result<DiskListing, CallError>;

    /// Returns the latest measurement of the host.
    async fn read_cpu_use(&self, host: &Host) -> Result<CpuUse, CallError>;

    /// Returns the value of the counter for each call. All calls are about one pool.
    async fn witness(&self, host: &Host, calls: &[WitnessCall]) -> Result<Vec<u64>, CallError>;

    /// The error is a clause with the BMC as its subject, and the same each time that it has the same cause.
    async fn read_bmc(&self, access: &BmcAccess) -> Result<BmcReading, String>;

    /// The same, but it also fails for a BMC that shows that it would not switch.
    async fn check_bmc(&self, access: &BmcAccess) -> Result<BmcReading, String> {
        self.read_bmc(access).await
    }

    /// Tells a host where the leader is. Returns why the two turn each other away, if they do.
    async fn invite(&self, _host: &Host, _invitation: &Invitation) -> Result<Option<String>, CallError> {
        Err(CallError::Unsupported("these hosts take no invitations".into()))
    }

    /// Gives a host the connections that another one tracks for a load balancer.
    async fn copy_connections(&self, _to: &Host, _handover: &Handover) -> Result<(), CallError> {
        Err(CallError::Unsupported("these hosts track no connections".into()))
    }

    /// Returns when the BMC has accepted the request.
    async fn switch_power(&self, access: &BmcAccess, action: PowerAction) -> Result<(), String>;

    /// Returns once a host has reported about its directories since the last such call returned.
    async fn directory_report(&self);

    /// Permits `reader` to read from `owner`, once and within a minute. None if no ticket can be signed.
    fn permit(&self, reader: &Host, owner: &Host, subject: Readable<'_>) -> Option<Peer>;

    fn close_idle_connections(&self);
}

/// Clocks and random numbers.
pub trait Environment: Send + Sync + 'static {
    fn now(&self) -> Timestamp;

    /// Monotonic time since some fixed moment of this process, to measure silence. A step of the wall clock must not
    /// make hosts look lost.
    fn uptime(&self) -> Millis;

    fn random(&self) -> u128;

    /// The scale of the times of heartbeats, liveness and leases.
    fn time_scale(&self) -> crate::liveness::TimeScale {
        crate::liveness::TimeScale::default()
    }
}

/// Encrypts secrets with the sealing key. `context` binds a secret to its object, so that it cannot be used for
/// another one.
pub trait Seal: Send + Sync + 'static {
    fn seal(&self, secret: &[u8], context: &[u8]) -> Result<Sealed, String>;

    fn open(&self, sealed: &Sealed, context: &[u8]) -> Result<UserData, String>;

    /// A keyed hash of a hash. Requests may contain passwords, and their hashes are stored in the state and in
    /// backups; without the key nobody can find a password by trying.
    fn keyed_hash(&self, hash: [u8; 32]) -> [u8; 32] {
        hash
    }
}
