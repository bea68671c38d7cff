//! Injected bugs, to test that the simulation finds them.
//!
//! Each imitates a bug inside the simulation: it changes a message in transit, an answer, or a replica's state.
//! Released programs contain no code for this.

use clap::ValueEnum;

/// A bug that the simulation imitates. The comments are the help of `--plant`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum InjectedBug {
    /// Apply does not check that resources are free, and leaders plan slowly
    CapacityUnchecked,
    /// Hosts and controllers accept messages with an old incarnation, term or epoch
    EpochUncompared,
    /// A failed scan counts as a scan without domains
    UnknownIsAbsent,
    /// The record and bookings of a deleted VM are removed before its host reports it gone
    ReleasedEarly,
    /// A host daemon starts the VMs in its ledger before it has a session
    StartFromLedger,
    /// A host removes VMs that a complete desired set does not mention
    AbsenceIsDelete,
    /// A late report of an older session is applied
    LateReport,
    /// The answers stored for request IDs are sometimes lost
    RequestForgotten,
    /// A leader accepts hosts without a linearizable read
    StaleSet,
    /// If a host returns with less capacity, bookings that no longer fit are removed
    BookingDropped,
    /// A host reports a volume as detached while its guest still has the file open
    DetachedButOpen,
    /// The leader takes a lost answer for the failure of the task
    NoAnswerIsFailure,
    /// A host reports that a shared pool has an image, which only its own disk has
    ImageOnlyOnHosts,
    /// A host lets a NIC send before it has a directory that lists it
    NicOpenEarly,
    /// The target of a migration continues the guest as soon as it has everything
    FinishedBeforeSwitch,
    /// A source that has sent everything continues the guest when the leader is late, without the target's promise
    ResumedWithoutPromise,
    /// A target gives its promise although it has begun to continue the guest
    PromiseAfterFinish,
    /// The source of a switched migration is told that it is aborted
    AbortedAfterSwitch,
    /// What a guest writes during its migration does not reach the disks on the target
    DiskNotMirrored,
    /// A leader gives proofs to keepers without being confirmed by a majority
    ProofUnconfirmed,
    /// A leader gives proofs to a host that has a fence
    ProofDespiteFence,
    /// A keeper counts its lease from the answer instead of the request
    LeaseFromAnswer,
    /// A witness reads the counter before it writes the revocation
    ReadBeforeRevocation,
    /// A keeper takes a revoked slot for a proof
    RevocationIgnored,
    /// A keeper looks for a revocation before it raises its counter
    CheckBeforeCount,
    /// The leader waits for only one period of the watchdog
    WaitTooShort,
    /// A new leader counts the wait of an open fence from its beginning
    WaitInherited,
    /// The leader takes a machine for off when its BMC has accepted the request
    AcceptedIsOff,
    /// The leader does not compare the UUID that a BMC tells
    UuidUnchecked,
    /// A host starts a protected VM before its keeper has stored the order
    StartBeforeOrder,
    /// A keeper pauses VMs instead of killing them
    KeeperPauses,
    /// A keeper feeds the watchdog although a QEMU has survived
    FedDespiteSurvivor,
    /// A restored cluster fences hosts by what its backup says about them
    FenceAfterRestore,
    /// Entry time never goes back
    TimeNeverSetBack,
    /// Deletions by age trust the latest time of any entry
    WrongTimeBelieved,
    /// A scheduled backup does not give way to a guest that should run
    BackupKeepsGuestDown,
    /// A scheduled backup does not give way to a drain
    BackupHoldsUpDrain,
    /// A drain is done while its host works on a job
    DrainIgnoresJobs,
    /// A VM that is started or restarted on a drained host runs there
    RestartInPlace,
    /// None of the VMs that must share a host leaves first
    TiedVmsStay,
    /// A drain leaves stopped VMs with shared disks on their host
    StoppedVmStays,
    /// A BMC cuts the power without the wait that the operator has set
    BmcWaitIgnored,
    /// A host without its pool gives up its VMs although the operator has not allowed it
    GivenUpUnasked,
    /// The next host of a load balancer does not get its connections
    ConnectionsNotCopied,
}
