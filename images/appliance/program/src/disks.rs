//! Disks of this machine, and whether one of them can be installed on.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use berth_update::command;
use serde::Deserialize;

/// Two system slots, the boot partition, and some room for data.
const MIN_SIZE: u64 = 8_000_000_000;
/// Label of the installer's own root partition on its medium.
const INSTALLER_LABEL: &str = "berth-installer";
/// Label of the data partition until the installation is complete.
pub(crate) const UNFINISHED_LABEL: &str = "berth-unfinished";
/// Label of the data partition afterwards. The initial RAM disk looks for it.
pub(crate) const DATA_LABEL: &str = "berth-data";

/// A block device as `lsblk` describes it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Device {
    pub path: String,
    /// `disk`, `part`, `crypt` and others.
    #[serde(rename = "type")]
    pub kind: String,
    pub size: u64,
    #[serde(rename = "log-sec")]
    pub sector_bytes: u32,
    pub ro: bool,
    pub model: Option<String>,
    pub serial: Option<String>,
    pub partlabel: Option<String>,
    pub fstype: Option<String>,
    pub mountpoints: Vec<Option<String>>,
    pub children: Vec<Device>,
}

#[derive(Deserialize)]
struct Listing {
    blockdevices: Vec<Device>,
}

/// All disks except the installer's medium.
pub(crate) fn list() -> Result<Vec<Device>> {
    let columns = "PATH,TYPE,SIZE,LOG-SEC,RO,MODEL,SERIAL,PARTLABEL,FSTYPE,MOUNTPOINTS";
    parse(&command::output("lsblk", &["--json", "--bytes", "--tree", "--output", columns])?)
}

fn parse(listing: &str) -> Result<Vec<Device>> {
    let Listing { blockdevices } = serde_json::from_str(listing).context("cannot read the output of lsblk")?;
    let is_candidate = |disk: &Device| disk.kind == "disk" && disk.size > 0 && !disk.is_medium();
    Ok(blockdevices.into_iter().filter(is_candidate).collect())
}

impl Device {
    fn has_label(&self, label: &str) -> bool {
        self.partlabel.as_deref() == Some(label) || self.children.iter().any(|child| child.has_label(label))
    }

    pub(crate) fn contains(&self, device: &Path) -> bool {
        fs::canonicalize(&self.path).is_ok_and(|own| own == device)
            || self.children.iter().any(|child| child.contains(device))
    }

    fn is_medium(&self) -> bool {
        self.has_label(INSTALLER_LABEL)
    }

    fn is_mounted(&self) -> bool {
        self.mountpoints.iter().any(Option::is_some) || self.children.iter().any(Self::is_mounted)
    }

    /// What is on the disk. `None` if it is empty, or contains only an installation that was interrupted.
    pub(crate) fn content(&self) -> Option<String> {
        if self.has_label(UNFINISHED_LABEL) {
            return None;
        }
        if self.has_label(DATA_LABEL) || self.has_label(crate::mirror::HALF_LABEL) {
            return Some("an installation of Berth".into());
        }
        match (self.children.len(), &self.fstype) {
            (0, None) => None,
            (0, Some(kind)) => Some(format!("{kind} data")),
            (1, _) => Some("a partition".into()),
            (count, _) => Some(format!("{count} partitions")),
        }
    }

    /// Looks for data without a signature, such as that of an encrypted disk.
    pub(crate) fn unknown_content(&self) -> Result<Option<String>> {
        let mut start = vec![0; 4 << 20];
        File::open(&self.path)?.read_exact_at(&mut start, 0).with_context(|| format!("cannot read {}", self.path))?;
        Ok(start.iter().any(|byte| *byte != 0).then(|| "data".to_owned()))
    }

    /// One line for people.
    pub(crate) fn description(&self) -> String {
        let words = [self.model.as_deref(), self.serial.as_deref()].into_iter().flatten().map(str::trim);
        let name: Vec<_> = words.filter(|word| !word.is_empty()).collect();
        let content = self.content().unwrap_or_else(|| "empty".into());
        let text = format!("{}  {} GB  {}  ({content})", self.path, self.size / 1_000_000_000, name.join(" "));
        text.replace("    (", "  (")
    }

    /// Checks whether the machine can be installed here.
    ///
    /// # Errors
    /// Says why not.
    pub(crate) fn check(&self, erase: bool) -> Result<()> {
        let path = &self.path;
        ensure!(!self.ro, "{path} is read-only");
        ensure!(
            self.size >= MIN_SIZE,
            "{path} is too small: it has {} MB, and at least {} MB are needed",
            self.size / 1_000_000,
            MIN_SIZE / 1_000_000
        );
        ensure!(!self.is_mounted(), "{path} is in use");
        if let (Some(content), false) = (self.content(), erase) {
            bail!("{path} contains {content}; to overwrite it, set erase = true, or choose another disk");
        }
        Ok(())
    }
}

/// The disk that the answers name.
///
/// # Errors
/// If there is none, or `auto` is not clear.
pub(crate) fn choose<'a>(disks: &'a [Device], desired: &str) -> Result<&'a Device> {
    let listed = || disks.iter().map(Device::description).collect::<Vec<_>>().join("\n  ");
    ensure!(!disks.is_empty(), "this machine has no disk besides the installation medium");
    if desired == "auto" {
        let mut large = disks.iter().filter(|disk| disk.size >= MIN_SIZE && !disk.ro);
        return match (large.next(), large.next()) {
            (Some(disk), None) => Ok(disk),
            (None, _) => disks.first().context("there is no disk"),
            (Some(_), Some(_)) => bail!("disk = \"auto\" needs a machine with one disk; it has:\n  {}", listed()),
        };
    }
    // A link such as /dev/disk/by-id/… is resolved; lsblk knows only the device itself.
    let path = fs::canonicalize(desired).map_or_else(|_| desired.to_owned(), |path| path.display().to_string());
    disks
        .iter()
        .find(|disk| disk.path == path)
        .with_context(|| format!("there is no disk {desired:?} to install on; this machine has:\n  {}", listed()))
}

pub(crate) fn partition(disk: &str, number: u8) -> String {
    let separator = if disk.ends_with(|letter: char| letter.is_ascii_digit()) { "p" } else { "" };
    format!("{disk}{separator}{number}")
}

/// Erases a disk, and gives it the partitions of `/usr/lib/berth/LAYOUT.repart.d`.
pub(crate) fn write_partitions(disk: &str, layout: &str, options: &[&str]) -> Result<()> {
    let definitions = format!("--definitions=/usr/lib/berth/{layout}.repart.d");
    // Without a seed of its own, each disk of a machine would get the same UUIDs.
    let words = ["--dry-run=no", "--empty=force", "--seed=random", &definitions, disk];
    command::output("systemd-repart", &[&words, options].concat())?;
    command::output("udevadm", &["settle"]).map(drop)
}

pub(crate) fn partition_uuid(disk: &str, number: u8) -> Result<String> {
    Ok(command::output("sfdisk", &["--part-uuid", disk, &number.to_string()])?.trim().to_lowercase())
}

pub(crate) fn set_label(disk: &str, number: u8, label: &str) -> Result<()> {
    command::output("sfdisk", &["--lock", "--part-label", disk, &number.to_string(), label])?;
    command::output("udevadm", &["settle"]).map(drop)
}

pub(crate) fn with_mounted(partition: &str, work: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    const MOUNT_POINT: &str = "/run/berth-partition";
    // A process that was killed has left its mount, which would keep that disk in use.
    _ = command::output("umount", &[MOUNT_POINT]);
    command::output("mount", &["--mkdir", partition, MOUNT_POINT])?;
    let result = work(Path::new(MOUNT_POINT));
    command::output("umount", &[MOUNT_POINT])?;
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTING: &str = r#"{"blockdevices": [
        {"path":"/dev/sda","type":"disk","size":3000000000,"ro":false,"children":[
            {"path":"/dev/sda2","type":"part","size":2,"ro":false,"partlabel":"berth-installer"}]},
        {"path":"/dev/nvme0n1","type":"disk","size":480000000000,"ro":false,"model":"Micron 7450 ","serial":"A1"},
        {"path":"/dev/sdb","type":"disk","size":1000000000,"ro":false,"fstype":"ext4","mountpoints":[null]},
        {"path":"/dev/sr0","type":"rom","size":1000,"ro":false}
    ]}"#;

    #[test]
    fn only_clear_choices_are_made() {
        let mut disks = parse(LISTING).unwrap();
        assert_eq!(disks.iter().map(|disk| &*disk.path).collect::<Vec<_>>(), ["/dev/nvme0n1", "/dev/sdb"]);
        assert_eq!(disks[0].description(), "/dev/nvme0n1  480 GB  Micron 7450 A1  (empty)");
        assert_eq!(choose(&disks, "auto").unwrap().path, "/dev/nvme0n1");
        assert_eq!(choose(&disks, "/dev/sdb").unwrap().path, "/dev/sdb");
        let missing = choose(&disks, "/dev/sda").unwrap_err().to_string();
        assert!(missing.contains("/dev/nvme0n1  480 GB"), "{missing}");
        disks[1].size = MIN_SIZE;
        assert!(choose(&disks, "auto").unwrap_err().to_string().contains("one disk"));
        assert!(choose(&[], "auto").unwrap_err().to_string().contains("no disk"));
    }

    #[test]
    fn used_and_small_disks_are_refused() {
        let disk = Device { path: "/dev/sda".into(), kind: "disk".into(), size: MIN_SIZE, ..Device::default() };
        disk.check(false).unwrap();
        let part = |label: &str, mounted: Option<&str>| Device {
            partlabel: Some(label.into()),
            mountpoints: vec![mounted.map(str::to_owned)],
            ..Device::default()
        };
        let with = |children: &[Device]| Device { children: children.to_vec(), ..disk.clone() };
        with(&[part("", None), part(UNFINISHED_LABEL, None)]).check(false).unwrap();
        for (disk, erase, expected) in [
            (Device { size: MIN_SIZE - 1, ..disk.clone() }, true, "too small"),
            (Device { ro: true, ..disk.clone() }, true, "read-only"),
            (Device { fstype: Some("LVM2_member".into()), ..disk.clone() }, false, "contains LVM2_member data"),
            (with(&[part("", None)]), false, "contains a partition"),
            (with(&[part("", None), part(DATA_LABEL, None)]), false, "contains an installation of Berth"),
            (with(&[part("", Some("/"))]), true, "in use"),
        ] {
            let refused = disk.check(erase).unwrap_err().to_string();
            assert!(refused.contains(expected), "{refused}");
        }
        with(&[part("", None)]).check(true).unwrap();
    }
}
