//! Decides when each duty has its turn.
//!
//! A duty leaves the agenda for its turn, so that it can run on another thread. It never has two turns at once, and what
//! happens meanwhile is handled together in the next one. So a slow duty falls behind alone, and piles nothing up.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::mpsc;

use berth_model::Millis;
use berth_state::Cluster;

use super::duty::{Context, Duty, Step};
use super::request::Request;

/// After a look, a duty rests ten times as long as it took, and so uses less than a tenth of a CPU.
const REST_FACTOR: u64 = 10;
/// Operators should not notice the rest.
const MAX_REST: Millis = Millis(1000);

/// The position of a duty in its agenda.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DutyId(usize);

/// The duties of one term.
#[derive(Debug)]
pub struct Agenda(Vec<Slot>);

#[derive(Debug)]
struct Slot {
    /// None during its turn.
    duty: Option<AnyDuty>,
    has_replies: bool,
    wants_look: bool,
    earliest_look: Millis,
}

impl Slot {
    fn due_at(&self) -> Option<Millis> {
        let duty = &self.duty.as_ref()?.0;
        let look = (self.wants_look && !duty.is_busy()).then_some(self.earliest_look);
        [self.has_replies.then_some(Millis(0)), look, duty.next_timer()].into_iter().flatten().min()
    }
}

impl Agenda {
    pub fn new(duties: Vec<AnyDuty>) -> Self {
        let slot = |duty| Slot { duty: Some(duty), has_replies: false, wants_look: true, earliest_look: Millis(0) };
        Self(duties.into_iter().map(slot).collect())
    }

    pub fn state_changed(&mut self) {
        for slot in &mut self.0 {
            slot.wants_look = true;
        }
    }

    /// A reply was sent to this duty.
    pub fn notify(&mut self, duty: DutyId) {
        self.0[duty.0].has_replies = true;
    }

    /// When each duty needs its next turn, if nothing else happens. The times may be in the past.
    pub fn due_times(&self) -> impl Iterator<Item = (DutyId, Millis)> {
        self.0.iter().enumerate().filter_map(|(position, slot)| Some((DutyId(position), slot.due_at()?)))
    }

    /// Starts the turn of a duty, if it is due.
    pub fn take_turn(&mut self, id: DutyId, now: Millis) -> Option<Turn> {
        let slot = &mut self.0[id.0];
        slot.due_at().filter(|due_at| *due_at <= now)?;
        let mut duty = slot.duty.take()?;
        duty.0.collect_events(now);
        slot.has_replies = false;
        let (wants_look, may_look) = (std::mem::take(&mut slot.wants_look), slot.earliest_look <= now);
        Some(Turn { id, duty, started_at: now, progress: Progress { wants_look, may_look, pause: None } })
    }

    pub fn end_turn(&mut self, turn: Turn, now: Millis) {
        let slot = &mut self.0[turn.id.0];
        if let Some(pause) = turn.progress.pause {
            let duration = if turn.is_urgent() { 0 } else { now.0.saturating_sub(turn.started_at.0) };
            slot.earliest_look = Millis(now.0 + pause.0.max((duration * REST_FACTOR).min(MAX_REST.0)));
        }
        slot.wants_look |= turn.progress.wants_look;
        slot.duty = Some(turn.duty);
    }
}

/// A duty with the events that it must handle now.
#[derive(Debug)]
pub struct Turn {
    id: DutyId,
    duty: AnyDuty,
    started_at: Millis,
    progress: Progress,
}

#[derive(Debug)]
struct Progress {
    wants_look: bool,
    may_look: bool,
    /// The pause that the duty needs, once it has looked.
    pause: Option<Millis>,
}

impl Turn {
    pub const fn duty(&self) -> DutyId {
        self.id
    }

    pub fn duty_name(&self) -> &'static str {
        self.duty.0.name()
    }

    /// Whether the step runs in the leader's loop itself; see [`Duty::IS_URGENT`].
    pub fn is_urgent(&self) -> bool {
        self.duty.0.is_urgent()
    }

    pub(super) const fn has_looked(&self) -> bool {
        self.progress.pause.is_some()
    }

    /// Lets the duty handle its events, and then look at the state if that is due.
    pub fn run(&mut self, context: Context<'_>) -> Vec<Request> {
        self.duty.0.run(context, &mut self.progress)
    }
}

/// A duty with its events and timers.
pub struct AnyDuty(Box<dyn Runnable>);

impl AnyDuty {
    pub fn new(duty: impl Duty) -> Self {
        let (sender, receiver) = mpsc::channel();
        Self(Box::new(Runner {
            duty,
            seen: None,
            has_started: false,
            sender,
            receiver,
            events: Vec::new(),
            timers: BTreeMap::new(),
        }))
    }
}

impl fmt::Debug for AnyDuty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnyDuty").finish_non_exhaustive()
    }
}

/// Hides the type of a duty's events.
trait Runnable: Send {
    fn name(&self) -> &'static str;
    fn is_urgent(&self) -> bool;
    fn is_busy(&self) -> bool;
    fn next_timer(&self) -> Option<Millis>;
    fn collect_events(&mut self, now: Millis);
    fn run(&mut self, context: Context<'_>, progress: &mut Progress) -> Vec<Request>;
}

struct Runner<D: Duty> {
    duty: D,
    has_started: bool,
    /// For [`Duty::IS_CONCERNED`]. None if the next look must not be skipped.
    seen: Option<Cluster>,
    /// Holds at most one reply for each request of the duty.
    sender: mpsc::Sender<D::Event>,
    receiver: mpsc::Receiver<D::Event>,
    /// Those of the current turn. A later reply must wait for the next turn, whose view includes its effect.
    events: Vec<D::Event>,
    timers: BTreeMap<Millis, Vec<D::Event>>,
}

impl<D: Duty> Runnable for Runner<D> {
    fn name(&self) -> &'static str {
        let path = std::any::type_name::<D>().split('<').next().unwrap_or_default();
        path.rsplit("::").next().unwrap_or_default()
    }

    fn is_urgent(&self) -> bool {
        D::IS_URGENT
    }

    fn is_busy(&self) -> bool {
        self.duty.is_busy()
    }

    fn next_timer(&self) -> Option<Millis> {
        self.timers.keys().next().copied()
    }

    fn collect_events(&mut self, now: Millis) {
        self.events.extend(self.receiver.try_iter());
        while let Some(timer) = self.timers.first_entry().filter(|timer| *timer.key() <= now) {
            self.events.extend(timer.remove());
        }
    }

    fn run(&mut self, context: Context<'_>, progress: &mut Progress) -> Vec<Request> {
        let mut step = Step::new(context, &self.sender);
        if !std::mem::replace(&mut self.has_started, true) {
            self.duty.start(&mut step);
        }
        for event in self.events.drain(..) {
            self.duty.handle(event, &mut step);
        }
        self.seen.take_if(|_| step.wants_look);
        step.wants_look |= progress.wants_look;
        if step.wants_look && progress.may_look && !self.duty.is_busy() {
            step.wants_look = false;
            let is_concerned =
                D::IS_CONCERNED.zip(self.seen.take()).is_none_or(|(check, seen)| check(&seen, context.view));
            let is_resting = D::RESTS_IN_SHUTDOWN && context.view.shutdown().is_some();
            if is_concerned && !is_resting {
                self.duty.look(&mut step);
            }
            self.seen = (D::IS_CONCERNED.is_some() && !is_resting && !step.wants_look).then(|| context.view.clone());
            progress.pause = Some(self.duty.pause(context.view));
        }
        progress.wants_look = step.wants_look;
        for (due_at, event) in step.timers {
            self.timers.entry(due_at).or_default().push(event);
        }
        step.requests
    }
}
