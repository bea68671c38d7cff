//! Runs a real member on a simulated host, with a simulated network and disk.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use berth_raft::testing::{DiskBug, SimulatedDisk, open_with};
use berth_raft::{
    ByteStream, Bytes, Connector, Handle, Member, MembershipError, NewMember, OpenError, Options, PeerStream,
    ProposeError, ReadMode, Service, SnapshotPolicy,
};
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use turmoil::net::{TcpListener, TcpStream};

use crate::checker::SharedChecker;
use crate::machine::{REQUEST_BYTES, Registers, Reply, Request};

/// The port for the other members.
const RAFT_PORT: u16 = 7000;
/// The port for clients.
pub(crate) const CLIENT_PORT: u16 = 7001;

/// Timeout of a client request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);

/// Timeout of a membership change.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone)]
pub(crate) enum MembershipOperation {
    Add(NewMember),
    /// Makes a learner a voter.
    Promote(u64),
    Remove {
        id: u64,
        force: bool,
    },
    /// Replaces a dead member by a new one.
    Replace {
        dead: u64,
        new_member: NewMember,
    },
}

impl MembershipOperation {
    async fn execute(self, handle: &Handle) -> Result<Member, MembershipError> {
        match self {
            Self::Add(new) => handle.add_member(new, MEMBERSHIP_CHANGE_TIMEOUT).await,
            Self::Promote(id) => handle.promote_member(id, MEMBERSHIP_CHANGE_TIMEOUT).await,
            Self::Remove { id, force } => handle.remove_member(id, force, MEMBERSHIP_CHANGE_TIMEOUT).await,
            Self::Replace { dead, new_member } => {
                handle.replace_member(dead, new_member, MEMBERSHIP_CHANGE_TIMEOUT).await
            }
        }
    }
}

/// Orders from the simulation to a member.
#[derive(Debug)]
pub(crate) enum MemberCommand {
    Shutdown,
    TransferLeadership,
    /// Request a membership change.
    ChangeMembership(MembershipOperation, oneshot::Sender<Result<Member, MembershipError>>),
}

/// A simulated host and its disk, which survive restarts of the member.
pub(crate) struct SimulatedHost {
    /// Host number, counted from 1; the initial members have the same number as ID.
    pub(crate) host_number: u64,
    /// The member on this host, once the cluster has added it.
    member: OnceLock<Member>,
    pub(crate) disk: SimulatedDisk,
    pub(crate) checker: SharedChecker,
    /// Real directory for snapshots; log and vote are on `disk`.
    data_dir: PathBuf,
    initial_members: Vec<Member>,
    snapshot_policy: SnapshotPolicy,
    /// Whether reads skip the barrier, which is an injected bug.
    skips_barrier: bool,
    running_member: Mutex<Option<RunningMember>>,
}

#[derive(Clone)]
pub(crate) struct RunningMember {
    pub(crate) handle: Handle,
    pub(crate) machine: Registers,
    pub(crate) commands: mpsc::UnboundedSender<MemberCommand>,
}

/// The setup that all hosts of a cluster share.
pub(crate) struct ClusterSetup {
    pub(crate) members: Vec<Member>,
    pub(crate) snapshot_policy: SnapshotPolicy,
    pub(crate) disk_latency: Range<Duration>,
    pub(crate) disk_bug: DiskBug,
    pub(crate) skips_barrier: bool,
    pub(crate) checker: SharedChecker,
    pub(crate) root: PathBuf,
}

/// Name of a member and its host.
pub(crate) fn member_name(number: u64) -> String {
    format!("member-{number}")
}

/// A member that is to be added.
pub(crate) fn new_member(number: u64) -> NewMember {
    let name = member_name(number);
    NewMember {
        raft_addr: format!("{name}:{RAFT_PORT}"),
        api_addr: format!("{name}:{CLIENT_PORT}"),
        name,
        failure_domain: String::new(),
    }
}

/// The initial members of a cluster of this size.
pub(crate) fn initial_members(count: u64) -> Vec<Member> {
    let member = |id| {
        let NewMember { name, raft_addr, api_addr, failure_domain } = new_member(id);
        Member { id, name, raft_addr, api_addr, failure_domain }
    };
    (1..=count).map(member).collect()
}

impl SimulatedHost {
    /// Creates a host with an empty disk, for an initial member or for one that is added later.
    pub(crate) fn new(number: u64, setup: &ClusterSetup) -> Arc<Self> {
        let ClusterSetup {
            members,
            snapshot_policy: snapshots,
            disk_latency: latency,
            disk_bug,
            skips_barrier,
            checker,
            root,
        } = setup;
        let disk = SimulatedDisk::default();
        disk.inject_bug(*disk_bug);
        disk.set_latency(latency.clone());
        let first = members.iter().find(|member| member.id == number);
        Arc::new(Self {
            host_number: number,
            member: first.cloned().map_or_else(OnceLock::new, OnceLock::from),
            disk,
            checker: checker.clone(),
            data_dir: root.join(member_name(number)),
            initial_members: first.map_or_default(|_| members.clone()),
            snapshot_policy: snapshots.clone(),
            skips_barrier: *skips_barrier,
            running_member: Mutex::new(None),
        })
    }

    /// ID of the member, once the cluster has added it.
    pub(crate) fn id(&self) -> Option<u64> {
        self.member.get().map(|member| member.id)
    }

    /// Assigns a member to this host; returns `false` if it already has one.
    pub(crate) fn assign(&self, member: Member) -> bool {
        self.member.set(member).is_ok()
    }

    /// The running member, if any.
    pub(crate) fn running_member(&self) -> Option<RunningMember> {
        self.running_member.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records that the member has stopped.
    pub(crate) fn mark_stopped(&self) {
        self.set_running_member(None);
    }

    fn set_running_member(&self, running: Option<RunningMember>) {
        *self.running_member.lock().unwrap_or_else(PoisonError::into_inner) = running;
    }

    async fn open(&self, id: u64) -> Result<(Handle, Service, Registers), OpenError> {
        let machine = Registers::new(id, self.checker.clone());
        let mut options = Options::new(id, &self.data_dir, self.initial_members.clone(), Arc::new(SimConnector));
        options.snapshot_policy = self.snapshot_policy.clone();
        let (handle, service) = open_with(options, machine.clone(), &self.disk).await?;
        Ok((handle, service, machine))
    }
}

/// Connects over the simulated network, where the address is sufficient to identify the peer.
struct SimConnector;

impl Connector for SimConnector {
    fn connect(&self, member: &Member) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let address = member.raft_addr.clone();
        async move { Ok(Box::new(TcpStream::connect(address).await?) as Box<dyn ByteStream>) }.boxed()
    }
}

/// Runs a member until it is shut down or its host crashes.
pub(crate) async fn run(host: Arc<SimulatedHost>) -> turmoil::Result {
    let Some(id) = host.id() else {
        // The host is restarted when a member is assigned to it.
        return Ok(());
    };
    let (handle, service, machine) = match host.open(id).await {
        Ok(opened) => opened,
        Err(error) => {
            host.checker.lock().record_violation("recovery", format_args!("member {id} could not start: {error}"));
            return Ok(());
        }
    };
    host.checker.lock().record_event(format_args!("member {id} started at index {}", machine.state().index));
    let listener = TcpListener::bind(("0.0.0.0", RAFT_PORT)).await?;
    let incoming = stream::unfold(listener, async |listener| {
        let peer = listener.accept().await.map(|(stream, from)| PeerStream {
            io: Box::new(stream),
            peer: turmoil::reverse_lookup(from.ip()).unwrap_or_default(),
        });
        Some((peer, listener))
    });
    tokio::spawn(service.run(incoming, std::future::pending()));
    let clients = TcpListener::bind(("0.0.0.0", CLIENT_PORT)).await?;
    let (orders, mut ordered) = mpsc::unbounded_channel();
    host.set_running_member(Some(RunningMember { handle: handle.clone(), machine: machine.clone(), commands: orders }));
    loop {
        tokio::select! {
            biased;
            order = ordered.recv() => match order {
                Some(MemberCommand::TransferLeadership) => {
                    let (handle, checker) = (handle.clone(), host.checker.clone());
                    tokio::spawn(async move {
                        let to = handle.transfer_leadership(None, REQUEST_TIMEOUT).await;
                        let to = to.map(|member| member.id);
                        checker.lock().record_event(format_args!("member {id} transfers the leadership: {to:?}"));
                    });
                }
                Some(MemberCommand::ChangeMembership(change, answer)) => {
                    let (handle, checker) = (handle.clone(), host.checker.clone());
                    tokio::spawn(async move {
                        let description = format!("{change:?}");
                        let result = change.execute(&handle).await;
                        checker.lock().record_event(format_args!("member {id} handled {description}: {result:?}"));
                        // Ignored if the requester no longer waits.
                        let _ = answer.send(result);
                    });
                }
                Some(MemberCommand::Shutdown) | None => {
                    handle.shutdown().await;
                    host.checker.lock().record_event(format_args!("member {id} has shut down"));
                    return Ok(());
                }
            },
            accepted = clients.accept() => {
                let (stream, _) = accepted?;
                let answering = serve_client(stream, handle.clone(), machine.clone(), host.skips_barrier);
                tokio::spawn(answering);
            }
        }
    }
}

/// Answers the requests of one client until it disconnects.
async fn serve_client(mut stream: TcpStream, handle: Handle, machine: Registers, skips_barrier: bool) {
    let mut bytes = [0; REQUEST_BYTES];
    while stream.read_exact(&mut bytes).await.is_ok() {
        let reply = match Request::decode(&bytes) {
            Request::Read { key, by_lease } => {
                let mode = if by_lease { ReadMode::Lease } else { ReadMode::Index };
                let barrier = if skips_barrier { Ok(0) } else { handle.read_barrier(mode, REQUEST_TIMEOUT).await };
                let (value, version) = machine.state().read(key);
                barrier.map_or(Reply::Refused, |_| Reply::Value { value, version })
            }
            Request::Write { .. } | Request::CompareAndSwap { .. } => {
                match handle.propose(Bytes::copy_from_slice(&bytes), REQUEST_TIMEOUT).await {
                    Ok(answer) => Reply::decode(&answer).unwrap_or(Reply::Unknown),
                    Err(ProposeError::OutcomeUnknown { .. }) => Reply::Unknown,
                    // All other errors guarantee that nothing was changed.
                    Err(_) => Reply::Refused,
                }
            }
        };
        if stream.write_all(&reply.encode()).await.is_err() {
            return;
        }
    }
}
