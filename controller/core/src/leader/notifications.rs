//! The duty that tells receivers of problems. Without a receiver, it does nothing.
//!
//! A message is committed before it is sent, and its delivery after that (invariant: Messages are committed first).

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use berth_model::problem::{Message, MessageContent, Problem};
use berth_model::session::UserData;
use berth_model::settings::Receiver;
use berth_model::{Millis, Name, Timestamp};
use berth_state::Cluster;
use berth_state::settings::{DeliveryResult, SettingsCommand};

use super::duty::{Duty, Step};
use crate::problems::{self, Grouping};
use crate::settings::open_secret;

const ROUND_INTERVAL: Millis = Millis::seconds(5);
/// So many VMs add a millisecond to it, because a round looks at each.
const VMS_PER_MILLISECOND: u64 = 10;
const RETRY_INTERVAL: Millis = Millis::seconds(60);
const MAX_FAILURE_CHARACTERS: usize = 300;

/// Both calls end within a minute.
#[async_trait]
pub trait NotifyPort: Send + Sync + 'static {
    /// The problems that the state does not show.
    async fn observe(&self) -> Vec<Problem>;

    async fn send(&self, receiver: &Receiver, secret: Option<UserData>, message: &Message) -> Result<(), String>;
}

pub struct Notifier {
    port: Arc<dyn NotifyPort>,
    grouping: Grouping,
    is_in_round: bool,
    /// Receivers to which nothing is sent before a time; none while a message or its result is on the way.
    resting: BTreeMap<Name, Option<Millis>>,
}

#[derive(Debug)]
pub enum Event {
    Tick,
    Observed(Vec<Problem>),
    /// None if this member may no longer lead.
    Confirmed(Option<Vec<Problem>>),
    ProblemsNoted,
    Sent(Name, DeliveryResult),
    /// With the time for which the receiver rests.
    DeliveryNoted(Name, Millis),
}

impl std::fmt::Debug for Notifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Notifier")
    }
}

impl Duty for Notifier {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        self.is_in_round = step.view.receivers().next().is_some();
        if self.is_in_round {
            let port = Arc::clone(&self.port);
            step.call_port(async move { port.observe().await }, Event::Observed);
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        let (view, scale, wall_clock) = (step.view, step.services.time_scale(), step.services.wall_clock());
        let interval = Millis(scale.apply(ROUND_INTERVAL).0 + view.vms.len() as u64 / VMS_PER_MILLISECOND);
        match event {
            Event::Tick => {
                self.is_in_round = false;
                step.look_again();
            }
            Event::Observed(observed) => step.read(move |result| Event::Confirmed(result.is_ok().then_some(observed))),
            Event::Confirmed(Some(observed)) => {
                let current = problems::find(view, observed, wall_clock);
                self.send_what_waits(step, &current);
                let Some((begun, ended)) = self.grouping.decide(view, &current, (step.now, wall_clock), scale) else {
                    return step.after(interval, Event::Tick);
                };
                let command = SettingsCommand::NoteProblems { message: step.fresh_uid(), begun, ended };
                step.propose(vec![command.into()], |_| Event::ProblemsNoted);
            }
            Event::Confirmed(None) | Event::ProblemsNoted => step.after(interval, Event::Tick),
            Event::Sent(receiver, result) => {
                let has_failed = matches!(result, DeliveryResult::Failed(_));
                let noted = Event::DeliveryNoted(
                    receiver.clone(),
                    if has_failed { scale.apply(RETRY_INTERVAL) } else { Millis(0) },
                );
                // Servers put numbers into their refusals, and each new text would be a change in the log.
                let delivery = view.notifications.as_ref().and_then(|log| log.deliveries.get(&receiver));
                if has_failed && delivery.is_some_and(|delivery| !delivery.failure.is_empty()) {
                    return step.after(Millis(0), noted);
                }
                step.propose(vec![SettingsCommand::NoteDelivery { receiver, result }.into()], |_| noted);
            }
            Event::DeliveryNoted(receiver, rest) => {
                self.resting.insert(receiver, Some(Millis(step.now.0 + rest.0)));
            }
        }
    }

    fn is_busy(&self) -> bool {
        self.is_in_round
    }
}

impl Notifier {
    pub fn new(port: Arc<dyn NotifyPort>) -> Self {
        Self { port, grouping: Grouping::default(), is_in_round: false, resting: BTreeMap::new() }
    }

    fn send_what_waits(&mut self, step: &mut Step<'_, Event>, current: &[Problem]) {
        let view = step.view;
        self.resting.retain(|_, until| until.is_none_or(|until| step.now < until));
        for (name, receiver) in view.receivers() {
            let next = next_message(view, name, current, step.services.wall_clock())
                .filter(|_| !self.resting.contains_key(name));
            let Some((message, delivered)) = next else { continue };
            self.resting.insert(name.clone(), None);
            let secret =
                open_secret(view, step.services.seal(), receiver.secret.as_ref()).map_err(|error| error.message);
            let (port, name, receiver) = (Arc::clone(&self.port), name.clone(), receiver.clone());
            step.call_port(async move { port.send(&receiver, secret?, &message).await }, move |result| match result {
                Ok(()) => Event::Sent(name, delivered),
                Err(reason) => {
                    Event::Sent(name, DeliveryResult::Failed(reason.chars().take(MAX_FAILURE_CHARACTERS).collect()))
                }
            });
        }
    }
}

/// With what to commit when it has arrived.
fn next_message(view: &Cluster, name: &Name, current: &[Problem], now: Timestamp) -> Option<(Message, DeliveryResult)> {
    let (log, receiver, cluster) =
        (view.notifications.as_ref()?, view.receiver(name.as_str())?, view.info?.id.to_string());
    let (delivery, waiting) = (log.deliveries.get(name)?, log.waiting_for(name, receiver));
    let Some(events @ [.., (number, last)]) = waiting.chunk_by(|one, next| one.1.message == next.1.message).next()
    else {
        let every = receiver.sign_of_life?;
        let is_due = delivery.sign_of_life_at.is_none_or(|last| now.distance(last) >= every);
        let counts = |problem: &&Problem| {
            problem.severity >= receiver.min_severity && !problems::is_silenced(view, problem, now)
        };
        let content =
            is_due.then(|| MessageContent::SignOfLife { open_problems: current.iter().filter(counts).count() })?;
        let id = format!("{cluster}-{}-{name}", now.as_millis());
        return Some((Message { id, cluster, at: now, content }, DeliveryResult::SignOfLife { at: now }));
    };
    let [begun, ended] = [false, true].map(|has_ended| {
        events
            .iter()
            .filter(|(_, event)| event.has_ended == has_ended)
            .map(|(_, event)| event.problem.clone())
            .collect()
    });
    let content = MessageContent::Changes { begun, ended, follows_gap: delivery.next_event < log.first_event };
    let message = Message { id: format!("{}-{name}", last.message), cluster, at: last.at, content };
    Some((message, DeliveryResult::Events { next: number + 1 }))
}
