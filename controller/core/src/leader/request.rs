//! What duties ask of the log and of hosts. Each request carries the way back to its duty, with the type of its answer.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use berth_model::Uid;
use berth_model::ceph::{CephOrder, CephReport};
use berth_model::failover::{BmcReading, PowerAction, WitnessCall};
use berth_model::host::Host;
use berth_model::storage::{
    BackupAnswer, BackupCall, BackupCheck, DiskListing, DiskSearch, PoolOnHost, PoolProbe, Task, TaskStatus,
};
use berth_planner::CpuUse;
use berth_state::{Body, CommandAnswer};
use futures::future::BoxFuture;

use crate::ports::{BmcAccess, CallError, ConsensusError, Handover};

/// The result of a proposal: one answer for each command.
pub type Proposed = Result<Vec<CommandAnswer>, ConsensusError>;

/// Every request must get its reply, if need be after a timeout, or its duty waits until the term ends.
#[derive(Debug)]
pub enum Request {
    /// Confirm that this member still leads, and has applied everything that is committed.
    Read(Reply<Result<(), ConsensusError>>),
    /// Commit these commands as one entry. Proposals enter the log in the order of their requests.
    Propose(Vec<Body>, Reply<Proposed>),
    /// Call the port of a host.
    Call(Arc<Host>, HostCall),
    /// Call the BMC of a host.
    Bmc(BmcAccess, BmcCall),
    /// Call a port that only this duty has, such as that for guest clusters or for updates.
    Port(PortCall),
    /// Reply when a host has reported about its directories.
    AwaitDirectoryReport(Reply<()>),
    /// A round of calls has ended, whose connections may not be needed for minutes.
    CloseIdleConnections,
}

/// See [`crate::ports::Hosts`].
#[derive(Debug)]
pub enum HostCall {
    RunTask(Box<Task>, Reply<Result<TaskStatus, CallError>>),
    ProbePools(Vec<PoolProbe>, Reply<Result<Vec<PoolOnHost>, CallError>>),
    CheckBackups(Box<BackupCheck>, Reply<Result<BTreeMap<Uid, String>, CallError>>),
    BackupPool(Box<BackupCall>, Reply<Result<BackupAnswer, CallError>>),
    Ceph(Box<CephOrder>, Reply<Result<CephReport, CallError>>),
    ListDisks(DiskSearch, Reply<Result<DiskListing, CallError>>),
    ReadCpuUse(Reply<Result<CpuUse, CallError>>),
    Witness(Vec<WitnessCall>, Reply<Result<Vec<u64>, CallError>>),
    /// To this leader.
    Invite(Reply<Result<Option<String>, CallError>>),
    CopyConnections(Handover, Reply<Result<(), CallError>>),
}

/// See [`crate::ports::Hosts`].
#[derive(Debug)]
pub enum BmcCall {
    Read(Reply<Result<BmcReading, String>>),
    Check(Reply<Result<BmcReading, String>>),
    Switch(PowerAction, Reply<Result<(), String>>),
}

/// One call, with the way back to its duty.
pub struct PortCall(pub(super) BoxFuture<'static, ()>);

impl PortCall {
    /// Nothing is called before this.
    pub async fn execute(self) {
        self.0.await;
    }
}

impl fmt::Debug for PortCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PortCall")
    }
}

/// Passes an answer to the duty that asked. The duty sees it after [`super::Agenda::notify`].
pub struct Reply<T>(Box<dyn FnOnce(T) + Send>);

impl<T> Reply<T> {
    pub(super) fn new(deliver: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(deliver))
    }

    pub fn send(self, answer: T) {
        self.0(answer);
    }
}

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reply")
    }
}
