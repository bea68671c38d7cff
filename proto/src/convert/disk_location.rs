//! Conversions of the locations of disks, which controllers send to hosts.

use berth_model::Bytes;
use berth_model::storage::{DiskFile, DiskLocation, InTree, PoolRef, VmStorage};

use super::host_storage::{parse_optional, to_text};
use super::{ConvertError, convert_required, parse_field};
use crate::v1;

/// What a host of release 0.3 takes for the ID of a file in a tree of layers. It then reports this disk as missing.
const UNKNOWN_TO_OLD_HOSTS: &str = "upgrade-berth-hostd";

impl From<&DiskLocation> for v1::HostDiskLocation {
    fn from(location: &DiskLocation) -> Self {
        let DiskLocation { pool, file } = location;
        let DiskFile { pool: _, host, id, device, series, size, image, is_created_on_use, layers } = file;
        let layered = layers.map(|InTree { tree, is_snapshot }| v1::HostLayeredFile {
            tree: tree.to_string(),
            id: id.to_string(),
            is_created_on_use: *is_created_on_use,
            is_snapshot,
        });
        Self {
            pool: Some(pool.into()),
            host: to_text(*host),
            id: if layered.is_some() { UNKNOWN_TO_OLD_HOSTS.into() } else { id.to_string() },
            device: device.clone(),
            series: to_text(*series),
            size_bytes: size.0,
            image: to_text(*image),
            is_created_on_use: *is_created_on_use && layered.is_none(),
            layered,
        }
    }
}

impl TryFrom<v1::HostDiskLocation> for DiskLocation {
    type Error = ConvertError;

    fn try_from(wire: v1::HostDiskLocation) -> Result<Self, ConvertError> {
        let v1::HostDiskLocation { pool, host, id, device, series, size_bytes, image, is_created_on_use, layered } =
            wire;
        let (id, is_created_on_use, layers) = match layered {
            Some(v1::HostLayeredFile { tree, id, is_created_on_use, is_snapshot }) => {
                (id, is_created_on_use, Some(InTree { tree: parse_field(&tree, "layered.tree")?, is_snapshot }))
            }
            None => (id, is_created_on_use, None),
        };
        let pool: PoolRef = convert_required(pool, "pool")?;
        let file = DiskFile {
            pool: pool.name.clone(),
            host: parse_optional(host, "host")?,
            id: parse_field(&id, "id")?,
            device,
            series: parse_optional(series, "series")?,
            size: Bytes(size_bytes),
            image: parse_optional(image, "image")?,
            layers,
            is_created_on_use,
        };
        Ok(Self { pool, file })
    }
}

impl From<&VmStorage> for v1::HostVmStorage {
    fn from(storage: &VmStorage) -> Self {
        let VmStorage { locations, job } = storage;
        let locations = locations.iter().map(|(volume, location)| (volume.to_string(), location.into())).collect();
        Self { locations, job: to_text(*job) }
    }
}

impl TryFrom<v1::HostVmStorage> for VmStorage {
    type Error = ConvertError;

    fn try_from(wire: v1::HostVmStorage) -> Result<Self, ConvertError> {
        let v1::HostVmStorage { locations, job } = wire;
        let locations = locations.into_iter().map(|(volume, location)| {
            Ok((parse_field(&volume, "locations")?, convert_required(Some(location), "locations")?))
        });
        Ok(Self { locations: locations.collect::<Result<_, ConvertError>>()?, job: parse_optional(job, "job")? })
    }
}
