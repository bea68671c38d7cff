//! The one public error type, which each API translates into its own form.
//!
//! The message says what happened and why, the hint what to do next; `context` is only logged. Codes are a contract:
//! each has a page in `docs/errors`.

use berth_state::Rejection;
use berth_state::history::{ChainError, HistoryError};

use crate::ports::ConsensusError;

/// Category of the error. APIs derive their status codes from this and nothing else.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorKind {
    /// The request itself is invalid.
    Invalid,
    /// An object with this name exists.
    AlreadyExists,
    /// The object does not exist.
    NotFound,
    /// The object is not in the state that the client expects.
    Conflict,
    /// The current state does not permit the request.
    Precondition,
    /// The caller lacks a right.
    Denied,
    /// Temporarily unavailable; the request was not executed.
    Unavailable,
    /// It is not known whether the request was executed.
    Unknown,
    /// The requested history or events are not available.
    OutOfRange,
    /// Capacity or quota is used up; the request was not executed.
    Exhausted,
    /// A fault of the controller, not of the request.
    Internal,
}

/// An error for people and programs.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    /// Error code `BE-NNNN`; each has a page in `docs/errors`.
    pub code: &'static str,
    /// What happened and why.
    pub message: String,
    /// What to do next.
    pub hint: Option<String>,
    /// Details for the log; never sent to clients.
    pub context: Option<String>,
}

impl Error {
    /// Creates an error without a hint.
    pub fn new(kind: ErrorKind, code: &'static str, message: impl Into<String>) -> Self {
        Self { kind, code, message: message.into(), hint: None, context: None }
    }

    /// Creates an error of the kind `Invalid`.
    pub fn invalid(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, code, message)
    }

    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        let message = rejection.to_string();
        match rejection {
            Rejection::NotBootstrapped => Self::new(ErrorKind::Unavailable, "BE-5001", message)
                .hint("the cluster is starting; try again in a moment"),
            Rejection::NameTaken { ref kind, .. } if kind == "VM" => {
                Self::new(ErrorKind::AlreadyExists, "BE-2001", message)
                    .hint("choose another name, or update the existing VM with 'berth apply -f'")
            }
            Rejection::NameTaken { kind, .. } => Self::new(ErrorKind::AlreadyExists, "BE-2001", message)
                .hint(format!("choose another name, or use the existing {kind}")),
            Rejection::NotFound { .. } => Self::new(ErrorKind::NotFound, "BE-2002", message),
            Rejection::RevisionMismatch { .. } => Self::new(ErrorKind::Conflict, "BE-2003", message)
                .hint("read the object again, then repeat the request if it still applies"),
            Rejection::VmBeingDeleted { .. } => Self::new(ErrorKind::Precondition, "BE-2004", message)
                .hint("wait until it is deleted"),
            Rejection::VmHalted { .. } => {
                Self::new(ErrorKind::Precondition, "BE-2008", message).hint("start it with 'berth vm start'")
            }
            Rejection::ImageInUse { .. } => {
                Self::new(ErrorKind::Precondition, "BE-2009", message)
                    .hint("keep the image, or first delete the VMs that use it, which deletes their disks")
            }
            Rejection::RequestReused { .. } => Self::new(ErrorKind::Conflict, "BE-2005", message)
                .hint("use a new request ID for each new request"),
            Rejection::RequestExpired { .. } => Self::new(ErrorKind::Conflict, "BE-2006", message)
                .hint("check the result, then repeat with a new request ID; if the ID is new, check this machine's clock"),
            Rejection::RequestFromFuture { .. } => {
                Self::new(ErrorKind::Invalid, "BE-2007", message).hint("check this machine's clock")
            }
            Rejection::HostNameTaken { .. } => Self::new(ErrorKind::AlreadyExists, "BE-2001", message)
                .hint("give the host another name, or restore its old data directory, which contains its uid"),
            Rejection::TooManyLabels { .. } => Self::new(ErrorKind::Invalid, "BE-1013", message)
                .hint("remove some, or use annotations for values that no selector needs"),
            Rejection::OrphanNotFound { .. } => Self::new(ErrorKind::NotFound, "BE-5034", message)
                .hint("'berth host orphans' lists the orphans; if this one is gone, there is nothing left to do"),
            Rejection::OrphanResourcesUnknown { .. } => Self::new(ErrorKind::Precondition, "BE-5035", message)
                .hint("restart berth-hostd on that host; if the error stays, create a new VM and copy the data to it, then \
                     remove the orphan with 'berth host remove-orphan'"),
            Rejection::OrphanVmExists { .. } => Self::new(ErrorKind::Precondition, "BE-5036", message)
                .hint(
                    "if 'berth vm show' shows that the VM waits for a host, adopt the orphan; if the VM is placed on \
                     another host, the orphan may have the newer data, so see BE-6085 before you remove it with its disk",
                ),
            Rejection::NotChangeableWhilePlaced { .. } => Self::new(ErrorKind::Precondition, "BE-2010", message)
                .hint("stop the VM to change its size; its image and firmware stay as they are"),
            Rejection::HostAlive { .. } => Self::new(ErrorKind::Precondition, "BE-2011", message)
                .hint(
                    "before you remove a working host, delete its VMs, which deletes their disks, and stop its daemon; \
                     before you confirm a host dead, power off its machine, because VMs run on without the daemon; \
                     then wait until 'berth host list' shows it as Suspect or Lost",
                ),
            Rejection::HostInUse { .. } => Self::new(ErrorKind::Precondition, "BE-2012", message).hint(
                "if the host still works, start its daemon and delete its VMs, orphans and volumes with their data; if it is \
                 dead, 'berth host confirm-dead' places its VMs elsewhere with new disks, and 'berth host remove \
                 --never-returns' then gives up what only it has",
            ),
            Rejection::BuiltIn { .. } => Self::new(ErrorKind::Precondition, "BE-2013", message)
                .hint("create your own under another name"),
            Rejection::LimitExceeded { .. } => Self::new(ErrorKind::Invalid, "BE-1013", message).hint("remove some first"),
            Rejection::InvalidVmState { ref action, .. } if action.starts_with("given the address") => {
                Self::new(ErrorKind::Precondition, "BE-2014", message)
                    .hint("choose a free address of the network, or omit it to get one from the cluster")
            }
            Rejection::InvalidVmState { ref action, .. } if action.starts_with("given another") => {
                Self::new(ErrorKind::Precondition, "BE-2014", message)
                    .hint(
                        "detach one of those that the message counts; volumes with the bus scsi need no PCI port and no interrupt \
                         vectors of their own",
                    )
            }
            Rejection::InvalidVmState { .. } => Self::new(ErrorKind::Precondition, "BE-2014", message)
                .hint("see its state with 'berth vm show', and docs/operations/vm-lifecycle.md for what each state allows"),
            Rejection::SubnetRefused { .. } => Self::new(ErrorKind::Invalid, "BE-1041", message)
                .hint("choose another one, or omit it to get a free one; 'berth network list' shows those in use"),
            Rejection::NoSubnetLeft { .. } => Self::new(ErrorKind::Exhausted, "BE-2043", message)
                .hint("delete unused networks, or choose a subnet yourself"),
            Rejection::NetworkFull { .. } => Self::new(ErrorKind::Exhausted, "BE-2040", message).hint(
                "create another network for the project with 'berth network create' and name it with --network, or delete VMs \
                 that are not needed, with their disks",
            ),
            Rejection::MacTaken { .. } => Self::new(ErrorKind::AlreadyExists, "BE-2041", message)
                .hint("omit the MAC address to get one from the cluster, or choose another one"),
            Rejection::NetworkRefused { .. } => Self::new(ErrorKind::Precondition, "BE-2044", message)
                .hint("'berth network list', 'berth address list' and 'berth address pool list' show what is in use"),
            Rejection::NetworkInUse { .. } => Self::new(ErrorKind::Precondition, "BE-2042", message)
                .hint("detach the NICs with 'berth vm nic detach' first"),
            Rejection::VolumeInUse { ref used_by, .. } if used_by.starts_with("the same VM") => {
                Self::new(ErrorKind::Precondition, "BE-2030", message).hint("list each volume only once")
            }
            Rejection::VolumeInUse { .. } => Self::new(ErrorKind::Precondition, "BE-2030", message)
                .hint("detach it first with 'berth vm disk detach'; a running VM keeps it until its guest releases it"),
            Rejection::VolumeOperationRejected { .. } => Self::new(ErrorKind::Precondition, "BE-2031", message)
                .hint("'berth volume show' shows its host and the VM that uses it"),
            Rejection::StorageRefused { .. } => Self::new(ErrorKind::Precondition, "BE-2032", message)
                .hint("'berth volume show' and 'berth pool show' show where data is stored"),
            Rejection::JobRunning { job, .. } => Self::new(ErrorKind::Precondition, "BE-2033", message)
                .hint(format!("'berth job wait {job}' waits for it, 'berth job cancel {job}' ends it")),
            Rejection::VmMigrating { migration, .. } => Self::new(ErrorKind::Precondition, "BE-2060", message)
                .hint(format!("'berth migration show {migration}' shows it, 'berth migration cancel {migration}' ends it")),
            Rejection::MigrationRefused { .. } => Self::new(ErrorKind::Precondition, "BE-2061", message)
                .hint("'berth vm explain' shows whether and where it can move"),
            Rejection::SettingRefused { .. } => Self::new(ErrorKind::Precondition, "BE-2170", message),
            Rejection::CephRefused { .. } => Self::new(ErrorKind::Precondition, "BE-2150", message)
                .hint("'berth ceph status' shows the hosts and disks of Ceph"),
            Rejection::FailoverRefused { .. } => Self::new(ErrorKind::Precondition, "BE-2080", message)
                .hint("'berth ha status' shows the settings and the hosts"),
            Rejection::GuestClusterRefused { .. } => Self::new(ErrorKind::Precondition, "BE-2090", message)
                .hint("'berth kube show' shows the guest cluster; its parts are changed and deleted with it"),
            Rejection::UpdateRefused { .. } => Self::new(ErrorKind::Precondition, "BE-2160", message)
                .hint("'berth update status' shows the channel and the rollout"),
            Rejection::MigrationSwitched { .. } => Self::new(ErrorKind::Precondition, "BE-2062", message)
                .hint("when it has ended, 'berth vm migrate' can move the VM back"),
            Rejection::ProjectNotFound { ref name } => {
                let create = format!("'berth project list' shows the existing ones; 'berth project create {name}' creates it");
                Self::new(ErrorKind::NotFound, "BE-2050", message).hint(create)
            }
            Rejection::ProjectInUse { .. } => Self::new(ErrorKind::Precondition, "BE-2051", message)
                .hint("first delete its VMs, volumes, images and secrets, whose data is then lost; its networks are deleted with it"),
            Rejection::QuotaExceeded { ref project, .. } => Self::new(ErrorKind::Exhausted, "BE-2052", message).hint(format!(
                "delete what is not needed, or have the quota raised; 'berth project show {project}' shows the usage"
            )),
            Rejection::PermissionDenied { .. } => Self::new(ErrorKind::Denied, "BE-4005", message)
                .hint("'berth auth whoami' shows your roles; an administrator can grant others"),
            Rejection::InternalCommand { .. } => Self::new(ErrorKind::Denied, "BE-4003", message),
            Rejection::FirstAccountNotAdmin { ref name } => {
                let create = format!("'berth account create {name} --role cluster-admin'");
                Self::new(ErrorKind::Precondition, "BE-2055", message).hint(create)
            }
            Rejection::LastAdmin { .. } => Self::new(ErrorKind::Precondition, "BE-2056", message)
                .hint("grant cluster-admin to another account first: 'berth account update NAME --grant cluster-admin'"),
            Rejection::TokenRefused { .. } => Self::new(ErrorKind::Denied, "BE-4006", message)
                .hint("request a new token; 'berth token list' shows the existing ones"),
            Rejection::SealedWithOldKey => Self::new(ErrorKind::Unavailable, "BE-5001", message).hint("try again in a moment"),
            Rejection::AuthorityUnchanged { .. } => Self::new(ErrorKind::Precondition, "BE-5039", message)
                .hint("'berth authority show' shows the progress"),
            Rejection::RoleInUse { .. } => Self::new(ErrorKind::Precondition, "BE-2057", message)
                .hint("revoke it from all accounts first; 'berth account list' shows which have it"),
            Rejection::NeedsClusterVersion { .. } => Self::new(ErrorKind::Precondition, "BE-5062", message)
                .hint("upgrade every controller, then run 'berth cluster raise-version'"),
            Rejection::DoesNotFit(_) => Self::new(ErrorKind::Precondition, "BE-2003", message)
                .hint("free capacity on the host of the VM, or request less; 'berth host capacity' shows what is free"),
            Rejection::AlreadyBootstrapped | Rejection::PlanOutdated | Rejection::PlacementBlockedByHost { .. } => {
                Self::new(ErrorKind::Precondition, "BE-2003", message)
            }
        }
    }
}

impl From<HistoryError> for Error {
    fn from(error: HistoryError) -> Self {
        let message = error.to_string();
        match error {
            HistoryError::Compacted { oldest, .. } => Self::new(ErrorKind::OutOfRange, "BE-5005", message)
                .hint(format!("the oldest available revision is {oldest}")),
            HistoryError::BrokenChain(ChainError::BrokenLink { .. }) => Self::new(
                ErrorKind::Internal,
                "BE-5037",
                message,
            )
            .hint(
                "check on another controller; if all report this, their data was altered: keep a copy and investigate",
            ),
            HistoryError::BrokenChain(ChainError::Record(reason)) => HistoryError::Record(reason).into(),
            HistoryError::FutureRevision { .. } => {
                Self::new(ErrorKind::OutOfRange, "BE-5030", message).hint("request an existing revision, or omit it")
            }
            HistoryError::Record(error) => {
                let mut problem =
                    Self::new(ErrorKind::Internal, "BE-9001", "the history of this controller cannot be read");
                problem.context = Some(error.to_string());
                problem
            }
        }
    }
}

impl From<ConsensusError> for Error {
    fn from(error: ConsensusError) -> Self {
        match error {
            ConsensusError::NoLeader => Self::new(
                ErrorKind::Unavailable,
                "BE-5001",
                "the cluster has no leader at present; nothing was changed",
            )
            .hint("a majority of controllers must run and reach each other; see 'berth cluster status'"),
            ConsensusError::OutcomeUnknown(reason) => Self::new(
                ErrorKind::Unknown,
                "BE-5002",
                format!("it is not known whether the change was made: {reason}"),
            )
            .hint("repeat with the same request ID: it is never executed twice"),
            ConsensusError::Diverged(reason) => Self::new(
                ErrorKind::Unavailable,
                "BE-5031",
                format!("this controller does not serve requests: {reason}"),
            )
            .hint("use another controller; the log of this one says what to do"),
            ConsensusError::Behind(reason) => {
                let message = format!("this controller has not caught up with the others yet: {reason}");
                Self::new(ErrorKind::Unavailable, "BE-5003", message).hint("try again, or use another controller")
            }
            ConsensusError::Stopped(reason) => {
                Self::new(ErrorKind::Unavailable, "BE-5003", format!("this controller cannot serve requests: {reason}"))
                    .hint("use another controller, and check the log of this one")
            }
            ConsensusError::Full(reason) => Self::new(
                ErrorKind::Exhausted,
                "BE-5018",
                format!("the controllers' store is full, nothing was changed: {reason}"),
            )
            .hint("see 'berth cluster status'; add disk space to the controllers, or find out what is growing"),
            ConsensusError::UnsupportedByMembers(reason) => Self::new(ErrorKind::Precondition, "BE-5062", reason),
            ConsensusError::TooLarge { bytes, limit } => Self::new(
                ErrorKind::Invalid,
                "BE-1009",
                format!("the request takes {bytes} bytes in the log, at most {limit} are allowed"),
            ),
        }
    }
}

#[cfg(test)]
mod tests;
