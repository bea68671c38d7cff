//! The duty that, in a cluster restored from a backup, asks hosts for their disks in rounds and adopts the newer ones.
//!
//! The rounds never end, because a host or a pool may return at any time. They become rare while nothing changes.

use std::collections::{BTreeMap, VecDeque};

use berth_model::host::Host;
use berth_model::storage::{DiskListing, DiskSearch};
use berth_model::{HostUid, Incarnation, Millis};
use berth_state::{Body, Cluster};

use super::duty::{Duty, Step, check_accepted};
use super::request::{HostCall, Proposed};
use crate::ports::CallError;
use crate::storage::{disk_adoptions, disk_searches, moved_orphans};

/// The pause between two rounds doubles from the first to the second.
const MIN_PAUSE: Millis = Millis(500);
const MAX_PAUSE: Millis = Millis::seconds(600);
/// Is added to the pause for each host, which limits the calls per second.
const PAUSE_PER_HOST: Millis = Millis(25);
/// Enough that a few hosts which do not answer leave room for the others.
const MAX_PARALLEL_CALLS: usize = 32;

#[derive(Default)]
pub(super) struct Search {
    phase: Phase,
    round: usize,
    /// Those of the last round. A change ends the pause.
    inputs: Inputs,
    pause: Millis,
    next_round_at: Millis,
}

/// What may show further disks or their volumes.
#[derive(PartialEq, Eq, Default)]
struct Inputs {
    /// The number of pools that each host can use.
    usable_pools: Vec<(HostUid, usize)>,
    orphans: usize,
}

impl Inputs {
    fn of(view: &Cluster) -> Self {
        let hosts = view.hosts.values().filter(|host| view.runs_tasks(host));
        let count = |host: &Host| view.pools().filter(|pool| view.pool_space(pool, host).is_ok()).count();
        Self {
            usable_pools: hosts.map(|host| (host.uid(), count(host))).collect(),
            orphans: view.orphan_placements.len(),
        }
    }
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    Listing(Box<Listing>),
    /// Waits for a read, a proposal, or the part of the pause that no change ends.
    Waiting,
}

struct Listing {
    /// From before the hosts were asked, so that apply rejects the adoption for a volume that has changed since.
    view: Cluster,
    unasked: VecDeque<(HostUid, DiskSearch)>,
    in_flight: usize,
    listings: BTreeMap<HostUid, DiskListing>,
}

/// The commands of a round are proposed one by one: an orphan is adopted after its disks.
pub(super) struct Adoptions {
    commands: VecDeque<Body>,
    has_adopted: bool,
}

pub(super) enum Event {
    Read { has_succeeded: bool },
    Listed(HostUid, Result<DiskListing, CallError>),
    Proposed(Box<Body>, Adoptions, Proposed),
    Rested,
    RoundDue,
}

impl Duty for Search {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        if !view.has_storage_recovery() || view.info.is_none_or(|info| info.incarnation == Incarnation::default()) {
            return;
        }
        let inputs = Inputs::of(view);
        if inputs != self.inputs || self.round == 0 {
            (self.inputs, self.pause) = (inputs, MIN_PAUSE);
        } else if step.now < self.next_round_at {
            return;
        }
        self.phase = Phase::Waiting;
        step.read(|result| Event::Read { has_succeeded: result.is_ok() });
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Read { has_succeeded: false } => self.end_round(false, step),
            Event::Read { has_succeeded: true } => {
                let searches = disk_searches(step.view, self.round).into_iter();
                let unasked = searches.map(|(host, search)| (host.uid(), search)).collect();
                let listing = Listing { view: step.view.clone(), unasked, in_flight: 0, listings: BTreeMap::new() };
                self.continue_listing(Box::new(listing), step);
            }
            Event::Listed(host, answer) => {
                let Phase::Listing(mut listing) = std::mem::replace(&mut self.phase, Phase::Waiting) else { return };
                listing.in_flight -= 1;
                match answer {
                    Ok(disks) => drop(listing.listings.insert(host, disks)),
                    Err(error) => {
                        let host = &listing.view.hosts[&host].meta.name;
                        tracing::warn!(%host, "cannot list the disks of a host: {error}");
                    }
                }
                self.continue_listing(listing, step);
            }
            Event::Proposed(command, mut adoptions, result) => {
                match check_accepted(result) {
                    Ok(()) => {
                        tracing::info!(?command, "adopted what has moved since the cluster's backup");
                        adoptions.has_adopted = true;
                    }
                    Err(error) => {
                        tracing::warn!(?command, "cannot adopt what has moved since the cluster's backup: {error}");
                    }
                }
                self.continue_adopting(adoptions, step);
            }
            Event::Rested => {
                self.phase = Phase::Idle;
                self.next_round_at = Millis(step.now.0 + self.pause.0);
                step.after(self.pause, Event::RoundDue);
            }
            Event::RoundDue => step.look_again(),
        }
    }

    fn is_busy(&self) -> bool {
        !matches!(self.phase, Phase::Idle)
    }
}

impl Search {
    fn continue_listing(&mut self, mut listing: Box<Listing>, step: &mut Step<'_, Event>) {
        while listing.in_flight < MAX_PARALLEL_CALLS
            && let Some((host, search)) = listing.unasked.pop_front()
        {
            listing.in_flight += 1;
            let reply = step.reply(move |answer| Event::Listed(host, answer));
            step.call(&listing.view.hosts[&host], HostCall::ListDisks(search, reply));
        }
        if listing.in_flight > 0 {
            self.phase = Phase::Listing(listing);
            return;
        }
        let disks = disk_adoptions(&listing.view, &listing.listings).into_iter().map(Body::from);
        let commands = disks.chain(moved_orphans(&listing.view)).collect();
        self.continue_adopting(Adoptions { commands, has_adopted: false }, step);
    }

    fn continue_adopting(&mut self, mut adoptions: Adoptions, step: &mut Step<'_, Event>) {
        match adoptions.commands.pop_front() {
            Some(command) => {
                step.propose(vec![command.clone()], |result| Event::Proposed(Box::new(command), adoptions, result));
            }
            None => self.end_round(adoptions.has_adopted, step),
        }
    }

    fn end_round(&mut self, has_adopted: bool, step: &mut Step<'_, Event>) {
        self.round += 1;
        self.pause = if has_adopted { MIN_PAUSE } else { Millis(self.pause.0 * 2).min(MAX_PAUSE) };
        step.after(Millis(PAUSE_PER_HOST.0 * self.inputs.usable_pools.len() as u64), Event::Rested);
    }
}
