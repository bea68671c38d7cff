//! A system on two disks (decision 41). Each has a boot partition of its own, and its half of a RAID 1 with all other partitions.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use berth_proto::v1;
use berth_update::command;

use crate::disks::{self, Device};
use crate::{boot_partition, trial};

/// The initial RAM disk assembles it under this name.
pub(crate) const DEVICE: &str = "/dev/md126";
const SYSFS: &str = "/sys/block/md126";
pub(crate) const HALF_LABEL: &str = "berth-mirror";
/// The boot partition, and the headers of partitions and RAID.
const OVERHEAD_BYTES: u64 = 520 << 20;

/// Paths of whole disks.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct State {
    pub(crate) complete: Vec<String>,
    filling: Option<String>,
}

impl State {
    /// Empty if there is none.
    pub(crate) fn problem(&self) -> String {
        match (&self.complete[..], &self.filling) {
            ([_, _, ..], _) => String::new(),
            (_, Some(disk)) => format!("the system is being copied to {disk}"),
            (disks, None) => {
                format!("the system is only on {}: its other disk has failed or is missing", disks.concat())
            }
        }
    }
}

/// None if the system is on one disk by design.
pub(crate) fn state() -> Result<Option<State>> {
    read_state(&Path::new(SYSFS).join("md"))
}

fn read_state(directory: &Path) -> Result<Option<State>> {
    let Ok(entries) = fs::read_dir(directory) else { return Ok(None) };
    let mut state = State::default();
    for entry in entries {
        let half = entry?.path();
        // Each half also has a link with its number.
        if half.is_symlink() {
            continue;
        }
        // The link of a disk that was pulled leads nowhere.
        let Ok(partition) = fs::canonicalize(half.join("block")) else { continue };
        let name = partition.parent().and_then(Path::file_name).context("a partition has a disk")?;
        let (disk, flags) = (format!("/dev/{}", name.display()), fs::read_to_string(half.join("state"))?);
        match (flags.contains("faulty"), flags.contains("in_sync")) {
            (true, _) => {}
            (false, true) => state.complete.push(disk),
            (false, false) => state.filling = Some(disk),
        }
    }
    state.complete.sort();
    Ok(Some(state))
}

/// Lets the next start refuse a disk that has dropped out. Neither disk could tell it that while the other is missing.
pub(crate) fn note_in_firmware(complete: &[String]) -> Result<()> {
    const VARIABLE: &str = "/sys/firmware/efi/efivars/BerthMirror-6c1f0d52-93b7-4e0a-8d46-2b5a7e91c3f4";
    /// Kept without power, and visible before and after the start.
    const ATTRIBUTES: [u8; 4] = [7, 0, 0, 0];
    let mut words = vec![fs::read_to_string(format!("{SYSFS}/md/uuid"))?.trim().to_owned()];
    for disk in complete {
        words.push(disks::partition_uuid(disk, 2)?);
    }
    let content = [&ATTRIBUTES, words.join(" ").as_bytes()].concat();
    match fs::read(VARIABLE) {
        Ok(noted) if noted == content => return Ok(()),
        Ok(_) => drop(command::output("chattr", &["-i", VARIABLE])?),
        Err(_) => {}
    }
    fs::write(VARIABLE, content).context("the firmware does not store which disks are up to date")
}

pub(crate) fn check_pair(first: &Device, second: &Device) -> Result<()> {
    ensure!(first.path != second.path, "a mirror needs another disk than {}", first.path);
    ensure!(
        first.sector_bytes == second.sector_bytes,
        "{} and {} have sectors of different sizes",
        first.path,
        second.path
    );
    Ok(())
}

/// Erases a disk, and returns the path of its half. The installer renames that when it is complete.
fn prepare(disk: &str) -> Result<String> {
    disks::write_partitions(disk, "mirror", &[])?;
    let half = disks::partition(disk, 2);
    // A disk that was part of the mirror before may have been started alone since.
    command::output("wipefs", &["--all", &half])?;
    Ok(half)
}

pub(crate) fn create(disks: [&Device; 2]) -> Result<()> {
    // A disk that replaces one of them may be a little smaller.
    let size = format!("--size={}M", (disks[0].size.min(disks[1].size) / 100 * 99 - OVERHEAD_BYTES) >> 20);
    let halves = [prepare(&disks[0].path)?, prepare(&disks[1].path)?];
    // Nothing reads what it has not written, so the halves need no first copy.
    let options = [
        "--run",
        "--level=1",
        "--raid-devices=2",
        "--metadata=1.2",
        "--data-offset=4M",
        "--bitmap=internal",
        "--assume-clean",
    ];
    command::output("mdadm", &[&["--create", DEVICE, &size][..], &options, &[&halves[0], &halves[1]]].concat())?;
    command::output("udevadm", &["settle"]).map(drop)
}

pub(crate) fn stop() -> Result<()> {
    if state()?.is_some() {
        command::output("udevadm", &["settle"])?;
        command::output("mdadm", &["--stop", DEVICE])?;
    }
    Ok(())
}

/// `luns`: the devices of pools, by name or path.
pub(crate) fn replace_disk(request: &v1::ReplaceSystemDiskRequest, luns: &[String]) -> Result<()> {
    let v1::ReplaceSystemDiskRequest { device, erase, .. } = request;
    ensure!(device.starts_with("/dev/"), "name the disk by its path, such as /dev/sdb");
    ensure!(erase.is_empty() || erase == device, "erase must name the same disk again, {device}");
    let _lock = trial::lock()?;
    let state = state()?.context("this machine was installed without a mirror")?;
    boot_partition::mount_current(state.complete.clone())?;
    for gone in ["failed", "detached"] {
        command::output("mdadm", &[DEVICE, "--fail", "detached", "--remove", gone])?;
    }
    let all = disks::list()?;
    let disk = disks::choose(&all, device)?;
    let members: Vec<_> = state.complete.iter().chain(&state.filling).collect();
    if members.len() > 1 {
        ensure!(members.contains(&&disk.path), "the mirror has both disks");
        return Ok(());
    }
    check_pair(disks::choose(&all, &state.complete.concat())?, disk)?;
    check_unused(disk, luns)?;
    if let Some(content) = disk.content().or(disk.unknown_content()?) {
        ensure!(!erase.is_empty(), "{device} contains {content}; to overwrite it, name it as the disk to erase");
    }
    let needed = fs::read_to_string(format!("{SYSFS}/size"))?.trim().parse::<u64>()? * 512 + OVERHEAD_BYTES;
    ensure!(disk.size >= needed, "{device} is too small: the mirror needs {} MB", needed / 1_000_000 + 1);
    disk.check(true)?;
    let half = prepare(&disk.path)?;
    // Before it can count as complete, and so be taken for the original.
    boot_partition::copy(&boot_partition::mount_point()?, &disk.path, |_| Ok(()))?;
    disks::set_label(&disk.path, 2, HALF_LABEL)?;
    command::output("mdadm", &[DEVICE, "--add", &half]).map(drop)
}

fn check_unused(disk: &Device, luns: &[String]) -> Result<()> {
    let of_ceph = fs::read_dir("/var/lib/ceph/osd").into_iter().flatten().flatten().map(|osd| osd.path().join("block"));
    for used in luns.iter().map(|lun| Path::new("/dev/disk/by-id").join(lun)).chain(of_ceph).flat_map(fs::canonicalize)
    {
        ensure!(!disk.contains(&used), "{} belongs to a pool", disk.path);
    }
    let own_volumes = fs::read_to_string("/etc/lvm/devices/system.devices").unwrap_or_default();
    let mut of_lvm = own_volumes.split_whitespace().filter_map(|word| word.strip_prefix("DEVNAME="));
    ensure!(!of_lvm.any(|path| disk.contains(Path::new(path))), "{} belongs to a volume group", disk.path);
    let exclusive = File::options().read(true).custom_flags(nix::libc::O_EXCL).open(&disk.path);
    exclusive.map(drop).with_context(|| format!("{} is in use", disk.path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn each_working_half_counts_once() {
        let sysfs = tempfile::tempdir().unwrap();
        for (number, (disk, flags)) in
            [("sda", "faulty,in_sync"), ("sdb", "in_sync"), ("sdc", "spare")].iter().enumerate()
        {
            let [half, partition, link] = [format!("dev-{disk}2"), format!("{disk}/{disk}2"), format!("rd{number}")]
                .map(|path| sysfs.path().join(path));
            [&half, &partition].into_iter().try_for_each(fs::create_dir_all).unwrap();
            fs::write(half.join("state"), flags).unwrap();
            symlink(partition, half.join("block")).unwrap();
            symlink(half, link).unwrap();
        }
        let expected = State { complete: vec!["/dev/sdb".into()], filling: Some("/dev/sdc".into()) };
        assert_eq!(read_state(sysfs.path()).unwrap(), Some(expected));
    }
}
