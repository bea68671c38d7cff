//! The leader's decisions about networks that span hosts (decision 15), without I/O.
//!
//! ```text
//!   state ─► compile ─► Directories ─► hosts ─► HostReport ─► observe ─► commands
//!     └────► announcers ───────────────────────────────────────────────► commands
//! ```

mod announcers;
mod compile;
mod directories;
mod needed;
mod observe;
mod parts;
mod peers;
mod serving;
#[cfg(test)]
mod tests;
mod trace;

use std::collections::BTreeMap;
use std::net::IpAddr;

use berth_model::{Millis, Name};
use berth_state::{Body, Cluster};

pub use announcers::endpoints_of;
pub use directories::{Directories, NetworkDirectory};
pub use needed::{NeededAddresses, ip_of};
pub use observe::{AddressClaim, AnnouncementReport, HostReport};
pub use parts::HeldDirectory;
pub use peers::{PeersByHost, peers_by_host, sessions_of};
pub use serving::{Serving, serving};
pub use trace::{TraceStep, TraceTarget, trace};

/// The last report of each host that is connected to the leader.
pub type HostReports = BTreeMap<Name, HostReport>;

/// After a restore, a leader gives hosts so long to report before it takes their addresses. Otherwise the first host that
/// reports would get them all.
const RESTORE_PATIENCE: Millis = Millis(30_000);

/// The commands that the leader must propose now. `led_for`: how long it has been the leader.
pub fn decide(
    view: &Cluster,
    directories: &Directories,
    reports: &HostReports,
    led_for: Millis,
    controllers: &[IpAddr],
) -> Vec<Body> {
    if view.network_objects.is_empty() {
        return Vec::new();
    }
    let needed = NeededAddresses::of_members(view, controllers);
    let is_waiting = led_for < RESTORE_PATIENCE && view.hosts.values().any(|host| host.awaiting_report_since.is_some());
    let moves = if is_waiting { Vec::new() } else { announcers::decide(view, reports, &needed) };
    // What was observed of an object is void after these.
    let commands = if moves.is_empty() { observe::decide(view, directories, reports, &needed) } else { moves };
    commands.into_iter().map(Body::from).collect()
}

/// Whether a change of the state may change what [`decide`] returns.
pub fn concerns_objects(before: &Cluster, view: &Cluster) -> bool {
    let has_objects = |project| view.network_objects_in(project).next().is_some();
    !view.network_objects.ptr_eq(&before.network_objects)
        || !view.drains.ptr_eq(&before.drains)
        || !view.updates.machines.ptr_eq(&before.updates.machines)
        || view.hosts.differs_in(&before.hosts, |host| (directories::facts_of(host), &host.conditions))
        || view.vms.versions_since(&before.vms).any(|vm| has_objects(&vm.meta.project))
}
