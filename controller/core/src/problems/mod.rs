//! The one list of problems (decision 43). Command line, console, metrics and messages only show it.

mod grouping;
mod guests;
mod hosts;
mod kinds;
mod storage;
mod updates;

use std::cmp::Reverse;

use berth_model::access::Right;
use berth_model::problem::Problem;
use berth_model::{Meta, Name, Timestamp};
use berth_state::Cluster;

pub(crate) use self::grouping::Grouping;
pub use self::kinds::Kind;
use crate::reader::Reader;

/// So many of one kind are listed and announced one by one.
pub const MAX_OF_KIND: usize = 100;
const AUDIT_FULL_PERCENT: u32 = 80;

/// The most urgent first. `observed` are those that the state does not show, such as the problems of controllers.
pub fn find(view: &Cluster, observed: Vec<Problem>, now: Timestamp) -> Vec<Problem> {
    let mut found = observed;
    hosts::find(view, now, &mut found);
    storage::find(view, now, &mut found);
    guests::find(view, now, &mut found);
    updates::find(view, now, &mut found);
    let used = Some(view.audit_used_percent()).filter(|percent| *percent >= AUDIT_FULL_PERCENT);
    found.extend(used.map(|percent| {
        Kind::AuditLogNearlyFull
            .of("", format!("{percent} % are used; at 100 %, changes are dropped before their time"))
    }));
    let deliveries = view.notifications.iter().flat_map(|log| &log.deliveries);
    let failing = deliveries.filter(|(_, delivery)| !delivery.failure.is_empty());
    found.extend(failing.map(|(name, delivery)| Kind::ReceiverFails.of(name, &delivery.failure)));
    found.sort_by(|a, b| (Reverse(a.severity), &a.kind, &a.key).cmp(&(Reverse(b.severity), &b.kind, &b.key)));
    found.dedup_by(|next, kept| next.key == kept.key);
    found
}

pub fn is_silenced(view: &Cluster, problem: &Problem, now: Timestamp) -> bool {
    view.silences(now).any(|silence| silence.covers(problem))
}

/// Whoever may read an object may know its problems.
pub fn may_read(reader: &Reader, problem: &Problem) -> bool {
    let project = || problem.object.split('/').next()?.parse::<Name>().ok();
    let (right, project) = match problem.object_kind.as_str() {
        _ if problem.kind == Kind::JobsFailed.name() || problem.kind == Kind::BackupFailed.name() => {
            (Right::VolumeRead, project())
        }
        "vm" | "guestcluster" => (Right::VmRead, project()),
        "backup" => (Right::VolumeRead, project()),
        "project" => (Right::ProjectRead, project()),
        "host" | "pool" | "ceph" | "peer" => (Right::HostRead, None),
        "token" => (Right::AccountRead, None),
        _ => (Right::ClusterRead, None),
    };
    reader.allows(right, project.as_ref())
}

fn path(meta: &Meta) -> String {
    format!("{}/{}", meta.project, meta.name)
}

#[cfg(test)]
mod tests;
