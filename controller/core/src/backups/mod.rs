//! Decides what backup pools are told and asked, and which backups are made, verified and removed (decision 24).

mod description;
mod plan;
mod queues;
mod retention;
mod scan;
mod schedule;
mod state_file;
mod status;
mod warnings;

use berth_model::storage::{BackupAction, BackupCall, Pool};
use berth_model::{HostUid, Name};
use berth_state::{Cluster, Rejection};

pub use description::Original;
pub(crate) use description::{describe, written_by};
pub use plan::{PlannedRestore, RestoreSelection};
pub(crate) use scan::{Next, Scan};
pub(crate) use schedule::Scheduler;
pub(crate) use state_file::StateFile;
pub(crate) use status::all_schedules;
pub use status::{VmBackups, is_overdue, next_backup_at, schedules};
pub use warnings::{
    backup_warning, etcd_backup_warning, guest_cluster_warning, pool_warning, unreported_hosts_warning,
    version_warning, vm_warning, withheld_pool_warnings,
};

use crate::error::Error;
use crate::ports::Seal;
use crate::storage::{access_of_pool, secret_of_pool};

/// A host may have died a moment ago. What three cannot do is a fault of the pool.
pub const MAX_POOL_ATTEMPTS: usize = 3;

pub(crate) fn call(view: &Cluster, seal: &dyn Seal, name: &Name, action: BackupAction) -> Result<BackupCall, Error> {
    let pool = view.pool(name).ok_or_else(|| Rejection::NotFound { kind: "pool".into(), name: name.to_string() })?;
    let (secret, access) = (secret_of_pool(view, seal, name)?, access_of_pool(view, seal, name)?);
    Ok(BackupCall { pool: pool.to_ref(), secret, access, action })
}

/// The hosts that can open a pool now.
pub(crate) fn hosts_of<'a>(view: &'a Cluster, pool: &'a Pool) -> impl Iterator<Item = HostUid> + 'a {
    let hosts = view.hosts.values().filter(|host| view.runs_tasks(host) && view.pool_space(pool, host).is_ok());
    hosts.map(|host| host.uid())
}

/// Each failure leads to another host, because one of release 0.2 never answers.
pub(crate) fn host_after(view: &Cluster, pool: &Pool, failures: usize) -> Option<HostUid> {
    hosts_of(view, pool).nth(failures.checked_rem(hosts_of(view, pool).count())?)
}

#[cfg(test)]
mod restored_tests;
#[cfg(test)]
mod tests;
