//! Executes the proposed moves on request.

use std::sync::Arc;

use berth_model::access::Right;
use berth_model::{Uid, VmUid};
use berth_state::{Cluster, Outcome};

use super::{Caller, Consistency, Control, RequiredRight};
use crate::error::{Error, ErrorKind};
use crate::rebalance::{ProposalAdmission, open_proposals};

/// What became of the proposals.
#[derive(Clone, Debug)]
pub struct Rebalanced {
    /// Includes the queued migrations.
    pub view: Arc<Cluster>,
    pub migrations: Vec<Uid>,
    /// The VMs of the other proposals, each with the reason why it stays.
    pub skipped: Vec<(VmUid, String)>,
}

impl Control {
    /// Queues a migration for each proposal. A repeated request queues nothing, and returns the migrations of the first.
    pub async fn rebalance_now(&self, caller: &Caller) -> Result<Rebalanced, Error> {
        let right = RequiredRight::ClusterWide(Right::HostUpdate);
        let view = self.view(Consistency::Linearizable).await?;
        right.check(&view, &caller.actor)?;
        let mut rebalanced = Rebalanced { view: Arc::clone(&view), migrations: Vec::new(), skipped: Vec::new() };
        if let Some(migrations) = self.previously_queued(&view, caller)? {
            return Ok(Rebalanced { migrations, ..rebalanced });
        }
        let (mut admission, mut caller) = (ProposalAdmission::new(&view), caller.clone());
        for proposal in open_proposals(&view) {
            let body = match admission.admit(proposal, Uid::from_bits(self.environment.random())) {
                Ok(body) => body,
                Err(reason) => {
                    rebalanced.skipped.push((proposal.vm, reason));
                    continue;
                }
            };
            let answer = match self.admit_and_propose(&caller, right, |_| Ok(body.clone())).await {
                Ok(answer) => answer,
                // The caller lacks a right in this project, so nothing was proposed.
                Err(error) if error.kind == ErrorKind::Denied => {
                    rebalanced.skipped.push((proposal.vm, error.message));
                    continue;
                }
                Err(error) => return Err(error),
            };
            caller = with_next_request_id(caller);
            match &answer.result {
                Ok(outcome) => {
                    rebalanced.migrations.extend(migration_of(outcome));
                    rebalanced.view = self.wait_until_applied(answer).await?.view;
                }
                Err(rejection) => rebalanced.skipped.push((proposal.vm, rejection.to_string())),
            }
        }
        Ok(rebalanced)
    }

    /// None if no command of this request was executed before.
    fn previously_queued(&self, view: &Cluster, caller: &Caller) -> Result<Option<Vec<Uid>>, Error> {
        let request = caller.request.map(|(id, hash)| (id, self.seal.keyed_hash(hash)));
        let mut caller = Caller { request, actor: caller.actor.clone() };
        let mut queued: Option<Vec<Uid>> = None;
        while let Some(answer) = self.previous_answer(view, &caller)? {
            queued.get_or_insert_default().extend(answer.result.as_ref().ok().and_then(migration_of));
            caller = with_next_request_id(caller);
        }
        Ok(queued)
    }
}

/// The state keeps one answer for each ID, so each command of a request has its own.
fn with_next_request_id(caller: Caller) -> Caller {
    Caller { request: caller.request.map(|(id, hash)| (id.for_next_attempt(), hash)), ..caller }
}

fn migration_of(outcome: &Outcome) -> Option<Uid> {
    if let Outcome::Migration(uid) = outcome { Some(*uid) } else { None }
}
