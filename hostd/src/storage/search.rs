//! Lists the disks of volumes, for controllers that were restored from a backup and may not know them.
//!
//! A job stores the volume of each disk beside it. For a disk of release 0.2, only a marker of [`moved`] can tell it.

use std::collections::BTreeSet;
use std::path::Path;

use berth_hoststorage::disk::Disk;
use berth_hoststorage::layers::TreeFiles;
use berth_hoststorage::moved;
use berth_hoststorage::notes::Notes;
use berth_hoststorage::sidecar::Sidecar;
use berth_model::storage::{
    CopyMethod, DiskFile, DiskListing, DiskLocation, DiskOwner, DiskSearch, FoundDisk, InTree, PoolRef, Provenance,
    SnapshotConsistency,
};
use berth_model::{Bytes, Name, Revision, Stamp, Uid, VolumeUid};
use serde::{Deserialize, Serialize};

use super::outcome::{Result, failure};
use super::record::Record;
use super::tasks::Tasks;

/// Content of [`Sidecar::Owner`]. Stored as JSON, so fields may be added but not changed.
#[derive(Serialize, Deserialize)]
struct OwnerFile {
    owner: DiskOwner,
    /// Pools without a directory keep their sidecars in the built-in one.
    pool: Name,
    device: Option<String>,
    #[serde(default)]
    tree: Option<Uid>,
}

impl OwnerFile {
    fn read(dir: &dyn Notes, disk: Uid) -> Result<Option<Self>> {
        let name = Sidecar::Owner.name(disk);
        let file = dir.read(&name)?.map(|json| serde_json::from_slice(&json)).transpose();
        file.map_err(|_| failure!("{name} is damaged"))
    }
}

/// Call this before the disk is written, so that a complete disk always has its owner.
pub(super) fn write_owner(disk: &Disk, owner: DiskOwner) -> Result<()> {
    let DiskFile { pool, device, .. } = disk.location.file.clone();
    Ok(disk.write_sidecar(
        Sidecar::Owner,
        &serde_json::to_vec(&OwnerFile { owner, pool, device, tree: disk.location.file.tree() })?,
    )?)
}

/// Lets a restored cluster find a disk that replaces a lost one. It has another name than its volume, and no job writes it.
pub(super) fn describe_replacement(disk: &Disk, volume: VolumeUid, stamp: Stamp) -> Result<()> {
    let file = &disk.location.file;
    if !file.is_created_on_use || file.id == volume.0 || disk.is_device() || Record::read(disk)?.is_some() {
        return Ok(());
    }
    write_owner(disk, DiskOwner { volume, incarnation: stamp.incarnation, revision: Revision(stamp.epoch.0) })?;
    let method = if disk.is_overlay()? { CopyMethod::Overlay } else { CopyMethod::FullCopy };
    let provenance = Provenance { method, reason: "it replaces a disk on a dead host".into() };
    Record::new(0, provenance, SnapshotConsistency::Offline).write(disk)
}

impl Tasks {
    /// A pool that cannot be read is left out. Blocks.
    pub fn list_disks(&self, search: &DiskSearch) -> Result<DiskListing> {
        let mut listing = DiskListing { open: self.open_disks()?, ..DiskListing::default() };
        for pool in search.pools.iter().filter(|pool| !search.skipped.contains(&pool.name)) {
            match self.list_pool(pool, &search.pools) {
                Ok((disks, completed)) => {
                    listing.disks.extend(disks);
                    listing.completed.insert(pool.name.clone(), completed);
                }
                Err(error) => tracing::warn!(pool = %pool.name, %error, "cannot list the disks of a pool"),
            }
        }
        Ok(listing)
    }

    fn open_disks(&self) -> Result<BTreeSet<String>> {
        let (libvirt, mut open) = (&self.storage.libvirt, BTreeSet::new());
        for domain in libvirt.scan()?.iter().filter(|domain| domain.state.is_active()) {
            let disks = libvirt.live_domain(domain.metadata.vm)?.map_or_default(|live| live.disks);
            open.extend(disks.iter().filter_map(|disk| disk_name(&disk.path)));
        }
        Ok(open)
    }

    /// Returns the disks that the files in a pool name, and the IDs of those that a job has completed there.
    fn list_pool(&self, pool: &PoolRef, all_pools: &[PoolRef]) -> Result<(Vec<FoundDisk>, BTreeSet<Uid>)> {
        let opened = self.storage.pools.open(pool)?;
        let dir = opened.notes();
        let (names, mut disks) = (dir.names()?, Vec::new());
        for id in names.iter().filter_map(|name| Sidecar::Owner.disk_of(name)) {
            if let Some(file) = OwnerFile::read(dir, id)?.filter(|file| file.pool == pool.name) {
                disks.extend(self.inspect(file.owner.volume, pool, id, file.device)?);
            }
        }
        // Other pools use the directory of the built-in one, which lists its markers itself.
        let markers = names.iter().filter(|_| pool.kind.has_overlays()).filter_map(|name| moved::marked_disk(name));
        for volume in markers {
            match self.follow_marker(dir, VolumeUid(volume), all_pools) {
                Ok(disk) => disks.extend(disk),
                Err(error) => tracing::debug!(%volume, %error, "cannot find the disk that a marker names"),
            }
        }
        Ok((disks, names.iter().filter_map(|name| Sidecar::Record.disk_of(name)).collect()))
    }

    fn follow_marker(&self, dir: &dyn Notes, volume: VolumeUid, pools: &[PoolRef]) -> Result<Option<FoundDisk>> {
        let Some((name, id)) = moved::read_target(dir, volume.0)? else { return Ok(None) };
        let Some(pool) = pools.iter().find(|pool| pool.name == name) else { return Ok(None) };
        self.inspect(volume, pool, id, None)
    }

    /// `None` if the disk is missing or incomplete. A LUN is listed nevertheless, because its earlier disks are gone.
    fn inspect(&self, volume: VolumeUid, pool: &PoolRef, id: Uid, device: Option<String>) -> Result<Option<FoundDisk>> {
        let owner = OwnerFile::read(self.storage.pools.open(pool)?.notes(), id)?;
        let tree = owner.as_ref().and_then(|file| file.tree);
        let file = DiskFile {
            pool: pool.name.clone(),
            host: None,
            id,
            device: device.clone(),
            series: None,
            size: Bytes(0),
            image: None,
            is_created_on_use: false,
            layers: tree.map(InTree::disk),
        };
        let disk = self.storage.disk(&DiskLocation { pool: pool.clone(), file })?;
        let provenance = Record::read(&disk)?.map(|record| record.provenance()).transpose()?;
        // A disk that is named after its volume was created at its first use, in one step.
        let is_complete = provenance.is_some() || id == volume.0;
        if device.is_none() && !(is_complete && disk.exists()?) {
            return Ok(None);
        }
        Ok(Some(FoundDisk {
            volume,
            pool: pool.name.clone(),
            id,
            device,
            is_standalone: provenance.is_some() && !disk.is_overlay()?,
            provenance,
            owner: owner.map(|file| file.owner),
            needed_backup: disk.needed_backup()?,
            tree,
        }))
    }
}

/// The ID in the path of a file or a thin volume, or the name of a LUN.
fn disk_name(path: &Path) -> Option<String> {
    if let Some(disk) = TreeFiles::disk_at(path) {
        return Some(disk.to_string());
    }
    let name = path.file_name()?.to_str()?;
    Some(name.strip_suffix(".qcow2").or_else(|| name.strip_prefix("berth-")).unwrap_or(name).to_owned())
}
