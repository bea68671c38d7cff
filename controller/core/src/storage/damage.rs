//! Decides when a host checks the backups of a volume, and turns its answer into marks.
//!
//! The pool knows the damage, so that every host can repair it. The marks in the state only show it.

use std::collections::BTreeMap;

use berth_model::storage::{BackupCheck, DiskFile, Job, JobAction, JobResult, Pool};
use berth_model::{Name, Uid};
use berth_state::storage::{PackedSnapshot, StorageCommand};
use berth_state::{Body, Cluster, Precondition};

use super::secrets::{access_of_pool, secret_of_pool};
use super::text::limit_text;
use crate::ports::{CallError, Seal};

/// The backups whose series may have more or less known damage after a job with this result.
pub(crate) fn backups_to_check(view: &Cluster, job: &Job, result: &JobResult) -> Vec<DiskFile> {
    let has_failed = matches!(result, JobResult::Failed { .. });
    let verified = view.snapshot_of_job(job).filter(|_| job.action == JobAction::Verify);
    let verified = verified.into_iter().flat_map(PackedSnapshot::files);
    let read = job.copies.iter().filter_map(|copy| copy.source.clone()).chain(verified);
    let read = read.filter(|file| has_failed && !job.is_cancelled || is_marked_damaged(view, &job.meta.project, file));
    let written = job.copies.iter().map(|copy| copy.target.clone()).filter(|_| !has_failed);
    read.chain(written).filter(|file| file.series.is_some()).collect()
}

pub(crate) fn is_marked_damaged(view: &Cluster, project: &Name, file: &DiskFile) -> bool {
    series_of(view, project, file).any(|(backup, id)| id == file.id && backup.damage().contains_key(&id))
}

/// A question to a host about the backups in the series of one file.
#[derive(Debug)]
pub(crate) struct DamageCheck {
    /// From before the host was asked, so that its answer cannot remove a newer mark.
    view: Cluster,
    project: Name,
    file: DiskFile,
}

impl DamageCheck {
    /// Needs a linearizable view. None if the file is no backup, or if nothing can be asked or marked.
    pub(crate) fn new(view: &Cluster, seal: &dyn Seal, project: &Name, file: &DiskFile) -> Option<(Self, BackupCheck)> {
        let series = file.series.filter(|_| view.has_storage_recovery())?;
        let pool = view.pool(&file.pool)?.to_ref();
        let secret = secret_of_pool(view, seal, &file.pool).inspect_err(|error| log_failure(file, error)).ok()?;
        let access = access_of_pool(view, seal, &file.pool).inspect_err(|error| log_failure(file, error)).ok()?;
        // `file` counts as complete even if its job has not ended yet.
        let written = series_of(view, project, file).filter(|(backup, id)| backup.is_written() || *id == file.id);
        let request = BackupCheck { pool, secret, access, series, backups: written.map(|(_, id)| id).collect() };
        Some((Self { view: view.clone(), project: project.clone(), file: file.clone() }, request))
    }

    /// The commands for marks that differ from what the host found. Without an answer, the marks stay.
    pub(crate) fn marks(&self, answer: Result<BTreeMap<Uid, String>, CallError>) -> Vec<Body> {
        let Self { view, project, file } = self;
        let Ok(found) = answer.inspect_err(|error| log_failure(file, error)) else { return Vec::new() };
        // Such a pool has no markers, and another host may have found the damage. Only a verification ends it.
        let keeps_marks = view.pool(&file.pool).is_some_and(Pool::is_read_only);
        let mut commands = Vec::new();
        for (backup, id) in series_of(view, project, file) {
            let mut damage = found.get(&id).cloned();
            if let Some(damage) = &mut damage {
                limit_text(damage);
                tracing::warn!(pool = %file.pool, backup = %backup.name, damage, "a backup is damaged");
            }
            if backup.damage().get(&id) != damage.as_ref() && (damage.is_some() || !keeps_marks) {
                let expect = Precondition { revision: damage.is_none().then_some(backup.revision) };
                let (project, name) = (project.clone(), backup.name.clone());
                commands.push(StorageCommand::NoteDamage { project, name, file: id, damage, expect }.into());
            }
        }
        commands
    }
}

fn log_failure(file: &DiskFile, error: &impl std::fmt::Display) {
    tracing::warn!(pool = %file.pool, "cannot check backups for damage: {error}");
}

/// The backups that share chunks with `file`, each with the ID of its disk.
fn series_of<'a>(
    view: &'a Cluster,
    project: &'a Name,
    file: &'a DiskFile,
) -> impl Iterator<Item = (&'a PackedSnapshot, Uid)> {
    let is_in_series =
        |other: &DiskFile| other.series.is_some() && other.series == file.series && other.pool == file.pool;
    let of_volume = file.series.into_iter().flat_map(|series| view.snapshots_of_volume(series));
    let own = of_volume.filter(move |backup| backup.project() == project);
    own.filter_map(move |backup| Some((backup, backup.files().find(is_in_series)?.id)))
}
