//! `berth-appliance status`: the page on the consoles of an installed machine.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use berth_pki::bundle::{API_PORT, with_port};
use berth_update::appliance::MIRROR_PROBLEM_FILE;
use berth_update::install::{DAEMONS, running_version};
use berth_update::problem;

use crate::console::{Consoles, Dialogue as _};
use crate::setup::{self, SETUP_DIR};
use crate::system_files;

/// Survives a restart: without the invitation, nobody can log in to a new cluster.
const INVITATION_FILE: &str = "/etc/berth/invitation";
pub(crate) const INVITATION_LIFETIME: Duration = Duration::from_hours(24);
const INTERVAL: Duration = Duration::from_secs(5);

/// Shows how the first operator logs in, as long as the invitation is valid.
pub(crate) fn set_invitation(text: &str) -> Result<()> {
    Ok(berth_pki::write_private(Path::new(INVITATION_FILE), text.as_bytes())?)
}

fn is_invitation_valid() -> bool {
    let written = fs::metadata(INVITATION_FILE).and_then(|file| file.modified());
    written.is_ok_and(|written| written.elapsed().unwrap_or_default() < INVITATION_LIFETIME)
}

/// Shows the page, and again whenever it changes.
pub fn run() -> Result<()> {
    let mut consoles = Consoles::open()?;
    // The kernel has none at the first start after an update from release 0.3.
    consoles.add_serial_port(&system_files::current_settings().unwrap_or_default());
    let mut shown = String::new();
    loop {
        let page = page(&Facts::read());
        if page != shown {
            // Clears the screen, so that nothing of earlier pages stays.
            consoles.print(&format!("\u{1b}[2J\u{1b}[H{page}"));
            shown = page;
        }
        std::thread::sleep(INTERVAL);
    }
}

#[derive(Default)]
struct Facts {
    version: String,
    name: String,
    address: String,
    is_set_up: bool,
    /// Installed daemons with their states.
    daemons: Vec<(&'static str, String)>,
    problem: String,
    mirror: String,
    invitation: String,
}

impl Facts {
    fn read() -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
        let state = |daemon: &str| {
            let output = Command::new("systemctl").args(["is-active", daemon]).output();
            output.map_or_default(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
        };
        let joined = DAEMONS.iter().filter(|(_, config)| Path::new(config).exists());
        Self {
            version: running_version().unwrap_or_default(),
            name: read("/proc/sys/kernel/hostname"),
            address: setup::own_address().map_or_default(|address| address.to_string()),
            is_set_up: !Path::new(SETUP_DIR).exists(),
            daemons: joined.map(|(daemon, _)| (*daemon, state(daemon))).collect(),
            problem: read(problem::FILE),
            mirror: read(MIRROR_PROBLEM_FILE),
            invitation: if is_invitation_valid() { read(INVITATION_FILE) } else { String::new() },
        }
    }
}

fn page(facts: &Facts) -> String {
    let Facts { version, name, address, is_set_up, daemons, problem, mirror, invitation } = facts;
    let mut text = format!("Berth {version}\n\n");
    let mut row = |label: &str, value: &str| {
        let _ = writeln!(text, "  {label:<18}{value}");
    };
    row("Machine", name);
    row("Address", if address.is_empty() { "none; check the cable and the network" } else { address });
    for (daemon, state) in daemons {
        row(daemon, state);
    }
    if !address.is_empty() && daemons.iter().any(|(daemon, _)| *daemon == "berth-controller") {
        row("Web console", &format!("https://{}", with_port(address, API_PORT)));
    }
    if !mirror.is_empty() {
        row("Mirror", mirror);
    }
    if !is_set_up {
        row("Cluster", if problem.is_empty() { "joining" } else { "cannot join; trying again" });
    }
    if !problem.is_empty() {
        let _ = writeln!(text, "\n{problem}");
    }
    if !invitation.is_empty() {
        let _ = writeln!(text, "\nTo manage this cluster, log in from your own machine within a day:\n\n{invitation}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_shows_state_and_what_to_do() {
        let facts = Facts {
            name: "h1".into(),
            address: "10.0.0.1".into(),
            daemons: vec![("berth-controller", "active".into())],
            problem: "the token is expired".into(),
            ..Facts::default()
        };
        let page = page(&facts);
        for expected in [
            "Machine           h1",
            "Address           10.0.0.1",
            "Web console       https://10.0.0.1:7440",
            "cannot join; trying again",
            "\nthe token is expired",
        ] {
            assert!(page.contains(expected), "{page}");
        }
        let done = super::page(&Facts { is_set_up: true, invitation: "berth login".into(), ..Facts::default() });
        assert!(done.contains("none; check the cable") && done.ends_with("\n\nberth login\n"), "{done}");
    }
}
