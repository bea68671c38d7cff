//! Changes to secrets.

use berth_model::access::Right;
use berth_state::{Cluster, Outcome};

use super::{Answer, Caller, Consistency, Control, RequiredRight, check_allowed};
use crate::admit::{self, Target};
use crate::error::Error;

impl Control {
    pub async fn create_secret(&self, caller: &Caller, request: &admit::CreateSecret) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, RequiredRight::InProject(Right::SecretUpdate, &request.project), |view| {
            admit::create_secret(view, request, random, &*self.seal)
        })
        .await
    }

    /// Replaces the data of a secret. Also returns whether it had this data, and so is unchanged.
    pub async fn update_secret(&self, caller: &Caller, target: &Target, data: &[u8]) -> Result<(Answer, bool), Error> {
        let replace = |view: &Cluster| admit::update_secret(view, target, data, &*self.seal);
        let view = self.view(Consistency::Linearizable).await?;
        // Apply sees only encrypted data, so it cannot compare. A repeated request gets its first answer.
        if admit::is_secret_unchanged(&view, &caller.actor, target, data, &*self.seal)
            && check_allowed(&view, &caller.actor, replace(&view)).is_ok()
            && self.previous_answer(&view, &self.with_keyed_hash(caller))?.is_none()
        {
            return Ok((Answer { revision: view.revision, outcome: Outcome::Done, view }, true));
        }
        let takes = RequiredRight::InProject(Right::SecretUpdate, &target.project);
        Ok((self.propose_change(caller, takes, replace).await?, false))
    }

    pub async fn delete_secret(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::InProject(Right::SecretUpdate, &target.project), |view| {
            admit::delete_secret(view, target)
        })
        .await
    }
}
