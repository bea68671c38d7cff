//! Checks that a disk may be taken, and marks it with one partition whose UUID the leader has chosen.
//!
//! From then on the disk is found only by that UUID, because names such as `/dev/sdb` change.

use std::fs::{self, File};
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use berth_model::Bytes;
use berth_proto::v1;
use nix::fcntl::OFlag;

use super::system::{run, run_with_input};

const MIN_SIZE: Bytes = Bytes::gib(5);
/// Ceph's type for the partition of a BlueStore.
const PARTITION_TYPE: &str = "CAFECAFE-9B03-4F30-B4C6-B4B80CEFF106";
/// So much is read at each end of a disk, and overwritten at its start.
const EDGE_BYTES: usize = 4 << 20;
const SAMPLES: u64 = 256;
const SAMPLE_BYTES: usize = 64 << 10;

pub(super) fn partition_path(uid: &str) -> String {
    format!("/dev/disk/by-partuuid/{uid}")
}

/// Path and size of the disk with this partition; none if it is missing.
pub(super) fn disk_of(uid: &str) -> Option<(String, u64)> {
    let partition = fs::canonicalize(partition_path(uid)).ok()?;
    let in_sysfs = fs::canonicalize(Path::new("/sys/class/block").join(partition.file_name()?)).ok()?;
    let disk = in_sysfs.parent()?;
    let sectors: u64 = fs::read_to_string(disk.join("size")).ok()?.trim().parse().ok()?;
    Some((format!("/dev/{}", disk.file_name()?.to_str()?), sectors * 512))
}

/// The kernel refuses this while the disk or one of its partitions is mounted, or used by swap, LVM, RAID, multipath or Ceph.
fn open_exclusively(path: &str) -> Result<File> {
    match File::options().read(true).write(true).custom_flags(OFlag::O_EXCL.bits()).open(path) {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            bail!("{path} is in use: it is mounted, or belongs to swap, LVM, RAID, multipath or Ceph")
        }
        opened => opened.with_context(|| format!("cannot open {path}")),
    }
}

/// Whether an interrupted attempt has written the partition, which the kernel may not know yet.
pub(super) fn is_marked(disk: &v1::HostCephNewDisk) -> bool {
    let has_it = || {
        run("sfdisk", &["--part-uuid", &disk.device, "1"]).is_ok_and(|uid| uid.trim().eq_ignore_ascii_case(&disk.uid))
    };
    let is_block_device = fs::metadata(&disk.device).is_ok_and(|found| found.file_type().is_block_device());
    disk_of(&disk.uid).is_some() || is_block_device && has_it()
}

/// Returns the kernel's path of a disk that may be taken, and changes nothing. `own` are the UIDs of Ceph's other disks.
pub(super) fn check(disk: &v1::HostCephNewDisk, own: &[&str], luns: &[String]) -> Result<String> {
    let name = &disk.device;
    let is_same_boot = berth_hostsys::boot_id(Path::new("/"))?.0 == disk.boot_id;
    ensure!(is_same_boot, "the host has restarted, so {name} may be another disk now: check it, and add it again");
    let resolved = fs::canonicalize(name).with_context(|| format!("cannot find {name}"))?;
    ensure!(fs::metadata(&resolved)?.file_type().is_block_device(), "{name} is no disk");
    let path = resolved.display().to_string();
    let kind = run("lsblk", &["--nodeps", "--noheadings", "--output", "TYPE", &path])?;
    ensure!(kind.trim() == "disk", "{name} is no whole disk: its type is {}", kind.trim());
    // QEMU does not open a LUN exclusively, and another host may be using it.
    let is_it =
        |lun: &String| fs::canonicalize(PathBuf::from("/dev/disk/by-id").join(lun)).is_ok_and(|lun| lun == resolved);
    ensure!(!luns.iter().any(is_it), "{name} is a LUN of one of Berth's pools");
    ensure!(
        !own.iter().filter_map(|uid| disk_of(uid)).any(|(other, _)| other == path),
        "{name} is a disk of Ceph already"
    );

    let mut file = open_exclusively(&path)?;
    let size = file.seek(SeekFrom::End(0))?;
    ensure!(size >= MIN_SIZE.0, "{name} has {}, but Ceph needs at least {MIN_SIZE}", Bytes::mib(size >> 20));
    if !disk.may_erase {
        let signatures = run("wipefs", &["--no-act", "--noheadings", "--output", "TYPE", &path])?;
        let content = match signatures.split_whitespace().next() {
            Some("gpt" | "dos" | "PMBR") => Some("a partition table"),
            Some(signature) => Some(signature),
            None => has_data(&file, size)
                .with_context(|| format!("cannot read {name}"))?
                .then_some("data of an unknown kind"),
        };
        if let Some(content) = content {
            bail!("{name} holds {content}; to destroy that, name the disk twice: --erase {name}");
        }
    }
    Ok(path)
}

/// Looks at both ends and at samples between them, because reading a large disk takes a day.
fn has_data(file: &File, size: u64) -> io::Result<bool> {
    let edges = [0, size - EDGE_BYTES as u64].map(|offset| (offset, EDGE_BYTES));
    let samples = (1..SAMPLES).map(|number| (size / SAMPLES * number, SAMPLE_BYTES));
    // Some flash memory reads as ones while it is empty.
    let empty = [vec![0; EDGE_BYTES], vec![0xff; EDGE_BYTES]];
    for (offset, length) in edges.into_iter().chain(samples) {
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, offset)?;
        if !empty.iter().any(|empty| empty.starts_with(&bytes)) {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn mark(path: &str, uid: &str) -> Result<()> {
    tracing::info!(disk = path, uid, "taking a disk for Ceph");
    // Otherwise udev would activate what an old partition at the same place holds, such as a volume group.
    clear_start(path)?;
    let table = format!("label: gpt\ntype={PARTITION_TYPE}, uuid={uid}, name=berth-ceph\n");
    run_with_input("sfdisk", &["--quiet", "--lock", "--wipe", "always", "--wipe-partitions", "always", path], &table)
        .map(drop)
}

/// Waits until the partition of a marked disk is there, with the owner that udev's rules give it.
pub(super) fn announce(disk: &v1::HostCephNewDisk) -> Result<()> {
    let partition = partition_path(&disk.uid);
    run("udevadm", &["control", "--reload"])?;
    run("udevadm", &["settle"])?;
    if disk_of(&disk.uid).is_none() {
        run("partx", &["--update", &disk.device])?;
        run("udevadm", &["wait", &partition])?;
    }
    run("udevadm", &["trigger", "--settle", &partition]).map(drop)
}

/// Overwrites the place of most labels, also that of Ceph.
pub(super) fn clear_start(path: &str) -> Result<()> {
    let file = open_exclusively(path)?;
    file.write_all_at(&vec![0; EDGE_BYTES], 0)
        .and_then(|()| file.sync_all())
        .with_context(|| format!("cannot write to {path}"))
}

/// Removes Ceph's label and the partition. The data stays.
pub(super) fn unmark(uid: &str) -> Result<()> {
    let Some((disk, _)) = disk_of(uid) else { return Ok(()) };
    clear_start(&partition_path(uid))?;
    run("wipefs", &["--all", "--lock", &disk]).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_byte_at_an_end_or_in_a_sample_is_data() {
        let size = MIN_SIZE.0;
        for offset in [None, Some(0), Some(3 << 20), Some(size / 2), Some(size - 1)] {
            let file = tempfile::tempfile().unwrap();
            file.set_len(size).unwrap();
            if let Some(offset) = offset {
                file.write_all_at(&[7], offset).unwrap();
            }
            assert_eq!(has_data(&file, size).unwrap(), offset.is_some(), "{offset:?}");
        }
    }

    #[test]
    fn name_from_another_boot_and_a_file_are_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let this_boot = berth_hostsys::boot_id(Path::new("/")).unwrap().0;
        for (boot_id, expected) in [("earlier".into(), "has restarted"), (this_boot, "is no disk")] {
            let disk = v1::HostCephNewDisk {
                device: file.path().display().to_string(),
                boot_id,
                may_erase: true,
                uid: String::new(),
            };
            let error = check(&disk, &[], &[]).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
