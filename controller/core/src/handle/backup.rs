//! Restores and verifications of backups, and the keys of their pools.

use std::sync::{Mutex, PoisonError};

use berth_model::access::Right;
use berth_model::session::UserData;
use berth_model::storage::{BackupAction, BackupAnswer, Snapshot};
use berth_model::{Name, Uid};
use berth_state::storage::BackupCommand;
use berth_state::{Cluster, Rejection};

use super::RequiredRight::InProject;
use super::{Answer, Caller, Consistency, Control};
use crate::admit::{self, Restore, RestoreOptions, Target};
use crate::backups::{self, Original};
use crate::error::Error;
use crate::ports::{CallError, Hosts};
use crate::reader::Reader;
use crate::storage::{access_of_pool, limit_text};

impl Control {
    /// Restores a snapshot or a backup. Also returns what does not come back as it was.
    pub async fn restore(
        &self,
        hosts: &dyn Hosts,
        caller: &Caller,
        target: &Target,
        options: &RestoreOptions,
    ) -> Result<(Answer, Vec<String>), Error> {
        let reader = Reader::of(caller.actor.clone(), self.view(Consistency::Linearizable).await?);
        let view = reader.authorise_in_project(Right::VolumeUpdate, &admit::parse_project(&target.project)?)?;
        if !options.project.is_empty() {
            reader.authorise_in_project(Right::VolumeCreate, &admit::parse_project(&options.project)?)?;
        }
        let restore = Restore::new(view, target, options);
        if *options == RestoreOptions::default() && (restore.is_err() || !view.has_storage_recovery()) {
            return Ok((self.restore_snapshot(caller, target, &[], true).await?, Vec::new()));
        }
        // Decided once, so that a request to create a VM never replaces the disks of one that has appeared since.
        let restore = restore?;
        let original =
            if restore.is_in_place() { None } else { Some(self.read_original(hosts, view, &restore.backup).await?) };
        let target = Target { expected_uid: restore.backup.meta.uid.to_string(), ..target.clone() };
        let (fresh_uid, warnings) = (|| Uid::from_bits(self.environment.random()), Mutex::new(Vec::new()));
        let admit = |view: &Cluster| {
            let restore = Restore::new(view, &target, options)?;
            let Some(original) = &original else { return restore.replace_disks(fresh_uid()) };
            let (command, found) = restore.recreate(original, self.seal(), &fresh_uid)?;
            *warnings.lock().unwrap_or_else(PoisonError::into_inner) = found;
            Ok(command)
        };
        let answer = self.propose_job(caller, InProject(Right::VolumeUpdate, &target.project), admit).await?;
        Ok((answer, warnings.into_inner().unwrap_or_else(PoisonError::into_inner)))
    }

    /// A description that is missing or damaged does not keep the disks from being restored.
    async fn read_original(&self, hosts: &dyn Hosts, view: &Cluster, backup: &Snapshot) -> Result<Original, Error> {
        let Some(pool) = backup.backup_pool() else { return Ok(Original::default()) };
        if !backup.is_written() {
            return Err(
                Rejection::StorageRefused { reason: format!("{} is still being written", backup.meta.name) }.into()
            );
        }
        let action = BackupAction::Read { disks: backup.backup_ids().take(1).collect(), with_seed: true };
        let answer = self.ask_pool(hosts, view, pool, action).await?;
        let description = answer.found.first().and_then(|found| found.description.as_ref());
        Ok(description.and_then(|description| Original::of(description).ok()).unwrap_or_default())
    }

    /// Only for actions that change nothing, because several hosts may get them.
    pub(super) async fn ask_pool(
        &self,
        hosts: &dyn Hosts,
        view: &Cluster,
        pool: &Name,
        action: BackupAction,
    ) -> Result<BackupAnswer, Error> {
        let call = backups::call(view, self.seal(), pool, action)?;
        let mut problem = "no host that is alive and newer than release 0.2 can use it".to_owned();
        let mut failures = 0;
        for host in view.pool(pool).into_iter().flat_map(|pool| backups::hosts_of(view, pool)).collect::<Vec<_>>() {
            match hosts.call_backup_pool(&view.hosts[&host], &call).await {
                Ok(answer) => return Ok(answer),
                Err(CallError::Unsupported(_)) => {}
                Err(CallError::Failed(reason)) => {
                    problem = reason;
                    failures += 1;
                }
            }
            if failures == backups::MAX_POOL_ATTEMPTS {
                break;
            }
        }
        limit_text(&mut problem);
        Err(Rejection::StorageRefused { reason: format!("cannot read pool {pool}: {problem}") }.into())
    }

    pub async fn verify_backup(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        let job = Uid::from_bits(self.environment.random());
        self.propose_job(caller, InProject(Right::VolumeUpdate, &target.project), |view| {
            Ok(BackupCommand::Verify { job, backup: admit::find_backup(view, target)?.1 }.into())
        })
        .await
    }

    /// The key opens the user data of all projects.
    pub fn pool_key(&self, reader: &Reader, pool: &Name) -> Result<UserData, Error> {
        reader.authorise_cluster_wide(Right::ClusterBackup)?;
        let view = reader.authorise_cluster_wide(Right::SecretReveal)?;
        let missing = || Rejection::NotFound { kind: "encrypted pool".into(), name: pool.to_string() }.into();
        access_of_pool(view, self.seal(), pool)?.key.ok_or_else(missing)
    }
}

#[cfg(test)]
mod tests {
    use berth_model::testing::{host_uid, name};
    use berth_state::testing::World;

    use super::*;
    use crate::leader::tests::ScriptedHosts;
    use crate::testing::Member;

    #[tokio::test(start_paused = true)]
    async fn pool_is_read_by_another_host_when_the_first_has_just_died() {
        let member = Member::of(World::with_pools());
        let (view, pool) = (member.committed_state(), name("vault"));
        let ask = async |answer| {
            let hosts = ScriptedHosts::BackupPool(answer);
            member.cluster_handle.ask_pool(&hosts, &view, &pool, BackupAction::Measure(Vec::new())).await
        };
        let without_first = ask(|host| {
            if host == host_uid(1) { Err(CallError::Failed("no answer".into())) } else { Ok(BackupAnswer::default()) }
        });
        without_first.await.unwrap();
        let error = ask(|_| Err(CallError::Failed("not mounted".into()))).await.unwrap_err();
        assert_eq!(error.message, "cannot read pool vault: not mounted");
    }
}
