//! Settings of a host that the disks of its VMs depend on.

use std::path::Path;
use std::process::Command;

use berth_hostsys::aio;

use super::Finding;

/// A host is meant to carry this many VMs.
const EXPECTED_VMS: u64 = 250;

pub(super) fn check_aio(root: &Path) -> Finding {
    let limit = aio::limit(root).unwrap_or(0);
    let found = format!("fs.aio-max-nr is {limit}, enough for {} VMs", aio::vms_within(limit));
    if aio::vms_within(limit) >= EXPECTED_VMS {
        return Finding::passed("aio", found);
    }
    Finding::warning(
        "aio",
        format!("{found}; further ones do not get native AIO"),
        format!("set fs.aio-max-nr = {} in /etc/sysctl.d, as the package berth-hostd does", aio::RECOMMENDED_LIMIT),
    )
}

pub(super) fn check_lvm() -> Finding {
    match Command::new("lvmconfig").args(["--type", "full", "devices"]).output() {
        Ok(output) => {
            lvm_finding(&String::from_utf8_lossy(&output.stdout), Path::new("/etc/lvm/devices/system.devices").exists())
        }
        Err(_) => Finding::passed("lvm", "not installed"),
    }
}

/// `settings` is the section `devices` of LVM's configuration. LVM ignores `use_devicesfile` while there is no such file.
fn lvm_finding(settings: &str, has_devices_file: bool) -> Finding {
    // The LVM of Debian 12 does not know the links in /dev/disk when it activates a device that has just appeared.
    let rejects_devices =
        |line: &str| line.starts_with("global_filter=") && line.contains("\"r") && !line.contains("/dev/disk/");
    let lists_devices = |line: &str| line == "use_devicesfile=1" && has_devices_file;
    if settings.lines().map(str::trim).any(|line| rejects_devices(line) || lists_devices(line)) {
        return Finding::passed("lvm", "looks only at chosen devices");
    }
    Finding::warning(
        "lvm",
        "looks at all devices; it would activate the volume groups of guests on LUNs, which then cannot be used",
        "if this host gets a pool of LUNs, give LVM a devices file (use_devicesfile = 1), as the manual's page on pools describes",
    )
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    #[test]
    fn default_aio_limit_is_too_low() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("proc/sys/fs");
        std::fs::create_dir_all(&dir).unwrap();
        for (limit, verdict) in [(65536, Verdict::Warning), (aio::RECOMMENDED_LIMIT, Verdict::Passed)] {
            std::fs::write(dir.join("aio-max-nr"), limit.to_string()).unwrap();
            assert_eq!(check_aio(root.path()).verdict, verdict);
        }
    }

    #[test]
    fn lvm_must_not_look_at_all_devices() {
        for (setting, has_file, verdict) in [
            (r#"global_filter="a|.*|""#, false, Verdict::Warning),
            (r#"filter=["r|.*|"]"#, false, Verdict::Warning),
            (r#"global_filter=["a|^/dev/sda3$|","r|.*|"]"#, false, Verdict::Passed),
            (r#"global_filter=["r|^/dev/disk/by-id/wwn-0x6|"]"#, false, Verdict::Warning),
            ("use_devicesfile=1", false, Verdict::Warning),
            ("use_devicesfile=1", true, Verdict::Passed),
        ] {
            assert_eq!(lvm_finding(&format!("devices {{\n\t{setting}\n}}"), has_file).verdict, verdict, "{setting}");
        }
    }
}
