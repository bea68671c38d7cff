//! Decides what the leader asks of the storage of hosts. The controller program makes the calls.

mod damage;
mod images;
mod probes;
mod search;
mod tasks;

use std::sync::Arc;

use berth_model::access::Right;
use berth_model::session::UserData;
use berth_model::storage::{Job, JobAction, PoolKind, SecretRef};
use berth_model::{Name, Uid};
use berth_state::storage::StorageCommand;
use berth_state::{Body, Cluster};

pub use damage::{backups_to_check, damage_notes, is_marked_damaged, written_backups};
pub use images::{MissingImages, needs_clean_up, removable_images};
pub use probes::{ProbeRound, limit_pool_state};
pub use search::{disk_adoptions, disk_searches, moved_orphans};
pub use tasks::{firmware_task, host_for_file, job_task, limit_result};

use crate::error::{Error, ErrorKind};
use crate::reader::Reader;
use crate::{Control, admit, reconcile};

impl Control {
    /// Proposes what the leader has learned from a host.
    pub async fn record_storage(&self, command: impl Into<Body>) -> Result<(), Error> {
        let batch = reconcile::build_leader_batch(vec![command.into()], self.environment.now());
        for answer in self.consensus.propose_as_leader(&batch).await? {
            answer.result?;
        }
        Ok(())
    }

    /// Proposes [`damage_notes`], on any member. A note about a backup that has changed meanwhile has no effect.
    pub async fn record_damage(&self, notes: &[StorageCommand]) -> Result<(), Error> {
        // Each has a text of up to 4 kB, and an entry of the log should stay small.
        for notes in notes.chunks(100) {
            let bodies = notes.iter().cloned().map(Body::from).collect();
            self.consensus.propose(&reconcile::build_leader_batch(bodies, self.environment.now())).await?;
        }
        Ok(())
    }

    /// The secret that a host needs for a job.
    pub fn secret_of_job(&self, view: &Cluster, job: &Job) -> Result<Option<UserData>, Error> {
        match &job.action {
            JobAction::Import { request, .. } => {
                request.secret.as_ref().map(|secret| self.open_secret(view, secret)).transpose()
            }
            _ => job.files().find_map(|file| self.secret_of_pool(view, &file.pool).transpose()).transpose(),
        }
    }

    /// The secret that a host needs for a pool.
    pub fn secret_of_pool(&self, view: &Cluster, pool: &Name) -> Result<Option<UserData>, Error> {
        match view.pool(pool).map(|pool| &pool.spec.kind) {
            Some(PoolKind::S3 { secret, .. }) => self.open_secret(view, secret).map(Some),
            Some(_) | None => Ok(None),
        }
    }

    fn open_secret(&self, view: &Cluster, secret: &SecretRef) -> Result<UserData, Error> {
        admit::decrypt_secret(view, &secret.project, secret.name.as_str(), &*self.seal)
    }
}

impl Reader {
    /// Finds a job of this project, or an import, which belongs to the cluster like its image.
    pub fn find_job(&self, project: &str, name: &str) -> Result<(&Arc<Cluster>, &Arc<Job>), Error> {
        let (view, project) = (self.authorise_any_role()?, admit::parse_project(project)?);
        let job = name.parse::<Uid>().ok().and_then(|uid| view.storage.jobs.get(&uid));
        if let Some(import) = job.filter(|job| matches!(job.action, JobAction::Import { .. })) {
            return Ok((view, import));
        }
        self.authorise_in_project(Right::VolumeRead, &project)?;
        job.filter(|job| job.meta.project == project).map(|job| (view, job)).ok_or_else(|| {
            let name: String = name.chars().take(80).collect();
            Error::new(ErrorKind::NotFound, "BE-2002", format!("there is no job {name:?} in project {project:?}"))
                .hint("'berth job list' shows the existing ones")
        })
    }
}

/// Limits a text from a host before it enters the log and terminals.
fn limit_text(text: &mut String) {
    const MAX_CHARACTERS: usize = 1000;
    *text = text.chars().take(MAX_CHARACTERS).map(|letter| if letter.is_control() { ' ' } else { letter }).collect();
}

#[cfg(test)]
mod tests;
