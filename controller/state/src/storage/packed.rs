//! A snapshot or backup in memory. Those of one VM differ in little, so they share the rest (decision 49).

use std::collections::BTreeMap;
use std::mem::{replace, take};
use std::sync::Arc;

use berth_model::storage::{BackupId, DiskFile, Provenance, Snapshot, SnapshotConsistency, SnapshotVm};
use berth_model::{Bytes, Name, Revision, Timestamp, Uid, VolumeUid};

use super::BackupRef;
use crate::Precondition;

#[derive(PartialEq, Eq, Debug)]
pub struct PackedSnapshot {
    pub name: Name,
    pub uid: Uid,
    pub created_at: Timestamp,
    pub revision: Revision,
    pub verified_at: Option<Timestamp>,
    /// Has no meaning without a schedule.
    due_at: Timestamp,
    disks: Box<[OwnDisk]>,
    /// Has blanks in place of all other fields.
    common: Arc<Snapshot>,
    method: Arc<Method>,
}

#[derive(PartialEq, Eq, Debug)]
struct OwnDisk {
    id: Uid,
    stored: Bytes,
    /// The reason of an incremental backup begins with the amount that was read.
    first_word: Box<str>,
}

/// How it was written. That changes more often than its VM does.
#[derive(PartialEq, Eq, Debug)]
struct Method {
    consistency: Option<SnapshotConsistency>,
    /// Without the first words of their reasons.
    provenances: Vec<Option<Provenance>>,
}

/// So many of the newest snapshots of a volume are searched for parts to share.
const MAX_RELATIVES: usize = 32;

impl PackedSnapshot {
    pub(super) fn new(mut snapshot: Snapshot, relatives: &[Arc<Self>]) -> Self {
        let (blank, count) = (Uid::from_bits(0), snapshot.disks.len());
        let (mut disks, mut provenances) = (Vec::with_capacity(count), Vec::with_capacity(count));
        for disk in &mut snapshot.disks {
            let first_word = disk.provenance.as_mut().map_or_default(take_first_word);
            disks.push(OwnDisk { id: replace(&mut disk.file.id, blank), stored: take(&mut disk.stored), first_word });
            provenances.push(disk.provenance.take());
        }
        snapshot.disks.shrink_to_fit();
        let method = Method { consistency: snapshot.consistency.take(), provenances };
        let relatives = || relatives.iter().take(MAX_RELATIVES);
        Self {
            name: replace(&mut snapshot.meta.name, snapshot.meta.project.clone()),
            uid: replace(&mut snapshot.meta.uid, blank),
            created_at: take(&mut snapshot.meta.created_at),
            revision: take(&mut snapshot.meta.revision),
            verified_at: snapshot.facts.verified_at.take(),
            due_at: snapshot.facts.schedule.as_mut().map_or_default(|(_, due)| take(due)),
            disks: disks.into(),
            method: share(method, relatives().map(|relative| &relative.method)),
            common: share(snapshot, relatives().map(|relative| &relative.common)),
        }
    }

    pub fn unpack(&self) -> Snapshot {
        let mut snapshot = Snapshot::clone(&self.common);
        (snapshot.meta.name, snapshot.meta.uid) = (self.name.clone(), self.uid);
        (snapshot.meta.created_at, snapshot.meta.revision) = (self.created_at, self.revision);
        snapshot.facts.verified_at = self.verified_at;
        snapshot.consistency.clone_from(&self.method.consistency);
        if let Some((_, due)) = &mut snapshot.facts.schedule {
            *due = self.due_at;
        }
        for ((disk, own), provenance) in snapshot.disks.iter_mut().zip(&self.disks).zip(&self.method.provenances) {
            (disk.file.id, disk.stored) = (own.id, own.stored);
            disk.provenance = provenance.as_ref().map(|Provenance { method, reason }| Provenance {
                method: *method,
                reason: [&*own.first_word, reason].concat(),
            });
        }
        snapshot
    }

    pub fn project(&self) -> &Name {
        &self.common.meta.project
    }

    pub fn key(&self) -> (Name, Name) {
        (self.project().clone(), self.name.clone())
    }

    /// Refers to it by its UID, whatever its revision.
    pub fn to_ref(&self) -> BackupRef {
        let (project, name) = self.key();
        BackupRef { project, name, uid: self.uid, expect: Precondition::default() }
    }

    pub fn labels(&self) -> &BTreeMap<String, String> {
        &self.common.meta.labels
    }

    pub fn vm(&self) -> Option<&SnapshotVm> {
        self.common.vm.as_ref()
    }

    pub fn vm_deleted_at(&self) -> Option<Timestamp> {
        self.common.facts.vm_deleted_at
    }

    pub fn schedule(&self) -> Option<&Name> {
        self.common.facts.schedule.as_ref().map(|(name, _)| name)
    }

    pub fn due_at(&self) -> Option<Timestamp> {
        self.schedule().map(|_| self.due_at)
    }

    pub fn damage(&self) -> &BTreeMap<Uid, String> {
        &self.common.damage
    }

    pub fn is_written(&self) -> bool {
        self.method.consistency.is_some()
    }

    pub fn is_good(&self) -> bool {
        self.is_written() && self.damage().is_empty()
    }

    pub fn is_bare(&self) -> bool {
        self.common.facts.is_bare
    }

    pub fn is_backup(&self) -> bool {
        self.common.is_backup()
    }

    pub fn backup_pool(&self) -> Option<&Name> {
        self.common.backup_pool()
    }

    /// For each disk: its volume, the name of that, and its pool.
    pub fn volumes(&self) -> impl Iterator<Item = (VolumeUid, &Name, &Name)> {
        self.common.disks.iter().map(|disk| (disk.volume, &disk.name, &disk.file.pool))
    }

    pub fn files(&self) -> impl Iterator<Item = DiskFile> {
        self.common.disks.iter().zip(&self.disks).map(|(disk, own)| DiskFile { id: own.id, ..disk.file.clone() })
    }

    pub fn backup_ids(&self) -> impl Iterator<Item = BackupId> {
        self.files().filter_map(|file| file.backup_id())
    }

    pub(super) fn stored_sizes(&self) -> impl Iterator<Item = Bytes> {
        self.disks.iter().map(|disk| disk.stored)
    }
}

fn take_first_word(Provenance { reason, .. }: &mut Provenance) -> Box<str> {
    reason.drain(..reason.find(' ').unwrap_or(0)).as_str().into()
}

fn share<'a, T: PartialEq + 'a>(part: T, mut existing: impl Iterator<Item = &'a Arc<T>>) -> Arc<T> {
    existing.find(|other| ***other == part).cloned().unwrap_or_else(|| Arc::new(part))
}

#[cfg(test)]
mod tests {
    use berth_model::storage::CopyMethod;
    use berth_model::testing::{NOW, name};

    use super::*;
    use crate::storage::SnapshotSource;
    use crate::testing::World;
    use crate::testing::storage::create_snapshot;

    #[test]
    fn backups_of_a_vm_share_their_parts_and_lose_nothing() {
        let (mut world, vm) = World::with_vm_on_current_hosts();
        let mut packed = Vec::new();
        for (title, reason) in [("a", "3MiB were read"), ("b", "1.5GiB were read"), ("c", "größer")] {
            world.apply_ok(create_snapshot(title, SnapshotSource::Vm(vm), Some("vault")));
            world.finish_jobs(true);
            let mut backup = Snapshot::clone(&world.cluster.snapshot(&Name::default_project(), &name(title)).unwrap());
            backup.disks[0].provenance = Some(Provenance { method: CopyMethod::Incremental, reason: reason.into() });
            (backup.facts.schedule, backup.facts.verified_at) = (Some((name("nightly"), world.now)), Some(NOW));
            packed.push(Arc::new(PackedSnapshot::new(backup.clone(), &packed)));
            assert_eq!(packed.last().unwrap().unpack(), backup);
            world.pass_time(berth_model::Millis::seconds(60));
        }
        assert_eq!((Arc::strong_count(&packed[0].common), Arc::strong_count(&packed[0].method)), (3, 2));
        assert!(size_of::<PackedSnapshot>() <= 112, "a large cluster has millions");
    }
}
