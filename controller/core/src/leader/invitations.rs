//! The duty that calls the hosts without a session, and tells them where the leader is.
//!
//! By itself, a host needs three heartbeats to give up a leader that has lost its power, and never finds controllers whose
//! addresses have all changed.

use std::collections::BTreeMap;

use berth_model::host::Liveness;
use berth_model::{HostUid, Millis};
use berth_state::Cluster;
use berth_state::failover::FailoverCommand;

use super::duty::{Duty, Step};
use super::request::HostCall;
use crate::ports::CallError;
use crate::storage::limit_text;

/// Enough that a rack without power leaves room for the others.
const MAX_PARALLEL_CALLS: usize = 128;
const REPEAT_INTERVAL: Millis = Millis::seconds(10);

pub(super) struct Invitations {
    term_started_at: Millis,
    /// When each silent host is called again; none during its call.
    next_call_at: BTreeMap<HostUid, Option<Millis>>,
}

pub(super) enum Event {
    Answered(HostUid, Result<Option<String>, CallError>),
    LookDue,
}

impl Invitations {
    pub(super) const fn new(now: Millis) -> Self {
        Self { term_started_at: now, next_call_at: BTreeMap::new() }
    }
}

impl Duty for Invitations {
    type Event = Event;

    const IS_CONCERNED: Option<fn(&Cluster, &Cluster) -> bool> =
        Some(|before, view| view.hosts.differs_in(&before.hosts, |host| host.liveness));

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let (view, now, heard) = (step.view, step.now, step.services.last_heard());
        self.next_call_at.retain(|_, due_at| due_at.is_none_or(|due_at| now < due_at));
        let is_unheard = |host: HostUid| heard.get(&host).is_none_or(|heard_at| *heard_at < self.term_started_at);
        let silent = view.hosts.values().filter(|host| host.liveness != Liveness::Alive || is_unheard(host.uid()));
        let mut due: Vec<_> = silent.filter(|host| !self.next_call_at.contains_key(&host.uid())).collect();
        // The leases of guarded hosts are running out.
        due.sort_by_key(|host| (host.liveness != Liveness::Alive, host.failover.guard.is_none()));
        let running = self.next_call_at.values().filter(|due_at| due_at.is_none()).count();
        for host in due.into_iter().take(MAX_PARALLEL_CALLS - running) {
            let uid = host.uid();
            self.next_call_at.insert(uid, None);
            step.call(host, HostCall::Invite(step.reply(move |answer| Event::Answered(uid, answer))));
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        step.look_again();
        let Event::Answered(host, answer) = event else { return };
        // Longer in a large cluster, so that the first of many dead hosts do not take all turns.
        let pause = Millis(REPEAT_INTERVAL.0 * (1 + self.next_call_at.len() / MAX_PARALLEL_CALLS) as u64);
        self.next_call_at.insert(host, Some(Millis(step.now.0 + pause.0)));
        step.after(pause, Event::LookDue);
        let Ok(mut reason) = answer else { return };
        reason.iter_mut().for_each(limit_text);
        let stored = step.view.hosts.get(&host).filter(|stored| stored.liveness != Liveness::Alive);
        if step.view.handles_outages() && stored.is_some_and(|stored| stored.failover.turned_away != reason) {
            step.propose(vec![FailoverCommand::NoteTurnedAway { host, reason }.into()], |_| Event::LookDue);
        }
    }
}
