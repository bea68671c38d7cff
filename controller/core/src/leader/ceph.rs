//! The duty that sends each member of Ceph its order, again and again, and commits the reports that are new.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::ceph::{CephHealth, CephOrder, CephReport, CephStage, HealthLevel};
use berth_model::{Generation, HostUid, Millis};
use berth_state::Cluster;
use berth_state::ceph::CephCommand;

use super::duty::{Duty, Step, check_accepted};
use super::request::HostCall;
use crate::ceph::{alive_host, keys, order};
use crate::ports::CallError;

const INTERVAL: Millis = Millis::seconds(30);
/// While an operator probably waits for something.
const SHORT_INTERVAL: Millis = Millis::seconds(5);
/// An answer that took longer may not know of a host that has failed meanwhile.
const MAX_AGE_OF_CONSENT: Millis = Millis::seconds(120);

#[derive(Default)]
pub(super) struct CephOrders {
    /// Members whose call or proposal has no reply yet.
    busy: BTreeSet<HostUid>,
    last: BTreeMap<HostUid, Exchange>,
    /// Selects the monitor that does the work for the whole cluster. It rises when that one fails.
    turn: usize,
}

pub(super) struct Exchange {
    order: CephOrder,
    generation: Generation,
    /// None unless it is committed.
    report: Option<CephReport>,
    repeat_at: Millis,
}

pub(super) enum Event {
    Due,
    Answered { exchange: Box<Exchange>, asked_at: Millis, answer: Box<Result<CephReport, CallError>> },
    Proposed { host: HostUid, is_committed: bool },
}

impl Duty for CephOrders {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let (view, now) = (step.view, step.now);
        let Some(ceph) = view.ceph.as_deref() else { return };
        self.last.retain(|host, _| ceph.member(*host).is_some());
        let keys = match keys(view, step.services.seal()) {
            Ok(keys) => keys,
            Err(error) => return tracing::warn!(%error, "cannot read the keys of Ceph"),
        };
        let monitors: Vec<_> = ceph.monitors().filter_map(|member| alive_host(view, member)).collect();
        let chosen = monitors.get(self.turn % monitors.len().max(1)).filter(|_| ceph.stage > CephStage::Checking);
        for member in &ceph.members {
            let is_chosen = chosen.is_some_and(|host| host.uid() == member.host);
            let Some(order) = order(view, ceph, &keys, member, is_chosen) else { continue };
            let generation = ceph.meta.generation;
            let is_current =
                |last: &Exchange| last.order == order && last.generation == generation && now < last.repeat_at;
            if self.last.get(&member.host).is_some_and(is_current) || !self.busy.insert(member.host) {
                continue;
            }
            let exchange = Box::new(Exchange { order: order.clone(), generation, report: None, repeat_at: now });
            let reply = step.reply(move |answer| Event::Answered { exchange, asked_at: now, answer: Box::new(answer) });
            step.call(&view.hosts[&member.host], HostCall::Ceph(Box::new(order), reply));
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Due => {}
            Event::Answered { exchange, asked_at, answer } => {
                let mut report = answer.unwrap_or_else(|error| report_of_failure(&error));
                if step.now.0.saturating_sub(asked_at.0) > MAX_AGE_OF_CONSENT.0 {
                    report.objections.retain(|(_, objection)| objection.is_some());
                }
                self.record(*exchange, report, step);
            }
            Event::Proposed { host, is_committed } => {
                self.busy.remove(&host);
                if let Some(last) = self.last.get_mut(&host).filter(|_| !is_committed) {
                    last.report = None;
                }
            }
        }
        step.look_again();
    }

    fn pause(&self, _: &Cluster) -> Millis {
        Millis::seconds(1)
    }
}

impl CephOrders {
    fn record(&mut self, mut exchange: Exchange, mut report: CephReport, step: &mut Step<'_, Event>) {
        let (order, host) = (&exchange.order, exchange.order.member.host);
        // The call to a dead host fails minutes after another one has taken over.
        if order.cluster_work.is_some()
            && alive_host(step.view, &order.member).is_some()
            && report.health.get_or_insert_with(CephHealth::default).level == HealthLevel::Unknown
        {
            self.turn += 1;
        }
        let has_cluster_work =
            order.cluster_work.as_ref().is_some_and(|work| work.creates_pool || !work.drains.is_empty());
        let is_awaited = order.stage < CephStage::NeedsDisks || !order.disks.is_empty() || has_cluster_work;
        let interval = if is_awaited { SHORT_INTERVAL } else { INTERVAL };
        step.after(interval, Event::Due);

        let is_repeated = self.last.get(&host).is_some_and(|last| {
            last.order == *order && last.generation == exchange.generation && last.report.as_ref() == Some(&report)
        });
        // Another member may have reported the health in between.
        let has_other_health =
            report.health.as_ref().zip(step.view.ceph.as_ref()).is_some_and(|(health, ceph)| *health != ceph.health);
        if is_repeated && !has_other_health && !has_cluster_work {
            self.busy.remove(&host);
        } else {
            let note = CephCommand::Note { host, spec: order.spec.clone(), report: report.clone() };
            step.propose(vec![note.into()], move |result| Event::Proposed {
                host,
                is_committed: check_accepted(result).is_ok(),
            });
        }
        (exchange.report, exchange.repeat_at) = (Some(report), Millis(step.now.0 + interval.0));
        self.last.insert(host, exchange);
    }
}

fn report_of_failure(error: &CallError) -> CephReport {
    let problem = match error {
        CallError::Unsupported(_) => "its daemon cannot set up Ceph: upgrade it".into(),
        CallError::Failed(reason) => reason.clone(),
    };
    CephReport { problem, ..CephReport::default() }
}
