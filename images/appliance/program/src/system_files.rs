//! The files in `/etc` that follow from the settings, and how a running machine changes from one set of them to another.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use berth_update::command;

use crate::network::{self, Interface};
use crate::networkd;
use crate::settings::Settings;

/// Contents by their paths below `/etc`, or in the installer below `/run`.
pub(crate) type Files = BTreeMap<String, String>;

pub(crate) const NETWORK_DIR: &str = "systemd/network";
pub(crate) const SETTINGS_FILE: &str = "berth-appliance.toml";
const TIME_FILE: &str = "systemd/timesyncd.conf.d/berth.conf";
/// The installers of the releases 0.2 and 0.3 have written it, and further files for a bond or a VLAN that it names.
const EARLIER_FILE: &str = "20-machine.network";

pub(crate) fn build(settings: &Settings, interfaces: &[Interface]) -> Result<Files> {
    ensure!(settings.network.address.is_some(), "network.address is missing: the file replaces all settings");
    settings.check_together()?;
    let mut settings = settings.clone();
    networkd::name_the_port(&mut settings, interfaces)?;
    let mut files = networkd::files(&settings, interfaces)?;
    if let Some(servers) = settings.time_servers.as_ref().filter(|servers| !servers.is_empty()) {
        files.insert(TIME_FILE.into(), format!("[Time]\nNTP={}\nFallbackNTP=\n", servers.join(" ")));
    }
    files.insert(SETTINGS_FILE.into(), toml::to_string(&settings)?);
    Ok(files)
}

/// The settings of this machine; the defaults if its installer has not kept them.
pub(crate) fn current_settings() -> Result<Settings> {
    Settings::parse(&fs::read(Path::new("/etc").join(SETTINGS_FILE)).unwrap_or_default())
}

/// `earlier`: the content of [`EARLIER_FILE`]; empty if there is none.
fn is_own(name: &str, earlier: &str) -> bool {
    let port = name.strip_prefix("10-bond-").and_then(|rest| rest.strip_suffix(".network"));
    let is_of_bond = name == "10-bond.netdev" || port.is_some_and(|mac| crate::answers::parse_mac(mac).is_ok());
    let is_of_vlan = ["20-vlan.netdev", "30-vlan.network"].contains(&name);
    let is_earlier =
        name == EARLIER_FILE || is_of_bond && earlier.contains("Name=bond0") || is_of_vlan && earlier.contains("VLAN=");
    is_earlier || name.starts_with("10-berth-") || name.starts_with("70-berth-")
}

/// Leaves out the files of operators.
pub(crate) fn read(root: &Path) -> Result<Files> {
    let mut paths = vec![SETTINGS_FILE.to_owned(), TIME_FILE.to_owned()];
    let earlier = fs::read_to_string(root.join(NETWORK_DIR).join(EARLIER_FILE)).unwrap_or_default();
    for entry in fs::read_dir(root.join(NETWORK_DIR)).into_iter().flatten() {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if is_own(&name, &earlier) {
            paths.push(format!("{NETWORK_DIR}/{name}"));
        }
    }
    let mut files = Files::new();
    for path in paths.into_iter().filter(|path| root.join(path).exists()) {
        let text = fs::read_to_string(root.join(&path)).with_context(|| format!("cannot read {path}"))?;
        files.insert(path, text);
    }
    Ok(files)
}

/// Returns the files that were there.
pub(crate) fn replace(root: &Path, files: &Files) -> Result<Files> {
    let before = read(root)?;
    for path in before.keys().filter(|path| !files.contains_key(*path)).map(|path| root.join(path)) {
        fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
        fs::File::open(path.parent().unwrap_or(root))?.sync_all()?;
    }
    for (path, text) in files {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap_or(root))?;
        berth_update::file::replace(&path, text.as_bytes())
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(before)
}

/// Makes the machine use files that were just replaced. systemd-networkd neither changes nor removes a device that it has created.
pub(crate) fn activate(before: &Files, after: &Files) -> Result<()> {
    let value = |text: &str, key: &str| text.lines().find_map(|line| line.strip_prefix(key)).map(str::to_owned);
    let master = |text: &String| value(text, "Bond=").or_else(|| value(text, "Bridge="));
    let interfaces = network::interfaces(Path::new("/sys"))?;
    for (path, text) in before.iter().filter(|(path, text)| after.get(*path) != Some(text)) {
        if let Some(name) = value(text, "Name=").filter(|_| text.starts_with("[NetDev]")) {
            // It fails for a VLAN that has gone with the device below it.
            _ = command::output("ip", &["link", "delete", &name]);
        }
        let port = value(text, "PermanentMACAddress=").and_then(|mac| network::find(&interfaces, &mac).ok());
        if let Some(port) = port.filter(|_| master(text) != after.get(path).and_then(master)) {
            command::output("ip", &["link", "set", "dev", &port.name, "nomaster"])?;
        }
        if let Some(port) = port.filter(|_| text.contains("MTUBytes=") && !after.contains_key(path)) {
            command::output("ip", &["link", "set", "dev", &port.name, "mtu", "1500"])?;
        }
    }
    for (prefix, unit) in [(NETWORK_DIR, "systemd-networkd"), (TIME_FILE, "systemd-timesyncd")] {
        let mut paths = before.keys().chain(after.keys()).filter(|path| path.starts_with(prefix));
        if paths.any(|path| before.get(path) != after.get(path)) {
            command::output("systemctl", &["restart", unit])?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_files_are_replaced_and_those_of_operators_stay() {
        let root = tempfile::tempdir().unwrap();
        let files = |names: &[&str]| -> Files {
            names.iter().map(|name| (format!("{NETWORK_DIR}/{name}"), "Name=bond0".to_owned())).collect()
        };
        let names = [EARLIER_FILE, "10-bond-525400000001.network", "10-berth-br0.netdev", "20-vlan.netdev"];
        replace(root.path(), &files(&names)).unwrap();
        assert_eq!(replace(root.path(), &Files::new()).unwrap(), files(&names[..3]));
        assert_eq!(names.map(|name| root.path().join(NETWORK_DIR).join(name).exists()), [false, false, false, true]);
    }
}
