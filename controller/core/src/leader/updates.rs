//! The duty that reads the source of updates and drives the rollout. Without either, it does nothing.
//!
//! It works in rounds: read the index if that is due, ask the machines, confirm the leadership, decide, commit. Only the
//! transfers of files run beside them.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::host::{Host, Liveness};
use berth_model::update::{ChannelIndex, UpdateFile, UpdateMethod};
use berth_model::{Generation, Millis, Timestamp, Uid};
use berth_state::Cluster;
use berth_state::updates::UpdateCommand;

use super::duty::{Duty, Step, check_accepted};
use super::request::Proposed;
use crate::update::{self, RolloutPlan, RolloutTarget, Round, RoundMemory, Survey, UpdatePort};

const ROUND_INTERVAL: Millis = Millis::seconds(2);
/// While there is only the window or the index to wait for.
const IDLE_INTERVAL: Millis = Millis::seconds(30);
const INDEX_INTERVAL: Millis = Millis::seconds(15 * 60);
/// After a problem with the source, and during a rollout, which a withdrawal must stop soon.
const SHORT_INDEX_INTERVAL: Millis = Millis::seconds(60);
/// Hosts that are asked only for the time, so that a single controller can be outvoted.
const CLOCK_WITNESSES: usize = 2;

/// The generations of settings and rollout: what operators have asked for.
type Requests = [Option<(Uid, Generation)>; 2];

pub(super) struct Updates {
    port: Arc<dyn UpdatePort>,
    /// Those with which the last round began.
    requests: Requests,
    is_in_round: bool,
    next_round_at: Millis,
    index_read_at: Option<Millis>,
    /// Whether the next round asks all hosts, to start a rollout.
    is_start_due: bool,
    next_start_at: Millis,
    download: Option<Download>,
    memory: RoundMemory,
}

struct Download {
    file: UpdateFile,
    /// Why the file is not there.
    problem: Option<String>,
    retry_at: Option<Millis>,
}

pub(super) struct Findings {
    index: Option<Result<ChannelIndex, String>>,
    survey: Survey,
}

pub(super) enum Event {
    Tick,
    Found(Findings),
    /// None if this member may no longer lead.
    Confirmed(Option<Findings>),
    Proposed(Proposed),
    Fetched(UpdateFile, Result<(), String>),
    Delivered(String, Result<(), String>),
}

impl Duty for Updates {
    type Event = Event;

    const RESTS_IN_SHUTDOWN: bool = true;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        if requests(view) != self.requests {
            (self.requests, self.index_read_at) = (requests(view), None);
            (self.next_round_at, self.next_start_at) = (step.now, step.now);
        }
        if step.now < self.next_round_at {
            return;
        }
        let spec = view.updates.spec();
        let reads_index = !spec.source.is_empty() && self.is_index_due(view, step.now);
        if reads_index || view.updates.is_active() || update::version_to_start(view).is_some() {
            self.is_in_round = true;
            let (port, hosts) = (Arc::clone(&self.port), self.hosts_to_ask(view));
            let finding = async move {
                let index = if reads_index { Some(port.read_index(&spec).await) } else { None };
                Findings { index, survey: port.survey(hosts).await }
            };
            step.call_port(finding, Event::Found);
        } else if !spec.source.is_empty() {
            self.end_round(step);
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Tick => step.look_again(),
            Event::Found(findings) => step.read(move |result| Event::Confirmed(result.is_ok().then_some(findings))),
            Event::Confirmed(findings) => {
                let current = findings.filter(|_| requests(step.view) == self.requests);
                match current.map(|findings| self.decide(findings, step)).filter(|commands| !commands.is_empty()) {
                    Some(commands) => step.propose(commands.into_iter().map(Into::into).collect(), Event::Proposed),
                    None => self.end_round(step),
                }
            }
            Event::Proposed(result) => {
                if let Err(error) = check_accepted(result) {
                    tracing::debug!(%error, "a step of an update was not taken, and is planned again");
                    self.index_read_at = None;
                }
                self.end_round(step);
            }
            Event::Fetched(file, result) => {
                if let Some(download) = self.download.as_mut().filter(|download| download.file == file) {
                    download.retry_at = result.is_err().then_some(Millis(step.now.0 + SHORT_INDEX_INTERVAL.0));
                    download.problem = result.err();
                }
            }
            Event::Delivered(order, result) => self.memory.end_delivery(&order, result, step.now),
        }
    }

    fn is_busy(&self) -> bool {
        self.is_in_round
    }
}

fn requests(view: &Cluster) -> Requests {
    let settings = view.updates.settings.as_ref().map(|settings| &settings.meta);
    let rollout = view.updates.rollout.as_ref().map(|rollout| &rollout.meta);
    [settings, rollout].map(|meta| meta.map(|meta| (meta.uid, meta.generation)))
}

fn has_machines_to_follow(view: &Cluster) -> bool {
    view.updates.running_rollout().is_some_and(|rollout| !rollout.waits_for_window)
        || view.updates.machines.values().any(|machine| machine.stage.is_under_way())
}

impl Updates {
    pub(super) fn new(port: Arc<dyn UpdatePort>) -> Self {
        Self {
            port,
            requests: Requests::default(),
            is_in_round: false,
            next_round_at: Millis(0),
            index_read_at: None,
            is_start_due: false,
            next_start_at: Millis(0),
            download: None,
            memory: RoundMemory::default(),
        }
    }

    fn is_index_due(&self, view: &Cluster, now: Millis) -> bool {
        let has_problem = view.updates.settings.as_ref().is_some_and(|settings| !settings.found.problem.is_empty());
        let interval = if has_problem || has_machines_to_follow(view) { SHORT_INDEX_INTERVAL } else { INDEX_INTERVAL };
        self.index_read_at.is_none_or(|read_at| now.0 >= read_at.0 + interval.0)
    }

    fn hosts_to_ask(&self, view: &Cluster) -> Vec<Arc<Host>> {
        let alive = view.hosts.values().filter(|host| host.liveness == Liveness::Alive);
        let batch = if view.updates.is_active() { view.updates.current_batch() } else { Vec::new() };
        let due = batch.into_iter().filter_map(|machine| view.hosts.get(&machine.plan.host?));
        let hosts = alive.take(if self.is_start_due { usize::MAX } else { CLOCK_WITNESSES }).chain(due);
        hosts.map(|host| (host.uid(), Arc::clone(host))).collect::<BTreeMap<_, _>>().into_values().collect()
    }

    fn end_round(&mut self, step: &mut Step<'_, Event>) {
        let interval =
            if self.is_start_due || has_machines_to_follow(step.view) { ROUND_INTERVAL } else { IDLE_INTERVAL };
        let interval = step.services.time_scale().apply(interval);
        (self.is_in_round, self.next_round_at) = (false, Millis(step.now.0 + interval.0));
        step.after(interval, Event::Tick);
    }

    fn decide(&mut self, Findings { index, survey }: Findings, step: &mut Step<'_, Event>) -> Vec<UpdateCommand> {
        let (view, has_all_hosts) = (step.view, std::mem::take(&mut self.is_start_due));
        let time = survey.time().unwrap_or_else(|| step.services.wall_clock());
        if let Some((index, settings)) = index.zip(view.updates.settings.as_ref()) {
            self.index_read_at = Some(step.now);
            if let Some(note) = update::channel_note(settings, index, time) {
                return vec![note];
            }
        }
        let Some(rollout) = view.updates.rollout.as_ref().filter(|_| view.updates.is_active()) else {
            return Vec::from_iter(self.start_automatically(has_all_hosts.then_some(&survey), time, step));
        };
        let has_images = view.updates.machines.values().any(|machine| machine.plan.method == UpdateMethod::Image);
        let file = rollout.file.as_ref().filter(|_| has_images && !rollout.is_rollback);
        let missing_file = file.and_then(|file| self.fetch(file, step));
        let (uptime, scale) = (step.now, step.services.time_scale());
        let round = Round { view, rollout, survey: &survey, missing_file, time, uptime, scale };
        let (commands, deliveries) = round.decide(&mut self.memory);
        for delivery in deliveries {
            let (port, spec, order) = (Arc::clone(&self.port), view.updates.spec(), delivery.order.id.clone());
            step.call_port(async move { port.deliver(&spec, delivery).await }, |result| {
                Event::Delivered(order, result)
            });
        }
        commands
    }

    fn start_automatically(
        &mut self,
        full_survey: Option<&Survey>,
        time: Timestamp,
        step: &Step<'_, Event>,
    ) -> Option<UpdateCommand> {
        update::version_to_start(step.view)?;
        if step.now < self.next_start_at || step.view.updates.spec().window.is_some_and(|window| !window.is_open(time))
        {
            return None;
        }
        let Some(survey) = full_survey else {
            self.is_start_due = true;
            return None;
        };
        self.next_start_at = Millis(step.now.0 + INDEX_INTERVAL.0);
        let planned = update::plan(step.view, survey, &RolloutTarget::default());
        let RolloutPlan { version, machines } =
            planned.inspect_err(|error| tracing::warn!(%error, "cannot start an automatic update")).ok()?;
        Some(UpdateCommand::Start { uid: step.fresh_uid(), version, ignores_window: false, machines })
    }

    /// Returns why the file is not there. No host is drained for a file that may never arrive.
    fn fetch(&mut self, file: &UpdateFile, step: &mut Step<'_, Event>) -> Option<String> {
        self.download.take_if(|download| download.file != *file);
        let download = self.download.get_or_insert_with(|| Download {
            file: file.clone(),
            problem: Some(format!("the leader fetches {}", file.name)),
            retry_at: Some(step.now),
        });
        if download.retry_at.take_if(|due_at| *due_at <= step.now).is_some() {
            let (port, spec, file) = (Arc::clone(&self.port), step.view.updates.spec(), file.clone());
            let fetching = async move { (port.fetch(&spec, &file).await, file) };
            step.call_port(fetching, |(result, file)| Event::Fetched(file, result));
        }
        download.problem.clone()
    }
}
