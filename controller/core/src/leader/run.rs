//! The loop of the leader: gives duties their turns, and executes their requests.
//!
//! The loop itself waits for nothing in particular. Calls to hosts are tasks of their own, and all duties but the urgent ones
//! run on other threads, so neither a slow host nor a slow step delays placement. A panic in any of them continues in the
//! loop: a leader that has lost a duty must not look healthy.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use berth_model::host::Host;
use berth_model::storage::Peer;
use berth_model::{HostUid, Millis, Timestamp};
use berth_state::Body;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::task::{JoinError, JoinSet};

use super::agenda::{Agenda, AnyDuty, DutyId, Turn};
use super::duty::{Context, Services};
use super::request::{BmcCall, HostCall, Proposed, Request};
use crate::handle::Control;
use crate::ports::{Hosts, Readable, Seal};
use crate::reconcile;

/// Pause before a new leader tries its first read again.
const READ_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Runs the duties whenever this member is the leader; returns when consensus stops. `duties` is called at the start of each
/// term, with the [uptime](crate::Environment::uptime). Panics if a duty or one of its requests does.
pub async fn run(control: Control, hosts: Arc<dyn Hosts>, mut duties: impl FnMut(Millis) -> Vec<AnyDuty> + Send) {
    let mut leadership = control.consensus.leadership();
    let controller = Controller { control, hosts };
    loop {
        let Ok(term) = leadership.wait_for(|current| current.is_leader).await.map(|current| current.term) else {
            return;
        };
        tracing::info!(term = term.0, "this controller is now the leader");
        tokio::select! {
            biased;
            ended = leadership.wait_for(|current| !current.is_leader || current.term != term) => if ended.is_err() { return },
            // The state is no longer published: this member shuts down.
            () = lead(controller.clone(), &mut duties) => return,
        }
        tracing::info!(term = term.0, "this controller is no longer the leader of this term");
    }
}

async fn lead(controller: Controller, duties: &mut (impl FnMut(Millis) -> Vec<AnyDuty> + Send)) {
    let control = controller.control.clone();
    // An older state would place VMs twice, and its directories would take entries away from hosts.
    while let Err(error) = control.consensus.read_barrier().await {
        tracing::debug!("the new leader cannot read the state yet: {error}");
        tokio::time::sleep(READ_RETRY_DELAY).await;
    }
    control.last_heartbeats.drain();
    let mut states = control.state_changes();
    let agenda = Agenda::new(duties(control.environment.uptime()));
    let mut term = Term { controller, agenda, tasks: JoinSet::new(), log_requests: FuturesUnordered::new() };
    loop {
        term.start_due_turns();
        let next_turn = term.agenda.due_times().map(|(_, due_at)| due_at).min();
        tokio::select! {
            changed = states.changed() => match changed {
                Ok(()) => term.agenda.state_changed(),
                Err(_) => return,
            },
            Some(duty) = term.log_requests.next() => term.agenda.notify(duty),
            Some(joined) = term.tasks.join_next() => term.end_task(joined),
            () = wait_until(next_turn, control.environment.uptime()) => {}
        }
    }
}

async fn wait_until(due_at: Option<Millis>, now: Millis) {
    match due_at {
        None => std::future::pending().await,
        // A timer would add up to a millisecond to each step of a long plan.
        Some(due_at) if due_at <= now => tokio::task::yield_now().await,
        Some(due_at) => tokio::time::sleep(Duration::from_millis(due_at.0 - now.0)).await,
    }
}

/// The work of one term. Dropping it aborts all requests.
struct Term {
    controller: Controller,
    agenda: Agenda,
    tasks: JoinSet<Finished>,
    /// These are polled by the loop, because tasks would reach the log in any order.
    log_requests: FuturesUnordered<BoxFuture<'static, DutyId>>,
}

/// The result of a task.
enum Finished {
    Turn(Turn, Vec<Request>),
    /// The reply to a request of this duty was sent.
    Request(DutyId),
}

impl Term {
    fn start_due_turns(&mut self) {
        let now = self.controller.control.environment.uptime();
        let due: Vec<_> = self.agenda.due_times().filter(|(_, due_at)| *due_at <= now).collect();
        for (duty, _) in due {
            let Some(mut turn) = self.agenda.take_turn(duty, now) else { continue };
            if turn.is_urgent() {
                let started = Instant::now();
                let requests = self.controller.run_turn(&mut turn);
                if turn.has_looked() {
                    self.controller.control.planner_metrics.record_plan(started.elapsed());
                }
                self.end_turn(turn, requests);
            } else {
                let controller = self.controller.clone();
                self.tasks.spawn_blocking(move || {
                    let requests = controller.run_turn(&mut turn);
                    Finished::Turn(turn, requests)
                });
            }
        }
    }

    fn end_task(&mut self, joined: Result<Finished, JoinError>) {
        match joined.map_err(JoinError::try_into_panic) {
            Ok(Finished::Turn(turn, requests)) => self.end_turn(turn, requests),
            Ok(Finished::Request(duty)) => self.agenda.notify(duty),
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // Only a runtime that shuts down cancels a task, and this loop with it.
            Err(Err(_)) => {}
        }
    }

    fn end_turn(&mut self, turn: Turn, requests: Vec<Request>) {
        let duty = turn.duty();
        self.agenda.end_turn(turn, self.controller.control.environment.uptime());
        for request in requests {
            let is_for_log = matches!(request, Request::Read(_) | Request::Propose(..));
            let execution = self.controller.clone().execute(request);
            if is_for_log {
                self.log_requests.push(execution.map(move |()| duty).boxed());
            } else {
                self.tasks.spawn(execution.map(move |()| Finished::Request(duty)));
            }
        }
    }
}

#[derive(Clone)]
struct Controller {
    control: Control,
    hosts: Arc<dyn Hosts>,
}

impl Controller {
    fn run_turn(&self, turn: &mut Turn) -> Vec<Request> {
        let view = self.control.applied_state();
        turn.run(Context { view: &view, now: self.control.environment.uptime(), services: self })
    }

    async fn execute(self, request: Request) {
        let hosts = &self.hosts;
        match request {
            Request::Read(reply) => reply.send(self.control.consensus.read_barrier().await),
            Request::Propose(bodies, reply) => reply.send(self.propose(bodies).await),
            Request::Call(host, call) => match call {
                HostCall::RunTask(task, reply) => reply.send(hosts.run_task(&host, &task).await),
                HostCall::ProbePools(probes, reply) => reply.send(hosts.probe_pools(&host, &probes).await),
                HostCall::CheckBackups(check, reply) => reply.send(hosts.check_backups(&host, &check).await),
                HostCall::BackupPool(call, reply) => reply.send(hosts.call_backup_pool(&host, &call).await),
                HostCall::Ceph(order, reply) => reply.send(hosts.run_ceph_order(&host, &order).await),
                HostCall::ListDisks(search, reply) => reply.send(hosts.list_disks(&host, &search).await),
                HostCall::ReadCpuUse(reply) => reply.send(hosts.read_cpu_use(&host).await),
                HostCall::Witness(calls, reply) => reply.send(hosts.witness(&host, &calls).await),
                HostCall::Invite(reply) => reply.send(match self.control.invitation(false) {
                    Some(invitation) => hosts.invite(&host, &invitation).await,
                    None => Err(crate::ports::CallError::Failed("no leader is known".into())),
                }),
                HostCall::CopyConnections(handover, reply) => {
                    reply.send(hosts.copy_connections(&host, &handover).await);
                }
            },
            Request::Bmc(access, BmcCall::Read(reply)) => reply.send(hosts.read_bmc(&access).await),
            Request::Bmc(access, BmcCall::Check(reply)) => reply.send(hosts.check_bmc(&access).await),
            Request::Bmc(access, BmcCall::Switch(action, reply)) => {
                reply.send(hosts.switch_power(&access, action).await);
            }
            Request::Port(request) => request.execute().await,
            Request::AwaitDirectoryReport(reply) => {
                hosts.directory_report().await;
                reply.send(());
            }
            Request::CloseIdleConnections => hosts.close_idle_connections(),
        }
    }

    async fn propose(&self, bodies: Vec<Body>) -> Proposed {
        let batch = reconcile::build_leader_batch(bodies, self.control.environment.now());
        let answers = self.control.consensus.propose_as_leader(&batch).await?;
        for (command, answer) in batch.commands.iter().zip(&answers) {
            if matches!(command.body, Body::Assign { .. }) && answer.result.is_ok() {
                self.control.planner_metrics.record_placement();
            }
        }
        Ok(answers)
    }
}

impl Services for Controller {
    fn random(&self) -> u128 {
        self.control.environment.random()
    }

    fn seal(&self) -> &dyn Seal {
        self.control.seal()
    }

    fn controller_ips(&self) -> Vec<IpAddr> {
        self.control.controller_ips()
    }

    fn time_scale(&self) -> crate::liveness::TimeScale {
        self.control.environment.time_scale()
    }

    fn take_heartbeats(&self) -> BTreeMap<HostUid, Millis> {
        self.control.last_heartbeats.drain()
    }

    fn last_heard(&self) -> BTreeMap<HostUid, Millis> {
        self.control.last_heartbeats.all()
    }

    fn record_confirmation(&self, asked_at: Millis) {
        self.control.last_heartbeats.record_confirmation(asked_at);
    }

    fn wall_clock(&self) -> Timestamp {
        self.control.environment.now()
    }

    fn clock_state(&self) -> crate::clock::ClockState {
        self.control.clock_state()
    }

    fn note_clock_jump(&self) {
        self.control.corrected.clock().note_jump(self.control.environment.uptime());
    }

    fn permit(&self, reader: &Host, owner: &Host, subject: Readable<'_>) -> Option<Peer> {
        self.hosts.permit(reader, owner, subject)
    }
}
