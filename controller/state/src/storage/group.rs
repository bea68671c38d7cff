//! What the volume groups of pools wait for (decision 48).

use berth_model::host::{Host, Liveness};
use berth_model::storage::{GroupChange, Job, JobAction, Pool, PoolOnHost, VolumeGroup};
use berth_model::{HostUid, Name, Revision};

use crate::cluster::Cluster;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupCommand {
    BeginTurn {
        host: HostUid,
        change: GroupChange,
    },
    /// Its host has answered.
    EndTurn {
        number: Revision,
        failure: Option<String>,
    },
    /// All users have answered a later turn.
    EndUnknownTurn,
    /// What was retired up to this turn is erased, and no user has it mapped.
    NoteErased(Revision),
    NoteFailure(String),
    /// Gives up a LUN that a host of the pool does not see.
    DropLun(String),
}

impl Cluster {
    pub fn is_group(&self, pool: &Name) -> bool {
        self.pool(pool).is_some_and(|pool| pool.spec.kind.is_group())
    }

    /// The pool that has yet to create volumes for a job. A cancelled one writes nothing.
    pub fn awaited_group(&self, job: &Job) -> Option<&Pool> {
        let mut pools = job.copies.iter().filter(|_| !job.is_cancelled).filter_map(|copy| self.pool(&copy.target.pool));
        pools.find(|pool| pool.group.changes.iter().any(|change| change.job() == Some(job.meta.uid)))
    }

    pub(crate) fn is_merge_in_group(&self, job: &Job) -> bool {
        job.is_merge() && job.files().any(|file| self.is_group(&file.pool))
    }

    /// Whether another program than QEMU may be writing to layers that the next guest would read.
    pub(crate) fn merges_without_guest(&self, job: &Job) -> bool {
        self.is_merge_in_group(job) && matches!(job.action, JobAction::Merge { needs_guest: false, .. })
    }

    pub fn can_take_turn(&self, pool: &Pool, host: &Host) -> bool {
        self.runs_tasks(host)
            && self.pool_on_host(pool, host.uid()).is_some_and(|state| match state {
                PoolOnHost::Ready { .. } => true,
                PoolOnHost::Unavailable { reason } => reason == VolumeGroup::NOT_CREATED,
            })
    }

    /// A host that would lose the pool by this change, because it does not see the new LUN.
    pub fn host_without_lun(&self, pool: &Pool, change: &GroupChange) -> Option<&Host> {
        let GroupChange::AddLun(device) = change else { return None };
        self.users_of_group(pool).find(|host| {
            self.runs_tasks(host)
                && self.pool_space(pool, host).is_ok()
                && self.device_size(pool, host.uid(), device).is_none()
        })
    }

    /// What a group cannot do without an operator or a silent host, with the remedy.
    pub fn group_obstacle(&self, pool: &Pool) -> Option<String> {
        let group = &pool.group;
        let is_silent = |host: &&Host| !self.can_take_turn(pool, host);
        let waits = |subject: &str, host: &Host| {
            if host.liveness == Liveness::Alive {
                return format!(
                    "{subject} wait for host {}, which cannot use the pool; mend that, or restart it",
                    host.meta.name
                );
            }
            format!(
                "{subject} wait for host {0}; if it is switched off, run 'berth host confirm-dead {0}'",
                host.meta.name
            )
        };
        let writer = group.turn.as_ref().and_then(|turn| self.hosts.get(&turn.host)).map(AsRef::as_ref);
        let silent_user = self.users_of_group(pool).find(is_silent);
        if let Some(host) = writer.filter(is_silent).or_else(|| silent_user.filter(|_| group.may_have_unknown_turn)) {
            return Some(waits("new disks, snapshots and growth", host));
        }
        if !group.failure.is_empty() {
            return Some(group.failure.clone());
        }
        if let Some(host) = silent_user.filter(|_| group.retired_in.is_some()) {
            return Some(waits("deleted disks keep their space while they", host));
        }
        group.changes.iter().find_map(|change| {
            Some(format!("cannot {change} until host {} sees it", self.host_without_lun(pool, change)?.meta.name))
        })
    }

    fn users_of_group<'a>(&'a self, pool: &Pool) -> impl Iterator<Item = &'a Host> {
        pool.group.users.iter().filter_map(|host| self.hosts.get(host)).map(AsRef::as_ref)
    }
}
