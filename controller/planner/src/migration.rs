//! Plans moves of placed VMs: whether a VM can migrate, to which hosts, and how long that takes.
//!
//! A target is chosen like the host of a new VM, with the same rules and the same order of preferences. It must also
//! offer the hardware that the running guest sees, and take its local disks.

pub(crate) mod companions;
mod departure;
mod duration;
mod forecast;
mod moves;
mod obstacle;
mod shape;

pub use companions::{are_tied, must_follow};
pub use departure::TargetRefusal;
pub(crate) use departure::{Departure, PlannedDisks};
pub use duration::DurationEstimator;
pub use forecast::forecast;
pub use moves::{MovePlanner, NoTarget, Outlook, PlannedMove};
pub use obstacle::{Obstacle, find_obstacle, obstacle};
