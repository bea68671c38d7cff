//! Kernel settings for guest networks, below `/proc/sys/net`.
//!
//! When IP forwarding is enabled, the kernel stops accepting router advertisements, and the host would lose its IPv6
//! address and default route. So every interface that accepts them is first set to accept them in spite of forwarding.

use std::fs;
use std::path::{Path, PathBuf};

use crate::Error;

/// The kernel shows the settings of the reader's network namespace here.
const SYSCTL_DIR: &str = "/proc/sys/net";

/// Enables IP forwarding. Returns whether it was disabled before.
pub(crate) fn enable_ip_forwarding() -> Result<bool, Error> {
    let all = Path::new(SYSCTL_DIR).join("ipv6/conf/all/forwarding");
    if !has_value(&all, "1") {
        let interfaces = fs::read_dir(Path::new(SYSCTL_DIR).join("ipv6/conf")).into_iter().flatten().flatten();
        for interface in interfaces.map(|entry| entry.path().join("accept_ra")).filter(|path| has_value(path, "1")) {
            set(interface, "2")?;
        }
    }
    // The kernel sends redirects if this or the interface's own setting is 1. Interfaces of others keep their own.
    set(Path::new(SYSCTL_DIR).join("ipv4/conf/all/send_redirects"), "0")?;
    let has_begun = set(all, "1")?;
    Ok(set(Path::new(SYSCTL_DIR).join("ipv4/ip_forward"), "1")? || has_begun)
}

/// Restricts a bridge: it answers ARP only for its own addresses, and ignores router advertisements of guests.
pub(crate) fn harden(bridge: &str) -> Result<(), Error> {
    for (family, name, value) in [
        // Guests must not learn other addresses of this host.
        ("ipv4", "arp_ignore", "1"),
        ("ipv4", "arp_announce", "2"),
        ("ipv4", "rp_filter", "1"),
        ("ipv4", "accept_redirects", "0"),
        ("ipv4", "send_redirects", "0"),
        ("ipv6", "accept_ra", "0"),
        ("ipv6", "accept_redirects", "0"),
    ] {
        set(Path::new(SYSCTL_DIR).join(family).join("conf").join(bridge).join(name), value)?;
    }
    Ok(())
}

/// Lets an interface answer solicitations for the IPv6 addresses that are listed for it, and for no others.
pub(crate) fn enable_proxy_ndp(interface: &str) -> Result<(), Error> {
    set(Path::new(SYSCTL_DIR).join("ipv6/conf").join(interface).join("proxy_ndp"), "1").map(drop)
}

/// Whether the module br_netfilter is loaded.
pub(crate) fn has_br_netfilter() -> bool {
    Path::new(SYSCTL_DIR).join("bridge").exists()
}

/// Writes a setting unless it has the value already. Returns whether it was written.
fn set(path: PathBuf, value: &'static str) -> Result<bool, Error> {
    if has_value(&path, value) {
        return Ok(false);
    }
    match fs::write(&path, value) {
        Ok(()) => Ok(true),
        Err(source) => Err(Error::SysctlFailed { path, value, source }),
    }
}

fn has_value(path: &Path, value: &str) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.trim() == value)
}
