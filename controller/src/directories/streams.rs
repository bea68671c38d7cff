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

#[derive(Debug, Default)]
pub(super) struct Streams {
    hosts: BTreeMap<Name, Stream>,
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

    pub(super) fn remove_closed(&mut self) {
        self.hosts.retain(|_, stream| !stream.updates.is_closed());
    }

    /// Sends the directories that the host lacks, or an empty message.
    pub(super) fn open(&mut self, host: Name, NewStream { digests, updates }: NewStream, directories: &Directories) {
        let networks: BTreeSet<_> = directories.carried_by(&host).map(|(uid, _)| uid).collect();
        let lacking = directories.carried_by(&host).filter(|(uid, network)| digests.get(uid) != Some(&network.digest));
        let message = v1::DirectoryUpdates {
            updates: lacking.map(|(uid, network)| whole(&mut self.whole, uid, network)).collect(),
            removed: digests.keys().filter(|uid| !networks.contains(uid)).map(ToString::to_string).collect(),
        };
        self.hosts.remove(&host);
        if updates.try_send((message, Instant::now())).is_ok() {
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
                self.hosts.remove(&host);
            }
            due += MESSAGE_SPACING;
        }
        count
    }
}
