//! Receives the directories of this host's networks from the leader, and reports what the host has made of them.
//!
//! They have a stream of their own beside the session, and no place in the ledger: a directory is large, and says nothing
//! about which VMs run here.

mod file;
pub(crate) mod program;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use berth_hostnet::Directories;
use berth_model::NetworkUid;
use berth_model::network::{Directory, HostPeer, PartDigests};
use berth_proto::convert::{decode_directory_change, parse_field};
use berth_proto::v1::directory_service_client::DirectoryServiceClient;
use berth_proto::{ConvertError, v1};
use tokio::sync::watch;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::WatchStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// Pause before a stream that has ended is opened again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The directories of 50,000 VMs take less than one MiB.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// So many digests of parts take a tenth of what a leader accepts in a report.
const MAX_REPORTED_PARTS: usize = 12_000;

/// Cheap to clone. The default is that of a simulated host, which confirms directories without reading them.
#[derive(Clone, Debug, Default)]
pub struct DirectorySync {
    received: watch::Sender<Received>,
    report: watch::Sender<v1::DirectoryReport>,
    is_real: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Digests {
    parts: PartDigests,
    whole: u64,
    rules: u64,
}

#[derive(Clone, Debug, Default)]
struct Received {
    digests: BTreeMap<NetworkUid, Digests>,
    directories: Directories,
    /// The leader is of release 0.1.
    is_unsupported: bool,
    /// None until a leader has sent them.
    peers: Option<Vec<HostPeer>>,
    /// The leader is of release 0.3 or an earlier one.
    lacks_providers: bool,
}

impl Received {
    /// After an error, the network has no digest, so the next stream brings its whole directory.
    fn apply(&mut self, message: v1::DirectoryUpdates, is_real: bool) -> Result<(), ConvertError> {
        self.is_unsupported = false;
        if let Some(v1::HostBgpPeers { peers }) = message.peers {
            self.peers = Some(peers.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?);
        }
        for uid in &message.removed {
            let uid = parse_field(uid, "removed")?;
            self.digests.remove(&uid);
            self.directories.remove(&uid);
        }
        for update in message.updates {
            let uid = parse_field(&update.network, "network")?;
            let mut parts = self.digests.remove(&uid).filter(|_| !update.is_whole).unwrap_or_default().parts;
            if is_real {
                self.change_directory(uid, &update)?;
            }
            parts.update(update.part_digests);
            self.digests.insert(uid, Digests { parts, whole: update.digest, rules: update.rules_digest });
        }
        Ok(())
    }

    fn change_directory(&mut self, uid: NetworkUid, update: &v1::DirectoryUpdate) -> Result<(), ConvertError> {
        let mut change = decode_directory_change(&update.change)?;
        // A new leader knows the key of a host only after that host has connected to it.
        for (host, end) in change.hosts.iter_mut().flatten().filter(|(_, end)| end.public_key.is_empty()) {
            let existing = self.directories.get(&uid).and_then(|directory| directory.hosts.get(host));
            end.public_key = existing.map_or_default(|existing| existing.public_key.clone());
        }
        if let Some(rules) = change.rules.as_ref().filter(|_| update.is_whole) {
            self.directories.insert(uid, Arc::new(Directory::new(rules.network.clone())));
        }
        let directory = self.directories.get_mut(&uid).ok_or_else(|| ConvertError::missing("the whole directory"))?;
        Arc::make_mut(directory).apply(change);
        Ok(())
    }

    /// The entries of a report. They lack the digest of the whole, so that a change of members needs no new report.
    fn confirmations(&self) -> BTreeMap<NetworkUid, v1::ProgrammedNetwork> {
        let confirm = |(uid, digests): (&NetworkUid, &Digests)| {
            (
                *uid,
                v1::ProgrammedNetwork { network: uid.to_string(), rules_digest: digests.rules, ..Default::default() },
            )
        };
        self.digests.iter().map(confirm).collect()
    }
}

impl DirectorySync {
    /// For a real host, with the directories that an earlier daemon has left in this file.
    pub(crate) fn load(path: &Path) -> Self {
        Self { received: watch::Sender::new(file::load(path)), report: watch::Sender::default(), is_real: true }
    }

    pub(crate) fn directories(&self) -> Directories {
        self.received.borrow().directories.clone()
    }

    /// Runs until it is aborted with its session.
    pub(crate) async fn run(self, channel: Channel) {
        loop {
            match self.receive(channel.clone()).await {
                Err(status) if status.code() == Code::Unimplemented => {
                    return self.received.send_modify(|received| received.is_unsupported = true);
                }
                Err(status) if status.code() == Code::InvalidArgument => {
                    tracing::warn!("cannot exchange the directories of networks: {}", status.message());
                }
                ended => tracing::debug!(?ended, "the stream of directories has ended"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn receive(&self, channel: Channel) -> Result<(), Status> {
        let mut reports = self.report.subscribe();
        let mut first = reports.borrow_and_update().clone();
        let programmed = std::mem::take(&mut first.networks);
        let mut room = MAX_REPORTED_PARTS;
        for (uid, digests) in &self.received.borrow().digests {
            let network = uid.to_string();
            let rules_digest = programmed
                .iter()
                .find(|candidate| candidate.network == network)
                .map_or(0, |candidate| candidate.rules_digest);
            let part_digests = if digests.parts.0.len() <= room { digests.parts.0.clone() } else { BTreeMap::new() };
            room -= part_digests.len();
            first.networks.push(v1::ProgrammedNetwork { network, digest: digests.whole, rules_digest, part_digests });
        }
        let reports = tokio_stream::once(first).chain(WatchStream::from_changes(reports));
        let mut client = DirectoryServiceClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let mut messages = client.sync_directories(reports).await?.into_inner();
        let mut lacks_providers = true;
        while let Some(message) = messages.message().await? {
            let mut result = Ok(());
            lacks_providers &= message.peers.is_none();
            self.received.send_modify(|received| {
                received.lacks_providers = lacks_providers;
                result = received.apply(message, self.is_real);
            });
            result.map_err(|problem| Status::invalid_argument(problem.to_string()))?;
            if !self.is_real {
                let networks = self.received.borrow().confirmations().into_values().collect();
                self.publish(v1::DirectoryReport { networks, ..v1::DirectoryReport::default() });
            }
        }
        Ok(())
    }

    /// Keeps the part about BGP.
    fn publish(&self, mut report: v1::DirectoryReport) {
        report.bgp.clone_from(&self.report.borrow().bgp);
        self.report.send_if_modified(|current| std::mem::replace(current, report) != *current);
    }
}
