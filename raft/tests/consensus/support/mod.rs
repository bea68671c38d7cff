//! A cluster in one process. Each member has its own runtime, so that it can be killed without a clean shutdown.
//! In-memory streams connect them, which the tests can interrupt.

pub mod wire;

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use berth_raft::{
    BoxError, ByteStream, Bytes, Connector, Entry, Handle, Leadership, Member, OpenError, Options, PeerStream,
    ProposeError, ReadMode, Service, SnapshotPolicy, StateMachine,
};
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio_stream::wrappers::ReceiverStream;

/// Longer than any operation in these tests takes on a busy machine.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(20);

/// A state machine that stores every payload, and returns the number of payloads so far.
#[derive(Clone, Default)]
pub struct RecordingStateMachine(Arc<Mutex<Arc<Vec<String>>>>);

impl RecordingStateMachine {
    pub fn payloads(&self) -> Vec<String> {
        self.0.lock().unwrap().to_vec()
    }
}

impl StateMachine for RecordingStateMachine {
    type Snapshot = Arc<Vec<String>>;

    fn apply(&mut self, entries: &[Entry]) -> Vec<Bytes> {
        let mut observed = self.0.lock().unwrap();
        let observed = Arc::make_mut(&mut observed);
        entries
            .iter()
            .map(|entry| {
                observed.push(String::from_utf8(entry.payload.to_vec()).unwrap());
                Bytes::from(observed.len().to_string())
            })
            .collect()
    }

    fn snapshot(&self) -> Self::Snapshot {
        Arc::clone(&self.0.lock().unwrap())
    }

    fn write(snapshot: &Self::Snapshot, out: &mut dyn io::Write) -> Result<(), BoxError> {
        Ok(out.write_all(snapshot.join("\n").as_bytes())?)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> Result<(), BoxError> {
        let text = io::read_to_string(from)?;
        *self.0.lock().unwrap() = Arc::new(text.split('\n').map(str::to_owned).collect());
        Ok(())
    }
}

/// The simulated network: reachable members and open streams.
#[derive(Default)]
struct SimulatedNetwork {
    listeners: HashMap<String, mpsc::Sender<io::Result<PeerStream>>>,
    streams: Vec<(String, String, AbortHandle)>,
    disconnected_members: HashSet<String>,
    /// Streams of these members stay open, but carry no more data.
    frozen_members: HashSet<String>,
    /// Number of connection attempts to each member.
    connect_attempts: HashMap<String, u64>,
    /// Bytes sent to each member.
    sent_bytes: HashMap<String, u64>,
    /// Members that are frozen after this many bytes were sent to them.
    freeze_after_bytes: HashMap<String, u64>,
}

impl SimulatedNetwork {
    /// Counts bytes that are about to be sent to a member; returns whether the stream still carries data.
    fn try_transfer(&mut self, from: &str, to: &str, bytes: u64) -> bool {
        let transferred = self.sent_bytes.entry(to.to_owned()).or_default();
        *transferred += bytes;
        if self.freeze_after_bytes.get(to).is_some_and(|limit| *transferred > *limit) {
            self.freeze_after_bytes.remove(to);
            self.frozen_members.insert(to.to_owned());
        }
        !self.frozen_members.contains(from) && !self.frozen_members.contains(to)
    }
}

/// The connection of one member to the simulated network.
struct MemberConnector {
    client_name: String,
    network: Arc<Mutex<SimulatedNetwork>>,
}

impl Connector for MemberConnector {
    fn connect(&self, member: &Member) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let (from, to) = (self.client_name.clone(), member.name.clone());
        let network = Arc::clone(&self.network);
        let watched = Arc::clone(&self.network);
        Box::pin(async move {
            let refused = || io::Error::new(io::ErrorKind::ConnectionRefused, "connection refused");
            let (ours, near) = tokio::io::duplex(64 * 1024);
            let (far, theirs) = tokio::io::duplex(64 * 1024);
            let is_frozen = {
                let mut network = network.lock().unwrap();
                *network.connect_attempts.entry(to.clone()).or_default() += 1;
                network.frozen_members.contains(&from) || network.frozen_members.contains(&to)
            };
            if is_frozen {
                return std::future::pending().await;
            }
            let listener = {
                let mut network = network.lock().unwrap();
                if network.disconnected_members.contains(&from) || network.disconnected_members.contains(&to) {
                    return Err(refused());
                }
                let listener = network.listeners.get(&to).cloned().ok_or_else(refused)?;
                let copying =
                    tokio::spawn(copy_until_frozen(near, far, from.clone(), to.clone(), Arc::clone(&watched)));
                network.streams.push((from.clone(), to, copying.abort_handle()));
                listener
            };
            listener.send(Ok(PeerStream { io: Box::new(theirs), peer: from })).await.map_err(|_| refused())?;
            Ok(Box::new(ours) as Box<dyn ByteStream>)
        })
    }
}

/// Copies bytes in both directions until one of the members is frozen; then the stream stays open without carrying
/// data.
async fn copy_until_frozen(
    near: DuplexStream,
    far: DuplexStream,
    from: String,
    to: String,
    network: Arc<Mutex<SimulatedNetwork>>,
) {
    let (near_read, near_write) = tokio::io::split(near);
    let (far_read, far_write) = tokio::io::split(far);
    let one_way = async |mut reader: ReadHalf<DuplexStream>,
                         mut writer: WriteHalf<DuplexStream>,
                         [from, to]: [&str; 2]|
           -> io::Result<()> {
        let mut bytes = vec![0; 16 * 1024];
        loop {
            let read = reader.read(&mut bytes).await?;
            if !network.lock().unwrap().try_transfer(from, to, read as u64) {
                std::future::pending::<()>().await;
            }
            if read == 0 {
                return writer.shutdown().await;
            }
            writer.write_all(&bytes[..read]).await?;
        }
    };
    let _ = tokio::join!(one_way(near_read, far_write, [&from, &to]), one_way(far_read, near_write, [&to, &from]));
}

/// A cluster: data directories and the simulated network.
pub struct Cluster {
    pub directory: tempfile::TempDir,
    pub members: Vec<Member>,
    pub snapshot_policy: SnapshotPolicy,
    network: Arc<Mutex<SimulatedNetwork>>,
    /// Names of members that were added later; the initial ones are named after their IDs.
    added_members: Mutex<HashMap<u64, String>>,
}

impl Cluster {
    pub fn new(size: u64) -> Self {
        let members = (1..=size)
            .map(|id| Member {
                id,
                name: format!("member-{id}"),
                raft_addr: format!("raft-{id}"),
                api_addr: format!("api-{id}"),
                failure_domain: String::new(),
            })
            .collect();
        Self {
            directory: tempfile::tempdir().unwrap(),
            members,
            snapshot_policy: SnapshotPolicy::default(),
            network: Arc::default(),
            added_members: Mutex::default(),
        }
    }

    fn member_name(&self, id: u64) -> String {
        self.added_members.lock().unwrap().get(&id).cloned().unwrap_or_else(|| format!("member-{id}"))
    }

    /// Starts a member that was added to the running cluster.
    pub async fn start_added(&self, member: &Member) -> Node {
        self.added_members.lock().unwrap().insert(member.id, member.name.clone());
        self.start(member.id).await
    }

    pub fn data_dir(&self, id: u64) -> PathBuf {
        self.directory.path().join(format!("member-{id}"))
    }

    pub fn options(&self, id: u64) -> Options {
        let line = MemberConnector { client_name: self.member_name(id), network: Arc::clone(&self.network) };
        let is_late = self.added_members.lock().unwrap().contains_key(&id);
        let initial_members = if is_late { Vec::new() } else { self.members.clone() };
        let mut options = Options::new(id, self.data_dir(id), initial_members, Arc::new(line));
        options.snapshot_policy = self.snapshot_policy.clone();
        options
    }

    pub async fn try_start(&self, id: u64) -> Result<Node, OpenError> {
        self.start_with(self.options(id)).await
    }

    pub async fn start(&self, id: u64) -> Node {
        self.try_start(id).await.unwrap()
    }

    pub async fn start_with(&self, options: Options) -> Result<Node, OpenError> {
        let machine = RecordingStateMachine::default();
        let opening = berth_raft::open(options.clone(), machine.clone());
        self.open_and_serve(options.id, machine, opening).await
    }

    /// Starts a member that is reopened automatically after a disk failure.
    pub async fn start_supervised(&self, options: Options) -> Result<Node, OpenError> {
        let machine = RecordingStateMachine::default();
        let next = machine.clone();
        let make = move || {
            *next.0.lock().unwrap() = Arc::default();
            next.clone()
        };
        let opening = berth_raft::open_supervised(options.clone(), make);
        self.open_and_serve(options.id, machine, opening).await
    }

    async fn open_and_serve(
        &self,
        id: u64,
        machine: RecordingStateMachine,
        opening: impl Future<Output = Result<(Handle, Service), OpenError>> + Send + 'static,
    ) -> Result<Node, OpenError> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let opening = runtime.spawn(opening);
        let (handle, service) = match opening.await.unwrap() {
            Ok(opened) => opened,
            Err(error) => {
                runtime.shutdown_background();
                return Err(error);
            }
        };
        let (listener, incoming) = mpsc::channel(16);
        self.network.lock().unwrap().listeners.insert(self.member_name(id), listener);
        let (stop, stopped) = oneshot::channel::<()>();
        let serving = runtime.spawn(service.run(ReceiverStream::new(incoming), async {
            let _ = stopped.await;
        }));
        let serving = Box::pin(async move { serving.await.unwrap().unwrap() });
        Ok(Node {
            id,
            handle,
            state_machine: machine,
            stop_sender: Some(stop),
            service_task: serving,
            runtime: Some(runtime),
        })
    }

    pub async fn start_all(&self) -> Vec<Node> {
        futures::future::join_all(self.members.iter().map(|member| self.start(member.id))).await
    }

    /// Disconnects a member from all others, or reconnects it.
    pub fn set_disconnected(&self, id: u64, cut: bool) {
        let name = self.member_name(id);
        let mut network = self.network.lock().unwrap();
        if cut {
            for (from, to, stream) in &network.streams {
                if *from == name || *to == name {
                    stream.abort();
                }
            }
            network.disconnected_members.insert(name);
        } else {
            network.disconnected_members.remove(&name);
        }
    }

    /// Number of connection attempts to a member.
    pub fn connect_attempts(&self, id: u64) -> u64 {
        self.network.lock().unwrap().connect_attempts.get(&self.member_name(id)).copied().unwrap_or_default()
    }

    /// Freezes a member: its streams stay open, but carry no more data, as with an unplugged machine. Unfreezing
    /// affects only new streams.
    pub fn set_frozen(&self, id: u64, frozen: bool) {
        let name = self.member_name(id);
        let mut network = self.network.lock().unwrap();
        if frozen {
            network.frozen_members.insert(name);
        } else {
            network.frozen_members.remove(&name);
        }
    }

    /// Freezes a member after this many more bytes were sent to it.
    pub fn freeze_after(&self, id: u64, bytes: u64) {
        let limit = self.sent_bytes(id) + bytes;
        self.network.lock().unwrap().freeze_after_bytes.insert(self.member_name(id), limit);
    }

    /// Bytes sent to a member.
    pub fn sent_bytes(&self, id: u64) -> u64 {
        self.network.lock().unwrap().sent_bytes.get(&self.member_name(id)).copied().unwrap_or_default()
    }

    /// Opens a stream to a member with any client name.
    pub async fn connect_as(&self, name: &str, to: u64) -> io::Result<Box<dyn ByteStream>> {
        let line = MemberConnector { client_name: name.to_owned(), network: Arc::clone(&self.network) };
        let member = self.members.iter().find(|member| member.id == to).unwrap().clone();
        line.connect(&member).await
    }

    /// Kills a member without a clean shutdown. Returns when its directory can be opened again.
    pub async fn kill(&self, mut node: Node) {
        let id = node.id;
        let name = self.member_name(id);
        {
            let mut network = self.network.lock().unwrap();
            network.listeners.remove(&name);
            network.streams.retain(|(from, to, stream)| {
                let gone = *from == name || *to == name;
                if gone {
                    stream.abort();
                }
                !gone
            });
        }
        node.runtime.take().unwrap().shutdown_background();
        drop(node);
        let lock = std::fs::File::open(self.data_dir(id).join("LOCK")).unwrap();
        wait_until("the end of a killed member", || lock.try_lock().is_ok()).await;
    }
}

pub struct Node {
    pub id: u64,
    pub handle: Handle,
    pub state_machine: RecordingStateMachine,
    stop_sender: Option<oneshot::Sender<()>>,
    service_task: BoxFuture<'static, ()>,
    runtime: Option<Runtime>,
}

impl Node {
    pub async fn propose(&self, text: &str) -> Result<u64, ProposeError> {
        let answer = self.handle.propose(Bytes::from(text.to_owned()), OPERATION_TIMEOUT).await?;
        Ok(std::str::from_utf8(&answer).unwrap().parse().unwrap())
    }

    pub async fn wait_for_leadership(&self, desired: impl Fn(&Leadership) -> bool) -> Leadership {
        let mut leadership = self.handle.leadership();
        let found = tokio::time::timeout(OPERATION_TIMEOUT, leadership.wait_for(|now| desired(now))).await;
        found.expect("the expected leadership was not reached").unwrap().clone()
    }

    /// Shuts the member down cleanly.
    pub async fn stop(mut self) {
        self.handle.shutdown().await;
        let _ = self.stop_sender.take().unwrap().send(());
        (&mut self.service_task).await;
        self.runtime.take().unwrap().shutdown_background();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Polls a condition until it is true; fails after [`OPERATION_TIMEOUT`].
pub async fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    let poll = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(tokio::time::timeout(OPERATION_TIMEOUT, poll).await.is_ok(), "timed out while waiting for {what}");
}

/// Returns the leader and the other members, after all agree on the leader.
pub async fn split_off_leader(mut nodes: Vec<Node>) -> (Node, Vec<Node>) {
    let leader = nodes[0].wait_for_leadership(|now| now.leader.is_some()).await.leader.unwrap().id;
    for node in &nodes {
        node.wait_for_leadership(|now| now.leader.as_ref().is_some_and(|existing| existing.id == leader)).await;
    }
    let position = nodes.iter().position(|node| node.id == leader).unwrap();
    (nodes.remove(position), nodes)
}

pub async fn stop_all(nodes: impl IntoIterator<Item = Node>) {
    futures::future::join_all(nodes.into_iter().map(Node::stop)).await;
}

pub async fn assert_same_payloads(nodes: &[&Node], expected: &[String]) {
    for node in nodes {
        node.handle.read_barrier(ReadMode::Index, OPERATION_TIMEOUT).await.unwrap();
        assert_eq!(node.state_machine.payloads(), expected, "member {}", node.id);
    }
}
