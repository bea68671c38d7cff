//! Placement decisions as pure functions: the input is a view of the state, the output a plan with reasons.
//!
//! The planner runs only on the leader. Between calls it keeps an [`PlannerIndex`], a cache that can be built again from the
//! view at any time; the same view gives the same plan. Apply checks the commands again, so a plan from an older view
//! is rejected there and made again.

mod allocate;
mod capacity;
mod choose;
mod devices;
mod explain;
mod host_loss;
mod index;
mod layout;
pub mod migration;
mod on_host;
mod plan;
mod rebalance;
mod refusal;
mod rules;
mod spec_change;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod threads;
mod unplaced;

pub use capacity::{FittingVms, HostCapacity, NumaNodeCapacity, ThreadUse, count_fitting_vms, host_capacity};
pub use choose::Candidate;
pub use explain::{Explanation, explain};
pub use host_loss::{HostLossImpact, OutageImpact, simulate_each_host_loss, simulate_failover, simulate_outage};
pub use index::{PlannerIndex, is_permitted_by_rules};
pub use on_host::allocate_on_host;
pub use plan::{Budget, PlacementResult, Plan, QueuePosition, Unschedulable, plan};
pub use rebalance::{
    CpuUse, Improvement, LOAD_MARGIN, MIN_PLACEMENT_AGE, MeasuredLoad, Move, find_moves_with_load,
    find_rebalancing_moves,
};
pub use refusal::{Refusal, machine_refusal, permanent_refusal};
pub use spec_change::SpecChange;

#[cfg(test)]
mod tests;
