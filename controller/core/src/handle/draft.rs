//! Changes of several objects that succeed or fail together.

use std::sync::Arc;
use std::time::Duration;

use berth_model::{Actor, Millis, RequestId, Revision, Timestamp};
use berth_state::apply::apply;
use berth_state::{Batch, Body, Cluster, Command, CommandAnswer, Rejection};

use super::Control;
use crate::error::Error;
use crate::ports::{ConsensusError, Environment, Seal};

const REPEAT_INTERVAL: Duration = Duration::from_millis(200);
/// Several elections, and less than the 30 seconds that clients of Kubernetes usually wait.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(20);

/// Commands that were applied to a copy of the state. Each is admitted against the result of those before it. A draft
/// that is not committed is a dry run.
pub struct Draft {
    environment: Arc<dyn Environment>,
    seal: Arc<dyn Seal>,
    view: Cluster,
    /// Revision of the state that was copied.
    base: Revision,
    steps: Vec<Command>,
}

impl std::fmt::Debug for Draft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Draft").field("base", &self.base).finish_non_exhaustive()
    }
}

impl Draft {
    /// The state with the commands so far.
    pub const fn view(&self) -> &Cluster {
        &self.view
    }

    pub fn seal(&self) -> &dyn Seal {
        &*self.seal
    }

    pub fn now(&self) -> Timestamp {
        self.environment.now()
    }

    pub fn random(&self) -> u128 {
        self.environment.random()
    }

    pub const fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Adds a command, unless `apply` rejects it. If a scheduled backup is the reason, this adds the command that ends it.
    pub fn push(&mut self, actor: &Actor, body: impl Into<Body>) -> Result<(), Error> {
        let command = Command { request: None, actor: actor.clone(), body: body.into() };
        let mut batch = Batch { proposed_at: self.now(), commands: vec![command] };
        for answer in apply(&mut self.view, &batch).0 {
            if let Err(Rejection::JobRunning { job, .. }) = &answer.result
                && let Some(job) = self.view.storage.jobs.get(job)
                && let Some(take_over) = crate::storage::take_over_for(&self.view, job, &batch.commands[0])
            {
                self.push(&Actor::leader(), take_over)?;
            }
            answer.result?;
        }
        for command in &mut batch.commands {
            // An earlier step has changed this object, and the log will give that step another revision.
            if let Some(expect) = command.body.precondition_mut() {
                expect.revision = expect.revision.filter(|revision| *revision <= self.base);
            }
        }
        self.steps.append(&mut batch.commands);
        Ok(())
    }

    /// A copy in which commands can be tried; this draft does not get them.
    #[must_use]
    pub fn trial(&self) -> Self {
        let (environment, seal) = (Arc::clone(&self.environment), Arc::clone(&self.seal));
        Self { environment, seal, view: self.view.clone(), base: self.base, steps: Vec::new() }
    }

    /// Removes the commands so far, and returns the one that executes all of them or none.
    pub fn take_transaction(&mut self) -> Body {
        Body::Transaction { steps: std::mem::take(&mut self.steps) }
    }
}

impl Control {
    pub fn draft(&self, view: &Cluster) -> Draft {
        let (environment, seal) = (Arc::clone(&self.environment), Arc::clone(&self.seal));
        Draft { environment, seal, view: view.clone(), base: view.revision, steps: Vec::new() }
    }

    /// Executes all commands of a draft, and returns a view that includes them. None: the state has changed so that one
    /// of them was rejected, and nothing was executed.
    pub async fn commit(&self, draft: &mut Draft) -> Result<Option<Arc<Cluster>>, Error> {
        let now = self.environment.now();
        // The cache refuses IDs that are not younger than the last one that it has dropped.
        let id_time = now.max(draft.view.idempotency_cache.horizon().plus(Millis(1)));
        // Nobody else has this ID, so its body needs no hash.
        let request = Some((RequestId::from_parts(id_time, self.environment.random()), [0; 32]));
        let command = Command { request, actor: Actor::leader(), body: draft.take_transaction() };
        let batch = Batch { proposed_at: now, commands: vec![command] };
        match self.propose_until_known(&batch).await?.pop().filter(|answer| answer.result.is_ok()) {
            Some(answer) => Ok(Some(self.wait_until_applied(answer).await?.view)),
            None => Ok(None),
        }
    }

    /// Clients of Kubernetes have no request IDs, so they cannot repeat a write whose answer was lost with the leader. The
    /// next leader executes it, or answers with what its predecessor did (invariant: Idempotent requests).
    async fn propose_until_known(&self, batch: &Batch) -> Result<Vec<CommandAnswer>, ConsensusError> {
        let first = self.consensus.propose(batch).await;
        if !matches!(first, Err(ConsensusError::OutcomeUnknown(_))) {
            return first;
        }
        let repeat = async {
            loop {
                tokio::time::sleep(REPEAT_INTERVAL).await;
                if let Ok(answers) = self.consensus.propose(batch).await {
                    return answers;
                }
            }
        };
        // Any later error says nothing about the first attempt.
        tokio::time::timeout(REPEAT_TIMEOUT, repeat).await.map_or(first, Ok)
    }

    pub fn seal(&self) -> &dyn Seal {
        &*self.seal
    }

    pub fn now(&self) -> Timestamp {
        self.environment.now()
    }
}
