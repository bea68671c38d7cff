//! Errors of the lab.

use std::io;
use std::path::PathBuf;

/// Errors of the lab.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Only root may create namespaces, mounts and hugepages.
    #[error("a lab needs root: it creates network namespaces, mounts and hugepages")]
    NotRoot,
    /// Required programs are not installed.
    #[error(
        "these programs are missing: {0}; build those of Berth with 'cargo build', and install the others with './x setup'"
    )]
    MissingPrograms(String),
    /// More controllers or hosts than a lab can have.
    #[error("a lab has at most {limit} {member_kind}, not {requested}")]
    TooManyMembers { member_kind: &'static str, limit: u8, requested: u8 },
    #[error("{} cannot be used as a state directory: {reason}", path.display())]
    InvalidStateDir {
        path: PathBuf,
        /// The reason, and what to do.
        reason: String,
    },
    /// A lab with this state directory is running.
    #[error("lab {number} in {} is up; take it down first", state_dir.display())]
    AlreadyUp { number: u8, state_dir: PathBuf },
    /// Another process owns this lab or is changing it.
    #[error("lab {0} is in use; wait until the process that owns it ends, or take the lab down if no process owns it")]
    LabInUse(u8),
    #[error("all {0} lab numbers are in use on this machine; take a lab down")]
    NoFreeNumber(u8),
    #[error("there is no lab in {}; bring one up first", .0.display())]
    NoLab(PathBuf),
    /// The hosts together need more memory than the machine has.
    #[error(
        "{hosts} hosts of {bytes_per_host} bytes need more memory than the {available_bytes} bytes this machine has left; use fewer hosts or smaller slices"
    )]
    NotEnoughMemory {
        hosts: u8,
        /// Memory for each host in bytes.
        bytes_per_host: u64,
        /// `MemAvailable` of the machine in bytes.
        available_bytes: u64,
    },
    /// The kernel provided fewer hugepages than all labs on this machine need together.
    #[error(
        "all labs together need {required} hugepages of 2 MiB, but this machine has only {provided}; free memory, or use fewer hosts"
    )]
    NotEnoughHugepages {
        /// Hugepages for all labs, and those that the machine had before the first lab.
        required: u64,
        /// Hugepages that the machine has now, from `nr_hugepages`.
        provided: u64,
    },
    #[error("this lab has no member or process {0:?}; the names are c1, c2, …, h1, h2, … and h1-libvirtd, …")]
    NoSuchName(String),
    #[error("this lab has no host {0:?}; the names are h1, h2, …")]
    NotAHost(String),
    /// A process that should run has ended or was not started.
    #[error("{name} is not running; its log ends with:\n{log}")]
    NotRunning {
        name: String,
        /// The last lines of its log.
        log: String,
    },
    /// The process cannot be started, because it is already running.
    #[error("{name} is already running as process {pid}")]
    AlreadyRunning { name: String, pid: i32 },
    /// A process did not become ready, or did not end, in time.
    #[error("{name} was not {expected_state} within {seconds} s; its log ends with:\n{log}")]
    Timeout {
        name: String,
        /// Expected state: `ready`, `stopped` or `off`.
        expected_state: &'static str,
        seconds: u64,
        /// The last lines of its log.
        log: String,
    },
    #[error("`{command}` failed: {output}")]
    CommandFailed {
        command: String,
        /// Exit status and standard error.
        output: String,
    },
    /// Something of a lab could not be removed.
    #[error("lab {number} was not removed completely; still there: {}", leftovers.join(", "))]
    CleanupIncomplete {
        /// Number of the lab.
        number: u8,
        /// A description of each remaining process, file, namespace, link or hugepage reservation.
        leftovers: Vec<String>,
    },
    /// A file or directory could not be used.
    #[error("cannot {action} {}", path.display())]
    File {
        /// A verb in the infinitive, such as `read`, `write` or `create`.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A file of the lab does not have the expected format.
    #[error("{} is damaged; remove it and the lab's other files", path.display())]
    DamagedFile {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error(transparent)]
    Certificate(#[from] berth_pki::AuthorityError),
    #[error(transparent)]
    KeyFile(#[from] berth_pki::FileError),
    #[error(transparent)]
    Identity(#[from] berth_pki::IdentityError),
    #[error(transparent)]
    Sealing(#[from] berth_pki::SealError),
}

pub type Result<T> = std::result::Result<T, Error>;

/// Adds action and path to an I/O error.
pub(crate) trait IoContext<T> {
    /// `action` is a verb in the infinitive.
    fn with_io_context(self, action: &'static str, path: impl Into<PathBuf>) -> Result<T>;
}

impl<T, E: Into<io::Error>> IoContext<T> for std::result::Result<T, E> {
    fn with_io_context(self, action: &'static str, path: impl Into<PathBuf>) -> Result<T> {
        self.map_err(|source| Error::File { action, path: path.into(), source: source.into() })
    }
}
