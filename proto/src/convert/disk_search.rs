//! Conversions of the search for disks, which restored controllers send to hosts.

use berth_model::storage::{CopiedDisk, DiskListing, DiskOwner, DiskSearch, FoundDisk};
use berth_model::{Bytes, Incarnation, Revision};

use super::host_storage::{parse_optional, to_text};
use super::{ConvertError, convert_each, convert_optional, each_to_wire, parse_each, parse_field};
use crate::v1;

impl From<&DiskOwner> for v1::HostDiskOwner {
    fn from(owner: &DiskOwner) -> Self {
        let DiskOwner { volume, incarnation, revision } = owner;
        Self { volume: volume.to_string(), incarnation: incarnation.0, revision: revision.0 }
    }
}

impl TryFrom<v1::HostDiskOwner> for DiskOwner {
    type Error = ConvertError;

    fn try_from(wire: v1::HostDiskOwner) -> Result<Self, ConvertError> {
        let v1::HostDiskOwner { volume, incarnation, revision } = wire;
        let volume = parse_field(&volume, "volume")?;
        Ok(Self { volume, incarnation: Incarnation(incarnation), revision: Revision(revision) })
    }
}

impl From<&DiskSearch> for v1::HostDiskSearch {
    fn from(search: &DiskSearch) -> Self {
        let DiskSearch { pools, skipped } = search;
        Self { pools: each_to_wire(pools), skipped: skipped.iter().map(ToString::to_string).collect() }
    }
}

impl TryFrom<v1::HostDiskSearch> for DiskSearch {
    type Error = ConvertError;

    fn try_from(wire: v1::HostDiskSearch) -> Result<Self, ConvertError> {
        let v1::HostDiskSearch { pools, skipped } = wire;
        Ok(Self {
            pools: convert_each(pools, "pools")?,
            skipped: parse_each(&skipped, "skipped")?.into_iter().collect(),
        })
    }
}

impl From<&FoundDisk> for v1::HostFoundDisk {
    fn from(disk: &FoundDisk) -> Self {
        let FoundDisk { volume, pool, id, device, is_standalone, provenance, owner, tree, needed_backup } = disk;
        let copied = provenance.clone().map(|provenance| CopiedDisk { provenance, stored: Bytes(0) });
        Self {
            volume: volume.to_string(),
            pool: pool.to_string(),
            id: id.to_string(),
            device: device.clone(),
            is_standalone: *is_standalone,
            copied: copied.as_ref().map(Into::into),
            owner: owner.as_ref().map(Into::into),
            tree: to_text(*tree),
            needed_backup: needed_backup.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<v1::HostFoundDisk> for FoundDisk {
    type Error = ConvertError;

    fn try_from(wire: v1::HostFoundDisk) -> Result<Self, ConvertError> {
        let v1::HostFoundDisk { volume, pool, id, device, is_standalone, copied, owner, tree, needed_backup } = wire;
        let copied: Option<CopiedDisk> = convert_optional(copied, "copied")?;
        Ok(Self {
            volume: parse_field(&volume, "volume")?,
            pool: parse_field(&pool, "pool")?,
            id: parse_field(&id, "id")?,
            device,
            is_standalone,
            provenance: copied.map(|copied| copied.provenance),
            owner: convert_optional(owner, "owner")?,
            tree: parse_optional(tree, "tree")?,
            needed_backup: convert_optional(needed_backup, "needed_backup")?,
        })
    }
}

impl From<&DiskListing> for v1::HostDiskListing {
    fn from(listing: &DiskListing) -> Self {
        let DiskListing { disks, completed, open } = listing;
        let completed = completed.iter().map(|(pool, ids)| {
            (pool.to_string(), v1::HostNames { items: ids.iter().map(ToString::to_string).collect() })
        });
        Self { disks: each_to_wire(disks), completed: completed.collect(), open: open.iter().cloned().collect() }
    }
}

impl TryFrom<v1::HostDiskListing> for DiskListing {
    type Error = ConvertError;

    fn try_from(wire: v1::HostDiskListing) -> Result<Self, ConvertError> {
        let v1::HostDiskListing { disks, completed, open } = wire;
        let completed = completed.into_iter().map(|(pool, ids)| {
            Ok((parse_field(&pool, "completed")?, parse_each(&ids.items, "completed")?.into_iter().collect()))
        });
        Ok(Self {
            disks: convert_each(disks, "disks")?,
            completed: completed.collect::<Result<_, ConvertError>>()?,
            open: open.into_iter().collect(),
        })
    }
}
