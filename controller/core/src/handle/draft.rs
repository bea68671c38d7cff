//! Changes of several objects that succeed or fail together.

use std::sync::Arc;

use berth_model::{Actor, Revision, Timestamp};
use berth_state::apply::apply;
use berth_state::{Batch, Body, Cluster, Command};

use super::Control;
use crate::error::Error;
use crate::ports::{Environment, Seal};
use crate::reconcile;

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

    /// Adds a command, unless `apply` rejects it.
    pub fn push(&mut self, actor: &Actor, body: impl Into<Body>) -> Result<(), Error> {
        let command = Command { request: None, actor: actor.clone(), body: body.into() };
        let mut batch = Batch { proposed_at: self.now(), commands: vec![command] };
        for answer in apply(&mut self.view, &batch).0 {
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
        let batch = reconcile::build_leader_batch(vec![draft.take_transaction()], self.environment.now());
        match self.consensus.propose(&batch).await?.pop().filter(|answer| answer.result.is_ok()) {
            Some(answer) => Ok(Some(self.wait_until_applied(answer).await?.view)),
            None => Ok(None),
        }
    }

    pub fn seal(&self) -> &dyn Seal {
        &*self.seal
    }

    pub fn now(&self) -> Timestamp {
        self.environment.now()
    }
}
