//! How an attempt at a task ends.
//!
//! A failure is final, and promises that no guest has switched to a target, so the leader deletes the targets. A task that
//! waits is repeated. Each error becomes one of the two when it occurs, by its type. There is no conversion from
//! `anyhow::Error`, which would hide that type.

use std::io;

use berth_backup::BackupError;
use berth_host::backend::{BackendError, NOT_RUNNING};
use berth_hoststorage::StorageError;
use berth_hoststorage::monitor::Monitor;
use berth_import::ImportError;
use berth_model::Name;
use berth_model::storage::JobResult;

pub(super) type Result<T, E = TaskError> = std::result::Result<T, E>;

#[derive(Debug)]
pub(super) enum Outcome {
    Ended(JobResult),
    /// The next attempt follows after a pause.
    Waiting(Wait),
    /// The daemon is stopping, which may have caused the error. The next one repeats the task.
    Interrupted,
}

/// Why work on the storage did not get to its end.
#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    #[error(transparent)]
    Waiting(#[from] Wait),
    /// A sentence with cause and remedy, for the user.
    #[error("{0}")]
    Failed(String),
}

/// Something that a task lacks, and that is likely to come without anybody's help.
#[derive(Debug, thiserror::Error)]
pub enum Wait {
    /// The client has not sent all bytes yet.
    #[error("the rest of the upload")]
    Upload { received: u64, size: u64 },
    /// The agent has not left the disks of the VM to this task yet.
    #[error("the VM")]
    Vm,
    /// The guest did this in the middle of a copy, so the copy is of no single moment.
    #[error("another attempt, because the guest {0}")]
    Guest(&'static str),
    /// An export is no job, so only the locks of the files keep it and a merge apart.
    #[error("another reader or writer of the layers")]
    Layers,
    /// Nothing ends the filling of a disk that a guest has written to.
    #[error("the backup: {0}")]
    Backup(String),
    /// It fills the disks by itself.
    #[error("QEMU")]
    Stream { done: u64, total: u64 },
    #[error("the VM to run")]
    Start,
    /// It still holds the work directory.
    #[error("the converter of an earlier attempt")]
    Converter,
    /// The leader has another task bring it to this host.
    #[error("{message}")]
    Image { digest: String, message: String },
    /// It does not answer, or the domain has just stopped.
    #[error(transparent)]
    Libvirt(BackendError),
    /// The host with the source does not answer, or wants a new ticket.
    #[error("host {host}: {message}")]
    Peer { host: Name, message: String },
    /// A program that was killed still counts as a client of its disk in Ceph.
    #[error("Ceph: {0}")]
    CephClient(String),
    /// The pool that tells whether a move has taken place cannot be read.
    #[error("pool {pool}: {message}")]
    Pool { pool: Name, message: String },
}

impl Outcome {
    pub(super) fn of(result: Result<JobResult>, is_daemon_stopping: bool) -> Self {
        match result {
            Ok(result) => Self::Ended(result),
            Err(_) if is_daemon_stopping => Self::Interrupted,
            Err(TaskError::Waiting(wait)) => Self::Waiting(wait),
            Err(TaskError::Failed(message)) => Self::Ended(JobResult::Failed { message }),
        }
    }
}

impl Wait {
    /// Makes it the progress of the task, which is all that controllers and users learn about it.
    pub(super) fn report(&self, monitor: &Monitor) {
        let phase = match self {
            Self::Upload { received, size } => return monitor.report("uploading", *received, Some(*size)),
            Self::Stream { done, total } => return monitor.report("restoring", *done, Some(*total)),
            Self::Image { digest, .. } => format!("waiting for image {digest}"),
            Self::Libvirt(error) => format!("waiting for libvirt: {error}"),
            Self::Vm
            | Self::Guest(_)
            | Self::Converter
            | Self::Backup(_)
            | Self::Start
            | Self::Layers
            | Self::Peer { .. }
            | Self::Pool { .. }
            | Self::CephClient(_) => {
                format!("waiting for {self}")
            }
        };
        monitor.report(&phase, 0, None);
    }
}

impl From<BackendError> for TaskError {
    fn from(error: BackendError) -> Self {
        match error {
            BackendError::Unreachable { .. } | BackendError::Failed { reason: NOT_RUNNING, .. } => {
                Wait::Libvirt(error).into()
            }
            BackendError::Failed { .. } => Self::Failed(error.to_string()),
        }
    }
}

impl From<StorageError> for TaskError {
    fn from(error: StorageError) -> Self {
        let message = error.to_string();
        match error {
            StorageError::UnusableImage { digest, missing: true, .. } => Wait::Image { digest, message }.into(),
            StorageError::OpenInCeph { .. } => Wait::CephClient(message).into(),
            StorageError::Hypervisor(error) => error.into(),
            _ => Self::Failed(message),
        }
    }
}

impl From<ImportError> for TaskError {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::Busy => Wait::Converter.into(),
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// A backup has repeated its requests already.
impl From<BackupError> for TaskError {
    fn from(error: BackupError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<io::Error> for TaskError {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<serde_json::Error> for TaskError {
    fn from(error: serde_json::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A [`TaskError::Failed`] with a formatted message.
macro_rules! failure {
    ($($message:tt)+) => {
        $crate::storage::outcome::TaskError::Failed(format!($($message)+))
    };
}

/// Returns a failure unless the condition holds.
macro_rules! require {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err($crate::storage::outcome::failure!($($message)+));
        }
    };
}

pub(super) use {failure, require};

#[cfg(test)]
mod tests {
    use super::*;

    fn image_error(missing: bool) -> TaskError {
        StorageError::UnusableImage { digest: "ab".into(), missing, message: "damaged".into() }.into()
    }

    fn libvirt_error(reason: &'static str) -> TaskError {
        BackendError::Failed { reason, operation: "pausing".into(), message: "no".into() }.into()
    }

    #[test]
    fn passing_errors_wait_and_say_for_what() {
        let unreachable = BackendError::Unreachable { target: "qemu".into(), message: "closed".into() };
        for (error, phase) in [
            (image_error(true), "waiting for image ab"),
            (libvirt_error(NOT_RUNNING), "waiting for libvirt: pausing: no"),
            (unreachable.into(), "waiting for libvirt: no answer from qemu: closed"),
            (ImportError::Busy.into(), "waiting for the converter of an earlier attempt"),
            (Wait::Upload { received: 1, size: 2 }.into(), "uploading"),
        ] {
            let Outcome::Waiting(wait) = Outcome::of(Err(error), false) else { panic!("{phase}") };
            let monitor = Monitor::default();
            wait.report(&monitor);
            assert_eq!(monitor.progress().phase, phase);
        }
    }

    #[test]
    fn other_errors_fail_the_task_with_their_text() {
        for error in [image_error(false), libvirt_error("NoSpace"), StorageError::Cancelled.into()] {
            let text = error.to_string();
            let outcome = Outcome::of(Err(error), false);
            assert!(
                matches!(&outcome, Outcome::Ended(JobResult::Failed { message }) if *message == text),
                "{outcome:?}"
            );
        }
    }

    #[test]
    fn stopping_daemon_reports_success_but_no_failure() {
        assert!(matches!(Outcome::of(Err(StorageError::Cancelled.into()), true), Outcome::Interrupted));
        assert!(matches!(Outcome::of(Ok(JobResult::Done), true), Outcome::Ended(JobResult::Done)));
    }
}
