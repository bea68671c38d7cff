//! The directories of networks: their streams from the leader to hosts, what hosts program, and the traffic that this allows.
//!
//! A stream shares the connection of its host's session, as it does in gRPC. So its messages keep their order with those of
//! the session, and are lost with them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use berth_control::leader::{DirectoryInbox, DirectoryLink, DirectoryMessage, NewStream};
use berth_control::network::{
    AnnouncementReport, Directories, HeldDirectory, HostReport, HostReports, NetworkDirectory,
};
use berth_model::network::{Directory, DirectoryChange, HostNic, NetworkObjectKind, NetworkObjectSpec, PartDigests};
use berth_model::{Name, NetworkUid, VmUid};

use super::network::SimConnectionId;
use super::{Event, World};
use crate::bugs::InjectedBug;
use crate::tally::EventGroup;

/// Pause before a host opens another stream, in milliseconds, as in the real daemon.
const REOPEN_DELAY: u64 = 1000;

#[derive(Debug)]
pub(crate) struct Update {
    network: NetworkUid,
    digest: u64,
    rules_digest: u64,
    parts: PartDigests,
    is_whole: bool,
    change: DirectoryChange,
}

/// A message to a host; none ends the stream.
pub(super) type StreamItem = Option<DirectoryMessage<Arc<Update>>>;

/// A message from a host. The first one of a stream has the digests of its directories.
#[derive(Debug)]
pub(super) struct StreamReport {
    digests: Option<BTreeMap<NetworkUid, HeldDirectory>>,
    report: HostReport,
}

/// A directory on a host. It outlives the daemon, but not the power.
#[derive(Debug)]
pub(super) struct Programmed {
    directory: Directory,
    held: HeldDirectory,
    rules_digest: u64,
}

#[derive(Debug)]
pub(super) struct Stream {
    connection: SimConnectionId,
    outbox: mpsc::Sender<(SimConnectionId, StreamItem)>,
    /// The controller's end of the connection holds the strong reference.
    session: Weak<()>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        // Fails after the term, whose end closes the connection anyway.
        drop(self.outbox.send((self.connection, None)));
    }
}

/// The end of the queues that the leader's duty has.
pub(super) struct Link(mpsc::Receiver<(Name, Option<NewStream<Stream>>, HostReport)>);

/// The leader's end of a host's link for directories.
#[derive(Debug)]
pub(super) struct LeaderEnd {
    inbox: mpsc::Sender<(Name, Option<NewStream<Stream>>, HostReport)>,
    outbox_sender: mpsc::Sender<(SimConnectionId, StreamItem)>,
    outbox: mpsc::Receiver<(SimConnectionId, StreamItem)>,
}

impl LeaderEnd {
    pub(super) fn new() -> (Self, Link) {
        let ((inbox, received), (outbox_sender, outbox)) = (mpsc::channel(), mpsc::channel());
        (Self { inbox, outbox_sender, outbox }, Link(received))
    }
}

impl DirectoryLink for Link {
    type Stream = Stream;
    type Update = Arc<Update>;

    fn take_inbox(&mut self) -> DirectoryInbox<Stream> {
        let mut inbox = DirectoryInbox::default();
        for (host, stream, report) in self.0.try_iter() {
            inbox.opened.extend(stream.map(|stream| (host.clone(), stream)));
            inbox.reports.insert(host, report);
        }
        inbox
    }

    fn encode(uid: NetworkUid, network: &NetworkDirectory, change: &DirectoryChange, is_whole: bool) -> Arc<Update> {
        let NetworkDirectory { digest, rules_digest, .. } = *network;
        Arc::new(Update {
            network: uid,
            digest,
            rules_digest,
            parts: network.parts_of(change),
            is_whole,
            change: change.clone(),
        })
    }

    fn size(update: &Arc<Update>) -> u64 {
        update.change.members.len() as u64
    }

    /// The delays of a few hosts are below the millisecond that virtual time can show.
    fn send(&mut self, stream: &Stream, message: DirectoryMessage<Arc<Update>>, _delay: Duration) -> bool {
        !self.is_closed(stream) && stream.outbox.send((stream.connection, Some(message))).is_ok()
    }

    fn is_closed(&self, stream: &Stream) -> bool {
        stream.session.strong_count() == 0
    }
}

impl World {
    /// A host opens a stream on the connection of its session.
    pub(super) fn open_directory_stream(&mut self, host: usize, connection: SimConnectionId) {
        let digests = self.hosts[host].directories.iter().map(|(uid, programmed)| (*uid, programmed.held.clone()));
        let report = StreamReport { digests: Some(digests.collect()), report: self.directory_report(host) };
        self.send_directory_report(connection, report);
    }

    fn directory_report(&self, host: usize) -> HostReport {
        let digests = self.hosts[host].directories.iter().map(|(uid, programmed)| (*uid, programmed.rules_digest));
        let all =
            self.hosts[host].directories.values().flat_map(|programmed| &programmed.directory.rules.announcements);
        let own = all.filter(|announcement| announcement.host == self.hosts[host].name);
        let announcements = own.map(|announcement| (announcement.uid, AnnouncementReport::default())).collect();
        HostReport { rules_digests: digests.collect(), announcements, ..HostReport::default() }
    }

    pub(super) fn receive_directory_report(
        &mut self,
        number: usize,
        connection: SimConnectionId,
        host: usize,
        StreamReport { digests, report }: StreamReport,
    ) {
        let member = &self.members[number];
        let Some(session) = member.sessions.get(&connection) else { return };
        let Some(LeaderEnd { inbox, outbox_sender, .. }) = member.leader_term.as_ref().map(|term| &term.directories)
        else {
            return self.send_directories(connection, None);
        };
        let stream = digests.map(|held| {
            let queue = Stream { connection, outbox: outbox_sender.clone(), session: Arc::downgrade(&session.alive) };
            NewStream { held, queue }
        });
        inbox.send((self.hosts[host].name.clone(), stream, report)).expect("the duty lives as long as its term");
        self.notify_leader_of_report(number);
    }

    pub(super) fn send_queued_directories(&mut self, member: usize) {
        let Some(term) = &self.members[member].leader_term else { return };
        for (connection, item) in term.directories.outbox.try_iter().collect::<Vec<_>>() {
            self.send_directories(connection, item);
        }
    }

    pub(super) fn receive_directories(&mut self, host: usize, connection: SimConnectionId, item: StreamItem) {
        let Some(DirectoryMessage { updates, removed, peers: _ }) = item else {
            self.checker.count_event(EventGroup::Network, "stream ended");
            return self.schedule_after(REOPEN_DELAY, Event::OpenDirectoryStream { host, connection });
        };
        let before = self.directory_report(host);
        for network in removed {
            self.checker.count_event(EventGroup::Network, "directory removed");
            self.checker.record_event(format_args!("host {host} removes the directory of {network}"));
            self.hosts[host].directories.remove(&network);
        }
        for update in updates {
            self.program(host, &update);
        }
        let report = self.directory_report(host);
        if report != before {
            self.send_directory_report(connection, StreamReport { digests: None, report });
        }
    }

    fn program(&mut self, host: usize, update: &Update) {
        let &Update { network, digest, rules_digest, ref parts, is_whole, ref change } = update;
        self.checker.count_event(EventGroup::Network, if is_whole { "whole directory" } else { "directory changed" });
        self.checker.record_event(format_args!("host {host} programs {update:?}"));
        let directories = &mut self.hosts[host].directories;
        let start = match &change.rules {
            Some(rules) if is_whole => Some((Directory::new(rules.network.clone()), HeldDirectory::default())),
            _ => directories.remove(&network).map(|programmed| (programmed.directory, programmed.held)),
        };
        let Some((mut directory, mut held)) = start else {
            let details = format_args!("host {host} gets a change of {network}, whose directory it lacks");
            return self.checker.record_violation("hosts have the directories of the leader", details);
        };
        directory.apply(change.clone());
        held.digest = digest;
        held.parts.update(parts.0.clone());
        if !held.has_all_parts() {
            let details = format_args!("the parts that host {host} has of {network} lack its digest");
            self.checker.record_violation("hosts have the directories of the leader", details);
        }
        directories.insert(network, Programmed { directory, held, rules_digest });
    }

    /// A running guest sends a packet through each of its NICs (invariant: No traffic before policies).
    pub(super) fn send_traffic(&mut self, host: usize, vm: VmUid) {
        let Some(domain) = self.hosts[host].machine.domains().get(&vm) else { return };
        for nic in domain.spec.nics().map(|(_, nic)| nic.clone()).collect::<Vec<_>>() {
            let directory = self.hosts[host].directories.get(&nic.network).map(|programmed| &programmed.directory);
            let is_held_back = directory.is_none_or(|directory| directory.holds_back(&nic));
            if is_held_back && self.settings.injected_bug != Some(InjectedBug::NicOpenEarly) {
                self.checker.count_event(EventGroup::Network, "packet held back");
                continue;
            }
            let policies = self.ready_policies(host, &nic);
            let unapplied = policies.iter().find(|policy| !directory.is_some_and(|rules| applies(rules, policy, &nic)));
            if let Some(policy) = unapplied {
                let details = format_args!("{vm} on host {host} sends without the policy {policy}, which is ready");
                self.checker.record_violation("no traffic before policies", details);
            }
            let event = if policies.is_empty() { "packet without policy" } else { "packet under policy" };
            self.checker.count_event(EventGroup::Network, event);
        }
    }

    /// The policies that select a NIC, and of which operators were told that they are in force.
    fn ready_policies(&self, host: usize, nic: &HostNic) -> Vec<Name> {
        let state = self.latest_state();
        let (Some(vm), Some(network)) = (state.vms.get(&nic.vm), state.networks.get(&nic.network)) else {
            return Vec::new();
        };
        // A restored state calls policies ready that were deleted after its backup.
        let is_placed = vm.assignment.as_ref().is_some_and(|assignment| assignment.host == self.hosts[host].uid);
        if self.restored_at > 0 || !is_placed {
            return Vec::new();
        }
        let objects = state.network_objects_of(NetworkObjectKind::Policy, Some(&vm.meta.project));
        let selecting = objects.filter(|object| {
            matches!(&object.spec, NetworkObjectSpec::Policy(policy) if policy.vms.matches(&vm.meta.labels))
                && object.spec.network().is_none_or(|name| *name == network.meta.name)
        });
        selecting.filter(|object| object.is_ready()).map(|object| object.meta.name.clone()).collect()
    }

    /// Finds a host whose directories, after all the changes that it got, differ from those that a new leader would build.
    pub(super) fn find_wrong_directory(&self) -> Option<String> {
        let mut expected = Directories::default();
        expected.update(&Arc::new(self.latest_state().clone()), &HostReports::new());
        self.hosts.iter().filter(|host| !host.is_duplicate).find_map(|host| {
            let expected: Vec<_> =
                expected.carried_by(&host.name).map(|(uid, network)| (uid, &network.directory)).collect();
            let actual: Vec<_> = host.directories.iter().map(|(uid, network)| (*uid, &network.directory)).collect();
            (actual != expected).then(|| format!("host {} has {actual:?}; expected {expected:?}", host.name))
        })
    }
}

fn applies(directory: &Directory, policy: &Name, nic: &HostNic) -> bool {
    let member = directory.members.get(&nic.address.v4).filter(|member| member.mac == nic.address.mac);
    let mut policies = directory.rules.policies.iter().filter(|compiled| compiled.name == *policy);
    policies.any(|compiled| member.is_some_and(|member| member.groups.contains(&compiled.group)))
}
