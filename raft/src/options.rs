//! The options of a member, and the interface through which it connects to the others.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// Default of [`Options::max_payload_bytes`].
pub const DEFAULT_MAX_PAYLOAD_BYTES: usize = 1024 * 1024;

/// A member of the replicated log, voter or learner.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Member {
    /// Unique in the cluster, and never reused for another member.
    pub id: u64,
    /// The name by which its connections are authenticated.
    pub name: String,
    /// Address for the other members; only the [`Connector`] interprets it.
    pub raft_addr: String,
    /// Address for clients; stored for them and not used here.
    pub api_addr: String,
    /// Failure domain, such as a rack or a building; may be empty. Two voters in the same domain cause a
    /// [`Warning`](crate::Warning).
    pub failure_domain: String,
}

/// A member that is to be added; the cluster assigns its ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewMember {
    /// The name by which its connections are authenticated.
    pub name: String,
    /// Address for the other members.
    pub raft_addr: String,
    /// Address for clients; may be empty.
    pub api_addr: String,
    /// Failure domain; may be empty.
    pub failure_domain: String,
}

/// A byte stream between two members, already authenticated.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> ByteStream for T {}

/// Connects members. The program that uses the log implements this, and thereby decides about addresses and TLS; the
/// log itself never handles certificates.
pub trait Connector: Send + Sync + 'static {
    /// Opens a stream to a member, and verifies the identity of that member.
    fn connect(&self, member: &Member) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>>;
}

/// A stream that another member opened to this one.
pub struct PeerStream {
    /// The authenticated byte stream.
    pub io: Box<dyn ByteStream>,
    /// The authenticated name of the peer.
    pub peer: String,
}

impl fmt::Debug for PeerStream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("PeerStream").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// Timeouts of heartbeats, elections and snapshots. All members of a cluster should use the same values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// Interval of the leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// Minimum and maximum election timeout. A member first waits until the leader's lease has expired (the maximum),
    /// then a random time between both values. So a new election begins `maximum + minimum ..= 2 * maximum` after the
    /// death of a leader.
    pub election_timeout_range: (Duration, Duration),
    /// Maximum time without progress while a member receives and stores a snapshot.
    pub snapshot_stall_timeout: Duration,
}

impl Default for Timing {
    /// A new leader is elected 0.95 to 1.2 s after the death of the old one, and the next write is acknowledged within
    /// 1.5 s. A leader can miss five heartbeats before a member suspects it, so that a machine with two shared CPUs
    /// causes no needless elections.
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(100),
            election_timeout_range: (Duration::from_millis(350), Duration::from_millis(600)),
            snapshot_stall_timeout: Duration::from_secs(60),
        }
    }
}

/// When the log is compacted into a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotPolicy {
    /// A snapshot is created when this many entries have been applied since the last one …
    pub entries_between: u64,
    /// … or when the log has grown by this many bytes, or by half the size of the last snapshot if that is more.
    pub bytes_between: u64,
    /// Number of entries before the snapshot that stay in the log, so that a member that was offline briefly needs no
    /// snapshot to catch up.
    pub entries_kept: u64,
}

impl Default for SnapshotPolicy {
    /// The log stays below a few hundred megabytes and is replayed within seconds at a start. At 20,000 small entries
    /// per second, a snapshot is created about every ten seconds.
    fn default() -> Self {
        Self { entries_between: 200_000, bytes_between: 64 * 1024 * 1024, entries_kept: 10_000 }
    }
}

/// The options of a member.
#[derive(Clone)]
pub struct Options {
    /// ID of this member.
    pub id: u64,
    /// Data directory, used by this member alone; created if it does not exist.
    pub data_dir: PathBuf,
    /// The initial members of a new cluster, including this one. Used only if the data directory is new; all members
    /// need the same list. Empty for a member that is added to a running cluster.
    pub initial_members: Vec<Member>,
    /// Connects this member to the others.
    pub connector: Arc<dyn Connector>,
    /// Timeouts of heartbeats, elections and snapshots.
    pub timing: Timing,
    /// When the log is compacted into a snapshot.
    pub snapshot_policy: SnapshotPolicy,
    /// Maximum payload of one proposal in bytes; at most [`MAX_PAYLOAD_BYTES`].
    pub max_payload_bytes: usize,
    /// A leader rejects proposals if its log and snapshot together use more than this many bytes.
    pub max_store_bytes: u64,
    /// A leader rejects proposals if its disk has fewer free bytes, and transfers the leadership to a member with more.
    pub min_free_bytes: u64,
}

/// Default of [`Options::max_store_bytes`].
pub const DEFAULT_MAX_STORE_BYTES: u64 = 8 * 1024 * 1024 * 1024;

/// Default of [`Options::min_free_bytes`]: enough for some seconds of writes at the highest load, so that proposals are
/// rejected before a write fails.
pub const DEFAULT_MIN_FREE_BYTES: u64 = 64 * 1024 * 1024;

/// Upper limit of [`Options::max_payload_bytes`]: a payload of this size fits into one message of the transport with
/// space to spare.
pub const MAX_PAYLOAD_BYTES: usize = 4 * 1024 * 1024;

impl Options {
    /// The default options for member `id` with its data in `data_dir`.
    pub fn new(
        id: u64,
        data_dir: impl Into<PathBuf>,
        initial_members: Vec<Member>,
        connector: Arc<dyn Connector>,
    ) -> Self {
        Self {
            id,
            data_dir: data_dir.into(),
            initial_members,
            connector,
            timing: Timing::default(),
            snapshot_policy: SnapshotPolicy::default(),
            max_payload_bytes: DEFAULT_MAX_PAYLOAD_BYTES,
            max_store_bytes: DEFAULT_MAX_STORE_BYTES,
            min_free_bytes: DEFAULT_MIN_FREE_BYTES,
        }
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, data_dir, initial_members, connector: _, timing, snapshot_policy: snapshots, .. } = self;
        let Self { max_payload_bytes, max_store_bytes, min_free_bytes, .. } = self;
        formatter
            .debug_struct("Options")
            .field("id", id)
            .field("data_dir", data_dir)
            .field("initial_members", initial_members)
            .field("timing", timing)
            .field("snapshots", snapshots)
            .field("max_payload_bytes", max_payload_bytes)
            .field("max_store_bytes", max_store_bytes)
            .field("min_free_bytes", min_free_bytes)
            .finish_non_exhaustive()
    }
}

/// How the leader verifies its leadership before it answers a read. Both modes are linearizable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum ReadMode {
    /// The leader asks a majority, which costs one round trip to the members. Does not depend on clocks.
    #[default]
    Index,
    /// The leader relies on a recent response of a majority, at most half as old as the time for which members grant no
    /// other candidate a vote. This needs no round trip. It is correct as long as no member's clock runs twice as fast
    /// as another's, and the clock of the leader does not stop, as it does while a virtual machine is suspended. If the
    /// last response is older, the leader asks as in [`Self::Index`].
    Lease,
}
