//! Pools of raw disks in a thin pool of LVM. The marker is a tag of the thin pool.
//!
//! A volume is filled under a temporary name and then renamed, so one with its final name has its whole image, also
//! after a crash. A thin pool has no directory, so the sidecars of its disks are in the built-in pool.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use berth_model::Bytes;
use berth_model::host::StoragePool;
use berth_model::storage::{DiskFile, PoolCapabilities, PoolKind, PoolOnHost, PoolProbe};

use super::{CloneSource, Pool, write_image};
use crate::directory::Directory;
use crate::images::BaseImage;
use crate::monitor::Monitor;
use crate::overlay::DiskDirectory;
use crate::{StorageError, program};

#[derive(Debug)]
pub(super) struct ThinPool {
    group: String,
    /// The thin pool as it was when it was opened.
    status: LogicalVolume,
    kind: PoolKind,
    local: Arc<DiskDirectory>,
}

/// One line of `lvs`.
#[derive(Debug)]
struct LogicalVolume {
    name: String,
    attributes: String,
    size: Bytes,
    used: Bytes,
    is_metadata_full: bool,
    thin_pool: String,
    tags: String,
}

impl LogicalVolume {
    fn find(group: &str, name: &str) -> Result<Option<Self>, StorageError> {
        let columns = "lv_name,lv_attr,lv_size,data_percent,metadata_percent,pool_lv,lv_tags";
        let selection = format!("lv_name=\"{name}\"");
        let line = lvm(&[
            "lvs",
            "--noheadings",
            "--nosuffix",
            "--units=b",
            "--separator=|",
            "-o",
            columns,
            "-S",
            &selection,
            group,
        ])?;
        let invalid = || StorageError::Pool(format!("lvs printed the unexpected line {line:?}"));
        // In hundredths of a percent. An inactive volume has no figure.
        let share = |text: &str| text.replace('.', "").parse::<u64>().unwrap_or(0);
        match line.trim().split('|').collect::<Vec<_>>()[..] {
            [""] => Ok(None),
            [name, attributes, size, data, metadata, thin_pool, tags] => {
                let size = Bytes(size.parse().map_err(|_| invalid())?);
                let used = Bytes(size.0.saturating_mul(share(data)) / 10_000);
                Ok(Some(Self {
                    name: name.into(),
                    attributes: attributes.into(),
                    size,
                    used,
                    is_metadata_full: share(metadata) >= 9_500,
                    thin_pool: thin_pool.into(),
                    tags: tags.into(),
                }))
            }
            _ => Err(invalid()),
        }
    }

    fn get(group: &str, name: &str) -> Result<Self, StorageError> {
        Self::find(group, name)?
            .ok_or_else(|| StorageError::Pool(format!("the logical volume {group}/{name} does not exist")))
    }

    fn is_active(&self) -> bool {
        self.attributes.get(4..5) == Some("a")
    }

    fn free(&self) -> Bytes {
        if self.is_metadata_full { Bytes(0) } else { self.size.saturating_sub(self.used) }
    }
}

impl ThinPool {
    pub(super) fn open(
        group: &str,
        name: &str,
        probe: &PoolProbe,
        local: Arc<DiskDirectory>,
    ) -> Result<Self, StorageError> {
        let full_name = format!("{group}/{name}");
        let unusable =
            |problem: &str| Err(StorageError::Pool(format!("{full_name:?} of pool {} {problem}", probe.pool.name)));
        let is_name = |name: &str| {
            !name.is_empty()
                && !name.starts_with(['-', '.'])
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "+_.-".contains(c))
        };
        if !is_name(group) || !is_name(name) {
            return unusable("is not the name of a logical volume");
        }
        let mut status = LogicalVolume::get(group, name)?;
        if !status.attributes.starts_with('t') {
            return unusable("is not a thin pool; create one with `lvcreate --type thin-pool`");
        }
        if status.attributes.get(7..8) != Some("z") {
            return unusable("would show guests the data of deleted volumes; change that with `lvchange --zero y`");
        }
        let marker = format!("berth-pool-{}", probe.pool.uid);
        if !status.tags.split(',').any(|tag| tag == marker) {
            if !probe.may_initialise {
                return unusable(&format!("lacks the tag {marker}; check that it is the right thin pool"));
            }
            lvm(&["lvchange", "--addtag", &marker, &full_name])?;
        }
        if !status.is_active() {
            lvm(&["lvchange", "-ay", &full_name])?;
            status = LogicalVolume::get(group, name)?;
        }
        Ok(Self { group: group.into(), status, kind: probe.pool.kind.clone(), local })
    }

    fn device(&self, name: &str) -> String {
        format!("/dev/{}/{name}", self.group)
    }

    fn find(&self, name: &str) -> Result<Option<LogicalVolume>, StorageError> {
        Ok(LogicalVolume::find(&self.group, name)?.filter(|volume| volume.thin_pool == self.status.name))
    }

    fn remove_volume(&self, name: &str) -> Result<(), StorageError> {
        if self.find(name)?.is_some() {
            lvm(&["lvremove", "--yes", &self.device(name)])?;
        }
        Ok(())
    }
}

impl Pool for ThinPool {
    fn state(&self) -> Result<PoolOnHost, StorageError> {
        let space = StoragePool::with_rounded_free(self.status.size, self.status.free());
        Ok(PoolOnHost::Ready { space, capabilities: self.capabilities()?, devices: Vec::new() })
    }

    fn capabilities(&self) -> Result<PoolCapabilities, StorageError> {
        Ok(PoolCapabilities { reflink: true, thin: true, direct_io: true, ..PoolCapabilities::default() })
    }

    fn directory(&self) -> &Directory {
        self.local.directory()
    }

    fn path(&self, file: &DiskFile) -> Result<PathBuf, StorageError> {
        Ok(self.device(&volume_name(file)).into())
    }

    fn activate(&self, file: &DiskFile) -> Result<bool, StorageError> {
        let Some(volume) = self.find(&volume_name(file))? else { return Ok(false) };
        if !volume.is_active() {
            lvm(&["lvchange", "-ay", "--ignoreactivationskip", &self.device(&volume.name)])?;
        }
        Ok(true)
    }

    fn create(&self, file: &DiskFile, image: Option<&BaseImage>, monitor: &Monitor) -> Result<(), StorageError> {
        let (temporary, size) = (temporary_name(file), format!("{}b", file.size.0));
        self.remove_volume(&temporary)?;
        lvm(&[
            "lvcreate",
            "--yes",
            "--name",
            &temporary,
            "--virtualsize",
            &size,
            "--thinpool",
            &self.status.name,
            &self.group,
        ])?;
        write_image(image, Path::new(&self.device(&temporary)), monitor)?;
        lvm(&["lvrename", &self.group, &temporary, &volume_name(file)]).map(drop)
    }

    fn grow(&self, file: &DiskFile, _: Option<&BaseImage>) -> Result<(), StorageError> {
        let volume = LogicalVolume::get(&self.group, &volume_name(file))?;
        if volume.size < file.size {
            lvm(&["lvextend", "--size", &format!("{}b", file.size.0), &self.device(&volume.name)])?;
        }
        Ok(())
    }

    fn clone_obstacle(&self, source: CloneSource<'_>) -> Result<Option<String>, StorageError> {
        Ok((source.location.pool.kind != self.kind).then(|| "the source is not in the same thin pool".into()))
    }

    fn clone_disk(&self, source: CloneSource<'_>, target: &DiskFile) -> Result<(), StorageError> {
        let original = self.device(&volume_name(&source.location.file));
        lvm(&["lvcreate", "--snapshot", "--setactivationskip=n", "--name", &volume_name(target), &original]).map(drop)
    }

    fn stored(&self, file: &DiskFile) -> Result<Bytes, StorageError> {
        Ok(LogicalVolume::get(&self.group, &volume_name(file))?.used)
    }

    fn remove(&self, file: &DiskFile) -> Result<(), StorageError> {
        self.remove_volume(&temporary_name(file))?;
        self.remove_volume(&volume_name(file))
    }
}

/// Free space in the thin pool of the device `/dev/GROUP/NAME`.
pub(super) fn free_space_for(device: &Path) -> Result<Bytes, StorageError> {
    let part = |index| device.iter().nth(index).unwrap_or_default().to_string_lossy();
    let volume = LogicalVolume::get(&part(2), &part(3))?;
    Ok(LogicalVolume::get(&part(2), &volume.thin_pool)?.free())
}

fn volume_name(file: &DiskFile) -> String {
    format!("berth-{}", file.id)
}

fn temporary_name(file: &DiskFile) -> String {
    format!("berth-{}.new", file.id)
}

fn lvm(arguments: &[&str]) -> Result<String, StorageError> {
    // Not ended with the daemon: LVM suspends devices while it changes them, and must get to resume them.
    program::output(
        std::process::Command::new("lvm").args(arguments).env("LC_ALL", "C").env("LVM_SUPPRESS_FD_WARNINGS", "1"),
    )
    .map_err(|message| StorageError::Pool(format!("{} failed: {message}", arguments[0])))
}
