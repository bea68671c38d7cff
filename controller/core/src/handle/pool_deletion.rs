//! Deletes a pool. One command that forgot millions of backups would stall every controller and fill its memory, so they go in steps.

use std::collections::BTreeMap;

use berth_model::access::Right;
use berth_model::storage::Pool;
use berth_state::storage::{BackupCommand, StorageCommand};
use berth_state::table::Table;
use berth_state::{Batch, Body, Cluster, Command};

use super::RequiredRight::ClusterWide;
use super::storage::pool_name;
use super::{Answer, Caller, Consistency, Control};
use crate::admit::Target;
use crate::error::{Error, ErrorKind};
use crate::reconcile::build_leader_batch;

/// So many keep the log busy for some tens of milliseconds.
const BACKUPS_PER_STEP: u16 = 1000;
/// So many go in one command, which takes some seconds but cannot stop half-way.
const MAX_BACKUPS_AT_ONCE: u64 = if cfg!(test) { 1000 } else { 100_000 };

impl Control {
    pub async fn delete_pool(&self, caller: &Caller, target: &Target, keeps_backups: bool) -> Result<Answer, Error> {
        let (control, caller, mut target) = (self.clone(), caller.clone(), target.clone());
        // It goes on when the client stops waiting.
        let deletion = tokio::spawn(async move {
            control.forget_most_backups(&caller, &mut target, keeps_backups).await?;
            control
                .propose_change(&caller, ClusterWide(Right::ClusterUpdate), |view| admit(view, &target, keeps_backups))
                .await
        });
        deletion.await.map_err(|failure| {
            Error::new(ErrorKind::Internal, "BE-9001", format!("cannot delete the pool: {failure}"))
        })?
    }

    /// If this is interrupted, the next scan of the pool finds them again.
    async fn forget_most_backups(
        &self,
        caller: &Caller,
        target: &mut Target,
        keeps_backups: bool,
    ) -> Result<(), Error> {
        let mut last = None;
        loop {
            let view = self.view(Consistency::Linearizable).await?;
            ClusterWide(Right::ClusterUpdate).check(&view, &caller.actor)?;
            if self.previous_answer(&view, &self.with_keyed_hash(caller))?.is_some() {
                return Ok(());
            }
            let pool = pool_name(&view, target)?;
            if !is_detached(view.pool(&pool), keeps_backups) || view.count_backups_in(&pool).0 <= MAX_BACKUPS_AT_ONCE {
                return Ok(());
            }
            self.try_without_backups(&view, caller, admit(&view, target, keeps_backups)?)?;
            if let Some(scheduled) = view.pool(&pool).filter(|pool| !pool.backups.schedules.is_empty()) {
                self.remove_schedules(caller, scheduled).await?;
                // The trial has checked the revision, which has changed now.
                (target.expected_uid, target.expected_revision) = (scheduled.meta.uid.to_string(), None);
                continue;
            }
            let after = last.take();
            let of_pool =
                view.snapshots_by_name(None, after.as_ref()).filter(|backup| backup.backup_pool() == Some(&pool));
            let backups: Vec<_> = of_pool.take(BACKUPS_PER_STEP.into()).collect();
            let Some(end) = backups.last() else { return Ok(()) };
            last = Some(end.key());
            let commands = backups.into_iter().map(|backup| BackupCommand::Forget { backup: backup.to_ref() }.into());
            let batch = build_leader_batch(commands.collect(), self.now());
            // The last command explains why a backup is left.
            self.consensus.propose(&batch).await?;
        }
    }

    /// They would back up the VMs whose backups were just forgotten, and their jobs would end the steps.
    async fn remove_schedules(&self, caller: &Caller, pool: &Pool) -> Result<(), Error> {
        let remove = pool.backups.schedules.keys().cloned().collect();
        let command = BackupCommand::SetSchedules { pool: pool.meta.name.clone(), put: BTreeMap::new(), remove };
        // The ID of the request belongs to the last command.
        let caller = Caller { request: None, ..caller.clone() };
        self.propose_change(&caller, ClusterWide(Right::ClusterUpdate), |_| Ok(command.clone().into())).await.map(drop)
    }

    /// A pool that cannot be deleted keeps its list.
    fn try_without_backups(&self, view: &Cluster, caller: &Caller, body: Body) -> Result<(), Error> {
        let mut trial = view.clone();
        trial.storage.snapshots = Table::default();
        let commands = vec![Command { request: None, actor: caller.actor.clone(), body }];
        let (answers, _) = berth_state::apply::apply(&mut trial, &Batch { proposed_at: self.now(), commands });
        Ok(answers.into_iter().try_for_each(|answer| answer.result.map(drop))?)
    }
}

fn is_detached(pool: Option<&Pool>, keeps_backups: bool) -> bool {
    keeps_backups || pool.is_some_and(Pool::is_read_only)
}

fn admit(view: &Cluster, target: &Target, keeps_backups: bool) -> Result<Body, Error> {
    let (name, expect) = (pool_name(view, target)?, target.precondition());
    if is_detached(view.pool(&name), keeps_backups) {
        return Ok(BackupCommand::DetachPool { pool: name, expect }.into());
    }
    Ok(StorageCommand::DeletePool { name, expect }.into())
}
