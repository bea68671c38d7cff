//! A volume group on a shared LUN. It has one volume for each disk or snapshot, and changes and erasures take time.

use std::collections::BTreeMap;

use berth_model::storage::{DiskLocation, GroupChange, GroupWork, JobResult, PoolRef, VolumeGroup};
use berth_model::{BootId, Name, Revision, Uid};

use super::FileKey;
use super::data::NO_DATA_LOST;
use super::tasks::{Attempt, failed};
use crate::tally::EventGroup;
use crate::world::World;

const ONE_WRITER_OF_GROUP: &str = "a volume group has one writer";
const NO_MAPPED_EXTENT_REUSED: &str = "extents are reused only when nobody maps them";
const LOCK_DELAY: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) is_created: bool,
    /// By the ID of the file.
    volumes: BTreeMap<Uid, Volume>,
    /// By host: the task that is changing the metadata.
    writers: BTreeMap<usize, Uid>,
    /// By host and task: the last turn whose volumes it is erasing.
    erasers: BTreeMap<(usize, Uid), Revision>,
    marks: BTreeMap<(usize, String), Marks>,
}

#[derive(Debug, Default)]
struct Volume {
    retired_in: Option<Revision>,
    is_erased: bool,
    is_removed: bool,
}

/// What one boot of a host remembers.
#[derive(Debug, Default)]
struct Marks {
    turn: Revision,
    erased: Revision,
}

impl Group {
    pub(super) fn forget_tasks(&mut self, host: usize) {
        self.writers.remove(&host);
        self.erasers.retain(|(on, _), _| *on != host);
    }

    pub(super) fn is_retired(&self, volume: Uid) -> bool {
        self.volumes.get(&volume).is_some_and(|volume| volume.retired_in.is_some())
    }

    fn retired_by(&mut self, turn: Revision) -> impl Iterator<Item = (&Uid, &mut Volume)> {
        self.volumes
            .iter_mut()
            .filter(move |(_, volume)| !volume.is_removed && volume.retired_in.is_some_and(|retired| retired <= turn))
    }
}

impl World {
    pub(super) fn work_on_group(
        &mut self,
        (host, task): (usize, Uid),
        pool: &PoolRef,
        boot: &BootId,
        work: &GroupWork,
    ) -> Attempt {
        if boot.0 != format!("boot-{}", self.hosts[host].boots) {
            return failed(VolumeGroup::TURN_IS_OVER);
        }
        let has_lun = self.has_share(host, &pool.name);
        let group = &mut self.storage.group;
        let marks = group.marks.entry((host, boot.0.clone())).or_default();
        match (work.clone(), group.writers.get(&host)) {
            // Multipath keeps its write until the LUN is back.
            (GroupWork::Turn { .. }, Some(writer)) if *writer != task || !has_lun => {
                return Attempt::Continues(LOCK_DELAY);
            }
            (GroupWork::Turn { number, change: None, .. }, _) => marks.turn = marks.turn.max(number),
            (GroupWork::Turn { number, .. }, None) if number <= marks.turn => return failed(VolumeGroup::TURN_IS_OVER),
            (GroupWork::Turn { number, .. }, None) => {
                marks.turn = number;
                return self.begin_change(host, task);
            }
            (GroupWork::Turn { number, change: Some(change), .. }, Some(_)) => {
                group.writers.remove(&host);
                if self.is_unlucky(host) {
                    return failed("the group is full");
                }
                self.change_group(&pool.name, number, change);
            }
            (GroupWork::Unmap { up_to, are_erased }, _) => {
                marks.erased = marks.erased.max(if are_erased { up_to } else { Revision(0) });
                if self.has_retired_volume_open(host, &pool.name, up_to) {
                    return failed("a volume is open");
                }
            }
            (GroupWork::Erase { up_to }, _) if group.erasers.remove(&(host, task)).is_some() => {
                group.retired_by(up_to).for_each(|(_, volume)| volume.is_erased = true);
            }
            (GroupWork::Erase { up_to }, _) if up_to <= marks.erased => {}
            (GroupWork::Erase { .. }, _) if !has_lun => return failed("the LUN does not answer"),
            (GroupWork::Erase { up_to }, _) => {
                group.erasers.insert((host, task), up_to);
                return Attempt::Continues(self.side_rng.within(20..4000));
            }
        }
        Attempt::Ended(JobResult::Done)
    }

    fn begin_change(&mut self, host: usize, task: Uid) -> Attempt {
        if let Some(other) = self.storage.group.writers.keys().next() {
            self.checker
                .record_violation(ONE_WRITER_OF_GROUP, format_args!("host {host} writes while host {other} does"));
        }
        self.storage.group.writers.insert(host, task);
        let is_slow = self.now > crate::plan::failover::SETUP_END && !self.are_faults_over && self.side_rng.chance(20);
        Attempt::Continues(self.side_rng.within(1..if is_slow { 8000 } else { 20 }))
    }

    fn change_group(&mut self, pool: &Name, turn: Revision, change: GroupChange) {
        let group = &mut self.storage.group;
        match change {
            GroupChange::AddLun(_) => group.is_created = true,
            GroupChange::Create { name, .. } => drop(group.volumes.entry(name).or_default()),
            GroupChange::Grow { .. } => {}
            GroupChange::Retire { names, .. } => {
                for (_, volume) in group.volumes.iter_mut().filter(|(name, _)| names.contains(name)) {
                    volume.retired_in.get_or_insert(turn);
                }
            }
            GroupChange::Remove(up_to) => {
                let is_mapped = (0..self.hosts.len()).any(|host| self.has_retired_volume_open(host, pool, up_to));
                for (name, volume) in self.storage.group.retired_by(up_to) {
                    if is_mapped || !volume.is_erased {
                        self.checker
                            .record_violation(NO_MAPPED_EXTENT_REUSED, format_args!("{name} is removed as {volume:?}"));
                    }
                    volume.is_removed = true;
                    self.storage.files.retain(|file, _| (&file.pool, &file.id) != (pool, name));
                    self.checker.count_event(EventGroup::Storage, "extents freed");
                }
            }
        }
    }

    fn has_retired_volume_open(&mut self, host: usize, pool: &Name, up_to: Revision) -> bool {
        let retired: Vec<_> =
            self.storage.group.retired_by(up_to).map(|(id, volume)| (*id, volume.retired_in)).collect();
        let group = &self.storage.group;
        let marks = group.marks.get(&(host, format!("boot-{}", self.hosts[host].boots)));
        retired.into_iter().any(|(id, turn)| {
            let file = FileKey { host: None, pool: pool.clone(), id, sealed_in: None };
            // The erasure of a later round skips what an earlier one has erased.
            let erases = |last: Revision| last <= up_to || turn > marks.map(|marks| marks.erased);
            group.erasers.iter().any(|((on, _), last)| *on == host && Some(*last) >= turn && erases(*last))
                || self.hosts[host].tasks.values().any(|task| task.writes(&file))
                || self.storage.users_of(&file).any(|(on, ..)| on == host)
        })
    }

    /// Whether a task can map the volume of its target.
    pub(super) fn can_map(&mut self, target: &DiskLocation) -> bool {
        let volume = self.storage.group.volumes.get(&target.file.id);
        if target.pool.kind.is_group() && volume.is_none() && self.restored_at == 0 {
            self.checker
                .record_violation(NO_DATA_LOST, format_args!("{} is written before it has a volume", target.file.id));
        }
        !target.pool.kind.is_group() || volume.is_some_and(|volume| volume.retired_in.is_none())
    }

    pub(in crate::world) fn find_unsettled_group(&self) -> Option<String> {
        let state = self.latest_state();
        let group = &state.pools().find(|pool| pool.spec.kind.is_group())?.group;
        if !group.changes.is_empty() || group.retired_in.is_some() || group.may_have_unknown_turn {
            return Some(format!("the volume group has work left: {group:?}"));
        }
        let mut kept =
            self.storage.group.volumes.iter().filter(|(_, volume)| !volume.is_removed && self.restored_at == 0);
        let (name, _) = kept.find(|(name, _)| state.all_files().all(|file| file.id != **name))?;
        Some(format!("nothing refers to the logical volume {name}"))
    }
}
