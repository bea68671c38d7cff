//! Changes to projects.

use berth_model::access::Right;

use super::{Answer, Caller, Control, RequiredRight};
use crate::admit::{self, CreateProject, Target, UpdateProject};
use crate::error::Error;

impl Control {
    pub async fn create_project(&self, caller: &Caller, request: &CreateProject) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, RequiredRight::ClusterWide(Right::ProjectCreate), |view| {
            admit::create_project(view, request, random)
        })
        .await
    }

    /// Changes the quota and the labels of a project.
    pub async fn update_project(
        &self,
        caller: &Caller,
        target: &Target,
        request: &UpdateProject,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::ClusterWide(Right::ProjectUpdate), |view| {
            admit::update_project(view, target, request)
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
