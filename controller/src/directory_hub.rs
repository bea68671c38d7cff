//! The queues between the leader's loop and the streams on which hosts get the directories of their networks.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use berth_control::leader::{DirectoryInbox, DirectoryLink, DirectoryMessage, NewStream};
use berth_control::network::{HostReport, NetworkDirectory};
use berth_model::network::DirectoryChange;
use berth_model::{Name, NetworkUid};
use berth_proto::convert::encode_directory_change;
use berth_proto::v1;
use bytes::Bytes;
use prost::Message as _;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// Messages for one host, each in pieces and with the time before which it is not sent.
type Queue = mpsc::Sender<(Vec<Bytes>, Instant)>;

/// A handle to the directory streams of all hosts; its clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct DirectoryHub {
    inbox: Arc<Mutex<DirectoryInbox<Queue>>>,
    reported: Arc<Notify>,
}

impl DirectoryHub {
    /// The stream replaces an earlier one of the host.
    pub(crate) fn open(&self, host: Name, stream: NewStream<Queue>, first_report: HostReport) {
        self.inbox().opened.insert(host.clone(), stream);
        self.report(host, first_report);
    }

    pub(crate) fn report(&self, host: Name, report: HostReport) {
        self.inbox().reports.insert(host, report);
        self.reported.notify_one();
    }

    pub(crate) async fn next_report(&self) {
        self.reported.notified().await;
    }

    fn inbox(&self) -> MutexGuard<'_, DirectoryInbox<Queue>> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DirectoryLink for DirectoryHub {
    type Stream = Queue;
    /// An encoded [`v1::DirectoryUpdates`] with one update.
    type Update = Bytes;

    fn take_inbox(&mut self) -> DirectoryInbox<Queue> {
        std::mem::take(&mut self.inbox())
    }

    fn encode(uid: NetworkUid, network: &NetworkDirectory, change: &DirectoryChange, is_whole: bool) -> Self::Update {
        let part_digests = network.parts_of(change).0;
        let (digest, rules_digest, change) = (network.digest, network.rules_digest, encode_directory_change(change));
        let update =
            v1::DirectoryUpdate { network: uid.to_string(), digest, rules_digest, is_whole, change, part_digests };
        v1::DirectoryUpdates { updates: vec![update], ..Default::default() }.encode_to_vec().into()
    }

    fn size(update: &Self::Update) -> u64 {
        update.len() as u64
    }

    fn send(&mut self, stream: &Queue, message: DirectoryMessage<Self::Update>, delay: Duration) -> bool {
        let removed = message.removed.iter().map(ToString::to_string).collect();
        let peers = message.peers.as_deref().map(Into::into);
        let mut pieces = message.updates;
        pieces.push(v1::DirectoryUpdates { updates: Vec::new(), removed, peers }.encode_to_vec().into());
        stream.try_send((pieces, Instant::now() + delay)).is_ok()
    }

    fn is_closed(&self, stream: &Queue) -> bool {
        stream.is_closed()
    }
}
