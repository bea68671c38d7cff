//! The duty that sends hosts the directories of their networks, and commits what they report (decision 15).

use std::sync::Arc;

use berth_model::Millis;
use berth_state::{Body, Cluster};

use super::duty::{Duty, Step};
use super::handovers::{self, Handovers, Move};
use super::request::{Proposed, Request};
use super::streams::{DirectoryInbox, DirectoryLink, Streams};
use crate::network::{self, Directories, HostReports};
use crate::ports::{CallError, Handover};
use crate::reconcile;

/// Changes within this time are sent together, unless they are urgent.
const SEND_INTERVAL: Millis = Millis::seconds(1);
/// Each message costs the leader about 0.1 ms. With more than 500 hosts in a network that keeps changing, it sends less
/// often than once a second.
const PAUSE_PER_MESSAGE: Millis = Millis(2);
/// Minimum pause between two looks, unless a migration may switch.
const BATCH_DELAY: Millis = Millis(50);
/// Some inputs change without notice: streams end, controllers get other addresses, and the time after a restore runs out.
const IDLE_INTERVAL: Millis = Millis::seconds(1);

pub(super) struct DirectorySync<L: DirectoryLink> {
    streams: Streams<L>,
    directories: Directories,
    reports: HostReports,
    /// Whether reports have arrived that the directories do not show yet: they carry the keys of the hosts.
    has_new_reports: bool,
    /// The state of the last look; none if something else has happened since, which the next decision must see.
    decided: Option<Cluster>,
    is_awaiting_report: bool,
    elected_at: Millis,
    next_send_at: Millis,
    is_proposing: bool,
    handovers: Handovers,
}

pub(super) enum Event {
    Tick,
    Reported,
    MaySend,
    Copied(Move, Result<(), CallError>),
    /// Its next host has the address by now.
    CopyAgain(Move, Handover),
    /// With the commands that are not proposed yet.
    Proposed(Vec<Body>, Proposed),
}

impl<L: DirectoryLink> DirectorySync<L> {
    pub(super) fn new(link: L, now: Millis) -> Self {
        Self {
            streams: Streams::new(link),
            directories: Directories::default(),
            reports: HostReports::new(),
            has_new_reports: false,
            decided: None,
            is_awaiting_report: false,
            elected_at: now,
            next_send_at: now,
            is_proposing: false,
            handovers: Handovers::default(),
        }
    }

    fn send_changes(&mut self, step: &mut Step<'_, Event>) {
        self.has_new_reports = false;
        self.streams.set_peers(network::peers_by_host(step.view, step.services.seal()));
        let changes = self.directories.update(&Arc::new(step.view.clone()), &self.reports);
        self.decided.take_if(|_| changes.values().any(|change| change.rules.is_some() || change.hosts.is_some()));
        let messages = self.streams.send_changes(&self.directories, &changes);
        if messages > 0 {
            let pause = SEND_INTERVAL.max(Millis(PAUSE_PER_MESSAGE.0 * u64::from(messages)));
            self.next_send_at = Millis(step.now.0 + pause.0);
            step.after(pause, Event::MaySend);
        }
    }

    /// Commands that are rejected were overtaken by other changes.
    fn propose_next(&mut self, mut commands: Vec<Body>, step: &mut Step<'_, Event>) {
        let next = reconcile::next_proposal(&mut commands);
        self.is_proposing = next.is_some();
        if let Some(bodies) = next {
            step.propose(bodies, |result| Event::Proposed(commands, result));
        }
    }
}

impl<L: DirectoryLink> Duty for DirectorySync<L> {
    type Event = Event;

    fn start(&mut self, step: &mut Step<'_, Event>) {
        step.after(IDLE_INTERVAL, Event::Tick);
    }

    fn look(&mut self, step: &mut Step<'_, Event>) {
        // Only once for each look, so that a thousand reports do not start a thousand turns.
        if !std::mem::replace(&mut self.is_awaiting_report, true) {
            step.request(Request::AwaitDirectoryReport(step.reply(|()| Event::Reported)));
        }
        let DirectoryInbox { opened, mut reports } = self.streams.link.take_inbox();
        // Hosts report after each new member, and then mostly the same.
        reports.retain(|host, report| self.reports.get(host) != Some(report));
        self.decided.take_if(|_| !reports.is_empty() || !opened.is_empty());
        let reporters: Vec<_> = reports.keys().cloned().collect();
        self.has_new_reports |= !reports.is_empty();
        self.reports.extend(reports);
        let may_have_changed = self.has_new_reports || self.directories.revision() != step.view.revision;
        if may_have_changed && (step.now >= self.next_send_at || self.directories.lack_urgent_change(step.view)) {
            self.send_changes(step);
        }
        for (host, stream) in opened {
            self.streams.open(host, stream, &self.directories, step.now);
        }
        if self.decided.replace(step.view.clone()).is_some_and(|before| !network::concerns_objects(&before, step.view))
        {
            return;
        }
        for host in self.streams.take_ended().iter().chain(&reporters).filter(|host| !self.streams.is_open(host)) {
            self.reports.remove(host);
        }
        let (led_for, controllers) = (Millis(step.now.0 - self.elected_at.0), step.services.controller_ips());
        let mut commands = network::decide(step.view, &self.directories, &self.reports, led_for, &controllers);
        self.handovers.hold_back(&mut commands, step);
        self.propose_next(commands, step);
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        self.decided.take_if(|_| !matches!(event, Event::Reported | Event::MaySend));
        match event {
            Event::Tick => step.after(IDLE_INTERVAL, Event::Tick),
            Event::Reported => self.is_awaiting_report = false,
            Event::MaySend => {}
            Event::CopyAgain(key, handover) => handovers::copy(key, handover, step),
            Event::Copied(key, result) => {
                self.handovers.end(key);
                if let Err(error) = result {
                    tracing::warn!(%error, "a load balancer moves without its open connections");
                }
            }
            Event::Proposed(rest, Ok(_)) => return self.propose_next(rest, step),
            Event::Proposed(_, Err(error)) => {
                tracing::debug!(%error, "cannot commit what hosts report about networks; retrying");
                self.is_proposing = false;
            }
        }
        step.look_again();
    }

    fn is_busy(&self) -> bool {
        self.is_proposing
    }

    fn pause(&self, view: &Cluster) -> Millis {
        if view.migrations_under_way().next().is_some() { Millis(0) } else { BATCH_DELAY }
    }
}
