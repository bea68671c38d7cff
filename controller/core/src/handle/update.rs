//! Changes to the settings for updates and to the rollout.

use berth_model::access::Right;
use berth_model::{Revision, Uid};
use berth_state::updates::{RolloutAction, UpdateCommand};
use berth_state::{Precondition, Rejection};

use super::{Answer, Caller, Control, RequiredRight};
use crate::admit::Target;
use crate::error::Error;
use crate::update::{self, RolloutPlan, RolloutTarget, SettingsChange, Survey};

const RIGHT_TO_UPDATE: RequiredRight<'static> = RequiredRight::ClusterWide(Right::ClusterUpdate);

impl Control {
    pub async fn configure_updates(
        &self,
        caller: &Caller,
        target: &Target,
        change: &SettingsChange,
    ) -> Result<Answer, Error> {
        self.propose_update(caller, target, RIGHT_TO_UPDATE, |view| {
            let read = view.updates.settings.as_ref().map_or_default(|settings| settings.meta.revision);
            let expect = Precondition { revision: Some(target.expected_revision.map_or(read, Revision)) };
            Ok(UpdateCommand::Configure { spec: change.applied_to(&view.updates.spec())?, expect }.into())
        })
        .await
    }

    pub async fn start_rollout(
        &self,
        caller: &Caller,
        target: &RolloutTarget,
        survey: &Survey,
        ignores_window: bool,
    ) -> Result<Answer, Error> {
        let uid = Uid::from_bits(self.environment.random());
        self.propose_change(caller, RIGHT_TO_UPDATE, |view| {
            let RolloutPlan { version, machines } = update::plan(view, survey, target)?;
            Ok(UpdateCommand::Start { uid, version, ignores_window, machines }.into())
        })
        .await
    }

    pub async fn steer_rollout(
        &self,
        caller: &Caller,
        target: &Target,
        action: &RolloutAction,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, RIGHT_TO_UPDATE, |view| {
            let missing = || Rejection::UpdateRefused { reason: "there is no rollout".into() };
            let meta = &view.updates.rollout.as_ref().ok_or_else(missing)?.meta;
            target.check_uid("rollout", meta)?;
            Ok(UpdateCommand::Steer { rollout: meta.uid, action: action.clone(), expect: target.precondition() }.into())
        })
        .await
    }
}
