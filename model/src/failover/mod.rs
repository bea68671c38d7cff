//! Failover: the protected VMs of a dead host start elsewhere, after the host was fenced (decision 20).

mod bmc;
mod host;
mod keeper;
mod settings;
mod shutdown;
mod times;

pub use bmc::{Bmc, BmcCheck, BmcReading, PowerAction};
pub use host::{Fence, FenceDelay, FenceProof, Guard, HostFailover};
pub use keeper::{FailoverReport, KeeperOrder, KeeperStatus, Slot, WitnessCall, WitnessPlace};
pub use settings::{CapacityReserve, FailoverMode, FailoverSettings, OutageSettings, Protection};
pub use shutdown::ClusterShutdown;
pub use times::{FailoverTimes, WorstCaseTerm};
