//! Updates of a whole cluster: channels, rollouts, and what a machine says about its system (decision 28).

mod channel;
mod rollout;
mod system;
mod version;
mod window;

pub use channel::{Channel, ChannelIndex, ChannelState, Release, UpdateFile, UpdateSettings, UpdateSpec};
pub use rollout::{MachineStage, PlannedMachine, Rollout, RolloutMachine, RolloutState};
pub use system::{OrderProgress, System, UpdateMethod, UpdateOrder};
pub use version::{check_version, compare_versions, has_reached};
pub use window::MaintenanceWindow;
