//! Keeps one QEMU that does not answer from holding up the calls about all others.
//!
//! While libvirt waits for a QEMU, it lets each query for that domain's XML wait for 30 s, and then fails it.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use virt::domain::Domain;

use crate::ffi;
use crate::scan::RUN_DIR;

/// Nearly all commands take milliseconds.
const BUSY_AFTER: Duration = Duration::from_secs(2);
/// No command takes that long, even on an overloaded host.
const HUNG_AFTER: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A domain that does not run has no such time.
fn time_in_monitor(domain: &Domain) -> Option<Duration> {
    ffi::time_in_monitor(domain).ok().flatten()
}

pub(crate) fn is_hung(domain: &Domain) -> bool {
    time_in_monitor(domain).is_some_and(|time| time >= HUNG_AFTER)
}

/// What libvirt has saved for its own restart, which it does after each change. None if the domain can be asked.
pub(crate) fn saved_xml_if_busy(domain: &Domain) -> Option<String> {
    let started = Instant::now();
    while time_in_monitor(domain)? < BUSY_AFTER {
        // Many short commands, as during a start.
        if started.elapsed() > 2 * BUSY_AFTER {
            return None;
        }
        thread::sleep(POLL_INTERVAL);
    }
    let status = fs::read_to_string(Path::new(RUN_DIR).join(format!("{}.xml", domain.get_name().ok()?))).ok()?;
    let document = roxmltree::Document::parse(&status).ok()?;
    Some(status[crate::metadata::child(document.root_element(), "domain")?.range()].to_owned())
}
