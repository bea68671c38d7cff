//! What each connected host has been sent. A change is encoded once, whatever the number of its hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_control::network::{Directories, NetworkDirectory};
use berth_model::network::DirectoryChange;
use berth_model::{Name, NetworkUid};
use berth_proto::convert::encode_directory_change;
use berth_proto::v1;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{NewStream, ScheduledUpdates};

/// Time between the messages to two hosts. A thousand messages at once would hold up the leader's other work.
const MESSAGE_SPACING: Duration = Duration::from_micros(500);
/// The first messages of streams take at most 800 Mbit/s. After an election, every host may need whole directories, and the
/// log and the sessions need the same link.
const NANOS_PER_BYTE: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct Streams {
    hosts: BTreeMap<Name, Stream>,
    /// Hosts that have lost a stream since [`Self::take_ended`] was last called.
    ended: Vec<Name>,
    /// When the first messages of the streams so far have had their time.
    next_first_message: Option<Instant>,
    /// Whole directories as they are now, as far as a host has needed them.
    whole: BTreeMap<NetworkUid, v1::DirectoryUpdate>,
}

#[derive(Debug)]
struct Stream {
    updates: mpsc::Sender<ScheduledUpdates>,
    networks: BTreeSet<NetworkUid>,
}

fn encode(
    uid: NetworkUid,
    network: &NetworkDirectory,
    change: &DirectoryChange,
    is_whole: bool,
) -> v1::DirectoryUpdate {
    let (digest, rules_digest, change) = (network.digest, network.rules_digest, encode_directory_change(change));
    v1::DirectoryUpdate { network: uid.to_string(), digest, rules_digest, is_whole, change }
}

fn whole(
    known: &mut BTreeMap<NetworkUid, v1::DirectoryUpdate>,
    uid: NetworkUid,
    network: &NetworkDirectory,
) -> v1::DirectoryUpdate {
    known.entry(uid).or_insert_with(|| encode(uid, network, &network.directory.to_change(), true)).clone()
}

impl Streams {
    pub(super) fn is_open(&self, host: &Name) -> bool {
        self.hosts.contains_key(host)
    }

    /// The hosts whose streams have ended since the last call. Some may have a new one.
    pub(super) fn take_ended(&mut self) -> Vec<Name> {
        let closed = self.hosts.iter().filter(|(_, stream)| stream.updates.is_closed());
        for host in closed.map(|(host, _)| host.clone()).collect::<Vec<_>>() {
            self.end(&host);
        }
        std::mem::take(&mut self.ended)
    }

    fn end(&mut self, host: &Name) {
        self.ended.extend(self.hosts.remove_entry(host).map(|(host, _)| host));
    }

    /// Sends the directories that the host lacks, or an empty message.
    pub(super) fn open(&mut self, host: Name, NewStream { digests, updates }: NewStream, directories: &Directories) {
        let networks: BTreeSet<_> = directories.carried_by(&host).map(|(uid, _)| uid).collect();
        let lacking = directories.carried_by(&host).filter(|(uid, network)| digests.get(uid) != Some(&network.digest));
        let message = v1::DirectoryUpdates {
            updates: lacking.map(|(uid, network)| whole(&mut self.whole, uid, network)).collect(),
            removed: digests.keys().filter(|uid| !networks.contains(uid)).map(ToString::to_string).collect(),
        };
        self.end(&host);
        let mut due = Instant::now();
        let bytes: u64 = message.updates.iter().map(|update| update.change.len() as u64).sum();
        if bytes > 0 {
            due = due.max(self.next_first_message.unwrap_or(due));
            self.next_first_message = Some(due + Duration::from_nanos(bytes * NANOS_PER_BYTE));
        }
        if updates.try_send((message, due)).is_ok() {
            self.hosts.insert(host, Stream { updates, networks });
        }
    }

    /// Returns the number of messages. A host that does not keep up loses its stream, and opens another.
    pub(super) fn send_changes(
        &mut self,
        directories: &Directories,
        changes: &BTreeMap<NetworkUid, DirectoryChange>,
    ) -> u32 {
        self.whole.retain(|uid, update| directories.get(*uid).is_some_and(|network| network.digest == update.digest));
        let mut messages: BTreeMap<Name, v1::DirectoryUpdates> = BTreeMap::new();
        for (uid, change) in changes {
            let Some(network) = directories.get(*uid) else { continue };
            let mut encoded = None;
            for host in &network.carriers {
                let Some(stream) = self.hosts.get_mut(host) else { continue };
                messages.entry(host.clone()).or_default().updates.push(if stream.networks.insert(*uid) {
                    whole(&mut self.whole, *uid, network)
                } else {
                    encoded.get_or_insert_with(|| encode(*uid, network, change, false)).clone()
                });
            }
        }
        for (host, stream) in &mut self.hosts {
            let is_carried =
                |uid: &NetworkUid| directories.get(*uid).is_some_and(|network| network.carriers.contains(host));
            for uid in stream.networks.iter().filter(|uid| !is_carried(uid)) {
                messages.entry(host.clone()).or_default().removed.push(uid.to_string());
            }
            stream.networks.retain(is_carried);
        }
        let count = u32::try_from(messages.len()).unwrap_or(u32::MAX);
        let mut due = Instant::now();
        for (host, message) in messages {
            if self.hosts.get(&host).is_some_and(|stream| stream.updates.try_send((message, due)).is_err()) {
                self.end(&host);
            }
            due += MESSAGE_SPACING;
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use berth_control::network::HostReports;
    use berth_model::testing::name;
    use berth_state::testing::World;

    use super::*;

    /// One network on the hosts h1 to h3.
    fn directories() -> Directories {
        let (mut world, mut directories) = (World::with_address_pool(), Directories::default());
        for number in 1..=3 {
            world.run_app(number, "web", number);
        }
        directories.update(&Arc::new(world.cluster.clone()), &HostReports::new());
        directories
    }

    fn open(streams: &mut Streams, host: &str, directories: &Directories) -> mpsc::Receiver<ScheduledUpdates> {
        let (updates, sent) = mpsc::channel(1);
        streams.open(name(host), NewStream { digests: BTreeMap::new(), updates }, directories);
        sent
    }

    #[test]
    fn whole_directories_are_spaced_by_their_size() {
        let (mut streams, directories) = (Streams::default(), directories());
        let busy_until = Instant::now() + Duration::from_secs(3600);
        streams.next_first_message = Some(busy_until);
        let [(first, first_due), (_, second_due), (empty, empty_due)] =
            ["h1", "h2", "other"].map(|host| open(&mut streams, host, &directories).try_recv().unwrap());
        let pause = Duration::from_nanos(first.updates[0].change.len() as u64 * NANOS_PER_BYTE);
        assert_eq!((first_due, second_due), (busy_until, busy_until + pause));
        assert!(empty.updates.is_empty() && empty_due < busy_until, "a host that lacks nothing does not wait");
    }

    #[test]
    fn closed_and_slow_streams_end() {
        let (mut streams, directories) = (Streams::default(), directories());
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
