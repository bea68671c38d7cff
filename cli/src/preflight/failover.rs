//! What a host needs so that its VMs fail over by lease. Failover is optional, so nothing here fails.
//!
//! Opening a watchdog arms it, and closing it again may reset the machine. So these checks only read about it in `/sys` and
//! `/proc`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;

use super::Finding;

const HOSTD_CONFIG: &str = "etc/berth/hostd.toml";
/// Another name of the first watchdog.
const DEFAULT_DEVICE: &str = "/dev/watchdog";
const FIRST_DEVICE: &str = "/dev/watchdog0";
const LOAD_DRIVER: &str = "load its driver with 'systemctl enable --now berth-watchdog@DRIVER', such as iTCO_wdt, \
                           sp5100_tco, wdat_wdt or ipmi_watchdog";

/// The part of `hostd.toml` that names watchdogs.
#[derive(Deserialize, Default)]
struct Settings {
    keeper_watchdog: Option<PathBuf>,
    watchdog: Option<DaemonWatchdog>,
}

#[derive(Deserialize)]
struct DaemonWatchdog {
    device: Option<PathBuf>,
}

pub(super) fn check_watchdog(root: &Path) -> Finding {
    let text = berth_text::read_file(&root.join(HOSTD_CONFIG)).unwrap_or_default();
    let Settings { keeper_watchdog, watchdog } = toml::from_str(&text).unwrap_or_default();
    let path = keeper_watchdog.unwrap_or_else(|| DEFAULT_DEVICE.into());
    let (name, device) = (path.display(), numbered_name(root, &path));
    let warning = |found: String, advice: &str| Finding::warning("watchdog", found, advice);
    if !below(root, &path).exists() {
        let advice = format!("if VMs should fail over and the machine has one, {LOAD_DRIVER}");
        return warning(format!("there is no {name}; VMs of this host fail over only by a BMC"), &advice);
    }
    if watchdog.is_some_and(|own| numbered_name(root, &own.device.unwrap_or_else(|| DEFAULT_DEVICE.into())) == device) {
        let advice = "remove [watchdog] from hostd.toml, or set keeper_watchdog to another device";
        return warning(format!("[watchdog] in hostd.toml takes {name}, so the keeper cannot use it"), advice);
    }
    if let Some(program) = other_user(root, &device) {
        let advice = match &*program {
            "systemd" => "set RuntimeWatchdogSec=off in /etc/systemd/system.conf, and run 'systemctl daemon-reexec'",
            _ => "stop that program, or set keeper_watchdog in hostd.toml to another device",
        };
        return warning(format!("{program} uses {name}, so the keeper cannot"), advice);
    }
    let class = root.join("sys/class/watchdog").join(device.file_name().unwrap_or_default());
    let attribute = |file: &str| fs::read_to_string(class.join(file)).unwrap_or_default().trim().to_owned();
    if attribute("nowayout") == "1" {
        let advice = "set the option nowayout=0 of its driver in /etc/modprobe.d, and restart the machine";
        return warning(format!("{name} could never be disarmed, so the keeper does not use it"), advice);
    }
    match &*attribute("identity") {
        "Software Watchdog" => warning(
            format!("{name} is softdog, which cannot reset a kernel that hangs"),
            &format!("if the machine has a hardware watchdog, unload softdog and {LOAD_DRIVER}"),
        ),
        // Older drivers, such as ipmi_watchdog, have no directory there.
        "" => Finding::passed("watchdog", name.to_string()),
        driver => Finding::passed("watchdog", format!("{name}, {driver}")),
    }
}

fn below(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

/// The one name of a device that may have several.
fn numbered_name(root: &Path, path: &Path) -> PathBuf {
    let resolved = below(root, path).canonicalize().unwrap_or_else(|_| path.into());
    let device = Path::new("/dev").join(resolved.file_name().unwrap_or_default());
    if device == Path::new(DEFAULT_DEVICE) { FIRST_DEVICE.into() } else { device }
}

/// The name of a program that has the device open, other than the keeper. Only root sees all of them.
fn other_user(root: &Path, device: &Path) -> Option<String> {
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    // Other files are not looked at, because one in a lost pool would block.
    let is_device =
        |file: PathBuf| file.to_string_lossy().starts_with(DEFAULT_DEVICE) && numbered_name(root, &file) == device;
    let has_it_open = |process: &PathBuf| entries(process.join("fd")).flat_map(fs::read_link).any(is_device);
    let is_keeper = |process: &PathBuf| {
        let arguments = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
        arguments.contains("berth-hostd\0") && arguments.contains("\0keeper\0")
    };
    let process = entries(root.join("proc")).filter(has_it_open).find(|process| !is_keeper(process))?;
    Some(fs::read_to_string(process.join("comm")).ok()?.trim().to_owned())
}

pub(super) fn check_keeper(root: &Path) -> Finding {
    let shown = Command::new("systemctl").args(["show", "--property=LoadState,ActiveState", "berth-keeper"]).output();
    let unit = shown.map_or_default(|output| output.stdout);
    keeper_finding(&String::from_utf8_lossy(&unit), root.join(HOSTD_CONFIG).exists())
}

/// `unit` has the properties of the keeper's unit, and is empty without systemd.
fn keeper_finding(unit: &str, has_joined: bool) -> Finding {
    let has = |property: &str| unit.lines().any(|line| line == property);
    let warning = |state: &str, advice: &str| {
        Finding::warning(
            "keeper",
            format!("berth-keeper.service is {state}; VMs of this host fail over only by a BMC"),
            advice,
        )
    };
    if has("ActiveState=active") {
        Finding::passed("keeper", "running")
    } else if has("LoadState=masked") {
        warning("masked", "if VMs should fail over, run 'systemctl unmask berth-keeper' and start it")
    } else if !has("LoadState=loaded") {
        warning("not installed", "install the package berth-hostd, or have 'berth-hostd keeper' run before the daemon")
    } else if has_joined {
        warning("not running", "see 'journalctl -u berth-keeper', and run 'systemctl start berth-keeper'")
    } else {
        Finding::passed("keeper", "installed; it starts when this host joins")
    }
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    #[test]
    fn each_obstacle_of_the_watchdog_is_a_warning() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let expect = |verdict, text: &str| {
            let finding = check_watchdog(root.path());
            assert!(finding.verdict == verdict && format!("{finding:?}").contains(text), "{finding:?}");
        };
        expect(Verdict::Warning, "there is no /dev/watchdog");
        write("dev/watchdog", "");
        write("sys/class/watchdog/watchdog0/identity", "Software Watchdog\n");
        expect(Verdict::Warning, "softdog");
        write("sys/class/watchdog/watchdog0/identity", "iTCO_wdt\n");
        expect(Verdict::Passed, "/dev/watchdog, iTCO_wdt");

        write("proc/1/comm", "systemd\n");
        fs::create_dir(root.path().join("proc/1/fd")).unwrap();
        std::os::unix::fs::symlink(FIRST_DEVICE, root.path().join("proc/1/fd/9")).unwrap();
        expect(Verdict::Warning, "RuntimeWatchdogSec");
        write("proc/1/cmdline", "/usr/bin/berth-hostd\0--config\0hostd.toml\0keeper\0");
        expect(Verdict::Passed, "iTCO_wdt");

        write(HOSTD_CONFIG, "name = 'h1'\n[watchdog]\ndevice = '/dev/watchdog0'\n");
        expect(Verdict::Warning, "remove [watchdog]");
        write(HOSTD_CONFIG, "keeper_watchdog = '/dev/watchdog1'\n[watchdog]\n");
        write("dev/watchdog1", "");
        expect(Verdict::Passed, "/dev/watchdog1");
        write("sys/class/watchdog/watchdog1/nowayout", "1\n");
        expect(Verdict::Warning, "nowayout=0");
    }

    #[test]
    fn keeper_must_run_once_the_host_has_joined() {
        for (unit, has_joined, verdict) in [
            ("", false, Verdict::Warning),
            ("LoadState=masked\nActiveState=inactive\n", false, Verdict::Warning),
            ("LoadState=loaded\nActiveState=inactive\n", false, Verdict::Passed),
            ("LoadState=loaded\nActiveState=activating\n", true, Verdict::Warning),
            ("LoadState=loaded\nActiveState=active\n", true, Verdict::Passed),
        ] {
            assert_eq!(keeper_finding(unit, has_joined).verdict, verdict, "{unit}");
        }
    }
}
