//! Admission of snapshots and backups.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::storage::{BackupFacts, Job};
use berth_model::{Millis, Name, Uid};
use berth_state::storage::{BackupCommand, NewObject, RestoredParts, SnapshotSource, StorageCommand};
use berth_state::{Body, Cluster};

use super::fields::{check_labels, parse_name, parse_project, truncated};
use super::find::{Target, find_vm, find_volume};
use crate::error::Error;

/// Request for a snapshot or backup of either a VM or a volume; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CreateSnapshot {
    /// Name of the project; empty means the default project.
    pub project: String,
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub vm: String,
    pub volume: String,
    /// Empty means the pool of each disk, or the only backup pool.
    pub pool: String,
    pub is_backup: bool,
    pub is_full: bool,
    pub with_memory: bool,
    pub freeze: Option<Millis>,
}

pub fn create_snapshot(view: &Cluster, request: &CreateSnapshot, random: u128) -> Result<Body, Error> {
    let CreateSnapshot { project, name, labels, vm, volume, pool, is_backup, is_full, with_memory, freeze } = request;
    check_labels("labels", labels, 63)?;
    let snapshot = NewObject::new(Uid::from_bits(random), parse_project(project)?, parse_name("snapshot name", name)?);
    let source = match (vm.is_empty(), volume.is_empty()) {
        (false, true) => SnapshotSource::Vm(find_vm(view, &Target::named(project, vm))?.uid()),
        (true, false) => SnapshotSource::Volume(find_volume(view, &Target::named(project, volume))?.uid()),
        _ => return Err(Error::invalid("BE-1012", "name either a VM or a volume")),
    };
    if *with_memory && (*is_backup || vm.is_empty() || freeze.is_some_and(|freeze| freeze.0 > 0)) {
        return Err(Error::invalid("BE-1007", "only a snapshot of a whole VM has memory, and its guest is not frozen"));
    }
    let freeze = freeze.unwrap_or(Job::DEFAULT_FREEZE);
    if freeze > Job::MAX_FREEZE {
        return Err(Error::invalid("BE-1007", format!("freeze_ms: {} is more than {}", freeze.0, Job::MAX_FREEZE.0)));
    }
    let (snapshot, pool) = (NewObject { labels: labels.clone(), ..snapshot }, choose_pool(view, pool, *is_backup)?);
    super::check_not_withheld(view, pool.as_ref())?;
    if *is_full {
        let pool =
            pool.filter(|_| *is_backup).ok_or_else(|| Error::invalid("BE-1007", "full: it applies only to backups"))?;
        let facts = BackupFacts { is_full: true, ..BackupFacts::default() };
        return Ok(BackupCommand::Create { backup: snapshot, source, pool, freeze, facts }.into());
    }
    Ok(StorageCommand::CreateSnapshot { snapshot, source, pool, freeze, with_memory: *with_memory }.into())
}

/// No `volumes` mean all. Only then can it take the memory, if the snapshot has that.
pub fn restore_snapshot(
    view: &Cluster,
    target: &Target,
    volumes: &[String],
    takes_memory: bool,
    job: Uid,
) -> Result<Body, Error> {
    let snapshot = &super::find_snapshot(view, target)?;
    let parts = if !volumes.is_empty() {
        let found = volumes.iter().map(|name| Ok(super::find_snapshot_disk(snapshot, name)?.volume));
        RestoredParts::Only(found.collect::<Result<BTreeSet<_>, Error>>()?.into_iter().collect())
    } else if takes_memory && snapshot.vm.as_ref().is_some_and(|vm| vm.has_memory) {
        RestoredParts::DisksAndMemory
    } else {
        RestoredParts::Disks
    };
    let (project, name) = (snapshot.meta.project.clone(), snapshot.meta.name.clone());
    Ok(StorageCommand::RestoreSnapshot { job, project, name, expect: target.precondition(), parts }.into())
}

fn choose_pool(view: &Cluster, text: &str, is_backup: bool) -> Result<Option<Name>, Error> {
    let pools = view.pools().filter(|pool| pool.spec.kind.is_for_backups() == is_backup);
    let pools =
        pools.filter(|pool| !pool.is_read_only() && pool.copy_source().is_none() || pool.meta.name.as_str() == text);
    let names: Vec<&str> = pools.map(|pool| pool.meta.name.as_str()).collect();
    let message = match (text, &names[..]) {
        ("", _) if !is_backup => return Ok(None),
        ("", [only]) => return parse_name("pool", only).map(Some),
        _ if names.contains(&text) => return parse_name("pool", text).map(Some),
        (_, []) => {
            return Err(Error::invalid("BE-1060", "there is no pool for backups")
                .hint("create one with 'berth pool create NAME --kind backup-directory' or '--kind s3'"));
        }
        ("", _) => "there are several pools for backups".to_owned(),
        _ => format!("there is no pool {:?} for {}", truncated(text), if is_backup { "backups" } else { "snapshots" }),
    };
    Err(Error::invalid("BE-1060", message).hint(format!("name one of {}", names.join(", "))))
}
