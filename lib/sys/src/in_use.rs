//! Finds out which PCI devices the host itself uses. If a disk is given to a VM while its filesystem is mounted, data is
//! lost; if a NIC with a route is given away, the host loses its network.
//!
//! This reads only sysfs and procfs, because the daemon may not open block devices. ZFS pools are not visible there.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use berth_model::host::PciAddress;

use crate::{Error, files, memory};

/// The disks and network interfaces that the host uses, each with its path in sysfs and a description of the use.
#[derive(Clone, Debug)]
pub struct DevicesInUse(Vec<(PathBuf, String)>);

impl DevicesInUse {
    /// Finds disks that are mounted, used for swap or part of another device, and interfaces that are in use.
    pub fn read(root: &Path) -> Result<Self, Error> {
        let mut claims = Vec::new();
        let claimed = claimed_disks(root)?;
        let disks = list_entries(&root.join("sys/class/block"));
        let is_used = |(name, dir): &(String, PathBuf)| {
            let number = files::read_text(&dir.join("dev")).unwrap_or_default();
            claimed.contains(name) || claimed.contains(&number) || !list_entries(&dir.join("holders")).is_empty()
        };
        let used: Vec<_> = disks.iter().filter(|disk| is_used(disk)).collect();
        for (name, dir) in &disks {
            let head = multipath_disk_name(name);
            let is_it = |other: &str| {
                other == name
                    || head.as_ref().is_some_and(|head| other.strip_prefix(head).is_some_and(is_partition_suffix))
            };
            if let Some((used, _)) = used.iter().find(|(other, _)| is_it(other)) {
                let usage = "is mounted, used for swap, or part of a volume group, RAID or btrfs filesystem";
                claims.push((dir.clone(), format!("its disk {used} {usage}")));
            }
        }
        let routed = routed_interfaces(root);
        for (name, dir) in list_entries(&root.join("sys/class/net")) {
            let is_below = list_entries(&dir).iter().any(|(entry, _)| entry == "master" || entry.starts_with("upper_"));
            if is_below || routed.contains(&name) {
                claims.push((dir, format!("its network interface {name} has a route or is part of a bridge or bond")));
            }
        }
        Ok(Self(claims))
    }

    /// How the host uses this PCI function; `None` if it does not.
    pub fn usage_of(&self, address: PciAddress) -> Option<&str> {
        let name = address.to_string();
        // A device's path contains its function: /sys/devices/pci0000:3a/0000:3b:00.0/nvme/nvme0/nvme0n1.
        let mut on_it = self.0.iter().filter(|(dir, _)| dir.iter().any(|part| part == name.as_str()));
        on_it.next().map(|(_, what)| what.as_str())
    }
}

/// The disk to which a path leads. An NVMe disk with several paths is below no PCI function, but each path to it is:
/// `nvme0c1n1` leads to `nvme0n1`.
fn multipath_disk_name(name: &str) -> Option<String> {
    let (system, rest) = name.strip_prefix("nvme")?.split_once('c')?;
    let (_, disk) = rest.split_once('n')?;
    Some(format!("nvme{system}n{disk}"))
}

/// Whether the text after a disk's name is empty or names a partition.
fn is_partition_suffix(rest: &str) -> bool {
    rest.is_empty() || rest.starts_with('p')
}

/// Names and numbers (such as `8:1`) of block devices that are mounted, used for swap, or in a btrfs filesystem.
fn claimed_disks(root: &Path) -> Result<BTreeSet<String>, Error> {
    let mut claimed = BTreeSet::new();
    let mut name = |path: &str| claimed.extend(path.strip_prefix("/dev/").map(|name| name.replace('/', "!")));
    memory::swaps(root)?.iter().for_each(|path| name(path));
    // Format: 36 35 98:0 /root /at rw,noatime master:1 - ext3 /dev/sda1 rw
    // systemd hides some mounts, such as those below /home, from this process, but not from the first one.
    let read =
        |process: &str| fs::read_to_string(root.join("proc").join(process).join("mountinfo")).unwrap_or_default();
    let mounts = read("1") + &read("self");
    for line in mounts.lines() {
        let source = line.split_once(" - ").and_then(|(_, rest)| rest.split(' ').nth(1));
        source.into_iter().for_each(&mut name);
    }
    claimed.extend(mounts.lines().filter_map(|line| line.split(' ').nth(2)).map(str::to_owned));
    for (_, pool) in list_entries(&root.join("sys/fs/btrfs")) {
        claimed.extend(list_entries(&pool.join("devices")).into_iter().map(|(name, _)| name));
    }
    Ok(claimed)
}

/// Interfaces with an IPv4 route. IPv6 is not checked, because every interface that is up has an IPv6 route.
fn routed_interfaces(root: &Path) -> BTreeSet<String> {
    let routes = fs::read_to_string(root.join("proc/net/route")).unwrap_or_default();
    routes.lines().skip(1).filter_map(|line| line.split_whitespace().next().map(str::to_owned)).collect()
}

/// The entries of a directory: their names, and their paths with links resolved.
fn list_entries(dir: &Path) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let entry = |entry: fs::DirEntry| {
        Some((entry.file_name().into_string().ok()?, entry.path().canonicalize().unwrap_or_else(|_| entry.path())))
    };
    entries.filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// A simulated machine with these devices: class, and path below the PCI root.
    fn machine(devices: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for class in ["block", "net"] {
            fs::create_dir_all(root.path().join("sys/class").join(class)).unwrap();
        }
        for (class, path) in devices {
            let dir = root.path().join("sys/devices/pci0000:3a").join(path);
            fs::create_dir_all(dir.join("holders")).unwrap();
            symlink(&dir, root.path().join("sys/class").join(class).join(dir.file_name().unwrap())).unwrap();
        }
        fs::create_dir_all(root.path().join("proc/self")).unwrap();
        fs::create_dir_all(root.path().join("proc/net")).unwrap();
        root
    }

    fn used(root: &Path, address: &str) -> Option<String> {
        DevicesInUse::read(root).unwrap().usage_of(address.parse().unwrap()).map(str::to_owned)
    }

    #[test]
    fn disk_with_a_used_partition_is_in_use() {
        let disk = "0000:3b:00.0/nvme/nvme0/nvme0n1";
        let part = format!("{disk}/nvme0n1p2");
        let machine = machine(&[("block", disk), ("block", &part), ("block", "0000:3c:00.0/nvme/nvme1/nvme1n1")]);
        let (root, write) =
            (machine.path(), |file: &str, text: &str| fs::write(machine.path().join(file), text).unwrap());
        let is_used = || {
            assert_eq!(used(root, "0000:3c:00.0"), None, "another disk");
            used(root, "0000:3b:00.0").is_some()
        };
        assert!(!is_used());
        write("proc/self/mountinfo", "36 35 0:41 / / rw,noatime master:1 - btrfs /dev/nvme0n1p2 rw\n");
        assert!(is_used(), "by its name");
        write("sys/devices/pci0000:3a/0000:3b:00.0/nvme/nvme0/nvme0n1/nvme0n1p2/dev", "259:2\n");
        write("proc/self/mountinfo", "36 35 259:2 / / rw - ext4 /dev/root rw\n");
        assert!(is_used(), "by its number");
        write("proc/self/mountinfo", "36 35 259:21 / / rw - ext4 /dev/sda1 rw\n");
        assert!(!is_used());
        fs::create_dir(root.join("proc/1")).unwrap();
        write("proc/1/mountinfo", "36 35 259:2 / /home rw - ext4 /dev/nvme0n1p2 rw\n");
        assert!(is_used(), "by a mount that only the first process sees");
        fs::remove_file(root.join("proc/1/mountinfo")).unwrap();
        write("proc/swaps", "Filename Type Size Used Priority\n/dev/nvme0n1p2 partition 1048572 0 -2\n");
        assert!(is_used(), "as swap");
        fs::remove_file(root.join("proc/swaps")).unwrap();
        write("sys/devices/pci0000:3a/0000:3b:00.0/nvme/nvme0/nvme0n1/nvme0n1p2/holders/dm-0", "");
        assert!(is_used(), "by a volume group");
    }

    #[test]
    fn multipath_disk_is_in_use_on_every_path() {
        let paths = [("block", "0000:3b:00.0/nvme/nvme0/nvme0c0n1"), ("block", "0000:3c:00.0/nvme/nvme1/nvme0c1n1")];
        let machine =
            machine(&[&paths[..], &[("block", "virtual/nvme0n1"), ("block", "virtual/nvme0n1/nvme0n1p1")]].concat());
        let addresses = ["0000:3b:00.0", "0000:3c:00.0"];
        assert_eq!(addresses.map(|address| used(machine.path(), address)), [None, None]);
        fs::write(machine.path().join("proc/swaps"), "Filename\n/dev/nvme0n1p1 partition\n").unwrap();
        assert!(addresses.iter().all(|address| used(machine.path(), address).is_some()));
    }

    #[test]
    fn routed_or_bonded_interface_is_in_use() {
        let machine = machine(&[("net", "0000:3b:00.0/net/eno1"), ("net", "0000:3b:00.1/net/eno2")]);
        let root = machine.path();
        assert_eq!((used(root, "0000:3b:00.0"), used(root, "0000:3b:00.1")), (None, None));
        fs::write(root.join("proc/net/route"), "Iface Destination Gateway\neno1 00000000 0100000A\n").unwrap();
        fs::write(root.join("sys/devices/pci0000:3a/0000:3b:00.1/net/eno2/upper_bond0"), "").unwrap();
        assert!(used(root, "0000:3b:00.0").unwrap().contains("eno1"));
        assert!(used(root, "0000:3b:00.1").unwrap().contains("eno2"));
    }
}
