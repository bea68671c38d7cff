//! Changes to projects.

use berth_model::access::Right;
use berth_model::failover::Protection;
use berth_state::Precondition;
use berth_state::failover::FailoverCommand;

use super::{Answer, Caller, Control, RequiredRight, all_or_none};
use crate::admit::{self, CreateProject, Target, UpdateProject};
use crate::error::Error;

impl Control {
    pub async fn create_project(
        &self,
        caller: &Caller,
        request: &CreateProject,
        default_protection: Protection,
    ) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, RequiredRight::ClusterWide(Right::ProjectCreate), |view| {
            let mut steps = vec![admit::create_project(view, request, random)?];
            if default_protection.is_on() {
                let (project, expect) = (admit::parse_project(&request.name)?, Precondition::default());
                steps.push(
                    FailoverCommand::SetProjectDefault { project, protection: default_protection, expect }.into(),
                );
            }
            all_or_none(view, &caller.actor, steps)
        })
        .await
    }

    /// Changes the quota, the labels and the default protection of a project.
    pub async fn update_project(
        &self,
        caller: &Caller,
        target: &Target,
        request: &UpdateProject,
        default_protection: Option<Protection>,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::ClusterWide(Right::ProjectUpdate), |view| {
            let Some(protection) = default_protection else { return admit::update_project(view, target, request) };
            let (mut steps, mut expect) = (Vec::new(), target.precondition());
            if !request.is_empty() {
                steps.push(admit::update_project(view, target, request)?);
                // The first step checks the revision, and changes it.
                expect = Precondition::default();
            }
            let project = admit::find_project(view, target)?.meta.name.clone();
            steps.push(FailoverCommand::SetProjectDefault { project, protection, expect }.into());
            all_or_none(view, &caller.actor, steps)
        })
        .await
    }

    /// Deletes a project that contains nothing but networks.
    pub async fn delete_project(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::ClusterWide(Right::ProjectDelete), |view| {
            admit::delete_project(view, target)
        })
        .await
    }
}
