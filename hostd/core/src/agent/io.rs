//! Inputs and outputs of the agent.

use std::collections::BTreeMap;

use berth_model::condition::Condition;
use berth_model::failover::{KeeperOrder, KeeperStatus};
use berth_model::host::Inventory;
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::session::{Invitation, ToController, ToHost, Trust};
use berth_model::vm::SeenAddress;
use berth_model::{BootId, Millis, Name, Uid, VmUid};

use crate::backend::{BackendError, ObservedDomain};
use crate::clock::BootTime;
use crate::expected_nics::NicChanges;
use crate::history::DiskFault;
use crate::ledger::{EntryRefusal, LedgerRecord};
use crate::migration::{MigrationEvent, Stage};
use crate::session::ConnectionId;
use crate::step::Step;

/// How the host identifies itself to controllers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// Must match the name in the host's certificate.
    pub name: Name,
    /// `address:port` at which the daemon accepts connections of controllers.
    pub address: String,
    pub boot_id: BootId,
    /// Random number, drawn at each start of the daemon.
    pub start_id: u64,
    /// Version of the program.
    pub version: String,
    /// From the firmware or the configuration. By it, the leader tells this machine from one with a copy of its disk.
    pub machine_uuid: Option<String>,
}

/// Result of a step.
#[derive(Clone, Debug)]
pub enum StepResult {
    Done,
    /// The step was not started, because the start lease expired while it was queued.
    Expired,
    Failed(BackendError),
}

/// What the daemon has heard from the keeper.
#[derive(Clone, Debug)]
pub enum KeeperEvent {
    /// It has answered or changed its status, or the daemon has given up waiting for it.
    Status {
        /// Of the last order that it has stored from this daemon; 0 if none.
        order_number: u64,
        status: KeeperStatus,
    },
    /// It may return in a moment. Until then its last status holds, so that the VMs of a hung host still fail over.
    Disconnected,
}

/// An event for the agent.
#[derive(Clone, Debug)]
pub enum Input {
    /// The time of [`Output::WakeAt`] has come. Harmless at any other time.
    Tick,
    /// A connection is established.
    Connected(ConnectionId),
    /// A connection failed or ended, with the reason.
    Disconnected(ConnectionId, String),
    /// A message from a controller.
    Received(ConnectionId, ToHost),
    /// The write with this number is on disk.
    Persisted(u64),
    /// The step for this VM ended.
    Executed(VmUid, StepResult),
    /// The scan with this number ended.
    Scanned(u64, Result<Vec<ObservedDomain>, BackendError>),
    /// Whether the host still has files, taps or a definition of this VM.
    LeftoversChecked(VmUid, Result<bool, BackendError>),
    /// Something happened to a domain. The next scan shows what.
    DomainEvent,
    Inventory(Box<Inventory>),
    /// All addresses that guests were seen to use. A VM that is missing here has none.
    GuestAddresses(BTreeMap<VmUid, Vec<SeenAddress>>),
    /// Updated conditions of the host; conditions of other kinds stay.
    Conditions(Vec<Condition>),
    /// The host has begun or ceased to refuse a network or an outside address, which its condition must show.
    NetworkRefusalsChanged,
    /// All image files that were checked so far.
    Images(BTreeMap<Sha256Digest, ImageOnHost>),
    /// A guest is paused because a request to a disk has failed. Repeated every few seconds while that lasts.
    DiskFault(VmUid, DiskFault),
    Migration {
        vm: VmUid,
        migration: Uid,
        event: MigrationEvent,
    },
    Keeper(KeeperEvent),
    /// The machine is shutting down or rebooting. Answered by [`Output::VmsShutDown`].
    HostShutdown,
    /// Like [`Self::HostShutdown`], after its VMs have had at most this time to migrate.
    DrainAndShutDown(Millis),
    /// The host can use a pool that it could not use before.
    PoolReturned,
    /// The pools that the host has been unable to use for some seconds. Repeated while there are any.
    LostPools(Vec<Uid>),
    /// A controller has called.
    Invited(Invitation),
    /// The daemon is stopping: no more steps and no session. VMs keep running.
    Drain,
}

/// An order to the daemon.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    /// Open a connection. Answered by [`Input::Connected`] or [`Input::Disconnected`].
    Connect {
        connection: ConnectionId,
        /// Address of a controller, as `address:port`.
        address: String,
    },
    Send {
        connection: ConnectionId,
        message: ToController,
    },
    /// Close a connection or stop opening it.
    Close {
        connection: ConnectionId,
    },
    /// Write these records so that they survive a power cut. Answered by [`Input::Persisted`]. Never two at once.
    Persist {
        number: u64,
        /// Must be written in this order.
        records: Vec<LedgerRecord>,
    },
    /// Execute a step. Answered by [`Input::Executed`]. Never two at once for the same VM.
    Execute {
        step: Step,
        /// The step must not start at or after this time.
        start_deadline: Option<BootTime>,
    },
    /// Create a tap for each expected NIC, and remove all other taps that no running guest uses. It is sent after each start
    /// of the daemon, after each change, before a step that needs a tap, and when a guest released a NIC. Nothing waits for
    /// the result.
    SyncTaps(NicChanges),
    /// Scan all domains. Answered by [`Input::Scanned`]. Never two at once.
    Scan {
        number: u64,
    },
    /// Check whether anything of this VM is left on the host. Answered by [`Input::LeftoversChecked`].
    CheckLeftovers {
        vm: VmUid,
    },
    /// Store the addresses of the controllers for the next start. The newest list counts, and nothing waits for the result.
    SaveControllers {
        /// `address:port` of each.
        controllers: Vec<String>,
    },
    /// Trust these controllers and no others, from now on and after the next start.
    SetTrust(Trust),
    /// Answers [`MigrationEvent::PromiseWanted`]. A promise that is given is on disk.
    AnswerPromise {
        migration: Uid,
        is_given: bool,
    },
    /// Give the keeper this order, and again whenever it reconnects. Answered by [`KeeperEvent::Status`].
    OrderKeeper {
        number: u64,
        order: Option<KeeperOrder>,
    },
    /// Tell the keeper that the host had no fence at this time.
    RenewLease(BootTime),
    /// The machine may go down: its VMs are shut down, or did not react in time.
    VmsShutDown,
    /// Send [`Input::Tick`] at this time. Replaces the previous time.
    WakeAt(BootTime),
    Log(LogEvent),
}

/// Events that the daemon logs for operators.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogEvent {
    SessionOpened {
        /// Cluster, incarnation and term of the leader.
        leader: String,
    },
    /// A session or connection was lost, rejected or not established.
    SessionFailed {
        reason: String,
    },
    /// The ledger accepted entries.
    EntriesAccepted {
        /// VMs with new or changed entries.
        changed: Vec<VmUid>,
        /// VMs without an entry from now on. If they run, they are orphans.
        unlisted: Vec<VmUid>,
    },
    EntryRefused(EntryRefusal),
    StepFailed {
        vm: VmUid,
        /// Name of the step.
        step: &'static str,
        error: String,
    },
    /// A VM was removed as requested.
    VmRemoved(VmUid),
    MigrationAdvanced {
        vm: VmUid,
        migration: Uid,
        stage: Stage,
    },
}
