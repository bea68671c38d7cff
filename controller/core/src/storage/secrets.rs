//! Finds the secrets that hosts need for registries and object stores. Hosts store none, so each call carries its own.

use berth_model::Name;
use berth_model::session::UserData;
use berth_model::storage::{Job, JobAction, PoolKind, SecretRef};
use berth_state::Cluster;

use crate::admit;
use crate::error::Error;
use crate::ports::Seal;

pub(crate) fn secret_of_job(view: &Cluster, seal: &dyn Seal, job: &Job) -> Result<Option<UserData>, Error> {
    match &job.action {
        JobAction::Import { request, .. } => request.secret.as_ref().map(|secret| open(view, seal, secret)).transpose(),
        _ => job.files().find_map(|file| secret_of_pool(view, seal, &file.pool).transpose()).transpose(),
    }
}

pub(crate) fn secret_of_pool(view: &Cluster, seal: &dyn Seal, pool: &Name) -> Result<Option<UserData>, Error> {
    match view.pool(pool).map(|pool| &pool.spec.kind) {
        Some(PoolKind::S3 { secret, .. }) => open(view, seal, secret).map(Some),
        Some(_) | None => Ok(None),
    }
}

fn open(view: &Cluster, seal: &dyn Seal, secret: &SecretRef) -> Result<UserData, Error> {
    admit::use_secret(view, &secret.project, secret.name.as_str(), seal)
}
