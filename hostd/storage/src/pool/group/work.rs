//! What the leader asks of one host for a volume group: a change of its metadata, and the way to free extents.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use berth_host::layers::Layer;
use berth_model::storage::{GroupChange, VolumeGroup};
use berth_model::{Bytes, Revision, Uid};

use super::lvm::{RETIRED_TAG, TREE_TAG, run};
use super::{GroupPool, layer_name, layer_of, notes};
use crate::StorageError;
use crate::directory::Directory;
use crate::layers::TreeFiles;
use crate::monitor::Monitor;
use crate::notes::Notes;
use crate::pool::block;
use crate::sidecar::Sidecar;

const WITNESS_SIZE: Bytes = Bytes::mib(64);
/// Enough for about 30,000 volumes.
const METADATA_SIZE: &str = "--metadatasize=32m";
const LAST_TURN: &str = "turn";
const LAST_ERASED: &str = "erased";

/// The only way to change the metadata of a group.
#[derive(Debug)]
pub struct Writer<'a> {
    pool: &'a GroupPool,
    number: Revision,
    lock: File,
}

impl GroupPool {
    /// Waits for the end of any other turn on this host. `None` if this or a later one has begun before.
    pub fn begin_turn(&self, number: Revision) -> Result<Option<Writer<'_>>, StorageError> {
        let lock = self.group.lock(LAST_TURN)?;
        Ok(self.raise_mark(LAST_TURN, number)?.then_some(Writer { pool: self, number, lock }))
    }

    /// Fails while a program has one of these volumes open. Needs no LUN if no disk is mapped.
    pub fn unmap(&self, up_to: Revision, are_erased: bool) -> Result<(), StorageError> {
        let lock = self.group.lock_mappings()?;
        if are_erased {
            self.raise_mark(LAST_ERASED, up_to)?;
        }
        let (prefix, mut mapped) = (format!("{}-", self.group.name), BTreeSet::new());
        for device in fs::read_dir("/sys/block").map_err(StorageError::io("listing", "/sys/block"))?.flatten() {
            let name = fs::read_to_string(device.path().join("dm/name")).unwrap_or_default();
            mapped.extend(name.trim().strip_prefix(&prefix).map(str::to_owned));
        }
        if mapped.iter().all(|name| name == VolumeGroup::WITNESS) {
            return Ok(());
        }
        for kept in self.group.listing()?.volumes.iter().filter(|volume| !volume.is_retired_by(up_to)) {
            mapped.remove(&kept.name.replace('-', "--"));
        }
        for name in mapped {
            run(Command::new("dmsetup").args(["remove", "--retry", &format!("{prefix}{name}")]), Some(&lock))?;
        }
        Ok(())
    }

    pub fn erase(&self, up_to: Revision, monitor: &Monitor) -> Result<(), StorageError> {
        for volume in self.group.listing()?.volumes.iter().filter(|volume| volume.is_retired_by(up_to)) {
            let lock = self.group.lock_mappings()?;
            if volume.is_retired_by(self.read_mark(LAST_ERASED)?) {
                continue;
            }
            self.group.map_locked(&lock, [volume].into_iter())?;
            drop(lock);
            block::erase(&self.group.directory().join(&volume.name), monitor)?;
        }
        Ok(())
    }

    fn read_mark(&self, purpose: &str) -> Result<Revision, StorageError> {
        let stored = Directory::open(&self.group.run_dir)?.read(&format!("{}.{purpose}", self.group.name))?;
        Ok(Revision(stored.and_then(|text| String::from_utf8(text).ok()?.parse().ok()).unwrap_or(0)))
    }

    /// Returns whether it was lower.
    fn raise_mark(&self, purpose: &str, turn: Revision) -> Result<bool, StorageError> {
        if self.read_mark(purpose)? >= turn {
            return Ok(false);
        }
        let name = format!("{}.{purpose}", self.group.name);
        Directory::open(&self.group.run_dir)?.write(&name, turn.0.to_string().as_bytes()).map(|()| true)
    }
}

impl Writer<'_> {
    pub fn make(&self, change: &GroupChange, may_create_group: bool) -> Result<(), StorageError> {
        let group = &self.pool.group;
        match change {
            GroupChange::AddLun(device) => self.add_lun(device, may_create_group),
            GroupChange::Create { tree, name, layer, size, job: _ } => {
                let listing = group.listing()?;
                if layer.is_some() && !listing.has(tree.as_str()) {
                    return Err(StorageError::DiskMissing(group.directory().join(tree.as_str())));
                }
                self.grow(*tree, *size)?;
                let data = layer_name(*tree, layer.map_or(Layer::BASE, |job| Layer(job.0)));
                // Restored controllers may know a smaller size than the disk has.
                let sizes = listing.in_use().filter(|volume| volume.tree == Some(*tree)).map(|volume| volume.size);
                let room = sizes.fold(VolumeGroup::room_for(*size), Bytes::max);
                // The notes first, so that no disk is ever without them.
                let volumes = [(notes::volume_name(*name), notes::VOLUME_SIZE), (data, room)];
                let tag = format!("--addtag={TREE_TAG}{tree}");
                volumes
                    .iter()
                    .filter(|(name, _)| !listing.has(name))
                    .try_for_each(|(name, size)| self.create(name, *size, &[&tag]))
            }
            GroupChange::Grow { tree, size } => self.grow(*tree, *size),
            GroupChange::Retire { tree, names, before } => self.retire(*tree, names, *before),
            GroupChange::Remove(up_to) => {
                let listing = group.listing()?;
                let erased = listing.volumes.iter().filter(|volume| volume.is_retired_by(*up_to));
                self.change_each("lvremove", "--yes", erased.map(|volume| &volume.name))
            }
        }
    }

    fn add_lun(&self, device: &str, may_create_group: bool) -> Result<(), StorageError> {
        let (group, path) = (&self.pool.group, block::device_path(device)?);
        let node = path.canonicalize().map_err(StorageError::io("opening", &path))?;
        let (lun, name) = (&*path.to_string_lossy(), &*group.name);
        // Nothing answers its questions with yes, so it takes no LUN with a file system, partitions or another group.
        let with_remedy = |error| match self.members() {
            Ok(members) if !members.contains(&node) => {
                StorageError::Pool(format!("{}; {error}", VolumeGroup::LUN_REFUSED))
            }
            Ok(_) | Err(_) => error,
        };
        let members = self.members()?;
        if members.contains(&node) {
            self.change("pvresize", &[lun])?;
        } else if !members.is_empty() {
            self.change("vgextend", &[METADATA_SIZE, name, lun]).map_err(with_remedy)?;
        } else if may_create_group {
            self.change("vgcreate", &[METADATA_SIZE, "--setautoactivation=n", name, lun]).map_err(with_remedy)?;
        } else {
            return Err(group.missing_error());
        }
        if group.find_listing()?.is_none() {
            self.create(VolumeGroup::WITNESS, WITNESS_SIZE, &[])?;
        }
        Ok(())
    }

    /// The devices of the group. Fails if this host lacks one.
    fn members(&self) -> Result<Vec<PathBuf>, StorageError> {
        let group = &self.pool.group;
        let names = run(
            group.reader("pvs").args(["--noheadings", "-o", "pv_name", "-S", &format!("vg_name={}", group.name)]),
            None,
        )?;
        names.split_whitespace().map(|name| fs::canonicalize(name).map_err(|_| group.missing_error())).collect()
    }

    fn create(&self, name: &str, size: Bytes, options: &[&str]) -> Result<(), StorageError> {
        let size = size_option(size);
        let fixed = [
            "-an",
            "--setactivationskip=y",
            "--zero=n",
            "--wipesignatures=n",
            &size,
            "--name",
            name,
            &self.pool.group.name,
        ];
        self.change("lvcreate", &[options, &fixed].concat())
    }

    fn grow(&self, tree: Uid, size: Bytes) -> Result<(), StorageError> {
        let (group, room) = (&self.pool.group, VolumeGroup::room_for(size));
        for layer in
            group.listing()?.in_use().filter(|volume| layer_of(tree, &volume.name).is_some() && volume.size < room)
        {
            // Whoever needs the room maps it. A frozen LVM would otherwise keep the device of a guest suspended.
            self.change("lvextend", &["--driverloaded=n", &size_option(room), &group.full_name(&layer.name)])?;
        }
        Ok(())
    }

    /// The pool decides what is unused, because restored controllers do not know all disks in a tree.
    fn retire(&self, tree: Uid, names: &[Uid], before: Revision) -> Result<(), StorageError> {
        let group = &self.pool.group;
        if !self.pool.map_tree(tree)? {
            return Ok(());
        }
        let list = TreeFiles::new(&group.directory(), tree).read()?;
        let is_all_unused = match &list {
            Some(list) => list.is_empty(),
            None => names.contains(&tree) && Notes::read(self.pool, &Sidecar::Record.name(tree))?.is_none(),
        };
        let (list, own_notes) = (list.unwrap_or_default(), notes::volume_name(tree));
        let is_unused = |volume: &str| match layer_of(tree, volume) {
            Some(layer) => layer != Layer::BASE && layer.0 < before.0 && !list.layers().contains(&layer),
            None => names.iter().any(|name| volume == notes::volume_name(*name) && list.layer_of(*name).is_err()),
        };
        let (listing, tag) = (group.listing()?, format!("--addtag={RETIRED_TAG}{}", self.number.0));
        let volumes = listing.in_use().filter(|volume| volume.tree == Some(tree)).map(|volume| &volume.name);
        self.change_each(
            "lvchange",
            &tag,
            volumes.filter(|name| **name != own_notes && (is_all_unused || is_unused(name))),
        )?;
        // Last, because a repetition needs the list.
        self.change_each("lvchange", &tag, is_all_unused.then_some(&own_notes).into_iter())
    }

    fn change_each<'a>(
        &self,
        verb: &str,
        option: &str,
        volumes: impl Iterator<Item = &'a String>,
    ) -> Result<(), StorageError> {
        let names: Vec<String> = volumes.map(|volume| self.pool.group.full_name(volume)).collect();
        let arguments: Vec<&str> = [option].into_iter().chain(names.iter().map(String::as_str)).collect();
        if names.is_empty() { Ok(()) } else { self.change(verb, &arguments) }
    }

    fn change(&self, verb: &str, arguments: &[&str]) -> Result<(), StorageError> {
        run(
            self.pool.group.command(verb, "devices/issue_discards=0 global/system_id_source=\"none\"").args(arguments),
            Some(&self.lock),
        )
        .map(drop)
    }
}

fn size_option(size: Bytes) -> String {
    format!("--size={}m", size.0.div_ceil(Bytes::mib(1).0))
}
