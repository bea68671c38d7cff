//! The duty that places VMs and judges the liveness of hosts, by the commands of the [`Reconciler`].

use berth_model::{ClusterId, Millis};
use berth_state::{Body, Cluster};
use ipnet::IpNet;

use super::duty::{Duty, Step};
use super::request::Proposed;
use crate::reconcile::{self, HeartbeatCheck, RECONCILE_INTERVAL, Reconciler};

/// Proposals that wait for their commit at the same time share disk syncs; in sequence, each would wait for its own.
const MAX_PENDING_PROPOSALS: usize = 8;

pub(super) struct Placement {
    reconciler: Reconciler,
    /// Commands of the last plan that are not proposed yet.
    unproposed: Vec<Body>,
    pending_proposals: usize,
    is_heartbeat_check_due: bool,
    /// Only the timer with this number counts.
    timer: u64,
}

pub(super) enum Event {
    Tick {
        timer: u64,
    },
    /// With the names of the commands.
    Proposed(Vec<&'static str>, Proposed),
}

impl Placement {
    pub(super) fn new(cluster: ClusterId, management: Vec<IpNet>, now: Millis) -> Self {
        let reconciler = Reconciler::new(cluster, management, now);
        Self { reconciler, unproposed: Vec::new(), pending_proposals: 0, is_heartbeat_check_due: true, timer: 0 }
    }

    fn restart_timer(&mut self, step: &mut Step<'_, Event>) {
        self.timer += 1;
        step.after(RECONCILE_INTERVAL, Event::Tick { timer: self.timer });
    }

    fn propose_more(&mut self, step: &mut Step<'_, Event>) {
        while self.pending_proposals < MAX_PENDING_PROPOSALS
            && let Some(bodies) = reconcile::next_proposal(&mut self.unproposed)
        {
            self.pending_proposals += 1;
            let names = bodies.iter().map(Body::name).collect();
            step.propose(bodies, |result| Event::Proposed(names, result));
        }
        if self.reconciler.has_unplanned_vms() {
            step.look_again();
        }
    }
}

impl Duty for Placement {
    type Event = Event;

    const IS_URGENT: bool = true;

    fn start(&mut self, step: &mut Step<'_, Event>) {
        self.reconciler.set_time_scale(step.services.time_scale());
        self.restart_timer(step);
    }

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let mut check = None;
        if std::mem::take(&mut self.is_heartbeat_check_due) {
            check = Some(HeartbeatCheck { last_heartbeats: step.services.take_heartbeats(), now: step.now });
            self.reconciler.set_controllers(step.services.controller_ips());
        }
        self.unproposed = self.reconciler.reconcile(step.view, check);
        self.propose_more(step);
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Tick { timer } if timer == self.timer => {
                self.is_heartbeat_check_due = true;
                self.restart_timer(step);
                step.look_again();
            }
            Event::Tick { .. } => {}
            Event::Proposed(names, Ok(answers)) => {
                self.pending_proposals -= 1;
                for (name, answer) in names.into_iter().zip(answers) {
                    if let Err(rejection) = answer.result {
                        tracing::info!(
                            "the leader's command {name} was rejected, which is normal after a concurrent change: {rejection}"
                        );
                    }
                }
                self.propose_more(step);
            }
            Event::Proposed(_, Err(error)) => {
                tracing::warn!("failed to propose the leader's commands: {error}");
                self.pending_proposals -= 1;
                // Without a majority each proposal would wait for its timeout, so the rest is dropped.
                self.unproposed.clear();
                self.reconciler.retry_all();
                self.restart_timer(step);
            }
        }
    }

    /// A plan from a state without the last one would place the same VMs again.
    fn is_busy(&self) -> bool {
        self.pending_proposals > 0
    }

    fn pause(&self, _view: &Cluster) -> Millis {
        Millis(0)
    }
}
