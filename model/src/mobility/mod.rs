//! Moving VMs between hosts: migrations, drains, and the settings that limit them (decision 19).

mod drain;
mod forecast;
mod migration;
mod order;
mod settings;

pub use drain::{BudgetLimit, DisruptionBudget, Drain, DrainState, DrainedVm, Evacuation, EvictionStrategy, VmShare};
pub use forecast::{DrainPlan, MigrationForecast, PlannedEvacuation, TargetVerdict};
pub use migration::{
    Migration, MigrationCause, MigrationFigures, MigrationMethod, MigrationState, MigrationTarget, MovedDisk,
};
pub use order::{MigrationOrder, MigrationPeer, MigrationReport, MigrationRole, MigrationStage};
pub use settings::{
    ClusterMobility, ClusterMobilitySpec, MigrationLimits, MigrationOverrides, MigrationPolicy, MigrationSettings,
    RebalanceMode, StallAction, VmMobility,
};
