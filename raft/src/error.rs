//! Error types, one per operation.

use std::io;
use std::path::PathBuf;

use berth_frame::FrameError;

use crate::machine::BoxError;

/// Why a member could not be opened. The program never empties the data directory to recover from one of these errors.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The options contradict each other.
    #[error("invalid options for member {id}: {reason}")]
    InvalidOptions {
        /// ID of the member.
        id: u64,
        /// What is wrong with the options.
        reason: String,
    },
    /// The directory contains files that were not written by a member.
    #[error(
        "{path} cannot be used for the replicated log: {reason}; move the named file elsewhere, or use another data directory"
    )]
    ForeignFiles {
        /// The directory that was rejected.
        path: PathBuf,
        /// What was found in the directory.
        reason: String,
    },
    /// The directory belongs to another member.
    #[error(
        "{file} belongs to member {found}, not to member {expected}; start member {expected} with its own data directory, or with an empty one if it is new"
    )]
    OtherMember {
        /// The file that names the other member.
        file: PathBuf,
        /// ID of the member that the directory belongs to.
        found: u64,
        /// ID of the member that was to be opened.
        expected: u64,
    },
    /// Another process has the directory open.
    #[error("{file} is locked by another process; stop that process first")]
    InUse {
        /// The lock file in the data directory.
        file: PathBuf,
    },
    /// A record is damaged.
    #[error(
        "{file} is damaged at {record}: {source}; keep the directory for analysis; then remove this member from the cluster and add it again with an empty directory, or restore a backup"
    )]
    Damaged {
        /// Path of the damaged file.
        file: PathBuf,
        /// The damaged record in that file.
        record: String,
        /// How the record is damaged.
        source: FrameError,
    },
    /// All records are intact but do not fit together, so some data is missing.
    #[error(
        "{file} is incomplete: {reason}; keep the directory for analysis; then remove this member from the cluster and add it again with an empty directory, or restore a backup"
    )]
    Incomplete {
        /// The incomplete file or directory.
        file: PathBuf,
        /// What is missing or inconsistent.
        reason: String,
    },
    /// The snapshot is intact, but the state machine cannot load it.
    #[error(
        "the state machine cannot load the snapshot {file}: {source}; run the version that wrote it, or a later one"
    )]
    RestoreFailed {
        /// Path of the snapshot file.
        file: PathBuf,
        /// The error of the state machine.
        source: BoxError,
    },
    /// A system call failed.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// The action that failed, such as `read`.
        action: &'static str,
        /// The file or directory that it was applied to.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The Raft core did not start.
    #[error("member {id} could not start: {reason}")]
    StartFailed {
        /// ID of the member.
        id: u64,
        /// The error of the Raft core.
        reason: String,
    },
}

/// Why a proposal has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader accepted the proposal in time: it was not executed and never will be.
    #[error(
        "no leader responded in time; nothing was changed; try again, and check that a majority of the members is running"
    )]
    NoLeader,
    /// A leader received the proposal, but its outcome is unknown: it may have been executed, or may still be.
    #[error(
        "the outcome of the change is unknown ({reason}); check the current state before you retry, or retry with the same request ID"
    )]
    OutcomeUnknown {
        /// Why the outcome is unknown.
        reason: String,
    },
    /// The proposal is above the size limit: it was not executed.
    #[error("the proposal has {size} bytes, more than the limit of {limit} bytes; split it")]
    TooLarge {
        /// Size of the proposal in bytes.
        size: usize,
        /// Maximum size in bytes.
        limit: usize,
    },
    /// The store of the leader is full: the proposal was not executed.
    #[error("{reason}; nothing was changed")]
    Full {
        /// Which limit was reached, and what to do.
        reason: String,
    },
    /// This member has stopped: the proposal was not executed.
    #[error("this member of the replicated log has stopped ({reason}); nothing was changed; use another member")]
    Stopped {
        /// Why the member has stopped.
        reason: String,
    },
}

/// Why a linearizable read is not possible.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader confirmed its leadership in time.
    #[error(
        "no leader confirmed its leadership in time; try again, and check that a majority of the members is running"
    )]
    NoLeader,
    /// The leader responded, but this member has not applied all required entries yet.
    #[error(
        "this member did not catch up in time: it needs log entry {wanted} and has applied {}; try again, or use another member",
        .applied.map_or_else(|| "none".to_owned(), |index| format!("the entries up to {index}"))
    )]
    Behind {
        /// Index of the entry that must be applied.
        wanted: u64,
        /// Index of the last applied entry.
        applied: Option<u64>,
    },
    /// This member has stopped.
    #[error("this member of the replicated log has stopped ({reason}); use another member")]
    Stopped {
        /// Why the member has stopped.
        reason: String,
    },
}

/// Why the leadership was not transferred.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This member is not the leader.
    #[error("this member is not the leader; send the request to the leader{}", .leader.as_ref().map_or_default(|name| format!(" {name}")))]
    NotLeader {
        /// Name of the leader, if known.
        leader: Option<String>,
    },
    /// There is no other voter, or none with the requested ID.
    #[error("there is no {} that can take over the leadership", .to.map_or_else(|| "other voter".to_owned(), |id| format!("voter with ID {id}")))]
    NoCandidate {
        /// ID of the requested member, if one was requested.
        to: Option<u64>,
    },
    /// The requested member, or the best candidate, cannot take over now; this member stays the leader.
    #[error("{name} cannot take over the leadership: {reason}; try again later, or choose another member")]
    NotReady {
        /// Name of the candidate.
        name: String,
        /// Why the candidate cannot take over.
        reason: String,
    },
    /// No member took over in time; this member may still be the leader.
    #[error("no other member took over the leadership in time; check which member is the leader now, then try again")]
    TimedOut,
    /// This member has stopped.
    #[error("this member of the replicated log has stopped ({reason})")]
    Stopped {
        /// Why the member has stopped.
        reason: String,
    },
}

/// Why a membership change failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// No leader accepted the change in time: nothing was changed.
    #[error(
        "no leader responded in time; nothing was changed; try again, and check that a majority of the members is running"
    )]
    NoLeader,
    /// The leader rejected the change: nothing was changed.
    #[error("{0}")]
    Refused(#[from] Refusal),
    /// The change was started, but its outcome is unknown. The current or next leader completes what a majority
    /// confirms. Repeating the same request is safe.
    #[error(
        "the outcome of the membership change is unknown ({reason}); list the members, and repeat the request if the change was not made"
    )]
    OutcomeUnknown {
        /// Why the outcome is unknown.
        reason: String,
    },
    /// This member has stopped: nothing was changed.
    #[error("this member of the replicated log has stopped ({reason}); nothing was changed; use another member")]
    Stopped {
        /// Why the member has stopped.
        reason: String,
    },
}

/// A membership change that the leader rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Refusal {
    /// The cause, for programs.
    pub kind: RefusalKind,
    /// The cause and what to do, for people.
    pub reason: String,
}

/// Why the leader rejected a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RefusalKind {
    /// The request is invalid.
    Invalid,
    /// There is no such member.
    UnknownMember,
    /// The name is already used by another member.
    NameTaken,
    /// The address is already used by another member.
    AddressTaken,
    /// Not enough of the voters after the change respond to make a majority.
    WouldLoseQuorum,
    /// The member is the only voter.
    LastVoter,
    /// The learner does not respond.
    Silent,
    /// The learner has not caught up.
    Lagging,
    /// The member lost data that it had acknowledged.
    HasLostData,
    /// Another membership change is in progress.
    ChangeInProgress,
}

/// Why the transport stopped serving.
#[derive(Debug, thiserror::Error)]
#[error("the transport of the replicated log stopped: {0}")]
pub struct ServeError(#[source] pub(crate) BoxError);
