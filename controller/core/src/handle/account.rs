//! Changes to accounts and roles.

use berth_model::access::Right;
use berth_state::{Cluster, may_ask};

use super::{Answer, Caller, Control, RequiredRight};
use crate::admit::{self, CreateAccount, Target, UpdateAccount};
use crate::error::Error;
use crate::lockout;

impl Control {
    pub async fn create_account(&self, caller: &Caller, request: &CreateAccount) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, RequiredRight::ClusterWide(Right::AccountUpdate), |view| {
            admit::create_account(view, request, random)
        })
        .await
    }

    /// Grants roles to an account and revokes others.
    pub async fn update_account(
        &self,
        caller: &Caller,
        target: &Target,
        request: &UpdateAccount,
    ) -> Result<Answer, Error> {
        // Only callers that may change the account learn whether it exists.
        let admit = |view: &Cluster| {
            let body = admit::update_account(target, request)?;
            may_ask(view, &caller.actor, &body)?;
            admit::find_account(view, target)?;
            lockout::check(view, &caller.actor, body, self.environment.now())
        };
        self.propose_change(caller, RequiredRight::AnyRole, admit).await
    }

    pub async fn delete_account(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::ClusterWide(Right::AccountUpdate), |view| {
            lockout::check(view, &caller.actor, admit::delete_account(view, target)?, self.environment.now())
        })
        .await
    }

    /// Creates a role with the rights of these names.
    pub async fn create_role(&self, caller: &Caller, name: &str, rights: &[String]) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, RequiredRight::ClusterWide(Right::AccountUpdate), |view| {
            admit::create_role(view, name, rights, random)
        })
        .await
    }

    /// Replaces the rights of a role.
    pub async fn update_role(&self, caller: &Caller, target: &Target, rights: &[String]) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::ClusterWide(Right::AccountUpdate), |view| {
            admit::update_role(view, target, rights)
        })
        .await
    }

    /// Deletes a role that no account has.
    pub async fn delete_role(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::ClusterWide(Right::AccountUpdate), |view| {
            admit::delete_role(view, target)
        })
        .await
    }
}
