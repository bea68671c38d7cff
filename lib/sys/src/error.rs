//! Errors of reading and changing the host's hardware settings.

use std::io;
use std::path::PathBuf;

use berth_model::host::ThreadId;

/// Why a property of the host could not be read or set.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file that every supported kernel has could not be read.
    #[error("cannot read {}: {source}; if hostd.toml sets sysfs_root, check that it is correct", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot write {text:?} to {}: {source}; this needs root and a writable /sys", path.display())]
    Write {
        path: PathBuf,
        text: String,
        #[source]
        source: io::Error,
    },
    /// A file has unexpected content.
    #[error("{} contains {text:?}, which is not {expected}", path.display())]
    Malformed {
        path: PathBuf,
        /// The first characters of the file.
        text: String,
        /// A description of valid content.
        expected: &'static str,
    },
    /// The kernel has NUMA nodes, but none of them contains this thread.
    #[error("CPU {thread} is online but belongs to no NUMA node: no cpulist below {} contains it", nodes_dir.display())]
    ThreadWithoutNode {
        thread: ThreadId,
        /// The directory of the NUMA nodes.
        nodes_dir: PathBuf,
    },
    /// The configured slice contains a thread that does not exist or is offline.
    #[error("CPU {0} is not online on this machine; name only online CPUs in lab_slice.cpus")]
    ThreadNotOnline(ThreadId),
    #[error(
        "this machine does not support hugepages of {size}, which hostd.toml requests: {} does not exist",
        missing_dir.display()
    )]
    UnsupportedHugepageSize {
        size: berth_model::Bytes,
        /// The missing directory in sysfs.
        missing_dir: PathBuf,
    },
}
