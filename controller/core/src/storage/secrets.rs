//! Finds the secrets that hosts need for registries and pools. Hosts store none on disk, so calls carry their own.

use berth_model::Name;
use berth_model::ceph::Ceph;
use berth_model::session::UserData;
use berth_model::storage::{BackupAccess, Job, JobAction, PoolAccess, PoolKind, RbdPool, SecretRef};
use berth_state::Cluster;

use crate::admit;
use crate::error::Error;
use crate::ports::Seal;

pub(crate) fn secret_of_job(view: &Cluster, seal: &dyn Seal, job: &Job) -> Result<Option<UserData>, Error> {
    match &job.action {
        JobAction::Import { request, .. } => request.secret.as_ref().map(|secret| open(view, seal, secret)).transpose(),
        _ => backup_pool_of(view, job).map_or(Ok(None), |pool| secret_of_pool(view, seal, pool)),
    }
}

/// Without its key, the task fails on the host, which finds that the pool is encrypted.
pub(crate) fn access_of_job(view: &Cluster, seal: &dyn Seal, job: &Job) -> BackupAccess {
    backup_pool_of(view, job).and_then(|pool| access_of_pool(view, seal, pool).ok()).unwrap_or_default()
}

pub(crate) fn access_of_pool(view: &Cluster, seal: &dyn Seal, pool: &Name) -> Result<BackupAccess, Error> {
    let Some(pool) = view.pool(pool) else { return Ok(BackupAccess::default()) };
    let key = pool.backups.key.as_ref().map(|key| open(view, seal, key)).transpose()?;
    // Invariant: A restored cluster takes no pool unasked.
    let access = if pool.is_withheld() { PoolAccess::ReadOnly } else { pool.backups.access };
    Ok(BackupAccess { access, key, era: berth_state::restore::era(view) })
}

fn backup_pool_of<'a>(view: &'a Cluster, job: &'a Job) -> Option<&'a Name> {
    let of_file = job.files().find(|file| file.series.is_some()).map(|file| &file.pool);
    of_file.or_else(|| view.snapshot_of_job(job)?.backup_pool())
}

pub(crate) fn secret_of_pool(view: &Cluster, seal: &dyn Seal, pool: &Name) -> Result<Option<UserData>, Error> {
    match view.pool(pool).map(|pool| &pool.spec.kind) {
        // Nothing else may use this secret.
        Some(PoolKind::Rbd(RbdPool { secret, .. })) if secret.name.as_str() == Ceph::POOL_SECRET => {
            admit::decrypt_secret(view, &secret.project, Ceph::POOL_SECRET, seal).map(Some)
        }
        kind => kind.and_then(PoolKind::secret).map(|secret| open(view, seal, secret)).transpose(),
    }
}

fn open(view: &Cluster, seal: &dyn Seal, secret: &SecretRef) -> Result<UserData, Error> {
    admit::use_secret(view, &secret.project, secret.name.as_str(), seal)
}
