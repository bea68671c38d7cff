//! What each connected host has been sent of the directories. A change is encoded once, whatever the number of its hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_model::network::{DirectoryChange, HostPeer};
use berth_model::{Millis, Name, NetworkUid};

use crate::network::{Directories, HeldDirectory, HostReports, NetworkDirectory, PeersByHost};

/// Time between the messages to two hosts. A thousand messages at once would hold up the leader's other work.
const MESSAGE_SPACING: Duration = Duration::from_micros(500);
/// The first messages of streams take at most 800 Mbit/s. After a power cut, every host needs whole directories, and the
/// log and the sessions need the same link.
const NANOS_PER_BYTE: u64 = 10;
/// Hosts get the same changes, so they have few different versions of a directory. With a further one, they get the whole.
const MAX_CATCH_UPS: usize = 16;

/// The queues between the leader and the streams of hosts. Nothing here waits or reaches the network.
pub trait DirectoryLink: Send + 'static {
    /// The queue to one host. Dropping it ends the stream.
    type Stream: Send;
    /// The change of one directory as it is sent. Cheap to clone.
    type Update: Clone + Send;

    /// What the streams have brought since the last call.
    fn take_inbox(&mut self) -> DirectoryInbox<Self::Stream>;

    fn encode(uid: NetworkUid, network: &NetworkDirectory, change: &DirectoryChange, is_whole: bool) -> Self::Update;

    /// Size on the wire, in bytes.
    fn size(update: &Self::Update) -> u64;

    /// Queues a message that is sent after `delay`. Returns false if the queue is full or closed.
    fn send(&mut self, stream: &Self::Stream, message: DirectoryMessage<Self::Update>, delay: Duration) -> bool;

    fn is_closed(&self, stream: &Self::Stream) -> bool;
}

/// Each host has at most one entry of a kind: a newer one replaces it.
#[derive(Debug)]
pub struct DirectoryInbox<S> {
    pub opened: BTreeMap<Name, NewStream<S>>,
    pub reports: HostReports,
}

impl<S> Default for DirectoryInbox<S> {
    fn default() -> Self {
        Self { opened: BTreeMap::new(), reports: HostReports::new() }
    }
}

#[derive(Debug)]
pub struct NewStream<S> {
    pub held: BTreeMap<NetworkUid, HeldDirectory>,
    pub queue: S,
}

#[derive(Debug)]
pub struct DirectoryMessage<U> {
    pub updates: Vec<U>,
    /// Networks that no longer concern the host.
    pub removed: Vec<NetworkUid>,
    /// In the first message, and when they have changed.
    pub peers: Option<Vec<HostPeer>>,
}

impl<U> Default for DirectoryMessage<U> {
    fn default() -> Self {
        Self { updates: Vec::new(), removed: Vec::new(), peers: None }
    }
}

pub(super) struct Streams<L: DirectoryLink> {
    pub(super) link: L,
    hosts: BTreeMap<Name, Stream<L::Stream>>,
    /// Hosts that have lost a stream since [`Self::take_ended`] was last called.
    ended: Vec<Name>,
    /// The uptime at which the first messages of the streams so far have had their time.
    next_first_message: Duration,
    catch_ups: CatchUps<L>,
    peers: PeersByHost,
}

struct Stream<S> {
    queue: S,
    networks: BTreeSet<NetworkUid>,
}

/// The updates that hosts have needed to catch up with a directory, with the digest to which they lead.
struct CatchUps<L: DirectoryLink>(BTreeMap<NetworkUid, (u64, UpdatesByStart<L>)>);

/// By the parts from which they start. Their sum would not do: one host could invent parts with the sum that others have.
type UpdatesByStart<L> = BTreeMap<BTreeMap<u32, u64>, <L as DirectoryLink>::Update>;

impl<L: DirectoryLink> CatchUps<L> {
    fn get(&mut self, uid: NetworkUid, network: &NetworkDirectory, held: Option<&HeldDirectory>) -> L::Update {
        let (_, updates) = self.0.entry(uid).or_insert_with(|| (network.digest, BTreeMap::new()));
        if let Some(held) = held.filter(|held| held.has_all_parts()) {
            if let Some(update) = updates.get(&held.parts.0) {
                return update.clone();
            }
            if updates.len() < MAX_CATCH_UPS
                && let Some(change) = network.change_from(&held.parts)
            {
                let update = L::encode(uid, network, &change, false);
                updates.insert(held.parts.0.clone(), update.clone());
                return update;
            }
        }
        updates
            .entry(BTreeMap::new())
            .or_insert_with(|| L::encode(uid, network, &network.directory.to_change(), true))
            .clone()
    }
}

impl<L: DirectoryLink> Streams<L> {
    pub(super) const fn new(link: L) -> Self {
        Self {
            link,
            hosts: BTreeMap::new(),
            ended: Vec::new(),
            next_first_message: Duration::ZERO,
            catch_ups: CatchUps(BTreeMap::new()),
            peers: PeersByHost::new(),
        }
    }

    pub(super) fn is_open(&self, host: &Name) -> bool {
        self.hosts.contains_key(host)
    }

    /// The hosts whose streams have ended since the last call. Some may have a new one.
    pub(super) fn take_ended(&mut self) -> Vec<Name> {
        let closed = self.hosts.iter().filter(|(_, stream)| self.link.is_closed(&stream.queue));
        for host in closed.map(|(host, _)| host.clone()).collect::<Vec<_>>() {
            self.end(&host);
        }
        std::mem::take(&mut self.ended)
    }

    fn end(&mut self, host: &Name) {
        self.ended.extend(self.hosts.remove_entry(host).map(|(host, _)| host));
    }

    /// Sends what the host lacks, or an empty message.
    pub(super) fn open(&mut self, host: Name, stream: NewStream<L::Stream>, directories: &Directories, now: Millis) {
        let NewStream { held, queue } = stream;
        let networks: BTreeSet<_> = directories.carried_by(&host).map(|(uid, _)| uid).collect();
        let lacking = directories
            .carried_by(&host)
            .filter(|(uid, network)| held.get(uid).is_none_or(|held| held.digest != network.digest));
        let message = DirectoryMessage {
            updates: lacking.map(|(uid, network)| self.catch_ups.get(uid, network, held.get(&uid))).collect(),
            removed: held.into_keys().filter(|uid| !networks.contains(uid)).collect(),
            peers: Some(self.peers.get(&host).cloned().unwrap_or_default()),
        };
        self.end(&host);
        let (now, mut delay) = (Duration::from_millis(now.0), Duration::ZERO);
        let bytes: u64 = message.updates.iter().map(L::size).sum();
        if bytes > 0 {
            delay = self.next_first_message.saturating_sub(now);
            self.next_first_message = now + delay + Duration::from_nanos(bytes * NANOS_PER_BYTE);
        }
        if self.link.send(&queue, message, delay) {
            self.hosts.insert(host, Stream { queue, networks });
        }
    }

    pub(super) fn set_peers(&mut self, peers: PeersByHost) {
        let earlier = std::mem::replace(&mut self.peers, peers);
        let changed =
            earlier.keys().chain(self.peers.keys()).filter(|host| earlier.get(*host) != self.peers.get(*host));
        for host in changed.cloned().collect::<BTreeSet<_>>() {
            let peers = Some(self.peers.get(&host).cloned().unwrap_or_default());
            let message = DirectoryMessage { peers, ..DirectoryMessage::default() };
            if self.hosts.get(&host).is_some_and(|stream| !self.link.send(&stream.queue, message, Duration::ZERO)) {
                self.end(&host);
            }
        }
    }

    /// Returns the number of messages. A host that does not keep up loses its stream, and opens another.
    pub(super) fn send_changes(
        &mut self,
        directories: &Directories,
        changes: &BTreeMap<NetworkUid, DirectoryChange>,
    ) -> u32 {
        self.catch_ups
            .0
            .retain(|uid, (digest, _)| directories.get(*uid).is_some_and(|network| network.digest == *digest));
        let mut messages: BTreeMap<Name, DirectoryMessage<L::Update>> = BTreeMap::new();
        for (uid, change) in changes {
            let Some(network) = directories.get(*uid) else { continue };
            let mut encoded = None;
            for host in &network.carriers {
                let Some(stream) = self.hosts.get_mut(host) else { continue };
                messages.entry(host.clone()).or_default().updates.push(if stream.networks.insert(*uid) {
                    self.catch_ups.get(*uid, network, None)
                } else {
                    encoded.get_or_insert_with(|| L::encode(*uid, network, change, false)).clone()
                });
            }
        }
        for (host, uid) in directories.former_carriers() {
            if self.hosts.get_mut(host).is_some_and(|stream| stream.networks.remove(uid)) {
                messages.entry(host.clone()).or_default().removed.push(*uid);
            }
        }
        let count = u32::try_from(messages.len()).unwrap_or(u32::MAX);
        let mut delay = Duration::ZERO;
        for (host, message) in messages {
            if self.hosts.get(&host).is_some_and(|stream| !self.link.send(&stream.queue, message, delay)) {
                self.end(&host);
            }
            delay += MESSAGE_SPACING;
        }
        count
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use berth_model::testing::name;
    use berth_state::testing::World;
    use tokio::sync::mpsc;

    use super::*;

    type Queued = (DirectoryMessage<u64>, Duration);

    /// No host opens a stream by itself. An update is its size: 1,000 bytes.
    pub(crate) struct TestLink;

    impl DirectoryLink for TestLink {
        type Stream = mpsc::Sender<Queued>;
        type Update = u64;

        fn take_inbox(&mut self) -> DirectoryInbox<Self::Stream> {
            DirectoryInbox::default()
        }

        fn encode(_: NetworkUid, _: &NetworkDirectory, _: &DirectoryChange, _: bool) -> u64 {
            1000
        }

        fn size(update: &u64) -> u64 {
            *update
        }

        fn send(&mut self, stream: &Self::Stream, message: DirectoryMessage<u64>, delay: Duration) -> bool {
            stream.try_send((message, delay)).is_ok()
        }

        fn is_closed(&self, stream: &Self::Stream) -> bool {
            stream.is_closed()
        }
    }

    /// One network on the hosts h1 to h3.
    fn directories() -> Directories {
        let (mut world, mut directories) = (World::with_address_pool(), Directories::default());
        for number in 1..=3 {
            world.run_app(number, "web", number);
        }
        directories.update(&Arc::new(world.cluster.clone()), &HostReports::new());
        directories
    }

    fn open(streams: &mut Streams<TestLink>, host: &str, directories: &Directories) -> mpsc::Receiver<Queued> {
        let (queue, sent) = mpsc::channel(1);
        streams.open(name(host), NewStream { held: BTreeMap::new(), queue }, directories, Millis(5));
        sent
    }

    #[test]
    fn whole_directories_are_spaced_by_their_size() {
        let (mut streams, directories) = (Streams::new(TestLink), directories());
        let [(_, first_delay), (_, second_delay), (empty, empty_delay)] =
            ["h1", "h2", "other"].map(|host| open(&mut streams, host, &directories).try_recv().unwrap());
        assert_eq!((first_delay, second_delay), (Duration::ZERO, Duration::from_nanos(1000 * NANOS_PER_BYTE)));
        assert!(empty.updates.is_empty() && empty_delay.is_zero(), "a host that lacks nothing does not wait");
    }

    #[test]
    fn closed_and_slow_streams_end() {
        let (mut streams, directories) = (Streams::new(TestLink), directories());
        let [closed, _slow, mut reading] = ["h1", "h2", "h3"].map(|host| open(&mut streams, host, &directories));
        drop(closed);
        assert_eq!(streams.take_ended(), [name("h1")]);
        reading.try_recv().unwrap();
        let changes = directories.carried_by(&name("h2")).map(|(uid, _)| (uid, DirectoryChange::default())).collect();
        assert_eq!(streams.send_changes(&directories, &changes), 2);
        assert_eq!(streams.take_ended(), [name("h2")]);
        assert!(streams.take_ended().is_empty() && streams.is_open(&name("h3")));
    }
}
