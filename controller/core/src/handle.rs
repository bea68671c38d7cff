//! [`Control`], the one handle behind all APIs. Each submodule has the changes to one kind of object.

mod account;
mod backup;
mod catalog;
mod ceph;
mod draft;
mod drain;
mod dry_run;
mod fencing;
mod guest_cluster;
mod host;
mod migration;
mod network;
mod pool_deletion;
mod project;
mod rebalance;
mod restore_plan;
mod secret;
mod storage;
mod update;
mod vm;
mod vm_plan;
mod volume;

pub use draft::Draft;
pub use dry_run::DryRun;
pub use rebalance::Rebalanced;
pub use vm_plan::PlannedVm;

use std::sync::Arc;
use std::time::Duration;

use berth_model::access::Right;
use berth_model::host::Host;
use berth_model::vm::{Vm, VmStatus};
use berth_model::{Actor, RequestId, Revision, Uid};
use berth_state::apply::check_required_version;
use berth_state::requests::Lookup;
use berth_state::{Batch, Body, Cluster, Command, CommandAnswer, Outcome, Rejection, may_ask};

use crate::admit::{self, Target};
use crate::clock::CorrectedEnvironment;
use crate::error::{Error, ErrorKind};
use crate::ports::{Consensus, ConsensusError, Environment, Leadership, Seal};
use crate::publish::StateReaders;
use crate::status;

/// How current an answer must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Consistency {
    /// Includes everything that was acknowledged before the request.
    #[default]
    Linearizable,
    /// The same, confirmed by the leader's lease instead of a majority. Correct as long as the clocks of the members
    /// run at the same speed.
    Lease,
    /// What this member has applied. Works without a majority.
    Stale,
}

/// Sender and identity of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Caller {
    pub actor: Actor,
    /// Request ID of the client, and the hash of the request's body.
    pub request: Option<(RequestId, [u8; 32])>,
}

#[derive(Clone, Debug)]
pub struct Answer {
    /// Revision of the state after the change.
    pub revision: Revision,
    pub outcome: Outcome,
    /// A view of the state that includes the change.
    pub view: Arc<Cluster>,
}

impl Answer {
    /// The changed VM with its status; none if it no longer exists.
    pub fn vm(&self) -> Option<(Arc<Vm>, VmStatus)> {
        match self.outcome {
            Outcome::Vm(uid) => {
                self.view.vms.get(&uid).map(|vm| (Arc::clone(vm), status::derive_vm_status(&self.view, vm)))
            }
            Outcome::Done
            | Outcome::Image(_)
            | Outcome::Host(_)
            | Outcome::Volume(_)
            | Outcome::Job(_)
            | Outcome::Migration(_) => None,
        }
    }

    /// The changed host; none if it no longer exists.
    pub fn host(&self) -> Option<&Arc<Host>> {
        match self.outcome {
            Outcome::Host(uid) => self.view.hosts.get(&uid),
            Outcome::Done
            | Outcome::Image(_)
            | Outcome::Vm(_)
            | Outcome::Volume(_)
            | Outcome::Job(_)
            | Outcome::Migration(_) => None,
        }
    }
}

/// Handle for reading and changing the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Control {
    pub(crate) consensus: Arc<dyn Consensus>,
    pub(crate) environment: Arc<dyn Environment>,
    /// The same as `environment`.
    pub(crate) corrected: Arc<CorrectedEnvironment>,
    pub(crate) seal: Arc<dyn Seal>,
    pub(crate) state_readers: StateReaders,
    pub(crate) last_heartbeats: crate::hosts::LastHeartbeats,
    pub(crate) sessions: crate::hosts::SessionRegistry,
    pub(crate) host_claims: crate::other_machines::HostClaims,
    pub(crate) planner_metrics: crate::metrics::PlannerMetrics,
}

impl std::fmt::Debug for Control {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Control").finish_non_exhaustive()
    }
}

/// A host stops a backup within seconds, and clients wait longer than this.
const GIVE_WAY_TIMEOUT: Duration = Duration::from_secs(8);
/// How long an answer waits until this member has applied the change. A member that is further behind returns an
/// error instead of an older state.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// How often an update is proposed at most while its object keeps changing.
const MAX_UPDATE_ATTEMPTS: usize = 5;

impl Control {
    pub fn new(
        consensus: Arc<dyn Consensus>,
        environment: Arc<dyn Environment>,
        seal: Arc<dyn Seal>,
        views: StateReaders,
    ) -> Self {
        let corrected = Arc::new(CorrectedEnvironment::new(environment));
        Self {
            consensus,
            environment: corrected.clone(),
            corrected,
            seal,
            state_readers: views,
            last_heartbeats: crate::hosts::LastHeartbeats::default(),
            sessions: crate::hosts::SessionRegistry::default(),
            host_claims: crate::other_machines::HostClaims::default(),
            planner_metrics: crate::metrics::PlannerMetrics::default(),
        }
    }

    /// The state, as current as `consistency` requires.
    pub async fn view(&self, consistency: Consistency) -> Result<Arc<Cluster>, Error> {
        match consistency {
            Consistency::Linearizable => self.consensus.read_barrier().await?,
            Consistency::Lease => self.consensus.lease_barrier().await?,
            Consistency::Stale => {}
        }
        if let Some(reason) = self.consensus.halt_reason() {
            return Err(ConsensusError::Diverged(reason).into());
        }
        Ok(self.applied_state())
    }

    /// The state that this member has applied.
    pub fn applied_state(&self) -> Arc<Cluster> {
        Arc::clone(&self.state_readers.cluster.borrow())
    }

    /// The applied state, with a notification for each change.
    pub fn state_changes(&self) -> tokio::sync::watch::Receiver<Arc<Cluster>> {
        self.state_readers.cluster.clone()
    }

    /// Recent events, for watches.
    pub fn watch_cache(&self) -> &crate::watch_cache::WatchCache {
        &self.state_readers.watch_cache
    }

    pub fn leadership(&self) -> Leadership {
        self.consensus.leadership().borrow().clone()
    }

    /// Raises the cluster version. The caller has checked that every member supports it.
    pub async fn raise_cluster_version(&self, caller: &Caller, to: u32) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::ClusterWide(Right::ClusterUpdate), |_| {
            Ok(Body::RaiseClusterVersion { version: to })
        })
        .await
    }

    /// Admits and proposes a change, and waits until this member has applied it.
    pub(crate) async fn propose_change(
        &self,
        caller: &Caller,
        takes: RequiredRight<'_>,
        admit: impl Fn(&Cluster) -> Result<Body, Error>,
    ) -> Result<Answer, Error> {
        let applied = self.admit_and_propose(caller, takes, admit).await?;
        self.wait_until_applied(applied).await
    }

    /// Like [`Self::propose_change`], for a command that admission computes from the object, so that apply rejects it
    /// after any other change, such as a report of its host. It is then computed again, unless the client expects a
    /// revision.
    pub(crate) async fn propose_update(
        &self,
        caller: &Caller,
        target: &Target,
        takes: RequiredRight<'_>,
        admit: impl Fn(&Cluster) -> Result<Body, Error>,
    ) -> Result<Answer, Error> {
        let mut caller = caller.clone();
        for _ in 1..MAX_UPDATE_ATTEMPTS {
            let applied = self.admit_and_propose(&caller, takes, &admit).await?;
            let has_changed = matches!(applied.result, Err(Rejection::RevisionMismatch { .. }));
            if !has_changed || target.expected_revision.is_some() {
                return self.wait_until_applied(applied).await;
            }
            self.consensus.read_barrier().await?;
            // The rejection is stored under this ID. A repeated request follows the same IDs to the last answer.
            caller.request = caller.request.map(|(id, hash)| (id.for_next_attempt(), hash));
        }
        self.propose_change(&caller, takes, admit).await
    }

    /// A command that a scheduled backup is in the way of is repeated when that has given way.
    async fn admit_and_propose(
        &self,
        caller: &Caller,
        takes: RequiredRight<'_>,
        admit: impl Fn(&Cluster) -> Result<Body, Error>,
    ) -> Result<CommandAnswer, Error> {
        let first = self.admit_and_propose_once(caller, takes, &admit).await?;
        let Err(Rejection::JobRunning { job, .. }) = first.result else { return Ok(first) };
        let view = self.view(Consistency::Linearizable).await?;
        let wanted = admit(&view).ok().map(|body| Command { request: None, actor: caller.actor.clone(), body });
        if !Box::pin(self.clear_way(&view, job, wanted)).await? {
            return Ok(first);
        }
        // The rejection is stored under the first ID. A repeated request follows the same IDs to the last answer.
        let request = caller.request.map(|(id, hash)| (id.for_next_attempt(), hash));
        Box::pin(self.admit_and_propose_once(&Caller { request, actor: caller.actor.clone() }, takes, &admit)).await
    }

    /// Ends a job for `wanted` if the table of claims says so. Returns whether the job has given way.
    async fn clear_way(&self, view: &Cluster, uid: Uid, wanted: Option<Command>) -> Result<bool, Error> {
        if !view.has_claims() {
            return Ok(false);
        }
        // A merge is forgotten when it ends.
        let Some(job) = view.storage.jobs.get(&uid).filter(|job| job.is_running() || !job.is_merge()) else {
            return Ok(true);
        };
        match wanted.and_then(|wanted| crate::storage::take_over_for(view, job, &wanted)) {
            Some(command) => {
                drop(self.consensus.propose(&crate::reconcile::build_leader_batch(vec![command], self.now())).await?);
            }
            None if job.gave_way_to.is_empty() => return Ok(false),
            None => {}
        }
        let mut views = self.state_changes();
        let has_ended = views.wait_for(|view| view.storage.jobs.get(&uid).is_none_or(|job| !job.is_running()));
        Ok(tokio::time::timeout(GIVE_WAY_TIMEOUT, has_ended).await.is_ok())
    }

    async fn admit_and_propose_once(
        &self,
        caller: &Caller,
        takes: RequiredRight<'_>,
        admit: impl Fn(&Cluster) -> Result<Body, Error>,
    ) -> Result<CommandAnswer, Error> {
        let caller = &self.with_keyed_hash(caller);
        // The leader has everything that was acknowledged. Another member may lag and needs a barrier first, or a
        // name could still refer to a deleted object.
        let mut fresh = !self.leadership().is_leader;
        if fresh {
            self.consensus.read_barrier().await?;
        }
        let body = loop {
            let view = self.applied_state();
            // A stored answer, too, is only for callers that still have the right.
            let is_allowed = takes.check(&view, &caller.actor);
            if is_allowed.is_ok()
                && let Some(answer) = self.previous_answer(&view, caller)?
            {
                return Ok(answer);
            }
            let admitted = match view.info {
                Some(_) => is_allowed.and_then(|()| check_allowed(&view, &caller.actor, admit(&view))),
                None => Err(Rejection::NotBootstrapped.into()),
            };
            match admitted {
                Ok(body) => break body,
                Err(refusal) if fresh => return Err(refusal),
                // This member may have lost leadership without knowing it, so it rejects requests only from a
                // linearizable view.
                Err(_) => {
                    self.consensus.read_barrier().await?;
                    fresh = true;
                }
            }
        };
        let command = Command { request: caller.request, actor: caller.actor.clone(), body };
        let batch = Batch { proposed_at: self.environment.now(), commands: vec![command] };
        let mut answers = self.consensus.propose(&batch).await?;
        answers
            .pop()
            .ok_or_else(|| Error::new(ErrorKind::Internal, "BE-9001", "the log returned no result for a command"))
    }

    /// The caller as the state stores it.
    fn with_keyed_hash(&self, caller: &Caller) -> Caller {
        let request = caller.request.map(|(id, hash)| (id, self.seal.keyed_hash(hash)));
        Caller { request, actor: caller.actor.clone() }
    }

    /// The stored answer if this request was executed before.
    fn previous_answer(&self, view: &Cluster, caller: &Caller) -> Result<Option<CommandAnswer>, Error> {
        let Some((id, body)) = caller.request else { return Ok(None) };
        let now = self.environment.now();
        match view.idempotency_cache.look_up(id, &body, &caller.actor, now, view.last_entry_time.max(now)) {
            Lookup::New => Ok(None),
            Lookup::AlreadyExecuted(answer) => Ok(Some(answer)),
            Lookup::Rejected(rejection) => Err(rejection.into()),
        }
    }

    async fn wait_until_applied(&self, applied: CommandAnswer) -> Result<Answer, Error> {
        let outcome = applied.result.map_err(Error::from)?;
        let mut views = self.state_readers.cluster.clone();
        let caught_up = views.wait_for(|view| view.revision >= applied.revision);
        match tokio::time::timeout(APPLY_TIMEOUT, caught_up).await {
            Ok(Ok(view)) => Ok(Answer { revision: applied.revision, outcome, view: Arc::clone(&view) }),
            Ok(Err(_)) => Err(Error::new(
                ErrorKind::Unavailable,
                "BE-5004",
                format!(
                    "the change was made at revision {}, but this controller is shutting down and cannot show it",
                    applied.revision
                ),
            )
            .hint("read the result from another controller")),
            Err(_) => Err(Error::new(
                ErrorKind::Unavailable,
                "BE-5004",
                format!(
                    "the change was made at revision {}, but this controller is too far behind to show it",
                    applied.revision
                ),
            )
            .hint("read the result from another controller")),
        }
    }
}

/// Right that a change needs at least, as far as it is known before the object is looked up.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RequiredRight<'a> {
    /// This right in a project; an empty name means the default project.
    InProject(Right, &'a str),
    /// This right in the whole cluster.
    ClusterWide(Right),
    /// Any role: the exact right depends on the request.
    AnyRole,
    /// None: the request carries its own authorisation, such as a token.
    None,
}

impl RequiredRight<'_> {
    /// Rejects callers without the right, and does not even reveal whether an object exists.
    fn check(self, view: &Cluster, actor: &Actor) -> Result<(), Error> {
        match self {
            Self::InProject(right, project) => view.authorise(actor, right, Some(&admit::parse_project(project)?))?,
            Self::ClusterWide(right) => view.authorise(actor, right, None)?,
            Self::None => {}
            Self::AnyRole if view.has_any_role(actor) => {}
            Self::AnyRole => return Err(no_role_error(actor)),
        }
        Ok(())
    }
}

/// Checks rights and cluster version of an admitted command. Apply checks both again; here a rejection costs no log
/// entry, and a controller of an older release would halt at a command that it does not know.
fn check_allowed(view: &Cluster, actor: &Actor, admitted: Result<Body, Error>) -> Result<Body, Error> {
    let body = admitted?;
    check_required_version(view, &body)?;
    may_ask(view, actor, &body)?;
    Ok(body)
}

/// The command that executes all of these for one actor, or none.
fn all_or_none(view: &Cluster, actor: &Actor, bodies: Vec<Body>) -> Result<Body, Error> {
    // A transaction needs no right of its own, and an error should name the step.
    for body in &bodies {
        check_required_version(view, body)?;
        may_ask(view, actor, body)?;
    }
    Ok(match <[Body; 1]>::try_from(bodies) {
        Ok([body]) => body,
        Err(bodies) => {
            let step = |body| Command { request: None, actor: actor.clone(), body };
            Body::Transaction { steps: bodies.into_iter().map(step).collect() }
        }
    })
}

/// The error for callers without any role.
pub(crate) fn no_role_error(actor: &Actor) -> Error {
    Error::new(ErrorKind::Denied, "BE-4005", format!("{actor} has no role in this cluster"))
        .hint("'berth auth whoami' shows your roles; an administrator can grant others")
}

#[cfg(test)]
mod tests;
