//! Drives host sessions: receives messages, passes them to [`HostSession`], and sends and proposes the results.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use berth_model::session::{ToController, ToHost};
use berth_model::{HostUid, Millis, Name};
use berth_state::Body;
use futures::{Stream, StreamExt as _};
use tokio::sync::{Notify, mpsc};

use crate::desired::ChangedVms;
use crate::error::Error;
use crate::handle::Control;
use crate::handshake::{self, HandshakeError, MAX_PENDING_REPORTS};
use crate::ports::Leadership;
use crate::publish::Subscription;
use crate::session::{self, HostSession, SessionAction};

/// What the sessions and the duties of a member tell each other, by this member's clock.
#[derive(Clone, Debug, Default)]
pub struct LastHeartbeats {
    times: Arc<Mutex<Times>>,
    answered_heartbeats: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct Times {
    /// The last message of each host.
    all: BTreeMap<HostUid, Millis>,
    /// Those of `all` since the leader last drained them.
    new: BTreeMap<HostUid, Millis>,
    /// See [`crate::leader::Services::record_confirmation`].
    confirmed_at: Option<Millis>,
}

impl LastHeartbeats {
    pub(crate) fn record(&self, host: HostUid, now: Millis) {
        let mut times = self.lock();
        times.all.insert(host, now);
        times.new.insert(host, now);
    }

    pub(crate) fn drain(&self) -> BTreeMap<HostUid, Millis> {
        std::mem::take(&mut self.lock().new)
    }

    pub(crate) fn all(&self) -> BTreeMap<HostUid, Millis> {
        self.lock().all.clone()
    }

    pub(crate) fn of(&self, host: HostUid) -> Option<Millis> {
        self.lock().all.get(&host).copied()
    }

    pub(crate) fn record_confirmation(&self, asked_at: Millis) {
        self.lock().confirmed_at = Some(asked_at);
    }

    fn confirmed_at(&self) -> Option<Millis> {
        self.lock().confirmed_at
    }

    fn lock(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The newest session of each host on this member. A host may have only one: the connection of an older session may
/// hang, and only one session may allow VM starts. A machine that lost its data
/// returns with its old name and a new UID, which also makes its older session obsolete.
#[derive(Clone, Debug, Default)]
pub struct SessionRegistry(Arc<Mutex<NewestSessions>>);

#[derive(Debug, Default)]
struct NewestSessions {
    by_uid: BTreeMap<HostUid, Arc<Notify>>,
    by_name: BTreeMap<Name, Arc<Notify>>,
}

impl SessionRegistry {
    /// Registers a session and closes older ones of the same host. The result is notified when a newer session
    /// replaces this one.
    fn register(&self, host: HostUid, name: &Name) -> Arc<Notify> {
        let subscription = Arc::new(Notify::new());
        let mut newest = self.lock();
        let same = newest.by_uid.insert(host, Arc::clone(&subscription));
        let namesake = newest.by_name.insert(name.clone(), Arc::clone(&subscription));
        same.iter().chain(&namesake).for_each(|older| older.notify_one());
        subscription
    }

    pub(crate) fn contains(&self, host: HostUid) -> bool {
        self.lock().by_uid.contains_key(&host)
    }

    /// Removes a session, unless a newer one has replaced it.
    fn unregister(&self, host: HostUid, name: &Name, subscription: &Arc<Notify>) {
        let mut newest = self.lock();
        if newest.by_uid.get(&host).is_some_and(|newest| Arc::ptr_eq(newest, subscription)) {
            newest.by_uid.remove(&host);
        }
        if newest.by_name.get(name).is_some_and(|newest| Arc::ptr_eq(newest, subscription)) {
            newest.by_name.remove(name);
        }
    }

    fn lock(&self) -> MutexGuard<'_, NewestSessions> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Unregisters a session also if its task is cancelled, as it is when the host closes the connection.
struct Registration<'a> {
    registry: &'a SessionRegistry,
    host: HostUid,
    name: &'a Name,
    superseded: &'a Arc<Notify>,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.registry.unregister(self.host, self.name, self.superseded);
    }
}

/// How long a host may take to send its Hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a host waits here until the cluster has a leader: less than the 5 s for which it waits for its first
/// answer.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

impl Control {
    /// Number of host heartbeats that this member has answered.
    pub fn answered_heartbeats(&self) -> u64 {
        self.last_heartbeats.answered_heartbeats.load(Ordering::Relaxed)
    }

    /// Number of hosts that have a session with this member.
    pub fn host_session_count(&self) -> usize {
        self.sessions.lock().by_uid.len()
    }

    /// Serves one host session until it ends. `proved` is the name in the host's certificate.
    ///
    /// Ends when the host disconnects, when this member stops leading, or when the host is rejected. The last message
    /// to the host says which.
    pub async fn serve_host(
        &self,
        certified_name: &str,
        inbound: &mut (dyn Stream<Item = ToController> + Send + Unpin),
        outbound: &mpsc::Sender<ToHost>,
    ) -> Result<(), Error> {
        let first = tokio::time::timeout(HELLO_TIMEOUT, inbound.next()).await;
        let Ok(Some(ToController::Hello(hello))) = first else {
            let message =
                format!("the host did not send a Hello as its first message within {} s", HELLO_TIMEOUT.as_secs());
            return Err(Error::invalid("BE-1012", message));
        };
        let mut leadership = self.consensus.leadership();
        // All hosts reconnect when their leader fails. Without this wait each would be redirected and return at once,
        // again and again.
        let is_known = |leadership_at_start: &Leadership| {
            leadership_at_start.is_leader || leadership_at_start.leader_api.is_some()
        };
        drop(tokio::time::timeout(LEADER_WAIT_TIMEOUT, leadership.wait_for(is_known)).await);
        let leadership_at_start = leadership.borrow_and_update().clone();
        let pending_session =
            match handshake::accept_hello(&hello, certified_name, &leadership_at_start, self.applied_state().info) {
                Ok(pending_session) => pending_session.with_time_scale(self.environment.time_scale()),
                Err(rejection) => return send_rejection(certified_name, rejection, outbound).await,
            };
        // Everything that is sent next was read after the Hello of this host (invariant: No start without a lease).
        if let Err(error) = self.consensus.read_barrier().await {
            send(outbound, ToHost::Redirect { leader: None }).await;
            return Err(error.into());
        }
        if let Some((higher, term)) = pending_session.term_override() {
            tracing::warn!(
                host.name = certified_name,
                "the host has seen term {higher}, but a majority knows none above {term}: the controllers' data is an older \
                 copy; VMs that the cluster does not know keep running and are listed as orphans"
            );
        }
        let now = leadership.borrow_and_update().clone();
        let (mut session, welcome) = match pending_session.establish(&now, &self.applied_state()) {
            Ok(entered) => entered,
            Err(rejection) => return send_rejection(certified_name, rejection, outbound).await,
        };
        if let Err(rejection) = self.check_machine(&self.applied_state(), &hello) {
            self.note_other_machine(hello.host, self.environment.uptime()).await;
            return send_rejection(certified_name, rejection, outbound).await;
        }
        tracing::info!(host.name = certified_name, host.id = %session.host(), boot = %hello.boot, "host session started");
        // Close the older session before this host receives anything that allows VM starts.
        let superseded = self.sessions.register(session.host(), session.name());
        let registration =
            Registration { registry: &self.sessions, host: hello.host, name: &hello.name, superseded: &superseded };
        let subscription = self.state_readers.subscriptions.subscribe(session.host());
        self.last_heartbeats.record(session.host(), self.environment.uptime());
        send(outbound, welcome).await;
        self.send_desired(&mut session, &ChangedVms::All, outbound).await;
        self.send_controllers_and_trust(&mut session, outbound).await;
        let ended = tokio::select! {
            // First, so that no message of this session counts after a newer one has started.
            biased;
            () = superseded.notified() => {
                tracing::warn!(
                    host.name = certified_name,
                    host.id = %session.host(),
                    "closing this session: a newer one has the same host name or UID; if this repeats, two machines use the \
                     identity of this host"
                );
                Ok(())
            }
            ended = self.run_session(&mut session, inbound, outbound, &subscription, &mut leadership, &leadership_at_start) => ended,
        };
        drop(registration);
        if let Err(error) = &ended {
            send(outbound, handshake::closing_message(error)).await;
        }
        tracing::info!(host.name = certified_name, host.id = %session.host(), "host session ended");
        ended
    }

    async fn run_session(
        &self,
        session: &mut HostSession,
        inbound: &mut (dyn Stream<Item = ToController> + Send + Unpin),
        outbound: &mpsc::Sender<ToHost>,
        subscription: &Subscription,
        leadership: &mut tokio::sync::watch::Receiver<Leadership>,
        leadership_at_start: &Leadership,
    ) -> Result<(), Error> {
        let (report_sender, mut pending_reports) = mpsc::channel::<(u64, Vec<Body>)>(MAX_PENDING_REPORTS);
        let (host, started_at) = (session.name().clone(), self.environment.uptime());
        let propose_reports = async {
            while let Some((report_number, bodies)) = pending_reports.recv().await {
                self.propose_report(&host, bodies).await?;
                send(outbound, ToHost::ReportAck { number: report_number }).await;
            }
            Ok::<(), Error>(())
        };
        let listen = async {
            loop {
                tokio::select! {
                    changed = leadership.changed() => {
                        let now = leadership.borrow_and_update().clone();
                        if changed.is_err() || !now.is_leader || now.term != leadership_at_start.term {
                            send(outbound, ToHost::Redirect { leader: now.leader_api }).await;
                            return Ok(());
                        }
                    }
                    changed_vms = subscription.changed() => self.send_desired(session, &changed_vms, outbound).await,
                    message = inbound.next() => match message {
                        None => return Ok(()),
                        Some(message) => {
                            self.last_heartbeats.record(session.host(), self.environment.uptime());
                            if matches!(message, ToController::Heartbeat { .. }) {
                                self.last_heartbeats.answered_heartbeats.fetch_add(1, Ordering::Relaxed);
                            }
                            // Checked at heartbeats, so that the hosts do not all reconnect at the same moment.
                            let view = self.applied_state();
                            if session.needs_full_report(&view) {
                                send(outbound, ToHost::Redirect { leader: leadership_at_start.leader_api.clone() }).await;
                                return Ok(());
                            }
                            let (confirmed_at, now) = (self.last_heartbeats.confirmed_at(), self.environment.uptime());
                            let proof = session.proof(&message, &view, confirmed_at, now);
                            drop(view);
                            if let Some(proof) = proof {
                                send(outbound, proof).await;
                            }
                            match session.handle(message)? {
                                SessionAction::Reply(reply) => send(outbound, reply).await,
                                SessionAction::Propose { report_number, bodies } => {
                                    if report_sender.try_send((report_number, bodies)).is_err() {
                                        return Err(Error::invalid("BE-1009", "too many unacknowledged reports"));
                                    }
                                }
                            }
                            // Members change so rarely that a check at each message is soon enough.
                            self.send_controllers_and_trust(session, outbound).await;
                            self.note_other_machine(session.host(), started_at).await;
                        }
                    },
                }
            }
        };
        tokio::select! {
            ended = listen => ended,
            failed = propose_reports => failed,
        }
    }

    async fn send_desired(&self, session: &mut HostSession, changed_vms: &ChangedVms, outbound: &mpsc::Sender<ToHost>) {
        let view = self.applied_state();
        let order = session.keeper_update(&view);
        let (reply, unopened) = session.desired_update(&view, changed_vms, &*self.seal);
        for (vm, reason) in unopened {
            tracing::error!(vm.id = %vm, "VM not sent to its host: cannot decrypt the data for its guest: {reason}");
        }
        for message in order.into_iter().chain(reply) {
            send(outbound, message).await;
        }
    }

    async fn send_controllers_and_trust(&self, session: &mut HostSession, outbound: &mpsc::Sender<ToHost>) {
        let (controllers, trust) = (
            session.controllers_update(self.consensus.controller_addresses()),
            session.trust_update(&self.applied_state()),
        );
        for message in controllers.into_iter().chain(trust) {
            send(outbound, message).await;
        }
    }

    async fn propose_report(&self, host: &Name, bodies: Vec<Body>) -> Result<(), Error> {
        let batch = session::build_host_batch(host, bodies, self.environment.now());
        for applied in self.consensus.propose_as_leader(&batch).await? {
            if let Err(rejection) = applied.result {
                tracing::warn!(host.name = %host, "rejected a report of this host: {rejection}");
                return Err(rejection.into());
            }
        }
        Ok(())
    }
}

async fn send_rejection(
    certified_name: &str,
    rejection: HandshakeError,
    outbound: &mpsc::Sender<ToHost>,
) -> Result<(), Error> {
    send(outbound, rejection.to_message()).await;
    match rejection {
        HandshakeError::NotLeader { .. } => Ok(()),
        HandshakeError::Refused(refused) => {
            tracing::warn!(host.name = certified_name, code = refused.code(), "{refused}");
            Ok(())
        }
        HandshakeError::Malformed(reason) => Err(Error::invalid("BE-1009", reason)),
    }
}

/// Ignores a closed receiver, because the session then ends elsewhere.
async fn send(outbound: &mpsc::Sender<ToHost>, message: ToHost) {
    let _ = outbound.send(message).await;
}

#[cfg(test)]
mod tests;
