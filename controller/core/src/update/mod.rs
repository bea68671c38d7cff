//! Decisions about updates: what the channel offers, what a rollout would do ([`plan`]), what the leader does next for the
//! one that runs, and which VMs it renews (decision 28).

mod channel;
mod plan;
mod port;
mod renewal;
mod round;
mod settings;

pub use channel::{available_version, host_versions};
pub(crate) use channel::{channel_note, version_to_start};
pub use plan::{RolloutPlan, RolloutTarget, plan};
pub use port::{Delivery, Destination, Survey, SurveyedController, UpdatePort};
pub use renewal::RenewalCheck;
pub(crate) use round::{Round, RoundMemory};
pub use settings::SettingsChange;

#[cfg(test)]
mod tests;
