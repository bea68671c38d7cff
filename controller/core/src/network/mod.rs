//! The leader's decisions about networks that span hosts (decision 15), without I/O.
//!
//! ```text
//!   state ─► compile ─► Directories ─► hosts ─► HostReport ─► observe ─► commands
//!     └────► announcers ───────────────────────────────────────────────► commands
//! ```

mod announcers;
mod compile;
mod directories;
mod observe;
#[cfg(test)]
mod tests;
mod trace;

use std::collections::BTreeMap;

use berth_model::{Millis, Name};
use berth_state::{Body, Cluster};

pub use announcers::endpoints_of;
pub use directories::{Directories, NetworkDirectory};
pub use observe::{AddressClaim, AnnouncementReport, HostReport};
pub use trace::{TraceStep, TraceTarget, trace};

/// The last report of each host that is connected to the leader.
pub type HostReports = BTreeMap<Name, HostReport>;

/// After a restore, a leader gives hosts so long to report before it takes their addresses. Otherwise the first host that
/// reports would get them all.
const RESTORE_PATIENCE: Millis = Millis(30_000);

/// The commands that the leader must propose now. `led_for`: how long it has been the leader.
pub fn decide(view: &Cluster, directories: &Directories, reports: &HostReports, led_for: Millis) -> Vec<Body> {
    let is_waiting = led_for < RESTORE_PATIENCE && view.hosts.values().any(|host| host.awaiting_report_since.is_some());
    let moves = if is_waiting { Vec::new() } else { announcers::decide(view) };
    // What was observed of an object is void after these.
    let commands = if moves.is_empty() { observe::decide(view, directories, reports) } else { moves };
    commands.into_iter().map(Body::from).collect()
}
