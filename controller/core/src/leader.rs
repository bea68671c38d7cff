//! Everything that only the leader does: its duties, and the one loop that runs them (decision 17).
//!
//! ```text
//!   state, time, replies ─► Agenda ─► Turn of a Duty ─► Requests ─► log and hosts ─► replies
//! ```
//!
//! A [`Duty`] decides and never waits. The [`Agenda`] knows which duty has its turn. [`run`] executes the requests with real
//! clocks and connections, and the simulation does the same with its own.
//!
//! Duties are created for one term and store nothing: a new leader finds all work in the state, and hosts recognise the tasks
//! and directories that they have already.

mod agenda;
mod backup_lists;
mod backup_schedules;
mod bmc_checks;
mod ceph;
mod directories;
mod drains;
mod duty;
mod fencing;
mod group_rounds;
mod group_turns;
mod guards;
mod handovers;
mod images;
mod invitations;
mod jobs;
mod lost_pools;
mod memory_relief;
mod merges;
mod migrations;
mod notifications;
mod placement;
mod pool_copies;
mod pool_images;
mod pool_losses;
mod pools;
mod rebalance;
mod renewals;
mod request;
mod run;
mod search;
mod start_order;
mod state_backups;
mod streams;
mod take_overs;
mod time_checks;
mod updates;

use std::sync::Arc;

use berth_model::{ClusterId, Millis};
use ipnet::IpNet;

use crate::update::UpdatePort;

pub use agenda::{Agenda, AnyDuty, DutyId, Turn};
pub use duty::{Context, Duty, Services, Step};
pub(crate) use lost_pools::wait_for_pool;
pub use notifications::{Notifier, NotifyPort};
pub(crate) use pool_losses::RETURN_TIME;
pub use request::{BmcCall, HostCall, PortCall, Proposed, Reply, Request};
pub use run::run;
pub use streams::{DirectoryInbox, DirectoryLink, DirectoryMessage, NewStream};

/// The duties of a leader whose term starts at `now`. A cluster without an ID gets `cluster`. `management` are the subnets in
/// which controllers and hosts reach each other.
pub fn duties(cluster: ClusterId, management: Vec<IpNet>, link: impl DirectoryLink, now: Millis) -> Vec<AnyDuty> {
    let losses = pool_losses::PoolLosses::default();
    vec![
        AnyDuty::new(placement::Placement::new(cluster, management, now)),
        AnyDuty::new(rebalance::Rebalance::default()),
        AnyDuty::new(migrations::MigrationQueue::default()),
        AnyDuty::new(pools::Pools::new(losses.clone())),
        AnyDuty::new(jobs::Jobs::default()),
        AnyDuty::new(images::Images::default()),
        AnyDuty::new(search::Search::default()),
        AnyDuty::new(directories::DirectorySync::new(link, now)),
        AnyDuty::new(drains::Drains::default()),
        AnyDuty::new(guards::Guards::default()),
        AnyDuty::new(fencing::Fencing::new(now)),
        AnyDuty::new(bmc_checks::BmcChecks::default()),
        AnyDuty::new(ceph::CephOrders::default()),
        AnyDuty::new(backup_lists::BackupLists::default()),
        AnyDuty::new(backup_schedules::BackupSchedules::default()),
        AnyDuty::new(state_backups::StateBackups::default()),
        AnyDuty::new(pool_images::PoolImages::default()),
        AnyDuty::new(time_checks::TimeChecks::default()),
        AnyDuty::new(memory_relief::MemoryRelief::default()),
        AnyDuty::new(take_overs::TakeOvers::default()),
        AnyDuty::new(invitations::Invitations::new(now)),
        AnyDuty::new(lost_pools::LostPools::new(losses)),
        AnyDuty::new(start_order::StartsAndStops::default()),
        AnyDuty::new(merges::Merges::default()),
        AnyDuty::new(pool_copies::PoolCopies::default()),
        AnyDuty::new(group_turns::GroupTurns::default()),
        AnyDuty::new(group_rounds::GroupRounds::default()),
    ]
}

/// The further duties that update machines and renew VMs.
pub fn update_duties(port: Arc<dyn UpdatePort>) -> [AnyDuty; 2] {
    [AnyDuty::new(updates::Updates::new(port)), AnyDuty::new(renewals::Renewals::default())]
}

#[cfg(test)]
pub(crate) use streams::tests::TestLink;
#[cfg(test)]
mod growth_tests;
#[cfg(test)]
pub(crate) mod tests;
