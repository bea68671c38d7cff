//! Decides when a host checks the backups of a volume, and turns its answer into marks.
//!
//! The pool knows the damage, so that every host can repair it. The marks in the state only show it.

use std::collections::BTreeMap;

use berth_model::storage::{DiskFile, Job, JobResult, Snapshot};
use berth_model::{Name, Uid};
use berth_state::storage::StorageCommand;
use berth_state::{Cluster, Precondition};

use super::limit_text;

/// The backups whose series may have more or less known damage after a job with this result.
pub fn backups_to_check<'a>(view: &Cluster, job: &'a Job, result: &JobResult) -> Vec<&'a DiskFile> {
    let has_failed = matches!(result, JobResult::Failed { .. });
    let read = job.copies.iter().filter_map(|copy| copy.source.as_ref());
    let read = read.filter(|file| has_failed && !job.is_cancelled || is_marked_damaged(view, &job.meta.project, file));
    let written = job.copies.iter().map(|copy| &copy.target).filter(|_| !has_failed);
    read.chain(written).filter(|file| file.series.is_some()).collect()
}

pub fn is_marked_damaged(view: &Cluster, project: &Name, file: &DiskFile) -> bool {
    series_of(view, project, file).any(|(backup, id)| id == file.id && backup.damage.contains_key(&id))
}

/// IDs of the complete backups in the series of `file`. That one counts as complete even if its job has not ended yet.
pub fn written_backups(view: &Cluster, project: &Name, file: &DiskFile) -> Vec<Uid> {
    let written = series_of(view, project, file).filter(|(backup, id)| backup.is_written() || *id == file.id);
    written.map(|(_, id)| id).collect()
}

/// The commands for marks that differ from what a host found. `view` is from before it was asked.
pub fn damage_notes(
    view: &Cluster,
    project: &Name,
    file: &DiskFile,
    found: &BTreeMap<Uid, String>,
) -> Vec<StorageCommand> {
    let mut notes = Vec::new();
    for (backup, id) in series_of(view, project, file) {
        let mut damage = found.get(&id).cloned();
        damage.iter_mut().for_each(limit_text);
        if backup.damage.get(&id) != damage.as_ref() {
            // An older answer must not remove a newer mark.
            let expect = Precondition { revision: damage.is_none().then_some(backup.meta.revision) };
            let (project, name) = (project.clone(), backup.meta.name.clone());
            notes.push(StorageCommand::NoteDamage { project, name, file: id, damage, expect });
        }
    }
    notes
}

/// The backups that share chunks with `file`, each with the ID of its disk.
fn series_of<'a>(
    view: &'a Cluster,
    project: &'a Name,
    file: &'a DiskFile,
) -> impl Iterator<Item = (&'a Snapshot, Uid)> {
    let is_in_series =
        |other: &DiskFile| other.series.is_some() && other.series == file.series && other.pool == file.pool;
    view.snapshots_by_name(Some(project), None).filter_map(move |backup| {
        let disk = backup.disks.iter().find(|disk| is_in_series(&disk.file))?;
        Some((&**backup, disk.file.id))
    })
}
