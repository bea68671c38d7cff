//! Changes to volumes.

use berth_model::access::Right;

use super::{Answer, Caller, Control, RequiredRight};
use crate::admit::{self, Target};
use crate::error::Error;

impl Control {
    pub async fn create_volume(&self, caller: &Caller, request: &admit::CreateVolume) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, RequiredRight::InProject(Right::VolumeCreate, &request.project), |view| {
            admit::create_volume(view, request, random)
        })
        .await
    }

    /// Grows a volume or changes its limits.
    pub async fn update_volume(
        &self,
        caller: &Caller,
        target: &Target,
        request: &admit::UpdateVolume,
    ) -> Result<Answer, Error> {
        self.propose_update(caller, target, RequiredRight::InProject(Right::VolumeUpdate, &target.project), |view| {
            admit::update_volume(view, target, request)
        })
        .await
    }

    /// Deletes a volume that no VM uses.
    pub async fn delete_volume(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::InProject(Right::VolumeDelete, &target.project), |view| {
            admit::delete_volume(view, target)
        })
        .await
    }
}
